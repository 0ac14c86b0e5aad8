//! Gives the home and the cache of a user to the id that the user's tasks have, if earlier tasks
//! had another one: `nobody` before an update, or after a change of `task_user`.
//!
//! The folders keep their paths, because Python's and conda's environments contain them.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid, chownat, openat, statat};

use super::{CACHES, home_of, latest, name_for, numbered};
use crate::runtime::os::account::Account;
use crate::runtime::storage::task_files::TaskFiles;
use crate::runtime::storage::task_folders::entries;

/// Deeper folders keep their owner. Each level takes a descriptor and some stack.
const DEPTH_MAX: usize = 128;

/// Folders that running tasks of another id use. They keep that id while this exists.
#[derive(Debug)]
pub(crate) struct InUse {
    pub(crate) uid: u32,
    _locks: Vec<File>,
}

impl TaskFiles {
    /// Gives the folders of a user to an account, unless they are in use. Takes seconds for a large
    /// cache, and must not run twice at once for a user.
    pub(crate) async fn transfer(&self, user: &str, to: &Account) -> io::Result<Option<InUse>> {
        let root = self.root.join(CACHES);
        let names = [home_of(user).as_str(), user].map(|whose| name_for(Some(to), whose));
        let to = to.clone();
        let transfer = move || {
            let latest = latest(&root);
            let mut folders = Vec::new();
            let mut earlier = None;
            for name in names {
                let number = latest.get(&name).copied().unwrap_or(0);
                let folder = match File::open(root.join(numbered(&name, number))) {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    folder => folder?,
                };
                // A folder of root is new and empty.
                let owner = folder.metadata()?.uid();
                if owner != to.uid && owner != 0 {
                    earlier = earlier.or_else(|| folder.try_lock().is_err().then_some(owner));
                    folders.push((folder, owner));
                }
            }
            if let Some(uid) = earlier {
                let locks: Vec<File> = folders.into_iter().map(|(folder, _)| folder).collect();
                locks.iter().try_for_each(File::lock_shared)?;
                return Ok(Some(InUse { uid, _locks: locks }));
            }
            for (folder, owner) in folders {
                give(&folder.into(), c".", owner, &to, DEPTH_MAX)?;
            }
            Ok(None)
        };
        self.disk.run(transfer).await
    }
}

/// Gives away an entry and all below it, as far as it belongs to `from`. Follows no link. A folder
/// comes after its contents, so a transfer that was interrupted is repeated.
fn give(at: &OwnedFd, name: &CStr, from: u32, to: &Account, depth: usize) -> io::Result<()> {
    let found = statat(at, name, AtFlags::SYMLINK_NOFOLLOW)?;
    if FileType::from_raw_mode(found.st_mode) == FileType::Directory && depth > 0 {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let folder = openat(at, name, flags, Mode::empty())?;
        for entry in entries(&folder)? {
            give(&folder, entry?.file_name(), from, to, depth - 1)?;
        }
    }
    if found.st_uid == from {
        let (uid, gid) = (Uid::from_raw(to.uid), Gid::from_raw(to.gid));
        chownat(at, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(())
}
