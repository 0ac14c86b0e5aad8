//! What arrives in a folder, and what is protected there.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use super::*;
use crate::content::FetchError;
use crate::content::{Request, Serve, Source, hash};
use crate::fs::lane::Lane;
use crate::model::cbor;
use crate::model::stream::Frame;
use crate::model::transfer::ToFetcher;
use crate::model::transfer::ToSource;
use crate::results::index::IndexedJob;
use crate::wire::stream::{StreamError, pipe, split as split_stream};

struct Place {
    root: tempfile::TempDir,
    /// Here the files come from.
    from: PathBuf,
    /// There they go.
    to: PathBuf,
}

fn place(files: &[(&str, &str)]) -> Place {
    let root = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| root.path().join(name));
    for folder in [&from, &to] {
        fs::create_dir(folder).unwrap();
    }
    for (path, text) in files {
        let path = from.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    Place { root, from, to }
}

fn open(folder: &Path) -> OwnedFd {
    File::open(folder).unwrap().into()
}

fn destination(folder: &Path, patterns: &[&str]) -> Destination {
    let patterns: Vec<String> = patterns.iter().map(|it| (*it).to_owned()).collect();
    Destination::new(open(folder), Selection::new(&patterns).unwrap())
}

/// For a job that has started with these files.
fn given(files: &[(&str, &str)]) -> Guard {
    let given = files.iter().map(|(path, text)| (ByteBuf::from(*path), hash(text.as_bytes())));
    let job = IndexedJob { given: given.collect(), ..IndexedJob::default() };
    Guard { job: job.into(), suffix: "job-812".into(), attempt: 1, ..Guard::default() }
}

fn all_of(folder: &Path) -> (FileHash, Serve) {
    let source = Source::new(open(folder).into());
    let mut found = source.find(&Selection::new(&[String::new()]).unwrap()).unwrap();
    let manifest = source.read(&mut found, |_| true).unwrap();
    source.serve(found, manifest, Lane::new(1))
}

