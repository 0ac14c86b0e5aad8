//! Compares a folder with data with its hashes before a task reads it.
//!
//! To read a large data set for each task would take longer than many tasks. So all files are read
//! for the first task after the daemon has started, and after a day. In between, only those that
//! the file system says were changed.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use crate::best_effort;
use crate::clock;
use crate::content::checked::{Check, LISTS};
use crate::content::pack::{Index, is_pack};
use crate::content::store::{Folders, Store};
use crate::content::{Selection, Source, hash, hash_file, map_each, map_parallel};
use crate::fs::stamp::{FileTime, Stamp, file_time};
use crate::model::cbor;
use crate::model::data::JobData;
use crate::model::files::{Entry, FileHash, Manifest};
use crate::model::time::{Duration, Instant};
use crate::runtime::DataFolder;

const READ_ALL_AFTER: Duration = Duration::from_hours(24);

/// Looking for changes takes at most one part in so many of the time, unless it is this quick.
const SHARE: u32 = 100;
const QUICK: Duration = Duration::from_millis(100);

/// About how long that takes for one file.
const LOOK: Duration = Duration::from_micros(2);

/// How the name of the folder ends that has the indexes of a data set's packs, beside its list.
const INDEXES: &str = "packs";

impl Store {
    /// Whether a folder has the files of the manifest of this data. If not, the damaged contents
    /// are missing from then on, and the folder is set aside for the tasks that still read it.
    pub(crate) async fn check_data(&self, of: &JobData, data: &DataFolder) -> io::Result<bool> {
        let (folders, data) = (self.folders.clone(), data.clone());
        let (hash, is_packed) = (of.manifest, of.packed);
        self.disk.run(move || folders.check_data(hash, is_packed, &data)).await
    }
}

impl Folders {
    fn check_data(&self, hash: FileHash, is_packed: bool, data: &DataFolder) -> io::Result<bool> {
        let now = clock::now();
        let before = self.checked.0.lock().get(&data.path).copied();
        let before = before.filter(|check| now < check.read_again);
        if before.is_some_and(|check| now < check.look_again) {
            return Ok(true);
        }
        let at = self.time()?;
        // Packs are not flushed before they are unpacked, so a loss of power can leave only files.
        let Some(manifest) = self.list_of(hash, data, !is_packed)? else {
            return self.set_aside(data).map(|()| false);
        };
        let since = before.map(|check| check.at);
        let (packs, files): (Vec<_>, Vec<_>) = manifest.entries.iter().partition(|it| is_pack(it));
        let mut damaged =
            map_parallel(&files, |(), _, entry| io::Result::Ok(damage(&data.path, entry, since)))?;
        damaged.extend(map_each(&packs, |it| io::Result::Ok(self.pack_damage(data, it, since)))?);
        let damaged: Vec<FileHash> = damaged.into_iter().flatten().collect();
        if damaged.is_empty() {
            let took = if before.is_some() { clock::now().since(now) } else { Duration::ZERO };
            let look_again = next_look(now, took);
            let read_again = before.map_or(now + READ_ALL_AFTER, |check| check.read_again);
            self.checked.0.lock().insert(data.path.clone(), Check { at, look_again, read_again });
            return Ok(true);
        }
        tracing::warn!(folder = %data.path.display(), files = damaged.len(), "data is damaged");
        for content in damaged {
            let _ = self.check(hash, content);
        }
        self.set_aside(data).map(|()| false)
    }

    fn set_aside(&self, data: &DataFolder) -> io::Result<()> {
        self.checked.0.lock().remove(&data.path);
        best_effort::remove_file(self.list_path(data));
        fs::rename(&data.path, data.path.with_extension(format!("damaged-{}", clock::wall().0)))
    }

    /// A new folder has the files of this manifest, of which so many were in packs.
    pub(in crate::content) fn note_data(
        &self,
        data: &DataFolder,
        manifest: &Manifest,
        unpacked: usize,
    ) -> io::Result<()> {
        self.save_list(data, manifest)?;
        for entry in manifest.entries.iter().filter(|entry| is_pack(entry)) {
            let Some((pack, _)) = entry.kind.content() else { continue };
            let path = self.index_path(data, pack);
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(path, self.index(pack)?.bytes())?;
        }
        let now = clock::now();
        let look_again = next_look(now, LOOK * u32::try_from(unpacked).unwrap_or(u32::MAX));
        let check = Check { at: self.time()?, look_again, read_again: now + READ_ALL_AFTER };
        self.checked.0.lock().insert(data.path.clone(), check);
        Ok(())
    }

