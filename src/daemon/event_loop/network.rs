//! Passes events of the network to the core.

use super::EventLoop;
use crate::clock;
use crate::core::node::Input;
use crate::core::policy::Rights;
use crate::daemon::ended::{Ended, REMEDY};
use crate::daemon::executor::Caller;
use crate::model::id::NodeId;
use crate::net::{Event, Findings, Receipt, Requests};
use crate::spawn;
use crate::wire::stream::within;
use libp2p::Multiaddr;

impl EventLoop {
    pub(super) fn on_event(&mut self, event: Event) -> Result<(), Ended> {
        match event {
            Event::ApiStream { from, admitted, stream } => {
                let caller = Caller { node: from, rights: admitted.rights, user: admitted.user };
                let stream = Requests::new(stream, self.streams.net.frame_room(from));
                // Fails if more requests arrive than can be accepted; the other node is told.
                let _ = self.remote_clients.try_send((caller, Box::new(stream)));
            }
            Event::DialFailed { peer, tried } => self.on_dial_failed(peer, tried),
            Event::Discovered { peer, address } => {
                self.input(Input::Discovered(peer, address.to_string()));
            }
            Event::Duplicate { at, stops } => self.on_duplicate(at, stops)?,
            Event::FilesStream { from, stream } => {
                let executor = self.streams.executor.clone();
                let room = self.streams.net.frame_room(from);
                let rights = self.streams.net.rights(from).unwrap_or(Rights::NONE);
                let user = self.member_filter.policy.with(|it| it.user_of(from).map(str::to_owned));
                let caller = Caller { node: from, rights, user };
                spawn::task(within(room, executor.serve_files(caller, Box::new(stream))));
            }
            // These come only within `Unchecked`.
            Event::Gossiped(_) | Event::Received(..) => {}
            Event::Limited { peer, limit, count } => {
                self.diagnostics.limited(peer, limit, count);
                self.changed();
            }
            Event::Linked { peer, rights, user, address, relay } => {
                tracing::info!(peer = %peer.short(), %address, "link opened");
                self.diagnostics.linked(peer);
                self.links.send_modify(|links| _ = links.open.insert(peer));
                self.prove();
                self.input(Input::Recognized(peer, rights, user));
                self.input(match relay {
                    Some(relay) => Input::LinkedThrough(peer, relay),
                    None => Input::Linked(peer),
                });
            }
            Event::Listening(addresses) => self.input(Input::Addresses(dialable(&addresses))),
            Event::Refused { peer, address, by_peer: true, why } => {
                self.diagnostics.refused_by(peer, &address, &why).map_err(Ended::Refused)?;
                self.changed();
            }
            Event::Refused { peer, address, by_peer: false, why } => {
                self.diagnostics.refused(peer, &address, &why);
                self.changed();
            }
            Event::TaskStream { from, admitted, stream } => {
                let caller = Caller { node: from, rights: admitted.rights, user: admitted.user };
                let executor = self.streams.executor.clone();
                let room = self.streams.net.frame_room(from);
                spawn::task(within(room, executor.serve(caller, Box::new(stream))));
            }
            Event::Unchecked(message, receipt) => self.on_message(*message, receipt),
            Event::Unlinked(peer) => {
                tracing::info!(peer = %peer.short(), "link closed");
                self.links.send_if_modified(|links| links.open.remove(&peer));
                self.input(Input::Unlinked(peer));
            }
        }
        Ok(())
    }

    /// Another machine uses this node's identity. If that one started earlier, this daemon ends.
    fn on_duplicate(&mut self, at: String, stops: bool) -> Result<(), Ended> {
        if stops {
            return Err(Ended::Duplicate { at });
        }
        let why =
            format!("another machine at {at} was started with this node's identity; {REMEDY}");
        tracing::warn!("{why}");
        let me = Some(self.node.id());
        self.diagnostics.refused(me, &Multiaddr::empty(), &why);
        self.changed();
        Ok(())
    }

    fn on_dial_failed(&mut self, peer: Option<NodeId>, tried: Vec<(Multiaddr, String)>) {
        if let Some(news) = self.diagnostics.failed(tried) {
            tracing::warn!("{news}");
            self.changed();
        }
        if let Some(peer) = peer {
            // Behind a router, streams keep waiting, because a relay is tried next.
            if !self.streams.net.is_behind_router() {
                self.links.send_modify(|links| links.dial_failed(peer, clock::now()));
            }
            self.input(Input::DialFailed(peer));
        }
    }

    /// Passes on messages from members; drops all others.
    fn on_message(&mut self, message: Event, receipt: Receipt) {
        let said = match message {
            Event::Gossiped(message) => Input::Gossiped(message),
            Event::Received(from, message) => Input::Received(from, message),
            _ => return,
        };
        if receipt.is_void() {
            return self.streams.net.settle(receipt, Findings::default());
        }
        let (inputs, findings) = self.member_filter.filter(&self.node, said);
        self.streams.net.settle(receipt, findings);
        for input in inputs {
            self.input(input);
        }
        self.part_with_expelled();
    }
}

/// Most addresses to publish. A machine with many containers has one for each of their networks.
const ADDRESSES_MAX: usize = 32;

/// Addresses to publish: only those that others can use, unless there are none.
fn dialable(addresses: &[Multiaddr]) -> Vec<String> {
    let is_far = |it: &&Multiaddr| !crate::net::is_loopback(it) && !crate::net::is_link_local(it);
    let mut chosen: Vec<&Multiaddr> = addresses.iter().filter(is_far).collect();
    if chosen.is_empty() {
        chosen = addresses.iter().collect();
    }
    chosen.into_iter().take(ADDRESSES_MAX).map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Before the fix, all nodes dropped the reports of a machine with 33 addresses, and nobody
    /// could use its GPUs.
    #[test]
    fn only_addresses_that_others_can_use_are_published_and_not_too_many() {
        let parse = |text: &str| text.parse::<Multiaddr>().unwrap();
        let near = ["/ip4/127.0.0.1/tcp/1", "/ip6/fe80::1/tcp/1"].map(parse);
        assert_eq!(dialable(&near).len(), 2);
        let far = (0..100).map(|number| parse(&format!("/ip4/10.0.0.{number}/tcp/1")));
        let chosen = dialable(&near.into_iter().chain(far).collect::<Vec<_>>());
        assert_eq!((chosen.len(), chosen[0].as_str()), (ADDRESSES_MAX, "/ip4/10.0.0.0/tcp/1"));
    }
}
