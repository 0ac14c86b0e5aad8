//! Writes files that arrive into a folder: of a user, who may have changed files there, or of a
//! task, which may be running.
//!
//! Files appear when they are complete. Only links of the user are followed, so the other end
//! cannot choose a place outside of the folder.

mod aliases;
mod append;
mod comparison;
mod database;
mod folders;
mod guard;
mod links;
mod own;
mod permissions;
mod sorting;
mod staging;
mod stand_in;
mod sweep;
mod transfer;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use bytesize::ByteSize;
use parking_lot::Mutex;
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, openat, readlinkat, renameat, statat, unlinkat, utimensat,
};
use serde_bytes::ByteBuf;
use tokio::sync::watch;

use self::aliases::Aliases;
pub(crate) use self::comparison::Difference;
pub(crate) use self::guard::Guard;
use self::guard::content_of;
use self::own::Own;
use self::staging::Staging;
use self::sweep::mark_complete;
use super::Appendix;
use super::hash_start;
use super::incoming::Target;
use super::private_folders::PrivateFolders;
use super::selection::Selection;
use super::whole::Interrupted;
use crate::best_effort;
use crate::fs::space::Space;
use crate::fs::stamp::{Stamp, new_name, timestamps};
use crate::model::files::{Entry, FileHash, Kind, Manifest, join, split};
use crate::model::text::printable_bytes;
use crate::results::marks::Marker;
use crate::results::rule::Conflict;
use crate::results::scope::Left;

/// How many of the files that were written beside others are named.
const BESIDE_MAX: usize = 10;

/// A folder that files are written into. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    top: Arc<OwnedFd>,
    /// What may arrive.
    selection: Arc<Selection>,
    /// Replaces the first name of each path.
    renamed: Option<Vec<u8>>,
    /// The user and the group that get the files.
    owner: Option<(u32, u32)>,
    /// Protects files that were changed here.
    guard: Option<Guard>,
    marker: Arc<Marker>,
    /// If set, the present files are compared only while somebody has this.
    wanted: Option<Weak<()>>,
    /// Set during a transfer from a job that has not succeeded, or not yet.
    interrupted: Option<Interrupted>,
    /// The entries of the present transfer that its scope does not let through.
    left_on_node: Arc<Left>,
    /// The entries that one pass of a transfer leaves to the next pass.
    postponed: Arc<BTreeSet<ByteBuf>>,
    /// Set during a pass.
    staging: Option<Arc<Mutex<Staging>>>,
    /// The bytes of the present transfer that have not arrived.
    pub(crate) left: watch::Sender<u64>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The sizes of the files that have arrived.
    arrived: BTreeMap<Vec<u8>, u64>,
    /// The files that were written here with a guard, and where that is stored.
    own: BTreeMap<Vec<u8>, Own>,
    journal: Option<File>,
    /// The files of the last transfer, and those of them that it has left on their node.
    latest: Arc<Manifest>,
    left_on_node: Arc<Left>,
    /// How many files of the user were deleted.
    deleted: usize,
    /// The files that were not replaced, and why.
    conflicts: BTreeMap<Vec<u8>, Conflict>,
    /// The new names of the earlier results that have made room.
    set_aside: Vec<Vec<u8>>,
    /// Links that were not created, and why.
    refused: BTreeMap<Vec<u8>, &'static str>,
    /// The folders without files that an earlier delivery has not completed.
    swept: BTreeSet<Vec<u8>>,
    /// The beginnings that interrupted transfers have left of the files of this one.
    begun: BTreeSet<Vec<u8>>,
    /// Those of other files, which may still be wanted.
    unclaimed: BTreeSet<Vec<u8>>,
    aliases: Aliases,
    /// The links that were followed, although the user has not named them.
    followed: BTreeSet<Vec<u8>>,
    /// The folders of the transfer that are private if they are created, by their paths here.
    private_folders: PrivateFolders,
    appendix: Appendix,
    /// See [`Destination::note_cut_checkpoints`].
    cut: BTreeSet<Vec<u8>>,
    /// The large files that a transfer is bringing, as far as the job still has them.
    coming: Option<Vec<Entry>>,
    /// A file that has arrived without the rest of its checkpoint.
    unplaced: Option<ByteBuf>,
    /// The hashes of protected files, so that each version is read once.
    hashed: HashMap<Vec<u8>, (Stamp, FileHash)>,
    /// A database that a program here has kept from being written.
    busy: Option<Vec<u8>>,
}

