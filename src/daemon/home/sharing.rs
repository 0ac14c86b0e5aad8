//! Follows the files of detached jobs on their way to the nodes that store the jobs' records.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::core::node::snapshot::JobSnapshot;
use crate::model::files::FileHash;
use crate::model::id::JobId;
use crate::model::time::Duration;

/// How long a new job waits for a node that wants its files.
const WANTED_WITHIN: Duration = Duration::from_secs(10);

/// The jobs whose records this node stores, with their files, and who gets files from here.
#[derive(Clone, Debug, Default)]
pub(crate) struct Jobs {
    /// Whether the files of each job are here, by their manifests.
    held: watch::Sender<BTreeMap<(JobId, FileHash), bool>>,
    new: Arc<Mutex<HashMap<JobId, watch::Sender<Shared>>>>,
}

/// Who has the files of a new job.
#[derive(Clone, Copy, Debug, Default)]
struct Shared {
    /// Nodes that are getting them.
    sending: u32,
    /// How many transfers have ended.
    sent: u64,
    /// Whether one has got them.
    is_done: bool,
}

/// Follows who gets the files of a new job from here.
#[derive(Debug)]
pub(crate) struct Sharing {
    job: JobId,
    jobs: Jobs,
    shared: watch::Receiver<Shared>,
    /// Set if the job waits for an always-on home. Dropping it ends that wait.
    hand_over: Option<oneshot::Sender<()>>,
}

/// A node that is getting the files of a job.
pub(crate) struct Sending(watch::Sender<Shared>);

impl Sharing {
    /// Whether the job waits for an always-on home.
    pub(crate) fn is_hand_over(&self) -> bool {
        self.hand_over.is_some()
    }

    /// Waits until another node has the files or, if the job is handed over, is its home. Also
    /// until the job has ended: nobody asks for them then. False if no node gets them.
    pub(crate) async fn finish(self, mut job: watch::Receiver<JobSnapshot>) -> bool {
        if self.is_hand_over() {
            return self.handed_over(job).await;
        }
        tokio::select! {
            is_copied = self.copied() => is_copied,
            Ok(_) = job.wait_for(|job| job.state.is_ended()) => true,
        }
    }

    async fn handed_over(self, mut job: watch::Receiver<JobSnapshot>) -> bool {
        loop {
            let sent = self.shared.borrow().sent;
            let done = job.wait_for(|job| job.is_copy || job.state.is_ended());
            if let Ok(is_done) = timeout(WANTED_WITHIN, done).await.map(|done| done.is_ok()) {
                return is_done;
            }
            let now = *self.shared.borrow();
            if now.sending == 0 && now.sent == sent {
                return false;
            }
        }
    }

    async fn copied(mut self) -> bool {
        loop {
            let done = self.shared.wait_for(|shared| shared.is_done);
            if let Ok(is_done) = timeout(WANTED_WITHIN, done).await.map(|done| done.is_ok()) {
                return is_done;
            }
            if self.shared.borrow().sending == 0 {
                return false;
            }
        }
    }
}

impl Drop for Sharing {
    fn drop(&mut self) {
        self.jobs.new.lock().remove(&self.job);
    }
}

impl Sending {
    /// The node has all that it has asked for: the files of the job, or other things.
    pub(crate) fn done(&self, is_files: bool) {
        self.0.send_modify(|shared| {
            shared.is_done |= is_files;
            shared.sent += 1;
        });
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.0.send_modify(|shared| shared.sending -= 1);
    }
}

impl Jobs {
    /// Follows who gets the files of a new job. To be called before its record is sent.
    pub(crate) fn share(&self, job: JobId, hand_over: Option<oneshot::Sender<()>>) -> Sharing {
        let shared = watch::Sender::default();
        let sharing = Sharing { job, jobs: self.clone(), shared: shared.subscribe(), hand_over };
        self.new.lock().insert(job, shared);
        sharing
    }

    /// This node has to get the files of a job. Returns whether it does not do that already.
    pub(crate) fn begin(&self, job: JobId, manifest: FileHash) -> bool {
        self.held.send_if_modified(|held| {
            let is_new = !held.contains_key(&(job, manifest));
            held.entry((job, manifest)).or_insert(false);
            is_new
        })
    }

    /// The files of a job are here, or cannot be got.
    pub(crate) fn end(&self, job: JobId, manifest: FileHash, is_here: bool) {
        self.held.send_modify(|held| match held.get_mut(&(job, manifest)) {
            Some(entry) if is_here => *entry = true,
            _ => _ = held.remove(&(job, manifest)),
        });
    }

    /// This node stores only these files of a job from now on.
    pub(crate) fn keep(&self, job: JobId, manifests: &[FileHash]) {
        self.held.send_if_modified(|held| {
            let before = held.len();
            held.retain(|(other, it), _| *other != job || manifests.contains(it));
            held.len() != before
        });
    }

    /// This node need not store the files of a job any more.
    pub(crate) fn release(&self, job: JobId) {
        self.keep(job, &[]);
    }

    /// Whether this node still has to store these files of a job.
    pub(crate) fn has(&self, job: JobId, manifest: FileHash) -> bool {
        self.held.borrow().contains_key(&(job, manifest))
    }

    /// Waits until all these files of a job are here. False if one cannot be got.
    pub(crate) async fn has_all(&self, job: JobId, manifests: &[FileHash]) -> bool {
        let mut held = self.held.subscribe();
        let is_over = |held: &BTreeMap<_, bool>| {
            manifests.iter().all(|manifest| held.get(&(job, *manifest)) != Some(&false))
        };
        let held = held.wait_for(is_over).await;
        held.is_ok_and(|held| manifests.iter().all(|it| held.contains_key(&(job, *it))))
    }

    /// A node gets the files of a job. `None` if nobody waits for that.
    pub(crate) fn send(&self, job: JobId) -> Option<Sending> {
        let shared = self.new.lock().get(&job).cloned()?;
        shared.send_modify(|shared| shared.sending += 1);
        Some(Sending(shared))
    }

    /// Whether files are on their way to this node because it stores the record of their job.
    pub(crate) fn is_arriving(&self, manifest: FileHash) -> bool {
        is_arriving(&self.held.borrow(), manifest)
    }

    /// Waits until that has ended.
    pub(crate) async fn arrived(&self, manifest: FileHash) {
        // The sender is in `self`.
        let _ = self.held.subscribe().wait_for(|held| !is_arriving(held, manifest)).await;
    }
}

fn is_arriving(held: &BTreeMap<(JobId, FileHash), bool>, manifest: FileHash) -> bool {
    held.iter().any(|((_, wanted), is_here)| *wanted == manifest && !is_here)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::snapshot::{JobStatus, testing};

    /// Before the fix, `submit` waited for 10 s, and told its user to keep the machine running.
    #[tokio::test(start_paused = true)]
    async fn a_job_that_has_already_ended_needs_no_copy() {
        for (state, is_safe) in [(JobStatus::Waiting, false), (JobStatus::Failed, true)] {
            let (_home, job) = watch::channel(JobSnapshot { state, ..testing::job() });
            assert_eq!(Jobs::default().share(JobId::from_bits(7), None).finish(job).await, is_safe);
        }
    }
}
