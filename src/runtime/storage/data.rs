//! The folders with data that tasks only read. All tasks of a user on this node share them.
//!
//! They are next to the caches of users, and `caches.rs` removes them in the same way. Their
//! supervisors keep them locked. The files in them are links to stored contents, so they take no
//! space of their own.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::caches::{CACHES, DATA, UserFolder, make_root, name_for, touch, unused_for};
use super::removal::{Cause, StoredKind};
use super::task_files::TaskFiles;
use super::task_state::{make_dir, open_append};
use crate::clock;
use crate::fs::space::Space;
use crate::model::data::DataId;
use crate::model::files::FileHash;
use crate::model::order::Order as _;
use crate::model::time::Duration;
use crate::runtime::os::account::Account;

/// Data that was used more recently does not give way to other data: a task that is about to start
/// may have it.
const GIVES_WAY_AFTER: Duration = Duration::from_mins(10);

/// A folder for the data of a user, which may exist.
#[derive(Clone, Debug)]
pub(crate) struct DataFolder {
    pub(crate) path: PathBuf,
    /// The group that may read it, if tasks run as another user than the daemon.
    pub(crate) group: Option<u32>,
}

/// A file that is being downloaded. If its task is cancelled, the next one that needs it continues.
#[derive(Debug)]
pub(crate) struct Download {
    pub(crate) file: File,
    name: String,
    /// Where the file is until it is complete.
    pub(crate) folder: PathBuf,
    /// Locked, so that it is not removed.
    _lock: File,
}

impl Download {
    /// The path of the file until then.
    pub(crate) fn path(&self) -> PathBuf {
        self.folder.join(&self.name)
    }
}

impl DataFolder {
    /// Continues to download the only file of the data, or begins to.
    pub(crate) fn download(&self, name: &str) -> io::Result<Download> {
        let folder = self.path.with_extension("part");
        match make_dir(&folder) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        // The daemon may have been stopped just when it was finished.
        fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
        let _ = fs::set_permissions(folder.join(name), Permissions::from_mode(0o600));
        let lock = File::open(&folder)?;
        lock.lock_shared()?;
        let file = open_append(&folder.join(name))?;
        // If a daemon was killed, its curl may still write here, and keeps this lock.
        file.try_lock()?;
        Ok(Download { file, name: name.to_owned(), folder, _lock: lock })
    }

    /// Begins again. What curl still writes goes to a file that nobody sees.
    pub(crate) fn download_again(&self, download: &Download) -> io::Result<Download> {
        fs::remove_file(download.path())?;
        self.download(&download.name)
    }

    /// Lets tasks read what was downloaded.
    pub(crate) fn finish(&self, download: &Download) -> io::Result<()> {
        download.file.set_permissions(Permissions::from_mode(0o444))?;
        // Flush here: no later check would detect a truncated download.
        download.file.sync_all()?;
        self.open_to_tasks(&download.folder)
    }

    /// Gives a new folder its place, where tasks can read it.
    pub(crate) fn open_to_tasks(&self, new: &Path) -> io::Result<()> {
        self.group.map_or(Ok(()), |group| chown(new, None, Some(group)))?;
        fs::set_permissions(new, Permissions::from_mode(0o550))?;
        fs::rename(new, &self.path)
    }
}

impl TaskFiles {
    /// Where the data with this manifest is for tasks of this user.
    pub(crate) fn data_folder(
        &self,
        user: &str,
        account: Option<&Account>,
        manifest: FileHash,
    ) -> DataFolder {
        // First its id, then whose it is.
        let whose = name_for(account, &format!("{manifest} {user}"));
        let name = format!("{DATA}{:016x}-{whose}", DataId::from(manifest).0);
        let group = account.map(|account| account.gid);
        DataFolder { path: self.root.join(CACHES).join(name), group }
    }

