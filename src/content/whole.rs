//! Decides whether a file of a task is whole, so that half a checkpoint never replaces a good one.
//!
//! A file is whole if no process has it open for writing and it does not change while it is read.
//! Logs are the exception: they are open for as long as their job runs, and users want to follow
//! them.

mod lease;

use std::cell::OnceCell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{OFlags, Stat, fstat};

use self::lease::Lease;
use crate::clock;
use crate::fs::logs::{is_log, is_record};
use crate::fs::stamp::{SECOND, unnamed_file};
use crate::model::files::{Entry, Manifest};
use crate::model::time::Duration;

/// A file that was changed within so many seconds may be replaced before it is sent.
const ACTIVE_SECS: i64 = 10;

/// How long one search waits, in all, for moments at which active files are closed.
const PATIENCE: Duration = Duration::from_millis(100);
const LOOK_AGAIN: Duration = Duration::from_micros(200);

/// Most active files that one search keeps open, and most bytes that it copies of them. The task
/// waits while a file is copied.
const KEPT_MAX: usize = 64;
const COPIED_MAX: u64 = 128 * 1024 * 1024;

/// Linux writes data to the disk within 35 s, unless the disk is busy.
pub(super) const UNFLUSHED_SECS: i64 = 120;

/// A file that has lost more bytes than this is cut. Checkpoints of one model differ by less.
const SHRINKS_BY_MAX: u64 = 1024;

/// Several processes may have been saving when a task ended.
const LAST_WITHIN: i64 = 5 * SECOND;

/// Who may have left a file incomplete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Writers {
    /// Nobody: the task has ended, or the files are not those of a task.
    #[default]
    None,
    /// The task is running.
    Running {
        /// Whether an open file counts as whole once it is not active.
        takes_idle: bool,
    },
    /// The task was lost with its supervisor or its machine.
    Lost {
        /// When it last printed something, in seconds since 1970.
        last_output: i64,
        /// Whether the files were copied since, so that only their modification times are old.
        are_copies: bool,
    },
}

impl Writers {
    /// When a file was last changed by its task, in seconds since 1970.
    pub(super) const fn changed_at(self, about: &Stat) -> i64 {
        match self {
            Self::Lost { are_copies: true, .. } => about.st_mtime,
            _ => about.st_ctime,
        }
    }
}

/// What can be sent of a file.
pub(super) enum Version {
    /// All of it, unless it changes while it is read.
    Closed,
    /// All of it, from this copy.
    Copied(File),
    /// What it has at this moment.
    AsItIs,
    /// What it has so far, but only to extend an earlier version.
    Growing,
    /// Nothing.
    Open,
}

/// One search through the files of a running task. All methods block.
pub(super) struct Watch {
    takes_idle: bool,
    patience: Duration,
    kept: usize,
    copied: u64,
    /// The files that are open for writing, by device and inode, and whether only to append.
    open: OnceCell<HashMap<(u64, u64), bool>>,
}

impl Watch {
    pub(super) const fn new(takes_idle: bool) -> Self {
        Self { takes_idle, patience: PATIENCE, kept: 0, copied: 0, open: OnceCell::new() }
    }

    /// What can be sent of an open file in the folder `top`, and how it was at that moment.
    pub(super) fn look(
        &mut self,
        top: &OwnedFd,
        path: &[u8],
        file: &File,
    ) -> io::Result<(Version, Stat)> {
        loop {
            let lease = Lease::take(file);
            let about = fstat(file)?;
            let version = match lease {
                _ if is_log(path) => Version::AsItIs,
                Ok(Some(_lease)) => self.copy(top, file, &about),
                Err(_) if self.is_appended(&about).is_none() => Version::Closed,
                _ if is_record(path) || self.is_appended(&about) == Some(true) => Version::Growing,
                _ if self.takes_idle && !is_active(&about) => Version::Closed,
                Ok(None) if is_active(&about) && !self.patience.is_zero() => {
                    self.wait();
                    continue;
                }
                _ => Version::Open,
            };
            return Ok((version, about));
        }
    }

    /// Whether to keep a file open until it is sent. Then the task may replace or delete it.
    pub(super) fn keeps(&mut self, about: &Stat) -> bool {
        let keeps = self.kept < KEPT_MAX && is_active(about);
        self.kept += usize::from(keeps);
        keeps
    }

    fn wait(&mut self) {
        let before = clock::now();
        #[expect(clippy::disallowed_methods, reason = "no event says that a lease can be taken")]
        std::thread::sleep(LOOK_AGAIN);
        self.patience = self.patience.saturating_sub(clock::now().since(before));
    }

