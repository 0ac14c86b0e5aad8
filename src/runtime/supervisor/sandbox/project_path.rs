//! Shows the copy of a project at the path that the project has on its user's machine.
//!
//! The path is a claim of the job. It may not be a folder of the system, it is followed only with
//! the rights of the task's user, and nothing is created on the node for it: if the path does not
//! exist, the last folder on the way that does is replaced by a [`Mirror`].

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, FileType};

use super::mirror::{Mirror, Rights, make_way};
use super::mounts::{bind, make_read_only, open_entry, path_of, type_of};
use crate::runtime::protocol::Start;

use crate::runtime::storage::task_folders::{SHORT_PATHS, TEMPORARY};

/// No project is in these folders. Supervisors and the programs of the node rely on what is there.
const SYSTEM: [&str; 16] = [
    "/bin", "/boot", "/dev", "/etc", "/lib", "/lib32", "/lib64", "/libx32", "/nix", "/proc",
    "/run", "/sbin", "/snap", "/sys", "/usr", "/var",
];

/// Folders in those of the system where people have projects.
const FOR_PROJECTS: [&str; 6] =
    ["/run/media", "/usr/home", "/usr/src", "/var/home", "/var/scratch", "/var/tmp"];

/// Other folders that may contain a project, but are none.
const SHARED: [&str; 5] = ["/", "/home", "/opt", "/root", "/tmp"];

/// Most folders on the way to a project.
const DEPTH_MAX: usize = 64;

/// The last folder on the way to a path that exists, or the file with that path.
struct Reached {
    folder: OwnedFd,
    path: PathBuf,
    /// The rest of the way.
    missing: PathBuf,
    rights: Rights,
}

/// Mounts a folder or a file of the task at `wanted`. The task needs the paths in `needed`, and
/// `state` is the state folder.
///
/// # Errors
/// Why the task cannot get this path. It then sees the same files as before.
pub(super) fn show(
    start: &Start,
    (copy, wanted): (&Path, &Path),
    (state, needed): (&Path, &[PathBuf]),
    has_private_tmp: bool,
    mirrors: &mut Vec<Mirror>,
) -> io::Result<()> {
    check(wanted)?;
    let is_file = copy.is_file();
    let look = || {
        let real = without_links(wanted);
        check(&real)?;
        if state.starts_with(&real) || real.starts_with(state) {
            return Err(io::Error::other("the state directory of the node is there"));
        }
        check_needed(wanted, copy, needed)?;
        reach(&real, is_file)
    };
    let account = start.account.as_ref();
    let reached = account.map_or_else(look, |account| account.call(look).flatten())?;
    let Reached { folder, path, missing, mut rights } = reached;
    // A mirror is copied back without the task's mounts, so a link could lead the copy to hidden
    // files.
    let must_not_write = rights.create && start.hides_strictly();
    rights.create &= !must_not_write;
    if missing.as_os_str().is_empty() {
        return bind(copy, &path_of(&folder));
    }
    // In a folder that ends with the task, the rest of the way can be created.
    let found = rustix::fs::fstat(&folder)?;
    let own = |place: &Path, real: &Path| {
        let inside = real.join(path.strip_prefix(place).ok()?);
        let other = rustix::fs::lstat(&inside).ok()?;

        ((other.st_dev, other.st_ino) == (found.st_dev, found.st_ino)).then_some(inside)
    };
    let in_tmp = own(SHORT_PATHS.as_ref(), TEMPORARY.as_ref()).filter(|_| has_private_tmp);
    let whole = path.join(&missing);
    let in_mirror =
        |mirror: &mut Mirror| own(&mirror.place, &mirror.folder).inspect(|_| mirror.note(&whole));
    match in_tmp.or_else(|| mirrors.iter_mut().find_map(in_mirror)) {
        Some(inside) => make_way(&inside, &missing, copy, account)
            .and_then(|()| bind(copy, &path_of(&folder).join(&missing))),
        None => {
            let mirror =
                Mirror::mount((&folder, path), rights, (copy, missing), account, mirrors.len())?;
            let protected = if must_not_write { make_read_only(&mirror.place) } else { Ok(()) };
            mirrors.push(mirror);
            protected
        }
    }
}

/// Refuses paths that no project has.
fn check(path: &Path) -> io::Result<()> {
    let mut names = path.components().skip(1);
    let is_plain = path.is_absolute() && names.all(|name| matches!(name, Component::Normal(_)));
    if !is_plain || path.components().count() > DEPTH_MAX {
        return Err(io::Error::other("it is not a plain absolute path"));
    }
    let is_in = |folder: &&str| path.parent().is_some_and(|parent| parent.starts_with(folder));
    let is_system = SYSTEM.iter().any(|folder| path.starts_with(folder));
    let is_shared = SHARED.iter().any(|folder| path == Path::new(folder));
    if is_shared || is_system && !FOR_PROJECTS.iter().any(is_in) {
        return Err(io::Error::other("it belongs to the system of the node"));
    }
    Ok(())
}

/// Refuses to hide what the task needs, such as a virtual environment that was not sent, in a
/// project on a file system that the node shares with the user.
fn check_needed(wanted: &Path, copy: &Path, needed: &[PathBuf]) -> io::Result<()> {
    let is_hidden = |path: &&PathBuf| {
        let is_missing = |rest| copy.join(rest).symlink_metadata().is_err();
        path.strip_prefix(wanted).is_ok_and(is_missing) && path.exists()
    };
    match needed.iter().find(is_hidden) {
        Some(path) => Err(io::Error::other(format!("that would hide {}", path.display()))),
        None => Ok(()),
    }
}

/// A path in which the links of the node are resolved, as far as it exists.
fn without_links(path: &Path) -> PathBuf {
    let resolve = |above: &Path| {
        let mut real = above.canonicalize().ok()?;
        real.extend(path.strip_prefix(above).ok()?);
        Some(real)
    };
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// Follows a path without links as far as this process can. If `is_file`, it may end at a file.
fn reach(path: &Path, is_file: bool) -> io::Result<Reached> {
    let mut folder = open_entry(CWD, OsStr::new("/"))?;
    let mut passed = PathBuf::from("/");
    for name in path.iter().skip(1) {
        if !Rights::in_folder(&folder).enter {
            break;
        }
        let is_at_file = is_file && passed.join(name) == path;
        let expected = if is_at_file { FileType::RegularFile } else { FileType::Directory };
        match open_entry(&folder, name) {
            Ok(next) if type_of(&next)? == expected => folder = next,
            Ok(_) => {
                let kind = if is_at_file { "file" } else { "folder" };
                let why = format!("{} is not a {kind} there", passed.join(name).display());
                return Err(io::Error::other(why));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            Err(error) => return Err(error),
        }
        passed.push(name);
    }
    let rights = Rights::in_folder(&folder);
    let missing = path.strip_prefix(&passed).map_err(io::Error::other)?.to_owned();
    Ok(Reached { folder, path: passed, missing, rights })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_is_not_in_a_folder_of_the_system() {
        let good = ["/home/ada/x", "/Users/ada/x", "/root/x", "/app", "/tmp/x", "/usr/src/app"];
        for path in good {
            assert!(check(path.as_ref()).is_ok(), "{path}");
        }
        let system = ["/", "//etc/", "/usr/bin", "/usr/src", "/proc/1", "/var/tmp", "/tmp/."];
        for path in system.into_iter().chain(["x", "", "/home/../etc", &"/x".repeat(99)]) {
            assert!(check(path.as_ref()).is_err(), "{path}");
        }
    }
}
