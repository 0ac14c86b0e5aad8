//! The changes that wait for a disk: of each job, member and so on, only the latest one. So they
//! are limited by what the daemon knows, and none is lost while the disk fails or does not answer.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::mem::take;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};

use parking_lot::Mutex;

use super::StoreWrite;
use super::rows::Key;
use crate::model::id::{Incarnation, Term};
use crate::model::time::Duration;

/// Called when a change is stored.
pub(super) type Done = Box<dyn FnOnce() + Send>;

/// Most calls that wait for one change and for those that it has replaced.
const CALLS_MAX: usize = 16;

/// Most calls that wait for all earlier changes. The oldest are dropped: nobody waits for so long.
const WAITING_MAX: usize = 16_384;

/// Most removals. While the disk fails, new jobs come and go. If there are more removals, they are
/// dropped: the next start finds what was to be removed.
const REMOVALS_MAX: usize = 65_536;

/// Changes that are written together.
#[derive(Default)]
pub(super) struct Group {
    pub(super) changes: Vec<StoreWrite>,
    /// For each of them, the calls that wait for it.
    calls: Vec<VecDeque<Done>>,
    /// The place of each in `changes`.
    places: HashMap<Key, usize>,
    removals: usize,
    /// Calls that wait until all earlier changes are in the journal, or in the database.
    journaled: VecDeque<Done>,
    synced: VecDeque<Done>,
    /// The highest ones. These numbers never decrease.
    pub(super) incarnation: Incarnation,
    pub(super) term: Term,
    /// Whether it is written without waiting for further changes.
    pub(super) is_urgent: bool,
}

impl Group {
    /// Adds a change, which replaces an earlier one about the same thing.
    pub(super) fn add(&mut self, change: StoreWrite, done: impl IntoIterator<Item = Done>) {
        match &change {
            StoreWrite::Incarnation(incarnation) => {
                self.incarnation = self.incarnation.max(*incarnation);
            }
            StoreWrite::Term(term) => self.term = self.term.max(*term),
            _ => {}
        }
        self.is_urgent |= is_urgent(&change);
        self.removals += usize::from(is_removal(&change));
        let next = self.changes.len();
        let at = *self.places.entry(change.key()).or_insert(next);
        if at == next {
            self.changes.push(change);
            self.calls.push(VecDeque::new());
        } else {
            self.changes[at] = change;
        }
        done.into_iter().for_each(|done| push(&mut self.calls[at], done, CALLS_MAX));
        if self.removals > REMOVALS_MAX {
            self.drop_removals();
        }
    }

    fn drop_removals(&mut self) {
        tracing::error!(
            number = self.removals,
            "cannot remove old records: the disk keeps failing"
        );
        self.removals = 0;
        self.places.clear();
        for (change, calls) in take(&mut self.changes).into_iter().zip(take(&mut self.calls)) {
            if !is_removal(&change) {
                self.add(change, calls);
            }
        }
    }

    /// Calls back when all earlier changes are in the journal.
    pub(super) fn when_journaled(&mut self, done: Done) {
        push(&mut self.journaled, done, WAITING_MAX);
    }

    /// Calls back when all earlier changes are in the database.
    pub(super) fn when_synced(&mut self, done: Done) {
        self.is_urgent = true;
        push(&mut self.synced, done, WAITING_MAX);
    }

    /// Adds later changes.
    pub(super) fn merge(&mut self, later: Self) {
        for (change, calls) in later.changes.into_iter().zip(later.calls) {
            self.add(change, calls);
        }
        later.journaled.into_iter().for_each(|done| self.when_journaled(done));
        later.synced.into_iter().for_each(|done| self.when_synced(done));
    }

    /// All changes are in the journal.
    pub(super) fn on_journaled(&mut self) {
        take(&mut self.journaled).into_iter().for_each(|done| done());
    }

    /// All changes are in the database.
    pub(super) fn on_synced(self) {
        self.calls.into_iter().flatten().chain(self.synced).for_each(|done| done());
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("changes", &self.changes.len()).finish_non_exhaustive()
    }
}

fn push(calls: &mut VecDeque<Done>, done: Done, max: usize) {
    if calls.len() >= max {
        calls.pop_front();
    }
    calls.push_back(done);
}

const fn is_removal(change: &StoreWrite) -> bool {
    matches!(
        change,
        StoreWrite::ForgetJob(_)
            | StoreWrite::Delivery(_, None)
            | StoreWrite::Register(_, None)
            | StoreWrite::Ticket(_, None)
    )
}

const fn is_urgent(change: &StoreWrite) -> bool {
    matches!(
        change,
        StoreWrite::Credential(_)
            | StoreWrite::Delivery(..)
            | StoreWrite::Expelled(_)
            | StoreWrite::Register(..)
            | StoreWrite::Seniority(_)
            | StoreWrite::Term(_)
    )
}

/// Creates the two ends of a queue.
pub(super) fn queue() -> (Sender, Receiver) {
    let waiting = Arc::<Mutex<Group>>::default();
    let (bell, rings) = mpsc::sync_channel(1);
    (Sender { waiting: Arc::clone(&waiting), bell }, Receiver { waiting, rings })
}

/// Adds changes to a queue. Never waits.
#[derive(Debug)]
pub(super) struct Sender {
    waiting: Arc<Mutex<Group>>,
    /// Wakes the receiver.
    bell: mpsc::SyncSender<()>,
}

impl Sender {
    pub(super) fn send(&self, add: impl FnOnce(&mut Group)) {
        add(&mut self.waiting.lock());
        // If it is full, the receiver has not taken the earlier changes yet.
        let _ = self.bell.try_send(());
    }
}

/// Takes all changes that wait.
#[derive(Debug)]
pub(super) struct Receiver {
    waiting: Arc<Mutex<Group>>,
    rings: mpsc::Receiver<()>,
}

impl Receiver {
    /// Waits for changes. `None` after the last ones.
    pub(super) fn next(&self) -> Option<Group> {
        self.rings.recv().ok()?;
        Some(take(&mut self.waiting.lock()))
    }

    /// The same, for a limited time.
    pub(super) fn next_within(&self, time: Duration) -> Result<Group, RecvTimeoutError> {
        self.rings.recv_timeout(time)?;
        Ok(take(&mut self.waiting.lock()))
    }
}