    /// Like [`damage`]: the content of a pack, if the files in the folder do not make it again.
    fn pack_damage(
        &self,
        data: &DataFolder,
        entry: &Entry,
        since: Option<FileTime>,
    ) -> Option<FileHash> {
        let (content, size) = entry.kind.content()?;
        let is_intact = || {
            let index = Index::read(&mut File::open(self.index_path(data, content))?)?;
            let items = index.items()?;
            let mut files = items.iter().filter(|item| item.size().is_some());
            let is_known = since.is_some()
                && files.all(|item| is_unchanged(&item.at(&data.path), since) == Some(true));
            io::Result::Ok(is_known || hash_file(index.pack(&data.path)?)? == (content, size))
        };
        (!is_intact().unwrap_or(false)).then_some(content)
    }

    fn index_path(&self, data: &DataFolder, pack: FileHash) -> PathBuf {
        self.list_path(data).with_extension(INDEXES).join(pack.to_string())
    }

    fn time(&self) -> io::Result<FileTime> {
        file_time(&File::open(self.root.join("new"))?.into())
    }

    fn list_path(&self, data: &DataFolder) -> PathBuf {
        self.root.join(LISTS).join(data.path.file_name().unwrap_or_default())
    }

    /// What a folder should have. For a download, and for data that an earlier version has stored,
    /// that is what it has when this is first called, if that `is_trusted`.
    fn list_of(
        &self,
        named: FileHash,
        data: &DataFolder,
        is_trusted: bool,
    ) -> io::Result<Option<Manifest>> {
        let saved = fs::read(self.list_path(data)).unwrap_or_default();
        let saved = saved.split_first_chunk().filter(|(sum, list)| hash(list).0 == **sum);
        if let Some(manifest) = saved.and_then(|(_, list)| cbor::decode(list).ok()) {
            return Ok(Some(manifest));
        }
        let manifest = match self.manifest(named)? {
            Some(bytes) => cbor::decode(&bytes).map_err(io::Error::other)?,
            None if !is_trusted => return Ok(None),
            None => {
                let source = Source::new(OwnedFd::from(File::open(&data.path)?).into());
                let mut found = source.find(&Selection::everything()).map_err(io::Error::other)?;
                source.read(&mut found, |_| true).map_err(io::Error::other)?
            }
        };
        self.save_list(data, &manifest)?;
        Ok(Some(manifest))
    }

    /// Also forgets the folders that were removed.
    fn save_list(&self, data: &DataFolder, manifest: &Manifest) -> io::Result<()> {
        for list in fs::read_dir(self.root.join(LISTS))?.flatten() {
            let folder = data.path.with_file_name(list.file_name()).with_extension("");
            if !folder.exists() {
                self.checked.0.lock().remove(&folder);
                best_effort::remove_with(&list.path(), |path| {
                    fs::remove_file(path).or_else(|_| fs::remove_dir_all(path))
                });
            }
        }
        let list = cbor::encode(manifest);
        let path = self.list_path(data);
        fs::write(&path, [&hash(&list).0, list.as_slice()].concat())?;
        File::open(path)?.sync_all()
    }
}

/// The content of an entry, if its file in this folder does not have it. A file that was not
/// changed `since` some time is not read.
fn damage(folder: &Path, entry: &Entry, since: Option<FileTime>) -> Option<FileHash> {
    let (content, size) = entry.kind.content()?;
    let path = folder.join(OsStr::from_bytes(&entry.path));
    let read = || File::open(&path).and_then(hash_file).is_ok_and(|it| it == (content, size));
    let is_intact = is_unchanged(&path, since).is_some_and(|is_known| is_known || read());
    (!is_intact).then_some(content)
}

/// Whether a file was not changed since this time. `None` if there is no such file.
fn is_unchanged(file: &Path, since: Option<FileTime>) -> Option<bool> {
    let found = fs::symlink_metadata(file).ok().filter(fs::Metadata::is_file)?;
    Some(since.is_some_and(|since| Stamp::from(&found).changed_at() < since))
}

/// When to look for changes again, if that takes so long.
fn next_look(now: Instant, takes: Duration) -> Instant {
    if takes < QUICK { now } else { now + takes * SHARE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpacked_files_without_their_list_are_not_trusted() {
        for is_packed in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let folders = Store::open(root.path().join("store"), None).unwrap().folders;
            let data = DataFolder { path: root.path().join("data"), group: None };
            fs::create_dir(&data.path).unwrap();
            fs::write(data.path.join("emptied"), "").unwrap();
            assert_eq!(folders.check_data(hash(b"lost"), is_packed, &data).unwrap(), !is_packed);
            assert_eq!(data.path.exists(), !is_packed);
        }
    }
}
