//! The state machine of the election: standbys watch the controller, and one claims the next term.

mod watching;

use std::collections::{BTreeMap, BTreeSet};

use super::terms::Witness;
use super::{Claim, Message, Why};
use crate::model::id::{Leadership, NodeId, Term};
use crate::model::outbox::Outbox;
use crate::model::signed::{Key, Signed};
use crate::model::time::{Duration, Instant, earliest};

/// How long a new node listens before it may claim, unless it knows that there is no other node. It
/// stops earlier after a complete pull.
pub const LISTEN: Duration = Duration::from_secs(3);

/// Number of standbys.
const STANDBYS: usize = 3;

/// How long a standby waits for a lost link to reopen before it suspects the controller.
const REDIAL: Duration = Duration::from_millis(250);

/// How long a suspicion counts if it is not repeated. More than two pings.
const SUSPICION: Duration = Duration::from_millis(1_200);

/// Additional delay of a claim for each rank.
const RANK_DELAY: Duration = Duration::from_millis(200);

/// Additional delay of a single standby, because no other node can confirm its suspicion.
const SINGLE_DELAY: Duration = Duration::from_millis(500);

/// Inputs of the election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// How many candidates rank above this node, not counting the previous controller. Answers
    /// [`Effect::CountAhead`].
    Ahead(usize),
    /// The highest-ranked candidates, best first. This node is added at the end if it is a
    /// candidate with a lower rank.
    Candidates {
        /// The candidates.
        first: Vec<NodeId>,
        /// Whether there are no other candidates.
        complete: bool,
    },
    /// Compare controllers with this peer, in case a claim was lost.
    Compare(NodeId),
    /// The deadline has passed.
    Deadline,
    /// A dial failed.
    DialFailed(NodeId),
    /// A node is dead.
    Down(NodeId),
    /// A claim arrived by gossip.
    Heard(Signed<Claim>),
    /// A node is leaving.
    Left(NodeId),
    /// A link was opened.
    Linked(NodeId),
    /// A whole directory was pulled, so this node need not listen any longer.
    Pulled,
    /// The controller is not always on, and this node is.
    Relieve,
    /// A message from a linked peer.
    Received(NodeId, Message),
    /// A term is on disk.
    TermStored(Term),
    /// A link is gone.
    Unlinked(NodeId),
}

/// Effects of the election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send this to all linked peers, and gossip it.
    Broadcast(Signed<Claim>),
    /// Open a link to this node, if there is none.
    Connect(NodeId),
    /// Count the candidates that rank above this node, then send [`Input::Ahead`]. Only requested
    /// when needed, because it visits every node.
    CountAhead,
    /// This node follows another controller or term.
    Followed(Leadership),
    /// Send this message.
    Send(NodeId, Message),
    /// Store this term, then send [`Input::TermStored`].
    StoreTerm(Term),
}

/// The election, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Election {
    me: NodeId,
    key: Key,
    /// Whether this node lacks the role `node`. Other nodes would drop its claim.
    is_guest: bool,
    /// The claim of the controller that this node follows.
    followed: Option<Signed<Claim>>,
    /// Why that controller is considered lost, if it is.
    lost: Option<Why>,
    /// The highest term heard of or stored.
    term: Term,
    /// The claim to make once its term is on disk.
    pending: Option<(Term, Why)>,
    candidates: Vec<NodeId>,
    /// Whether `candidates` is complete.
    complete: bool,
    links: BTreeSet<NodeId>,
    /// Until when this node listens and does not claim.
    listen_until: Option<Instant>,
    claim_at: Option<Instant>,
    watch: Watch,
    witness: Witness,
    /// Multiplies the waits.
    patience: u32,
    /// Other standbys that suspect the controller, and until when that counts.
    suspicions: BTreeMap<NodeId, Instant>,
}

/// How a standby monitors the controller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Watch {
    ping_at: Option<Instant>,
    seq: u64,
    /// The first ping without an answer, and when it was sent.
    timed: Option<(u64, Instant)>,
    /// When the controller last answered.
    heard: Option<Instant>,
    /// When a missing link turns into a suspicion.
    missing_at: Option<Instant>,
    suspects: bool,
}

