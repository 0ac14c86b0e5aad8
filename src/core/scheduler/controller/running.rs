//! What the controller remembers of the tasks that it has placed. A new controller takes the age of
//! a task from the clock of its node, and knows neither its priority nor how long earlier tasks
//! have run.

use std::collections::BTreeMap;

use super::Send;
use crate::core::scheduler::queue::{User, Waiting};
use crate::model::id::{NodeId, OrderKey};
use crate::model::report::{LeaseState, LeaseView};
use crate::model::task::AttemptId;
use crate::model::terms::{Notice, RequestTerms};
use crate::model::time::{Duration, Instant, WallTime};

/// When to repeat that a task has to give way, if its report does not show that.
const ASK_AGAIN: Duration = Duration::from_secs(2);

/// Other tasks are chosen if a node has not followed within this time.
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);

/// Or if its task is still there so long after its grace. A silent node is then asked afresh.
const LEAVES_WITHIN: Duration = Duration::from_mins(2);

/// About so many of a user's last tasks count in their mean duration.
const RECENT_TASKS: u32 = 8;

/// Most users whose tasks are measured.
const USERS_MAX: usize = 1_024;

pub(super) type Task = (NodeId, AttemptId);

/// The grant of a task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Started {
    pub(super) at: Instant,
    pub(super) user: User,
    /// Its place in the queue.
    pub(super) key: OrderKey,
    pub(super) has_gpus: bool,
    pub(super) priority: i8,
    pub(super) terms: RequestTerms,
    /// Whether it has got GPUs that are reserved for another job.
    pub(super) is_guest: bool,
    pub(super) was_overdue: bool,
    /// Whether it has joined other runs on a GPU that an earlier request waited for.
    pub(super) has_passed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Running {
    started: BTreeMap<NodeId, BTreeMap<AttemptId, Started>>,
    /// When tasks were first and last asked to give way.
    asked: BTreeMap<Task, (Instant, Instant)>,
    /// The mean duration of each user's last tasks with GPUs, and how many tasks it includes.
    durations: BTreeMap<User, (Duration, u32)>,
}

impl Running {
    pub(super) fn insert(&mut self, (node, attempt): Task, started: Started) {
        self.started.entry(node).or_default().insert(attempt, started);
    }

    /// Forgets the tasks of a node that have ended.
    pub(super) fn retain_on(
        &mut self,
        node: NodeId,
        is_alive: impl Fn(AttemptId) -> bool,
        now: Instant,
    ) {
        let mut tasks = self.started.remove(&node).unwrap_or_default();
        for (attempt, started) in tasks.extract_if(.., |attempt, _| !is_alive(*attempt)) {
            if started.has_gpus
                && !started.terms.is_replica
                && !self.asked.contains_key(&(node, attempt))
            {
                self.measure(started, now);
            }
        }
        self.started.extend((!tasks.is_empty()).then_some((node, tasks)));
        self.asked.retain(|(on, attempt), _| *on != node || is_alive(*attempt));
    }

    fn measure(&mut self, Started { at, user, terms, .. }: Started, now: Instant) {
        if self.durations.len() < USERS_MAX || self.durations.contains_key(&user) {
            let ran = now.since(at) + Duration::from_secs(terms.ran_secs.into());
            let (mean, count) = self.durations.entry(user).or_default();
            *count = RECENT_TASKS.min(*count + 1);
            *mean = (*mean * (*count - 1) + ran) / *count;
        }
    }

    /// How long a job will probably run: as long as the last ones of its user, within its time
    /// limit. Most jobs are short, so that is assumed of a user's first job.
    pub(super) fn expected_run(&self, waiting: &Waiting) -> Duration {
        let usual = self.durations.get(&waiting.user).map_or(Duration::ZERO, |(mean, _)| *mean);
        waiting.request.time_limit_secs.map_or(usual, |secs| usual.min(Duration::from_secs(secs)))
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

    /// Notes that a task has to give way to a job of a user. Returns what to tell its node.
    pub(super) fn ask(&mut self, task: Task, user: String, now: Instant) -> Option<Send> {
        let first = match self.asked.get(&task) {
            Some((_, last)) if now.since(*last) < ASK_AGAIN => return None,
            Some((first, _)) if now.since(*first) < LEAVES_WITHIN => *first,
            _ => now,
        };
        self.asked.insert(task, (first, now));
        Some(Send(task.0, Notice::GiveWay(user).about(task.1)))
    }

    pub(super) fn is_asked(&self, task: Task, now: Instant) -> bool {
        self.asked.get(&task).is_some_and(|(first, _)| now.since(*first) < ANSWERS_WITHIN)
    }

    /// Whether a task was asked to give way, and no request should wait for that any longer.
    pub(super) fn is_stuck(&self, node: NodeId, lease: &LeaseView, now: Instant) -> bool {
        let Some((first, _)) = self.asked.get(&(node, lease.attempt_id())) else { return false };
        let grace = Duration::from_secs(lease.terms().grace_secs.unwrap_or(0).into());
        if lease.terms().gives_way || lease.state == LeaseState::Draining {
            now.since(*first) >= grace + LEAVES_WITHIN
        } else {
            (ANSWERS_WITHIN..LEAVES_WITHIN).contains(&now.since(*first))
        }
    }
}
