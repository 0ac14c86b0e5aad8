//! The executor's part of `--share`: it reads what runs use, lets a harmed run start again, and has
//! the driver limit the memory of a share.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::timeout;

use super::Launcher;
use crate::core::executor::harm;
use crate::core::executor::ledger::{LeaseRecord, RunReading};
use crate::core::scheduler::sharing::limit_of_newcomer;
use crate::daemon::executor::local_tasks::LocalTask;
use crate::daemon::executor::sharing::Sharing;
use crate::daemon::host::memory::{cpus, idle_cpu_time};
use crate::daemon::inbox::Request;
use crate::daemon::watch::history::{RunningTasks, TaskMeter};
use crate::gpu::limits;
use crate::model::id::GpuUuid;
use crate::model::sharing::{Run, RunSize};
use crate::model::stream::Output;
use crate::model::task::Outcome;
use crate::model::time::Duration;
use crate::runtime::{Chunk, HAD_NEIGHBOUR, NewSupervisor};
use crate::{clock, spawn};

/// Time between two readings while a run is younger than [`YOUNG_FOR`], and afterwards.
const READ_EVERY: Duration = Duration::from_secs(1);
const READ_OLD_EVERY: Duration = Duration::from_secs(5);
const YOUNG_FOR: Duration = Duration::from_mins(1);
/// So many bytes at the end of each output may say why a run has failed.
const LAST_BYTES: u64 = 64 * 1024;
/// How long a supervisor and the disk may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);

impl LocalTask {
    fn note_neighbour(&self) {
        if !self.sharing.has_had_neighbour.swap(true, Ordering::Relaxed) {
            let (files, task) = (self.files.clone(), self.task);
            // Without the mark, a failure after a restart of the daemon is final.
            spawn::task(async move { drop(files.mark(task, HAD_NEIGHBOUR).await) });
        }
    }

    async fn may_be_harmed(&self) -> bool {
        let Sharing { run, has_had_neighbour, is_stopped } = &self.sharing;
        let lacked_memory =
            matches!(self.ended_because.get(), Some(Outcome::Failed { out_of_memory: true, .. }));
        if !run.is_some_and(Run::may_share) || is_stopped.load(Ordering::Relaxed) && !lacked_memory
        {
            return false;
        }
        has_had_neighbour.load(Ordering::Relaxed)
            || self.files.has_mark(self.task, HAD_NEIGHBOUR).await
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
            let trial = match version.as_deref().is_some_and(limits::exist_in) {
                true => launcher.share_limits.try_out(whole.collect()).await,
                false => Err(ErrorKind::Unsupported.into()),
            };
            let enforces = trial.is_ok();
            if launcher.share_limits.are_enforced.swap(enforces, Ordering::Relaxed) != enforces {
                launcher.inbox.tell(Request::EnforcesShares(enforces)).await;
            }
            // A slow driver gets another trial after the next reading.
            let was_slow = trial.is_err_and(|error| error.kind() == ErrorKind::TimedOut);
            tried = version.filter(|_| !was_slow);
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
            neighbour.note_neighbour();
            local.note_neighbour();
        }
    }

    /// The outcome of a task, or one that starts it again if its neighbours may have harmed it.
    pub(crate) async fn repeat_if_harmed(&self, local: &LocalTask, outcome: Outcome) -> Outcome {
        if outcome.exit_code() == 0 || !local.may_be_harmed().await {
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
            let supervisor = timeout(PATIENCE, self.backend.supervisors.fork_with_pid()).await??;
            self.share_limits.set(supervisor.pid, gpus, bytes).await?;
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
