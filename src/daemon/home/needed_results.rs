//! Tells nodes which results and shared paths the unended jobs of this home need, so that they
//! keep them (`runtime/storage/needs.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::clock;
use crate::daemon::files::ToStage;
use crate::daemon::inbox::{Inbox, Request};
use crate::daemon::streams::Streams;
use crate::model::id::{JobId, NodeId};
use crate::model::task::SharedSpec;
use crate::model::time::{Duration, Instant};

/// Nodes keep a list for three times as long, so that one may be lost.
const REPEAT_EVERY: Duration = Duration::from_hours(1);

/// How soon a node gets the list that was down, or has not taken it.
const CHECK_EVERY: Duration = Duration::from_mins(1);

const SENT_WITHIN: Duration = Duration::from_secs(5);
const SENT_AT_ONCE: usize = 32;

/// The pause after a round is so many times as long as the round, within the limits.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_millis(50);

type Needed = Arc<BTreeSet<JobId>>;

#[derive(Default)]
struct Teller {
    /// What each job needs. Reading that from its plan checks a signature.
    of_jobs: BTreeMap<JobId, Vec<JobId>>,
    /// The last list that each node has got and when, unless that was empty.
    told: BTreeMap<NodeId, (Needed, Instant)>,
}

/// Runs until the daemon stops. `changed` says that a job with a plan has changed.
pub(crate) async fn run(streams: Streams, inbox: Inbox, changed: Arc<Notify>) -> Option<()> {
    let mut teller = Teller::default();
    loop {
        let began = clock::now();
        let needed = teller.needed(inbox.ask(Request::Planned).await?).await;
        if !needed.is_empty() || !teller.told.is_empty() {
            let mesh = inbox.ask(Request::Snapshot).await?;
            let up = mesh.nodes.iter().filter(|(_, it)| it.state.is_alive() && it.may_run_tasks);
            teller.tell(up.map(|(id, _)| *id).collect(), &needed, &streams).await;
        }
        let pause = clock::now().since(began) * PAUSE_FACTOR;
        tokio::time::sleep(pause.clamp(PAUSE_MIN, CHECK_EVERY)).await;
        let _ = timeout(CHECK_EVERY, changed.notified()).await;
    }
}

impl Teller {
    async fn needed(&mut self, jobs: Vec<(JobId, SharedSpec)>) -> Needed {
        let mut known = std::mem::take(&mut self.of_jobs);
        let mut needed = BTreeSet::new();
        for (job, task) in jobs {
            let ids = known.remove(&job).unwrap_or_else(|| needed_by(&task));
            needed.extend(&ids);
            self.of_jobs.insert(job, ids);
            // Thousands of jobs must not hold up other work.
            tokio::task::consume_budget().await;
        }
        needed.into()
    }

    /// Sends a list to those of these nodes that lack it.
    async fn tell(&mut self, mut nodes: Vec<NodeId>, needed: &Needed, streams: &Streams) {
        let now = clock::now();
        nodes.retain(|node| match self.told.get(node) {
            Some((told, at)) => told != needed || now.since(*at) >= REPEAT_EVERY,
            None => !needed.is_empty(),
        });
        let message = &ToStage::Renew(BTreeSet::clone(needed));
        let send = |node| async move {
            let send = async {
                let (mut reader, writer) = streams.executor.ask_stage(node, message).await.ok()?;
                writer.close().await;
                // The node closes the stream when it has the list. A later one must not pass it.
                let _ = reader.message::<()>().await;
                Some(node)
            };
            timeout(SENT_WITHIN, send).await.ok().flatten()
        };
        let sent: Vec<_> =
            stream::iter(nodes).map(send).buffer_unordered(SENT_AT_ONCE).collect().await;
        self.told.extend(sent.into_iter().flatten().map(|node| (node, (Arc::clone(needed), now))));
        // A node that is gone forgets its list by itself.
        self.told.retain(|_, (told, at)| !told.is_empty() && now.since(*at) < 3 * REPEAT_EVERY);
    }
}

fn needed_by(task: &SharedSpec) -> Vec<JobId> {
    let Some(plan) = task.options().verified_plan() else { return Vec::new() };
    let inputs = &plan.value().inputs;
    let shared = inputs.shared.iter().map(|shared| shared.id);
    inputs.stages.iter().map(|stage| stage.id).chain(shared).collect()
}
