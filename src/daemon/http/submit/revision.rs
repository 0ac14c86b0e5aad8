//! The git commits of jobs' projects. The node that submitted a job keeps them, as long as there
//! are not many newer ones. Its home keeps the times of later edits in the same way.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use axum::Json;
use axum::extract::{ConnectInfo, Path as InPath, State};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::client::Edited;
use crate::api::{ApiError, Code, Revision};
use crate::daemon::http::jobs::{find, find_whole};
use crate::daemon::http::{Api, Peer};
use crate::fs::create_private_folder;
use crate::fs::lane::Lane;
use crate::model::time::WallTime;

/// Most revisions that are kept. Each may have half a megabyte.
const KEPT_MAX: usize = 1_000;

/// Where revisions are stored.
#[derive(Clone, Debug)]
pub(in crate::daemon::http) struct Revisions {
    folder: PathBuf,
    disk: Lane,
}

impl Revisions {
    /// `dir` is the state folder.
    pub(in crate::daemon::http) fn new(dir: &Path) -> Self {
        Self { folder: dir.join("revisions"), disk: Lane::new(1) }
    }

    async fn keep(&self, name: String, value: impl Serialize) -> io::Result<()> {
        let (folder, bytes) = (self.folder.clone(), serde_json::to_vec(&value)?);
        let keep = move || {
            create_private_folder(&folder)?;
            let file = folder.join(name);
            if !file.exists() {
                remove_oldest(&folder)?;
            }
            fs::write(file, bytes)
        };
        self.disk.run(keep).await
    }

    async fn find<T: DeserializeOwned + Send + 'static>(
        &self,
        name: &str,
    ) -> io::Result<Option<T>> {
        let path = self.folder.join(name);
        let find = move || match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            // After a crash, it may be incomplete.
            bytes => Ok(serde_json::from_slice(&bytes?).ok()),
        };
        self.disk.run(find).await
    }
}

/// Makes room for a new one.
fn remove_oldest(folder: &Path) -> io::Result<()> {
    let entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    if entries.len() < KEPT_MAX {
        return Ok(());
    }
    let written = |entry: &fs::DirEntry| entry.metadata().and_then(|about| about.modified()).ok();
    match entries.iter().min_by_key(|entry| written(entry)) {
        Some(oldest) => fs::remove_file(oldest.path()),
        None => Ok(()),
    }
}

pub(in crate::daemon::http) async fn put(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    InPath(job): InPath<String>,
    Json(revision): Json<Revision>,
) -> Result<Json<()>, ApiError> {
    let job = find_whole(&api, &peer, job).await?.job.task.job;
    api.revisions.keep(job.to_string(), revision).await.map(Json).map_err(|error| failed(&error))
}

pub(in crate::daemon::http) async fn get(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    InPath(job): InPath<String>,
) -> Result<Json<Option<Revision>>, ApiError> {
    let job = find_whole(&api, &peer, job).await?.job.task.job;
    api.revisions.find(&job.to_string()).await.map(Json).map_err(|error| failed(&error))
}

/// The name of the file with the times of a job's edits, and those times. An element of an array
/// has the times of its array.
async fn edit_times(
    api: &Api,
    peer: &Peer,
    job: String,
) -> Result<(String, Option<[WallTime; 2]>), ApiError> {
    let job = find(api, peer, job).await?.job;
    let name = format!("{}.edited", job.element.map_or(job.task.job, |element| element.array));
    let times = api.revisions.find(&name).await.map_err(|error| failed(&error))?;
    Ok((name, times))
}

/// The stored period only grows, so a request may come twice or late.
pub(in crate::daemon::http) async fn keep_edited(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    InPath(job): InPath<String>,
    Json(edited): Json<Edited>,
) -> Result<Json<()>, ApiError> {
    let (name, before) = edit_times(&api, &peer, job).await?;
    let parse = |text: &str| text.parse::<WallTime>().map_err(|why| Code::BadRequest.error(why));
    let (first, last) = (parse(&edited.first)?, parse(&edited.last)?);
    let times = before.map_or([first, last], |[from, to]| [first.min(from), last.max(to)]);
    api.revisions.keep(name, times).await.map(Json).map_err(|error| failed(&error))
}

pub(in crate::daemon::http) async fn edited(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    InPath(job): InPath<String>,
) -> Result<Json<Option<Edited>>, ApiError> {
    let (_, times) = edit_times(&api, &peer, job).await?;
    Ok(Json(times.map(|[first, last]| Edited { first: first.to_string(), last: last.to_string() })))
}

fn failed(error: &io::Error) -> ApiError {
    Code::NoRevision.error(format!("cannot use the stored git commits of jobs: {error}"))
}
