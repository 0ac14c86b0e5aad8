//! The home of one job in the model of leases: its state machine, its disk, and a simple model of
//! the daemon between them.
//!
//! There is no time: a timer can fire at any moment. So the model includes every order of timers
//! and other events, even those that real durations exclude.

use gpuvine::core::jobs::input::Limits;
use gpuvine::core::jobs::stream::{First, HomeStream};
use gpuvine::core::jobs::{Effect, Input, JobRecord, JobState, Jobs};
use gpuvine::model::control::Message;
use gpuvine::model::machine_need::MachineNeed;
use gpuvine::model::outbox::Outbox;
use gpuvine::model::stream::{Frame, Offer, ToExecutor};
use gpuvine::model::task::{Outcome, TaskId, TaskSpec};
use gpuvine::model::time::{Instant, WallTime};

use super::cast::Cast;
use super::packet::{Packet, Stream};
use super::{Sabotage, Turn, sights};
use crate::exhaustive::checker::broken;
use crate::sim::disk::revive;
use crate::sim::invariants::Violation;

/// What can happen at a home. Packets are named by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// The user cancels the job.
    Cancel,
    /// The machine loses power and everything that is not on disk.
    Crash,
    /// The home follows the other controller.
    Follow,
    /// A packet arrives.
    Hear(u32),
    /// A packet arrives, and no stream can be opened.
    HearAlone(u32),
    /// The daemon is killed and restarted. Only writes that an offer waited for survive.
    Kill,
    /// The daemon is killed and restarted. All writes survive.
    KillLate,
    /// This end notices that the stream is lost.
    LoseStream,
    /// The last write is on disk.
    Sync,
    /// A timer fires.
    Timer,
    /// A timer fires, and no stream can be opened.
    TimerAlone,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Home {
    number: u8,
    jobs: Jobs,
    pub(super) disk: Option<JobRecord>,
    /// The last write, until it is on disk.
    written: Option<JobRecord>,
    /// The last write that an offer waited for.
    noted: Option<JobRecord>,
    /// The open stream and its node.
    stream: Option<(Stream, u8)>,
    end: HomeStream,
    streams: u8,
    follows: u8,
    /// For the rules: the first recorded end of the job.
    recorded: Option<JobState>,
}

impl Home {
    /// Creates a home and submits its job.
    pub(super) fn new(number: usize, turn: &mut Turn<'_>) -> Result<Self, Violation> {
        let mut home = Self {
            number: number as u8,
            jobs: Jobs::new(turn.cast.nodes[number]),
            disk: None,
            written: None,
            noted: None,
            stream: None,
            end: new_end(),
            streams: 0,
            follows: 0,
            recorded: None,
        };
        home.tell(Input::Controller(Some(turn.cast.leaderships[0])), turn)?;
        home.tell(Input::Submit(Box::new(turn.cast.spec(number)), Vec::new()), turn)?;
        Ok(home)
    }

    /// Lists the events that need no packet.
    pub(super) fn events(&self) -> Vec<Event> {
        let has_timer = self.jobs.deadline().is_some();
        let events = [
            (self.follows == 0, Event::Follow),
            (self.stream.is_some(), Event::LoseStream),
            (self.written.is_some(), Event::Sync),
            (has_timer, Event::Timer),
            (has_timer, Event::TimerAlone),
            (true, Event::Cancel),
            (true, Event::Crash),
            (true, Event::Kill),
            (self.written != self.noted, Event::KillLate),
        ];
        events.into_iter().filter(|(can, _)| *can).map(|(_, event)| event).collect()
    }

    /// The number of the open stream.
    pub(super) fn open(&self) -> Option<u8> {
        self.stream.map(|(stream, _)| stream.number)
    }

    fn is_open(&self, stream: Stream) -> bool {
        self.stream.is_some_and(|(open, _)| open == stream)
    }

    /// Whether a packet can still have an effect. The home ignores answers on closed streams,
    /// grants of a lower controller, and grants for an earlier attempt or for a job that is not
    /// waiting.
    pub(super) fn is_live(&self, packet: &Packet) -> bool {
        match packet {
            Packet::Answer { stream, .. } => self.is_open(*stream),
            Packet::Request { controller, task } => {
                let record = self.jobs.find(task.job);
                let may_wait = |it: &JobRecord| {
                    let begun = matches!(it.state, JobState::Running { .. });
                    !begun && !it.state.is_ended() && it.task() == *task
                };
                *controller >= self.follows && record.is_some_and(may_wait)
            }
            _ => true,
        }
    }

