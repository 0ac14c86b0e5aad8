//! Users, who submit, cancel and hold jobs.

use gpuvine::core::jobs::{self, After, ExpectedEnd, JobRecord, JobSpec, StartOptions};
use gpuvine::core::node::{Input, Node};
use gpuvine::model::array::{Array, Indexes};
use gpuvine::model::contact::ContactLimit;
use gpuvine::model::gang::Gang;
use gpuvine::model::id::JobId;
use gpuvine::model::platform::Requirements;
use gpuvine::model::request::Need;
use gpuvine::model::task::{TaskSpec, TimeLimit};
use gpuvine::model::time::{Duration, WallTime};
use rand::RngExt as _;

use super::notifier::notify;
use super::watched::Label;
use super::{Scope, World};
use crate::sim::invariants::Fact;
use crate::sim::machine::{Home, Temper};
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;

/// How long the daemon waits for an always-on home before it starts a job itself.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(10);

/// How long a task of an array runs at most.
const MOST_OF_A_BATCH: Duration = Duration::from_secs(1);

/// Gives some jobs a priority, some a time limit, and lets some start again. Taken from the job's
/// id, so that the other choices of a seed remain the same.
fn ranked(job: JobId, temper: Temper) -> Temper {
    let priority = match job.bits() % 8 {
        0 => 5,
        1 => -5,
        _ => 0,
    };
    // The longest task runs for 40 s and may take as long to end.
    let limit_secs = (job.bits() / 8).is_multiple_of(2).then_some(100 + job.bits() / 16 % 400);
    // Only detached jobs start again.
    let again = if temper.detached { job.bits() / 1_024 % 4 } else { 0 };
    let retries = if again % 2 == 1 { 2 } else { 0 };
    let contact_limit = (again >= 2).then(|| ContactLimit(10 + job.bits() / 4_096 % 10));
    // Long enough to lose contact.
    let least = contact_limit.map_or(Duration::ZERO, |limit| limit.time() * 2);
    let runs = temper.runs.max(least);
    let temper = Temper { runs, priority, limit_secs, retries, contact_limit, ..temper };
    // Few of the jobs that may start again are arrays.
    let others = if again > 0 { 3 } else { 2 };
    if (job.bits() / 524_288) % 6 == 1 {
        let nodes = 2 + (job.bits() / 4_194_304 % 2) as u32;
        let keep_going = (job.bits() / 8_388_608).is_multiple_of(4);
        let contact_limit = Some(ContactLimit(10 + job.bits() / 4_096 % 10));
        let (leaves_lost_nodes, limit_secs) = (again >= 2, None);
        return Temper {
            nodes,
            keep_going,
            contact_limit,
            leaves_lost_nodes,
            limit_secs,
            ..temper
        };
    }
    if !temper.detached || (job.bits() / 65_536) % others != 1 {
        return temper;
    }
    // An array. Its tasks are short, because there are many, or there are few.
    let elements = job.bits() / 131_072 % if contact_limit.is_some() { 3 } else { 12 };
    let (elements, runs) = (1 + elements as u32, runs.min(MOST_OF_A_BATCH).max(least));
    Temper { elements, runs, lingers: Duration::ZERO, unkillable: Duration::ZERO, ..temper }
}

/// Lets some jobs share their GPU, also taken from the job's id.
fn shared(job: JobId, need: Need) -> Need {
    let drawn = job.bits() / 268_435_456 % 16;
    match need.gpus {
        // All GPUs have at least 40 GiB.
        1 if drawn < 5 => Need { shared: true, memory_bytes: Some((8 * drawn + 8) << 30), ..need },
        _ => need,
    }
}

