//! Chooses the preemptible jobs that give way to a waiting one.
//!
//! Jobs are added in the order of [`Victim::rank`] until the request would fit without them. Then
//! each is spared again if the others suffice, as in Kueue.
//!
//! Always true: the request fits without the chosen jobs, and would not if any of them stayed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::gpus_left::{Applicant, GpusLeft};
use super::running::{Started, Task};
use super::user_limits::UserLimits;
use super::{Current, Fleet};
use crate::core::scheduler::placement::{Placed, could_fill, place};
use crate::core::scheduler::queue::{GPU_SECS, GpuTime, Priority, Queue, User};
use crate::model::id::{JobId, NodeId};
use crate::model::order::CollectMap as _;
use crate::model::report::{Gpu, LeaseState, LeaseView, Report};
use crate::model::terms::{CheckedNodes, SHORT};
use crate::model::time::{Duration, Instant, WallTime};

/// An interruption that cannot be undone has to promise so many times as much as it costs, because
/// both are rough estimates.
const MARGIN: u32 = 4;

/// A job that has given way asks for GPUs again when its results have left its node. The jobs that
/// have started within this time before count as having passed it.
const ASKS_AGAIN_WITHIN: Duration = SHORT;

/// A job that was overdue runs for so long before it gives way to its equals again.
const SPARED_FOR: Duration = Duration::from_hours(4);

/// A running preemptible job with all its tasks, or a batch of an array.
struct Victim<'a> {
    tasks: Vec<(&'a Report, &'a LeaseView)>,
    user: User<&'a str>,
    priority: Priority,
    started: Option<&'a Started>,
    age: Duration,
    is_leaving: bool,
    is_over_limit: bool,
}

impl Victim<'_> {
    fn gpus(&self) -> impl Iterator<Item = (&Gpu, &LeaseView)> {
        self.tasks.iter().flat_map(|(report, lease)| {
            let gpus = report.gpus.iter().filter(|gpu| gpu.leases().any(|it| it.job == lease.job));
            gpus.map(|gpu| (gpu, *lease))
        })
    }

    /// In the unit of [`Fleet::gpus_in_use`].
    fn size(&self) -> u64 {
        self.gpus().map(|(gpu, lease)| gpu.part_of(lease, GPU_SECS)).sum()
    }

    fn ran(&self) -> Duration {
        self.age + Duration::from_secs(self.started.map_or(0, |it| it.terms.ran_secs).into())
    }

    /// Whether its interruption would probably save a job more waiting than it causes. That job is
    /// not preemptible, so this one waits for all of its run, with all GPUs. Without the
    /// interruption, that job waits for about as long as this one has run.
    fn is_worth_interrupting(&self, job: &Applicant<'_>) -> bool {
        let gpus = job.request.gpus().max(1);
        let caused = job.expected_run.saturating_mul(gpus.max(self.gpus().count() as u32));
        // The callers of a service wait, too.
        job.request.terms().is_replica
            || job.expected_run <= SHORT
            || self.ran().saturating_mul(gpus) / MARGIN >= caused
    }

    fn is_protected(&self) -> bool {
        !self.is_leaving && self.tasks.iter().any(|(_, it)| it.terms().protected_secs > 0)
    }

    /// Whether it runs on the workstation of a user, or on GPUs that are booked for them.
    fn is_on_gpus_of(&self, (account_on, user): User<&str>, left: &GpusLeft<'_>) -> bool {
        self.tasks.iter().any(|(it, _)| it.loan().is_some() && !it.is_borrowed_by(account_on, user))
            || !left.bookings.is_empty()
                && self.gpus().any(|(gpu, _)| left.bookings.is_for(&gpu.uuid, (account_on, user)))
    }

    /// The lowest gives way first. A job that has run long, on few GPUs, loses the least by it.
    fn rank(&self, is_owed: bool) -> impl Ord + use<> {
        let per_gpu = self.ran() / self.gpus().count().max(1) as u32;
        (!self.is_leaving, !is_owed, !self.is_over_limit, self.priority, Reverse(per_gpu))
    }
}

/// Where a request fits when some jobs have given way.
pub(super) struct Room {
    pub(super) places: Vec<Placed>,
    /// Their tasks that have not been told yet, as far as reports show.
    pub(super) tasks: Vec<Task>,
    pub(super) jobs: BTreeSet<JobId>,
    /// Whether the jobs stay until the home of the request has asked these nodes.
    pub(super) needs_preflight: bool,
}

