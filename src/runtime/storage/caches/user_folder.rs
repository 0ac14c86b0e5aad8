//! What a folder among the caches is, and how it is removed.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{CACHES, DATA, DELIVERED, LIVE, Label, UNFINISHED, unused_for};
use crate::best_effort;
use crate::model::id::JobId;
use crate::model::time::{Duration, WallTime};
use crate::runtime::storage::needs::Needs;
use crate::runtime::storage::removal::{Cause, Permit, Stored, StoredKind, Worth};
use crate::runtime::storage::task_files::TaskFiles;

/// Earlier versions have kept shared paths for ever, so `keep_undelivered_for` counts at most from
/// the time of this file in the state folder.
const PATHS_EXPIRE: &str = "paths-expire";

/// A cache, a home, data or a shared path. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct UserFolder {
    pub(crate) path: PathBuf,
    /// Empty for data, and for the folders of version 0.1.
    pub(crate) user: String,
    pub(crate) kind: StoredKind,
    /// The id of a shared path.
    pub(crate) shared: Option<JobId>,
    needs: Arc<Needs>,
    /// The file [`PATHS_EXPIRE`].
    expiry_mark: PathBuf,
}

impl TaskFiles {
    /// Applies `keep_undelivered_for` to shared paths. Blocks.
    pub(super) fn remove_expired_paths(&self, time: Duration, now: WallTime) {
        let mark = self.root.with_file_name(PATHS_EXPIRE);
        if !mark.exists() {
            self.warn_of_expiry(time, now);
            let since = std::time::UNIX_EPOCH + Duration::from_millis(now.0);
            let created = File::create(&mark).and_then(|file| file.set_modified(since));
            best_effort::log("create", &mark, created);
        }
        for folder in self.user_folders() {
            if folder.expires_after(time, now) == Some(now) {
                best_effort::log("remove", &folder.path, folder.remove(Cause::Deadline).map(drop));
            }
        }
    }

    fn warn_of_expiry(&self, time: Duration, now: WallTime) {
        for folder in self.user_folders().filter(|folder| folder.expires_after(time, now).is_some())
        {
            tracing::warn!(
                user = folder.user,
                path = %folder.path.display(),
                after = %humantime::format_duration(time),
                "keep_undelivered_for will remove this shared path, which may be the only copy"
            );
        }
    }

    /// Blocks.
    pub(crate) fn user_folders(&self) -> impl Iterator<Item = UserFolder> {
        let folders = fs::read_dir(self.root.join(CACHES)).into_iter().flatten().flatten();
        folders.map(|entry| {
            let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
            let label = Label::of(&path);
            let kind = match &label {
                _ if name.starts_with(LIVE) => StoredKind::SharedPath,
                _ if name.starts_with(DATA) => StoredKind::Data,
                _ if name.starts_with(UNFINISHED) => StoredKind::Cache,
                Some(label) if !label.is_home => StoredKind::Cache,
                // Version 0.1 wrote no labels, so any of its folders may be a home.
                _ => StoredKind::Home,
            };
            let shared = name.strip_prefix(LIVE).and_then(|id| id.parse().ok());
            let user = label.unwrap_or_default().user;
            let expiry_mark = self.root.with_file_name(PATHS_EXPIRE);
            UserFolder { path, user, kind, shared, needs: Arc::clone(&self.needs), expiry_mark }
        })
    }
}

impl UserFolder {
    /// Keeps tasks from beginning to use it. `None` if one does, or it is gone.
    fn lock(&self) -> Option<File> {
        File::open(&self.path).ok().filter(|folder| folder.try_lock().is_ok())
    }

    pub(crate) fn stored(&self) -> Stored {
        Stored { is_in_use: self.lock().is_none(), ..self.stored_if_unused() }
    }

    pub(in crate::runtime::storage) fn stored_if_unused(&self) -> Stored {
        let is_needed = self.shared.is_some_and(|id| self.needs.has(id));
        let worth = match self.kind {
            // A copy that was made before its last job has ended is only a backup.
            StoredKind::SharedPath if is_needed || !self.path.join(DELIVERED).exists() => {
                Worth::Result
            }
            StoredKind::Home => Worth::Unnamed,
            _ => Worth::Replaceable,
        };
        Stored { kind: self.kind, worth, is_in_use: false, is_needed }
    }

    /// When a shared path whose files have not arrived has been unused for this time.
    pub(crate) fn expires_after(&self, time: Duration, now: WallTime) -> Option<WallTime> {
        self.shared?;
        let Stored { worth: Worth::Result, is_needed: false, .. } = self.stored_if_unused() else {
            return None;
        };
        let folder = self.lock()?;
        // A child process that is being started would keep the lock after the file is closed.
        folder.unlock().ok()?;
        let counted = File::open(&self.expiry_mark).and_then(|mark| unused_for(&mark, now));
        let unused = unused_for(&folder, now).ok()?.min(counted.unwrap_or_default());
        let left = time.saturating_sub(unused);
        Some(WallTime(now.0.saturating_add(left.as_millis() as u64)))
    }

    /// Removes it if a cause may, and returns whether it did.
    pub(crate) fn remove(&self, cause: Cause) -> io::Result<bool> {
        let lock = self.lock();
        let stored = Stored { is_in_use: lock.is_none(), ..self.stored_if_unused() };
        let Some(permit) = Permit::ask(&*self.path, stored, cause) else { return Ok(false) };
        permit.remove()?;
        let (path, kind) = (self.path.display(), self.kind);
        tracing::info!(%path, ?kind, ?cause, "removed a directory that no task uses");
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[tokio::test]
    async fn an_undelivered_shared_path_expires_unless_a_task_uses_it() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().join("tasks")).unwrap();
        let path = files.shared_path_folder(JobId::from_bits(7));
        fs::create_dir_all(&path).unwrap();
        let hour = Duration::from_hours(1);
        let later = WallTime(clock::wall().0 + 2 * hour.as_millis() as u64);

        files.remove_expired_paths(hour, clock::wall());
        let in_use = File::open(&path).unwrap();
        in_use.lock_shared().unwrap();
        files.remove_expired_paths(hour, later);
        assert!(path.exists());

        in_use.unlock().unwrap();
        files.remove_expired_paths(hour, later);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn the_time_of_a_shared_path_of_an_earlier_version_counts_from_the_upgrade() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().join("tasks")).unwrap();
        let path = files.shared_path_folder(JobId::from_bits(7));
        fs::create_dir_all(&path).unwrap();
        let hour = Duration::from_hours(1);
        let created = clock::wall();
        let after = |minutes: u64| WallTime(created.0 + minutes * 60_000);

        for (minutes, exists) in [(600, true), (659, true), (661, false)] {
            files.remove_expired_paths(hour, after(minutes));
            assert_eq!(path.exists(), exists, "after {minutes} minutes");
        }
    }
}
