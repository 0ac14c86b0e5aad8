//! Chooses the order in which ended tasks lose their files. `removal.rs` decides whether they may.
//! This module does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use humantime::format_duration;

use super::{Files, Record};
use crate::model::id::JobId;
use crate::model::order::Order as _;
use crate::model::task::TaskId;
use crate::model::time::{Duration, WallTime};
use crate::runtime::storage::keeping::{Left, Owed, ResultsState};
use crate::runtime::storage::needs::Needs;
use crate::runtime::storage::removal::{
    Cause, Permit, Stored, StoredKind, TaskPart, Worth, may_remove,
};

/// Most ended tasks whose output or files are kept. They take about 15 MB of memory.
const KEPT_MAX: usize = 100_000;

/// Most ended tasks that are remembered after their files were removed.
const REMOVED_MAX: usize = 100_000;

/// Files that no `--out` has named are kept at least so long: their user may be about to copy them.
const UNNAMED_GRACE: Duration = Duration::from_hours(1);

/// Delivered files are kept at least so long: the user's machine may not have flushed them.
const DELIVERED_GRACE: Duration = Duration::from_mins(1);

/// Earlier times come from a clock that was not set yet, so they do not tell the age.
const CLOCK_SET: WallTime = WallTime(1_600_000_000_000);

/// How long files are kept, and how many.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// Files are removed so long after their task has ended, or after they were delivered.
    pub(crate) keep_for: Duration,
    /// The same for what was not delivered. `None` means never.
    pub(crate) undelivered_for: Option<Duration>,
    /// Most bytes of files per user; a quarter of the disk if `None`.
    pub(crate) user_bytes: Option<u64>,
    /// While fewer bytes are free, files that no `--out` has named are removed, too.
    pub(crate) free_bytes: u64,
}

/// An index of the archived tasks.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// What was delivered of tasks whose records are still to come.
    early_deliveries: HashMap<TaskId, Vec<(Left, WallTime)>>,
    pub(super) kept: BTreeMap<TaskId, Kept>,
    /// The values of [`Kept::whose`], so that each is in memory once.
    users: BTreeSet<Arc<(String, String)>>,
    removed: BTreeSet<(WallTime, TaskId)>,
    /// Tasks whose home has not recorded the outcome yet.
    unacknowledged: BTreeSet<TaskId>,
}

/// What is left of an ended task.
#[derive(Clone, Debug)]
pub(crate) struct Kept {
    /// The owner's name, and [`Keeping::user`](crate::runtime::Keeping::user).
    pub(crate) whose: Arc<(String, String)>,
    pub(crate) job: JobId,
    pub(crate) ended: WallTime,
    /// Bytes of its folder, or 0 if it has none.
    pub(crate) bytes: u64,
    /// Whether the folder has more than output.
    pub(crate) has_files: bool,
    pub(crate) owed: Owed,
}

/// A task that loses its files.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Removal {
    pub(super) task: TaskId,
    pub(super) permit: Permit<TaskPart>,
    pub(super) with_output: bool,
    pub(super) why: String,
}

impl Kept {
    pub(crate) fn owes_results(&self) -> bool {
        self.has_files && self.owed.results == ResultsState::Undelivered
    }

    /// Whether it has files that no `--out` has named and nobody has pulled.
    pub(crate) fn has_unnamed_files(&self) -> bool {
        self.has_files && self.owed.results == ResultsState::Unnamed
    }

    /// Its files and its output. Without files, both are its output.
    pub(crate) fn stored(&self, needs: &Needs) -> [Stored; 2] {
        let is_needed = needs.has(self.job);
        let stored = |kind, worth| Stored { kind, worth, is_in_use: false, is_needed };
        // Without the record of a task that has written none of its results, its user would be
        // told that they are gone.
        let is_owed = self.owed.output || self.owed.results == ResultsState::Undelivered;
        let output =
            stored(StoredKind::Output, if is_owed { Worth::Result } else { Worth::Replaceable });
        let worth = match self.owed.results {
            ResultsState::Delivered => Worth::Replaceable,
            ResultsState::Unnamed => Worth::Unnamed,
            ResultsState::Undelivered => Worth::Result,
        };
        [if self.has_files { stored(StoredKind::Files, worth) } else { output }, output]
    }

    fn may_lose(&self, cause: Cause, needs: &Needs) -> bool {
        may_remove(self.stored(needs)[0], cause)
    }

