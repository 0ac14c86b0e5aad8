//! Dials nodes, opens and loses links, and delivers the messages on them.

use gpuvine::core::mesh::message::Gossip;
use gpuvine::core::node::Input;
use gpuvine::model::time::Duration;
use rand::RngExt as _;

use super::watched::Observation;
use super::{Scope, World};
use crate::sim::network::{Cargo, DIAL_FOR, GIVE_UP, Hop};
use crate::sim::processor::{HANDSHAKE, MESSAGE};
use crate::sim::sabotage::Sabotage;
use crate::sim::streams::LinkId;

impl World {
    pub(crate) fn dial(&mut self, from: usize, to: usize) {
        if self.are_twins(from, to)
            || self.network.link(from, to).is_some()
            || !self.network.dialling.insert((from, to))
        {
            return;
        }
        let there = self.network.delay(from, to) + self.network.delay(to, from);
        let is_silent = self.network.is_blocked(from, to) || self.machines[to].frozen;
        let wait = if is_silent { DIAL_FOR } else { there };
        self.later(from, wait, move |world| world.on_dialled(from, to));
    }

    /// Whether the daemon of `to` answers `from`.
    pub(super) fn answers(&self, from: usize, to: usize) -> bool {
        let there = &self.machines[to];
        there.is_up() && !there.frozen && !self.network.is_blocked(from, to)
    }

    fn on_dialled(&mut self, from: usize, to: usize) {
        self.network.dialling.remove(&(from, to));
        let answers = self.answers(from, to);
        if answers && self.network.link(from, to).is_some() {
            return;
        }
        if !answers || self.is_duplicate(from, to) || self.is_duplicate(to, from) {
            let peer = self.machines[to].id;
            self.fail_openings(from, |opening| opening.node == peer && opening.on.is_none());
            self.input(from, Input::DialFailed(peer));
            return;
        }
        // The other end may not have noticed yet that an older link is closed.
        if let Some(old) = self.network.any_link(from, to) {
            let after = self.network.delay(from, to) * self.rng.random_range(1..20);
            self.reset(old, Some(after));
        }
        let link = LinkId(self.new_id());
        let delay = self.network.delay(from, to);
        self.network.connect(link, [from, to], self.now + delay);
        self.observe(|| Observation::Linked(link, [from, to]));
        self.later(from, Duration::ZERO, move |world| world.on_linked(link, from));
        self.later(to, delay, move |world| world.on_linked(link, to));
    }

    fn on_linked(&mut self, link: LinkId, at: usize) {
        let Some(found) = self.network.get(link) else {
            // The link was reset before this daemon saw it, so nothing else ends its streams here.
            for id in self.streams_where(|stream| stream.link == Some(link) && stream.node == at) {
                self.close_node(id);
            }
            return;
        };
        let peer = found.other(at);
        found.known[found.end(at)] = true;
        self.say(at, "linked", format_args!("n{peer}"));
        let id = self.machines[peer].id;
        self.spend(at, HANDSHAKE);
        self.input(at, Input::Linked(id));
        self.open_waiting(at, id);
    }

    fn on_link_gone(&mut self, link: LinkId, at: usize, peer: usize) {
        let id = self.machines[peer].id;
        let other = self.link_to(at, id).map(|(_, other)| other);
        if other.is_some_and(|other| other > link) {
            // There is a newer connection already. Only the streams of this one are lost.
            self.lose_streams(link, at);
            return;
        }
        self.say(at, "unlinked", format_args!("n{peer}"));
        // In the daemon, two tasks notice this, in any order.
        if self.rng.random_bool(0.5) {
            self.lose_streams(link, at);
            self.input(at, Input::Unlinked(id));
        } else {
            self.input(at, Input::Unlinked(id));
            self.lose_streams(link, at);
        }
        if other.is_some() {
            // Use the older connection, which leads to a twin.
            self.input(at, Input::Linked(id));
            self.open_waiting(at, id);
        }
    }

    /// Closes a link. Both ends notice after the latency of the network, or after `after`.
    pub(crate) fn reset(&mut self, link: LinkId, after: Option<Duration>) {
        let Some(closed) = self.network.reset(link) else { return };
        self.observe(|| Observation::Unlinked(link));
        for (at, known) in closed.ends.into_iter().zip(closed.known) {
            if known {
                let peer = closed.other(at);
                let wait = after.unwrap_or_else(|| self.network.delay(peer, at));
                self.later(at, wait, move |world| world.on_link_gone(link, at, peer));
            }
        }
    }

    /// How long a connection takes to notice that nothing arrives any more. An idle one notices it
    /// only by keep-alive.
    fn time_out(&mut self) -> Duration {
        GIVE_UP + Duration::from_millis(self.rng.random_range(0..10_000))
    }

    /// Closes all links of a stopped machine. Its peers notice at once if the network allows it,
    /// otherwise after a timeout.
    pub(super) fn abandon(&mut self, machine: usize, silently: bool) {
        for link in self.network.of(machine) {
            self.lose_streams(link, machine);
            let peer = self.network.get(link).map(|found| found.other(machine));
            let is_told = !silently && peer.is_some_and(|peer| !self.network.is_cut(machine, peer));
            let after = (!is_told).then(|| self.time_out());
            self.reset(link, after);
        }
        // A link that was just reset is not among them, and this daemon will never notice its end.
        for id in self.streams_where(|stream| stream.node == machine && stream.link.is_some()) {
            self.close_node(id);
        }
        self.network.dialling.retain(|(from, _)| *from != machine);
    }

    pub(crate) fn send(&mut self, link: LinkId, from: usize, cargo: &Cargo) {
        let Some(to) = self.network.get(link).map(|found| found.other(from)) else { return };
        self.spend(from, MESSAGE);
        for at in self.network.send(link, from, cargo, self.now).unwrap_or_default() {
            let cargo = cargo.clone();
            self.later(to, at.since(self.now), move |world| world.on_arrive(link, to, cargo));
        }
    }

    /// Resets the links that are blocked now, unless they work again by then.
    pub(super) fn time_out_links(&mut self) {
        for link in self.network.blocked() {
            let after = self.time_out();
            self.schedule(after, Scope::World, move |world| {
                if world.network.is_link_blocked(link) {
                    world.reset(link, None);
                }
            });
        }
    }

    fn on_arrive(&mut self, link: LinkId, to: usize, cargo: Cargo) {
        let Some(from) = self.network.get(link).map(|found| found.other(to)) else { return };
        if self.sabotage == Some(Sabotage::Echo) {
            let again = cargo.clone();
            self.later(to, Duration::ZERO, move |world| world.on_arrive(link, to, again));
        }
        match cargo {
            Cargo::Packet(stream, packet) => self.on_packet(stream, packet),
            Cargo::Service(message) => self.on_service(to, self.machines[from].id, message),
            Cargo::Message(message) => {
                let from = self.machines[from].id;
                self.input(to, Input::Received(from, message));
            }
        }
    }

    pub(super) fn gossip(&mut self, from: usize, gossip: &Gossip) {
        let hops = self.network.reach(from);
        self.observe(|| Observation::Gossiped(from, gossip.clone(), hops.clone()));
        for Hop { to, delay, .. } in hops {
            let gossip = gossip.clone();
            self.later(to, delay, move |world| world.input(to, Input::Gossiped(gossip)));
        }
    }

    /// Delivers the data that waited for a cut to heal.
    pub(super) fn unstall(&mut self) {
        for (link, from, cargo) in self.network.unstall() {
            self.send(link, from, &cargo);
        }
    }
}
