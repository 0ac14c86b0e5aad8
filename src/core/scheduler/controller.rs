//! Grants GPUs to jobs while this node is the controller.
//!
//! All its state can be rebuilt. Homes present their requests again to every new controller, and
//! reports show which GPUs are free. An open grant holds its GPUs until a report shows that it was
//! used, its home gives it back, or it expires. Only the executor's lease makes a GPU busy, not
//! this table.
//!
//! A new controller waits before its first grant until every living member has presented its
//! requests, at most `SETTLE`. This way it knows the old queue first.
//!
//! `search.rs` walks the queue. A request that has to wait may join other runs on their GPU
//! (`joining.rs`), make preemptible tasks give way (`preemption.rs`), or get GPUs reserved
//! (`backfill_reservations.rs`, `overdue.rs`).
//!
//! In: the term, messages from homes, changed reports. Out: grants and reasons to wait.
//!
//! Always true: no two open grants are for the same GPU, unless both share it; of two requests with
//! the same need and time limit, the one that is first in the queue is served first; of equal
//! priorities, every request that can be served is served eventually.

mod backfill_reservations;
mod current;
mod eligible_nodes;
mod fleet;
mod gpus_left;
mod jobs_ahead;
mod joining;
mod machines;
mod notes;
mod overdue;
#[cfg(feature = "daemon")]
pub(crate) mod prediction;
mod preemption;
mod requests;
mod run_sizes;
mod running;
mod search;
#[cfg(test)]
mod tests;
mod unused;
mod user_limits;
mod wait_reasons;
mod walk;

use std::collections::{BTreeMap, BTreeSet};

pub use self::fleet::Fleet;
use self::fleet::is_settled;
use self::overdue::Overdue;
use self::run_sizes::RunSizes;
use self::running::Running;
use self::search::Search;
use crate::model::renewal::Renewal;

use self::gpus_left::BackfillReservations;
use self::unused::Unused;

use crate::core::scheduler::placement::{ALL, TakenGpus};
use crate::core::scheduler::queue::{Favoured, Queue, User, Waiting};
use crate::model::control::Message;
use crate::model::grant::Grant;
use crate::model::id::{Incarnation, NodeId, Term};
use crate::model::machine_need::MachineNeed;
use crate::model::outbox::Outbox;
use crate::model::platform::Platforms;
use crate::model::signed::{Key, Signed};
use crate::model::task::AttemptId;
use crate::model::temporary::TemporaryTickets;
use crate::model::terms::{RequestTerms, Standing};
use crate::model::time::{Duration, Instant, WallTime, earliest};

/// How long a new controller waits at most for members to present their requests. Longer than
/// members take to answer its claim.
const SETTLE: Duration = Duration::from_millis(500);

/// How long a home may use a grant. Longer than opening a stream takes.
const GRANT_TTL: Duration = Duration::from_secs(20);

/// How much longer the controller holds the GPUs of a grant, to allow for message delay.
const GRANT_MARGIN: Duration = Duration::from_secs(10);

/// How many requests at the front of the queue are told about a changed reason.
const TOLD_MAX: usize = 256;

/// How long a request is kept that its home does not repeat. A few times the interval at which
/// homes repeat requests.
const ASK_TTL: Duration = Duration::from_secs(60);

/// If more requests wait, the queue is not searched for each one that arrives. A repeated request
/// waits for this time after the last search.
const LONG_QUEUE: usize = 1_024;
const SEARCH_EVERY: Duration = Duration::from_millis(100);

/// A new request waits only so long for each request that the last search has gone through.
const PAUSE_EACH: Duration = Duration::from_micros(4);

/// An event for the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A message from a member that is not allowed to submit jobs.
    Forbidden(NodeId, Message),
    /// The time of [`Controller::deadline`] has come.
    Deadline,
    /// This node is no longer the controller.
    Deposed,
    /// The reports of this node have changed.
    FleetChanged(NodeId),
    /// A member is dead or has left.
    MemberDown(NodeId),
    /// The link with a member is open.
    Linked(NodeId),
    /// A message from a member.
    Received(NodeId, Message),
    /// This node was elected.
    Elected {
        /// The number of the term.
        term: Term,
        /// The other living members, which will present their requests.
        members: Vec<NodeId>,
    },
    /// The link with a member is lost.
    Unlinked(NodeId),
}

