//! Which faults happen, when, and for how long.

use gpuvine::core::mesh::message::Message;
use gpuvine::model::time::Duration;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{Scope, World};
use crate::sim::network::Cargo;
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;

impl World {
    /// Starts the fault phase.
    pub(crate) fn begin_chaos(&mut self) {
        self.striking = true;
        let has = |fault| self.options.faults.has(fault);
        self.network.lossy =
            if has(Fault::Lossy) { self.chance.random_range(0.001..0.08) } else { 0.0 };
        if has(Fault::GossipLoss) {
            self.network.gossip_loss = self.chance.random_range(0.05..0.9);
        }
        self.reserve();
        self.next_strike();
        self.schedule(self.options.chaos, Scope::World, Self::on_calm);
    }

    fn next_strike(&mut self) {
        let mean = self.options.fault_every.as_secs_f64();
        let chance: f64 = self.chance.random_range(0.000_1..1.0);
        let wait = Duration::from_secs_f64(-mean * chance.ln());
        self.schedule(wait, Scope::World, Self::on_strike);
    }

    fn on_strike(&mut self) {
        if !self.striking {
            return;
        }
        let strikes = |fault: &Fault| !fault.lasts();
        let faults: Vec<Fault> = self.options.faults.0.iter().copied().filter(strikes).collect();
        if let Some(fault) = faults.choose(&mut self.chance).copied() {
            self.strike(fault);
        }
        self.next_strike();
    }

    /// Chooses a machine, often the controller.
    fn victim(&mut self) -> usize {
        let leads = self.machines.iter().position(|machine| {
            machine.node.as_ref().is_some_and(|node| node.election().is_controller())
        });
        match leads.filter(|_| self.chance.random_bool(0.4)) {
            Some(controller) => controller,
            None => self.chance.random_range(0..self.machines.len()),
        }
    }

    fn span(&mut self, least: u64, most: u64) -> Duration {
        // Logarithmic, so that every order of magnitude is equally likely.
        let (least, most) = ((least as f64).ln(), (most as f64).ln());
        Duration::from_secs_f64(self.chance.random_range(least..most).exp() / 1_000.0)
    }

    /// Ends a fault after a random time between `least` and `most` milliseconds.
    pub(super) fn undo(&mut self, least: u64, most: u64, undo: impl FnOnce(&mut Self) + 'static) {
        let after = self.span(least, most);
        self.schedule(after, Scope::World, undo);
    }

    fn strike(&mut self, fault: Fault) {
        let machine = self.victim();
        self.strike_machine(fault, machine);
    }

    pub(super) fn strike_machine(&mut self, fault: Fault, machine: usize) {
        if self.sabotage == Some(Sabotage::Amnesia) {
            self.forget_all(machine);
        }
        self.say(machine, "FAULT", format_args!("{fault:?}"));
        match fault {
            Fault::Kill => {
                self.kill(machine);
                self.undo(100, 20_000, move |world| world.start(machine));
            }
            Fault::Power => {
                self.power_off(machine);
                self.undo(1_000, 40_000, move |world| world.start(machine));
            }
            Fault::Leave => {
                self.leave(machine);
                self.undo(300, 30_000, move |world| world.start(machine));
            }
            Fault::OldDisk => {
                let disk = &mut self.machines[machine].disk;
                match disk.saved.take() {
                    None => disk.saved = Some(disk.image.clone()),
                    Some(image) => {
                        self.power_off(machine);
                        self.restore(machine, image);
                        self.undo(1_000, 20_000, move |world| world.start(machine));
                    }
                }
            }
            Fault::Drain => self.strike_drain(machine),
            Fault::Lost => self.strike_lost(machine),
            Fault::Clone => self.strike_copy(machine),
            Fault::Vanish => self.strike_vanish(machine),
            Fault::Freeze | Fault::Suspend => {
                self.freeze(machine, fault == Fault::Suspend);
                self.undo(200, 60_000, move |world| world.thaw(machine));
            }
            Fault::Sleep => {
                if let Some(laptop) = self.laptops().choose(&mut self.chance).copied() {
                    self.freeze(laptop, true);
                    self.undo(5_000, 200_000, move |world| world.thaw(laptop));
                }
            }
            Fault::Preempt => self.preempt(machine),
            Fault::Overload => self.strike_overload(machine),
            Fault::Liar => {
                for lie in 0..self.chance.random_range(1..50) {
                    let wait = Duration::from_millis(lie * 100);
                    self.schedule(wait, Scope::World, move |world| world.lie(machine));
                }
            }
            Fault::GpuLoss => {
                let gpus = self.machines[machine].gpus.clone();
                if let Some(gpu) = gpus.choose(&mut self.chance) {
                    self.machines[machine].gone_gpus.insert(gpu.uuid.clone());
                    self.machines[machine].hid_gpus_at = Some(self.now);
                    self.look(machine);
                    self.undo(500, 30_000, move |world| world.restore_gpus(machine));
                }
            }
            Fault::Split | Fault::OneWay | Fault::Isolate | Fault::Slow | Fault::Reset => {
                self.strike_network(fault, machine);
            }
            lasting => debug_assert!(lasting.lasts(), "{lasting:?} does nothing"),
        }
    }

