//! A transfer that was interrupted is continued by another process.

use tokio::io::AsyncReadExt as _;

use super::*;
use crate::model::folder::FromFolder;
use crate::results::index::IndexedJob;

const MB: u64 = 1_000_000;

fn content(megabytes: u64) -> Vec<u8> {
    let mut bytes = vec![0; (megabytes * MB) as usize];
    blake3::Hasher::new().update(&megabytes.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// For a job that has started with this file.
fn given(path: &str, content: &[u8]) -> Guard {
    let given = [(path.as_bytes().to_vec().into(), hash(content))].into();
    Guard { job: IndexedJob { given, ..IndexedJob::default() }.into(), ..Guard::default() }
}

/// Fetches over a stream that ends after so many megabytes. Returns how many were asked for,
/// rounded down, if that was enough.
async fn within(
    megabytes: u64,
    serve: &Serve,
    fetch: impl AsyncFnOnce(&mut Ends) -> Result<(), FetchError>,
) -> Option<u64> {
    let (near, far) = pipe();
    let (read, write) = tokio::io::split(near);
    let near = tokio::io::join(read.take(megabytes * MB), write);
    let get = async move { fetch(&mut split(Box::new(near))).await };
    let (fetched, (_, sent)) = tokio::join!(get, answer(serve, split(far)));
    fetched.ok().map(|()| sent / MB)
}

#[tokio::test]
async fn the_next_daemon_continues_only_for_the_same_user() {
    let place = place();
    let (hash, serve) = files(&place.source, &[&content(2), &content(10), b"last"]);
    for (user, megabytes, sent) in [(1, 10, None), (2, 99, Some(12)), (1, 99, Some(2))] {
        let store = Store::open(place.root.path().join("files"), None).unwrap();
        let mut fetch = Fetch::new(store.of_user(Some(user)).await.unwrap(), hash).durable();
        assert_eq!(within(megabytes, &serve, async |ends| fetch.run(ends).await).await, sent);
    }
}

#[tokio::test]
async fn a_result_continues_unless_its_beginning_was_tampered_with() {
    let whole = content(10);
    let damage: fn(&Path) = |part| fs::write(part, vec![0; 8 * MB as usize]).unwrap();
    let link: fn(&Path) = |part| fs::hard_link(part, part.with_file_name("other")).unwrap();
    let hold: fn(&Path) = |part| {
        let held = File::open(part).unwrap();
        held.lock().unwrap();
        let mut child = std::process::Command::new("sleep").arg("0.2").stdin(held).spawn().unwrap();
        std::thread::spawn(move || child.wait());
    };
    // With a shorter version of the file here, only the rest is sent at all.
    for (here, tamper, sent) in [
        (0, None, 2),
        (MB, None, 1),
        (0, Some(damage), 12),
        (0, Some(link), 10),
        (0, Some(hold), 2),
    ] {
        let (place, to) = (place(), tempfile::tempdir().unwrap());
        let (hash, serve) = files(&place.source, &[b"first", &whole, b"last"]);
        if here > 0 {
            fs::write(to.path().join("001"), &whole[..here as usize]).unwrap();
        }
        // `run` names a job by its number, and `pull` by its id.
        let fetch = async |suffix: &str, ends: &mut Ends| {
            let guard = Guard { suffix: suffix.into(), ..given("001", &whole[..here as usize]) };
            let all = Selection::new(&[String::new()]).unwrap();
            let destination = Destination::new(File::open(&to).unwrap().into(), all).guard(guard);
            destination.fetch(hash, ends, &serve.disk).await
        };
        assert_eq!(within(8, &serve, async |ends| fetch("job-1", ends).await).await, None);
        let mut paths = fs::read_dir(&to).unwrap().map(|it| it.unwrap().path());
        let part = paths.find(|it| it.extension() == Some("part".as_ref())).unwrap();
        tamper.into_iter().for_each(|tamper| tamper(&part));
        assert_eq!(within(99, &serve, async |ends| fetch("job-a", ends).await).await, Some(sent));
        assert!(fs::read(to.path().join("001")).unwrap() == whole);
        assert_eq!(fs::read(to.path().join("002")).unwrap(), b"last");
        assert_eq!(part.exists(), to.path().join("other").exists());
    }
}

#[tokio::test]
async fn a_copy_continues_with_the_present_permissions_or_removes_its_outdated_beginning() {
    use std::os::unix::fs::PermissionsExt as _;

    for (megabytes, sent) in [(10, 2), (9, 9)] {
        let (place, to) = (place(), tempfile::tempdir().unwrap());
        let copy = async |content: &[u8], limit| {
            let (hash, serve) = files(&place.source, &[content]);
            let all = Selection::new(&[String::new()]).unwrap();
            let destination = Destination::new(File::open(&to).unwrap().into(), all);
            within(limit, &serve, async |ends| destination.fetch(hash, ends, &serve.disk).await)
                .await
        };
        let file = to.path().join("000");
        // Longer than the new one, so that it is not taken for its beginning.
        fs::write(&file, content(11)).unwrap();
        assert_eq!(copy(&content(10), 8).await, None);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(copy(&content(megabytes), 99).await, Some(sent));
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
    }
}

#[tokio::test]
async fn a_copy_removes_a_beginning_that_the_one_before_it_has_held_for_too_long() {
    let (place, to) = (place(), tempfile::tempdir().unwrap());
    let (hash, serve) = files(&place.source, &[&content(10)]);
    let all = || Selection::new(&[String::new()]).unwrap();
    let destination = || Destination::new(File::open(&to).unwrap().into(), all());
    let copy = async |ends: &mut Ends| destination().fetch(hash, ends, &serve.disk).await;
    assert_eq!(within(8, &serve, copy).await, None);
    let part = fs::read_dir(&to).unwrap().next().unwrap().unwrap().path();
    let held = Arc::new(File::open(part).unwrap());
    held.lock().unwrap();
    // The content is opened when the new copy has given up waiting.
    let source = place.source.join("000");
    let open = opener(move |_: &Entry| held.unlock().and_then(|()| File::open(&source)));
    let Serve { bytes, manifest, disk, .. } = &serve;
    let (bytes, manifest) = (Arc::clone(bytes), Arc::clone(manifest));
    let releasing = Serve { bytes, manifest, open, disk: disk.clone() };
    assert_eq!(within(99, &releasing, copy).await, Some(10));
    assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
}

#[tokio::test]
async fn an_outdated_beginning_makes_room_before_the_new_version_arrives() {
    let (place, to) = (place(), tempfile::tempdir().unwrap());
    let all = || Selection::new(&[String::new()]).unwrap();
    let destination = || Destination::new(File::open(&to).unwrap().into(), all());
    let (old, serve) = files(&place.source, &[&content(10)]);
    let copy = async |ends: &mut Ends| destination().fetch(old, ends, &serve.disk).await;
    assert_eq!(within(8, &serve, copy).await, None);
    let outdated = fs::read_dir(&to).unwrap().next().unwrap().unwrap().path();

    let (new, serve) = files(&place.source, &[&content(9)]);
    let copy = async |ends: &mut Ends| destination().fetch(new, ends, &serve.disk).await;
    assert_eq!(within(1, &serve, copy).await, None);
    assert!(!outdated.exists());
}

#[tokio::test]
async fn a_cut_leaves_the_old_checkpoint_or_backup_whole_and_keeps_the_finished_shards() {
    for is_backup in [false, true] {
        let place = place();
        let to = tempfile::tempdir().unwrap();
        let (hash, serve) = files(&place.source, &[b"new", &content(3), &content(4), &content(9)]);
        fs::write(to.path().join("000"), "old").unwrap();
        let fetch = async |ends: &mut Ends| {
            let guard = Guard { is_backup, ..given("000", b"old") };
            let top = File::open(&to).unwrap().into();
            let destination = Destination::new(top, Selection::everything()).guard(guard);
            destination.fetch(hash, ends, &serve.disk).await
        };

        assert_eq!(within(12, &serve, fetch).await, None);
        assert_eq!(fs::read(to.path().join("000")).unwrap(), b"old");
        assert!(!to.path().join("001").exists());

        assert_eq!(within(99, &serve, fetch).await, Some(4));
        assert_eq!(fs::read(to.path().join("000")).unwrap(), b"new");
        assert_eq!(fs::read_dir(&to).unwrap().count(), 4);
    }
}

#[tokio::test]
async fn metrics_come_before_a_checkpoint_and_its_pointer_after_it() {
    let place = place();
    let to = tempfile::tempdir().unwrap();
    let read = |path| fs::read_to_string(to.path().join(path)).ok();
    let guard = Guard { is_early: true, ..Guard::default() };
    let top = File::open(&to).unwrap().into();
    let destination = Destination::new(top, Selection::everything()).guard(guard);
    let model = content(9);
    let step = |metrics: &str, checkpoint| {
        let files =
            [("latest", &b"1"[..]), (checkpoint, &model), ("train.csv", metrics.as_bytes())];
        named_files(&place.source, &files)
    };

    let (hash, serve) = step("1", "step-1/model");
    let fetch = async |ends: &mut Ends| destination.fetch(hash, ends, &serve.disk).await;
    assert_eq!(within(4, &serve, fetch).await, None);
    assert_eq!((read("train.csv").as_deref(), read("latest")), (Some("1"), None));

    for (metrics, checkpoint, is_replaced) in
        [("12", "step-1/model", false), ("123", "step-2/model", true)]
    {
        let (hash, serve) = step(metrics, checkpoint);
        let (near, far) = pipe();
        let mut far = split(far);
        let found = FromFolder::Found { manifest: Some(hash), left_out: Vec::new() };
        far.1.message(&found).await.unwrap();
        let small = async { destination.fetch_small(&mut split(near), &serve.disk).await };

        tokio::join!(small, answer(&serve, far)).0.unwrap();
        assert_eq!(read("train.csv").as_deref(), Some(metrics));
        assert_eq!(destination.are_large_files_replaced(), is_replaced);
    }
}
