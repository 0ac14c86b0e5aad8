//! One simulated machine: a clock, a disk, GPUs, processes, and a daemon when one runs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use gpuvine::core::executor::input::TaskInput;
use gpuvine::core::executor::ledger::LeaseRecord;
use gpuvine::core::jobs::ExpectedEnd;
use gpuvine::core::jobs::stream::{First, HomeStream};
use gpuvine::core::mesh::duplicate::Duplicates;
use gpuvine::core::node::Node;
use gpuvine::core::scheduler::placement::matches_model;
use gpuvine::model::array::{Batch, ElementEnd};
use gpuvine::model::contact::ContactLimit;
use gpuvine::model::exit_status::ExitStatus;
use gpuvine::model::id::{GpuUuid, JobId, NodeId};
use gpuvine::model::notify::NotifyEvent;
use gpuvine::model::platform::Unfit;
use gpuvine::model::replica::TaskHome;
use gpuvine::model::report::Gpu;
use gpuvine::model::request::Need;
use gpuvine::model::signed::Key;
use gpuvine::model::stream::{LastElement, Offsets, Progress};
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::temporary::TemporaryRole;
use gpuvine::model::time::{Duration, Instant, WallTime};

use super::disk::Disk;
use super::members::Member;
use super::platforms::{Hardware, RADEON, Software};
use super::serving::Serving;
use super::streams::{INPUT, LinkId, StreamId};

/// A task on its machine: its processes, and then its folder, which a restarted daemon finds.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) lease: LeaseRecord,
    pub(crate) temper: Temper,
    /// How the command ended, once it has.
    pub(crate) outcome: Option<Outcome>,
    /// When the last process ended. Only the folder is left.
    pub(crate) gone: Option<WallTime>,
    pub(crate) told_to_stop: bool,
    pub(crate) stuck: bool,
    pub(crate) io: ProcessIo,
    /// When its home was last confirmed, by the clock of the machine.
    pub(crate) confirmed: Instant,
    /// How it ends because it has lost contact with its home.
    pub(crate) cut_off: Option<Outcome>,
    /// The elements that it runs, if its job is an array.
    pub(crate) batch: Option<Batch>,
    /// Set if only one of them is left.
    pub(crate) last_element: Option<LastElement>,
    /// Set if its command never begins, because its job does not fit the machine.
    pub(crate) unfit: Option<Unfit>,
    /// Whether its machine makes every command fail.
    pub(crate) always_fails: bool,
    pub(crate) on_gpu: GpuUse,
}

impl Process {
    pub(crate) fn new(lease: LeaseRecord, temper: Temper, confirmed: Instant) -> Self {
        Self {
            lease,
            temper,
            outcome: None,
            gone: None,
            told_to_stop: false,
            stuck: false,
            io: ProcessIo::default(),
            confirmed,
            cut_off: None,
            batch: None,
            last_element: None,
            unfit: None,
            always_fails: false,
            on_gpu: GpuUse::default(),
        }
    }

    /// Whether the command waits for the end of its input.
    pub(crate) fn reads_on(&self) -> bool {
        let has_all = self.io.input_ended && self.io.taken == self.io.received;
        self.temper.input > 0 && !self.told_to_stop && !has_all
    }

    /// The machine was restarted: ends the task, if it was still running.
    pub(crate) fn restart(&mut self, at: WallTime) {
        if self.gone.is_none() {
            self.outcome = Some(restarted());
            self.gone = Some(at);
        }
    }

    /// All processes have ended. If it has a batch, some of its elements were not started.
    pub(crate) fn end(&mut self, at: WallTime) {
        let outcome = self.outcome.take().unwrap_or(Outcome::Signaled { signal: 9 });
        self.gone = Some(at);
        let Some(batch) = &self.batch else {
            self.outcome = Some(outcome);
            return;
        };
        let outcome = match outcome {
            outcome if self.always_fails => outcome,
            // The third try succeeds.
            Outcome::Exited { .. } if batch.tries.failed > 1 => Outcome::Exited { code: 0 },
            outcome => outcome,
        };
        let ran = self.runs(batch);
        let Offsets { stdout, stderr } = self.io.written;
        // Some of them succeed, so that only the others start again.
        let code = |number| if number % 2 == 0 || self.always_fails { self.temper.code } else { 0 };
        let end = |number| ElementEnd {
            status: if number == ran { (&outcome).into() } else { ExitStatus::Code(code(number)) },
            stdout: stdout * number / ran,
            stderr: stderr * number / ran,
        };
        self.outcome = Some(Outcome::Batch { ended: (1..=ran).map(end).collect() });
    }

