//! Lists the files of a project, and what is left out.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::rules::{Decision, GIT, OWN, Rules};
use crate::cli::exit::Failure;
use crate::content::map_parallel;
use crate::model::files::{ENTRIES_MAX, join, portable_link};

/// Files and folders that are looked at to find out how large those that are left out are.
const MEASURED_MAX: usize = 20_000;

/// The files of so many folders are looked at together. Each of these folders stays open until
/// then.
const OPEN_MAX: usize = 64;

/// What a project consists of.
#[derive(Debug, Default)]
pub(in crate::cli::run) struct Scan {
    /// Ordered by path, as in a manifest.
    pub(super) found: Vec<Found>,
    pub(in crate::cli::run) left_out: Vec<LeftOut>,
}

/// One file, folder or link.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// Relative to the project.
    pub(super) path: Vec<u8>,
    pub(super) what: What,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum What {
    File { stamp: Stamp, executable: bool, private: bool },
    Folder,
    Link(Vec<u8>),
}

/// A file with the same stamp has the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) size: u64,
    pub(super) inode: u64,
    /// Nanoseconds since 1970.
    pub(super) modified: i128,
    pub(super) changed: i128,
}

/// A file or folder that is not sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli::run) struct LeftOut {
    /// Relative to the project; ends with `/` if it is a folder.
    pub(in crate::cli::run) path: String,
    at: PathBuf,
    /// Why, for the user; empty if nobody would miss it.
    pub(in crate::cli::run) why: String,
}

impl Scan {
    /// Whether there is no file.
    pub(in crate::cli::run) fn is_empty(&self) -> bool {
        !self.found.iter().any(|found| found.stamp().is_some())
    }

    /// Bytes of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.found.iter().filter_map(|found| Some(found.stamp()?.size)).sum()
    }

    /// Adds these files, with their paths in the project, if they are still there.
    fn add_files(&mut self, files: Vec<(Vec<u8>, DirEntry)>) -> Result<(), Failure> {
        let found = map_parallel(&files, |(), _, (_, entry)| match entry.metadata() {
            Ok(found) => Ok(Some(What::file(&found))),
            Err(error) => unless_gone(&entry.path(), Err(error)),
        })?;
        let found = files.into_iter().zip(found);
        self.found.extend(found.filter_map(|((path, _), what)| Some(Found { path, what: what? })));
        Ok(())
    }

    /// Adds an empty folder for each of these paths, and the folders that it is in.
    fn add_places(&mut self, data: &[&Path]) {
        let folders =
            data.iter().copied().flat_map(Path::ancestors).map(|path| path.as_os_str().as_bytes());
        let folders: BTreeSet<&[u8]> = folders.filter(|path| !path.is_empty()).collect();
        self.found.retain(|found| !folders.contains(found.path.as_slice()));
        let places = folders.into_iter().map(<[u8]>::to_vec);
        self.found.extend(places.map(|path| Found { path, what: What::Folder }));
        self.found.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    }
}

impl What {
    fn file(found: &Metadata) -> Self {
        let (executable, private) = (found.mode() & 0o100 != 0, found.mode() & 0o004 == 0);
        Self::File { stamp: Stamp::of(found), executable, private }
    }
}

impl Found {
    /// `None` if this is no file.
    pub(super) fn stamp(&self) -> Option<&Stamp> {
        match &self.what {
            What::File { stamp, .. } => Some(stamp),
            _ => None,
        }
    }
}

impl Stamp {
    fn of(found: &Metadata) -> Self {
        let nanos = |secs: i64, nanos: i64| i128::from(secs) * 1_000_000_000 + i128::from(nanos);
        Self {
            size: found.len(),
            inode: found.ino(),
            modified: nanos(found.mtime(), found.mtime_nsec()),
            changed: nanos(found.ctime(), found.ctime_nsec()),
        }
    }
}

