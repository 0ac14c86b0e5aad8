//! A node in the model of records: its register, its jobs, its disk, and a simple model of the
//! daemon between them.

mod sending;

use gpuvine::core::jobs::register::Register;
use gpuvine::core::jobs::replicas::{self, HOLDERS, Replicas};
use gpuvine::core::jobs::{self, JobRecord, JobSpec, JobState, Jobs};
use gpuvine::model::control;
use gpuvine::model::grant::Grant;
use gpuvine::model::id::{Attempt, Incarnation, Leadership, NodeId, OrderKey, Term};
use gpuvine::model::outbox::Outbox;
use gpuvine::model::replica::{Ballot, Holders, Message};
use gpuvine::model::signed::Key;
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::time::{Duration, Instant, WallTime};

use super::job::{JOB, executor, number_of, place, spec};
use super::packet::Packet;
use super::rules::Write;
use super::{
    ALONE, ATTEMPTS, HOMES, Limits, MOVED, NODES, RECALLED, REPLACED, Sabotage, TAKEN_BACK,
    TAKEN_OVER,
};
use crate::exhaustive::checker::{Sights, broken};
use crate::exhaustive::pool::Pool;
use crate::sim::invariants::Violation;

/// Longer than any time after which a home or a holder is replaced.
const LONG: Duration = Duration::from_hours(1);

/// What can happen at a node. Other nodes, packets and tasks are given by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// The node with a task answers.
    Answered(usize, TaskAnswer),
    /// The machine loses power and everything that is not on disk, and is started again.
    Crash,
    /// The oldest change of its attached job is on disk.
    Flush,
    /// The controller grants GPUs.
    Grant,
    /// It receives a packet.
    Hear(u32),
    /// Its user hands the attached job over.
    Last,
    /// It considers another node gone for a long time.
    Lose(usize),
    /// It considers that node there again.
    Return(usize),
    /// Its user submits the job.
    Submit,
    /// Its register is on disk.
    Sync,
}

/// What the node with a task answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TaskAnswer {
    Accepted,
    Attached,
    Ended,
    Unknown,
}

/// The input to a node's event, and its results.
pub(super) struct Turn<'a> {
    keys: &'a [Key; NODES],
    limits: Limits,
    sabotage: Option<Sabotage>,
    pub(super) packets: Vec<Packet>,
    /// The writes that this home relies on from now on.
    pub(super) decided: Vec<Write>,
    /// The task whose outcome it acknowledges.
    pub(super) acknowledged: Option<usize>,
    pub(super) sights: Sights,
}

impl<'a> Turn<'a> {
    pub(super) fn new(keys: &'a [Key; NODES], limits: Limits, sabotage: Option<Sabotage>) -> Self {
        let (packets, decided, sights) = (Vec::new(), Vec::new(), Sights::default());
        Self { keys, limits, sabotage, packets, decided, acknowledged: None, sights }
    }

