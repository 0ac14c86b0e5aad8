//! `gpuvine drain` and `gpuvine undrain`

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::admin::Drained;
use crate::api::client::Client;
use crate::api::disk::{DiskItem, DiskKind, DiskQuery, NodeDisk};
use crate::api::{Code, Drain, NodeStatus, NodeView, messages};
use crate::client::progress::Notice;
use crate::clock;
use crate::clock::Wait;
use crate::model::time::Duration;

/// How long the homes of waiting jobs may take to say that they copy the results of a node. After
/// that time `drain --wait` fails.
const COPYING_BEGINS_WITHIN: Duration = Duration::from_secs(6);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine drain beta --reason 'new driver at 18:00'\n  gpuvine drain --wait && gpuvine leave    # retire this server"
)]
pub(crate) struct Args {
    /// The node: a name or id [default: this node]
    #[arg(value_name = "NODE")]
    node: Option<String>,
    /// The reason, which other users see
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Wait until no job runs there, and no waiting job needs its files
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine undrain beta")]
pub(crate) struct UndoArgs {
    /// The node: a name or id [default: this node]
    #[arg(value_name = "NODE")]
    node: Option<String>,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let Args { node, reason, wait } = args;
    let mut node = change(&Drain { node, drained: true, reason }, client, printer).await?;
    name_jobs(&node, client, printer).await;
    let mut copied = Ok(());
    if wait {
        node = until_empty(node, client, printer).await?;
        copied = until_copied(&node, client, printer).await;
    }
    name_only_copies(&node, client, printer).await;
    copied?;
    show(&node, printer)
}

pub(crate) async fn undo(
    args: UndoArgs,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let undrain = Drain { node: args.node, drained: false, reason: None };
    show(&change(&undrain, client, printer).await?, printer)
}

async fn change(drain: &Drain, client: &Client, printer: &Printer) -> Result<NodeView, Failure> {
    let Drained { node, warnings } = client.drain_with_warnings(drain).await?;
    warnings.iter().for_each(|line| printer.message(line));
    Ok(node)
}

/// Waits without a limit until no job runs on a node.
async fn until_empty(
    mut node: NodeView,
    client: &Client,
    printer: &Printer,
) -> Result<NodeView, Failure> {
    let mut notice = Notice::new(printer, false);
    let mut seen = 0;
    while node.jobs_running > 0 {
        let what = || format!("waiting for the jobs on {}: {} left", node.name, node.jobs_running);
        seen = notice.during(what, client.changes(seen)).await?;

        let listed = client.nodes().await?.into_iter().find(|listed| listed.id == node.id);
        // A temporary node is not listed after it has left.
        let left = NodeView { state: NodeStatus::Left, jobs_running: 0, ..node };
        node = listed.unwrap_or(left);
        if node.jobs_running > 0 && (!node.state.is_alive() || node.state == NodeStatus::Serving) {
            let why = format!("{} is {}, and still has jobs", node.name, node.state);
            return Err(Code::Failed.error(why).hint("see `gpuvine nodes`").into());
        }
    }
    Ok(node)
}

/// Waits until other servers have the files that unended jobs need of a node. Fails if those files
/// do not move, so that `&& gpuvine leave` leaves no job without its files.
async fn until_copied(node: &NodeView, client: &Client, printer: &Printer) -> Result<(), Failure> {
    let takes_them =
        |other: &NodeView| other.state == NodeStatus::Serving && other.always_on == Some(true);
    if !node.state.is_alive() || !client.nodes().await?.iter().any(takes_them) {
        return Ok(());
    }
    let mut notice = Notice::new(printer, false);
    let mut until = clock::now() + COPYING_BEGINS_WITHIN;
    let mut wait = Wait::short("the files of a node to move");
    while clock::now() < until {
        let mut jobs = "other jobs".to_owned();
        if let Some(disk) = disk_of(node, client).await {
            let Some(needed) = jobs_among(&disk.items, is_needed) else { return Ok(()) };
            jobs = needed;
            if disk.is_being_copied {
                until = clock::now() + COPYING_BEGINS_WITHIN;
            }
        }
        let what = || format!("waiting until no job needs {} for the results of {jobs}", node.name);
        notice.during(what, wait.pause()).await;
    }
    let why = format!("{} is drained, but its files have not moved to another server", node.name);
    let hint = "release or cancel the jobs that need them, or let those jobs wait for this node";
    Err(Code::Failed.error(why).hint(hint).into())
}

/// `None` if the node does not answer.
async fn disk_of(node: &NodeView, client: &Client) -> Option<NodeDisk> {
    let query = DiskQuery { node: Some(node.id.clone()), ..DiskQuery::default() };
    client.disks(&query).await.ok()?.nodes.pop()
}

fn is_needed(item: &DiskItem) -> bool {
    item.is_needed && item.kind != DiskKind::Running
}

fn jobs_among(items: &[DiskItem], is_meant: impl Fn(&DiskItem) -> bool) -> Option<String> {
    let meant = items.iter().filter(|item| is_meant(item));
    let names: Vec<_> =
        meant.map(|job| format!("{} ({}) of {}", job.id, job.name, job.owner)).collect();
    (!names.is_empty()).then(|| messages::list(names))
}

/// Names the results that would be lost with a node.
pub(super) async fn name_only_copies(node: &NodeView, client: &Client, printer: &Printer) {
    only_copies(node, client).await.iter().for_each(|line| printer.message(line));
}

/// The lines of [`name_only_copies`].
pub(super) async fn only_copies(node: &NodeView, client: &Client) -> Vec<String> {
    let mut lines = Vec::new();
    let items = disk_of(node, client).await.map(|disk| disk.items);
    if items.is_none() && node.state.is_alive() {
        lines.push(format!("{} does not say which results it has: try `gpuvine disk`", node.name));
    }

    let items = items.unwrap_or_default();
    if let Some(jobs) = jobs_among(&items, is_needed) {
        lines.push(format!("unended jobs need files that only {} has: {jobs}", node.name));
    }
    // A node does not hear whether the files of a job without `--out` have arrived.
    for (kind, what, fetch) in [
        (DiskKind::Undelivered, "has the results", "gpuvine pull JOB"),
        (DiskKind::Unnamed, "has any undownloaded files", "gpuvine pull JOB --all"),
        (DiskKind::Unread, "has the unread output", "gpuvine logs JOB"),
    ] {
        if let Some(jobs) = jobs_among(&items, |item| item.kind == kind) {
            lines.push(format!("only {} {what} of {jobs}; to keep them: {fetch}", node.name));
        }
    }
    lines
}

async fn name_jobs(node: &NodeView, client: &Client, printer: &Printer) {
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
}

fn show(node: &NodeView, printer: &Printer) -> Result<Exit, Failure> {
    printer.value(node, |node| match (node.state, node.jobs_running) {
        (NodeStatus::Draining, 0) => format!("{} is drained: no job runs there", node.name),
        (NodeStatus::Draining, 1) => format!("{} is draining: 1 job still runs there", node.name),
        (NodeStatus::Draining, jobs) => {
            format!("{} is draining: {jobs} jobs still run there", node.name)
        }
        (state, _) => format!("{} is {state}", node.name),
    })
}
