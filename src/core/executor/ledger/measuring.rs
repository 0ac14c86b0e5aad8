//! Turns the readings of measured runs into the figures of their leases.

use std::collections::BTreeMap;

use super::Ledger;
use super::lease::Lease;
use crate::model::sharing::RunSize;
use crate::model::task::TaskId;
use crate::model::time::Instant;

/// One reading of a node.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct RunReading {
    /// What each run uses at present, on the fullest and on the busiest of its GPUs. Its `gpu_load`
    /// is the utilization of that whole GPU.
    pub runs: BTreeMap<TaskId, RunSize>,
    /// See [`idle_cpus`](crate::model::sharing::Measured::idle_cpus).
    pub idle_cpus: u32,
}

impl Ledger {
    /// Returns whether a lease has changed. The caller publishes that.
    pub(crate) fn measure(&mut self, reading: &RunReading, now: Instant) -> bool {
        let has_memory = |task: &&TaskId| reading.runs.get(task).is_some_and(|it| it.gpu_mib > 0);
        let mut has_changed = false;
        for (uuid, slot) in &self.slots {
            let tasks: Vec<&TaskId> = slot.leases.iter().filter(has_memory).collect();
            for task in &tasks {
                let is_first_gpu = |lease: &&mut Lease| lease.record.gpus[0].0 == *uuid;
                let Some(lease) = self.leases.get_mut(task).filter(is_first_gpu) else { continue };
                let by = lease.record.submitter.as_mut();
                let Some(run) = by.and_then(|by| by.terms.run.as_mut()) else { continue };
                let mut size = reading.runs[task];
                size.gpu_load = size.gpu_load.div_ceil(tasks.len() as u32);
                if slot.gpu.unified_memory {
                    size.ram_mib = size.ram_mib.saturating_add(size.gpu_mib);
                }
                lease.meter.add(size, now);
                let shown = Some(lease.meter.shown(run.measured, reading.idle_cpus, now));
                has_changed |= std::mem::replace(&mut run.measured, shown) != shown;
            }
        }
        has_changed
    }
}
