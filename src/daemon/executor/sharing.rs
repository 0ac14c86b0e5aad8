//! The executor's part of `--share`: it reads what runs use, lets a harmed run start again, and has
//! the driver limit the memory of a share.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::timeout;

use super::launch::Launcher;
use super::local_tasks::LocalTask;
use crate::core::executor::harm;
use crate::core::executor::ledger::{LeaseRecord, RunReading};
use crate::core::scheduler::sharing::limit_of_newcomer;
use crate::daemon::host::memory::{cpus, idle_cpu_time};
use crate::daemon::inbox::Request;
use crate::daemon::watch::history::{RunningTasks, TaskMeter};
use crate::fs::lane::Lane;
use crate::gpu::limits;
use crate::model::id::GpuUuid;
use crate::model::sharing::{Run, RunSize};
use crate::model::stream::Output;
use crate::model::task::Outcome;
use crate::model::time::Duration;
use crate::runtime::{Chunk, ControlGroups, NewSupervisor};
use crate::{clock, spawn};

/// Time between two readings while a run is younger than [`YOUNG_FOR`], and afterwards.
const READ_EVERY: Duration = Duration::from_secs(1);
const READ_OLD_EVERY: Duration = Duration::from_secs(5);
const YOUNG_FOR: Duration = Duration::from_mins(1);
/// So many bytes at the end of each output may say why a run has failed.
const LAST_BYTES: u64 = 4_096;
/// How long the driver and the disk may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// The limit with which a node tries whether its driver enforces any.
const TRIAL_BYTES: u64 = 1 << 30;

/// What decides whether a task is repeated alone if it fails.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    run: Option<Run>,
    has_had_neighbour: AtomicBool,
    is_cancelled: AtomicBool,
}

impl Sharing {
    pub(super) fn of(lease: &LeaseRecord) -> Self {
        Self { run: lease.run(), ..Self::default() }
    }

    pub(super) fn note_neighbour(&self) {
        self.has_had_neighbour.store(true, Ordering::Relaxed);
    }

    pub(super) fn note_cancelled(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    fn may_be_harmed(&self) -> bool {
        self.run.is_some_and(|run| !run.is_repeated)
            && self.has_had_neighbour.load(Ordering::Relaxed)
            && !self.is_cancelled.load(Ordering::Relaxed)
    }
}

/// Has the driver limit the GPU memory of control groups.
#[derive(Debug)]
pub(crate) struct ShareLimits {
    /// The setting `nvml_library`.
    library: Option<PathBuf>,
    /// Whether a trial has shown that the driver does that.
    are_enforced: AtomicBool,
    lane: Lane,
}

impl ShareLimits {
    pub(crate) fn new(library: Option<PathBuf>) -> Self {
        Self { library, are_enforced: AtomicBool::new(false), lane: Lane::new(1) }
    }

    /// Limits the group of a supervisor. Without one, limits an empty group, as a trial.
    async fn set(
        &self,
        supervisor: Option<u32>,
        gpus: Vec<GpuUuid>,
        bytes: u64,
    ) -> std::io::Result<()> {
        let library = self.library.clone();
        let work = move || {
            let group = ControlGroups::find().for_gpu_limit(supervisor)?;
            let limited = limits::set(library.as_deref(), &group, &gpus, bytes);
            if supervisor.is_none() {
                // The next sweep of the groups tries again.
                let _ = std::fs::remove_dir(group);
            }
            limited.map_err(std::io::Error::other)
        };
        timeout(PATIENCE, self.lane.run(work)).await?
    }
}

/// Finds out for each new driver whether it enforces shares. Runs until the daemon stops.
pub(crate) async fn try_limits(launcher: Arc<Launcher>) {
    let (mut readings, mut tried) = (launcher.gpus.readings(), None);
    loop {
        let version = readings.borrow_and_update().driver_version();
        if version.is_some() && version != tried {
            let gpus = launcher.gpus.inventory();
            let whole = gpus.iter().map(|gpu| gpu.uuid.clone()).filter(|uuid| !uuid.is_slice());
            let enforces = version.as_deref().is_some_and(limits::exist_in)
                && launcher.share_limits.set(None, whole.collect(), TRIAL_BYTES).await.is_ok();
            if launcher.share_limits.are_enforced.swap(enforces, Ordering::Relaxed) != enforces {
                launcher.inbox.tell(Request::EnforcesShares(enforces)).await;
            }
            tried = version;
        }
        if readings.changed().await.is_err() {
            return;
        }
    }
}

/// Tells the core what the measured runs use. Runs until the daemon stops.
pub(crate) async fn measure(launcher: Arc<Launcher>) {
    let tasks = RunningTasks { table: launcher.table.clone(), files: launcher.files.clone() };
    let mut meter = TaskMeter::new(tasks);
    let (mut read_at, mut idle_before) = (clock::now(), Duration::ZERO);
    loop {
        launcher.table.some_running().await;
        tokio::time::sleep(READ_EVERY).await;
        let mut runs = launcher.table.running();
        runs.retain(|local| local.sharing.run.is_some());
        let Some(latest_start) = runs.iter().map(|local| local.since).max() else { continue };
        let is_young = clock::wall().secs() < latest_start.secs() + YOUNG_FOR.as_secs();
        if !is_young && clock::now().since(read_at) < READ_OLD_EVERY {
            continue;
        }

        let gpu_memory = launcher.gpus.memory_of_tasks().await;
        let (_, gpus) = launcher.gpus.readings().borrow().conditions();
        let loads = meter.read().await;
        let size_of = |local: &LocalTask| {
            let gpu_bytes = gpu_memory.get(&local.task.to_string()).copied().unwrap_or(0);
            let utilizations = local.gpus.iter().filter_map(|uuid| gpus.get(uuid)?.utilization);
            RunSize {
                gpu_mib: u32::try_from(gpu_bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX),
                gpu_load: utilizations.max().map_or(0, u32::from),
                ..loads.get(&local.task.job).copied().unwrap_or_default()
            }
        };

        let (now, idle) = (clock::now(), spawn::blocking(idle_cpu_time).await.unwrap_or_default());
        let idle_percent = idle.saturating_sub(idle_before).as_millis() * 100
            / now.since(read_at).as_millis().max(1);
        (read_at, idle_before) = (now, idle);
        // A container may use only some of the machine's idle CPUs.
        let used = loads.values().map(|load| load.cpu_load).sum();
        let unused = cpus().saturating_mul(100).saturating_sub(used);
        let reading = RunReading {
            runs: runs.iter().map(|local| (local.task, size_of(local))).collect(),
            idle_cpus: u32::try_from(idle_percent).unwrap_or(u32::MAX).min(unused),
        };
        launcher.inbox.tell(Request::RunReading(reading)).await;
    }
}

impl Launcher {
    /// A task has started. It and the other runs on its GPU may harm each other from now on.
    pub(super) fn note_neighbours(&self, local: &LocalTask) {
        if local.sharing.run.is_none() {
            return;
        }
        for neighbour in self.tasks_on(&local.gpus) {
            neighbour.sharing.note_neighbour();
            local.sharing.note_neighbour();
        }
    }

