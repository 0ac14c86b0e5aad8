//! What each peer may use of this node: memory and work.
//!
//! A member has one [`Budget`] for all its connections, which survives a reconnect. Strangers share
//! one. Each refusal is counted; the first of each kind is logged, and `status` shows the count.
//! The numbers and their reasons are in `model/limits.rs`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use libp2p::gossipsub::MessageId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

use super::Event;
use crate::model::id::NodeId;
use crate::model::limits::{
    BAD_PROOF_WORK, BARRED_FOR, CONNECTIONS_MAX, FAULT_BURST, FAULT_RATE, GOSSIP_BURST,
    GOSSIP_RATE, LINK_BURST, LINK_FRAME_MAX, LINK_RATE, UNFINISHED_BYTES_MAX, UNHANDLED_MAX,
    WORK_BYTES,
};
use crate::wire::stream::FrameRoom;

/// Faults that one attempt to punch a hole counts as. Each opens sockets for up to 20 seconds.
const PUNCH_FAULTS: u32 = 8;

/// Faults of the strangers that one log line counts as.
const LOG_FAULTS: u32 = 8;

/// A limit that a peer has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum Limit {
    /// Reports whose proof of membership is invalid.
    #[error("sent too many invalid proofs of membership, and was disconnected")]
    BadProofs,
    /// The rate of gossip.
    #[error("sent too much gossip, and some was dropped")]
    Gossip,
    /// The rate of messages on links.
    #[error("sent messages too fast, and was slowed down")]
    Messages,
    /// The places of connections that are being set up.
    #[error("opened too many connections without finishing them, and the oldest were closed")]
    Places,
    /// Requests to punch a hole.
    #[error("asked for too many direct connections, and was disconnected")]
    Punches,
    /// The number of streams.
    #[error("opened too many streams, and some were closed")]
    Streams,
    /// The memory for frames that have not arrived completely.
    #[error("began too many large messages at once, and some streams were closed")]
    Unfinished,
}

/// A rate with a burst (the generic cell rate algorithm). It can be overdrawn, because the cost of
/// a message is only known after it was handled.
#[derive(Debug)]
struct Rate {
    /// The time in which one unit comes back, and in which the whole burst does.
    unit: Duration,
    burst: Duration,
    full_at: Mutex<Instant>,
}

impl Rate {
    fn new(per_second: u32, burst: u32) -> Self {
        let unit = Duration::from_secs(1) / per_second;
        Self { unit, burst: unit * burst, full_at: Mutex::new(Instant::now()) }
    }

    /// Spends units. If that overdraws the rate, returns how long it takes to recover.
    fn spend(&self, units: u32) -> Option<Duration> {
        let now = Instant::now();
        let mut full_at = self.full_at.lock();
        *full_at = now.max(*full_at) + self.unit * units;
        (*full_at - now).checked_sub(self.burst)
    }

    fn debt(&self) -> Option<Duration> {
        self.spend(0)
    }
}

/// The work that a message of this size counts as.
fn work(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(WORK_BYTES).max(1)).unwrap_or(u32::MAX)
}

/// What one member may use, or all strangers together.
#[derive(Debug)]
pub(super) struct Budget {
    peer: Option<NodeId>,
    messages: Rate,
    gossip: Rate,
    faults: Rate,
    /// Bytes of link messages that wait for the daemon.
    unhandled: Arc<Semaphore>,
    /// Bytes of large frames that are arriving on streams that the peer opened.
    unfinished: Arc<Semaphore>,
    barred: Mutex<Option<(Instant, Limit)>>,
    refusals: Mutex<BTreeMap<Limit, u64>>,
    /// Weak, because the daemon learns from the end of this channel that the network has failed.
    events: mpsc::WeakSender<Event>,
}

