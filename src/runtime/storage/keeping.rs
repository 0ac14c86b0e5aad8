//! Whose files a task has, and which of them that user has yet to get.

use serde::{Deserialize, Serialize};

use crate::model::id::JobId;
use crate::model::results::Wanted;
use crate::model::time::WallTime;

/// Stored with a task, and later with its record. Empty if version 0.1 has started the task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Keeping {
    /// A user of the mesh, or `ACCOUNT@NODE`.
    pub(crate) user: String,
    /// The job that users see, and its name.
    pub(crate) job: Option<JobId>,
    pub(crate) name: String,
    /// The files that the job has named as its results.
    pub(crate) wanted: Option<Wanted>,
    /// Whether it has results that `wanted` does not list, such as the outcomes of Python calls.
    pub(crate) has_unlisted_results: bool,
    /// Whether the task runs elements of an array, and whether each has a folder of its own.
    pub(crate) is_batch: bool,
    pub(crate) has_element_folders: bool,
    /// Whether it ran as the account that all tasks shared before each user had an id.
    pub(crate) has_shared_account: bool,
    pub(crate) owed: Owed,
    /// Whether its folder is kept only for its output.
    pub(crate) has_only_output: bool,
    /// When and why its files were removed, if its output has stayed.
    pub(crate) files_removed: Option<String>,
}

/// What a node still has to give to the user of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Owed {
    pub(crate) results: ResultsState,
    pub(crate) output: bool,
    /// When the user last got something that was owed.
    pub(crate) delivered: Option<WallTime>,
    /// Whether the task was stopped because it filled the disk.
    pub(crate) has_filled_disk: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ResultsState {
    /// The task has files that its job has not named as results.
    #[default]
    Unnamed,
    Undelivered,
    Delivered,
}

/// The parts of what a task leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Left {
    Files,
    /// The files that its job has named, if it has written others, too.
    NamedFiles,
    Output,
    /// Nothing, but another job needs the files, so their time begins again.
    Renewed,
}

impl Owed {
    /// Records that the user has got something. Idempotent.
    pub(crate) fn deliver(&mut self, what: Left, now: WallTime) {
        let before = *self;
        match what {
            Left::Files => self.results = ResultsState::Delivered,
            Left::NamedFiles if self.results == ResultsState::Delivered => {}
            Left::NamedFiles => self.results = ResultsState::Unnamed,
            Left::Output => self.output = false,
            Left::Renewed => self.delivered = Some(now),
        }
        if *self != before {
            self.delivered = Some(now);
        }
    }
}