    /// The outcome of a task, or one that starts it again if its neighbours may have harmed it.
    pub(super) async fn repeat_if_harmed(&self, local: &LocalTask, outcome: Outcome) -> Outcome {
        if outcome.exit_code() == 0 || !local.sharing.may_be_harmed() {
            return outcome;
        }
        let (mut outputs, written) = (local.outputs(), local.progress.borrow().written);
        let read = move || {
            Ok([Output::Stderr, Output::Stdout].map(|output| {
                let (total, mut bytes) = (written.get(output), vec![0; LAST_BYTES as usize]);
                match outputs.read(output, total.saturating_sub(LAST_BYTES), total, &mut bytes) {
                    Ok(Chunk::Data(length)) => String::from_utf8_lossy(&bytes[..length]).into(),
                    _ => String::new(),
                }
            }))
        };
        let last = timeout(PATIENCE, self.files.disk.run(read)).await;
        let [errors, output] = last.ok().and_then(Result::ok).unwrap_or_default();
        harm::repeated_alone(&outcome, &errors, &output).unwrap_or(outcome)
    }

    /// The supervisor for a task whose GPU memory the driver limits. Adds what the user of a task
    /// with a share has to be told.
    pub(super) async fn prepare_share(
        &self,
        lease: &LeaseRecord,
        notices: &mut Vec<String>,
    ) -> Option<NewSupervisor> {
        if lease.run().is_some_and(|run| run.is_repeated) {
            notices.push("this run is repeated, so it has its GPU to itself".into());
        }
        if !self.share_limits.are_enforced.load(Ordering::Relaxed) {
            return None;
        }
        let gpus: Vec<GpuUuid> = lease.gpus.iter().map(|(uuid, _)| uuid.clone()).collect();
        let bytes = match lease.share_bytes {
            Some(bytes) => bytes,
            None if lease.run().is_some() => self.room_beside_neighbours(&gpus).await?,
            None => return None,
        };
        let limited = async {
            let supervisor = timeout(PATIENCE, self.backend.supervisors.fork_named()).await??;
            self.share_limits.set(Some(supervisor.pid), gpus, bytes).await?;
            std::io::Result::Ok(supervisor)
        };
        let failed = |error| notices.push(format!("its share of the GPU is not enforced: {error}"));
        limited.await.map_err(failed).ok()
    }

    /// What a run may take of each of its GPUs. `None` if no other task runs there.
    async fn room_beside_neighbours(&self, gpus: &[GpuUuid]) -> Option<u64> {
        self.tasks_on(gpus).first()?;
        let (inventory, figures) = (self.gpus.inventory(), self.gpus.look(false).await?);
        let room = |uuid: &GpuUuid| {
            let all = inventory.iter().find(|gpu| gpu.uuid == *uuid)?.memory_bytes;
            let free = figures.iter().find(|gpu| gpu.uuid == *uuid)?.memory_free_bytes?;
            Some(limit_of_newcomer(all, free))
        };
        gpus.iter().filter_map(room).min()
    }

    /// The running tasks that have any of these GPUs.
    fn tasks_on(&self, gpus: &[GpuUuid]) -> Vec<Arc<LocalTask>> {
        let mut tasks = self.table.running();
        tasks.retain(|local| local.gpus.iter().any(|uuid| gpus.contains(uuid)));
        tasks
    }
}
