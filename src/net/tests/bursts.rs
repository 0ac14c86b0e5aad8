//! Many streams and dials at once: none is lost.

use super::*;

/// A node that has all files of a job says so and drops the stream, without reading from it.
#[tokio::test]
async fn what_was_sent_on_a_stream_arrives_although_the_stream_was_dropped_at_once() {
    for listen in [QUIC, TCP] {
        let (a, mut b) = two(listen).await;
        for number in 0..50 {
            let mut stream = a.handle.open(b.id, TASK).await.unwrap();
            stream.write_u8(number).await.unwrap();
            stream.flush().await.unwrap();
            drop(stream);
            let other = b.wait(|event| match event {
                Event::TaskStream { stream, .. } => Some(stream),
                _ => None,
            });
            assert_eq!(other.await.read_u8().await.unwrap(), number);
        }
    }
}

/// A node refuses a task and drops the stream, while the home still sends input.
#[tokio::test]
async fn an_answer_can_be_read_after_a_write_has_failed() {
    let (a, mut b) = two(QUIC).await;
    let mut stream = a.handle.open(b.id, TASK).await.unwrap();
    stream.write_u8(0).await.unwrap();
    let other = b.wait(|event| match event {
        Event::TaskStream { stream, .. } => Some(stream),
        _ => None,
    });
    other.await.write_u8(7).await.unwrap();
    assert!(stream.write_all(&vec![0; 16 << 20]).await.is_err());
    assert_eq!(stream.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn one_round_of_dials_reaches_many_peers_through_one_relay() {
    let all: Vec<u8> = (1..=26).collect();
    let relay = start(Config { relayed_max: 256, ..config(1, &all, TCP) }).unwrap();
    let mut relay = listening(1, relay).await;
    let mut others = Vec::new();
    for number in &all[1..] {
        let mut other = peer(*number, &all, TCP).await;
        other.link(&mut relay).await;
        // This dial fails, but it reserves a place at the relay.
        other.handle.dial_through(id(99), vec![relay.id]);
        others.push(other);
    }
    // When another peer has reached all of them, they have their places.
    let mut probe = others.pop().unwrap();
    let mut dialer = others.pop().unwrap();
    for other in &others {
        probe.dial_through(&[relay.id], other, relay_to(other.id)).await;
    }
    let mut missing: BTreeSet<NodeId> = others.iter().map(|other| other.id).collect();
    missing.iter().for_each(|other| dialer.handle.dial_through(*other, vec![relay.id]));
    let all_linked = dialer.wait(|event| {
        if let Event::Linked { peer, .. } = event {
            missing.remove(&peer);
        }
        missing.is_empty().then_some(())
    });
    all_linked.await;
}
