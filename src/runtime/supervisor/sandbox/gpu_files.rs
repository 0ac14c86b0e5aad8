//! Hides the device files of GPUs that a task has not got.
//!
//! Each of them gets a mount on which no device can be opened, not even by root. CUDA leaves out
//! such GPUs and numbers the others from 0, as under a control group for devices. Slurm and
//! Kubernetes use those, but this also works without root and with every version of control groups.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use nix::mount::{MsFlags, mount};
use rustix::fs::{StatVfsMountFlags, statvfs};
use serde_bytes::ByteBuf;

use super::{PLAIN, with_context};

/// Folders with such files, and how their names begin. Only a number follows.
const PLACES: [(&str, &str); 4] = [
    ("/dev", "nvidia"),
    // MIG slices
    ("/dev/nvidia-caps", "nvidia-cap"),
    ("/dev/dri", "card"),
    ("/dev/dri", "renderD"),
];

/// Hides the files of all GPUs except those of the task, if they are not hidden yet.
pub(in crate::runtime::supervisor) fn hide_other_gpus(own: &[ByteBuf]) -> io::Result<()> {
    let is_own = |file: &PathBuf| own.iter().any(|own| own == file.as_os_str().as_bytes());
    let all = PLACES.into_iter().flat_map(numbered);
    for file in all.filter(|file| !is_own(file) && !is_hidden(file)) {
        let none = None::<&str>;
        mount(Some(&file), &file, none, MsFlags::MS_BIND, none)
            .map_err(with_context("cannot hide a GPU"))?;
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | PLAIN;
        mount(none, &file, none, flags, none).map_err(with_context("cannot hide a GPU"))?;
    }
    Ok(())
}

fn is_hidden(file: &PathBuf) -> bool {
    statvfs(file).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::NODEV))
}

/// The files in a folder whose names are this beginning and a number.
fn numbered((folder, beginning): (&str, &str)) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let is_numbered = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        let number = name.as_bytes().strip_prefix(beginning.as_bytes());
        number.is_some_and(|it| !it.is_empty() && it.iter().all(u8::is_ascii_digit))
    };
    entries.filter(is_numbered).map(|entry| entry.path()).collect()
}
