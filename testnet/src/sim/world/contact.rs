//! Tasks that need contact with their home: they start only with its permission. If their user
//! wants that, their supervisors end them when they have lost it.

use gpuvine::core::executor::ledger::LeaseRecord;
use gpuvine::model::contact::ContactLimit;
use gpuvine::model::stream::{Frame, ToHome};
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::time::{Duration, Instant};

use super::processes::Step;
use super::{Scope, World};
use crate::sim::invariants::Fact;
use crate::sim::sabotage::Sabotage;
use crate::sim::streams::{Packet, StreamId};

impl World {
    /// A task could start now.
    pub(super) fn on_ready(&mut self, machine: usize, life: u32, start: (LeaseRecord, bool)) {
        let task = start.0.task;
        let limit = self
            .start_limit(machine, task)
            .filter(|_| self.sabotage != Some(Sabotage::StartUnasked));
        let Some(limit) = limit else {
            self.on_spawn(machine, life, start, None);
            return;
        };
        let here = &mut self.machines[machine];
        if here.life != life || !here.is_up() {
            return;
        }
        here.memory.asking.insert(task, start);
        for id in self.streams_of(machine, task) {
            self.ask_home(id);
        }
        if self.has_others(task) {
            // It waits for them as long as its home is connected.
            self.give_up_start(machine, task);
            return;
        }
        self.later(machine, limit.starts_within(), move |world| {
            if world.machines[machine].memory.asking.remove(&task).is_some() {
                world.on_start_failed(machine, task);
            }
        });
    }

    /// Asks for the permission to start a task that needs it, again and again.
    pub(super) fn ask_home(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id).filter(|it| it.node_open) else { return };
        let (machine, task) = (stream.node, stream.task);
        let here = &self.machines[machine];
        let limit = self.start_limit(machine, task);
        let limit = limit.filter(|_| here.memory.asking.contains_key(&task));
        let Some(limit) = limit else { return };
        let at = here.clock.local(self.now);
        let question = ToHome::ConfirmHome { at, port: Some(1), addresses: Vec::new() };
        self.packet(id, Packet::Answer(Frame::Control(question)));
        self.later(machine, limit.ask_every(), move |world| world.ask_home(id));
    }

    /// The home was asked `at` this time, and agrees.
    pub(super) fn on_permitted(&mut self, machine: usize, task: TaskId, at: Instant) {
        let limit = self.start_limit(machine, task);
        let here = &mut self.machines[machine];
        let (now, life) = (here.clock.local(self.now), here.life);
        if limit.is_some_and(|limit| now < at + limit.time())
            && let Some(start) = here.memory.asking.remove(&task)
        {
            self.on_spawn(machine, life, start, Some(at));
        }
    }

    /// Whether the job of a task runs on several nodes.
    pub(super) fn has_others(&self, task: TaskId) -> bool {
        self.tempers.get(&task.job).is_some_and(|temper| temper.nodes > 1)
    }

    /// A home has closed its stream, or the stream broke. If the task waits for others, it does not
    /// start any more.
    pub(super) fn give_up_start(&mut self, machine: usize, task: TaskId) {
        let is_over = self.has_others(task) && self.streams_of(machine, task).is_empty();
        if is_over && self.machines[machine].memory.asking.remove(&task).is_some() {
            self.on_start_failed(machine, task);
        }
    }

    fn start_limit(&self, machine: usize, task: TaskId) -> Option<ContactLimit> {
        let must_ask = self.machines[machine].must_ask.contains(&task);
        let limit = self.tempers.get(&task.job).and_then(|temper| temper.contact_limit);
        limit.or_else(|| must_ask.then_some(ContactLimit::OF_OFFER))
    }

    /// Schedules the next look at a task's contact, also if its machine is suspended then: such a
    /// task runs no more, and its supervisor ends it first when the machine wakes up.
    pub(super) fn watch_contact(&mut self, machine: usize, task: TaskId) {
        let here = &mut self.machines[machine];
        let (clock, boot) = (here.clock, here.boot);
        let Some(process) = here.process(task) else { return };
        let Some(limit) = process.temper.contact_limit else { return };
        let is_told = process.cut_off.is_some() || process.outcome.is_some();
        let wait = if is_told { limit.killed_after() } else { limit.time() };
        let at = clock.global(process.confirmed + wait);
        self.schedule(at.since(self.now), Scope::World, move |world| {
            if world.machines[machine].boot == boot {
                world.on_contact_due(machine, task);
            }
        });
    }

    fn on_contact_due(&mut self, machine: usize, task: TaskId) {
        let here = &mut self.machines[machine];
        let now = here.clock.local(self.now);
        let Some(process) = here.process(task) else { return };
        let Some(limit) = process.temper.contact_limit else { return };
        if self.sabotage == Some(Sabotage::IgnoreContact) {
            return;
        }
        let without = now.since(process.confirmed);
        if without >= limit.killed_after() {
            self.checks.see(&Fact::CutOff { task });
            self.process(machine, task, Duration::ZERO, Step::Kill);
            return;
        }
        if without >= limit.time() && process.outcome.is_none() {
            let outcome = Outcome::Lost { why: "no contact with its home".into() };
            process.cut_off = Some(outcome.clone());
            process.told_to_stop = true;
            if !process.temper.ignores_term {
                self.process(machine, task, Duration::from_millis(3), Step::End(outcome));
            }
            self.say(machine, "cut off", format_args!("{task}"));
        }
        self.watch_contact(machine, task);
    }
}
