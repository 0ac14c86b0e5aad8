//! Text for GPUs: why they are not free, and how tasks share them.

use super::{count, gib, list};
use crate::api::JobView;
use crate::core::executor::gpu_watch::Condition;
use crate::core::node::snapshot::{GpuStatus, NodeSnapshot};
use crate::core::scheduler::placement::is_later_spelling;
use crate::core::scheduler::sharing::measured;
use crate::model::card::{card_memory, is_amd};
use crate::model::compat::reasons::Fault;
use crate::model::id::SIMULATED_GPU;
use crate::model::report::{Gpu, GpuHealth, GpuProcess, LeaseView, Report};
use crate::model::request::{Best, Need};
use crate::model::sharing::RunSize;

/// The model of the GPU with this UUID. A simulated GPU is called so.
pub(crate) fn gpu_model(uuid: &str, model: &str) -> String {
    if uuid.starts_with(SIMULATED_GPU) { format!("simulated {model}") } else { model.to_owned() }
}

/// The end of a sentence about these GPUs of a job, such as `, GPUs 1 (A100), 2 (A100)`.
pub(crate) fn on_gpus(job: &JobView, gpus: &[String]) -> String {
    let uuid = job.gpu_uuids.first().map_or("", String::as_str);
    let name = |gpu: &String| match gpu.split_once(" (") {
        Some((index, rest)) => format!("{index} ({}", gpu_model(uuid, rest)),
        None => gpu.clone(),
    };
    match gpus {
        [] => String::new(),
        [gpu] => format!(", GPU {}", name(gpu)),
        gpus => format!(", GPUs {}", gpus.iter().map(name).collect::<Vec<_>>().join(", ")),
    }
}

/// The part of a GPU that a job gets.
pub fn share(bytes: u64) -> String {
    format!("{} of it, not enforced", gib(bytes))
}

/// The same for a node whose driver limits the job to that part.
pub(crate) fn enforced_share(bytes: u64) -> String {
    format!("{} of it", gib(bytes))
}

/// What the nodes have measured of the runs of a job, e.g. `measured: up to 2.2 GiB and 12% load
/// for a run; 6 runs on 2 GPUs`. `None` if the job has no such runs.
pub(crate) fn measured_runs<'a>(
    gpus: impl Iterator<Item = &'a Gpu>,
    is_of_job: impl Fn(&LeaseView) -> bool,
) -> Option<String> {
    let own = |gpu: &'a Gpu| gpu.leases().filter(|lease| is_of_job(lease));
    let gpus: Vec<&Gpu> = gpus.filter(|gpu| own(gpu).next().is_some()).collect();
    let used = largest_run(gpus.iter().flat_map(|gpu| own(gpu)))?;
    let runs = gpus.iter().flat_map(|gpu| gpu.leases()).map(LeaseView::attempt_id);
    let runs = runs.collect::<std::collections::BTreeSet<_>>().len();
    Some(format!("measured: {used}; {} on {}", number(runs, "run"), number(gpus.len(), "GPU")))
}

fn largest_run<'a>(leases: impl Iterator<Item = &'a LeaseView>) -> Option<String> {
    let size = leases.filter_map(measured).map(|run| run.size).reduce(RunSize::at_least)?;
    Some(format!("up to {} and {}% load for a run", gib(size.gpu_bytes()), size.gpu_load))
}

pub(super) fn number(number: usize, thing: &str) -> String {
    count(u32::try_from(number).unwrap_or(u32::MAX), thing)
}

/// Says that a task uses more of a GPU than its share.
pub fn excess(used: u64, share: u64) -> String {
    format!("uses {} of GPU memory, more than its share of {}", gib(used), gib(share))
}

/// For example `GPU 3 of beta was lost: it has fallen off the bus (XID 79)`.
pub fn lost_gpu(node: &str, gpu: &Condition) -> String {
    let why = gpu.fault.as_deref().unwrap_or("may not be opened any more");
    let why = Fault::GpuLost.details_in(why).map_or_else(|| format!("it {why}"), str::to_owned);
    format!("GPU {} of {node} was lost: {why}", gpu.index)
}

/// Whether there are models of AMD and others, so that a job has to name those of AMD.
pub(super) fn has_both_makers(models: &[String]) -> bool {
    models.iter().any(|it| is_amd(it)) && !models.iter().all(|it| is_amd(it))
}

