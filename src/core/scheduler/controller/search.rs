//! One walk through the queue: grants what fits, makes room where jobs give way, and says why the
//! other requests wait.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use super::backfill_reservations::{Outlook, Remaining};
use super::eligible_nodes::EligibleNodes;
use super::gpus_left::{Applicant, BackfillReservations, GpusLeft};
use super::joining::{Joined, SharedGpus};
use super::preemption::{Room, Victims};
use super::running::{Started, Task};
use super::user_limits::UserLimits;
use super::wait_reasons::{Known, Wait, WaitReasonCache};
use super::{Current, Fleet, Granted, Send, TOLD_MAX, notes};
use crate::core::scheduler::eligibility::Bookings;
use crate::core::scheduler::placement::Placed;
use crate::core::scheduler::queue::{GPU_SECS, Waiting};
use crate::model::compat::features::Feature;
use crate::model::control::Message;
use crate::model::id::{GpuUuid, NodeId};
use crate::model::platform::Platforms;
use crate::model::report::{LeaseView, Report};
use crate::model::request::{Need, UserLimit, WaitReason};
use crate::model::signed::Key;
use crate::model::task::AttemptId;
use crate::model::temporary::TemporaryTickets;
use crate::model::terms::Standing;
use crate::model::time::{Instant, WallTime};

/// What a search has found.
#[derive(Default)]
pub(super) struct Decisions {
    /// The requests that leave the queue, with their answers.
    pub(super) done: Vec<(AttemptId, Send)>,
    pub(super) granted: Vec<(Granted, Started)>,
    pub(super) reasons: Vec<(AttemptId, WaitReason)>,
    pub(super) standings: Vec<(AttemptId, Standing)>,
    /// The tasks that have to give way, each with the user who needs its place.
    pub(super) give_way: Vec<(Task, String)>,
    pub(super) reservations: BackfillReservations,
    pub(super) protected: Vec<AttemptId>,
    pub(super) cleared: Vec<AttemptId>,
    /// Whether the overdue request still waits, and has GPUs reserved.
    pub(super) serves_overdue: bool,
    pub(super) walked: usize,
}

