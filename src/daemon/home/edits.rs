//! Keeps the edits of `gpuvine sync` at the home of a job, so that each attempt starts with them.
//!
//! The home answers like the node of a running task (`model/edits.rs`). It takes edits only from
//! the job's user, and never from an executor, because other nodes will run that code.

use std::io;
use std::sync::Arc;

use serde_bytes::ByteBuf;
use tokio::time::timeout;

use super::overlays::{Change, record};
use crate::clock;
use crate::content::edits::{Returned, send_common, send_results, version_of};
use crate::content::{Fetch, FetchError, Overlay, hash, in_time, with_results};
use crate::core::node::snapshot::JobSnapshot;
use crate::daemon::files::Files;
use crate::daemon::inbox::{Request, Starts};
use crate::fs::stamp::UNFINISHED;
use crate::model::cbor;
use crate::model::compat::task::ResultFiles;
use crate::model::edits::{Applied, EditAnswer, EditRequest, PAGE, ProjectState, Skipped};
use crate::model::files::{FileHash, Kind, Manifest, is_in_or_at};
use crate::model::id::{Attempt, JobId, NodeId};
use crate::model::task::TaskSpec;
use crate::model::time::Duration;
use crate::runtime::GIT;
use crate::wire::stream::{Ends, StreamError};

/// How long the holders of a job's record may take to store it.
const STORED_WITHIN: Duration = Duration::from_secs(10);

/// Where the Python package has put the calls of a job. The user's project does not keep them.
const CALLS: &[u8] = b".gpuvine-calls";

struct Editing<'a> {
    files: &'a Files,
    job: JobId,
    starts: Starts,
    overlay: Overlay,
}

/// Answers one request of a user, whom the node `from` has checked.
pub(crate) async fn serve(
    files: &Files,
    from: NodeId,
    job: JobId,
    running: Option<Attempt>,
    ends: &mut Ends,
) -> Result<(), StreamError> {
    let answer = answer(files, from, job, running, ends).await;
    let answer = answer.unwrap_or_else(|error| EditAnswer::Refused { why: error.to_string() });
    ends.1.message(&answer).await
}

/// Returns the last answer to the request.
async fn answer(
    files: &Files,
    from: NodeId,
    job: JobId,
    running: Option<Attempt>,
    ends: &mut Ends,
) -> Result<EditAnswer, FetchError> {
    let request = in_time(ends.0.message()).await?;
    let starts = files.inbox.ask(|reply| Request::Starts { job, reply }).await.flatten();
    let starts = starts.filter(|starts| starts.running() == running).ok_or_else(is_starting)?;
    if from != files.me && Some(from) != starts.origin {
        return Err(FetchError::Refused("only the job's submitter may edit it".into()));
    }

    let overlay = files.store.overlay(starts.latest).await?;
    let editing = Editing { files, job, starts, overlay };
    match request {
        EditRequest::DescribeProject { tag } => editing.describe(tag, ends).await,
        EditRequest::ListResults => {
            Ok(send_results(&Returned::among(&editing.overlay.results).encode(), ends).await?)
        }
        EditRequest::ApplyEdits { manifest, .. } => editing.apply(manifest, ends).await,
    }
}

