//! Plays the homes and the executors for the real controller. Messages take no time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gpuvine::core::mesh::gpu_time::GpuTimes;
use gpuvine::core::scheduler::controller::{Controller, Fleet, Input, Send};
use gpuvine::model::control::{Message, ResourceRequest};
use gpuvine::model::grant::Grant;
use gpuvine::model::id::{Attempt, GpuUuid, JobId, NodeId, OrderKey, Term};
use gpuvine::model::mandate::Submitter;
use gpuvine::model::outbox::Outbox;
use gpuvine::model::report::{Gpu, LeaseView, Report};
use gpuvine::model::request::Need;
use gpuvine::model::sharing::{CommandId, Run};
use gpuvine::model::signed::{Key, Signed};
use gpuvine::model::task::AttemptId;
use gpuvine::model::terms::{LEAST_RUN, LeaseTerms, Notice, Terms};
use gpuvine::model::time::{Duration, Instant};
use indicatif::ProgressBar;

use super::light;
use super::trace::Job;
use crate::scale::placement::{lease, node};

/// An interrupted job keeps its GPUs for so long to save, and needs as long to load again.
const SAVES: Duration = Duration::from_secs(30);

/// How often the controller looks at a queue in which nothing happens. Real homes make it look
/// every 15 s, which would only slow the replay down.
const LOOK_EVERY: Duration = Duration::from_mins(5);

/// The id of a task is the index of its job, followed by so many bits for its rank.
const RANK_BITS: u32 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    End(usize),
    LeastRunIsOver(usize),
    TakesMemory(usize),
    Submit(usize),
}

#[derive(Clone, Debug, Default)]
struct Progress {
    key: Option<OrderKey>,
    interruptions: u32,
    /// How long its earlier attempts have had GPUs.
    ran: Duration,
    started: Duration,
    ends: Duration,
    gives_way: bool,
    nodes: Vec<usize>,
    /// Whether it has failed beside other runs on its GPU.
    is_repeated: bool,
    /// How many jobs had its GPU when `ends` was computed.
    jobs_on_gpu: usize,
}

struct Cluster<'a> {
    jobs: &'a [Job],
    progress: Vec<Progress>,
    controller: Controller,
    reports: Vec<Report>,
    times: Vec<GpuTimes>,
    /// Each user submits on a machine of their own.
    homes: BTreeMap<&'a str, NodeId>,
    agenda: BTreeSet<(Duration, Event)>,
    inputs: VecDeque<Input>,
    /// The jobs for which the queue had no room.
    overflow: VecDeque<usize>,
    now: Duration,
}

/// How long each job waits on nodes with so many GPUs, and the number of interruptions.
pub(super) fn replay(
    jobs: &[Job],
    nodes: &[u32],
    bar: &ProgressBar,
) -> Result<(Vec<Duration>, u32), String> {
    let mut cluster = Cluster::new(jobs, nodes);
    while let Some((at, event)) = cluster.agenda.first().copied() {
        cluster.now = at.min(cluster.now + LOOK_EVERY);
        let now = Instant::ZERO + cluster.now;
        for (report, times) in cluster.reports.iter_mut().zip(&mut cluster.times) {
            if times.deadline(&report.gpus).is_some_and(|at| at <= now) {
                times.count(&report.gpus, now);
                report.gpu_time = times.list();
            }
        }
        if at == cluster.now {
            cluster.agenda.pop_first();
            cluster.on_event(event, bar);
        } else if cluster.controller.waiting() > 0 {
            cluster.inputs.push_back(Input::FleetChanged(cluster.reports[0].node));
        }
        cluster.run_controller();
    }
    let wait = |(job, progress): (&Job, &Progress)| {
        let wait = progress.ends.saturating_sub(job.submitted + job.runs);
        let wait = (!progress.nodes.is_empty()).then_some(wait);
        wait.ok_or_else(|| format!("line {}: the scheduler never starts this job", job.line))
    };
    let waits = jobs.iter().zip(&cluster.progress).map(wait).collect::<Result<_, _>>()?;
    Ok((waits, cluster.progress.iter().map(|it| it.interruptions).sum()))
}

fn task_id(index: usize, rank: u32) -> JobId {
    JobId::from_bits((index as u64) << RANK_BITS | u64::from(rank))
}

fn index_of(task: JobId) -> usize {
    (task.bits() >> RANK_BITS) as usize
}

