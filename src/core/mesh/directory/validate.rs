//! Checks reports from other nodes. Reports over these limits, or over those in `model::report`,
//! are dropped.

use std::collections::BTreeSet;

use crate::model::data::DATA_REPORTED_MAX;
use crate::model::id::GpuUuid;
use crate::model::report::{
    ALLOWED_USERS_MAX, GPU_TIME_MAX, GPUS_MAX, Gpu, GpuHealth, GpuProcess, LABELS_MAX, LeaseView,
    PROCESSES_MAX, PROOF_MAX, Report, SHARES_MAX, USER_LIMITS_MAX, fits,
};
use crate::model::text::{is_name, is_printable};

/// Limits for one report.
const ADDRESSES_MAX: usize = 64;

/// Whether another node may have this name. The first release allowed spaces and any length.
fn is_name_of_peer(text: &str) -> bool {
    !text.is_empty() && fits(text) && is_printable(text)
}

/// Whether a report is within all limits and names each GPU once.
pub(super) fn is_valid(report: &Report) -> bool {
    let lease = |lease: &LeaseView| fits(&lease.name) && fits(&lease.owner);
    let health = |health: &GpuHealth| match health {
        GpuHealth::Usable => true,
        GpuHealth::Broken(why) | GpuHealth::Quarantined(why) => fits(why),
    };
    let process = |it: &GpuProcess| {
        it.user.as_deref().is_none_or(fits) && it.program.as_deref().is_none_or(fits)
    };
    let gpu = |gpu: &Gpu| {
        fits(&gpu.uuid.0)
            && fits(&gpu.model)
            && health(&gpu.health)
            && gpu.leases().all(lease)
            && gpu.other_leases.len() < SHARES_MAX
            && gpu.processes.len() <= PROCESSES_MAX
            && gpu.processes.iter().all(process)
    };
    let allowed =
        |all: &Vec<String>| all.len() <= ALLOWED_USERS_MAX && all.iter().all(|user| is_name(user));
    let uuids: BTreeSet<&GpuUuid> = report.gpus.iter().map(|gpu| &gpu.uuid).collect();
    report.gpus.len() <= GPUS_MAX
        && uuids.len() == report.gpus.len()
        && report.labels.len() <= LABELS_MAX
        && report.addresses.len() <= ADDRESSES_MAX
        && report.proof.len() <= PROOF_MAX
        && is_name_of_peer(&report.name)
        && report.allow_users.as_ref().is_none_or(allowed)
        && fits(&report.software)
        && report.gpus_note.as_deref().is_none_or(fits)
        && report.disk_full.as_deref().is_none_or(fits)
        && report.drained.as_deref().is_none_or(fits)
        && report.isolation.as_deref().is_none_or(fits)
        && report.addresses.iter().all(|address| fits(address))
        && report.labels.iter().all(|(key, value)| fits(key) && fits(value))
        && report.gpus.iter().all(gpu)
        && report.gpuless_tasks.iter().all(lease)
        && report.gpu_time.len() <= GPU_TIME_MAX
        && report.gpu_time.iter().all(|it| fits(&it.owner))
        && report.gpus_per_user.len() <= USER_LIMITS_MAX
        && report.gpus_per_user.keys().all(|user| fits(user))
        && report.data.as_ref().is_none_or(|data| data.len() <= DATA_REPORTED_MAX)
}
