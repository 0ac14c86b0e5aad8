//! What the controller remembers of the tasks that it has placed. A new controller takes the age of
//! a task from the clock of its node, and assumes the default priority.

use std::collections::BTreeMap;

use crate::model::id::NodeId;
use crate::model::report::LeaseView;
use crate::model::task::AttemptId;
use crate::model::terms::Terms;
use crate::model::time::{Duration, Instant, WallTime};

/// When to repeat that a task has to give way, if its report does not show that.
const ASK_AGAIN: Duration = Duration::from_secs(2);

/// A task whose node has not followed within this time does not count as leaving any more.
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);

pub(super) type Task = (NodeId, AttemptId);

/// The grant of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Started {
    pub(super) at: Instant,
    pub(super) priority: i8,
    pub(super) terms: Terms,
    /// Whether it has got GPUs that are reserved for another job.
    pub(super) is_guest: bool,
    pub(super) was_overdue: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Running {
    started: BTreeMap<NodeId, BTreeMap<AttemptId, Started>>,
    /// When tasks were last asked to give way.
    asked: BTreeMap<Task, Instant>,
}

impl Running {
    pub(super) fn insert(&mut self, (node, attempt): Task, started: Started) {
        self.started.entry(node).or_default().insert(attempt, started);
    }

    pub(super) fn retain_on(&mut self, node: NodeId, is_alive: impl Fn(AttemptId) -> bool) {
        let mut tasks = self.started.remove(&node).unwrap_or_default();
        tasks.retain(|attempt, _| is_alive(*attempt));
        self.started.extend((!tasks.is_empty()).then_some((node, tasks)));
        self.asked.retain(|(on, attempt), _| *on != node || is_alive(*attempt));
    }

    pub(super) fn get(&self, node: NodeId, lease: &LeaseView) -> Option<&Started> {
        self.started.get(&node)?.get(&lease.attempt_id())
    }

    pub(super) fn age(
        &self,
        node: NodeId,
        lease: &LeaseView,
        (now, wall): (Instant, WallTime),
    ) -> Duration {
        let by_clocks = || Duration::from_millis(wall.0.saturating_sub(lease.since.0));
        self.get(node, lease).map_or_else(by_clocks, |started| now.since(started.at))
    }

    /// Notes that a task has to give way. Returns whether to tell its node.
    pub(super) fn ask(&mut self, task: Task, now: Instant) -> bool {
        let is_due = self.asked.get(&task).is_none_or(|at| now.since(*at) >= ASK_AGAIN);
        self.asked.extend(is_due.then_some((task, now)));
        is_due
    }

    pub(super) fn is_asked(&self, task: Task, now: Instant) -> bool {
        self.asked.get(&task).is_some_and(|at| now.since(*at) < ANSWERS_WITHIN)
    }
}
