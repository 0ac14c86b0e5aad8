//! API requests that wait for changes of a job.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use tokio::sync::watch;

use crate::core::node::snapshot::JobSnapshot;
use crate::model::id::JobId;

/// A job, or the element of an array with this index.
pub(crate) type Watched = (JobId, Option<u32>);

/// The watched jobs and elements.
#[derive(Debug, Default)]
pub(crate) struct Watchers(BTreeMap<Watched, watch::Sender<JobSnapshot>>);

impl Watchers {
    /// Returns the current state of a job and its later changes.
    pub(crate) fn watch(
        &mut self,
        what: Watched,
        job: JobSnapshot,
    ) -> watch::Receiver<JobSnapshot> {
        // Ended jobs do not change any more, so `tell` would never remove their watchers.
        self.0.retain(|_, watcher| !watcher.is_closed());
        match self.0.entry(what) {
            Entry::Vacant(entry) => entry.insert(watch::channel(job).0).subscribe(),
            Entry::Occupied(entry) => {
                // Changes are told when they are stored. This one may still be on its way.
                tell(entry.get(), job);
                entry.get().subscribe()
            }
        }
    }

    /// Closes the channels of all who watch a job. This node does not know it any more: it has
    /// another home, or has ended long ago.
    pub(crate) fn forget(&mut self, id: JobId) {
        self.0.retain(|(job, _), _| *job != id);
    }

    /// Sends the new states of a job and of its elements to their watchers. `now` gets the index of
    /// an element. An ended job does not change any more.
    pub(crate) fn tell(&mut self, id: JobId, now: impl Fn(Option<u32>) -> Option<JobSnapshot>) {
        let watched = self.0.range((id, None)..=(id, Some(u32::MAX)));
        let watched: Vec<Watched> = watched.map(|(what, _)| *what).collect();
        for what in watched {
            let job = now(what.1);
            let is_last = job.as_ref().is_none_or(|job| job.state.is_ended());
            if let (Some(watcher), Some(job)) = (self.0.get(&what), job) {
                tell(watcher, job);
            }
            if is_last || self.0.get(&what).is_some_and(|watcher| watcher.is_closed()) {
                self.0.remove(&what);
            }
        }
    }
}

/// Sends a state, unless the watchers know it. Most changes of an array are those of few elements.
fn tell(watcher: &watch::Sender<JobSnapshot>, job: JobSnapshot) {
    watcher.send_if_modified(|known| {
        let is_new = *known != job;
        *known = job;
        is_new
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::snapshot::{JobStatus, testing};

    fn job(state: JobStatus) -> JobSnapshot {
        JobSnapshot { state, ..testing::job() }
    }

    #[test]
    fn watchers_of_ended_jobs_are_forgotten_when_nobody_looks() {
        let mut watchers = Watchers::default();
        for number in 0..100 {
            drop(watchers.watch((JobId::from_bits(number), None), job(JobStatus::Succeeded)));
        }
        assert_eq!(watchers.0.len(), 1);
    }

    /// Before the fix, a change was acknowledged before it was stored if somebody watched the job.
    #[test]
    fn a_new_watcher_sees_the_present_state() {
        let mut watchers = Watchers::default();
        let id = JobId::from_bits(1);
        let _first = watchers.watch((id, None), job(JobStatus::Running));
        let writing = JobSnapshot { is_stored: false, ..job(JobStatus::Running) };
        assert!(!watchers.watch((id, None), writing).borrow().is_stored);
    }

    #[test]
    fn a_watcher_hears_of_the_end_and_of_nothing_more() {
        let mut watchers = Watchers::default();
        let id = JobId::from_bits(1);
        let mut changes = watchers.watch((id, None), job(JobStatus::Running));
        watchers.tell(id, |_| Some(job(JobStatus::Failed)));
        assert_eq!(changes.borrow_and_update().state, JobStatus::Failed);
        assert!(changes.has_changed().is_err() && watchers.0.is_empty());
    }

    /// Before the fix, they waited until a time limit if the job had got another home.
    #[test]
    fn watchers_of_a_forgotten_job_are_woken() {
        let mut watchers = Watchers::default();
        let [moved, other] =
            [1, 2].map(|id| watchers.watch((JobId::from_bits(id), None), job(JobStatus::Running)));
        watchers.forget(JobId::from_bits(1));
        assert!(moved.has_changed().is_err() && other.has_changed().is_ok());
    }

    #[test]
    fn a_change_of_an_array_is_told_to_the_watchers_of_the_elements_that_changed() {
        let mut watchers = Watchers::default();
        let id = JobId::from_bits(1);
        let mut watch = |index| watchers.watch((id, index), job(JobStatus::Running));
        let (mut all, mut first, second) = (watch(None), watch(Some(0)), watch(Some(1)));
        watchers.tell(id, |index| {
            let is_first = index == Some(0);
            Some(job(if is_first { JobStatus::Succeeded } else { JobStatus::Running }))
        });
        assert_eq!(first.borrow_and_update().state, JobStatus::Succeeded);
        assert!(first.has_changed().is_err(), "it has ended");
        assert!(!second.has_changed().unwrap() && !all.has_changed().unwrap());
        watchers.tell(id, |index| index.is_none().then(|| job(JobStatus::Failed)));
        assert_eq!(all.borrow_and_update().state, JobStatus::Failed);
        assert!(second.has_changed().is_err() && watchers.0.is_empty());
    }
}
