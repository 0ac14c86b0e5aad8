//! Looks at the project of an ended task, before its unchanged copies are removed.

use std::collections::{BTreeSet, HashSet};

use rustix::fs::FileType;

use super::{Copies, Given, is_folder};
use crate::fs::below::Top;
use crate::fs::walk::Walk;
use crate::model::files::side_file;

/// See [`Copies::survey`].
#[derive(Default)]
pub(super) struct Survey {
    /// The unchanged links to files that were changed, and the unchanged files behind other links.
    pub(super) linked: BTreeSet<Vec<u8>>,
    /// The indexes of the entries that are still there.
    pub(super) present: HashSet<usize>,
}

impl Copies {
    /// Looks at what an ended task has left in its project.
    pub(super) fn survey(&self, project: &Top) -> Survey {
        let mut survey = Survey::default();
        let Ok(mut walk) = Walk::new(&project.folder, b"") else { return survey };
        while let Some(visited) = walk.next() {
            let Ok(visited) = visited else { continue };
            let path = &visited.path;
            if let Some(index) = self.index(path)
                && (visited.listed_type == FileType::Directory)
                    == (self.given.get(index) == Some(&Given::Folder))
            {
                survey.present.insert(index);
            }

            if visited.listed_type == FileType::RegularFile {
                // The log of SQLite is of no use without its database.
                let log = side_file::WAL.as_bytes();
                if let Some(database) = path.strip_suffix(log).filter(|path| self.has(path)) {
                    survey.linked.insert(database.to_vec());
                }
                continue;
            }

            let Ok(about) = visited.stat() else { continue };
            if is_folder(&about) {
                // The files in a folder that cannot be entered stay.
                _ = walk.enter(&visited);
            } else if let Some((file, found)) = project.linked_file(path) {
                match (self.has_unchanged(path, &about), self.has_unchanged(&file, &found)) {
                    (true, false) => _ = survey.linked.insert(visited.path),
                    (false, true) => _ = survey.linked.insert(file),
                    _ => {}
                }
            }
        }
        survey
    }
}
