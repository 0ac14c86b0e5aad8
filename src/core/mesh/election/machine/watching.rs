//! The standbys watch the controller, and agree that it is lost.

use super::{Effect, Election, Watch};
use crate::core::mesh::election::{Message, Why};
use crate::model::id::NodeId;
use crate::model::outbox::Outbox;
use crate::model::time::{Duration, Instant};

/// Interval between the pings of a standby.
const PING_EVERY: Duration = Duration::from_millis(250);

/// How long the controller may leave pings unanswered before it is suspected.
const SILENCE: Duration = Duration::from_millis(900);

impl Election {
    /// When a standby sends its next ping.
    pub(crate) const fn ping_at(&self) -> Option<Instant> {
        self.watch.ping_at
    }

    /// The controller, if this standby suspects it and has not given it up yet.
    pub(crate) fn suspected(&self) -> Option<NodeId> {
        if self.watch.suspects && self.lost.is_none() { self.controller() } else { None }
    }

    /// How long the controller took for an answer, if that is to the ping that is being timed.
    pub(crate) fn round_trip(
        &mut self,
        from: NodeId,
        message: &Message,
        now: Instant,
    ) -> Option<Duration> {
        let Message::Pong { seq, .. } = *message else { return None };
        let is_controller = self.is_leading(from);
        let (timed, sent) =
            self.watch.timed.take_if(|(timed, _)| is_controller && *timed <= seq)?;
        (timed == seq).then(|| now.since(sent))
    }

    /// Stretches all waits by a factor. The time that this node was `late` does not count against
    /// the controller.
    pub(crate) fn set_patience(&mut self, patience: u32, late: Duration) {
        self.patience = patience;
        let Self { watch: Watch { heard, missing_at, .. }, claim_at, listen_until, .. } = self;
        for at in [heard, missing_at, claim_at, listen_until].into_iter().flatten() {
            *at = *at + late;
        }
    }

    /// Follows a controller again that has refuted its death, unless this node's claim is under
    /// way.
    pub(crate) fn on_up(&mut self, node: NodeId) {
        if self.lost == Some(Why::Dead { before: node }) && self.pending.is_none() {
            self.lost = None;
            self.watch.heard = None;
        }
    }

    /// On a standby: pings the controller, and tells the other standbys if it is unreachable.
    pub(super) fn keep_watch(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let Some(leadership) =
            self.leadership().filter(|_| self.is_standby() && self.lost.is_none())
        else {
            self.watch.ping_at = None;
            self.watch.missing_at = None;
            return;
        };
        if self.watch.ping_at.is_some_and(|at| at > now) {
            return;
        }
        self.watch.ping_at = Some(now + PING_EVERY * self.patience);
        if self.links.contains(&leadership.controller) {
            self.watch.seq += 1;
            self.watch.timed.get_or_insert((self.watch.seq, now));
            let ping = Message::Ping { seq: self.watch.seq, follows: Some(leadership) };
            out.push(Effect::Send(leadership.controller, ping));
            let heard = *self.watch.heard.get_or_insert(now);
            self.watch.suspects = now.since(heard) >= SILENCE * self.patience;
        } else if self.watch.missing_at.is_none() && !self.watch.suspects {
            out.push(Effect::Connect(leadership.controller));
            // A new controller has many handshakes to do.
            self.watch.missing_at = Some(now + SILENCE * self.patience);
            // There is nothing to ping before a link, which starts the pings again.
            self.watch.ping_at = self.watch.missing_at;
        }
        if self.watch.suspects {
            for standby in self.standbys().into_iter().filter(|standby| *standby != self.me) {
                out.push(Effect::Send(standby, Message::Suspect { leadership }));
            }
        }
    }

    /// Considers the controller lost if most standbys suspect it.
    pub(super) fn count_suspicions(&mut self, now: Instant) {
        self.suspicions.retain(|_, until| *until > now);
        // A guest cannot replace the controller, so it keeps pinging until the controller answers.
        if self.is_guest {
            return;
        }

        let Some(before) = self
            .controller()
            .filter(|_| self.watch.suspects && self.lost.is_none() && self.is_standby())
        else {
            return;
        };
        let standbys = self.standbys();
        let suspects = |node: &&NodeId| **node == self.me || self.suspicions.contains_key(node);
        let count = standbys.iter().filter(suspects).count();
        if count * 2 > standbys.len() {
            let standbys = u32::try_from(count).unwrap_or(u32::MAX);
            self.lost = Some(Why::Unreachable { before, standbys });
        }
    }
}
