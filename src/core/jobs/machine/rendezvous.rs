//! Holds back the tasks of a job over several nodes until all have asked to start, and fixes the
//! address and the port at which they meet.

use core::net::IpAddr;

use super::{Effect, Entry, Jobs};
use crate::core::jobs::{JobRecord, JobState};
use crate::model::gang::Rendezvous;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::task::TaskId;
use crate::model::time::{Instant, WallTime};

const RENDEZVOUS_LOST: &str = "the other tasks had started, and its home forgot where they meet";

impl Jobs {
    /// Whether tasks of this attempt may have started. A home whose disk was set back has no record
    /// that it allowed that, and learns it from the tasks.
    pub(super) fn may_have_started(&self, job: JobId) -> bool {
        let Some(first) = self.find(job) else { return false };
        let has_begun = |record: &JobRecord| {
            matches!(record.state, JobState::Running { .. } | JobState::Ended { .. })
        };
        first.has_started_together()
            || first.gang.as_ref().is_some_and(|gang| gang.first_end.is_some())
            || std::iter::once(first).chain(self.other_tasks(job)).any(has_begun)
    }

    /// A node asks whether it may start a task. Returns true if it has to wait for the others, or
    /// if all were answered.
    pub(super) fn waits_for_others(
        &mut self,
        task: TaskId,
        (at, rendezvous): (Instant, Rendezvous),
        (now, wall): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) -> bool {
        let Some(entry) = self.entry(task) else {
            // An offer that was late: its attempt was given up.
            let is_known = self.find(task.job).is_some_and(|record| record.spec.gang.is_some());
            out.extend(is_known.then_some(Effect::Abandon { task }));
            return is_known;
        };
        let Some((job, _)) = entry.record.spec.member() else { return false };
        let earlier = entry.asked.take().map(|(_, rendezvous)| rendezvous);
        let is_known = rendezvous != Rendezvous::default();
        let rendezvous = if is_known { rendezvous } else { earlier.unwrap_or_default() };
        entry.asked = Some((at, rendezvous));
        let is_starting = matches!(entry.record.state, JobState::Starting { .. });
        let Some(first) = self.jobs.get(&job) else { return true };
        if first.record.has_started_together() {
            return false;
        }
        if self.may_have_started(job) {
            // Tasks that run go on. One that has not started cannot be told where they meet.
            if is_starting {
                out.push(Effect::Abandon { task });
                self.on_unstarted(task, RENDEZVOUS_LOST.to_owned(), now, wall, out);
            }
            return is_starting;
        }
        let ids = std::iter::once(job).chain(first.record.spec.other_tasks());
        let asked = ids.map(|id| {
            let entry = self.jobs.get(&id)?;
            let (at, rendezvous) = entry.asked.as_ref()?;
            Some((entry.record.task(), *at, rendezvous))
        });
        let asked: Option<Vec<(TaskId, Instant, &Rendezvous)>> = asked.collect();
        let Some(asked) = asked else { return true };
        let Some(Rendezvous { port: Some(port), addresses }) = asked.first().map(|it| it.2) else {
            return true;
        };
        let can_all_use =
            |address: &&IpAddr| asked.iter().all(|it| it.2.addresses.contains(address));
        let (port, address) = (*port, addresses.iter().find(can_all_use).copied());
        let asked: Vec<(TaskId, Instant)> = asked.iter().map(|it| (it.0, it.1)).collect();
        if let Some(Entry { record, .. }) = self.jobs.get_mut(&job).map(Box::as_mut) {
            // Before the first task starts, so that a later home knows that it may have.
            let gang = record.gang.get_or_insert_default();
            (gang.port, gang.address) = (Some(port), address);
            out.push(Effect::Store(Box::new(record.clone())));
        }
        for (task, at) in asked {
            if let Some(entry) = self.jobs.get_mut(&task.job) {
                entry.confirmed_at = now;
            }
            out.push(Effect::HomeConfirmed { task, at });
        }
        true
    }
}
