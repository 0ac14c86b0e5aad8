//! Reads the state folder of a user for root. NFS does not let root into home directories, so
//! there it reads as the folder's owner.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::cli::autostart::call;
use crate::cli::exit::Failure;

/// The user and the group that read, if root cannot.
#[derive(Clone, Copy)]
pub(super) struct Reader(Option<(u32, u32)>);

/// While it exists, this thread uses files as the reader.
pub(super) struct Entered;

impl Reader {
    pub(super) fn of(folder: &Path) -> Self {
        let is_denied = folder.read_dir().is_err_and(|it| it.kind() == ErrorKind::PermissionDenied);
        let closed = folder.ancestors().find_map(|it| it.metadata().ok()).filter(|_| is_denied);
        Self(closed.map(|found| (found.uid(), found.gid())))
    }

    pub(super) fn enter(self) -> Entered {
        use_files_as(self.0.map_or(0, |(uid, _)| uid));
        Entered
    }

    /// Copies what is in a folder into one of root.
    pub(super) fn copy(self, from: &Path, to: PathBuf) -> Result<(), Failure> {
        let Some((uid, gid)) = self.0 else {
            let options = ["-RH", "--preserve=links,timestamps", "--reflink=auto", "--"];
            let found = from.read_dir()?.flatten().map(|it| it.path()).filter(|it| it.exists());
            return call("cp", options.map(PathBuf::from).into_iter().chain(found).chain([to]));
        };
        let mut pack = Command::new("tar");
        pack.uid(uid).gid(gid).current_dir("/").arg("-C").arg(from).args(["-cf", "-", "."]);
        let mut pack = pack.stdout(Stdio::piped()).spawn()?;
        let packed = pack.stdout.take().map_or_else(Stdio::null, Stdio::from);
        let options = ["-xf", "-", "--no-same-owner", "--no-same-permissions", "-C"];
        let unpacked = Command::new("tar").args(options).arg(&to).stdin(packed).status()?;
        if !pack.wait()?.success() || !unpacked.success() {
            return Err(Failure::usage(format!("tar cannot copy {}", from.display())));
        }
        match to.read_dir()?.flatten().find(|entry| entry.path().is_symlink()) {
            Some(link) => {
                let link = from.join(link.file_name());
                Err(Failure::usage(format!("{} is a link: replace it by a copy", link.display())))
            }
            None => Ok(()),
        }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        use_files_as(0);
    }
}

#[cfg(target_os = "linux")]
fn use_files_as(uid: u32) {
    nix::unistd::setfsuid(uid.into());
}

#[cfg(not(target_os = "linux"))]
fn use_files_as(_uid: u32) {}