impl<'a> Cluster<'a> {
    fn new(jobs: &'a [Job], nodes: &[u32]) -> Self {
        let report = |(number, gpus): (u64, &u32)| {
            let gpu = |index| Gpu {
                uuid: GpuUuid(format!("{number}-{index}")),
                index,
                memory_bytes: u64::from(light::GPU_MIB) << 20,
                ..Gpu::default()
            };
            Report { gpus: (0..*gpus).map(gpu).collect(), ..node(number, 0) }
        };
        let mut homes = BTreeMap::new();
        for job in jobs {
            let mut id = [1; 32];
            id[..8].copy_from_slice(&job.line.to_le_bytes());
            homes.entry(job.user.as_str()).or_insert(NodeId(id));
        }
        let submissions =
            jobs.iter().enumerate().map(|(at, job)| (job.submitted, Event::Submit(at)));
        Self {
            jobs,
            progress: vec![Progress::default(); jobs.len()],
            controller: Controller::new(Key::from_seed(&[1; 32])),
            reports: (0..).zip(nodes).map(report).collect(),
            times: nodes.iter().map(|_| GpuTimes::new(Vec::new(), Instant::ZERO)).collect(),
            homes,
            agenda: submissions.collect(),
            inputs: [Input::Elected { term: Term(1), members: Vec::new() }].into(),
            overflow: VecDeque::new(),
            now: Duration::ZERO,
        }
    }

    fn on_event(&mut self, event: Event, bar: &ProgressBar) {
        match event {
            Event::Submit(index) => self.request(index),
            Event::LeastRunIsOver(index) => self.change_terms(index, |it| it.protected_secs = 0),
            Event::TakesMemory(index) => self.take_memory(index),
            Event::End(index) => {
                self.end_leases(index);
                let progress = &mut self.progress[index];
                if !std::mem::take(&mut progress.gives_way) {
                    return bar.inc(1);
                }
                progress.ran += self.now - progress.started;
                progress.interruptions += 1;
                progress.nodes.clear();
                self.request(index);
            }
        }
    }

    /// A light job has started up. If its GPU is too full, it has to start again.
    fn take_memory(&mut self, index: usize) {
        let Some(mib) = self.jobs[index].shared_mib else { return };
        let neighbours = self.jobs_on_gpu_of(index).into_iter().filter(|other| *other != index);
        let has_memory =
            |other: &usize| self.progress[*other].started + light::STARTS_UP_FOR <= self.now;
        let used: u32 =
            neighbours.filter(has_memory).filter_map(|it| self.jobs[it].shared_mib).sum();
        if used + mib <= light::GPU_MIB {
            return self.change_terms(index, |terms| {
                terms.run.iter_mut().for_each(|run| run.measured = Some(light::measured(mib)));
            });
        }
        self.end_leases(index);
        let progress = &mut self.progress[index];
        self.agenda.remove(&(progress.ends, Event::End(index)));
        progress.is_repeated = true;
        progress.nodes.clear();
        self.request(index);
    }

    /// The jobs on the GPU of a light job, with that job.
    fn jobs_on_gpu_of(&self, index: usize) -> Vec<usize> {
        let nodes =
            self.progress[index].nodes.iter().filter(|_| self.jobs[index].shared_mib.is_some());
        let gpus = nodes.flat_map(|node| &self.reports[*node].gpus);
        let mut jobs = gpus.map(|gpu| gpu.leases().map(|lease| index_of(lease.job)).collect());
        jobs.find(|jobs: &Vec<usize>| jobs.contains(&index)).unwrap_or_default()
    }

    /// Moves the ends of the jobs on one GPU, whose number has changed.
    fn change_speeds(&mut self, on_gpu: &[usize]) {
        for index in on_gpu {
            let progress = &mut self.progress[*index];
            let before = std::mem::replace(&mut progress.jobs_on_gpu, on_gpu.len());
            let longer = light::slowdown(on_gpu.len()) / light::slowdown(before);
            self.agenda.remove(&(progress.ends, Event::End(*index)));
            if before != on_gpu.len() {
                progress.ends = self.now + (progress.ends - self.now).mul_f64(longer);
            }
            self.agenda.insert((progress.ends, Event::End(*index)));
        }
    }

    fn end_leases(&mut self, index: usize) {
        let mut neighbours = self.jobs_on_gpu_of(index);
        neighbours.retain(|other| *other != index);
        self.change_speeds(&neighbours);
        for node in self.progress[index].nodes.clone() {
            for gpu in self.change(node) {
                gpu.other_leases.retain(|lease| index_of(lease.job) != index);
                if gpu.lease.take_if(|lease| index_of(lease.job) == index).is_some() {
                    gpu.lease = gpu.other_leases.pop();
                }
            }
            self.inputs.push_back(Input::FleetChanged(self.reports[node].node));
        }
    }

    /// Set if a job is light. Each job counts as another command, whose size is not known.
    fn run(&self, index: usize) -> Option<Run> {
        let restarts = self.progress[index].is_repeated.into();
        self.jobs[index].shared_mib.map(|_| Run::new(CommandId(index as u32), restarts))
    }

    fn submitter(&self, job: &Job, terms: Terms) -> Submitter {
        Submitter { node: self.homes[job.user.as_str()], in_mesh: false, terms }
    }

