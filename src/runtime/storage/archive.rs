//! The archive: records of ended tasks and short outputs, in a database next to the task folders.
//!
//! The output of a short task moves into the database and its folder is removed. All other files
//! stay in place. After a restart, only folders without a record are read: their tasks were still
//! running. [`Cleaner`] writes the records and removes the oldest files.

mod cleaner;
mod retention;
mod tables;

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use redb::ReadableDatabase as _;
use redb::backends::FileBackend;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use self::retention::Retention;
pub(crate) use self::retention::{Kept, Limits, Removal};
use super::keeping::{Keeping, Left, Owed};
use crate::clock;
use crate::model::replica::TaskHome;
use crate::model::stream::Offsets;
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Duration, WallTime};

/// Capacity of the notice queue.
const NOTICES_MAX: usize = 1_024;

/// A message to the archive.
#[derive(Debug)]
pub(crate) enum Notice {
    /// A task has ended.
    Ended(Box<Record>),
    /// The home of an archived task has recorded its outcome.
    Acknowledged(TaskId),
    /// The user of these tasks has got their files or their output.
    Delivered(Vec<TaskId>, Left),
    /// Carries out these removals, and answers with the bytes that this has freed.
    Remove(Vec<Removal>, oneshot::Sender<u64>),
    /// Frees so many bytes in all, as far as that costs no only copy.
    MakeRoom(u64),
}

/// Size of the database's page cache in bytes.
const CACHE: usize = 4 * 1024 * 1024;

/// How long to wait for the previous daemon to close the database (it may still be removing files),
/// and the delay between attempts.
const RELEASED_WITHIN: Duration = Duration::from_secs(5);
const TRY_AGAIN: Duration = Duration::from_millis(50);

/// Standard output and standard error.
pub(crate) type Outputs = [Vec<u8>; 2];

/// The record of an ended task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) task: TaskId,
    #[serde(flatten)]
    pub(crate) home: TaskHome,
    /// The job's owner.
    pub(crate) owner: String,
    /// When it was started.
    pub(crate) since: WallTime,
    /// When it ended.
    pub(crate) at: WallTime,
    pub(crate) outcome: Outcome,
    /// Bytes of output.
    pub(crate) totals: Offsets,
    /// Whether its home has recorded the outcome.
    #[serde(rename = "heard")]
    pub(crate) acknowledged: bool,
    pub(crate) files: Files,
    #[serde(default)]
    pub(crate) keeping: Keeping,
    /// The [order](super::output::order) of the two outputs, if they are in the database.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) round_ends: Vec<Offsets>,
}

/// Where the files of an ended task are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Files {
    /// In the task's folder.
    Folder {
        /// Bytes on the disk.
        bytes: u64,
    },
    /// In the database: there was only a little output.
    Packed,
    /// Removed.
    Removed {
        /// When and why, as a sentence.
        why: String,
    },
}

impl Record {
    pub(crate) fn has_folder(&self) -> bool {
        matches!(self.files, Files::Folder { .. })
    }
}

/// A change to the archive.
#[derive(Clone, Debug)]
enum Change {
    /// A task has ended.
    Add(Box<Record>, Option<Outputs>),
    /// Its home has recorded the outcome.
    Acknowledged(TaskId),
    /// Its user has got something.
    Owes(TaskId, Owed),
    /// Its files were removed for this reason. So many bytes of output stay.
    Emptied(TaskId, String, u64),
    /// Its files and its output were removed.
    Removed(TaskId, String),
    /// The record is deleted.
    Forget(TaskId),
}

/// The database. All calls may block.
#[derive(Debug)]
pub(crate) struct Archive {
    path: PathBuf,
    /// `None` before the first use and after a failure: redb must then open the file again.
    database: Mutex<Option<Arc<redb::Database>>>,
    pub(crate) notices: mpsc::Sender<Notice>,
    /// Receiver of the notices, until the cleaner takes it.
    inbox: Mutex<Option<mpsc::Receiver<Notice>>>,