    pub(super) fn happen(&mut self, event: Event, turn: &mut Turn<'_>) -> Result<(), Violation> {
        turn.links = !matches!(event, Event::HearAlone(_) | Event::TimerAlone);
        match event {
            Event::Cancel => {
                let job = turn.cast.jobs[usize::from(self.number)];
                self.tell(Input::Cancel { job, now: false }, turn)
            }
            Event::Crash => {
                self.disk.iter_mut().for_each(|record| record.outdated = !record.state.is_ended());
                self.restart(turn)
            }
            Event::Kill | Event::KillLate => {
                let late = event == Event::KillLate;
                let kept = if late { self.written.take() } else { self.noted.take() };
                self.disk = kept.or_else(|| self.disk.take());
                let end = self.disk.iter().map(|record| &record.state).find(|it| it.is_ended());
                self.recorded = self.recorded.take().or_else(|| end.cloned());
                self.restart(turn)
            }
            Event::Follow => {
                self.follows = 1;
                self.tell(Input::Controller(Some(turn.cast.leaderships[1])), turn)
            }
            Event::Hear(packet) | Event::HearAlone(packet) => {
                self.hear(turn.known.get(packet), turn)
            }
            Event::LoseStream => {
                let lost = self.end.lost();
                self.close();
                match lost {
                    Some(lost) => self.tell(lost, turn),
                    None => Ok(()),
                }
            }
            Event::Sync => self.sync(turn),
            Event::Timer | Event::TimerAlone => self.tell(Input::Deadline, turn),
        }
    }

    /// Ignores the number of streams when no more can be opened: if the job's end is on disk, or
    /// the job is forgotten.
    pub(super) fn forget_dead(&mut self, cast: &Cast) {
        let job = cast.jobs[usize::from(self.number)];
        let ended = self.disk.as_ref().is_some_and(|record| record.state.is_ended());
        if (ended && !cast.is(Sabotage::ReviveJobs)) || self.jobs.find(job).is_none() {
            self.streams = cast.limits.streams;
        }
    }

