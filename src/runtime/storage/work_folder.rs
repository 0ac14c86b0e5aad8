//! The folder in which a task's command has started, for those who read or change files in it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::fstat;
use serde_bytes::ByteBuf;

use super::changes::TaskChanges;
use super::copies::{Copies, PROJECT, Start, modified};
use super::task_files::TaskFiles;
use super::task_folders::{GIVEN, WORK};
use super::task_state::{OUTCOME, load_if_there};
use crate::fs::below::{Top, open_below};
use crate::model::files::Manifest;
use crate::model::stream::Output;
use crate::model::task::TaskId;

/// The folder of a task. All methods block.
#[derive(Debug)]
pub(crate) struct WorkFolder {
    /// The topmost folder: the copy of the project, or the task's private folder.
    pub(crate) top: Top,
    /// Where the task has started in it.
    pub(crate) start: Vec<u8>,
    pub(crate) changes: Arc<TaskChanges>,
    /// The user and the group that the task runs as, if that is another one.
    pub(crate) owner: Option<(u32, u32)>,
    /// Where the daemon keeps its own files about the task.
    pub(crate) path: PathBuf,
    /// The element of an array, if `top` is only for that one.
    pub(crate) element: Option<u32>,
}

impl WorkFolder {
    /// Opens the task folder with this path, or that of an element of an array in it. `None` if
    /// nothing is left of it.
    pub(crate) fn open(path: PathBuf, element: Option<u32>) -> io::Result<Option<Self>> {
        let open = || -> io::Result<Self> {
            let work = open_below(&File::open(&path)?.into(), WORK.as_bytes())?;
            let about = fstat(&work)?;
            let project = Start::load(&path)?;
            let element = element.filter(|_| project.is_none());
            let changes = Arc::new(TaskChanges::load(path.clone())?);
            let folder = match (&project, element) {
                (Some(_), _) => open_below(&work, PROJECT.as_bytes())?,
                (None, Some(index)) => open_below(&work, index.to_string().as_bytes())?,
                (None, None) => work,
            };
            let (start, seen_at) = project.unwrap_or_default();
            let is_root = rustix::process::geteuid().is_root();
            let owner = is_root.then_some((about.st_uid, about.st_gid));
            Ok(Self { top: Top { folder, seen_at }, start, changes, owner, path, element })
        };
        match open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// See [`Copies::pause_changes`]. A search for written files holds this while the task may end.
    pub(crate) fn pause_changes(&self) -> Option<File> {
        self.changes.copies.as_ref().and_then(|_| Copies::pause_changes(&self.path))
    }

    /// The files in [`GIVEN`], and when the task has started.
    pub(crate) fn at_start(&self) -> Option<(Manifest, i64)> {
        load_if_there(&self.path.join(GIVEN)).ok()?.zip(self.time_of(GIVEN))
    }

    pub(crate) fn ended_at(&self) -> Option<i64> {
        self.time_of(OUTCOME)
    }

    fn time_of(&self, record: &str) -> Option<i64> {
        Some(modified(&rustix::fs::lstat(self.path.join(record)).ok()?))
    }

    /// The path from where the task has started to the topmost folder.
    pub(crate) fn way_up(&self) -> ByteBuf {
        let names = self.start.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        ByteBuf::from(vec![".."; names.count()].join("/"))
    }

    /// Whether the task has finished saving before its machine was shut down.
    pub(crate) fn is_saved(&self) -> bool {
        self.path.join(super::task_state::SAVED).exists()
    }

    /// Whether the task has run on a temporary node, so that these files are copies.
    pub(crate) fn is_moved(&self) -> bool {
        self.path.join(super::task_state::MOVED).exists()
    }

    /// Whether the task is a lost run of a sweep, whose files were moved after its end.
    pub(crate) fn is_lost_run(&self) -> bool {
        self.path.join(super::run_place::RECORD).exists()
    }

    /// When the task last printed something, in seconds since 1970. 0 if that is not known.
    pub(crate) fn last_output(&self) -> i64 {
        let is_output = |entry: &fs::DirEntry| {
            let name = entry.file_name();
            let has = |output: Output| name.to_string_lossy().starts_with(output.name());
            has(Output::Stdout) || has(Output::Stderr)
        };
        let outputs = fs::read_dir(&self.path).into_iter().flatten().flatten().filter(is_output);
        outputs.filter_map(|entry| Some(entry.metadata().ok()?.mtime())).max().unwrap_or(0)
    }
}

impl TaskFiles {
    /// See [`WorkFolder::open`].
    pub(crate) async fn started_in(
        &self,
        task: TaskId,
        element: Option<u32>,
    ) -> io::Result<Option<WorkFolder>> {
        let path = self.folder(task);
        self.disk.run(move || WorkFolder::open(path, element)).await
    }
}
