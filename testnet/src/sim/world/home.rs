//! The home's side of simulated task streams: opens them, and moves frames between the home's end
//! and the user.
//!
//! Streams are opened in parallel and connect in any order. The home's end decides which one
//! counts.

use std::collections::VecDeque;

use gpuvine::core::jobs::stream::{First, Piece};
use gpuvine::core::jobs::{Input as Job, JobRecord};
use gpuvine::core::node::Input;
use gpuvine::model::gang::Rendezvous;
use gpuvine::model::id::{JobId, NodeId};
use gpuvine::model::stream::{Frame, ToHome};
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::time::{Duration, Instant};
use rand::RngExt as _;

use super::World;
use crate::sim::invariants::Fact;
use crate::sim::machine::{Home, Opening};
use crate::sim::network::Cargo;
use crate::sim::sabotage::Sabotage;
use crate::sim::streams::{LinkId, Packet, Stream, StreamId, content};

/// How long opening a stream waits for a link that is being dialled.
const LINK_WAIT: Duration = Duration::from_secs(5);

/// How long opening a stream may take.
const OPEN_WAIT: Duration = Duration::from_secs(10);

/// How often a stream that is being opened on a cut link checks whether it is open.
const OPEN_AGAIN: Duration = Duration::from_millis(200);

/// How long a frame takes within one machine.
const WITHIN: Duration = Duration::from_micros(50);

impl World {
    /// Opens a stream to a node.
    pub(super) fn connect(&mut self, machine: usize, task: TaskId, node: NodeId, first: First) {
        self.home(machine, task.job);
        if self.machines[machine].id == node {
            let takes = WITHIN * self.rng.random_range(1..4);
            self.later(machine, takes, move |world| {
                world.on_connected(machine, task, first, machine, None);
            });
            return;
        }
        let number = self.new_id();
        let opening = Opening { number, task, node, first, on: None };
        self.machines[machine].memory.openings.push(opening);
        self.open_waiting(machine, node);
        self.later(machine, LINK_WAIT, move |world| {
            world.fail_openings(machine, |it| it.number == number && it.on.is_none());
        });
    }

    /// The home's end of a job's streams. A user who was attached to an earlier start of the daemon
    /// is gone.
    pub(super) fn home(&mut self, machine: usize, job: JobId) -> &mut Home {
        let stays_open = self.record(machine, job).is_some_and(JobRecord::is_lasting);
        let homes = &mut self.machines[machine].memory.homes;
        homes.entry(job).or_insert_with(|| Home { stays_open, ..Home::new(None) })
    }

    /// Starts to open the streams that waited for a link to this node.
    pub(super) fn open_waiting(&mut self, machine: usize, node: NodeId) {
        let Some((peer, link)) = self.link_to(machine, node) else { return };
        let openings = &mut self.machines[machine].memory.openings;
        let waiting = openings.iter_mut().filter(|it| it.node == node && it.on.is_none());
        let mut begun = Vec::new();
        for opening in waiting {
            opening.on = Some((link, self.now));
            begun.push(opening.number);
        }
        for number in begun {
            // A round trip. Often later than streams that were opened after it.
            let late = if self.rng.random_bool(0.4) { self.rng.random_range(1..8) } else { 1 };
            let takes = self.network.delay(machine, peer) + self.network.delay(peer, machine);
            self.later(machine, takes * late, move |world| world.on_opened(machine, number));
        }
    }

    /// Checks whether a stream is open now.
    pub(crate) fn on_opened(&mut self, machine: usize, number: u64) {
        let openings = &mut self.machines[machine].memory.openings;
        let Some(at) = openings.iter().position(|opening| opening.number == number) else { return };
        let Some((link, since)) = openings[at].on else { return };
        let peer = self.network.get(link).map(|found| found.other(machine));
        let is_cut = peer.is_some_and(|peer| self.network.is_blocked(machine, peer));
        if is_cut && self.now.since(since) < OPEN_WAIT {
            self.later(machine, OPEN_AGAIN, move |world| world.on_opened(machine, number));
        } else if let Some(peer) = peer.filter(|_| !is_cut) {
            let Opening { task, first, .. } = openings.remove(at);
            self.on_connected(machine, task, first, peer, Some(link));
        } else {
            self.fail_openings(machine, |opening| opening.number == number);
        }
    }

