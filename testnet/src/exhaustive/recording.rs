//! The model of a detached job's record: its holders, two nodes that may be its home, and the nodes
//! that run its task. The network loses, duplicates, delays and reorders messages.
//!
//! The first node submits the job. The second one takes it over when it considers the first one
//! gone, rightly or not. A home can also consider another holder gone, and replaces it. If there
//! are too few nodes, it does without.
//!
//! A lasting job is attached at first, and gets its holders at any later moment.
//!
//! Each grant is for another node, so that only the record can prevent two attempts at once.

mod job;
mod member;
mod packet;
mod rules;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use gpuvine::model::replica::Message;
use gpuvine::model::signed::Key;

pub(super) use self::job::{JOB, executor, number_of, spec};
use self::member::{Event, Member, TaskAnswer, Turn};
use self::packet::Packet;
use self::rules::Write;
use super::checker::{Answers, Model, Sight, Sights, Step, broken};
use super::pool::Pool;
use crate::sim::invariants::Violation;

/// Number of nodes, with the one that replaces a holder.
const NODES: usize = 4;

/// Number of nodes that may be the home.
const HOMES: usize = 2;

/// Number of attempts that get GPUs.
const ATTEMPTS: usize = 2;

/// The limits of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Limits {
    /// Whether the first node is down at the start, just after it has offered the task. Its restart
    /// counts as a crash.
    pub(crate) down: bool,
    /// How often a home gets GPUs.
    pub(crate) grants: u8,
    /// The highest number of a write. Later ones reach no other node.
    pub(crate) numbers: u64,
    /// How often the second node considers the first one gone.
    pub(crate) losses: u8,
    /// How often the first node considers another holder gone.
    pub(crate) replacements: u8,
    /// How often a node is considered there again.
    pub(crate) returns: u8,
    /// Whether a node crashes, and which one.
    pub(crate) crash: Option<usize>,
    /// Whether there is a fourth node.
    pub(crate) spare: bool,
    /// Whether the job is attached, and is handed over.
    pub(crate) lasts: bool,
}

/// Deliberate bugs, each to prove that a rule detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sabotage {
    /// A holder answers before its register is on disk.
    AnswerFirst,
    /// A node does not tell a home about its running task.
    DenyTask,
    /// A node forgets a task that has ended before the outcome is recorded.
    ForgetTask,
    /// A holder does not tell other nodes what it has stored.
    HideValue,
    /// Another home does not raise the epoch.
    KeepEpoch,
    /// A home offers a task before the record of the attempt is stored.
    OfferFirst,
}

/// A task: granted to one home, for one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Task {
    /// Its node has not heard of it.
    Unknown,
    /// A home has asked for it before it arrived: its node will never accept it.
    Refused,
    Alive,
    Ended,
    /// Its outcome is recorded, and its node has forgotten it.
    Acknowledged,
}

/// A state: the nodes, the messages that may still have an effect, the tasks, and how many faults
/// may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    members: [u32; NODES],
    net: u32,
    tasks: [Task; HOMES * ATTEMPTS],
    /// The last write that a home relies on.
    decided: Option<u32>,
    left: Limits,
}

/// What can happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    /// An event at a node.
    At(usize, Event),
    /// The node with a task receives this packet. Whether the home receives the answer.
    Ask(u32, bool),
    /// A task ends.
    End(usize),
}

/// The result of an event at a node.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    next: u32,
    packets: Vec<u32>,
    decided: Vec<u32>,
    acknowledged: Option<usize>,
    sights: Sights,
}

/// The model of records.
#[derive(Debug)]
pub(crate) struct Recording {
    keys: [Key; NODES],
    limits: Limits,
    sabotage: Option<Sabotage>,
    members: Pool<Member>,
    packets: Pool<Packet>,
    writes: Pool<Write>,
    sets: Pool<Vec<u32>>,
    answers: Answers<Event, Rc<Answer>>,
}