impl Budget {
    fn new(peer: Option<NodeId>, events: mpsc::WeakSender<Event>) -> Self {
        Self {
            peer,
            messages: Rate::new(LINK_RATE, LINK_BURST),
            gossip: Rate::new(GOSSIP_RATE, GOSSIP_BURST),
            faults: Rate::new(FAULT_RATE, FAULT_BURST),
            unhandled: Arc::new(Semaphore::new(LINK_FRAME_MAX)),
            unfinished: Arc::new(Semaphore::new(UNFINISHED_BYTES_MAX)),
            barred: Mutex::default(),
            refusals: Mutex::default(),
            events,
        }
    }

    /// Counts a refusal. The daemon gets the count whenever it has doubled.
    pub(super) fn refuse(&self, limit: Limit) {
        let count = *self.refusals.lock().entry(limit).and_modify(|it| *it += 1).or_insert(1);
        if count == 1 {
            let peer = self.peer.map_or_else(|| "strangers".to_owned(), NodeId::short);
            tracing::warn!("{peer} {limit}");
        }
        if let Some(events) = self.events.upgrade().filter(|_| count.is_power_of_two()) {
            // If the queue is full, a later count brings the note.
            let _ = events.try_send(Event::Limited { peer: self.peer, limit, count });
        }
    }

    /// Waits until a message from a link may be decoded and queued for the daemon.
    pub(super) async fn message(self: &Arc<Self>, bytes: usize) -> Receipt {
        if let Some(debt) = self.messages.spend(work(bytes)) {
            self.refuse(Limit::Messages);
            tokio::time::sleep(debt).await;
        }
        let room = bytes.clamp(LINK_FRAME_MAX / UNHANDLED_MAX, LINK_FRAME_MAX) as u32;
        let room = Arc::clone(&self.unhandled).acquire_many_owned(room).await.ok();
        Receipt { budget: Arc::clone(self), gossip: None, _room: room }
    }

    /// Pays for a gossip message.
    ///
    /// # Errors
    /// If the message has to be dropped: how long the peer's gossip stays over its limit.
    pub(super) fn gossip(
        self: &Arc<Self>,
        id: &MessageId,
        bytes: usize,
    ) -> Result<Receipt, Duration> {
        if let Some(debt) = self.gossip.debt() {
            self.refuse(Limit::Gossip);
            return Err(debt);
        }
        self.gossip.spend(work(bytes));
        Ok(Receipt { budget: Arc::clone(self), gossip: Some(id.clone()), _room: None })
    }

    /// Pays for an attempt to punch a hole. Returns whether the peer has to be disconnected.
    pub(super) fn punch(&self) -> bool {
        self.fault(PUNCH_FAULTS, Limit::Punches)
    }

    fn fault(&self, count: u32, limit: Limit) -> bool {
        if count == 0 || self.faults.spend(count).is_none() {
            return false;
        }
        *self.barred.lock() = Some((Instant::now() + BARRED_FOR, limit));
        self.refuse(limit);
        true
    }

    /// Why the peer may not connect at the moment; `None` if it may.
    pub(super) fn barred(&self) -> Option<Limit> {
        let (until, limit) = (*self.barred.lock())?;
        (Instant::now() < until).then_some(limit)
    }

    /// Whether another line about a stranger may be logged. They could fill the disk otherwise.
    pub(super) fn may_log(&self) -> bool {
        let may = self.faults.debt().is_none();
        if may {
            self.faults.spend(LOG_FAULTS);
        }
        may
    }
}

impl FrameRoom for Budget {
    fn take(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        let room = Arc::clone(&self.unfinished).try_acquire_many_owned(bytes);
        room.inspect_err(|_| self.refuse(Limit::Unfinished)).ok()
    }
}

/// The budgets of all peers.
#[derive(Clone, Debug)]
pub(super) struct Budgets {
    members: Arc<Mutex<HashMap<NodeId, Arc<Budget>>>>,
    pub(super) strangers: Arc<Budget>,
}

impl Budgets {
    pub(super) fn new(events: mpsc::WeakSender<Event>) -> Self {
        Self { members: Arc::default(), strangers: Arc::new(Budget::new(None, events)) }
    }