/// A message to a member, which may be this node itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Send(pub NodeId, pub Message);

/// The state of the controller. Idle while another node leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Controller {
    key: Key,
    leadership: Option<Current>,
    /// Nodes whose link was lost. SWIM may still consider them alive, but nothing is placed on them
    /// until they are reachable again.
    lost: BTreeSet<NodeId>,
    /// For the dates of bookings, and the age of tasks that earlier controllers have placed.
    wall: WallTime,
    platforms: Platforms,
    tickets: TemporaryTickets,
}

/// State that lasts for one term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Current {
    term: Term,
    queue: Queue,
    granted: BTreeMap<AttemptId, Granted>,
    unused: Unused,
    reservations: BackfillReservations,
    favoured: Favoured,
    overdue: Overdue,
    running: Running,
    run_sizes: RunSizes,
    /// What homes were last told besides the reason to wait, and when.
    standings: BTreeMap<AttemptId, (Standing, Instant)>,
    /// How many requests the last search has gone through.
    walked: usize,
    /// When the queue was last searched, and when to do that for requests that arrived since.
    searched: Instant,
    search_at: Option<Instant>,
    /// Members that have not presented their requests, and when to stop waiting for them.
    settling: Option<(BTreeSet<NodeId>, Instant)>,
    /// When to send the reasons that were held back by the rate limit.
    tell_at: Option<Instant>,
    /// When to look for requests that their homes no longer repeat.
    sweep_at: Option<Instant>,
}

/// An open grant: neither used nor given back yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Granted {
    grant: Signed<Grant>,
    /// Who gets the GPUs.
    user: User,
    /// The CPUs and the memory that are kept for the task.
    machine: MachineNeed,
    terms: RequestTerms,
    until: Instant,
    /// The incarnation of the home that asked for it: a restarted home does not know the grant.
    home: Option<Incarnation>,
}

impl Controller {
    /// Creates an idle controller.
    pub fn new(key: Key) -> Self {
        let (platforms, tickets) = Default::default();
        Self { key, leadership: None, lost: BTreeSet::new(), wall: WallTime(0), platforms, tickets }
    }

    /// Sets the tickets with which temporary nodes may join. Returns whether they have changed.
    pub(crate) fn set_tickets(&mut self, tickets: TemporaryTickets) -> bool {
        let has_changed = self.tickets != tickets;
        self.tickets = tickets;
        has_changed
    }

    /// Sets the platforms of the nodes in the next [`Fleet`].
    pub(crate) fn set_platforms(&mut self, platforms: &Platforms) {
        self.platforms.clone_from(platforms);
    }

    pub(crate) const fn set_wall(&mut self, at: WallTime) {
        self.wall = at;
    }

    /// The time of this node's last input.
    pub(crate) const fn wall(&self) -> WallTime {
        self.wall
    }

    /// The rights or the user of a home have changed. Its next pages have to bring its requests
    /// whole, so that they are judged again.
    pub(crate) fn review_requests(&mut self, home: NodeId) {
        self.leadership.iter_mut().for_each(|it| it.queue.forget_fingerprints(home));
    }

    /// The requests that may pass their equals, because they have reservations or are overdue.
    #[doc(hidden)]
    pub fn favoured(&self) -> impl Iterator<Item = AttemptId> {
        self.leadership.iter().flat_map(|leadership| leadership.favoured.iter())
    }

    /// When the queue was last searched, and how many requests that has passed.
    #[doc(hidden)]
    pub fn last_search(&self) -> Option<(Instant, usize)> {
        self.leadership.as_ref().map(|it| (it.searched, it.walked))
    }

    /// When it next needs [`Input::Deadline`].
    pub fn deadline(&self) -> Option<Instant> {
        let leadership = self.leadership.as_ref()?;
        let settled = leadership.settling.as_ref().map(|(_, until)| *until);
        let expiry = leadership.granted.values().map(|granted| granted.until).min();
        let Current { tell_at, sweep_at, search_at, .. } = leadership;
        earliest([settled, *tell_at, *sweep_at, *search_at, expiry])
    }

