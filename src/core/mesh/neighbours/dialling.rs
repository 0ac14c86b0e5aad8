//! When a node dials whom. A handshake costs far more than a message, so dials take turns.

use rand::RngExt as _;
use rand::rngs::ChaCha12Rng;

use super::{Dials, Effect, FULL_MAX, Neighbours};
use crate::core::mesh::directory::{Directory, Entry};
use crate::model::backoff::Backoff;
use crate::model::id::NodeId;
use crate::model::outbox::Outbox;
use crate::model::time::{Duration, Instant, earliest};

/// The wait between dials of one peer.
const DIAL: Backoff = Backoff::new(Duration::from_millis(300), Duration::from_secs(30));

/// The wait between direct dials of a peer whose link goes through a relay.
const DIAL_RELAYED: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(2));

/// A relay is used after this many direct dials, about four seconds. By then the others know if the
/// node is dead.
pub(super) const DIRECT_DIALS: u32 = 4;

/// Most relays that are tried at once. There are others the next time.
const RELAYS_MAX: usize = 32;

/// Average interval between dials of dead nodes.
pub(super) const GONE_EVERY: Duration = Duration::from_secs(5);
/// Most first dials at once that no message waits for, and how long one without a result counts.
const AT_ONCE: u32 = 8;
const TURN: Duration = Duration::from_secs(1);

impl Neighbours {
    pub(super) fn dial(&mut self, directory: &Directory, now: Instant, out: &mut Outbox<Effect>) {
        self.deadline = None;
        self.turns.retain(|_, until| *until > now);
        self.dial_bootstrap(now, out);
        self.dial_gone(directory, now, out);
        let wanted = self.wanted(directory, now);
        if directory.living() > FULL_MAX + 1 {
            self.hang_up(&wanted, now, out);
        }
        // Each node begins after its own id, so two nodes rarely dial each other at once.
        for &node in wanted.range(self.me..).chain(wanted.range(..self.me)) {
            let is_relayed = self.relays.contains_key(&node);
            if self.links.contains_key(&node) && !is_relayed {
                continue;
            }
            let addresses = self.addresses(node, directory);
            if addresses.is_empty() {
                continue;
            }
            let is_alive = directory.get(node).is_some_and(Entry::is_alive);
            // Anybody can announce peers, so those must not take the turns of members.
            let is_paced =
                is_alive && !self.dials.contains_key(&node) && !self.requested.contains_key(&node);
            if is_paced && !self.take_turn(node, now) {
                continue;
            }
            let dials = self.dials.entry(node).or_default();
            if dials.next_at <= now {
                out.push(Effect::Dial(node, addresses));

                let needs_relay = !is_relayed && is_alive && dials.count >= DIRECT_DIALS;
                dials.add(
                    if is_relayed { DIAL_RELAYED } else { DIAL },
                    self.patience,
                    now,
                    &mut self.rng,
                );
                if needs_relay {
                    self.dial_through(node, out);
                }
            }
            let next_at = self.dials.get(&node).map(|dials| dials.next_at);
            self.deadline = earliest([self.deadline, next_at]);
        }
        self.dial_remembered(directory, now, out);
    }

    /// Returns whether a node may be dialled. If not, the end of another turn wakes the caller.
    fn take_turn(&mut self, node: NodeId, now: Instant) -> bool {
        let is_free = self.turns.len() < AT_ONCE.div_ceil(self.patience) as usize;
        match is_free {
            true => _ = self.turns.insert(node, now + TURN * self.patience),
            false => self.deadline = earliest([self.deadline, self.turns.values().min().copied()]),
        }
        is_free
    }

    /// Dials the first addresses while there is no link, twice as many each time.
    fn dial_bootstrap(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        if !self.links.is_empty() || self.bootstrap.is_empty() {
            return;
        }
        if self.bootstrap_dials.next_at <= now {
            let count = AT_ONCE.saturating_mul(2_u32.saturating_pow(self.bootstrap_dials.count));
            for address in self.bootstrap.iter().take(count as usize) {
                out.push(Effect::DialAddress(address.clone()));
            }
            self.bootstrap_dials.add(DIAL, self.patience, now, &mut self.rng);
        }
        self.deadline = Some(self.bootstrap_dials.next_at);
    }

    /// Dials each node from before this start once, unless others have told of it by its turn.
    /// Nodes that start together could otherwise form several meshes.
    fn dial_remembered(&mut self, directory: &Directory, now: Instant, out: &mut Outbox<Effect>) {
        while let Some(&node) = self.untried.range(self.me..).chain(&self.untried).next() {
            let addresses = self.addresses(node, directory);
            if self.gone.contains(&node) && !self.links.contains_key(&node) && !addresses.is_empty()
            {
                if !self.take_turn(node, now) {
                    return;
                }
                out.push(Effect::Dial(node, addresses));
            }
            self.untried.remove(&node);
        }
    }

    /// Dials a node through others. Only direct links are used, so there are no loops.
    fn dial_through(&mut self, node: NodeId, out: &mut Outbox<Effect>) {
        let mut relays: Vec<NodeId> =
            self.links.keys().copied().filter(|link| !self.relays.contains_key(link)).collect();
        if !relays.is_empty() {
            let first = self.rng.random_range(0..relays.len());
            relays.rotate_left(first);
            relays.truncate(RELAYS_MAX.div_ceil(self.patience.pow(2) as usize));
            out.push(Effect::DialThrough(node, relays));
        }
    }

    /// The addresses of a peer: first those in its report, then those from discovery.
    fn addresses(&self, node: NodeId, directory: &Directory) -> Vec<String> {
        let told = directory.get(node).map(|entry| entry.report().addresses.as_slice());
        let mut addresses = told.unwrap_or_default().to_vec();
        let found = self.strangers.get(&node).into_iter().flatten();
        let others: Vec<String> = found.filter(|at| !addresses.contains(at)).cloned().collect();
        addresses.extend(others);
        addresses
    }

    /// Dials a random dead node. It may be back without knowing this node's address.
    fn dial_gone(&mut self, directory: &Directory, now: Instant, out: &mut Outbox<Effect>) {
        let may = |node: &&NodeId| {
            !self.links.contains_key(*node) && !self.addresses(**node, directory).is_empty()
        };
        if !self.gone.iter().any(|node| may(&node)) {
            return;
        }
        if self.gone_at <= now {
            let there: Vec<NodeId> = self.gone.iter().filter(may).copied().collect();
            let chosen = there[self.rng.random_range(0..there.len())];
            out.push(Effect::Dial(chosen, self.addresses(chosen, directory)));
            self.gone_at = self.next_gone(now);
        }
        self.deadline = earliest([self.deadline, Some(self.gone_at)]);
    }

    pub(super) fn next_gone(&mut self, now: Instant) -> Instant {
        now + GONE_EVERY.mul_f64(self.rng.random_range(0.5..1.5)) * self.patience
    }
}

impl Dials {
    fn add(&mut self, wait: Backoff, patience: u32, now: Instant, rng: &mut ChaCha12Rng) {
        self.next_at = now + wait.random_wait(self.count, rng) * patience;
        self.count = self.count.saturating_add(1);
    }
}
