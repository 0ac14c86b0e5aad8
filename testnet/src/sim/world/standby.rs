//! What operators do to two servers: they drain and stop one, or call it lost after a crash.

use gpuvine::core::node::Input;
use gpuvine::model::outbox::Outbox;
use gpuvine::model::time::Duration;
use rand::RngExt as _;

use super::{Scope, World};
use crate::sim::meshes::Mesh;

impl World {
    pub(super) fn strike_drain(&mut self, machine: usize) {
        self.later(machine, Duration::ZERO, move |world| {
            if world.striking {
                // A daemon that stops gives this reason, and even a drained standby relieves it.
                let why = if world.wall().0 % 2 == 0 { "it stops" } else { "" };
                world.input(machine, Input::Drain(Some(why.into())));
            }
        });
        if self.chance.random_bool(0.5) {
            // Also in the middle of the hand-over.
            self.undo(5, 10_000, move |world| {
                if world.striking {
                    world.leave(machine);
                    world.undo(300, 30_000, move |world| world.start(machine));
                }
            });
        }
        self.undo(500, 30_000, move |world| world.undrain(machine));
    }

    pub(super) fn undrain(&mut self, machine: usize) {
        if self.machines[machine].node.as_ref().is_some_and(|it| it.report().drained.is_some()) {
            self.later(machine, Duration::ZERO, move |world| {
                world.input(machine, Input::Drain(None));
            });
        }
    }

    /// The person is right: the machine is off, and has not worked alone before that. Otherwise
    /// rule 4 cannot hold, as `gpuvine lost --help` says.
    pub(super) fn strike_lost(&mut self, machine: usize) {
        let (lost, other) = (machine % 2, 1 - machine % 2);
        if self.options.mesh != Some(Mesh::TwoServers) || !self.are_in_step(lost, other) {
            return;
        }
        self.power_off(lost);
        let life = self.machines[lost].life;
        self.later(other, Duration::from_secs(15), move |world| {
            if world.machines[lost].life == life {
                world.declare_lost(other, lost, false);
            }
        });
        let wait = Duration::from_millis(self.chance.random_range(15_000..60_000));
        self.schedule(wait, Scope::World, move |world| world.start(lost));
    }

    /// Whether both servers run, and the first has gone on alone with no job that the other holds.
    fn are_in_step(&self, one: usize, other: usize) -> bool {
        let node =
            |at: usize| self.machines[at].node.as_ref().filter(|_| !self.machines[at].frozen);
        let (Some(home), Some(standby)) = (node(one), node(other)) else { return false };
        let stored = |at: usize, job| self.machines[at].disk.image.registers.get(&job)?.accepted();
        let held =
            [home.id(), standby.id()].into_iter().flat_map(|it| standby.replicas().jobs_of(it));
        held.into_iter().all(|(job, _)| stored(one, job) <= stored(other, job))
    }

    /// `gpuvine lost` reaches a server.
    pub(crate) fn declare_lost(&mut self, machine: usize, lost: usize, was_cut_off: bool) {
        let (id, wall, mut out) = (self.machines[lost].id, self.wall(), Outbox::new());
        let here = &mut self.machines[machine];
        let local = here.clock.local(self.now);
        if here
            .node
            .as_mut()
            .is_some_and(|node| node.declare_lost(id, was_cut_off, local, wall, &mut out))
        {
            self.say(machine, "LOST", format_args!("n{lost}"));
        }
        out.drain().for_each(|effect| self.perform(machine, effect));
        self.set_timer(machine);
    }
}