    /// The waiting requests, in any order.
    pub fn queue(&self) -> impl Iterator<Item = &Waiting> {
        self.leadership.iter().flat_map(|leadership| leadership.queue.iter())
    }

    /// The open grants.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        let granted = self.leadership.iter().flat_map(|leadership| leadership.granted.values());
        granted.map(|granted| granted.grant.value())
    }

    /// Whether this node leads.
    pub fn is_leading(&self) -> bool {
        self.leadership.is_some()
    }

    /// Nodes on which nothing is placed because their link is lost.
    pub fn lost(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.lost.iter().copied()
    }

    /// How many requests are waiting.
    pub fn waiting(&self) -> usize {
        self.leadership.as_ref().map_or(0, |leadership| leadership.queue.len())
    }

    /// Handles one input.
    pub fn handle(
        &mut self,
        input: Input,
        fleet: &Fleet<'_>,
        now: Instant,
        out: &mut Outbox<Send>,
    ) {
        let is_repeated = match &input {
            Input::Received(_, Message::Request(request)) => Some(request.key.is_some()),
            Input::Received(_, message) => Renewal::find(message).map(|_| true),
            _ => None,
        };
        if let Some(Current { queue, granted, unused, .. }) = &mut self.leadership {
            unused.count(granted.values(), now);
            fleet.rules.into_iter().for_each(|rules| queue.obey(rules));
        }
        match input {
            Input::Forbidden(from, message) => {
                self.on_received(from, message, false, fleet, now, out);
            }
            Input::Deadline => self.on_deadline(now),
            Input::Deposed => self.leadership = None,
            Input::FleetChanged(node) => self.on_fleet_changed(node, fleet, now, out),
            Input::Linked(node) => _ = self.lost.remove(&node),
            Input::MemberDown(node) => self.on_member_down(node, now),
            Input::Received(from, message) => {
                self.on_received(from, message, true, fleet, now, out);
            }
            Input::Elected { term, members } => self.on_elected(term, members, now),
            Input::Unlinked(node) => _ = self.lost.insert(node),
        }
        if !is_repeated.is_some_and(|is_repeated| self.can_wait(is_repeated, now)) {
            self.serve(fleet, now, out);
        }
        self.check();
    }

    fn on_elected(&mut self, term: Term, members: Vec<NodeId>, now: Instant) {
        let members: BTreeSet<NodeId> = members.into_iter().collect();
        self.leadership = Some(Current {
            term,
            queue: Queue::default(),
            granted: BTreeMap::new(),
            unused: Unused::new(now),
            reservations: BackfillReservations::default(),
            favoured: Favoured::default(),
            overdue: Overdue::default(),
            running: Running::default(),
            run_sizes: RunSizes::default(),
            standings: BTreeMap::new(),
            walked: 0,
            searched: now,
            search_at: None,
            settling: (!members.is_empty()).then(|| (members, now + SETTLE)),
            tell_at: None,
            sweep_at: None,
        });
    }

    fn on_deadline(&mut self, now: Instant) {
        let Some(leadership) = &mut self.leadership else { return };
        if leadership.settling.as_ref().is_some_and(|(_, until)| *until <= now) {
            leadership.settling = None;
        }
        // The search follows this call.
        leadership.tell_at.take_if(|at| *at <= now);
        leadership.search_at.take_if(|at| *at <= now);
        leadership.granted.retain(|_, granted| granted.until > now);
        if leadership.sweep_at.is_some_and(|at| at <= now) {
            // The home dropped these requests, but its message was lost.
            leadership.sweep_at = None;
            leadership.queue.drop_unrepeated(ASK_TTL, now);
        }
    }

    /// A report can settle grants: it shows that a GPU was leased, or that a node was restarted.
    fn on_fleet_changed(
        &mut self,
        node: NodeId,
        fleet: &Fleet<'_>,
        now: Instant,
        out: &mut Outbox<Send>,
    ) {
        let Some(leadership) = &mut self.leadership else { return };
        let Some(report) = fleet.alive(node) else { return };
        leadership.granted.retain(|attempt, granted| {
            let grant = granted.grant.value();
            let restarted = granted.home.is_some_and(|start| start != report.incarnation);
            let settled = grant.node == node && is_settled(*attempt, grant, report);
            !(settled || grant.home == node && restarted)
        });
        let is_alive = |attempt| {
            leadership.granted.contains_key(&attempt)
                || report.leases().any(|it| it.attempt_id() == attempt)
        };
        leadership.running.retain_on(node, is_alive, now);
        leadership.run_sizes.learn(report, now);
        for task in preemption::partners(report, fleet) {
            out.extend(leadership.running.ask(task, String::new(), now));
        }
    }

    fn on_member_down(&mut self, node: NodeId, now: Instant) {
        self.lost.remove(&node);
        let Some(leadership) = &mut self.leadership else { return };
        leadership.running.retain_on(node, |_| false, now);
        leadership.queue.remove_if(|waiting| waiting.home == node);
        leadership.granted.retain(|_, granted| {
            granted.grant.value().node != node && granted.grant.value().home != node
        });
        Self::heard(leadership, node);
    }

    /// Stops waiting for this member to present its requests.
    fn heard(leadership: &mut Current, node: NodeId) {
        if let Some((members, _)) = &mut leadership.settling {
            members.remove(&node);
            if members.is_empty() {
                leadership.settling = None;
            }
        }
    }

    fn on_received(
        &mut self,
        from: NodeId,
        message: Message,
        may_submit: bool,
        fleet: &Fleet<'_>,
        now: Instant,
        out: &mut Outbox<Send>,
    ) {
        let Some(leadership) = &mut self.leadership else {
            // The sender has an outdated controller. The caller answers it.
            return;
        };
        match message {
            Message::Request(request) => {
                let attempt = request.attempt;
                leadership.on_request(from, request, may_submit, fleet, now, out);
                leadership.tell_again(attempt, from, now, out);
            }
            Message::Present { term, requests, .. } if term == leadership.term => {
                for request in requests {
                    leadership.on_request(from, request, may_submit, fleet, now, out);
                }
                Self::heard(leadership, from);
                self.on_fleet_changed(from, fleet, now, out);
            }
            Message::Withdraw { attempt } => leadership.on_withdraw(attempt, from, out),
            mut other => match other.renewal_mut() {
                Some(Renewal::Page(page)) if may_submit => {
                    leadership.on_page(from, std::mem::take(page), fleet, now, out);
                }
                // Answers are for homes, reports are for the directory, and an old term's requests
                // are outdated.
                _ => {}
            },
        }
    }

    /// Whether a request that has just arrived can wait until the next search, because the queue is
    /// long and was searched a moment ago.
    fn can_wait(&mut self, is_repeated: bool, now: Instant) -> bool {
        let Some(leadership) = &mut self.leadership else { return false };
        let walked = u32::try_from(leadership.walked).unwrap_or(u32::MAX);
        let pause = if is_repeated { SEARCH_EVERY } else { SEARCH_EVERY.min(PAUSE_EACH * walked) };
        let next = leadership.searched + pause;
        let can_wait = leadership.queue.len() > LONG_QUEUE && now < next;
        if can_wait {
            leadership.search_at = earliest([leadership.search_at, Some(next)]);
        }
        can_wait
    }

    /// Walks the queue in order: grants what fits and tells the other homes why they wait.
    fn serve(&mut self, fleet: &Fleet<'_>, now: Instant, out: &mut Outbox<Send>) {
        let Some(leadership) = &mut self.leadership else { return };
        if let Some(reservations) = leadership.start_search(now) {
            let search = Search::new(
                leadership,
                fleet,
                (&self.key, &self.lost),
                (&self.platforms, &self.tickets),
                reservations,
                (now, self.wall),
            );
            let decisions = search.run();
            leadership.apply(decisions, now, out);
        }
    }

    /// Checks that no two open grants are for the same GPU, unless both share it.
    fn check(&self) {
        if cfg!(debug_assertions) {
            let mut seen = TakenGpus::default();
            for granted in self.leadership.iter().flat_map(|leadership| leadership.granted.values())
            {
                let grant = granted.grant.value();
                for (gpu, _) in &grant.gpus {
                    let sum = seen.taken(grant.node, gpu);
                    let sum = sum.checked_add(grant.share_bytes.unwrap_or(ALL));
                    debug_assert!(sum.is_some(), "{gpu} is granted twice");
                    seen.take(grant.node, gpu, grant.share_bytes);
                }
            }
        }
    }
}
