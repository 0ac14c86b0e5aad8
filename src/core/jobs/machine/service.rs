//! Adds replicas to the array of a service. `core/service` decides how many.

use super::update::set_time_limit;
use super::{Effect, Entry, Input, Jobs};
use crate::core::jobs::{JobRecord, JobState};
use crate::model::array::{ELEMENTS_MAX, Indexes, Tries};
use crate::model::change::JobChange;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::request::WaitReason;
use crate::model::service::{Service, Steering};
use crate::model::time::Instant;

impl Input {
    /// Allows a version no further replica, also under a later home.
    pub(crate) fn seal(job: JobId, service: &Service) -> Self {
        let steering = Steering {
            service: service.clone(),
            waiting: 0,
            priority: 0,
            time_limit_secs: None,
            renews: true,
        };
        let steering = Some(Box::new(steering));
        Self::Update(job, JobChange { steering, at_once: Some(0), ..JobChange::default() }.into())
    }
}

impl Jobs {
    /// The versions of services that have not ended, and of which this node is the home.
    pub(crate) fn services(&self) -> impl Iterator<Item = JobId> {
        self.unended.services.iter().copied().filter(|job| self.steers(*job))
    }

    pub(crate) fn steers(&self, job: JobId) -> bool {
        self.unended.services.contains(&job)
            && self.jobs.get(&job).is_some_and(|entry| !entry.unconfirmed && !entry.awaits_home)
    }

    pub(super) fn steer(
        &mut self,
        job: JobId,
        steering: Steering,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Steering { service, waiting, priority, time_limit_secs, renews } = steering;
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        if let Some(known) = entry.record.spec.service_mut().filter(|known| **known != service) {
            *known = service;
            out.push(Effect::Store(Box::new(entry.record.clone())));
            out.push(Effect::Changed(job));
        }
        if renews {
            self.withdraw_batches(job, out);
            out.push(Effect::Changed(job));
        }
        let queued =
            self.batches(job).filter(|batch| matches!(batch.state, JobState::Waiting { .. }));
        for _ in queued.count()..waiting as usize {
            let Some(mut replica) = self.next_replica(job) else { return };
            let id = replica.spec.id;
            replica.spec.priority = priority;
            set_time_limit(&mut replica.spec, time_limit_secs);
            replica.state = JobState::Waiting { reason: WaitReason::NoController };
            self.insert(Entry::new(replica));
            self.request(id, now, out);
        }
    }

    pub(super) fn seal(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        self.withdraw_batches(job, out);
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        let Some(progress) = &mut entry.record.progress else { return };
        progress.cancel_rest();
        out.push(Effect::Store(Box::new(entry.record.clone())));
        out.push(Effect::Changed(job));
    }

    /// The array grows, so that one element is always left. Otherwise it would end when idle.
    fn next_replica(&mut self, job: JobId) -> Option<JobRecord> {
        let entry = self.jobs.get_mut(&job).filter(|entry| entry.may_start())?;
        let record = &mut entry.record;
        let (array, progress) = record.spec.array.as_mut().zip(record.progress.as_mut())?;
        let elements = progress.take(1)?;
        let count = array.indexes.len();
        if progress.open() == 0 && u64::from(count) < ELEMENTS_MAX {
            array.indexes = Indexes::first(count + 1);
            progress.give_back(count, 1, Tries::default());
        }
        let id = progress.next_id(job);
        record.batch(id, elements)
    }
}
