//! The folders with the paths that jobs share on this node.
//!
//! Each is among the caches, and has the layout of a task's folder, so that its results are found
//! in the same way. A shared folder is mounted into each task. A shared file is reached through a
//! link, which SQLite follows before it names its journal.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, readlinkat, renameat, statat};
use rustix::io::Errno;

use super::caches::{
    CACHES, DELIVERED, LIVE, Label, UNFINISHED, is_live, make_root, touch, unused_for,
};
use super::copies::{Project, remove_below};
use super::task_files::TaskFiles;
use super::task_folders::{WORK, remove};
use super::task_state::{load, make_dir, save};
use super::work_folder::WorkFolder;
use crate::best_effort;
use crate::clock;
use crate::fs::below::open_below;
use crate::fs::create_private_folder;
use crate::fs::walk::DEPTH_MAX;
use crate::model::files::{side_file, split};
use crate::model::id::JobId;
use crate::model::pipeline::SharedPath;
use crate::model::time::Duration;
use crate::runtime::os::account::Account;
use crate::runtime::protocol::SharedPathMount;

/// The file with the [`SharedPath`] of such a folder. It is written once, after the first files.
pub(super) const SHARED: &str = "shared";

/// The file in it that names the task that has started last.
const LAST_TASK: &str = "last-task";

/// The folder, in the state folder, with an empty file for each path that was shared here.
const NOTES: &str = "shared-paths";
const NOTED_FOR: Duration = Duration::from_hours(365 * 24);

/// What is added to the name of a database for the files that move with it.
const ENDINGS: [&str; 4] = ["", side_file::JOURNAL, side_file::WAL_INDEX, side_file::WAL];

/// One such folder. All methods block.
#[derive(Debug)]
pub(crate) struct SharedPathFolder {
    pub(crate) path: PathBuf,
    pub(crate) user: String,
    pub(crate) shared: SharedPath,
}

impl TaskFiles {
    pub(crate) fn shared_path_folder(&self, id: JobId) -> PathBuf {
        self.root.join(CACHES).join(format!("{LIVE}{id}"))
    }

    /// Notes for a year that a path is shared here, which tells a removed one from an unused one.
    pub(crate) async fn note_shared(&self, id: JobId) -> io::Result<()> {
        let notes = self.root.with_file_name(NOTES);
        let note = move || {
            create_private_folder(&notes)?;
            for old in fs::read_dir(&notes)?.flatten().map(|it| it.path()) {
                if File::open(&old)
                    .and_then(|it| unused_for(&it, clock::wall()))
                    .is_ok_and(|age| age > NOTED_FOR)
                {
                    best_effort::remove_file(old);
                }
            }
            fs::write(notes.join(id.to_string()), "")
        };
        self.disk.run(note).await
    }

    pub(crate) async fn has_shared(&self, id: JobId) -> io::Result<bool> {
        let note = self.root.with_file_name(NOTES).join(id.to_string());
        self.disk.run(move || note.try_exists()).await
    }

    /// The same as [`Self::live`], with its files.
    pub(crate) async fn shared_path_files(
        &self,
        id: JobId,
    ) -> io::Result<Option<(SharedPathFolder, Option<WorkFolder>)>> {
        let Some(live) = self.live(id).await? else { return Ok(None) };
        self.disk
            .run(move || WorkFolder::open(live.path.clone(), None).map(|it| Some((live, it))))
            .await
    }

    /// `None` if no task has used this path here, or it was removed.
    pub(crate) async fn live(&self, id: JobId) -> io::Result<Option<SharedPathFolder>> {
        let path = self.shared_path_folder(id);
        self.disk.run(move || SharedPathFolder::open(path)).await
    }
}

impl SharedPathFolder {
    pub(crate) fn open(path: PathBuf) -> io::Result<Option<Self>> {
        // Tasks can write into the other caches.
        if !is_live(&path) || !path.try_exists()? {
            return Ok(None);
        }
        let user = Label::of(&path).unwrap_or_default().user;
        Ok(Some(Self { user, shared: load(&path.join(SHARED))?, path }))
    }

    /// Creates the folder with these files. It appears when they are all on the disk.
    pub(crate) fn create(&self, mut files: Project, account: Option<&Account>) -> io::Result<()> {
        let new = self.path.with_file_name(format!("{UNFINISHED}{}", self.shared.id));
        self.path.parent().map_or(Ok(()), |caches| make_root(caches, account))?;
        remove(&new)?;
        make_dir(&new)?;
        make_dir(&new.join(WORK))?;
        if let Some(account) = account {
            chown(new.join(WORK), Some(account.uid), Some(account.gid))?;
            // Without namespaces, tasks must be able to pass through.
            fs::set_permissions(&new, Permissions::from_mode(0o711))?;
        }
        files.copies.is_flushed = true;
        files.move_into(&new)?;
        save(&new.join(SHARED), &self.shared)?;
        save(&new.join(Label::INSIDE), &Label { user: self.user.clone(), is_home: true })?;
        #[cfg(target_os = "linux")]
        rustix::fs::syncfs(File::open(&new)?)?;
        fs::rename(new, &self.path)?;
        self.path.parent().map_or(Ok(()), |caches| File::open(caches)?.sync_all())
    }

