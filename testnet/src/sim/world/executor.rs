//! The executor's side of simulated task streams: offers, output and input of a task.

use gpuvine::core::executor::ledger::{Input as Ledger, LeaseRecord, Offer, Trace};
use gpuvine::core::executor::stream::{ExecutorStream, Next, Order};
use gpuvine::core::node::Input;
use gpuvine::model::grant::{Grant, Refusal};
use gpuvine::model::machine_need::MachineNeed;
use gpuvine::model::replica::TaskHome;
use gpuvine::model::sharing::Run;
use gpuvine::model::signed::Signed;
use gpuvine::model::stream::{Frame, ProtocolError, ToExecutor, ToHome};
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::time::Duration;
use rand::RngExt as _;

use super::processes::Step;
use super::watched::Label;
use super::{Scope, World};
use crate::sim::invariants::Fact;
use crate::sim::machine::Machine;
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;
use crate::sim::streams::{PIECE, Packet, Stream, StreamId, content};

impl World {
    /// A frame of a home has arrived.
    pub(super) fn on_order(&mut self, id: StreamId, frame: Frame<ToExecutor>) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let (machine, task) = (stream.node, stream.task);
        let local = self.machines[machine].memory.local.get_mut(&task);
        if let (Some(home), Some(local)) = (&stream.speaks_as, local)
            && !local.home.accept(home)
        {
            // It was replaced while this stream was open.
            self.drop_stream(id);
            return;
        }
        if let Some(end) = &mut stream.end {
            let home = self.machines[stream.home].id;
            let obeyed = end.receive(frame).and_then(|order| self.obey(id, machine, task, order));
            match obeyed {
                Ok(()) => {}
                // A copy of the home has no user, and has ended the input.
                Err(_) if self.holders(home).count() > 1 => self.drop_stream(id),
                Err(error) => self.checks.fail("streams_are_exact", format!("{task}: {error}")),
            }
            return;
        }
        if let Frame::Control(ToExecutor::HomeConfirmed { at, .. }) = frame {
            self.on_permitted(machine, task, at);
            return;
        }
        stream.early.push(frame.clone());
        match frame {
            Frame::Control(ToExecutor::Open(offer)) => self.present_grant(id, offer.grant),
            Frame::Control(ToExecutor::Attach { epoch, secret, .. }) => {
                let node = self.machines[stream.home].id;
                self.on_attach(machine, id, task, &TaskHome { node, epoch, secret });
            }
            // The home was told that the outcome is not kept any more.
            Frame::Control(ToExecutor::Acknowledge) => {
                self.close_node(id);
                self.heard(machine, task);
            }
            // The first message is not answered yet.
            _ => {}
        }
    }

    fn obey(
        &mut self,
        id: StreamId,
        machine: usize,
        task: TaskId,
        order: Order,
    ) -> Result<(), ProtocolError> {
        let local = self.machines[machine].memory.local.get_mut(&task);
        match (order, local) {
            (Order::Acknowledge, _) => {
                self.checks.see(&Fact::Acknowledged { task });
                self.close_node(id);
                self.heard(machine, task);
            }
            (Order::HomeConfirmed(at), _) => {
                if let Some(process) = self.machines[machine].process(task) {
                    process.confirmed = process.confirmed.max(at);
                }
            }
            (Order::Stop { now }, _) => self.stop(machine, task, now),
            (Order::Input(offset, bytes), Some(local)) => {
                local.input.push(offset, &bytes)?;
                self.feed(machine, task);
            }
            (Order::InputEnd, Some(local)) => {
                local.input.end();
                self.feed(machine, task);
            }
            (Order::Input(..) | Order::InputEnd, None) => {}
        }
        Ok(())
    }

    /// Passes input on to the task's process.
    pub(super) fn feed(&mut self, machine: usize, task: TaskId) {
        let here = &mut self.machines[machine];
        let Some(local) = here.memory.local.get_mut(&task) else { return };
        let process = here.processes.get_mut(&task).filter(|process| process.gone.is_none());
        let Some(process) = process else { return };
        while let Some(bytes) = local.input.take() {
            process.io.received += bytes.len() as u64;
            self.checks.see(&Fact::Read { task, output: None, bytes: &bytes });
        }
        process.io.input_ended |= local.input.is_over();
        let after = Duration::from_micros(self.rng.random_range(1..50_000));
        self.process(machine, task, after, Step::Read);
    }

    fn present_grant(&mut self, id: StreamId, grant: Signed<Grant>) {
        let Some(stream) = self.streams.get(&id) else { return };
        let (machine, home) = (stream.node, stream.home);
        let Some(offered) = stream.offer() else { return };
        let (epoch, secret) = (offered.epoch, offered.secret);
        let run = offered.command.measured_command().map(|it| Run::new(it, offered.restarts));
        let Some(node) = &self.machines[machine].node else { return };
        let stolen = self.sabotage == Some(Sabotage::StolenGrants);
        let thief = (home + usize::from(stolen)) % self.machines.len();
        let limit_secs = self.tempers.get(&grant.value().job).and_then(|it| it.limit_secs);
        let Label { owner, name } = self.label(grant.value().job);
        let (submitter, array) = self.terms_of(home, grant.value(), run).unzip();
        let offer = Offer {
            offer: id.0,
            home: TaskHome { node: self.machines[thief].id, epoch, secret },
            may_submit: true,
            submitter,
            forbidden: None,
            follows: node.election().leadership(),
            owner,
            name,
            at: self.wall(),
            max_secs: limit_secs,
            array: array.flatten(),
            machine: MachineNeed::default(),
            grant,
        };
        let offer = self.with_proven_owner(offer);
        self.input(machine, Input::Ledger(Ledger::Offer(Box::new(offer))));
    }

    fn on_attach(&mut self, machine: usize, id: StreamId, task: TaskId, home: &TaskHome) {
        let Some(node) = &self.machines[machine].node else { return };
        let local = self.machines[machine].memory.local.get(&task);
        match node.ledger().trace(task, home) {
            // The task is starting. Then it is followed.
            Trace::Leased if local.is_none() => {
                self.ask_home(id);
                return;
            }
            Trace::Leased => {}
            Trace::Nothing => {
                let attempt = task.attempt_id();
                self.input(machine, Input::Ledger(Ledger::NeverAccept(attempt, *home)));
            }
            Trace::GivenUp => {
                let outcome = Outcome::Lost { why: "its outcome was given up".into() };
                let ended = ToHome::Ended { outcome, at: self.wall() };
                self.packet(id, Packet::Answer(Frame::Control(ended)));
                return;
            }
        }
        let local = self.machines[machine].memory.local.get_mut(&task);
        let ended = local.as_ref().is_some_and(|local| local.progress.ended.is_some());
        let forgets = self.sabotage == Some(Sabotage::ForgetOutcomes) && ended;
        let lie = self.sabotage == Some(Sabotage::DenyTasks) || forgets;
        match local.filter(|local| !lie && local.home.has_successor(home)) {
            Some(local) => match local.home.accept(home) {
                true => {
                    if let Some(process) = self.machines[machine].processes.get_mut(&task) {
                        process.lease.home = *home;
                    }
                    self.follow(id);
                }
                // It was replaced and will find out.
                false => self.drop_stream(id),
            },
            None => self.end_with(id, ToHome::Unknown),
        }
    }

    /// Answers the first message of a home, if it has arrived, and then follows the task.
    pub(super) fn follow(&mut self, id: StreamId) {
        let since = self.wall();
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let memory = &self.machines[stream.node].memory;
        let Some(local) = memory.local.get(&stream.task) else { return };
        let node = self.machines[stream.home].id;
        let (answer, follow, epoch, secret) = match stream.early.first() {
            Some(Frame::Control(ToExecutor::Open(offer))) => {
                let follow = offer.follow.then(Default::default);
                (ToHome::Accepted { since }, follow, offer.epoch, offer.secret)
            }
            Some(Frame::Control(ToExecutor::Attach { follow, epoch, secret, .. })) => {
                let stdin_taken = local.progress.input_taken;
                let stdin_received = local.input.received();
                let answer = ToHome::Attached { since, stdin_taken, stdin_received };
                (answer, *follow, *epoch, *secret)
            }
            _ => return,
        };
        stream.speaks_as = Some(TaskHome { node, epoch, secret });
        stream.end = Some(ExecutorStream::home(answer, follow).keep_contact(local.contact_limit));
        let early = std::mem::take(&mut stream.early);
        self.flush_executor(id);
        early.into_iter().skip(1).for_each(|frame| self.on_order(id, frame));
    }

    /// Sends what the executor's end has to send.
    pub(super) fn flush_executor(&mut self, id: StreamId) {
        loop {
            let Some(stream) = self.streams.get_mut(&id).filter(|it| it.node_open) else { return };
            let (machine, task) = (stream.node, stream.task);
            let Some(end) = &mut stream.end else { return };
            let here = &self.machines[machine];
            let Some(local) = here.memory.local.get(&task) else { return };
            if let Some(question) = end.question(here.clock.local(self.now)) {
                let next = end.deadline().map_or(self.now, |at| here.clock.global(at));
                let wait = next.since(self.now);
                self.packet(id, Packet::Answer(Frame::Control(question)));
                self.later(machine, wait, move |world| world.flush_executor(id));
                continue;
            }
            let frame = match end.next(&local.progress) {
                Next::Send(message) => Frame::Control(message),
                Next::Read(output, offset) => {
                    let len = (local.progress.written.get(output) - offset).min(PIECE);
                    let bytes = content(task.job, Some(output), offset, len).into();
                    end.sent(output, len as usize);
                    Frame::Data { output: Some(output), offset, bytes }
                }
                Next::Wait | Next::Close => return,
            };
            self.packet(id, Packet::Answer(frame));
        }
    }

    /// The streams of a task that are open at its executor.
    pub(super) fn streams_of(&self, machine: usize, task: TaskId) -> Vec<StreamId> {
        self.streams_where(|it| it.node == machine && it.task == task && it.node_open)
    }

    /// Sends the only answer on a stream.
    pub(super) fn end_with(&mut self, id: StreamId, answer: ToHome) {
        self.packet(id, Packet::Answer(Frame::Control(answer)));
        self.close_node(id);
    }

    /// Closes a stream without an answer.
    fn drop_stream(&mut self, id: StreamId) {
        self.packet(id, Packet::Dropped);
        self.close_node(id);
    }

    pub(super) fn close_node(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.node_open = false;
        let (machine, task) = (stream.node, stream.task);
        if !stream.home_open {
            self.streams.remove(&id);
        }
        self.give_up_start(machine, task);
    }

    pub(super) fn on_accept(&mut self, id: StreamId, lease: LeaseRecord) {
        let Some(stream) = self.streams.get(&id) else { return };
        let (Some(offer), machine) = (stream.offer(), stream.node) else { return };
        let (me, from) = (self.machines[machine].id, self.machines[stream.home].id);
        if offer.asks {
            self.machines[machine].must_ask.insert(lease.task);
        }
        self.checks.see(&Fact::Accepted { me, from, lease: &lease, grant: offer.grant.value() });
        self.say(machine, "leases", format_args!("{}", lease.task));
        let may_fail = self.options.faults.has(Fault::NoStart) && self.striking;
        let fails = self.starts_fail || (may_fail && self.rng.random_bool(0.15));
        let wait = Duration::from_micros(self.rng.random_range(800..6_000));
        let Machine { life, boot, .. } = self.machines[machine];
        self.schedule(wait, Scope::Processes { machine, boot }, move |world| {
            world.on_ready(machine, life, (lease, fails));
        });
    }

    pub(super) fn on_refuse(&mut self, id: StreamId, refusal: Refusal) {
        // What a ledger without its rules would do.
        let ignored = match self.sabotage {
            Some(Sabotage::IgnoreTaken) => matches!(refusal, Refusal::Taken { .. }),
            Some(Sabotage::StolenGrants) => matches!(refusal, Refusal::OtherHome),
            _ => false,
        };
        let offer = self.streams.get(&id).and_then(Stream::offer);
        if let (true, Some(offer)) = (ignored, offer) {
            let value = offer.grant.value();
            let lease = LeaseRecord {
                submitter: None,
                task: value.attempt_id().task(0),
                gpus: value.gpus.clone(),
                home: if refusal == Refusal::OtherHome { value.node } else { value.home }.into(),
                owner: "user".into(),
                name: "job".into(),
                since: self.wall(),
                max_secs: None,
                array: None,
                port: None,
                team: Vec::new(),
                machine: MachineNeed::default(),
                share_bytes: None,
            };
            self.on_accept(id, lease);
            return;
        }
        self.end_with(id, ToHome::Refused(refusal));
    }
}
