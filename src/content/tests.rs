//! Transfers between two stores in one process.

mod chunks;
mod interrupted;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind::TimedOut;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::FutureExt as _;

use super::store::{Folders, UNSAVED_MAX};
use super::*;
use crate::model::cbor;
use crate::model::files::{Entry, JobFiles, Kind, Manifest, ManifestError};
use crate::model::id::NodeId;
use crate::model::stream::Frame;
use crate::model::transfer::{ToFetcher, ToSource};
use crate::wire::stream::{Ends, StreamError, pipe, split};

/// A manifest of files with these contents, and how to open them. The first one is private.
fn files(root: &Path, contents: &[&[u8]]) -> (FileHash, Serve) {
    let names = (0..).map(|index| format!("{index:03}"));
    named_files(root, &names.zip(contents.iter().copied()).collect::<Vec<_>>())
}

fn named_files(root: &Path, contents: &[(impl AsRef<str>, &[u8])]) -> (FileHash, Serve) {
    let entry = |(index, (path, content)): (usize, &(_, &[u8]))| {
        let path = AsRef::<str>::as_ref(path).to_owned();
        fs::create_dir_all(root.join(&path).parent().unwrap()).unwrap();
        fs::write(root.join(&path), content).unwrap();
        let (hash, size) = (hash(content), content.len() as u64);
        let kind = Kind::File { hash, size, executable: false, private: index == 0 };
        Entry { path: path.into_bytes().into(), kind, modified: None }
    };
    let files = Manifest::from(contents.iter().enumerate().map(entry).collect::<Vec<_>>());
    let manifest = Manifest::from(files.with_folders(files.entries.iter()));
    let bytes: Arc<[u8]> = cbor::encode(&manifest).into();
    let root = root.to_owned();
    let open = move |entry: &Entry| File::open(root.join(str::from_utf8(&entry.path).unwrap()));
    let disk = crate::fs::lane::Lane::new(1);
    let serve = Serve { bytes, manifest: Arc::new(manifest), open: opener(open), disk };
    (hash(&serve.bytes), serve)
}

/// Answers until the other end needs nothing more. Returns the last request, and how much was sent.
async fn answer(serve: &Serve, mut ends: Ends) -> (Option<Request>, u64) {
    let mut sent = 0;
    loop {
        match serve.next(&mut ends).await {
            Ok(Request::Contents(contents)) => {
                sent += contents.bytes;
                if !matches!(serve.send(contents, &mut ends).await, Ok(Ok(()))) {
                    return (None, sent);
                }
            }
            last => return (last.ok(), sent),
        }
    }
}

async fn transfer(fetch: &mut Fetch, serve: &Serve) -> (Result<(), FetchError>, u64) {
    let (near, far) = pipe();
    let (mut near, far) = (split(near), split(far));
    let get = async {
        let fetched = fetch.run(&mut near).await;
        drop(near);
        fetched
    };
    let (fetched, (_, sent)) = tokio::join!(get, answer(serve, far));
    (fetched, sent)
}

struct Place {
    store: Store,
    source: PathBuf,
    root: tempfile::TempDir,
}

fn place() -> Place {
    let root = tempfile::tempdir().unwrap();
    let source = root.path().join("source");
    fs::create_dir(&source).unwrap();
    Place { store: Store::open(root.path().join("files"), None).unwrap(), source, root }
}

async fn copy(store: &Store, hash: FileHash, serve: &Serve) -> Result<PathBuf, CopyError> {
    let files = JobFiles { manifest: hash, folder: Vec::new().into() };
    Ok(store
        .copy(&files, Arc::clone(&serve.manifest), None, "task".into(), CopyOwner::default())
        .await?
        .folder)
}

