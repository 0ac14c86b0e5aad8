//! What a session does for a job that lasts, when it ends.

use tokio::time::timeout;

use super::Session;
use crate::api::JobView;
use crate::clock::TRY_AGAIN;

impl Session<'_> {
    pub(in crate::cli::run) const fn has_printed_all(&self) -> bool {
        self.has_printed_all && !self.incomplete
    }

    /// Whether the user has detached the job of this `gpuvine run`.
    pub(super) fn has_to_leave(&self, job: &JobView) -> bool {
        if self.is_viewer { self.is_of_run && job.details.is_to_detach } else { job.detached }
    }

    /// The daemon cancels a job whose user is gone, but not while it waits for a reconnection.
    pub(super) async fn cancel_if_lasting(&self) {
        if let Some(job) = self.job.as_ref().filter(|job| !self.is_viewer && job.details.lasts) {
            let _ = timeout(TRY_AGAIN, self.client.cancel(&job.id, false)).await;
        }
    }
}
