//! The files of this node's tasks, whatever runs them: their folders, their output and the archive.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::{Mutex, Notify, oneshot};
use tokio::time::timeout;

use super::archive::{Archive, Files, Notice, Outputs, Record};
use super::blank_folder::BlankFolder;
use super::copies::{Project, remove_unchanged};
use super::needs::Needs;
use super::output::{Chunk, order};
use super::task_folders::{WORK, remove};
use super::task_outputs::TaskOutputs;
use super::task_state::{ABOUT, About, HOME, make_dir, save};
use crate::best_effort;
use crate::clock;
use crate::fs::lane::Lane;
use crate::spawn;

use crate::model::platform::Requirements;
use crate::model::replica::TaskHome;
use crate::model::stream::{Latest, Offsets, Output};
use crate::model::task::TaskId;
use crate::model::time::Duration;

/// How long a task waits for the copies that the last one has not changed. Without them it gets new
/// ones.
const COLLECTED_WITHIN: Duration = Duration::from_secs(2);

/// How long after a task's start the folder for the next one is made. A task that does nothing has
/// ended by then, and does not have to share a processor with that work.
const BLANK_AFTER: Duration = Duration::from_millis(3);

/// Threads that read and write the folders of tasks.
const DISK_THREADS: u32 = 16;

/// Threads that remove the files of ended tasks. A thread that finds a dead file system mounted
/// there never returns, so it must not be one that other work needs.
const REMOVAL_THREADS: u32 = 8;

/// Threads that look up lists of tasks in the archive. Any member can send such lists, and they
/// must not delay the start of tasks.
const LIST_THREADS: u32 = 1;

/// How long the disk of the state folder may take to answer a short request. The GPUs of a task may
/// be in use during this time.
const ANSWERS_WITHIN: Duration = Duration::from_secs(15);

/// Gives up a short request to the disk of the state folder if there is no answer.
pub(crate) async fn in_time<T>(request: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let hangs = |_| io::Error::other("the state directory's disk does not respond");
    timeout(ANSWERS_WITHIN, request).await.map_err(hangs).flatten()
}

/// The files of all tasks.
#[derive(Clone, Debug)]
pub(crate) struct TaskFiles {
    /// The folder with the folders of all tasks.
    pub(crate) root: Arc<Path>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) needs: Arc<Needs>,
    blank: Arc<BlankFolder>,
    pub(crate) disk: Lane,
    lists: Lane,
    /// Measures and removes folders for users. Any member can ask for that.
    pub(crate) surveys: Lane,
    removal: Lane,
    /// Locked while the copies of an ended task are removed, or kept for the next one.
    collecting: Arc<Mutex<()>>,
    /// Held for reading for each ended task whose copies wait to be collected.
    uncollected: Arc<tokio::sync::RwLock<()>>,
    /// Wakes [`Self::data_removed`].
    pub(crate) data_removed: Arc<Notify>,
}

impl TaskFiles {
    /// Opens the folder with the folders of all tasks. Creates it if it does not exist.
    pub(crate) fn open(root: PathBuf) -> io::Result<Self> {
        if !root.is_dir() {
            make_dir(&root)?;
        }
        best_effort::remove_with(&root.join(super::task_folders::ARRIVING), remove);
        Ok(Self {
            archive: Arc::new(Archive::new(root.join("ended.redb"))),
            needs: Arc::new(Needs::open(root.with_file_name("needed"))),
            blank: Arc::new(BlankFolder::new(&root)),
            root: root.into(),
            disk: Lane::new(DISK_THREADS),
            lists: Lane::new(LIST_THREADS),
            surveys: Lane::new(2),
            removal: Lane::new(REMOVAL_THREADS),
            collecting: Arc::default(),
            uncollected: Arc::default(),
            data_removed: Arc::default(),
        })
    }

    /// The private folder of a task, in which it runs unless its user names another.
    pub(crate) fn work(&self, task: TaskId) -> PathBuf {
        self.folder(task).join(WORK)
    }

    /// The folder with this program, which all tasks see.
    pub(crate) fn program_folder(&self) -> PathBuf {
        crate::runtime::os::programs::shown_program(&self.root)
    }

