//! Tells the users of running tasks what has happened to their GPUs, and ends tasks that have lost
//! theirs, leave them idle for too long, or fill the memory of the machine through them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::launch::Launcher;
use super::local_tasks::LocalTask;
use crate::api::messages;
use crate::clock;
use crate::core::executor::gpu_watch::{
    GpuWatch, News, SAVES_WITHIN, is_short_of_memory, largest_on_gpu,
};
use crate::daemon::host::memory::memory;
use crate::model::outbox::Outbox;
use crate::model::task::Outcome;
use crate::model::time::Duration;

/// A driver that is loaded again creates new files with the same paths, which are not hidden.
const HIDE_EVERY: Duration = Duration::from_secs(5);

/// A program can allocate gigabytes of a GPU in a second.
const MEMORY_EVERY: Duration = Duration::from_millis(200);

/// How long the driver may need to free the memory of a task that was killed.
const FREED_WITHIN: Duration = Duration::from_secs(3);

/// Runs until the daemon stops. `idle_limit` is how long the GPUs of a task may do nothing.
pub(crate) async fn run(launcher: Arc<Launcher>, idle_limit: Option<Duration>) {
    let mut watch = GpuWatch::new(idle_limit.filter(|limit| !limit.is_zero()));
    let mut readings = launcher.gpus.readings();
    let (mut known, mut hidden) = (BTreeSet::new(), clock::now());
    while readings.changed().await.is_ok() {
        let files = readings.borrow().files();
        if files != known || clock::now().since(hidden) >= HIDE_EVERY {
            // Otherwise running tasks could use GPUs that have just appeared.
            for local in launcher.table.running() {
                if let Some(control) = &local.control {
                    control.hide_gpus().await;
                }
            }
            (known, hidden) = (files, clock::now());
        }
        let (began, gpus) = readings.borrow_and_update().conditions();
        let mut tasks = launcher.table.running();
        tasks.retain(|local| !local.gpus.is_empty());
        let running = tasks.iter().map(|local| (local.task, &local.gpus[..]));
        let mut out = Outbox::new();
        watch.on_reading(&gpus, running, began.unwrap_or_else(clock::now), &mut out);
        while let Some((task, news)) = out.pop() {
            if let Some(local) = tasks.iter().find(|local| local.task == task) {
                launcher.on_news(local, news).await;
            }
        }
    }
}

/// Keeps a machine from hanging whose GPU has no memory of its own. Runs until the daemon stops.
pub(crate) async fn guard_memory(launcher: Arc<Launcher>) {
    let mut readings = launcher.gpus.readings();
    while !launcher.gpus.inventory().iter().any(|gpu| gpu.unified_memory) {
        if readings.changed().await.is_err() {
            return;
        }
    }
    loop {
        launcher.table.some_running().await;
        tokio::time::sleep(MEMORY_EVERY).await;
        let (total, available) = memory();
        if !is_short_of_memory((total, available)) {
            continue;
        }
        let (sizes, running) = (launcher.gpus.memory_of_tasks().await, launcher.table.running());
        let tasks = running.iter().map(|it| (it, sizes.get(&it.task.to_string()).copied()));
        let Some(local) = largest_on_gpu(tasks.collect(), total) else { continue };
        let why = format!(
            "{} ran out of the memory that it shares with its GPU: let the job take less of it",
            launcher.name
        );
        tracing::warn!(task = %local.task, "{why}");
        let _ = local.ended_because.set(Outcome::failed(why).without_memory());
        local.stop(Duration::ZERO).await;
        tokio::time::sleep(FREED_WITHIN).await;
    }
}

impl Launcher {
    async fn on_news(&self, local: &LocalTask, news: News) {
        let node = &self.name;
        let told = match news {
            News::Lost { gpu, has_others } => {
                let lost = messages::lost_gpu(node, &gpu);
                match has_others {
                    true => format!("{lost}; if the job hangs now, cancel it"),
                    false => format!("{lost}; {node} ends the job in {}", text(SAVES_WITHIN)),
                }
            }
            News::EndsWithoutGpus(gpu) => {
                return self.end(local, Outcome::gpu_lost(messages::lost_gpu(node, &gpu))).await;
            }
            News::Idle(half) => format!(
                "the GPUs of this job have done nothing for {0}; {node} ends it in {0} unless it \
                 uses them",
                text(half)
            ),
            // An earlier supervisor could not warn the user.
            News::EndsIdle(_) if local.control.as_ref().is_none_or(|it| !it.can_tell) => return,
            News::EndsIdle(limit) => {
                let why = format!("ended by {node}: its GPUs did nothing for {}", text(limit));
                return self.end(local, Outcome::failed(why).after_limit(limit.as_secs())).await;
            }
        };
        tracing::info!(task = %local.task, "{told}");
        if let Some(control) = &local.control {
            // Fails if the task has just ended, or its supervisor is of an earlier version.
            let _ = control.tell(told).await;
        }
    }

    /// How a task has ended. If a GPU of it has failed, that is why its command has.
    pub(crate) async fn explain(&self, local: &LocalTask, outcome: Outcome) -> Outcome {
        if matches!(outcome, Outcome::Batch { .. }) && outcome.exit_code() != 0 {
            // Its elements keep their exit codes, but the next ones must not get a broken GPU.
            self.gpus.failed(&local.gpus).await;
        }
        self.disk_guard.on_end(local, &outcome).await;
        if outcome.is_failure_of_command()
            && local.ended_because.get().is_none()
            && let Some(gpu) = self.gpus.failed(&local.gpus).await
        {
            return Outcome::gpu_lost(messages::lost_gpu(&self.name, &gpu));
        }
        if outcome.exit_code() == 0 && local.ended_because.get().is_some_and(Outcome::is_lost) {
            // An earlier supervisor does not know of the shutdown that has ended its task.
            let _ = self.files.mark(local.task, crate::runtime::SAVED).await;
        }
        self.repeat_if_harmed(local, local.explain(outcome)).await
    }
}

fn text(time: Duration) -> humantime::FormattedDuration {
    humantime::format_duration(time)
}
