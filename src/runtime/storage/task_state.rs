//! The files that the daemon and the supervisor keep about a task: names, contents and writers.
//!
//! | file | written by | contents |
//! | --- | --- | --- |
//! | `about` | daemon, before the start | what the daemon needs after a restart |
//! | `home` | daemon | the job's home, if another node has become it |
//! | `begun` | supervisor, at the start | `about` and its trail; locked while it runs |
//! | `sock` | supervisor, without a daemon | socket for the next daemon |
//! | `stdout`, `stderr`, `stdout.N` | supervisor | the output, capped, from offset N |
//! | `stdout.sums` and so on | supervisor | checksums of that output |
//! | `stdout.order` | supervisor | the order between the two outputs |
//! | `outcome.new` | supervisor, at the start | disk space for `outcome` |
//! | `outcome` | supervisor, at the end | how the task ended, and how much output there was |
//! | `unfit` | supervisor, at the end | the job cannot work here, and what holds for others |
//! | `moved` | daemon | nothing; the folder is a copy from a temporary node (`moving.rs`) |
//! | `had-neighbour` | daemon | nothing; another run has been on the task's GPU |
//! | `stdout.unused` and so on | daemon, ahead of time | nothing; renamed at the start |
//! | `copies` and others | both | what the task was given and has changed (`change_records.rs`) |
//! | `start` | daemon, before the start | where it starts in them |
//! | `work/` | daemon | the task's private folder |
//! | `work/project/` | daemon | copies of the job's files, if it has any |
//! | `work/N/` | supervisor | that of element N, if the job is an array |
//! | `tmp/` | daemon | the task's temporary folder |
//! | `scratch/` | supervisor | folders for the task's mounts |
//! | `spare/` | supervisor | an empty private folder, for the next element |
//!
//! Folders have mode 0700, and symbolic links in them are never followed: the task may run as the
//! same user and replace files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::best_effort;
use crate::model::cbor;
use crate::model::id::Attempt;
use crate::model::stream::{Offsets, Output};
use crate::model::task::{Outcome, TaskId};
use crate::model::time::WallTime;
use crate::runtime::os::processes::Trail;

/// Most bytes of a small file. An `about` can contain a lease of many GPUs.
const SMALL_MAX: u64 = 1024 * 1024;

/// Bytes reserved for the outcome of a task, and for each element of its batch.
const RESERVED: usize = 4096;
const RESERVED_EACH: usize = 24;

/// Where a supervisor without a daemon listens.
pub(crate) const SOCKET: &str = "sock";

/// Data about a task that has not begun. Whoever renames or removes this file decides whether the
/// task is ever started.
pub(crate) const ABOUT: &str = "about";

/// The same file after a supervisor has taken the task.
pub(crate) const BEGUN: &str = "begun";

/// The home of the task's job, if another node has become it since the start.
pub(crate) const HOME: &str = "home";

/// Disk space for the outcome, taken at the start. [`save`] writes the outcome into it.
pub(crate) const RESERVE: &str = "outcome.new";

/// Exists if the task has ended by itself at a shutdown. It is lost, but its files are whole.
pub(crate) const SAVED: &str = "saved";

/// Exists if the task has `--share` without a size, and another run has been on its GPU.
pub(crate) const HAD_NEIGHBOUR: &str = "had-neighbour";

/// Exists if the command has not begun, and never would on this node.
pub(crate) const UNFIT: &str = "unfit";

/// Exists if the task's files were copied from a temporary node.
pub(crate) const MOVED: &str = "moved";

/// How the task ended, once no process of it is left.
pub(crate) const OUTCOME: &str = "outcome";

/// The private folder of an ended element, if it is empty. On a busy disk, removing a folder takes
/// milliseconds, renaming it takes microseconds.
pub(crate) const SPARE: &str = "spare";

/// The extension of the empty files that a task takes at its start.
const UNUSED: &str = "unused";

