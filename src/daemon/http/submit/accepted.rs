//! Waits until a detached job is safe from the loss of this machine, and says so if it is not.

use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::json::Json;
use crate::api::{ApiError, Code, JobReason, JobView, messages};
use crate::core::jobs::Input;
use crate::core::node::snapshot::{JobSnapshot, JobStatus};
use crate::daemon::home::inputs::{is_borrower, knows_copies};
use crate::daemon::http::{Api, stopping};
use crate::daemon::inbox::{Lasting, Request, Safety, Submitted};
use crate::daemon::views;
use crate::model::time::Duration;

/// How long the answer to a submission waits for that of the controller.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);

/// How much longer it waits if there is a controller: the line or a disk may be slow.
const LATE_ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// How long it may take to store that a job was not accepted.
const CANCELLED_WITHIN: Duration = Duration::from_secs(5);

/// How long the disk may take to store a detached job.
pub(in crate::daemon::http) const STORED_WITHIN: Duration = Duration::from_secs(30);

/// A server copies a checkpoint of about a gigabyte in this time.
const COPIED_WITHIN: Duration = Duration::from_secs(10);

const NOT_COPIED: &str =
    "the job needs the node that has written its checkpoint until another server has a copy";

const FILES_ONLY_HERE: &str =
    "keep this machine running until the job has started: no other node could get its files";

const NOT_HANDED_OVER: &str = "keep this machine running until `gpuvine jobs` shows another home: \
                               no always-on node could take the job and its files";

/// Answers the submission of a detached job when a majority of its holders has it on disk. Until
/// then, the job is cancelled if its user disconnects.
pub(in crate::daemon::http) async fn accepted(
    api: &Api,
    submitted: Submitted,
) -> Result<Json<JobView>, ApiError> {
    let mut changes = submitted.changes;
    let job = changes.borrow().task.job;
    let is_stored = |job: &JobSnapshot| job.is_stored || job.records_stored > 0;
    let stored = timeout(STORED_WITHIN, changes.wait_for(is_stored)).await;
    match stored.map(|stored| stored.map(drop)) {
        Ok(Ok(())) => {}
        // The next daemon may know the job: the client submits it again with the same key.
        Ok(Err(_closed)) => {
            submitted.user.release();
            return Err(stopping());
        }
        Err(_) => {
            // Before its user submits it again: it must not start if this daemon ends now.
            api.inbox.job(Input::Cancel { job, now: true }).await;
            let _ = timeout(CANCELLED_WITHIN, api.ask(Request::Stored)).await;
            let message = "the job was not accepted: most of the nodes that should store it did \
                           not answer";
            let hint = "submit it again: the mesh now leaves out nodes that are gone";
            return Err(Code::NotStored.error(message).hint(hint));
        }
    }
    let record_only_here = submitted.safety.stored_alone;
    let (files_only_here, mut warnings) = until_safe(submitted.safety, &changes).await;
    submitted.user.release();
    wait_for_controller(api, &mut changes).await;
    warnings.extend(until_inputs_are_copied(api, &mut changes).await);
    warnings.extend(messages::unfit_warning(&changes.borrow()));
    let warnings = Some(warnings);
    let job = views::job(&changes.borrow());
    Ok(Json(JobView { files_only_here, record_only_here, warnings, ..job }))
}

/// Waits until a job does not need this machine any more, or other nodes have given up. Returns
/// whether its files are only here, and the warnings for its user.
pub(in crate::daemon::http) async fn until_safe(
    Safety { sharing, mut warnings, .. }: Safety,
    changes: &watch::Receiver<JobSnapshot>,
) -> (bool, Vec<String>) {
    let Some(sharing) = sharing else { return (false, warnings) };
    let warning = if sharing.is_hand_over() { NOT_HANDED_OVER } else { FILES_ONLY_HERE };
    let files_only_here = !sharing.finish(changes.clone()).await;
    warnings.extend(files_only_here.then(|| warning.to_owned()));
    (files_only_here, warnings)
}

/// Waits a moment for the home's copy of the checkpoints that a waiting job gets from a node.
/// Returns a warning if that takes longer.
async fn until_inputs_are_copied(
    api: &Api,
    changes: &mut watch::Receiver<JobSnapshot>,
) -> Option<String> {
    let job = changes.borrow().task.job;
    changes.borrow().details().pipeline.as_ref()?;
    let command = api.ask(|reply| Request::Lasting(Lasting::Command(job, reply))).await.ok()??;
    let mesh = api.ask(Request::Snapshot).await.ok()?;
    if !is_borrower(&command, &mesh) || !knows_copies(&mesh) {
        return None;
    }
    let is_settled = |job: &JobSnapshot| {
        job.state != JobStatus::Waiting
            || job.details().copied_inputs.is_some()
            || matches!(job.reason, Some(JobReason::After { .. }))
    };
    let is_late = timeout(COPIED_WITHIN, changes.wait_for(is_settled)).await.is_err();
    is_late.then(|| NOT_COPIED.to_owned())
}

/// Waits for the controller's first answer, so that the submission of an impossible job fails.
async fn wait_for_controller(api: &Api, changes: &mut watch::Receiver<JobSnapshot>) {
    let is_answered = |job: &JobSnapshot| {
        job.state != JobStatus::Waiting
            || !matches!(job.reason, Some(JobReason::NoController | JobReason::NotStored))
    };
    let is_late = timeout(ANSWER_WITHIN, changes.wait_for(is_answered)).await.is_err();
    if is_late && api.ask(Request::Snapshot).await.is_ok_and(|mesh| mesh.controller.is_some()) {
        let _ = timeout(LATE_ANSWER_WITHIN, changes.wait_for(is_answered)).await;
    }
}