    /// Removes as much as a cause may. `why` tells the user the cause.
    pub(crate) fn removal(
        &self,
        task: TaskId,
        cause: Cause,
        needs: &Needs,
        why: impl FnOnce() -> String,
    ) -> Option<Removal> {
        let [files, output] = self.stored(needs);
        let files = Permit::ask(TaskPart::Files(task), files, cause)?;
        let all = Permit::ask(TaskPart::All(task), output, cause);
        Some(Removal { task, with_output: all.is_some(), permit: all.unwrap_or(files), why: why() })
    }

    /// Whether a disk that lacks room keeps it.
    pub(crate) fn holds_room(&self, needs: &Needs) -> bool {
        let cause = if self.owed.has_filled_disk { Cause::Flood } else { Cause::Shortage };
        !self.may_lose(cause, needs)
    }

    /// When its days of [`Limits::keep_for`] have begun.
    pub(crate) fn since(&self) -> WallTime {
        self.owed.delivered.unwrap_or(self.ended)
    }

    /// Whether it has ended long enough ago to go before its time, and that frees space.
    fn is_past_grace(&self, now: WallTime) -> bool {
        let grace = if self.has_unnamed_files() { UNNAMED_GRACE } else { DELIVERED_GRACE };
        self.bytes > 0 && age(self.since(), now) >= grace
    }
}

fn age(since: WallTime, now: WallTime) -> Duration {
    Duration::from_millis(now.0.saturating_sub(since.0))
}

impl Retention {
    pub(super) fn insert(&mut self, record: &Record) {
        let Record { task, at, keeping, .. } = record;
        if !record.acknowledged {
            self.unacknowledged.insert(*task);
        }
        let bytes = match record.files {
            Files::Folder { bytes } => bytes,
            Files::Packed => 0,
            Files::Removed { .. } => {
                self.removed.insert((*at, *task));
                return;
            }
        };
        let whose = Arc::new((record.owner.clone(), keeping.user.clone()));
        let whose = self.users.get(&whose).cloned().unwrap_or(whose);
        self.users.insert(Arc::clone(&whose));
        let has_files =
            record.has_folder() && !keeping.has_only_output && keeping.files_removed.is_none();
        let job = keeping.job.unwrap_or(task.job);
        let mut owed = keeping.owed;
        for (what, at) in self.early_deliveries.remove(task).unwrap_or_default() {
            owed.deliver(what, at);
        }
        self.kept.insert(*task, Kept { whose, job, ended: *at, bytes, has_files, owed });
    }

    /// The task's home has recorded the outcome.
    pub(super) fn acknowledged(&mut self, task: TaskId) {
        self.unacknowledged.remove(&task);
    }

    /// Shows a delivery at once, also if the task's record is still on its way here.
    /// [`Self::deliver`] must follow.
    pub(super) fn show_delivery(&mut self, task: TaskId, what: Left, now: WallTime) {
        match self.kept.get_mut(&task) {
            Some(kept) => kept.owed.deliver(what, now),
            None => self.early_deliveries.entry(task).or_default().push((what, now)),
        }
    }

    /// Returns what the task still owes.
    pub(super) fn deliver(&mut self, task: TaskId, what: Left, now: WallTime) -> Option<Owed> {
        self.early_deliveries.remove(&task);
        let owed = &mut self.kept.get_mut(&task)?.owed;
        owed.deliver(what, now);
        Some(*owed)
    }

    /// The files of a task are gone, and so many bytes of output are left.
    pub(super) fn emptied(&mut self, task: TaskId, bytes: u64) {
        if let Some(kept) = self.kept.get_mut(&task) {
            (kept.has_files, kept.bytes) = (false, bytes);
        }
    }

    /// Nothing is left of a task.
    pub(super) fn removed(&mut self, task: TaskId) {
        let Some(kept) = self.kept.remove(&task) else { return };
        self.removed.insert((kept.ended, task));
        if Arc::strong_count(&kept.whose) == 2 {
            self.users.remove(&kept.whose);
        }
    }

    /// What has to go although the disk, of `size` bytes, has room. Call it again after that.
    pub(super) fn due(
        &self,
        limits: &Limits,
        needs: &Needs,
        now: WallTime,
        size: u64,
    ) -> Vec<Removal> {
        let mut due = self.expired(limits, needs, now);
        if due.is_empty() {
            due = self.over_share(limits.user_bytes.unwrap_or(size / 4), needs, now);
        }
        if due.is_empty() { self.too_many(needs) } else { due }
    }

