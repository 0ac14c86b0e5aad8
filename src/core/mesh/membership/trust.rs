//! Limits what a lie can do: any member can send any rumour about any node.
//!
//! A later start of a node must be proven by the node itself: by its signed report, or by a
//! datagram on its own link. Rumours about unproven starts are ignored. So a node can always refute
//! a lie, because it can prove a later start and nobody else can.
//!
//! A death that another node reports is only a suspicion, if this node probes the dead node too. It
//! pings it, and answers are proof. Nodes outside of the circle are not pinged, because all nodes
//! of a large mesh would do that at once. Their deaths count until they refute them.

use super::datagram::Kind;
use super::probe::PROBE_EVERY;
use super::{Effect, FEW, Membership, Rumour, State, start};
use crate::model::id::{Incarnation, NodeId};
use crate::model::outbox::Outbox;
use crate::model::time::{Duration, Instant};

/// Minimum time between two requests for a higher incarnation. Each one costs a write to the disk
/// and a new report, and a liar can cause it with one datagram.
const RAISE_EVERY: Duration = Duration::from_secs(10);

/// Most starts that one request can skip. So no liar can use up all of them.
const STARTS_SKIPPED_MAX: u64 = 1_000;

impl Membership {
    /// Handles a rumour that another node has sent.
    pub(super) fn on_rumour(&mut self, rumour: Rumour, now: Instant, out: &mut Outbox<Effect>) {
        if rumour.node == self.me {
            return self.hear_of_me(rumour, now, out);
        }
        let Some(known) = self.members.get(rumour.node).copied() else { return };
        if start(rumour.life) > start(known.life) || !rumour.beats(&known) {
            return;
        }
        if rumour.state == State::Down && known.state != State::Down && self.probes(rumour.node) {
            let suspect = Rumour { state: State::Suspect, ..rumour };
            self.hear(suspect, now, out);
            self.check(suspect, PROBE_EVERY * self.patience(), now, out);
        } else {
            self.hear(rumour, now, out);
        }
    }

    /// Refutes a suspicion or a death of this node.
    pub(super) fn hear_of_me(&mut self, rumour: Rumour, now: Instant, out: &mut Outbox<Effect>) {
        if rumour.life < self.life {
            return;
        }
        let refutes = rumour.state != State::Alive;
        let life = rumour.life.saturating_add(u64::from(refutes));
        if start(life) == start(self.life) {
            self.life = life;
            if refutes {
                self.spread(self.about_me(State::Alive), now);
            }
        } else if refutes && self.raised_at.is_none_or(|at| now.since(at) >= RAISE_EVERY) {
            // Until then, the others repeat what they believe with each datagram to this node.
            self.raised_at = Some(now);
            let seen = start(rumour.life).min(start(self.life) + STARTS_SKIPPED_MAX);
            out.push(Effect::NewerSeen(Incarnation(seen)));
        }
    }

    /// Pings a suspect, and asks others whether they know better. It is dead if nothing arrives in
    /// time.
    pub(super) fn check(
        &mut self,
        suspect: Rumour,
        wait: Duration,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let (node, until) = (suspect.node, now + wait);
        if self.suspects.get(&node).is_some_and(|known| known.certain && known.until <= until) {
            return;
        }
        self.time_suspect(node, until, true);
        if self.probes(node) {
            self.answer(node, Kind::Ping(self.seq), out);
        }
        for other in self.random_peers(FEW, Some(node)) {
            self.send(other, Kind::Rumours, vec![suspect], out);
        }
    }

    pub(super) fn probes(&self, node: NodeId) -> bool {
        self.circle.is_empty() || self.circle.contains(&node)
    }
}
