//! After the last fault the mesh must recover within a time limit: one controller, equal
//! directories, all jobs ended and notified, and no GPU leased without a task. Temporary nodes have
//! gone by then, and every member forgets them.

use gpuvine::core::jobs::{After, JobRecord, JobSpec, JobState};
use gpuvine::core::node::Node;
use gpuvine::model::id::{JobId, Leadership, NodeId};
use gpuvine::model::replica::{Holders, Replica};
use gpuvine::model::report::NodeState;
use gpuvine::model::request::Need;
use gpuvine::model::task::TaskId;
use gpuvine::model::temporary::GONE_AFTER;
use gpuvine::model::time::{Duration, Instant};
use rand::RngExt as _;

use super::machine::Temper;
use super::options::Fault;
use super::world::World;
use super::world::folders::REMIND_EVERY;

/// A fault lends a machine for less than this, also across the end of the faults.
const LENT_FOR: Duration = Duration::from_secs(7);

/// How often to check whether the mesh has recovered.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Time after which all messages to a removed machine have failed, and cancelled jobs there have
/// ended without it. Others may wait for those.
const RETURN_WITHIN: Duration = Duration::from_secs(90);

/// How long a job may take after the recovery. If its link closes just when the outcome is
/// acknowledged, the node asks again only with its next reminder.
const PROBE_WITHIN: Duration = REMIND_EVERY.saturating_add(Duration::from_secs(10));

/// For how long a record may have fewer holders than it could, if all nodes reach each other.
const HOLDERS_WITHIN: Duration = Duration::from_secs(60);

/// How long a member may know a temporary node that is gone. It is silent for an hour, and its last
/// report may be ten minutes older than that.
pub(super) const FORGOTTEN_WITHIN: Duration = GONE_AFTER.saturating_add(Duration::from_mins(15));

/// The node that a job has, or has asked for.
fn node_of(job: &JobRecord) -> Option<NodeId> {
    match &job.state {
        JobState::Starting { grant } => Some(grant.node),
        JobState::Running { place, .. } => Some(place.node),
        _ => job.spec.need.node,
    }
}

impl World {
    /// Returns the first reason why the mesh has not recovered yet.
    pub(crate) fn unrest(&self) -> Result<(), String> {
        self.agreement()?;
        self.jobs_at_rest()?;
        self.notifications_at_rest()
    }

    /// Checks that all nodes are there, and have the same controller and the same directory.
    pub(super) fn agreement(&self) -> Result<(), String> {
        let mut leads: Vec<(usize, Leadership)> = Vec::new();
        let mut digests = Vec::new();
        let present = self.present().count();
        for (index, machine) in self.present() {
            let Some(node) = &machine.node else { return Err(format!("n{index} is down")) };
            if machine.frozen {
                return Err(format!("n{index} is frozen"));
            }
            let Some(leadership) = node.election().leadership() else {
                return Err(format!("n{index} follows no controller"));
            };
            if node.election().is_vacant() {
                return Err(format!("n{index} has given up its controller"));
            }
            let alive = node.directory().alive().count();
            if alive != present {
                return Err(format!("n{index} sees {alive} nodes alive"));
            }
            if node.report().state != NodeState::Serving && self.rights(index).node {
                return Err(format!("n{index} is not serving"));
            }
            leads.push((index, leadership));
            digests.push((index, node.directory().digest()));
        }
        if let Some(pair) = leads.windows(2).find(|pair| pair[0].1 != pair[1].1) {
            return Err(format!("nodes follow different controllers: {pair:?}"));
        }
        if let Some(pair) = digests.windows(2).find(|pair| pair[0].1 != pair[1].1) {
            return Err(format!("directories differ: {pair:?}"));
        }
        Ok(())
    }

    /// Whether a job's home is removed, and only its standby is left. That takes `gpuvine lost`.
    fn waits_for_a_person(&self, job: JobId) -> bool {
        self.present().filter_map(|(_, machine)| machine.node.as_ref()).any(|node| {
            let stored = node.replicas().home_of(job).map(|(stored, _)| stored);
            let orphans = node.replicas().orphans();
            let mut orphans = orphans.filter(|(home, _)| !self.decisions.retired.contains(home));
            orphans.any(|(_, it)| Some(it.spec.id) == stored && it.holders.nodes.len() == 2)
        })
    }