    fn expired(&self, limits: &Limits, needs: &Needs, now: WallTime) -> Vec<Removal> {
        let expired = |(task, kept): (&TaskId, &Kept)| {
            let is_owed = kept.owes_results() || kept.owed.output;
            let end = limits.undelivered_for.filter(|end| is_owed && age(kept.ended, now) >= *end);
            if let Some(end) = end {
                let why = || format!("undelivered files are kept for {}", format_duration(end));
                return kept.removal(*task, Cause::Deadline, needs, why);
            }
            let why = || format!("files are kept for {}", format_duration(limits.keep_for));
            let is_old = age(kept.since(), now) >= limits.keep_for;
            is_old.then(|| kept.removal(*task, Cause::Age, needs, why))?
        };
        self.kept.iter().filter(|(_, kept)| kept.ended >= CLOCK_SET).filter_map(expired).collect()
    }

    /// The sum of some measure over the tasks of each owner.
    fn by_owner(&self, measure: impl Fn(&Kept) -> u64) -> BTreeMap<&str, u64> {
        let mut sums = BTreeMap::new();
        for kept in self.kept.values().filter(|kept| measure(kept) > 0) {
            *sums.entry(kept.whose.0.as_str()).or_default() += measure(kept);
        }
        sums
    }

    /// Some tasks in the order in which they go: what their user has, then the oldest.
    fn in_order(&self, is_meant: impl Fn(&Kept) -> bool) -> Vec<(&TaskId, &Kept)> {
        let mut found: Vec<_> = self.kept.iter().filter(|(_, kept)| is_meant(kept)).collect();
        found.order_by_key(|(_, kept)| (kept.has_unnamed_files(), kept.since()));
        found
    }

    fn over_share(&self, share: u64, needs: &Needs, now: WallTime) -> Vec<Removal> {
        let mut due = Vec::new();
        let is_spare = |kept: &Kept| kept.bytes > 0 && kept.may_lose(Cause::SpaceLimit, needs);
        let spare = self.by_owner(|kept| if is_spare(kept) { kept.bytes } else { 0 });
        for (owner, mut bytes) in spare.into_iter().filter(|(_, bytes)| *bytes > share) {
            let why = || format!("the files of {owner} exceeded {} MiB", share >> 20);
            for (task, kept) in self.in_order(|it| it.whose.0 == owner && it.is_past_grace(now)) {
                if bytes > share
                    && let Some(removal) = kept.removal(*task, Cause::SpaceLimit, needs, why)
                {
                    bytes = bytes.saturating_sub(kept.bytes);
                    due.push(removal);
                }
            }
        }
        due
    }

    /// The user with the most tasks loses the oldest ones.
    fn too_many(&self, needs: &Needs) -> Vec<Removal> {
        let excess = self.kept.len().saturating_sub(KEPT_MAX);
        if excess == 0 {
            return Vec::new();
        }
        let most = self.by_owner(|_| 1).into_iter().max_by_key(|(_, count)| *count);
        let (owner, _) = most.unwrap_or_default();
        let mut found = self.in_order(|kept| kept.whose.0 == owner);
        found.order_by_key(|(_, kept)| (kept.has_unnamed_files(), kept.owed.output));
        let why = || format!("the node keeps the files of at most {KEPT_MAX} tasks");
        let removal =
            |(task, kept): (&TaskId, &Kept)| kept.removal(*task, Cause::Count, needs, why);
        found.into_iter().filter_map(removal).take(excess).collect()
    }

    /// What a disk gives up that lacks room, in this order: what was delivered, and what has
    /// filled the disk.
    pub(super) fn for_room(&self, needs: &Needs, now: WallTime) -> Vec<Removal> {
        let mut found = self.giving_way(Cause::Shortage, needs, now);
        let why = || "the job had filled the node's disk".into();
        for (task, kept) in self.in_order(|it| it.owed.has_filled_disk && it.bytes > 0) {
            found.extend(kept.removal(*task, Cause::Flood, needs, why));
        }
        found
    }