/// What a daemon stores about a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct About {
    /// Data of the daemon, opaque to this module.
    pub(crate) about: serde_bytes::ByteBuf,
    /// Boot id of the machine at the start. After a reboot, no process of the task is left.
    pub(crate) boot: String,
}

/// How a task ended, as recorded by its supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Ending {
    pub(crate) outcome: Outcome,
    /// Bytes of output.
    pub(crate) totals: Offsets,
    /// When it ended. Supervisors of earlier versions do not say that.
    #[serde(default)]
    pub(crate) at: Option<WallTime>,
}

/// The task whose folder has this name.
pub(crate) fn task_of(name: &str) -> Option<TaskId> {
    let mut parts = name.splitn(3, '.');
    let job = parts.next()?.parse().ok()?;
    let attempt = Attempt(parts.next()?.parse().ok()?);
    let rank = parts.next().map_or(Ok(0), str::parse).ok()?;
    Some(TaskId { job, attempt, rank })
}

/// Creates a folder that only its owner can access.
pub(crate) fn make_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(path)
}

/// Creates a file. Fails if it exists.
pub(crate) fn open_new(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .custom_flags(NO_FOLLOW)
        .open(path)
}

/// Creates the empty files that [`save`] and [`open_prepared`] use when a task starts. They do not
/// have their final names, because those tell the next daemon how far the start has come.
pub(crate) fn prepare_files(folder: &Path) -> io::Result<()> {
    open_new(&folder.join(ABOUT).with_extension("new"))?;
    let mut names = Output::ALL.map(Output::name).into_iter().chain([RESERVE]);
    names.try_for_each(|name| open_new(&folder.join(name).with_extension(UNUSED)).map(drop))
}

/// Creates a file at the start of a task, from a prepared one if that is there.
pub(crate) fn open_prepared(path: &Path) -> io::Result<File> {
    match fs::rename(path.with_extension(UNUSED), path) {
        Ok(()) => OpenOptions::new().read(true).write(true).custom_flags(NO_FOLLOW).open(path),
        Err(_) => open_new(path),
    }
}

/// Opens a file to add something to it, or creates it.
pub(crate) fn open_append(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).custom_flags(NO_FOLLOW).open(path)
}

pub(crate) fn open_read(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(NO_FOLLOW).open(path)
}

/// Decodes a file of any size. `None` if it does not exist.
pub(super) fn load_if_there<V: DeserializeOwned>(path: &Path) -> io::Result<Option<V>> {
    let mut bytes = Vec::new();
    match open_read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => _ = file?.read_to_end(&mut bytes)?,
    }
    cbor::decode(&bytes).map(Some).map_err(io::Error::other)
}

/// Refuses symbolic links, and does not block if a pipe has replaced the file.
const NO_FOLLOW: i32 =
    rustix::fs::OFlags::NOFOLLOW.union(rustix::fs::OFlags::NONBLOCK).bits() as i32;

/// Writes a small file atomically. Not flushed: it matters only while the machine runs.
pub(crate) fn save(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let new = path.with_extension("new");
    let bytes = cbor::encode(value);
    let reserved = OpenOptions::new().write(true).custom_flags(NO_FOLLOW).open(&new);
    let mut file = match reserved.and_then(|file| Ok((file.metadata()?.is_file(), file))) {
        Ok((true, file)) => file,
        _ => {
            // A task may have put something else there.
            best_effort::remove_file(&new);
            open_new(&new)?
        }
    };
    file.write_all(&bytes)?;
    file.set_len(bytes.len() as u64)?;
    fs::rename(&new, path)
}

/// Takes disk space in a task's folder, so that its outcome can be saved on a full disk. `elements`
/// is the size of its batch.
pub(crate) fn reserve(folder: &Path, elements: u32) -> io::Result<()> {
    let bytes = RESERVED + elements as usize * RESERVED_EACH;
    open_prepared(&folder.join(RESERVE))?.write_all(&vec![0; bytes])
}

