//! Copies SQLite databases that programs have open (<https://www.sqlite.org/fileformat2.html>).
//!
//! SQLite itself cannot do this here. It opens files by their paths, in which a task may put links,
//! and its locks would make the writes of a job fail. Only a backup takes a lock, and only after
//! copying without one has failed.

mod logs;

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use rustix::fs::{
    AtFlags, FlockOperation, Mode, OFlags, fcntl_lock, fstat, fsync, openat, unlinkat,
};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::hash_file;
use crate::clock;
use crate::fs::below::open_file_below;
use crate::fs::space::Space;
use crate::fs::stamp::unnamed_file;
use crate::model::files::{FileHash, SIDE_FILES, side_file};
use crate::model::time::Duration;

const HEADER: &[u8; 16] = b"SQLite format 3\0";
const JOURNAL: &[u8] = side_file::JOURNAL.as_bytes();
const WAL: &[u8] = side_file::WAL.as_bytes();
const WAL_INDEX: &[u8] = side_file::WAL_INDEX.as_bytes();

/// SQLite locks bytes from this offset on, and stores nothing in their page.
const LOCK_PAGE: u64 = 1 << 30;

/// Readers lock this byte of a database, and a writer without a write-ahead log waits for them.
const SHARED_LOCK: u64 = LOCK_PAGE + 2;

/// A lock on this byte of the index delays checkpoints, but no transaction. SQLite calls it
/// `WAL_READ_LOCK(0)`.
const WAL_READ_LOCK: u64 = 123;

/// Writers would wait too long for the copy of a database with more bytes than this.
const LOCKED_MAX: u64 = 256 * 1024 * 1024;

/// The two places of the counter by which an open connection notices a change.
const COUNTERS: [u64; 2] = [24, 92];

/// The same for a change of its tables.
const SCHEMA_COUNTER: u64 = 40;

/// How long to wait for a moment between two transactions.
const PATIENCE: Duration = Duration::from_secs(2);

pub(crate) fn is_database(file: &File) -> bool {
    let mut start = [0; HEADER.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == *HEADER
}

/// A database below a folder. All methods block.
pub(crate) struct Database<'a> {
    top: &'a OwnedFd,
    path: &'a [u8],
    owner: Option<u32>,
    file: File,
}

impl<'a> Database<'a> {
    /// `None` if the file is something else. See [`open_file_below`] for `owner`.
    pub(crate) fn open(top: &'a OwnedFd, path: &'a [u8], owner: Option<u32>) -> Option<Self> {
        let (file, _) = open_file_below(top, path, owner).ok()?;
        is_database(&file).then_some(Self { top, path, owner, file })
    }

