//! What the jobs of each user keep on this node for their next jobs: a home, and a cache with what
//! they have installed.
//!
//! Each user has a folder of their own, which no task of another user can see: what is installed
//! there is executed. The supervisor of a task that uses it keeps it locked.
//!
//! Nothing can be removed from a folder that is in use. If it fills the disk, the next tasks of the
//! user get another one, and it is removed when the last of the earlier tasks has ended.
//!
//! The folders with data (`data.rs`) are also here, and are removed by the same rules. They do not
//! grow, so they are never replaced.

mod labels;
mod transfer;
mod user_folder;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};
use rustix::process::geteuid;
use sha2::{Digest as _, Sha256};

pub(super) use self::labels::Label;
pub(crate) use self::transfer::InUse;
pub(crate) use self::user_folder::UserFolder;
use super::archive::Limits;
use super::removal::{Cause, StoredKind, may_remove};
use super::task_files::{TaskFiles, in_time};
use super::task_folders::bytes;
use super::task_state::make_dir;
use crate::clock;
use crate::fs::space::Space;
use crate::model::grant::Refusal;
use crate::model::order::Order as _;
use crate::model::time::{Duration, WallTime};
use crate::runtime::os::account::Account;
use crate::runtime::protocol::node_failure;

/// The folder with the caches, next to the folders of tasks.
pub(crate) const CACHES: &str = "caches";

/// How the names of folders with data begin.
pub(crate) const DATA: &str = "data-";

/// How the names of folders with a shared path begin (`shared_paths.rs`), and the same while one is
/// being made.
pub(super) const LIVE: &str = "live-";
pub(super) const UNFINISHED: &str = "new-";

/// The file in the folder of a shared path which says that its user has all of it.
pub(super) const DELIVERED: &str = "delivered";

/// A cache that was used more recently is not removed to free space: its user may be about to
/// submit the next job.
const GRACE: Duration = Duration::from_hours(1);

/// The same for a cache that was replaced, which a task that is about to start may have, and for a
/// shared path, which the user's machine may not have flushed.
const SHORT_GRACE: Duration = Duration::from_mins(1);

/// Homes and caches below this many bytes stay on a full disk. Removing them would free almost
/// nothing, and users would lose their settings because another task has filled the disk.
const SMALL: u64 = 4 * 1024 * 1024;

impl TaskFiles {
    /// Removes the caches, homes and data that are too old, or that a full disk has to give up.
    /// Returns whether the disk is still too full.
    pub(crate) async fn sweep_caches(&self, limits: &Limits, wanted: u64) -> io::Result<bool> {
        let files = self.clone();
        let Limits { keep_for, free_bytes, undelivered_for, .. } = *limits;
        let work = move || {
            files.needs.forget_old(clock::now());
            if let Some(time) = undelivered_for {
                files.remove_expired_paths(time, clock::wall());
            }
            if sweep(&files, clock::wall(), keep_for, (free_bytes, wanted)) {
                files.data_removed.notify_one();
            }
            Ok(is_too_full(&files.root, wanted.max(free_bytes)))
        };
        self.disk.run(work).await
    }

    /// The cache of a user, for tasks that run as this account. Creates it if it does not exist.
    pub(crate) async fn cache(
        &self,
        user: &str,
        account: Option<Account>,
    ) -> Result<PathBuf, Refusal> {
        self.folder_of(user, Label { user: user.into(), is_home: false }, account).await
    }

    /// The same for the home of a user.
    pub(crate) async fn home(
        &self,
        user: &str,
        account: Option<Account>,
    ) -> Result<PathBuf, Refusal> {
        self.folder_of(&home_of(user), Label { user: user.into(), is_home: true }, account).await
    }

    /// The same for the copies of files that the next task of a user with this id can use.
    pub(crate) async fn copies(&self, user: &str, uid: Option<u32>) -> Result<PathBuf, Refusal> {
        let label = Label { user: user.into(), is_home: false };
        self.folder_of(&format!("copies {uid:?} {user}"), label, None).await
    }

    async fn folder_of(
        &self,
        whose: &str,
        label: Label,
        account: Option<Account>,
    ) -> Result<PathBuf, Refusal> {
        let root = self.root.join(CACHES);
        let name = name_for(account.as_ref(), whose);
        let open =
            move || open(&root, &name, account.as_ref()).inspect(|folder| label.save(folder));
        in_time(self.disk.run(open)).await.map_err(node_failure)
    }
}

pub(super) fn is_live(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| name.as_bytes().starts_with(LIVE.as_bytes()))
}

fn home_of(user: &str) -> String {
    format!("home of {user}")
}

