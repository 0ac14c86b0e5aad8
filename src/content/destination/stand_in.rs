//! Changes the files of a checkpoint's folder in one step, although each needs its own rename.
//!
//! A second folder with hard links to the new files takes the place of the real one while the
//! renames happen there. If the process is killed, the name of the folder has a whole checkpoint.
//! The real folder comes back afterwards, because a shell or a program may have it open.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{
    AtFlags, Dir, FlockOperation, Mode, RenameFlags, flock, fstat, linkat, mkdirat, renameat_with,
    statat, unlinkat,
};

use super::Destination;
use crate::best_effort;
use crate::content::checkpoint::{LARGE_FILE, is_state};
use crate::content::hash;
use crate::fs::below::open_below;
use crate::fs::stamp::{UNFINISHED, is_folder};
use crate::model::files::{Manifest, split};

/// The real folder comes back when this is dropped.
pub(super) struct StandIn<'a> {
    real: &'a OwnedFd,
    /// Locked.
    parent: OwnedFd,
    name: Vec<u8>,
    hidden: Vec<u8>,
    folder: OwnedFd,
    /// The names in the stand-in, each with the name of its file in the real folder.
    links: BTreeMap<Vec<u8>, Vec<u8>>,
    is_in_place: bool,
}

impl Destination {
    /// `renames` has the new names in the folder with this path, each with its temporary name.
    /// `None` if the folder has more than a checkpoint, or if its disk cannot exchange names.
    pub(super) fn stand_in<'a>(
        &self,
        path: &[u8],
        real: &'a OwnedFd,
        renames: BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> Option<StandIn<'a>> {
        let about = fstat(real).ok()?;
        let is_no_link = self.look(path).is_some_and(|found| found.st_ino == about.st_ino);
        if path.is_empty() || !is_no_link {
            return None;
        }
        let links = with_other_files(real, renames)?;

        let name = split(path).1;
        let parent = self.lock_without_stand_in(path)?;
        let hidden = hidden_name(name);
        mkdirat(&parent, hidden.as_slice(), Mode::from_raw_mode(about.st_mode)).ok()?;
        let folder = open_below(&parent, &hidden).ok()?;
        let name = name.to_vec();
        let mut stand_in =
            StandIn { real, parent, name, hidden, folder, links, is_in_place: false };
        for (name, file) in &stand_in.links {
            linkat(real, file.as_slice(), &stand_in.folder, name.as_slice(), AtFlags::empty())
                .ok()?;
        }
        stand_in.exchange().ok()?;
        stand_in.is_in_place = true;
        Some(stand_in)
    }

    /// Removes what killed downloads have left beside the checkpoints of a manifest.
    pub(super) fn remove_stand_ins(&self, manifest: &Manifest) {
        let states = manifest.entries.iter().filter(|entry| is_state(&entry.path));
        let folders: BTreeSet<_> = states.map(|entry| split(&entry.path).0).collect();
        for folder in folders.into_iter().filter(|folder| !folder.is_empty()) {
            self.lock_without_stand_in(folder);
        }
    }

    /// Locks the parent of a folder against other downloads, and removes an abandoned stand-in.
    /// Each file there is in the visible folder too, or has a newer version in the visible folder.
    fn lock_without_stand_in(&self, path: &[u8]) -> Option<OwnedFd> {
        let (above, name) = split(path);
        let parent = open_below(&self.folder(above, false).ok()?, b"").ok()?;
        flock(&parent, FlockOperation::NonBlockingLockExclusive).ok()?;

        let hidden = hidden_name(name);
        if let Ok(left) = open_below(&parent, &hidden) {
            for entry in Dir::read_from(&left).ok()?.flatten() {
                let name = entry.file_name().to_bytes();
                if !matches!(name, b"." | b"..") {
                    best_effort::unlink(&left, name);
                }
            }
            unlinkat(&parent, hidden.as_slice(), AtFlags::REMOVEDIR).ok()?;
        }
        Some(parent)
    }
}

/// The name that a folder and its stand-in exchange.
fn hidden_name(name: &[u8]) -> Vec<u8> {
    [UNFINISHED, b"swap-", &hash(name).to_string().as_bytes()[..16]].concat()
}

/// Adds the files that stay. A link changes their stamps, so they must be quick to read again.
fn with_other_files(
    folder: &OwnedFd,
    mut links: BTreeMap<Vec<u8>, Vec<u8>>,
) -> Option<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut bytes = 0;
    for entry in Dir::read_from(folder).ok()? {
        let name = entry.ok()?.file_name().to_bytes().to_vec();
        if matches!(&name[..], b"." | b"..")
            || name.starts_with(UNFINISHED)
            || links.contains_key(&name)
        {
            continue;
        }
        let found = statat(folder, name.as_slice(), AtFlags::SYMLINK_NOFOLLOW).ok()?;
        bytes += found.st_size.cast_unsigned().max(4_096);
        if is_folder(&found) || bytes > 4 * LARGE_FILE {
            return None;
        }
        links.insert(name.clone(), name);
    }
    Some(links)
}

impl StandIn<'_> {
    fn exchange(&self) -> io::Result<()> {
        let Self { parent, name, hidden, .. } = self;
        Ok(renameat_with(
            parent,
            name.as_slice(),
            parent,
            hidden.as_slice(),
            RenameFlags::EXCHANGE,
        )?)
    }
}

impl Drop for StandIn<'_> {
    fn drop(&mut self) {
        if self.is_in_place && self.exchange().is_err() {
            return;
        }
        for entry in Dir::read_from(&self.folder).into_iter().flatten().flatten() {
            let name = entry.file_name().to_bytes();
            if self.links.contains_key(name) {
                best_effort::unlink(&self.folder, name);
            } else {
                // The user has created this file in that moment.
                let _ = renameat_with(&self.folder, name, self.real, name, RenameFlags::NOREPLACE);
            }
        }
        let _ = unlinkat(&self.parent, self.hidden.as_slice(), AtFlags::REMOVEDIR);
    }
}