    /// Copies an active file, which the task may write again at any moment.
    fn copy(&mut self, top: &OwnedFd, file: &File, about: &Stat) -> Version {
        let size = about.st_size.cast_unsigned();
        if size > COPIED_MAX - self.copied || self.kept >= KEPT_MAX || !is_active(about) {
            return Version::Closed;
        }
        self.copied += size;
        let copy = || -> io::Result<File> {
            let mut copy = unnamed_file(top)?;
            io::copy(&mut file.take(size), &mut copy)?;
            copy.rewind()?;
            Ok(copy)
        };
        // The disk may be full.
        copy().map_or(Version::Closed, Version::Copied)
    }

    /// Whether a file is open only to append. `None` if it is not open for writing.
    pub(super) fn is_appended(&self, about: &Stat) -> Option<bool> {
        let open = self.open.get_or_init(|| open_for_writing(about.st_uid));
        #[allow(clippy::unnecessary_cast, reason = "the number of a device is signed on macOS")]
        open.get(&(about.st_dev as u64, about.st_ino)).copied()
    }
}

pub(super) fn is_active(about: &Stat) -> bool {
    clock::wall().secs().cast_signed() - about.st_ctime < ACTIVE_SECS
}

/// The files that processes of a user have open for writing, and whether all of them only append.
fn open_for_writing(user: u32) -> HashMap<(u64, u64), bool> {
    let mut open = HashMap::new();
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    for process in entries(Path::new("/proc")) {
        if !process.metadata().is_ok_and(|about| about.uid() == user) {
            continue;
        }
        for descriptor in entries(&process.path().join("fdinfo")) {
            let info = fs::read_to_string(descriptor.path()).unwrap_or_default();
            let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
            let flags = flags.and_then(|flags| u32::from_str_radix(flags.trim(), 8).ok());
            let flags = OFlags::from_bits_retain(flags.unwrap_or(0));
            if !flags.intersects(OFlags::WRONLY | OFlags::RDWR) {
                continue;
            }
            if let Ok(file) = fs::metadata(process.path().join("fd").join(descriptor.file_name())) {
                let is_appended = open.entry((file.dev(), file.ino())).or_insert(true);
                *is_appended &= flags.contains(OFlags::APPEND);
            }
        }
    }
    open
}

/// Whether a folder may be one checkpoint of several files that is still being filled: it is new,
/// and numbered like `checkpoint-500`.
#[cfg(target_os = "linux")]
pub(super) fn is_new_checkpoint(path: &[u8], folder: &OwnedFd) -> bool {
    use rustix::fs::{AtFlags, StatxFlags, statx};

    use crate::model::files::split;

    let created = statx(folder, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME);
    let now = clock::wall().secs().cast_signed();
    split(path).1.iter().any(u8::is_ascii_digit)
        && created
            .is_ok_and(|about| now - about.stx_btime.tv_sec < super::checkpoint::FILLED_WITHIN_SECS)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn is_new_checkpoint(_: &[u8], _: &OwnedFd) -> bool {
    false
}

/// The results of a task that has not succeeded, or not yet. A process of it may have died while it
/// was saving a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interrupted {
    /// The modification time of the last result that is no log.
    last: Option<i64>,
}

impl Interrupted {
    pub(super) fn new(results: &Manifest) -> Self {
        let is_saved = |entry: &&Entry| {
            entry.kind.content().is_some() && !is_log(&entry.path) && !is_record(&entry.path)
        };
        Self { last: results.entries.iter().filter(is_saved).filter_map(|it| it.modified).max() }
    }

    /// Whether a file was written last, and looks like the beginning of one that had so many bytes.
    pub(super) fn has_cut(self, entry: &Entry, before: u64) -> bool {
        let Some((_, size)) = entry.kind.content() else { return false };
        let is_last = entry.modified >= self.last.map(|last| last.saturating_sub(LAST_WITHIN));
        is_last && is_cut(size, before) && !is_log(&entry.path)
    }
}

/// Whether a file looks like the beginning of one that had `before` bytes.
pub(super) const fn is_cut(size: u64, before: u64) -> bool {
    size < before && (size == 0 || before - size > SHRINKS_BY_MAX)
}

/// Whether a process is known to have a file open or mapped for writing. A write to a mapping may
/// not change the times of the file.
pub(crate) fn has_writer(file: &File) -> bool {
    matches!(Lease::take(file), Ok(None))
}
