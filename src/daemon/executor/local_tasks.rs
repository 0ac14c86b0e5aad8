//! The table of this node's tasks, with the progress and outcome of each: running ones, and ended
//! ones that are not yet archived. Task streams find their task here.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::io;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::gate::Gate;
use super::sharing::Sharing;
use super::starting::Starting;
use crate::core::executor::input::TaskInput;
use crate::model::id::{GpuUuid, JobId, NodeId};
use crate::model::replica::TaskHome;
use crate::model::stream::{Latest, Offsets, Progress};
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Duration, WallTime};
use crate::runtime::Keeping;
use crate::runtime::{
    Files, Notice, Outputs, Record, TaskControl, TaskFiles, TaskOutputs, Unsaved,
};

/// Ended tasks whose homes have not acknowledged the outcome. The oldest are archived.
const UNACKNOWLEDGED_MAX: usize = 1_024;

/// One task.
#[derive(Debug)]
pub(crate) struct LocalTask {
    pub(crate) task: TaskId,
    /// Another node may become the home while it runs.
    pub(crate) home: Mutex<TaskHome>,
    /// The job's owner.
    pub(crate) owner: String,
    /// Where the job was submitted, if that is proven and the task was found running.
    pub(crate) submitter: Option<NodeId>,
    /// The job that users see.
    pub(crate) job: JobId,
    /// See [`LeaseRecord::team`](crate::core::executor::ledger::LeaseRecord::team).
    pub(crate) team: Vec<(NodeId, TaskId)>,
    /// When it was started, for people.
    pub(crate) since: WallTime,
    pub(crate) input: watch::Sender<TaskInput>,
    /// Its supervisor; `None` if the task ended before this daemon started.
    pub(crate) control: Option<TaskControl>,
    pub(crate) progress: watch::Receiver<Progress>,
    /// Output that is in no file.
    pub(crate) unsaved: Unsaved,
    pub(crate) files: TaskFiles,
    /// If it comes from the archive: where its files are, and its output if that is in the archive.
    pub(crate) archived: Option<(Files, Option<Outputs>)>,
    /// Its GPUs.
    pub(crate) gpus: Vec<GpuUuid>,
    /// Its outcome, if this node has ended it.
    pub(crate) ended_because: OnceLock<Outcome>,
    /// Its outcome in the place of a success, if somebody else than its user has asked it to stop.
    pub(crate) interrupted: OnceLock<Outcome>,
    /// Set if it is preemptible.
    pub(crate) grace_secs: Option<u32>,
    pub(crate) sharing: Sharing,
    pub(crate) keeping: Mutex<Keeping>,
    /// Set if it is a replica of a service.
    pub(crate) gate: Option<Arc<Gate>>,
}

impl LocalTask {
    /// Whether a node that knows `secret` may see the task's output and files, and enter it.
    pub(crate) fn is_open_to(&self, node: NodeId, secret: u64) -> bool {
        let is_running = self.progress.borrow().ended.is_none();
        self.home.lock().lets_in(node, secret, self.submitter.filter(|_| is_running))
    }

    /// Its standard output and standard error, for one reader.
    pub(crate) fn outputs(&self) -> TaskOutputs {
        match &self.archived {
            Some((_, Some(outputs))) => outputs.clone().into(),
            // A gap for the home, which may still want the outcome.
            Some((Files::Removed { .. }, None)) => TaskOutputs::removed(),
            _ => self.files.outputs(self.task),
        }
    }

    /// Where the latest part of each output starts, if the output ends at `to`.
    pub(crate) async fn latest(&self, part: Latest, to: Option<Offsets>) -> io::Result<Offsets> {
        let (written, ended) = {
            let progress = self.progress.borrow();
            (progress.written, progress.ended.as_ref().map(|(_, at)| *at))
        };
        let written = to.map_or(written, |to| written.up_to(to));
        if ended.is_some_and(|ended| part.since.is_some_and(|since| since > ended)) {
            return Ok(written);
        }
        self.files.latest(self.outputs(), written, part).await
    }

    /// When and why its files were removed, if they were.
    pub(crate) fn removed(&self) -> Option<&str> {
        match &self.archived {
            Some((Files::Removed { why }, _)) => Some(why),
            _ => None,
        }
    }

