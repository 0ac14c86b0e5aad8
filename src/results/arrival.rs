//! Says whether the download of a job's results has ended. No other code answers that question.

use super::account::Account;
use super::index::IndexedJob;
use super::indexes::{account_of, index_with};
use crate::api::{DeliveryState, JobView};
use crate::clock;
use crate::runtime::is_running;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// The download has ended. The account has what it has left on nodes.
    Ended,
    /// The daemon or a `gpuvine run` is downloading the results, or will when the job has ended.
    Coming,
    /// The last try of the daemon has failed, and it will try again.
    Late,
    /// Nothing will download the results.
    Abandoned,
    /// The job was attached, and the index does not have it. Only its nodes know.
    Unknown,
}

impl Arrival {
    /// `indexed` is the job's entry in the index of the project in question.
    pub(crate) fn of(job: &JobView, indexed: Option<&IndexedJob>) -> Self {
        match (indexed, job.results.as_ref().or(job.details.new_files.as_deref())) {
            (Some(indexed), _) if indexed.has_arrived => Self::Ended,
            (Some(indexed), _) if indexed.is_of_original => Self::Abandoned,
            (_, Some(DeliveryState::Coming)) => Self::Coming,
            (_, Some(DeliveryState::Late(_))) => Self::Late,
            // One of its nodes may not have answered.
            (Some(_), Some(DeliveryState::Partial(_))) if job.gang.is_some() => Self::Abandoned,
            (_, Some(DeliveryState::Arrived(_) | DeliveryState::Partial(_))) => Self::Ended,
            (_, Some(DeliveryState::Failed(_))) => Self::Abandoned,
            (Some(indexed), None) if has_downloader(indexed) => Self::Coming,
            (Some(_), None) => Self::Abandoned,
            (None, None) => Self::Unknown,
        }
    }
}

/// Whether the job is attached, and this machine has started again since its submission.
pub(super) fn has_rebooted(indexed: &IndexedJob) -> bool {
    indexed.downloader.as_ref().is_some_and(|(boot, _)| *boot != clock::boot())
}

/// Whether the `gpuvine run` of an attached job is still there.
pub(crate) fn has_downloader(indexed: &IndexedJob) -> bool {
    !has_rebooted(indexed)
        && indexed.downloader.as_ref().is_some_and(|downloader| is_running(downloader.1))
}

/// Whether the `gpuvine run` of a job with results has ended without them, and nothing else will
/// download them. Blocks.
pub(crate) fn is_abandoned(job: &JobView) -> bool {
    let indexed = || index_with(job).map(|(_, indexed)| indexed).filter(|it| !it.is_given_up);
    job.details.brings_results
        && job.results.is_none()
        && indexed().is_some_and(|it| Arrival::of(job, Some(&it)) == Arrival::Abandoned)
}

/// What a view says about the results of a job. Blocks.
pub(crate) fn describe(job: &JobView) -> Option<String> {
    let stored = crate::api::messages::results(job);
    // The daemon's text has the lost files.
    let line = |account: Account| match stored {
        Some(_) => account.kept_line(&job.id),
        None => account.line(&job.id),
    };
    let has_files = job.state.is_ended() && job.files_removed.is_none();
    let missing = has_files.then(|| account_of(&job.id)).flatten().and_then(line);
    let parts: Vec<_> = stored.into_iter().chain(missing).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}
