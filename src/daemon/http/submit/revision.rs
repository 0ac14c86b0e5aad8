//! The git commits of jobs' projects. The node that submitted a job keeps them, as long as there
//! are not many newer ones.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use axum::Json;
use axum::extract::{ConnectInfo, Path as InPath, State};

use crate::api::{ApiError, Code, Revision};
use crate::daemon::http::jobs::find_whole;
use crate::daemon::http::{Api, Peer};
use crate::fs::lane::Lane;
use crate::model::id::JobId;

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

    async fn keep(&self, job: JobId, revision: Revision) -> io::Result<()> {
        let folder = self.folder.clone();
        let keep = move || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            remove_oldest(&folder)?;
            fs::write(folder.join(job.to_string()), serde_json::to_vec(&revision)?)
        };
        self.disk.run(keep).await
    }

    async fn find(&self, job: JobId) -> io::Result<Option<Revision>> {
        let path = self.folder.join(job.to_string());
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
    api.revisions.keep(job, revision).await.map(Json).map_err(|error| failed(&error))
}

pub(in crate::daemon::http) async fn get(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    InPath(job): InPath<String>,
) -> Result<Json<Option<Revision>>, ApiError> {
    let job = find_whole(&api, &peer, job).await?.job.task.job;
    api.revisions.find(job).await.map(Json).map_err(|error| failed(&error))
}

fn failed(error: &io::Error) -> ApiError {
    Code::NoRevision.error(format!("cannot use the stored git commits of jobs: {error}"))
}
