//! Adds to the files that have only grown. Only their new bytes are sent, and a program that has
//! one open, such as TensorBoard or `tail -f`, reads on.

use std::fs::{File, TryLockError};
use std::io::{self, Read as _, Seek as _};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Stat, fstat, futimens, openat, statat, unlinkat,
};

use super::{Destination, check_room, exists, explain};
use crate::content::begun;
use crate::content::checkpoint::{LARGE_FILE, is_state};
use crate::content::fetch::{FetchError, receive_all, while_wanted};
use crate::content::incoming::{Incoming, Target};
use crate::fs::lane::Lane;
use crate::fs::space::Space;
use crate::fs::stamp::{Stamp, timestamps, unnamed_file};
use crate::model::files::{Entry, Manifest, join, split};
use crate::wire::stream::Ends;

/// Each try takes a round trip, so further small files are sent whole.
const SMALL_TRIES_MAX: usize = 100;

/// A file here that may be the beginning of one that arrives.
struct Shorter {
    destination: Destination,
    folder: OwnedFd,
    name: Vec<u8>,
    file: File,
    /// As it was before it was read.
    about: Stat,
}

impl Destination {
    /// Extends the files that are the beginning of their new versions. Others stay as they are.
    pub(super) async fn append_all(
        &self,
        manifest: &Arc<Manifest>,
        ends: &mut Ends,
        disk: &Lane,
    ) -> Result<(), FetchError> {
        if self.guard.as_ref().is_none_or(|guard| guard.is_backup) {
            return Ok(());
        }
        let mut next = 0;
        for tries in 0.. {
            let (this, all) = (self.clone(), Arc::clone(manifest));
            let find = disk.run(move || this.next_shorter(&all, next, tries < SMALL_TRIES_MAX));
            let Some((index, incoming)) = while_wanted(&mut ends.0, find).await?? else { break };
            receive_all(incoming, ends, disk, &self.left).await?;
            next = index + 1;
        }
        Ok(())
    }

    /// The first entry from this index on that has a shorter file here, ready for the rest.
    fn next_shorter(
        &self,
        manifest: &Arc<Manifest>,
        from: u32,
        takes_small: bool,
    ) -> io::Result<Option<(u32, Incoming<Shorter>)>> {
        for (index, entry) in (0..).zip(&manifest.entries).skip(from as usize) {
            let is_worth = takes_small
                || entry.kind.content().is_some_and(|(_, size)| size >= LARGE_FILE)
                || manifest.growing.binary_search(&entry.path).is_ok();
            let Some(shorter) = is_worth.then(|| self.shorter(entry)).flatten() else { continue };
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader((&shorter.file).take(shorter.about.st_size.cast_unsigned()))?;
            return Ok(Some((index, Incoming::rest(shorter, manifest, index, hasher)?)));
        }
        Ok(None)
    }

    fn shorter(&self, entry: &Entry) -> Option<Shorter> {
        let (_, size) = entry.kind.content()?;
        // The files of a checkpoint change together.
        if !self.is_due(entry) || is_state(&entry.path) {
            return None;
        }
        let folder = self.folder(split(&entry.path).0, false).ok()?;
        let name = self.free_name(&folder, &entry.path, entry)?;
        let found = statat(&folder, name.as_slice(), AtFlags::SYMLINK_NOFOLLOW).ok()?;
        // Another name of the file may be a backup.
        let is_alone =
            FileType::from_raw_mode(found.st_mode) == FileType::RegularFile && found.st_nlink == 1;
        // An interrupted transfer has found that the file here is not its beginning.
        let begun = [self.begun_name(entry, 0), self.complete_name(entry)];
        let is_begun = begun.iter().flatten().any(|name| exists(&folder, name));
        let is_shorter = found.st_size.cast_unsigned() < size;
        let here = join(split(&entry.path).0, &name);
        if is_begun || !is_alone || !is_shorter || !self.replaces(&here, entry) {
            return None;
        }
        let flags = OFlags::RDWR | OFlags::APPEND | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = openat(&folder, name.as_slice(), flags, Mode::empty()).ok()?.into();
        Some(Shorter { destination: self.clone(), folder, name, file, about: found })
    }
}

impl Shorter {
    fn begun_name(&self, entry: &Entry) -> Option<Vec<u8>> {
        self.destination.begun_name(entry, self.about.st_size.cast_unsigned())
    }
}

/// The new bytes wait in a file of their own until it is certain that they continue the old ones.
impl Target for Shorter {
    /// The name of that file, if a later transfer can continue it.
    type New = Option<Vec<u8>>;

    fn missing(&mut self, _: &Manifest) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }

    fn create(&mut self, entry: &Entry) -> io::Result<(File, Self::New)> {
        let create = || {
            let size = entry.kind.content().map_or(0, |(_, size)| size);
            let new_bytes = size.saturating_sub(self.about.st_size.cast_unsigned());
            check_room(new_bytes.saturating_mul(2), Space::of_open(&self.folder)?.room())?;
            let name = self.begun_name(entry).filter(|_| new_bytes >= begun::SIZE_MIN);
            match name
                .as_ref()
                .and_then(|it| begun::create(&self.folder, it, Mode::RUSR | Mode::WUSR))
            {
                Some(file) => Ok((file, name)),
                None => Ok((unnamed_file(&self.folder)?, None)),
            }
        };
        create().map_err(|error| explain(&entry.path, &error))
    }

    fn keep(&mut self, entry: &Entry, mut new: File, name: Self::New) -> io::Result<()> {
        self.discard(name);
        // Two downloads must not both add the new bytes.
        let is_locked = matches!(self.file.try_lock(), Err(TryLockError::WouldBlock));
        if is_locked || Stamp::from(&fstat(&self.file)?) != Stamp::from(&self.about) {
            return Ok(());
        }
        new.rewind()?;
        let appended = io::copy(&mut new, &mut self.file);
        if let Err(error) = appended {
            self.file.set_len(self.about.st_size.cast_unsigned())?;
            return Err(explain(&entry.path, &error));
        }
        if let Some(modified) = entry.modified {
            let _ = futimens(&self.file, &timestamps(modified));
        }
        self.destination.note(&self.folder, &self.name, &entry.path, &entry.kind)
    }

    /// The file here is not the beginning of the new one.
    fn skips_changed(&self) -> bool {
        true
    }

    fn discard(&mut self, name: Self::New) {
        let _ = name.map(|name| unlinkat(&self.folder, name, AtFlags::empty()));
    }

    fn begun(&mut self, entry: &Entry) -> Option<(File, Self::New)> {
        let name = self.begun_name(entry)?;
        Some((begun::take(&self.folder, &name, None, Duration::ZERO)?, Some(name)))
    }

    fn suspend(&mut self, entry: &Entry, name: Self::New) {
        if let Some(name) = name {
            self.destination.leave(&self.folder, split(&entry.path).0, &name);
        }
    }
}
