//! Keeps the `PATH` of a task in its login shells, such as `bash -l` and a session of `ssh`.
//!
//! They read `/etc/profile`, which replaces `PATH` on Debian and other systems. So the task gets a
//! copy of that file which first saves the variable, and restores it at the end.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, Mode, OFlags, openat, unlinkat};

use super::{mounts, with_umask};

const PROFILE: &str = "/etc/profile";

/// The name of the copy until it is mounted.
const COPY: &str = "profile";

/// It has no line end, so that the lines of the node's file keep their numbers in messages.
const SAVE: &str =
    "_gpuvine_job_path=${PATH-} _gpuvine_environment=${VIRTUAL_ENV-}${CONDA_PREFIX-}; ";

const RESTORE: &str = concat!("\n", include_str!("profile.sh"));

/// Covers the file. `shown` is a folder in memory, which is read-only at `path`.
pub(super) fn show(shown: &OwnedFd, path: &Path) -> io::Result<()> {
    let contents = [SAVE.as_bytes(), &fs::read(PROFILE)?, RESTORE.as_bytes()].concat();
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let copy = with_umask(|| Ok(openat(shown, COPY, flags, Mode::from_raw_mode(0o644))?))?;
    let written = File::from(copy).write_all(&contents);
    let covered = written.and_then(|()| mounts::bind(&path.join(COPY), PROFILE.as_ref()));
    // The mount keeps the file.
    unlinkat(shown, COPY, AtFlags::empty())?;
    covered
}