    fn hear(&mut self, packet: &Packet, turn: &mut Turn<'_>) -> Result<(), Violation> {
        match packet {
            Packet::Granted { controller, grant } => {
                let from = turn.cast.nodes[usize::from(*controller)];
                let message = Box::new(Message::Granted(grant.clone()));
                self.tell(Input::Received(from, message), turn)
            }
            Packet::Answer { stream, answer, .. } if self.is_open(*stream) => {
                let told = self.end.receive(Frame::Control(answer.clone()));
                if !self.end.is_open() {
                    self.close();
                }
                match told {
                    Ok(Some(told)) => self.tell(told, turn),
                    Ok(None) => Ok(()),
                    Err(error) => broken("protocol_is_kept", error.to_string()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Passes an input to the state machine and performs its effects.
    fn tell(&mut self, input: Input, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let mut out = Outbox::new();
        let timer = input == Input::Deadline;
        let now = self.jobs.deadline().filter(|_| timer).unwrap_or(Instant::ZERO);
        self.jobs.handle(input, now, WallTime(0), &mut out);
        while let Some(effect) = out.pop() {
            match effect {
                Effect::Acknowledge { task } => self.acknowledge(task, turn)?,
                Effect::Attach { task, node } => {
                    let node = turn.cast.node(node) as u8;
                    self.connect(task, node, turn, First::Attach { epoch: 0, secret: 0 })?;
                }
                Effect::Offer { task, grant, .. } => {
                    self.noted.clone_from(&self.written);
                    let node = turn.cast.node(grant.value().node) as u8;
                    let offer = Offer {
                        mandate: None,
                        grant,
                        owner: String::new(),
                        name: String::new(),
                        home_name: String::new(),
                        command: TaskSpec::default(),
                        follow: false,
                        epoch: 0,
                        is_from_elsewhere: false,
                        secret: 0,
                        asks: false,
                        restarts: 0,
                        waited_ms: None,
                        batch: None,
                        team: None,
                        machine: MachineNeed::default(),
                    };
                    self.connect(task, node, turn, First::Open(Box::new(offer)))?;
                }
                Effect::Control(Message::Request(request)) => {
                    self.request(request.attempt.task(0), turn);
                }
                Effect::Present(requests) => {
                    requests.iter().for_each(|request| self.request(request.attempt.task(0), turn));
                }
                // The controllers of this model remember no requests.
                Effect::Control(_) => {}
                Effect::Store(record) => {
                    let (job, ended) = (record.spec.id, record.state.is_ended());
                    self.written = Some(*record);
                    // Without crashes, only the write of an end matters: the node is told after it.
                    if !ended && turn.cast.limits.home_crashes == 0 {
                        self.disk = self.written.take();
                    }
                    if ended && turn.cast.is(Sabotage::AcknowledgeEarly) {
                        self.tell(Input::Stored { job, ended }, turn)?;
                    }
                }
                // Tasks can end at any time anyway.
                Effect::Abandon { .. }
                | Effect::AskEnd { .. }
                | Effect::Changed(_)
                | Effect::CloseStream(_)
                | Effect::Confirm(_)
                | Effect::FetchFiles(_)
                | Effect::Forget(_)
                | Effect::HomeConfirmed { .. }
                | Effect::Stop { .. } => {}
            }
        }
        Ok(())
    }

    /// Opens a stream. The home's end decides whether it takes the place of another.
    fn connect(
        &mut self,
        task: TaskId,
        node: u8,
        turn: &mut Turn<'_>,
        first: First,
    ) -> Result<(), Violation> {
        if !turn.links && self.stream.is_none() {
            turn.alone = true;
            return self.tell(Input::Unreachable { task, why: String::new() }, turn);
        }
        // Above the limit, the stream never opens.
        if self.streams < turn.cast.limits.streams && self.end.connected(task, first) {
            self.streams += 1;
            let stream = Stream { job: self.number, number: self.streams };
            self.stream = Some((stream, node));
            self.send(task, turn);
        }
        Ok(())
    }

    /// Closes the stream. None opens late in this model, so earlier ones need not be remembered.
    fn close(&mut self) {
        (self.stream, self.end) = (None, new_end());
    }

    /// Sends what the home's end has to send.
    fn send(&mut self, task: TaskId, turn: &mut Turn<'_>) {
        let Some((stream, node)) = self.stream else { return };
        while let Some(frame) = self.end.next_frame() {
            turn.packets.extend(match frame {
                Frame::Control(ToExecutor::Open(Offer { grant, .. })) => {
                    Some(Packet::Open { node, stream, grant })
                }
                Frame::Control(ToExecutor::Attach { task, .. }) => {
                    Some(Packet::Attach { node, stream, task })
                }
                Frame::Control(ToExecutor::Acknowledge) => Some(Packet::Acknowledge { node, task }),
                _ => None,
            });
        }
    }

    fn request(&self, task: TaskId, turn: &mut Turn<'_>) {
        if task.attempt.0 <= u64::from(turn.cast.limits.attempts) {
            turn.packets.push(Packet::Request { controller: self.follows, task });
        }
    }

    fn acknowledge(&mut self, task: TaskId, turn: &mut Turn<'_>) -> Result<(), Violation> {
        if !self.disk.as_ref().is_some_and(|record| record.state.is_ended()) {
            let what = format!("{} is acknowledged before its record", turn.cast.task(task));
            return broken("recorded_before_acknowledged", what);
        }
        self.end.acknowledge();
        self.send(task, turn);
        self.close();
        Ok(())
    }

    fn sync(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let Some(record) = self.written.take() else { return Ok(()) };
        self.noted = None;
        if let Some(before) = &self.recorded
            && *before != record.state
        {
            let what = format!("the job was {before:?} and is {:?}", record.state);
            return broken("outcome_recorded_once", what);
        }
        let (job, ended) = (record.spec.id, record.state.is_ended());
        if ended {
            self.recorded = Some(record.state.clone());
            turn.sights.see(match &record.state {
                JobState::Ended { outcome: Outcome::Lost { .. }, .. } => sights::LOST,
                JobState::Rejected { .. } => sights::REJECTED,
                _ => sights::ANYTHING,
            });
        }
        self.disk = Some(record);
        self.tell(Input::Stored { job, ended }, turn)
    }

    fn restart(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        self.jobs = Jobs::new(turn.cast.nodes[usize::from(self.number)]);
        self.written = None;
        self.noted = None;
        self.close();
        if turn.cast.is(Sabotage::ReviveJobs) {
            self.disk.iter_mut().for_each(revive);
        }
        let leadership = turn.cast.leaderships[usize::from(self.follows)];
        if let Some(record) = self.disk.clone() {
            self.tell(Input::Recall(Box::new(record)), turn)?;
        }
        self.tell(Input::Controller(Some(leadership)), turn)
    }
}

/// The home's end of a stream, without a user.
fn new_end() -> HomeStream {
    HomeStream::new(Limits { frame: 0, window: 0 }, false)
}