    fn node(&self, id: NodeId) -> usize {
        self.keys.iter().position(|key| key.id() == id).unwrap_or(NODES)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Member {
    number: usize,
    id: NodeId,
    start: u64,
    clock: Instant,
    replicas: Replicas,
    jobs: Jobs,
    /// Nodes that it considers gone.
    gone: [bool; NODES],
    is_submitted: bool,
    /// What is on its disk: its register, and its own record as a home.
    disk: Option<Register>,
    record: Option<JobRecord>,
    /// The changes of an attached job do not wait for the disk.
    unflushed: Vec<JobRecord>,
    /// Registers that are not on disk yet, each with an answer that waits for it.
    storing: Vec<(Register, NodeId, Message)>,
    /// Its last question as a writer, and whether that is a write.
    asks: Option<(Ballot, bool)>,
    written: Option<Write>,
    /// The attempt that waits for GPUs.
    wants: Option<Attempt>,
}

impl Member {
    pub(super) fn new(number: usize, turn: &Turn<'_>) -> Self {
        let id = turn.keys[number].id();
        let mut replicas = Replicas::new(id, Incarnation(1));
        for key in turn.keys {
            replicas.handle(replicas::Input::NodeUp(key.id()), Instant::ZERO, &mut Outbox::new());
        }
        Self {
            number,
            id,
            start: 1,
            clock: Instant::ZERO,
            replicas,
            jobs: Jobs::new(id),
            gone: [false; NODES],
            is_submitted: false,
            disk: None,
            record: None,
            unflushed: Vec::new(),
            storing: Vec::new(),
            asks: None,
            written: None,
            wants: None,
        }
    }

    pub(super) fn id(&self) -> NodeId {
        self.id
    }

    /// The number of its daemon start.
    pub(super) fn start(&self) -> u64 {
        self.start
    }

    pub(super) fn disk(&self) -> Option<&Register> {
        self.disk.as_ref()
    }

    pub(super) fn is_submitted(&self) -> bool {
        self.is_submitted
    }

    /// Whether its register is not on disk yet.
    pub(super) fn is_storing(&self) -> bool {
        !self.storing.is_empty()
    }

    pub(super) fn has_unflushed(&self) -> bool {
        !self.unflushed.is_empty()
    }

    /// Whether its job is attached, and the `gpuvine run` of that job is still there.
    pub(super) fn may_last(&self) -> bool {
        let is_open = |record: &JobRecord| record.holders.is_empty() && !record.state.is_ended();
        self.start == 1 && self.jobs.find(JOB).is_some_and(is_open)
    }

    pub(super) fn misses(&self, node: usize) -> bool {
        self.gone[node]
    }

    /// Whether its job is at the node with this task.
    pub(super) fn is_at(&self, task: usize) -> bool {
        self.jobs.find(JOB).and_then(place) == Some(task)
    }

    /// Whether its job waits for GPUs.
    pub(super) fn wants_gpus(&self) -> bool {
        self.number < HOMES && self.wants.is_some_and(|attempt| attempt.0 <= ATTEMPTS as u64)
    }

    /// Whether it waits for the answer to a question, or for this answer.
    pub(super) fn is_asking(&self, message: &Message) -> bool {
        let (ballot, kinds) = match message {
            Message::Accept { ballot, .. } | Message::Accepted { ballot } => (ballot, [true; 2]),
            Message::Prepare { ballot, .. } | Message::Promise { ballot, .. } => {
                (ballot, [false; 2])
            }
            Message::Conflict { ballot, .. } => (ballot, [true, false]),
            // Only nodes with very many jobs remove records.
            Message::Ended => return false,
        };
        self.asks.is_some_and(|(asked, kind)| asked == *ballot && kinds.contains(&kind))
    }

    /// Whether it refuses this write for ever.
    pub(super) fn refuses(&self, ballot: Ballot) -> bool {
        self.disk.as_ref().and_then(Register::promised) > Some(ballot)
    }

    pub(super) fn happen(
        &mut self,
        event: Event,
        packets: &Pool<Packet>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        match event {
            Event::Answered(task, answer) => self.on_answered(task, answer, turn),
            Event::Crash => self.restart(turn),
            Event::Flush => self.flush(turn),
            Event::Grant => self.on_granted(turn),
            Event::Last => {
                let holders = turn.keys.iter().take(HOLDERS).map(Key::id).collect();
                self.change(turn, |jobs, now, out| {
                    jobs.begin_lasting((JOB, holders, false), now, out);
                })
            }
            Event::Hear(packet) => match packets.get(packet) {
                Packet::Record { from, message, .. } => {
                    let from = turn.keys[*from].id();
                    self.replicate(replicas::Input::Received(from, JOB, message.clone()), turn)
                }
                Packet::Ask { .. } => Ok(()),
            },
            Event::Lose(node) => {
                self.gone[node] = true;
                self.replicate(replicas::Input::NodeDown(turn.keys[node].id()), turn)?;
                self.wait(turn)
            }
            Event::Return(node) => {
                self.gone[node] = false;
                self.replicate(replicas::Input::NodeUp(turn.keys[node].id()), turn)?;
                self.wait(turn)
            }
            Event::Submit => {
                self.is_submitted = true;
                self.follow(turn)?;
                if turn.limits.lasts {
                    let spec = JobSpec { detached: false, origin: None, ..spec(self.id) };
                    return self.tell(jobs::Input::Submit(Box::new(spec), Vec::new()), turn);
                }
                let holders = turn.keys.iter().take(HOLDERS).map(Key::id).collect();
                self.tell(jobs::Input::Submit(Box::new(spec(self.id)), holders), turn)
            }
            Event::Sync => self.sync(turn),
        }
    }

    /// Lets a long time pass.
    fn wait(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        self.clock = self.clock + LONG;
        self.replicate(replicas::Input::Deadline, turn)
    }

    /// Follows a controller. Which one does not matter in this model.
    fn follow(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let leadership = Leadership { term: Term(1), controller: self.id };
        self.tell(jobs::Input::Controller(Some(leadership)), turn)
    }

    fn on_granted(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let Some(attempt) = self.wants.take() else { return Ok(()) };
        let grant = Grant {
            term: Term(1),
            job: JOB,
            attempt,
            home: self.id,
            node: executor(self.number * ATTEMPTS + attempt.0 as usize - 1),
            node_name: String::new(),
            incarnation: Incarnation(1),
            gpus: Vec::new(),
            key: OrderKey::default(),
            ttl_ms: 1_000,
            share_bytes: None,
        };
        let message = control::Message::Granted(turn.keys[self.number].sign(grant));
        self.tell(jobs::Input::Received(self.id, Box::new(message)), turn)
    }

    fn on_answered(
        &mut self,
        number: usize,
        answer: TaskAnswer,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let state = self.jobs.find(JOB).map(|record| &record.state);
        let is_connected = matches!(state, Some(JobState::Running { connected: true, .. }));
        let is_start = matches!(answer, TaskAnswer::Accepted | TaskAnswer::Attached);
        // A stream says once that the task runs. It is closed if the job is elsewhere now.
        if !self.is_at(number) || is_connected && is_start {
            return Ok(());
        }
        let task = TaskId { job: JOB, attempt: Attempt((number % ATTEMPTS) as u64 + 1), rank: 0 };
        let since = WallTime(0);
        let outcome = Outcome::Exited { code: number as i32 };
        self.tell(
            match answer {
                TaskAnswer::Accepted => jobs::Input::Accepted { task, since },
                TaskAnswer::Attached => jobs::Input::Attached { task, since },
                TaskAnswer::Ended => jobs::Input::Ended { task, outcome, at: since },
                TaskAnswer::Unknown => jobs::Input::UnknownTask { task },
            },
            turn,
        )
    }

    fn flush(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let record = self.unflushed.remove(0);
        let (ended, awaits_holders) = (record.state.is_ended(), record.awaits_holders());
        self.record = Some(record);
        self.tell(jobs::Input::Stored { job: JOB, ended }, turn)?;
        if awaits_holders {
            self.change(turn, |jobs, now, out| jobs.finish_lasting(JOB, now, out))?;
        }
        Ok(())
    }

    fn tell(&mut self, input: jobs::Input, turn: &mut Turn<'_>) -> Result<(), Violation> {
        self.change(turn, |jobs, (now, at), out| jobs.handle(input, now, at, out))
    }

    /// Calls the jobs, and performs their effects like `node/home.rs`.
    fn change(
        &mut self,
        turn: &mut Turn<'_>,
        call: impl FnOnce(&mut Jobs, (Instant, WallTime), &mut Outbox<jobs::Effect>),
    ) -> Result<(), Violation> {
        let mut out = Outbox::new();
        call(&mut self.jobs, (self.clock, WallTime(0)), &mut out);
        while let Some(effect) = out.pop() {
            match effect {
                jobs::Effect::Control(control::Message::Request(request)) => {
                    self.wants = Some(request.attempt.attempt);
                }
                jobs::Effect::Present(requests) => {
                    self.wants = requests.first().map(|request| request.attempt.attempt);
                }
                jobs::Effect::Control(_) => self.wants = None,
                jobs::Effect::AskEnd { .. } => {}
                jobs::Effect::Offer { .. } if turn.sabotage == Some(Sabotage::OfferFirst) => {
                    self.perform(effect, None, turn)?;
                }
                other => {
                    let Some(job) = other.job() else { continue };
                    self.replicate(replicas::Input::Job(job, other), turn)?;
                }
            }
        }
        Ok(())
    }

    /// Passes an input to the replicas, and performs their effects like `node/home.rs`.
    fn replicate(&mut self, input: replicas::Input, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let decided = self.written.clone();
        let mut out = Outbox::new();
        self.replicas.handle(input, self.clock, &mut out);
        while let Some(effect) = out.pop() {
            match effect {
                replicas::Effect::Choose(job, holders) => {
                    let holders = self.choose(holders, turn);
                    self.replicate(replicas::Input::Holders(job, holders), turn)?;
                }
                // No node of this model is always on, so none hands its job over.
                replicas::Effect::Following(..) => {}
                replicas::Effect::Forget(_) => self.disk = None,
                replicas::Effect::Job(effect) => self.perform(effect, decided.as_ref(), turn)?,
                replicas::Effect::Send(to, _, message) => self.send(to, message, turn)?,
                replicas::Effect::Store { register, to, answer, .. } => {
                    if turn.sabotage == Some(Sabotage::AnswerFirst) {
                        self.send(to, answer.clone(), turn)?;
                    }
                    let next = (*register, to, answer);
                    if !self.storing.contains(&next) {
                        self.storing.push(next);
                    }
                }
                replicas::Effect::Tell(input) => {
                    match &input {
                        jobs::Input::Adopt(record) => {
                            self.rely(decided.as_ref(), turn);
                            turn.sights.see(match (self.number, record.epoch) {
                                (0, 0) => RECALLED,
                                (0, _) => TAKEN_BACK,
                                _ => TAKEN_OVER,
                            });
                        }
                        jobs::Input::Moved(_) => turn.sights.see(MOVED),
                        _ => {}
                    }
                    self.tell(input, turn)?;
                }
            }
        }
        Ok(())
    }

    /// Chooses holders like `Node::holders`.
    fn choose(&self, mut holders: Vec<NodeId>, turn: &Turn<'_>) -> Vec<NodeId> {
        let count = if turn.limits.spare { NODES } else { HOLDERS };
        let there = (0..count).filter(|node| !self.gone[*node]).map(|node| turn.keys[node].id());
        let others: Vec<NodeId> = there.filter(|node| !holders.contains(node)).collect();
        holders.extend(others.into_iter().take(HOLDERS - holders.len().min(HOLDERS)));
        if holders.len() < HOLDERS { vec![self.id] } else { holders }
    }

    /// Notes that this home relies on its last write.
    fn rely(&self, decided: Option<&Write>, turn: &mut Turn<'_>) {
        let Some(write) = decided else { return };
        let Holders { nodes, before } = write.holders();
        let spare = turn.keys[NODES - 1].id();
        for (is_seen, sight) in
            [(before.is_empty() && nodes.contains(&spare), REPLACED), (nodes.len() == 1, ALONE)]
        {
            if is_seen {
                turn.sights.see(sight);
            }
        }
        turn.decided.push(write.clone());
    }

    /// Performs an effect like the daemon.
    fn perform(
        &mut self,
        effect: jobs::Effect,
        decided: Option<&Write>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let (home, start) = (self.number, self.start);
        match effect {
            jobs::Effect::Acknowledge { .. } => {
                turn.acknowledged = self.jobs.find(JOB).and_then(place);
            }
            jobs::Effect::Attach { node, .. } => {
                let task = number_of(node);
                turn.packets.push(Packet::Ask { home, start, task, offers: false });
            }
            jobs::Effect::Forget(_) => self.record = None,
            jobs::Effect::Offer { grant, .. } => {
                let task = number_of(grant.value().node);
                if self.unflushed.last().or(self.record.as_ref()).and_then(place) != Some(task) {
                    return broken("decided_before_offered", format!("task {task} is not stored"));
                }
                turn.packets.push(Packet::Ask { home, start, task, offers: true });
            }
            jobs::Effect::Store(record) if record.spec.origin.is_none() => {
                self.unflushed.push(*record);
            }
            jobs::Effect::Store(record) => {
                self.unflushed.clear();
                self.rely(decided, turn);
                let (job, ended) = (record.spec.id, record.state.is_ended());
                self.record = Some(*record);
                self.tell(jobs::Input::Stored { job, ended }, turn)?;
            }
            // Tasks can end at any time anyway.
            _ => {}
        }
        Ok(())
    }

    fn restart(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let (disk, record) = (self.disk.take(), self.record.take());
        let is_submitted = self.is_submitted;
        *self = Self { start: self.start + 1, is_submitted, ..Self::new(self.number, turn) };
        self.replicas = Replicas::new(self.id, Incarnation(self.start));
        self.disk = disk;
        self.record = record.map(|record| JobRecord {
            outdated: turn.limits.lasts && !record.state.is_ended(),
            ..record
        });
        if let Some(register) = self.disk.clone() {
            self.replicate(replicas::Input::Recall(JOB, Box::new(register)), turn)?;
        }
        if let Some(record) = self.record.clone() {
            self.tell(jobs::Input::Recall(Box::new(record)), turn)?;
        }
        self.follow(turn)?;
        for key in turn.keys {
            self.replicate(replicas::Input::NodeUp(key.id()), turn)?;
        }
        Ok(())
    }
}
