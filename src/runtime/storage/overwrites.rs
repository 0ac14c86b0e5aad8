//! Keeps the elements of a batch from overwriting each other's results.
//!
//! Those elements work in one folder. If one has written a result whose path lacks its index, the
//! next would probably write the same path. The batch then ends, so that each version is in a task
//! of its own, as with elements that take long.
//!
//! A path such as `resnet50.json` has the index of one element by chance. So the contents of all
//! results are remembered, and a result that a later element replaces is saved under another name.

use std::collections::HashMap;
use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;

use super::changes::Change;
use super::work_folder::WorkFolder;
use crate::fs::below::{create_file_in, open_below, open_file_below};
use crate::fs::stamp::{Stamp, is_folder};
use crate::fs::walk::Walk;
use crate::model::files::split;
use crate::model::results::may_match;

/// A batch ends when its results have more bytes.
const REMEMBERED_MAX: u64 = 16_000_000;

/// All methods block.
pub(crate) struct Overwrites {
    work: WorkFolder,
    patterns: Vec<String>,
    written: HashMap<Vec<u8>, Written>,
    /// How many more bytes may be remembered.
    room: u64,
}

/// A result of an element that has ended.
struct Written {
    stamp: Stamp,
    element: u32,
    /// `None` for a link.
    content: Option<Vec<u8>>,
}

/// What the files of an element mean for its batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Continue,
    End,
    /// The element has replaced this result of the element with this index, which cannot be saved.
    Overwritten(Vec<u8>, u32),
}

impl Overwrites {
    /// `None` if the task with this folder has no project. Each element then has its own folder.
    pub(crate) fn open(folder: PathBuf, patterns: Vec<String>) -> Option<Self> {
        let work = WorkFolder::open(folder, None).ok()??;
        work.changes.copies.as_ref()?;
        Some(Self { work, patterns, written: HashMap::new(), room: REMEMBERED_MAX })
    }

    /// To be called when the element with this index has ended.
    pub(crate) fn check(&mut self, index: u32) -> Verdict {
        let Ok(changed) = self.changed() else { return Verdict::End };
        let mut verdict = Verdict::Continue;
        for (path, stamp) in changed {
            match self.written.get(&path) {
                Some(earlier) if self.restore(&path, earlier).is_err() => {
                    verdict = Verdict::Overwritten(path, earlier.element);
                }
                _ if verdict != Verdict::Continue => {}
                None if has_number(&path, index) => {
                    if self.remember(path, stamp, index).is_err() {
                        verdict = Verdict::End;
                    }
                }
                _ => verdict = Verdict::End,
            }
        }
        verdict
    }

    /// The results that were written since the last check.
    fn changed(&self) -> io::Result<Vec<(Vec<u8>, Stamp)>> {
        let changes = &self.work.changes;
        let mut changed = Vec::new();
        let mut walk = Walk::new(&self.work.top.folder, b"")?;
        while let Some(visited) = walk.next().transpose()? {
            if !may_match(&self.patterns, &visited.path) || changes.is_minor(&visited.path) {
                continue;
            }
            let found = visited.stat()?;
            let stamp = Stamp::from(&found);
            let is_known = self.written.get(&visited.path).is_some_and(|last| last.stamp == stamp);

            match changes.of(&visited.path, &found) {
                Change::Unchanged | Change::Written if is_folder(&found) => {
                    walk.enter(&visited)?;
                }
                Change::Written if !is_known => changed.push((visited.path, stamp)),
                _ => {}
            }
        }
        Ok(changed)
    }

    fn remember(&mut self, path: Vec<u8>, stamp: Stamp, element: u32) -> io::Result<()> {
        self.room = self.room.checked_sub(stamp.size).ok_or(io::ErrorKind::FileTooLarge)?;
        let owner = self.work.owner.map(|(user, _)| user);
        let mut content = None;
        if let Ok((file, _)) = open_file_below(&self.work.top.folder, &path, owner) {
            file.take(stamp.size).read_to_end(content.insert(Vec::new()))?;
        }
        self.written.insert(path, Written { stamp, element, content });
        Ok(())
    }

    /// Saves the earlier version of a result beside its path.
    fn restore(&self, path: &[u8], earlier: &Written) -> io::Result<()> {
        let content = earlier.content.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let (above, name) = split(path);
        let folder = open_below(&self.work.top.folder, above)?;
        let name = [name, format!(".element-{}", earlier.element).as_bytes()].concat();
        create_file_in(&folder, name, self.work.owner)?.write_all(content)
    }
}

fn has_number(path: &[u8], number: u32) -> bool {
    let mut digits = path.split(|byte| !byte.is_ascii_digit());
    digits.any(|digits| str::from_utf8(digits).is_ok_and(|text| text.parse() == Ok(number)))
}