    /// How many elements of its batch it starts.
    fn runs(&self, batch: &Batch) -> u64 {
        1 + self.lease.task.job.bits() % u64::from(batch.count)
    }

    /// It starts no further element than the one that is running.
    pub(crate) fn reach_last(&mut self) {
        let batch = self.batch.as_ref().filter(|batch| batch.count > 1);
        self.last_element = batch.map(|batch| {
            let ended = self.runs(batch) as u32 - 1;
            LastElement { ended, output: Offsets::default() }
        });
    }

    pub(crate) fn progress(&self) -> Progress {
        let ended = self.outcome.clone().zip(self.gone);
        let last_element = self.last_element;
        Progress { written: self.io.written, input_taken: self.io.taken, last_element, ended }
    }
}

/// What a measured run does on its GPU.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GpuUse {
    pub(crate) mib: u32,
    pub(crate) has_had_neighbour: bool,
    pub(crate) has_lacked_memory: bool,
}

/// The outcome of tasks that a restart of their machine has ended.
pub(crate) fn restarted() -> Outcome {
    Outcome::Lost { why: "its machine was restarted".into() }
}

/// A task's output and input, as its supervisor has them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProcessIo {
    pub(crate) written: Offsets,
    pub(crate) received: u64,
    pub(crate) taken: u64,
    pub(crate) input_ended: bool,
}

/// How a task's processes behave.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Temper {
    pub(crate) runs: Duration,
    pub(crate) code: i32,
    pub(crate) ignores_term: bool,
    /// How long child processes outlive the command.
    pub(crate) lingers: Duration,
    /// How long SIGKILL has no effect.
    pub(crate) unkillable: Duration,
    /// How often it writes output.
    pub(crate) writes: u8,
    /// Bytes of input. If there are any, the command reads them to the end.
    pub(crate) input: u64,
    /// Whether the job was submitted without a user who watches it.
    pub(crate) detached: bool,
    /// Whether the job is held when it is submitted.
    pub(crate) held: bool,
    /// How long after its submission the job may start.
    pub(crate) begins: Duration,
    /// How an earlier job of its home has to end first, if there is one.
    pub(crate) after: Option<ExpectedEnd>,
    /// The job's priority.
    pub(crate) priority: i8,
    /// The job's time limit in seconds. No task reaches it.
    pub(crate) limit_secs: Option<u64>,
    /// How often it is started again after a failure.
    pub(crate) retries: u32,
    /// How long its task continues without its home.
    pub(crate) contact_limit: Option<ContactLimit>,
    /// The number of its elements, if it is an array.
    pub(crate) elements: u32,
    /// On how many nodes it runs, if on several.
    pub(crate) nodes: u32,
    /// Whether its other tasks continue if one fails.
    pub(crate) keep_going: bool,
    /// Whether all of them start again after a node was lost.
    pub(crate) leaves_lost_nodes: bool,
    /// Set if it is preemptible.
    pub(crate) grace_secs: Option<u32>,
    /// The events of which its user wants notifications.
    pub(crate) notify_on: &'static [NotifyEvent],
    /// Whether it is a version of a service.
    pub(crate) is_service: bool,
    /// What its node has to install first.
    pub(crate) software: Option<Software>,
    /// Whether its user keeps it off temporary nodes.
    pub(crate) avoids_temporary: bool,
    /// Whether it is attached, and its user hands it over.
    pub(crate) lasts: bool,
    /// Whether it has `--share` without a size.
    pub(crate) shares: bool,
}

impl Temper {
    /// That of another task of the same job: it runs longer, and does not fail by itself.
    pub(crate) fn of_rank(self, rank: u32) -> Self {
        Self { runs: self.runs * (1 + 4 * rank), code: 0, ..self }
    }
}

/// A stream that is being opened, or waits for a link to be opened on.
#[derive(Clone, Debug)]
pub(crate) struct Opening {
    pub(crate) number: u64,
    pub(crate) task: TaskId,
    pub(crate) node: NodeId,
    pub(crate) first: First,
    /// The link on which it is being opened, and since when.
    pub(crate) on: Option<(LinkId, Instant)>,
}

