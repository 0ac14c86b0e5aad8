//! Creates the folders that arrive, and the links to files that arrive, too.

use std::collections::BTreeSet;
use std::io;

use rustix::fs::symlinkat;

use super::{Destination, explain, set_time};
use crate::best_effort;
use crate::model::files::{Entry, Kind, Manifest, split, stays_inside};
use crate::model::folder::resolve;
use crate::results::scope::Scope;

impl Destination {
    /// Creates the links of a manifest, and the folders without files.
    pub(super) fn link_all(&self, manifest: &Manifest) -> io::Result<()> {
        // The job may have removed those of the last transfer.
        self.state.lock().refused.clear();
        let mut parents = BTreeSet::new();
        if self.scope() != Scope::Named {
            parents.extend(manifest.entries.iter().map(|entry| split(&entry.path).0));
        }
        for entry @ Entry { path, kind, .. } in &manifest.entries {
            let to = match kind {
                Kind::File { .. } => continue,
                // A folder appears with its first file, and all its files may stay on their node.
                Kind::Folder if parents.contains(path.as_slice()) => continue,
                _ if !self.admits(entry) => continue,
                Kind::Link(to) => to,
                Kind::Folder if self.is_superseded(path) => continue,
                Kind::Folder => {
                    let path = self.local(path);
                    self.folder(&path, true).map_err(|error| explain(&path, &error))?;
                    continue;
                }
            };
            // The next transfer would follow it: see `Self::folder`. Such links do not travel.
            if self.selection.names(path) {
                continue;
            }
            let target = resolve(split(path).0, to);
            let target = target.filter(|it| self.selection.takes(it)).map(|it| self.local(&it));
            let path = self.local(path);
            // With another name above it, the link may lead to other files.
            let target = target.filter(|it| Some(it) == resolve(split(&path).0, to).as_ref());
            let write = || {
                let (folder, new) = (self.folder(split(&path).0, true)?, self.new_name());
                if self.has(&folder, split(&path).1, kind) {
                    return Ok(());
                }
                // Behind a link of the user, `..` leads to other files.
                let behind = self.link_above(split(&path).0).map_or(0, |link| link.len() + 1);
                let stays = target.is_some() && stays_inside(&path[behind..], to);
                // A program that writes there later would change other files of the user.
                if !stays {
                    let why = "a link to something that is not copied";
                    self.state.lock().refused.insert(path.clone(), why);
                    return Ok(());
                }
                symlinkat(to.as_slice(), &folder, new.as_slice())?;
                let placed = self.place(&folder, &new, &path, entry);
                if placed.is_err() {
                    best_effort::unlink(&folder, new.as_slice());
                }
                placed
            };
            write().map_err(|error| explain(&path, &error))?;
        }
        self.set_folder_times(manifest);
        Ok(())
    }

    /// Gives the folders of a manifest their times. Programs find their last checkpoint by them.
    pub(super) fn set_folder_times(&self, manifest: &Manifest) {
        let is_meant = |it: &&Entry| it.kind == Kind::Folder && self.selection.has(&it.path);
        for entry in manifest.entries.iter().filter(is_meant) {
            if let Ok(folder) = self.folder(&self.local(&entry.path), false) {
                set_time(&folder, b".", entry);
            }
        }
    }
}