/// What has arrived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub(crate) files: usize,
    pub(crate) bytes: u64,
    /// How many files that were here before the job were deleted.
    pub(crate) deleted: usize,
    /// How many files of a shared path come later, because a job is writing them.
    pub(crate) open: usize,
    /// The first files that were written beside others, and why those were kept.
    pub(crate) beside: Vec<(String, Conflict)>,
    /// The new names of the earlier results that have made room.
    pub(crate) set_aside: Vec<String>,
    /// The first links that were not created, and why.
    pub(crate) refused: Vec<(ByteBuf, String)>,
}

impl Destination {
    pub(crate) fn new(top: OwnedFd, selection: Selection) -> Self {
        Self {
            top: top.into(),
            selection: selection.into(),
            renamed: None,
            owner: None,
            guard: None,
            marker: Marker::new().into(),
            wanted: None,
            interrupted: None,
            left_on_node: Arc::default(),
            postponed: Arc::default(),
            staging: None,
            left: watch::Sender::default(),
            state: Arc::default(),
        }
    }

    /// Gives the only file or folder that arrives another name.
    pub(crate) fn rename(self, name: Option<Vec<u8>>) -> Self {
        Self { renamed: name, ..self }
    }

    /// Gives the files to another user.
    pub(crate) fn owned_by(self, owner: Option<(u32, u32)>) -> Self {
        Self { owner, ..self }
    }

    /// Protects files that are changed here.
    pub(crate) fn guard(self, guard: Guard) -> Self {
        Self { guard: Some(guard), ..self }
    }

    /// What has arrived since the last call. A file counts once, however often it has arrived.
    pub(crate) fn take_receipt(&self) -> Receipt {
        let mut state = self.state.lock();
        let arrived = std::mem::take(&mut state.arrived);
        let refused = std::mem::take(&mut state.refused).into_iter();
        let refused = refused.chain(state.aliases.take_refused()).take(BESIDE_MAX);
        let deleted = std::mem::take(&mut state.deleted);
        let set_aside = std::mem::take(&mut state.set_aside);
        let is_beside = |(here, own): &(&Vec<u8>, &Own)| {
            own.path != **here && arrived.contains_key(own.path.as_slice())
        };
        let beside = state.own.iter().filter(is_beside).map(|(here, own)| {
            let why = state.conflicts.get(own.path.as_slice()).copied();
            (printable_bytes(here), why.unwrap_or(Conflict::Changed))
        });
        Receipt {
            files: arrived.len(),
            bytes: arrived.values().copied().fold(0, u64::saturating_add),
            deleted,
            open: 0,
            beside: beside.take(BESIDE_MAX).collect(),
            set_aside: set_aside.iter().map(|path| printable_bytes(path)).collect(),
            refused: refused.map(|(path, why)| (path.into(), why.to_owned())).collect(),
        }
    }

    /// The files of the last transfer, and those of them that it has left on their node.
    pub(crate) fn latest(&self) -> (Arc<Manifest>, Arc<Left>) {
        let state = self.state.lock();
        (Arc::clone(&state.latest), Arc::clone(&state.left_on_node))
    }

    /// Whether a file here has kept a result from its name.
    pub(crate) fn has_conflicts(&self) -> bool {
        !self.state.lock().conflicts.is_empty()
    }

    /// The path of an entry here.
    fn local(&self, path: &[u8]) -> Vec<u8> {
        let Some(name) = &self.renamed else { return path.to_vec() };
        let rest = path.iter().position(|byte| *byte == b'/').map_or(&[][..], |at| &path[at..]);
        [name, rest].concat()
    }

