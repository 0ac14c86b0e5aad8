//! A replica that has GPUs, as its home sees it.

use super::Facts;
use crate::core::jobs::{JobRecord, JobState};
use crate::model::id::NodeId;
use crate::model::service::GateStatus;
use crate::model::time::{Duration, Instant};

/// A replica is replaced if its node has not answered for so long. A daemon restarts faster.
const SILENT_MAX: Duration = Duration::from_secs(3);

/// How long a closed replica may finish its HTTP requests if it is in the way, and how long its
/// other connections. Those of databases and WebSockets may never end.
const REQUESTS_END_WITHIN: Duration = Duration::from_mins(5);
pub const SESSIONS_END_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Replica {
    pub(super) index: u32,
    pub(super) node: NodeId,
    /// The name of its node, once it runs.
    pub(super) runs_on: Option<String>,
    pub(super) gate: GateStatus,
    /// When it began to run, or last became ready or unready.
    pub(super) since: Instant,
    /// Whether this home has seen it ready.
    pub(super) was_ready: bool,
    started: Instant,
    answered: Instant,
    /// Whether it has to close, and when its gate has confirmed that.
    pub(super) is_closing: bool,
    closed_at: Option<Instant>,
    pub(super) is_cancelled: bool,
    /// Whether its node answers now. If not, its daemon may restart, which opens the gate again.
    answers: bool,
    /// Whether an earlier home has placed it. It may then serve before the record says so.
    pub(super) is_inherited: bool,
    /// Whether it needs a successor, because of a drain or its time limit. It serves until then.
    pub(super) is_leaving: bool,
    /// Whether its node is cut off. It stays in the record, so that it is ended when that is back.
    pub(super) is_silent: bool,
}

impl Replica {
    /// What is known of a batch. `None` if it has no GPUs.
    pub(super) fn observe(
        known: Option<Self>,
        batch: &JobRecord,
        facts: &Facts<'_>,
    ) -> Option<Self> {
        let now = facts.now;
        let (node, runs_on, answers) = match &batch.state {
            JobState::Starting { grant } => {
                (grant.node, None, !facts.node.jobs().is_unanswered(batch.spec.id))
            }
            JobState::Running { place, connected, .. } => {
                (place.node, Some(place.name.clone()), *connected)
            }
            _ => return None,
        };
        // Another home may have given the same id to another element.
        let index = batch.spec.batch.as_ref()?.first;
        let known = known.filter(|known| known.node == node && known.index == index);
        let mut replica = known.unwrap_or_else(|| Self {
            index,
            node,
            runs_on: None,
            gate: GateStatus::default(),
            since: now,
            was_ready: false,
            started: now,
            answered: now,
            is_closing: false,
            closed_at: None,
            is_cancelled: false,
            answers,
            is_inherited: false,
            is_leaving: false,
            is_silent: false,
        });
        if std::mem::replace(&mut replica.runs_on, runs_on).is_none() {
            replica.since = now;
            replica.started = now;
        }
        let entry = facts.node.directory().get(node);
        if answers && entry.is_none_or(|entry| entry.is_alive()) {
            replica.answered = now;
        }
        replica.is_silent = now.since(replica.answered) >= SILENT_MAX;
        if replica.is_silent && replica.gate.server.is_none() {
            // It may have become ready without this home hearing of it.
            replica.since = now;
        }
        let limit = batch.spec.task.as_ref().and_then(|task| task.time_limit);
        replica.is_leaving = entry.is_some_and(|entry| entry.report().is_drained_by_operator())
            || limit.is_some_and(|limit| {
                now.since(replica.started) > Duration::from_secs(limit.secs) / 10 * 9
            });
        replica.is_cancelled = batch.cancelled;
        replica.is_closing |= batch.cancelled;
        replica.answers = answers;
        replica.closed_at.take_if(|_| !answers);
        Some(replica)
    }

    /// Whether to follow its gate. One that closes is asked anew after its node has not answered.
    pub(super) fn is_followed(&self) -> bool {
        self.runs_on.is_some() && (self.answers || !self.is_closing)
    }

    pub(super) fn on_gate(&mut self, status: GateStatus, now: Instant) {
        if status.server.is_some() != self.gate.server.is_some() {
            self.since = now;
        }
        self.was_ready |= status.server.is_some();
        self.is_closing |= status.is_closed;
        self.closed_at = self.closed_at.or(Some(now)).filter(|_| status.is_closed);
        self.gate = status;
    }

    /// Whether it serves, or will.
    pub(super) fn is_open(&self) -> bool {
        !self.is_closing && !self.is_silent
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_open() && self.gate.accepts()
    }

    /// Whether it is time to end a replica that is closing.
    pub(super) fn is_drained(&self, is_in_the_way: bool, now: Instant) -> bool {
        let Some(closed_at) = self.closed_at else {
            return self.is_closing && self.runs_on.is_none() && !self.is_inherited;
        };
        let limit = if self.gate.requests > 0 { REQUESTS_END_WITHIN } else { SESSIONS_END_WITHIN };
        self.gate.open() == 0 || (is_in_the_way || self.is_leaving) && now.since(closed_at) >= limit
    }
}