#[tokio::test]
async fn the_private_folders_of_a_stored_manifest_are_private_in_the_copy() {
    let place = place();
    let folder = |path: &str| Entry::new(path, Kind::Folder);
    let manifest = Manifest::from(vec![folder("keys"), folder("open")]);
    let mut private = PrivateFolders::default();
    private.note(b"keys", 0o700_u32);
    let (bytes, manifest) = (private.encode(&manifest).into(), Arc::new(manifest));
    let serve = Serve { bytes, manifest, ..files(&place.source, &[]).1 };
    let hash = hash(&serve.bytes);
    transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await.0.unwrap();
    let copied = copy(&place.store, hash, &serve).await.unwrap();
    let mode = |name| fs::metadata(copied.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode("keys"), mode("open")], [0o700, mode(".")]);
}

#[tokio::test]
async fn each_content_is_sent_once() {
    let place = place();
    let large = vec![7; 300_000];
    let all: [&[u8]; 6] = [b"", b"one", b"two", b"one", &large, b""];
    let (hash, serve) = files(&place.source, &all);
    let (fetched, sent) = transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await;
    fetched.unwrap();
    assert_eq!(sent, 300_006);
    assert!(place.store.saved(hash).await);
    let copied = copy(&place.store, hash, &serve).await.unwrap();
    for (index, content) in all.iter().enumerate() {
        assert!(fs::read(copied.join(format!("{index:03}"))).unwrap() == *content);
    }
    let others_may = |name| fs::metadata(copied.join(name)).unwrap().permissions().mode() & 0o077;
    assert_eq!(others_may("000"), 0);
    let (fetched, sent) = transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await;
    assert!(fetched.is_ok() && sent == 0);
    let (other, serve) = files(&place.source, &[b"two", b"three"]);
    let (fetched, sent) = transfer(&mut Fetch::new(place.store.clone(), other), &serve).await;
    assert!(fetched.is_ok() && sent == 5);
}

/// Others must not get a file because they know its hash, nor learn that it is here.
#[tokio::test]
async fn a_user_gets_only_files_that_the_same_user_has_sent() {
    let place = place();
    let (hash, serve) = files(&place.source, &[b"secret", b"known"]);
    let of_user = async |store: &Store, user| store.of_user(Some(user)).await.unwrap();
    let ada = of_user(&place.store, 1).await;
    let (fetched, sent) = transfer(&mut Fetch::new(ada.clone(), hash), &serve).await;
    assert!(fetched.is_ok() && sent == 11 && ada.saved(hash).await);
    // Another user has to send them, too, and cannot use the manifest before.
    let bob = of_user(&place.store, 2).await;
    assert!(bob.manifest(hash).await.unwrap().is_none());
    let (fetched, sent) = transfer(&mut Fetch::new(bob.clone(), hash), &serve).await;
    assert!(fetched.is_ok() && sent == 11 && bob.saved(hash).await);
    // The next daemon remembers that.
    let next = Store::open(place.root.path().join("files"), None).unwrap();
    let (other, serve) = files(&place.source, &[b"secret", b"new"]);
    for (user, expected) in [(1, 3), (3, 9)] {
        let user = of_user(&next, user).await;
        let (fetched, sent) = transfer(&mut Fetch::new(user, other), &serve).await;
        assert!(fetched.is_ok() && sent == expected);
    }
}

/// Before the fix, a transfer of many hours began again if the connection was lost for a minute.
#[tokio::test]
async fn what_has_arrived_is_not_sent_again_if_the_rest_was_lost() {
    let place = place();
    let (hash, serve) = files(&place.source, &[b"first", b"second"]);
    let ada = place.store.of_user(Some(1)).await.unwrap();
    fs::write(place.source.join("001"), b"SECOND").unwrap();
    assert!(transfer(&mut Fetch::new(ada.clone(), hash), &serve).await.0.is_err());
    fs::write(place.source.join("001"), b"second").unwrap();
    let (fetched, sent) = transfer(&mut Fetch::new(ada, hash), &serve).await;
    assert!(fetched.is_ok() && sent == 6, "{sent}");
}

