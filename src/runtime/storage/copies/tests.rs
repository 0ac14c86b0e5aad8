//! Which copies of an ended task stay.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::time::{Duration, SystemTime};

use super::*;
use crate::model::files::FileHash;
use crate::runtime::storage::spare_copies::{FOLDER, SpareSet, spare_folder};
use crate::runtime::storage::task_folders::make;

/// A task that has copies of these files. A path that ends with `/` is a folder.
fn task(root: &Path, paths: &[&str]) -> PathBuf {
    let (ready, folder) = (root.join("ready"), root.join("1"));
    fs::create_dir(&ready).unwrap();
    let time = 1_700_000_000;
    let copy = |path: &&str| {
        let at = ready.join(path);
        match path.strip_suffix('/') {
            Some(_) => fs::create_dir(&at).unwrap(),
            None => {
                fs::write(&at, path).unwrap();
                let time = SystemTime::UNIX_EPOCH + Duration::from_secs(time as u64);
                File::options().write(true).open(&at).unwrap().set_modified(time).unwrap();
            }
        }
        let path = path.trim_end_matches('/').as_bytes().to_vec();
        (path.into(), fs::metadata(at).unwrap().ino())
    };
    let entries = paths.iter().map(copy).collect();
    let copies = Copies { time, entries, ..Copies::default() };
    make(&folder).unwrap();
    Project { folder: ready, copies, start: ByteBuf::new(), seen_at: ByteBuf::new() }
        .move_into(&folder)
        .unwrap();
    folder
}

