//! Link and gossip messages, SWIM datagrams and job records, read by a whole node.
//!
//! An input is a short story for one node with two linked peers. What the node accepts stays in its
//! state, so its timers run afterwards, and it makes the snapshots that users see.

mod following;

use std::collections::VecDeque;
use std::fs;
use std::sync::LazyLock;

use ciborium::cbor;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::json;

use super::{assert_round_trip, encoded, example, key};
use crate::core::jobs::input::Limits;
use crate::core::jobs::stream::{First, HomeStream};
use crate::core::jobs::{self, JobRecord, JobSpec, replicas};
use crate::core::mesh::message::{Gossip, Message};
use crate::core::mesh::reporting::Facts;
use crate::core::node::{Config, Effect, Input, Node};
use crate::core::policy::Rights;
use crate::model::id::{GpuUuid, Incarnation, JobId, Term, Version};
use crate::model::mandate::Submitter;
use crate::model::outbox::Outbox;
use crate::model::replica::{Ballot, Replica};
use crate::model::report::{Gpu, Report};
use crate::model::signed::Signed;
use crate::model::stream::{Frame, ToHome};
use crate::model::task::{TaskId, TaskSpec};
use crate::model::time::{Duration, Instant, WallTime};
use crate::model::{cbor, control};
use crate::wire::codec;

/// The numbers of the nodes' keys. Node 1 has founded the mesh.
const NODES: [u8; 3] = [1, 2, 3];

/// The job that the golden messages are about.
const JOB: JobId = JobId::from_bits(7);

const STEPS_MAX: usize = 32;

/// More inputs than this without any time passing are an endless loop.
const INPUTS_MAX: usize = 20_000;

#[derive(Debug, Serialize, Deserialize)]
struct Story {
    /// Whether the node is the founder and controller, or node 2.
    is_founder: bool,
    steps: Vec<Step>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    /// The submitter's copy of a record, from its disk, with the write that it shows.
    Copy(Replica, Ballot),
    /// What the executor of the latest offer says.
    Executor(ToHome),
    Gossip(ByteBuf),
    /// A message from the node with this number.
    Link(u8, ByteBuf),
    /// The record of a job that the node takes over from a holder.
    Record(Replica),
    /// A user submits this one of [`specs`].
    Submit(u8),
    Swim(u8, ByteBuf),
    WaitMs(u16),
}

/// A node, and a daemon whose disk answers at once.
struct Daemon {
    node: Node,
    now: Instant,
    offered: Option<TaskId>,
    stored: Vec<JobRecord>,
}

fn config(number: u8) -> Config {
    Config {
        key: key(number),
        incarnation: Incarnation(1),
        term: Term(0),
        seniority: Some(u64::from(number - 1)),
        rights: Rights::ALL,
        user: None,
        unproven_rights: Rights::ALL,
        facts: Facts { name: format!("n{number}"), cpus: 64, ..Facts::default() },
        bootstrap: Vec::new(),
        remembered: Vec::new(),
        reports: Vec::new(),
        seed: [number; 32],
        listen: if number == 1 { Duration::ZERO } else { Duration::from_secs(5) },
        tasks_max: 256,
        keep_jobs: 100,
    }
}

fn gpus(node: u8) -> Vec<Gpu> {
    let gpu = |index| Gpu {
        uuid: GpuUuid(format!("GPU-{node}-{index}")),
        index,
        model: "A100".into(),
        memory_bytes: 80 << 30,
        memory_free_bytes: 80 << 30,
        ..Gpu::default()
    };
    vec![gpu(0), gpu(1)]
}

/// A report that is older than those of the golden messages.
fn first_report(number: u8) -> Signed<Report> {
    let report = Node::new(config(number), Instant::ZERO).report().clone();
    key(number).sign(Report { gpus: gpus(number), version: Version(0), ..report })
}