    /// The process id of the supervisor of a running task. It blocks.
    pub(crate) fn supervisor(&self, task: TaskId) -> Option<u32> {
        Some(super::task_state::trail(&self.folder(task))?.supervisor())
    }

    /// The folder of a task.
    pub(crate) fn folder(&self, task: TaskId) -> PathBuf {
        self.root.join(task.to_string())
    }

    /// Creates the folder of a task, and stores the data that a later daemon needs. If the caller
    /// stops waiting, the folder is removed again.
    pub(crate) async fn create_folder(
        &self,
        task: TaskId,
        about: Vec<u8>,
        project: Option<Project>,
    ) -> io::Result<()> {
        let (folder, blank) = (self.folder(task), Arc::clone(&self.blank));
        let (asked, _waits) = oneshot::channel::<()>();
        let write = move || {
            let about = About { about: about.into(), boot: clock::boot() };
            // If it exists, it belongs to another task.
            blank.make(&folder)?;
            let made = project
                .map_or(Ok(()), |project| project.move_into(&folder))
                .and_then(|()| save(&folder.join(ABOUT), &about));
            if made.is_err() || asked.is_closed() {
                best_effort::remove_with(&folder, remove);
            }
            made
        };
        self.disk.run(write).await
    }

    /// Makes the folder of the next task in the background.
    pub(crate) fn prepare_folder(&self) {
        let blank = Arc::clone(&self.blank);
        spawn::task(async move {
            tokio::time::sleep(BLANK_AFTER).await;
            // On a dead disk, only the first of these threads waits: the others find it at work.
            spawn::blocking(move || blank.prepare());
        });
    }

    /// Removes the copies of the job's files that an ended task has not changed, or keeps them for
    /// the next one. Blocks.
    pub(crate) fn remove_copies(&self, task: TaskId) -> io::Result<()> {
        let _alone = self.collecting.blocking_lock();
        remove_unchanged(&self.folder(task))
    }

    /// The same at once, because the user may submit the next job. If it fails, the archive tries
    /// again.
    pub(crate) async fn collect_copies(&self, task: TaskId) {
        let _uncollected = self.uncollected.read().await;
        let files = self.clone();
        let _ = self.removal.run(move || files.remove_copies(task)).await;
    }

    /// Waits until the copies of the tasks that have ended are there for the next one.
    pub(crate) async fn copies_collected(&self) {
        let _ = timeout(COLLECTED_WITHIN, self.uncollected.write()).await;
    }

    /// Another node has become the home of a task's job. Stored, so that a later daemon does not
    /// obey the one before.
    pub(crate) async fn change_home(&self, task: TaskId, home: TaskHome) -> io::Result<()> {
        let at = self.folder(task).join(HOME);
        self.disk.run(move || save(&at, &home)).await
    }

    /// Creates an empty file in the folder of a task. Its name says something about the task.
    pub(crate) async fn mark(&self, task: TaskId, name: &str) -> io::Result<()> {
        let mark = self.folder(task).join(name);
        self.disk.run(move || std::fs::File::create_new(mark).map(drop)).await
    }

    pub(crate) async fn has_mark(&self, task: TaskId, name: &str) -> bool {
        let mark = self.folder(task).join(name);
        in_time(self.disk.run(move || Ok(mark.exists()))).await.unwrap_or(false)
    }

    /// Set if a task has found that its job can never work on this node.
    pub(crate) async fn unfit(&self, task: TaskId) -> Option<Requirements> {
        let file = self.folder(task).join(super::task_state::UNFIT);
        in_time(self.disk.run(move || super::task_state::load(&file))).await.ok()
    }

    /// The outputs of a task, for one reader.
    pub(crate) fn outputs(&self, task: TaskId) -> TaskOutputs {
        TaskOutputs::new(task, self.folder(task), Arc::clone(&self.archive))
    }

    /// Reads one of these outputs into a buffer after its first `skip` bytes, and returns both. See
    /// [`OutputReader::read`](super::output::OutputReader::read).
    pub(crate) async fn read(
        &self,
        mut outputs: TaskOutputs,
        output: Output,
        offset: u64,
        total: u64,
        mut buffer: Vec<u8>,
        skip: usize,
    ) -> io::Result<(TaskOutputs, Chunk, Vec<u8>)> {
        let space = buffer.get_mut(skip..).unwrap_or_default();
        if let Ok(chunk) = outputs.read_cached(output, offset, total, space) {
            return Ok((outputs, chunk, buffer));
        }
        let read = move || {
            let space = buffer.get_mut(skip..).unwrap_or_default();
            let chunk = outputs.read(output, offset, total, space)?;
            Ok((outputs, chunk, buffer))
        };
        self.disk.run(read).await
    }

