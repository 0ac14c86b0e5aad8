//! Decides whether one more run may join the runs on a GPU. This is `--share` without a size.
//!
//! The controller decides with what it knows of earlier runs. The node asks again with its latest
//! figures, and has the last word.
//!
//! Always true: a run has only neighbours of its own user that are measured, too, and a repeated
//! run has none.

use std::collections::BTreeMap;
use std::fmt;

use crate::model::report::{Gpu, LeaseView, Report, SHARES_MAX};
use crate::model::sharing::{Measured, RunSize};

/// The highest utilization of a GPU that its runs may have together, in percent. Programs take
/// turns on a GPU, so their loads add up.
const LOAD_MAX: u64 = 90;
/// How much CPU time runs may ask for beyond the idle time, in percent of one CPU. Runs that hardly
/// use a CPU thus fit on a node whose CPUs are busy.
const CPU_SLACK: u64 = 10;
/// One of so many parts of a node's RAM stays available.
const RAM_KEPT_PART: u64 = 20;

/// Why no further run joins those on a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoJoin {
    Full,
    /// The driver shows no memory of its runs.
    NoMemoryYet,
    Growing,
    /// With the expected size of one more run.
    Memory(RunSize),
    Busy(RunSize),
    Cpus(RunSize),
    Ram(RunSize),
    /// The GPU has to become free for a job that is ahead in the queue.
    Wanted,
}

impl fmt::Display for NoJoin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = |mib: u32| format!("{:.1} GiB", f64::from(mib) / 1_024.0);
        match *self {
            Self::Full => write!(f, "it has {SHARES_MAX} runs, which is the limit"),
            Self::NoMemoryYet => write!(f, "the driver shows no memory of its run yet"),
            Self::Growing => write!(f, "its run is still being measured"),
            Self::Memory(run) => {
                write!(f, "runs have needed up to {} of its memory each", size(run.gpu_mib))
            }
            Self::Busy(run) => write!(f, "each run keeps it busy {}% of the time", run.gpu_load),
            Self::Cpus(run) => {
                write!(f, "each run needs {}% of a CPU, and its node lacks that", run.cpu_load)
            }
            Self::Ram(run) => {
                write!(f, "each run needs {} of RAM, and its node lacks that", size(run.ram_mib))
            }
            Self::Wanted => write!(f, "a job that is ahead in the queue waits for it"),
        }
    }
}

/// The GPUs of a node that have measured runs. Those with the same runs are one place.
pub(crate) fn places(report: &Report) -> Vec<Vec<&Gpu>> {
    let mut places = BTreeMap::<_, Vec<&Gpu>>::new();
    for gpu in &report.gpus {
        if gpu.lease.as_ref().is_some_and(|lease| lease.terms().run.is_some()) {
            places.entry(gpu.leases().map(LeaseView::attempt_id).min()).or_default().push(gpu);
        }
    }
    let mut places: Vec<_> = places.into_values().collect();
    places.sort_unstable_by_key(|gpus| gpus[0].index);
    places
}

/// What keeps one more run from a [place](places) that [is open](Gpu::is_open_to_run) to it.
///
/// `newcomer` is the size of the earlier runs of its command, and `known` gives the same for a
/// lease. A run of an unknown command counts like the largest of its neighbours.
pub(crate) fn obstacle(
    report: &Report,
    gpus: &[&Gpu],
    newcomer: Option<RunSize>,
    known: &dyn Fn(&LeaseView) -> Option<RunSize>,
) -> Option<NoJoin> {
    let first = gpus.first()?;
    if first.leases().count() >= SHARES_MAX {
        return Some(NoJoin::Full);
    }
    let idle_cpus = report.leases().filter_map(measured).map(|run| run.idle_cpus).min();
    let (Some(largest), Some(idle_cpus)) = (largest_on(first, known), idle_cpus) else {
        let has_memory = first.leases().any(|lease| measured(lease).is_some());
        return Some(if has_memory { NoJoin::Growing } else { NoJoin::NoMemoryYet });
    };
    let newcomer = newcomer.unwrap_or(largest);
    let typical = newcomer.at_least(largest);

    let on_gpu = || expected_on(first, known).map(|(_, size)| size).chain([newcomer]);
    let gpu_bytes = with_margin(on_gpu().map(RunSize::gpu_bytes).sum());
    if gpus.iter().any(|gpu| gpu_bytes.saturating_add(gpu.foreign_bytes) > gpu.memory_bytes) {
        return Some(NoJoin::Memory(typical));
    }
    if on_gpu().map(|size| u64::from(size.gpu_load)).sum::<u64>() > LOAD_MAX {
        return Some(NoJoin::Busy(typical));
    }

    // The node's idle CPUs and free RAM do not show what runs have yet to take.
    let (mut cpus, mut ram_mib) = (u64::from(newcomer.cpu_load), u64::from(newcomer.ram_mib));
    for (present, expected) in places(report).iter().flat_map(|gpus| expected_on(gpus[0], known)) {
        cpus += u64::from(expected.cpu_load - present.cpu_load);
        ram_mib += u64::from(expected.ram_mib - present.ram_mib);
    }
    if cpus > u64::from(idle_cpus) + CPU_SLACK {
        return Some(NoJoin::Cpus(typical));
    }
    let ram_bytes = with_margin(ram_mib << 20) + report.memory_bytes / RAM_KEPT_PART;
    (ram_bytes > report.memory_free_bytes).then_some(NoJoin::Ram(typical))
}

/// Whether a node's own figures leave any room in a place.
pub(crate) fn has_room(report: &Report, gpus: &[&Gpu]) -> bool {
    let present = |lease: &LeaseView| Some(measured(lease).unwrap_or_default().size);
    obstacle(report, gpus, Some(RunSize::default()), &present).is_none()
}

/// The memory that a new run may take of a GPU, so that its neighbours keep their margin.
#[cfg(feature = "daemon")]
pub(crate) fn limit_of_newcomer(all_bytes: u64, free_bytes: u64) -> u64 {
    all_bytes.saturating_sub(with_margin(all_bytes.saturating_sub(free_bytes)))
}

/// How many runs with this peak and this load in percent would share a GPU.
#[cfg(feature = "daemon")]
pub(crate) fn runs_per_gpu(peak_bytes: u64, load: u64, all_bytes: u64) -> u64 {
    let by_memory = all_bytes / with_margin(peak_bytes).max(1);
    by_memory.min(LOAD_MAX / load.max(1)).min(SHARES_MAX as u64)
}

/// What the node of a lease has measured.
pub(crate) fn measured(lease: &LeaseView) -> Option<Measured> {
    lease.terms().run?.measured
}

/// Runs need a fifth more than their peak, because a peak between two readings is not seen.
const fn with_margin(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 5)
}

fn largest_on(gpu: &Gpu, known: &dyn Fn(&LeaseView) -> Option<RunSize>) -> Option<RunSize> {
    gpu.leases().filter_map(known).reduce(RunSize::at_least)
}

/// The present size of each run on a GPU, and the size that it may reach.
fn expected_on<'a>(
    gpu: &'a Gpu,
    known: &'a dyn Fn(&LeaseView) -> Option<RunSize>,
) -> impl Iterator<Item = (RunSize, RunSize)> {
    let largest = largest_on(gpu, known).unwrap_or_default();
    gpu.leases().map(move |lease| {
        let Measured { size, is_steady, .. } = measured(lease).unwrap_or_default();
        let usual = known(lease).unwrap_or(largest);
        // A steady run may still grow late, as another run of its command has.
        (size, if is_steady { size.with_peaks_of(usual) } else { size.at_least(usual) })
    })
}
