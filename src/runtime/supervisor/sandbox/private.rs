//! Gives a task its own `/tmp` and `/dev/shm`.
//!
//! A folder in them stays visible if the task cannot start without it: `/tmp/x` for `--chdir
//! /tmp/x/y`, and the same for its program, its home and the state folder.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use rustix::fs::{CWD, Mode, OFlags, openat};

use super::mounts::{bind, show_entry};
use crate::runtime::protocol::Start;
use crate::runtime::storage::task_folders::{SHORT_PATHS, TEMPORARY};

const SHARED_MEMORY: &str = "/dev/shm";

/// The folders of which a task gets its own.
pub(super) const FOLDERS: [&str; 2] = [SHORT_PATHS, SHARED_MEMORY];

/// The pipes of NVIDIA's Multi-Process Service. Its clients also share memory with its server.
const MPS: &str = "/tmp/nvidia-mps/control";

/// Variables with files and folders of the node that a task needs.
const PATH_VARIABLES: [&str; 4] = ["PATH", "HOME", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// The paths on the node that the command of a task names, with and without their links.
pub(super) fn named_paths(start: &Start) -> Vec<PathBuf> {
    let command = &start.command;
    let directory = command.chdir.as_ref().filter(|_| command.files.is_none());
    let named = directory.into_iter().chain(command.args.first());
    let named = named.map(|path| PathBuf::from(OsStr::from_bytes(path)));
    let mut paths: Vec<PathBuf> = named.filter(|path| path.is_absolute()).collect();
    paths.extend(paths.clone().iter().flat_map(fs::canonicalize));
    let values = PATH_VARIABLES.iter().filter_map(|name| start.variable(name));
    paths.extend(values.flat_map(std::env::split_paths));
    paths
}

/// Covers both folders, except for what leads to the paths in `needed`. Returns whether `/tmp` is
/// the task's temporary folder. It is not if the task needs all of that of the node.
pub(super) fn cover_shared(start: &Start, mut needed: Vec<PathBuf>) -> io::Result<bool> {
    if start.uses_mps {
        needed.extend([MPS, SHARED_MEMORY].map(PathBuf::from));
    }
    cover(SHARED_MEMORY.as_ref(), &needed, |place| {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        Ok(mount(Some("shm"), place, Some("tmpfs"), flags, Some("mode=1777"))?)
    })?;
    cover(SHORT_PATHS.as_ref(), &needed, |place| {
        fs::set_permissions(TEMPORARY, Permissions::from_mode(0o1777))?;
        bind(TEMPORARY.as_ref(), place)
    })
}

/// Mounts something new on a folder. Returns false if the folder is needed, or does not exist.
fn cover(
    place: &Path,
    needed: &[PathBuf],
    mount_new: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<bool> {
    let below = needed.iter().filter_map(|path| path.strip_prefix(place).ok());
    let kept: Option<BTreeSet<&OsStr>> = below.map(|rest| rest.iter().next()).collect();
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let (Some(kept), Ok(real)) = (kept, openat(CWD, place, flags, Mode::empty())) else {
        return Ok(false);
    };
    mount_new(place)?;
    for name in kept.into_iter().filter(|name| *name != "..") {
        show_entry(&real, name, place)?;
    }
    Ok(true)
}
