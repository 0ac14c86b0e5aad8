//! Creates, measures and removes the folders of tasks.

use std::collections::HashSet;
use std::ffi::CStr;
use std::fs;
use std::io::{self, Read as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, Dir, DirEntry, FileType, Mode, OFlags, chmodat, openat, renameat, statat,
    unlinkat,
};
use rustix::io::Errno;
use rustix::path::Arg;
use rustix::process::geteuid;

use super::task_state::{
    ABOUT, BEGUN, HAD_NEIGHBOUR, MOVED, OUTCOME, RESERVE, SOCKET, SPARE, UNFIT, make_dir,
    open_read, task_of,
};
use crate::best_effort;
use crate::model::stream::{Offsets, Output};
use crate::model::task::TaskId;

/// Most bytes of output that are kept without a folder.
const PACKED_MAX: u64 = 8 * 1024;

/// The private folder, in which a task runs unless its user names another.
pub(crate) const WORK: &str = "work";

/// The folder with the tasks that have not arrived whole, beside the folders of tasks.
pub(super) const ARRIVING: &str = "arriving";

/// The temporary folder of a task, which ends with it.
pub(crate) const TEMPORARY: &str = "tmp";

/// Folders for the mounts of a task, which end with it.
pub(crate) const SCRATCH: &str = "scratch";

/// Where tasks have a short path to their temporary folder, and how its name begins.
pub(crate) const SHORT_PATHS: &str = "/tmp";
pub(crate) const SHORT_PATH: &str = "gpuvine-";

/// Where a task has started in its copies of the job's files, in the folder of the task.
pub(crate) const START: &str = "start";

/// The manifest of the files with which a task has started, if its job has several nodes or
/// has got files from other jobs.
pub(super) const GIVEN: &str = "given";

/// What this program creates in the folder of a task, besides the files of its outputs.
const OURS: [&str; 12] = [
    ABOUT,
    BEGUN,
    GIVEN,
    HAD_NEIGHBOUR,
    MOVED,
    OUTCOME,
    RESERVE,
    SOCKET,
    SPARE,
    START,
    UNFIT,
    WORK,
];

/// The tasks that have a folder in this one.
pub(crate) fn tasks(root: &Path) -> Vec<TaskId> {
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    entries.filter_map(|entry| task_of(entry.file_name().to_str()?)).collect()
}

/// Creates the folder of a task. Fails if it exists.
pub(crate) fn make(folder: &Path) -> io::Result<()> {
    make_dir(folder)?;
    let made = [WORK, TEMPORARY].into_iter().try_for_each(|name| make_dir(&folder.join(name)));
    made.inspect_err(|_| best_effort::remove_with(folder, remove))
}

/// The outputs of a task, if they are small and complete and the task left no other files.
/// Removes its private folder in that case, and always what has ended with the task.
pub(crate) fn pack(folder: &Path, totals: Offsets) -> Option<[Vec<u8>; 2]> {
    for ended in [TEMPORARY, SCRATCH].map(|name| folder.join(name)) {
        // They have contents only if the supervisor was killed. What stays goes with the folder.
        let _ = or_nothing(fs::remove_dir(&ended)).or_else(|_| remove(&ended));
    }
    if totals.stdout.saturating_add(totals.stderr) > PACKED_MAX || !has_only_ours(folder).ok()? {
        return None;
    }
    let read = |output: Output| {
        let (mut bytes, total) = (Vec::new(), totals.get(output));
        if total > 0 {
            let file = open_read(&folder.join(output.name())).ok()?;
            file.take(total + 1).read_to_end(&mut bytes).ok()?;
        }
        (bytes.len() as u64 == total).then_some(bytes)
    };
    let outputs = [read(Output::Stdout)?, read(Output::Stderr)?];
    // Fails if the folder is not empty.
    or_nothing(fs::remove_dir(folder.join(WORK))).ok()?;
    Some(outputs)
}

