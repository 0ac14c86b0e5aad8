//! Writes files that arrive into a folder: of a user, who may have changed files there, or of a
//! task, which may be running.
//!
//! Files appear when they are complete. No link is followed that did not exist before, so that
//! nothing is written outside of the folder.

mod links;
mod own;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Arc, Weak};

use bytesize::ByteSize;
use parking_lot::Mutex;
use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, fchmod, fchown, mkdirat, openat, readlinkat,
    renameat, statat, unlinkat,
};
use rustix::io::Errno;
use serde_bytes::ByteBuf;

use self::own::Own;
use super::collect::WhileWanted;
use super::fetch::{FetchError, manifest, receive, while_wanted};
use super::hash_file;
use super::incoming::{Incoming, Target};
use super::selection::Selection;
use super::stamp::{FileTime, UNFINISHED, changed, is_special, new_name};
use crate::model::files::{Entry, FileHash, Kind, Manifest, join, split};
use crate::model::text::printable_bytes;
use crate::model::transfer::ToSource;
use crate::runtime::{Lane, Space};
use crate::wire::stream::Ends;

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
    /// If set, the present files are compared only while somebody has this.
    wanted: Option<Weak<()>>,
    state: Arc<Mutex<State>>,
}

/// When files count as changed, and what is added to the names of those that arrive then.
#[derive(Clone, Debug)]
pub(crate) struct Guard {
    /// Files that were changed at this time or later are not replaced.
    pub(crate) since: FileTime,
    pub(crate) suffix: String,
    /// The attempt of the job from which the files come.
    pub(crate) attempt: u64,
    /// Whether a later transfer follows. Only that one reads files again that have arrived before.
    pub(crate) is_early: bool,
}

#[derive(Debug, Default)]
struct State {
    /// The sizes of the files that have arrived.
    arrived: BTreeMap<Vec<u8>, u64>,
    /// The files that were written here with a guard, and where that is stored.
    own: BTreeMap<Vec<u8>, Own>,
    journal: Option<File>,
    /// The files of the last transfer.
    latest: Arc<Manifest>,
    /// Links that were not created, and why.
    refused: BTreeMap<Vec<u8>, &'static str>,
    /// The folders without files that an earlier delivery has not completed.
    swept: BTreeSet<Vec<u8>>,
}

/// What has arrived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub(crate) files: usize,
    pub(crate) bytes: u64,
    /// The first files that were written beside others, which had changed here.
    pub(crate) beside: Vec<String>,
    /// The first links that were not created, and why.
    pub(crate) refused: Vec<(ByteBuf, String)>,
}

impl Destination {
    pub(crate) fn new(top: OwnedFd, selection: Selection) -> Self {
        let (top, selection, state) = (top.into(), selection.into(), Arc::default());
        Self { top, selection, renamed: None, owner: None, guard: None, wanted: None, state }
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
        let refused = std::mem::take(&mut state.refused).into_iter().take(BESIDE_MAX);
        let is_beside = |(here, own): &(&Vec<u8>, &Own)| {
            own.path != **here && arrived.contains_key(own.path.as_slice())
        };
        let beside = state.own.iter().filter(is_beside);
        Receipt {
            files: arrived.len(),
            bytes: arrived.values().sum(),
            beside: beside.take(BESIDE_MAX).map(|(path, _)| printable_bytes(path)).collect(),
            refused: refused.map(|(path, why)| (path.into(), why.to_owned())).collect(),
        }
    }

    /// Returns when all that has arrived is on disk: the node of the job may remove it then.
    pub(crate) fn sync(&self) -> io::Result<()> {
        // What the user has named may be on another disk.
        let named = self.selection.literals().flat_map(|path| [path, split(path).0]);
        let folders = named.filter_map(|path| self.folder(path, false).ok());
        for folder in folders.chain([self.top.try_clone()?]) {
            #[cfg(target_os = "linux")]
            rustix::fs::syncfs(&folder)?;
            #[cfg(not(target_os = "linux"))]
            File::from(folder).sync_all()?;
        }
        Ok(())
    }