    /// Whether a file or link is here with the content of this entry.
    fn has(&self, folder: &OwnedFd, name: &[u8], kind: &Kind) -> bool {
        let Ok(about) = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) else { return false };
        match kind {
            Kind::File { hash, size, .. } => {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let is_file = FileType::from_raw_mode(about.st_mode) == FileType::RegularFile;
                is_file
                    && u64::try_from(about.st_size) == Ok(*size)
                    && openat(folder, name, flags, Mode::empty())
                        .is_ok_and(|file| self.hash(&file.into()).is_ok_and(|it| it == *hash))
            }
            Kind::Link(to) => readlinkat(folder, name, Vec::new())
                .is_ok_and(|found| found.as_bytes() == to.as_slice()),
            Kind::Folder => FileType::from_raw_mode(about.st_mode) == FileType::Directory,
        }
    }

    /// The hash of a file, which may be one of a task and have any size.
    fn hash(&self, file: &File) -> io::Result<FileHash> {
        Ok(hash_start(file, file.metadata()?.len(), |_| self.is_wanted())?.0)
    }

    /// False on a thread whose transfer was dropped. No file is read there, so each looks changed.
    fn is_wanted(&self) -> bool {
        self.wanted.as_ref().is_none_or(|wanted| wanted.strong_count() > 0)
    }

    /// Refuses to replace what `cp` would write into: devices, pipes, and files behind links.
    fn check_replaced(&self, folder: &OwnedFd, path: &[u8], kind: &Kind) -> io::Result<()> {
        let found = statat(folder, split(path).1, AtFlags::SYMLINK_NOFOLLOW);
        let what = match found.map(|it| FileType::from_raw_mode(it.st_mode)) {
            // With a guard, a new file gets another name: see `Self::free_name`.
            _ if self.guard.is_some() => return Ok(()),
            Err(_) | Ok(FileType::RegularFile | FileType::Directory) => return Ok(()),
            Ok(FileType::Symlink) if kind.content().is_none() => return Ok(()),
            Ok(FileType::Symlink) => "a link",
            Ok(_) => "a device, a pipe or a socket",
        };
        let error = io::Error::new(io::ErrorKind::AlreadyExists, format!("there is {what}"));
        Err(explain(path, &error))
    }

    /// The name of a file of this transfer that is not complete.
    fn new_name(&self) -> Vec<u8> {
        new_name(self.whose())
    }

    /// Gives a new file or link its name and its time. `path` is that of its entry here.
    fn place(&self, folder: &OwnedFd, new: &[u8], path: &[u8], entry: &Entry) -> io::Result<()> {
        let Some(name) = self.choose_name(folder, new, path, entry)? else { return Ok(()) };
        renameat(folder, new, folder, name.as_slice())?;
        self.note_placed(folder, &name, path, entry)
    }

    /// Does all that comes before a new file or link gets its name. `None` if it needs none, and
    /// was removed.
    fn choose_name(
        &self,
        folder: &OwnedFd,
        new: &[u8],
        path: &[u8],
        entry: &Entry,
    ) -> io::Result<Option<Vec<u8>>> {
        let remove = || Ok(unlinkat(folder, new, AtFlags::empty()).map(|()| None)?);
        if self.is_superseded(path) || self.place_database(folder, new, path, entry)? {
            return remove();
        }
        let Some(name) = self.free_name(folder, path, entry) else {
            // Another delivery has brought it meanwhile.
            let size = entry.kind.content().map_or(0, |(_, size)| size);
            self.state.lock().arrived.insert(path.to_vec(), size);
            return remove();
        };
        if self.is_alias(folder, path) {
            return remove();
        }
        if name != split(path).1 && !self.is_wanted() {
            return Err(io::ErrorKind::TimedOut.into());
        }

        self.make_room(folder, &join(split(path).0, &name), entry)?;
        set_time(folder, new, entry);
        Ok(Some(name))
    }

    fn note_placed(
        &self,
        folder: &OwnedFd,
        name: &[u8],
        path: &[u8],
        entry: &Entry,
    ) -> io::Result<()> {
        tracing::debug!(
            path = ?String::from_utf8_lossy(&join(split(path).0, name)),
            "wrote a downloaded file: no local edit was in its place"
        );
        self.note_inode(folder, path);
        self.note(folder, name, path, &entry.kind)
    }

    /// Remembers that the entry with this path has arrived, under this name in its folder.
    fn note(&self, folder: &OwnedFd, name: &[u8], path: &[u8], kind: &Kind) -> io::Result<()> {
        if let Some(Guard { attempt, .. }) = self.guard {
            let stamp = Stamp::from(&statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?).version();
            let own = Own { path: path.to_vec().into(), stamp, kind: kind.clone(), attempt };
            self.state.lock().set_own(&join(split(path).0, name), Some(own));
            self.set_common(&join(split(path).0, name), content_of(kind), Some(stamp));
        }
        let size = kind.content().map_or(0, |(_, size)| size);
        self.state.lock().arrived.insert(path.to_vec(), size);
        Ok(())
    }
}

impl Target for Destination {
    /// The folder, the name of the file there, and the path that it will get.
    type New = (OwnedFd, Vec<u8>, Vec<u8>);