impl Election {
    /// `term` is the highest on disk. The node does not claim before it has listened for `listen`.
    pub fn new(key: Key, term: Term, listen: Duration, now: Instant) -> Self {
        Self {
            me: key.id(),
            key,
            is_guest: false,
            followed: None,
            lost: None,
            term,
            pending: None,
            candidates: Vec::new(),
            complete: true,
            links: BTreeSet::new(),
            listen_until: Some(now + listen),
            claim_at: None,
            watch: Watch::default(),
            witness: Witness::default(),
            patience: 1,
            suspicions: BTreeMap::new(),
        }
    }

    /// Makes this node a guest, which may watch the controller but never claims a term.
    pub(crate) fn become_guest(&mut self) {
        self.is_guest = true;
    }

    /// The controller that this node follows, and its term.
    pub fn leadership(&self) -> Option<Leadership> {
        self.followed.as_ref().map(leadership_of)
    }

    /// That controller.
    pub fn controller(&self) -> Option<NodeId> {
        self.followed.as_ref().map(Signed::signer)
    }

    /// The claim of that controller.
    pub fn claim(&self) -> Option<&Signed<Claim>> {
        self.followed.as_ref()
    }

    /// Whether this node is the controller.
    pub fn is_controller(&self) -> bool {
        self.is_leading(self.me)
    }

    /// Whether there is no controller, or it is considered lost.
    pub fn is_vacant(&self) -> bool {
        self.followed.is_none() || self.lost.is_some()
    }

    /// The highest term heard of or stored.
    pub fn term(&self) -> Term {
        self.term
    }

    /// When [`Input::Deadline`] is due, if at all.
    pub fn deadline(&self) -> Option<Instant> {
        let watch = [self.watch.ping_at, self.watch.missing_at];
        earliest([self.listen_until, self.claim_at].into_iter().chain(watch))
    }

    /// Handles one input.
    pub fn handle(&mut self, input: Input, now: Instant, out: &mut Outbox<Effect>) {
        match input {
            Input::Ahead(count) => {
                if self.is_vacant() && self.claim_at.is_none() {
                    self.claim_at = Some(now + self.claim_delay(count));
                }
            }
            Input::Candidates { first, complete } => {
                self.candidates = first;
                self.complete = complete;
            }
            Input::Compare(peer) => {
                // The side with the lower term gets the other's claim.
                let ping = Message::Ping { seq: self.watch.seq, follows: self.leadership() };
                out.push(Effect::Send(peer, ping));
            }
            Input::Deadline => self.on_deadline(now),
            Input::DialFailed(node) => self.on_dial_failed(node, now),
            Input::Down(node) => self.on_down(node),
            Input::Heard(claim) => self.on_claim(None, claim, out),
            Input::Left(node) => self.on_left(node),
            Input::Linked(node) => self.on_linked(node, now, out),
            Input::Pulled => self.listen_until = None,
            Input::Received(from, message) => self.on_message(from, message, now, out),
            Input::Relieve => _ = self.lost.get_or_insert(Why::NoController),
            Input::TermStored(term) => self.on_term_stored(term, out),
            Input::Unlinked(node) => self.on_unlinked(node, now, out),
        }
        self.keep_watch(now, out);
        self.count_suspicions(now);
        self.consider_claim(now, out);
    }

    fn on_deadline(&mut self, now: Instant) {
        if self.listen_until.is_some_and(|until| until <= now) {
            self.listen_until = None;
        }
        if self.watch.missing_at.is_some_and(|at| at <= now) {
            self.watch.missing_at = None;
            self.watch.suspects = true;
        }
    }

    fn on_dial_failed(&mut self, node: NodeId, now: Instant) {
        // A failed dial is enough: there is no need to wait for `REDIAL`.
        if self.is_leading(node) && self.watch.missing_at.is_some() {
            self.watch.missing_at = Some(now);
            self.on_deadline(now);
        }
    }

