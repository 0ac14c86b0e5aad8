//! Cuts arrays into batches, and follows them.
//!
//! Each batch is a job that users do not see. Other code handles it like any job; here its effects
//! are changed into those of its array. The next batches are as large as the last one was fast.

mod sizes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::sizes::{Pace, Sizes};
use super::{Effect, Entry, Jobs};
use crate::core::jobs::{Blocked, JobRecord, JobState, Rejection};
use crate::model::array::{BATCH_MAX, Batch};
use crate::model::control::Message;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::request::WaitReason;
use crate::model::stream::LastElement;
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Duration, Instant, WallTime};

/// Most batches of one array at the same time. They all have to fit into its record.
const BATCHES_MAX: usize = 256;

/// So many retries can wait for other nodes without keeping new elements from the avoided ones.
const CHOOSY_MAX: usize = 16;

/// Ended batches that a home remembers for each job that it may keep, to find the output of their
/// elements.
const ENDED_EACH: usize = 10;

/// The least exit code of an array with cancelled elements: that of SIGTERM.
const CANCELLED: i32 = 128 + 15;

/// The batches of all arrays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Batches {
    arrays: BTreeMap<JobId, OfArray>,
    /// Those that have ended, oldest first.
    ended: VecDeque<JobId>,
}

/// The batches of one array.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct OfArray {
    /// Those that have not ended.
    live: BTreeSet<JobId>,
    /// All, by the position of their first element.
    all: BTreeSet<(u32, JobId)>,
    /// That of the latest batch.
    pace: Option<Pace>,
    /// The longest time that an element has taken.
    longest: Duration,
    /// When this home has heard that each running batch has got its files.
    prepared: BTreeMap<JobId, Instant>,
}

impl Batches {
    fn live(&self, array: JobId) -> impl Iterator<Item = JobId> {
        self.arrays.get(&array).into_iter().flat_map(|it| &it.live).copied()
    }
}

impl Jobs {
    /// The batches of an array that have not ended.
    pub fn batches(&self, array: JobId) -> impl Iterator<Item = &JobRecord> {
        self.batches.live(array).filter_map(|batch| self.find(batch))
    }

    /// The batches that ran the element at this position of an array, the first one first. The last
    /// one may be running it, or about to.
    pub fn batches_of(&self, array: JobId, position: u32) -> Vec<&JobRecord> {
        let all = self.batches.arrays.get(&array).map(|of_array| &of_array.all);
        let least = (position.saturating_sub(BATCH_MAX - 1), JobId::from_bits(0));
        let near = all.into_iter().flat_map(|all| all.range(least..(position + 1, least.1)));
        let has_it = |record: &&JobRecord| {
            let Some(batch) = &record.spec.batch else { return false };
            let count = match &record.state {
                JobState::Ended { outcome: Outcome::Batch { ended }, .. } => ended.len() as u32,
                JobState::Rejected { .. } => 0,
                _ => batch.count,
            };
            position - batch.first < count
        };
        let mut batches: Vec<_> =
            near.filter_map(|(_, batch)| self.find(*batch)).filter(has_it).collect();
        // Later batches have higher ids.
        batches.sort_unstable_by_key(|record| record.spec.id);
        batches
    }

    /// The job whose record contains that of this one: for a batch, its array; for a task of a job
    /// over several nodes, that job.
    pub fn stored_with(&self, job: JobId) -> JobId {
        let Some(JobRecord { spec, .. }) = self.find(job) else {
            return job;
        };
        let array = spec.batch.as_ref().map(|batch| batch.array);
        array.or_else(|| spec.member().map(|(job, _)| job)).unwrap_or(job)
    }

    /// Passes on an effect, with the record of an array instead of that of its batch. What follows
    /// from it is pushed to `more`.
    pub(super) fn translate(
        &mut self,
        effect: Effect,
        now: Instant,
        at: WallTime,
        more: &mut Outbox<Effect>,
        out: &mut Outbox<Effect>,
    ) {
        match effect {
            Effect::Changed(job) => {
                let array = self.stored_with(job);
                if array != job {
                    out.push(Effect::Changed(array));
                }
                out.push(Effect::Changed(job));
            }
            Effect::Store(record) if record.spec.array.is_some() => {
                out.extend(self.store_array(record.spec.id));
            }
            Effect::Store(record) if record.spec.gang.is_some() => {
                out.extend(self.store_gang(&record));
            }
            Effect::Store(record) => {
                let Some(Batch { array, .. }) = record.spec.batch else {
                    out.push(Effect::Store(record));
                    return;
                };
                self.on_batch_changed(array, &record, (now, at), more);
                out.extend(self.store_array(array));
                if record.state.is_ended() {
                    // Only this home needs it, to find the output.
                    out.push(Effect::Store(record));
                }
                self.fill(array, now, more);
            }
            effect => out.push(effect),
        }
    }