async fn send((hash, serve): &(FileHash, Serve), to: &Destination) -> Result<(), FetchError> {
    let (near, far) = pipe();
    let (mut near, mut far) = (split_stream(near), split_stream(far));
    let answer = async {
        while let Ok(Request::Contents(contents)) = serve.next(&mut far).await {
            serve.send(contents, &mut far).await.unwrap().unwrap();
        }
    };
    let disk = Lane::new(1);
    tokio::join!(to.fetch(*hash, &mut near, &disk), answer).0
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

/// The link stands for a disk that ignores case.
#[tokio::test]
async fn a_file_of_a_copy_does_not_replace_another_with_the_same_name_here() {
    let place = place(&[("Runs/log", "first"), ("runs/log", "second"), ("runs/other", "third")]);
    fs::create_dir(place.to.join("Runs")).unwrap();
    symlink("Runs", place.to.join("runs")).unwrap();
    for _ in 0..2 {
        let to = destination(&place.to, &["Runs", "runs"]);
        send(&all_of(&place.from), &to).await.unwrap();
        assert_eq!(
            ["log", "other"].map(|it| read(place.to.join("Runs").join(it))),
            ["first", "third"]
        );
        let refused = to.take_receipt().refused;
        assert!(matches!(&refused[..], [(path, _)] if path == b"runs/log"), "{refused:?}");
    }
}

#[tokio::test]
async fn what_was_changed_here_is_never_replaced() {
    let files = [("a", "new"), ("b", "new"), ("in/c", "new"), ("same", "same")];
    let place = place(&files);
    let to = |name: &str| place.to.join(name);
    fs::write(to("a"), "before").unwrap();
    fs::write(to("b"), "mine").unwrap();
    fs::write(to("same"), "same").unwrap();
    let guard = given(&[("a", "before"), ("b", "before")]);
    let all = destination(&place.to, &[""]).guard(guard);
    send(&all_of(&place.from), &all).await.unwrap();
    let receipt = all.take_receipt();
    assert_eq!((receipt.files, receipt.bytes), (3, 9));
    assert_eq!(receipt.beside, [("b.job-812".to_owned(), Conflict::Changed)]);
    let now = ["a", "b", "b.job-812", "in/c"].map(|name| read(to(name)));
    assert_eq!(now, ["new", "mine", "new", "new"]);
    // While the job runs, its files come again and again.
    fs::write(place.from.join("in/c"), "newer").unwrap();
    send(&all_of(&place.from), &all).await.unwrap();
    assert_eq!((read(to("in/c")), all.take_receipt().files), ("newer".into(), 1));
    fs::write(to("in/c"), "mine").unwrap();
    fs::write(place.from.join("in/c"), "newest").unwrap();
    send(&all_of(&place.from), &all).await.unwrap();
    assert_eq!((read(to("in/c")), read(to("in/c.job-812"))), ("mine".into(), "newest".into()));
    // The user merges both.
    fs::write(to("in/c.job-812"), "merging").unwrap();
    for (text, expected) in [("4", "4"), ("5", "5")] {
        fs::write(place.from.join("in/c"), text).unwrap();
        send(&all_of(&place.from), &all).await.unwrap();
        assert_eq!(read(to("in/c.job-812-2")), expected);
    }
    assert_eq!((read(to("in/c")), read(to("in/c.job-812"))), ("mine".into(), "merging".into()));
    assert_eq!(fs::read_dir(&place.to).unwrap().count(), 5, "no file is left over");
}

/// A daemon that was killed starts the delivery again, perhaps while the first one still runs.
#[tokio::test]
async fn a_repeated_delivery_leaves_nothing_behind() {
    let place = place(&[("runs/a", "new"), ("runs/b", "new")]);
    fs::create_dir(place.to.join("runs")).unwrap();
    fs::write(place.to.join("runs/.gpuvine-job-812-1-0"), "half").unwrap();
    fs::write(place.to.join("runs/.gpuvine-job-8-1-0"), "of another job").unwrap();
    let guard = given(&[]);
    let mut to = destination(&place.to, &["runs"]).guard(guard);
    let kind = Kind::File { hash: hash(b"new"), size: 3, executable: false, private: false };
    let entry = Entry::new(b"runs/a", kind);
    let (mut file, new) = to.create(&entry).unwrap();
    io::Write::write_all(&mut file, b"new").unwrap();
    fs::write(place.to.join("runs/a"), "new").unwrap();
    to.keep(&entry, file, new).unwrap();
    send(&all_of(&place.from), &to).await.unwrap();
    to.sync().unwrap();
    let receipt = to.take_receipt();
    assert_eq!((receipt.files, receipt.beside), (2, vec![]));
    let names = fs::read_dir(place.to.join("runs")).unwrap();
    let mut names: Vec<_> = names.map(|it| it.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, [".gpuvine-job-8-1-0", "a", "b"]);
}

const SHARDS: [&str; 2] = ["step-1/model.pt", "step-1/optimizer.pt"];

/// A download that expects these files, each with the same content.
fn download(to: &Path, paths: &[&str], content: &[u8]) -> (Destination, Manifest) {
    let size = content.len() as u64;
    let kind = Kind::File { hash: hash(content), size, executable: false, private: false };
    let entries = paths.iter().map(|path| Entry::new(path.as_bytes(), kind.clone())).collect();
    let manifest = Manifest { entries, ..Manifest::default() };
    let mut download = destination(to, &[""]).guard(given(&[]));
    download.missing(&manifest).unwrap();
    (download, manifest)
}

fn receive(to: &mut Destination, entry: &Entry, content: &[u8]) -> io::Result<()> {
    let (mut file, new) = to.create(entry)?;
    io::Write::write_all(&mut file, content)?;
    to.keep(entry, file, new)
}

#[test]
fn a_file_that_another_download_has_begun_again_does_not_get_its_name() {
    let place = place(&[]);
    let content = vec![7; 1 << 20];
    let (mut first, manifest) = download(&place.to, &SHARDS, &content);
    let [model, optimizer] = &manifest.entries[..] else { panic!() };
    let (mut file, new) = first.create(model).unwrap();
    let (mut second, _) = download(&place.to, &SHARDS, &content);
    io::Write::write_all(&mut file, &content).unwrap();
    first.keep(model, file, new).unwrap();

    second.remove_begun(&manifest);
    let _incomplete = second.create(model).unwrap();
    receive(&mut first, optimizer, &content).unwrap();
    assert_eq!(SHARDS.map(|path| place.to.join(path).metadata().unwrap().len()), [1 << 20; 2]);
}

#[test]
fn a_file_that_is_removed_while_it_arrives_gives_its_name_to_no_other_file() {
    let place = place(&[]);
    let content = vec![7; 1 << 20];
    let (mut first, manifest) = download(&place.to, &["log"], &content);
    let (mut second, _) = download(&place.to, &["log"], &content);
    let log = &manifest.entries[0];
    let (mut file, new) = first.create(log).unwrap();
    io::Write::write_all(&mut file, &content).unwrap();

    unlinkat(&new.0, new.1.as_slice(), AtFlags::empty()).unwrap();
    let _incomplete = second.create(log).unwrap();
    assert_eq!(first.keep(log, file, new).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert!(!place.to.join("log").exists());
}

#[test]
fn no_file_of_a_checkpoint_gets_its_name_if_one_was_removed_while_it_waited() {
    let place = place(&[]);
    let (mut to, manifest) = download(&place.to, &[SHARDS[0], SHARDS[1], "step-1/rng.pt"], b"new");
    receive(&mut to, &manifest.entries[0], b"new").unwrap();
    let (file, new) = to.create(&manifest.entries[1]).unwrap();
    let name = new.1.clone();
    to.keep(&manifest.entries[1], file, new).unwrap();

    unlinkat(open(&place.to.join("step-1")), name, AtFlags::empty()).unwrap();
    let error = receive(&mut to, &manifest.entries[2], b"new").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    assert_eq!(error.to_string().matches("cannot write").count(), 1, "{error}");
    assert!(!place.to.join(SHARDS[0]).exists());
}

/// Later, a program of the user would write through it.
#[tokio::test]
async fn links_to_other_files_of_the_user_are_refused() {
    let place = place(&[("runs/1/a", "a")]);
    symlink("../.git/hooks", place.from.join("runs/hooks")).unwrap();
    symlink("1/a", place.from.join("runs/latest")).unwrap();
    let to = destination(&place.to, &["runs"]);
    send(&all_of(&place.from), &to).await.unwrap();
    assert_eq!(read(place.to.join("runs/latest")), "a");
    assert!(!place.to.join("runs/hooks").is_symlink());
    let refused = to.take_receipt().refused;
    assert_eq!(refused.len(), 1);
    assert_eq!(refused[0].0.as_slice(), b"runs/hooks");
}

/// Before the fix, `runs/best` led to the `runs/keep` that was here.
#[tokio::test]
async fn no_link_leads_to_other_files_because_its_folder_got_another_name() {
    let place = place(&[("runs/keep", "job")]);
    symlink("../runs/keep", place.from.join("runs/best")).unwrap();
    symlink("keep", place.from.join("runs/latest")).unwrap();
    let to = destination(&place.to, &["runs"]).rename(Some(b"old-runs".to_vec()));
    send(&all_of(&place.from), &to).await.unwrap();
    assert_eq!(read(place.to.join("old-runs/latest")), "job");
    assert!(!place.to.join("old-runs/best").is_symlink());
    let refused = to.take_receipt().refused;
    assert_eq!(refused[0].0.as_slice(), b"old-runs/best");
}

/// A file with holes takes no space on its node.
#[tokio::test]
async fn files_that_would_fill_the_disk_are_refused() {
    let place = place(&[]);
    let size = Space::of(&place.to).unwrap().free - 1;
    let kind = Kind::File { hash: hash(b""), size, executable: false, private: false };
    let entry = Entry::new(b"a", kind);
    let mut to = destination(&place.to, &[""]);
    let refused = to.create(&entry).unwrap_err().to_string();
    assert!(refused.contains("do not fit: the disk has only"), "{refused}");
    let manifest = Manifest::from(vec![entry]);
    let bytes: Arc<[u8]> = cbor::encode(&manifest).into();
    let hash = hash(&bytes);
    let open = crate::content::opener(|_| File::open("/dev/null"));
    let serve = Serve { bytes, manifest: manifest.into(), open, disk: Lane::new(1) };
    let refused = send(&(hash, serve), &to).await;
    assert!(matches!(refused, Err(FetchError::Disk(_))), "{refused:?}");
    assert_eq!(fs::read_dir(&place.to).unwrap().count(), 0);
}

/// The node may lie. Before anything is written, the whole transfer fails.
#[tokio::test]
async fn only_what_was_asked_for_arrives() {
    let place = place(&[("runs/a", "a"), ("train.py", "evil")]);
    let to = destination(&place.to, &["runs"]);
    let refused = send(&all_of(&place.from), &to).await;
    assert!(matches!(refused, Err(FetchError::Unwanted(..))), "{refused:?}");
    let file = |path: &[u8]| {
        let kind = Kind::File { hash: hash(b""), size: 0, executable: true, private: false };
        Entry::new(path, kind)
    };
    let folder = |path: &[u8]| Entry { kind: Kind::Folder, ..file(path) };
    let link =
        |path: &[u8], to: &[u8]| Entry { kind: Kind::Link(to.to_vec().into()), ..file(path) };
    let runs = || folder(b"runs");
    for entries in [
        vec![file(b"../x")],
        vec![file(b"/etc/x")],
        vec![runs(), file(b"runs/../../x")],
        vec![runs(), file(b"runs/a\x1b[2J")],
        vec![runs(), folder(b"runs/.git"), file(b"runs/.git/config")],
        vec![runs(), link(b"runs/a", b"/etc/passwd")],
        vec![runs(), link(b"runs/a", b"../../x")],
        vec![link(b"runs", b".git"), file(b"runs/config")],
    ] {
        let manifest = Manifest::from(entries);
        let bytes: Arc<[u8]> = cbor::encode(&manifest).into();
        let hash = hash(&bytes);
        let open = crate::content::opener(|_| File::open("/dev/null"));
        let told = format!("{manifest:?}");
        let serve = Serve { bytes, manifest: manifest.into(), open, disk: Lane::new(1) };
        let refused = send(&(hash, serve), &to).await;
        let is_refused = matches!(refused, Err(FetchError::Unwanted(..) | FetchError::Manifest(_)));
        assert!(is_refused, "{told}: {refused:?}");
    }
    assert_eq!(fs::read_dir(&place.to).unwrap().count(), 0);
}

/// A link from an earlier transfer must not lead later files out of the folder. The user's own
/// `runs` may be on another disk.
#[tokio::test]
async fn only_links_that_the_user_names_are_followed() {
    let place = place(&[("runs/in/a", "a")]);
    let disk = place.root.path().join("disk");
    fs::create_dir_all(disk.join("other")).unwrap();
    symlink(&disk, place.to.join("runs")).unwrap();
    let to = destination(&place.to, &["runs"]);
    send(&all_of(&place.from), &to).await.unwrap();
    assert_eq!(read(disk.join("in/a")), "a");
    fs::remove_dir_all(disk.join("in")).unwrap();
    symlink("other", disk.join("in")).unwrap();
    let refused = send(&all_of(&place.from), &to).await.unwrap_err().to_string();
    assert!(refused.contains("runs/in is a file or a link here"), "{refused}");
    assert_eq!(fs::read_dir(disk.join("other")).unwrap().count(), 0);
    // Nor does a node create such a link in the place that its user names.
    fs::remove_dir_all(place.from.join("runs")).unwrap();
    symlink("x", place.from.join("runs")).unwrap();
    fs::remove_file(place.to.join("runs")).unwrap();
    send(&all_of(&place.from), &to).await.unwrap();
    assert!(!place.to.join("runs").is_symlink());
}

/// A task swaps a folder and a file for links while files arrive there.
#[test]
fn links_that_appear_during_a_transfer_lead_nowhere() {
    let place = place(&[]);
    let [folder, before, outside] =
        ["to/in", "to/before", "outside"].map(|name| place.root.path().join(name));
    fs::create_dir_all(&outside).unwrap();
    let kind = Kind::File { hash: hash(b""), size: 0, executable: false, private: false };
    let entry = Entry::new(b"in/a", kind);
    let mut to = destination(&place.to, &[""]);
    let (file, new) = to.create(&entry).unwrap();
    symlink(outside.join("a"), folder.join("a")).unwrap();
    fs::rename(&folder, &before).unwrap();
    symlink(&outside, &folder).unwrap();
    to.keep(&entry, file, new).unwrap();
    assert!(to.create(&entry).is_err() && !before.join("a").is_symlink());
    assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
}

/// As root, it could be `/dev/null`.
#[tokio::test]
async fn only_files_are_replaced() {
    let place = place(&[("a", "new")]);
    fs::write(place.to.join("other"), "mine").unwrap();
    symlink("other", place.to.join("a")).unwrap();
    let copied = || destination(&place.to, &[""]);
    let refused = send(&all_of(&place.from), &copied()).await.unwrap_err().to_string();
    assert!(refused.contains("cannot write a: there is a link"), "{refused}");
    fs::remove_file(place.to.join("a")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(place.to.join("a")).unwrap();
    let refused = send(&all_of(&place.from), &copied()).await.unwrap_err().to_string();
    assert!(refused.contains("cannot write a: there is a device"), "{refused}");
    // Results of a job never fail for that.
    let guard = given(&[("a", "old")]);
    send(&all_of(&place.from), &copied().guard(guard)).await.unwrap();
    assert_eq!(read(place.to.join("a.job-812")), "new");
    assert!(fs::read(place.to.join("a")).is_err() && read(place.to.join("other")) == "mine");
}

/// A task can have a file of any size where its user sends another one.
#[tokio::test]
async fn comparing_ends_when_the_other_end_is_gone() {
    let place = place(&[]);
    let size = 1 << 43;
    File::create(place.to.join("a")).unwrap().set_len(size).unwrap();
    let kind = Kind::File { hash: hash(b""), size, executable: false, private: false };
    let manifest = Manifest::from(vec![Entry::new(b"a", kind)]);
    let bytes = cbor::encode(&manifest);
    let hash = hash(&bytes);
    let (near, far) = pipe();
    let (mut near, (mut reader, mut writer)) = (split_stream(near), split_stream(far));
    let (to, disk) = (destination(&place.to, &[""]), Lane::new(1));
    let answer = async {
        assert_eq!(reader.message::<ToSource>().await.unwrap(), ToSource::Manifest(hash));
        writer.message(&ToFetcher::Sending(bytes.len() as u64)).await.unwrap();
        writer.put::<()>(&Frame::Data { output: None, offset: 0, bytes: bytes.into() });
        writer.send().await.unwrap();
        // The connection still takes what is sent, as that to another node may.
        writer.close().await;
        reader
    };
    let (fetched, _reader) = tokio::join!(to.fetch(hash, &mut near, &disk), answer);
    assert!(matches!(fetched, Err(FetchError::Stream(StreamError::Closed))), "{fetched:?}");
    // The thread is free again.
    disk.run(|| Ok(())).await.unwrap();
}

#[tokio::test]
async fn no_special_permission_arrives() {
    let place = place(&[("a", "a")]);
    fs::set_permissions(place.from.join("a"), fs::Permissions::from_mode(0o6777)).unwrap();
    let to = destination(&place.to, &[""]).rename(Some(b"b".to_vec()));
    send(&all_of(&place.from), &to).await.unwrap();
    let mode = fs::metadata(place.to.join("b")).unwrap().permissions().mode();
    assert_eq!(mode & 0o7100, 0o100);
    // An existing file keeps its own ones.
    fs::write(place.to.join("b"), "old").unwrap();
    fs::set_permissions(place.to.join("b"), fs::Permissions::from_mode(0o640)).unwrap();
    send(&all_of(&place.from), &to).await.unwrap();
    let mode = fs::metadata(place.to.join("b")).unwrap().permissions().mode();
    assert_eq!((read(place.to.join("b")), mode & 0o7777), ("a".into(), 0o640));
}

#[tokio::test]
async fn only_the_new_bytes_of_a_file_that_has_grown_are_sent() {
    let place = place(&[("grown", "1234567"), ("rewritten", "abcdefg")]);
    for name in ["grown", "rewritten"] {
        fs::write(place.to.join(name), "12345").unwrap();
    }
    let mut reader = File::open(place.to.join("grown")).unwrap();
    let guard = given(&[("grown", "12345"), ("rewritten", "12345")]);
    let to = destination(&place.to, &[""]).guard(guard);
    let (hash, serve) = all_of(&place.from);
    let (near, far) = pipe();
    let mut near = split_stream(near);
    let mut far = split_stream(far);
    let answer = async {
        let mut sent = Vec::new();
        while let Ok(Request::Contents(contents)) = serve.next(&mut far).await {
            sent.push((contents.entries.clone(), contents.bytes));
            serve.send(contents, &mut far).await.unwrap().unwrap();
        }
        sent
    };
    let disk = Lane::new(1);
    let (fetched, sent) = tokio::join!(to.fetch(hash, &mut near, &disk), answer);
    fetched.unwrap();
    assert_eq!(sent, [(vec![0], 2), (vec![1], 2), (vec![1], 7)]);
    assert_eq!(io::read_to_string(&mut reader).unwrap(), "1234567");
    assert_eq!(read(place.to.join("rewritten")), "abcdefg");
}

#[tokio::test]
async fn a_file_that_another_download_is_extending_gets_no_further_bytes() {
    let place = place(&[("log", "1234567")]);
    fs::write(place.to.join("log"), "12345").unwrap();
    let mut other = File::options().append(true).open(place.to.join("log")).unwrap();
    other.lock().unwrap();

    let to = destination(&place.to, &[""]).guard(given(&[("log", "12345")]));
    send(&all_of(&place.from), &to).await.unwrap();
    io::Write::write_all(&mut other, b"67").unwrap();
    assert_eq!(read(place.to.join("log")), "1234567");
}

/// The transfer of a running job is dropped when that job ends, but its thread goes on.
#[tokio::test]
async fn a_dropped_transfer_makes_no_file_look_changed() {
    let place = place(&[("model", "new")]);
    fs::write(place.to.join("model"), "before").unwrap();
    let last = destination(&place.to, &[""]).guard(given(&[("model", "before")]));
    let dropped = Destination { wanted: Some(Weak::new()), ..last.clone() };
    assert!(dropped.has_changed(b"model"));

    fs::write(place.to.join("arrived"), "new").unwrap();
    let all = all_of(&place.from);
    let entry = &all.1.manifest.entries[0];
    assert!(dropped.place(&open(&place.to), b"arrived", b"model", entry).is_err());

    send(&all, &last).await.unwrap();
    assert_eq!(read(place.to.join("model")), "new");
    assert!(!last.has_conflicts() && !place.to.join("model.job-812").exists());
}