    fn is_in_use(&self) -> bool {
        File::open(&self.path).is_ok_and(|folder| folder.try_lock().is_err())
    }

    /// Its user has all of it, so it is removed like a cache unless a job needs it.
    pub(crate) fn deliver(&self) -> io::Result<()> {
        if self.is_in_use() { Ok(()) } else { fs::write(self.path.join(DELIVERED), "") }
    }

    /// Its time on this node begins again.
    pub(crate) fn renew(&self) -> io::Result<()> {
        touch(&File::open(&self.path)?)
    }
}

impl SharedPathMount {
    /// The [`SharedPathFolder`], if this one has the folders of all tasks.
    pub(crate) fn folder(&self, tasks: &Path) -> PathBuf {
        tasks.join(CACHES).join(format!("{LIVE}{}", self.id))
    }

    /// The folder in it that stands for the project.
    pub(crate) fn project(&self, tasks: &Path) -> PathBuf {
        Project::place(&self.folder(tasks).join(WORK))
    }

    /// Keeps it from being removed while the file is open, and until it has come home.
    pub(crate) fn lock(&self) -> io::Result<File> {
        let folder = File::open(self.folder("..".as_ref()))?;
        folder.lock_shared()?;
        fs::write(self.folder("..".as_ref()).join(LAST_TASK), own_mark()?)?;
        match fs::remove_file(self.folder("..".as_ref()).join(DELIVERED)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(folder),
        }
    }

    /// An ended task may have deleted, renamed or replaced its link. Does the same to the file.
    pub(crate) fn follow_link(&self, tasks: &Path) -> io::Result<()> {
        let (above, name) = split(self.path.as_bytes());
        let open = |folder: &Path| {
            let project = Project::place(WORK.as_ref());
            open_below(&File::open(folder)?.into(), project.as_os_str().as_bytes())
        };
        let target = self.project(tasks).join(&self.path);
        let project = open(".".as_ref())?;
        let own = match open_below(&project, above) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            own => own.ok(),
        };
        if self.is_mounted || own.as_ref().is_some_and(|own| leads_to(own, name, &target)) {
            return Ok(());
        }
        if fs::read(self.folder("..".as_ref()).join(LAST_TASK))? != own_mark()? {
            // What a later task has written must stay.
            if own.is_none_or(|own| statat(own, name, AtFlags::SYMLINK_NOFOLLOW).is_err()) {
                return Ok(());
            }
            let why = "the job has replaced it while another one used it; share its directory";
            return Err(io::Error::other(why));
        }
        let live = open_below(&open(&self.folder("..".as_ref()))?, above)?;
        if let Some((folder, renamed)) = find_link(project, &target, 0) {
            move_all((&live, name), (&folder, &renamed))?;
        }
        for ending in ENDINGS {
            remove_below(&live, &[name, ending.as_bytes()].concat());
        }
        match own.filter(|own| statat(own, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()) {
            Some(own) => move_all((&own, name), (&live, name)),
            None => Ok(()),
        }
    }
}

/// Tells the task in whose folder this process is from all others.
fn own_mark() -> io::Result<[u8; 8]> {
    Ok(fs::metadata(".")?.ino().to_le_bytes())
}

fn leads_to(folder: &OwnedFd, name: &[u8], target: &Path) -> bool {
    readlinkat(folder, name, Vec::new()).is_ok_and(|to| OsStr::from_bytes(to.as_bytes()) == target)
}

/// The folder and the name of a link with this target.
fn find_link(folder: OwnedFd, target: &Path, depth: usize) -> Option<(OwnedFd, Vec<u8>)> {
    for entry in Dir::read_from(&folder).ok()?.flatten() {
        let name = entry.file_name().to_bytes();
        if leads_to(&folder, name, target) {
            return Some((folder, name.to_vec()));
        }
        if depth < DEPTH_MAX
            && !matches!(name, b"." | b"..")
            && let Ok(inside) = open_below(&folder, name)
            && let Some(found) = find_link(inside, target, depth + 1)
        {
            return Some(found);
        }
    }
    None
}

fn move_all(from: (&OwnedFd, &[u8]), to: (&OwnedFd, &[u8])) -> io::Result<()> {
    for ending in ENDINGS.map(str::as_bytes) {
        match renameat(from.0, [from.1, ending].concat(), to.0, [to.1, ending].concat()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