    retention: Mutex<Retention>,
    /// Whether `retention` knows the tasks of earlier starts.
    is_loaded: watch::Sender<bool>,
}

impl Archive {
    pub(crate) fn new(path: PathBuf) -> Self {
        let (notices, inbox) = mpsc::channel(NOTICES_MAX);
        Self {
            path,
            database: Mutex::default(),
            notices,
            retention: Mutex::default(),
            is_loaded: watch::Sender::default(),
            inbox: Mutex::new(Some(inbox)),
        }
    }

    /// The record of a task. An error does not mean that there is none.
    pub(crate) fn record(&self, task: TaskId) -> Result<Option<Record>, redb::Error> {
        without_panic(|| tables::record(&self.database()?.begin_read()?, task))
    }

    /// The same, and the task's output if it is stored here. A damaged one is empty.
    pub(crate) fn get(
        &self,
        task: TaskId,
    ) -> Result<Option<(Record, Option<Outputs>)>, redb::Error> {
        without_panic(|| tables::get(&self.database()?.begin_read()?, task))
    }

    /// The first record from one job on, and before another.
    pub(crate) fn first(
        &self,
        jobs: [crate::model::id::JobId; 2],
    ) -> Result<Option<Record>, redb::Error> {
        without_panic(|| tables::first(&self.database()?.begin_read()?, jobs))
    }

    fn for_each(&self, mut each: impl FnMut(&Record)) -> Result<(), redb::Error> {
        self.or_set_aside(|| tables::for_each(&self.database()?.begin_read()?, &mut each))
    }

    /// Does something that must not fail for ever. If the file is damaged, it does that with a new
    /// one.
    fn or_set_aside(
        &self,
        mut work: impl FnMut() -> Result<(), redb::Error>,
    ) -> Result<(), redb::Error> {
        match without_panic(&mut work) {
            Err(error) if is_damage(&error) => self.set_aside(&mut self.database.lock(), &error)?,
            done => return done,
        }
        work()
    }

    fn set_aside(
        &self,
        open: &mut Option<Arc<redb::Database>>,
        error: &redb::Error,
    ) -> io::Result<()> {
        // redb writes to the file once more.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(open.take())));
        let aside = self.path.with_extension("damaged");
        let kept = aside.display().to_string();
        tracing::error!(%error, kept, "archive of ended tasks is damaged; moved aside");
        std::fs::rename(&self.path, aside)
    }

    /// Writes changes in one durable commit. Can be retried after a failure, for example when the
    /// disk was full.
    fn write(&self, changes: &[Change]) -> Result<(), redb::Error> {
        let written = self.or_set_aside(|| self.try_write(changes));
        if written.is_err() {
            *self.database.lock() = None;
        }
        written
    }

    fn try_write(&self, changes: &[Change]) -> Result<(), redb::Error> {
        let mut write = self.database()?.begin_write()?;
        // Without this, redb reads the whole file after the daemon was killed.
        write.set_quick_repair(true);
        tables::write(&write, changes)?;
        write.commit()?;
        Ok(())
    }

    fn database(&self) -> Result<Arc<redb::Database>, redb::Error> {
        let mut open = self.database.lock();
        if let Some(database) = &*open {
            return Ok(Arc::clone(database));
        }
        let create = || {
            let file = FileBackend::new(open_private(&self.path)?);
            Ok(redb::Builder::new().set_cache_size(CACHE).create_with_backend(file)?)
        };
        let until = clock::now() + RELEASED_WITHIN;
        let database = loop {
            match without_panic(create) {
                Err(redb::Error::DatabaseAlreadyOpen) if clock::now() < until => {
                    #[expect(clippy::disallowed_methods, reason = "redb has no event for this")]
                    std::thread::sleep(TRY_AGAIN);
                }
                Err(error) if is_damage(&error) => {
                    self.set_aside(&mut open, &error)?;
                    break create()?;
                }
                created => break created?,
            }
        };
        Ok(Arc::clone(open.insert(Arc::new(database))))
    }
}

