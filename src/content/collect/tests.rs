//! Which files of a folder travel.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use std::os::fd::OwnedFd;

use super::*;

fn source(root: &Path) -> Source {
    Source { follows: true, ..Source::new(OwnedFd::from(File::open(root).unwrap()).into()) }
}

fn everything() -> Selection {
    Selection::new(&[String::new()]).unwrap()
}

/// The paths in a manifest, and those that stay.
fn names(source: &Source, found: &mut Collected) -> (Vec<String>, Vec<String>) {
    let shown = |path: &[u8]| String::from_utf8_lossy(path).into_owned();
    let manifest = source.read(found, |_| true).unwrap();
    let sent = manifest.entries.iter().map(|entry| shown(&entry.path)).collect();
    let mut left: Vec<_> = found.left_out().iter().map(|(path, _)| shown(path)).collect();
    left.sort();
    (sent, left)
}

/// What a hostile task can put into its folder.
#[test]
fn only_files_of_the_folder_travel() {
    let root = tempfile::tempdir().unwrap();
    let (folder, secret) = (root.path().join("work"), root.path().join("secret"));
    fs::create_dir_all(folder.join("in/deep")).unwrap();
    fs::create_dir_all(folder.join(".git/hooks")).unwrap();
    fs::create_dir(folder.join("empty")).unwrap();
    fs::write(&secret, "secret").unwrap();
    for name in ["a", "in/deep/b", ".git/hooks/post-commit", "bad\x1b[2Jname"] {
        fs::write(folder.join(name), name).unwrap();
    }
    fs::write(folder.join(std::ffi::OsStr::from_bytes(b"\xff")), "").unwrap();
    symlink(&secret, folder.join("absolute")).unwrap();
    symlink("../../secret", folder.join("in/up")).unwrap();
    symlink("deep/b", folder.join("in/link")).unwrap();
    let fifo = std::process::Command::new("mkfifo").arg(folder.join("fifo")).status().unwrap();
    assert!(fifo.success());
    let _socket = std::os::unix::net::UnixListener::bind(folder.join("socket")).unwrap();
    let source = source(&folder);
    let mut found = source.find(&everything()).unwrap();
    let (sent, left) = names(&source, &mut found);
    assert_eq!(sent, ["a", "empty", "in", "in/deep", "in/deep/b", "in/link", "\u{fffd}"]);
    assert_eq!(left, [".git", "absolute", "bad\x1b[2Jname", "fifo", "in/up", "socket"]);
}

/// A task swaps folders and files for links between the two steps.
#[test]
fn links_that_appear_later_lead_nowhere() {
    let root = tempfile::tempdir().unwrap();
    let (folder, outside) = (root.path().join("work"), root.path().join("outside"));
    for path in [folder.join("in"), outside.clone()] {
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("a"), "secret").unwrap();
    }
    fs::write(folder.join("b"), "").unwrap();
    let source = source(&folder);
    let mut found = source.find(&everything()).unwrap();
    fs::rename(folder.join("in"), folder.join("before")).unwrap();
    symlink(&outside, folder.join("in")).unwrap();
    fs::remove_file(folder.join("b")).unwrap();
    symlink(outside.join("a"), folder.join("b")).unwrap();
    assert_eq!(names(&source, &mut found), (vec!["in".into()], vec!["b".into(), "in/a".into()]));
}

/// `latest.pt` often is a link to the newest checkpoint.
#[test]
fn a_link_that_is_named_travels_as_its_file() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("runs")).unwrap();
    fs::write(root.path().join("runs/9.pt"), "model").unwrap();
    symlink("runs/9.pt", root.path().join("latest.pt")).unwrap();
    symlink("runs", root.path().join("folder")).unwrap();
    let source = source(root.path());
    let selection = Selection::new(&["latest.pt".into(), "folder".into()]).unwrap();
    let mut found = source.find(&selection).unwrap();
    let manifest = source.read(&mut found, |_| true).unwrap();
    assert_eq!(manifest.bytes(), 5);
    assert_eq!(found.left_out().len(), 1, "{found:?}");
}

/// Missing results must not look like all of them.
#[cfg(target_os = "linux")]
#[test]
fn folders_that_cannot_be_opened_are_named() {
    let root = tempfile::tempdir().unwrap();
    let set = |path: &Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    };
    let closed = root.path().join("closed");
    fs::create_dir(&closed).unwrap();
    for name in ["a", ".gpuvine-job-8-1-0"] {
        fs::write(root.path().join(name), "").unwrap();
    }
    set(&closed, 0);
    set(root.path(), 0o755);
    let source = source(root.path());
    // Nothing is closed for root. This applies only to the thread of this test.
    let before = nix::unistd::setfsuid(nix::unistd::Uid::from_raw(65_534));
    let found = source.find(&everything());
    nix::unistd::setfsuid(before);
    set(&closed, 0o700);
    assert_eq!(names(&source, &mut found.unwrap()), (vec!["a".into()], vec!["closed".into()]));
}

/// A sparse file can have any size, and reading it takes hours.
#[test]
fn reading_ends_when_nobody_waits() {
    let root = tempfile::tempdir().unwrap();
    File::create(root.path().join("a")).unwrap().set_len(1 << 40).unwrap();
    let source = source(root.path());
    let mut found = source.find(&everything()).unwrap();
    assert_eq!(found.bytes, 1 << 40);
    let read = source.read(&mut found, |left| left > (1 << 40) - (1 << 20));
    assert!(matches!(read, Err(CollectError::Io(_))), "{read:?}");
}
