//! Changes the time limit, the priority and the name of a job that has not ended.

use super::{Effect, Jobs};
use crate::core::jobs::{JobSpec, JobState};
use crate::model::change::JobChange;
use crate::model::control::Message;
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::request::WaitReason;
use crate::model::task::{TaskSpec, TimeLimit};
use crate::model::time::{Instant, WallTime};

impl Jobs {
    /// Whether a node has submitted a job, or has a task of it.
    #[doc(hidden)]
    pub fn is_involved(&self, job: JobId, node: NodeId) -> bool {
        let Some(record) = self.find(job) else { return false };
        let mut tasks = [record].into_iter().chain(self.other_tasks(job)).chain(self.batches(job));
        record.spec.origin == Some(node)
            || tasks.any(|task| match &task.state {
                JobState::Starting { grant } => grant.node == node,
                JobState::Running { place, .. } => place.node == node,
                _ => false,
            })
    }

    /// The home of a job that was submitted here, if that is another node.
    #[doc(hidden)]
    pub fn other_home(&self, job: JobId) -> Option<NodeId> {
        Some(self.find(job)?.copy_of?.node)
    }

    /// Changes a job. One that waits keeps its place in the queue. Tasks that run are not told.
    pub(super) fn on_update(
        &mut self,
        job: JobId,
        change: JobChange,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.jobs.get_mut(&job).filter(|it| !it.unconfirmed) else { return };
        if entry.record.state.is_ended() || entry.record.spec.is_part() {
            return;
        }
        if let Some(steering) = change.steering {
            return match change.at_once {
                Some(0) => self.seal(job, out),
                _ => self.steer(job, *steering, now, out),
            };
        }
        if change.detaches {
            let spec = &mut entry.record.spec;
            let was_detached = spec.detached;
            // A detached job would start again although its record may lack an attempt.
            spec.detached |= spec.origin.is_some() && !entry.record.outdated;
            spec.details_mut().is_to_detach = was_detached || !spec.detached;
        }
        let asks_again = matches!(entry.record.state, JobState::Waiting { .. })
            && (change.time_limit_secs.is_some()
                || change.priority.is_some()
                || change.at_once.is_some());
        apply(change, &mut entry.record.spec);
        if asks_again {
            entry.record.state = JobState::Waiting { reason: WaitReason::NoController };
            (entry.tries, entry.standing) = (0, None);
            out.push(Effect::Control(Message::Withdraw { attempt: entry.record.attempt }));
        }
        out.push(Effect::Store(Box::new(entry.record.clone())));
        out.push(Effect::Changed(job));
        if asks_again {
            self.withdraw_batches(job, out);
            self.start(job, now, at, out);
        }
    }
}

fn apply(change: JobChange, spec: &mut JobSpec) {
    let JobChange { time_limit_secs, priority, nice, name, at_once, steps, max_rss_bytes, .. } =
        change;
    spec.priority = priority.unwrap_or(spec.priority);
    if let Some(name) = name {
        spec.name = name;
    }
    if let (Some(array), Some(at_once)) = (&mut spec.array, at_once) {
        array.at_once = Some(at_once).filter(|at_once| *at_once > 0);
    }
    let limit = time_limit_secs.map(|secs| Some(secs).filter(|secs| *secs > 0));
    if let Some(secs) = limit {
        set_time_limit(spec, secs);
    }
    let details = spec.details_mut();
    details.time_limit_secs = limit.unwrap_or(details.time_limit_secs);
    details.nice = nice.unwrap_or(details.nice);
    details.max_rss_bytes = max_rss_bytes.or(details.max_rss_bytes);
    if let Some(steps) = steps {
        details.steps = steps;
    }
}

pub(super) fn set_time_limit(spec: &mut JobSpec, secs: Option<u64>) {
    if let Some(task) = spec.task.as_mut().filter(|it| it.time_limit.map(|it| it.secs) != secs) {
        let warning = task.time_limit.and_then(|before| before.warning);
        let time_limit = secs.map(|secs| TimeLimit { secs, warning });
        *task = TaskSpec { time_limit, ..TaskSpec::clone(task) }.into();
    }
}