/// A plain job, one that may start again, an array and a job on two nodes.
fn specs() -> Vec<JobSpec> {
    let plain = json!({
        "id": JOB, "owner": "ada", "name": "train", "need": {"gpus": 1}, "submitted": 1,
        "command": TaskSpec::default(), "detached": true,
    });
    let indexes = json!([{"first": 0, "last": 40, "step": 2}]);
    let options = [
        json!({"priority": 1}),
        json!({"start": {"retries": 2}}),
        json!({"start": {"retries": 1}, "array": {"indexes": indexes, "at_once": 2}}),
        json!({"gang": {"nodes": 2}}),
    ];
    let with = |mut options: serde_json::Value| {
        options.as_object_mut().unwrap().extend(plain.as_object().unwrap().clone());
        JobSpec { task: Some(TaskSpec::default().into()), ..example(&options) }
    };
    options.map(with).into()
}

impl Daemon {
    fn new(is_founder: bool) -> Self {
        static REPORTS: LazyLock<[Signed<Report>; 3]> = LazyLock::new(|| NODES.map(first_report));
        let me = if is_founder { 1 } else { 2 };
        let now = Instant::from_nanos(1_000_000_000);
        let node = Node::new(config(me), now);
        let mut daemon = Self { node, now, offered: None, stored: Vec::new() };
        daemon.input(Input::Inventory(gpus(me), None));
        for report in REPORTS.iter().filter(|report| report.signer() != key(me).id()) {
            daemon.input(Input::Linked(report.signer()));
            daemon.input(Input::Gossiped(Gossip::Report(report.clone())));
        }
        if is_founder {
            // Until it is controller, and grants GPUs without having heard from all nodes.
            daemon.wait(1);
            daemon.wait(600);
        }
        daemon
    }

    fn input(&mut self, first: Input) {
        let mut inputs = VecDeque::from([first]);
        for _ in 0..INPUTS_MAX {
            let Some(input) = inputs.pop_front() else { return };
            let mut out = Outbox::new();
            self.node.handle(input, self.now, WallTime(1_000), &mut out);
            inputs.extend(out.drain().filter_map(|effect| self.perform(effect)));
        }
        panic!("the node stores without end");
    }

    fn perform(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::StoreRegister(job, _, to, answer) => {
                Some(Input::RegisterStored(to, job, answer))
            }
            Effect::StoreTerm(term) => Some(Input::TermStored(term)),
            Effect::Job(jobs::Effect::Store(record)) => {
                let ended = record.state.is_ended();
                let stored = jobs::Input::Stored { job: record.spec.id, ended };
                self.stored.push(*record);
                Some(Input::Job(stored))
            }
            Effect::Job(jobs::Effect::Offer { task, .. } | jobs::Effect::Attach { task, .. }) => {
                self.offered = Some(task);
                None
            }
            _ => None,
        }
    }

    fn wait(&mut self, milliseconds: u16) {
        self.now = self.now + Duration::from_millis(milliseconds.into());
        for _ in 0..INPUTS_MAX {
            if self.node.deadline().is_none_or(|deadline| deadline > self.now) {
                return;
            }
            self.input(Input::Deadline);
        }
        panic!("a timer of the node is always due");
    }

    /// Returns `None` if the bytes of the step are refused.
    fn step(&mut self, step: Step) -> Option<()> {
        static SPECS: LazyLock<Vec<JobSpec>> = LazyLock::new(specs);
        let input = match step {
            Step::Copy(replica, ballot) => {
                let mut record = replicas::record(&replica)?;
                record.copy_of = Some(ballot);
                self.node.jobs().find(record.spec.id).is_none().then_some(())?;
                Input::Job(jobs::Input::Recall(record))
            }
            Step::Executor(message) => Input::Job(self.executor_says(message)?),
            Step::Gossip(bytes) => Input::Gossiped(codec::decode(&bytes).ok()?),
            Step::Link(from, bytes) => {
                let message: Message = codec::decode(&bytes).ok()?;
                assert_round_trip(&message);
                Input::Received(self.peer(from)?, message)
            }
            Step::Record(replica) => {
                replicas::owner(&replica);
                let record = replicas::record(&replica)?;
                // The register of a job is found by that id, and a node takes over only new jobs.
                self.node.jobs().find(record.spec.id).is_none().then_some(())?;
                Input::Job(jobs::Input::Recall(record))
            }
            Step::Submit(kind) => {
                let spec = SPECS.get(usize::from(kind))?.clone();
                self.node.jobs().find(JOB).is_none().then_some(())?;
                Input::Job(jobs::Input::Submit(Box::new(spec), Vec::new()))
            }
            Step::Swim(from, bytes) => Input::Received(self.peer(from)?, Message::Swim(bytes)),
            Step::WaitMs(milliseconds) => {
                self.wait(milliseconds);
                return Some(());
            }
        };
        self.input(input);
        Some(())
    }

    /// A node has no link to itself.
    fn peer(&self, number: u8) -> Option<crate::model::id::NodeId> {
        Some(key(number).id()).filter(|peer| *peer != self.node.id())
    }

    fn executor_says(&self, message: ToHome) -> Option<jobs::Input> {
        let mut stream = HomeStream::new(Limits { frame: 16, window: 64 }, false);
        assert!(stream.connected(self.offered?, First::Attach { epoch: 0, secret: 0 }));
        stream.receive(Frame::Control(message)).ok()?
    }

    fn show(&self) {
        self.node.snapshot(self.now).jobs_of_others();
        self.node.job_snapshots(self.now);
    }
}

