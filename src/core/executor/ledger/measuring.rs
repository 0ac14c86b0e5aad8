//! Turns the readings of measured runs into the figures of their leases.

use std::collections::BTreeMap;

use super::Ledger;
use super::lease::Lease;
use crate::model::sharing::{Measured, RunSize};
use crate::model::task::TaskId;
use crate::model::time::{Duration, Instant};

/// A run is steady if its GPU has worked, and its memory has not grown for so long.
const STEADY_AFTER: Duration = Duration::from_secs(4);
/// The same if its GPU does nothing. The run may still be preparing its data.
const STEADY_IDLE_AFTER: Duration = Duration::from_secs(30);
/// Peaks are rounded up to a multiple of this, because each change is a new report.
const PEAK_STEP_MIB: u32 = 128;
/// For the same reason, a load has to change by so many points, and by a quarter.
const LOAD_STEP: u32 = 3;

/// One reading of a node.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct RunReading {
    /// What each run uses at present, on the fullest and on the busiest of its GPUs. Its `gpu_load`
    /// is the utilization of that whole GPU.
    pub runs: BTreeMap<TaskId, RunSize>,
    /// See [`Measured::idle_cpus`].
    pub idle_cpus: u32,
}

/// What the readings of one run have shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RunMeter {
    /// The peaks, and the moving averages of the loads.
    size: RunSize,
    grown_at: Instant,
    /// Whether the GPU has worked since then.
    has_worked: bool,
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

impl RunMeter {
    fn add(&mut self, present: RunSize, now: Instant) {
        let rounded = |mib: u32| mib.checked_next_multiple_of(PEAK_STEP_MIB).unwrap_or(mib);
        let (gpu_mib, ram_mib) = (rounded(present.gpu_mib), rounded(present.ram_mib));
        let mut size = RunSize { gpu_mib, ram_mib, ..present }.with_peaks_of(self.size);
        if size.gpu_mib > self.size.gpu_mib {
            (self.grown_at, self.has_worked) = (now, false);
        } else {
            size.gpu_load = size.gpu_load.midpoint(self.size.gpu_load);
            size.cpu_load = size.cpu_load.midpoint(self.size.cpu_load);
        }
        self.has_worked |= present.gpu_load > 0;
        self.size = size;
    }

    /// The figures for a report. Loads that have hardly changed keep the values of `before`.
    fn shown(&self, before: Option<Measured>, idle_cpus: u32, now: Instant) -> Measured {
        let steady_after = if self.has_worked { STEADY_AFTER } else { STEADY_IDLE_AFTER };
        let is_steady = now.since(self.grown_at) >= steady_after;
        let Some(before) = before.filter(|before| before.is_steady == is_steady) else {
            return Measured { size: self.size, is_steady, idle_cpus };
        };
        let damped = |old: u32, new: u32| {
            if old.abs_diff(new) < LOAD_STEP.max(old / 4) { old } else { new }
        };
        let size = RunSize {
            gpu_load: damped(before.size.gpu_load, self.size.gpu_load),
            cpu_load: damped(before.size.cpu_load, self.size.cpu_load),
            ..self.size
        };
        Measured { size, is_steady, idle_cpus: damped(before.idle_cpus, idle_cpus) }
    }
}
