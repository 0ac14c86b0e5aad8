//! A user's program for the library of 0.2.0 (7a481795). Do not edit it: a change that needs an
//! edit here breaks users. It names all fields and variants, so that a new one does not compile.
//!
//! The documented API of 0.2.0 has no new types, only three new fields of `Details`. The new types
//! have `#[doc(hidden)]` and may change, so this program uses only constants from their modules.

use std::path::Path;

use gpuvine::api::attach::Frame;
use gpuvine::api::client::{Client, ClientError, OutputReader, Wanted};
use gpuvine::api::{ApiError, JobStatus, JobView, Submit};
use gpuvine::model::command_line::Details;
use gpuvine::model::terms::{GRACE_SECS, GRACE_SECS_MAX, PREEMPTIBLE};

/// A preemptible job that prints its grace.
fn job(grace_secs: u32) -> Submit {
    let mut details = Details::default();
    details.grace_secs = Some(grace_secs);
    details.umask = Some(0o027);
    assert_eq!(PREEMPTIBLE, "GPUVINE_PREEMPTIBLE");
    // This is `printenv GPUVINE_PREEMPTIBLE` in base64.
    let args = ["cHJpbnRlbnY=", "R1BVVklORV9QUkVFTVBUSUJMRQ=="].map(String::from).into();
    Submit { name: "third".into(), gpus: 1, args, detached: true, details, ..Submit::default() }
}

/// The details of a job that has succeeded.
fn details_of_succeeded(job: JobView) -> Box<Details> {
    let JobView {
        id: _,
        number: _,
        name: _,
        owner: _,
        state,
        reason: _,
        cause: _,
        refusals: _,
        gpus_needed: _,
        gpus_most: _,
        priority: _,
        node: _,
        node_name: _,
        gpus: _,
        gpu_uuids: _,
        gpu_share_bytes: _,
        attempt: _,
        earlier: _,
        command_line: _,
        command: _,
        machine: _,
        details,
        submitted: _,
        started: _,
        ends_by: _,
        ended: _,
        exit_code,
        home: _,
        detached: _,
        files_removed: _,
        batch: _,
        results: _,
        files_only_here: _,
        record_only_here: _,
        warnings: _,
        array: _,
        gang: _,
        notify: _,
    } = job;
    assert_eq!((state, exit_code), (JobStatus::Succeeded, Some(0)));
    details
}

/// Runs a preemptible job, and submits another one whose grace is too long.
pub(crate) async fn run(socket: &Path) -> Result<(), ClientError> {
    assert_eq!((GRACE_SECS, GRACE_SECS_MAX), (60, 1_800));
    let client = Client::new(socket);
    let mut view = client.submit(&job(GRACE_SECS_MAX)).await?;
    while !view.state.is_ended() {
        view = client.wait(&view.id).await?;
    }
    let Details { grace_secs, umask, may_have_run, .. } = *details_of_succeeded(view);
    assert_eq!((grace_secs, umask, may_have_run), (Some(1_800), Some(0o027), false));
    let mut reader = OutputReader::open(&client, "third", Wanted::default()).await?;
    let mut output = Vec::new();
    loop {
        match reader.next().await? {
            Frame::Stdout(bytes) => output.extend(bytes),
            Frame::Ended(_) => break,
            _ => {}
        }
    }
    assert_eq!(output, b"1800\n");
    match client.submit(&job(GRACE_SECS_MAX + 1)).await.unwrap_err() {
        ClientError::Api(ApiError { code, .. }) => assert_eq!(code, "bad_request"),
        error => return Err(error),
    }
    Ok(())
}
