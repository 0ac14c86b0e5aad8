//! What a daemon does around the real `Scalers` and `Catalog`: gates, listings and calls.
//!
//! Their streams are single messages on the links, so they are late or lost with these.

use gpuvine::core::node::Input;
use gpuvine::core::service::{self, Step};
use gpuvine::model::id::{JobId, NodeId};
use gpuvine::model::service::{Listing, Server};
use gpuvine::model::task::TaskId;
use gpuvine::model::time::{Duration, Instant};
use rand::seq::IndexedRandom as _;

use super::World;
use crate::sim::invariants::Fact;
use crate::sim::network::Cargo;
use crate::sim::sabotage::Sabotage;
use crate::sim::serving::{Call, Gate, ServiceMessage, Serving};

/// All versions of a run belong to one service.
pub(super) const NAME: &str = "chat";
const OWNER: &str = "user";

const REPEAT_EVERY: Duration = Duration::from_secs(10);

/// How long a call waits at a home before it looks into its catalog again.
const ROUND: Duration = Duration::from_secs(1);

impl World {
    fn serving(&mut self, machine: usize) -> &mut Serving {
        &mut self.machines[machine].memory.serving
    }

    pub(super) fn tell_scalers(&mut self, machine: usize, input: service::Input) {
        let now = self.machines[machine].clock.local(self.now);
        self.serving(machine).scalers.handle(input, now);
    }

    /// The version of which a task is a replica.
    pub(super) fn version_of(&self, batch: JobId) -> Option<JobId> {
        Some(self.batches.get(&batch)?.array).filter(|job| self.service.versions.contains_key(job))
    }

    /// Runs after each event of a daemon.
    pub(super) fn steer_services(&mut self, machine: usize) {
        if self.service.versions.is_empty() || !self.machines[machine].is_up() {
            return;
        }
        self.probe_replicas(machine);
        let clock = self.machines[machine].clock;
        while let Some((job, Step { inputs, gates, listing })) = self.next_step(machine) {
            let followed = &mut self.serving(machine).followed;
            followed.retain(|(version, task), _| *version != job || gates.contains_key(task));
            for (task, (node, closes)) in gates {
                let link = self.link_to(machine, node).map(|(_, link)| link);
                let known = self.serving(machine).followed.entry((job, task)).or_default();
                if *known != Some((link, closes)) {
                    self.tell_node(machine, node, ServiceMessage::Follow { task, closes });
                }
            }
            self.publish(machine, job, listing);
            inputs.into_iter().for_each(|input| self.input(machine, Input::Job(input)));
        }
        self.spread_listings(machine);
        let Serving { scalers, timer, .. } = self.serving(machine);
        if let Some(due) = scalers.deadline().filter(|due| timer.replace(*due) != Some(*due)) {
            self.later(machine, clock.global(due).since(self.now), |_| {});
        }
    }

    fn next_step(&mut self, machine: usize) -> Option<(JobId, Step)> {
        let here = &mut self.machines[machine];
        let Serving { scalers, catalog, .. } = &mut here.memory.serving;
        scalers.next(here.node.as_ref()?, catalog, here.clock.local(self.now))
    }

    fn publish(&mut self, machine: usize, job: JobId, listing: Option<Listing>) {
        let listing = listing.map(Listing::without_load);
        let serving = self.serving(machine);
        if serving.own.get(&job) == listing.as_ref() {
            return;
        }
        serving.edition += 1;
        serving.repeat_at = Instant::ZERO;
        serving.own.remove(&job);
        let Some(listing) = listing else {
            return self.say(machine, "unlists", format_args!("{job}"));
        };
        self.checks.see(&Fact::Listed { listing: &listing });
        let (state, proven, placed) = (listing.state, listing.service.is_proven(), listing.placed);
        self.say(machine, "lists", format_args!("{job} {state:?} proven={proven} placed={placed}"));
        self.serving(machine).own.insert(job, listing);
    }