    fn on_connected(
        &mut self,
        machine: usize,
        task: TaskId,
        first: First,
        node: usize,
        link: Option<LinkId>,
    ) {
        let id = StreamId(self.new_id());
        // The job may have ended in the meantime.
        let Some(home) = self.machines[machine].memory.homes.get_mut(&task.job) else { return };
        let keeps = home.stream.is_some() && self.sabotage == Some(Sabotage::KeepStreams);
        if self.sabotage == Some(Sabotage::LatestStream) {
            home.end.lost();
        }
        let presents = matches!(first, First::Open(_));
        if !keeps && home.end.connected(task, first) {
            let old = home.stream.replace(id);
            let stream = Stream {
                task,
                home: machine,
                node,
                link,
                home_open: true,
                node_open: true,
                end: None,
                speaks_as: None,
                early: Vec::new(),
                waiting: VecDeque::new(),
            };
            self.streams.insert(id, stream);
            if let Some(old) = old {
                self.say(machine, "replaces", format_args!("a stream, for {task}"));
                // What is on its way on the old one is lost and has to be sent again.
                if !presents && self.streams.get(&old).is_some_and(|old| old.task >= task) {
                    let what = format!("{task}: a stream is given up for one with nothing new");
                    self.checks.fail("streams_are_exact", what);
                }
                self.packet(old, Packet::Closed);
                self.close_home(old);
            }
        }
        self.flush_home(machine, task.job);
    }

    /// Sends what the home's end has to send, and removes the home once it is over.
    pub(super) fn flush_home(&mut self, machine: usize, job: JobId) {
        loop {
            let Some(home) = self.machines[machine].memory.homes.get_mut(&job) else { return };
            while home.end.input.wants_more() {
                let typed = home.to_type.start;
                let len = (home.to_type.end - typed).min(3);
                home.to_type.start += len;
                if len > 0 {
                    home.end.input.push(&content(job, None, typed, len));
                } else if home.stays_open {
                    break;
                } else {
                    home.end.input.end();
                }
            }
            let frame = home.stream.and_then(|id| Some((id, home.end.next_frame()?)));
            let Some((id, frame)) = frame else { break };
            self.packet(id, Packet::Order(frame));
        }
        let memory = &mut self.machines[machine].memory;
        let is_opening = memory.openings.iter().any(|opening| opening.task.job == job);
        let is_over = |home: &Home| home.end.is_over() || (home.let_go && !is_opening);
        if memory.homes.get(&job).is_some_and(is_over)
            && let Some(stream) = memory.homes.remove(&job).and_then(|home| home.stream)
        {
            self.packet(stream, Packet::Closed);
            self.close_home(stream);
        }
    }

    /// Sends something on a stream.
    pub(super) fn packet(&mut self, id: StreamId, mut packet: Packet) {
        if let Packet::Answer(frame) = &mut packet
            && self.tampers(frame)
        {
            return;
        }
        let Some(stream) = self.streams.get(&id) else { return };
        let is_answer = matches!(packet, Packet::Answer(_) | Packet::Dropped);
        let from = if is_answer { stream.node } else { stream.home };
        match stream.link {
            Some(link) => self.send(link, from, &Cargo::Packet(id, packet)),
            None => self.later(from, WITHIN, move |world| world.on_packet(id, packet)),
        }
    }

