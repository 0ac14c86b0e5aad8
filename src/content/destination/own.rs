//! The results that a job has written here. It may replace and remove them, unless its user has
//! changed them since.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{AtFlags, chownat, statat, unlinkat};
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use super::{Destination, State};
use crate::content::collect::LEFT_OUT_MAX;
use crate::content::stamp::{FileTime, changed};
use crate::model::cbor;
use crate::model::files::{Kind, Manifest, split};

/// One of these files, as it was written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Own {
    /// Its path in the job. It may have another name here.
    pub(super) path: ByteBuf,
    pub(super) stamp: (u64, FileTime),
    pub(super) kind: Kind,
    /// Whether the user had a file with this name. Then it is never removed.
    pub(super) has_replaced: bool,
    pub(super) attempt: u64,
}

impl State {
    /// The file with this path here was written, or is not one of the job any more.
    pub(super) fn set_own(&mut self, here: &[u8], own: Option<Own>) {
        if let Some(journal) = &mut self.journal {
            // Without the entry, the next version gets another name, and nothing is lost.
            let _ = journal.write_all(&cbor::encode(&(Bytes::new(here), &own)));
        }
        if let Some(own) = own {
            self.arrived.insert(own.path.to_vec(), own.kind.content().map_or(0, |(_, size)| size));
            self.own.insert(here.into(), own);
        } else if let Some(gone) = self.own.remove(here) {
            self.arrived.remove(gone.path.as_slice());
        }
    }
}

impl Destination {
    /// Continues where another process has stopped that had this journal, and adds to it. The file
    /// must be open for appending. Blocks while that process is still there.
    pub(crate) fn continue_with(&self, mut journal: File) -> io::Result<()> {
        journal.lock()?;
        let mut bytes = Vec::new();
        journal.read_to_end(&mut bytes)?;
        let (mut state, mut rest) = (self.state.lock(), bytes.as_slice());
        while let Ok((here, own)) = cbor::next::<(ByteBuf, _)>(&mut rest) {
            state.set_own(&here, own);
        }
        let entry = |(here, own): (&Vec<u8>, _)| cbor::encode(&(Bytes::new(here), own));
        let latest: Vec<u8> = state.own.iter().flat_map(entry).collect();
        // Without entries that were replaced, or one that is not complete.
        if latest.len() != bytes.len() {
            journal.set_len(0)?;
            journal.write_all(&latest)?;
        }
        state.journal = Some(journal);
        Ok(())
    }

    /// Whether an early transfer can skip this file without reading it.
    pub(super) fn has_arrived_before(&self, path: &[u8], kind: &Kind) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.is_early)
            && self.state.lock().own.get(path).is_some_and(|own| own.kind == *kind)
    }

    /// Marks a result that was already here as changed, so that the job that has brought it does
    /// not remove it.
    pub(super) fn protect(&self, folder: &OwnedFd, here: &[u8]) {
        if self.guard.as_ref().is_some_and(|guard| !guard.is_early)
            && !self.state.lock().own.contains_key(here)
        {
            // This sets only the time of the last change.
            let _ = chownat(folder, split(here).1, None, None, AtFlags::SYMLINK_NOFOLLOW);
        }
    }

    /// Removes own files that have become folders, or whose folders have become files.
    pub(super) fn make_way(&self, manifest: &Manifest) {
        let is_file = |path: &[u8]| manifest.find(path).is_some_and(|it| it.kind != Kind::Folder);
        let is_in_the_way = |own: &Own| {
            let mut ends = (0..own.path.len()).filter(|at| own.path[*at] == b'/');
            manifest.has_folder(&own.path) || ends.any(|end| is_file(&own.path[..end]))
        };
        self.remove_each(&self.created(is_in_the_way), manifest);
    }

    /// Some of the files that the job has created here.
    fn created(&self, is_meant: impl Fn(&Own) -> bool) -> BTreeSet<Vec<u8>> {
        let state = self.state.lock();
        let meant = state.own.iter().filter(|(_, own)| !own.has_replaced && is_meant(own));
        meant.map(|(here, _)| here.clone()).collect()
    }

    /// The files that this attempt has created here, and that the last transfer has neither had nor
    /// left out.
    pub(crate) fn deleted(
        &self,
        attempt: u64,
        left_out: &[(ByteBuf, String)],
    ) -> BTreeSet<Vec<u8>> {
        let latest = Arc::clone(&self.state.lock().latest);
        let may_exist = |path: &[u8]| {
            latest.find(path).is_some()
                || left_out.len() >= LEFT_OUT_MAX
                || left_out.iter().any(|(other, _)| path.starts_with(other))
        };
        self.created(|own| own.attempt == attempt && !may_exist(&own.path))
    }

    /// Removes some of these, once the newer ones are on the disk. Blocks.
    pub(crate) fn remove_all(&self, deleted: &BTreeSet<Vec<u8>>) -> io::Result<()> {
        let latest = Arc::clone(&self.state.lock().latest);
        self.sync().map(|()| self.remove_each(deleted, &latest))
    }

    fn remove_each(&self, files: &BTreeSet<Vec<u8>>, manifest: &Manifest) {
        let mut state = self.state.lock();
        for here in files {
            // What cannot be removed stays, such as a folder with other files.
            let _ = state.own.get(here).map(|own| self.remove(here, own.stamp, manifest));
            state.set_own(here, None);
        }
    }

    /// Removes a file unless it was changed, and the folders above it that are empty then.
    fn remove(&self, path: &[u8], stamp: (u64, FileTime), manifest: &Manifest) -> io::Result<()> {
        let (mut above, mut name) = split(path);
        let folder = self.folder(above, false)?;
        if changed(&statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?) == stamp {
            unlinkat(&folder, name, AtFlags::empty())?;
        }
        while !manifest.has_folder(above) && !self.selection.names(above) {
            (above, name) = split(above);
            unlinkat(self.folder(above, false)?, name, AtFlags::REMOVEDIR)?;
        }
        Ok(())
    }
}
