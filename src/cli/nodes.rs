//! `gpuvine nodes`

use std::collections::BTreeSet;

use super::exit::{Exit, Failure};
use super::output::{Narrow, Printer};
use crate::api::admin::ListedNode;
use crate::api::client::Client;
use crate::api::messages::{gib, list, not_enforced};
use crate::api::{NodeStatus, NodeView};
use crate::client::progress::Notice;
use crate::clock::{self, TRY_AGAIN};
use crate::model::id::NodeId;
use crate::model::report::STORE_FOR_ALL;
use crate::model::shell_command::ShellCommand;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine nodes --wait 5    # wait until five nodes are alive")]
pub(crate) struct Args {
    /// Wait until N nodes are alive; also waits for the daemon to start
    #[arg(long, value_name = "N")]
    wait: Option<usize>,
    /// Include nodes whose daemon was stopped
    #[arg(short, long)]
    all: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let mut nodes = match args.wait {
        Some(wanted) => wait(wanted, client, printer).await?,
        None => client.listed_nodes(true).await?,
    };
    nodes.retain(|listed| args.all || listed.node.state != NodeStatus::Left);
    let exit = printer.value(&nodes, |nodes| table(nodes, printer))?;

    if !printer.json {
        let names: BTreeSet<&str> = nodes.iter().map(|listed| listed.node.name.as_str()).collect();
        for note in names.into_iter().filter_map(|name| shared_name(&nodes, name)) {
            printer.message(&note);
        }
    }
    Ok(exit)
}

/// Says how to rename a node, if several members have this name.
pub(super) fn shared_name(nodes: &[ListedNode], name: &str) -> Option<String> {
    // A container that starts again has the name of its last start, which goes by itself.
    let lasting = nodes.iter().filter(|listed| !listed.temporary).map(|listed| &listed.node);
    let is_member =
        |node: &&NodeView| !matches!(node.state, NodeStatus::Left | NodeStatus::Expelled);
    let named: Vec<_> = lasting.filter(is_member).filter(|node| node.name == name).collect();
    if named.len() < 2 {
        return None;
    }

    let mut note = format!(
        "{} nodes are called {name} (ids {}): to rename one, run `gpuvine start --name NAME` there",
        named.len(),
        list(named.iter().map(|node| short_id(node)))
    );
    if let Some(down) = named.iter().find(|node| node.state == NodeStatus::Down) {
        let expel = ShellCommand::new("gpuvine expel").arg(short_id(down));
        note = format!("{note}; if the node that is down will never return, run `{expel}`");
    }
    Some(note)
}

fn short_id(node: &NodeView) -> String {
    node.id.parse().map_or_else(|_| node.id.clone(), NodeId::short)
}

/// Waits without a limit until `wanted` nodes are alive. Survives restarts of the daemon.
async fn wait(
    wanted: usize,
    client: &Client,
    printer: &Printer,
) -> Result<Vec<ListedNode>, Failure> {
    let mut notice = Notice::new(printer, false);
    let mut seen = 0;
    loop {
        let error = match client.listed_nodes(false).await {
            Ok(nodes) => {
                let alive = nodes.iter().filter(|listed| listed.node.state.is_alive()).count();
                if alive >= wanted {
                    return Ok(nodes);
                }
                let what = || format!("waiting for {wanted} nodes, {alive} alive now");
                match notice.during(what, client.changes(seen)).await {
                    Ok(now) => {
                        seen = now;
                        continue;
                    }
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        if !error.is_temporary() {
            return Err(error.into());
        }
        // A new daemon starts its sequence numbers again.
        seen = 0;
        let again = clock::sleep_until(Some(clock::now() + TRY_AGAIN));
        notice.during(|| format!("waiting for the daemon: {error}"), again).await;
    }
}

pub(crate) fn table(nodes: &[ListedNode], printer: &Printer) -> String {
    let header =
        ["NAME", "STATE", "ROLE", "GPUS", "FREE", "CPUS", "MEMORY", "VERSION", "ID", "NOTE"];
    let row = |ListedNode { node, temporary, ends_at }: &ListedNode| {
        let role = match (node.controller, node.me) {
            (true, true) => "controller, this node",
            (true, false) => "controller",
            (false, true) => "this node",
            (false, false) => "",
        };
        let relay = node.relay.as_ref().map(|relay| format!("only reachable through {relay}"));
        let limits = not_enforced(&node.not_enforced);
        let notes = node.gpus_note.iter().cloned().chain(limits).chain(relay);
        let stay = match ends_at {
            Some(end) => Some(format!("temporary, until {end}")),
            None if *temporary => Some("temporary".to_owned()),
            None => (node.always_on == Some(false)).then(|| "not always on".to_owned()),
        };
        let users = node.allow_users.as_ref().map(|users| match users.is_empty() {
            true => "allows no user".to_owned(),
            false => {
                format!("only for {}", list(users.iter().filter(|user| *user != STORE_FOR_ALL)))
            }
        });
        let notes = notes.chain(stay).chain(users);
        let notes: Vec<String> = notes.collect();
        vec![
            node.name.clone(),
            node.state.to_string(),
            role.to_owned(),
            node.gpus_total.to_string(),
            node.gpus_free.to_string(),
            node.cpus.to_string(),
            gib(node.memory_bytes),
            node.version.clone(),
            short_id(node),
            notes.join("; "),
        ]
    };
    let narrow = Narrow { optional: &["CPUS", "MEMORY", "VERSION"], cuts_notes: false };
    printer.table_with(narrow, &header, nodes.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_node_may_have_the_name_of_another_node() {
        let mut nodes: Vec<ListedNode> =
            serde_json::from_slice(include_bytes!("golden/nodes.json")).unwrap();
        for listed in &mut nodes {
            listed.node.name = "pod".into();
        }
        assert!(shared_name(&nodes, "pod").unwrap().starts_with("2 nodes are called pod"));

        nodes[1].temporary = true;
        assert_eq!(shared_name(&nodes, "pod"), None);
    }
}
