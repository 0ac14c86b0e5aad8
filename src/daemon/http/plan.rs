//! Vouches for the user of a new job that gets the results of others, or shares paths with them.

use super::{Api, stopping};
use crate::api::{ApiError, Code, Submit};
use crate::daemon::inbox::Request;
use crate::model::pipeline::{Pipeline, Plan, SHARED_MAX, STAGES_MAX};
use crate::runtime::environment::Variable;

/// The variable with the plan of a submission by this account, if it needs one.
pub(super) async fn sign(
    api: &Api,
    submit: &Submit,
    account: &str,
) -> Result<Option<Variable>, ApiError> {
    let Some(pipeline) = submit.details.pipeline.as_deref() else { return Ok(None) };
    if !pipeline.is_valid() {
        return Err(Code::BadRequest.error(format!(
            "invalid pipeline: it may have {STAGES_MAX} stages in order, and {SHARED_MAX} separate \
             paths of the project"
        )));
    }
    let mesh = api.ask(Request::Snapshot).await?;
    let proof = mesh.nodes.get(&mesh.me).ok_or_else(stopping)?.report().proof.clone().into();
    let Pipeline { root, shared, stages, .. } = pipeline.clone();
    let pipeline = Pipeline { root, shared, stages, ..Pipeline::default() };
    let plan = Plan { account: account.to_owned(), proof, pipeline };
    Ok(Some(api.streams.executor.launcher.job_files.sign(plan)))
}
