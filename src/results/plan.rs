//! Decides what a new job does about the earlier jobs of its project whose results are not here.
//!
//! Invariant: the new job gets those results, or its user is told that it does not.

use super::arrival::Arrival;
use crate::api::client::FOUND_WITHIN;
use crate::content::checkpoint::LARGE_FILE;
use crate::model::time::Duration;

/// A small download that is under way gets so long to finish. The new job then needs no other node.
pub(super) const FINISHED_WITHIN: Duration = Duration::from_secs(2);

/// How long the download of another `gpuvine run` is waited for. That command may be suspended.
const ATTACHED_WITHIN: Duration = Duration::from_mins(1);

/// Each job copies all that it starts with, so older jobs lend no kept files beyond so many bytes.
pub(super) const LENT_BYTES_MAX: u64 = 50_000_000_000;

/// What is known about one earlier job.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) place: Place,
    /// How long the job has been seen in this kind of place.
    pub(super) waited: Duration,
    pub(super) arrival: Arrival,
    pub(super) is_attached: bool,
    /// Whether its files are probably no checkpoint, so that their absence is worth only a warning.
    pub(super) is_optional: bool,
}

/// Where the results of a job are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// The job has not ended, so a local command would not have its results either.
    Unended,
    /// This machine has just started or woken up, and the job may have ended meanwhile.
    Unconfirmed { has_rebooted: bool },
    /// All results are here, or the job has none.
    Here,
    /// No download can bring them.
    Gone(String),
    /// A node of the job is not up.
    Off { why: String, is_lost: bool },
    /// Its node does not give them at present.
    Unlisted(String),
    /// They are in the folders of an array's elements, which cannot be fetched by another job.
    Elements,
    /// A task of a job on several nodes is missing, so the other tasks lend nothing.
    Partial { is_lost: bool },
    /// Its nodes have so many bytes that are not here, and some may be in the new job's `--out`.
    OnNodes { bytes: u64, is_needed: bool },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The new job needs only the files that are here.
    Upload,
    DownloadFirst,
    /// The new job fetches the results from their nodes.
    Fetch,
    /// The job is observed again in a moment.
    Wait,
    /// The user is warned. `is_final` says that later jobs need not ask again.
    StartWithout {
        why: String,
        is_final: bool,
    },
    /// The user is told which files an array has kept on its nodes. The others have arrived.
    StartWithoutKept,
    /// The new job is refused, unless its user chooses the older files.
    Refuse(String),
}

/// One action for each job. The latest job comes first. `may_fetch` says whether the new job and
/// all nodes can fetch results from other nodes.
pub(super) fn plan(jobs: &[Facts], may_fetch: bool) -> Vec<Action> {
    let mut kept_bytes = 0_u64;
    let mut actions = Vec::new();
    for job in jobs {
        let mut action = action_for(job, may_fetch);
        if let (Action::Fetch, Arrival::Ended, Place::OnNodes { bytes, .. }) =
            (&action, job.arrival, &job.place)
        {
            if kept_bytes > 0 && kept_bytes.saturating_add(*bytes) > LENT_BYTES_MAX {
                action = start_without("the results of later jobs are too large already");
            }
            kept_bytes = kept_bytes.saturating_add(*bytes);
        }
        actions.push(action);
    }
    actions
}

fn action_for(job: &Facts, may_fetch: bool) -> Action {
    let is_coming = job.arrival == Arrival::Coming;
    let is_overdue = job.waited >= FOUND_WITHIN;
    let is_suspended = job.is_attached && job.waited >= ATTACHED_WITHIN;
    let is_awaited = is_coming && !is_suspended && !(job.is_optional && is_overdue);
    let is_ending = is_coming && job.waited < FINISHED_WITHIN;
    let do_without = |why: &str| match job.is_optional {
        true => start_without(why),
        false => Action::Refuse(why.to_owned()),
    };
    match &job.place {
        Place::Unended | Place::Here => Action::Upload,
        Place::Gone(why) => Action::StartWithout { why: why.clone(), is_final: true },

        Place::Unconfirmed { .. } if !is_overdue => Action::Wait,
        Place::Unconfirmed { has_rebooted: true } => do_without("its end is not known yet"),
        Place::Unconfirmed { .. } => start_without("it cannot be reached, and may have ended"),

        // This machine has had the results of a lost job until its node went off.
        Place::Off { why, is_lost: true } => start_without(why),
        Place::Off { why, .. } if is_overdue || job.is_optional => do_without(why),
        Place::Off { .. } => Action::Wait,

        Place::Elements if is_awaited => Action::Wait,
        Place::Elements if job.arrival == Arrival::Ended => Action::StartWithoutKept,
        _ if is_awaited && !may_fetch => Action::Wait,
        Place::Unlisted(_) | Place::Partial { .. } if is_ending => Action::Wait,
        Place::OnNodes { bytes, .. } if is_ending && *bytes < LARGE_FILE => Action::Wait,

        Place::Elements if job.arrival == Arrival::Abandoned => Action::DownloadFirst,
        Place::Elements => do_without("their download is not finished"),
        Place::Unlisted(why) => do_without(why),
        // A lost task has left whole files, too.
        Place::Partial { is_lost: true } => Action::DownloadFirst,
        Place::Partial { .. } => do_without("not all its nodes answer"),

        Place::OnNodes { bytes, .. }
            if job.arrival == Arrival::Abandoned && (*bytes < LARGE_FILE || !may_fetch) =>
        {
            Action::DownloadFirst
        }
        Place::OnNodes { .. } if may_fetch => Action::Fetch,
        Place::OnNodes { is_needed: false, .. } => Action::Upload,
        Place::OnNodes { .. } if job.arrival == Arrival::Ended => {
            do_without("they are kept on its node")
        }
        Place::OnNodes { .. } => do_without("their download is not finished"),
    }
}

fn start_without(why: &str) -> Action {
    Action::StartWithout { why: why.to_owned(), is_final: false }
}

#[cfg(test)]
mod tests;
