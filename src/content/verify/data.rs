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
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::clock;
use crate::content::checked::{Check, LISTS};
use crate::content::stamp::{FileTime, file_time};
use crate::content::store::{Folders, Store};
use crate::content::{Selection, Source, hash, hash_file, map_parallel};
use crate::model::cbor;
use crate::model::files::{Entry, FileHash, Manifest};
use crate::model::time::Duration;
use crate::runtime::DataFolder;

const READ_ALL_AFTER: Duration = Duration::from_hours(24);

/// Looking for changes takes at most one part in so many of the time, unless it is this quick.
const SHARE: u32 = 100;
const QUICK: Duration = Duration::from_millis(100);

impl Store {
    /// Whether a folder has the files of the manifest with this hash. If not, the damaged contents
    /// are missing from then on, and the folder is set aside for the tasks that still read it.
    pub(crate) async fn check_data(&self, hash: FileHash, data: &DataFolder) -> io::Result<bool> {
        let folders = self.folders.clone();
        let data = data.clone();
        self.disk.run(move || folders.check_data(hash, &data)).await
    }
}

impl Folders {
    fn check_data(&self, hash: FileHash, data: &DataFolder) -> io::Result<bool> {
        let now = clock::now();
        let before = self.checked.0.lock().get(&data.path).copied();
        let before = before.filter(|check| now < check.read_again);
        if before.is_some_and(|check| now < check.look_again) {
            return Ok(true);
        }
        let at = self.time()?;
        let manifest = self.list_of(hash, data)?;
        let damaged = map_parallel(&manifest.entries, |(), _, entry| {
            io::Result::Ok(damage(&data.path, entry, before.map(|check| check.at)))
        })?;
        let damaged: Vec<FileHash> = damaged.into_iter().flatten().collect();
        if damaged.is_empty() {
            let took = clock::now().since(now);
            let is_quick = before.is_none() || took < QUICK;
            let look_again = if is_quick { now } else { now + took * SHARE };
            let read_again = before.map_or(now + READ_ALL_AFTER, |check| check.read_again);
            self.checked.0.lock().insert(data.path.clone(), Check { at, look_again, read_again });
            return Ok(true);
        }
        tracing::warn!(folder = %data.path.display(), files = damaged.len(), "data is damaged");
        for content in damaged {
            let _ = self.check(hash, content);
        }
        self.checked.0.lock().remove(&data.path);
        let _ = fs::remove_file(self.list_path(data));
        fs::rename(&data.path, data.path.with_extension(format!("damaged-{}", clock::wall().0)))?;
        Ok(false)
    }

    /// A new folder has the files of this manifest.
    pub(in crate::content) fn note_data(
        &self,
        data: &DataFolder,
        manifest: &Manifest,
    ) -> io::Result<()> {
        self.save_list(data, manifest)?;
        let now = clock::now();
        let check = Check { at: self.time()?, look_again: now, read_again: now + READ_ALL_AFTER };
        self.checked.0.lock().insert(data.path.clone(), check);
        Ok(())
    }

    fn time(&self) -> io::Result<FileTime> {
        file_time(&File::open(self.root.join("new"))?.into())
    }

    fn list_path(&self, data: &DataFolder) -> PathBuf {
        self.root.join(LISTS).join(data.path.file_name().unwrap_or_default())
    }

    /// What a folder should have. For a download, and for data that an earlier version has stored,
    /// that is what it has when this is first called.
    fn list_of(&self, named: FileHash, data: &DataFolder) -> io::Result<Manifest> {
        let saved = fs::read(self.list_path(data)).unwrap_or_default();
        let saved = saved.split_first_chunk().filter(|(sum, list)| hash(list).0 == **sum);
        if let Some(manifest) = saved.and_then(|(_, list)| cbor::decode(list).ok()) {
            return Ok(manifest);
        }
        let manifest = match self.manifest(named)? {
            Some(bytes) => cbor::decode(&bytes).map_err(io::Error::other)?,
            None => {
                let source = Source::new(OwnedFd::from(File::open(&data.path)?).into());
                let mut found = source.find(&Selection::everything()).map_err(io::Error::other)?;
                source.read(&mut found, |_| true).map_err(io::Error::other)?
            }
        };
        self.save_list(data, &manifest)?;
        Ok(manifest)
    }

    /// Also forgets the folders that were removed.
    fn save_list(&self, data: &DataFolder, manifest: &Manifest) -> io::Result<()> {
        for list in fs::read_dir(self.root.join(LISTS))?.flatten() {
            let folder = data.path.with_file_name(list.file_name());
            if !folder.exists() {
                self.checked.0.lock().remove(&folder);
                let _ = fs::remove_file(list.path());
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
    let is_intact = fs::symlink_metadata(&path).is_ok_and(|found| {
        let is_known = since.is_some_and(|since| (found.ctime(), found.ctime_nsec()) < since);
        let read = || File::open(&path).and_then(hash_file).is_ok_and(|it| it == (content, size));
        found.is_file() && (is_known || read())
    });
    (!is_intact).then_some(content)
}