    /// Checks that all jobs have ended, except stranded ones, and that all GPUs are free.
    fn jobs_at_rest(&self) -> Result<(), String> {
        for (index, machine) in self.present() {
            let Some(node) = &machine.node else { continue };
            let mut jobs = node.jobs().iter();
            if let Some(job) = jobs.find(|job| !job.state.is_ended() && !self.is_stranded(job)) {
                return Err(format!("n{index}: job {} is {:?}", job.attempt, job.state));
            }
            if let Some(what) = self.forgotten(node) {
                return Err(format!("n{index}: {what}"));
            }
            if let Some(what) = self.with_few_holders(node) {
                return Err(format!("n{index}: {what}"));
            }
            if let Some(process) = machine.running().next() {
                return Err(format!("n{index}: {} is still running", process.lease.task));
            }
            let mut unheard = machine.memory.local.iter().filter(|(_, local)| local.needs_home());
            // After a power loss, a home may ask a removed machine for an earlier attempt.
            let is_stranded = |job| {
                let homes = self.present().filter_map(|(_, machine)| machine.node.as_ref());
                // Its home may know only the array of a batch, and other holders only the register.
                let mut records = homes.filter_map(|node| {
                    let stored = node.replicas().home_of(job).map_or(job, |(array, _)| array);
                    let known = node.jobs().find(job).or_else(|| node.jobs().find(stored));
                    let mut orphans = node.replicas().orphans().map(|(_, record)| *record);
                    known.cloned().or_else(|| orphans.find(|record| record.spec.id == stored))
                });
                // A former holder cannot read a register whose later holders were removed.
                let is_present = |id: &NodeId| self.present().any(|(_, it)| it.id == *id);
                let is_gone = node.replicas().holders(job).is_some_and(|it| !it.agree(is_present));
                records.any(|record| self.is_stranded(&record))
                    || is_gone
                    || self.waits_for_a_person(job)
            };
            // With an old disk, a home does not know whether another one needs the outcome.
            let can_answer = |home| {
                self.present().any(|(_, machine)| machine.id == home && !machine.has_old_disk)
            };
            if let Some((task, local)) =
                unheard.find(|(task, local)| can_answer(local.home.node) && !is_stranded(task.job))
            {
                let home = self.machine_of(local.home.node).unwrap_or(usize::MAX);
                return Err(format!("n{index}: n{home} does not acknowledge the end of {task}"));
            }
            if node.ledger().tasks() > 0 {
                let leases = node.ledger().tasks();
                return Err(format!("n{index}: {leases} leases have no task"));
            }
            let shown = node.ledger().gpus();
            if let Some(gpu) = shown.iter().find(|gpu| !gpu.is_free()) {
                return Err(format!("n{index}: {} is {:?}", gpu.uuid, gpu.health));
            }
            if shown.len() != machine.gpus.len() {
                return Err(format!("n{index} shows {} GPUs", shown.len()));
            }
            let mut waiting = node.controller().queue();
            if waiting.any(|waiting| !self.waits_for_ever(waiting.request.attempt.task(0))) {
                return Err(format!("n{index}: requests of unknown jobs are queued"));
            }
        }
        Ok(())
    }

    /// A job whose record this node stores, but that no node has as its own. Its home has an old
    /// disk.
    fn forgotten(&self, holder: &Node) -> Option<String> {
        let nodes = || self.present().filter_map(|(_, machine)| machine.node.as_ref());
        let has_home = |(job, replica): &(JobId, &Replica)| {
            // Without a majority of its holders, nobody can become its home.
            !replica.holders.agree(|holder| nodes().any(|node| node.id() == *holder))
                || nodes().any(|node| {
                    let home = node.replicas().home(*job);
                    // This node does not know the latest record.
                    node.jobs().find(*job).is_some() || home.is_some_and(|it| it != replica.home)
                })
        };
        let mut jobs = nodes().flat_map(|home| holder.replicas().jobs_of(home.id()));
        let (job, _) = jobs.find(|job| !has_home(job))?;
        Some(format!("no home knows {job}"))
    }

