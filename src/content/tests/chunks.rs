//! Large files that have changed only in part.

use tokio::io::AsyncReadExt as _;

use super::*;

const MIB: usize = 1 << 20;

/// A transfer that breaks after so many bytes. Returns how many it has carried.
async fn counted(fetch: &mut Fetch, serve: &Serve, most: usize) -> (Result<(), FetchError>, usize) {
    let (near, far) = pipe();
    let count = Arc::new(parking_lot::Mutex::new(0));
    let ((read, write), counter) = (tokio::io::split(near), Arc::clone(&count));
    let read = tokio_util::io::InspectReader::new(read.take(most as u64), move |bytes| {
        *counter.lock() += bytes.len();
    });
    let get = async { fetch.run(&mut split(Box::new(tokio::io::join(read, write)))).await };
    let (fetched, _) = tokio::join!(get, answer(serve, split(far)));
    (fetched, *count.lock())
}

/// A store to which user 1 has sent a large file, and the next version of that.
async fn changed() -> (Place, Vec<u8>, Vec<u8>) {
    let (place, mut old) = (place(), vec![0; 12 * MIB]);
    blake3::Hasher::new().finalize_xof().fill(&mut old);
    let (hash, serve) = files(&place.source, &[b"a", &old]);
    transfer(&mut fetch(&place, 1, hash).await, &serve).await.0.unwrap();
    let new = [&old[..3 * MIB], b"inserted", &old[3 * MIB..], b"appended"].concat();
    (place, old, new)
}

async fn fetch(place: &Place, user: u32, hash: FileHash) -> Fetch {
    let mut fetch = Fetch::new(place.store.of_user(Some(user)).await.unwrap(), hash);
    fetch.wants_changes = true;
    fetch
}

#[tokio::test]
async fn only_changed_parts_are_sent_also_after_a_lost_connection() {
    let (place, _, new) = changed().await;
    let (hash, serve) = files(&place.source, &[b"b", &new, b"", b"c"]);
    let mut own = fetch(&place, 1, hash).await;
    assert!(matches!(counted(&mut own, &serve, 100_000).await.0, Err(FetchError::Stream(_))));
    counted(&mut own, &serve, 3 * MIB).await.0.unwrap();
    let copied = copy(&place.store, hash, &serve).await.unwrap();
    assert!(fs::read(copied.join("001")).unwrap() == new);
    // Another user learns nothing about that file.
    let (fetched, sent) = counted(&mut fetch(&place, 2, hash).await, &serve, usize::MAX).await;
    assert!(fetched.is_ok() && sent > new.len());
}

#[tokio::test]
async fn an_earlier_version_may_be_damaged_or_gone() {
    for left in [None, Some(0), Some(5 * MIB)] {
        let (place, old, new) = changed().await;
        let stored = place.store.folders.content(hash(&old));
        left.map_or_else(|| fs::remove_file(&stored), |len| fs::write(&stored, &old[..len]))
            .unwrap();
        let (hash, serve) = files(&place.source, &[b"a", &new]);
        transfer(&mut fetch(&place, 1, hash).await, &serve).await.0.unwrap();
        copy(&place.store, hash, &serve).await.unwrap();
    }
}

#[tokio::test]
async fn wrong_parts_are_refused() {
    let (place, _, new) = changed().await;
    let (hash, serve) = files(&place.source, &[b"a", &new]);
    for lie in [ToFetcher::Known(7), ToFetcher::Sending(1), ToFetcher::Sending(u64::MAX)] {
        let (near, far) = pipe();
        let (mut near, mut far, mut fetch) =
            (split(near), split(far), fetch(&place, 1, hash).await);
        let lie = async {
            serve.next(&mut far).await.unwrap();
            far.1.message(&lie).await.unwrap();
        };
        let why = tokio::join!(fetch.run(&mut near), lie).0.unwrap_err().to_string();
        assert!(why.contains("a wrong part"), "{why}");
    }
}