    /// Changes an answer on purpose, or drops it: then true.
    fn tampers(&self, frame: &mut Frame<ToHome>) -> bool {
        match (self.sabotage, frame) {
            (
                Some(Sabotage::FalseOutcomes),
                Frame::Control(ToHome::Ended { outcome: Outcome::Exited { code }, .. }),
            ) => *code += 1,
            (Some(Sabotage::FalseOutput), Frame::Data { bytes, .. }) => {
                *bytes = bytes.iter().map(|byte| byte ^ 1).collect::<Vec<u8>>().into();
            }
            (Some(Sabotage::KeepCredit), Frame::Control(ToHome::StdinTaken(_))) => return true,
            _ => {}
        }
        false
    }

    /// Gives up opening these streams.
    pub(super) fn fail_openings(&mut self, machine: usize, which: impl Fn(&Opening) -> bool) {
        let openings = &mut self.machines[machine].memory.openings;
        let failed: Vec<_> = openings.extract_if(.., |opening| which(opening)).collect();
        for Opening { task, .. } in failed {
            self.flush_home(machine, task.job);
            self.say(machine, "no stream", format_args!("{task}"));
            let why = "no link".to_owned();
            self.input(machine, Input::Job(Job::Unreachable { task, why }));
        }
    }

    pub(super) fn order_stop(&mut self, machine: usize, task: TaskId, now: bool) {
        self.home(machine, task.job).end.stop(now);
        self.flush_home(machine, task.job);
    }

    pub(super) fn confirm_home(&mut self, machine: usize, task: TaskId, at: Instant) {
        if self.has_others(task) {
            // They start now, and the next daemon has to know that.
            self.machines[machine].disk.note();
        }
        if let Some(home) = self.machines[machine].memory.homes.get_mut(&task.job) {
            home.end.confirm(task, at, Rendezvous::default());
        }
        self.flush_home(machine, task.job);
    }

    pub(super) fn acknowledge(&mut self, machine: usize, task: TaskId) {
        if let Some(home) = self.machines[machine].memory.homes.get_mut(&task.job) {
            home.end.acknowledge();
        }
        self.flush_home(machine, task.job);
    }

    /// A task must not start any more.
    pub(super) fn abandon_task(&mut self, machine: usize, task: TaskId) {
        let home = self.machines[machine].memory.homes.get_mut(&task.job);
        if let Some(home) = home
            && home.end.is_open()
        {
            home.end.abandon(task);
            if !home.end.is_open()
                && let Some(stream) = home.stream
            {
                self.packet(stream, Packet::Closed);
                self.close_home(stream);
            }
        }
    }

    /// A job that never ran needs no stream.
    pub(super) fn drop_home(&mut self, machine: usize, job: JobId) {
        if let Some(home) = self.machines[machine].memory.homes.get_mut(&job) {
            home.let_go = true;
        }
        self.flush_home(machine, job);
    }

    /// The job has got another home, or this one again.
    pub(super) fn close_homes(&mut self, machine: usize, job: JobId) {
        let mut home = self.machines[machine].memory.homes.remove(&job);
        if self.sabotage == Some(Sabotage::SkipUnread)
            && let Some(task) = self.record(machine, job).map(JobRecord::task)
            && let Some(Piece::Data(output, bytes)) =
                home.as_mut().and_then(|it| it.end.take_piece())
        {
            self.note_shown(task, output, bytes.len() as u64);
        }
        if let Some(stream) = home.and_then(|home| home.stream) {
            self.packet(stream, Packet::Closed);
            self.close_home(stream);
        }
    }

    fn close_home(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.home_open = false;
        let (home, job, is_done) = (stream.home, stream.task.job, !stream.node_open);
        if is_done {
            self.streams.remove(&id);
        }
        let homes = &mut self.machines[home].memory.homes;
        if let Some(home) = homes.get_mut(&job).filter(|home| home.stream == Some(id)) {
            home.stream = None;
        }
    }