    fn on_down(&mut self, node: NodeId) {
        self.links.remove(&node);
        if self.is_leading(node) && self.lost.is_none() {
            self.lost = Some(Why::Dead { before: node });
        }
    }

    /// A guest forgets the claim of an expelled controller. The other nodes may never have heard of
    /// that term, and the guest cannot claim a higher one, so it has to accept their lower term.
    ///
    /// Returns the inputs with which the guest learns that term.
    pub(crate) fn forget_expelled(&mut self, node: NodeId) -> Vec<Input> {
        if !self.is_guest || !self.is_leading(node) {
            return Vec::new();
        }
        self.followed = None;
        let peers = self.links.iter().copied().filter(|peer| *peer != node);
        peers.map(Input::Compare).chain([Input::Deadline]).collect()
    }

    fn on_left(&mut self, node: NodeId) {
        if self.is_leading(node) && node != self.me {
            self.lost = Some(Why::Left { before: node });
        }
    }

    /// A guest follows a controller again whose goodbye was from before its restart. Other nodes
    /// end that vacancy with a claim.
    pub(crate) fn on_staying(&mut self, node: NodeId) {
        if self.is_guest && self.lost == Some(Why::Left { before: node }) {
            self.lost = None;
        }
    }

    fn on_linked(&mut self, node: NodeId, now: Instant, out: &mut Outbox<Effect>) {
        self.links.insert(node);
        if let Some(claim) = &self.followed {
            out.push(Effect::Send(node, Message::Claim(claim.clone())));
        }
        if self.is_leading(node) {
            self.watch = Watch { seq: self.watch.seq, heard: Some(now), ..Watch::default() };
        }
    }

    fn on_unlinked(&mut self, node: NodeId, now: Instant, out: &mut Outbox<Effect>) {
        self.links.remove(&node);
        if self.is_leading(node) && self.is_standby() {
            out.push(Effect::Connect(node));
            self.watch.missing_at = Some(now + REDIAL * self.patience);
        }
    }

    fn on_message(
        &mut self,
        from: NodeId,
        message: Message,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        match message {
            Message::Claim(claim) => self.on_claim(Some(from), claim, out),
            Message::Ping { seq, follows } => {
                out.push(Effect::Send(from, Message::Pong { seq, follows: self.leadership() }));
                self.send_newer_claim(from, follows, out);
            }
            Message::Pong { follows, .. } => {
                // A restarted controller also answers, but does not know that it was elected.
                if self.is_leading(from) && follows >= self.leadership() {
                    self.watch.heard = Some(now);
                    self.watch.suspects = false;
                    self.watch.missing_at = None;
                    // It was only slow.
                    let is_unreachable = matches!(self.lost, Some(Why::Unreachable { .. }));
                    self.lost.take_if(|_| is_unreachable && self.pending.is_none());
                }
                self.send_newer_claim(from, follows, out);
            }
            Message::Suspect { leadership } => {
                let known = self.suspicions.contains_key(&from);
                let room = known || self.suspicions.len() <= 2 * STANDBYS;
                if self.leadership() == Some(leadership) && self.standbys().contains(&from) && room
                {
                    self.suspicions.insert(from, now + SUSPICION * self.patience);
                }
            }
        }
    }

    /// Sends the followed claim to a peer that follows a lower term or none.
    fn send_newer_claim(
        &self,
        peer: NodeId,
        follows: Option<Leadership>,
        out: &mut Outbox<Effect>,
    ) {
        if let Some(claim) = &self.followed
            && follows.is_none_or(|theirs| theirs < leadership_of(claim))
        {
            out.push(Effect::Send(peer, Message::Claim(claim.clone())));
        }
    }