    /// Stores the record of an array with its batches. Those that wait can be cut again.
    fn store_array(&self, array: JobId) -> Option<Effect> {
        let mut record = self.find(array)?.clone();
        for batch in self.batches(array) {
            // Several may have ended at once. Each is accounted for only later.
            if batch.state.is_ended() {
                record.settle(batch, self.lacks_results(batch.spec.id));
                continue;
            }
            let progress = record.progress.as_mut()?;
            match (&batch.state, &batch.spec.batch) {
                (JobState::Waiting { .. }, Some(batch)) => {
                    progress.give_back(batch.first, batch.count, batch.tries);
                }
                _ => progress.running.extend(batch.to_batch()),
            }
        }
        Some(Effect::Store(Box::new(record)))
    }

    /// Starts batches of an array, as many as may run or wait at once.
    pub(super) fn fill(&mut self, array: JobId, now: Instant, out: &mut Outbox<Effect>) {
        loop {
            let mut waiting = 0;
            let mut taken = 0;
            let mut choosy = 0;
            for batch in self.batches(array) {
                let waits = matches!(batch.state, JobState::Waiting { .. });
                waiting += usize::from(waits);
                choosy += usize::from(waits && self.is_choosy_retry(batch));
                taken += batch.spec.batch.as_ref().map_or(0, |batch| batch.count);
            }
            let of_array = self.batches.arrays.entry(array).or_default();
            let (live, pace) = (of_array.live.len(), of_array.pace);
            let Some(entry) = self.jobs.get_mut(&array) else { return };
            let (spec, is_cancelled) = (&entry.record.spec, entry.record.cancelled);
            let may_restart = spec.may_restart();
            let sizes = Sizes::of(spec, pace);
            let at_once = spec.array.as_ref().and_then(|array| array.at_once);
            let most = at_once.map_or(BATCHES_MAX, |at_once| BATCHES_MAX.min(at_once as usize));
            if !entry.may_start()
                || is_cancelled
                || spec.service().is_some()
                || live >= most
                || waiting - choosy.min(CHOOSY_MAX) >= sizes.waiting_max(live - waiting)
            {
                return;
            }
            let Some(progress) = &mut entry.record.progress else { return };
            let room = if may_restart { progress.room_to_retry(taken) } else { BATCH_MAX };
            let size = sizes.next(progress.open(), live).min(room).max(1);
            let Some(elements) = progress.take(size) else { return };
            let id = progress.next_id(array);
            let Some(mut record) = entry.record.batch(id, elements) else { return };
            record.state = JobState::Waiting { reason: WaitReason::NoController };
            self.insert(Entry::new(record));
            self.request(id, now, out);
        }
    }

    /// Adds a job, or a batch to those of its array.
    pub(super) fn insert(&mut self, mut entry: Entry) {
        self.inherit_exclusions(&mut entry);
        let (id, is_ended) = (entry.record.spec.id, entry.record.state.is_ended());
        self.stop_asking(id);
        if entry.record.spec.is_part() && entry.record.spec.batch.is_none() {
            self.jobs.insert(id, Box::new(entry));
            return;
        }
        let ended = match &entry.record.spec.batch {
            Some(batch) => {
                let of_array = self.batches.arrays.entry(batch.array).or_default();
                of_array.all.insert((batch.first, id));
                if !is_ended {
                    of_array.live.insert(id);
                }
                &mut self.batches.ended
            }
            None => &mut self.ended,
        };
        if is_ended {
            ended.push_back(id);
        } else {
            self.unended.add(&entry.record.spec, self.me);
        }
        self.jobs.insert(id, Box::new(entry));
    }

