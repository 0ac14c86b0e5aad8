//! Suspects: how long they can refute, and what happens if they do not.

use super::{Effect, Membership, Rumour, State, start};
use crate::model::id::NodeId;
use crate::model::outbox::Outbox;
use crate::model::time::{Duration, Instant};

/// How long a suspect can refute: a base, and more for each power of ten in the size of the mesh.
/// The rumour has to reach the suspect, and the refutation has to come back.
const SUSPECT_FOR: Duration = Duration::from_secs(2);
const SUSPECT_FOR_TENFOLD: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Suspicion {
    pub(super) until: Instant,
    /// Whether this node noticed the failure itself, or asked others and got no refutation. A node
    /// that only heard of a suspicion may have missed its end.
    pub(super) certain: bool,
    /// The highest factor of slowness that `until` allows for.
    pub(super) patience: u32,
}

impl Membership {
    /// Suspects a node whose link was lost, and tells others at once. The node can refute.
    pub(super) fn on_link_lost(&mut self, node: NodeId, now: Instant) {
        if self.parting.remove(&node).is_some_and(|until| until > now) {
            return;
        }
        let Some(member) = self.members.get(node).filter(|member| member.state == State::Alive)
        else {
            return;
        };
        let suspect = Rumour { state: State::Suspect, ..*member };
        // A suspicion alone has no effects.
        self.suspect(suspect, now, &mut Outbox::new());
        self.tell_at = Some(now);
    }

    /// Refutes a suspicion for a node that was just heard from. The node may not know about the
    /// suspicion, because datagrams are lost where there is no link.
    pub(super) fn refute_for(&mut self, node: NodeId, now: Instant, out: &mut Outbox<Effect>) {
        if let Some(member) = self.members.get(node).filter(|member| member.state == State::Suspect)
        {
            let life = member.life.saturating_add(1);
            if start(life) == start(member.life) {
                self.hear(Rumour { node, life, state: State::Alive }, now, out);
            } else {
                // Only the node itself can prove a later start. It stays a suspect until then.
                self.time_suspect(node, now + self.suspect_for(), false);
            }
        }
    }

    /// Sets the time until which a suspect can refute.
    pub(super) fn time_suspect(&mut self, node: NodeId, until: Instant, certain: bool) {
        self.suspects.insert(node, Suspicion { until, certain, patience: self.patience() });
    }

    /// Declares suspects dead that did not refute in time.
    pub(super) fn conclude(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let due = self.suspects.extract_if(.., |_, suspicion| suspicion.until <= now);
        for (node, Suspicion { certain, .. }) in due.collect::<Vec<_>>() {
            let Some(suspect) = self.members.get(node).copied() else { continue };
            if certain {
                self.hear(Rumour { state: State::Down, ..suspect }, now, out);
            } else {
                self.check(suspect, self.suspect_for(), now, out);
            }
        }
    }

    /// Suspects a node because this node noticed the failure itself.
    pub(super) fn suspect(&mut self, suspect: Rumour, now: Instant, out: &mut Outbox<Effect>) {
        self.hear(suspect, now, out);
        let until = now + self.suspect_for();
        let is_suspected = self.members.get(suspect.node) == Some(&suspect);
        if let Some(suspicion) = self.suspects.get_mut(&suspect.node).filter(|_| is_suspected) {
            suspicion.certain = true;
            suspicion.until = suspicion.until.min(until);
        }
    }

    /// Grows with the logarithm of the mesh size.
    pub(super) fn suspect_for(&self) -> Duration {
        let tenfolds = ((self.alive_set.count + 1) as f64).log10().max(1.0);
        (SUSPECT_FOR + SUSPECT_FOR_TENFOLD.mul_f64(tenfolds)) * self.patience()
    }
}
