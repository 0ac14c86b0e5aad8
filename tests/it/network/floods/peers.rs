//! Peers that a test controls: members with a real ticket, and strangers.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::live::mesh::{Node, PATIENCE};
use futures::AsyncWriteExt as _;
use gpuvine::auth::{Credential, Membership, Ticket, Tickets};
use gpuvine::clock;
use gpuvine::core::mesh::duplicate::{Presence, Verdict};
use gpuvine::core::mesh::message::Message;
use gpuvine::core::mesh::repair;
use gpuvine::core::policy::Rights;
use gpuvine::model::id::{NodeId, Version};
use gpuvine::model::report::Report;
use gpuvine::model::signed::{Key, Signed};
use gpuvine::net::{self, Admission, Admitted, Event};
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt as _, SubstreamBox};
use libp2p::core::transport::{Boxed, DialOpts, PortUse};
use libp2p::core::{Endpoint, upgrade};
use libp2p::identity::Keypair;
use libp2p::{Multiaddr, PeerId, Transport as _, quic, tcp, tls, yamux};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// The address of a node for a transport: `tcp` or `quic`.
pub(super) async fn address(node: &Node, transport: &str) -> Multiaddr {
    let addresses = node.client().addresses().await.unwrap().addresses;
    addresses.iter().find(|it| it.contains(&format!("/{transport}"))).unwrap().parse().unwrap()
}

/// Presents a credential, and admits the daemon without a check.
struct Presenting(Mutex<Membership>);

impl Admission for Presenting {
    fn hello(&self) -> Vec<u8> {
        self.0.lock().unwrap().hello()
    }

    fn welcome(&self, _: NodeId, _: &[u8]) -> Result<(Admitted, Vec<u8>), String> {
        Err("this member only dials".into())
    }

    fn accept(&self, peer: NodeId, word: &[u8]) -> Result<Admitted, String> {
        self.0.lock().unwrap().accept(peer, word, clock::wall()).unwrap();
        Ok(Admitted { rights: Rights::ALL, user: None, presence: None })
    }

    fn meet(&self, _: &Signed<Presence>) -> Verdict {
        Verdict::Same
    }
}

/// A member with a link to one daemon.
pub(super) struct Member {
    pub(super) net: net::Handle,
    pub(super) events: mpsc::Receiver<Event>,
    pub(super) reports: Reports,
    pub(super) daemon: NodeId,
}

/// Makes reports from the report of a real daemon.
#[derive(Clone)]
pub(super) struct Reports {
    key: Key,
    own: Report,
}

impl Reports {
    /// A valid report of the member.
    pub(super) fn own(&self, version: u64) -> Signed<Report> {
        self.key.sign(Report { version: Version(version), ..self.own.clone() })
    }

    /// A report of a node that nobody has invited. It carries the proof of the member.
    pub(super) fn invented(&self, number: u64) -> Signed<Report> {
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&number.to_be_bytes());
        let key = Key::from_seed(&seed);
        key.sign(Report { node: key.id(), ..self.own.clone() })
    }
}

/// Waits for the next event that is `wanted`.
pub(super) async fn wait<T>(
    events: &mut mpsc::Receiver<Event>,
    mut wanted: impl FnMut(Event) -> Option<T>,
) -> T {
    let found = async {
        loop {
            if let Some(found) = wanted(events.recv().await.unwrap()) {
                return found;
            }
        }
    };
    timeout(PATIENCE, found).await.expect("the event comes")
}

impl Member {
    /// Joins with a ticket of this node. `number` makes its key.
    pub(super) async fn join(node: &Node, number: u8, transport: &str) -> Self {
        let ticket: Ticket = node.output(&["invite"]).await.unwrap().trim().parse().unwrap();
        let seed = [number; 32];
        let key = Key::from_seed(&seed);
        let token = ticket.token.bind(ticket.mesh, key.id()).unwrap();
        let credential = Credential { token, endorsed: None };
        let membership = Membership::new(ticket.mesh, key.clone(), credential, Tickets::default());
        let proof = membership.proof();
        let (net, mut events) = net::start(net::Config {
            seed,
            mesh: ticket.mesh,
            listen: Vec::new(),
            mdns: false,
            relayed_max: 0,
            admission: Arc::new(Presenting(Mutex::new(membership))),
        })
        .unwrap();
        net.dial_address(address(node, transport).await);
        let daemon = wait(&mut events, |event| match event {
            Event::Linked { peer, .. } => Some(peer),
            _ => None,
        });
        let daemon = daemon.await;
        net.send(daemon, Message::Repair(repair::Message::Want(vec![daemon])));
        let real = wait(&mut events, |event| match event {
            Event::Received(_, Message::Repair(repair::Message::Reports { reports, .. })) => {
                Some(reports.first()?.value().clone())
            }
            _ => None,
        });
        let mut own = Report { node: key.id(), proof, ..real.await };
        own.name = format!("member{number}");
        own.addresses.clear();
        own.gpus.clear();
        Self { net, events, reports: Reports { key, own }, daemon }
    }
}

/// Opens connections with libp2p's own transports, and never presents a credential.
pub(super) struct Stranger(Boxed<(PeerId, StreamMuxerBox)>);

impl Stranger {
    pub(super) fn new() -> Self {
        let key = Keypair::generate_ed25519();
        let tcp = tcp::tokio::Transport::default()
            .upgrade(upgrade::Version::V1)
            .authenticate(tls::Config::new(&key).unwrap())
            .multiplex(yamux::Config::default())
            .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)));
        let quic = quic::tokio::Transport::new(quic::Config::new(&key))
            .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)));
        Self(quic.or_transport(tcp).map(|either, _| either.into_inner()).boxed())
    }

    /// Finishes TLS, but not the admission.
    pub(super) async fn connect(&mut self, to: &Multiaddr) -> StreamMuxerBox {
        let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::Reuse };
        self.0.dial(to.clone(), options).unwrap().await.unwrap().1
    }
}

/// Sends up to 200 KiB on each of 200 streams, behind an admission that never ends. Returns how
/// many bytes the connection takes until it is stuck, and its streams.
pub(super) async fn push(connection: &mut StreamMuxerBox) -> (usize, Vec<SubstreamBox>) {
    let stuck = Duration::from_millis(500);
    let bytes = vec![0; 200 << 10];
    let mut streams = Vec::new();
    let mut sent = 0;
    for piece in [&b"/gpuvine"[..]].into_iter().chain([&bytes[..]; 200]) {
        let opened = timeout(stuck, poll_fn(|cx| connection.poll_outbound_unpin(cx))).await;
        let Ok(Ok(mut stream)) = opened else { break };
        let write = async { stream.write_all(piece).await.and(stream.flush().await) };
        // Yamux sends only while its connection is polled.
        let is_written = tokio::select! {
            written = timeout(stuck, write) => matches!(written, Ok(Ok(()))),
            _ = poll_fn(|cx| connection.poll_unpin(cx)) => false,
        };
        streams.push(stream);
        if !is_written {
            break;
        }
        sent += piece.len();
    }
    (sent, streams)
}