    /// The budget of an admitted peer.
    pub(super) fn of(&self, peer: NodeId) -> Arc<Budget> {
        let mut members = self.members.lock();
        if members.len() >= 2 * CONNECTIONS_MAX as usize {
            members.retain(|_, it| Arc::strong_count(it) > 1 || it.barred().is_some());
        }
        let new = || Arc::new(Budget::new(Some(peer), self.strangers.events.clone()));
        Arc::clone(members.entry(peer).or_insert_with(new))
    }
}

/// Comes with each message of a peer. The message uses the peer's budget until this is dropped.
#[derive(Debug)]
pub struct Receipt {
    budget: Arc<Budget>,
    /// The id of a gossip message, which waits for the daemon's check before it is forwarded.
    pub(super) gossip: Option<MessageId>,
    _room: Option<OwnedSemaphorePermit>,
}

/// What the daemon's check of a message has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Whether the message is from a member. Only then is gossip forwarded.
    pub(crate) is_accepted: bool,
    /// Proofs of membership that were refused.
    pub(crate) bad_proofs: u32,
    /// Those of them that belong to expelled nodes. Honest members still pass these on.
    pub(crate) expelled: u32,
}

impl Receipt {
    /// Whether the messages before this one have used up the budget, so that it has to be dropped.
    pub(crate) fn is_void(&self) -> bool {
        self.budget.barred().is_some()
            || (self.gossip.is_some() && self.budget.gossip.debt().is_some())
    }

    pub(super) fn peer(&self) -> Option<NodeId> {
        self.budget.peer
    }

    /// Pays for bad proofs. Returns whether the peer has to be disconnected. Gossip never leads to
    /// that, because earlier versions forward it without a check.
    pub(super) fn pay(&self, findings: Findings) -> bool {
        let Findings { bad_proofs, expelled, .. } = findings;
        if bad_proofs == 0 {
            return false;
        }
        let work = bad_proofs.saturating_mul(BAD_PROOF_WORK);
        if self.gossip.is_some() {
            if self.budget.gossip.spend(work).is_some() {
                self.budget.refuse(Limit::Gossip);
            }
            return false;
        }
        self.budget.messages.spend(work);
        self.budget.fault(bad_proofs.saturating_sub(expelled), Limit::BadProofs)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const PEER: NodeId = NodeId([1; 32]);

    fn budgets() -> Budgets {
        Budgets::new(mpsc::channel(1).0.downgrade())
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_has_only_a_few_messages_in_the_queue_of_the_daemon() {
        for (bytes, fit) in [(1, UNHANDLED_MAX), (LINK_FRAME_MAX, 1)] {
            let budget = budgets().of(PEER);
            let queued = std::iter::from_fn(|| budget.message(bytes).now_or_never());
            let mut queued: Vec<Receipt> = queued.take(1_000).collect();
            assert_eq!(queued.len(), fit);
            queued.pop();
            assert!(budget.message(bytes).now_or_never().is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_repair_of_the_largest_directory_is_only_slowed_down() {
        let budget = budgets().of(PEER);
        let began = Instant::now();
        for _ in 0..crate::model::limits::NODES_MAX / 64 {
            let receipt = budget.message(64 * 2_048).await;
            assert!(!receipt.pay(Findings { is_accepted: true, bad_proofs: 2, expelled: 2 }));
        }
        assert_eq!(began.elapsed().as_secs(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_barred_peer_stays_barred_after_a_reconnect_but_not_forever() {
        let budgets = budgets();
        let bad = |bad_proofs| Findings { bad_proofs, ..Findings::default() };
        assert!(!budgets.of(PEER).message(1).await.pay(bad(FAULT_BURST - 1)));
        assert!(budgets.of(PEER).message(1).await.pay(bad(64)));
        assert_eq!(budgets.of(PEER).barred(), Some(Limit::BadProofs));
        tokio::time::advance(BARRED_FOR).await;
        assert_eq!(budgets.of(PEER).barred(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_to_punch_holes_are_limited() {
        let budget = budgets().of(PEER);
        assert_eq!((0..1_000).position(|_| budget.punch()), Some(31));
    }
}