    fn missing(&mut self, manifest: &Manifest) -> io::Result<Vec<u32>> {
        self.make_way(manifest);
        let mut missing = Vec::new();
        for (index, entry @ Entry { path, kind, .. }) in (0..).zip(&manifest.entries) {
            if *kind == Kind::Folder || !self.is_due(entry) {
                continue;
            }
            let is_growing = self.guard.is_some() && manifest.growing.binary_search(path).is_ok();
            let path = self.local(path);
            let above = split(&path).0;
            let waits = self.waits_for_end(&path, entry);
            if let Ok(folder) = self.folder(above, false) {
                self.check_replaced(&folder, &path, kind)?;
                self.sweep(&folder, above);
                self.claim_begun(above, entry);
                if waits {
                    continue;
                }
                if self.guard.is_some() {
                    // An earlier transfer may have brought an empty folder with this name.
                    let _ = unlinkat(&folder, split(&path).1, AtFlags::REMOVEDIR);
                }
                let free = self.free_name(&folder, &path, entry);
                if free.as_ref().is_none_or(|name| self.has(&folder, name, kind)) {
                    self.note_inode(&folder, &path);
                    self.confirm(&folder, &path, free.as_deref(), entry)?;
                    continue;
                }
                // `append_all` could not extend it, so the job is writing it anew.
                if is_growing && free.is_some_and(|name| self.replaces(&join(above, &name), entry))
                {
                    continue;
                }
            }
            if kind.content().is_some() && !waits {
                missing.push(index);
            }
        }
        self.plan_staging(manifest, missing)
    }

    fn create(&mut self, entry: &Entry) -> io::Result<(File, Self::New)> {
        let path = self.local(&entry.path);
        let Kind::File { executable, private, size, .. } = entry.kind else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let mode = if executable { 0o777 } else { 0o666 };
        let mode = Mode::from_raw_mode(if private { mode & 0o700 } else { mode });
        let create = || {
            let folder = self.folder(split(&path).0, true)?;
            check_room(size, Space::of_open(&folder)?.room())?;
            let (file, new) = self.create_unfinished(&folder, self.begun_name(entry, 0), mode)?;
            self.give(&file)?;
            self.follow_permissions(&folder, split(&path).1, &entry.kind, &file)?;
            Ok((file.into(), (folder, new)))
        };
        let (file, (folder, new)) = create().map_err(|error| explain(&path, &error))?;
        Ok((file, (folder, new, path)))
    }

    fn keep(&mut self, entry: &Entry, file: File, new: Self::New) -> io::Result<()> {
        let (folder, name, path) = new;
        let name = mark_complete(&folder, name, &file).map_err(|error| explain(&path, &error))?;
        // Closing writes the file on NFS. Its lock has to last until it has its name.
        let _locked = file.try_clone();
        drop(file);
        self.stage(&folder, &name, &path, entry).inspect_err(|_| self.discard((folder, name, path)))
    }

    fn begun(&mut self, entry: &Entry) -> Option<(File, Self::New)> {
        let (name, path) = (self.begun_name(entry, 0)?, self.local(&entry.path));
        let folder = self.folder(split(&path).0, false).ok()?;
        let file = OwnedFd::from(self.take_begun(&folder, &name)?);
        // The file that it will replace may have got other permissions since.
        self.follow_permissions(&folder, split(&path).1, &entry.kind, &file).ok()?;
        Some((file.into(), (folder, name, path)))
    }

    fn suspend(&mut self, _: &Entry, (folder, name, path): Self::New) {
        self.leave(&folder, split(&path).0, &name);
    }

    /// A database may change all the time. It comes at the end.
    fn skips_changed(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.is_early)
    }

    fn skip(&mut self, entry: &Entry) -> io::Result<()> {
        self.do_without(&entry.path)
    }

    fn discard(&mut self, (folder, new, _): Self::New) {
        best_effort::unlink(&folder, new.as_slice());
    }
}

fn exists(folder: &OwnedFd, name: &[u8]) -> bool {
    statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()
}

/// Gives a file the modification time of an entry, if the file system and its owner allow that.
fn set_time(folder: &OwnedFd, name: &[u8], entry: &Entry) {
    if let Some(modified) = entry.modified {
        let _ = utimensat(folder, name, &timestamps(modified), AtFlags::SYMLINK_NOFOLLOW);
    }
}

/// Refuses files that would fill a disk. A file with holes may have no bytes on its node, and more
/// than any disk here.
fn check_room(bytes: u64, room: u64) -> io::Result<()> {
    if bytes <= room {
        return Ok(());
    }
    let [bytes, room] = [bytes, room].map(|it| ByteSize(it).display().si());
    let why = format!("{bytes} do not fit: the disk has only {room} free");
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

fn explain(path: &[u8], error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot write {}: {error}", printable_bytes(path)))
}

#[cfg(test)]
mod tests;