    /// A job of this home whose record is on fewer nodes than possible, and on which.
    fn with_few_holders(&self, home: &Node) -> Option<String> {
        let present = |node: &&NodeId| self.present().any(|(_, machine)| machine.id == **node);
        home.jobs().iter().filter(|job| !job.state.is_ended()).find_map(|job| {
            // A laptop keeps a job alone that can run only there.
            if job.spec.need.node == Some(home.id()) && home.report().always_on != Some(true) {
                return None;
            }
            let (spec, job) = (&job.spec, job.spec.id);
            let holders = home.replicas().holders(job).filter(|it| !it.is_empty())?;
            // Without a majority, nobody may choose others.
            let can_change = holders.agree(|node| present(&node));
            let most = match self.options.members.is_empty() && spec.detached {
                true => home.holders(job, vec![home.id()], false).len(),
                // Who may hold the job depends on its owner, and on whether it is attached.
                false => home.holders_of_new(spec).len(),
            };
            let has_few = can_change && holders.nodes.iter().filter(present).count() < most;
            let names = holders.nodes.iter().map(|node| self.machine_of(*node));
            has_few.then(|| format!("{job} is only on {:?}", names.collect::<Vec<_>>()))
        })
    }

    /// Whether a job is held, waits for a stranded job, or depends on machines that were removed:
    /// it was placed there and its home keeps trying to reach it, only they have the GPUs that it
    /// needs, or most of its holders were removed before they could be replaced. An expulsion ends
    /// the jobs that were placed on a machine, were submitted there and still wait, or have lost
    /// their majority.
    pub(super) fn is_stranded(&self, job: &JobRecord) -> bool {
        let nodes = self.present().filter_map(|(_, machine)| machine.node.as_ref());
        let mut batches = nodes.flat_map(|node| node.jobs().batches(job.spec.id));
        if batches.any(|batch| self.is_stranded(batch)) {
            return true;
        }
        let is_expelled = |node| self.decisions.expelled.contains(&node);
        // No job may wait for a temporary node or a retired server.
        let gone = |node| {
            !self.present().any(|(_, machine)| machine.id == node)
                && !self.is_temporary(node)
                && !self.decisions.retired.contains(&node)
        };
        let lack_majority = |holders: &Holders| {
            !holders.agree(|it| !gone(*it)) && holders.all().any(|it| gone(it) && !is_expelled(it))
        };
        if job.copy_of.is_some() {
            let nodes = self.present().filter_map(|(_, machine)| machine.node.as_ref());
            let records = nodes.filter_map(|node| node.jobs().find(job.spec.id));
            let mut originals = records.filter(|record| record.copy_of.is_none());
            return lack_majority(&job.holders)
                || self.waits_for_a_person(job.spec.id)
                || originals.any(|record| self.is_stranded(record));
        }
        let homes = self.present().filter_map(|(_, machine)| machine.node.as_ref());
        let mut holders =
            homes.filter_map(|node| node.replicas().holders(node.jobs().stored_with(job.spec.id)));
        if holders.any(lack_majority) {
            return true;
        }
        let nodes = job.spec.gang.as_ref().map_or(1, |gang| gang.nodes as usize);
        match &job.state {
            // They start again or end when their task has ended itself.
            JobState::Starting { .. } | JobState::Running { .. } if leaves_lost_nodes(job) => false,
            JobState::Starting { grant } => gone(grant.node) && !is_expelled(grant.node),
            JobState::Running { place, connected: false, .. } => {
                gone(place.node) && !is_expelled(place.node)
            }
            JobState::Waiting { .. } if job.spec.origin.is_some_and(is_expelled) => false,
            JobState::Waiting { .. }
                if job.spec.need.node.is_some_and(|it| self.is_temporary(it)) =>
            {
                false
            }
            JobState::Waiting { .. } => {
                let mut homes = self.present().filter_map(|(_, machine)| machine.node.as_ref());
                let home = homes.find(|node| {
                    node.jobs().find(job.spec.id).is_some_and(|record| record.copy_of.is_none())
                });
                // A new home does not know jobs that were lost with the one before.
                let is_stranded = |after: &After| {
                    let awaited = home.and_then(|home| home.jobs().find(after.job));
                    awaited.is_none_or(|awaited| self.is_stranded(awaited))
                };
                job.held
                    || job.spec.start.after.iter().any(is_stranded)
                    || self.could_fill(&job.spec, nodes) < nodes
                    || self.may_fit_only_removed(&job.spec, nodes)
                    || self.awaits_new_node(&job.spec, nodes)
            }
            _ => false,
        }
    }