    /// Whose it is, and what it owes. It owes no output unless it has some.
    pub(crate) fn keeping(&self) -> Keeping {
        let mut keeping = self.keeping.lock().clone();
        keeping.owed.output &= self.progress.borrow().written != Offsets::default();
        keeping
    }

    /// Its record for the archive. `None` if it has not ended.
    pub(crate) fn record(&self, acknowledged: bool) -> Option<Record> {
        let Progress { written, ended, .. } = self.progress.borrow().clone();
        let (outcome, at) = ended?;
        Some(Record {
            round_ends: Vec::new(),
            task: self.task,
            keeping: self.keeping(),
            home: *self.home.lock(),
            owner: self.owner.clone(),
            since: self.since,
            at,
            outcome,
            totals: written,
            acknowledged,
            files: Files::Packed,
        })
    }

    /// A task from the archive.
    fn of(record: Record, outputs: Option<Outputs>, files: TaskFiles) -> Self {
        Self {
            task: record.task,
            home: Mutex::new(record.home),
            owner: record.owner,
            submitter: None,
            gate: None,
            job: record.task.job,
            team: Vec::new(),
            since: record.since,
            input: watch::Sender::default(),
            control: None,
            progress: ended(record.totals, record.outcome, record.at),
            unsaved: Unsaved::default(),
            files,
            archived: Some((record.files, outputs)),
            gpus: Vec::new(),
            ended_because: OnceLock::new(),
            interrupted: OnceLock::new(),
            grace_secs: None,
            sharing: Sharing::default(),
            keeping: Mutex::new(record.keeping),
        }
    }

    /// Its outcome, with the reason if this node has ended it. What its elements did remains known.
    pub(crate) fn explain(&self, outcome: Outcome) -> Outcome {
        let interrupted = self.interrupted.get().filter(|_| outcome.exit_code() == 0);
        match self.ended_because.get().or(interrupted) {
            Some(because) if !matches!(outcome, Outcome::Batch { .. }) => because.clone(),
            _ => outcome,
        }
    }

    /// Whether it is running and may read more input.
    pub(crate) fn awaits_input(&self) -> bool {
        self.progress.borrow().ended.is_none() && !self.input.borrow().is_over()
    }

    /// Ends the task, if it has not ended.
    pub(crate) async fn stop(&self, grace: Duration) {
        self.sharing.note_stopped();
        if let Some(gate) = &self.gate {
            gate.cut();
        }
        if let Some(control) = &self.control {
            // Fails if it has just ended, or the daemon is about to connect to it again. Then its
            // streams end, and its home repeats the stop.
            let _ = control.stop(grace).await;
        }
    }
}

/// The progress of a task that has ended.
pub(crate) fn ended(written: Offsets, outcome: Outcome, at: WallTime) -> watch::Receiver<Progress> {
    let ended = Some((outcome, at));
    watch::channel(Progress { written, ended, ..Progress::default() }).1
}

/// All local tasks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    tasks: Arc<Mutex<Known>>,
    /// Wakes streams that wait for a task that is being started.
    news: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Known {
    known: BTreeMap<TaskId, Arc<LocalTask>>,
    starting: HashMap<TaskId, Arc<Starting>>,
    unacknowledged: VecDeque<TaskId>,
}

impl Table {
    /// A task is about to be started, or to be found again.
    pub(crate) fn begin(&self, task: TaskId) -> Arc<Starting> {
        let mut tasks = self.tasks.lock();
        tasks.known.remove(&task);
        Arc::clone(tasks.starting.entry(task).or_default())
    }

    /// A task that is being started.
    pub(crate) fn starting(&self, task: TaskId) -> Option<Arc<Starting>> {
        self.tasks.lock().starting.get(&task).cloned()
    }

    /// It could not be started.
    pub(crate) fn abandon(&self, task: TaskId) {
        self.tasks.lock().starting.remove(&task);
        self.news.send_replace(());
    }

    /// It runs, or was found again after a restart.
    pub(crate) fn insert(&self, local: Arc<LocalTask>) {
        let mut tasks = self.tasks.lock();
        tasks.starting.remove(&local.task);
        tasks.known.insert(local.task, local);
        drop(tasks);
        self.news.send_replace(());
    }

    /// It has ended; called before its home can know that. [`Self::archive_excess`] must follow.
    pub(crate) fn ended(&self, task: TaskId) {
        self.tasks.lock().unacknowledged.push_back(task);
    }