const TAKEN_OVER: Sight = Sight(0, "another node takes the job over");
const TAKEN_BACK: Sight = Sight(1, "the first home takes the job back");
const MOVED: Sight = Sight(2, "a home learns that it was replaced");
const CONFLICT: Sight = Sight(3, "two writers meet");
const FOUND: Sight = Sight(4, "a new home finds the task of the old one");
const REFUSED: Sight = Sight(5, "an offer arrives too late");
const SECOND: Sight = Sight(6, "a second attempt runs");
const ENDED: Sight = Sight(7, "the outcome is acknowledged");
const REPLACED: Sight = Sight(8, "a fourth node holds the record");
const ALONE: Sight = Sight(9, "a home does without the other holders");
const RECALLED: Sight = Sight(10, "a home continues after a crash");
const RETURNED: Sight = Sight(11, "a home that was alone gets other holders again");

impl Recording {
    /// Creates the model, with a deliberate bug if `sabotage` is set.
    pub(crate) fn new(limits: Limits, sabotage: Option<Sabotage>) -> Self {
        Self {
            keys: [1, 2, 3, 4].map(|seed| Key::from_seed(&[seed; 32])),
            limits,
            sabotage,
            members: Pool::default(),
            packets: Pool::default(),
            writes: Pool::default(),
            sets: Pool::default(),
            answers: Answers::default(),
        }
    }

    fn happen(&mut self, at: u32, event: Event) -> Result<Rc<Answer>, Violation> {
        if let Some(answer) = self.answers.get(&(at, event)) {
            return answer.clone();
        }
        let mut member = self.members.get(at).clone();
        let mut turn = Turn::new(&self.keys, self.limits, self.sabotage);
        let answer = member.happen(event, &self.packets, &mut turn).map(|()| {
            let Turn { packets, decided, acknowledged, sights, .. } = turn;
            Rc::new(Answer {
                next: self.members.put(member),
                packets: packets.into_iter().map(|packet| self.packets.put(packet)).collect(),
                decided: decided.into_iter().map(|write| self.writes.put(write)).collect(),
                acknowledged,
                sights,
            })
        });
        self.answers.insert((at, event), answer.clone());
        answer
    }

    /// Performs an event at a node and everything that follows from it.
    fn at(&mut self, state: &mut State, at: usize, event: Event) -> Result<Sights, Violation> {
        let answer = self.happen(state.members[at], event)?;
        state.members[at] = answer.next;
        state.net = self.sets.with(state.net, &answer.packets);
        let mut sights = answer.sights;
        for decided in &answer.decided {
            let (write, members) = (self.writes.get(*decided), state.members);
            write.is_stored(&members.map(|member| self.members.get(member)))?;
            let last = state.decided.map(|last| self.writes.get(last));
            if let Some(last) = last {
                write.agrees(last)?;
            }
            if last.is_none_or(|last| last.is_before(write)) {
                state.decided = Some(*decided);
            }
        }
        if let Some(task) = answer.acknowledged {
            state.tasks[task] = Task::Acknowledged;
            sights.see(ENDED);
        }
        // Nobody can tell a slow disk from a slow network, unless a crash comes first.
        if (state.left.crash != Some(at) || state.left.down)
            && self.members.get(state.members[at]).is_storing()
        {
            sights.add(self.at(state, at, Event::Sync)?);
        }
        Ok(sights)
    }

    /// Removes the packets that cannot have an effect any more.
    fn forget_dead(&mut self, state: &mut State) {
        let members = state.members.map(|member| self.members.get(member));
        let packets = self.sets.get(state.net);
        let is_live = |packet: &u32| self.packets.get(*packet).is_live(&members, &state.tasks);
        if !packets.iter().all(is_live) {
            let live = packets.iter().copied().filter(is_live).collect();
            state.net = self.sets.put(live);
        }
    }

    /// The next state before the search: until all holders have stored the job and, if the first
    /// node is to be down, until it has offered the task.
    fn begin(&mut self, state: &State) -> Option<State> {
        let is_down = self.limits.down;
        let leads_there = |action: &Action| match action {
            Action::At(_, Event::Submit | Event::Hear(_)) => true,
            Action::At(_, Event::Grant) => is_down,
            _ => false,
        };
        let actions = self.actions(state).into_iter().filter(leads_there);
        let mut steps = actions.filter_map(|action| self.step(state, action).ok());
        steps.find_map(|(next, _)| (next != *state).then_some(next))
    }

