//! Decides whether this node may remove something that it keeps for a user. The callers
//! choose the order, and ask [`may_remove`] about each folder.

use std::io;
use std::path::Path;

use super::task_folders;
use crate::model::task::TaskId;

/// Something that a node keeps after the task that has made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) kind: StoredKind,
    pub(crate) worth: Worth,
    /// Whether a running task has it open.
    pub(crate) is_in_use: bool,
    /// Whether a job that has not ended names it (`needs.rs`).
    pub(crate) is_needed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredKind {
    /// Packages, images and copies of projects.
    Cache,
    Data,
    Home,
    /// The files that a task has written.
    Files,
    /// The output of a task, with the record that it has run here.
    Output,
    SharedPath,
}

/// What its user would lose, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Worth {
    /// The user has a copy, or it can be made again.
    Replaceable,
    /// It may be the only copy, but the user has not asked for it.
    Unnamed,
    /// It is the only copy of something that the user has asked for.
    Result,
}

/// Why a node wants to remove something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It is older than the setting `keep_for`.
    Age,
    /// It is older than `keep_undelivered_for`.
    Deadline,
    /// `keep_user_bytes` or `keep_free_bytes` is exceeded.
    SpaceLimit,
    /// The node remembers too many tasks.
    Count,
    /// The disk lacks room.
    Shortage,
    /// The disk lacks room because of this very folder.
    Flood,
    /// `gpuvine clean`, without and with its user's consent to the loss of only copies.
    Clean,
    Consent,
}

/// The proof that [`may_remove`] has agreed to the removal of one folder.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Permit<Folder>(Folder);

impl<Folder: Copy> Permit<Folder> {
    pub(super) fn ask(folder: Folder, stored: Stored, cause: Cause) -> Option<Self> {
        may_remove(stored, cause).then_some(Self(folder))
    }

    pub(super) const fn folder(&self) -> Folder {
        self.0
    }
}

/// A part of the folder of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskPart {
    Files(TaskId),
    All(TaskId),
}

impl Permit<&Path> {
    /// Removes the folder and everything in it. Blocks.
    pub(super) fn remove(&self) -> io::Result<()> {
        task_folders::remove(self.0)
    }
}

impl Permit<TaskPart> {
    /// `tasks` has the folders of all tasks. Blocks.
    pub(super) fn remove(&self, tasks: &Path) -> io::Result<()> {
        task_folders::remove(&match self.0 {
            TaskPart::Files(task) => tasks.join(task.to_string()).join(task_folders::WORK),
            TaskPart::All(task) => tasks.join(task.to_string()),
        })
    }
}

pub(crate) fn may_remove(stored: Stored, cause: Cause) -> bool {
    let Stored { kind, worth, is_in_use, is_needed } = stored;
    let stays = is_in_use || worth > highest_loss(cause, kind) || is_needed && spares_needed(cause);
    !stays
}

/// The most that a cause may cost a user.
const fn highest_loss(cause: Cause, kind: StoredKind) -> Worth {
    use StoredKind::{Cache, Data, Files, Home, Output, SharedPath};
    match cause {
        Cause::Clean | Cause::Shortage => Worth::Replaceable,
        Cause::Age | Cause::SpaceLimit => Worth::Unnamed,
        Cause::Count | Cause::Flood => match kind {
            // Nobody knows which job has written a file of a shared path.
            SharedPath => Worth::Replaceable,
            Cache | Data | Files | Home => Worth::Unnamed,
            Output => Worth::Result,
        },
        Cause::Deadline => match kind {
            // Users are warned of the deadline only for results and output.
            Cache | Data | Home => Worth::Replaceable,
            Files | Output | SharedPath => Worth::Result,
        },
        Cause::Consent => Worth::Result,
    }
}

/// A disk without room would stop the jobs of all users, so it spares nothing for a later job.
const fn spares_needed(cause: Cause) -> bool {
    match cause {
        Cause::Age | Cause::Clean | Cause::Count | Cause::Deadline | Cause::SpaceLimit => true,
        Cause::Consent | Cause::Flood | Cause::Shortage => false,
    }
}

#[cfg(test)]
mod tests {
    use super::Cause::{Age, Clean, Consent, Count, Deadline, Flood, Shortage, SpaceLimit};
    use super::StoredKind::{Cache, Data, Files, Home, Output, SharedPath};
    use super::Worth::{Replaceable, Unnamed};
    use super::*;

    const CAUSES: [Cause; 8] = [Age, Deadline, SpaceLimit, Count, Shortage, Flood, Clean, Consent];

    /// Each kind with each worth that it can have. A letter stands for one of [`CAUSES`]: `y` if
    /// that removes it, `n` if it does unless a job needs it, and `-` if it does not.
    const TABLE: [(StoredKind, Worth, &str); 10] = [
        (Cache, Replaceable, "nnnnyyny"),
        (Data, Replaceable, "nnnnyyny"),
        (Home, Unnamed, "n-nn-y-y"),
        (Files, Replaceable, "nnnnyyny"),
        (Files, Unnamed, "nnnn-y-y"),
        (Files, Worth::Result, "-n-----y"),
        (Output, Replaceable, "nnnnyyny"),
        (Output, Worth::Result, "-n-n-y-y"),
        (SharedPath, Replaceable, "nnnnyyny"),
        (SharedPath, Worth::Result, "-n-----y"),
    ];

    #[test]
    fn each_kind_has_an_answer_for_each_cause() {
        for (kind, worth, expected) in TABLE {
            let letter = |cause| {
                let stored = Stored { kind, worth, is_in_use: false, is_needed: false };
                let in_use = may_remove(Stored { is_in_use: true, ..stored }, cause);
                assert!(!in_use);
                let needed = may_remove(Stored { is_needed: true, ..stored }, cause);
                match (may_remove(stored, cause), needed) {
                    (true, true) => 'y',
                    (true, false) => 'n',
                    (false, false) => '-',
                    (false, true) => '?',
                }
            };
            assert_eq!(String::from_iter(CAUSES.map(letter)), expected, "{kind:?}, {worth:?}");
        }
    }
}