/// The name of a folder for tasks that run as this account. Names of users may contain anything,
/// and another account could not use what is there.
pub(crate) fn name_for(account: Option<&Account>, whose: &str) -> String {
    let uid = match account {
        Some(Account { own: Some(own), .. }) => own.shared_uid,
        Some(account) => account.uid,
        None => geteuid().as_raw(),
    };
    let hash = Sha256::digest(format!("{uid} {whose}"));
    hash[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Creates the folder with all caches, if it does not exist.
pub(crate) fn make_root(root: &Path, account: Option<&Account>) -> io::Result<()> {
    make(root)?;
    // Without namespaces, tasks must be able to pass through.
    let passage = account.map(|_| fs::set_permissions(root, Permissions::from_mode(0o711)));
    passage.unwrap_or(Ok(()))
}

fn make(folder: &Path) -> io::Result<()> {
    match make_dir(folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

fn open(root: &Path, name: &str, account: Option<&Account>) -> io::Result<PathBuf> {
    make_root(root, account)?;
    let number = latest(root).get(name).copied().unwrap_or(0);
    let folder = root.join(numbered(name, number));
    make(&folder)?;
    if let Some(account) = account {
        chown(&folder, Some(account.uid), Some(account.gid))?;
    }
    // A task may have closed it, also to this daemon.
    fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
    touch(&File::open(&folder)?)?;
    Ok(folder)
}

/// The name of a user's cache that has replaced so many earlier ones.
fn numbered(name: &str, number: u64) -> String {
    if number == 0 { name.to_owned() } else { format!("{name}.{number}") }
}

fn parse(folder: &str) -> (&str, u64) {
    let parts =
        folder.split_once('.').and_then(|(name, number)| Some((name, number.parse().ok()?)));
    parts.unwrap_or((folder, 0))
}

/// The number of each user's latest cache.
fn latest(root: &Path) -> BTreeMap<String, u64> {
    let mut latest = BTreeMap::new();
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        if let Some((name, number)) = entry.file_name().to_str().map(parse) {
            let known: &mut u64 = latest.entry(name.to_owned()).or_default();
            *known = number.max(*known);
        }
    }
    latest
}

/// Sets the time at which a file was last used.
pub(crate) fn touch(file: &File) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    Ok(futimens(file, &Timestamps { last_access: now, last_modification: now })?)
}

/// How long ago a file was last used.
pub(crate) fn unused_for(file: &File, now: WallTime) -> io::Result<Duration> {
    let since = file.metadata()?.modified()?.duration_since(std::time::UNIX_EPOCH);
    let since = since.unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX);
    Ok(Duration::from_millis(now.0.saturating_sub(since)))
}

/// A folder that [`sweep`] has found.
struct Found {
    folder: UserFolder,
    /// Whether the next tasks of its user get another one.
    is_replaced: bool,
    /// `None` if it is in use, or was a short time ago.
    unused_for: Option<Duration>,
}

impl Found {
    fn new(folder: UserFolder, latest: &BTreeMap<String, u64>, now: WallTime) -> Option<Self> {
        let (name, number) = parse(folder.path.file_name()?.to_str()?);
        let is_replaced = latest.get(name).is_some_and(|latest| number < *latest);
        let is_brief = is_replaced || folder.kind == StoredKind::SharedPath;
        let grace = if is_brief { SHORT_GRACE } else { GRACE };
        let open = File::open(&folder.path).ok()?;
        let is_used = open.try_lock().is_err();
        if is_used {
            // In use until now. If this fails, it may be removed earlier.
            let _ = touch(&open);
        }
        let unused_for = unused_for(&open, now).ok().filter(|unused| !is_used && *unused >= grace);
        Some(Self { folder, is_replaced, unused_for })
    }
}

/// Removes folders that no task has used for some time, and earlier those that were not used for
/// longest while the disk is too full. If that is not enough, replaces the largest one. Returns
/// whether data was removed. For the free bytes that are only `wanted`, none is replaced.
pub(crate) fn sweep(
    files: &TaskFiles,
    now: WallTime,
    keep_for: Duration,
    (free_min, wanted): (u64, u64),
) -> bool {
    let root = files.root.join(CACHES);
    let latest = latest(&root);
    let found = files.user_folders().filter_map(|folder| Found::new(folder, &latest, now));
    let (mut unused, kept): (Vec<_>, Vec<_>) = found.partition(|it| it.unused_for.is_some());
    unused.order_by_key(|cache| Reverse((cache.is_replaced, cache.unused_for)));
    let mut has_removed_data = false;
    for Found { folder, is_replaced, unused_for } in unused {
        let cause = if is_replaced {
            Some(Cause::Flood)
        } else if unused_for >= Some(keep_for) {
            Some(Cause::Age)
        } else if is_too_full(&root, wanted.max(free_min)) {
            gain(&folder).map(|(_, cause)| cause)
        } else {
            return has_removed_data;
        };
        match cause.map_or(Ok(false), |cause| folder.remove(cause)) {
            Ok(is_removed) => has_removed_data |= is_removed && folder.kind == StoredKind::Data,
            Err(error) => {
                tracing::warn!(path = %folder.path.display(), %error, "cannot remove a cache");
            }
        }
    }
    let is_very_full = |space: Space| space.is_full(true) || space.free < free_min;
    // Before the next one, there may be space again when the tasks of this one have ended.
    let is_replacing = kept.iter().any(|it| it.is_replaced);
    if !kept.is_empty() && !is_replacing && Space::of(&root).is_ok_and(is_very_full) {
        replace_largest(&root, &kept);
    }
    has_removed_data
}

fn is_too_full(root: &Path, free_min: u64) -> bool {
    Space::of(root).is_ok_and(|space| space.is_short_of(free_min))
}

/// The bytes that a full disk would gain from a folder, and the cause by which it may get them.
/// `None` if the folder stays, or is too small to matter.
fn gain(folder: &UserFolder) -> Option<(u64, Cause)> {
    let permits = |cause: &Cause| may_remove(folder.stored_if_unused(), *cause);
    let cause = [Cause::Shortage, Cause::Flood].into_iter().find(permits)?;
    let least = match (cause, folder.kind) {
        (Cause::Flood, _) => Space::of(&folder.path).ok()?.size / 4,
        // Its files are links, which keep the stored contents from being removed.
        (_, StoredKind::Data) => return Some((0, cause)),
        _ => SMALL,
    };
    Some((bytes(&folder.path), cause)).filter(|(bytes, _)| *bytes >= least)
}

/// Lets the next tasks of a user begin with an empty cache or home.
fn replace_largest(root: &Path, kept: &[Found]) {
    let folders = kept.iter().map(|it| &it.folder);
    let growing = folders.filter(|it| matches!(it.kind, StoredKind::Cache | StoredKind::Home));
    let largest = growing.filter_map(|it| Some((gain(it)?.0, &it.path))).max();
    let Some((bytes, path)) = largest else { return };
    let Some((name, number)) = path.file_name().and_then(|it| it.to_str()).map(parse) else {
        return;
    };
    let next = root.join(numbered(name, number + 1));
    match make_dir(&next) {
        Ok(()) => tracing::warn!(
            path = %path.display(),
            bytes,
            "the disk is almost full: what a user has installed is removed when no job uses it"
        ),
        Err(error) => tracing::warn!(path = %next.display(), %error, "cannot replace a cache"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cache_is_kept_while_a_task_uses_it_and_for_some_time_after() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().join("tasks")).unwrap();
        let [ada, bob] = [files.cache("ada", None).await, files.cache("bob/..", None).await];
        let (ada, bob) = (ada.unwrap(), bob.unwrap());
        assert_eq!(files.cache("ada", None).await.unwrap(), ada);
        fs::write(ada.join("x"), "x").unwrap();
        let lock = File::open(&bob).unwrap();
        lock.lock_shared().unwrap();
        let week = Duration::from_hours(7 * 24);
        let sweep = |later: Duration, free_min| {
            let now = clock::wall().0 + later.as_millis() as u64;
            sweep(&files, WallTime(now), week, (free_min, 0));
            (ada.exists(), bob.exists())
        };
        assert_eq!(sweep(Duration::from_hours(2), 0), (true, true));
        assert_eq!(sweep(Duration::ZERO, u64::MAX), (true, true));
        assert_eq!(sweep(week, 0), (false, true));
        drop(lock);
        assert_eq!(sweep(Duration::from_hours(2), u64::MAX), (false, true));
        fs::write(bob.join("x"), vec![1; SMALL as usize]).unwrap();
        assert_eq!(sweep(Duration::from_hours(2), u64::MAX), (false, false));
    }

    /// Before the fix, the caches of users who always have a job filled the disk.
    #[tokio::test]
    async fn a_cache_in_use_that_fills_the_disk_is_replaced() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().join("tasks")).unwrap();
        let small = files.cache("ada", None).await.unwrap();
        let large = files.cache("bob", None).await.unwrap();
        fs::write(small.join("x"), vec![1; 10_000]).unwrap();
        fs::write(large.join("x"), vec![1; 100_000]).unwrap();
        let locks = [&small, &large].map(|cache| File::open(cache).unwrap());
        locks.iter().for_each(|lock| lock.lock_shared().unwrap());
        let sweep = |free_min| {
            let now = clock::wall().0 + SHORT_GRACE.as_millis() as u64;
            sweep(&files, WallTime(now), Duration::from_hours(7 * 24), (free_min, 0));
        };
        sweep(u64::MAX);
        assert_eq!(files.cache("bob", None).await.unwrap(), large);
        fs::write(large.join("x"), vec![1; SMALL as usize]).unwrap();
        sweep(0);
        assert_eq!(files.cache("bob", None).await.unwrap(), large);
        sweep(u64::MAX);
        let next = files.cache("bob", None).await.unwrap();
        assert!(next != large && large.exists());
        // Only one at a time.
        sweep(u64::MAX);
        assert_eq!(files.cache("ada", None).await.unwrap(), small);
        drop(locks);
        sweep(0);
        assert!(!large.exists() && next.exists() && small.exists());
        assert_eq!(files.cache("bob", None).await.unwrap(), next);
    }
}
