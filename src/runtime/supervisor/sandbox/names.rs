//! Gives the id of a task a name, if the machine has no account for it. `ssh`, `git`, Apptainer and
//! Python's `getpass` fail without one.
//!
//! The task gets its own `/etc/passwd` and `/etc/group`. The kernel removes such a mount when the
//! machine replaces the file, as `useradd` does, so the supervisor watches its mounts.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;

use super::empty;
use crate::runtime::os::account::Account;
use crate::runtime::protocol::Start;
use crate::runtime::supervisor::login::replace;

/// The socket of glibc's cache of names is here. Programs would ask it and not read the files.
const NSCD: &str = "/var/run/nscd";

/// Shows the name. Returns a file that `poll` reports as urgent after a change of the mounts, or
/// `None` if the task's account has a name on the machine.
pub(super) fn show(start: &Start) -> io::Result<Option<File>> {
    if start.account.as_ref().is_none_or(|account| account.own.is_none()) {
        return Ok(None);
    }
    empty(vec![NSCD.into()])?;
    let mounts = File::open("/proc/self/mountinfo")?;
    add_missing(start)?;
    Ok(Some(mounts))
}

/// Covers each of the two files in which the task sees that of the machine.
pub(in crate::runtime::supervisor) fn add_missing(start: &Start) -> io::Result<()> {
    let Some(Account { uid, gid, own: Some(own), .. }) = &start.account else { return Ok(()) };
    let field = |value: Option<&OsStr>, default| {
        let plain = value.and_then(OsStr::to_str).filter(|value| !value.contains([':', '\n']));
        plain.unwrap_or(default).to_owned()
    };
    let kept_home = start.home.as_ref().map(|home| OsStr::from_bytes(home));
    let home = field(kept_home.or_else(|| start.variable("HOME")), "/");
    let shell = field(start.variable("SHELL"), "/bin/sh");
    let name = &own.name;
    let lines = [
        ("/etc/passwd", format!("{name}:x:{uid}:{gid}:{name}:{home}:{shell}\n")),
        ("/etc/group", format!("{name}:x:{gid}:\n")),
    ];
    for (path, line) in lines {
        // A file that `replace` has mounted has no name of its own.
        if fs::metadata(path).is_ok_and(|found| found.nlink() > 0) {
            replace(path, [line.into_bytes(), fs::read(path)?].concat())?;
        }
    }
    Ok(())
}
