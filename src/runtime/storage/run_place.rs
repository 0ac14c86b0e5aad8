//! Gives a run of a sweep its own results.
//!
//! The command writes where it always does. After its end, the files that it has written below its
//! directory move to its *place*, where downloads and later jobs find them. Before its start, the
//! files that an earlier run has left in that place move back.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;
use std::path::Path;

use rustix::fs::{
    AtFlags, FileType, Mode, chmodat, mkdirat, readlinkat, renameat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use super::task_state::{load_if_there, save};
use crate::fs::below::open_below;
use crate::fs::stamp::is_folder;
use crate::fs::walk::{Visited, Walk};
use crate::model::files::{is_in_or_at, join, split};
use crate::model::text::printable_bytes;
use crate::runtime::{Change, WorkFolder, modified};

/// The index and the place of a run, in its task's folder. A lost run keeps this file.
pub(super) const RECORD: &str = "place";

/// Moves the files of an earlier run out of its place. Returns what its user should know. Blocks.
pub(crate) fn spread(task: &Path, index: u32, place: &str) -> io::Result<Option<String>> {
    save(&task.join(RECORD), &(index, place))?;
    let Some((work, place)) = open(task)? else { return Ok(None) };

    let mut notice = None;
    let note_newer = |visited: &Visited, target: &[u8]| {
        let own = visited.stat()?;
        let newer = statat(&work.top.folder, target, AtFlags::SYMLINK_NOFOLLOW);
        if newer.is_ok_and(|newer| !is_folder(&newer) && modified(&newer) > modified(&own)) {
            notice = Some(format!(
                "this run continues with the {} that it has written, although the project has a \
                 newer one; to begin anew, rerun it with --fresh",
                printable_bytes(target)
            ));
        }
        Ok(true)
    };
    Ok(match move_files(&work, (&place, &work.start), note_newer) {
        Ok(()) => notice,
        Err(error) => Some(format!("this run starts without some of its earlier files: {error}")),
    })
}

/// Moves the results of a task to its place, if it is a run. It must have no processes. Blocks.
pub(crate) fn gather(task: &Path, is_lost: bool) -> io::Result<()> {
    let Some((work, place)) = open(task)? else { return Ok(()) };
    let is_result = |visited: &Visited, _: &[u8]| {
        let found = visited.stat()?;
        let is_apart = visited.path == split(&place).0 || work.changes.is_minor(&visited.path);
        Ok(match work.changes.of(&visited.path, &found) {
            Change::Written => !is_apart,
            Change::Unchanged => !is_apart && is_folder(&found),
            Change::Shared | Change::ByProduct => false,
        })
    };
    move_files(&work, (&work.start, &place), is_result)?;
    if is_lost { Ok(()) } else { std::fs::remove_file(task.join(RECORD)) }
}

/// The same for a task whose supervisor has not seen its end.
pub(crate) fn gather_after_loss(task: &Path) {
    if let Err(error) = gather(task, true) {
        tracing::warn!(task = %task.display(), %error, "cannot move the results of a lost run");
    }
}

/// The files of a run, and the path of its place among them.
fn open(task: &Path) -> io::Result<Option<(WorkFolder, Vec<u8>)>> {
    let Some((index, place)) = load_if_there::<(u32, String)>(&task.join(RECORD))? else {
        return Ok(None);
    };
    Ok(WorkFolder::open(task.into(), Some(index))?.map(|work| {
        let place = join(&work.start, place.as_bytes());
        (work, place)
    }))
}

/// Moves the files that are meant from one folder to the same paths in another. After a failure
/// the other files still move.
fn move_files(
    work: &WorkFolder,
    (from, to): (&[u8], &[u8]),
    mut is_meant: impl FnMut(&Visited, &[u8]) -> io::Result<bool>,
) -> io::Result<()> {
    let mut walk = match Walk::new(&work.top.folder, from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        walk => walk?,
    };
    let mut result = Ok(());
    let mut new_folders = Vec::new();
    while let Some(visited) = walk.next().transpose()? {
        let relative = &visited.path[from.len()..];
        let target = join(to, relative.strip_prefix(b"/").unwrap_or(relative));
        let moved = is_meant(&visited, &target).and_then(|is_meant| match is_meant {
            true => move_one(work, &mut walk, &visited, &target, &mut new_folders),
            false => Ok(()),
        });
        if let (Ok(()), Err(error)) = (&result, moved) {
            result = Err(io::Error::other(format!("{}: {error}", printable_bytes(relative))));
        }
    }

    for folder in new_folders.iter().rev() {
        let (above, name) = split(folder);
        // A folder stays if it still has something.
        let _ =
            open_below(&work.top.folder, above).map(|it| unlinkat(it, name, AtFlags::REMOVEDIR));
    }
    result
}

fn move_one(
    work: &WorkFolder,
    walk: &mut Walk,
    visited: &Visited,
    to: &[u8],
    new_folders: &mut Vec<Vec<u8>>,
) -> io::Result<()> {
    let found = visited.stat()?;
    if is_folder(&found) {
        let mode = Mode::from_raw_mode(found.st_mode);
        // Only root can take files out of a read-only folder.
        if work.owner.is_none() && !mode.contains(Mode::RWXU) {
            chmodat(&*visited.parent, visited.name(), mode | Mode::RWXU, AtFlags::empty())?;
        }
        let is_new = work.changes.of(&visited.path, &found) == Change::Written;
        // The folder above all places is no result.
        if is_new && !is_in_or_at(to, &visited.path) {
            make_folders(work, to)?;
            new_folders.push(visited.path.clone());
        }
        return walk.enter(visited).map(drop);
    }
    let (folder, name) = (make_folders(work, split(to).0)?, visited.name());
    renameat(&*visited.parent, name, &folder, name)?;
    if FileType::from_raw_mode(found.st_mode) == FileType::Symlink {
        // An absolute link to another result would lead to where that was.
        let target = readlinkat(&folder, name, Vec::new())?;
        if let Some(relative) = work.top.portable_link(&visited.path, target.as_bytes()) {
            unlinkat(&folder, name, AtFlags::empty())?;
            symlinkat(relative, &folder, name)?;
        }
    }
    Ok(())
}

/// Opens a folder of the task, and creates what is missing of its path. Follows no link.
fn make_folders(work: &WorkFolder, path: &[u8]) -> io::Result<OwnedFd> {
    match open_below(&work.top.folder, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_empty() => {}
        opened => return opened,
    }
    let (above, name) = split(path);
    let above = make_folders(work, above)?;
    match mkdirat(&above, name, Mode::from_raw_mode(0o755)) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let folder = open_below(&above, name)?;
    if let Some((user, group)) = work.owner {
        fchown(&folder, Some(user), Some(group))?;
    }
    Ok(folder)
}