    /// Where the latest part of each output starts. `written` are the lengths of the outputs.
    pub(crate) async fn latest(
        &self,
        mut outputs: TaskOutputs,
        written: Offsets,
        part: Latest,
    ) -> io::Result<Offsets> {
        self.disk.run(move || outputs.latest(written, part)).await
    }

    /// Where the next rounds of a task's output end, for a reader at `from`; see [`order`]. There
    /// is at least one, and none ends after `written`. An order that cannot be read is one round.
    pub(crate) async fn round_ends(
        self,
        task: TaskId,
        from: Offsets,
        written: Offsets,
    ) -> Vec<Offsets> {
        let (archive, folder) = (Arc::clone(&self.archive), self.folder(task));
        let read = move || match order::round_ends(&folder, from) {
            Err(_) if !folder.join(WORK).exists() => {
                let record = archive.record(task).map_err(io::Error::other)?;
                Ok(record.map(|record| record.round_ends).unwrap_or_default())
            }
            ends => ends,
        };
        let stored = self.disk.run(read).await.unwrap_or_default();
        let is_all = stored.len() < order::ROUNDS_AT_ONCE;
        let ends = stored.into_iter().map(|end| end.up_to(written));
        let mut ends: Vec<Offsets> = ends.filter(|end| end.up_to(from) != *end).collect();
        if is_all || ends.is_empty() {
            ends.push(written);
        }
        ends
    }

    /// Removes all files of an ended task. There may be hundreds of thousands.
    pub(crate) async fn forget(&self, task: TaskId) {
        let folder = self.folder(task);
        if let Err(error) = self.removal.run(move || remove(&folder)).await {
            tracing::warn!(%task, %error, "cannot remove a task's directory");
        }
    }

    /// Sends a notice to the archive. Waits while the queue is full.
    pub(crate) async fn notify(&self, notice: Notice) {
        // Fails only if the archive has stopped: folders then stay as they are.
        let _ = self.archive.notices.send(notice).await;
    }

    /// The record of an archived task, and its output if that is not in its folder. An error
    /// does not mean that there is no record.
    pub(crate) async fn archived(
        &self,
        task: TaskId,
    ) -> io::Result<Option<(Record, Option<Outputs>)>> {
        let (archive, folder) = (Arc::clone(&self.archive), self.folder(task));
        let look = move || {
            let mut found = archive.get(task).map_err(io::Error::other)?;
            if let Some((record, _)) = &mut found
                && record.has_folder()
                && !folder.exists()
            {
                record.files = Files::Removed { why: "its files no longer exist".into() };
            }
            Ok(found)
        };
        in_time(self.disk.run(look)).await
    }

    /// Those of some tasks whose files were removed, and when and why.
    pub(crate) async fn removed(
        &self,
        tasks: Vec<TaskId>,
        may_know: impl Fn(&Record) -> bool + Send + 'static,
    ) -> io::Result<Vec<(TaskId, String)>> {
        let archive = Arc::clone(&self.archive);
        let look = move || {
            let mut removed = Vec::new();
            for task in tasks {
                if let Some(record) = archive.record(task).map_err(io::Error::other)?
                    && may_know(&record)
                    && let Files::Removed { why } = record.files
                {
                    removed.push((task, why));
                }
            }
            Ok(removed)
        };
        self.lists.run(look).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::{Attempt, JobId};

    /// Before the fix, a member could remove the results of others by naming their job.
    #[tokio::test]
    async fn a_second_task_of_the_same_name_changes_nothing() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().to_owned()).unwrap();
        let task = TaskId { job: JobId::from_bits(1), attempt: Attempt(1), rank: 0 };
        files.create_folder(task, Vec::new(), None).await.unwrap();
        std::fs::write(files.work(task).join("model.pt"), "weights").unwrap();
        assert!(files.create_folder(task, Vec::new(), None).await.is_err());
        assert!(files.work(task).join("model.pt").exists());
    }
}