    /// What a disk with little room loses before its time.
    pub(super) fn giving_way(&self, cause: Cause, needs: &Needs, now: WallTime) -> Vec<Removal> {
        let why = || "the node's disk was nearly full".into();
        let found = self.in_order(|it| it.is_past_grace(now)).into_iter();
        found.filter_map(|(task, kept)| kept.removal(*task, cause, needs, why)).collect()
    }

    /// Drops a record if there are too many. Returns the task, and whether its home has recorded
    /// the outcome. Tasks without a recorded outcome are dropped last.
    pub(super) fn forget(&mut self) -> Option<(TaskId, bool)> {
        if self.removed.len() <= REMOVED_MAX {
            return None;
        }
        let acknowledged =
            self.removed.iter().find(|(_, task)| !self.unacknowledged.contains(task));
        let key = acknowledged.or_else(|| self.removed.first()).copied()?;
        self.removed.remove(&key);
        Some((key.1, !self.unacknowledged.remove(&key.1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::{Attempt, NodeId};
    use crate::model::stream::Offsets;
    use crate::model::task::Outcome;
    use crate::runtime::Keeping;

    const HOUR: u64 = 3_600_000;
    const START: WallTime = WallTime(1_800_000_000_000);

    fn limits() -> Limits {
        let keep_for = Duration::from_secs(7 * 24 * 3_600);
        Limits { keep_for, undelivered_for: None, user_bytes: None, free_bytes: 0 }
    }

    /// A task that ended this many hours after `START`.
    fn record(job: u64, owner: &str, hours: u64, files: Files) -> Record {
        Record {
            round_ends: Vec::new(),
            task: TaskId { job: JobId::from_bits(job), attempt: Attempt(1), rank: 0 },
            home: NodeId([1; 32]).into(),
            owner: owner.into(),
            since: START,
            at: after(hours),
            outcome: Outcome::Exited { code: 0 },
            totals: Offsets::default(),
            acknowledged: true,
            files,
            keeping: Keeping::default(),
        }
    }

    fn after(hours: u64) -> WallTime {
        WallTime(START.0 + hours * HOUR)
    }

    fn folder(gib: u64) -> Files {
        Files::Folder { bytes: gib << 30 }
    }

    fn removed(retention: &mut Retention, now: WallTime) -> Vec<(u64, String)> {
        let due = retention.due(&limits(), &Needs::default(), now, 1_000 << 30);
        for removal in &due {
            match removal.with_output {
                true => retention.removed(removal.task),
                false => retention.emptied(removal.task, 1),
            }
        }
        due.into_iter().map(|it| (it.task.job.bits(), it.why)).collect()
    }

    fn owing(job: u64, results: ResultsState, output: bool) -> Record {
        let mut record = record(job, "ada", 0, folder(300));
        record.keeping.owed = Owed { results, output, ..Owed::default() };
        record
    }

    #[test]
    fn results_and_output_stay_until_a_week_after_their_user_has_got_them() {
        let (mut retention, record) =
            (Retention::default(), owing(1, ResultsState::Undelivered, true));
        retention.insert(&Record { files: folder(1), ..record });
        assert_eq!(removed(&mut retention, after(9_000)), []);
        for (what, at, left) in [(Left::Files, 9_000, 1), (Left::Output, 20_000, 0)] {
            assert_eq!(removed(&mut retention, after(at)), []);
            retention.deliver(record.task, what, after(at));
            assert_eq!(removed(&mut retention, after(at + 167)), []);
            assert_eq!(removed(&mut retention, after(at + 168)).len(), 1);
            assert_eq!(retention.kept.len(), left);
        }
    }

    #[test]
    fn delivered_files_that_a_job_needs_go_only_in_a_shortage() {
        let (mut retention, folder) = (Retention::default(), tempfile::tempdir().unwrap());
        retention.insert(&owing(1, ResultsState::Delivered, false));
        let needs = Needs::open(folder.path().into());
        needs.set(NodeId([1; 32]), &[JobId::from_bits(1)].into()).unwrap();
        assert_eq!(retention.due(&limits(), &needs, after(9_000), 1), []);
        assert_eq!(retention.for_room(&needs, after(9_000)).len(), 1);
    }

    #[test]
    fn a_delivery_can_overtake_the_record_of_its_task() {
        let mut retention = Retention::default();
        let record = owing(1, ResultsState::Undelivered, false);
        retention.show_delivery(record.task, Left::Files, after(0));
        retention.insert(&record);
        assert_eq!(retention.kept[&record.task].owed.results, ResultsState::Delivered);
    }

    #[test]
    fn only_the_operator_ends_the_wait_of_results() {
        let mut retention = Retention::default();
        retention.insert(&owing(1, ResultsState::Undelivered, false));
        let limits = Limits { undelivered_for: Some(Duration::from_hours(720)), ..limits() };
        assert_eq!(retention.due(&limits, &Needs::default(), after(719), 1), []);
        assert_eq!(
            retention.due(&limits, &Needs::default(), after(720), 1)[0].why,
            "undelivered files are kept for 30days"
        );
    }

    /// Before the fix, they were removed after 258 short tasks of other users.
    #[test]
    fn files_are_kept_for_a_week_however_many_short_tasks_follow() {
        let mut retention = Retention::default();
        retention.insert(&record(0, "ada", 0, folder(1)));
        for job in 1..=10_000 {
            retention.insert(&record(job, "bob", 1, Files::Packed));
        }
        assert_eq!(removed(&mut retention, after(167)), []);
        let gone = removed(&mut retention, after(168));
        assert_eq!(gone, [(0, "files are kept for 7days".to_owned())]);
    }

    #[test]
    fn a_full_disk_costs_what_was_delivered_then_what_has_filled_it_and_no_other_only_copy() {
        use ResultsState::{Delivered, Undelivered, Unnamed};
        let mut retention = Retention::default();
        let all = [
            (Undelivered, false),
            (Unnamed, false),
            (Undelivered, true),
            (Unnamed, true),
            (Delivered, false),
        ];
        for (job, (results, has_filled_disk)) in (1..).zip(all) {
            let mut record = owing(job, results, true);
            record.keeping.owed.has_filled_disk = has_filled_disk;
            retention.insert(&record);
        }
        let gone = |hours| -> Vec<(u64, bool)> {
            retention
                .for_room(&Needs::default(), after(hours))
                .iter()
                .map(|it| (it.task.job.bits(), it.with_output))
                .collect()
        };
        assert_eq!(gone(0), [(4, true)]);
        assert_eq!(gone(2), [(5, false), (4, true)]);
    }

    #[test]
    fn a_user_with_more_than_their_share_loses_only_their_own() {
        let mut retention = Retention::default();
        retention.insert(&record(1, "ada", 0, folder(200)));
        retention.insert(&record(2, "bob", 1, folder(200)));
        retention.insert(&record(3, "bob", 2, folder(200)));
        let gone = removed(&mut retention, after(9));
        assert_eq!(gone, [(2, "the files of bob exceeded 256000 MiB".to_owned())]);
    }

    #[test]
    fn records_are_bounded_and_a_home_that_knows_nothing_yet_is_remembered_longest() {
        let mut retention = Retention::default();
        retention.insert(&record(0, "ada", 0, Files::Packed));
        let slow = Record { acknowledged: false, ..record(1, "bob", 0, Files::Packed) };
        retention.insert(&slow);
        for job in 2..=KEPT_MAX as u64 + 2 {
            retention.insert(&record(job, "bob", 1, Files::Packed));
        }
        let gone = removed(&mut retention, after(2));
        assert_eq!(gone.iter().map(|(job, _)| *job).collect::<Vec<_>>(), [1, 2, 3]);
        let old = Files::Removed { why: "old".into() };
        for job in 0..REMOVED_MAX as u64 - 2 {
            retention.insert(&record(1 << 40 | job, "bob", 3, old.clone()));
        }
        let forgotten =
            retention.forget().map(|(task, acknowledged)| (task.job.bits(), acknowledged));
        assert_eq!(forgotten, Some((2, true)));
        assert_eq!(retention.forget(), None);
    }

    /// Some machines start in 1970 until they have synchronized their clock.
    #[test]
    fn a_clock_that_was_not_set_makes_nothing_old() {
        let mut retention = Retention::default();
        retention.insert(&Record { at: WallTime(5), ..record(1, "ada", 0, folder(1)) });
        assert_eq!(removed(&mut retention, after(0)), []);
        // They kept the later files of their user for ever.
        retention.insert(&record(2, "ada", 0, folder(1)));
        let gone = removed(&mut retention, after(168));
        assert_eq!(gone.iter().map(|(job, _)| *job).collect::<Vec<_>>(), [2]);
    }
}
