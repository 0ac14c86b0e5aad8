//! `gpuvine drain` and `gpuvine undrain`

use std::collections::BTreeSet;

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;
use crate::api::{Drain, JobStatus, JobView, NodeStatus, NodeView, messages};
use crate::core::jobs::replicas::HOLDERS;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine drain beta --reason 'new driver at 18:00'")]
pub(crate) struct Args {
    /// The node: a name or id [default: this node]
    #[arg(value_name = "NODE")]
    node: Option<String>,
    /// Why, for other users
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine undrain beta")]
pub(crate) struct UndoArgs {
    /// The node: a name or id [default: this node]
    #[arg(value_name = "NODE")]
    node: Option<String>,
}

impl From<Args> for Drain {
    fn from(Args { node, reason }: Args) -> Self {
        Self { node, drained: true, reason }
    }
}

impl From<UndoArgs> for Drain {
    fn from(UndoArgs { node }: UndoArgs) -> Self {
        Self { node, drained: false, reason: None }
    }
}

pub(crate) async fn run(
    args: impl Into<Drain>,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let node = client.drain(&args.into()).await?;
    if node.state == NodeStatus::Draining {
        tell_of_held_jobs(client, Some(&node.name), printer).await;
    }
    printer.value(&node, |node| match (node.state, node.jobs_running) {
        (NodeStatus::Draining, 0) => format!("{} is drained: no job runs there", node.name),
        (NodeStatus::Draining, 1) => format!("{} is draining: 1 job still runs there", node.name),
        (NodeStatus::Draining, jobs) => {
            format!("{} is draining: {jobs} jobs still run there", node.name)
        }
        (state, _) => format!("{} is {state}", node.name),
    })
}

/// Warns of waiting jobs that cannot start while a node is off, because no other one holds them.
/// `None` means this node.
pub(super) async fn tell_of_held_jobs(client: &Client, node: Option<&str>, printer: &Printer) {
    let nodes = client.nodes().await.unwrap_or_default();
    let is_meant = |it: &&NodeView| node.map_or(it.me, |name| it.name == name);
    let is_server = |it: &&NodeView| it.state.is_alive() && it.always_on == Some(true);
    let is_only_holder = (2..HOLDERS).contains(&nodes.iter().filter(is_server).count());
    let Some(node) = nodes.iter().find(is_meant).filter(|_| is_only_holder) else { return };
    let jobs = match node.me {
        true => client.jobs(false).await.unwrap_or_default(),
        false => client.jobs_as_admin().await.unwrap_or_default().0,
    };
    let is_held = |job: &&JobView| job.state == JobStatus::Waiting && job.home == node.name;
    let held: BTreeSet<&str> = jobs.iter().filter(is_held).map(|job| job.id.as_str()).collect();
    if !held.is_empty() {
        let name = &node.name;
        let ids = messages::list(held);
        printer.message(&format!(
            "only {name} holds these waiting jobs, so they cannot start while it is off: {ids}"
        ));
    }
}
