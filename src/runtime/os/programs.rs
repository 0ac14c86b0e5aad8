//! Finds programs, and explains why they do not start, like a shell.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Access, OFlags, access};

use crate::best_effort;
use crate::fs::space::Space;

/// Looks for a program as `execvp` does. Without this, the standard library copies the supervisor
/// for the search (`fork`), which takes as long as the rest of the start. `None` leaves the search
/// to it: if nothing is found, and for rare cases such as a script that names no interpreter.
pub(crate) fn find_program(name: &OsStr, path: &OsStr) -> Option<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return None;
    }
    let is_program = |file: &PathBuf| {
        fs::metadata(file).is_ok_and(|found| found.is_file())
            && access(file, Access::EXEC_OK).is_ok()
    };
    let folders = std::env::split_paths(path).take_while(|folder| folder.is_absolute());
    let file = folders.map(|folder| folder.join(name)).find(is_program)?;
    let mut start = [0; 4];
    // It may be a pipe by now.
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    let opened = File::options().read(true).custom_flags(flags).open(&file);
    opened.and_then(|mut file| file.read_exact(&mut start)).ok()?;
    (start == *b"\x7fELF" || start.starts_with(b"#!")).then_some(file)
}

/// Whether a file is a program for the same kind of machine as this one, and no script.
pub(crate) fn is_for_this_machine(program: &Path) -> bool {
    // Of ELF: class and byte order are in the first part, the processor in the second one.
    let kind = |path: &Path| {
        let mut start = [0; 20];
        File::open(path).and_then(|mut file| file.read_exact(&mut start)).ok()?;
        start.starts_with(b"\x7fELF").then_some(([start[4], start[5]], [start[18], start[19]]))
    };
    let own = kind("/proc/self/exe".as_ref());
    own.is_some() && kind(program) == own
}

/// The same for the first program of a command, with the name under which it starts. Debian has no
/// `python` but `python3`, which most scripts mean.
pub(crate) fn find_first<'a>(name: &'a OsStr, path: &OsStr) -> (&'a OsStr, Option<PathBuf>) {
    let found = find_program(name, path);
    let usual = OsStr::new("python3");
    let is_missing = name == "python" && found.is_none();
    match is_missing.then(|| find_program(usual, path)).flatten() {
        Some(python3) => (usual, Some(python3)),
        None => (name, found),
    }
}

/// A path by which this process can start its own program. Where it is installed may be hidden from
/// a task, and another version may be there.
pub(crate) fn running_program() -> io::Result<PathBuf> {
    match cfg!(target_os = "linux") {
        true => Ok("/proc/self/exe".into()),
        false => std::env::current_exe(),
    }
}

/// Where this program is installed, also if an upgrade has just put another file there.
pub(crate) fn installed_program() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let replaced = path.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    Ok(replaced.map_or_else(|| path.clone(), PathBuf::from))
}

/// This program, as a process of a task with this purpose: its first argument.
pub(crate) fn own_program(purpose: &str) -> io::Result<Command> {
    let mut program = Command::new(running_program()?);
    program.arg0("gpuvine").arg(purpose);
    Ok(program)
}

/// The folder with this program as tasks see it, next to the folder with all tasks.
pub(crate) fn shown_program(tasks: &Path) -> PathBuf {
    tasks.with_file_name("bin")
}

/// Puts this program into a folder that all tasks can read. The place where it is installed may be
/// closed to their users, or have another version later.
pub(crate) fn show_own_program(program: &Path, tasks: &Path) -> io::Result<()> {
    let folder = shown_program(tasks);
    let (file, new) = (folder.join("gpuvine"), folder.join("new"));
    let readable = || fs::Permissions::from_mode(0o755);
    fs::create_dir_all(&folder)?;
    fs::set_permissions(&folder, readable())?;
    best_effort::remove_file(&new);
    let found = fs::metadata(program)?;
    let is_readable = found.mode() & 0o005 == 0o005;
    if !is_readable || fs::hard_link(program, &new).is_err() {
        if !Space::of(&folder)?.has_room_for(found.len()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        fs::copy(program, &new)?;
        fs::set_permissions(&new, readable())?;
    }
    fs::rename(&new, &file)?;
    // Both are left if they are the same file.
    best_effort::remove_file(&new);
    Ok(())
}

/// The exit code and the message of a shell if a command does not exist or may not be run. `None`
/// for other errors.
pub(crate) fn not_started(error: &io::Error) -> Option<(u8, &'static str)> {
    match error.kind() {
        io::ErrorKind::NotFound => Some((127, "command not found")),
        io::ErrorKind::PermissionDenied => Some((126, "permission denied")),
        _ => None,
    }
}

/// Whether a file and all folders above it belong to root, and nobody else can write to them.
pub(crate) fn only_root_can_replace(file: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    let is_roots =
        |place: &Path| place.metadata().is_ok_and(|it| it.uid() == 0 && it.mode() & 0o022 == 0);
    file.canonicalize().is_ok_and(|real| file.ancestors().chain(real.ancestors()).all(is_roots))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_see_the_program_that_the_daemon_has_started_as() {
        let root = tempfile::tempdir().unwrap();
        let (program, tasks) = (root.path().join("gpuvine"), root.path().join("state/tasks"));
        let shown = root.path().join("state/bin/gpuvine");
        // The second one replaces the first, and only its owner can use it where it is installed.
        for (text, mode) in [("old", 0o755), ("old", 0o755), ("new", 0o700)] {
            let _ = fs::remove_file(&program);
            fs::write(&program, text).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(mode)).unwrap();
            for _ in 0..2 {
                show_own_program(&program, &tasks).unwrap();
                assert_eq!(fs::read_to_string(&shown).unwrap(), text);
                assert_eq!(fs::metadata(&shown).unwrap().mode() & 0o777, 0o755);
                assert_eq!(fs::read_dir(shown.parent().unwrap()).unwrap().count(), 1);
            }
        }
    }

    /// `execvp` runs a script without an interpreter in a shell. The kernel refuses to start it.
    #[test]
    fn only_programs_that_the_kernel_can_start_are_looked_up_here() {
        let root = tempfile::tempdir().unwrap();
        let [first, second] = ["a", "b"].map(|name| root.path().join(name));
        let write = |folder: &Path, name, text, mode| {
            fs::create_dir_all(folder).unwrap();
            fs::write(folder.join(name), text).unwrap();
            fs::set_permissions(folder.join(name), fs::Permissions::from_mode(mode)).unwrap();
        };
        write(&first, "script", "#!/bin/sh", 0o600);
        write(&second, "script", "#!/bin/sh", 0o700);
        write(&second, "plain", "echo", 0o700);
        let path = std::env::join_paths([&first, &second]).unwrap();
        let find = |name: &str| find_program(name.as_ref(), &path);
        assert_eq!(find("script"), Some(second.join("script")));
        assert_eq!((find("plain"), find("nonesuch"), find("./script")), (None, None, None));
        write(&first, "python3", "#!/bin/sh", 0o700);
        let python = || find_first("python".as_ref(), &path);
        assert_eq!(python(), ("python3".as_ref(), Some(first.join("python3"))));
        write(&second, "python", "#!/bin/sh", 0o700);
        assert_eq!(python(), ("python".as_ref(), Some(second.join("python"))));
    }
}