#[test]
fn only_what_the_task_has_written_is_kept() {
    let root = tempfile::tempdir().unwrap();
    let all = ["a", "b", "data/", "data/x", "data/y", "moved", "src/", "src/z"];
    let folder = task(root.path(), &all);
    let project = folder.join("work/project");
    fs::write(project.join("b"), "new").unwrap();
    // With the time of the original, as `cp -p` does.
    fs::copy(project.join("a"), project.join("copy")).unwrap();
    let time = fs::metadata(project.join("a")).unwrap().modified().unwrap();
    File::options().write(true).open(project.join("copy")).unwrap().set_modified(time).unwrap();
    fs::rename(project.join("moved"), project.join("data/moved")).unwrap();
    remove_unchanged(&folder).unwrap();
    let names = |folder: &Path| {
        let entries = fs::read_dir(folder).unwrap();
        let mut names: Vec<_> = entries.map(|it| it.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(names(&project), ["b", "copy", "data"]);
    assert_eq!(names(&project.join("data")), ["moved"]);
    assert_eq!(names(&folder), ["start", "tmp", "work"]);
    // Again, after the daemon was killed.
    remove_unchanged(&folder).unwrap();
}

#[test]
fn no_copy_is_removed_during_a_search_for_results() {
    let root = tempfile::tempdir().unwrap();
    let folder = task(root.path(), &["a"]);
    let copy = folder.join("work/project/a");
    let paused = Copies::pause_changes(&folder).unwrap();
    std::thread::scope(|threads| {
        let removal = threads.spawn(|| remove_unchanged(&folder).unwrap());
        while ChangeRecord::Copies.path(&folder).exists() && !removal.is_finished() {
            std::thread::yield_now();
        }
        let has_stayed = (0..100_000).all(|_| copy.exists());
        drop(paused);
        assert!(has_stayed);
    });
    assert!(!copy.exists());
}

/// A program can set the modification time back, but not the time of the last change.
#[test]
fn only_unchanged_copies_are_for_the_next_task() {
    let root = tempfile::tempdir().unwrap();
    let [ready, user, folder] = ["ready", "user", "1"].map(|name| root.path().join(name));
    fs::create_dir(&ready).unwrap();
    fs::create_dir(&user).unwrap();
    let (secs, names) = (1_700_000_000, ["linked", "replaced", "same", "written"]);
    let copied = |at: usize| (FileHash([at as u8; 32]), 0o644);
    let found = |path: &Path| {
        let found = fs::metadata(path).unwrap();
        (found.ino(), (found.ctime(), found.ctime_nsec()))
    };
    let write = |path: &Path, text: &str, number: u32| {
        fs::write(path, text).unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::new(secs, number);
        File::options().write(true).open(path).unwrap().set_modified(time).unwrap();
    };
    (0..).zip(names).for_each(|(at, name)| write(&ready.join(name), name, at));
    let entry = |name: &&str| (name.as_bytes().to_vec().into(), found(&ready.join(name)).0);
    let made = names.iter().map(|name| found(&ready.join(name)).1).max().unwrap();
    // A loss of power may have emptied them.
    let earlier = user.join("earlier");
    fs::create_dir_all(earlier.join("latest")).unwrap();
    let bytes = |folder: &Path| folder.as_os_str().as_encoded_bytes().to_vec().into();
    let late = Spare { folder: bytes(&earlier), copied: Vec::new() };
    assert!(Collecting::begin(&late, "0").is_err());
    let spare = Spare {
        folder: bytes(&spare_folder(&user)),
        copied: (0..names.len()).map(|at| Some(copied(at))).collect(),
    };
    let entries = names.iter().map(entry).collect();
    let given = (0..4).map(|at| Given::Copy(secs.cast_signed() * SECOND + at)).collect();
    let copies = Copies { spare: Some(spare), ..Copies::new(entries, given, made) };
    make(&folder).unwrap();
    Project { folder: ready, copies, start: ByteBuf::new(), seen_at: ByteBuf::new() }
        .move_into(&folder)
        .unwrap();
    let project = folder.join("work/project");
    fs::hard_link(project.join("linked"), root.path().join("link")).unwrap();
    // The clock of the file system stands still for some milliseconds.
    write(&project.join("replaced"), "same", 2);
    while found(&project.join("written")).1 <= made {
        write(&project.join("written"), "WRITTEN", 3);
    }
    remove_unchanged(&folder).unwrap();
    assert!(!earlier.exists());
    // Before the fix, results that were written with `cp -p` were removed.
    assert_eq!(fs::read(project.join("written")).unwrap(), b"WRITTEN");
    let to = root.path().join("next");
    let set = SpareSet::claim(&spare_folder(&user)).unwrap();
    let take = |at: usize| set.take(copied(at), &to);
    assert_eq!([0, 1, 3, 2, 2].map(take), [false, false, false, true, false]);
    assert_eq!(fs::read(&to).unwrap(), b"same");
}

/// To move each file took most of the time between two jobs with a large project.
#[test]
fn a_folder_in_which_nothing_has_changed_is_kept_as_a_whole() {
    let root = tempfile::tempdir().unwrap();
    let all = ["more/", "more/x", "new/", "new/x", "same/", "same/in/", "same/in/x", "same/y"];
    let folder = task(root.path(), &all);
    let user = root.path().join("user");
    fs::create_dir(&user).unwrap();
    let copied =
        |at: usize| (FileHash([at as u8; 32]), if at.is_multiple_of(2) { FOLDER } else { 0o644 });
    let spare = Spare {
        folder: spare_folder(&user).as_os_str().as_encoded_bytes().to_vec().into(),
        copied: [0, 1, 2, 3, 4, 6, 7, 9].map(|at| Some(copied(at))).to_vec(),
    };
    let copies = Copies { spare: Some(spare), ..Copies::load(&folder).unwrap().unwrap() };
    ChangeRecord::Copies.save(&folder, &copies).unwrap();
    let project = folder.join("work/project");
    fs::write(project.join("more/result"), "text").unwrap();
    fs::remove_file(project.join("new/x")).unwrap();
    fs::write(project.join("new/x"), "text").unwrap();
    fs::create_dir(project.join("same/in/__pycache__")).unwrap();
    remove_unchanged(&folder).unwrap();
    let left = |path: &str| fs::read_dir(project.join(path)).unwrap().count();
    assert_eq!(["", "more", "new"].map(left), [2, 1, 1]);
    let to = root.path().join("next");
    let set = SpareSet::claim(&spare_folder(&user)).unwrap();
    let take = |at: usize| set.take(copied(at), &to);
    assert_eq!([0, 2, 3, 6, 7, 9].map(take), [false; 6], "changed, or in a whole folder");
    assert!(take(4));
    assert_eq!(fs::read_dir(to.join("in")).unwrap().count(), 1);
    assert_eq!(fs::read(to.join("y")).unwrap(), b"same/y");
}

/// Before the fix, the link led nowhere when the user got the results.
#[test]
fn a_file_of_the_project_stays_if_a_result_is_a_link_to_it() {
    let root = tempfile::tempdir().unwrap();
    let folder = task(root.path(), &["in/", "in/base.pt", "in/other.pt", "runs/"]);
    let project = folder.join("work/project");
    symlink("../in/base.pt", project.join("runs/best.pt")).unwrap();
    remove_unchanged(&folder).unwrap();
    assert_eq!(fs::read(project.join("runs/best.pt")).unwrap(), b"in/base.pt");
    assert!(!project.join("in/other.pt").exists());
}

#[test]
fn nothing_is_left_of_a_task_that_has_written_nothing() {
    let root = tempfile::tempdir().unwrap();
    let folder = task(root.path(), &["a", "src/", "src/in/", "src/in/z"]);
    for compiled in ["__pycache__", "src/in/__pycache__"] {
        let compiled = folder.join("work/project").join(compiled);
        fs::create_dir(&compiled).unwrap();
        fs::write(compiled.join("z.cpython-314.pyc"), "x").unwrap();
    }
    remove_unchanged(&folder).unwrap();
    assert_eq!(fs::read_dir(folder.join("work")).unwrap().count(), 0);
}

/// The daemon may run as root.
#[test]
fn links_of_the_task_lead_nowhere() {
    let root = tempfile::tempdir().unwrap();
    let folder = task(root.path(), &["src/", "src/z"]);
    let (src, outside) = (folder.join("work/project/src"), root.path().join("outside"));
    fs::rename(&src, &outside).unwrap();
    symlink(&outside, &src).unwrap();
    remove_unchanged(&folder).unwrap();
    assert!(outside.join("z").exists());
}
