//! Decides which ended tasks lose their files: counts the bytes of each user, and chooses the
//! oldest tasks of those who exceed their share.
//!
//! Files are kept for some days while there is room. A user who exceeds their share loses only
//! their own files. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::{Files, Record};
use crate::fs::space::Space;
use crate::model::id::{Attempt, JobId};
use crate::model::task::TaskId;
use crate::model::time::{Duration, WallTime};

/// Most ended tasks whose output or files are kept. They take about 10 MB of memory.
const KEPT_MAX: usize = 100_000;

/// Most ended tasks that are remembered after their files were removed.
const REMOVED_MAX: usize = 100_000;

/// Younger files are not removed to free space: their user may be about to fetch them. If the disk
/// stays full, the node accepts no new tasks.
const GRACE: Duration = Duration::from_secs(3_600);

/// Earlier times come from a clock that was not set yet, so they do not tell the age.
const CLOCK_SET: WallTime = WallTime(1_600_000_000_000);

/// The first possible key with a time that tells the age.
const FIRST_DATED: Key =
    (CLOCK_SET, TaskId { job: JobId::from_bits(0), attempt: Attempt(0), rank: 0 });

/// How long files are kept, and how many.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// Files are removed at this age.
    pub(crate) keep_for: Duration,
    /// Most bytes of files per user; a quarter of the disk if `None`.
    pub(crate) user_bytes: Option<u64>,
    /// The oldest files are removed while fewer bytes are free, or too few for new tasks.
    pub(crate) free_bytes: u64,
}

/// Sorts tasks by the time at which they ended.
pub(super) type Key = (WallTime, TaskId);

/// An index of the archived tasks.
#[derive(Debug)]
pub(super) struct Retention {
    limits: Limits,
    users: BTreeMap<String, User>,
    removed: BTreeSet<Key>,
    /// Tasks whose home has not recorded the outcome yet.
    unacknowledged: BTreeSet<TaskId>,
}

/// The archived tasks of one user.
#[derive(Debug, Default)]
struct User {
    /// The size of each task's folder in bytes; `None` if its output is in the database.
    tasks: BTreeMap<Key, Option<u64>>,
    bytes: u64,
}

impl Retention {
    pub(super) fn new(limits: Limits) -> Self {
        let (removed, unacknowledged) = (BTreeSet::new(), BTreeSet::new());
        Self { limits, users: BTreeMap::new(), removed, unacknowledged }
    }

    pub(super) fn insert(&mut self, record: &Record) {
        let key = record.key();
        if !record.acknowledged {
            self.unacknowledged.insert(record.task);
        }
        let folder = match record.files {
            Files::Folder { bytes } => Some(bytes),
            Files::Packed => None,
            Files::Removed { .. } => {
                self.removed.insert(key);
                return;
            }
        };
        let user = self.users.entry(record.owner.clone()).or_default();
        let before = user.tasks.insert(key, folder).flatten();
        user.bytes = user.bytes + folder.unwrap_or(0) - before.unwrap_or(0);
    }

    /// The task's home has recorded the outcome.
    pub(super) fn acknowledged(&mut self, task: TaskId) {
        self.unacknowledged.remove(&task);
    }

    /// The next task whose files must be removed, and why.
    pub(super) fn next(&mut self, now: WallTime, space: Space) -> Option<(TaskId, String)> {
        let (owner, key, why) = self.choose(now, space)?;
        if let Some(user) = self.users.get_mut(&owner) {
            user.bytes -= user.tasks.remove(&key).flatten().unwrap_or(0);
            if user.tasks.is_empty() {
                self.users.remove(&owner);
            }
        }
        self.removed.insert(key);
        Some((key.1, why))
    }