/// The preemptible jobs that run, for one walk through the queue.
pub(super) struct Victims<'a> {
    queue: &'a Queue,
    all: Vec<Victim<'a>>,
    by_task: BTreeMap<Task, usize>,
    /// The GPUs that users and groups will hold, in the unit of [`Fleet::gpus_in_use`].
    gained: GpuTime<'a>,
    lost: GpuTime<'a>,
    /// The users with a task that was placed as preemptible, but has not agreed on its node.
    pub(super) distrusted: BTreeSet<User<&'a str>>,
}

impl<'a> Victims<'a> {
    pub(super) fn new(
        current: &'a Current,
        fleet: &'a Fleet<'_>,
        limits: &UserLimits<'a>,
        clocks: (Instant, WallTime),
    ) -> Self {
        let Current { queue, running, granted, .. } = current;
        let user_of = |it: &'a LeaseView| fleet.user(it.home, it.submitter, &it.owner);
        let (mut jobs, mut distrusted) = (BTreeMap::new(), BTreeSet::new());
        for report in &fleet.alive {
            for lease in report.leases() {
                if lease.terms().is_preemptible() {
                    jobs.entry((lease.home, lease.job, lease.attempt))
                        .or_insert_with(|| vec![(*report, lease)]);
                } else if running
                    .get(report.node, lease)
                    .is_some_and(|it| it.terms.is_preemptible())
                {
                    distrusted.insert(user_of(lease));
                }
            }
        }
        // The other tasks of a job over several nodes name its first. An array has no own task.
        for (report, it) in jobs.values().flatten().copied().collect::<Vec<_>>() {
            let first = it.array.filter(|first| *first != it.job);
            if let Some(tasks) = first.and_then(|first| jobs.get_mut(&(it.home, first, it.attempt)))
            {
                tasks.push((report, it));
                jobs.remove(&(it.home, it.job, it.attempt));
            }
        }
        jobs.retain(|_, tasks| {
            !tasks.iter().any(|(on, it)| running.is_stuck(on.node, it, clocks.0))
        });
        let (all, by_task, gained, lost) = Default::default();
        let mut this = Self { queue, all, by_task, gained, lost, distrusted };
        for (index, tasks) in jobs.into_values().enumerate() {
            let (node, first) = (tasks[0].0.node, tasks[0].1);
            let started = running.get(node, first);
            // A node may not know the user. An array would then preempt its own elements for ever.
            let user = started.map_or_else(|| user_of(first), |it| (it.user.0, it.user.1.as_str()));
            this.by_task.extend(tasks.iter().map(|(on, it)| ((on.node, it.attempt_id()), index)));
            let is_told = |(on, it): &(&Report, &LeaseView)| {
                it.terms().gives_way || running.is_asked((on.node, it.attempt_id()), clocks.0)
            };
            let is_leaving = tasks.iter().any(is_told)
                || tasks.iter().all(|(_, it)| it.state == LeaseState::Draining);
            this.all.push(Victim {
                tasks,
                user,
                priority: queue.priority(user, started.map_or(0, |it| it.priority)),
                started,
                age: running.age(node, first, clocks),
                is_leaving: false,
                is_over_limit: false,
            });
            if is_leaving {
                this.mark_leaving(index);
            }
        }
        if !this.is_empty() {
            fleet.gpus_in_use(granted.values()).for_each(|(user, gpus, _)| this.add(user, gpus));
            this.mark_over_limits(limits);
        }
        this
    }

