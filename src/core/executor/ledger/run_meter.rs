//! Smooths the readings of one measured run.

use crate::model::sharing::{Measured, RunSize};
use crate::model::time::{Duration, Instant};

/// A run is steady if its GPU has worked, and its memory has not grown for so long.
const STEADY_AFTER: Duration = Duration::from_secs(4);
/// The same if its GPU does nothing. The run may still be preparing its data.
const STEADY_IDLE_AFTER: Duration = Duration::from_secs(30);
/// Peaks are rounded up to a multiple of this, because each change is a new report.
const PEAK_STEP_MIB: u32 = 128;
/// For the same reason, a load has to change by so many points, and by a quarter.
const LOAD_STEP: u32 = 3;

/// What the readings of one run have shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RunMeter {
    /// The peaks, and the moving averages of the loads.
    size: RunSize,
    grown_at: Instant,
    /// Whether the GPU has worked since then.
    has_worked: bool,
}

impl RunMeter {
    pub(super) fn add(&mut self, present: RunSize, now: Instant) {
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
    pub(super) fn shown(&self, before: Option<Measured>, idle_cpus: u32, now: Instant) -> Measured {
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
