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
use gpuvine::model::signed::{Key, Signed};
use gpuvine::model::task::AttemptId;
use gpuvine::model::terms::{LEAST_RUN, LeaseTerms, Notice, Terms};
use gpuvine::model::time::{Duration, Instant};
use indicatif::ProgressBar;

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
        let wait = progress
            .ends
            .checked_sub(job.submitted + job.runs)
            .filter(|_| !progress.nodes.is_empty());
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
            let gpu =
                |index| Gpu { uuid: GpuUuid(format!("{number}-{index}")), index, ..Gpu::default() };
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
            Event::End(index) => {
                self.change_leases(index, |lease| *lease = None);
                let progress = &mut self.progress[index];
                let nodes = progress.nodes.iter().map(|node| self.reports[*node].node);
                self.inputs.extend(nodes.map(Input::FleetChanged));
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

    fn submitter(&self, job: &Job, terms: Terms) -> Submitter {
        Submitter { node: self.homes[job.user.as_str()], in_mesh: false, terms }
    }

    fn request(&mut self, index: usize) {
        let (job, progress) = (&self.jobs[index], &self.progress[index]);
        let terms = Terms {
            grace_secs: job.is_preemptible.then_some(SAVES.as_secs() as u32),
            ran_secs: progress.ran.as_secs() as u32,
            waited_mins: ((self.now - job.submitted - progress.ran).as_secs() / 60) as u32,
            ..Terms::default()
        };
        let submitter = self.submitter(job, terms);
        let attempt = Attempt(1 + u64::from(progress.interruptions));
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
        let (job, progress) = (&self.jobs[index], &mut self.progress[index]);
        let grace_secs = job.is_preemptible.then_some(SAVES.as_secs() as u32);
        let terms =
            Terms::from(LeaseTerms::new(grace_secs, LEAST_RUN, progress.interruptions.into()));
        (progress.key, progress.started) = (Some(grants[0].value().key), self.now);
        progress.ends = self.now + job.runs + 2 * SAVES * progress.interruptions - progress.ran;
        self.agenda.insert((progress.ends, Event::End(index)));
        let protected = self.now + Duration::from_secs(terms.protected_secs.into());
        if job.is_preemptible && protected < progress.ends {
            self.agenda.insert((protected, Event::LeastRunIsOver(index)));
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
                (gpu.lease, gpu.seq) = (Some(lease.clone()), gpu.seq.next());
            }
        }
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

    fn change_terms(&mut self, index: usize, change: fn(&mut Terms)) {
        self.change_leases(index, |lease| {
            lease.iter_mut().flat_map(|it| &mut it.submitter).for_each(|it| change(&mut it.terms));
        });
        let first = self.progress[index].nodes.first();
        self.inputs.extend(first.map(|node| Input::FleetChanged(self.reports[*node].node)));
    }

    fn change_leases(&mut self, index: usize, change: impl Fn(&mut Option<LeaseView>)) {
        for node in self.progress[index].nodes.clone() {
            let leases = self.change(node).iter_mut().map(|gpu| &mut gpu.lease);
            leases
                .filter(|it| it.as_ref().is_some_and(|it| index_of(it.job) == index))
                .for_each(&change);
        }
    }

    /// Begins the next report of a node.
    fn change(&mut self, node: usize) -> &mut [Gpu] {
        let (report, times) = (&mut self.reports[node], &mut self.times[node]);
        times.count(&report.gpus, Instant::ZERO + self.now);
        report.gpu_time = times.list();

        &mut report.gpus
    }
}
