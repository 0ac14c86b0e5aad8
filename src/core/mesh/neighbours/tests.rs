//! Which nodes a node dials and links with, and how messages reach nodes without a link.

use rand::SeedableRng as _;

use super::dialling::GONE_EVERY;
use super::*;
use crate::model::report::Report;
use crate::model::report::testing::report;
use crate::model::signed::Key;

const T0: Instant = Instant::from_nanos(1_000);

fn id(number: u16) -> NodeId {
    let mut bytes = [0; 32];
    bytes[..2].copy_from_slice(&number.to_be_bytes());
    NodeId(bytes)
}

fn neighbours(me: u16, bootstrap: &[&str]) -> Neighbours {
    let bootstrap = bootstrap.iter().map(|address| (*address).to_owned()).collect();
    Neighbours::new(id(me), bootstrap, Vec::new(), rng())
}

fn rng() -> ChaCha12Rng {
    ChaCha12Rng::seed_from_u64(1)
}

fn handle(neighbours: &mut Neighbours, input: Input, now: Instant) -> Vec<Effect> {
    let mut out = Outbox::new();
    neighbours.handle(input, &Directory::new(), now, &mut out);
    out.drain().collect()
}

#[test]
fn a_known_member_is_dialled_and_again_only_after_growing_waits() {
    let mut neighbours = neighbours(0, &[]);
    let known = Input::Known(id(1), "a".into());
    assert_eq!(handle(&mut neighbours, known.clone(), T0).len(), 1);
    assert!(handle(&mut neighbours, known, T0).is_empty());
    let mut waits = Vec::new();
    let mut now = T0;
    for _ in 0..12 {
        let next = neighbours.deadline().unwrap();
        waits.push(next.since(now));
        now = next;
        assert_eq!(handle(&mut neighbours, Input::Deadline, now).len(), 1);
    }
    assert!(waits[0] < Duration::from_millis(400) && waits[11] <= Duration::from_secs(38));
    handle(&mut neighbours, Input::Linked(id(1), None), now);
    assert_eq!(neighbours.deadline(), None);
}

/// Any machine in the local network can announce any id.
#[test]
fn discovered_peers_are_limited_and_make_room_if_they_cannot_be_reached() {
    let mut neighbours = neighbours(0, &[]);
    for other in 1..=1_000 {
        handle(&mut neighbours, Input::Known(id(other), "a".into()), T0);
    }
    assert_eq!(neighbours.strangers.len(), STRANGERS_MAX);
    let late = Input::Known(id(2_000), "a".into());
    assert!(handle(&mut neighbours, late.clone(), T0).is_empty());
    let mut now = T0;
    for _ in 1..STRANGER_DIALS {
        now = now + Duration::from_secs(60);
        assert_eq!(handle(&mut neighbours, Input::Deadline, now).len(), STRANGERS_MAX);
    }
    let dial = [Effect::Dial(id(2_000), vec!["a".into()])];
    assert_eq!(handle(&mut neighbours, late, now), dial);
    for address in 0..100 {
        handle(&mut neighbours, Input::Known(id(2_000), address.to_string()), now);
    }
    assert_eq!(neighbours.strangers.len(), STRANGERS_MAX);
    assert_eq!(neighbours.strangers[&id(2_000)].len(), ADDRESSES_MAX);
}

#[test]
fn the_users_addresses_are_tried_while_there_is_no_link() {
    let mut neighbours = neighbours(0, &["x"]);
    let dial = [Effect::DialAddress("x".into())];
    assert_eq!(handle(&mut neighbours, Input::Deadline, T0), dial);
    handle(&mut neighbours, Input::Linked(id(1), None), T0);
    assert_eq!(neighbours.deadline(), None);
    assert_eq!(handle(&mut neighbours, Input::Unlinked(id(1)), T0), dial);
}

#[test]
fn one_of_those_that_are_gone_is_dialled_every_few_seconds_until_it_is_back() {
    let mut neighbours = neighbours(0, &[]);
    for other in 1..40 {
        let known = Input::Known(id(other), format!("a{other}"));
        handle(&mut neighbours, known, T0);
        handle(&mut neighbours, Input::Linked(id(other), None), T0);
        handle(&mut neighbours, Input::Unlinked(id(other)), T0);
        handle(&mut neighbours, Input::Gone(id(other)), T0);
    }
    let mut now = T0;
    let mut dialled = BTreeSet::new();
    for _ in 0..400 {
        let next = neighbours.deadline().unwrap();
        assert!(next > now && next.since(now) <= GONE_EVERY.mul_f64(1.5));
        now = next;
        let effects = handle(&mut neighbours, Input::Deadline, now);
        let [Effect::Dial(node, addresses)] = &effects[..] else { panic!("{effects:?}") };
        assert_eq!(addresses.len(), 1);
        dialled.insert(*node);
    }
    assert_eq!(dialled.len(), 39);
    for other in 1..39 {
        handle(&mut neighbours, Input::Forgotten(id(other)), now);
    }
    handle(&mut neighbours, Input::Linked(id(39), None), now);
    assert_eq!(neighbours.deadline(), None);
}

#[test]
fn members_of_before_are_dialled_although_there_are_links() {
    let remembered = vec![(id(1), vec!["a".into()]), (id(0), vec!["me".into()])];
    let mut neighbours =
        Neighbours::new(id(0), Vec::new(), remembered, ChaCha12Rng::seed_from_u64(1));
    handle(&mut neighbours, Input::Linked(id(2), None), T0);
    let at = T0 + GONE_EVERY.mul_f64(1.5);
    let dial = [Effect::Dial(id(1), vec!["a".into()])];
    assert_eq!(handle(&mut neighbours, Input::Deadline, at), dial);
}