/// The home's side of one job, as in `daemon::home`.
#[derive(Debug)]
pub(crate) struct Home {
    pub(crate) end: HomeStream,
    /// The bytes of input that the user has not typed yet.
    pub(crate) to_type: Range<u64>,
    /// Whether the input goes on after those bytes.
    pub(crate) stays_open: bool,
    /// Whether the window of a lasting job is connected to this home.
    pub(crate) is_fed: bool,
    pub(crate) stream: Option<StreamId>,
    /// The job never ran: the home ends with its last opening.
    pub(crate) let_go: bool,
    /// Set while it copies the ended task of this stream from a temporary node.
    pub(crate) moving: Option<StreamId>,
}

impl Home {
    /// `input`: how many bytes the attached user will type, if there is one.
    pub(crate) fn new(input: Option<u64>) -> Self {
        let end = HomeStream::new(INPUT, input.is_some());
        let to_type = 0..input.unwrap_or(0);
        Self {
            end,
            to_type,
            stays_open: false,
            is_fed: false,
            stream: None,
            let_go: false,
            moving: None,
        }
    }
}

/// What a daemon forgets when it is killed.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// When the core's timer fires, if it is on the agenda.
    pub(crate) timer: Option<Instant>,
    pub(crate) homes: BTreeMap<JobId, Home>,
    pub(crate) openings: Vec<Opening>,
    /// Tasks that run here or have ended.
    pub(crate) local: BTreeMap<TaskId, LocalTask>,
    /// Tasks that wait for their home's permission to start, and whether the start will fail.
    pub(crate) asking: BTreeMap<TaskId, (LeaseRecord, bool)>,
    /// The notifications that are being sent, at most one of each job.
    pub(crate) senders: BTreeMap<JobId, Sender>,
    pub(crate) serving: Serving,
}

/// A task that a stream can follow.
#[derive(Debug)]
pub(crate) struct LocalTask {
    pub(crate) home: TaskHome,
    pub(crate) progress: Progress,
    pub(crate) input: TaskInput,
    /// Whether the home has recorded the outcome.
    pub(crate) acknowledged: bool,
    pub(crate) contact_limit: Option<ContactLimit>,
}

impl LocalTask {
    pub(crate) fn new(process: &Process) -> Self {
        let input = TaskInput::new(process.io.received);
        let (home, progress) = (process.lease.home, process.progress());
        let contact_limit = process.temper.contact_limit;
        Self { home, progress, input, acknowledged: false, contact_limit }
    }

    /// Whether it waits for its home to acknowledge the outcome, or to end the input.
    pub(crate) fn needs_home(&self) -> bool {
        match self.progress.ended {
            Some(_) => !self.acknowledged,
            None => !self.input.is_over(),
        }
    }
}

/// What only a temporary node has.
#[derive(Debug)]
pub(crate) struct Temporary {
    pub(crate) member: Member,
    pub(crate) role: TemporaryRole,
    /// The end of its stay, if it reports one.
    pub(crate) ends_at: Option<WallTime>,
    /// The tasks that their homes have copied.
    pub(crate) moved: BTreeSet<TaskId>,
}

pub(crate) struct Machine {
    pub(crate) id: NodeId,
    pub(crate) key: Key,
    /// The daemon's core and its detection of duplicates, while it runs.
    pub(crate) node: Option<Node>,
    pub(crate) duplicates: Option<Duplicates>,
    /// Number of starts of the daemon, and of the machine.
    pub(crate) life: u32,
    pub(crate) boot: u32,
    pub(crate) memory: Memory,
    /// Tasks whose offers say that they must ask. They do not start without a daemon.
    pub(crate) must_ask: BTreeSet<TaskId>,
    pub(crate) gone_for_good: bool,
    /// Whether its disk was replaced by an older image, or a copy of it has continued elsewhere.
    pub(crate) has_old_disk: bool,
    /// Stopped by SIGSTOP or suspended. Events are held until it continues.
    pub(crate) frozen: bool,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) gpus: Vec<Gpu>,
    pub(crate) gone_gpus: BTreeSet<GpuUuid>,
    /// When it last hid GPUs from jobs, because it restarted, lost one, or was lent by its owner.
    pub(crate) hid_gpus_at: Option<Instant>,
    pub(crate) hardware: Hardware,
    pub(crate) processes: BTreeMap<TaskId, Process>,
    pub(crate) temporary: Option<Temporary>,
}

