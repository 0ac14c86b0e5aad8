//! Daemons that get a small part of a processor, so that their events wait for each other.

use gpuvine::model::time::Duration;
use rand::RngExt as _;

use super::{Event, Scope, World};
use crate::sim::processor::Processor;

/// A daemon that is overloaded, or still has a backlog from that.
#[derive(Default)]
pub(super) struct Overload {
    processor: Processor<Event>,
    /// How many times as long its work takes.
    factor: u32,
}

impl World {
    /// Overloads one daemon or all for a while.
    pub(super) fn strike_overload(&mut self, machine: usize) {
        let machines = if self.chance.random_bool(0.5) {
            0..self.machines.len()
        } else {
            machine..machine + 1
        };
        let factor = self.chance.random_range(50..2_000);
        machines.for_each(|it| self.overloads.entry(it).or_default().factor = factor);
        self.undo(2_000, 60_000, Self::end_overload);
    }

    pub(super) fn end_overload(&mut self) {
        self.overloads.values_mut().for_each(|overload| overload.factor = 1);
    }

    /// Counts work of a daemon.
    pub(super) fn spend(&mut self, machine: usize, cost: Duration) {
        if let Some(overload) = self.overloads.get_mut(&machine) {
            overload.processor.spent += cost;
        }
    }

    /// Lets an event happen when its daemon has time for it.
    pub(super) fn enqueue(&mut self, event: Event) {
        let Scope::Daemon { machine, .. } = event.scope else { return self.happen(event) };
        let Some(overload) = self.overloads.get_mut(&machine) else { return self.happen(event) };
        if overload.processor.push(event, false) {
            self.work_off(machine);
        }
    }

    fn work_off(&mut self, machine: usize) {
        let Some(Overload { processor, factor }) = self.overloads.get_mut(&machine) else { return };
        let Some(event) = processor.pop() else {
            if *factor == 1 {
                self.overloads.remove(&machine);
            }
            return;
        };
        let takes = std::mem::take(&mut processor.spent) * *factor;
        self.schedule(takes, Scope::World, move |world| {
            world.happen(event);
            world.work_off(machine);
        });
    }
}
