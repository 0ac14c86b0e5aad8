//! This node's record of its GPUs: their load, and which tasks had them. It also has the CPU and
//! RAM that jobs have used.
//!
//! It is kept where the GPUs are, so it outlives the homes of the jobs. A few other nodes
//! keep a copy of the usage. A failure to write it never affects a task.

mod curves;
mod machine;
mod recorder;
mod series;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::timeout;

use self::machine::{MeasuredTask, Meter};
use self::recorder::{Card, JobLoad, Recorder, Slice};
pub(crate) use self::series::UsagePosition;
use self::series::{ALL, Folder, USAGE};
pub(crate) use self::usage::NodeUsage;
use crate::api::history::{NodeHistory, TaskProcess, UsageBy};
use crate::api::{ApiError, Code, NodeRef};
use crate::clock;
use crate::core::executor::ledger::LeaseRecord;
use crate::daemon::executor::local_tasks::Table;
use crate::daemon::host::gpus::Gpus;
use crate::fs::lane::Lane;
use crate::model::id::JobId;
use crate::model::id::NodeId;
use crate::model::sharing::RunSize;
use crate::model::task::TaskId;
use crate::model::time::{Duration, WallTime};
use crate::runtime::{TaskFiles, loads_below};
use crate::spawn;

/// Time between two samples while a task has GPUs, and otherwise. The second is less than the
/// interval of the readings that happen anyway, so it replaces them.
const SAMPLE_EVERY: Duration = Duration::from_secs(5);
const SAMPLE_IDLE_EVERY: Duration = Duration::from_secs(25);

const FIRST_READING_AFTER: Duration = Duration::from_millis(500);

/// Time between two flushes of the usage to the disk, and between two removals of old files.
const FLUSH_EVERY: Duration = Duration::from_secs(60);
const PRUNE_EVERY: Duration = Duration::from_mins(30);

/// Time between two attempts to write to a disk that has failed.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// What is asked of one node's history. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeQuery {
    pub(crate) since: WallTime,
    pub(crate) until: WallTime,
    pub(crate) job: Option<JobId>,
    pub(crate) owner: Option<String>,
    /// Most points of each curve, and most tenures.
    pub(crate) points: usize,
    pub(crate) tenures: usize,
    /// The id of another node, if the copy of its usage is meant.
    pub(crate) of: Option<String>,
    pub(crate) by: UsageBy,
    pub(crate) utc_offset_secs: i32,
    /// Most processes of running tasks.
    pub(crate) processes: usize,
}

impl NodeQuery {
    fn includes(&self, slice: &Slice) -> bool {
        self.job.is_none_or(|job| job == slice.job)
            && self.owner.as_ref().is_none_or(|owner| *owner == slice.owner)
    }
}

/// Where the history finds the tasks that it measures.
#[derive(Clone, Debug)]
pub(crate) struct RunningTasks {
    pub(crate) table: Table,
    pub(crate) files: TaskFiles,
}

impl RunningTasks {
    /// It blocks.
    fn measure(&self) -> Vec<MeasuredTask> {
        let mut tasks = Vec::new();
        let mut supervisors = Vec::new();
        for local in self.table.running() {
            if let Some(supervisor) = self.files.supervisor(local.task) {
                tasks.push(MeasuredTask {
                    task: local.task,
                    job: local.job,
                    owner: local.owner.clone(),
                    processes: Vec::new(),
                });
                supervisors.push(supervisor);
            }
        }

        for (task, processes) in tasks.iter_mut().zip(loads_below(&supervisors)) {
            task.processes = processes;
        }
        tasks
    }
}

/// Reads the CPU and the RAM that each running task uses.
pub(crate) struct TaskMeter {
    tasks: RunningTasks,
    meter: Meter,
    lane: Lane,
}

impl TaskMeter {
    pub(crate) fn new(tasks: RunningTasks) -> Self {
        Self { tasks, meter: Meter::default(), lane: Lane::new(1) }
    }

