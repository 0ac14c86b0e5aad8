//! Finds the files that running tasks have written. All functions block.

use std::collections::{BinaryHeap, HashSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, unlinkat};
use rustix::process::Pid;

use super::caches::{LIVE, UNFINISHED, UserFolder};
use super::removal::{Cause, Permit, StoredKind};
use super::shared_paths::SHARED;
use super::task_files::TaskFiles;
use super::task_folders::walk;
use super::task_state::{BEGUN, trail};
use crate::fs::below::open_below;
use crate::fs::space::Space;
use crate::model::files::split;
use crate::model::task::TaskId;
use crate::runtime::os::processes::descendants;

/// The time of a file's last change in seconds and nanoseconds. Programs cannot set it.
type Changed = (i64, i64);

fn changed(file: &Metadata) -> Changed {
    (file.ctime(), file.ctime_nsec())
}

impl TaskFiles {
    /// When a running task has begun.
    pub(crate) fn begun(&self, task: TaskId) -> Option<Changed> {
        self.folder(task).join(BEGUN).metadata().ok().as_ref().map(changed)
    }

    /// Shows the files in a folder that were changed since a time, each once.
    pub(crate) fn changed_in(folder: &Path, since: Changed, mut each: impl FnMut(&Metadata)) {
        let mut linked = HashSet::new();
        walk(folder, |file| {
            if changed(file) >= since && (file.nlink() == 1 || linked.insert(file.ino())) {
                each(file);
            }
        });
    }

    /// Shows what a task has written into its folder, and the files on that disk that it has
    /// deleted and keeps open, as Python's `TemporaryFile` does.
    pub(crate) fn written_by(&self, task: TaskId, mut each: impl FnMut(&Metadata)) {
        let (Some(since), Ok(root)) = (self.begun(task), self.root.metadata()) else { return };
        Self::changed_in(&self.folder(task), since, &mut each);
        let lists = self.processes(task).flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")));
        // Only those are looked at: others may be on a file server that does not answer.
        let is_deleted = |to: std::path::PathBuf| to.to_string_lossy().ends_with(" (deleted)");
        let links = lists.flatten().flatten().map(|entry| entry.path());
        let deleted = links.filter(|link| fs::read_link(link).is_ok_and(is_deleted));
        let mut seen = HashSet::new();
        for file in deleted.flat_map(fs::metadata) {
            if file.dev() == root.dev() && file.nlink() == 0 && seen.insert(file.ino()) {
                each(&file);
            }
        }
    }

    /// Bytes that the processes of a task have written anywhere.
    pub(crate) fn write_calls(&self, task: TaskId) -> u64 {
        let of = |pid| {
            let counts = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
            counts.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<u64>().ok())
        };
        self.processes(task).filter_map(of).sum()
    }

    /// Whether a task has begun, and has no process left.
    pub(crate) fn has_exited(&self, task: TaskId) -> bool {
        self.begun(task).is_some() && self.processes(task).next().is_none()
    }

    fn processes(&self, task: TaskId) -> impl Iterator<Item = Pid> {
        trail(&self.folder(task)).into_iter().flat_map(|it| descendants(it.supervisor()))
    }
}

impl UserFolder {
    /// For a shared path, the first time at which a task can have changed it. The node itself has
    /// written all older files.
    pub(crate) fn open_since(&self) -> Option<Changed> {
        // In a home or a cache, a task could create this file.
        let name = self.path.file_name()?.to_str()?;
        if !name.starts_with(LIVE) && !name.starts_with(UNFINISHED) {
            return None;
        }

        let (secs, nanos) = changed(&self.path.join(SHARED).metadata().ok()?);
        Some((secs, nanos + 1))
    }

    /// Removes what has filled the disk since a time, if that may go. Returns whether it did.
    pub(crate) fn remove_flood(&self, since: Changed) -> io::Result<bool> {
        if self.kind != StoredKind::Home {
            return Ok(Space::of(&self.path)?.is_short_of(0) && self.remove(Cause::Flood)?);
        }
        // Other tasks of its user may keep a home in use for weeks, so it loses single files.
        let Some(permit) = Permit::ask(&*self.path, self.stored_if_unused(), Cause::Flood) else {
            return Ok(false);
        };
        remove_largest(&permit, since).map(|()| true)
    }
}

/// Removes the files that were changed since a time, the largest first, until the disk has room.
fn remove_largest(permit: &Permit<&Path>, since: Changed) -> io::Result<()> {
    let folder = permit.folder();
    let (top, mut files) = (fs::File::open(folder)?.into(), BinaryHeap::new());
    named_changes(folder, since, |path, bytes| files.push((bytes, path.to_owned())));
    let mut last_bytes = 0;
    while let Some((bytes, path)) = files.pop() {
        let space = Space::of(folder)?;
        if space.free >= room_wanted(space.margin(), bytes, last_bytes) {
            break;
        }
        last_bytes = bytes;
        let (above, name) = split(path.as_os_str().as_encoded_bytes());
        // A task may have moved the file meanwhile.
        let _ = open_below(&top, above).map(|above| unlinkat(above, name, AtFlags::empty()));
    }
    Ok(())
}

/// The free bytes from which a file stays. With only the margin, the next small file would get
/// another job stopped, so the rest of the flood goes too. A much smaller file than the last one is
/// probably that of another job.
const fn room_wanted(margin: u64, bytes: u64, last_bytes: u64) -> u64 {
    if bytes >= last_bytes / 2 { 2 * margin } else { margin }
}

/// Shows the relative path and the size of each file in a folder that was changed since a time.
fn named_changes(folder: &Path, since: Changed, mut each: impl FnMut(&Path, u64)) {
    for entry in ignore::WalkBuilder::new(folder).standard_filters(false).build().flatten() {
        if let (Ok(path), Ok(file)) = (entry.path().strip_prefix(folder), entry.metadata())
            && file.is_file()
            && changed(&file) >= since
        {
            each(path, file.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn above_the_margin_only_the_rest_of_a_flood_goes() {
        let margin = 100;
        let free = 150;
        let goes = |bytes, last_bytes| free < room_wanted(margin, bytes, last_bytes);
        assert!(goes(40, 0) && goes(30, 40));
        assert!(!goes(1, 30));
    }
}