    /// The node with a task receives a packet, and the home its answer, unless that is lost.
    fn ask(&mut self, state: &mut State, packet: u32, answered: bool) -> Result<Sights, Violation> {
        let mut sights = Sights::default();
        let Packet::Ask { home, start, task, offers } = *self.packets.get(packet) else {
            return Ok(sights);
        };
        let (after, answer) = match (state.tasks[task], offers) {
            (Task::Unknown, true) => {
                rules::may_start(&state.tasks, task)?;
                if task % ATTEMPTS > 0 {
                    sights.see(SECOND);
                }
                (Task::Alive, TaskAnswer::Accepted)
            }
            (Task::Unknown | Task::Refused, false) => (Task::Refused, TaskAnswer::Unknown),
            (Task::Alive, false) if self.sabotage == Some(Sabotage::DenyTask) => {
                (Task::Alive, TaskAnswer::Unknown)
            }
            (Task::Ended, false) if self.sabotage == Some(Sabotage::ForgetTask) => {
                (Task::Ended, TaskAnswer::Unknown)
            }
            (Task::Alive, true) => (Task::Alive, TaskAnswer::Accepted),
            (Task::Alive, false) => {
                if task / ATTEMPTS != home {
                    sights.see(FOUND);
                }
                (Task::Alive, TaskAnswer::Attached)
            }
            (Task::Ended, _) => (Task::Ended, TaskAnswer::Ended),
            (Task::Acknowledged, false) => (Task::Acknowledged, TaskAnswer::Unknown),
            (Task::Refused | Task::Acknowledged, true) => {
                sights.see(REFUSED);
                return Ok(sights);
            }
        };
        state.tasks[task] = after;
        let is_there = home > 0 || !state.left.down;
        if answered && is_there && self.members.get(state.members[home]).start() == start {
            sights.add(self.at(state, home, Event::Answered(task, answer))?);
        }
        Ok(sights)
    }
}

impl Model for Recording {
    type State = State;
    type Action = Action;

    fn start(&mut self) -> State {
        let turn = Turn::new(&self.keys, self.limits, self.sabotage);
        let members = [0, 1, 2, 3].map(|node| self.members.put(Member::new(node, &turn)));
        let none = self.sets.put(Vec::new());
        let tasks = [Task::Unknown; HOMES * ATTEMPTS];
        let left = Limits { crash: None, losses: 0, replacements: 0, down: false, ..self.limits };
        let mut state = State { members, net: none, tasks, decided: None, left };
        while let Some(next) = self.begin(&state) {
            state = next;
        }
        let grants = state.left.grants;
        State { left: Limits { grants, ..self.limits }, ..state }
    }

    fn actions(&mut self, state: &State) -> Vec<Action> {
        let (left, mut out) = (&state.left, Vec::new());
        for packet in self.sets.get(state.net) {
            match self.packets.get(*packet) {
                Packet::Record { to: 0, .. } if left.down => {}
                Packet::Record { to, .. } => out.push(Action::At(*to, Event::Hear(*packet))),
                Packet::Ask { task, .. } => {
                    out.push(Action::Ask(*packet, true));
                    if state.tasks[*task] == Task::Unknown {
                        out.push(Action::Ask(*packet, false));
                    }
                }
            }
        }
        for (node, member) in state.members.iter().enumerate() {
            let member = self.members.get(*member);
            let gone = |other: &usize| member.misses(*other);
            if node == 0 && left.down {
                out.extend(left.crash.map(|_| Action::At(node, Event::Crash)));
                continue;
            }
            let events = [
                (node == 0 && !member.is_submitted(), Event::Submit),
                (member.is_storing(), Event::Sync),
                (member.may_last(), Event::Last),
                (member.has_unflushed(), Event::Flush),
                (left.grants > 0 && member.wants_gpus(), Event::Grant),
                (left.crash == Some(node), Event::Crash),
                (left.losses > 0 && node == 1 && !gone(&0), Event::Lose(0)),
                (left.replacements > 0 && node == 0 && !gone(&2), Event::Lose(2)),
            ];
            let events = events.into_iter().filter(|(can, _)| *can).map(|(_, event)| event);
            out.extend(events.map(|event| Action::At(node, event)));
            if left.returns > 0 {
                let back = (0..NODES).filter(gone).map(Event::Return);
                out.extend(back.map(|event| Action::At(node, event)));
            }
        }
        let alive = (0..state.tasks.len()).filter(|task| state.tasks[*task] == Task::Alive);
        out.extend(alive.map(Action::End));
        out
    }