pub(super) struct Search<'a> {
    current: &'a Current,
    fleet: &'a Fleet<'a>,
    key: &'a Key,
    lost: &'a BTreeSet<NodeId>,
    platforms: &'a Platforms,
    tickets: &'a TemporaryTickets,
    wall: WallTime,
    left: GpusLeft<'a>,
    limits: UserLimits<'a>,
    victims: Victims<'a>,
    shared: SharedGpus<'a>,
    waits: WaitReasonCache<'a>,
    /// The first request that waits for GPUs.
    first: Option<&'a Waiting>,
    /// The needs of which a request was told its probable node.
    announced: BTreeSet<&'a Need>,
    /// The requests that wait for GPUs, each with its index in the reasons of `decisions`.
    queued: BTreeMap<AttemptId, usize>,
    /// Whether one of them is for the elements of an array.
    has_arrays: bool,
    /// Requests that wait only because of limits. No others wait behind them.
    limited: usize,
    /// Whether no whole GPU can be had. The rest of a long queue is then not examined.
    is_exhausted: bool,
    decisions: Decisions,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        current: &'a Current,
        fleet: &'a Fleet<'a>,
        (key, lost): (&'a Key, &'a BTreeSet<NodeId>),
        (platforms, tickets): (&'a Platforms, &'a TemporaryTickets),
        reservations: BackfillReservations,
        (now, wall): (Instant, WallTime),
    ) -> Self {
        let left = GpusLeft {
            now,
            held: current.granted_gpus(),
            machines: current.granted.values().collect(),
            reservations,
            bookings: Bookings::new(current.queue.rules(), wall),
            old_nodes: fleet
                .alive
                .iter()
                .filter(|report| !report.supports(Feature::Preemption))
                .map(|it| it.node)
                .collect(),
        };
        let limits = UserLimits::new(fleet, current.granted.values());
        let victims = Victims::new(current, fleet, &limits, (now, wall));
        let is_by_user = !victims.is_empty()
            || !victims.distrusted.is_empty()
            || !current.queue.rules().is_empty()
            || fleet.gpus_per_user.is_some()
            || fleet.alive.iter().any(|it| it.allow_users.is_some() || it.loan().is_some());
        Self {
            current,
            fleet,
            key,
            lost,
            platforms,
            tickets,
            wall,
            left,
            limits,
            victims,
            shared: SharedGpus::new(current, fleet),
            waits: WaitReasonCache::new(is_by_user, platforms),
            first: None,
            announced: BTreeSet::new(),
            queued: BTreeMap::new(),
            has_arrays: false,
            limited: 0,
            is_exhausted: false,
            decisions: Decisions::default(),
        }
    }

    pub(super) fn run(mut self) -> Decisions {
        let mut walk = self.current.walk(self.fleet);
        while let Some((ahead, waiting)) = walk.next(|it| {
            let needs_free_gpu = it.request.need.takes_whole_gpus() && !it.request.may_join();
            self.is_exhausted && needs_free_gpu || self.waits.must_wait(it)
        }) {
            let ahead = ahead.saturating_sub(self.decisions.done.len() + self.limited);
            self.examine(waiting, u32::try_from(ahead).unwrap_or(u32::MAX));
        }
        if self.has_arrays {
            self.count_arrays_once();
        }
        Decisions { walked: walk.length, reservations: self.left.reservations, ..self.decisions }
    }

    /// Corrects the numbers of jobs ahead, for which the walk has counted requests.
    fn count_arrays_once(&mut self) {
        for (attempt, jobs) in self.current.jobs_ahead(&self.queued, self.fleet) {
            if let WaitReason::Busy { ahead, .. } | WaitReason::Behind { ahead, .. } =
                &mut self.decisions.reasons[self.queued[&attempt]].1
            {
                *ahead = jobs;
            }
        }
    }

    /// Why a request waits, if that is known without examining it.
    fn known(&self, waiting: &'a Waiting) -> Option<(Wait, Option<String>)> {
        if self.current.favoured.iter().any(|it| it == waiting.request.attempt) {
            return None;
        }
        let is_no_better = |it: &&Known| {
            it.served == self.decisions.done.len()
                && (it.could_reserve || !self.left.reservations.is_open_to(waiting))
        };
        let known =
            self.waits.get(waiting).filter(is_no_better).map(|it| (it.wait, it.note.clone()));
        known.or_else(|| self.waits.has_enough_of(waiting).then_some((Wait::Behind, None)))
    }

    fn examine(&mut self, waiting: &'a Waiting, ahead: u32) {
        let (Current { queue, favoured, .. }, request, user) =
            (self.current, &waiting.request, waiting.user());
        let terms = waiting.job_terms(self.platforms);
        // A job that has given way continues on the terms on which it has started.
        let cap = terms.time_cap(queue.rules());
        if let Some(cap) = cap.filter(|_| request.terms().ran_secs == 0) {
            return self.hold_back(waiting, None, Some(cap.to_string()));
        }
        // Only new requests can be infeasible: for those that already wait, a node existed.
        let is_new = waiting.told.is_none() && request.key.is_none();
        let is_preemptible =
            request.terms().is_preemptible() && !self.victims.distrusted.contains(&user);
        let tightest = self.limits.tightest(user, request.terms().is_preemptible());
        let reached = tightest.and_then(|it| it.reached(waiting));
        if let Some((wait, note)) =
            self.known(waiting).filter(|_| !is_new && (is_preemptible || reached.is_none()))
        {
            return self.tell(waiting, wait.reason(ahead, None), Vec::new(), note);
        }
        // A run that joins others gives its user no further GPU.
        let only_joins = request.may_join()
            && !is_preemptible
            && reached.is_some_and(|limit| limit.used <= limit.limit);
        let is_open = |node: &&Report| {
            only_joins
                || is_preemptible && node.supports(Feature::Preemption)
                || tightest.is_none_or(|it| it.allows(waiting, node))
        };
        let mut nodes = self.fleet.open_to(request, &terms);
        nodes.retain(|node| is_open(node) && terms.outlasts(node, &self.left.bookings).is_none());
        let mut nodes = EligibleNodes::new(request, &terms, &nodes, self.lost);
        let avoided = terms.avoid(request.terms().avoided, &mut nodes.fleet, &self.left.bookings);
        let mut job = Applicant {
            waiting,
            terms,
            request: tightest.map_or(Cow::Borrowed(request), |it| it.narrow(request)),
            nodes,
            avoided,
            priority: queue.priority(user, request.priority),
            waited: queue.waited(waiting, self.left.now),
            expected_run: self.current.running.expected_run(waiting),
            is_preemptible,
            is_protected: favoured.protected.contains(&request.attempt),
            is_overdue: favoured.overdue == Some(request.attempt),
            why_alone: None,
        };
        if !only_joins && let Some(places) = self.left.place(&job) {
            self.charge(waiting, &places);
            return self.grant(&job, places, false);
        }
        match self.shared.join(&job, &mut self.left) {
            Ok(Joined { place, has_passed }) => return self.grant(&job, vec![place], has_passed),
            Err(why) => job.why_alone = why,
        }

        let limit = self.limits.limit(user).filter(|_| !request.terms().is_preemptible());
        if let Err(answer) = self.fleet.check(request, &terms, limit, is_new)
            && !(answer.as_deref().is_none_or(lacks_nodes) && self.may_get_new_node(&job))
        {
            return self
                .decisions
                .done
                .extend(answer.map(|it| (request.attempt, Send(waiting.home, *it))));
        }
        if reached.is_some() && !is_preemptible {
            self.waits.note_limited(waiting);
            let (fleet, limits) = (self.fleet, &self.limits);
            self.shared.note_limited(|run| {
                let user = fleet.user(run.home, run.submitter, &run.owner);
                tightest.is_some_and(|limit| limits.applies_to(user, limit))
            });
            let group = tightest.filter(|it| it.of != user);
            let note = group.map(|it| format!("that counts all members of the group {}", it.of.1));
            return self.hold_back(waiting, reached, note.or(job.why_alone));
        }
        let wait = job.nodes.why(request, &self.left.held, &self.left.machines);
        if reached.is_some() {
            let note = notes::obstacles(&job, &self.fleet.alive, &self.left);
            let note = note.or_else(|| Some(notes::BORROWS.into()));
            self.remember(waiting, wait, note.clone());
            return self.tell(waiting, wait.reason(ahead, None), Vec::new(), note);
        }
        self.wait_for_gpus(waiting, &job, wait, ahead);
    }

    /// Whether a job waits for a temporary node that may still join, if no known node fits it.
    fn may_get_new_node(&self, job: &Applicant<'_>) -> bool {
        job.request.excluded.is_empty()
            && !job.terms.requirements.is_learned
            && job.terms.may_get_new_node(self.tickets, self.wall)
    }

    fn wait_for_gpus(&mut self, waiting: &'a Waiting, job: &Applicant<'_>, wait: Wait, ahead: u32) {
        let request = &waiting.request;
        self.shared.note_waiting(job, wait, &self.left);
        let (outlook, note) = match self.victims.make_room(job, &self.left) {
            Some(room) if room.needs_preflight => {
                return self.await_preflight(waiting, job, room, wait.reason(ahead, None));
            }
            Some(room) => self.clear(waiting, room),
            None => self.reserve(waiting, job, wait),
        };
        self.decisions.serves_overdue |= job.is_overdue && outlook.node.is_some();
        self.decisions.protected.extend(outlook.kept.as_ref().map(|_| request.attempt));
        let is_told = outlook.node.is_some() && self.announced.insert(&request.need)
            || outlook.kept.is_some();
        self.tell(
            waiting,
            wait.reason(ahead, outlook.node.filter(|_| is_told)),
            outlook.kept.unwrap_or_default(),
            note,
        );
        self.is_exhausted = self.is_exhausted
            || self.victims.is_empty() && self.left.is_exhausted(&self.fleet.alive);
    }

    /// Keeps the place and the turn of a request while its home asks the nodes of that place.
    fn await_preflight(
        &mut self,
        waiting: &'a Waiting,
        job: &Applicant<'_>,
        room: Room,
        reason: WaitReason,
    ) {
        let attempt = waiting.request.attempt;
        let to_check = room.places.iter().map(|(node, ..)| *node).collect();
        let reserved = self.clear(waiting, room).0.kept.unwrap_or_default();
        self.decisions.serves_overdue |= job.is_overdue;
        self.decisions.protected.push(attempt);
        let standing = Standing { reserved, to_check, ..Standing::default() };
        self.queued.insert(attempt, self.decisions.reasons.len());
        self.decisions.standings.push((attempt, standing));
        self.decisions.reasons.push((attempt, reason));
    }

    /// Counts GPUs for the user of a request.
    fn charge(&mut self, waiting: &'a Waiting, places: &[Placed]) {
        let gpus = places.iter().map(|(.., gpus)| gpus.len() as u64 * GPU_SECS).sum();
        self.limits.add(waiting.user(), gpus, waiting.request.terms().is_preemptible());
        self.victims.add(waiting.user(), gpus);
    }

    fn grant(&mut self, job: &Applicant<'_>, places: Vec<Placed>, has_passed: bool) {
        let waiting = job.waiting;
        let (request, at) = (&waiting.request, self.left.now);
        let is_guest =
            gpus_of(&places).any(|(node, gpu)| self.left.reservations.keep(node, gpu, None));
        let grants = self.fleet.grants(self.key, self.current.term, waiting, places, at);
        let answer = answer(&grants.iter().collect::<Vec<_>>());
        self.decisions.done.push((request.attempt, Send(waiting.home, answer)));
        for granted in grants {
            let started = Started {
                at,
                user: waiting.user.clone(),
                key: waiting.key,
                has_gpus: request.need.gpus > 0,
                priority: request.priority,
                terms: granted.terms,
                is_guest,
                was_overdue: job.is_overdue,
                has_passed,
            };
            self.decisions.granted.push((granted, started));
        }
    }

    /// Asks jobs to give way, and keeps their place for a request.
    fn clear(
        &mut self,
        waiting: &'a Waiting,
        Room { places, tasks, jobs, .. }: Room,
    ) -> (Outlook, Option<String>) {
        self.charge(waiting, &places);
        self.decisions.cleared.push(waiting.request.attempt);
        let need = &waiting.request.need;
        for (node, gpu) in gpus_of(&places) {
            if need.shared {
                // Other requests can count on the rest of this GPU.
                self.left.held.take(node, gpu, need.share_of(gpu));
            } else {
                self.left.reservations.close(node, gpu);
            }
        }
        places.iter().for_each(|(node, ..)| self.left.machines.keep(*node, need.machine));
        self.decisions.give_way.extend(tasks.into_iter().map(|it| (it, waiting.user.1.clone())));
        let kept = Some(gpus_of(&places).map(|(_, gpu)| gpu.clone()).collect());
        (
            Outlook { node: places.first().map(|it| it.0), kept, is_too_early: false },
            Some(notes::giving_way(&jobs)),
        )
    }

    fn reserve(
        &mut self,
        waiting: &'a Waiting,
        job: &Applicant<'_>,
        wait: Wait,
    ) -> (Outlook, Option<String>) {
        let kept_out = notes::obstacles(job, &self.fleet.alive, &self.left);
        let is_not_worth = || self.victims.spares_some(job, &self.left);
        let kept_out = kept_out.or_else(|| is_not_worth().then(|| notes::NOT_WORTH.into()));
        let kept_out = kept_out.or_else(|| {
            let has_none = !self.tickets.0.is_empty() && self.fleet.lacks_nodes_for(&job.terms);
            let may_come = || self.may_get_new_node(job);
            has_none.then(|| if may_come() { notes::NEW_NODE } else { notes::NO_NODE }.into())
        });
        self.remember(waiting, wait, kept_out.clone());
        if !job.is_overdue && !self.left.reservations.is_open_to(waiting) {
            return (Outlook::default(), kept_out);
        }
        let leaving = self.victims.giving_way_to(job, &self.left);
        let (running, clocks) = (&self.current.running, (self.left.now, self.wall));
        let has_protected = Cell::new(false);
        let remaining = |node, lease: &LeaseView| {
            if !leaving.contains(&(node, lease.attempt_id())) {
                return Remaining::of(lease, running.age(node, lease, clocks));
            }
            has_protected.set(has_protected.get() || lease.terms().protected_secs > 0);
            Remaining::default()
        };
        let outlook = self.left.reserve(job, &remaining).unwrap_or_default();
        let note = match () {
            () if job.is_overdue && outlook.node.is_some() => Some(notes::overdue()),
            () if outlook.is_too_early => kept_out.or_else(|| Some(notes::TOO_EARLY.into())),
            () if has_protected.get() => Some(notes::LEAST_RUN.into()),
            () => kept_out,
        };
        (outlook, note)
    }

    fn remember(&mut self, waiting: &'a Waiting, wait: Wait, note: Option<String>) {
        let could_reserve = self.left.reservations.is_open_to(waiting);
        let served = self.decisions.done.len();
        self.waits.note(waiting, Known { wait, note, served, could_reserve });
    }

    /// A request waits because of a limit, and not for GPUs.
    fn hold_back(
        &mut self,
        waiting: &Waiting,
        user_limit: Option<UserLimit>,
        note: Option<String>,
    ) {
        self.limited += 1;
        self.record(waiting, WaitReason::Behind { ahead: 0, user_limit }, Vec::new(), note);
    }

    fn tell(
        &mut self,
        waiting: &'a Waiting,
        reason: WaitReason,
        reserved: Vec<GpuUuid>,
        note: Option<String>,
    ) {
        let behind = notes::behind(self.first.get_or_insert(waiting), waiting, &self.current.queue);
        let note = behind.into_iter().chain(note).reduce(|one, other| format!("{one}; {other}"));
        if self.queued.len() < TOLD_MAX {
            self.queued.insert(waiting.request.attempt, self.decisions.reasons.len());
            self.has_arrays |= waiting.request.terms().elements > 0;
        }
        self.record(waiting, reason, reserved, note);
    }

    fn record(
        &mut self,
        waiting: &Waiting,
        reason: WaitReason,
        reserved: Vec<GpuUuid>,
        note: Option<String>,
    ) {
        let (Decisions { reasons, standings, .. }, attempt) =
            (&mut self.decisions, waiting.request.attempt);
        let standing = Standing { reserved, note: note.unwrap_or_default(), ..Standing::default() };
        if standing != Standing::default() && reasons.len() < TOLD_MAX {
            standings.push((attempt, standing));
        }
        reasons.push((attempt, reason));
    }
}

fn gpus_of(places: &[Placed]) -> impl Iterator<Item = (NodeId, &GpuUuid)> {
    places.iter().flat_map(|(node, _, gpus)| gpus.iter().map(|(gpu, _)| (*node, gpu)))
}

/// Tells a home what its request gets.
pub(super) fn answer(granted: &[&Granted]) -> Message {
    match granted {
        [one] => Message::Granted(one.grant.clone()),
        all => Message::GrantedAll(all.iter().map(|granted| granted.grant.clone()).collect()),
    }
}

/// Whether a job is refused because of the mesh's nodes, and not because of its user's limit.
fn lacks_nodes(answer: &Message) -> bool {
    !matches!(answer, Message::Infeasible { best, .. } if best.user_limit.is_some())
}
