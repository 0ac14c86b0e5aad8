//! Tests with real swarms on loopback: admission, delivery, and limits.

mod bursts;

use std::collections::BTreeSet;

use ciborium::cbor;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::core::mesh::duplicate::{Instance, Presence, Verdict};
use crate::core::policy::Rights;
use crate::model::report::testing::report;
use crate::model::signed::{Key, Signed};
use crate::wire::{TASK, codec};

/// Admits the peers on a list. The message is the node's own id.
struct List {
    me: NodeId,
    friends: BTreeSet<NodeId>,
}

impl List {
    fn judge(&self, peer: NodeId) -> Result<Admitted, String> {
        match self.friends.contains(&peer) {
            true => Ok(Admitted { rights: Rights::ALL, user: None, presence: None }),
            false => Err(format!("{} is not on the list", peer.short())),
        }
    }
}

impl Admission for List {
    fn hello(&self) -> Vec<u8> {
        self.me.0.to_vec()
    }

    fn welcome(&self, peer: NodeId, word: &[u8]) -> Result<(Admitted, Vec<u8>), String> {
        Ok((self.accept(peer, word)?, self.hello()))
    }

    fn accept(&self, peer: NodeId, word: &[u8]) -> Result<Admitted, String> {
        assert_eq!(peer.0, *word);
        self.judge(peer)
    }

    fn meet(&self, other: &Signed<Presence>) -> Verdict {
        Verdict::Stay(other.clone())
    }
}

fn id(number: u8) -> NodeId {
    Key::from_seed(&[number; 32]).id()
}

struct Peer {
    id: NodeId,
    handle: Handle,
    events: mpsc::Receiver<Event>,
    address: Multiaddr,
}

const TCP: &str = "/ip4/127.0.0.1/tcp/0";
const QUIC: &str = "/ip4/127.0.0.1/udp/0/quic-v1";

async fn peer(number: u8, friends: &[u8], listen: &str) -> Peer {
    listening(number, start(config(number, friends, listen)).unwrap()).await
}

fn config(number: u8, friends: &[u8], listen: &str) -> Config {
    let friends = friends.iter().map(|friend| id(*friend)).collect();
    Config {
        seed: [number; 32],
        mesh: MeshId([9; 32]),
        listen: vec![listen.parse().unwrap()],
        mdns: false,
        relayed_max: 1,
        admission: Arc::new(List { me: id(number), friends }),
    }
}

async fn listening(number: u8, (handle, mut events): (Handle, mpsc::Receiver<Event>)) -> Peer {
    let address = loop {
        if let Some(Event::Listening(addresses)) = events.recv().await {
            break addresses[0].clone();
        }
    };
    Peer { id: id(number), handle, events, address }
}