/// Before the fix, each link of the project was a result of the task.
#[tokio::test]
async fn links_of_the_project_are_unchanged_copies() {
    let place = place();
    let entry = Entry {
        path: b"link".to_vec().into(),
        kind: Kind::Link(b"x".to_vec().into()),
        modified: None,
    };
    let to = place.root.path().join("copy");
    let manifest = Manifest { entries: vec![entry], ..Manifest::default() };
    let copies = place.store.folders.copy(&manifest, None, &to, &CopyOwner::default()).unwrap();
    assert!(copies.has_unchanged(b"link", &rustix::fs::lstat(to.join("link")).unwrap()));
}

/// The other node may say that its user has any file whose hash it knows.
#[tokio::test]
async fn a_node_gets_only_files_that_the_same_node_has_sent() {
    let place = place();
    let (hash, serve) = files(&place.source, &[b"secret"]);
    transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await.0.unwrap();
    for (node, expected) in [(1, 6), (1, 0), (2, 6)] {
        let store = place.store.of_node(NodeId([node; 32])).await.unwrap();
        let (fetched, sent) = transfer(&mut Fetch::new(store, hash), &serve).await;
        assert!(fetched.is_ok() && sent == expected, "{node}: {sent}");
    }
}

/// Before the fix, one user could take all places, and keep them with a byte a minute.
#[tokio::test(start_paused = true)]
async fn slow_senders_lose_their_places_and_have_only_some() {
    let place = place();
    let (hash, serve) = files(&place.source, &[&[7; 1_000]]);
    let [slow, other] = [1, 2].map(|user| place.store.of_user(Some(user)));
    let (slow, other) = (slow.await.unwrap(), other.await.unwrap());
    let fetch = async |store: &Store| {
        let (near, far) = pipe();
        let (mut near, (mut reader, mut writer)) = (split(near), split(far));
        let send = async {
            let _manifest: ToSource = reader.message().await.unwrap();
            writer.message(&ToFetcher::Sending(serve.bytes.len() as u64)).await.unwrap();
            let mut pause = tokio::time::interval(Duration::from_secs(20));
            for byte in serve.bytes.iter() {
                pause.tick().await;
                let bytes = vec![*byte].into();
                writer.put::<()>(&Frame::Data { output: None, offset: 0, bytes });
                writer.send().await.unwrap();
            }
        };
        let mut fetch = Fetch::new(store.clone(), hash);
        tokio::select! {
            fetched = fetch.run(&mut near) => fetched,
            () = send => panic!("each byte was waited for"),
        }
    };
    let slow = futures::future::join_all((0..16).map(|_| fetch(&slow)));
    tokio::pin!(slow);
    assert!(slow.as_mut().now_or_never().is_none());
    let mut other = Fetch::new(other, hash);
    tokio::select! {
        (fetched, _) = transfer(&mut other, &serve) => fetched.unwrap(),
        _ = &mut slow => panic!("another user had to wait"),
    }
    for fetched in slow.await {
        assert!(matches!(fetched, Err(FetchError::Stream(StreamError::Closed))), "{fetched:?}");
    }
}

/// Before the fix, a client that was stopped kept its place for ever.
#[tokio::test(start_paused = true)]
async fn an_end_that_takes_nothing_any_more_is_given_up() {
    let place = place();
    let (hash, serve) = files(&place.source, &[&vec![7; 2_000_000]]);
    let (near, far) = pipe();
    let (mut near, mut far) = (split(near), split(stream(far)));
    near.1.message(&ToSource::Manifest(hash)).await.unwrap();
    near.1
        .message(&ToSource::Contents { entries: vec![(0, 1)], skip: 0, known: Vec::new() })
        .await
        .unwrap();
    let Ok(Request::Contents(contents)) = serve.next(&mut far).await else { panic!() };
    let stopped = serve.send(contents, &mut far).await;
    assert!(matches!(stopped, Err(StreamError::Io(error)) if error.kind() == TimedOut));
    // The same if it never says what it needs.
    assert!(matches!(serve.next(&mut far).await, Err(StreamError::Protocol(_))));
}