    fn step(&mut self, state: &State, action: Action) -> Step<State> {
        let mut next = *state;
        let left = &mut next.left;
        match action {
            Action::At(_, Event::Crash) => (left.crash, left.down) = (None, false),
            Action::At(_, Event::Grant) => left.grants -= 1,
            Action::At(0, Event::Lose(_)) => left.replacements -= 1,
            Action::At(_, Event::Lose(_)) => left.losses -= 1,
            Action::At(_, Event::Return(_)) => left.returns -= 1,
            _ => {}
        }
        let sights = match action {
            Action::At(node, event) => self.at(&mut next, node, event)?,
            Action::Ask(packet, answered) => self.ask(&mut next, packet, answered)?,
            Action::End(task) => {
                next.tasks[task] = Task::Ended;
                Sights::default()
            }
        };
        self.forget_dead(&mut next);
        Ok((next, sights))
    }

    fn look(&mut self, _: &State) -> Result<Sights, Violation> {
        Ok(Sights::default())
    }

    fn missing(&self, seen: Sights) -> Vec<&'static str> {
        let Limits { down, grants, losses, replacements, returns, crash, spare, .. } = self.limits;
        let (is_lost, is_home) = (losses > 0, crash == Some(0));
        if self.limits.lasts {
            let taken_over = [TAKEN_OVER, FOUND].map(|sight| (is_lost, sight));
            return seen
                .missing(&[&[(true, ENDED), (is_home, RECALLED)], &taken_over[..]].concat());
        }
        seen.missing(&[
            (grants > 0 && !down, ENDED),
            (is_lost, TAKEN_OVER),
            (is_lost, TAKEN_BACK),
            (is_lost, MOVED),
            (is_lost, CONFLICT),
            (down, FOUND),
            (is_home && grants > 0, REFUSED),
            (is_home && grants > 1, SECOND),
            (spare && replacements > 0, REPLACED),
            (!spare && replacements > 0, ALONE),
            (is_home, RECALLED),
            (returns > 0, RETURNED),
        ])
    }

    fn tell(&self, _: &State, action: Action) -> String {
        match action {
            Action::At(node, Event::Hear(packet)) => {
                format!("node {node} receives {}", self.packets.get(packet))
            }
            Action::At(node, event) => format!("node {node}: {event:?}"),
            Action::Ask(packet, true) => self.packets.get(packet).to_string(),
            Action::Ask(packet, false) => {
                format!("{}; the answer is lost", self.packets.get(packet))
            }
            Action::End(task) => format!("task {task} ends"),
        }
    }
}

impl Packet {
    /// Whether it can still have an effect. Answers to earlier writes have none. Neither have the
    /// questions that lead only to such answers.
    fn is_live(&self, members: &[&Member], tasks: &[Task]) -> bool {
        match self {
            Self::Ask { home, start, task, .. } => {
                let is_open = members[*home].start() == *start && members[*home].is_at(*task);
                is_open || tasks[*task] == Task::Unknown
            }
            Self::Record { from, to, message } => match message {
                Message::Accept { ballot, .. } | Message::Prepare { ballot, .. } => {
                    members[*from].is_asking(message) || !members[*to].refuses(*ballot)
                }
                _ => members[*to].is_asking(message),
            },
        }
    }
}

impl Write {
    /// Checks that a majority of the holders has it on disk, and its home if that is one.
    fn is_stored(&self, members: &[&Member]) -> Result<(), Violation> {
        let holders = self.holders();
        let has = |node: &_| {
            let disk = members.iter().find(|member| member.id() == *node).and_then(|it| it.disk());
            disk.and_then(|register| register.accepted()) >= Some(self.ballot)
        };
        let home = self.ballot.node;
        if holders.agree(has) && (has(&home) || holders.all().all(|holder| holder != home)) {
            return Ok(());
        }
        broken("stored_before_told", format!("write {} is on too few disks", self.ballot.number))
    }
}