    /// The size of the disk, or of the largest one: a folder that the user has named may be on
    /// another disk. Nothing that is larger can arrive.
    pub(crate) fn size(&self) -> u64 {
        self.largest(|disk| disk.size)
    }

    /// The largest of these numbers.
    fn largest(&self, bytes: impl Fn(Space) -> u64) -> u64 {
        let named = self.selection.literals().filter_map(|path| self.folder(path, false).ok());
        let bytes = |folder: &OwnedFd| Space::of_open(folder).map_or(0, &bytes);
        named.map(|folder| bytes(&folder)).chain([bytes(&self.top)]).max().unwrap_or(0)
    }

    /// Gets the files of a manifest from the other end, and tells it how that has ended.
    pub(crate) async fn fetch(
        &self,
        hash: FileHash,
        ends: &mut Ends,
        disk: &Lane,
    ) -> Result<(), FetchError> {
        let fetched = self.fetch_all(hash, ends, disk).await;
        let last = match &fetched {
            Ok(()) => ToSource::Done,
            Err(FetchError::Stream(_) | FetchError::Refused(_) | FetchError::Unreadable(_)) => {
                return fetched;
            }
            Err(FetchError::Changed(index, _)) => ToSource::Changed(*index),
            Err(error) => ToSource::Failed { why: error.to_string() },
        };
        // If it is gone, it does not need the answer.
        let _ = ends.1.message(&last).await;
        fetched
    }

    async fn fetch_all(
        &self,
        hash: FileHash,
        (reader, writer): &mut Ends,
        disk: &Lane,
    ) -> Result<(), FetchError> {
        writer.message(&ToSource::Manifest(hash)).await?;
        let (_, manifest) = manifest(reader, hash, disk).await?;
        // Nothing has been written yet.
        self.selection.check(&manifest)?;
        let asked = Arc::new(());
        let target = Self { wanted: Some(Arc::downgrade(&asked)), ..self.clone() };
        let all = Arc::clone(&manifest);
        let prepare = move || {
            let room = target.largest(Space::room);
            let incoming = Incoming::new(target, all)?;
            check_room(incoming.left, room).map(|()| incoming)
        };
        let incoming = while_wanted(reader, disk.run(prepare)).await??;
        if let Some((request, bytes)) = incoming.request(|_| false) {
            writer.message(&request).await?;
            let received =
                receive(reader, bytes, &mut Some(incoming), disk, &Default::default()).await;
            received.map_err(|error| match error {
                // It was there a moment ago: a program is writing it.
                FetchError::Refused(why) => FetchError::Unreadable(why),
                error => error,
            })?;
        }
        self.state.lock().latest = Arc::clone(&manifest);
        let this = self.clone();
        Ok(disk.run(move || this.link_all(&manifest)).await?)
    }

    /// The path of an entry here.
    fn local(&self, path: &[u8]) -> Vec<u8> {
        let Some(name) = &self.renamed else { return path.to_vec() };
        let rest = path.iter().position(|byte| *byte == b'/').map_or(&[][..], |at| &path[at..]);
        [name, rest].concat()
    }