/// Every byte arrives once, wherever the connection breaks.
#[tokio::test]
async fn a_transfer_continues_where_the_connection_was_lost() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let place = place();
    let (first, second) = (vec![1; 400_000], vec![2; 400_000]);
    let (hash, serve) = files(&place.source, &[&first, &second, b"end"]);
    let mut fetch = Fetch::new(place.store.clone(), hash);
    let mut rounds = 0;
    loop {
        rounds += 1;
        // A connection that passes on only so many bytes.
        let ((near, mut near_end), (far, far_end)) = (pipe(), pipe());
        let (mut near, far) = (split(near), split(far));
        let (mut from_far, mut to_far) = tokio::io::split(far_end);
        let cut = async {
            let (mut passed, mut buffer) = (0, vec![0; 10_000]);
            let mut request = vec![0; 10_000];
            while passed < 150_000 {
                tokio::select! {
                    len = from_far.read(&mut buffer) => match len {
                        Ok(len) if len > 0 => {
                            passed += len;
                            near_end.write_all(&buffer[..len]).await.unwrap();
                        }
                        _ => break,
                    },
                    len = near_end.read(&mut request) => match len {
                        Ok(len) if len > 0 => to_far.write_all(&request[..len]).await.unwrap(),
                        _ => break,
                    },
                }
            }
            drop((near_end, from_far, to_far));
        };
        let get = async {
            let fetched = fetch.run(&mut near).await;
            drop(near);
            fetched
        };
        let (fetched, (), _) = tokio::join!(get, cut, answer(&serve, far));
        match fetched {
            Ok(()) => break,
            Err(FetchError::Stream(_)) => {}
            Err(error) => panic!("{error}"),
        }
        assert!(rounds < 20);
    }
    assert!(rounds > 4, "{rounds}");
    let copied = copy(&place.store, hash, &serve).await.unwrap();
    assert!(fs::read(copied.join("001")).unwrap() == second);
}

#[tokio::test]
async fn a_file_that_changes_while_it_is_sent_is_refused() {
    let place = place();
    let (hash, serve) = files(&place.source, &[b"one", b"two"]);
    fs::write(place.source.join("001"), "TWO").unwrap();
    let (fetched, _) = transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await;
    assert!(matches!(fetched, Err(FetchError::Changed(1, path)) if path == "001"));
    fs::write(place.source.join("001"), "t").unwrap();
    let (fetched, _) = transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await;
    assert!(matches!(fetched, Err(FetchError::Refused(_))), "{fetched:?}");
    assert!(place.store.manifest(hash).await.unwrap().is_none());
}

/// See also the tests of `Manifest::check`.
#[tokio::test]
async fn a_manifest_that_leaves_its_folder_is_refused() {
    let place = place();
    let (_, mut serve) = files(&place.source, &[b"one"]);
    let mut manifest = Manifest::clone(&serve.manifest);
    let long = "x".repeat(4_096);
    for path in ["../../etc/x", "/etc/x", "a/./b//c", "a/../x", "x\0", &long] {
        manifest.entries[0].path = path.as_bytes().to_vec().into();
        serve.bytes = cbor::encode(&manifest).into();
        let hash = hash(&serve.bytes);
        let (fetched, sent) = transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await;
        let is_refused = matches!(fetched, Err(FetchError::Manifest(ManifestError::Path(_))));
        assert!(is_refused && sent == 0 && !place.store.saved(hash).await, "{fetched:?}");
    }
    for folder in ["contents", "manifests", "new"] {
        let folder = place.root.path().join("files").join(folder);
        assert_eq!(fs::read_dir(folder).unwrap().count(), 0);
    }
}