    /// Archives the oldest unacknowledged tasks while there are too many.
    pub(crate) async fn archive_excess(&self) {
        while let Some(oldest) = self.take_excess() {
            self.archive(&oldest, false).await;
        }
    }

    fn take_excess(&self) -> Option<Arc<LocalTask>> {
        let mut tasks = self.tasks.lock();
        if tasks.unacknowledged.len() <= UNACKNOWLEDGED_MAX {
            return None;
        }
        let oldest = tasks.unacknowledged.pop_front()?;
        tasks.known.get(&oldest).cloned()
    }

    /// The home of an ended task has recorded its outcome.
    pub(crate) async fn acknowledged(&self, local: &LocalTask) {
        if local.archived.is_some() {
            local.files.notify(Notice::Acknowledged(local.task)).await;
            return;
        }

        // It may have been acknowledged on two streams, or be on its way to the archive.
        match self.stop_waiting(local.task) {
            true => self.archive(local, true).await,
            false => local.files.notify(Notice::Acknowledged(local.task)).await,
        }
    }

    /// Tasks of each home that wait for it: the unacknowledged ones, the oldest first, then those
    /// that may read more input.
    pub(crate) fn waiting(&self) -> BTreeMap<NodeId, Vec<Arc<LocalTask>>> {
        let tasks = self.tasks.lock();
        let mut of_home = BTreeMap::<_, Vec<_>>::new();
        let ended = tasks.unacknowledged.iter().filter_map(|task| tasks.known.get(task));
        for local in ended.chain(tasks.known.values().filter(|local| local.awaits_input())) {
            of_home.entry(local.home.lock().node).or_default().push(Arc::clone(local));
        }
        of_home
    }

    /// Those of these tasks that wait for this home.
    pub(crate) fn waiting_for(&self, home: NodeId, tasks: &[TaskId]) -> Vec<Arc<LocalTask>> {
        let mut waiting = self.waiting().remove(&home).unwrap_or_default();
        let tasks: BTreeSet<&TaskId> = tasks.iter().collect();
        waiting.retain(|local| tasks.contains(&local.task));
        waiting
    }

    /// Whether no task starts, runs, or waits for its home.
    pub(crate) fn is_empty(&self) -> bool {
        let tasks = self.tasks.lock();
        tasks.known.is_empty() && tasks.starting.is_empty()
    }

    /// The running tasks.
    pub(crate) fn running(&self) -> Vec<Arc<LocalTask>> {
        let tasks = self.tasks.lock();
        let is_running = |local: &&Arc<LocalTask>| local.progress.borrow().ended.is_none();
        tasks.known.values().filter(is_running).cloned().collect()
    }

    /// All tasks that are not in the archive.
    pub(crate) fn all(&self) -> Vec<Arc<LocalTask>> {
        self.tasks.lock().known.values().cloned().collect()
    }

    /// Waits until a task runs.
    pub(crate) async fn some_running(&self) {
        // The sender lives as long as the table.
        let mut news = self.news.subscribe();
        while self.running().is_empty() && news.changed().await.is_ok() {}
    }

    /// Archives an ended task that still waits for its home, so that its files can be removed.
    pub(crate) async fn archive_early(&self, local: &LocalTask) {
        if self.stop_waiting(local.task) {
            self.archive(local, false).await;
        }
    }

    /// Returns whether the task has waited for its home.
    fn stop_waiting(&self, task: TaskId) -> bool {
        let waiting = &mut self.tasks.lock().unacknowledged;
        let at = waiting.iter().position(|waiting| *waiting == task);
        at.and_then(|at| waiting.remove(at)).is_some()
    }

    /// Archives an ended task. It stays here until that is done.
    pub(crate) async fn archive(&self, local: &LocalTask, acknowledged: bool) {
        if let Some(record) = local.record(acknowledged) {
            local.files.notify(Notice::Ended(Box::new(record))).await;
        }
    }

    /// It is in the archive.
    pub(crate) fn release(&self, task: TaskId) {
        self.tasks.lock().known.remove(&task);
    }