    /// Opens a folder, and creates it if that is wanted.
    fn folder(&self, path: &[u8], create: bool) -> io::Result<OwnedFd> {
        let mut at = self.top.as_fd().try_clone_to_owned()?;
        let mut end = 0;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            end += name.len() + usize::from(end > 0);
            let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY;
            let flags = match self.selection.names(&path[..end]) {
                true => flags,
                false => flags | OFlags::NOFOLLOW,
            };
            at = match openat(&at, name, flags, Mode::empty()) {
                Err(Errno::NOENT) if create => {
                    mkdirat(&at, name, Mode::from_raw_mode(0o777))?;
                    let new = openat(&at, name, flags, Mode::empty())?;
                    self.give(&new)?;
                    new
                }
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    let told =
                        format!("{} is a file or a link here", printable_bytes(&path[..end]));
                    return Err(io::Error::new(io::ErrorKind::NotADirectory, told));
                }
                opened => opened?,
            };
        }
        Ok(at)
    }

    /// Gives a new file or folder to its owner. Not by its name, which may lead to another file by
    /// now.
    fn give(&self, new: &OwnedFd) -> io::Result<()> {
        let Some((user, group)) = self.owner else { return Ok(()) };
        Ok(fchown(new, Some(Uid::from_raw(user)), Some(Gid::from_raw(group)))?)
    }

    /// Gives a new file the permissions of the one that it will replace, as `cp` does.
    fn keep_permissions(&self, folder: &OwnedFd, name: &[u8], new: &OwnedFd) -> io::Result<()> {
        let Ok(old) = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) else { return Ok(()) };
        if FileType::from_raw_mode(old.st_mode) != FileType::RegularFile {
            return Ok(());
        }
        if self.owner.is_none() {
            // Only root can give files away.
            let (user, group) = (Uid::from_raw(old.st_uid), Gid::from_raw(old.st_gid));
            let _ = fchown(new, Some(user), Some(group));
        }
        Ok(fchmod(new, Mode::from_raw_mode(old.st_mode & 0o777))?)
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
                        .is_ok_and(|file| self.hash(file.into()).is_ok_and(|it| it == *hash))
            }
            Kind::Link(to) => readlinkat(folder, name, Vec::new())
                .is_ok_and(|found| found.as_bytes() == to.as_slice()),
            Kind::Folder => FileType::from_raw_mode(about.st_mode) == FileType::Directory,
        }
    }

    /// The hash of a file, which may be one of a task and have any size.
    fn hash(&self, file: File) -> io::Result<FileHash> {
        let go_on = |_| self.wanted.as_ref().is_none_or(|it| it.strong_count() > 0);
        Ok(hash_file(WhileWanted { file, read: 0, go_on })?.0)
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

    /// The name that a new file gets: another one if that here was changed by somebody else, or is
    /// no file. `None` if it is here under such a name.
    fn free_name(&self, folder: &OwnedFd, path: &[u8], kind: &Kind) -> Option<Vec<u8>> {
        let (above, name) = split(path);
        let Some(Guard { since, suffix, .. }) = &self.guard else { return Some(name.to_vec()) };
        let mut free = name.to_vec();
        for number in 2.. {
            let Ok(found) = statat(folder, free.as_slice(), AtFlags::SYMLINK_NOFOLLOW) else {
                break;
            };
            let is_own = self.state.lock().own.get(&join(above, &free)).map(|own| own.stamp)
                == Some(changed(&found));
            if !is_special(&found) && (is_own || changed(&found).1 < *since) {
                break;
            }
            if self.has(folder, &free, kind) {
                return None;
            }
            // The user may edit that one, too.
            free = match number {
                2 => [name, b".", suffix.as_bytes()].concat(),
                _ => {
                    [name, b".", suffix.as_bytes(), format!("-{}", number - 1).as_bytes()].concat()
                }
            };
        }
        Some(free)
    }

    /// The name of a file of this transfer that is not complete.
    fn new_name(&self) -> Vec<u8> {
        new_name(self.guard.as_ref().map_or("copy", |guard| &guard.suffix))
    }

    /// Removes what an earlier delivery of the same job has not completed, before the first file of
    /// this one is written here.
    fn sweep(&self, folder: &OwnedFd, path: &[u8]) {
        let Some(Guard { suffix, .. }) = &self.guard else { return };
        // Held until the end, so that nothing new is removed.
        let mut state = self.state.lock();
        if !state.swept.insert(path.to_vec()) {
            return;
        }
        let old = [UNFINISHED, suffix.as_bytes(), b"-"].concat();
        for entry in Dir::read_from(folder).into_iter().flatten().flatten() {
            if entry.file_name().to_bytes().starts_with(&old) {
                let _ = unlinkat(folder, entry.file_name(), AtFlags::empty());
            }
        }
    }

    /// Gives a new file or link its name.
    fn place(&self, folder: &OwnedFd, new: &[u8], path: &[u8], kind: &Kind) -> io::Result<()> {
        let above = split(path).0;
        let size = kind.content().map_or(0, |(_, size)| size);
        let Some(name) = self.free_name(folder, path, kind) else {
            // Another delivery has brought it meanwhile.
            unlinkat(folder, new, AtFlags::empty())?;
            self.state.lock().arrived.insert(path.to_vec(), size);
            return Ok(());
        };
        let existed = statat(folder, name.as_slice(), AtFlags::SYMLINK_NOFOLLOW).is_ok();
        renameat(folder, new, folder, name.as_slice())?;
        let (mut state, all) = (self.state.lock(), join(above, &name));
        if let Some(Guard { attempt, .. }) = self.guard {
            let stamp = changed(&statat(folder, name.as_slice(), AtFlags::SYMLINK_NOFOLLOW)?);
            let has_replaced = existed && state.own.get(&all).is_none_or(|own| own.has_replaced);
            state.set_own(
                &all,
                Some(Own {
                    path: path.to_vec().into(),
                    stamp,
                    kind: kind.clone(),
                    attempt,
                    has_replaced,
                }),
            );
        }
        state.arrived.insert(path.to_vec(), size);
        Ok(())
    }
}

