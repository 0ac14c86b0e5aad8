//! Seeds in which node 2 has submitted a job, and node 1 becomes its home or is followed as that.

use ciborium::cbor;
use serde_json::json;

use super::{Daemon, Step, lives, specs, story};
use crate::core::jobs::{self, JobRecord, JobSpec};
use crate::core::mesh::message;
use crate::core::node::Input;
use crate::fuzzing::{encoded, example, key};
use crate::model::control;
use crate::model::following::{Message, Wish};
use crate::model::id::{Incarnation, JobId};
use crate::model::mandate::Mandate;
use crate::model::replica::{self, Ballot, Holders, Replica};
use crate::model::task::TaskSpec;

const SECRET: u64 = 5;

/// The numbers of the nodes' keys.
const HOME: u8 = 1;
const SUBMITTER: u8 = 2;

/// What a home stores and tells the submitter during the life of one job.
struct Life {
    records: Vec<JobRecord>,
    batches: Vec<JobRecord>,
    remarks: Vec<Message>,
}

fn job() -> JobId {
    JobId::from_secret(SECRET)
}

fn live(spec: JobSpec, steps: Vec<Step>) -> Life {
    let mut daemon = Daemon::new(true);
    let spec = Box::new(JobSpec { id: job(), ..spec });
    daemon.input(Input::Job(jobs::Input::Submit(spec, Vec::new())));
    let mut remarks = Vec::new();
    // The first step would submit the job with another id.
    for step in steps.into_iter().skip(1) {
        daemon.step(step);
        for shown in daemon.node.job_snapshots(daemon.now).into_iter().take(1) {
            let remark =
                json!({"state": shown.state, "reason": shown.reason, "refusals": shown.refusals});
            remarks.push(Message::Remark(remark.to_string().into_bytes().into()));
        }
    }
    let (records, mut batches): (_, Vec<_>) =
        daemon.stored.into_iter().partition(|record| record.spec.id == job());
    batches.retain(|record| record.spec.batch.is_some() && record.state.is_ended());
    Life { records, batches, remarks }
}

fn ballot(number: u64, writer: u8) -> Ballot {
    Ballot { number, node: key(writer).id(), incarnation: Incarnation(1) }
}

/// The register in which node 1 holds a record that this node has written.
fn replica(record: &JobRecord, writer: u8) -> Replica {
    let origin = key(SUBMITTER).id();
    let mandate =
        Mandate::new(job(), record.spec.owner.clone(), &Default::default(), SECRET, Vec::new());
    let record = JobRecord {
        spec: JobSpec { origin: Some(origin), secret: SECRET, ..record.spec.clone() },
        holders: Holders { nodes: vec![key(HOME).id()], before: Vec::new() },
        mandate: Some(key(SUBMITTER).sign(mandate)),
        ..record.clone()
    };
    let (task, stays_on) = (TaskSpec::default(), writer == HOME);
    let bytes = cbor!({"record" => record, "task" => task, "home_stays_on" => stays_on});
    example(&json!({
        "home": key(writer).id(), "epoch": 0, "origin": origin, "secret": SECRET,
        "holders": record.holders, "ended": record.state.is_ended(),
        "record": encoded(&bytes.unwrap()),
    }))
}

fn control(from: u8, message: control::Message) -> Step {
    Step::Link(from, encoded(&message::Message::Control(message)))
}

fn says(from: u8, message: Message) -> Step {
    control(from, control::Message::Following { job: job(), secret: SECRET, message })
}

/// The submitter hands the job over, and then wants it changed.
fn at_home(life: &Life) -> Vec<Step> {
    let (ballot, replica) = (ballot(1, SUBMITTER), replica(&life.records[0], SUBMITTER));
    let message = replica::Message::Accept { ballot, replica };
    let ask = |known, wishes| says(SUBMITTER, Message::Ask { known, wishes, batches: 0 });
    let cancel = |element| Wish::Cancel { element, now: true };
    vec![
        control(SUBMITTER, control::Message::Replica { job: job(), message }),
        ask(None, Vec::new()),
        ask(Some(ballot), vec![(1, Wish::Hold(true)), (2, Wish::Hold(false))]),
        ask(Some(ballot), vec![(3, cancel(Some(2))), (4, cancel(None))]),
    ]
}

/// The submitter hears of the job until its last record.
fn at_submitter(life: &Life) -> Vec<Step> {
    let known = ballot(1, HOME);
    let mut steps = vec![Step::Copy(replica(&life.records[0], HOME), known)];
    steps.push(says(HOME, Message::Unknown { known: None, has_ended: true }));
    steps.extend(life.remarks.iter().map(|remark| says(HOME, remark.clone())));
    let records = encoded(&life.batches);
    let batches = Message::Batches { records, first_open: Some(0), next: Some(2), has_more: true };
    steps.push(says(HOME, batches));
    let replica = life.records.last().map(|record| Box::new(replica(record, HOME)));
    let ballot = known.above(known);
    steps.push(says(HOME, Message::Record { ballot, replica, wished: 1, is_answer: true }));
    steps
}

/// A story after which the node knows the job. Otherwise it would have ignored all messages.
fn checked(is_founder: bool, steps: Vec<Step>) -> Vec<u8> {
    let mut daemon = Daemon::new(is_founder);
    for step in steps.clone() {
        daemon.step(step);
    }
    assert!(daemon.stored.iter().any(|record| record.spec.id == job()), "{steps:?}");
    story(is_founder, steps)
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let lives = specs().into_iter().zip(lives()).map(|(spec, steps)| live(spec, steps));
    let both = |life: Life| [checked(true, at_home(&life)), checked(false, at_submitter(&life))];
    lives.flat_map(both).collect()
}