pub(super) fn run(input: &[u8]) -> bool {
    let Ok(Story { is_founder, steps }) = cbor::decode(input) else { return false };
    let mut daemon = Daemon::new(is_founder);
    let mut is_accepted = true;
    for step in steps.into_iter().take(STEPS_MAX) {
        is_accepted &= daemon.step(step).is_some();
    }
    for milliseconds in [1_000, 15_000, 60_000] {
        daemon.show();
        daemon.wait(milliseconds);
    }
    is_accepted
}

fn story(is_founder: bool, steps: Vec<Step>) -> Vec<u8> {
    cbor::encode(&Story { is_founder, steps })
}

fn link(from: u8, message: &serde_json::Value) -> Step {
    Step::Link(from, encoded(&example::<Message>(message)))
}

/// The golden files that are messages on a link, by name.
fn golden() -> Vec<(String, ByteBuf)> {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/wire/golden")).unwrap();
    let read = |file: fs::DirEntry| {
        (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap().into())
    };
    let mut found: Vec<(String, ByteBuf)> = files.flatten().map(read).collect();
    found.retain(|(_, bytes)| codec::decode::<Message>(bytes).is_ok());
    found.sort();
    found
}

pub(super) fn message_seeds() -> Vec<Vec<u8>> {
    let golden = golden();
    let (_, claim) = golden.iter().find(|(name, _)| name == "claim.cbor").unwrap();
    let follows = Step::Link(1, claim.clone());
    let mut seeds = Vec::new();
    for (_, bytes) in &golden {
        seeds.push(story(true, vec![Step::Link(2, bytes.clone()), Step::Submit(0)]));
        let steps = vec![follows.clone(), Step::Submit(0), Step::Link(1, bytes.clone())];
        seeds.push(story(false, steps));
        // The golden reports are those of node 1. The controller needs those of another node.
        if let Ok(Message::Control(control::Message::Changed(report))) = codec::decode(bytes) {
            let (always_on, allow_users) = (Some(true), Some(vec!["ada".into()]));
            let report = report.value().clone();
            let report =
                key(3).sign(Report { node: key(3).id(), always_on, allow_users, ..report });
            let gossip = Step::Gossip(encoded(&Gossip::Report(report)));
            seeds.push(story(true, vec![gossip, Step::Submit(3), Step::WaitMs(100)]));
        }
    }
    let node = key(3).id();
    let (_, request) = golden.iter().find(|(name, _)| name == "request.cbor").unwrap();
    if let Ok(Message::Control(control::Message::Request(mut request))) = codec::decode(request) {
        request.submitter = Some(Submitter::new(node, true));
        let message = Message::Control(control::Message::Request(request));
        seeds.push(story(true, vec![Step::Link(2, encoded(&message))]));
    }
    let claim = key(3).sign(example(&json!({"term": 9, "why": {"kind": "restarted"}})));
    seeds.push(story(true, vec![Step::Gossip(encoded(&Gossip::Claim(claim)))]));
    for message in [
        json!({"Repair": {"Digest": {"count": 3, "hash": 4}}}),
        json!({"Repair": {"Want": [node]}}),
        json!({"Election": {"Pong": {"seq": 1, "follows": {"term": 3, "controller": node}}}}),
        json!({"Control": {"NotController": {"follows": {"term": 4, "controller": node}}}}),
        json!({"Control": {"Full": {"task": {"job": JOB, "attempt": 1}}}}),
    ] {
        seeds.push(story(false, vec![follows.clone(), Step::Submit(0), link(1, &message)]));
    }
    seeds
}

