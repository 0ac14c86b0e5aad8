//! Moves an ended task from a temporary node into the archive of its home. There it is like any
//! task that has run on that node. `daemon/executor/moving.rs` sends it, and
//! `daemon/home/moving.rs` gets it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::sync::oneshot;

use super::archive::{Notice, Outputs, Record};
use super::beside_project;
use super::change_records::ChangeRecord;
use super::copies::{Project, Start};
use super::task_files::TaskFiles;
use super::task_folders::{ARRIVING, WORK, bytes, remove};
use super::task_state::{MOVED, make_dir, open_new};
use super::work_folder::WorkFolder;
use crate::best_effort;
use crate::fs::space::Space;
use crate::model::stream::Output;
use crate::model::task::TaskId;
use crate::runtime::supervisor::flush;

/// The patterns of the daemon's own files that move with a task. The other node may lie, so no file
/// moves whose content would make this daemon touch a process, an account or a path outside the
/// task.
pub(crate) const MOVED_RECORDS: [&str; 11] = [
    "stdout*",
    "stderr*",
    "outcome",
    "saved",
    "start",
    "given",
    "removed",
    "replaced",
    "served",
    "confirmed-deletions",
    "left-out",
];

/// Where the files of a task are in its folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WorkPlace {
    /// In its private folder: it has no project.
    Private,
    Project,
}

/// The folder of a task that is arriving. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct Arriving(PathBuf);

impl Arriving {
    pub(crate) fn room(&self) -> io::Result<u64> {
        Ok(Space::of(&self.0)?.room())
    }

    /// How many bytes have arrived.
    pub(crate) fn bytes(&self) -> u64 {
        bytes(&self.0)
    }

    /// The folder for the daemon's own files.
    pub(crate) fn records(&self) -> io::Result<OwnedFd> {
        Ok(File::open(&self.0)?.into())
    }

    /// Creates the folder for what the task has written.
    pub(crate) fn work(&self, place: WorkPlace) -> io::Result<OwnedFd> {
        let mut folder = self.0.join(WORK);
        if place == WorkPlace::Project {
            folder = Project::place(&folder);
            make_dir(&folder)?;
        }
        Ok(File::open(folder)?.into())
    }

    /// Whether the other node has sent only the files that `--out` has named.
    pub(crate) fn lacks_unnamed(&self) -> bool {
        let left_out: Vec<(ByteBuf, String)> = ChangeRecord::LeftOut.load_or_default(&self.0);
        left_out.iter().any(|(path, _)| path.is_empty())
    }

    /// Writes output that the other node had in its archive.
    pub(crate) fn write_outputs(&self, outputs: &Outputs) -> io::Result<()> {
        let mut named = Output::ALL.into_iter().zip(outputs);
        named
            .try_for_each(|(output, bytes)| open_new(&self.0.join(output.name()))?.write_all(bytes))
    }

    pub(crate) fn discard(&self) {
        best_effort::remove_with(&self.0, remove);
    }
}

impl TaskFiles {
    /// Leaves in the folder of an ended task only what it has written, and says where that is.
    /// Blocks.
    pub(crate) fn prepare_to_move(&self, task: TaskId) -> io::Result<Option<WorkPlace>> {
        let folder = self.folder(task);
        beside_project::rescue(&folder)?;
        self.remove_copies(task)?;

        let has_project = Start::load(&folder)?.is_some();
        let place = if has_project { WorkPlace::Project } else { WorkPlace::Private };
        Ok(WorkFolder::open(folder, None)?.map(|_| place))
    }

    /// Creates an empty folder for a task that moves here. Blocks.
    pub(crate) fn expect(&self, task: TaskId) -> io::Result<Arriving> {
        let all = self.root.join(ARRIVING);
        make_dir(&all).or_else(|error| if all.is_dir() { Ok(()) } else { Err(error) })?;

        let folder = all.join(task.to_string());
        remove(&folder)?;
        make_dir(&folder)?;
        make_dir(&folder.join(WORK))?;
        Ok(Arriving(folder))
    }

    /// Archives a task that has arrived. Returns when it would survive a loss of power.
    pub(crate) async fn take_in(&self, arrived: Arriving, record: Record) -> io::Result<()> {
        let task = record.task;
        let files = self.clone();
        let place = move || {
            open_new(&arrived.0.join(MOVED))?;
            flush::results(&arrived.0, WorkFolder::open(arrived.0.clone(), None)?.as_ref())?;
            // An earlier daemon may have stopped between this step and the record.
            remove(&files.folder(task))?;
            fs::rename(&arrived.0, files.folder(task))?;
            File::open(&*files.root)?.sync_all()
        };
        self.disk.run(place).await?;

        // The archive answers the second notice after it has written the first.
        let (done, is_done) = oneshot::channel();
        self.notify(Notice::Ended(Box::new(record))).await;
        self.notify(Notice::Remove(Vec::new(), done)).await;
        is_done.await.map_err(io::Error::other)?;
        let stored = self.archived(task).await?;
        stored
            .map(drop)
            .ok_or_else(|| io::Error::other("the archive of ended tasks takes no writes"))
    }
}
