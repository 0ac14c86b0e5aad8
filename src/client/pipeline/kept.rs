//! Asks nodes what they still keep of the jobs before a new one.

use std::path::Path;

use tokio::time::timeout;

use crate::api::JobView;
use crate::api::client::Client;
use crate::api::disk::DiskKind;
use crate::client::task_files::TaskFiles;
use crate::model::array::Array;
use crate::model::pipeline::Stage;
use crate::model::time::Duration;
use crate::results::arrival::Arrival;
use crate::results::indexes::index_of;

/// How long a node may take. Without its answer, the executor of the new job asks it again.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// Whether the user's folder has all results of an ended job with `--out`.
pub(super) async fn is_all_here(job: &JobView, root: &Path, client: &Client) -> bool {
    let indexed = index_of(root).job(&job.id);
    match Arrival::of(job, indexed.as_ref()) {
        Arrival::Ended => return !indexed.is_some_and(|indexed| indexed.has_kept()),
        Arrival::Unknown if job.details.brings_results => {}
        _ => return false,
    }
    // If the node is off, the usual case is assumed, so that the next job does not wait for it.
    if client.is_node_away(job).await {
        return true;
    }
    let items = timeout(ANSWERED_WITHIN, client.items_of(&job.id, job.node.as_deref())).await;
    items.is_ok_and(|items| items.iter().all(|(_, item)| item.kind != DiskKind::Undelivered))
}

/// Whether a node has removed the results of a stage that has run. The first element of an array
/// stands for all.
pub(super) async fn is_removed(stage: &Stage, client: &Client) -> bool {
    let ask = async {
        if let Some(shared) = &stage.shared {
            let (node, task) = (shared.node.to_string(), shared.task().to_string());
            return Some(TaskFiles::kept(client, &node, &task, None).are_removed().await);
        }
        let (home, job) = client.find(&stage.id.to_string()).await.ok()?;
        let array = job.array.as_ref().and_then(|array| array.spec.parse::<Array>().ok());
        let first = array.and_then(|array| array.indexes.get(0));
        let id = first.map_or_else(|| job.id.clone(), |index| format!("{}.{index}", job.id));
        Some(!client.is_node_away(&job).await && TaskFiles::new(&home, &id).are_removed().await)
    };
    timeout(ANSWERED_WITHIN, Box::pin(ask)).await == Ok(Some(true))
}
