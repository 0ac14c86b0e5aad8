//! Gives a run of a sweep its own results.
//!
//! The command writes where it always does. After its end, the files that it has written move to
//! its *place*, where downloads and later jobs find them. Before its start, the files that an
//! earlier run has left in that place move back.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;
use std::path::Path;

use rustix::fs::{
    AtFlags, FileType, Mode, Stat, chmodat, mkdirat, readlinkat, renameat, statat, symlinkat,
    unlinkat,
};
use rustix::io::Errno;

use super::task_state::{load_if_there, save};
use crate::fs::below::open_below;
use crate::fs::stamp::is_folder;
use crate::fs::walk::{Visited, Walk};
use crate::model::files::{is_in_or_at, join, split};
use crate::model::folder::resolve;
use crate::model::text::printable_bytes;
use crate::runtime::{Change, WorkFolder, modified};

/// The index and the place of a run, in its task's folder. A lost run keeps this file.
pub(super) const RECORD: &str = "place";

/// The folder in a place with the files that its run has written outside of its directory.
const ELSEWHERE: &[u8] = b"@project";

/// Moves the files of an earlier run out of its place. Returns what its user should know. Blocks.
pub(crate) fn spread(task: &Path, index: u32, place: &str) -> io::Result<Option<String>> {
    save(&task.join(RECORD), &(index, place))?;
    let Some((work, place)) = open(task)? else { return Ok(None) };
    let routes = vec![(join(&place, ELSEWHERE), Vec::new()), (place.clone(), work.start.clone())];
    let mut notice = None;
    let moved = Move::new(&work, routes).move_files(&place, |visited, target| {
        let own = modified(&visited.stat()?);
        if stat(&work, target).is_some_and(|other| !is_folder(&other) && modified(&other) > own) {
            notice = Some(format!(
                "this run continues with the {} that it has written, although the project has a \
                 newer one; to begin anew, rerun it with --fresh",
                printable_bytes(target)
            ));
        }
        Ok(true)
    });
    Ok(match moved {
        Ok(()) => notice,
        Err(error) => Some(format!("this run starts without some of its earlier files: {error}")),
    })
}

/// Moves the results of a task to its place, if it is a run. It must have no processes. Blocks.
pub(crate) fn gather(task: &Path, is_lost: bool) -> io::Result<()> {
    let Some((work, place)) = open(task)? else { return Ok(()) };
    let routes = vec![(work.start.clone(), place.clone()), (Vec::new(), join(&place, ELSEWHERE))];
    Move::new(&work, routes).move_files(b"", |visited, _| {
        let found = visited.stat()?;
        let is_apart = visited.path == split(&place).0 || work.changes.is_minor(&visited.path);
        Ok(match work.changes.of(&visited.path, &found) {
            Change::Written => !is_apart,
            Change::Unchanged => !is_apart && is_folder(&found),
            Change::Shared | Change::ByProduct => false,
        })
    })?;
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

/// The move of a run's files into its place, or out of it.
struct Move<'a> {
    work: &'a WorkFolder,
    /// Folders with those to which their files go. The first one that has a path counts.
    routes: Vec<(Vec<u8>, Vec<u8>)>,
    /// The folders that the run has created. They are removed once they are empty.
    new_folders: Vec<Vec<u8>>,
    /// The new path of each link within the task's folder, and the path to which it has led.
    links: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<'a> Move<'a> {
    const fn new(work: &'a WorkFolder, routes: Vec<(Vec<u8>, Vec<u8>)>) -> Self {
        Self { work, routes, new_folders: Vec::new(), links: Vec::new() }
    }

    fn target_of(&self, path: &[u8]) -> Vec<u8> {
        let route = self.routes.iter().find(|(from, _)| is_in_or_at(path, from));
        let Some((from, to)) = route else { return path.into() };
        match &path[from.len()..] {
            [] => to.clone(),
            [b'/', inside @ ..] | inside => join(to, inside),
        }
    }

    /// Moves the files in a folder that are meant. After a failure the other files still move.
    fn move_files(
        mut self,
        folder: &[u8],
        mut is_meant: impl FnMut(&Visited, &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut walk = match Walk::new(&self.work.top.folder, folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            walk => walk?,
        };
        let mut result = Ok(());
        while let Some(visited) = walk.next().transpose()? {
            let target = self.target_of(&visited.path);
            let moved = match is_meant(&visited, &target) {
                Ok(true) => self.move_one(&mut walk, &visited, target),
                other => other.map(drop),
            };
            let moved = moved.map_err(|error| {
                io::Error::other(format!("{}: {error}", printable_bytes(&visited.path)))
            });
            result = result.and(moved);
        }

        for folder in self.new_folders.iter().rev() {
            let (above, name) = split(folder);
            if let Ok(above) = open_below(&self.work.top.folder, above) {
                // A folder stays if it still has something.
                let _ = unlinkat(above, name, AtFlags::REMOVEDIR);
            }
        }
        for (link, old_target) in &self.links {
            let mended = self.mend_link(link, old_target);
            result = result.and(mended);
        }
        result
    }

    fn move_one(&mut self, walk: &mut Walk, visited: &Visited, to: Vec<u8>) -> io::Result<()> {
        let (work, found, name) = (self.work, visited.stat()?, visited.name());
        if is_folder(&found) {
            let mode = Mode::from_raw_mode(found.st_mode);
            // Only root can take files out of a read-only folder.
            if work.owner.is_none() && !mode.contains(Mode::RWXU) {
                chmodat(&*visited.parent, name, mode | Mode::RWXU, AtFlags::empty())?;
            }
            let is_new = work.changes.of(&visited.path, &found) == Change::Written;
            // The folder above all places is no result.
            if is_new && !is_in_or_at(&to, &visited.path) {
                make_folders(work, &to)?;
                self.new_folders.push(visited.path.clone());
            }
            return walk.enter(visited).map(drop);
        }

        let folder = make_folders(work, split(&to).0)?;
        renameat(&*visited.parent, name, &folder, name)?;
        if FileType::from_raw_mode(found.st_mode) == FileType::Symlink {
            let text = readlinkat(&folder, name, Vec::new())?;
            let relative = work.top.portable_link(&visited.path, text.as_bytes());
            let target = relative.and_then(|relative| resolve(split(&visited.path).0, &relative));
            self.links.extend(target.map(|target| (to, target)));
        }
        Ok(())
    }

    /// Lets a moved link lead to its old target, wherever that is after the move.
    fn mend_link(&self, link: &[u8], old_target: &[u8]) -> io::Result<()> {
        let moved = self.target_of(old_target);
        let has_stayed = stat(self.work, &moved).is_none() && stat(self.work, old_target).is_some();
        let (above, name) = split(link);
        let folder = open_below(&self.work.top.folder, above)?;
        unlinkat(&folder, name, AtFlags::empty())?;
        Ok(symlinkat(way(above, if has_stayed { old_target } else { &moved }), &folder, name)?)
    }
}

/// The relative path from a folder to a file.
fn way(from: &[u8], to: &[u8]) -> Vec<u8> {
    let [from, to]: [Vec<&[u8]>; 2] = [from, to]
        .map(|path| path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).collect());
    let shared = from.iter().zip(&to).take_while(|(one, other)| one == other).count();
    let mut names = vec![&b".."[..]; from.len() - shared];
    names.extend(&to[shared..]);
    if names.is_empty() { b".".into() } else { names.join(&b'/') }
}

fn stat(work: &WorkFolder, path: &[u8]) -> Option<Stat> {
    statat(&work.top.folder, path, AtFlags::SYMLINK_NOFOLLOW).ok()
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
