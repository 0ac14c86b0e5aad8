//! Keeps the elements of a batch from overwriting each other's results.
//!
//! Those elements work in one folder. If one has written a result whose path lacks its index, the
//! next would probably write the same path. The batch then ends, so that each version is in a task
//! of its own, as with elements that take long.
//!
//! A path such as `resnet50.json` has the index of one element by chance. So the results of the
//! first element are remembered until the second one has ended.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::fchown;
use std::path::PathBuf;

use rustix::fs::{Mode, OFlags, openat};

use super::changes::Change;
use super::work_folder::WorkFolder;
use crate::fs::below::{open_below, open_file_below};
use crate::fs::stamp::{Stamp, is_folder};
use crate::fs::walk::Walk;
use crate::model::files::split;
use crate::model::results::may_match;

/// Among more files, only the first two elements are checked. Each look would take longer than an
/// element.
const ALWAYS_CHECKED_MAX: usize = 1_000;

/// An element with larger results is the only one of its batch.
const REMEMBERED_MAX: u64 = 16_000_000;

/// All methods block.
pub(crate) struct Overwrites {
    work: WorkFolder,
    patterns: Vec<String>,
    /// The results so far, each with the index of the element that has written it.
    written: HashMap<Vec<u8>, (Stamp, u32)>,
    /// The contents of the first element's results by their paths, while the second runs.
    remembered: HashMap<Vec<u8>, Vec<u8>>,
    /// How often the folder was searched, and how many files it had the last time.
    searches: usize,
    seen: usize,
}

/// What the files of an element mean for its batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Continue,
    End,
    /// The element has replaced this result of the element with this index.
    Overwritten(Vec<u8>, u32),
}

impl Overwrites {
    /// `None` if the task with this folder has no project. Each element then has its own folder.
    pub(crate) fn open(folder: PathBuf, patterns: Vec<String>) -> Option<Self> {
        let work = WorkFolder::open(folder, None).ok()??;
        work.changes.copies.as_ref()?;
        Some(Self {
            work,
            patterns,
            written: HashMap::new(),
            remembered: HashMap::new(),
            searches: 0,
            seen: 0,
        })
    }

    /// To be called when the element with this index has ended.
    pub(crate) fn check(&mut self, index: u32) -> Verdict {
        if self.searches >= 2 && self.seen > ALWAYS_CHECKED_MAX {
            return Verdict::Continue;
        }
        self.searches += 1;
        self.seen = 0;
        let verdict = self.search(index).unwrap_or(Verdict::End);

        if self.searches > 1 {
            self.remembered.clear();
        } else if verdict == Verdict::Continue && self.remember().is_err() {
            return Verdict::End;
        }
        verdict
    }

    fn remember(&mut self) -> io::Result<()> {
        let mut room = REMEMBERED_MAX;
        for (path, (stamp, _)) in &self.written {
            room = room.checked_sub(stamp.size).ok_or(io::ErrorKind::FileTooLarge)?;
            let owner = self.work.owner.map(|(user, _)| user);
            // A link has no content to lose.
            if let Ok((file, _)) = open_file_below(&self.work.top.folder, path, owner) {
                let mut content = Vec::new();
                file.take(stamp.size).read_to_end(&mut content)?;
                self.remembered.insert(path.clone(), content);
            }
        }
        Ok(())
    }

    /// Saves the version of the element `writer` beside a path, if it is remembered.
    fn restore(&self, path: &[u8], writer: u32) -> io::Result<()> {
        let content = self.remembered.get(path).ok_or(io::ErrorKind::NotFound)?;
        let (above, name) = split(path);
        let folder = open_below(&self.work.top.folder, above)?;
        let name = [name, format!(".element-{writer}").as_bytes()].concat();

        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(openat(folder, name, flags, Mode::from_raw_mode(0o644))?);
        if let Some((user, group)) = self.work.owner {
            fchown(&file, Some(user), Some(group))?;
        }
        file.write_all(content)
    }

    fn search(&mut self, index: u32) -> io::Result<Verdict> {
        let changes = &self.work.changes;
        let mut verdict = Verdict::Continue;
        let mut walk = Walk::new(&self.work.top.folder, b"")?;
        while let Some(visited) = walk.next().transpose()? {
            if !may_match(&self.patterns, &visited.path) || changes.is_minor(&visited.path) {
                continue;
            }
            self.seen += 1;
            let found = visited.stat()?;

            match changes.of(&visited.path, &found) {
                Change::Unchanged | Change::Written if is_folder(&found) => {
                    walk.enter(&visited)?;
                }
                Change::Written => match self.written.get(&visited.path) {
                    Some((stamp, _)) if *stamp == Stamp::from(&found) => {}
                    Some((_, writer)) if self.restore(&visited.path, *writer).is_err() => {
                        verdict = Verdict::Overwritten(visited.path, *writer);
                    }
                    None if has_number(&visited.path, index) => {
                        self.written.insert(visited.path, (Stamp::from(&found), index));
                    }
                    _ if verdict == Verdict::Continue => verdict = Verdict::End,
                    _ => {}
                },
                _ => {}
            }
        }
        Ok(verdict)
    }
}

fn has_number(path: &[u8], number: u32) -> bool {
    let mut digits = path.split(|byte| !byte.is_ascii_digit());
    digits.any(|digits| str::from_utf8(digits).is_ok_and(|text| text.parse() == Ok(number)))
}
