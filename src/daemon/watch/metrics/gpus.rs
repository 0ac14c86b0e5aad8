//! The metrics of this node's GPUs. Those that dcgm-exporter has too have its names, units and
//! labels, so that its dashboards work. A value that the driver does not report is left out.

use std::collections::BTreeSet;

use super::families::Metric::Gauge;
use super::families::{Families, Labels, Metric};
use crate::core::node::snapshot::NodeSnapshot;
use crate::model::card::is_amd;
use crate::model::report::Gpu;
use crate::model::stream::GpuFigures;

const UTILIZATION: Metric = Gauge("DCGM_FI_DEV_GPU_UTIL", "Utilization of the GPU in percent.");
const MEMORY_USED: Metric = Gauge("DCGM_FI_DEV_FB_USED", "Used memory of the GPU in MiB.");
const MEMORY_FREE: Metric = Gauge("DCGM_FI_DEV_FB_FREE", "Free memory of the GPU in MiB.");
const POWER: Metric = Gauge("DCGM_FI_DEV_POWER_USAGE", "Power that the GPU uses in watts.");
const TEMPERATURE: Metric = Gauge("DCGM_FI_DEV_GPU_TEMP", "Temperature of the GPU in Celsius.");
/// Not a counter, whose name would get a suffix that it does not have in dcgm-exporter.
const ECC_ERRORS: Metric = Gauge(
    "DCGM_FI_DEV_ECC_DBE_VOL_TOTAL",
    "Memory errors that could not be corrected, since the driver was loaded.",
);
const STATE: Metric = Gauge("gpuvine_gpu_state", "1 for each GPU, with its state.");
const LEASE: Metric =
    Gauge("gpuvine_gpu_lease", "The part of a GPU that a job has: 1, or less if it is shared.");
const DRIVER_UP: Metric = Gauge("gpuvine_gpu_driver_up", "0 while the GPU driver does not answer.");

/// The parts into which a shared GPU is divided for [`LEASE`].
const PARTS: u64 = 10_000;

/// `figures` is `None` if the driver does not answer.
pub(super) fn add(families: &mut Families, node: &NodeSnapshot, figures: Option<&[GpuFigures]>) {
    families.add(DRIVER_UP, &[], f64::from(figures.is_some()));
    let mut sliced = BTreeSet::new();
    for gpu in node.gpus() {
        let with = |more: Labels| [labels(gpu), more].concat();
        families.add(STATE, &with(vec![("state", node.gpu_state(gpu).to_string())]), 1.0);
        for lease in gpu.leases() {
            // Prometheus sets the label `job` itself.
            let job = vec![
                ("job_id", lease.shown_job().to_string()),
                ("job_name", lease.name.clone()),
                ("user", lease.owner.clone()),
            ];
            families.add(LEASE, &with(job), gpu.part_of(lease, PARTS) as f64 / PARTS as f64);
        }
        if let Some(figures) = figures.into_iter().flatten().find(|it| it.uuid == gpu.uuid) {
            let is_first_of_card = !gpu.uuid.is_slice() || sliced.insert(gpu.index);
            add_figures(families, gpu, figures, is_first_of_card);
        }
    }
}

fn labels(gpu: &Gpu) -> Labels {
    vec![("gpu", gpu.index.to_string()), ("UUID", gpu.uuid.0.clone())]
}

/// The MIG slices of a card share its sensors. Only the first one has them, so that sums are right.
fn add_figures(families: &mut Families, gpu: &Gpu, figures: &GpuFigures, is_first_of_card: bool) {
    let mut labels = labels(gpu);
    labels.extend((!is_amd(&gpu.model)).then(|| ("device", format!("nvidia{}", gpu.index))));
    // dcgm-exporter calls it `modelName`, which `promtool check metrics` refuses.
    labels.push(("model", gpu.model.clone()));
    let mib = |bytes: u64| (bytes >> 20) as f64;
    let free = figures.memory_free_bytes;
    let card = is_first_of_card.then_some(&figures.details);
    let values = [
        (UTILIZATION, figures.utilization.map(f64::from)),
        (MEMORY_USED, free.map(|free| mib(gpu.memory_bytes.saturating_sub(free)))),
        (MEMORY_FREE, free.map(mib)),
        (POWER, card.and_then(|card| card.power_watts).map(f64::from)),
        (TEMPERATURE, card.and_then(|card| card.temperature).map(f64::from)),
        (ECC_ERRORS, card.and_then(|card| card.ecc_errors).map(|errors| errors as f64)),
    ];
    for (metric, value) in values {
        if let Some(value) = value {
            families.add(metric, &labels, value);
        }
    }
}
