//! Limits the incoming connections that are being set up.
//!
//! There are [`PENDING_IN_MAX`] places. If all are taken, a new connection replaces the oldest one
//! of the address that has the most. So connections that never finish keep nobody out, and a
//! machine that opens many only replaces its own.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, TransportEvent};
use libp2p::{Multiaddr, Transport, TransportError};
use tokio::sync::oneshot;

use super::address::{ip_of, is_relayed};
use super::budget::{Budget, Limit};
use crate::model::limits::PENDING_IN_MAX;

/// A transport whose incoming connections need a place until they are admitted.
pub(super) struct Pending<O> {
    transport: Boxed<O>,
    places: Places,
    strangers: Arc<Budget>,
}

/// Where each connection comes from, oldest first. Dropping a sender closes its connection.
#[derive(Default)]
struct Places(Vec<(Option<IpAddr>, oneshot::Sender<()>)>);

impl Places {
    /// Frees a place if there is none. Returns whether a connection was closed for that.
    fn make_room(&mut self) -> bool {
        self.0.retain(|(_, connection)| !connection.is_closed());
        if self.0.len() < PENDING_IN_MAX as usize {
            return false;
        }
        let mut counts = BTreeMap::<_, usize>::new();
        self.0.iter().for_each(|(from, _)| *counts.entry(*from).or_default() += 1);
        let most = counts.values().max();
        let oldest = self.0.iter().position(|(from, _)| counts.get(from) == most);
        oldest.map(|oldest| self.0.remove(oldest)).is_some()
    }

    /// Takes a place. The receiver completes when the place is lost.
    fn take(&mut self, from: &Multiaddr) -> oneshot::Receiver<()> {
        let (place, lost) = oneshot::channel();
        self.0.push((source(from), place));
        lost
    }
}

/// The machine that a connection comes from. With IPv6, each has a whole network of addresses.
/// Relayed connections count as one machine.
fn source(from: &Multiaddr) -> Option<IpAddr> {
    match ip_of(from).filter(|_| !is_relayed(from))? {
        IpAddr::V6(ip) => Some(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into()),
        ip => Some(ip),
    }
}

impl<O> Pending<O> {
    pub(super) fn new(transport: Boxed<O>, strangers: Arc<Budget>) -> Self {
        Self { transport, places: Places::default(), strangers }
    }
}

impl<O: 'static> Transport for Pending<O> {
    type Output = O;
    type Error = io::Error;
    type ListenerUpgrade = BoxFuture<'static, io::Result<O>>;
    type Dial = <Boxed<O> as Transport>::Dial;

    fn listen_on(
        &mut self,
        id: ListenerId,
        at: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.transport.listen_on(id, at)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.transport.remove_listener(id)
    }

    fn dial(
        &mut self,
        to: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        self.transport.dial(to, options)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        let event = ready!(Pin::new(&mut self.transport).poll(cx));
        let TransportEvent::Incoming { send_back_addr, .. } = &event else {
            return Poll::Ready(event);
        };
        if self.places.make_room() {
            self.strangers.refuse(Limit::Places);
        }
        let lost = self.places.take(send_back_addr);
        Poll::Ready(event.map_upgrade(|upgrade| {
            let unless_lost = async move {
                tokio::select! {
                    biased;
                    _ = lost => Err(io::Error::other("a newer connection has taken its place")),
                    connection = upgrade => connection,
                }
            };
            unless_lost.boxed()
        }))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn one_machine_cannot_take_all_places() {
        let tcp = |number| format!("/ip4/10.0.0.1/tcp/{number}");
        let quic = |number| format!("/ip6/fd00::{number}/udp/1/quic-v1");
        for stranger in [&tcp as &dyn Fn(u32) -> String, &quic] {
            let mut places = Places::default();
            let mut add = |from: &str| {
                places.make_room();
                places.take(&from.parse().unwrap())
            };
            let mut member = add("/ip4/10.0.0.2/tcp/1");
            let mut flood: Vec<_> = (0..1_000).map(|number| add(&stranger(number))).collect();
            assert_eq!(member.try_recv(), Err(TryRecvError::Empty));
            flood.retain_mut(|place| place.try_recv() == Err(TryRecvError::Empty));
            assert_eq!(flood.len(), PENDING_IN_MAX as usize - 1);
        }
    }
}