impl World {
    /// Schedules what users do during the fault phase.
    pub(crate) fn plan_work(&mut self) {
        let span = u64::try_from(self.options.chaos.as_millis()).unwrap_or(u64::MAX).max(1);
        let mut rng = self.options.rng(4);
        for _ in 0..self.options.jobs {
            let after = Duration::from_millis(self.rng.random_range(0..span));
            let machine = self.rng.random_range(0..self.machines.len());
            let at = Scope::Daemon { machine, life: None };
            let job = JobId::from_bits(self.rng.random());
            let (need, mut temper) = (self.draw_need(), self.draw_temper());
            if self.options.faults.has(Fault::Preempt) && job.bits() >> 40 & 1 == 1 {
                (temper.detached, temper.grace_secs) = (true, Some(5));
            }
            let is_special = self.options.faults.has(Fault::Cancel) && temper.detached;
            if is_special && rng.random_bool(0.3) {
                temper.begins = Duration::from_millis(rng.random_range(0..90_000));
            }
            let ends = [ExpectedEnd::Any, ExpectedEnd::Failure, ExpectedEnd::Success];
            if is_special && rng.random_bool(0.3) {
                temper.after = Some(ends[rng.random_range(0..ends.len())]);
            }
            if is_special && rng.random_bool(0.3) {
                let wait = Duration::from_millis(rng.random_range(0..5_000));
                temper.held = wait < Duration::from_secs(2);
                self.schedule(after + wait, at, move |world| world.hold(machine, job, true));
                let wait = wait + Duration::from_millis(rng.random_range(0..20_000));
                self.schedule(after + wait, at, move |world| world.hold(machine, job, false));
            }
            let temper = self.notifying(job, ranked(job, temper));
            let (need, temper) = self.with_software(job, shared(job, need), temper);
            let temper = self.with_sharing(job, &need, temper);
            if temper.shares && temper.elements > 0 {
                self.plan_rival(machine, job, after);
            }
            self.schedule(after, at, move |world| world.submit(machine, job, need, temper));
            if self.options.faults.has(Fault::Cancel) && temper.elements > 2 {
                let index = (job.bits() / 2_097_152) as u32 % temper.elements;
                let wait = Duration::from_millis(job.bits() / 33_554_432 % 3_000);
                let cancel = jobs::Input::CancelElement { array: job, index, now: false };
                self.schedule(after + wait, at, move |world| {
                    world.checks.see(&Fact::Cancelled { job });
                    world.input(machine, Input::Job(cancel));
                });
            }
            if self.options.faults.has(Fault::Cancel) && self.rng.random_bool(0.2) {
                // Half of them very early, to cover every state of a job.
                let wait = match self.rng.random_bool(0.5) {
                    true => Duration::from_micros(self.rng.random_range(0..30_000)),
                    false => Duration::from_millis(self.rng.random_range(0..20_000)),
                };
                let now = self.rng.random_bool(0.3);
                self.schedule(after + wait, at, move |world| world.cancel(machine, job, now));
            }
        }
    }

    fn draw_need(&mut self) -> Need {
        let gpus = match self.rng.random_range(0..20) {
            0 | 1 => 0,
            2..=4 => 2,
            5 => 3,
            6 => 99,
            _ => 1,
        };
        let model = match self.rng.random_range(0..10) {
            0 => Some("h100".into()),
            1 => Some("a100".into()),
            _ => None,
        };
        let pinned = self.rng.random_bool(0.05);
        let node = pinned.then(|| self.rng.random_range(0..self.machines.len()));
        let node = node.map(|machine| self.machines[machine].id);
        Need { gpus, model, node, ..Need::default() }
    }

    pub(super) fn draw_temper(&mut self) -> Temper {
        let stubborn = self.options.faults.has(Fault::Stubborn);
        let mut odd = |chance: f64| stubborn && self.rng.random_bool(chance);
        let (ignores_term, lingers, unkillable) = (odd(0.3), odd(0.2), odd(0.05));
        let mut upto = |on: bool, millis: u64| match on {
            true => Duration::from_millis(self.rng.random_range(1..millis)),
            false => Duration::ZERO,
        };
        let (lingers, unkillable) = (upto(lingers, 8_000), upto(unkillable, 30_000));
        let runs = match self.rng.random_range(0..10) {
            0..=3 => Duration::from_micros(self.rng.random_range(500..50_000)),
            4..=7 => Duration::from_millis(self.rng.random_range(50..5_000)),
            _ => Duration::from_millis(self.rng.random_range(5_000..40_000)),
        };
        let code = self.rng.random_range(0..4);
        let writes = self.rng.random_range(0..5);
        let input = if self.rng.random_bool(0.3) { self.rng.random_range(1..12) } else { 0 };
        let detached = self.rng.random_bool(0.25);
        Temper {
            runs,
            code,
            ignores_term,
            lingers,
            unkillable,
            writes,
            input,
            detached,
            ..Temper::default()
        }
    }

