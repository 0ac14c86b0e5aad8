//! Which ended jobs and shared paths are named by jobs that have not ended.
//!
//! Each home sends its whole list when that changes, and repeats it every hour. The lists are
//! stored, so that they hold from the first moment after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use parking_lot::Mutex;

use super::task_state::{load, save};
use crate::best_effort;
use crate::clock;
use crate::fs::create_private_folder;
use crate::model::id::{JobId, NodeId};
use crate::model::time::{Duration, Instant};

/// How long a list holds. A home that is gone cannot take it back, and those of 0.2 never do.
const HOLDS_FOR: Duration = Duration::from_hours(3);

/// A longer time between two looks at the lists counts as this: the machine was probably asleep.
const GAP_MAX: Duration = Duration::from_mins(30);

/// How long the word of a home holds that it is copying results. It repeats that every second.
const COPYING_HOLDS_FOR: Duration = Duration::from_secs(4);

/// Most ids of one home. They fit into a file that [`load`] reads.
const IDS_MAX: usize = 50_000;

#[derive(Debug, Default)]
pub(crate) struct Needs {
    /// Has a file for each home.
    folder: PathBuf,
    lists: Mutex<BTreeMap<NodeId, List>>,
    is_copied_until: Mutex<Instant>,
}

#[derive(Debug)]
struct List {
    ids: BTreeSet<JobId>,
    /// Its age in the time in which this daemon could hear its home, and when that was counted.
    age: Duration,
    counted_at: Instant,
}

impl List {
    fn new(ids: BTreeSet<JobId>) -> Self {
        Self { ids, age: Duration::ZERO, counted_at: clock::now() }
    }

    fn has_expired(&mut self, now: Instant) -> bool {
        self.age += now.since(self.counted_at).min(GAP_MAX);
        self.counted_at = now;
        self.age >= HOLDS_FOR
    }
}

impl Needs {
    /// Reads the stored lists. The time in which this daemon could not hear their homes does not
    /// count against them. Blocks.
    pub(super) fn open(folder: PathBuf) -> Self {
        let read = |file: fs::DirEntry| {
            let home = file.file_name().to_str()?.parse().ok()?;
            Some((home, List::new(load(&file.path()).ok()?)))
        };
        let lists = fs::read_dir(&folder).into_iter().flatten().flatten().filter_map(read);
        Self { lists: Mutex::new(lists.collect()), folder, ..Self::default() }
    }

    pub(crate) fn has(&self, id: JobId) -> bool {
        self.lists.lock().values().any(|list| list.ids.contains(&id))
    }

    /// Whether the list of this home names anything.
    pub(crate) fn has_any_of(&self, home: NodeId) -> bool {
        self.lists.lock().get(&home).is_some_and(|list| !list.ids.is_empty())
    }

    pub(crate) fn note_copying(&self) {
        *self.is_copied_until.lock() = clock::now() + COPYING_HOLDS_FOR;
    }

    /// Whether a home is at work to make one of its jobs independent of this node.
    pub(crate) fn is_being_copied(&self) -> bool {
        clock::now() < *self.is_copied_until.lock()
    }

    /// Replaces the list of a home. It holds also if it cannot be stored. Blocks.
    pub(crate) fn set(&self, home: NodeId, ids: &BTreeSet<JobId>) -> io::Result<()> {
        let ids: BTreeSet<JobId> = ids.iter().copied().take(IDS_MAX).collect();
        self.lists.lock().insert(home, List::new(ids.clone()));
        create_private_folder(&self.folder)?;
        save(&self.folder.join(home.to_string()), &ids)
    }

    /// Drops the lists that their homes have not repeated. Blocks.
    pub(super) fn forget_old(&self, now: Instant) {
        let old: Vec<_> =
            self.lists.lock().extract_if(.., |_, list| list.has_expired(now)).collect();
        for (home, _) in old {
            // If the file stays, its list holds once more after the next start.
            best_effort::remove_file(self.folder.join(home.to_string()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_holds_over_a_restart_and_sleep_until_its_own_home_replaces_or_forgets_it() {
        let root = tempfile::tempdir().unwrap();
        let open = || Needs::open(root.path().join("needed"));
        let (homes, ids) = ([1, 2].map(|it| NodeId([it; 32])), [1, 2].map(JobId::from_bits));
        let needs = open();
        needs.set(homes[0], &ids.into()).unwrap();
        needs.set(homes[1], &[ids[1]].into()).unwrap();
        let needs = open();
        assert_eq!(ids.map(|id| needs.has(id)), [true, true]);
        needs.set(homes[0], &BTreeSet::new()).unwrap();
        let woken = clock::now() + 100 * HOLDS_FOR;
        needs.forget_old(woken);
        assert_eq!(ids.map(|id| needs.has(id)), [false, true]);
        (1..=5).for_each(|looks| needs.forget_old(woken + looks * GAP_MAX));
        assert!(!needs.has(ids[1]) && !open().has(ids[1]));
    }
}