    /// Something has arrived on a stream.
    pub(super) fn on_packet(&mut self, id: StreamId, packet: Packet) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        match packet {
            Packet::Answer(frame) => {
                stream.waiting.push_back(frame);
                self.receive(id);
            }
            Packet::Dropped => self.lose_home_end(id),
            _ if !stream.node_open => {}
            Packet::Order(frame) => self.on_order(id, frame),
            Packet::Closed => self.close_node(id),
        }
    }

    /// Hands over to the home's end what has arrived, until the user has to read.
    pub(super) fn receive(&mut self, id: StreamId) {
        loop {
            let Some(stream) = self.streams.get_mut(&id).filter(|it| it.home_open) else { return };
            let (machine, task) = (stream.home, stream.task);
            let home = self.machines[machine].memory.homes.get_mut(&task.job);
            let Some(home) = home.filter(|home| !home.end.has_piece() && home.moving.is_none())
            else {
                return;
            };
            let Some(frame) = stream.waiting.pop_front() else { return };
            let was_followed = home.end.is_following();
            let told = home.end.receive(frame);
            let (is_open, has_piece) = (home.end.is_open(), home.end.has_piece());
            if !is_open {
                self.close_home(id);
            }
            let told = match told {
                Ok(told) => told,
                Err(error) => {
                    self.checks.fail("streams_are_exact", format!("{task}: {error}"));
                    return;
                }
            };
            if has_piece {
                // Users read fast or slowly.
                let most = if self.rng.random_bool(0.1) { 3_000_000 } else { 200 };
                let after = Duration::from_micros(self.rng.random_range(1..most));
                self.later(machine, after, move |world| world.on_read(machine, task));
            }
            self.flush_home(machine, task.job);
            let Some(told) = told else { continue };
            if let Job::Ended { outcome, .. } = &told {
                self.checks.see(&Fact::Heard { task, outcome, all: was_followed });
            }
            self.say(machine, "hears", format_args!("{told:?}"));
            if matches!(told, Job::Ended { .. }) && self.must_move(id) {
                return self.begin_move(id, told);
            }
            self.input(machine, Input::Job(told));
        }
    }

    /// The user of a job takes a piece of its output.
    fn on_read(&mut self, machine: usize, task: TaskId) {
        let Some(home) = self.machines[machine].memory.homes.get_mut(&task.job) else { return };
        let stream = home.stream;
        for piece in std::iter::from_fn(|| home.end.take_piece()).collect::<Vec<_>>() {
            match piece {
                Piece::Data(output, bytes) => {
                    self.note_shown(task, output, bytes.len() as u64);
                    self.checks.see(&Fact::Read { task, output: Some(output), bytes: &bytes });
                }
                Piece::Start(_) => {}
                gap => self.checks.fail("streams_are_exact", format!("{task}: {gap:?}")),
            }
        }
        if let Some(id) = stream {
            self.receive(id);
        }
    }

    pub(super) fn streams_where(&self, which: impl Fn(&Stream) -> bool) -> Vec<StreamId> {
        self.streams.iter().filter(|(_, stream)| which(stream)).map(|(id, _)| *id).collect()
    }

    /// One end of a link has noticed that it is gone, with its streams.
    pub(super) fn lose_streams(&mut self, link: LinkId, at: usize) {
        self.fail_openings(at, |opening| opening.on.is_some_and(|(on, _)| on == link));
        for id in self.streams_where(|stream| stream.link == Some(link)) {
            match self.streams.get(&id) {
                Some(stream) if stream.node == at => self.close_node(id),
                _ => self.lose_home_end(id),
            }
        }
    }

    /// A home notices that a stream is gone.
    pub(super) fn lose_home_end(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id).filter(|it| it.home_open) else { return };
        let (at, job) = (stream.home, stream.task.job);
        let home = self.machines[at].memory.homes.get_mut(&job);
        let home = home.filter(|home| home.stream == Some(id));
        let told = home.and_then(|home| home.end.lost());
        self.close_home(id);
        if let Some(told) = told {
            self.input(at, Input::Job(told));
        }
    }
}
