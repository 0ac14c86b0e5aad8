//! Copies what the waiting jobs of this home get from other jobs, so that they depend on no node
//! on which those have run (`daemon/executor/inheriting/copy.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::overlays::GOT_WITHIN;
use crate::core::node::snapshot::{NodeSnapshot, Snapshot};
use crate::daemon::files::ToStage;
use crate::daemon::inbox::{Inbox, Planned, Request};
use crate::daemon::streams::Streams;
use crate::model::backoff::Backoff;
use crate::model::compat::features::Feature;
use crate::model::id::{JobId, NodeId};
use crate::model::results::FilesNote;
use crate::model::task::TaskSpec;
use crate::model::time::{Duration, Instant};
use crate::{clock, spawn};

/// A job that starts at once needs no copy.
const COPIED_AFTER: Duration = Duration::from_millis(500);

const TRY_AGAIN: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(30));

/// How soon a drained node is noticed, and how often it hears that its results are being copied.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What this home knows about the copy for one job.
struct Turn {
    /// The jobs whose results it reads.
    sources: Vec<JobId>,
    is_borrower: bool,
    needs_drained: bool,
    tries: u32,
    due: Instant,
}

impl Turn {
    fn of(job: &Planned, mesh: &Snapshot) -> Self {
        let plan = job.command.options().plan.and_then(|plan| plan.decode());
        Self {
            sources: plan.iter().flat_map(|plan| plan.value().inputs.sources()).collect(),
            is_borrower: is_borrower(&job.command, mesh),
            needs_drained: false,
            tries: 0,
            due: clock::now() + COPIED_AFTER,
        }
    }

    /// Notes whether the job needs a drained node. Failures before the drain do not count.
    fn note_drain(&mut self, needs_drained: bool) {
        if needs_drained && !self.needs_drained {
            (self.tries, self.due) = (0, self.due.min(clock::now()));
        }
        self.needs_drained = needs_drained;
    }

    /// The results of a pipeline may be huge, and its user expects them on its nodes.
    fn is_due(&self) -> bool {
        (self.is_borrower || self.needs_drained) && self.due <= clock::now()
    }
}

/// Runs until the daemon stops. `jobs` has those that still need other nodes.
pub(super) async fn run(streams: Streams, mut jobs: watch::Receiver<Arc<[Planned]>>) -> Option<()> {
    let inbox = &streams.executor.launcher.inbox;
    let mut turns: BTreeMap<JobId, Turn> = BTreeMap::new();
    let mut copying: Option<AbortOnDropHandle<Vec<JobId>>> = None;
    loop {
        let listed = Arc::clone(&*jobs.wait_for(|jobs| !jobs.is_empty()).await.ok()?);
        let mesh = inbox.ask(Request::Snapshot).await?;
        let mut known = std::mem::take(&mut turns);
        if let Some(ended) = copying.take_if(|copying| copying.is_finished()) {
            for job in ended.await.unwrap_or_default() {
                let Some(turn) = known.get_mut(&job) else { continue };
                (turn.tries, turn.due) =
                    (turn.tries + 1, clock::now() + TRY_AGAIN.wait(turn.tries));
            }
        }

        if !stays_on(&mesh, streams.me) || !knows_copies(&mesh) {
            sleep(LOOK_EVERY).await;
            continue;
        }

        let mut due = Vec::new();
        let mut waiting_nodes = BTreeSet::new();
        let mut pause = LOOK_EVERY;
        for job in listed.iter() {
            let mut turn = known.remove(&job.task.job).unwrap_or_else(|| {
                pause = COPIED_AFTER;
                Turn::of(job, &mesh)
            });
            let drained = drained_among(&turn.sources, &mesh, inbox).await;
            turn.note_drain(!drained.is_empty());
            if turn.tries == 0
                && !drained.is_subset(&waiting_nodes)
                && !inbox.ask(|reply| Request::IsStalled(job.task.job, reply)).await?
            {
                waiting_nodes.extend(drained);
            }
            if turn.is_due() && !job.is_blocked {
                due.push(job.clone());
            }
            turns.insert(job.task.job, turn);
        }

        if copying.is_none() && !due.is_empty() {
            copying = Some(AbortOnDropHandle::new(spawn::task(copy(due, mesh, streams.clone()))));
        }
        let tell = waiting_nodes.iter().map(|node| tell_copying(*node, &streams));
        tokio::join!(join_all(tell), sleep(pause));
    }
}

/// Copies the inputs of these jobs to this node and to their other holders. Returns their ids.
async fn copy(jobs: Vec<Planned>, mesh: Snapshot, streams: Streams) -> Vec<JobId> {
    let launcher = &streams.executor.launcher;
    for job in &jobs {
        let copy = timeout(GOT_WITHIN, Box::pin(streams.executor.copy_inputs(job))).await;
        let Ok(Some(manifest)) = copy else { continue };
        let mut others = job.holders.clone();
        others.retain(|node| *node != streams.me && stays_on(&mesh, *node));
        let given = launcher.job_files.give(job.task.job, manifest, &others);
        // The next home would wait for a copy that has gone with this one.
        if others.is_empty() || timeout(GOT_WITHIN, given).await == Ok(true) {
            let note = FilesNote::CopiedInputs(manifest);
            launcher.inbox.tell(Request::Note(job.task.job, note)).await;
        }
    }
    jobs.iter().map(|job| job.task.job).collect()
}

/// Lets `drain --wait` on a node go on waiting.
async fn tell_copying(node: NodeId, streams: &Streams) {
    let tell = async {
        let (mut reader, _writer) =
            streams.executor.ask_stage(node, &ToStage::Copying).await.ok()?;
        reader.message::<()>().await.ok()
    };
    let _ = timeout(LOOK_EVERY, tell).await;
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

/// The drained nodes that may have results of these jobs.
async fn drained_among(sources: &[JobId], mesh: &Snapshot, inbox: &Inbox) -> BTreeSet<NodeId> {
    let is_drained = |node: &NodeSnapshot| node.report().is_drained_by_operator();
    let drained = mesh.nodes.iter().filter(|(_, node)| is_drained(node)).map(|(id, _)| *id);
    let drained: BTreeSet<NodeId> = drained.collect();
    if drained.is_empty() {
        return drained;
    }
    let mut needed = BTreeSet::new();
    for source in sources {
        let Some(Some(Ok(tasks))) = inbox.ask(|reply| Request::Locate(*source, reply)).await else {
            return drained;
        };
        needed.extend(tasks.iter().map(|ran| ran.node).filter(|node| drained.contains(node)));
    }
    needed
}

fn stays_on(mesh: &Snapshot, node: NodeId) -> bool {
    let node = mesh.nodes.get(&node);
    node.is_some_and(|node| node.state.is_alive() && node.may_run_tasks && node.report().stays_on())
}
