//! Requests for files name a task. A shared path is written as a task with the attempt 0, which no
//! real task has.

use crate::model::id::{Attempt, JobId};
use crate::model::pipeline::SharedPath;
use crate::model::task::TaskId;

/// The folder that a request for files is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FolderId {
    Task(TaskId),
    SharedPath(JobId),
}

impl FolderId {
    pub(crate) const fn read(task: TaskId) -> Self {
        match task.attempt {
            Attempt(0) => Self::SharedPath(task.job),
            _ => Self::Task(task),
        }
    }
}

impl SharedPath {
    /// The name of the shared path in requests for files.
    pub(crate) const fn task(&self) -> TaskId {
        TaskId { job: self.id, attempt: Attempt(0), rank: 0 }
    }
}
