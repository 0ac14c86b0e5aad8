//! The job that the user has selected in `top`: its page, and the changes that keys ask for.

use std::fmt;

use super::cursor::Cursor;
use super::log::{self, Log};
use crate::api::JobView;
use crate::api::mesh::MeshJob;
use crate::client::elements::Elements;
use crate::client::failure::failed_task;
use crate::model::array::Indexes;

/// A job that a key refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) owner: String,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "job {} ({}) of {}", self.id, self.name, self.owner)
    }
}

/// The lower part of the page of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lower {
    Log,
    Elements,
    Processes,
}

/// A change of a job that the user asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Request {
    Cancel,
    HoldOrRelease,
    Rerun,
}

impl Request {
    pub(super) const fn verb(self) -> &'static str {
        match self {
            Self::Cancel => "cancel",
            Self::HoldOrRelease => "hold or release",
            Self::Rerun => "rerun",
        }
    }

    pub(super) const fn participle(self) -> &'static str {
        match self {
            Self::Cancel => "cancelled",
            Self::HoldOrRelease => "held or released",
            Self::Rerun => "repeated",
        }
    }
}

/// The page of one job.
pub(super) struct JobDetail {
    pub(super) target: Target,
    /// `None` until the daemon has answered.
    pub(super) job: Option<anyhow::Result<MeshJob>>,
    pub(super) usage: Option<String>,
    pub(super) log: Log,
    /// What the lower part of the page shows.
    pub(super) lower: Lower,
    /// The rows of the table of elements that are loaded, and the number of the first one.
    pub(super) elements: Option<(usize, anyhow::Result<Elements>)>,
    pub(super) element_cursor: Cursor,
    /// Whose log it is: a position in [`Self::tasks`].
    pub(super) task: u32,
    /// Whether the log fills the page, and whether the user came to it from the rest of the page.
    pub(super) is_log_only: bool,
    pub(super) is_opened: bool,
}

impl JobDetail {
    /// `is_opened` is false for a page that shows only the log.
    pub(super) fn new(target: Target, is_opened: bool) -> Self {
        Self {
            target,
            job: None,
            usage: None,
            log: Log::default(),
            lower: Lower::Log,
            elements: None,
            element_cursor: Cursor::default(),
            task: 0,
            is_log_only: !is_opened,
            is_opened,
        }
    }

    /// The page opens with the log that explains a failure.
    pub(super) fn update(&mut self, job: anyhow::Result<MeshJob>) {
        let is_first = self.job.replace(job).is_none();
        let failed = self.view().and_then(|job| failed_task(job)?.1);
        if is_first && let Some(position) = failed.and_then(|index| self.tasks()?.position(index)) {
            self.task = position;
        }
    }

    pub(super) fn is_array(&self) -> bool {
        self.view().is_some_and(|job| job.array.is_some() && job.details.service.is_none())
    }

    /// The index of the element that is selected in the table.
    pub(super) fn selected_element(&self) -> Option<u32> {
        if self.lower != Lower::Elements {
            return None;
        }
        let (first, rows) = self.elements.as_ref()?;
        let row = self.element_cursor.selected.checked_sub(*first)?;
        Some(rows.as_ref().ok()?.elements.get(row)?.index)
    }

    pub(super) fn view(&self) -> Option<&JobView> {
        Some(&self.job.as_ref()?.as_ref().ok()?.job)
    }

    /// The ranks or elements of the job, if it has any.
    pub(super) fn tasks(&self) -> Option<Indexes> {
        log::tasks(self.view()?)
    }
}
