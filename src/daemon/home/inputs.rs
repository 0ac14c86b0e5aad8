//! Copies what the waiting jobs of this home get from other jobs, so that they depend on no node
//! on which those have run (`daemon/executor/inheriting/copy.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::timeout;

use super::overlays::GOT_WITHIN;
use crate::clock;
use crate::core::node::snapshot::{NodeSnapshot, Snapshot};
use crate::daemon::inbox::{Inbox, Planned, Request};
use crate::daemon::streams::Streams;
use crate::model::backoff::Backoff;
use crate::model::compat::features::Feature;
use crate::model::id::{JobId, NodeId};
use crate::model::results::FilesNote;
use crate::model::task::TaskSpec;
use crate::model::time::{Duration, Instant};

/// A job that starts at once needs no copy.
const COPIED_AFTER: Duration = Duration::from_millis(500);

const TRY_AGAIN: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(30));

/// How soon a drained node is noticed.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs until the daemon stops. `jobs` has those that still need other nodes.
pub(super) async fn run(streams: Streams, mut jobs: watch::Receiver<Arc<[Planned]>>) -> Option<()> {
    let (executor, inbox) = (&streams.executor, &streams.executor.launcher.inbox);
    // The tries for each job so far, and when the next one is due.
    let mut turns: BTreeMap<JobId, (u32, Instant)> = BTreeMap::new();
    loop {
        let listed = Arc::clone(&*jobs.wait_for(|jobs| !jobs.is_empty()).await.ok()?);
        let mesh = inbox.ask(Request::Snapshot).await?;
        let first = (0, clock::now() + COPIED_AFTER);
        let turn_of = |job: JobId| (job, turns.get(&job).copied().unwrap_or(first));
        turns = listed.iter().map(|job| turn_of(job.task.job)).collect();

        for job in listed.iter().filter(|_| stays_on(&mesh, streams.me) && knows_copies(&mesh)) {
            let Some((tries, due)) = turns.get_mut(&job.task.job) else { continue };
            if *due > clock::now() {
                continue;
            }
            // The results of a pipeline may be huge, and its user expects them on its nodes.
            if !is_borrower(&job.command, &mesh) && !needs_drained(job, &mesh, inbox).await {
                *due = clock::now() + LOOK_EVERY;
                continue;
            }
            let copy = timeout(GOT_WITHIN, Box::pin(executor.copy_inputs(job))).await;
            if let Ok(Some(manifest)) = copy {
                let mut others = job.holders.clone();
                others.retain(|node| *node != streams.me && stays_on(&mesh, *node));
                let given = executor.launcher.job_files.give(job.task.job, manifest, &others);
                // The next home would wait for a copy that has gone with this one.
                if others.is_empty() || timeout(GOT_WITHIN, given).await == Ok(true) {
                    let note = FilesNote::CopiedInputs(manifest);
                    inbox.tell(Request::Note(job.task.job, note)).await;
                }
            }
            (*tries, *due) = (*tries + 1, clock::now() + TRY_AGAIN.wait(*tries));
        }
        tokio::time::sleep(COPIED_AFTER).await;
    }
}

/// Whether a job gets checkpoints from a node, and another server could have a copy of them.
pub(in crate::daemon) fn is_borrower(command: &TaskSpec, mesh: &Snapshot) -> bool {
    let Some(plan) = command.options().plan.and_then(|plan| plan.decode()) else { return false };
    let is_other_server = |lender: NodeId, node: NodeId| node != lender && stays_on(mesh, node);
    let mut lenders = plan.value().inputs.lent.iter().flat_map(|lent| &lent.tasks);
    lenders.any(|ran| mesh.nodes.keys().any(|node| is_other_server(ran.node, *node)))
}

/// Whether each node that may run or store a job can use such a copy.
pub(in crate::daemon) fn knows_copies(mesh: &Snapshot) -> bool {
    let up = mesh.nodes.values().filter(|node| node.state.is_alive() && node.may_run_tasks);
    let mut reports = up.map(|node| node.report());
    reports.all(|it| it.supports(Feature::LastingJobs) || it.gpus.is_empty() && it.sleeps())
}

/// Whether a job may need results from a drained node.
async fn needs_drained(job: &Planned, mesh: &Snapshot, inbox: &Inbox) -> bool {
    let is_drained = |node: &NodeSnapshot| node.report().is_drained_by_operator();
    let plan = job.command.options().plan.filter(|_| mesh.nodes.values().any(is_drained));
    let Some(plan) = plan.and_then(|plan| plan.decode()) else { return false };
    for source in plan.value().inputs.sources().collect::<Vec<_>>() {
        let Some(Some(Ok(tasks))) = inbox.ask(|reply| Request::Locate(source, reply)).await else {
            return true;
        };
        if tasks.iter().any(|ran| mesh.nodes.get(&ran.node).is_some_and(is_drained)) {
            return true;
        }
    }
    false
}

fn stays_on(mesh: &Snapshot, node: NodeId) -> bool {
    let node = mesh.nodes.get(&node);
    node.is_some_and(|node| node.state.is_alive() && node.may_run_tasks && node.report().stays_on())
}
