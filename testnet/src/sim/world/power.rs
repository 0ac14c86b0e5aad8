//! Starts, kills, freezes and removes simulated daemons and machines, with what is left on their
//! disks.

use gpuvine::core::executor::ledger::Input as Ledger;
use gpuvine::core::jobs;
use gpuvine::core::mesh::duplicate::{Duplicates, Instance};
use gpuvine::core::mesh::election;
use gpuvine::core::mesh::reporting::Facts;
use gpuvine::core::node::{Config, Input, Node};
use gpuvine::core::policy::Rights;
use gpuvine::model::platform::Platform;
use gpuvine::model::time::{Duration, Instant};
use rand::RngExt as _;

use super::World;
use crate::sim::disk::{Image, Left, Write, revive};
use crate::sim::invariants::Fact;
use crate::sim::machine::{Clock, LocalTask, Memory};
use crate::sim::members::Member;
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;

impl World {
    /// Starts all machines, one after the other.
    pub(crate) fn found(&mut self) {
        for machine in 0..self.machines.len() {
            self.new_clock(machine);
            // The others know only the founder.
            let founder = self.machines[0].node.as_ref();
            let report = founder.and_then(|node| node.directory().get(node.id()));
            let known = report.map_or(Write::Seniority(0), |it| Write::Report(it.signed().clone()));
            self.machines[machine].disk.image.apply(&known);
            self.start(machine);
            let wait = Duration::from_millis(self.rng.random_range(20..1_500));
            self.run(wait);
        }
    }

    /// Gives a machine a new clock with a random start value.
    pub(super) fn new_clock(&mut self, machine: usize) {
        let base = Instant::from_nanos(self.rng.random_range(1..3_600) * 1_000_000_000);
        let drift = self.rng.random_range(-2_000..=2_000);
        let drifts = self.options.faults.has(Fault::Drift);
        self.machines[machine].clock = Clock::new(self.now, base, if drifts { drift } else { 0 });
    }

    /// Starts a daemon.
    pub(crate) fn start(&mut self, machine: usize) {
        if self.machines[machine].is_up() || self.machines[machine].gone_for_good {
            return;
        }
        let seed = self.rng.random();
        let here = &mut self.machines[machine];
        let writes = here.disk.read();
        // Some records are new: their writes survived a crash that came before their confirmation.
        for record in here.disk.image.jobs.values() {
            self.checks.see(&Fact::Synced { machine, record });
        }
        self.checks.see_forgotten(machine, &writes);
        here.life += 1;
        match self.sabotage {
            Some(Sabotage::ForgetJobs) => here.disk.image.jobs.clear(),
            Some(Sabotage::ReviveJobs) => here.disk.image.jobs.values_mut().for_each(revive),
            _ => {}
        }
        here.disk.image.incarnation = here.disk.image.incarnation.next();
        let config = self.config(machine, seed);
        let stay = self.stay(machine);
        let here = &mut self.machines[machine];
        let local = here.clock.local(self.now);
        let platform = Platform {
            architecture: here.hardware.architecture,
            cuda_max: Some(here.hardware.cuda_max()),
            stay,
            ..Platform::default()
        };
        here.node = Some(Node::on_platform(config, Some(platform), local));
        here.hid_gpus_at = (here.life > 1).then_some(self.now);
        let instance = Instance((machine as u64) << 32 | u64::from(here.life));
        here.duplicates = Some(Duplicates::new(here.key.clone(), instance, local));
        let image = here.disk.image.clone();
        let (life, incarnation) = (here.life, image.incarnation);
        self.say(machine, "boots", format_args!("life {life} incarnation {incarnation}"));
        self.checks.see(&Fact::Boots { machine });
        self.recognize_members(machine);
        self.recover(machine);
        self.remind_later(machine);
        for (job, register) in image.registers {
            self.input(machine, Input::Register(job, Box::new(register)));
        }
        for record in image.jobs.into_values() {
            self.input(machine, Input::Job(jobs::Input::Recall(Box::new(record))));
        }
        if let Some(node) = &self.machines[machine].node {
            self.checks.see(&Fact::Recalled { machine, node });
        }
        self.tell_decisions(machine);
        self.input(machine, Input::Addresses(vec![format!("m{machine}")]));
        self.look(machine);
        self.set_timer(machine);
    }

    /// Whether a machine is always on. A copy is like its original.
    pub(crate) fn stays_on(&self, machine: usize) -> bool {
        if self.machines[machine].temporary.is_some() {
            return self.sabotage == Some(Sabotage::TemporaryAreNodes);
        }
        let is_forgotten = self.sabotage == Some(Sabotage::LaptopsStayOn);
        let original = self.machine_of(self.machines[machine].id).unwrap_or(machine);
        is_forgotten || self.options.stays_on(original)
    }

    /// For a sabotage: replaces the core without reporting a restart.
    pub(super) fn forget_all(&mut self, machine: usize) {
        let seed = self.rng.random();
        if self.machines[machine].is_up() {
            let config = self.config(machine, seed);
            let here = &mut self.machines[machine];
            here.node = Some(Node::new(config, here.clock.local(self.now)));
        }
    }

    /// Finds the tasks from before this start. Running ones keep their leases.
    fn recover(&mut self, machine: usize) {
        let here = &mut self.machines[machine];
        let found = here.processes.iter().map(|(task, process)| (*task, LocalTask::new(process)));
        here.memory.local = found.collect();
        let running: Vec<_> = here.running().map(|process| process.lease.clone()).collect();
        self.prune(machine);
        for lease in running {
            self.input(machine, Input::Ledger(Ledger::Adopt(lease)));
        }
    }