    fn listings(&self, machine: usize) -> ServiceMessage {
        let here = &self.machines[machine];
        let Serving { own, edition, .. } = &here.memory.serving;
        let start = (machine as u64) << 32 | u64::from(here.life);
        ServiceMessage::Listings((start, *edition), own.values().cloned().collect())
    }

    fn spread_listings(&mut self, machine: usize) {
        let now = self.now;
        let serving = self.serving(machine);
        if serving.edition == 0 {
            return;
        }
        if serving.repeat_at <= now {
            let pause =
                if serving.own.is_empty() { Duration::from_hours(999) } else { REPEAT_EVERY };
            serving.repeat_at = now + pause;
            serving.told.clear();
            self.refresh_catalog(machine);
        }
        for (link, peer) in self.network.peers(machine).to_vec() {
            if self.network.link(machine, peer).is_some() && self.serving(machine).told.insert(link)
            {
                self.send(link, machine, &Cargo::Service(self.listings(machine)));
            }
        }
    }

    fn refresh_catalog(&mut self, machine: usize) {
        let mut homes = self.serving(machine).catalog.homes();
        homes.insert(self.machines[machine].id);
        homes.into_iter().for_each(|home| self.tell_node(machine, home, ServiceMessage::Refresh));
    }

    fn tell_node(&mut self, machine: usize, to: NodeId, message: ServiceMessage) {
        if to == self.machines[machine].id {
            self.later(machine, Duration::ZERO, move |world| {
                world.on_service(machine, to, message);
            });
        } else if let Some((_, link)) = self.link_to(machine, to) {
            self.send(link, machine, &Cargo::Service(message));
        } else {
            self.input(machine, Input::RequestLink(to));
        }
    }

    pub(super) fn on_service(&mut self, machine: usize, from: NodeId, message: ServiceMessage) {
        match message {
            ServiceMessage::Await(_) if self.sabotage == Some(Sabotage::IgnoreCallers) => {}
            ServiceMessage::Await(job) if self.serving(machine).own.contains_key(&job) => {
                self.tell_scalers(machine, service::Input::Waits(job, true));
                self.later(machine, ROUND, move |world| {
                    world.tell_scalers(machine, service::Input::Waits(job, false));
                });
            }
            ServiceMessage::Await(_) | ServiceMessage::Refresh => {
                self.tell_node(machine, from, self.listings(machine));
            }
            ServiceMessage::Connect(task, call) => self.enter_gate(machine, task, call),
            ServiceMessage::Follow { task, closes } => {
                let memory = &mut self.machines[machine].memory;
                let is_home = memory.local.get(&task).is_some_and(|it| it.home.node == from);
                if let Some(gate) = memory.serving.gates.get_mut(&task).filter(|_| is_home) {
                    gate.reported = None;
                    gate.status.is_closed |= closes;
                    if let Some(former) = gate.follower.replace(from).filter(|it| *it != from) {
                        self.tell_node(machine, former, ServiceMessage::FollowEnded(task));
                    }
                }
            }
            ServiceMessage::FollowEnded(task) => {
                self.serving(machine).followed.retain(|(_, followed), _| *followed != task);
            }
            ServiceMessage::Listings(edition, mut listings) => {
                if self.sabotage == Some(Sabotage::InventProofs) {
                    listings.iter_mut().for_each(|it| it.service.server = Some(Server::default()));
                }
                let now = self.machines[machine].clock.local(self.now);
                let owned = listings.into_iter().map(|listing| (OWNER.into(), listing)).collect();
                self.serving(machine).catalog.update(from, edition, owned, now);
                self.tell_scalers(machine, service::Input::CatalogChanged);
            }
            ServiceMessage::Status(job, task, mut status) => {
                if self.sabotage == Some(Sabotage::HideSessions) {
                    status.sessions = 0;
                }
                let link = self.link_to(machine, from).map(|(_, link)| link);
                if let Some(known) = self.serving(machine).followed.get_mut(&(job, task)) {
                    *known = Some((link, status.is_closed));
                    self.tell_scalers(machine, service::Input::Gate(job, task, status));
                }
            }
        }
    }