    /// The keys are the jobs of the tasks, which are the batches of an array. A task counts from
    /// its second reading on.
    pub(crate) async fn read(&mut self) -> BTreeMap<JobId, RunSize> {
        let running = self.tasks.clone();
        let mut tasks = self.lane.run(move || Ok(running.measure())).await.unwrap_or_default();
        tasks.iter_mut().for_each(|measured| measured.job = measured.task.job);
        let size = |load: JobLoad| RunSize {
            cpu_load: load.cpu_percent,
            ram_mib: load.memory_mib,
            ..RunSize::default()
        };
        let (loads, _) = self.meter.read(&tasks, clock::now());
        loads.into_iter().map(|(job, load)| (job, size(load))).collect()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct History(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    folder: Folder,
    recorder: Mutex<Recorder>,
    gpus: Gpus,
    /// The processes of the running tasks at the last reading.
    processes: Mutex<Vec<TaskProcess>>,
    /// Told when a task has begun or ended.
    news: Notify,
    /// Told when usage was written.
    written: Notify,
    cannot_write: AtomicBool,
    /// Separate threads, so that a long question does not delay the records.
    writer: Lane,
    reader: Lane,
}

impl History {
    /// Starts to record into a folder.
    pub(crate) fn start(folder: PathBuf, gpus: Gpus, tasks: RunningTasks) -> Self {
        let this = Self(Arc::new(Shared {
            folder: Folder::new(folder),
            recorder: Mutex::default(),
            gpus,
            processes: Mutex::default(),
            news: Notify::new(),
            written: Notify::new(),
            cannot_write: AtomicBool::default(),
            writer: Lane::new(1),
            reader: Lane::new(2),
        }));
        spawn::task(this.clone().keep_sampling());
        spawn::task(this.clone().keep_measuring(tasks));
        spawn::task(this.clone().keep_writing());
        this
    }

    /// A task has GPUs: it has started, or was found after a restart. Idempotent.
    pub(crate) fn begin(&self, lease: &LeaseRecord, waited_ms: Option<u64>) {
        if !lease.gpus.is_empty() {
            self.0.recorder.lock().begin(lease, waited_ms, clock::wall());
            self.0.news.notify_one();
        }
    }

    /// A task has given its GPUs back.
    pub(crate) fn end(&self, task: TaskId, at: WallTime) {
        if self.0.recorder.lock().end(task, at) {
            self.0.news.notify_one();
        }
    }

    /// A task has given way. Call this before [`Self::end`].
    pub(crate) fn interrupt(&self, task: TaskId) {
        self.0.recorder.lock().interrupt(task);
    }

    /// A task is gone without an outcome.
    pub(crate) fn lose(&self, task: TaskId, at: WallTime) {
        if self.0.recorder.lock().lose(task, at) {
            self.0.news.notify_one();
        }
    }

    async fn keep_sampling(self) {
        let mut waited = SAMPLE_IDLE_EVERY;
        loop {
            if waited >= SAMPLE_IDLE_EVERY || self.0.recorder.lock().has_tasks() {
                let figures = self.0.gpus.recent().await.unwrap_or_default();
                let cards = self.cards();
                if self.0.recorder.lock().sample(cards, &figures, clock::wall()) {
                    self.0.news.notify_one();
                }
                waited = Duration::ZERO;
            }
            tokio::time::sleep(SAMPLE_EVERY).await;
            waited += SAMPLE_EVERY;
        }
    }

    /// Reads the processes of tasks. A disk that hangs stops only this loop.
    async fn keep_measuring(self, tasks: RunningTasks) {
        let lane = Lane::new(1);
        let mut meter = Meter::default();
        loop {
            if tasks.table.running().is_empty() {
                self.0.processes.lock().clear();
                tasks.table.some_running().await;
                // Short tasks end before they are read.
                tokio::time::sleep(FIRST_READING_AFTER).await;
            }

            let running = tasks.clone();
            let measured = lane.run(move || Ok(running.measure())).await.unwrap_or_default();
            let (jobs, processes) = meter.read(&measured, clock::now());
            self.0.recorder.lock().jobs = jobs;
            *self.0.processes.lock() = processes;
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
    }

    /// The busiest processes that a question is about, with their GPU memory.
    async fn processes(&self, question: &NodeQuery) -> Vec<TaskProcess> {
        let job = question.job.map(|job| job.to_string());
        let mut processes = self.0.processes.lock().clone();
        processes.retain(|process| job.as_ref().is_none_or(|job| *job == process.job));
        processes.truncate(question.processes);
        if processes.is_empty() {
            return processes;
        }

        let figures = self.0.gpus.recent().await.unwrap_or_default();
        for process in &mut processes {
            let on_gpus = figures.iter().flat_map(|gpu| &gpu.processes);
            let own = on_gpus.filter(|(pid, _)| *pid == Some(process.pid));
            process.gpu_memory_bytes =
                own.filter_map(|(_, bytes)| *bytes).reduce(u64::saturating_add);
        }
        processes
    }

    fn cards(&self) -> Vec<Card> {
        self.0.gpus.inventory().iter().map(Card::of).collect()
    }

    async fn keep_writing(self) {
        let (mut flush_at, mut prune_at) = (None, clock::now());
        loop {
            let has_failed = self.0.cannot_write.load(Ordering::Relaxed);
            let pause = if has_failed { RETRY_EVERY } else { FLUSH_EVERY };
            let _ = timeout(pause, self.0.news.notified()).await;
            let now = clock::now();
            let flushes = flush_at.take_if(|at| *at <= now).is_some();
            let prunes = prune_at <= now;
            let shared = Arc::clone(&self.0);
            let work = move || {
                // First, because it may make room on a full disk.
                if prunes {
                    ALL.iter().for_each(|series| shared.folder.prune(series, clock::wall()));
                    shared.folder.prune_temporary_copies();
                }
                let has_usage = shared.write()?;
                flushes.then(|| shared.folder.flush(&USAGE, clock::wall())).transpose()?;
                Ok(has_usage)
            };
            let written = self.0.writer.run(work).await;
            if prunes {
                prune_at = now + PRUNE_EVERY;
            }
            if written.as_ref().is_ok_and(|has_usage| *has_usage) {
                flush_at.get_or_insert(now + FLUSH_EVERY);
                self.0.written.notify_one();
            }
            let had_failed = self.0.cannot_write.swap(written.is_err(), Ordering::Relaxed);
            if let (Err(error), false) = (&written, had_failed) {
                tracing::warn!(%error, "cannot write the history of the GPUs; retrying");
            }
        }
    }

    /// The load of the GPUs and their tenures. The caller adds the node's id and name.
    pub(crate) async fn curves(&self, question: NodeQuery) -> Result<NodeHistory, ApiError> {
        let processes = self.processes(&question).await;
        self.read(move |past| {
            let mut history = NodeHistory { processes, ..curves::read(past, &question)? };
            if question.points > 0
                && let Some(job) = question.job
            {
                history.machine = machine::curves(past, &question, job)?;
            }
            Ok(history)
        })
        .await
    }

    /// The sums of this node.
    pub(crate) async fn usage(&self, question: NodeQuery) -> Result<NodeUsage, ApiError> {
        let usage = self.read(move |past| usage::read(past, &question)).await?;
        Ok(NodeUsage { cannot_write: self.0.cannot_write.load(Ordering::Relaxed), ..usage })
    }

    /// The sums of another node, if this one has a copy.
    pub(crate) async fn copied_usage(
        &self,
        node: NodeId,
        question: NodeQuery,
    ) -> Result<Option<NodeUsage>, ApiError> {
        self.read(move |own| copied_usage(&own.folder.copy_of(node), &question)).await
    }

    /// The sums of the temporary nodes of which this node has a copy, and which add to an answer.
    pub(crate) async fn temporary_usage(
        &self,
        question: NodeQuery,
    ) -> Result<Vec<(NodeRef, NodeUsage)>, ApiError> {
        self.read(move |own| {
            let mut all = Vec::new();
            for (node, copy) in own.folder.temporary_copies() {
                let usage = copied_usage(&copy, &question)?;
                all.extend(usage.filter(|usage| !usage.rows.is_empty()).map(|usage| (node, usage)));
            }
            Ok(all)
        })
        .await
    }

    /// Writes the usage that is still in memory.
    pub(crate) async fn write(&self) -> io::Result<()> {
        let shared = Arc::clone(&self.0);
        self.0.writer.run(move || shared.write().map(drop)).await
    }

    /// Waits until there is more usage to copy.
    pub(crate) async fn written(&self) {
        self.0.written.notified().await;
    }

    /// See [`Folder::piece_after`].
    pub(crate) async fn piece_after(
        &self,
        end: UsagePosition,
    ) -> io::Result<Option<(UsagePosition, Vec<u8>)>> {
        let shared = Arc::clone(&self.0);
        self.0.reader.run(move || shared.folder.piece_after(end)).await
    }

    /// See [`Folder::add_piece`]. `temporary` is the name of a node that is temporary.
    pub(crate) async fn add_piece(
        &self,
        (of, temporary): (NodeId, Option<String>),
        at: UsagePosition,
        bytes: Vec<u8>,
    ) -> io::Result<UsagePosition> {
        let folder = self.0.folder.copy_of(of);
        let add = move || {
            let end = folder.add_piece(at, &bytes, clock::wall())?;
            if end != UsagePosition::default()
                && let Some(name) = temporary
            {
                folder.mark_temporary(&name)?;
            }
            Ok(end)
        };
        self.0.writer.run(add).await
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&HistoryReader<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        let (shared, cards) = (Arc::clone(&self.0), self.cards());
        let work = move || {
            // Before the files are read: a slice that is written meanwhile is then seen twice,
            // which counts once, instead of never.
            let now = clock::wall();
            let (unwritten, running) = shared.recorder.lock().in_memory(now);
            read(&HistoryReader { folder: &shared.folder, now, unwritten, running, cards })
        };
        self.0.reader.run(work).await.map_err(|error| {
            tracing::warn!(%error, "cannot read the history of the GPUs");
            Code::HistoryUnreadable.error(format!("cannot read the history of the GPUs: {error}"))
        })
    }
}

impl Shared {
    /// Appends what the recorder has collected, and returns whether that had usage. Slices that
    /// cannot be written stay in the recorder; samples are dropped.
    fn write(&self) -> io::Result<bool> {
        let pending = self.recorder.lock().pending();
        self.folder.append(&USAGE, &pending.slices, clock::wall())?;
        self.recorder.lock().written(pending.slices.len());
        for (series, sample) in &pending.samples {
            self.folder.append(series, std::slice::from_ref(sample), sample.at)?;
        }
        Ok(!pending.slices.is_empty())
    }
}

/// The sums in the copy of another node's usage. `None` if the copy is empty.
fn copied_usage(folder: &Folder, question: &NodeQuery) -> io::Result<Option<NodeUsage>> {
    let now = clock::wall();
    let copy = HistoryReader { folder, now, unwritten: vec![], running: vec![], cards: vec![] };
    (folder.end()? != UsagePosition::default()).then(|| usage::read(&copy, question)).transpose()
}

/// All that a question is answered from.
struct HistoryReader<'a> {
    folder: &'a Folder,
    now: WallTime,
    unwritten: Vec<Slice>,
    /// The tasks that have GPUs, from their last slices until now.
    running: Vec<Slice>,
    /// The present GPUs, for slices that were made before the first reading.
    cards: Vec<Card>,
}

impl HistoryReader<'_> {
    /// Passes on each slice that a question may be about, those of one task in their order. The
    /// second argument says whether the task still has its GPUs. Returns the number of damaged
    /// lines.
    fn slices(
        &self,
        question: &NodeQuery,
        mut each: impl FnMut(&Slice, bool),
    ) -> io::Result<usize> {
        let mut pass = |mut slice: Slice, is_running| {
            if question.includes(&slice) {
                slice.complete(&self.cards);
                each(&slice, is_running);
            }
        };
        // A slice is written after its end, which is days later if the daemon was down.
        let all_later = question.since..=WallTime(u64::MAX);
        let damaged = self.folder.read(&USAGE, all_later, |slice| pass(slice, false))?;
        self.unwritten.iter().for_each(|slice| pass(slice.clone(), false));
        self.running.iter().for_each(|slice| pass(slice.clone(), true));
        Ok(damaged)
    }
}