    /// Kills a daemon, unless its machine is suspended. Its tasks keep running.
    pub(crate) fn kill(&mut self, machine: usize) {
        if !self.machines[machine].is_up() || self.network.silent.contains(&machine) {
            return;
        }
        self.checks.see(&Fact::Killed);
        self.say(machine, "killed", format_args!(""));
        self.end(machine, false);
    }

    /// A daemon leaves the mesh and stops.
    pub(crate) fn leave(&mut self, machine: usize) {
        if self.machines[machine].is_up() && !self.machines[machine].frozen {
            self.say(machine, "leaves", format_args!(""));
            self.input(machine, Input::Leave);
            self.end(machine, false);
        }
    }

    pub(super) fn end(&mut self, machine: usize, silently: bool) {
        let left = self.what_is_left();
        let latest = self.rng.random_bool(0.5);
        let here = &mut self.machines[machine];
        here.node = None;
        here.frozen = false;
        self.held.remove(&machine);
        here.memory = Memory::default();
        let writes = here.disk.crash(left, latest);
        self.checks.see_forgotten(machine, &writes);
        self.abandon(machine, silently);
        // Streams within the machine.
        self.streams.retain(|_, stream| stream.home != machine || stream.node != machine);
    }

    /// Which of the waiting writes survive a crash.
    fn what_is_left(&mut self) -> Left {
        let torn = self.options.faults.has(Fault::Torn) && self.striking;
        match torn && self.chance.random_bool(0.5) {
            true => Left::Counters,
            false => Left::First(self.rng.random_range(0..10)),
        }
    }

    /// The machine loses power.
    pub(crate) fn power_off(&mut self, machine: usize) {
        self.say(machine, "power off", format_args!(""));
        if self.machines[machine].is_up() {
            self.end(machine, true);
        }
        self.checks.see(&Fact::PowerLost { machine });
        self.tear_folders(machine);
        let at = self.wall();
        let here = &mut self.machines[machine];
        here.disk.lose_power();
        here.boot += 1;
        self.network.silent.remove(&machine);
        here.processes.retain(|task, process| {
            if process.gone.is_some() {
                return true;
            }
            self.checks.see(&Fact::Lost { task: *task });
            process.restart(at);
            // The folder of the task may not have been synced.
            self.rng.random_bool(0.7)
        });
        self.new_clock(machine);
    }

    /// Replaces the disk of a machine that is off by an older image.
    pub(crate) fn restore(&mut self, machine: usize, image: Image) {
        let here = &mut self.machines[machine];
        here.has_old_disk = true;
        here.disk.image = image;
        here.disk.image.outdate();
        here.processes.clear();
        self.checks.see(&Fact::OldDisk { machine });
        self.say(machine, "restored", format_args!("from an old image"));
    }

    /// Stops a daemon with SIGSTOP, or suspends its machine.
    pub(crate) fn freeze(&mut self, machine: usize, asleep: bool) {
        let here = &mut self.machines[machine];
        if !here.is_up() || here.frozen {
            return;
        }
        here.frozen = true;
        if asleep {
            self.network.silent.insert(machine);
            self.time_out_links();
        }
        self.say(machine, "frozen", format_args!("asleep={asleep}"));
    }

    /// Continues a stopped daemon. It receives everything that has arrived in the meantime.
    pub(crate) fn thaw(&mut self, machine: usize) {
        let here = &mut self.machines[machine];
        if !here.frozen {
            return;
        }
        here.frozen = false;
        let held = self.held.remove(&machine).unwrap_or_default();
        self.say(machine, "thawed", format_args!("{} events waited", held.len()));
        self.network.silent.remove(&machine);
        self.unstall();
        for event in held {
            self.happen(event);
        }
        self.set_timer(machine);
    }

    /// The daemon looks for changed GPUs, unless it is stopped.
    pub(crate) fn look(&mut self, machine: usize) {
        if !self.machines[machine].frozen {
            let gpus = self.machines[machine].inventory();
            self.input(machine, Input::Inventory(gpus, None));
        }
    }

    /// The configuration that a daemon reads from its disk.
    pub(super) fn config(&self, machine: usize, seed: [u8; 32]) -> Config {
        let here = &self.machines[machine];
        let image = &here.disk.image;
        let member = self.member(machine);
        let facts = Facts {
            name: format!("n{machine}"),
            cpus: 8,
            memory_bytes: 64 << 30,
            software: "simulated".into(),
            always_on: Some(self.stays_on(machine)),
            allow_users: member
                .and_then(Member::allow_users)
                .or_else(|| self.served_users(machine)),
            ..Facts::default()
        };
        let others = image.reports.keys().filter(|node| **node != here.id);
        let remembered =
            others.filter_map(|node| Some((*node, vec![format!("m{}", self.machine_of(*node)?)])));
        let remembered: Vec<_> = remembered.collect();
        let bootstrap: Vec<String> = remembered.iter().flat_map(|(_, at)| at.clone()).collect();
        let listen = if bootstrap.is_empty() { Duration::ZERO } else { election::LISTEN };
        let checks_rights = member.is_some() || self.options.faults.has(Fault::Temporary);
        Config {
            key: here.key.clone(),
            incarnation: image.incarnation,
            term: image.term,
            seniority: image.seniority,
            rights: self.rights(machine),
            user: self.user(machine),
            unproven_rights: if checks_rights { Rights::NONE } else { Rights::ALL },
            facts,
            bootstrap,
            remembered,
            reports: image.reports.values().cloned().collect(),
            seed,
            listen,
            tasks_max: 256,
            keep_jobs: self.options.keep_jobs,
        }
    }
}
