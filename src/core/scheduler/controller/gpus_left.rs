//! The GPUs that are left for the rest of the queue during one walk through it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::eligible_nodes::EligibleNodes;
use super::fleet::any_left;
use super::machines::Machines;
use crate::core::scheduler::eligibility::{Bookings, JobTerms};
use crate::core::scheduler::placement::{ALL, GpuMap, Placed, TakenGpus};
use crate::core::scheduler::queue::{Priority, User, Waiting};
use crate::model::control::ResourceRequest;
use crate::model::id::{GpuUuid, NodeId};
use crate::model::report::Report;
use crate::model::request::Need;
use crate::model::task::AttemptId;
use crate::model::time::{Duration, Instant};

/// Time between a grant and the end of its task, in addition to the task's time limit: the home may
/// use the grant late, and processes may take the kill grace to end.
pub(super) const BACKFILL_MARGIN: Duration = Duration::from_secs(60);

/// The reservations of one walk through the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct BackfillReservations {
    /// The nodes that requests had in view in the last walk, and in this one.
    pub(super) before: BTreeMap<AttemptId, Vec<NodeId>>,
    pub(super) nodes: BTreeMap<AttemptId, Vec<NodeId>>,
    /// The needs and the users that have a reservation.
    pub(super) needs: BTreeSet<Need>,
    pub(super) users: BTreeSet<User>,
    /// The reserved GPUs, and until when other tasks may use them.
    pub(super) gpus: GpuMap<Instant>,
}

impl BackfillReservations {
    /// Starts the next walk.
    pub(super) fn next(self) -> Self {
        Self { before: self.nodes, ..Self::default() }
    }

    /// Whether a GPU is reserved and must not be used by others until `end`; `None` if nobody knows
    /// when they end.
    pub(super) fn keep(&self, node: NodeId, gpu: &GpuUuid, end: Option<Instant>) -> bool {
        self.gpus.get(node, gpu).is_some_and(|until| end.is_none_or(|end| *until < end))
    }

    /// Keeps a GPU from all later requests.
    pub(super) fn close(&mut self, node: NodeId, gpu: &GpuUuid) {
        self.gpus.insert(node, gpu, Instant::ZERO);
    }

    /// Whether neither the need nor the user of a request has a reservation yet.
    pub(super) fn is_open_to(&self, Waiting { request, user, .. }: &Waiting) -> bool {
        !self.users.contains(user) && !self.needs.contains(&request.need)
    }

    /// The reserved nodes.
    #[cfg(test)]
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.nodes.values().flatten().copied().collect()
    }
}

/// A request while it is examined.
pub(super) struct Applicant<'a> {
    pub(super) waiting: &'a Waiting,
    pub(super) terms: JobTerms<'a>,
    /// The request within the limit of its user.
    pub(super) request: Cow<'a, ResourceRequest>,
    pub(super) nodes: EligibleNodes<'a>,
    /// The nodes that it does not get, because earlier attempts have failed there.
    pub(super) avoided: Vec<&'a Report>,
    pub(super) priority: Priority,
    pub(super) waited: Duration,
    pub(super) expected_run: Duration,
    pub(super) is_preemptible: bool,
    /// See [`Favoured`](crate::core::scheduler::queue::Favoured).
    pub(super) is_protected: bool,
    pub(super) is_overdue: bool,
    /// Why it does not join other runs on their GPU, for its user.
    pub(super) why_alone: Option<String>,
}

impl Applicant<'_> {
    /// Its terms, if it would really give way or not.
    pub(super) const fn terms(&self, is_preemptible: bool) -> JobTerms<'_> {
        JobTerms { is_preemptible, ..self.terms }
    }
}

pub(super) struct GpusLeft<'a> {
    pub(super) now: Instant,
    /// What open grants take.
    pub(super) held: TakenGpus,
    /// CPUs and memory that are kept for tasks, besides those in the reports.
    pub(super) machines: Machines,
    pub(super) reservations: BackfillReservations,
    pub(super) bookings: Bookings<'a>,
    /// The nodes whose version never lets a task give way.
    pub(super) old_nodes: Vec<NodeId>,
}

impl GpusLeft<'_> {
    /// Places all tasks of a request: on GPUs that are booked for its user, or else on those that
    /// nobody has a claim to, or else on any that it may use.
    pub(super) fn place(&mut self, job: &Applicant<'_>) -> Option<Vec<Placed>> {
        let (request, user, bookings) = (&job.request, job.waiting.user(), &self.bookings);
        let place = |is_wanted: &dyn Fn(NodeId, &GpuUuid) -> bool| {
            let taken =
                |node, gpu: &_| if is_wanted(node, gpu) { self.taken(job, node, gpu) } else { ALL };
            job.nodes.place(request, &self.machines, taken)
        };
        let any = place(&|_, _| true)?;
        let own = (!bookings.is_empty()).then(|| place(&|_, gpu| bookings.is_for(gpu, user)));
        let is_unclaimed = |node, gpu: &_| {
            !self.reservations.keep(node, gpu, None) && !bookings.is_for_others(gpu, user)
        };
        let is_claimed =
            any.iter().any(|(node, _, gpus)| gpus.iter().any(|it| !is_unclaimed(*node, &it.0)));
        let places =
            own.flatten().or_else(|| is_claimed.then(|| place(&is_unclaimed))?).unwrap_or(any);
        for (node, _, gpus) in &places {
            gpus.iter().for_each(|(gpu, _)| self.held.take(*node, gpu, request.need.share_of(gpu)));
            self.machines.keep(*node, request.need.machine);
        }
        Some(places)
    }

    /// How much of a GPU a request cannot get because of grants, reservations and bookings.
    pub(super) fn taken(&self, job: &Applicant<'_>, node: NodeId, gpu: &GpuUuid) -> u64 {
        let gives_way = job.is_preemptible && !self.old_nodes.contains(&node);
        let grace = job.request.terms().grace_secs.filter(|_| gives_way).map(u64::from);
        let end = |secs| self.now + Duration::from_secs(secs) + BACKFILL_MARGIN;
        let is_kept =
            self.reservations.keep(node, gpu, grace.or(job.request.time_limit_secs).map(end))
                || !self.bookings.is_empty() && !job.terms(gives_way).may_use(gpu, &self.bookings);
        if is_kept { ALL } else { self.held.taken(node, gpu) }
    }

    /// Whether no whole GPU is left for any request.
    pub(super) fn is_exhausted(&self, alive: &[&Report]) -> bool {
        let is_kept =
            |node, gpu: &_| self.reservations.keep(node, gpu, Some(self.now + BACKFILL_MARGIN));
        !any_left(
            alive,
            |node, gpu| if is_kept(node, gpu) { ALL } else { self.held.taken(node, gpu) },
        )
    }
}
