//! Sorts a list of jobs by a column that the user has chosen.

use crate::api::{ApiError, JobView};
use crate::daemon::parameters::bad;
use crate::daemon::views::node_names;
use crate::model::order::Order as _;
use crate::model::text::name_order;

/// `column` is the parameter `sort`. Jobs with the same value keep their order.
pub(super) fn sort<T>(
    rows: &mut [T],
    column: &str,
    job: impl Fn(&T) -> &JobView,
) -> Result<(), ApiError> {
    let name = column.strip_prefix('-').unwrap_or(column);
    let value: fn(&JobView) -> String = match name {
        "id" => |job| job.id.clone(),
        "name" => |job| job.name.to_lowercase(),
        "owner" => |job| job.owner.to_lowercase(),
        "state" => |job| job.state.to_string(),
        "gpus" => |job| gpus(job).to_string(),
        "node" => |job| node_names(job).next().unwrap_or_default().to_owned(),
        "time" => |job| {
            let latest = job.ended.as_ref().or(job.started.as_ref()).or(job.submitted.as_ref());
            latest.cloned().unwrap_or_default()
        },
        _ => return Err(bad("sort", column, "use id, name, owner, state, gpus, node or time")),
    };

    let is_reversed = name != column;
    if is_reversed {
        rows.reverse();
    }
    // A number at the end counts by its value, so `gpu9` comes before `gpu10`.
    rows.order_by_cached_key(|row| name_order(&value(job(row))));
    if is_reversed {
        rows.reverse();
    }
    Ok(())
}

/// How many GPUs a job has, or needs.
fn gpus(job: &JobView) -> usize {
    let nodes = job.gang.as_ref().map_or(1, |gang| gang.nodes as usize);
    let on_each = job.gpu_uuids.len().max(job.gpus_needed as usize);
    job.details.running.as_ref().map_or(nodes * on_each, |running| running.gpus)
}
