//! Gives a run of a sweep its values and its own results.
//!
//! The command writes where it always does. After its end, the files that it has written below its
//! directory move to its place, where downloads and later jobs find them. Before its start, the
//! files that an earlier run has left in that place move back.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;

use rustix::fs::{AtFlags, FileType, Mode, mkdirat, readlinkat, renameat, symlinkat, unlinkat};
use rustix::io::Errno;

use crate::fs::below::open_below;
use crate::fs::stamp::is_folder;
use crate::fs::walk::{Visited, Walk};
use crate::model::compat::variables::is_for_node;
use crate::model::files::{is_path, join, split};
use crate::model::sweep::{Sweep, replace_names};
use crate::model::text::printable_bytes;
use crate::runtime::protocol::Start;
use crate::runtime::{Change, WorkFolder};

/// The sweep of a task, and the index of its run.
fn run_of(start: &Start) -> Option<(Sweep, u32)> {
    let index = start.batch.as_ref()?.iter().next()?;
    Some((start.command.options().sweep?, index))
}

/// Prepares a task if it is a run. The task's folder must be the current one.
pub(super) fn begin(start: &mut Start) -> io::Result<()> {
    let Some((sweep, index)) = run_of(start) else { return Ok(()) };
    let values = sweep.values(index);
    let variables = start.env.iter_mut().filter(|(name, _)| !is_for_node(name));
    for word in start.command.args.iter_mut().chain(variables.map(|(_, value)| value)) {
        *word = replace_names(word, &values).into();
    }
    // The home gives the other elements to other tasks.
    start.batch.iter_mut().for_each(|batch| batch.count = 1);

    let Some((work, place)) = folders(&sweep, index)? else { return Ok(()) };
    let moved = match Walk::new(&work.top.folder, &place) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        walk => move_files(&work, walk?, (&place, &work.start), |_| Ok(true)),
    };
    if let Err(error) = moved {
        start.notices.push(format!("this run starts without some of its earlier files: {error}"));
    }
    Ok(())
}

/// Moves the results of a run to its place. The task's folder must be the current one.
pub(super) fn end(start: &Start) -> io::Result<()> {
    let Some((sweep, index)) = run_of(start) else { return Ok(()) };
    let Some((work, place)) = folders(&sweep, index)? else { return Ok(()) };
    let is_result = |visited: &Visited| {
        let found = visited.stat()?;
        let is_apart = visited.path == split(&place).0 || work.changes.is_minor(&visited.path);
        Ok(match work.changes.of(&visited.path, &found) {
            Change::Written => !is_apart,
            Change::Unchanged => !is_apart && is_folder(&found),
            Change::Shared | Change::ByProduct => false,
        })
    };
    match Walk::new(&work.top.folder, &work.start) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        walk => move_files(&work, walk?, (&work.start, &place), is_result),
    }
}

/// The files of a run, and the path of its place among them.
fn folders(sweep: &Sweep, index: u32) -> io::Result<Option<(WorkFolder, Vec<u8>)>> {
    let place = sweep.place(index).filter(|place| is_path(place.as_bytes()));
    let both = WorkFolder::open(".".into(), Some(index))?.zip(place);
    Ok(both.map(|(work, place)| {
        let place = join(&work.start, place.as_bytes());
        (work, place)
    }))
}

/// Moves the files that are meant from one folder to the same paths in another. After a failure
/// the other files still move.
fn move_files(
    work: &WorkFolder,
    mut walk: Walk,
    (from, to): (&[u8], &[u8]),
    is_meant: impl Fn(&Visited) -> io::Result<bool>,
) -> io::Result<()> {
    let mut result = Ok(());
    while let Some(visited) = walk.next().transpose()? {
        let relative = &visited.path[from.len()..];
        let target = join(to, relative.strip_prefix(b"/").unwrap_or(relative));
        let moved = is_meant(&visited).and_then(|is_meant| match is_meant {
            true => move_one(work, &mut walk, &visited, &target),
            false => Ok(()),
        });
        let path = printable_bytes(relative);
        result = result.and(moved.map_err(|error| io::Error::other(format!("{path}: {error}"))));
    }
    result
}

fn move_one(work: &WorkFolder, walk: &mut Walk, visited: &Visited, to: &[u8]) -> io::Result<()> {
    let found = visited.stat()?;
    if is_folder(&found) {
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