    /// How many machines are left for a job on so many nodes. Laptops do not get it while servers
    /// that could run it may come back.
    fn could_fill(&self, spec: &JobSpec, nodes: usize) -> usize {
        let allowed = (0..self.options.gpus.len()).filter(|it| self.may_run(*it, spec.id));
        let all = allowed.filter(|it| self.machines[*it].could_fill(&spec.need));
        let is_enough = all.clone().filter(|machine| self.stays_on(*machine)).count() >= nodes;
        let open = all.filter(|machine| self.stays_on(*machine) || !is_enough);
        open.filter(|machine| !self.machines[*machine].gone_for_good).count()
    }

    /// Whether too few of the machines that are left fit a job, and a removed one might.
    fn may_fit_only_removed(&self, spec: &JobSpec, nodes: usize) -> bool {
        let job = spec.batch.as_ref().map_or(spec.id, |batch| batch.array);
        let fitting = self.fitting(job, &spec.need);

        let mut originals = self.machines[..self.options.gpus.len()].iter().enumerate();
        originals.any(|(removed, machine)| {
            let is_open = |other: &&usize| self.stays_on(**other) || !self.stays_on(removed);
            machine.gone_for_good
                && machine.could_fill(&spec.need)
                && fitting.iter().filter(is_open).count() < nodes
        })
    }

    /// Whether no member fits a job that was accepted because a temporary node might.
    fn awaits_new_node(&self, spec: &JobSpec, nodes: usize) -> bool {
        let job = spec.batch.as_ref().map_or(spec.id, |batch| batch.array);
        self.options.faults.has(Fault::Temporary) && self.fitting(job, &spec.need).len() < nodes
    }

    /// Waits until all temporary nodes have gone, and no member lists one or waits for one.
    fn forget_temporary_nodes(&mut self) {
        while self.violation().is_none() && self.present().any(|(_, it)| it.temporary.is_some()) {
            self.run(LOOK_EVERY);
        }
        let until = self.now + FORGOTTEN_WITHIN;
        while let Some(what) = self.trace_of_temporary().filter(|_| self.violation().is_none()) {
            if self.now >= until {
                self.checks.fail("gone_nodes_are_forgotten", what);
            }
            self.run(LOOK_EVERY * 30);
        }
    }

    /// A member that still knows a temporary node, and where.
    fn trace_of_temporary(&self) -> Option<String> {
        let temporary = self.machines.iter().enumerate().filter(|(_, it)| it.temporary.is_some());
        for (gone, machine) in temporary {
            for (index, node) in self.present().filter_map(|(at, it)| Some((at, it.node.as_ref()?)))
            {
                if node.directory().get(machine.id).is_some() {
                    return Some(format!("n{index} has n{gone} in its directory"));
                }
                if node.membership().is_alive(machine.id) {
                    return Some(format!("n{index} has n{gone} among its living members"));
                }
                let own = |job: &&JobRecord| job.copy_of.is_none() && !job.state.is_ended();
                let waits =
                    |job: &&JobRecord| node_of(job) == Some(machine.id) && !self.is_stranded(job);
                let batches = node.jobs().iter().flat_map(|job| node.jobs().batches(job.spec.id));
                let mut jobs = node.jobs().iter().chain(batches).filter(own);
                if let Some(job) = jobs.find(waits) {
                    return Some(format!("{} of n{index} waits for n{gone}", job.spec.id));
                }
            }
        }
        None
    }

    /// Whether a request belongs to a stranded job.
    fn waits_for_ever(&self, task: TaskId) -> bool {
        let homes = self.present().filter_map(|(_, machine)| machine.node.as_ref());
        let mut jobs = homes.filter_map(|node| node.jobs().find(task.job));
        jobs.any(|job| job.task() == task && !job.state.is_ended() && self.is_stranded(job))
    }