/// redb panics on some damage.
fn without_panic<T>(work: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, redb::Error> {
    let damaged = |_| Err(redb::Error::Corrupted("it cannot be read".into()));
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(damaged)
}

/// Whether the file can never be opened again. On a full disk, its beginning may be missing.
fn is_damage(error: &redb::Error) -> bool {
    match error {
        redb::Error::Corrupted(_)
        | redb::Error::LockPoisoned(_)
        | redb::Error::TableIsMultimap(_)
        | redb::Error::TableTypeMismatch { .. }
        | redb::Error::TypeDefinitionChanged { .. }
        | redb::Error::UpgradeRequired(_) => true,
        redb::Error::Io(error) => {
            matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        }
        _ => false,
    }
}

/// Opens the database file with access for its owner only: tasks may know its path.
fn open_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::model::id::NodeId;
    use crate::model::id::{Attempt, JobId};
    use crate::model::stream::{Latest, Output};
    use crate::runtime::{Chunk, TaskFiles};

    fn packed(task: TaskId) -> Record {
        Record {
            task,
            home: NodeId([1; 32]).into(),
            owner: String::new(),
            since: WallTime(0),
            at: WallTime(0),
            outcome: Outcome::Exited { code: 0 },
            totals: Offsets { stdout: 8, stderr: 0 },
            acknowledged: true,
            files: Files::Packed,
            keeping: Keeping::default(),
            round_ends: Vec::new(),
        }
    }

    /// On a node that runs as root without namespaces, tasks of other users could read it.
    #[test]
    fn the_output_of_short_tasks_is_for_the_daemon_alone() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("ended.redb");
        let archive = Archive::new(path.clone());
        archive.write(&[]).unwrap();
        assert_eq!(std::fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    /// Before the fix, the archive stayed closed for ever after the disk had been full.
    #[test]
    fn an_archive_without_its_beginning_is_moved_aside() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("ended.redb");
        for damaged in [vec![0; 1 << 20], vec![1; 100]] {
            std::fs::write(&path, damaged).unwrap();
            Archive::new(path.clone()).write(&[]).unwrap();
            std::fs::remove_file(path.with_extension("damaged")).unwrap();
        }
    }

    /// Before the fix, redb's panic stopped the archiving after each start, and the disk filled up.
    #[test]
    fn a_flipped_bit_does_not_stop_the_archive() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("ended.redb");
        let task = TaskId { job: JobId::from_bits(1), attempt: Attempt(1), rank: 0 };
        let add = [Change::Add(Box::new(packed(task)), Some(Outputs::default()))];
        Archive::new(path.clone()).write(&add).unwrap();
        let whole = std::fs::read(&path).unwrap();
        // The beginning of a page says what is in it.
        for at in (0..whole.len())
            .filter(|at| at % 4096 < 16 && !matches!(whole[at - at % 4096], 0 | 255))
            .step_by(test_support::effort(5, 1))
        {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << (at % 8);
            std::fs::write(&path, damaged).unwrap();
            let archive = Archive::new(path.clone());
            let used = archive.for_each(|_| ()).and_then(|()| archive.write(&add));
            used.unwrap_or_else(|error| panic!("{at}: {error}"));
        }
    }

    #[test]
    fn a_flipped_bit_in_a_record_is_repaired_and_one_in_an_output_is_noticed() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("ended.redb");
        let task = TaskId { job: JobId::from_bits(1), attempt: Attempt(1), rank: 0 };
        let outputs = [b"one\ntwo\n".to_vec(), Vec::new()];
        let add = [Change::Add(Box::new(packed(task)), Some(outputs.clone()))];
        Archive::new(path.clone()).write(&add).unwrap();
        let whole = std::fs::read(&path).unwrap();
        let find = |part: &[u8]| whole.windows(part.len()).position(|it| it == part).unwrap();
        let after_flip = |at: usize| {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << (at % 8);
            std::fs::write(&path, damaged).unwrap();
            Archive::new(path.clone()).get(task).unwrap().unwrap()
        };
        assert_eq!(after_flip(find(&outputs[0])), (packed(task), Some(Outputs::default())));
        let record = crate::model::cbor::encode(&packed(task));
        let copies = whole.windows(record.len()).enumerate().filter(|(_, it)| *it == record);
        let starts: Vec<usize> = copies.map(|(start, _)| start).collect();
        assert_eq!(starts.len(), 2);
        // With the checksums after it.
        for at in starts.iter().flat_map(|start| (*start..start + record.len() + 36).step_by(5)) {
            assert_eq!(after_flip(at), (packed(task), Some(outputs.clone())), "{at}");
        }
    }

    /// Before the fix, all tasks with files seemed to have ended just now after a quick restart.
    #[test]
    fn a_daemon_that_is_stopping_may_still_have_the_records_open() {
        let root = tempfile::tempdir().unwrap();
        let [before, next] = [(); 2].map(|()| Archive::new(root.path().join("ended.redb")));
        before.write(&[]).unwrap();
        let task = TaskId { job: JobId::from_bits(1), attempt: Attempt(1), rank: 0 };
        let (begins, begun) = std::sync::mpsc::sync_channel(1);
        let look = std::thread::spawn(move || {
            begins.send(()).unwrap();
            next.get(task)
        });
        begun.recv().unwrap();
        drop(before);
        assert_eq!(look.join().unwrap().unwrap(), None);
    }

    /// Before the fix, `logs` said that it was discarded.
    #[tokio::test]
    async fn output_is_found_while_it_moves_into_the_archive() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().to_owned()).unwrap();
        let task = TaskId { job: JobId::from_bits(1), attempt: Attempt(1), rank: 0 };
        files.create_folder(task, Vec::new(), None).await.unwrap();
        std::fs::write(files.folder(task).join(Output::Stdout.name()), "one\ntwo\n").unwrap();
        let readers = [files.outputs(task), files.outputs(task)];
        let totals = Offsets { stdout: 8, stderr: 0 };
        let record = packed(task);
        let outputs = [b"one\ntwo\n".to_vec(), Vec::new()];
        files.archive.write(&[Change::Add(Box::new(record), Some(outputs))]).unwrap();
        files.forget(task).await;
        let [reader, other] = readers;
        let last_line = Latest { lines: Some(1), since: None };
        assert_eq!(files.latest(reader, totals, last_line).await.unwrap().stdout, 4);
        let read = files.read(other, Output::Stdout, 0, 8, vec![0; 8], 0).await.unwrap();
        assert_eq!((read.1, read.2.as_slice()), (Chunk::Data(8), &b"one\ntwo\n"[..]));
    }

    /// Before the fix, a member that kept requesting long lists blocked the threads that start
    /// tasks.
    #[tokio::test]
    async fn lists_of_tasks_do_not_keep_tasks_from_starting() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().to_owned()).unwrap();
        let (locked, is_locked) = std::sync::mpsc::sync_channel(1);
        let (end, ends) = std::sync::mpsc::sync_channel::<()>(1);
        let archive = Arc::clone(&files.archive);
        let slow = std::thread::spawn(move || {
            let _database = archive.database.lock();
            locked.send(()).unwrap();
            let _ = ends.recv();
        });
        is_locked.recv().unwrap();
        let task = TaskId { job: JobId::from_bits(1), attempt: Attempt(1), rank: 0 };
        for _ in 0..100 {
            let files = files.clone();
            tokio::spawn(async move { files.removed(vec![task], |_| true).await });
        }
        // Each of them has started or waits for its turn.
        tokio::task::yield_now().await;
        let start = tokio::time::timeout(Duration::from_secs(20), files.disk.run(|| Ok(())));
        assert!(start.await.is_ok());
        drop(end);
        slow.join().unwrap();
    }
}
