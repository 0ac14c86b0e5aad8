//! Decides from hashes what becomes of a local file that a job has written or deleted.
//!
//! Invariant: a local content disappears only if the job was given it or has delivered it.

use crate::model::files::FileHash;

/// What is known about one path.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts<'a> {
    pub(crate) local: Local,
    /// The contents that the job has started with. A database with a log has two.
    pub(crate) given: &'a [FileHash],
    /// Whether those contents have certainly come from this directory, and not from another node.
    pub(crate) was_sent: bool,
    pub(crate) arrived: Option<Arrived>,
    /// Whether the job seems to have ended while it was saving this file's checkpoint.
    pub(crate) is_cut: bool,
    /// Whether the job has `--fresh`.
    pub(crate) is_fresh: bool,
    /// Whether the user has asked for the file with `gpuvine pull`.
    pub(crate) is_pulled: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Local {
    #[default]
    Absent,
    Content(FileHash),
    /// A directory, a device, or a file whose content is not known.
    Other,
}

/// The last change of a path that a download has made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrived {
    /// `None` if the download has deleted the file.
    pub(crate) content: Option<FileHash>,
    pub(crate) writer: Writer,
    /// Whether the file has come from a job without `--out`, and was not pulled since.
    pub(crate) is_unasked: bool,
}

/// The job of that download, seen from the job whose result arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    Same,
    /// This job has fetched the results of that job from its nodes.
    Continued,
    /// That job had ended before this job was submitted.
    Earlier,
    /// That job has fetched the results of this job from its nodes.
    Later,
    /// Both jobs have run at the same time.
    Concurrent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The result is created, or replaces the local file.
    Write,
    /// The local file gets the name `NAME.job-ID`, and the result takes its place.
    SetAside,
    /// The result gets the name `NAME.job-NUMBER`.
    KeepBoth(Conflict),
    /// A later job has changed or deleted the result.
    Skip,
}

/// Why a result has not got its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    Changed,
    Deleted,
    Unsent,
    Cut,
}

/// For a path that the job has written.
pub(crate) fn on_write(facts: &Facts<'_>) -> Verdict {
    if facts.is_superseded() {
        return Verdict::Skip;
    }
    let whole = match facts.local {
        Local::Absent if facts.has_user_deleted() => return Verdict::KeepBoth(Conflict::Deleted),
        Local::Absent => Verdict::Write,
        _ if facts.has_job_had_it() => Verdict::Write,
        _ if facts.is_stale_result() => Verdict::SetAside,
        _ if facts.given.is_empty() && facts.writer() != Some(Writer::Same) => {
            return Verdict::KeepBoth(Conflict::Unsent);
        }
        _ => return Verdict::KeepBoth(Conflict::Changed),
    };
    if facts.is_cut { Verdict::KeepBoth(Conflict::Cut) } else { whole }
}

/// For a path that the job has deleted.
pub(crate) fn may_delete(facts: &Facts<'_>) -> bool {
    !facts.is_superseded() && facts.has_job_had_it()
}

impl Facts<'_> {
    pub(crate) fn is_superseded(&self) -> bool {
        self.writer() == Some(Writer::Later) && !self.is_pulled
    }

    /// Whether the local file is as a download has left it.
    pub(crate) fn is_unedited_download(&self) -> bool {
        self.arrived.and_then(|arrived| arrived.content).map(Local::Content) == Some(self.local)
    }

    pub(crate) fn has_job_had_it(&self) -> bool {
        let Local::Content(local) = self.local else { return false };
        let has_delivered = match self.writer() {
            Some(Writer::Same) => true,
            // The job was given a later version, which has never arrived here.
            Some(Writer::Continued) => !self.given.is_empty() && !self.is_pulled,
            _ => false,
        };
        self.given.contains(&local) || has_delivered && self.is_unedited_download()
    }

    fn is_stale_result(&self) -> bool {
        let is_older = matches!(self.writer(), Some(Writer::Earlier | Writer::Continued));
        // A script that ends with `gpuvine pull` expects the pulled version under the name.
        let gives_way = self.is_pulled && self.arrived.is_some_and(|arrived| arrived.is_unasked);
        self.is_unedited_download() && (is_older && !self.is_fresh || gives_way)
    }

    fn has_user_deleted(&self) -> bool {
        let has_job_deleted = self.arrived.is_some_and(|arrived| arrived.content.is_none());
        self.was_sent && !self.given.is_empty() && !has_job_deleted && !self.is_pulled
    }

    fn writer(&self) -> Option<Writer> {
        self.arrived.map(|arrived| arrived.writer)
    }
}

#[cfg(test)]
mod tests;