impl Machine {
    pub(crate) fn new(index: usize, gpus: usize) -> Self {
        let mut seed = [7; 32];
        seed[..8].copy_from_slice(&(index as u64 + 1).to_le_bytes());
        let key = Key::from_seed(&seed);
        Self {
            id: key.id(),
            key,
            node: None,
            duplicates: None,
            life: 0,
            boot: 1,
            memory: Memory::default(),
            must_ask: BTreeSet::new(),
            gone_for_good: false,
            has_old_disk: false,
            frozen: false,
            clock: Clock::default(),
            disk: Disk::default(),
            gpus: (0..gpus).map(|gpu| new_gpu(index, gpu)).collect(),
            gone_gpus: BTreeSet::new(),
            hid_gpus_at: None,
            hardware: Hardware::default(),
            processes: BTreeMap::new(),
            temporary: None,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Whether its GPUs could satisfy a job if all were free.
    pub(crate) fn could_fill(&self, need: &Need) -> bool {
        self.fits(need, None)
    }

    /// The same for a job that may have software.
    pub(crate) fn fits(&self, need: &Need, software: Option<Software>) -> bool {
        let works = |gpus: &[&Gpu]| {
            software.is_none_or(|software| self.hardware.misfit(software, gpus).is_none())
        };
        // A job gets GPUs of AMD only if it names them, or a machine that has no others.
        let names_amd = need.node.is_some() && self.gpus.iter().all(|gpu| gpu.model == RADEON);
        let is_wanted = |gpu: &Gpu| match &need.model {
            Some(wanted) => matches_model(wanted, &gpu.model),
            None => gpu.model != RADEON || names_amd,
        };

        let usable = self.gpus.iter().filter(|gpu| is_wanted(gpu) && works(&[gpu]));
        need.node.is_none_or(|node| node == self.id)
            && works(&[])
            && usable.count() >= need.gpus as usize
    }

    pub(crate) fn leased_gpus(&self, lease: &LeaseRecord) -> Vec<&Gpu> {
        let is_leased = |gpu: &&Gpu| lease.gpus.iter().any(|(uuid, _)| *uuid == gpu.uuid);
        self.gpus.iter().filter(is_leased).collect()
    }

    /// The tasks with living processes.
    pub(crate) fn running(&self) -> impl Iterator<Item = &Process> {
        self.processes.values().filter(|process| process.gone.is_none())
    }

    /// A task, if it has living processes.
    pub(crate) fn process(&mut self, task: TaskId) -> Option<&mut Process> {
        self.processes.get_mut(&task).filter(|process| process.gone.is_none())
    }

    /// The GPUs that the driver shows now.
    pub(crate) fn inventory(&self) -> Vec<Gpu> {
        self.gpus.iter().filter(|gpu| !self.gone_gpus.contains(&gpu.uuid)).cloned().collect()
    }
}

pub(crate) fn new_gpu(machine: usize, index: usize) -> Gpu {
    // Two models, so that jobs need different ones.
    let (model, memory) = if machine.is_multiple_of(3) { ("H100", 80) } else { ("A100", 40) };
    Gpu {
        uuid: GpuUuid(format!("GPU-{machine}-{index}")),
        index: u32::try_from(index).unwrap_or(u32::MAX),
        model: model.into(),
        memory_bytes: memory << 30,
        memory_free_bytes: memory << 30,
        ..Gpu::default()
    }
}

/// A machine's clock. It has its own start value and rate, and includes suspend.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    begun: Instant,
    base: Instant,
    /// How fast it is, in parts per million.
    drift: i64,
}

impl Clock {
    /// A clock that shows `base` at `now`.
    pub(crate) fn new(now: Instant, base: Instant, drift: i64) -> Self {
        Self { begun: now, base, drift }
    }

    /// Converts virtual time to the time of this clock.
    pub(crate) fn local(&self, now: Instant) -> Instant {
        let elapsed = i128::from(now.since(self.begun).as_nanos() as u64);
        self.base + nanos(elapsed + elapsed * i128::from(self.drift) / 1_000_000)
    }

    /// The virtual time at which this clock shows `local`, or just after.
    pub(crate) fn global(&self, local: Instant) -> Instant {
        let elapsed = i128::from(local.since(self.base).as_nanos() as u64);
        self.begun + nanos(elapsed * 1_000_000 / (1_000_000 + i128::from(self.drift)) + 1)
    }
}

fn nanos(count: i128) -> Duration {
    Duration::from_nanos(u64::try_from(count.max(0)).unwrap_or(u64::MAX))
}

/// Sends one notification until it is done.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) number: u64,
    pub(crate) machine: usize,
    pub(crate) job: JobId,
    pub(crate) event: NotifyEvent,
    /// That of the record when it began.
    pub(crate) epoch: u64,
}
