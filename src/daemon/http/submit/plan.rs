//! Vouches for the user of a new job that gets the results of others, or shares paths with them.

use std::collections::BTreeSet;

use crate::api::{ApiError, Code, Submit};
use crate::daemon::http::{Api, stopping};
use crate::daemon::inbox::Request;
use crate::model::compat::task::Encoded;
use crate::model::data::DataId;
use crate::model::gang::NODES_MAX;
use crate::model::pipeline::{Plan, SHARED_MAX, STAGES_MAX};
use crate::model::signed::Signed;

/// The signed plan of a submission by this account, if it needs one, and the nodes that have the
/// checkpoints with which the job starts.
pub(in crate::daemon::http) async fn sign(
    api: &Api,
    submit: &Submit,
    account: &str,
) -> Result<(Option<Encoded<Signed<Plan>>>, Vec<DataId>), ApiError> {
    let Some(pipeline) = submit.details.pipeline.as_deref() else { return Ok((None, Vec::new())) };
    let Some(mut inputs) = pipeline.inputs() else {
        return Err(Code::BadRequest.error(format!(
            "invalid pipeline: it may have {STAGES_MAX} stages in order, and {SHARED_MAX} separate \
             paths of the project"
        )));
    };
    for lent in &mut inputs.lent {
        let known = api.ask(|reply| Request::Locate(lent.job, reply)).await?;
        lent.tasks = known.and_then(Result::ok).unwrap_or_default();
    }
    let tasks = inputs.lent.iter().flat_map(|lent| &lent.tasks);
    let nodes: BTreeSet<_> = tasks.map(|ran| ran.node).collect();
    let lenders = nodes.into_iter().take(NODES_MAX as usize).map(DataId::of_results_on).collect();

    let mesh = api.ask(Request::Snapshot).await?;
    let proof = mesh.nodes.get(&mesh.me).ok_or_else(stopping)?.report().proof.clone().into();
    let plan = Plan { account: account.to_owned(), proof, inputs };
    Ok((Some(Encoded::new(&api.streams.executor.launcher.job_files.key.sign(plan))), lenders))
}