impl Editing<'_> {
    async fn submitted(&self) -> Result<Arc<Manifest>, FetchError> {
        let submitted = self.files.store.read(self.starts.files).await?;
        submitted.ok_or_else(|| FetchError::Refused("its home lacks the job's files".into()))
    }

    async fn describe(
        &self,
        known: Option<u64>,
        ends: &mut Ends,
    ) -> Result<EditAnswer, FetchError> {
        let state = project_of(&self.starts.command, tag_of(&self.overlay));
        if known != Some(state.tag) {
            let project = with_results(&*self.submitted().await?, &self.overlay.edits);
            let editable =
                project.entries.into_iter().filter(|entry| takes_edit(&state, &entry.path));
            let common: Vec<_> =
                editable.map(|entry| (entry.path, version_of(&entry.kind))).collect();
            send_common(&common, ends).await?;
        }
        Ok(EditAnswer::Project(state))
    }

    async fn apply(&self, manifest: FileHash, ends: &mut Ends) -> Result<EditAnswer, FetchError> {
        let submitted = self.submitted().await?;
        // The edits of one job can name only the contents that were sent for it.
        let own =
            self.files.store.of_results(&format!("edits of {}", self.job), self.files.me).await?;
        ends.1.message(&EditAnswer::Ready).await?;
        Fetch::new(own.clone(), manifest).run(ends).await?;
        let offered =
            own.read(manifest).await?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;

        let state = project_of(&self.starts.command, 0);
        let mut edits = Manifest::clone(&offered);
        edits.entries.retain(|entry| takes_edit(&state, &entry.path));
        edits.removed.retain(|path| takes_edit(&state, path));
        let refused = self.overlay.refuse(&mut edits, &submitted, self.starts.is_running);

        let files = edits.entries.iter().filter(|entry| entry.kind != Kind::Folder);
        let deleted = edits.removed.iter().filter(|path| !submitted.has_folder(path));
        let applied = Applied {
            written: files.count(),
            bytes: edits.bytes(),
            deleted: deleted.count(),
            skipped: refused.into_iter().take(PAGE).map(|path| (path, Skipped::Conflict)).collect(),
            edited: Some((clock::wall(), clock::wall())),
            // The client asks for the common versions again.
            tags: (0, 0),
        };
        let change = Change::Edits { manifest, running: self.starts.running(), edits };
        // A later home could not start the job if its record named edits that no holder has.
        let only_here = self.starts.is_running && !self.starts.may_restart;
        if !record(self.files, self.job, &change, only_here).await?.ok_or_else(is_starting)? {
            let why = "no other node that stores the job has room for them, or answers";
            return Err(FetchError::Refused(why.into()));
        }
        let stored = timeout(STORED_WITHIN, self.until_stored()).await.ok().flatten();
        stored.ok_or_else(|| FetchError::Refused("too few nodes store the job's record".into()))?;
        Ok(EditAnswer::Applied(applied))
    }

    async fn until_stored(&self) -> Option<()> {
        let prefix = self.job.to_string();
        let mut found = self.files.inbox.ask(|reply| Request::Job { prefix, reply }).await?.ok()?;
        // The record that is being written may lack the edits. The next one has them.
        let next = found.changes.borrow().records_stored + 2;
        let has_them = |job: &JobSnapshot| job.is_stored || job.records_stored >= next;
        found.changes.wait_for(has_them).await.ok().map(drop)
    }
}

fn is_starting() -> FetchError {
    FetchError::Refused("the job is just starting or ending".into())
}

/// Changes with the edits, and is never 0.
fn tag_of(overlay: &Overlay) -> u64 {
    let whole = hash(&cbor::encode(&overlay.edits));
    u64::from_le_bytes(std::array::from_fn(|at| whole.0[at])) | 1
}

fn project_of(command: &TaskSpec, tag: u64) -> ProjectState {
    let options = command.options();
    let plan = options.plan.and_then(|plan| plan.decode());
    let shared = plan.iter().flat_map(|plan| &plan.value().inputs.shared);
    let shared = shared.map(|shared| ByteBuf::from(shared.path.as_str()));
    let data = command.data.iter().map(|data| data.path.clone());

    ProjectState {
        tag,
        root: options.project_dir.unwrap_or_default(),
        start: command.files.as_ref().map(|files| files.folder.clone()).unwrap_or_default(),
        results: match options.results {
            Some(ResultFiles::Named(wanted)) => wanted.patterns,
            _ => Vec::new(),
        },
        places: data.chain(shared).chain(options.venv).chain([ByteBuf::from(CALLS)]).collect(),
        edited: None,
    }
}

/// gpuvine's own folders in a project begin like its unfinished files.
fn takes_edit(state: &ProjectState, path: &[u8]) -> bool {
    let mut names = path.split(|byte| *byte == b'/');
    !state.places.iter().any(|place| is_in_or_at(path, place))
        && !names.any(|name| name == GIT || name.starts_with(UNFINISHED))
}