/// Disk usage of a task's folder in bytes, as far as it can be read.
pub(crate) fn bytes(folder: &Path) -> u64 {
    let (mut bytes, mut linked) = (0, HashSet::new());
    walk(folder, |found| {
        // uv links each file of its cache into every environment.
        if found.is_dir() || found.nlink() == 1 || linked.insert(found.ino()) {
            bytes += found.blocks() * 512;
        }
    });
    bytes
}

/// Shows everything below a folder that can be read. Does not follow symbolic links.
pub(crate) fn walk(folder: &Path, mut each: impl FnMut(&fs::Metadata)) {
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            each(&found);
            if found.is_dir() {
                folders.push(entry.path());
            }
        }
    }
}

/// Whether a task's folder contains only files that this program creates.
fn has_only_ours(folder: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let is_output = |name: &str| Output::ALL.iter().any(|it| name.starts_with(it.name()));
        if !name.to_str().is_some_and(|name| OURS.contains(&name) || is_output(name)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Removes links that lead to folders of tasks that are gone. A supervisor that was killed leaves
/// them behind, see `supervisor/temporary.rs`.
pub(crate) fn remove_dead_links(links: &Path, root: &Path) {
    for entry in fs::read_dir(links).into_iter().flatten().flatten() {
        let is_ours = || entry.file_name().to_str().is_some_and(|it| it.starts_with(SHORT_PATH));
        let is_dead = |to: PathBuf| to.starts_with(root) && !to.exists();
        if is_ours() && fs::read_link(entry.path()).is_ok_and(is_dead) {
            // Another user may have made it.
            best_effort::remove_file(entry.path());
        }
    }
}

/// Treats a missing file as success.
fn or_nothing(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Removes a folder and everything in it, including read-only folders. Never follows a link in it,
/// also if a process of a task replaces folders by links meanwhile.
///
/// [`fs::remove_dir_all`] needs stack and a descriptor for each level, and a task could nest
/// folders until the daemon runs out of both. This function moves nested folders up instead.
pub(crate) fn remove(folder: &Path) -> io::Result<()> {
    match fs::symlink_metadata(folder) {
        Ok(found) if found.is_dir() => {}
        Ok(_) => return fs::remove_file(folder),
        Err(error) => return or_nothing(Err(error)),
    }
    let top = open_writable(CWD, folder)?;
    let mut is_empty = false;
    while !is_empty {
        is_empty = true;
        for entry in entries(&top)? {
            let entry = entry?;
            is_empty = false;
            let is_folder = is_folder(&top, &entry)?;
            if is_folder {
                clear(&top, entry.file_name())?;
            }
            let flags = if is_folder { AtFlags::REMOVEDIR } else { AtFlags::empty() };
            unlinkat(&top, entry.file_name(), flags)?;
        }
    }
    fs::remove_dir(folder)
}

/// Removes the files in a folder and moves its subfolders up to `top`.
fn clear(top: &OwnedFd, name: &CStr) -> io::Result<()> {
    let folder = open_writable(top, name)?;
    for entry in entries(&folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if !is_folder(&folder, &entry)? {
            unlinkat(&folder, name, AtFlags::empty())?;
            continue;
        }
        // An inode number is unique in `top`.
        let up = entry.ino().to_string();
        if renameat(&folder, name, top, &up).is_err() {
            // Only root can move a read-only folder.
            open_writable(&folder, name)?;
            renameat(&folder, name, top, up)?;
        }
    }
    Ok(())
}

/// What is in a folder.
pub(crate) fn entries(
    folder: &OwnedFd,
) -> io::Result<impl Iterator<Item = Result<DirEntry, Errno>>> {
    Ok(Dir::read_from(folder)?.filter(|entry| {
        let name = entry.as_ref().map_or(&b""[..], |entry| entry.file_name().to_bytes());
        !matches!(name, b"." | b"..")
    }))
}

fn is_folder(at: &OwnedFd, entry: &DirEntry) -> io::Result<bool> {
    let kind = match entry.file_type() {
        // Some file systems do not say it.
        FileType::Unknown => {
            let found = statat(at, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)?;
            FileType::from_raw_mode(found.st_mode)
        }
        known => known,
    };
    Ok(kind == FileType::Directory)
}

/// Opens a folder, and gives its owner full access, so that the contents can be removed.
fn open_writable(at: impl AsFd, folder: impl Arg + Copy) -> io::Result<OwnedFd> {
    // Root does not need it, and must not change what a link leads to.
    if !geteuid().is_root() {
        chmodat(&at, folder, Mode::RWXU, AtFlags::empty())?;
    }
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(at, folder, flags, Mode::empty())?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::runtime::storage::task_state::{reserve, save};

    /// A folder as its supervisor leaves it.
    fn ended(root: &Path, name: &str) -> PathBuf {
        let folder = root.join(name);
        make(&folder).unwrap();
        save(&folder.join(BEGUN), &name).unwrap();
        drop(std::os::unix::net::UnixListener::bind(folder.join(SOCKET)).unwrap());
        for output in Output::ALL {
            fs::write(folder.join(output.name()), format!("secret of {name}")).unwrap();
        }
        save(&folder.join(OUTCOME), &name).unwrap();
        folder
    }

    /// All other files stay in place, where the user may look for them.
    #[test]
    fn only_a_little_output_is_kept_without_a_folder() {
        let root = tempfile::tempdir().unwrap();
        let totals = Offsets { stdout: 11, stderr: 11 };
        let short = ended(root.path(), "1");
        // Its supervisor was killed before it recorded the outcome.
        reserve(&short, 0).unwrap();
        let outputs = pack(&short, totals).unwrap();
        assert_eq!(outputs, [b"secret of 1", b"secret of 1"]);
        assert!(!short.join(WORK).exists());
        // The same after the daemon was killed before it recorded the output.
        assert_eq!(pack(&short, totals), Some(outputs));
        let result = ended(root.path(), "2");
        fs::write(result.join(WORK).join("model.pt"), "x").unwrap();
        let beside = ended(root.path(), "3");
        fs::write(beside.join("notes"), "x").unwrap();
        let partly_lost = ended(root.path(), "4");
        fs::write(partly_lost.join("stdout"), "").unwrap();
        for folder in [&result, &beside, &partly_lost] {
            assert_eq!(pack(folder, totals), None, "{folder:?}");
            assert!(folder.join(WORK).exists());
        }
        assert_eq!(pack(&short, Offsets { stdout: 1 << 20, stderr: 0 }), None);
        assert!(bytes(&result) >= bytes(&short) + 512);
    }

    /// Before the fix, the daemon ran out of stack, and again after each restart.
    #[test]
    #[ignore = "slow"]
    fn folders_that_a_task_has_nested_without_end_are_removed() {
        use rustix::fs::{Mode, OFlags, fchmod, mkdirat, openat};
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("1");
        make(&folder).unwrap();
        let open = |at: &fs::File, name: &str| openat(at, name, OFlags::DIRECTORY, Mode::empty());
        let mut at = fs::File::open(folder.join(WORK)).unwrap();
        for _ in 0..10_000 {
            mkdirat(&at, "in", Mode::RWXU).unwrap();
            let inner = open(&at, "in").unwrap().into();
            fchmod(&at, Mode::RUSR | Mode::XUSR).unwrap();
            at = inner;
        }
        remove(&folder).unwrap();
        assert!(!folder.exists());
    }

    #[test]
    fn short_paths_of_killed_tasks_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let (links, tasks) = (root.path(), root.path().join("tasks"));
        fs::create_dir_all(tasks.join("2.1/work")).unwrap();
        for (name, to) in [("gpuvine-1.1", "1.1"), ("gpuvine-2.1", "2.1"), ("other", "1.1")] {
            symlink(tasks.join(to).join(WORK), links.join(name)).unwrap();
        }
        symlink("/nonesuch", links.join("gpuvine-3.1")).unwrap();
        remove_dead_links(links, &tasks);
        let left = ["gpuvine-1.1", "gpuvine-2.1", "gpuvine-3.1", "other"]
            .map(|name| links.join(name).is_symlink());
        assert_eq!(left, [false, true, true, true]);
    }
}
