//! Answers `gpuvine sync`, whose user the home of the job has checked.

use super::Served;
use crate::content::edits;
use crate::fs::lane::Lane;
use crate::model::edits::{EditAnswer, EditRequest};
use crate::runtime::{Keeping, WorkFolder};
use crate::wire::stream::Ends;

/// `folder` is that of the task, if the task runs.
pub(super) async fn serve(
    request: EditRequest,
    (folder, keeping): (Option<WorkFolder>, Keeping),
    ends: &mut Ends,
    disk: &Lane,
) -> Served {
    let folder = match editable(folder) {
        Ok(folder) => folder,
        Err(why) => return ends.1.message(&EditAnswer::Refused { why: why.into() }).await,
    };
    let answer = match request {
        EditRequest::DescribeProject { tag } => {
            let results = keeping.wanted.map(|wanted| wanted.patterns).unwrap_or_default();
            match disk.run(move || edits::describe(&folder, results, tag)).await {
                Ok((state, common)) => {
                    edits::send_common(&common, ends).await?;
                    EditAnswer::Project(state)
                }
                Err(error) => EditAnswer::Refused { why: error.to_string() },
            }
        }
        EditRequest::ListResults => {
            let all = disk.run(move || Ok(edits::Returned::of(&folder).encode())).await?;
            edits::send_results(&all, ends).await?
        }
        EditRequest::ApplyEdits { manifest, bytes_max } => {
            ends.1.message(&EditAnswer::Ready).await?;
            match edits::apply(folder, (manifest, bytes_max), ends, disk).await {
                Ok(applied) => EditAnswer::Applied(applied),
                Err(error) => {
                    // The client was told.
                    tracing::debug!(%error, "edits for a task did not arrive");
                    return Ok(());
                }
            }
        }
    };
    ends.1.message(&answer).await
}

fn editable(folder: Option<WorkFolder>) -> Result<WorkFolder, &'static str> {
    let folder = folder.ok_or(crate::model::edits::NOT_RUNNING)?;
    match folder.changes.copies.as_ref().map(|copies| &copies.edits.root) {
        Some(Some(_)) => Ok(folder),
        Some(None) => Err("an earlier version of gpuvine has started the job: use `gpuvine cp`"),
        None => Err("the job has started without a project: use `gpuvine cp`"),
    }
}
