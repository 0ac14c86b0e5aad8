//! Random schedules: messages are lost, doubled and reordered, writers restart, holders change.

use rand::rngs::ChaCha12Rng;
use rand::{RngExt as _, SeedableRng as _};
use serde_bytes::ByteBuf;

use super::*;
use crate::model::id::Incarnation;
use crate::model::report::testing::node;

const NODES: u8 = 5;
const WRITES: u8 = 40;

/// The first writer, and two more that may interfere. Each value is the list of all writes so far.
struct World {
    rng: ChaCha12Rng,
    registers: BTreeMap<NodeId, Register>,
    writers: Vec<(NodeId, Writer)>,
    /// From, to, and what is said.
    sent: Vec<(NodeId, NodeId, Message)>,
    writes: u8,
    /// The longest value that a writer knows to be on a majority.
    safe: Vec<u8>,
}

fn ballot(writer: u8, incarnation: u64) -> Ballot {
    Ballot { number: 1, node: node(writer), incarnation: Incarnation(incarnation) }
}

fn value(writes: Vec<u8>, holders: Holders) -> Replica {
    let (home, record) = (node(1), ByteBuf::from(writes));
    let (files, carried) = (None, None);
    Replica {
        data: Vec::new(),
        home,
        epoch: 0,
        origin: home,
        secret: 7,
        holders,
        ended: false,
        files,
        carried,
        record,
        owes_notification: false,
    }
}

fn first_holders() -> Holders {
    Holders { nodes: vec![node(1), node(2), node(3)], before: Vec::new() }
}

impl World {
    fn new(seed: u64) -> Self {
        let first = Writer::create(ballot(1, 1), value(vec![0], first_holders()));
        Self {
            rng: ChaCha12Rng::seed_from_u64(seed),
            registers: (1..=NODES).map(|id| (node(id), Register::default())).collect(),
            writers: vec![(node(1), first)],
            sent: Vec::new(),
            writes: 1,
            safe: Vec::new(),
        }
    }

    fn step(&mut self) {
        let writer = self.rng.random_range(0..self.writers.len());
        match self.rng.random_range(0..100) {
            0 if self.writers.len() < 12 => {
                // A restarted home, or another holder that takes over.
                let (id, start) = (self.rng.random_range(1..=NODES), self.writers.len() as u64 + 1);
                let known = self.registers[&node(id)].replica().map(|it| it.holders.clone());
                let holders = known.unwrap_or_else(first_holders);
                self.writers.push((node(id), Writer::read(ballot(id, start), 7, holders)));
            }
            1..30 => {
                let (from, writer) = &self.writers[writer];
                let all = writer.holders().all();
                let messages = all.filter_map(|to| Some((*from, to, writer.message(to)?)));
                self.sent.extend(messages);
            }
            _ if !self.sent.is_empty() => {
                let at = self.rng.random_range(0..self.sent.len());
                let message = match self.rng.random_range(0..10) {
                    0 => self.sent[at].clone(),
                    _ => self.sent.swap_remove(at),
                };
                if self.rng.random_bool(0.9) {
                    self.deliver(message);
                }
            }
            _ => {}
        }
    }

    fn deliver(&mut self, (from, to, message): (NodeId, NodeId, Message)) {
        if let Message::Accept { .. } | Message::Prepare { .. } = message {
            let answer = self.registers.get_mut(&to).unwrap().answer(message);
            self.sent.extend(answer.map(|answer| (to, from, answer)));
            return;
        }
        for at in 0..self.writers.len() {
            let (id, writer) = &mut self.writers[at];
            if *id != to {
                continue;
            }
            match writer.receive(from, message.clone()) {
                Some(Progress::Conflict) => writer.read_again(),
                Some(Progress::Read(latest)) => {
                    let (latest, holders) = latest.map_or_else(
                        || (vec![0], first_holders()),
                        |latest| (latest.record.into_vec(), latest.holders),
                    );
                    self.write(at, latest, holders);
                }
                Some(Progress::Written) => {
                    let Phase::Accept { replica, .. } = &writer.phase else { unreachable!() };
                    let (written, holders) = (replica.record.to_vec(), replica.holders.clone());
                    let common = written.len().min(self.safe.len());
                    assert_eq!(written[..common], self.safe[..common], "a write was lost");
                    if written.len() > common {
                        self.safe.clone_from(&written);
                    }
                    let holders = self.change(holders);
                    self.write(at, written, holders);
                }
                None => {}
            }
        }
    }

    /// Ends a change of the holders, or begins one.
    fn change(&mut self, mut holders: Holders) -> Holders {
        if !holders.before.is_empty() {
            holders.before.clear();
        } else if self.rng.random_bool(0.3) {
            let size = if self.rng.random_bool(0.3) { 1 } else { 3 };
            let first = self.rng.random_range(0..NODES);
            let nodes = (0..size).map(|next| node((first + next) % NODES + 1)).collect();
            holders.before = std::mem::replace(&mut holders.nodes, nodes);
        }
        holders
    }