impl Target for Destination {
    /// The folder, the name of the file there, and the path that it will get.
    type New = (OwnedFd, Vec<u8>, Vec<u8>);

    fn missing(&mut self, manifest: &Manifest) -> io::Result<Vec<u32>> {
        self.make_way(manifest);
        let mut missing = Vec::new();
        for (index, Entry { path, kind }) in (0..).zip(&manifest.entries) {
            if *kind == Kind::Folder || self.has_arrived_before(path, kind) {
                continue;
            }
            let path = self.local(path);
            let above = split(&path).0;
            if let Ok(folder) = self.folder(above, false) {
                self.check_replaced(&folder, &path, kind)?;
                self.sweep(&folder, above);
                let free = self.free_name(&folder, &path, kind);
                if free.as_ref().is_none_or(|name| self.has(&folder, name, kind)) {
                    self.protect(
                        &folder,
                        &free.map_or_else(|| path.clone(), |name| join(above, &name)),
                    );
                    continue;
                }
            }
            if kind.content().is_some() {
                missing.push(index);
            }
        }
        Ok(missing)
    }

    fn create(&mut self, entry: &Entry) -> io::Result<(File, Self::New)> {
        let path = self.local(&entry.path);
        let Kind::File { executable, private, size, .. } = entry.kind else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let mode = if executable { 0o777 } else { 0o666 };
        let mode = Mode::from_raw_mode(if private { mode & 0o700 } else { mode });
        let create = || {
            let (folder, new) = (self.folder(split(&path).0, true)?, self.new_name());
            check_room(size, Space::of_open(&folder)?.room())?;
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = openat(&folder, new.as_slice(), flags, mode)?;
            self.give(&file)?;
            if self.guard.is_none() {
                self.keep_permissions(&folder, split(&path).1, &file)?;
            }
            Ok((file.into(), (folder, new)))
        };
        let (file, (folder, new)) = create().map_err(|error| explain(&path, &error))?;
        Ok((file, (folder, new, path)))
    }

    fn keep(&mut self, entry: &Entry, file: File, new: Self::New) -> io::Result<()> {
        drop(file);
        let placed = self.place(&new.0, &new.1, &new.2, &entry.kind);
        placed.map_err(|error| {
            let explained = explain(&new.2, &error);
            self.discard(new);
            explained
        })
    }

    /// A database may change all the time. It comes at the end.
    fn skips_changed(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.is_early)
    }

    fn discard(&mut self, (folder, new, _): Self::New) {
        let _ = unlinkat(&folder, new.as_slice(), AtFlags::empty());
    }
}