    /// Schedules more jobs during the stay of a temporary node, so that the servers are busy. A few
    /// of them are bound to that node.
    pub(super) fn plan_work_for(&mut self, temporary: usize, stay: Duration) {
        let node = self.machines[temporary].id;
        for _ in 0..self.rng.random_range(2..10) {
            let after = stay.mul_f64(self.rng.random_range(0.0..1.0));
            let machine = self.rng.random_range(0..self.options.gpus.len());
            let job = JobId::from_bits(self.rng.random());
            let temper = Temper { detached: self.rng.random_bool(0.8), ..self.draw_temper() };
            let need = Need { gpus: 1, ..Need::default() };
            let (mut need, temper) = self.with_software(job, need, ranked(job, temper));
            let is_bound = self.rng.random_bool(0.2);
            self.schedule(after, Scope::Daemon { machine, life: None }, move |world| {
                let directory = world.machines[machine].node.as_ref().map(Node::directory);
                let is_known = directory.is_some_and(|directory| directory.get(node).is_some());
                need.node = (is_bound && is_known).then_some(node);
                if world.striking {
                    world.submit(machine, job, need, world.notifying(job, temper));
                }
            });
        }
    }

    /// Submits a random detached job for one GPU. It may begin only after some minutes.
    pub(super) fn submit_for_any_server(&mut self, machine: usize) -> JobId {
        let job = JobId::from_bits(self.rng.random());
        let begins = Duration::from_secs(self.rng.random_range(0..600_u64).saturating_sub(300));
        let temper = ranked(job, Temper { detached: true, begins, ..self.draw_temper() });
        let temper = self.notifying(job, Temper { nodes: 0, ..temper });
        self.submit(machine, job, Need { gpus: 1, ..Need::default() }, temper);
        job
    }

    pub(crate) fn submit(&mut self, machine: usize, job: JobId, mut need: Need, temper: Temper) {
        // The local API refuses all jobs without the role `submit`. Attached jobs skip that check
        // here, so that the other nodes have to refuse them.
        if temper.detached && !self.rights(machine).submit {
            return;
        }
        need.node.take_if(|_| temper.nodes > 1);
        let avoids_temporary = self.options.faults.has(Fault::Temporary)
            && need.node.is_none()
            && job.bits() >> 44 & 3 == 1;
        let temper = self.with_window(machine, job, Temper { avoids_temporary, ..temper });
        let spec = self.spec(machine, job, need, temper);
        let here = &mut self.machines[machine];
        let has_room = |node: &&Node| node.jobs().has_room_for(&spec.owner);
        let Some(node) = here.node.as_ref().filter(has_room) else { return };
        let holders = if temper.detached { node.holders_of_new(&spec) } else { Vec::new() };
        if !temper.detached {
            here.memory.homes.insert(job, Home::new(Some(temper.input)));
        } else if !holders.contains(&node.id()) {
            let keep = Input::Job(jobs::Input::Keep(job));
            self.later(machine, HANDED_OVER_WITHIN, move |world| world.input(machine, keep));
        }
        self.say(machine, "submits", format_args!("{job}, {} GPUs", spec.need.gpus));
        let homes = holders.iter().filter_map(|node| self.machine_of(*node)).chain([machine]);
        let homes: Vec<usize> = homes.collect();
        self.checks.see(&Fact::Submitted { homes: &homes, job, need: &spec.need, temper: &temper });
        self.tempers.insert(job, temper);
        self.submitters.insert(job, machine);
        self.note_open_machines(job, &spec.need, temper);
        if temper.lasts {
            self.open_window(machine, job, temper);
        }
        self.input(machine, Input::Job(jobs::Input::Submit(Box::new(spec), holders)));
    }

    /// The job for which a new one of this machine waits, if it waits for any.
    fn latest_job(&self, machine: usize) -> Option<&JobRecord> {
        self.machines[machine].node.as_ref()?.jobs().iter().last()
    }