    /// Sends a wrong rumour about another machine to all that are linked with this one.
    fn lie(&mut self, liar: usize) {
        let about = self.chance.random_range(0..self.machines.len());
        if !self.striking || about == liar || !self.machines[liar].is_up() {
            return;
        }
        let node = self.machines[about].node.as_ref();
        // The first and the last life of its start: see the module `membership`.
        let first = node.map_or(0, |node| node.report().incarnation.0) << 16;
        let lives = [first, first + 1, first | 0xffff, u64::MAX];
        let life = lives[self.chance.random_range(0..lives.len())];
        let (rumours, dead) = (2, 11);
        let mut bytes = vec![if self.chance.random_bool(0.8) { rumours } else { dead }];
        bytes.extend([0; 8]);
        bytes.extend(self.machines[about].id.0);
        bytes.extend(life.to_be_bytes());
        bytes.push(self.chance.random_range(0..3));
        for link in self.network.of(liar) {
            let message = Message::Swim(bytes.clone().into());
            self.send(link, liar, &Cargo::Message(message));
        }
    }

    fn strike_network(&mut self, fault: Fault, machine: usize) {
        let all = self.machines.len();
        let other = self.chance.random_range(0..all);
        match fault {
            Fault::Split => {
                let left: Vec<usize> = (0..all).filter(|_| self.chance.random_bool(0.5)).collect();
                self.split(&left);
            }
            Fault::OneWay => {
                self.network.cut(machine, other);
                self.time_out_links();
            }
            Fault::Isolate => self.isolate(machine),
            Fault::Slow => {
                let factor = self.chance.random_range(5..200);
                self.network.slow_down(machine, other, factor);
            }
            _ => {
                for link in self.network.of(machine) {
                    if self.chance.random_bool(0.5) {
                        self.reset(link, None);
                    }
                }
                return;
            }
        }
        self.undo(300, 60_000, Self::heal);
    }

    /// Cuts all links between these machines and the others.
    pub(crate) fn split(&mut self, left: &[usize]) {
        for b in (0..self.machines.len()).filter(|b| !left.contains(b)) {
            for &a in left {
                self.network.cut(a, b);
                self.network.cut(b, a);
            }
        }
        self.time_out_links();
    }

    /// Cuts a machine off from all others.
    pub(crate) fn isolate(&mut self, machine: usize) {
        self.split(&[machine]);
    }

    /// Ends all network faults.
    pub(crate) fn heal(&mut self) {
        self.network.heal();
        self.unstall();
    }

    fn restore_gpus(&mut self, machine: usize) {
        self.machines[machine].gone_gpus.clear();
        self.look(machine);
    }

    /// Ends the fault phase and all faults.
    pub(crate) fn on_calm(&mut self) {
        self.striking = false;
        self.calm_since = Some(self.now);
        self.say(0, "CALM", format_args!(""));
        self.network.lossy = 0.0;
        self.network.gossip_loss = 0.0;
        self.end_overload();
        self.heal();
        self.copies.clone().into_iter().for_each(|copy| self.remove(copy));
        for machine in 0..self.machines.len() {
            self.thaw(machine);
            self.start(machine);
            self.restore_gpus(machine);
            self.undrain(machine);
        }
    }
}