/// Refuses files that would fill a disk. A file with holes may have no bytes on its node, and more
/// than any disk here.
fn check_room(bytes: u64, room: u64) -> io::Result<()> {
    if bytes <= room {
        return Ok(());
    }
    let [bytes, room] = [bytes, room].map(|it| ByteSize(it).display().si());
    let why = format!("{bytes} do not fit: the disk has room for only {room}");
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

fn explain(path: &[u8], error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot write {}: {error}", printable_bytes(path)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::path::{Path, PathBuf};

    use super::*;
    use crate::content::{Request, Serve, Source, file_time, hash};
    use crate::model::cbor;
    use crate::model::stream::Frame;
    use crate::model::transfer::ToFetcher;
    use crate::wire::stream::{StreamError, pipe, split as split_stream};

    struct Place {
        root: tempfile::TempDir,
        /// Here the files come from.
        from: PathBuf,
        /// There they go.
        to: PathBuf,
    }

    fn place(files: &[(&str, &str)]) -> Place {
        let root = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| root.path().join(name));
        for folder in [&from, &to] {
            fs::create_dir(folder).unwrap();
        }
        for (path, text) in files {
            let path = from.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Place { root, from, to }
    }

    fn open(folder: &Path) -> OwnedFd {
        File::open(folder).unwrap().into()
    }

    fn destination(folder: &Path, patterns: &[&str]) -> Destination {
        let patterns: Vec<String> = patterns.iter().map(|it| (*it).to_owned()).collect();
        Destination::new(open(folder), Selection::new(&patterns).unwrap())
    }

    fn all_of(folder: &Path) -> (FileHash, Serve) {
        let source = Source { top: open(folder), owner: None, follows: false, unchanged: None };
        let mut found = source.find(&Selection::new(&[String::new()]).unwrap()).unwrap();
        let manifest = source.read(&mut found, |_| true).unwrap();
        source.serve(found, manifest, Lane::new(1))
    }

    async fn send((hash, serve): &(FileHash, Serve), to: &Destination) -> Result<(), FetchError> {
        let (near, far) = pipe();
        let (mut near, mut far) = (split_stream(near), split_stream(far));
        let answer = async {
            while let Ok(Request::Contents(contents)) = serve.next(&mut far).await {
                serve.send(contents, &mut far).await.unwrap().unwrap();
            }
        };
        let disk = Lane::new(1);
        tokio::join!(to.fetch(*hash, &mut near, &disk), answer).0
    }

    fn read(path: impl AsRef<Path>) -> String {
        fs::read_to_string(path).unwrap()
    }

    #[tokio::test]
    async fn what_was_changed_here_is_never_replaced() {
        let files = [("a", "new"), ("b", "new"), ("in/c", "new"), ("same", "same")];
        let place = place(&files);
        let to = |name: &str| place.to.join(name);
        fs::write(to("a"), "before").unwrap();
        let since = loop {
            // The clock of a file system has steps of some milliseconds.
            let now = file_time(&open(&place.to)).unwrap();
            if now > changed(&statat(open(&place.to), "a", AtFlags::empty()).unwrap()).1 {
                break now;
            }
        };
        fs::write(to("b"), "mine").unwrap();
        fs::write(to("same"), "same").unwrap();
        let guard = Guard { since, suffix: "job-812".into(), attempt: 1, is_early: false };
        let all = destination(&place.to, &[""]).guard(guard);
        send(&all_of(&place.from), &all).await.unwrap();
        let receipt = all.take_receipt();
        assert_eq!((receipt.files, receipt.bytes), (3, 9));
        assert_eq!(receipt.beside, ["b.job-812"]);
        let now = ["a", "b", "b.job-812", "in/c"].map(|name| read(to(name)));
        assert_eq!(now, ["new", "mine", "new", "new"]);
        // While the job runs, its files come again and again.
        fs::write(place.from.join("in/c"), "newer").unwrap();
        send(&all_of(&place.from), &all).await.unwrap();
        assert_eq!((read(to("in/c")), all.take_receipt().files), ("newer".into(), 1));
        fs::write(to("in/c"), "mine").unwrap();
        fs::write(place.from.join("in/c"), "newest").unwrap();
        send(&all_of(&place.from), &all).await.unwrap();
        assert_eq!((read(to("in/c")), read(to("in/c.job-812"))), ("mine".into(), "newest".into()));
        // The user merges both.
        fs::write(to("in/c.job-812"), "merging").unwrap();
        for (text, expected) in [("4", "4"), ("5", "5")] {
            fs::write(place.from.join("in/c"), text).unwrap();
            send(&all_of(&place.from), &all).await.unwrap();
            assert_eq!(read(to("in/c.job-812-2")), expected);
        }
        assert_eq!((read(to("in/c")), read(to("in/c.job-812"))), ("mine".into(), "merging".into()));
        assert_eq!(fs::read_dir(&place.to).unwrap().count(), 5, "no file is left over");
    }

    /// A daemon that was killed starts the delivery again, perhaps while the first one still runs.
    #[tokio::test]
    async fn a_repeated_delivery_leaves_nothing_behind() {
        let place = place(&[("runs/a", "new"), ("runs/b", "new")]);
        fs::create_dir(place.to.join("runs")).unwrap();
        fs::write(place.to.join("runs/.gpuvine-job-812-1-0"), "half").unwrap();
        fs::write(place.to.join("runs/.gpuvine-job-8-1-0"), "of another job").unwrap();
        let guard = Guard { since: (0, 0), suffix: "job-812".into(), attempt: 1, is_early: false };
        let mut to = destination(&place.to, &["runs"]).guard(guard);
        let kind = Kind::File { hash: hash(b"new"), size: 3, executable: false, private: false };
        let entry = Entry { path: b"runs/a".to_vec().into(), kind };
        let (mut file, new) = to.create(&entry).unwrap();
        io::Write::write_all(&mut file, b"new").unwrap();
        fs::write(place.to.join("runs/a"), "new").unwrap();
        to.keep(&entry, file, new).unwrap();
        send(&all_of(&place.from), &to).await.unwrap();
        to.sync().unwrap();
        let receipt = to.take_receipt();
        assert_eq!((receipt.files, receipt.beside), (2, vec![]));
        let names = fs::read_dir(place.to.join("runs")).unwrap();
        let mut names: Vec<_> = names.map(|it| it.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, [".gpuvine-job-8-1-0", "a", "b"]);
    }

    /// Later, a program of the user would write through it.
    #[tokio::test]
    async fn links_to_other_files_of_the_user_are_refused() {
        let place = place(&[("runs/1/a", "a")]);
        symlink("../.git/hooks", place.from.join("runs/hooks")).unwrap();
        symlink("1/a", place.from.join("runs/latest")).unwrap();
        let to = destination(&place.to, &["runs"]);
        send(&all_of(&place.from), &to).await.unwrap();
        assert_eq!(read(place.to.join("runs/latest")), "a");
        assert!(!place.to.join("runs/hooks").is_symlink());
        let refused = to.take_receipt().refused;
        assert_eq!(refused.len(), 1);
        assert_eq!(refused[0].0.as_slice(), b"runs/hooks");
    }

    /// Before the fix, `runs/best` led to the `runs/keep` that was here.
    #[tokio::test]
    async fn no_link_leads_to_other_files_because_its_folder_got_another_name() {
        let place = place(&[("runs/keep", "job")]);
        symlink("../runs/keep", place.from.join("runs/best")).unwrap();
        symlink("keep", place.from.join("runs/latest")).unwrap();
        let to = destination(&place.to, &["runs"]).rename(Some(b"old-runs".to_vec()));
        send(&all_of(&place.from), &to).await.unwrap();
        assert_eq!(read(place.to.join("old-runs/latest")), "job");
        assert!(!place.to.join("old-runs/best").is_symlink());
        let refused = to.take_receipt().refused;
        assert_eq!(refused[0].0.as_slice(), b"old-runs/best");
    }

    /// A file with holes takes no space on its node.
    #[tokio::test]
    async fn files_that_would_fill_the_disk_are_refused() {
        let place = place(&[]);
        let size = Space::of(&place.to).unwrap().free - 1;
        let kind = Kind::File { hash: hash(b""), size, executable: false, private: false };
        let entry = Entry { path: b"a".to_vec().into(), kind };
        let mut to = destination(&place.to, &[""]);
        let refused = to.create(&entry).unwrap_err().to_string();
        assert!(refused.contains("do not fit: the disk has room for only"), "{refused}");
        let manifest = Manifest { entries: vec![entry] };
        let bytes: Arc<[u8]> = cbor::encode(&manifest).into();
        let hash = hash(&bytes);
        let open = Arc::new(|_: &Entry| File::open("/dev/null"));
        let serve = Serve { bytes, manifest: manifest.into(), open, disk: Lane::new(1) };
        let refused = send(&(hash, serve), &to).await;
        assert!(matches!(refused, Err(FetchError::Disk(_))), "{refused:?}");
        assert_eq!(fs::read_dir(&place.to).unwrap().count(), 0);
    }

    /// The node may lie. Before anything is written, the whole transfer fails.
    #[tokio::test]
    async fn only_what_was_asked_for_arrives() {
        let place = place(&[("runs/a", "a"), ("train.py", "evil")]);
        let to = destination(&place.to, &["runs"]);
        let refused = send(&all_of(&place.from), &to).await;
        assert!(matches!(refused, Err(FetchError::Unwanted(..))), "{refused:?}");
        let file = |path: &[u8]| {
            let kind = Kind::File { hash: hash(b""), size: 0, executable: true, private: false };
            Entry { path: path.to_vec().into(), kind }
        };
        let folder = |path: &[u8]| Entry { kind: Kind::Folder, ..file(path) };
        let link =
            |path: &[u8], to: &[u8]| Entry { kind: Kind::Link(to.to_vec().into()), ..file(path) };
        let runs = || folder(b"runs");
        for entries in [
            vec![file(b"../x")],
            vec![file(b"/etc/x")],
            vec![runs(), file(b"runs/../../x")],
            vec![runs(), file(b"runs/a\x1b[2J")],
            vec![runs(), folder(b"runs/.git"), file(b"runs/.git/config")],
            vec![runs(), link(b"runs/a", b"/etc/passwd")],
            vec![runs(), link(b"runs/a", b"../../x")],
            vec![link(b"runs", b".git"), file(b"runs/config")],
        ] {
            let manifest = Manifest { entries };
            let bytes: Arc<[u8]> = cbor::encode(&manifest).into();
            let hash = hash(&bytes);
            let open = Arc::new(|_: &Entry| File::open("/dev/null"));
            let told = format!("{manifest:?}");
            let serve = Serve { bytes, manifest: manifest.into(), open, disk: Lane::new(1) };
            let refused = send(&(hash, serve), &to).await;
            let is_refused =
                matches!(refused, Err(FetchError::Unwanted(..) | FetchError::Manifest(_)));
            assert!(is_refused, "{told}: {refused:?}");
        }
        assert_eq!(fs::read_dir(&place.to).unwrap().count(), 0);
    }

    /// A link from an earlier transfer must not lead later files out of the folder. The user's own
    /// `runs` may be on another disk.
    #[tokio::test]
    async fn only_links_that_the_user_names_are_followed() {
        let place = place(&[("runs/in/a", "a")]);
        let disk = place.root.path().join("disk");
        fs::create_dir_all(disk.join("other")).unwrap();
        symlink(&disk, place.to.join("runs")).unwrap();
        let to = destination(&place.to, &["runs"]);
        send(&all_of(&place.from), &to).await.unwrap();
        assert_eq!(read(disk.join("in/a")), "a");
        fs::remove_dir_all(disk.join("in")).unwrap();
        symlink("other", disk.join("in")).unwrap();
        let refused = send(&all_of(&place.from), &to).await.unwrap_err().to_string();
        assert!(refused.contains("runs/in is a file or a link here"), "{refused}");
        assert_eq!(fs::read_dir(disk.join("other")).unwrap().count(), 0);
        // Nor does a node create such a link in the place that its user names.
        fs::remove_dir_all(place.from.join("runs")).unwrap();
        symlink("x", place.from.join("runs")).unwrap();
        fs::remove_file(place.to.join("runs")).unwrap();
        send(&all_of(&place.from), &to).await.unwrap();
        assert!(!place.to.join("runs").is_symlink());
    }

    /// A task swaps a folder and a file for links while files arrive there.
    #[test]
    fn links_that_appear_during_a_transfer_lead_nowhere() {
        let place = place(&[]);
        let [folder, before, outside] =
            ["to/in", "to/before", "outside"].map(|name| place.root.path().join(name));
        fs::create_dir_all(&outside).unwrap();
        let kind = Kind::File { hash: hash(b""), size: 0, executable: false, private: false };
        let entry = Entry { path: b"in/a".to_vec().into(), kind };
        let mut to = destination(&place.to, &[""]);
        let (file, new) = to.create(&entry).unwrap();
        symlink(outside.join("a"), folder.join("a")).unwrap();
        fs::rename(&folder, &before).unwrap();
        symlink(&outside, &folder).unwrap();
        to.keep(&entry, file, new).unwrap();
        assert!(to.create(&entry).is_err() && !before.join("a").is_symlink());
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
    }

    /// As root, it could be `/dev/null`.
    #[tokio::test]
    async fn only_files_are_replaced() {
        let place = place(&[("a", "new")]);
        fs::write(place.to.join("other"), "mine").unwrap();
        symlink("other", place.to.join("a")).unwrap();
        let copied = || destination(&place.to, &[""]);
        let refused = send(&all_of(&place.from), &copied()).await.unwrap_err().to_string();
        assert!(refused.contains("cannot write a: there is a link"), "{refused}");
        fs::remove_file(place.to.join("a")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(place.to.join("a")).unwrap();
        let refused = send(&all_of(&place.from), &copied()).await.unwrap_err().to_string();
        assert!(refused.contains("cannot write a: there is a device"), "{refused}");
        // Results of a job never fail for that.
        let guard =
            Guard { since: (i64::MAX, 0), suffix: "job-812".into(), attempt: 1, is_early: false };
        send(&all_of(&place.from), &copied().guard(guard)).await.unwrap();
        assert_eq!(read(place.to.join("a.job-812")), "new");
        assert!(fs::read(place.to.join("a")).is_err() && read(place.to.join("other")) == "mine");
    }

    /// A task can have a file of any size where its user sends another one.
    #[tokio::test]
    async fn comparing_ends_when_the_other_end_is_gone() {
        let place = place(&[]);
        let size = 1 << 43;
        File::create(place.to.join("a")).unwrap().set_len(size).unwrap();
        let kind = Kind::File { hash: hash(b""), size, executable: false, private: false };
        let manifest = Manifest { entries: vec![Entry { path: b"a".to_vec().into(), kind }] };
        let bytes = cbor::encode(&manifest);
        let hash = hash(&bytes);
        let (near, far) = pipe();
        let (mut near, (mut reader, mut writer)) = (split_stream(near), split_stream(far));
        let (to, disk) = (destination(&place.to, &[""]), Lane::new(1));
        let answer = async {
            assert_eq!(reader.message::<ToSource>().await.unwrap(), ToSource::Manifest(hash));
            writer.message(&ToFetcher::Sending(bytes.len() as u64)).await.unwrap();
            writer.put::<()>(&Frame::Data { output: None, offset: 0, bytes: bytes.into() });
            writer.send().await.unwrap();
            // The connection still takes what is sent, as that to another node may.
            writer.close().await;
            reader
        };
        let (fetched, _reader) = tokio::join!(to.fetch(hash, &mut near, &disk), answer);
        assert!(matches!(fetched, Err(FetchError::Stream(StreamError::Closed))), "{fetched:?}");
        // The thread is free again.
        disk.run(|| Ok(())).await.unwrap();
    }

    #[tokio::test]
    async fn no_special_permission_arrives() {
        let place = place(&[("a", "a")]);
        fs::set_permissions(place.from.join("a"), fs::Permissions::from_mode(0o6777)).unwrap();
        let to = destination(&place.to, &[""]).rename(Some(b"b".to_vec()));
        send(&all_of(&place.from), &to).await.unwrap();
        let mode = fs::metadata(place.to.join("b")).unwrap().permissions().mode();
        assert_eq!(mode & 0o7100, 0o100);
        // An existing file keeps its own ones.
        fs::write(place.to.join("b"), "old").unwrap();
        fs::set_permissions(place.to.join("b"), fs::Permissions::from_mode(0o640)).unwrap();
        send(&all_of(&place.from), &to).await.unwrap();
        let mode = fs::metadata(place.to.join("b")).unwrap().permissions().mode();
        assert_eq!((read(place.to.join("b")), mode & 0o7777), ("a".into(), 0o640));
    }
}
