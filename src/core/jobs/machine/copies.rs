//! Jobs that were submitted here and have an always-on home. Users find them like other jobs, but
//! this node never acts for them.

use super::{Effect, Entry, Jobs};
use crate::core::jobs::array::family;
use crate::core::jobs::{JobRecord, JobState};
use crate::model::array::family_of;
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::task::Outcome;
use crate::model::time::{Instant, WallTime};

impl Jobs {
    /// The batches of an array without the `first` ones: how many come before each, and its record
    /// if that is still here.
    pub(crate) fn batches_from(
        &self,
        array: JobId,
        first: u64,
    ) -> impl Iterator<Item = (u64, Option<&JobRecord>)> {
        let ids = self.find(array).into_iter().flat_map(move |it| it.batches_after(first));
        (first..=u64::MAX).zip(ids.map(|id| self.find(id)))
    }

    /// The nodes that have submitted the jobs which wait for this one.
    pub(crate) fn submitters_awaiting(&self, job: JobId) -> impl Iterator<Item = NodeId> {
        self.dependents(job).into_iter().filter_map(|dependent| self.find(dependent)?.spec.origin)
    }

    pub(super) fn on_keep(
        &mut self,
        job: JobId,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        if std::mem::take(&mut entry.awaits_home) && !entry.record.state.is_ended() {
            self.start(job, now, at, out);
        }
    }

    pub(super) fn on_copy(
        &mut self,
        mut record: JobRecord,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let job = record.spec.id;
        if record.spec.batch.is_some() {
            self.on_batch_copy(record, out);
            return;
        }
        let Some(before) = self.jobs.get(&job).filter(|entry| !entry.recorded) else {
            self.on_notified_elsewhere(record, out);
            return;
        };
        let was_cancelled = before.record.cancelled;
        if !before.unconfirmed {
            self.withdraw_all(job, out);
        }
        if record.state.is_ended() {
            self.on_adopt(record, now, at, out);
            return;
        }
        // The cancellation is repeated after a restart, until the home has it.
        record.cancelled |= was_cancelled;
        // The end of a batch may arrive before an older record of its array.
        record.drop_batches(|batch| self.jobs.get(&batch).is_some_and(|known| known.recorded));
        self.supersede(&record, out);
        self.insert_unconfirmed(record);
    }

    fn on_batch_copy(&mut self, record: JobRecord, out: &mut Outbox<Effect>) {
        let (id, Some(batch)) = (record.spec.id, &record.spec.batch) else { return };
        let is_of_copy = self.find(batch.array).is_some_and(|array| array.copy_of.is_some());
        let is_new = self.jobs.get(&id).is_none_or(|entry| !entry.recorded);
        let is_part = id != batch.array && family_of(id) == family(batch.array);
        if is_of_copy && is_new && is_part && record.state.is_ended() {
            self.forget_batch(id);
            out.push(Effect::Store(Box::new(record.clone())));
            self.insert(Entry { recorded: true, ..Entry::new(record) });
            self.forget_oldest_batches(out);
        }
    }

    pub(super) fn on_copy_lost(
        &mut self,
        job: JobId,
        why: String,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let Some(mut record) = self.find(job).cloned() else { return };
        let (place, started) = match record.state {
            JobState::Running { place, since, .. } => (Some(place), Some(since)),
            _ => (None, None),
        };
        record.state = JobState::Ended { outcome: Outcome::Lost { why }, place, started, at };
        // Only a home sends, and it is not known what the last one has sent.
        record.spec.notify = None;
        self.on_copy(record, now, at, out);
    }
}
