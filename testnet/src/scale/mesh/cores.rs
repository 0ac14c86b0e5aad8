//! The machines of a mesh share a few cores, as the real daemons of a benchmark do.

use gpuvine::core::node::Input;
use gpuvine::model::limits::ADMIT_TIMEOUT;
use gpuvine::model::time::{Duration, Instant};

use super::{Event, Mesh};
use crate::sim::processor::HANDSHAKE;

impl Mesh {
    /// Counts work of a daemon. Its next event waits for that.
    pub(in crate::scale) fn spend(&mut self, machine: usize, cost: Duration) {
        if self.cores.is_some() {
            self.machines[machine].processor.spent += cost;
            self.worked += cost;
        }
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
        let Some(event) = processor.pop() else {
            self.working -= 1;
            return;
        };
        self.happen(machine, event);
        let spent = std::mem::take(&mut self.machines[machine].processor.spent);
        let takes = spent.mul_f64((self.working as f64 / cores).max(1.0));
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
