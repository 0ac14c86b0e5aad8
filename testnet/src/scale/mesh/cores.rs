//! The machines of a mesh share a few cores, as the real daemons of a benchmark do.

use gpuvine::core::node::Input;
use gpuvine::model::limits::ADMIT_TIMEOUT;
use gpuvine::model::time::{Duration, Instant};

use super::{Event, Mesh};
use crate::sim::processor::HANDSHAKE;

/// The cores are divided anew after so much work, so that a long piece follows the load.
const SLICE: Duration = Duration::from_micros(500);

impl Mesh {
    /// Counts work of a daemon. Its next event waits for that.
    pub(in crate::scale) fn spend(&mut self, machine: usize, cost: Duration) {
        if self.cores.is_some() {
            self.machines[machine].processor.spent += cost;
            self.worked += cost;
        }
    }

    /// Advances the time until a machine has done this work, beside that of the others.
    pub(in crate::scale) fn work(&mut self, machine: usize, cost: Duration) {
        self.enqueue(machine, Event::Work(cost));
        while self.machines[machine].processor.is_busy() {
            self.run(SLICE);
        }
    }

    /// Advances the time until no machine has work waiting, for at most this long.
    pub(in crate::scale) fn work_off(&mut self, within: Duration) -> Result<(), String> {
        let until = self.now + within;
        while self.working > 0 {
            if self.now >= until {
                return Err(format!(
                    "{} nodes still have a backlog after {within:?}",
                    self.working
                ));
            }
            self.run(SLICE);
        }
        Ok(())
    }

    /// Lets an event happen when its machine has time for it.
    pub(super) fn enqueue(&mut self, machine: usize, event: Event) {
        let Some(cores) = self.cores else { return self.happen(machine, event) };
        let processor = &mut self.machines[machine].processor;
        if !matches!(event, Event::Finished) {
            // The daemon's event loop takes turns between its timer and its messages.
            let is_urgent = matches!(event, Event::Timer(_));
            if !processor.push(event, is_urgent) {
                return;
            }
            self.working += 1;
        }
        if processor.spent.is_zero() {
            let Some(event) = processor.pop() else {
                self.working -= 1;
                return;
            };
            self.happen(machine, event);
        }
        let left = &mut self.machines[machine].processor.spent;
        let slice = SLICE.min(*left);
        *left -= slice;
        let takes = slice.mul_f64((self.working as f64 / cores).max(1.0));
        self.agenda.at(self.now + takes, (machine, Event::Finished));
    }

    /// A handshake that has waited too long fails, after both ends have paid for it.
    pub(super) fn on_handshake(&mut self, from: usize, to: usize, since: Instant) {
        self.spend(to, HANDSHAKE);
        match self.now.since(since) < ADMIT_TIMEOUT {
            true => self.agenda.at(self.now + HANDSHAKE, (from, Event::Dialled(to))),
            false => self.later(HANDSHAKE, from, None, Input::DialFailed(self.names[to])),
        }
    }
}
