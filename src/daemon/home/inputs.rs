//! Copies what the waiting jobs of this home get from other jobs, so that they depend on no node
//! on which those have run (`daemon/executor/inheriting/copy.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::timeout;

use super::overlays::GOT_WITHIN;
use crate::clock;
use crate::core::node::snapshot::Snapshot;
use crate::daemon::inbox::{Planned, Request};
use crate::daemon::streams::Streams;
use crate::model::backoff::Backoff;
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

        let is_drained = mesh.nodes.values().any(|node| node.report().is_drained_by_operator());
        for job in listed.iter().filter(|_| stays_on(&mesh, streams.me)) {
            let Some((tries, due)) = turns.get_mut(&job.task.job) else { continue };
            if *due > clock::now() {
                continue;
            }
            // The results of a pipeline may be huge, and its user expects them on its nodes.
            if !is_drained && !is_borrower(&job.command, &mesh) {
                *due = clock::now() + LOOK_EVERY;
                continue;
            }
            let copy = timeout(GOT_WITHIN, Box::pin(executor.copy_inputs(job))).await;
            if let Ok(Some(manifest)) = copy {
                let mut others = job.holders.clone();
                others.retain(|node| *node != streams.me && stays_on(&mesh, *node));
                let given = executor.launcher.job_files.give(job.task.job, manifest, &others);
                let _ = timeout(GOT_WITHIN, given).await;
                inbox.tell(Request::Note(job.task.job, FilesNote::CopiedInputs(manifest))).await;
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

fn stays_on(mesh: &Snapshot, node: NodeId) -> bool {
    let node = mesh.nodes.get(&node);
    node.is_some_and(|node| node.state.is_alive() && node.may_run_tasks && node.report().stays_on())
}