    /// Whether a folder with data exists. If it does, it stays for [`GIVES_WAY_AFTER`].
    pub(crate) async fn has_data(
        &self,
        folder: &DataFolder,
        account: Option<&Account>,
    ) -> io::Result<bool> {
        let (root, path, account) = (self.root.join(CACHES), folder.path.clone(), account.cloned());
        let look = move || match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                make_root(&root, account.as_ref()).map(|()| false)
            }
            folder => {
                let folder = folder?;
                // Earlier tasks of the user may have had another id.
                account.map_or(Ok(()), |account| fchown(&folder, None, Some(account.gid)))?;
                touch(&folder).map(|()| true)
            }
        };
        self.disk.run(look).await
    }

    /// The data on this node, the latest first.
    pub(crate) async fn data(&self) -> Vec<DataId> {
        let root = self.root.join(CACHES);
        self.disk.run(move || Ok(find(&root))).await.unwrap_or_default()
    }

    /// Removes the data that no task has read for longest, until so many bytes fit on the disk.
    pub(crate) async fn sweep_data(&self, bytes: u64) -> io::Result<()> {
        let files = self.clone();
        let make = move || {
            let unused = |folder: UserFolder| {
                let since = unused_for(&File::open(&folder.path).ok()?, clock::wall()).ok()?;
                (since >= GIVES_WAY_AFTER).then_some((since, folder))
            };
            // Each look is new: a task may have asked for a folder while another was removed.
            while !Space::of(&files.root)?.has_room_for(bytes) {
                let data = files.user_folders().filter(|it| it.kind == StoredKind::Data);
                let free = data.filter(|it| !it.stored().is_in_use).filter_map(unused);
                let Some((_, oldest)) = free.max_by_key(|it| it.0) else { break };
                oldest.remove(Cause::Shortage)?;
            }
            Ok(())
        };
        let made = self.disk.run(make).await;
        self.data_removed.notify_one();
        made
    }

    /// Waits until data was removed, because no task has read it for some time.
    pub(crate) async fn data_removed(&self) {
        self.data_removed.notified().await;
    }
}

fn find(root: &Path) -> Vec<DataId> {
    let mut found: Vec<(SystemTime, DataId)> = Vec::new();
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.to_str().and_then(|name| name.strip_prefix(DATA)?.split_once('-'));
        // With a dot, it is not complete.
        let Some((id, _)) = name.filter(|(_, whose)| !whose.contains('.')) else { continue };
        let used = entry.metadata().and_then(|found| found.modified());
        if let (Ok(used), Ok(id)) = (used, u64::from_str_radix(id, 16)) {
            found.push((used, DataId(id)));
        }
    }
    found.order_by(|a, b| b.cmp(a));
    let mut ids: Vec<DataId> = found.into_iter().map(|(_, id)| id).collect();
    ids.dedup();
    ids
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time::WallTime;
    use crate::runtime::storage::caches::sweep;
    use crate::runtime::storage::shared_data::SharedData;

    #[tokio::test]
    async fn data_is_kept_while_a_task_reads_it_and_for_some_time_after() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().join("tasks")).unwrap();
        let [used, unused] = [1, 2].map(|it| files.data_folder("ada", None, FileHash([it; 32])));
        assert_ne!(files.data_folder("bob", None, FileHash([1; 32])).path, used.path);
        for folder in [&used, &unused] {
            assert!(!files.has_data(folder, None).await.unwrap());
            fs::create_dir(&folder.path).unwrap();
            assert!(files.has_data(folder, None).await.unwrap());
        }
        // The daemon was killed while it made this one.
        fs::create_dir(used.path.with_extension("812.1")).unwrap();
        let id = |it| DataId::from(FileHash([it; 32]));
        let known = async || {
            let mut known = files.data().await;
            known.sort_unstable();
            known
        };
        assert_eq!(known().await, [id(1), id(2)]);
        let task = root.path().join("task");
        let shared = SharedData::new(used.path.clone(), b"set".to_vec().into());
        fs::create_dir_all(task.join(shared.place()).parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(&used.path, task.join(shared.place())).unwrap();
        let lock = File::open(task.join(shared.place())).unwrap();
        lock.lock_shared().unwrap();
        let sweep = |later: Duration, free_min| {
            let now = WallTime(clock::wall().0 + later.as_millis() as u64);
            sweep(&files, now, Duration::from_hours(7 * 24), (free_min, 0))
        };
        // Nothing that is in use is replaced by an empty folder, as a cache would be.
        assert!(!sweep(Duration::ZERO, u64::MAX));
        assert_eq!(fs::read_dir(files.root.join(CACHES)).unwrap().count(), 3);
        // The controller has to know it: it prefers nodes with the data.
        assert!(sweep(Duration::from_hours(8 * 24), 0));
        assert_eq!(known().await, [id(1)]);
        drop(lock);
        assert!(sweep(Duration::from_hours(2), u64::MAX));
        assert!(known().await.is_empty());
    }
}
