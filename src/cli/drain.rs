//! `gpuvine drain` and `gpuvine undrain`

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::admin::Drained;
use crate::api::client::Client;
use crate::api::messages;
use crate::api::{Drain, NodeStatus};

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine drain beta --reason 'new driver at 18:00'")]
pub(crate) struct Args {
    /// The node: a name or id [default: this node]
    #[arg(value_name = "NODE")]
    node: Option<String>,
    /// The reason, which other users see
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
    let Drained { node, warnings } = client.drain_with_warnings(&args.into()).await?;
    warnings.iter().for_each(|line| printer.message(line));
    if node.state == NodeStatus::Draining && node.jobs_running > 0 {
        let mut jobs = client.jobs(true).await.unwrap_or_default();
        let gpus = client.gpus().await.unwrap_or_default();
        // An array or a service has no node of its own.
        let is_there =
            |id: &String| gpus.iter().any(|it| it.node == node.id && it.job.as_ref() == Some(id));
        jobs.retain(|it| {
            !it.state.is_ended() && (it.node.as_ref() == Some(&node.id) || is_there(&it.id))
        });
        let names = jobs.iter().map(|it| format!("{} ({}) of {}", it.id, it.name, it.owner));
        if !jobs.is_empty() {
            printer.message(&format!("on {}: {}", node.name, messages::list(names)));
        }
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