    /// Keeps a gate before each replica, and reports its changes to the replica's home.
    fn probe_replicas(&mut self, machine: usize) {
        let now = self.now;
        let tasks = self.machines[machine].running().map(|process| process.lease.task);
        let replicas: Vec<_> =
            tasks.filter_map(|it| Some((it, self.version_of(it.job)?))).collect();
        self.serving(machine).gates.retain(|task, _| replicas.iter().any(|it| it.0 == *task));
        for (task, job) in replicas {
            let here = &mut self.machines[machine];
            let Some(local) = here.memory.local.get(&task) else { continue };
            let age = now.since(*self.service.started.entry(task).or_insert(now));
            let process = &here.processes[&task];
            let is_ready = process.outcome.is_none() && age >= self.service.versions[&job].loads;
            let gate = here.memory.serving.gates.entry(task).or_default();
            gate.status.server = is_ready.then(Server::default);
            gate.status.is_closed |= process.told_to_stop;
            gate.closed_at = gate.closed_at.or_else(|| gate.status.is_closed.then_some(now));
            let home = local.home.node;
            if gate.follower == Some(home) && gate.reported.as_ref() != Some(&gate.status) {
                let status = gate.status.clone();
                gate.status.peak = status.open();
                gate.reported = Some(gate.status.clone());
                let (closed, open) = (status.is_closed, status.open());
                let line = format_args!("{task} ready={is_ready} closed={closed} open={open}");
                self.say(machine, "gate", line);
                self.tell_node(machine, home, ServiceMessage::Status(job, task, status));
            }
        }
    }

    fn enter_gate(&mut self, machine: usize, task: TaskId, call: Call) {
        let gate = self.machines[machine].memory.serving.gates.get_mut(&task);
        let is_waiting = !self.service.answers.contains_key(&call.id);
        let Some(Gate { status, .. }) = gate.filter(|it| is_waiting && it.status.accepts()) else {
            return;
        };
        *call.count(status) += 1;
        status.peak = status.peak.max(status.open());
        self.service.answers.insert(call.id, self.batches[&task.job].array);
        self.say(machine, "answers", format_args!("{task} for {:?}", call.lasts));
        self.later(machine, call.lasts, move |world| {
            let gate = world.serving(machine).gates.entry(task);
            gate.and_modify(|gate| *call.count(&mut gate.status) -= 1);
        });
    }

    /// A home ends a task. If that is a replica whose program still runs, its connections break.
    pub(super) fn cut_gate(&mut self, machine: usize, task: TaskId) {
        let gate = self.machines[machine].memory.serving.gates.get(&task);
        let gate = gate.filter(|gate| gate.status.server.is_some());
        let Some((gate, job)) = gate.zip(self.version_of(task.job)) else { return };
        let closed_for = self.now.since(gate.closed_at.unwrap_or(self.now));
        self.checks.see(&Fact::GateCut {
            machine,
            job,
            task,
            open: gate.status.open(),
            closed_for,
        });
    }

    /// Tries a listed replica of the current version. Waits at its home if that is not enough.
    pub(super) fn try_call(&mut self, machine: usize, call: Call, is_first: bool) {
        if self.service.answers.contains_key(&call.id) || self.now >= call.gives_up_at {
            return;
        }
        self.later(machine, ROUND, move |world| world.try_call(machine, call, false));
        let catalog = &self.machines[machine].memory.serving.catalog;
        let Some(version) = catalog.current(OWNER, NAME) else { return };
        let (home, job) = (version.home, version.listing.job);
        let replica = version.listing.ready.choose(&mut self.rng).copied();
        if let Some((node, task)) = replica {
            self.tell_node(machine, node, ServiceMessage::Connect(task, call));
        }
        if replica.is_none() || !is_first {
            self.tell_node(machine, home, ServiceMessage::Await(job));
        }
    }
}