    fn log(&self, ending: &[u8]) -> io::Result<Option<File>> {
        match open_file_below(self.top, &[self.path, ending].concat(), self.owner) {
            Ok((file, about)) => Ok((about.st_size > 0).then_some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether the file alone may lack transactions, or have half of one.
    pub(super) fn has_log(&self) -> bool {
        [JOURNAL, WAL].iter().any(|ending| !matches!(self.log(ending), Ok(None)))
    }

    /// Brings a copy to the last commit. Returns false if a log was begun again meanwhile.
    fn apply_logs(&self, copy: &File) -> io::Result<bool> {
        match (self.log(JOURNAL)?, self.log(WAL)?) {
            (_, Some(wal)) => logs::replay(&wal, copy),
            (Some(journal), _) => logs::roll_back(&journal, copy),
            // With `journal_mode = MEMORY`, only the writer's lock shows half a transaction.
            (None, None) => {
                let read = Flock { start: SHARED_LOCK, length: 1, ..FlockType::ReadLock.into() };
                Ok(!matches!(fcntl_getlk(&self.file, &read), Ok(Some(_))))
            }
        }
    }

    /// One file with all committed transactions. `None` if the database changes all the time.
    ///
    /// It takes no lock: a file that is the same before and after its log was read is, together
    /// with that log, what a crash at that moment would have left.
    pub(super) fn snapshot(&self) -> io::Result<Option<File>> {
        let memory = self.memory_for_copy();
        let folder = memory.as_ref().unwrap_or(self.top);
        let mut copy = unnamed_file(folder)?;
        let is_whole = repeat(|| {
            let size = self.file.metadata()?.len();
            Space::of_open(folder)?.check_room(size)?;
            copy.set_len(0)?;
            io::copy(&mut from_start(&self.file)?.take(size), &mut from_start(&copy)?)?;
            let before = hash_file(from_start(&copy)?)?;
            Ok(self.apply_logs(&copy)?
                && hash_file(from_start(&self.file)?.take(size + 1))? == before)
        })?;
        copy.rewind()?;
        Ok(is_whole.then_some(copy))
    }

    /// Works like [`Self::snapshot`], but holds the locks of a reader, so that the file does not
    /// change. The locks end when this method closes the files.
    pub(super) fn locked_snapshot(self) -> io::Result<Option<File>> {
        let is_too_large = self.file.metadata()?.len() > LOCKED_MAX && !is_in_wal_mode(&self.file)?;
        if is_too_large || !lock_for_reading(&self.file, SHARED_LOCK)? {
            return Ok(None);
        }
        let index = self.log(WAL_INDEX)?;
        if let Some(index) = &index
            && !lock_for_reading(index, WAL_READ_LOCK)?
        {
            return Ok(None);
        }
        self.snapshot()
    }

    /// A folder in memory, if the disk has no room for a copy. Otherwise a full disk could not
    /// deliver the database, and so could never remove it. Half of that folder's space stays free.
    fn memory_for_copy(&self) -> Option<OwnedFd> {
        let size = |file: &File| file.metadata().map_or(0, |about| about.len());
        let size = size(&self.file).saturating_add(self.log(WAL).ok()?.as_ref().map_or(0, size));
        if Space::of_open(self.top).ok()?.has_room_for(size) {
            return None;
        }
        let memory = File::open("/dev/shm").ok()?.into();
        let space = Space::of_open(&memory).ok()?;
        (space.free.saturating_sub(size) >= space.size / 2).then_some(memory)
    }

    /// The hash that the file has after a checkpoint, if it has a log.
    pub(crate) fn hash_with_log(&self) -> Option<FileHash> {
        let copy = self.has_log().then(|| self.snapshot())?.ok()??;
        Some(hash_file(copy).ok()?.0)
    }

    /// Takes the exclusive lock of a database that is directly in its folder, and leaves it without
    /// logs. `None` if a program is in a transaction, or has it open in WAL mode. The lock ends
    /// when this process closes any descriptor of the file.
    pub(super) fn lock(mut self) -> io::Result<Option<Self>> {
        let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        self.file = openat(self.top, self.path, flags, Mode::empty())?.into();
        let take = || match fcntl_lock(&self.file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::AGAIN | Errno::ACCESS) => Ok(false),
            // SQLite does not work on a file system without locks, so nothing has it open.
            _ => Ok(true),
        };
        if !repeat(take)? {
            return Ok(None);
        }
        if self.has_log() {
            self.apply_logs(&self.file)?;
            self.file.sync_all()?;
        }
        self.remove_logs().map(|()| Some(self))
    }

    fn remove_logs(&self) -> io::Result<()> {
        for ending in SIDE_FILES {
            match unlinkat(self.top, [self.path, ending.as_bytes()].concat(), AtFlags::empty()) {
                Ok(()) => fsync(self.top)?,
                Err(Errno::NOENT) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Gives a locked database the content of another one, as one transaction. Programs that have
    /// it open see the change, and after a crash SQLite finds a journal with the old content.
    pub(super) fn overwrite(&self, new: &File) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(fstat(&self.file)?.st_mode & 0o666);
        let journal = File::from(openat(self.top, [self.path, JOURNAL].concat(), flags, mode)?);
        logs::write_journal(&self.file, new, &journal)?;
        journal.sync_all()?;
        fsync(self.top)?;
        let before = counter(&self.file)?;
        let (schema, new_schema) = (schema(&self.file)?, schema(new)?);
        let size = io::copy(&mut from_start(new)?, &mut from_start(&self.file)?)?;
        self.file.set_len(size)?;
        // A job may have created the database anew, with as many tables or transactions.
        if schema.0 == new_schema.0 && schema.1 != new_schema.1 {
            self.file.write_all_at(&schema.0.wrapping_add(1).to_be_bytes(), SCHEMA_COUNTER)?;
        }
        if counter(new)? == before && !is_in_wal_mode(new)? {
            for at in COUNTERS {
                self.file.write_all_at(&before.wrapping_add(1).to_be_bytes(), at)?;
            }
        }
        self.file.sync_all()?;
        self.remove_logs()
    }
}

/// Takes a shared lock on one byte. Returns false if that fails for all of [`PATIENCE`].
fn lock_for_reading(file: &File, byte: u64) -> io::Result<bool> {
    let lock = libc::flock {
        l_type: libc::F_RDLCK as _,
        l_whence: libc::SEEK_SET as _,
        l_start: byte as _,
        l_len: 1,
        l_pid: 0,
    };
    repeat(|| Ok(fcntl(file, FcntlArg::F_SETLK(&lock)).is_ok()))
}

fn counter(database: &File) -> io::Result<u32> {
    let mut bytes = [0; 4];
    database.read_exact_at(&mut bytes, COUNTERS[0]).map(|()| u32::from_be_bytes(bytes))
}

/// The counter of the tables, and their definitions as far as the first page has them.
fn schema(database: &File) -> io::Result<(u32, Vec<u8>)> {
    let (mut counter, mut size) = ([0; 4], [0; 2]);
    database.read_exact_at(&mut counter, SCHEMA_COUNTER)?;
    database.read_exact_at(&mut size, 16)?;
    // A page size of 1 means 65,536, and the header takes the first 100 bytes.
    let mut page = vec![0; u16::from_be_bytes(size).checked_sub(100).unwrap_or(65_436).into()];
    database.read_at(&mut page, 100).map(|_| (u32::from_be_bytes(counter), page))
}

fn is_in_wal_mode(database: &File) -> io::Result<bool> {
    let mut version = [0];
    database.read_exact_at(&mut version, 19).map(|()| version == [2])
}

fn from_start(mut file: &File) -> io::Result<&File> {
    file.rewind().map(|()| file)
}

/// Whether something succeeds within [`PATIENCE`].
fn repeat(mut work: impl FnMut() -> io::Result<bool>) -> io::Result<bool> {
    let until = clock::now() + PATIENCE;
    while !work()? {
        if clock::now() >= until {
            return Ok(false);
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "no event says that a transaction has ended"
        )]
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(true)
}