    fn on_claim(&mut self, from: Option<NodeId>, claim: Signed<Claim>, out: &mut Outbox<Effect>) {
        let leadership = leadership_of(&claim);
        if !self.witness.believes(self.term, leadership, from) {
            return;
        }
        if let Some(ours) = &self.followed {
            if leadership < leadership_of(ours) {
                if let Some(from) = from {
                    out.push(Effect::Send(from, Message::Claim(ours.clone())));
                }
                return;
            }
            if leadership == leadership_of(ours) {
                return;
            }
        }
        // Ignore our own claim from before the restart. Nodes that still follow it accept only a
        // higher term, so this node has to claim again.
        if leadership.controller == self.me {
            self.term = self.term.max(leadership.term);
            if !self.is_guest {
                self.lost.get_or_insert(Why::Restarted);
            }
            return;
        }
        self.follow(claim, out);
    }

    fn follow(&mut self, claim: Signed<Claim>, out: &mut Outbox<Effect>) {
        let leadership = leadership_of(&claim);
        if leadership.term > self.term {
            self.term = leadership.term;
            out.push(Effect::StoreTerm(leadership.term));
        }
        self.followed = Some(claim);
        self.lost = None;
        self.pending = None;
        self.claim_at = None;
        self.suspicions.clear();
        self.watch = Watch { seq: self.watch.seq, ..Watch::default() };
        out.push(Effect::Followed(leadership));
    }

    /// Claims a term if there is no controller and no higher-ranked node has claimed one.
    fn consider_claim(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let could = !self.is_guest && self.candidates.contains(&self.me);
        if !self.is_vacant() || self.listen_until.is_some() || !could || self.pending.is_some() {
            if !self.is_vacant() {
                self.claim_at = None;
            }
            return;
        }
        match self.claim_at {
            None => {
                let Some(ahead) = self.ahead() else {
                    out.push(Effect::CountAhead);
                    return;
                };
                let delay = self.claim_delay(ahead);
                self.claim_at = Some(now + delay);
                if delay > Duration::ZERO {
                    return;
                }
            }
            Some(at) if at > now => return,
            Some(_) => {}
        }
        self.claim_at = None;
        let term = self.term.next();
        let why = match &self.lost {
            Some(why) => why.clone(),
            None if self.complete && self.candidates.len() == 1 => Why::Alone,
            None => Why::NoController,
        };
        self.term = term;
        self.pending = Some((term, why));
        out.push(Effect::StoreTerm(term));
    }

    /// How many candidates rank above this node, not counting the previous controller. `None` if
    /// the list of candidates is too short to tell.
    fn ahead(&self) -> Option<usize> {
        let before = self.controller();
        let mut others = self.candidates.iter().filter(|node| Some(**node) != before);
        let place = others.position(|node| *node == self.me);
        let last = self.candidates.last() == Some(&self.me);
        if last && !self.complete { None } else { Some(place.unwrap_or(self.candidates.len())) }
    }

    /// How long to wait for a claim of a higher-ranked node.
    fn claim_delay(&self, ahead: usize) -> Duration {
        let delay = RANK_DELAY * u32::try_from(ahead).unwrap_or(u32::MAX);
        let alone = matches!(self.lost, Some(Why::Unreachable { standbys: 1, .. }));
        self.patience * if alone { delay + SINGLE_DELAY } else { delay }
    }

    fn on_term_stored(&mut self, term: Term, out: &mut Outbox<Effect>) {
        // A higher claim, or an answer from the controller, may have arrived during the write.
        let Some((_, why)) = self.pending.take_if(|(pending, _)| *pending == term) else { return };
        if !self.is_vacant() {
            return;
        }
        let claim = self.key.sign(Claim { term, why });
        self.follow(claim.clone(), out);
        out.push(Effect::Broadcast(claim));
    }

    fn is_leading(&self, node: NodeId) -> bool {
        self.controller() == Some(node)
    }

    /// The highest-ranked candidates after the controller.
    fn standbys(&self) -> Vec<NodeId> {
        let controller = self.controller();
        let others = self.candidates.iter().copied().filter(|node| Some(*node) != controller);
        others.take(STANDBYS).collect()
    }

    fn is_standby(&self) -> bool {
        !self.is_controller() && self.standbys().contains(&self.me)
    }
}

/// The controller and the term that a claim announces.
fn leadership_of(claim: &Signed<Claim>) -> Leadership {
    Leadership { term: claim.value().term, controller: claim.signer() }
}
