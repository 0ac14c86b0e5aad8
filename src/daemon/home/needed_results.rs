//! Tells nodes which results and shared paths the unended jobs of this home need, so that they
//! keep them (`runtime/storage/needs.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::clock;
use crate::daemon::files::ToStage;
use crate::daemon::inbox::{Inbox, Planned, Request};
use crate::daemon::streams::Streams;
use crate::fs::permits::Permits;
use crate::model::id::{JobId, NodeId};
use crate::model::time::Duration;
use crate::spawn;

/// Nodes keep a list for three times as long, so that one may be lost.
const REPEAT_EVERY: Duration = Duration::from_hours(1);

/// How soon a node gets the list that was down, or has not taken it.
const CHECK_EVERY: Duration = Duration::from_mins(1);

const SENT_WITHIN: Duration = Duration::from_secs(5);
const SENT_AT_ONCE: u32 = 32;

/// The pause between two lists, for each node and for each job in it. `gpuvine clean` does not
/// spare what a job needs before the list has arrived, so the pause is short in a small mesh.
const PAUSE_PER_NODE: Duration = Duration::from_millis(10);
const PAUSE_PER_JOB: Duration = Duration::from_millis(1);

/// While nodes may have a list of the last daemon, so many rounds follow each other quickly,
/// because those nodes are connected one by one.
const QUICK_ROUNDS: u32 = 30;
const QUICK_PAUSE: Duration = Duration::from_secs(1);

/// The jobs and shared paths that each job needs, by its id and [`Planned::needs_sources`].
type Needs = BTreeMap<(JobId, bool), Vec<JobId>>;

/// The latest list, and the nodes that can get it.
#[derive(Default)]
struct Round {
    needed: Arc<BTreeSet<JobId>>,
    up: BTreeSet<NodeId>,
}

/// Runs until the daemon stops. `changed` says that a job with a plan has changed.
pub(crate) async fn run(streams: Streams, inbox: Inbox, changed: Arc<Notify>) -> Option<()> {
    let (rounds, places) = (watch::Sender::new(Round::default()), Permits::new(SENT_AT_ONCE));
    // Each node has a task of its own, so that a node that does not answer delays no other.
    let mut tellers = BTreeMap::new();
    let mut of_jobs = BTreeMap::new();
    let to_copy = watch::Sender::default();
    spawn::task(super::inputs::run(streams.clone(), to_copy.subscribe()));
    // This node gets its own lists too, so it knows what the last daemon has told the others.
    let has_told_before = streams.executor.launcher.files.needs.has_any_of(streams.me);
    let mut quick_rounds = if has_told_before { QUICK_ROUNDS } else { 0 };
    loop {
        let mut jobs = inbox.ask(Request::Planned).await?;
        of_jobs = needs_of(&jobs, of_jobs).await;
        jobs.retain(|job| job.needs_sources && job.is_home);
        to_copy.send_replace(jobs.into());
        if has_told_before || !of_jobs.is_empty() || !tellers.is_empty() {
            let mesh = inbox.ask(Request::Snapshot).await?;
            let up = mesh.nodes.iter().filter(|(_, it)| it.state.is_alive() && it.may_run_tasks);
            let up: BTreeSet<NodeId> = up.map(|(id, _)| *id).chain([streams.me]).collect();
            tellers.retain(|node, _| mesh.nodes.contains_key(node));
            for node in &up {
                tellers.entry(*node).or_insert_with(|| {
                    let told = (!has_told_before).then(Arc::default);
                    let teller =
                        tell(*node, told, rounds.subscribe(), streams.clone(), places.clone());
                    AbortOnDropHandle::new(spawn::task(teller))
                });
            }
            let needed = Arc::new(of_jobs.values().flatten().copied().collect());
            rounds.send_replace(Round { needed, up });
        }
        let [nodes, jobs] = [tellers.len().max(1), of_jobs.len()].map(|count| count as u32);
        tokio::time::sleep((PAUSE_PER_NODE * nodes + PAUSE_PER_JOB * jobs).min(CHECK_EVERY)).await;
        let pause = if quick_rounds > 0 { QUICK_PAUSE } else { CHECK_EVERY };
        quick_rounds = quick_rounds.saturating_sub(1);
        let _ = timeout(pause, changed.notified()).await;
    }
}

/// What each job needs. Reading that from a plan checks a signature, so `known` is used first.
async fn needs_of(jobs: &[Planned], mut known: Needs) -> Needs {
    let mut needs = BTreeMap::new();
    for job in jobs {
        let key = (job.task.job, job.needs_sources);
        needs.insert(key, known.remove(&key).unwrap_or_else(|| needed_by(job)));
        // Thousands of jobs must not hold up other work.
        tokio::task::consume_budget().await;
    }
    needs
}

/// Sends one node each list that it lacks. After a failure, the next round tries again. `told` is
/// the list that the node has, or `None` if that is not known.
async fn tell(
    node: NodeId,
    mut told: Option<Arc<BTreeSet<JobId>>>,
    mut rounds: watch::Receiver<Round>,
    streams: Streams,
    places: Permits,
) {
    let mut told_at = clock::now();
    while rounds.changed().await.is_ok() {
        let _place = places.take().await;
        let (needed, is_up) = {
            let round = rounds.borrow_and_update();
            (Arc::clone(&round.needed), round.up.contains(&node))
        };
        let is_old = !needed.is_empty() && clock::now().since(told_at) >= REPEAT_EVERY;
        if is_up && (is_old || told.as_ref() != Some(&needed)) {
            told_at = clock::now();
            let sent = timeout(SENT_WITHIN, send(node, &needed, &streams)).await;
            told = sent.ok().flatten().map(|()| needed);
        }
    }
}

async fn send(node: NodeId, needed: &BTreeSet<JobId>, streams: &Streams) -> Option<()> {
    let message = ToStage::Renew(needed.clone());
    let (mut reader, writer) = streams.executor.ask_stage(node, &message).await.ok()?;
    writer.close().await;
    // The node closes the stream when it has the list. A later one must not pass it.
    let _ = reader.message::<()>().await;
    Some(())
}

fn needed_by(job: &Planned) -> Vec<JobId> {
    let Some(plan) = job.command.options().verified_plan() else { return Vec::new() };
    let inputs = &plan.value().inputs;
    let shared = inputs.shared.iter().map(|shared| shared.id);
    inputs.sources().filter(|_| job.needs_sources).chain(shared).collect()
}
