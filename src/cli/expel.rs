//! `gpuvine expel`

use super::args::Globals;
use super::exit::{Exit, Failure};
use super::invite::needs_own_key;
use super::output::Printer;
use crate::api::admin::{Ban, Banned};
use crate::api::client::Client;
use crate::api::{NodeStatus, NodeView, messages};
use crate::client::when;
use crate::daemon::setup;
use crate::model::id::NodeId;
use crate::model::text::printable;
use crate::model::time::WallTime;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine expel laptop-3\n  gpuvine expel laptop-3 --since yesterday\n\nJobs that it has submitted and that still wait are rejected, and its services stop. Results stay with their user."
)]
pub(crate) struct Args {
    /// The machine: the name or id of its node
    #[arg(value_name = "NODE")]
    node: String,
    /// Also undo what the machine did as an admin after this time: 2h (ago), yesterday
    #[arg(long, value_parser = when::past, value_name = "WHEN")]
    since: Option<WallTime>,
}

pub(crate) async fn run(
    Args { node, since }: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let nodes = client.members().await?;
    let id = find(&node, &nodes).map_err(Failure::usage)?;
    let undoes = since.is_some();
    let since = since.map(|since| format!("{since:.3}"));
    let expelled = match client.ban(&Ban::Expel { node: id.to_string(), since }).await {
        Err(error) if needs_own_key(&error, globals) => {
            if undoes {
                return Err(Failure::usage(
                    "the daemon of this machine cannot use --since: leave it out, which makes all \
                     acts of that machine void, or run this on another admin's machine",
                ));
            }
            client.expel(setup::expel(&globals.paths()?, id)?).await?;
            Banned { expelled: Some(id.to_string()), ..Banned::default() }
        }
        answer => answer?,
    };
    let notes = [
        messages::old_nodes(&expelled.old_nodes, "still accepted by"),
        messages::unreached(&expelled.unreached),
        messages::undone(expelled.undone),
        (expelled.machines.len() > 1)
            .then(|| format!("not members any more: {}", messages::list(&expelled.machines))),
    ];
    notes.iter().flatten().chain(&expelled.warnings).for_each(|note| printer.message(note));
    printer.value(&expelled, |_| {
        let name = printable(&node);
        format!("{name} is permanently expelled: it can join only as a new node, with a new ticket")
    })
}

/// Finds a node by its name or id. A full id need not be in the list.
pub(super) fn find(text: &str, nodes: &[NodeView]) -> Result<NodeId, String> {
    let name = printable(text);
    let ids = |fits: &dyn Fn(&&NodeView) -> bool| -> Vec<String> {
        nodes.iter().filter(fits).map(|node| node.id.clone()).collect()
    };
    let mut found = ids(&|node| node.id == text || node.id.ends_with(text) && text.len() >= 8);
    if found.is_empty() {
        found = ids(&|node| node.name == text && node.state != NodeStatus::Expelled);
    }
    if found.is_empty() {
        found = ids(&|node| node.name == text);
    }
    match &found[..] {
        [id] if nodes.iter().any(|node| node.me && node.id == *id) => {
            Err(format!("{name} is this machine: `gpuvine leave` ends its membership"))
        }
        [id] => id.parse().map_err(|error| format!("{error}")),
        [] => text.parse().map_err(|_| {
            format!("no node is called `{name}`; see `gpuvine nodes`, or give the full id")
        }),
        _ => Err(format!("{} nodes are named `{name}`: use the id of one of them", found.len())),
    }
}
