//! The files in the folder of a job.

use std::fs::File;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::IntoResponse;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::io::ReaderStream;

use crate::api::Code;
use crate::api::client::Client;
use crate::api::json::Json;
use crate::cli::copy::Staging;
use crate::cli::exit::Failure;
use crate::cli::ls::as_json;
use crate::cli::web::answer::Refusal;
use crate::cli::web::worker::Worker;
use crate::client::progress::size;
use crate::client::task_files::{TaskFiles, not_copied};
use crate::content::{Destination, Selection};
use crate::model::folder::ListedKind;
use crate::model::results::Wanted;
use crate::model::text::escape_glob;

/// The largest file in bytes. It is copied to the temporary folder, and then into the browser's
/// memory.
const FILE_MAX: u64 = 256_000_000;

/// The name of the copy in its temporary folder.
const COPY: &str = "file";

/// A path, relative to the directory in which the job has started.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct InJob {
    #[serde(default)]
    path: String,
}

pub(super) async fn list(
    State(worker): State<Worker>,
    Path(job): Path<String>,
    Query(InJob { path }): Query<InJob>,
) -> Result<Json<Value>, Refusal> {
    let work = |client: Client| async move {
        let (home, job) = client.find(&job).await?;
        let (entries, is_cut) = TaskFiles::new(&home, &job.id).list(path.as_bytes()).await?;
        let entries: Vec<_> = entries.iter().map(as_json).collect();
        Ok(Json(json!({ "entries": entries, "is_cut": is_cut, "bytes_max": FILE_MAX })))
    };
    worker.ask(work).await
}

/// Sends a file with a type that no browser displays or runs.
pub(super) async fn read(
    State(worker): State<Worker>,
    Path(job): Path<String>,
    Query(InJob { path }): Query<InJob>,
) -> Result<impl IntoResponse, Refusal> {
    let file = worker.ask(|client| async move { Ok(copy(&client, &job, &path).await?) }).await?;
    let body = Body::from_stream(ReaderStream::new(tokio::fs::File::from_std(file)));
    Ok(([(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, "attachment")], body))
}

/// Copies a regular file of a job to this machine. The copy is gone when it is closed.
async fn copy(client: &Client, job: &str, path: &str) -> Result<File, Failure> {
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    let (home, job) = client.find(job).await?;
    let files = TaskFiles::new(&home, &job.id);
    let missing = || {
        let told = format!("job {} has no regular file `{path}`", job.id);
        Failure::from(Code::NoFiles.error(told))
    };
    let (entries, _) = files.list(folder.as_bytes()).await?;
    let entry = entries.iter().find(|entry| entry.name.as_slice() == name.as_bytes());
    let entry = entry.filter(|entry| entry.kind == ListedKind::File).ok_or_else(missing)?;
    if entry.size > FILE_MAX {
        let told = format!("`{path}` has {}, more than {}", size(entry.size), size(FILE_MAX));
        return Err(Code::TooLarge.error(told).hint("copy it with `gpuvine cp`").into());
    }
    let patterns = vec![escape_glob(name)];
    let selection = Selection::new(&patterns).map_err(|it| Failure::usage(it.to_string()))?;
    let staging = Staging::new()?;
    let destination =
        Destination::new(File::open(&staging.0)?.into(), selection).rename(Some(COPY.into()));
    let folder = folder.as_bytes().to_vec().into();
    let wanted = Wanted { folder, patterns, changed: false, bytes_max: FILE_MAX };
    let (_, mut left_out) = files.get(&wanted, &destination).await?;
    left_out.append(&mut destination.take_receipt().refused);
    if let Some(why) = not_copied(&left_out).next() {
        return Err(Code::NotCopied.error(why).into());
    }
    // The job may have replaced the file by a link, which would lead to a file of this machine.
    let copy = staging.0.join(COPY);
    if !copy.symlink_metadata().is_ok_and(|found| found.is_file()) {
        return Err(missing());
    }
    Ok(File::open(copy)?)
}
