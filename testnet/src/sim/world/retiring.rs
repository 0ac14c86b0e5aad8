//! After `drain` and `leave`, no job depends on a server, however many go one after another.
//!
//! After the mesh has recovered, users submit detached jobs, and may close their laptops. Servers
//! then retire as `daemon::event_loop::servers` does it, and the remaining ones may be restarted.

use gpuvine::core::jobs::JobState;
use gpuvine::core::node::{Input, Node};
use gpuvine::model::id::JobId;
use gpuvine::model::replica::Replica;
use gpuvine::model::request::Need;
use gpuvine::model::time::Duration;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::World;
use super::night::Submitted;
use super::temporary::LINGER;
use crate::sim::invariants::Fact;
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;

const RULE: &str = "jobs_outlive_retired_servers";

/// The most servers that retire in one run.
const RETIRED_MAX: usize = 6;

/// How long the daemon waits for the next of its jobs to be taken, and then for its standby.
const NEXT_JOB_WITHIN: Duration = Duration::from_secs(15);
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(10);

/// How long a laptop that was opened may take to learn of the ends.
const KNOWN_WITHIN: Duration = Duration::from_secs(180);

const LOOK_EVERY: Duration = Duration::from_millis(100);

impl World {
    pub(crate) fn retire_servers(&mut self) {
        let Some(retiring) = self.choose_retiring() else { return };
        self.say(0, "RETIRING", format_args!("{retiring:?}"));
        let closed = if self.chance.random_bool(0.5) { self.laptops() } else { Vec::new() };
        let mut jobs = Vec::new();
        for server in retiring {
            if self.submit_before_retiring(&mut jobs).is_none() {
                return;
            }
            if self.options.faults.has(Fault::Sleep) {
                closed.iter().for_each(|laptop| self.freeze(*laptop, true));
            }
            // A server passes on only the ends of jobs that other machines have submitted.
            let ended = self.retire(server);
            jobs.retain(|(machine, job)| *machine != server || !ended.contains(job));
            // A script may go on to the next server at once.
            let pause = Duration::from_secs_f64(self.chance.random_range(0.0..3.0_f64).powi(3));
            self.run(pause);
        }
        self.restart_remaining();

        let has_ended = |world: &Self, (_, job): Submitted| {
            world.end_on_servers(job).is_some_and(|record| {
                matches!(record.state, JobState::Ended { outcome, .. } if !outcome.is_lost())
            })
        };
        if !self.wait_for_all(&jobs, self.options.calm, (RULE, "has not run"), has_ended) {
            return;
        }
        closed.iter().for_each(|laptop| self.thaw(*laptop));
        jobs.retain(|(machine, _)| !self.machines[*machine].gone_for_good);
        let what = (RULE, "has an end that its submitter lacks");
        if self.wait_for_all(&jobs, KNOWN_WITHIN, what, Self::knows_end) {
            self.settle();
        }
    }

    /// The servers that retire, in their order. At least one stays that can run and hold all jobs.
    fn choose_retiring(&mut self) -> Option<Vec<usize>> {
        let members = &self.machines[..self.options.gpus.len()];
        if members.iter().any(|machine| machine.gone_for_good || machine.has_old_disk) {
            return None;
        }
        let is_server = |machine: &usize| self.stays_on(*machine) && self.rights(*machine).node;
        let mut servers: Vec<usize> = (0..members.len()).filter(is_server).collect();

        let need = Need { gpus: 1, ..Need::default() };
        let fitting = servers.iter().copied().filter(|server| members[*server].could_fill(&need));
        let last = *fitting.collect::<Vec<_>>().choose(&mut self.chance)?;
        servers.retain(|server| *server != last);
        servers.shuffle(&mut self.chance);
        servers.truncate(self.chance.random_range(1..=RETIRED_MAX));
        (!servers.is_empty()).then_some(servers)
    }