/// One datagram of each kind, with a rumour of each state.
pub(super) fn swim_seeds() -> Vec<Vec<u8>> {
    let life = 1_u64.to_be_bytes();
    let datagram = |kind: u8, about: u8| {
        let mut bytes = [&[kind][..], &life].concat();
        if matches!(kind, 3..=8 | 10) {
            bytes.extend(1_u32.to_be_bytes());
        }
        if matches!(kind, 5..=8) {
            bytes.extend(key(3).id().0);
        }
        bytes.extend([&key(about).id().0[..], &life, &[kind % 3]].concat());
        Step::Swim(1, bytes.into())
    };
    let seed = |kind| story(false, vec![datagram(kind, 3), Step::WaitMs(900), datagram(kind, 2)]);
    (1..=11).map(seed).collect()
}

/// What an executor says during the life of each kind of job.
fn lives() -> Vec<Vec<Step>> {
    let says = |message| Step::Executor(example(&message));
    let accepted = says(json!({"Accepted": {"since": 5}}));
    let ended = |outcome| says(json!({"Ended": {"outcome": outcome, "at": 9}}));
    let failed = ended(json!({"kind": "exited", "code": 3}));
    let lost = ended(json!({"kind": "lost", "why": "its machine was restarted"}));
    let batch = ended(json!({"kind": "batch", "ended": [[1, 20, 0]]}));
    let last = says(json!({"LastElement": {"ended": 0, "output": {"stdout": 4, "stderr": 0}}}));
    let asks = says(json!({"ConfirmHome": {"at": 7, "port": 29_500}}));
    let refused = says(json!({"Refused": {"kind": "taken", "gpu": "GPU-1-0"}}));
    let wait = Step::WaitMs(1_000);
    vec![
        vec![Step::Submit(0), refused, wait.clone(), accepted.clone(), lost],
        vec![Step::Submit(1), accepted.clone(), failed.clone(), wait.clone(), accepted.clone()],
        vec![Step::Submit(2), accepted.clone(), last, batch.clone(), wait, accepted.clone(), batch],
        vec![Step::Submit(3), asks, accepted, failed],
    ]
}

/// The records that a home stores during [`lives`].
pub(super) fn records() -> Vec<JobRecord> {
    let live = |steps: Vec<Step>| {
        let mut daemon = Daemon::new(true);
        for step in steps {
            daemon.step(step);
        }
        daemon.stored
    };
    lives().into_iter().flat_map(live).collect()
}

pub(super) fn record_seeds() -> Vec<Vec<u8>> {
    let mut seeds: Vec<_> = lives().into_iter().map(|steps| story(true, steps)).collect();
    seeds.extend(following::seeds());
    let [holder, home, other] = NODES.map(|number| key(number).id());
    let ballot = json!({"number": 1, "node": home, "incarnation": 1});
    let secret = 5;
    let job = JobId::from_secret(secret);
    for record in records() {
        let task = TaskSpec::default();
        let bytes = encoded(&cbor!({"record" => record, "task" => task}).unwrap());
        let replica = json!({
            "home": home, "epoch": 1, "origin": home, "secret": secret, "record": bytes,
            "holders": {"nodes": [holder, home, other]}, "ended": record.state.is_ended(),
        });
        seeds.push(story(true, vec![Step::Record(example(&replica))]));
        let says =
            |message| link(2, &json!({"Control": {"Replica": {"job": job, "message": message}}}));
        let steps = vec![
            says(json!({"Prepare": {"ballot": ballot, "secret": secret}})),
            says(json!({"Accept": {"ballot": ballot, "replica": replica}})),
            says(json!({"Conflict": {"ballot": ballot, "promised": ballot}})),
            says(json!({"Promise": {"ballot": ballot, "accepted": null}})),
            says(json!({"Accepted": {"ballot": ballot}})),
        ];
        seeds.push(story(true, steps));
    }
    seeds
}