pub(crate) fn load<V: DeserializeOwned>(path: &Path) -> io::Result<V> {
    cbor::decode(&read(path)?).map_err(io::Error::other)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open_read(path)?.take(SMALL_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Loads the data about a task, whether it has begun or not.
pub(crate) fn load_about(folder: &Path) -> io::Result<About> {
    load(&folder.join(BEGUN))
        .or_else(|_| load(&folder.join(ABOUT)))
        // A supervisor may have renamed the file in between.
        .or_else(|_| load(&folder.join(BEGUN)))
}

/// Takes a task for its supervisor, which must keep the returned file open: the lock on it shows
/// that the supervisor is running. Fails if another process was faster.
pub(crate) fn take_task(folder: &Path) -> io::Result<File> {
    // Opened for writing too, because NFS grants exclusive locks only then.
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).custom_flags(NO_FOLLOW);
    let about = options.open(folder.join(ABOUT))?;
    about.try_lock()?;
    fs::rename(folder.join(ABOUT), folder.join(BEGUN))?;
    Ok(about)
}

/// Appends the supervisor's trail to the record that it has taken.
pub(crate) fn append_trail(mut begun: &File, trail: &Trail) -> io::Result<()> {
    begun.seek(io::SeekFrom::End(0))?;
    begun.write_all(&cbor::encode(trail))
}

/// The trail of the supervisor that took the task.
pub(crate) fn trail(folder: &Path) -> Option<Trail> {
    let bytes = read(&folder.join(BEGUN)).ok()?;
    let mut rest = bytes.as_slice();
    cbor::next::<About>(&mut rest).ok()?;
    cbor::next(&mut rest).ok()
}

/// Prevents a task from ever being started. Returns false if a supervisor has taken it.
pub(crate) fn cancel_start(folder: &Path) -> bool {
    fs::remove_file(folder.join(ABOUT)).is_ok()
}

/// Whether the supervisor that took the task is still running.
pub(crate) fn is_supervised(folder: &Path) -> bool {
    open_read(&folder.join(BEGUN)).is_ok_and(|begun| begun.try_lock_shared().is_err())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::array::{BATCH_MAX, ElementEnd};
    use crate::model::exit_status::ExitStatus;

    #[test]
    fn the_outcome_of_the_largest_batch_fits_into_the_space_for_it() {
        let status = ExitStatus::Code(i32::MIN);
        let element = ElementEnd { status, stdout: u64::MAX, stderr: u64::MAX };
        let outcome = Outcome::Batch { ended: vec![element; BATCH_MAX as usize] };
        let totals = Offsets { stdout: u64::MAX, stderr: u64::MAX };
        let root = tempfile::tempdir().unwrap();
        reserve(root.path(), BATCH_MAX).unwrap();
        let reserved = fs::metadata(root.path().join(RESERVE)).unwrap().len();
        save(&root.path().join(OUTCOME), &Ending { outcome: outcome.clone(), totals, at: None })
            .unwrap();
        assert!(fs::metadata(root.path().join(OUTCOME)).unwrap().len() <= reserved);
        assert_eq!(load::<Ending>(&root.path().join(OUTCOME)).unwrap().outcome, outcome);
    }

    #[test]
    fn a_record_that_a_supervisor_has_signed_is_read_as_before_and_leads_to_the_supervisor() {
        let root = tempfile::tempdir().unwrap();
        let about = About { about: b"x".to_vec().into(), boot: "b".into() };
        save(&root.path().join(ABOUT), &about).unwrap();
        let begun = take_task(root.path()).unwrap();
        assert!(trail(root.path()).is_none());
        let own = Trail::own(true).unwrap();
        append_trail(&begun, &own).unwrap();
        assert_eq!(load_about(root.path()).unwrap().boot, "b");
        assert_eq!(trail(root.path()), Some(own));
        let left: Vec<_> = own.left().iter().map(|pid| pid.as_raw_nonzero().get()).collect();
        assert_eq!(left, [std::process::id().cast_signed()]);
    }
}