#[test]
fn a_wish_for_one_that_is_gone_dials_it_at_once() {
    let mut neighbours = neighbours(0, &[]);
    handle(&mut neighbours, Input::Known(id(1), "a".into()), T0);
    handle(&mut neighbours, Input::Gone(id(1)), T0);
    let dial = [Effect::Dial(id(1), vec!["a".into()])];
    assert_eq!(handle(&mut neighbours, Input::RequestLink(id(1)), T0), dial);
}

/// Spreads ids over the ring, like real ids.
fn spread(number: u16) -> NodeId {
    id(number.wrapping_mul(40_503))
}

fn in_a_large_mesh(me: u16, others: impl Iterator<Item = u16>) -> Neighbours {
    let mut neighbours = Neighbours::new(spread(me), Vec::new(), Vec::new(), rng());
    for other in others.filter(|other| *other != me) {
        neighbours.strangers.insert(spread(other), vec!["a".into()]);
    }
    neighbours
}

#[test]
fn a_large_mesh_is_connected_by_few_links() {
    const SIZE: u16 = 500;
    let mut reached = BTreeSet::from([0]);
    let mut queue = vec![0];
    while let Some(me) = queue.pop() {
        let wanted = in_a_large_mesh(me, 0..SIZE).wanted(&Directory::new(), T0);
        assert!(wanted.len() <= 12, "{}", wanted.len());
        for other in (0..SIZE).filter(|other| wanted.contains(&spread(*other))) {
            if reached.insert(other) {
                queue.push(other);
            }
        }
    }
    assert_eq!(reached.len(), usize::from(SIZE));
}

#[test]
fn one_that_is_gone_changes_the_fingers_of_few() {
    let fingers = |me, gone| {
        in_a_large_mesh(me, (0..500).filter(|other| *other != gone)).wanted(&Directory::new(), T0)
    };
    let changed = (0..499).filter(|me| fingers(*me, 499) != fingers(*me, u16::MAX)).count();
    assert!((1..40).contains(&changed), "{changed}");
}

#[test]
fn a_message_waits_for_the_link_and_travels_around_if_there_is_none() {
    let request = || control::Message::Full {
        attempt: crate::model::task::AttemptId {
            job: crate::model::id::JobId::from_bits(1),
            attempt: crate::model::id::Attempt(1),
        },
    };
    let mut neighbours = neighbours(0, &[]);
    handle(&mut neighbours, Input::Known(id(1), "a".into()), T0);
    let send = || Input::Send(id(1), Message::Control(request()));
    assert!(handle(&mut neighbours, send(), T0).is_empty());
    let sent = handle(&mut neighbours, Input::Linked(id(1), None), T0);
    assert_eq!(sent, [Effect::Send(id(1), Message::Control(request()))]);
    handle(&mut neighbours, Input::Linked(id(2), None), T0);
    handle(&mut neighbours, Input::Unlinked(id(1)), T0);
    for _ in 0..3 * PARKED_MAX {
        handle(&mut neighbours, send(), T0);
    }
    let relayed = handle(&mut neighbours, Input::DialFailed(id(1)), T0);
    assert_eq!(relayed.len(), PARKED_MAX);
    assert_eq!(relayed[0], Effect::Relay(id(2), id(1), request()));
}

/// Only after the others have had time to notice that it is dead.
#[test]
fn a_living_node_that_cannot_be_reached_is_linked_through_another() {
    let report = Report { addresses: vec!["a".into()], ..report(1, Vec::new()) };
    let (peer, mut directory) = (report.node, Directory::new());
    directory.insert(Key::from_seed(&[1; 32]).sign(report), T0);
    directory.mark(peer, true, T0);
    let mut neighbours = neighbours(0, &[]);
    let mut handle = |input, now| {
        let mut out = Outbox::new();
        neighbours.handle(input, &directory, now, &mut out);
        (out.drain().collect::<Vec<_>>(), neighbours.deadline())
    };
    handle(Input::Linked(id(7), None), T0);
    handle(Input::Linked(id(8), Some(id(7))), T0);
    let through = Effect::DialThrough(peer, vec![id(7)]);
    let mut now = T0;
    while !handle(Input::Deadline, now).0.contains(&through) {
        now = handle(Input::Alive(peer), now).1.unwrap();
    }
    assert!(now.since(T0) > Duration::from_secs(3), "{now:?}");

    let (effects, again) = handle(Input::Linked(peer, Some(id(7))), now);
    assert_eq!(effects, []);
    let direct = [Effect::Dial(peer, vec!["a".into()])];
    assert_eq!(handle(Input::Deadline, again.unwrap()).0, direct);
    let [direct] = direct;
    assert_eq!(handle(Input::Unlinked(peer), now).0, [direct, through]);
    assert_eq!(handle(Input::Linked(peer, None), now).1, None);
}

#[test]
fn first_dials_take_turns_and_a_slow_node_makes_fewer() {
    for (patience, at_once) in [(1, 8), (4, 2)] {
        let remembered = (0..100).map(|it| (id(it), vec!["a".into()])).collect();
        let mut neighbours = Neighbours::new(id(50), Vec::new(), remembered, rng());
        (neighbours.patience, neighbours.gone_at) = (patience, T0 + GONE_EVERY);
        let dial = |number| Effect::Dial(id(number), vec!["a".into()]);
        let first: Vec<_> = (51..51 + at_once).map(dial).collect();
        assert_eq!(handle(&mut neighbours, Input::Deadline, T0), first);
        assert_eq!(handle(&mut neighbours, Input::RequestLink(id(1)), T0), [dial(1)]);
        assert_eq!(handle(&mut neighbours, Input::DialFailed(id(51)), T0), [dial(51 + at_once)]);
    }
}