    fn request(&mut self, index: usize) {
        let (job, progress) = (&self.jobs[index], &self.progress[index]);
        let terms = Terms {
            grace_secs: job.is_preemptible.then_some(SAVES.as_secs() as u32),
            ran_secs: progress.ran.as_secs() as u32,
            waited_mins: ((self.now - job.submitted - progress.ran).as_secs() / 60) as u32,
            run: self.run(index),
            ..Terms::default()
        };
        let submitter = self.submitter(job, terms);
        let attempt =
            Attempt(1 + u64::from(progress.interruptions) + u64::from(progress.is_repeated));
        let request = ResourceRequest {
            attempt: AttemptId { job: task_id(index, 0), attempt },
            need: Need { gpus: job.gpus_per_node(), ..Need::default() },
            owner: job.user.clone(),
            key: progress.key,
            priority: 0,
            time_limit_secs: job.limit.map(|limit| limit.as_secs()),
            refused: Vec::new(),
            excluded: Vec::new(),
            others: (1..job.nodes).map(|rank| task_id(index, rank)).collect(),
            submitter: Some(submitter),
        };
        self.inputs.push_back(Input::Received(submitter.node, Message::Request(request)));
    }

    fn run_controller(&mut self) {
        while let Some(input) = self.inputs.pop_front() {
            let fleet = Fleet { alive: self.reports.iter().collect(), ..Fleet::default() };
            let mut out = Outbox::new();
            self.controller.handle(input, &fleet, Instant::ZERO + self.now, &mut out);
            for Send(_, message) in out.drain() {
                match message {
                    Message::Granted(grant) => self.start(&[grant]),
                    Message::GrantedAll(grants) => self.start(&grants),
                    Message::Full { attempt } => self.overflow.push_back(index_of(attempt.job)),
                    other => {
                        if let Some((attempt, Notice::GiveWay(_))) = Notice::find(&other) {
                            self.interrupt(index_of(attempt.job));
                        }
                    }
                }
            }
        }
    }

    fn start(&mut self, grants: &[Signed<Grant>]) {
        let index = index_of(grants[0].value().job);
        let run = self.run(index);
        let (job, progress) = (&self.jobs[index], &mut self.progress[index]);
        let grace_secs = job.is_preemptible.then_some(SAVES.as_secs() as u32);
        let terms = Terms::from(
            LeaseTerms::new(grace_secs, LEAST_RUN, progress.interruptions.into()).with_run(run),
        );
        (progress.key, progress.started) = (Some(grants[0].value().key), self.now);
        progress.ends = self.now + job.runs + 2 * SAVES * progress.interruptions - progress.ran;
        self.agenda.insert((progress.ends, Event::End(index)));
        let protected = self.now + Duration::from_secs(terms.protected_secs.into());
        if job.is_preemptible && protected < progress.ends {
            self.agenda.insert((protected, Event::LeastRunIsOver(index)));
        }
        progress.jobs_on_gpu = 1;
        if run.is_some() && job.runs > light::STARTS_UP_FOR {
            self.agenda.insert((self.now + light::STARTS_UP_FOR, Event::TakesMemory(index)));
        }
        for grant in grants.iter().map(Signed::value) {
            let lease = LeaseView {
                attempt: grant.attempt,
                owner: job.user.clone(),
                home: grant.home,
                submitter: Some(self.submitter(job, terms)),
                max_secs: job.limit.map(|limit| limit.as_secs()),
                array: Some(task_id(index, 0)).filter(|first| *first != grant.job),
                ..lease(grant.job.bits())
            };
            let Some(node) = self.reports.iter().position(|it| it.node == grant.node) else {
                continue;
            };
            self.progress[index].nodes.push(node);
            self.inputs.push_back(Input::FleetChanged(grant.node));
            for gpu in self
                .change(node)
                .iter_mut()
                .filter(|it| grant.gpus.iter().any(|(uuid, _)| *uuid == it.uuid))
            {
                gpu.other_leases.extend(gpu.lease.replace(lease.clone()));
                gpu.seq = gpu.seq.next();
            }
        }
        self.change_speeds(&self.jobs_on_gpu_of(index));
        if let Some(next) = self.overflow.pop_front() {
            self.request(next);
        }
    }

    fn interrupt(&mut self, index: usize) {
        let progress = &mut self.progress[index];
        if !std::mem::replace(&mut progress.gives_way, true) {
            self.agenda.remove(&(progress.ends, Event::End(index)));
            self.agenda.insert((self.now + SAVES, Event::End(index)));
            self.change_terms(index, |it| it.gives_way = true);
        }
    }

    fn change_terms(&mut self, index: usize, change: impl Fn(&mut Terms)) {
        for node in self.progress[index].nodes.clone() {
            let gpus = self.change(node).iter_mut();
            let leases = gpus.flat_map(|gpu| gpu.lease.iter_mut().chain(&mut gpu.other_leases));
            let own = leases.filter(|lease| index_of(lease.job) == index);
            own.flat_map(|lease| &mut lease.submitter).for_each(|by| change(&mut by.terms));
        }
        let first = self.progress[index].nodes.first();
        self.inputs.extend(first.map(|node| Input::FleetChanged(self.reports[*node].node)));
    }

    /// Begins the next report of a node.
    fn change(&mut self, node: usize) -> &mut [Gpu] {
        let (report, times) = (&mut self.reports[node], &mut self.times[node]);
        times.count(&report.gpus, Instant::ZERO + self.now);
        report.gpu_time = times.list();

        &mut report.gpus
    }
}