    fn spec(&self, machine: usize, job: JobId, need: Need, temper: Temper) -> JobSpec {
        let user = self.user(machine);
        let detached = temper.detached;
        let latest = self.latest_job(machine);
        let after = temper.after.zip(latest).map(|(end, it)| After { job: it.spec.id, end });
        let (after, held) = (after.into_iter().collect(), temper.held);
        let time_limit = temper.limit_secs.map(|secs| TimeLimit { secs, warning: None });
        let restarts = self.sabotage != Some(Sabotage::ForgetRestarts);
        let contact_limit = temper.contact_limit.filter(|_| restarts || temper.nodes > 1);
        let packages = temper.software.map(|_| b"uv.lock".to_vec().into());
        let task = TaskSpec { time_limit, contact_limit, packages, ..TaskSpec::default() }
            .with_grace(temper.grace_secs);
        let invents_sharing =
            self.sabotage == Some(Sabotage::InventSharing) && need.takes_whole_gpus();
        let task = if temper.shares || invents_sharing { task.with_measured_share() } else { task };
        let has_holders = detached || temper.lasts;
        let has_task = has_holders
            || time_limit.is_some()
            || contact_limit.is_some()
            || task.packages.is_some();

        let mut command_line = self.service.command_line(job);
        let avoids_temporary =
            temper.avoids_temporary && self.sabotage != Some(Sabotage::HideRequirements);
        let requirements = Requirements { avoids_temporary, ..self.stated_requirements(temper) };
        if requirements != Requirements::default() {
            command_line.get_or_insert_default().details.requirements = requirements;
        }

        let (priority, retries) = (temper.priority, temper.retries);
        let at_once = (job.bits().is_multiple_of(3) && !temper.is_service).then_some(2);
        let delay = u64::try_from(temper.begins.as_millis()).unwrap_or(u64::MAX);
        let begin = (delay > 0).then(|| WallTime(self.wall().0 + delay));
        let Label { owner, name } = self.label(job);
        JobSpec {
            id: job,
            in_mesh: user.is_some(),
            owner: user.unwrap_or(owner),
            name,
            need,
            task: has_task.then(|| task.into()),
            directory: None,
            command_line: command_line.map(Box::new),
            submitted: self.wall(),
            detached,
            origin: detached.then_some(self.machines[machine].id),
            secret: if has_holders { job.bits() } else { 0 },
            start: StartOptions { begin, after, retries, held },
            array: (temper.elements > 0)
                .then(|| Array { indexes: Indexes::first(temper.elements), at_once }),
            batch: None,
            gang: (temper.nodes > 1).then_some(Gang {
                nodes: temper.nodes,
                keep_going: temper.keep_going,
                leaves_lost_nodes: temper.leaves_lost_nodes,
                member: None,
            }),
            priority,
            notify: notify(temper.notify_on),
        }
    }

    /// Submits a random detached job that the always-on machines can run, or none.
    pub(super) fn submit_for_the_night(&mut self, machine: usize) -> JobId {
        let job = JobId::from_bits(self.rng.random());
        let need = Need { node: None, ..self.draw_need() };
        // A job may still be held, because an old disk has lost its release.
        let can_end = self.latest_job(machine).is_none_or(|awaited| !self.is_stranded(awaited));
        let after = (self.rng.random_bool(0.2) && can_end).then_some(ExpectedEnd::Any);
        let lasts = self.options.faults.has(Fault::HandOver) && self.rng.random_bool(0.5);
        let mut temper = Temper { detached: !lasts, lasts, after, ..self.draw_temper() };
        if lasts {
            // Nobody types at night.
            temper.input = 0;
        }
        // Several tasks without GPUs may need more nodes than there are servers.
        // Without GPUs, a job may also fit only a laptop.
        let (need, temper) = match need.gpus {
            0 => (need, temper),
            _ => self.with_software(job, need, ranked(job, temper)),
        };
        self.submit(machine, job, shared(job, need), self.notifying(job, temper));
        job
    }

    pub(crate) fn hold(&mut self, machine: usize, job: JobId, held: bool) {
        if !held {
            self.checks.see(&Fact::Released { job });
        }
        self.say(machine, "holds", format_args!("{job} held={held}"));
        self.input(machine, Input::Job(jobs::Input::Hold { job, held }));
        if self.sabotage == Some(Sabotage::ForgetHolds) {
            let release = Input::Job(jobs::Input::Hold { job, held: false });
            self.later(machine, Duration::from_secs(1), move |world| world.input(machine, release));
        }
    }

    pub(crate) fn cancel(&mut self, machine: usize, job: JobId, now: bool) {
        self.checks.see(&Fact::Cancelled { job });
        self.say(machine, "cancels", format_args!("{job} now={now}"));
        self.input(machine, Input::Job(jobs::Input::Cancel { job, now }));
    }
}