/// Otherwise it could fill the disk.
#[tokio::test]
async fn a_sender_that_lies_about_sizes_is_refused() {
    let place = place();
    let (hash, serve) = files(&place.source, &[b"one"]);
    let all = Selection::new(&[String::new()]).unwrap();
    let results = Destination::new(File::open(place.root.path()).unwrap().into(), all);
    for (size, bytes) in [(2, &b"on"[..]), (4, b"ones"), (3, b"ones")] {
        for is_result in [false, true] {
            let (near, far) = pipe();
            let (mut near, mut far) = (split(near), split(far));
            let lie = async {
                assert!(matches!(serve.next(&mut far).await, Ok(Request::Contents(_))));
                far.1.message(&ToFetcher::Sending(size)).await.unwrap();
                let bytes = bytes.to_vec().into();
                far.1.put::<()>(&Frame::Data { output: None, offset: 0, bytes });
                far.1.send().await.unwrap();
                far
            };
            let fetch = async {
                match is_result {
                    true => results.fetch(hash, &mut near, &serve.disk).await,
                    false => Fetch::new(place.store.clone(), hash).run(&mut near).await,
                }
            };
            let (fetched, _far) = tokio::join!(fetch, lie);
            let why = fetched.unwrap_err().to_string();
            assert!(why.contains("of another size") || why.contains("too many bytes"), "{why}");
        }
    }
    assert!(!place.store.saved(hash).await);
}

#[tokio::test]
async fn a_damaged_content_counts_as_missing() {
    let place = place();
    let (hash, serve) = files(&place.source, &[b"one", b"two"]);
    transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await.0.unwrap();
    assert!(place.store.saved(hash).await);
    let content = super::hash(b"two").to_string();
    let path = place.root.path().join("files/contents").join(&content[..2]).join(&content);
    fs::write(path, "TWO").unwrap();
    let copied = copy(&place.store, hash, &serve).await;
    assert!(matches!(copied, Err(CopyError::Missing { path, .. }) if path == "001"));
    let (fetched, sent) = transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await;
    assert!(fetched.is_ok() && sent == 3);
    copy(&place.store, hash, &serve).await.unwrap();
}

/// Before the fix, the files behind the links of a project came back from each job, and replaced
/// the links.
#[tokio::test]
async fn a_link_of_the_project_is_a_result_only_if_its_file_is() {
    let Place { store, root, source } = &place();
    let (hash, serve) = files(source, &[b"base"]);
    transfer(&mut Fetch::new(store.clone(), hash), &serve).await.0.unwrap();
    let mut manifest = Manifest::clone(&serve.manifest);
    let kind = Kind::Link(b"000".to_vec().into());
    manifest.entries.push(Entry { path: b"best".to_vec().into(), kind, modified: None });
    let to = root.path().join("copies");
    let copies = store.folders.copy(&manifest, None, &to, &CopyOwner::default()).unwrap();
    let top = std::os::fd::OwnedFd::from(File::open(&to).unwrap()).into();
    let changes = crate::runtime::TaskChanges::new(root.path().to_owned(), Some(copies));
    let changes = Some((changes.into(), Vec::new()));
    let source = Source { follows: true, changes, ..Source::new(top) };
    let results = || source.find(&Selection::new(&["b*".into()]).unwrap()).unwrap().bytes;
    assert_eq!(results(), 0);
    fs::write(to.join("best"), "better").unwrap();
    assert_eq!(results(), 6);
}

/// Before the fix, a slow disk and a busy user could fill the memory.
#[tokio::test]
async fn manifests_that_wait_for_the_disk_have_a_limit() {
    let Place { store, source, .. } = &place();
    let (hash, serve) = files(source, &[b"one"]);
    let files = || (Arc::clone(&serve.bytes), Arc::clone(&serve.manifest));
    let add = || store.add(hash, files());
    let all = store.unsaved.acquire_many(UNSAVED_MAX).await.unwrap();
    assert!(add().now_or_never().is_none());
    drop(all);
    add().await;
    assert!(store.saved(hash).await);
}