/// Lists the files of the project in this folder, with places for this data.
pub(in crate::cli::run) fn scan(root: &Path, data: &[&Path]) -> Result<Scan, Failure> {
    let mut scan = list(root, data, true)?;
    scan.add_places(data);
    Ok(scan)
}

/// Lists the files in a folder with data, also those that git ignores.
pub(in crate::cli::run) fn scan_data(root: &Path) -> Result<Scan, Failure> {
    list(root, &[], false)
}

/// One file of a folder.
pub(in crate::cli::run) fn only_file(root: &Path, name: &str) -> Result<Scan, Failure> {
    let what = What::file(&root.join(name).metadata()?);
    Ok(Scan { found: vec![Found { path: name.into(), what }], ..Scan::default() })
}

/// A project that has only places for this data.
pub(in crate::cli::run) fn only_places(data: &[&Path]) -> Scan {
    let mut scan = Scan::default();
    scan.add_places(data);
    scan
}

fn list(root: &Path, data: &[&Path], is_project: bool) -> Result<Scan, Failure> {
    let data: Vec<PathBuf> = data.iter().map(|data| root.join(data)).collect();
    let rules = if is_project { Rules::of_git(root) } else { Rules::of_data(root) };
    let mut scan = Scan::default();
    // The last part is why all that is in a folder is left out, except for data.
    let mut folders = vec![(root.to_owned(), rules, None)];
    let (mut files, mut listed) = (Vec::new(), 0);
    while let Some((folder, rules, above)) = folders.pop() {
        let entries = fs::read_dir(&folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let Some(entries) = unless_gone(&folder, entries)? else { continue };
        let has = |name: &str| entries.iter().any(|entry| entry.file_name() == name);
        let rules = Rules::in_folder(&rules, &folder, has(OWN), is_project && has(GIT));
        let inside = folder.strip_prefix(root).unwrap_or(&folder).as_os_str().as_bytes();
        for entry in entries {
            let at = entry.path();
            let path = join(inside, entry.file_name().as_bytes());
            let Some(kind) = unless_gone(&at, entry.file_type())? else { continue };
            let mut leave_out = |why: String| {
                let end = if kind.is_dir() { "/" } else { "" };
                let path = format!("{}{end}", String::from_utf8_lossy(&path));
                scan.left_out.push(LeftOut { path, at: at.clone(), why });
            };
            let has_data = data.iter().any(|data| data.starts_with(&at));
            if has_data && (data.contains(&at) || !kind.is_dir()) {
                continue;
            }
            let decide = || rules.decide(&at, kind.is_dir());
            let decision = above.map_or_else(decide, Decision::LeaveOut);
            if let Decision::LeaveOut(why) = decision {
                match has_data {
                    true => folders.push((at.clone(), Rc::clone(&rules), Some(why))),
                    false => leave_out(why.to_owned()),
                }
                continue;
            }
            let what = if kind.is_dir() {
                let is_ignored = decision == Decision::SendTracked;
                let rules = if is_ignored { rules.only_tracked() } else { Rc::clone(&rules) };
                folders.push((at.clone(), rules, None));
                What::Folder
            } else if kind.is_symlink() {
                let Some(to) = unless_gone(&at, fs::read_link(&at))? else { continue };
                let to = to.as_os_str().as_bytes();
                let Some(portable) = portable_link(root.as_os_str().as_bytes(), &path, to) else {
                    leave_out(format!("link to {}", String::from_utf8_lossy(to)));
                    continue;
                };
                What::Link(portable)
            } else if kind.is_file() {
                files.push((path, entry));
                continue;
            } else {
                leave_out("not a file".into());
                continue;
            };
            scan.found.push(Found { path, what });
        }
        listed += 1;
        if listed % OPEN_MAX == 0 {
            scan.add_files(std::mem::take(&mut files))?;
        }
        if scan.found.len() + files.len() > ENTRIES_MAX {
            return Err(too_many(root, is_project));
        }
    }
    scan.add_files(files)?;
    scan.found.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(scan)
}

fn too_many(root: &Path, is_project: bool) -> Failure {
    let told = format!("{} has more than {ENTRIES_MAX} files", root.display());
    Failure::usage(told).hint(match is_project {
        true => format!("leave some out with {OWN}, or send none with --no-upload"),
        false => "pack them into fewer files, for example with tar".into(),
    })
}

/// `None` if a file was removed after its folder was listed.
pub(super) fn unless_gone<T>(path: &Path, read: io::Result<T>) -> Result<Option<T>, Failure> {
    match read {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(path, &error)),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let told = format!("cannot read {}: {error}", path.display());
    Failure::usage(told).hint(format!("leave it out: add it to {OWN}"))
}

impl LeftOut {
    /// Its size in bytes. `room` is how many files may still be looked at for this.
    fn bytes(&self, room: &mut usize) -> u64 {
        let (mut bytes, mut rest) = (0, vec![self.at.clone()]);
        while let Some(at) = rest.pop() {
            let Some(less) = room.checked_sub(1) else { break };
            *room = less;
            let Ok(found) = fs::symlink_metadata(&at) else { continue };
            match found.is_dir() {
                true => rest
                    .extend(fs::read_dir(at).into_iter().flatten().flatten().map(|it| it.path())),
                false if found.is_file() => bytes += found.len(),
                false => {}
            }
        }
        bytes
    }

    /// The sizes of those that somebody may miss, the largest first, and whether that is all.
    pub(in crate::cli::run) fn measure(all: &[Self]) -> (Vec<(u64, &Self)>, bool) {
        let mut room = MEASURED_MAX;
        let missed = all.iter().filter(|it| !it.why.is_empty());
        let mut sizes: Vec<_> = missed.map(|it| (it.bytes(&mut room), it)).collect();
        sizes.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.path.cmp(&b.1.path)));
        (sizes, room > 0)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::model::files::{Entry, Kind};

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    fn paths(scan: &Scan) -> Vec<&str> {
        let files = scan.found.iter().filter(|found| found.what != What::Folder);
        files.map(|found| str::from_utf8(&found.path).unwrap()).collect()
    }

    /// There is no git repository here.
    #[test]
    fn what_git_ignores_is_left_out_and_can_be_brought_back() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        write(
            root,
            &[
                (".gitignore", "data/\n*.log\n/build\n"),
                (".gpuvineignore", "!keep.log\nnotes/\n!data/\n"),
                ("a.log", ""),
                ("keep.log", ""),
                ("src/.gitignore", "!b.log\ntmp\n"),
                ("src/a.log", ""),
                ("src/b.log", ""),
                ("src/tmp/x", ""),
                ("src/build", ""),
                ("build/x", ""),
                ("data/x.csv", "12345"),
                ("notes/x", ""),
                ("train.py", ""),
                (".git/config", ""),
                (".gpuvine-job-8-1-0", "half"),
                ("__pycache__/x.pyc", ""),
                ("env/pyvenv.cfg", ""),
            ],
        );
        let found = scan(root, &[]).unwrap();
        assert_eq!(
            paths(&found),
            [
                ".gitignore",
                ".gpuvineignore",
                "data/x.csv",
                "keep.log",
                "src/.gitignore",
                "src/b.log",
                "src/build",
                "train.py"
            ]
        );
        let mut left: Vec<_> =
            found.left_out.iter().map(|it| (it.path.as_str(), it.why.as_str())).collect();
        left.sort_unstable();
        let expected = [
            (".git/", ""),
            (".gpuvine-job-8-1-0", ""),
            ("__pycache__/", ""),
            ("a.log", GIT),
            ("build/", GIT),
            ("env/", "virtual environment"),
            ("notes/", OWN),
            ("src/a.log", GIT),
            ("src/tmp/", GIT),
        ];
        assert_eq!(left, expected);
    }

    #[test]
    fn what_git_tracks_is_sent_even_if_a_rule_matches_it() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let git = |line: &[&str]| {
            let mut git = std::process::Command::new("git");
            let done = git.arg("-C").arg(root).args(line).output().unwrap();
            assert!(done.status.success(), "{done:?}");
        };
        write(
            root,
            &[
                (".gitignore", "data/\n*.ckpt\n"),
                (".gpuvineignore", "large.ckpt\n"),
                ("data/.gitignore", "!*\n"),
                ("data/a/tracked", ""),
                ("data/a/x", ""),
                ("data/b/x", ""),
                ("large.ckpt", ""),
                ("tracked.ckpt", ""),
                ("x.ckpt", ""),
            ],
        );
        git(&["init", "-q"]);
        git(&["add", "-f", "tracked.ckpt", "large.ckpt", "data/a/tracked"]);
        let found = scan(root, &[]).unwrap();
        let expected = [".gitignore", ".gpuvineignore", "data/a/tracked", "tracked.ckpt"];
        assert_eq!(paths(&found), expected);
    }

    #[test]
    fn a_file_that_is_gone_is_not_sent_and_a_private_one_stays_private() {
        let root = tempfile::tempdir().unwrap();
        write(root.path(), &[("gone", ""), ("private", ""), ("public", "")]);
        for (name, mode) in [("private", 0o640), ("public", 0o644)] {
            let mode = fs::Permissions::from_mode(mode);
            fs::set_permissions(root.path().join(name), mode).unwrap();
        }
        let found = scan(root.path(), &[]).unwrap();
        let gone = root.path().join("gone");
        fs::remove_file(&gone).unwrap();
        assert!(matches!(unless_gone(&gone, fs::read_link(&gone)), Ok(None)));
        let manifest = super::super::hashed(root.path(), found).unwrap();
        let is_private = |entry: &Entry| matches!(entry.kind, Kind::File { private: true, .. });
        let files = manifest.entries.iter().map(|it| (it.path.as_slice(), is_private(it)));
        let expected: [(&[u8], bool); 2] = [(b"private", true), (b"public", false)];
        assert_eq!(files.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn only_files_folders_and_links_within_the_project_are_sent() {
        let root = tempfile::tempdir().unwrap();
        write(root.path(), &[("a/x", "1")]);
        symlink("a/x", root.path().join("inside")).unwrap();
        symlink("/mnt/data", root.path().join("outside")).unwrap();
        let _socket = UnixListener::bind(root.path().join("socket")).unwrap();
        let found = scan(root.path(), &[]).unwrap();
        assert_eq!(paths(&found), ["a/x", "inside"]);
        let mut left: Vec<_> =
            found.left_out.iter().map(|it| (it.path.as_str(), it.why.as_str())).collect();
        left.sort_unstable();
        assert_eq!(left, [("outside", "link to /mnt/data"), ("socket", "not a file")]);
    }

    #[test]
    fn a_project_has_empty_places_for_data_and_the_data_all_of_its_files() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        write(
            root,
            &[
                (".gitignore", "data/\n"),
                ("data/other", ""),
                ("data/set/.gitignore", "*"),
                ("data/set/.git/config", ""),
                ("data/set/a/x", ""),
                ("main.py", ""),
                ("tracked/x", ""),
            ],
        );
        symlink("/mnt/disk", root.join("linked")).unwrap();
        let data = ["data/set", "linked", "outside", "tracked"].map(Path::new);
        let found = scan(root, &data).unwrap();
        let all = found.found.iter().map(|found| str::from_utf8(&found.path).unwrap());
        let expected =
            [".gitignore", "data", "data/set", "linked", "main.py", "outside", "tracked"];
        assert_eq!(all.collect::<Vec<_>>(), expected);
        assert_eq!(paths(&found), [".gitignore", "main.py"]);
        let left: Vec<_> = found.left_out.iter().map(|it| it.path.as_str()).collect();
        assert_eq!(left, ["data/other"]);
        assert_eq!(paths(&scan_data(&root.join("data/set")).unwrap()), [".gitignore", "a/x"]);
    }
}