/// For example `24 GiB of 80 GiB shared by 2 tasks`. `None` if one task has the GPU for itself.
fn shared(node: &NodeSnapshot, gpu: &Gpu) -> Option<String> {
    let shares: Vec<u64> = gpu.leases().filter_map(|lease| lease.share_bytes).collect();
    let all = card_memory(gpu.memory_bytes);
    let mut told = Vec::new();
    if !shares.is_empty() {
        let tasks = number(shares.len(), "task");
        // The report of another node may say anything.
        let used = shares.iter().fold(0, |sum: u64, share| sum.saturating_add(*share));
        let is_enforced = node.report.platform().is_some_and(|platform| platform.enforces_shares);
        let warning = if is_enforced { "" } else { ", not enforced" };
        told.push(format!("{} of {} shared by {tasks}{warning}", gib(used), gib(all)));
    }
    if let Some(used) = largest_run(gpu.leases()) {
        told.push(format!("{} with --share: {used}", number(gpu.leases().count(), "run")));
    }
    if gpu.lease.is_some() && gpu.foreign_bytes > 0 {
        // Also true for a process that has become a job.
        let used = gib(gpu.foreign_bytes.min(all));
        told.push(format!("programs that gpuvine did not start use {used}"));
    }
    told.extend(gpu.leases().filter_map(|lease| {
        let told = excess(lease.excess_bytes?, lease.share_bytes?);
        Some(format!("job {} {told}", lease.shown_job()))
    }));
    (!told.is_empty()).then(|| told.join("; "))
}

/// The GPUs of a node that a task does not have for itself, e.g. `GPU 0: 24 GiB of 80 GiB shared by
/// 2 tasks`.
pub fn shared_gpus(node: &NodeSnapshot) -> Option<String> {
    let shared = |gpu: &Gpu| Some(format!("GPU {}: {}", gpu.index, shared(node, gpu)?));
    let shared: Vec<String> = node.gpus().iter().filter_map(shared).collect();
    (!shared.is_empty()).then(|| list(shared))
}

/// Why a GPU is not free. `processes` are those that use it now.
pub fn gpu_reason(node: &NodeSnapshot, gpu: &Gpu, processes: &[GpuProcess]) -> Option<String> {
    Some(match (node.gpu_state(gpu), &gpu.health) {
        (_, GpuHealth::Broken(why) | GpuHealth::Quarantined(why)) if node.state.is_alive() => {
            why.clone()
        }
        (GpuStatus::Busy, _) => list(processes.iter().map(ToString::to_string)),
        (GpuStatus::Closed, _) => {
            let Report { drained, disk_full, .. } = node.report();
            let why = drained.as_deref().map(super::drained).or_else(|| disk_full.clone());
            why.unwrap_or_else(|| format!("its node is {}", node.state))
        }
        (GpuStatus::Draining, _) => "processes of its task are still ending".into(),
        (GpuStatus::Left, _) => "its node has left the mesh".into(),
        (GpuStatus::Unreachable, _) => "its node does not answer".into(),
        _ => return shared(node, gpu),
    })
}

/// What to write if the controller has found no GPU although this version knows the model's name.
pub(super) fn spelling_hint(best: &Best, wanted: &Need) -> Option<String> {
    let has_other_cause =
        wanted.memory_bytes.is_some() || wanted.filter.is_some() || wanted.machine.is_some();
    let asked = wanted.model.as_ref().filter(|_| best.gpus == 0 && !has_other_cause)?;
    let model = best.models.iter().find(|model| is_later_spelling(asked, model))?;
    let name = model.replace(' ', "-");
    Some(format!(" (a controller with gpuvine 0.2 or earlier needs the spelling {name})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::snapshot::{NodeStatus, testing::mesh};
    use crate::model::report::testing::{gpu, lease};

    /// Before the fix, only the jobs that share a GPU heard of it.
    #[test]
    fn a_job_hears_that_others_use_its_gpu() {
        let used = Gpu { foreign_bytes: 9 << 30, ..gpu("g", "A100", 80) };
        let leased = Gpu { lease: Some(lease()), ..used.clone() };
        let mesh = mesh(vec![(NodeStatus::Serving, vec![used, leased])]);
        let node = mesh.nodes.values().next().unwrap();
        let reasons = node.gpus().iter().map(|gpu| gpu_reason(node, gpu, &[]));
        let told = "programs that gpuvine did not start use 9 GiB".to_owned();
        assert_eq!(reasons.collect::<Vec<_>>(), [None, Some(told)]);
    }
}
