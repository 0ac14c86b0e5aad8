//! Makes folders with data, which tasks only read: their files are links to stored contents, except
//! for those that come in packs.
//!
//! So large files need their disk space only once, however many tasks and users read them. In
//! return, nobody may write to these files. Tasks see them on a read-only mount. Without
//! namespaces, only the permissions protect them.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, utimensat};

use super::copy::{CopyError, set_folder_times};
use super::pack::is_pack;
use super::store::{Folders, Store};
use crate::best_effort;
use crate::fs::stamp::SECOND;
use crate::fs::stamp::Stamp;
use crate::fs::stamp::timestamps;
use crate::model::files::{Entry, FileHash, Kind, Manifest};
use crate::runtime::{DataFolder, remove_folder};

/// All links to a content have one modification time. A file up to this size is copied if it needs
/// another one.
const COPIED_MAX: u64 = 1024 * 1024;

impl Store {
    /// Makes a folder with the files of this manifest, for a task with this name.
    pub(crate) async fn link(
        &self,
        hash: FileHash,
        manifest: Arc<Manifest>,
        to: &DataFolder,
        task: &str,
    ) -> Result<(), CopyError> {
        self.keep_contents(&manifest);
        let is_linked = |entry: &Entry| entry.kind.content().is_some() && !is_pack(entry);
        // Otherwise a loss of power could damage contents that other manifests name, too.
        if manifest.entries.iter().any(is_linked) && !self.saved(hash).await {
            return Err(io::Error::other("the disk does not keep them").into());
        }
        let (folders, to) = (self.folders.clone(), to.clone());
        let mut new = to.path.clone().into_os_string();
        new.push(format!(".{task}"));
        let link = move || {
            let mut linked = match folders.link(&manifest, new.as_ref(), &to) {
                Ok(unpacked) => Ok(folders.note_data(&to, &manifest, unpacked)?),
                Err(error) => {
                    best_effort::remove_with(new.as_ref(), remove_folder);
                    Err(error)
                }
            };
            if matches!(linked, Err(CopyError::Io(_))) && to.path.exists() {
                // A task that was cancelled meanwhile has made it.
                linked = Ok(());
            }
            Ok(linked)
        };
        let linked = self.disk.run(link).await?;
        if matches!(linked, Err(CopyError::Missing { .. })) && self.saved(hash).await {
            let folders = self.folders.clone();
            self.disk.run(move || folders.remove_manifest(hash)).await?;
        }
        linked
    }
}

impl Folders {
    /// Returns how many files were unpacked.
    fn link(&self, manifest: &Manifest, new: &Path, to: &DataFolder) -> Result<usize, CopyError> {
        fs::create_dir(new)?;
        let unpacked = self.unpack(manifest, new)?;
        for entry @ Entry { path, kind, .. } in &manifest.entries {
            let at = new.join(OsStr::from_bytes(path));
            match kind {
                Kind::Folder => fs::create_dir_all(at)?,
                Kind::File { .. } if is_pack(entry) => {}
                Kind::Link(target) => symlink(OsStr::from_bytes(target), at)?,
                Kind::File { .. } => {
                    if !self.link_content(entry, &at)? {
                        let path = String::from_utf8_lossy(path).into_owned();
                        return Err(CopyError::Missing { path, is_carried: false });
                    }
                }
            }
        }
        self.finish_unpacking(&unpacked, new)?;
        let is_folder = |entry: &&Entry| entry.kind == Kind::Folder;
        for Entry { path, .. } in manifest.entries.iter().filter(is_folder) {
            let at = new.join(OsStr::from_bytes(path));
            fs::set_permissions(at, Permissions::from_mode(0o555))?;
        }
        set_folder_times(manifest, new)?;
        to.open_to_tasks(new)?;
        Ok(unpacked.files)
    }

    /// Links the content of an entry. Returns false if it is missing or damaged.
    fn link_content(&self, entry: &Entry, to: &Path) -> io::Result<bool> {
        let Kind::File { hash: content, size, executable, .. } = entry.kind else {
            return Ok(false);
        };
        let path = self.content(content);
        let found = match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            found => found?,
        };
        // This daemon has compared the newer ones when they arrived.
        let is_old = Stamp::from(&found).changed_at() < self.opened;
        if (is_old || found.len() != size) && !self.is_intact(content) {
            return Ok(false);
        }
        // The same content may be executable elsewhere.
        let mode = found.permissions().mode() & 0o111 | if executable { 0o555 } else { 0o444 };
        if found.permissions().mode() & 0o777 != mode {
            fs::set_permissions(&path, Permissions::from_mode(mode))?;
        }
        let has = found.mtime().saturating_mul(SECOND).saturating_add(found.mtime_nsec());
        let modified = entry.modified.filter(|modified| *modified != has);
        let is_shared = found.nlink() > 1;
        // The file system may have no links, or too many to this file.
        let is_copy = modified.is_some() && is_shared && size <= COPIED_MAX
            || fs::hard_link(&path, to).is_err();
        if is_copy {
            fs::copy(path, to)?;
        }
        if let Some(modified) = modified.filter(|_| is_copy || !is_shared) {
            utimensat(CWD, to, &timestamps(modified), AtFlags::empty())?;
        }
        Ok(true)
    }
}
