//! Rule 8 of the design: an accepted job ends and notifies while only always-on nodes are up.
//!
//! After the mesh has recovered, users submit detached jobs and close all laptops at once. A server
//! may be restarted. When the laptops are opened, each has to learn how its jobs have ended.

use gpuvine::core::jobs::{JobRecord, replicas};
use gpuvine::model::id::JobId;
use gpuvine::model::time::Duration;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{Scope, World};

const RULE: &str = "jobs_end_without_laptops";

/// How long `gpuvine submit` may take.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(10);

/// How long a laptop that was opened may take to learn of the ends.
const KNOWN_WITHIN: Duration = Duration::from_secs(120);

/// One night in so many lasts for hours after its last job. They take long to simulate.
const LONG_NIGHTS: u32 = 25;

/// A job, and the machine that has submitted it.
pub(super) type Submitted = (usize, JobId);

impl World {
    /// The machines that are not always on.
    pub(crate) fn laptops(&self) -> Vec<usize> {
        (0..self.options.gpus.len()).filter(|machine| !self.options.stays_on(*machine)).collect()
    }

    pub(crate) fn spend_a_night(&mut self) {
        // The rule holds as long as the servers are on.
        if self.machines[..self.options.gpus.len()].iter().any(|machine| machine.gone_for_good) {
            return;
        }
        let Some(jobs) = self.submit_in_the_evening() else { return };
        let laptops = self.laptops();
        self.say(0, "NIGHT", format_args!(""));
        laptops.iter().for_each(|laptop| self.freeze(*laptop, true));
        self.restart_a_server(&laptops);
        let has_ended = |world: &Self, (_, job): Submitted| world.end_on_servers(job).is_some();
        if !self.wait_for_all(&jobs, self.options.calm, (RULE, "has not ended"), has_ended) {
            return;
        }
        let is_notified = |world: &Self, (_, job): Submitted| {
            world.end_on_servers(job).is_some_and(|it| world.missing_notification(&it).is_none())
        };
        if !self.wait_for_all(&jobs, self.options.calm, (RULE, "lacks a notification"), is_notified)
        {
            return;
        }
        if self.chance.random_ratio(1, LONG_NIGHTS) {
            let hours = self.chance.random_range(2..=8);
            self.run(Duration::from_hours(hours));
        }
        self.say(0, "MORNING", format_args!(""));
        laptops.iter().for_each(|laptop| self.thaw(*laptop));
        let what = (RULE, "has an end that its submitter lacks");
        if self.wait_for_all(&jobs, KNOWN_WITHIN, what, Self::knows_end) {
            self.settle();
        }
    }

    /// Returns when `gpuvine submit` would have returned for all jobs.
    fn submit_in_the_evening(&mut self) -> Option<Vec<Submitted>> {
        let mut jobs = Vec::new();
        for _ in 0..self.rng.random_range(5..=20) {
            let machine = self.rng.random_range(0..self.options.gpus.len());
            if !self.rights(machine).submit {
                continue;
            }
            let job = (machine, self.submit_for_the_night(machine));
            self.wait_until_accepted(job, RULE)?;
            let has_ended = self.record(machine, job.1).is_some_and(|it| it.state.is_ended());
            jobs.extend((!has_ended).then_some(job));
        }
        Some(jobs)
    }

    /// Returns when `gpuvine submit` would have returned. `None` if a rule is broken.
    pub(super) fn wait_until_accepted(&mut self, job: Submitted, rule: &'static str) -> Option<()> {
        let is_accepted = |world: &Self, (machine, job): Submitted| {
            let node = world.machines[machine].node.as_ref();
            let replicas = node.map(|node| node.replicas());
            let is_stored =
                replicas.is_some_and(|it| !it.is_writing(job) || it.records_stored(job) > 0);
            let is_copy = world.record(machine, job).is_some_and(|it| it.copy_of.is_some());
            let has_ended = world.record(machine, job).is_some_and(|it| it.state.is_ended());
            is_stored && (is_copy || has_ended || world.stays_on(machine))
        };
        let what = (rule, "was not handed over");
        self.wait_for_all(&[job], ACCEPTED_WITHIN, what, is_accepted).then_some(())
    }

    /// Whether the submitter of a job has the end that the servers have stored.
    pub(super) fn knows_end(&self, (machine, job): Submitted) -> bool {
        let state = self.record(machine, job).map(|record| &record.state);
        state.is_some() && state == self.end_on_servers(job).map(|record| record.state).as_ref()
    }

    fn restart_a_server(&mut self, laptops: &[usize]) {
        let servers = (0..self.options.gpus.len()).filter(|machine| !laptops.contains(machine));
        let server = servers.collect::<Vec<_>>().choose(&mut self.chance).copied();
        let Some(server) = server.filter(|_| self.chance.random_bool(0.5)) else { return };
        let wait = Duration::from_millis(self.chance.random_range(0..20_000));
        self.run(wait);
        match self.chance.random_bool(0.5) {
            true => self.kill(server),
            false => self.power_off(server),
        }
        let wait = Duration::from_millis(self.chance.random_range(100..60_000));
        self.schedule(wait, Scope::World, move |world| world.start(server));
        self.run(wait);
    }

    pub(super) fn record(&self, machine: usize, job: JobId) -> Option<&JobRecord> {
        self.machines[machine].node.as_ref()?.jobs().find(job)
    }

    /// How a job has ended, if an always-on machine has stored that. After a power cut, only the
    /// registers may have the end, from which the submitter gets it.
    pub(crate) fn end_on_servers(&self, job: JobId) -> Option<JobRecord> {
        let servers = (0..self.options.gpus.len()).filter(|it| self.options.stays_on(*it));
        let disks = servers.map(|server| &self.machines[server].disk.image);
        let own: Vec<_> = disks.clone().filter_map(|disk| disk.jobs.get(&job).cloned()).collect();
        let held = disks.filter(|_| own.is_empty()).filter_map(|disk| disk.registers.get(&job));
        let held = held.filter_map(|register| Some(*replicas::record(register.replica()?)?));
        own.iter().cloned().chain(held).find(|record| record.state.is_ended())
    }

    /// Lets time pass until something is true of all jobs. Returns false if a rule is broken.
    pub(super) fn wait_for_all(
        &mut self,
        jobs: &[Submitted],
        within: Duration,
        (rule, what): (&'static str, &str),
        is_so: impl Fn(&Self, Submitted) -> bool,
    ) -> bool {
        let until = self.now + within;
        while let Some((machine, job)) = jobs.iter().copied().find(|job| !is_so(self, *job)) {
            if self.now >= until {
                self.checks.fail(rule, format!("after {within:?}: {job} of n{machine} {what}"));
            }
            if self.violation().is_some() {
                return false;
            }
            self.run(within / 1_000);
        }
        self.violation().is_none()
    }
}
