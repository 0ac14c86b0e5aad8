//! Gets results of running tasks for the next attempts of their jobs, which start again if a node
//! is lost. So checkpoints follow a job without a shared file system.
//!
//! They are stored at the home, and by the nodes that store the job's record.

use std::io;

use tokio::time::timeout;

use super::inbox::{Carrying, Inbox, Request};
use super::links::Streams;
use crate::clock;
use crate::content::{self, Fetch, FetchError, Selection, Store, ask};
use crate::core::jobs::Input;
use crate::model::backoff::Backoff;
use crate::model::files::FileHash;
use crate::model::folder::FolderOf;
use crate::model::results::Wanted;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::model::transfer::ToSource;
use crate::wire::stream::{StreamError, split};

/// When to get results again.
const GET_AGAIN: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

/// Reading all results takes at most one part in so many of the node's time.
const SHARE: u32 = 20;

/// How long one transfer may take.
const GOT_WITHIN: Duration = Duration::from_hours(6);

/// How often the home looks for another node that can store new results, before it records them
/// without. Then they are lost if the home is.
const ALONE_MAX: u32 = 3;

/// Gets the results of a task until it has ended, or this node is not its home any more.
pub(super) async fn carry(streams: Streams, inbox: Inbox, task: TaskId) {
    let mut alone = 0;
    for tries in 0.. {
        let Some(Some(now)) = inbox.ask(|reply| Request::Carrying { task, reply }).await else {
            return;
        };
        let asked = clock::now();
        let got = timeout(GOT_WITHIN, get(&streams, task, &now)).await;
        let took = clock::now().since(asked);
        match got {
            Ok(Ok(Some(manifest))) if now.carried.latest != Some(manifest) => {
                // A new home starts the job with what the record names.
                alone = if is_stored_elsewhere(&streams, task, &now, manifest).await {
                    0
                } else {
                    alone + 1
                };
                if alone == ALONE_MAX {
                    tracing::warn!(%task, "no other node can store the results of a task");
                }
                if alone == 0 || alone >= ALONE_MAX {
                    inbox.job(Input::Carried { task, manifest }).await;
                }
            }
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::debug!(%task, %error, "cannot get the results of a task"),
            Err(_elapsed) => tracing::warn!(%task, "its results take too long to get"),
        }
        let pause = GET_AGAIN.wait(tries).max(took * SHARE);
        clock::sleep_until(Some(clock::now() + pause)).await;
    }
}

/// Gives new results to one of the nodes that store the job's record, if there are any.
async fn is_stored_elsewhere(
    streams: &Streams,
    task: TaskId,
    Carrying { holders, .. }: &Carrying,
    manifest: FileHash,
) -> bool {
    let given = streams.executor.launcher.job_files.give(task.job, manifest, holders);
    holders.is_empty() || timeout(GOT_WITHIN, given).await.unwrap_or(false)
}

/// Gets the present results of a task. `None` if there are none.
async fn get(
    streams: &Streams,
    task: TaskId,
    Carrying { node, secret, carried, .. }: &Carrying,
) -> Result<Option<FileHash>, FetchError> {
    let store = streams.executor.launcher.job_files.store.of_node(*node).await?;
    let stream = streams.open_files(*node).await.map_err(io::Error::other);
    let mut ends = split(content::stream(stream.map_err(StreamError::from)?));
    let folder = FolderOf { task, secret: *secret, element: None };
    ends.1.message(&ToSource::InTask(folder)).await?;
    let wanted = Wanted { bytes_max: store.disk_size().await?, ..carried.wanted.clone() };
    let (manifest, _) = ask(&wanted, &mut ends).await?;
    if let Some(manifest) = manifest {
        Fetch::new(store.clone(), manifest).run(&mut ends).await?;
        check(&store, manifest, &wanted).await?;
    }
    Ok(manifest)
}

/// Refuses what is not a result. The next node would run code that this one has sent.
async fn check(store: &Store, manifest: FileHash, wanted: &Wanted) -> Result<(), FetchError> {
    let selection = Selection::new(&wanted.patterns).map_err(io::Error::other)?;
    let bytes = store.manifest(manifest).await?;
    let bytes = bytes.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
    Ok(selection.check(&*store.decode(manifest, bytes).await?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::cbor;
    use crate::model::files::{Entry, Kind, Manifest};

    #[tokio::test]
    async fn a_node_can_send_only_results() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path().to_owned(), None).unwrap();
        let wanted = Wanted { patterns: vec!["runs".into()], ..Wanted::default() };
        for (path, is_result) in [("runs", true), ("train.py", false)] {
            let kind = Kind::Link(b"x".to_vec().into());
            let entry = Entry { path: path.as_bytes().to_vec().into(), kind };
            let manifest = Manifest { entries: vec![entry] };
            let bytes = cbor::encode(&manifest);
            let hash = content::hash(&bytes);
            std::fs::write(root.path().join("manifests").join(hash.to_string()), bytes).unwrap();
            assert_eq!(check(&store, hash, &wanted).await.is_ok(), is_result, "{path}");
        }
    }
}