    /// The record of a batch has changed.
    fn on_batch_changed(
        &mut self,
        array: JobId,
        record: &JobRecord,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let lacks_results = self.lacks_results(record.spec.id);
        let Some(entry) = self.jobs.get_mut(&array) else { return };
        entry.record.epoch = entry.record.epoch.max(record.epoch);
        entry.record.key = [entry.record.key, record.key].into_iter().flatten().min();
        let Some(of_array) = self.batches.arrays.get_mut(&array) else { return };
        let Some(progress) = &mut entry.record.progress else { return };
        progress.key = progress.key.max(record.key);
        if let JobState::Running { since, .. } = record.state {
            progress.started.get_or_insert(since);
            // A later record of the same batch may be the first that a new home sees.
            let is_new = record.spec.batch.as_ref().is_some_and(|batch| batch.last_from.is_none());
            if is_new && record.spec.task.as_ref().is_some_and(|task| task.files.is_some()) {
                of_array.prepared.entry(record.spec.id).or_insert(now);
            }
        }
        if !record.state.is_ended() || !of_array.live.remove(&record.spec.id) {
            return;
        }
        self.batches.ended.push_back(record.spec.id);
        let prepared = of_array.prepared.remove(&record.spec.id);
        if let JobState::Ended { outcome: Outcome::Batch { ended }, started, at, .. } =
            &record.state
            && let (Some(started), ran @ 1..) = (started, ended.len() as u32)
        {
            let leased = Duration::from_millis(at.0.saturating_sub(started.0).max(1));
            // The copy of a large project would make each element look long.
            let time = prepared.map_or(leased, |prepared| now.since(prepared).min(leased));
            of_array.pace = Some(Pace { elements: ran, time });
            of_array.longest = of_array.longest.max(time / ran);
        }
        entry.record.settle(record, lacks_results);
        self.update_avoided(array, now, out);
        self.finish_array(array, at, out);
    }

    /// How long a batch will probably take, judged by the elements of its array that have ended.
    pub(crate) fn expected_time(&self, batch: &Batch) -> Duration {
        let longest = self.batches.arrays.get(&batch.array).map(|of_array| of_array.longest);
        longest.unwrap_or_default() * batch.count * 5 / 4
    }

    /// Ends an array if none of its elements is left.
    pub(super) fn finish_array(&mut self, array: JobId, at: WallTime, out: &mut Outbox<Effect>) {
        let has_live = self.batches.live(array).next().is_some();
        let Some(entry) = self.jobs.get_mut(&array).filter(|entry| !entry.record.state.is_ended())
        else {
            return;
        };
        let Some(progress) = entry.record.progress.as_ref().filter(|it| it.open() == 0) else {
            return;
        };
        if has_live {
            return;
        }
        // A new home may hear of the end of a batch without having seen its start.
        let has_run = progress.started.is_some() || progress.succeeded > 0;
        let has_failed = progress.failed > 0 && !entry.record.cancelled;
        let is_called_off = progress.rejection.is_none() && !has_run && !has_failed;
        let state = match &progress.rejection {
            Some(why) if !has_run => JobState::Rejected { why: why.clone(), at },
            None if is_called_off => JobState::Rejected { why: Rejection::Cancelled, at },
            rejection => {
                let least = match rejection {
                    Some(_) => 1,
                    None if progress.cancelled > 0 => CANCELLED,
                    None => 0,
                };
                let (code, started) = (progress.exit_code.max(least), progress.started);
                JobState::Ended { outcome: Outcome::Exited { code }, place: None, started, at }
            }
        };
        entry.record.cancelled |= is_called_off;
        self.end(array, state, out);
    }

    /// Takes the waiting batches of an array out of the queue. Their elements can be cut again.
    pub(super) fn withdraw_batches(&mut self, array: JobId, out: &mut Outbox<Effect>) {
        let waits = |it: &&JobRecord| matches!(it.state, JobState::Waiting { .. });
        let waiting: Vec<JobRecord> = self.batches(array).filter(waits).cloned().collect();
        for JobRecord { spec, attempt, .. } in waiting {
            out.push(Effect::Control(Message::Withdraw { attempt }));
            self.forget_batch(spec.id);
            let entry = self.jobs.get_mut(&array);
            if let Some(progress) = entry.and_then(|entry| entry.record.progress.as_mut())
                && let Some(batch) = spec.batch
            {
                progress.give_back(batch.first, batch.count, batch.tries);
            }
        }
    }

    /// The user cancelled a whole array.
    pub(super) fn cancel_array(
        &mut self,
        array: JobId,
        hard: bool,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        self.withdraw_batches(array, out);
        let Some(entry) = self.jobs.get_mut(&array) else { return };
        entry.record.cancelled = true;
        if let Some(progress) = &mut entry.record.progress {
            progress.cancel_rest();
        }
        out.push(Effect::Store(Box::new(entry.record.clone())));
        out.push(Effect::Changed(array));
        for batch in self.batches.live(array).collect::<Vec<_>>() {
            self.on_cancel(batch, hard, at, out);
        }
        self.finish_array(array, at, out);
    }