    /// Of the jobs of a user or group beyond a limit, only the latest ones have borrowed GPUs.
    fn mark_over_limits(&mut self, limits: &UserLimits<'a>) {
        let all = self.all.iter_mut().filter_map(|it| Some((limits.tightest(it.user, true)?, it)));
        let mut limited: Vec<_> = all.collect();
        limited.sort_by_key(|(_, it)| (!it.is_leaving, it.age));
        let mut excess = BTreeMap::new();
        for (limit, victim) in limited {
            let excess = excess.entry(limit.of).or_insert_with(|| limit.excess());
            victim.is_over_limit = *excess > 0;
            *excess = excess.saturating_sub(victim.size());
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// A user gets GPUs.
    pub(super) fn add(&mut self, user: User<&'a str>, gpus: u64) {
        self.queue.charge(&mut self.gained, user, gpus);
    }

    fn mark_leaving(&mut self, index: usize) {
        let victim = &mut self.all[index];
        if !std::mem::replace(&mut victim.is_leaving, true) {
            self.queue.charge(&mut self.lost, victim.user, victim.size());
        }
    }

    /// How the GPUs of a user compare with those of another who gets some more, by their shares.
    fn compare(&self, user: User<&str>, other: User<&str>, more: u64) -> std::cmp::Ordering {
        let [(one, its_share), (two, share)] = match [user, other].map(|it| self.queue.account(it))
        {
            [one, two] if one == two => [(user, 1), (other, 1)],
            accounts => accounts,
        };
        let sum = |sums: &GpuTime<'_>, of| sums.get(&of).copied().unwrap_or(0);
        let held = |of| sum(&self.gained, of).saturating_sub(sum(&self.lost, of));
        held(one).saturating_mul(share).cmp(&(held(two) + more).saturating_mul(its_share))
    }

    /// Whether a job gives way to a waiting one once it has had its least run time.
    fn gives_way(&self, victim: &Victim<'_>, job: &Applicant<'_>, left: &GpusLeft<'_>) -> bool {
        let user = job.waiting.user();
        let has_claim = victim.is_on_gpus_of(user, left);
        if victim.is_leaving || has_claim != victim.is_on_gpus_of(victim.user, left) {
            return victim.is_leaving || has_claim;
        }
        if victim.is_over_limit && victim.user != user {
            return true;
        }
        // A task from before this controller may have as high a `--priority` as the request.
        let priority = match victim.started {
            Some(_) => victim.priority,
            None => self.queue.priority(victim.user, job.request.priority.max(0)),
        };
        if priority != job.priority
            || job.is_protected && victim.started.is_some_and(|it| it.is_guest)
        {
            return priority <= job.priority;
        }
        if victim.started.is_some_and(|it| it.was_overdue) && victim.age < SPARED_FOR {
            return false;
        }
        match job.is_preemptible {
            _ if job.is_overdue => true,
            true => self.gives_way_to_equal(victim, job),
            false => victim.is_worth_interrupting(job),
        }
    }

    /// Between two preemptible jobs. Most jobs are short, so a new job may show that it is. After
    /// that, the earlier job gets its GPUs back: long jobs gain nothing by taking turns. These are
    /// the two queues of Tiresias (Gu and others, 2019).
    fn gives_way_to_equal(&self, victim: &Victim<'_>, job: &Applicant<'_>) -> bool {
        let (user, terms) = (job.waiting.user(), job.request.terms());
        let is_long = victim.ran() >= SHORT;
        if terms.ran_secs == 0 {
            let gpus = u64::from(job.request.gpus()) * GPU_SECS;
            return is_long && !terms.is_element && self.compare(victim.user, user, 0).is_ge()
                || self.compare(victim.user, user, gpus).is_gt();
        }
        let has_passed = |it: &Started| {
            it.key > job.waiting.key && it.at + ASKS_AGAIN_WITHIN >= self.queue.arrived(job.waiting)
        };
        victim.started.is_some_and(has_passed)
            && match victim.user == user {
                true => is_long || u64::from(terms.ran_secs) < SHORT.as_secs(),
                false => is_long && self.compare(victim.user, user, 0).is_gt(),
            }
    }

    /// Whether a job would give way to a waiting one if that were expected to be short.
    pub(super) fn spares_some(&self, job: &Applicant<'_>, left: &GpusLeft<'_>) -> bool {
        let is_in_the_way = |(on, _): &(&Report, _)| {
            job.nodes.fleet.iter().any(|it| it.node == on.node) && could_fill(&job.request.need, on)
        };
        !job.is_preemptible
            && self.all.iter().any(|it| {
                it.priority == job.priority
                    && !it.is_worth_interrupting(job)
                    && !self.gives_way(it, job, left)
                    && it.tasks.iter().any(is_in_the_way)
            })
    }

    /// The tasks of all such jobs.
    pub(super) fn giving_way_to(&self, job: &Applicant<'_>, left: &GpusLeft<'_>) -> BTreeSet<Task> {
        let tasks =
            self.all.iter().filter(|it| self.gives_way(it, job, left)).flat_map(|it| &it.tasks);
        tasks.map(|(on, it)| (on.node, it.attempt_id())).collect()
    }

    /// Where one task of a request would be on a node without some jobs.
    fn place_without(
        &self,
        gone: &BTreeSet<usize>,
        report: &Report,
        job: &Applicant<'_>,
        left: &GpusLeft<'_>,
    ) -> Option<Placed> {
        let need = &job.request.need;
        let stays = |it: &LeaseView| {
            self.by_task
                .get(&(report.node, it.attempt_id()))
                .is_none_or(|index| !gone.contains(index))
        };
        let taken = |node, gpu: &_| job.nodes.taken(node, gpu, left.taken(job, node, gpu));
        // A copy of the report takes much longer than this count.
        let is_open = |gpu: &&Gpu| {
            need.shared || !gpu.leases().any(stays) && taken(report.node, &gpu.uuid) == 0
        };
        if report.gpus.iter().filter(is_open).count() < need.gpus as usize {
            return None;
        }
        let mut without = report.clone();
        without.gpuless_tasks.retain(stays);
        for gpu in &mut without.gpus {
            gpu.other_leases.retain(stays);
            gpu.lease = gpu.lease.take().filter(stays).or_else(|| gpu.other_leases.pop());
        }
        place(need, &left.machines.with_room(need, &[&without]), taken)
    }

    /// Chooses the jobs that give way to a request, if it can start then.
    pub(super) fn make_room(&mut self, job: &Applicant<'_>, left: &GpusLeft<'_>) -> Option<Room> {
        let may_go = |it: &Victim<'_>| !it.is_protected() && self.gives_way(it, job, left);
        let mut order: Vec<usize> =
            (0..self.all.len()).filter(|it| may_go(&self.all[*it])).collect();
        order.first()?;
        let user = job.waiting.user();
        order.sort_by_cached_key(|it| self.all[*it].rank(self.all[*it].is_on_gpus_of(user, left)));
        let mut gone = BTreeSet::new();
        let nodes =
            job.nodes.fleet.iter().map(|it| (it.node, self.place_without(&gone, it, job, left)));
        let mut places: BTreeMap<NodeId, Option<Placed>> = nodes.collect_map();
        let mut fits_if = |index: usize, is_gone: bool| {
            let _ = if is_gone { gone.insert(index) } else { gone.remove(&index) };
            for (report, _) in &self.all[index].tasks {
                places
                    .entry(report.node)
                    .and_modify(|it| *it = self.place_without(&gone, report, job, left));
            }
            places.values().flatten().nth(job.request.others.len()).is_some()
        };
        let last = order.iter().position(|index| fits_if(*index, true))?;
        for index in order[..last].iter().rev() {
            if !fits_if(*index, false) {
                fits_if(*index, true);
            }
        }
        let places: Vec<_> =
            places.into_values().flatten().take(1 + job.request.others.len()).collect();
        let nodes = CheckedNodes::of(places.iter().map(|(node, ..)| *node));
        let needs_preflight = job.request.terms().checked.is_some_and(|it| it != nodes)
            && gone.iter().any(|it| !self.all[*it].is_leaving);
        if !needs_preflight {
            gone.iter().for_each(|index| self.mark_leaving(*index));
        }
        let tasks = || gone.iter().flat_map(|index| &self.all[*index].tasks);
        let untold = tasks().filter(|(_, it)| !needs_preflight && !it.terms().gives_way);
        Some(Room {
            needs_preflight,
            places,
            tasks: untold.map(|(on, it)| (on.node, it.attempt_id())).collect(),
            jobs: tasks().map(|(_, it)| it.shown_job()).collect(),
        })
    }
}

/// The tasks on other nodes of the jobs that give way on this one, for example to its owner. A job
/// over several nodes can save only if all its tasks get their signal.
pub(super) fn partners(report: &Report, fleet: &Fleet<'_>) -> Vec<Task> {
    let job_of = |it: &LeaseView| (it.home, it.shown_job(), it.attempt);
    let leaving: BTreeSet<_> =
        report.leases().filter(|it| it.terms().gives_way).map(job_of).collect();
    let mut partners = Vec::new();
    for job in leaving {
        let all = fleet.alive.iter().flat_map(|on| on.leases().map(|it| (on.node, it)));
        let tasks: Vec<_> = all.filter(|(_, it)| job_of(it) == job).collect();
        // The batches of an array name it, too, but it has no task of its own.
        if tasks.iter().any(|(_, it)| it.job == job.1) {
            let untold = tasks.iter().filter(|(_, it)| !it.terms().gives_way);
            partners.extend(untold.map(|(node, it)| (*node, it.attempt_id())));
        }
    }
    partners
}