    /// Waits until the mesh has recovered, then runs a test job from every node that may submit.
    pub(crate) fn settle(&mut self) {
        self.forget_temporary_nodes();
        if !self.wait_for_rest(self.options.calm, "comes_to_rest") {
            return;
        }
        let homes = self.present().filter_map(|(_, machine)| machine.node.as_ref());
        let is_held = homes.flat_map(|node| node.jobs().iter()).any(|job| job.held);
        if is_held || self.machines.iter().any(|machine| machine.gone_for_good) {
            // Messages that were just sent to removed machines still have to fail, and users still
            // have to release the jobs that they hold.
            self.run(RETURN_WITHIN);
            if !self.wait_for_rest(self.options.calm, "comes_to_rest") {
                return;
            }
        }
        let is_lent = |at: Instant| self.now.since(at) < LENT_FOR;
        if self.machines.iter().any(|machine| machine.hid_gpus_at.is_some_and(is_lent)) {
            self.run(LENT_FOR);
        }
        let need = Need { gpus: 1, ..Need::default() };
        if !self.present().any(|(index, here)| here.could_fill(&need) && self.rights(index).node) {
            return;
        }
        let present = self.present().map(|(index, _)| index);
        let submitters: Vec<usize> = present.filter(|it| self.rights(*it).submit).collect();
        self.probes.clear();
        for machine in submitters {
            let job = JobId::from_bits(self.rng.random());
            let temper = Temper { runs: Duration::from_millis(100), ..Temper::default() };
            self.probes.push((machine, job));
            self.submit(machine, job, need.clone(), temper);
        }
        let until = self.now + PROBE_WITHIN;
        for (machine, job) in self.probes.clone() {
            loop {
                let node = self.machines[machine].node.as_ref();
                let state = node.and_then(|node| node.jobs().find(job)).map(|job| &job.state);
                if matches!(state, Some(JobState::Ended { .. })) {
                    break;
                }
                if self.now >= until {
                    let what = format!("after {PROBE_WITHIN:?}: a job of n{machine} is {state:?}");
                    self.checks.fail("works_again", what);
                }
                if self.violation().is_some() {
                    return;
                }
                self.run(LOOK_EVERY);
            }
        }
        // A new home may have found an earlier job only now, and may start it again.
        self.wait_for_rest(self.options.calm, "comes_to_rest");
    }

    /// When the last job may start whose user has chosen a later time. A new home may have found it
    /// only now.
    fn last_begin(&self) -> Option<Instant> {
        let nodes = self.present().filter_map(|(_, machine)| machine.node.as_ref());
        let waiting = nodes.flat_map(|node| node.jobs().iter()).filter(|job| !job.state.is_ended());
        let begins = waiting.filter_map(|job| job.spec.start.begin).map(|begin| begin.0);
        let wait = begins.max()?.checked_sub(self.wall().0)?;
        (wait > 0).then(|| self.now + Duration::from_millis(wait))
    }

    /// Checks that lost holders are replaced in time, counted from when the nodes agree again.
    fn check_holders(&mut self, few_since: &mut Option<Instant>) {
        let homes = || self.present().filter_map(|(_, machine)| machine.node.as_ref());
        let few = homes().find_map(|home| self.with_few_holders(home));
        match (few, *few_since) {
            (None, _) => *few_since = None,
            (Some(_), None) => *few_since = self.agreement().is_ok().then_some(self.now),
            (Some(what), Some(since)) if self.now.since(since) > HOLDERS_WITHIN => {
                self.checks.fail("holders_are_replaced", what);
            }
            _ => {}
        }
    }

    fn wait_for_rest(&mut self, within: Duration, rule: &'static str) -> bool {
        let mut until = self.now + within;
        let mut few_since = None;
        while let Err(what) = self.unrest() {
            self.check_holders(&mut few_since);
            until = self.last_begin().map_or(until, |begin| until.max(begin + within));
            if self.now >= until {
                self.checks.fail(rule, format!("after {within:?}: {what}"));
            }
            if self.violation().is_some() {
                return false;
            }
            self.run(LOOK_EVERY);
        }
        self.violation().is_none()
    }
}

/// Whether a job starts again elsewhere if its node does not answer.
fn leaves_lost_nodes(job: &JobRecord) -> bool {
    job.spec.task.as_ref().is_some_and(|task| task.contact_limit.is_some())
}
