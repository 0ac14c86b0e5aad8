//! Writes the results of an ended task to the disk, so that they survive a loss of power.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, fsync, openat, statat};

use crate::fs::below::open_below;
use crate::model::files::join;
use crate::runtime::environment::team::HOST_FILE;
use crate::runtime::storage::copies::{Copies, DEPTH_MAX, PROJECT};
use crate::runtime::storage::task_folders::WORK;
use crate::runtime::storage::task_state::{OUTCOME, open_read};

/// Most files and folders that are flushed one by one. For more, one flush of the whole file system
/// is faster, although it also waits for the files of other tasks.
const ONE_BY_ONE_MAX: usize = 64;

/// Python writes it in most jobs, and it is no result.
const BYTECODE: &CStr = c"__pycache__";

/// What a task has created or changed.
struct Written {
    /// The files that it was given.
    copies: Option<Copies>,
    /// The files and the folders above them.
    open: Vec<OwnedFd>,
}

/// Flushes what the task of this folder has written in its copy of the project, or else in
/// its private folder. Returns whether there was anything.
pub(super) fn results(folder: &Path) -> io::Result<bool> {
    let task: OwnedFd = File::open(folder)?.into();
    let mut written = Written { copies: None, open: Vec::new() };
    if written.find(folder, &task).is_err() {
        // Also if the task has closed a folder to its own user, or has moved its project.
        return file_system(&task).map(|()| true);
    }
    if written.open.is_empty() {
        return Ok(false);
    }
    written.open.iter().try_for_each(fsync)?;
    records(fs::read_dir(folder)?)?;
    fsync(task)?;
    File::open(folder.join(".."))?.sync_all().map(|()| true)
}

/// Flushes the record of a task and its output, which a daemon needs to hand the results out.
fn records(entries: impl IntoIterator<Item = io::Result<fs::DirEntry>>) -> io::Result<()> {
    let flush = |entry: fs::DirEntry| {
        let is_needed = entry.file_type()?.is_file() || entry.file_name() == WORK;
        if is_needed { open_read(&entry.path())?.sync_all() } else { Ok(()) }
    };
    entries.into_iter().try_for_each(|entry| match flush(entry?) {
        // The daemon renames a file here whenever the job gets another home.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        flushed => flushed,
    })
}

/// Flushes the ending that was just saved in the current folder.
pub(super) fn ending() -> io::Result<()> {
    open_read(Path::new(OUTCOME))?.sync_all()?;
    File::open(".")?.sync_all()
}

impl Written {
    fn find(&mut self, folder: &Path, task: &OwnedFd) -> io::Result<()> {
        self.copies = Copies::load(folder)?;
        let mut top = open_below(task, WORK.as_bytes())?;
        if self.copies.is_some() {
            top = open_below(&top, PROJECT.as_bytes())?;
        }
        self.find_in(top, b"", 0)
    }

    /// Adds what is new in a folder, and then the folder. Follows no link.
    fn find_in(&mut self, folder: OwnedFd, path: &[u8], depth: usize) -> io::Result<()> {
        let before = self.open.len();
        let mut has_new_name = false;
        for entry in Dir::read_from(&folder)? {
            let entry = entry?;
            let name = entry.file_name();
            if [c".", c"..", BYTECODE].contains(&name) {
                continue;
            }
            if self.open.len() > ONE_BY_ONE_MAX || depth > DEPTH_MAX {
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
            let path = join(path, name.to_bytes());
            if self.copies.is_none() && path == HOST_FILE.as_bytes() {
                continue;
            }
            let found = statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let open = || openat(&folder, name, flags, Mode::empty());
            match FileType::from_raw_mode(found.st_mode) {
                FileType::Directory => {
                    has_new_name |= self.copies.as_ref().is_some_and(|it| !it.has(&path));
                    self.find_in(open()?, &path, depth + 1)?;
                }
                _ if self.copies.as_ref().is_some_and(|it| it.has_unchanged(&path, &found)) => {}
                FileType::RegularFile => self.open.push(open()?),
                FileType::Symlink => has_new_name = true,
                _ => {}
            }
        }
        if has_new_name || self.open.len() > before {
            self.open.push(folder);
        }
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn file_system(folder: &OwnedFd) -> io::Result<()> {
    Ok(rustix::fs::syncfs(folder)?)
}

#[cfg(not(target_os = "linux"))]
fn file_system(_: &OwnedFd) -> io::Result<()> {
    rustix::fs::sync();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::storage::task_state::{HOME, save};

    #[test]
    fn a_new_home_during_the_flush_does_not_fail_the_task() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().join(HOME);
        fs::write(home.with_extension("new"), "").unwrap();
        let listed: Vec<_> = fs::read_dir(&folder).unwrap().collect();
        save(&home, &1).unwrap();
        assert!(!listed[0].as_ref().unwrap().path().exists());
        records(listed).unwrap();
    }
}