    /// A task that runs or has ended, also long ago.
    pub(crate) async fn find(
        &self,
        task: TaskId,
        files: &TaskFiles,
    ) -> io::Result<Option<Arc<LocalTask>>> {
        if let Some(local) = self.tasks.lock().known.get(&task) {
            return Ok(Some(Arc::clone(local)));
        }
        let found = files.archived(task).await?;
        let local = |(record, outputs)| Arc::new(LocalTask::of(record, outputs, files.clone()));
        Ok(found.map(local))
    }

    /// Waits for a task that is being started.
    pub(crate) async fn wait(&self, task: TaskId) -> Option<Arc<LocalTask>> {
        let mut news = self.news.subscribe();
        loop {
            {
                let tasks = self.tasks.lock();
                if let Some(local) = tasks.known.get(&task) {
                    return Some(Arc::clone(local));
                }
                if !tasks.starting.contains_key(&task) {
                    return None;
                }
            }
            // The sender lives as long as the table.
            news.changed().await.ok()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::{Attempt, JobId};
    use crate::model::time::Duration;
    use crate::runtime::Limits;

    fn task(job: usize) -> TaskId {
        TaskId { job: JobId::from_bits(job as u64), attempt: Attempt(1), rank: 0 }
    }

    fn ended_task(job: usize, files: &TaskFiles) -> Arc<LocalTask> {
        let outcome = Outcome::Exited { code: i32::try_from(job % 256).unwrap() };
        Arc::new(LocalTask {
            submitter: None,
            gate: None,
            job: task(job).job,
            team: Vec::new(),
            task: task(job),
            home: Mutex::new(NodeId([7; 32]).into()),
            owner: "ada".into(),
            since: WallTime(0),
            input: watch::Sender::default(),
            control: None,
            progress: ended(Offsets::default(), outcome, WallTime(job as u64)),
            unsaved: Unsaved::default(),
            files: files.clone(),
            archived: None,
            gpus: Vec::new(),
            ended_because: OnceLock::new(),
            interrupted: OnceLock::new(),
            grace_secs: None,
            sharing: Sharing::default(),
            keeping: Mutex::default(),
        })
    }

    /// Any member could have a node look for thousands of tasks in its archive, again and again.
    #[tokio::test]
    async fn only_what_waits_for_a_home_can_be_acknowledged_by_it() {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().to_owned()).unwrap();
        let table = Table::default();
        for job in [1, 2, 3] {
            table.insert(ended_task(job, &files));
        }
        table.ended(task(1));
        table.ended(task(2));
        let asked = [task(2), task(3), task(4), task(2)];
        let found = |home| -> Vec<TaskId> {
            table.waiting_for(NodeId([home; 32]), &asked).iter().map(|it| it.task).collect()
        };
        assert_eq!((found(7), found(8)), (vec![task(2)], vec![]));
    }

    /// A home that slept for a minute, beside hundreds of tasks of others, ran its job again; one
    /// that slept while a thousand others did found its outcome given up.
    #[tokio::test]
    async fn an_outcome_is_found_however_many_tasks_end_after_it() {
        const TASKS: usize = UNACKNOWLEDGED_MAX + 300;
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().to_owned()).unwrap();
        let archive = files.clone();
        let limits = Limits {
            keep_for: Duration::MAX,
            undelivered_for: None,
            user_bytes: None,
            free_bytes: 0,
        };
        let table = Table::default();
        let known = table.clone();
        let release = Box::new(move |task| known.release(task));
        let archive =
            tokio::spawn(
                async move { archive.archive(limits, release, Box::new(|_, _| ())).await },
            );
        for job in 0..TASKS {
            let local = ended_task(job, &files);
            table.insert(Arc::clone(&local));
            table.ended(task(job));
            table.archive_excess().await;
            // Every second home is there.
            if job % 2 == 1 {
                table.acknowledged(&local).await;
                // Told twice is told once.
                table.acknowledged(&local).await;
            }
        }
        assert_eq!(table.tasks.lock().unacknowledged.len(), TASKS / 2);
        for job in 0..TASKS {
            let found = table.find(task(job), &files).await.unwrap().unwrap();
            let (Outcome::Exited { code }, _) = found.progress.borrow().ended.clone().unwrap()
            else {
                panic!("{found:?}");
            };
            assert_eq!(code as usize, job % 256);
        }
        assert!(table.find(task(TASKS), &files).await.unwrap().is_none());
        archive.abort();
    }
}