    fn write(&mut self, writer: usize, mut writes: Vec<u8>, holders: Holders) {
        if self.writes < WRITES {
            writes.push(self.writes);
            self.writes += 1;
            self.writers[writer].1.write(value(writes, holders));
        } else {
            self.writers[writer].1.write(value(writes, holders));
        }
    }
}

#[test]
#[ignore = "slow"]
fn what_is_on_a_majority_is_never_overwritten() {
    let mut longest = 0;
    for seed in 0..200 {
        let mut world = World::new(seed);
        (0..5_000).for_each(|_| world.step());
        longest = longest.max(world.safe.len());
    }
    assert!(longest > 10, "only {longest} writes in a row");
}

#[test]
fn a_late_question_does_not_lower_a_promise() {
    let mut register = Register::default();
    let first = ballot(1, 1);
    let accept = Message::Accept { ballot: first, replica: value(vec![0], first_holders()) };
    assert_eq!(register.answer(accept.clone()), Some(Message::Accepted { ballot: first }));
    let promised = register.promised().unwrap();
    // Before the fix, a writer with an old disk, which used this ballot again, got no answer.
    let conflict = Some(Message::Conflict { ballot: first, promised });
    assert_eq!(register.answer(Message::Prepare { ballot: first, secret: 7 }), conflict);
    let other = Message::Accept { ballot: first, replica: value(vec![1], first_holders()) };
    assert_eq!(register.answer(other), conflict);
    assert_eq!(register.promised(), Some(promised));
    let prepare = Message::Prepare { ballot: ballot(2, 1).above(promised), secret: 7 };
    assert!(matches!(register.answer(prepare), Some(Message::Promise { .. })));
    // Its answer was lost.
    assert_eq!(register.answer(accept), Some(Message::Accepted { ballot: first }));
}

/// Before the fix, any member could make a home believe that its record was stored.
#[test]
fn only_holders_are_asked_and_believed() {
    let mut writer = Writer::create(ballot(1, 1), value(vec![0], first_holders()));
    let accepted = Message::Accepted { ballot: ballot(1, 1) };
    for liar in [4, 5] {
        assert_eq!(writer.receive(node(liar), accepted.clone()), None);
    }
    let promised = Ballot { number: u64::MAX, ..ballot(4, 1) };
    let conflict = Message::Conflict { ballot: ballot(1, 1), promised };
    assert_eq!(writer.receive(node(4), conflict), None);
    assert!(writer.is_busy());
    writer.receive(node(1), accepted.clone());
    assert_eq!(writer.receive(node(3), accepted), Some(Progress::Written));
}

/// Before the fix, a home forgot a new job if it lost power before its own copy was on disk. It was
/// back too soon for the other holders to replace it.
#[test]
fn a_write_needs_the_copy_of_its_writer() {
    let mut writer = Writer::create(ballot(1, 1), value(vec![0], first_holders()));
    let accepted = Message::Accepted { ballot: ballot(1, 1) };
    let told = [2, 3, 1].map(|holder| writer.receive(node(holder), accepted.clone()));
    assert_eq!(told, [None, None, Some(Progress::Written)]);
}

/// Before the fix, it read again and again: its old disk has other holders than the latest value.
#[test]
fn a_home_with_an_old_disk_finds_the_latest_holders() {
    let alone = Holders { nodes: vec![node(1)], before: Vec::new() };
    let store = |holders, number| {
        let mut register = Register::default();
        let ballot = Ballot { number, ..ballot(1, 1) };
        register.answer(Message::Accept { ballot, replica: value(vec![0], holders) });
        register
    };
    let mut registers = [store(first_holders(), 1), store(alone.clone(), 5)];
    let mut writer = Writer::read(Ballot { number: 9, ..ballot(1, 2) }, 7, first_holders());
    let read = |writer: &mut Writer, registers: &mut [Register]| {
        let answers = registers.iter_mut().zip(1..).filter_map(|(register, id)| {
            let answer = register.answer(writer.message(node(id))?)?;
            writer.receive(node(id), answer)
        });
        answers.last()
    };
    assert_eq!(read(&mut writer, &mut registers), Some(Progress::Conflict));
    writer.read_again();
    let latest = Some(value(vec![0], alone));
    assert_eq!(read(&mut writer, &mut registers[..1]), Some(Progress::Read(latest)));
}

/// Before the fix, a home with an old disk, which used a ballot again, repeated its write for ever.
#[test]
fn a_ballot_that_was_used_before_is_a_conflict() {
    let mut writer = Writer::create(ballot(1, 1), value(vec![0], first_holders()));
    let first = ballot(1, 1);
    let conflict = Message::Conflict { ballot: first, promised: first.above(first) };
    writer.receive(node(2), Message::Accepted { ballot: first });
    assert_eq!(writer.receive(node(2), conflict.clone()), None, "a late question");
    assert_eq!(writer.receive(node(3), conflict), Some(Progress::Conflict));
}