    fn choose(&self, now: WallTime, space: Space) -> Option<(String, Key, String)> {
        let age = |key: &Key| Duration::from_millis(now.0.saturating_sub(key.0.0));
        let keep_for = self.limits.keep_for;
        // The age of those before is not known.
        let dated = |user: &User| Some(*user.tasks.range(FIRST_DATED..).next()?.0);
        let expired = self
            .users
            .iter()
            .filter_map(|(owner, user)| Some((dated(user)?, owner)))
            .filter(|(key, _)| age(key) >= keep_for)
            .min();
        if let Some((key, owner)) = expired {
            let why = format!("files are kept for {}", humantime::format_duration(keep_for));
            return Some((owner.clone(), key, why));
        }
        let share = self.limits.user_bytes.unwrap_or(space.size / 4);
        let first = |(owner, user): (&String, &User)| {
            let (key, _) = user.tasks.iter().find(|(_, folder)| folder.is_some())?;
            (age(key) >= GRACE).then(|| (*key, owner.clone()))
        };
        let greedy = self.users.iter().filter(|(_, user)| user.bytes > share).find_map(first);
        if let Some((key, owner)) = greedy {
            let why = format!("the files of {owner} exceeded {} MiB", share >> 20);
            return Some((owner, key, why));
        }
        if space.is_full(true) || space.free < self.limits.free_bytes {
            let oldest = self.users.iter().filter_map(first).min();
            if let Some((key, owner)) = oldest {
                return Some((owner, key, "the node's disk was nearly full".into()));
            }
        }
        let kept: usize = self.users.values().map(|user| user.tasks.len()).sum();
        if kept > KEPT_MAX {
            let (owner, most) = self.users.iter().max_by_key(|(_, user)| user.tasks.len())?;
            let why = format!("the node keeps the files of at most {KEPT_MAX} tasks");
            return Some((owner.clone(), *most.tasks.first_key_value()?.0, why));
        }
        None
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
    use crate::model::id::NodeId;
    use crate::model::stream::Offsets;
    use crate::model::task::Outcome;

    const HOUR: u64 = 3_600_000;
    const START: WallTime = WallTime(1_800_000_000_000);
    const ROOMY: Space = Space { free: 900 << 30, size: 1_000 << 30, files: None };

    fn limits() -> Limits {
        let keep_for = Duration::from_secs(7 * 24 * 3_600);
        Limits { keep_for, user_bytes: None, free_bytes: 0 }
    }

    /// A task that ended this many hours after `START`.
    fn record(job: u64, owner: &str, hours: u64, files: Files) -> Record {
        Record {
            task: TaskId { job: JobId::from_bits(job), attempt: Attempt(1), rank: 0 },
            home: NodeId([1; 32]).into(),
            owner: owner.into(),
            since: START,
            at: after(hours),
            outcome: Outcome::Exited { code: 0 },
            totals: Offsets::default(),
            acknowledged: true,
            files,
        }
    }

    fn after(hours: u64) -> WallTime {
        WallTime(START.0 + hours * HOUR)
    }

    fn folder(gib: u64) -> Files {
        Files::Folder { bytes: gib << 30 }
    }

    fn removed(retention: &mut Retention, now: WallTime, space: Space) -> Vec<(u64, String)> {
        let next = || retention.next(now, space).map(|(task, why)| (task.job.bits(), why));
        std::iter::from_fn(next).collect()
    }

    /// Before the fix, they were removed after 258 short tasks of other users.
    #[test]
    fn files_are_kept_for_a_week_however_many_short_tasks_follow() {
        let mut retention = Retention::new(limits());
        retention.insert(&record(0, "ada", 0, folder(1)));
        for job in 1..=10_000 {
            retention.insert(&record(job, "bob", 1, Files::Packed));
        }
        assert_eq!(removed(&mut retention, after(167), ROOMY), []);
        let gone = removed(&mut retention, after(168), ROOMY);
        assert_eq!(gone, [(0, "files are kept for 7days".to_owned())]);
    }

    #[test]
    fn a_full_disk_costs_the_oldest_files_but_none_of_the_last_hour() {
        let mut retention = Retention::new(limits());
        for (job, hours) in [(1, 3), (2, 1), (3, 4), (4, 2)] {
            retention.insert(&record(job, "ada", hours, folder(1)));
        }
        // Removing packed output would free no space.
        retention.insert(&record(5, "ada", 0, Files::Packed));
        let full = Space { free: 0, ..ROOMY };
        let gone: Vec<u64> =
            removed(&mut retention, after(4), full).into_iter().map(|(job, _)| job).collect();
        assert_eq!(gone, [2, 4, 1]);
    }

    #[test]
    fn a_user_with_more_than_their_share_loses_only_their_own() {
        let mut retention = Retention::new(limits());
        retention.insert(&record(1, "ada", 0, folder(200)));
        retention.insert(&record(2, "bob", 1, folder(200)));
        retention.insert(&record(3, "bob", 2, folder(200)));
        let gone = removed(&mut retention, after(9), ROOMY);
        assert_eq!(gone, [(2, "the files of bob exceeded 256000 MiB".to_owned())]);
    }

    #[test]
    fn records_are_bounded_and_a_home_that_knows_nothing_yet_is_remembered_longest() {
        let mut retention = Retention::new(limits());
        retention.insert(&record(0, "ada", 0, Files::Packed));
        let slow = Record { acknowledged: false, ..record(1, "bob", 0, Files::Packed) };
        retention.insert(&slow);
        for job in 2..=KEPT_MAX as u64 + 2 {
            retention.insert(&record(job, "bob", 1, Files::Packed));
        }
        let gone = removed(&mut retention, after(2), ROOMY);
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
        let mut retention = Retention::new(limits());
        retention.insert(&Record { at: WallTime(5), ..record(1, "ada", 0, folder(1)) });
        assert_eq!(removed(&mut retention, after(0), ROOMY), []);
        // They kept the later files of their user for ever.
        retention.insert(&record(2, "ada", 0, folder(1)));
        let gone = removed(&mut retention, after(168), ROOMY);
        assert_eq!(gone.iter().map(|(job, _)| *job).collect::<Vec<_>>(), [2]);
    }
}