impl Peer {
    /// Waits for the next event that matches, with a deadline.
    async fn wait<T>(&mut self, mut wanted: impl FnMut(Event) -> Option<T>) -> T {
        let wait = async {
            loop {
                let event = self.events.recv().await.expect("the network runs");
                if let Some(found) = wanted(event) {
                    return found;
                }
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(20), wait).await.expect("it comes")
    }

    async fn linked(&mut self, with: NodeId) {
        self.wait(|event| {
            matches!(event, Event::Linked { peer, .. } if peer == with).then_some(())
        })
        .await;
    }
}

fn message(number: u64) -> Message {
    Message::Swim(serde_bytes::ByteBuf::from(number.to_be_bytes().to_vec()))
}

async fn two(listen: &str) -> (Peer, Peer) {
    let (mut a, mut b) = (peer(1, &[2], listen).await, peer(2, &[1], listen).await);
    a.handle.dial(b.id, vec![b.address.clone()]);
    a.linked(b.id).await;
    b.linked(a.id).await;
    (a, b)
}

#[tokio::test]
async fn members_are_linked_and_messages_travel_both_ways_on_tcp_and_quic() {
    for listen in [TCP, QUIC] {
        let (mut a, mut b) = two(listen).await;
        for number in 0..100 {
            a.handle.send(b.id, message(number));
            b.handle.send(a.id, message(number));
        }
        for number in 0..100 {
            for (peer, other) in [(&mut a, id(2)), (&mut b, id(1))] {
                let got = peer.wait(|event| match event {
                    Event::Received(from, message) => Some((from, message)),
                    _ => None,
                });
                assert_eq!(got.await, (other, message(number)));
            }
        }
    }
}

/// A peer may run a newer version.
#[tokio::test]
async fn an_unknown_message_is_skipped_and_its_link_stays() {
    let (a, mut b) = two(TCP).await;
    let (answer, stream) = oneshot::channel();
    a.handle.command(Command::Open(b.id, crate::wire::LINK, answer));
    let mut stream = stream.await.unwrap().unwrap();
    let unknown = codec::encode(&cbor!({"Invented" => 7}).unwrap());
    for frame in [unknown, codec::encode(&message(7))] {
        frames::write_frame(&mut stream, &frame).await.unwrap();
    }
    futures::AsyncWriteExt::flush(&mut stream).await.unwrap();
    let received = b.wait(|event| match event {
        Event::Received(_, message) => Some(message),
        _ => None,
    });
    assert_eq!(received.await, message(7));
}

#[tokio::test]
async fn a_stranger_is_refused_with_one_sentence_on_both_sides() {
    let mut member = peer(1, &[], TCP).await;
    let mut stranger = peer(2, &[1], TCP).await;
    stranger.handle.dial_address(member.address.clone());
    for side in [&mut member, &mut stranger] {
        let why = side.wait(|event| match event {
            Event::Refused { why, .. } => Some(why),
            Event::Linked { .. } => panic!("a stranger is linked"),
            _ => None,
        });
        assert!(why.await.contains("is not on the list"));
    }
    assert!(stranger.handle.open(member.id, TASK).await.is_err());
}

#[tokio::test]
async fn a_listener_that_is_no_member_is_refused_by_the_dialler() {
    let mut listener = peer(1, &[2], TCP).await;
    let mut dialler = peer(2, &[], TCP).await;
    dialler.handle.dial(listener.id, vec![listener.address.clone()]);
    for side in [&mut listener, &mut dialler] {
        let why = side.wait(|event| match event {
            Event::Refused { why, .. } => Some(why),
            _ => None,
        });
        assert!(why.await.contains("is not on the list"));
    }
}

#[tokio::test]
async fn half_open_connections_hold_up_nobody() {
    let mut member = peer(1, &[2], TCP).await;
    let socket = member.address.iter().fold(None, |port, part| match part {
        libp2p::multiaddr::Protocol::Tcp(port) => Some(port),
        _ => port,
    });
    let mut open = Vec::new();
    for _ in 0..20 {
        open.push(tokio::net::TcpStream::connect(("127.0.0.1", socket.unwrap())).await.unwrap());
    }
    let mut friend = peer(2, &[1], TCP).await;
    friend.handle.dial(member.id, vec![member.address.clone()]);
    friend.linked(member.id).await;
    member.linked(friend.id).await;
    drop(open);
}

#[tokio::test]
async fn gossip_reaches_those_who_are_not_linked_with_its_source() {
    let (mut a, b) = two(TCP).await;
    let mut c = peer(3, &[2], TCP).await;
    // The second node only learns about the third from here on.
    drop(b);
    let mut b = peer(2, &[1, 3], TCP).await;
    a.wait(|event| matches!(event, Event::Unlinked(_)).then_some(())).await;
    a.handle.dial(b.id, vec![b.address.clone()]);
    c.handle.dial(b.id, vec![b.address.clone()]);
    a.linked(b.id).await;
    c.linked(b.id).await;
    let mut told = 0;
    loop {
        // Subscriptions take time to arrive, so the first messages may have no receivers.
        told += 1;
        let mut said = report(1, Vec::new());
        said.version = crate::model::id::Version(told);
        let said = Key::from_seed(&[1; 32]).sign(said);
        a.handle.gossip(Gossip::Report(said));
        let heard = tokio::time::timeout(
            std::time::Duration::from_millis(100),
            c.wait(|event| match event {
                Event::Gossiped(Gossip::Report(report)) => Some(report.signer()),
                _ => None,
            }),
        );
        if let Ok(signer) = heard.await {
            assert_eq!(signer, id(1));
            break;
        }
        assert!(told < 200, "gossip never arrives");
    }
    while b.events.try_recv().is_ok() {}
}

#[tokio::test]
async fn a_task_stream_carries_every_byte_and_many_may_be_opened_at_once() {
    let (a, mut b) = two(TCP).await;
    let server = tokio::spawn(async move {
        for _ in 0..32 {
            let (from, mut stream) = b
                .wait(|event| match event {
                    Event::TaskStream { from, stream, .. } => Some((from, stream)),
                    _ => None,
                })
                .await;
            assert_eq!(from, id(1));
            tokio::spawn(async move {
                let mut bytes = Vec::new();
                stream.read_to_end(&mut bytes).await.unwrap();
                stream.write_all(&bytes).await.unwrap();
                stream.shutdown().await.unwrap();
            });
        }
        b
    });
    let streams = (0..32u8).map(|number| {
        let handle = a.handle.clone();
        tokio::spawn(async move {
            let mut stream = handle.open(id(2), TASK).await.unwrap();
            let bytes = vec![number; 200_000];
            stream.write_all(&bytes).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut back = Vec::new();
            stream.read_to_end(&mut back).await.unwrap();
            assert!(back == bytes);
        })
    });
    for stream in streams.collect::<Vec<_>>() {
        stream.await.unwrap();
    }
    server.await.unwrap();
}

/// Before the fix, yamux closed the connection after 512 streams, QUIC opened at most 256, and two
/// unread streams used up the window of all others.
#[tokio::test]
#[ignore = "slow"]
async fn many_streams_that_nobody_reads_hold_up_no_other() {
    for listen in [TCP, QUIC] {
        let (a, mut b) = two(listen).await;
        let mut unread = Vec::new();
        for number in 0..600 {
            let mut stream = a.handle.open(b.id, TASK).await.unwrap();
            stream.write_u16(number).await.unwrap();
            stream.flush().await.unwrap();
            let other = b.wait(|event| match event {
                Event::TaskStream { stream, .. } => Some(stream),
                _ => None,
            });
            unread.push((stream, other.await));
        }
        let piece = vec![0; 1 << 16];
        for (stream, _) in unread.iter_mut().take(10) {
            let full = std::time::Duration::from_millis(200);
            while let Ok(written) = tokio::time::timeout(full, stream.write(&piece)).await {
                written.unwrap();
            }
        }
        let (stream, other) = unread.last_mut().unwrap();
        stream.write_u16(7).await.unwrap();
        stream.flush().await.unwrap();
        let read = async { (other.read_u16().await.unwrap(), other.read_u16().await.unwrap()) };
        let read = tokio::time::timeout(std::time::Duration::from_secs(20), read).await;
        assert_eq!(read.expect("it arrives"), (599, 7));
    }
}

/// Before the fix, a busy peer seemed to be gone, so another machine could take its identity.
#[tokio::test]
async fn a_peer_with_too_many_task_streams_can_still_ask_whether_this_node_is_running() {
    let (a, mut b) = two(TCP).await;
    let mut open = Vec::new();
    for _ in 0..crate::model::limits::TASK_STREAMS_MAX {
        let mut stream = a.handle.open(b.id, TASK).await.unwrap();
        stream.write_u8(0).await.unwrap();
        stream.flush().await.unwrap();
        let other = b.wait(|event| match event {
            Event::TaskStream { stream, .. } => Some(stream),
            _ => None,
        });
        open.push((stream, other.await));
    }
    let presence = Presence { instance: Instance(1), age_ms: 0, met: None };
    let presence = Key::from_seed(&[2; 32]).sign(presence);
    let commands = a.handle.commands.downgrade();
    let answer = presence::ask(&commands, b.id, &presence, &b.address).await;
    assert_eq!(answer, Some(presence));
}

/// Readers must wake up even if this side closed the connection; yamux alone does not ensure that.
#[tokio::test]
async fn a_hangup_ends_the_task_streams_on_both_sides() {
    for listen in [TCP, QUIC] {
        for near in [true, false] {
            let (a, mut b) = two(listen).await;
            let mut stream = a.handle.open(b.id, TASK).await.unwrap();
            stream.write_all(b"x").await.unwrap();
            let mut other = b
                .wait(|event| match event {
                    Event::TaskStream { stream, .. } => Some(stream),
                    _ => None,
                })
                .await;
            assert_eq!(other.read_u8().await.unwrap(), b'x');
            match near {
                true => a.handle.disconnect(b.id),
                false => b.handle.disconnect(a.id),
            }
            for stream in [&mut stream, &mut other] {
                let end = stream.read_u8();
                let end = tokio::time::timeout(std::time::Duration::from_secs(20), end).await;
                assert!(end.expect("the reader wakes up").is_err());
            }
        }
    }
}

#[tokio::test]
async fn a_peer_that_comes_back_under_its_id_is_linked_again() {
    let (mut a, b) = two(TCP).await;
    assert_eq!((a.handle.rights(id(2)), a.handle.rights(id(3))), (Some(Rights::ALL), None));
    b.handle.stop().await;
    a.wait(|event| matches!(event, Event::Unlinked(peer) if peer == id(2)).then_some(())).await;
    let again = peer(2, &[1], TCP).await;
    a.handle.dial(again.id, vec![again.address.clone()]);
    a.linked(again.id).await;
}

/// Before the fix, if a peer reconnected while its old connection was closing, the new connection
/// stayed open but its messages were ignored.
#[tokio::test]
async fn a_hangup_does_not_undo_who_came_through_the_gate_meanwhile() {
    let (mut a, b) = two(TCP).await;
    let admitted_peers = a.handle.shared.admitted_peers.clone();
    // A second connection is admitted, but the swarm has not reported it yet.
    let admitted = admitted_peers.find(b.id).unwrap().admitted.clone();
    let again = admission::AdmittedPeer { admitted, address: b.address.clone() };
    admitted_peers.insert(b.id, again).unwrap();
    a.handle.disconnect(b.id);
    a.wait(|event| matches!(event, Event::Unlinked(_)).then_some(())).await;
    assert!(admitted_peers.find(b.id).is_some());
}

#[tokio::test]
async fn a_dial_of_nobody_and_of_somebody_else_fails_and_bans_nobody() {
    let (mut a, b) = (peer(1, &[2], TCP).await, peer(2, &[1], TCP).await);
    a.handle.dial(id(3), vec![b.address.clone()]);
    let failed = a.wait(|event| match event {
        Event::DialFailed { peer, .. } => Some(peer),
        _ => None,
    });
    assert_eq!(failed.await, Some(id(3)));
    a.handle.dial(b.id, vec!["/ip4/127.0.0.1/tcp/1".parse().unwrap(), b.address.clone()]);
    a.linked(b.id).await;
}

/// Before the fix, the dial failed: with equal private networks, a member may have the address that
/// another one has elsewhere.
#[tokio::test]
async fn an_address_of_another_member_does_not_end_a_dial() {
    let (mut a, b) = (peer(1, &[2, 3], TCP).await, peer(2, &[1], TCP).await);
    let c = peer(3, &[1], TCP).await;
    for _ in 0..5 {
        a.handle.dial(b.id, vec![c.address.clone(), b.address.clone()]);
    }
    a.linked(b.id).await;
}

#[test]
fn a_slow_peer_costs_a_bounded_queue() {
    let (mut link, messages) = link::Link::new();
    let repair = Message::Repair(crate::core::mesh::repair::Message::Want(Vec::new()));
    (0..5_000).for_each(|_| link.send(id(2), &repair));
    (0..5_000).for_each(|number| link.send(id(2), &message(number)));
    assert_eq!(messages.map(|it| it.len()), [crate::model::limits::LINK_QUEUE_MAX; 2]);
}

impl Peer {
    async fn link(&mut self, other: &mut Self) {
        self.handle.dial(other.id, vec![other.address.clone()]);
        self.linked(other.id).await;
        other.linked(self.id).await;
    }