    /// Adds a few jobs of machines that are running. `None` if a rule is broken.
    fn submit_before_retiring(&mut self, jobs: &mut Vec<Submitted>) -> Option<()> {
        for _ in 0..self.rng.random_range(1..=8) {
            let machine = self.rng.random_range(0..self.options.gpus.len());
            let here = &self.machines[machine];
            if !here.is_up() || here.frozen || !self.rights(machine).submit {
                continue;
            }
            let job = (machine, self.submit_for_any_server(machine));
            self.wait_until_accepted(job, RULE)?;
            jobs.push(job);
        }
        Some(())
    }

    /// An operator drains a server, waits until it is empty, and takes it away after `leave`.
    /// Returns the jobs that had ended there.
    pub(crate) fn retire(&mut self, server: usize) -> Vec<JobId> {
        self.say(server, "DRAINED", format_args!(""));
        self.checks.see(&Fact::Retires);
        self.input(server, Input::Drain(Some(String::new())));
        let is_empty = |world: &Self| {
            let here = &world.machines[server];
            here.node.as_ref().is_some_and(|node| node.ledger().tasks() == 0)
                && here.memory.local.values().all(|local| !local.needs_home())
        };
        self.run_until(Duration::from_mins(5), is_empty);

        if self.sabotage != Some(Sabotage::LeaveAtOnce) {
            self.give_up_jobs(server);
        }
        let jobs = self.machines[server].node.iter().flat_map(|node| node.jobs().iter());
        let ended = jobs.filter(|job| job.state.is_ended()).map(|job| job.spec.id).collect();
        self.leave_in_order(server);
        self.run(LINGER);
        self.remove(server);
        self.decisions.retired.insert(self.machines[server].id);
        ended
    }

    /// Waits like the daemon of a drained server that has to leave.
    fn give_up_jobs(&mut self, server: usize) {
        let left =
            |world: &Self| world.machines[server].node.as_ref().map_or(0, Node::jobs_to_give_up);
        if self.machines[server].node.as_ref().is_some_and(Node::must_retire) {
            self.say(server, "retires", format_args!("{} jobs", left(self)));
            self.with_core(server, Node::retire);
            self.run(Node::RETIRES_FOR);
        }
        while let before @ 1.. = left(self) {
            if !self.run_until(NEXT_JOB_WITHIN, |world| left(world) < before) {
                let what = format!("n{server} cannot give up {before} jobs");
                return self.checks.fail(RULE, format!("{what}: {:?}", self.held_by(server)));
            }
        }

        let has_handed_over = |world: &Self| {
            let node = world.machines[server].node.as_ref();
            node.is_none_or(|node| !node.replicas().can_hand_over())
        };
        self.run_until(HANDED_OVER_WITHIN, has_handed_over);
    }

    /// The unended jobs that a server stores, each with its home and its holders.
    fn held_by(&self, server: usize) -> Vec<String> {
        let Some(node) = &self.machines[server].node else { return Vec::new() };
        let held = self.machines.iter().flat_map(|home| node.replicas().jobs_of(home.id));
        let describe = |(job, replica): (JobId, &Replica)| {
            let holders: Vec<_> = replica.holders.all().map(|it| self.machine_of(it)).collect();
            format!("{job} of {:?} on {holders:?}", self.machine_of(replica.home))
        };
        held.map(describe).collect()
    }

    /// After a restart, a home needs holders that a running home can do without.
    fn restart_remaining(&mut self) {
        for machine in 0..self.options.gpus.len() {
            if self.stays_on(machine) && self.chance.random_bool(0.5) {
                self.kill(machine);
                self.run(Duration::from_secs(1));
                self.start(machine);
            }
        }
    }

    /// Lets time pass until a condition holds. Returns false if that takes too long.
    fn run_until(&mut self, within: Duration, is_so: impl Fn(&Self) -> bool) -> bool {
        let until = self.now + within;
        while !is_so(self) {
            if self.now >= until || self.violation().is_some() {
                return false;
            }
            self.run(LOOK_EVERY);
        }
        true
    }
}