/// Before the fix, nothing was removed while anything arrived, or a file that was needed.
#[tokio::test]
async fn what_arriving_files_have_in_common_with_others_stays() {
    let place = place();
    let mut store = place.store.clone();
    store.max = Some(5);
    let (old, serve) = files(&place.source, &[b"common", b"old"]);
    transfer(&mut Fetch::new(store.clone(), old), &serve).await.0.unwrap();
    assert!(store.saved(old).await);
    let (new, serve) = files(&place.source, &[b"common", b"new"]);
    let (near, far) = pipe();
    let (mut near, mut far) = (split(near), split(far));
    let mut fetch = Fetch::new(store.clone(), new);
    let cut = async {
        assert!(matches!(serve.next(&mut far).await, Ok(Request::Contents(_))));
        drop(far);
    };
    assert!(tokio::join!(fetch.run(&mut near), cut).0.is_err());
    let long_ago = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    let set_old = |path: PathBuf| File::open(path).unwrap().set_modified(long_ago).unwrap();
    set_old(store.folders.at(old));
    for content in [&b"common"[..], b"old"] {
        set_old(store.folders.content(hash(content)));
    }
    store.sweep(BTreeSet::new()).await.unwrap();
    assert!(store.folders.open(hash(b"old")).is_err());
    transfer(&mut fetch, &serve).await.0.unwrap();
    copy(&store, new, &serve).await.unwrap();
}

#[tokio::test]
async fn what_was_not_used_for_the_longest_time_is_removed() {
    let place = place();
    let hours = |hours: u64| UNIX_EPOCH + Duration::from_secs(1_700_000_000 + hours * 3_600);
    let folders: Folders = place.store.folders.clone();
    let mut hashes = Vec::new();
    // The first one has a content in common with the last one.
    let contents: [&[&[u8]]; 4] =
        [&[b"common", &[1; 999]], &[&[2; 999]], &[&[3; 999]], &[b"common"]];
    for (hour, contents) in (0..).zip(contents) {
        let (hash, serve) = files(&place.source, contents);
        transfer(&mut Fetch::new(place.store.clone(), hash), &serve).await.0.unwrap();
        assert!(place.store.saved(hash).await);
        let path = folders.root.join("manifests").join(hash.to_string());
        File::options().write(true).open(path).unwrap().set_modified(hours(hour)).unwrap();
        hashes.push(hash);
    }
    for content in [&[1; 999][..], &[2; 999], &[3; 999], b"common"] {
        let file = folders.open(hash(content)).unwrap();
        file.set_modified(hours(0)).unwrap();
    }
    let now = crate::model::time::WallTime(1_700_000_000_000 + 10 * 3_600_000);
    let sweep = |max| {
        folders.sweep(&BTreeSet::from([hashes[1]]), Vec::new, max, now).unwrap();
        let is_here =
            |hash: &FileHash| folders.root.join("manifests").join(hash.to_string()).exists();
        hashes.iter().map(is_here).collect::<Vec<_>>()
    };
    assert_eq!(sweep(5_000), [true; 4]);
    assert_eq!(sweep(2_500), [false, true, true, true]);
    assert_eq!(sweep(10), [false, true, false, false]);
    assert!(folders.open(hash(&[2; 999])).is_ok());
    assert!(folders.open(hash(b"common")).is_err());
}

#[tokio::test]
async fn a_spare_copy_of_another_size_is_not_used() {
    let Place { store, root, source } = &place();
    let (manifest, serve) = files(source, &[b"whole"]);
    transfer(&mut Fetch::new(store.clone(), manifest), &serve).await.0.unwrap();
    let spare = source.join(format!("1/{}.600", hash(b"whole")));
    fs::create_dir(source.join("1")).unwrap();
    fs::write(&spare, "wh").unwrap();
    let (to, owner) = (
        root.path().join("copy"),
        CopyOwner { spare: Some(source.clone()), ..CopyOwner::default() },
    );
    store.folders.copy(&serve.manifest, None, &to, &owner).unwrap();
    assert!(!spare.exists() && fs::read(to.join("000")).unwrap() == b"whole");
}
