//! Gives the files of a checkpoint or a backup their names only when all of them have arrived. So a
//! transfer that breaks off leaves no mixture of two versions.
//!
//! A file that replaces another is flushed first. Otherwise a loss of power could leave an empty
//! file in the place of a good one.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, renameat, statat, unlinkat};

use super::{Destination, exists, explain};
use crate::content::checkpoint::{
    LARGE_FILE, folder_of, is_numbered, is_shard, is_state, is_step, split_model,
};
use crate::fs::below::open_file_below;
use crate::model::files::{Entry, Manifest, join, split};

/// A folder with more new files is no checkpoint, and each cut would lose its small files.
const CHECKPOINT_FILES_MAX: usize = 4_096;

/// With more files that replace others, one flush of the disk is faster than one for each file.
const FLUSHED_SINGLY_MAX: usize = 32;

/// Most small files that wait for such a flush.
const READY_MAX: usize = 2_000;

/// An entry that has arrived, with its temporary name.
type Staged = (Entry, Vec<u8>);

/// The files of one pass that wait for others.
#[derive(Debug)]
pub(super) struct Staging {
    destination: Destination,
    groups: BTreeMap<Vec<u8>, Group>,
    /// Whether so many files arrive that they share their flushes.
    has_many: bool,
    /// The complete groups that wait for a flush, and the number of their files.
    ready: Vec<Vec<Staged>>,
    ready_files: usize,
}

#[derive(Debug, Default)]
struct Group {
    expected: usize,
    replaces_files: bool,
    has_state: bool,
    has_shards: bool,
    arrived: Vec<Staged>,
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
                let is_split = split_model(path).is_some();
                group.has_state |= is_state(path) && (!is_numbered(path) || is_split);
                group.has_shards |= is_shard(path) || is_split && is_state(path);
                group.replaces_files = group.replaces_files || self.look(path).is_some();
            }
        }
        let has_many = missing.len() > FLUSHED_SINGLY_MAX;
        groups.retain(|folder, group| {
            let is_checkpoint = group.replaces_files || group.has_state || is_step(folder);
            self.is_backup() || is_checkpoint && group.expected <= CHECKPOINT_FILES_MAX
        });
        let destination = self.clone();
        let staging = Staging { destination, groups, has_many, ready: Vec::new(), ready_files: 0 };
        self.staging = Some(Arc::new(Mutex::new(staging)));

        let mut rest = Vec::new();
        for index in missing {
            let entry = &manifest.entries[index as usize];
            let above = split(&entry.path).0;
            if let Some(name) = self.complete_name(entry)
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
        let place =
            || self.place_alone(folder, name, path, entry).map_err(|error| explain(path, &error));
        let Some(staging) = &self.staging else { return place() };
        let mut staging = staging.lock();
        let staged = (entry.clone(), name.to_vec());
        match self.group_of(path).and_then(|folder| staging.groups.get_mut(folder)) {
            Some(group) => {
                group.arrived.push(staged);
                let complete = group.take_if_complete();
                staging.add_ready(complete)
            }
            None if exists(folder, split(path).1) => staging.add_ready(vec![staged]),
            None => place(),
        }
    }

    fn place_alone(
        &self,
        folder: &OwnedFd,
        name: &[u8],
        path: &[u8],
        entry: &Entry,
    ) -> io::Result<()> {
        if exists(folder, split(path).1) {
            open_file_below(folder, name, None)?.0.sync_data()?;
        }
        self.place(folder, name, path, entry)
    }

    /// Places the files that wait only for a flush.
    pub(super) fn place_ready(&self) -> io::Result<()> {
        self.staging.as_ref().map_or(Ok(()), |staging| staging.lock().place_ready())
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
        let complete = group.take_if_complete();
        staging.add_ready(complete)
    }

    /// Flushes those of these files that replace others.
    fn flush(&self, files: &[&Staged]) -> io::Result<()> {
        let files: Vec<_> = files.iter().filter(|file| self.look(&file.0.path).is_some()).collect();
        if files.len() > FLUSHED_SINGLY_MAX && cfg!(target_os = "linux") {
            return self.sync();
        }
        files.into_iter().try_for_each(|(entry, name)| {
            let folder = self.folder(split(&entry.path).0, false);
            let file = folder.and_then(|folder| open_file_below(&folder, name, None));
            file.and_then(|(file, _)| file.sync_data())
                .map_err(|error| explain(&entry.path, &error))
        })
    }

    /// Gives the files of a group their names. Nothing else happens between the renames.
    fn place_together(&self, group: &[Staged]) -> io::Result<()> {
        let mut folders = BTreeMap::new();
        let mut named = Vec::new();
        for (entry, new) in group {
            let above = split(&entry.path).0;
            if !folders.contains_key(above) {
                folders.insert(above, self.folder(above, false)?);
            }
            // Another download of the job may have removed the file.
            let found = statat(&folders[above], new.as_slice(), AtFlags::SYMLINK_NOFOLLOW);
            found.map_err(|error| explain(&entry.path, &error.into()))?;
            let name = self.choose_name(&folders[above], new, &entry.path, entry);
            let name = name.map_err(|error| explain(&entry.path, &error))?;
            named.extend(name.map(|name| (above, entry, new, name)));
        }

        let is_checkpoint = named.iter().any(|(_, entry, ..)| is_state(&entry.path));
        let stand_in = match folders.first_key_value() {
            Some((path, folder)) if folders.len() == 1 && named.len() > 1 && is_checkpoint => {
                let renames = named.iter().map(|(_, _, new, name)| (name.clone(), new.to_vec()));
                self.stand_in(path, folder, renames.collect())
            }
            _ => None,
        };
        for (above, entry, new, name) in &named {
            renameat(&folders[above], new.as_slice(), &folders[above], name.as_slice())
                .map_err(|error| explain(&entry.path, &error.into()))?;
        }
        drop(stand_in);

        named.iter().try_for_each(|(above, entry, _, name)| {
            self.note_placed(&folders[above], name, &entry.path, entry)
        })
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

impl Group {
    /// Empty while files are missing.
    fn take_if_complete(&mut self) -> Vec<Staged> {
        let is_complete = self.arrived.len() == self.expected;
        if is_complete { std::mem::take(&mut self.arrived) } else { Vec::new() }
    }
}

impl Staging {
    fn add_ready(&mut self, group: Vec<Staged>) -> io::Result<()> {
        if group.is_empty() {
            return Ok(());
        }
        let is_large = |(entry, _): &Staged| {
            entry.kind.content().is_some_and(|content| content.1 >= LARGE_FILE)
        };
        let may_wait = self.has_many && !group.iter().any(is_large);
        self.ready_files += group.len();
        self.ready.push(group);
        if may_wait && self.ready_files < READY_MAX { Ok(()) } else { self.place_ready() }
    }

    fn place_ready(&mut self) -> io::Result<()> {
        self.destination.flush(&self.ready.iter().flatten().collect::<Vec<_>>())?;
        self.ready_files = 0;
        self.ready.reverse();
        while let Some(group) = self.ready.last() {
            self.destination.place_together(group)?;
            self.ready.pop();
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let incomplete = self.groups.values().map(|group| &group.arrived);
        for (entry, name) in incomplete.chain(&self.ready).flatten() {
            let above = split(&entry.path).0;
            if let Ok(folder) = self.destination.folder(above, false) {
                self.destination.leave(&folder, above, name);
            }
            self.destination.state.lock().unplaced = Some(entry.path.clone());
        }
        for checkpoint in self.groups.keys() {
            self.destination.remove_if_empty_step(checkpoint);
        }
    }
}
