//! Gives the files of a checkpoint or a backup their names only when all of them have arrived. So a
//! transfer that breaks off leaves no mixture of two versions.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, unlinkat};

use super::Destination;
use crate::content::checkpoint::{folder_of, is_shard, is_step};
use crate::model::files::{Entry, Manifest, join, split};

/// A folder with more new files is no checkpoint, and each cut would lose its small files.
const CHECKPOINT_FILES_MAX: usize = 4_096;

/// The files of one pass that wait for others.
#[derive(Debug)]
pub(super) struct Staging {
    destination: Destination,
    groups: BTreeMap<Vec<u8>, Group>,
}

#[derive(Debug, Default)]
struct Group {
    expected: usize,
    replaces_files: bool,
    has_shards: bool,
    /// The entries that have arrived, with their temporary names.
    arrived: Vec<(Entry, Vec<u8>)>,
}

impl Destination {
    fn is_backup(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.is_backup)
    }

    fn group_of<'a>(&self, path: &'a [u8]) -> Option<&'a [u8]> {
        if self.is_backup() { Some(b"") } else { folder_of(path) }
    }

    /// Groups the missing entries. Returns those that no earlier transfer has left complete.
    pub(super) fn plan_staging(
        &mut self,
        manifest: &Manifest,
        missing: Vec<u32>,
    ) -> io::Result<Vec<u32>> {
        if self.guard.is_none() {
            return Ok(missing);
        }
        let mut groups = BTreeMap::<_, Group>::new();
        for Entry { path, .. } in missing.iter().map(|index| &manifest.entries[*index as usize]) {
            if let Some(folder) = self.group_of(path) {
                let group = groups.entry(folder.to_vec()).or_default();
                group.expected += 1;
                group.has_shards |= is_shard(path);
                group.replaces_files = group.replaces_files || self.look(path).is_some();
            }
        }
        groups.retain(|folder, group| {
            let is_checkpoint = group.replaces_files || is_step(folder);
            self.is_backup() || is_checkpoint && group.expected <= CHECKPOINT_FILES_MAX
        });
        self.staging = Some(Arc::new(Mutex::new(Staging { destination: self.clone(), groups })));

        let mut rest = Vec::new();
        for index in missing {
            let entry = &manifest.entries[index as usize];
            let above = split(&entry.path).0;
            if let Some(name) = self.begun_name(entry, 0)
                && let Ok(folder) = self.folder(above, false)
                && self.has(&folder, &name, &entry.kind)
                && let Some(_locked) = self.take_begun(&folder, &name)
            {
                self.state.lock().begun.remove(&join(above, &name));
                self.stage(&folder, &name, &entry.path, entry)?;
            } else {
                rest.push(index);
            }
        }
        Ok(rest)
    }

    /// Places a complete file, as soon as the other files of its group are complete too.
    pub(super) fn stage(
        &self,
        folder: &OwnedFd,
        name: &[u8],
        path: &[u8],
        entry: &Entry,
    ) -> io::Result<()> {
        let mut staging = self.staging.as_ref().map(|staging| staging.lock());
        let group = staging.as_mut().and_then(|all| all.groups.get_mut(self.group_of(path)?));
        let Some(group) = group else { return self.place(folder, name, path, entry) };

        group.arrived.push((entry.clone(), name.to_vec()));
        self.place_if_complete(group)
    }

    /// Lets a group go on without a file that changes all the time, such as `status.json`.
    pub(super) fn do_without(&self, path: &[u8]) -> io::Result<()> {
        let Some((staging, folder)) = self.staging.as_ref().zip(folder_of(path)) else {
            return Ok(());
        };
        let mut staging = staging.lock();
        let Some(group) = staging.groups.get_mut(folder) else { return Ok(()) };
        if !is_step(folder) && !group.has_shards {
            group.expected = group.expected.saturating_sub(1);
        }
        self.place_if_complete(group)
    }

    fn place_if_complete(&self, group: &mut Group) -> io::Result<()> {
        if group.arrived.len() == group.expected {
            for (entry, name) in &group.arrived {
                self.place(&self.folder(split(&entry.path).0, false)?, name, &entry.path, entry)?;
            }
            group.arrived.clear();
        }
        Ok(())
    }

    /// A trainer would take an empty `checkpoint-500` for its latest checkpoint.
    pub(super) fn remove_if_empty_step(&self, path: &[u8]) {
        let (above, name) = split(path);
        if is_step(path)
            && let Ok(parent) = self.folder(above, false)
        {
            // This fails if the folder has files.
            let _ = unlinkat(parent, name, AtFlags::REMOVEDIR);
        }
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        for (checkpoint, group) in &self.groups {
            for (entry, name) in &group.arrived {
                let above = split(&entry.path).0;
                if let Ok(folder) = self.destination.folder(above, false) {
                    self.destination.leave(&folder, above, name);
                }
                self.destination.state.lock().unplaced = Some(entry.path.clone());
            }
            self.destination.remove_if_empty_step(checkpoint);
        }
    }
}
