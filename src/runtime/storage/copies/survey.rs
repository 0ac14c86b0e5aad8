//! Looks at the project of an ended task, before its unchanged copies are removed.

use std::collections::{BTreeSet, HashSet};

use rustix::fs::{AtFlags, Dir, FileType, statat};

use super::{Copies, DEPTH_MAX, Given, is_folder};
use crate::fs::below::{Top, open_below};
use crate::model::files::join;

/// See [`Copies::survey`].
#[derive(Default)]
pub(super) struct Survey {
    /// The unchanged links to files that were changed, and the unchanged files behind other links.
    pub(super) linked: BTreeSet<Vec<u8>>,
    /// The indexes of the entries that are still there.
    pub(super) present: HashSet<usize>,
}

impl Copies {
    /// Looks at what an ended task has left in a folder. A task can create any number of folders,
    /// so only those above the present one are in memory.
    pub(super) fn survey(&self, project: &Top, folder: &[u8], depth: usize, survey: &mut Survey) {
        let Ok(open) = open_below(&project.folder, folder) else { return };
        for entry in Dir::read_from(&open).into_iter().flatten().flatten() {
            let name = entry.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }
            let path = join(folder, name);
            if let Some(index) = self.index(&path)
                && (entry.file_type() == FileType::Directory)
                    == (self.given.get(index) == Some(&Given::Folder))
            {
                survey.present.insert(index);
            }
            if entry.file_type() == FileType::RegularFile {
                // The log of SQLite is of no use without its database.
                survey
                    .linked
                    .extend(path.strip_suffix(b"-wal").filter(|it| self.has(it)).map(Vec::from));
                continue;
            }
            let about = statat(&open, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW);
            let Ok(about) = about else { continue };
            if is_folder(&about) {
                if depth < DEPTH_MAX {
                    self.survey(project, &path, depth + 1, survey);
                }
            } else if let Some((file, found)) = project.linked_file(&path) {
                match (self.has_unchanged(&path, &about), self.has_unchanged(&file, &found)) {
                    (true, false) => _ = survey.linked.insert(path),
                    (false, true) => _ = survey.linked.insert(file),
                    _ => {}
                }
            }
        }
    }
}