    /// Dials through relays, from both sides, until an event of this side is `wanted`.
    async fn dial_through<T>(
        &mut self,
        relays: &[NodeId],
        other: &Self,
        mut wanted: impl FnMut(Event) -> Option<T>,
    ) -> T {
        loop {
            self.handle.dial_through(other.id, relays.to_vec());
            other.handle.dial_through(self.id, relays.to_vec());
            let again = std::time::Duration::from_millis(200);
            if let Ok(found) = tokio::time::timeout(again, self.wait(&mut wanted)).await {
                return found;
            }
        }
    }
}

/// The relay of a link to this peer, if the event is that it was opened.
fn relay_to(peer: NodeId) -> impl Fn(Event) -> Option<Option<NodeId>> {
    move |event| match event {
        Event::Linked { peer: other, relay, .. } if other == peer => Some(relay),
        _ => None,
    }
}

#[tokio::test]
async fn members_reach_each_other_through_a_third_until_they_are_connected_directly() {
    let mut relay = peer(1, &[2, 3], TCP).await;
    let (mut a, mut b) = (peer(2, &[1, 3], TCP).await, peer(3, &[1, 2], TCP).await);
    a.link(&mut relay).await;
    b.link(&mut relay).await;
    assert_eq!(a.dial_through(&[relay.id], &b, relay_to(b.id)).await, Some(relay.id));
    assert_eq!(b.wait(relay_to(a.id)).await, Some(relay.id));
    let mut stream = a.handle.open(b.id, TASK).await.unwrap();
    stream.write_all(&[7; 100_000]).await.unwrap();
    stream.flush().await.unwrap();
    let other = b.wait(|event| match event {
        Event::TaskStream { stream, .. } => Some(stream),
        _ => None,
    });
    let (mut other, mut bytes) = (other.await, vec![0; 100_000]);
    other.read_exact(&mut bytes).await.unwrap();
    assert!(bytes == [7; 100_000]);

    a.handle.dial(b.id, vec![b.address.clone()]);
    while a.wait(relay_to(b.id)).await.is_some() {}
    while b.wait(relay_to(a.id)).await.is_some() {}
    // The relayed connection is closed, and the other one stays.
    assert!(other.read_u8().await.is_err());
    relay.handle.stop().await;
    a.handle.send(b.id, message(1));
    b.wait(|event| matches!(event, Event::Received(..)).then_some(())).await;
}

/// The relays of these tests relay only one connection.
#[tokio::test]
async fn if_a_relay_has_no_room_another_one_is_used() {
    let (mut full, mut free) = (peer(1, &[2, 3, 5], TCP).await, peer(4, &[2, 5], TCP).await);
    let (mut a, mut b) = (peer(2, &[1, 3, 4, 5], TCP).await, peer(3, &[1, 2], TCP).await);
    let mut c = peer(5, &[1, 2, 4], TCP).await;
    for node in [&mut a, &mut b, &mut c] {
        node.link(&mut full).await;
    }
    a.link(&mut free).await;
    c.link(&mut free).await;
    assert_eq!(a.dial_through(&[full.id], &b, relay_to(b.id)).await, Some(full.id));
    let relays = [full.id, free.id];
    assert_eq!(a.dial_through(&relays, &c, relay_to(c.id)).await, Some(free.id));
}

/// A relay serves members only, and the two that it connects still admit each other themselves.
#[tokio::test]
async fn a_stranger_reaches_nobody_through_a_relay() {
    let mut relay = peer(1, &[2, 3], TCP).await;
    let (mut member, mut guest) = (peer(2, &[1], TCP).await, peer(3, &[1, 2], TCP).await);
    member.link(&mut relay).await;
    guest.link(&mut relay).await;
    let mut stranger = peer(4, &[1, 2], TCP).await;
    stranger.handle.dial(relay.id, vec![relay.address.clone()]);
    stranger.wait(|event| matches!(event, Event::Refused { .. }).then_some(())).await;
    // Without a connection to the relay, there is nothing to dial.
    stranger.handle.dial_through(member.id, vec![relay.id]);
    assert!(stranger.handle.open(member.id, TASK).await.is_err());

    // The relay admits the guest and connects it, but the member does not know it.
    let refused = |event| match event {
        Event::Refused { why, .. } => Some(why),
        Event::Linked { .. } => panic!("a stranger is linked"),
        _ => None,
    };
    let why = guest.dial_through(&[relay.id], &member, refused).await;
    assert!(why.contains("is not on the list"), "{why}");
}