    /// The node starts no further element of a batch than the one that is running. It may run for
    /// long, so the others go to other tasks.
    pub(super) fn on_last_element(
        &mut self,
        task: TaskId,
        LastElement { ended, output }: LastElement,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entry(task) else { return };
        let Some(batch) = &mut entry.record.spec.batch else { return };
        if batch.last_from.is_some() || ended >= batch.count {
            return;
        }
        batch.last_from = Some((output.stdout, output.stderr));
        let (array, tries) = (batch.array, batch.tries);
        let left = (batch.first + ended + 1, batch.count - ended - 1);
        batch.count = ended + 1;
        let record = entry.record.clone();
        let entry = self.jobs.get_mut(&array);
        if let Some(progress) = entry.and_then(|entry| entry.record.progress.as_mut()) {
            progress.give_back(left.0, left.1, tries);
        }
        out.push(Effect::Store(Box::new(record)));
        out.push(Effect::Changed(task.job));
    }

    /// The user cancelled one element of an array.
    pub(super) fn on_cancel_element(
        &mut self,
        array: JobId,
        index: u32,
        hard: bool,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let position =
            self.find(array).and_then(|it| it.spec.array.as_ref()?.indexes.position(index));
        let Some(position) = position else { return };
        let unconfirmed = self.jobs.get(&array).is_some_and(|entry| entry.unconfirmed);
        let batch = self.batches_of(array, position).pop().filter(|it| !it.state.is_ended());
        let mut is_taken = batch.is_some();
        match batch.map(|it| (it.spec.id, &it.state, it.is_running_only(position))) {
            Some((_, JobState::Waiting { .. }, _)) => {
                self.withdraw_batches(array, out);
                is_taken = false;
            }
            // Otherwise the record of the array must say it, because its batches are replaced.
            Some((batch, _, true)) if !unconfirmed => {
                self.on_cancel(batch, hard, at, out);
                return;
            }
            _ => {}
        }
        let Some(entry) = self.jobs.get_mut(&array) else { return };
        let Some(progress) = &mut entry.record.progress else { return };
        let has_changed = match is_taken || entry.unconfirmed {
            // The batch ends soon, or does not start it.
            true => progress.cancel_later(position),
            false => progress.cancel(position),
        };
        if !has_changed || entry.unconfirmed {
            return;
        }
        out.push(Effect::Store(Box::new(entry.record.clone())));
        out.push(Effect::Changed(array));
        self.finish_array(array, at, out);
        self.fill(array, now, out);
    }

    /// The record of an array is on enough disks again.
    pub(super) fn wake_batches(&mut self, array: JobId) {
        for batch in self.batches.live(array).collect::<Vec<_>>() {
            if self.blocked(batch) == Some(&Blocked::NotStored) {
                self.set_blocked(batch, None);
                self.set_due(batch, Some(Instant::ZERO));
            }
        }
    }

    /// This node is the home of an array again. What it knew about the batches that may be running
    /// is out of date.
    pub(super) fn forget_running(&mut self, array: &JobRecord, out: &mut Outbox<Effect>) {
        for batch in array.running_batches() {
            out.push(Effect::CloseStream(batch));
            self.forget_batch(batch);
        }
    }

    pub(super) fn forget_batch(&mut self, batch: JobId) {
        let Some(entry) = self.remove(batch) else { return };
        if entry.record.state.is_ended() {
            self.batches.ended.retain(|ended| *ended != batch);
        }
        if let Some(Batch { array, first, .. }) = entry.record.spec.batch
            && let Some(of_array) = self.batches.arrays.get_mut(&array)
        {
            of_array.live.remove(&batch);
            of_array.prepared.remove(&batch);
            of_array.all.remove(&(first, batch));
        }
    }

    /// Forgets the batches of an array whose end is not stored, or all. Another home may have given
    /// them up.
    pub(super) fn remove_batches(&mut self, array: JobId, all: bool, out: &mut Outbox<Effect>) {
        let of_array = self.batches.arrays.get(&array).into_iter().flat_map(|it| &it.all);
        let is_open = |batch: &JobId| self.jobs.get(batch).is_some_and(|entry| !entry.recorded);
        for batch in of_array.map(|(_, batch)| *batch).filter(is_open).collect::<Vec<_>>() {
            out.push(Effect::CloseStream(batch));
            self.forget_batch(batch);
        }
        if all && let Some(of_array) = self.batches.arrays.remove(&array) {
            for (_, batch) in of_array.all {
                self.jobs.remove(&batch);
                out.push(Effect::Forget(batch));
            }
            self.batches.ended.retain(|batch| self.jobs.contains_key(batch));
        }
    }

    /// Forgets the oldest batches, if there are too many.
    pub(super) fn forget_oldest_batches(&mut self, out: &mut Outbox<Effect>) {
        while self.batches.ended.len() > self.ended_max.saturating_mul(ENDED_EACH) {
            let Some(batch) = self.batches.ended.front().copied() else { return };
            self.forget_batch(batch);
            out.push(Effect::Forget(batch));
        }
    }
}
