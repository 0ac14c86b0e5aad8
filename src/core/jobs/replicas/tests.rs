//! What the simulator cannot show: limits, and members that lie.

use serde_bytes::ByteBuf;

use super::held::Held;
use super::*;
use crate::core::jobs::tests::spec;
use crate::core::jobs::{ArrayProgress, JobSpec, JobState, Jobs, Place, Rejection};
use crate::model::array::{Array, ElementEnd, Indexes};
use crate::model::exit_status::ExitStatus;
use crate::model::following::Message as Told;
use crate::model::grant::Grant;
use crate::model::id::{Attempt, GpuUuid, LeaseSeq, OrderKey, Term};
use crate::model::limits::LINK_FRAME_MAX;
use crate::model::replica::Message;
use crate::model::replica::Replica;
use crate::model::report::testing::{node, report};
use crate::model::request::WaitReason;
use crate::model::task::{AttemptId, Outcome, TaskSpec};
use crate::model::time::WallTime;

const ME: u8 = 9;

/// This node after a start. Returns what each input leads to.
fn started(incarnation: u64) -> impl FnMut(Input) -> Vec<Effect> {
    let mut replicas = Replicas::new(node(ME), Incarnation(incarnation));
    move |input| {
        let mut out = Outbox::new();
        replicas.handle(input, Instant::ZERO, &mut out);
        out.drain().collect()
    }
}

fn accept(from: u8, secret: u64, bytes: usize) -> Message {
    let ballot = Ballot { number: 1, node: node(from), incarnation: Incarnation(1) };
    let holders = Holders { nodes: vec![node(from), node(ME)], before: Vec::new() };
    let (home, record) = (node(from), ByteBuf::from(vec![0; bytes]));
    let replica = Replica {
        data: Vec::new(),
        home,
        epoch: 0,
        origin: home,
        secret,
        holders,
        ended: false,
        files: None,
        carried: None,
        record,
        owes_notification: false,
    };
    Message::Accept { ballot, replica }
}

fn is_kept(held: &mut Held, from: u8, job: u64, message: Message) -> bool {
    held.answer(node(ME), node(from), JobId::from_bits(job), message).is_some()
}

#[test]
fn only_those_who_know_its_secret_can_change_a_register() {
    let mut held = Held::default();
    assert!(is_kept(&mut held, 1, 7, accept(1, 5, 10)));
    assert!(!is_kept(&mut held, 2, 7, accept(2, 6, 10)));
    let ballot = Ballot { number: 9, node: node(2), incarnation: Incarnation(1) };
    assert!(!is_kept(&mut held, 2, 7, Message::Prepare { ballot, secret: 0 }));
    assert!(is_kept(&mut held, 2, 7, Message::Prepare { ballot, secret: 5 }));
    // It would leave no ballot for the home of the job.
    let ballot = Ballot { number: 1 << 50, ..ballot };
    assert!(!is_kept(&mut held, 2, 9, Message::Prepare { ballot, secret: 0 }));
    // In the name of another node.
    assert!(!is_kept(&mut held, 3, 8, accept(1, 5, 10)));
}

/// Before the fix, a member could keep a job from getting other holders, and so from continuing.
#[test]
fn a_forged_record_gives_way_to_that_of_the_job() {
    let mut held = Held::default();
    let job = JobId::from_secret(5);
    let is_kept = |held: &mut Held, from: u8, secret| {
        is_kept(held, from, job.bits(), accept(from, secret, 10))
    };
    assert!(is_kept(&mut held, 2, 6));
    assert!(is_kept(&mut held, 1, 5));
    assert!(!is_kept(&mut held, 2, 6));
    assert_eq!(held.get(job).and_then(Register::replica).map(|it| it.home), Some(node(1)));
}

#[test]
fn one_node_cannot_fill_the_memory_of_another() {
    let mut held = Held::default();
    assert!(!is_kept(&mut held, 1, 0, accept(1, 5, RECORD_MAX + 1)));
    let kept = (1..500).filter(|job| is_kept(&mut held, 1, *job, accept(1, 5, RECORD_MAX))).count();
    assert!((40..50).contains(&kept), "{kept}");
    assert!(is_kept(&mut held, 2, 1_000, accept(2, 5, RECORD_MAX)));
    // Its own jobs have a limit of their own.
    assert!(is_kept(&mut held, ME, 1_001, accept(ME, 5, 2 * RECORD_MAX)));
}

#[test]
#[ignore = "slow"]
fn ended_jobs_make_room_and_empty_registers_are_few() {
    let mut held = Held::default();
    let ended = |message| match message {
        Message::Accept { ballot, replica } => {
            Message::Accept { ballot, replica: Replica { ended: true, ..replica } }
        }
        other => other,
    };
    for job in 0..1_000 {
        held.remove_excess(node(1));
        assert!(is_kept(&mut held, 1, job, ended(accept(1, 5, RECORD_MAX))), "{job}");
    }
    let ballot = Ballot { number: 1, node: node(2), incarnation: Incarnation(1) };
    let prepare = Message::Prepare { ballot, secret: 0 };
    let kept = (5_000..20_000).filter(|job| is_kept(&mut held, 2, *job, prepare.clone())).count();
    assert!((1_000..1_100).contains(&kept), "{kept}");
}

/// Before the fix, a node that was no holder any more asked again and again, and never removed it.
#[test]
fn a_node_remembers_that_others_hold_a_job_now() {
    let mut held = Held::default();
    let job = JobId::from_bits(7);
    assert!(is_kept(&mut held, 1, 7, accept(1, 5, 10)));
    let Message::Accept { replica, .. } = accept(2, 5, 10) else { panic!() };
    let holders = Holders { nodes: vec![node(1), node(2), node(3)], before: Vec::new() };
    held.learn(node(ME), job, Replica { holders, ..replica });
    let (_, latest) = held.unended().next().unwrap();
    assert!(latest.home == node(2) && !latest.holders.nodes.contains(&node(ME)));
}

/// A detached job of this node that waits.
fn record() -> JobRecord {
    let spec = JobSpec { origin: Some(node(ME)), ..spec() };
    JobRecord {
        mandate: None,
        copy_of: None,
        attempt: AttemptId { job: spec.id, attempt: Attempt(1) },
        spec,
        key: None,
        state: JobState::Waiting { reason: WaitReason::NoController },
        cancelled: false,
        outdated: false,
        epoch: 0,
        holders: Holders { nodes: [ME, 1, 2].map(node).to_vec(), before: Vec::new() },
        held: false,
        earlier: Vec::new(),
        progress: None,
        gang: None,
    }
}

/// Before the fix, a holder that was away when the job ended could start it again.
#[test]
fn a_removed_job_is_remembered_as_ended() {
    let mut handle = started(1);
    let (record, job) = (record(), spec().id);
    // Its home, which returns with an old record, reads the register first.
    let asked = handle(Input::Job(job, JobEffect::Confirm(Box::new(record))));
    assert!(matches!(asked[0], Effect::Send(_, _, Message::Prepare { .. })), "{asked:?}");
    assert_eq!(handle(Input::Received(node(7), job, Message::Ended)), [], "not a holder");
    let told = handle(Input::Received(node(1), job, Message::Ended));
    assert!(told.contains(&Effect::Tell(JobInput::Moved(job))), "{told:?}");
    let Some(Effect::Store { register, .. }) = told.first() else { panic!("{told:?}") };
    // Also after a restart.
    let mut next = started(2);
    assert_eq!(next(Input::Recall(job, register.clone())), []);
    let answers = next(Input::Received(node(2), job, accept(2, 5, 10)));
    assert_eq!(answers, [Effect::Send(node(2), job, Message::Ended)]);
}

/// Before the fix, any member got the record of an ended job, and with it its secret and output.
#[test]
fn only_those_who_know_its_secret_hear_how_a_job_has_ended() {
    let mut handle = started(1);
    let job = JobId::from_bits(7);
    let Message::Accept { ballot, replica } = accept(1, 5, 10) else { panic!() };
    let ended = Message::Accept { ballot, replica: Replica { ended: true, ..replica } };
    handle(Input::Received(node(1), job, ended));
    let mut asks = |from, secret| {
        let answers =
            handle(Input::Received(node(from), job, Message::ask_home(node(from), secret)));
        let [Effect::Send(_, _, Message::Promise { accepted, .. })] = &answers[..] else {
            panic!("{answers:?}")
        };
        accepted.is_some()
    };
    assert!(asks(1, 5) && !asks(2, 0) && !asks(2, 6));
}

/// Before the fix, the others ran a job that had been refused because the disk here was full.
#[test]
fn the_end_of_a_job_does_not_wait_for_the_disk_of_its_home() {
    let mut handle = started(1);
    let (waiting, job) = (record(), spec().id);
    let state = JobState::Rejected { why: Rejection::Cancelled, at: WallTime(0) };
    let ended = JobRecord { state, ..waiting.clone() };
    let ballot = Ballot { number: 1, node: node(ME), incarnation: Incarnation(1) };
    let tells = |effects: &[Effect]| {
        let ends = |message: &Message| match message {
            Message::Accept { replica, .. } => replica.ended,
            _ => false,
        };
        let sent = |effect: &&Effect| matches!(effect, Effect::Send(_, _, it) if ends(it));
        effects.iter().filter(sent).count()
    };
    handle(Input::Job(job, JobEffect::Store(Box::new(waiting))));
    handle(Input::Received(node(1), job, Message::Accepted { ballot }));
    assert_eq!(tells(&handle(Input::Job(job, JobEffect::Store(Box::new(ended))))), 0);
    // Now the first record is on a majority.
    assert_eq!(tells(&handle(Input::Received(node(2), job, Message::Accepted { ballot }))), 3);
}

/// Before the fix, a job that was not accepted could start after a restart of its home.
#[test]
fn a_cancellation_outlives_a_home_whose_holders_do_not_answer() {
    let mut handle = started(1);
    let (waiting, job) = (record(), spec().id);
    handle(Input::Job(job, JobEffect::Store(Box::new(waiting.clone()))));
    let state = JobState::Rejected { why: Rejection::Cancelled, at: WallTime(0) };
    let ended = JobRecord { state, cancelled: true, ..waiting.clone() };
    let effects = handle(Input::Job(job, JobEffect::Store(Box::new(ended))));
    let [Effect::Job(JobEffect::Store(cancelled))] = &effects[..] else { panic!("{effects:?}") };
    // The answers of the holders do not undo it.
    let ballot = Ballot { number: 1, node: node(ME), incarnation: Incarnation(1) };
    for from in [1, 2, ME] {
        let answered = handle(Input::Received(node(from), job, Message::Accepted { ballot }));
        let undoes = |it: &Effect| matches!(it, Effect::Job(JobEffect::Store(it)) if !it.cancelled);
        assert!(!answered.iter().any(undoes), "{answered:?}");
    }
    // The next daemon, which gets the register's record first.
    let mut jobs = Jobs::new(node(ME));
    let waiting = Box::new(waiting);
    let inputs = [
        JobInput::Recall(waiting.clone()),
        JobInput::Recall(cancelled.clone()),
        JobInput::Adopt(waiting),
    ];
    for input in inputs {
        jobs.handle(input, Instant::ZERO, WallTime(0), &mut Outbox::new());
    }
    assert!(jobs.find(job).unwrap().state.is_ended());
}

/// Before the fix, a home that met another writer after it had chosen new holders wrote them
/// without reading first, and so lost what the other one had written.
#[test]
fn new_holders_wait_until_the_home_has_read_again() {
    let mut handle = started(1);
    let (record, job) = (record(), spec().id);
    handle(Input::Job(record.spec.id, JobEffect::Store(Box::new(record))));
    let ballot = Ballot { number: 1, node: node(ME), incarnation: Incarnation(1) };
    let promised = Ballot { number: 5, node: node(1), ..ballot };
    let asks = handle(Input::Received(node(1), job, Message::Conflict { ballot, promised }));
    assert!(matches!(asks[0], Effect::Send(_, _, Message::Prepare { .. })), "{asks:?}");
    assert_eq!(handle(Input::Holders(job, [ME, 1, 3].map(node).to_vec())), []);
}

/// The end may be of an attempt that the next home has started again.
#[test]
fn a_former_home_does_not_tell_an_end_that_only_it_has_stored() {
    let mut replicas = Replicas::new(node(1), Incarnation(1));
    let job = JobId::from_bits(7);
    let Message::Accept { ballot, replica } = accept(1, 5, 10) else { panic!() };
    let later = Replica { home: node(2), epoch: 1, ..replica.clone() };
    let end = Message::Accept { ballot, replica: Replica { ended: true, ..replica } };
    replicas.held.answer(node(1), node(1), job, end);
    replicas.held.learn(node(1), job, later.clone());
    let mut out = Outbox::new();
    replicas.on_asked((node(ME), job, 5), None, &[], Instant::ZERO, &mut out);
    let told = out.drain().find_map(|effect| match effect {
        Effect::Following(.., crate::model::following::Message::Record { replica, .. }) => replica,
        _ => None,
    });
    assert_eq!(told.as_deref(), Some(&later));
}

/// Two writers that both try again at once outbid each other for ever.
#[test]
fn of_two_writers_the_one_with_the_lower_id_pauses() {
    for (rival, expected) in [(0, [true; 4]), (255, [true, true, false, true])] {
        let mut handle = started(1);
        let job = spec().id;
        handle(Input::Job(job, JobEffect::Store(Box::new(record()))));
        let mut ballot = Ballot { number: 1, node: node(ME), incarnation: Incarnation(1) };
        let asks_at_once = expected.map(|_| {
            let promised =
                Ballot { number: ballot.number + 1, node: NodeId([rival; 32]), ..ballot };
            let lost = Message::Conflict { ballot, promised };
            ballot = ballot.above(promised);
            !handle(Input::Received(node(1), job, lost)).is_empty()
        });
        assert_eq!(asks_at_once, expected);
    }
}

/// Otherwise a holder keeps the first write of this node, and with it a job that nobody ends.
#[test]
fn a_node_that_has_begun_to_take_over_an_ended_job_writes_its_end() {
    let mut replicas = Replicas::new(node(1), Incarnation(1));
    let (mut waiting, job) = (record(), spec().id);
    waiting.spec.origin = Some(node(ME));
    let state = JobState::Rejected { why: Rejection::Cancelled, at: WallTime(0) };
    let ended = JobRecord { state, ..waiting.clone() };
    let mut out = Outbox::new();
    replicas.read_register(Box::new(waiting.clone()), Instant::ZERO, &mut out);
    replicas.entries.get_mut(&job).unwrap().relieves = Some(node(ME));
    for latest in [waiting, ended] {
        out.drain().for_each(drop);
        replicas.on_read(job, Some(replica(&latest, node(ME), true)), Instant::ZERO, &mut out);
    }
    let has_end = |it: &Effect| match it {
        Effect::Send(_, _, Message::Accept { replica, .. }) => replica.ended,
        _ => false,
    };
    assert_eq!(out.drain().filter(has_end).count(), HOLDERS);
}

/// Before the fix, users were told that there is no such job while its home was up.
#[test]
fn a_home_with_an_old_disk_gets_its_ended_jobs_again() {
    let home = node(ME);
    let mut holder = Replicas::new(node(1), Incarnation(1));
    let mut old = Replicas::new(home, Incarnation(1));
    let jobs = [3, 4, 5].map(JobId::from_bits);
    let state = JobState::Rejected { why: Rejection::Cancelled, at: WallTime(0) };
    let mut out = Outbox::new();
    for (number, job) in (1..).zip(jobs) {
        let mut ended = JobRecord { state: state.clone(), ..record() };
        (ended.spec.id, ended.attempt.job) = (job, job);
        let ballot = Ballot { number, node: home, incarnation: Incarnation(1) };
        let message = Message::Accept { ballot, replica: replica(&ended, home, false) };
        holder.handle(Input::Received(home, job, message.clone()), Instant::ZERO, &mut out);
        if number == 1 {
            // The copy of the disk was made then.
            old.handle(Input::Received(home, job, message), Instant::ZERO, &mut out);
        }
    }
    out.drain().for_each(drop);
    holder.handle(Input::NodeUp(home), Instant::ZERO, &mut out);
    holder.handle(Input::Deadline, Instant::ZERO + REPLACE_AFTER, &mut out);
    let mut recalled = Vec::new();
    loop {
        let effects: Vec<Effect> = out.drain().collect();
        if effects.is_empty() {
            break;
        }
        for effect in effects {
            match effect {
                Effect::Send(to, job, message) if to == home => {
                    old.handle(Input::Received(node(1), job, message), Instant::ZERO, &mut out);
                }
                Effect::Send(_, job, message) => {
                    holder.handle(Input::Received(home, job, message), Instant::ZERO, &mut out);
                }
                Effect::Tell(JobInput::Recall(record)) => recalled.push(record.spec.id),
                other => panic!("{other:?}"),
            }
        }
    }
    assert_eq!(recalled, [jobs[2], jobs[1]]);
}

#[test]
fn ended_jobs_of_a_missing_home_take_a_tenth_of_a_short_history() {
    let mut holder = Replicas::new(node(1), Incarnation(1)).with_history_limit(100);
    let state = JobState::Rejected { why: Rejection::Cancelled, at: WallTime(0) };
    let (ended, mut out) = (JobRecord { state, ..record() }, Outbox::new());
    let ballot = Ballot { number: 1, node: node(ME), incarnation: Incarnation(1) };
    for job in (1..500).map(JobId::from_bits) {
        let message = Message::Accept { ballot, replica: replica(&ended, node(ME), false) };
        holder.handle(Input::Received(node(ME), job, message), Instant::ZERO, &mut out);
    }
    assert_eq!(holder.held.ended().count(), 301);
    holder.handle(Input::NodeDown(node(ME)), Instant::ZERO, &mut out);
    let shown = out.drain().filter(|it| matches!(it, Effect::Tell(JobInput::Recall(_))));
    assert_eq!(shown.count(), 10);
}

/// Before the fix, the job stayed on one node although there were three: when its home looked, the
/// report of the last one had not arrived yet.
#[test]
fn a_home_looks_for_holders_again_after_the_last_node_has_come_up() {
    let mut replicas = Replicas::new(node(ME), Incarnation(1));
    let (mut record, job, mut out) = (record(), spec().id, Outbox::new());
    record.holders = Holders { nodes: vec![node(ME)], before: Vec::new() };
    let ballot = Ballot { number: 1, node: node(ME), incarnation: Incarnation(1) };
    let mut choices = |input, now| {
        replicas.handle(input, now, &mut out);
        out.drain().filter(|effect| matches!(effect, Effect::Choose(..))).count()
    };
    let start = Instant::ZERO;
    choices(Input::Job(job, JobEffect::Store(Box::new(record))), start);
    assert_eq!(choices(Input::Received(node(ME), job, Message::Accepted { ballot }), start), 1);
    choices(Input::NodeUp(node(1)), start);
    choices(Input::NodeUp(node(2)), start + REPLACE_AFTER / 2);
    let looks = [1, 2, 3].map(|times| choices(Input::Deadline, start + REPLACE_AFTER * times));
    assert_eq!(looks, [1, 1, 0]);
}

#[test]
fn only_a_job_of_two_servers_gets_another_holder_as_soon_as_one_is_up() {
    // The nodes that come up are the standby, a laptop and a third server.
    for (holders, expected) in [(2, [0, 0, 1]), (1, [0, 0, 0])] {
        let mut replicas = Replicas::new(node(ME), Incarnation(1));
        let (mut record, job, mut out) = (record(), spec().id, Outbox::new());
        record.holders.nodes.truncate(holders);
        for server in [1, 2] {
            replicas.on_server(&report(server, Vec::new()), Instant::ZERO, &mut out);
        }
        let mut choices = |input| {
            replicas.handle(input, Instant::ZERO, &mut out);
            out.drain().filter(|effect| matches!(effect, Effect::Choose(..))).count()
        };
        choices(Input::StaysOn(true));
        choices(Input::NodeUp(node(1)));
        choices(Input::Job(job, JobEffect::Store(Box::new(record))));
        let ballot = Ballot { number: 1, node: node(ME), incarnation: Incarnation(1) };
        for holder in [ME, 1].map(node).into_iter().take(holders) {
            choices(Input::Received(holder, job, Message::Accepted { ballot }));
        }
        assert_eq!([1, 3, 2].map(|up| choices(Input::NodeUp(node(up)))), expected, "{holders}");
    }
}

#[test]
fn the_jobs_of_a_lost_holder_get_another_one_a_few_at_a_time() {
    let (mut replicas, mut out) = (Replicas::new(node(ME), Incarnation(1)), Outbox::new());
    let ballot = Ballot { number: 1, node: node(ME), incarnation: Incarnation(1) };
    let mut handle = |input, now| {
        replicas.handle(input, now, &mut out);
        out.drain().collect::<Vec<_>>()
    };
    for job in (1..=600).map(JobId::from_bits) {
        let mut record = record();
        record.spec.id = job;
        handle(Input::Job(job, JobEffect::Store(Box::new(record))), Instant::ZERO);
        for holder in [ME, 1, 2].map(node) {
            handle(Input::Received(holder, job, Message::Accepted { ballot }), Instant::ZERO);
        }
    }
    handle(Input::NodeUp(node(1)), Instant::ZERO);
    handle(Input::NodeDown(node(2)), Instant::ZERO);
    let moved = [1, 2, 3].map(|times| {
        let now = Instant::ZERO + REPLACE_AFTER * times;
        let asked = handle(Input::Deadline, now).into_iter().filter_map(|effect| match effect {
            Effect::Choose(job, _) => Some(Input::Holders(job, [ME, 1, 3].map(node).to_vec())),
            _ => None,
        });
        asked.filter(|choice| !handle(choice.clone(), now).is_empty()).count()
    });
    assert_eq!(moved, [256, 256, 88]);
}

/// A node that has read the register of a job from the holders 1 and 2. They have the write number
/// 7 of the home 1.
fn after_reading(record: &JobRecord) -> Replicas {
    let (mut replicas, mut out) = (Replicas::new(node(ME), Incarnation(1)), Outbox::new());
    let (job, ballot) = (record.spec.id, replicas.first);
    replicas.read_register(Box::new(record.clone()), Instant::ZERO, &mut out);
    let written = Ballot { number: 7, node: node(1), ..ballot };
    for holder in [1, 2, ME].map(node) {
        let accepted = Some((written, replica(record, node(1), true)));
        let answer = Message::Promise { ballot, accepted };
        replicas.handle(Input::Received(holder, job, answer), Instant::ZERO, &mut out);
    }
    replicas
}

#[test]
fn a_late_message_does_not_replace_the_record_that_a_submitter_has_read() {
    let mut record = record();
    record.spec.secret = 5;
    record.holders.nodes = [1, 2, 3].map(node).to_vec();
    let mut replicas = after_reading(&record);
    let is_copied = [6, 8].map(|number| {
        let ballot = Ballot { number, node: node(1), incarnation: Incarnation(1) };
        let replica = Some(Box::new(replica(&record, node(1), true)));
        let told = Told::Record { ballot, replica, wished: 0, is_answer: false };
        let mut out = Outbox::new();
        replicas.handle(Input::Following(node(1), spec().id, 5, told), Instant::ZERO, &mut out);
        out.drain().any(|effect| matches!(effect, Effect::Tell(JobInput::Copy(_))))
    });
    assert_eq!(is_copied, [false, true]);
}

/// That home may have an old disk, like this node.
#[test]
fn a_holder_asks_a_home_of_which_it_has_only_read() {
    let mut record = record();
    record.spec.origin = Some(node(4));
    assert!(after_reading(&record).doubted.contains_key(&spec().id));
}

/// An array whose record is as large as it can get: what it runs, elements that have failed, that
/// were cancelled and that start again, and all batches on large nodes.
fn largest_array() -> JobRecord {
    let mut record = record();
    let elements = 1_000_000;
    record.spec.array = Some(Array { indexes: Indexes::first(elements), at_once: None });
    record.progress = Some(Box::new(ArrayProgress::new(elements)));
    let value = vec![b'x'; TASK_MAX - 100].into();
    let task = TaskSpec { env: vec![(b"A".to_vec().into(), value)], ..TaskSpec::default() };
    assert!(fits(&task));
    record.spec.task = Some(task.into());
    let next = |record: &mut JobRecord, count| {
        let progress = record.progress.as_mut().unwrap();
        let (elements, id) = (progress.take(count).unwrap(), progress.next_id(record.spec.id));
        record.batch(id, elements).unwrap()
    };
    let name = "n".repeat(63);
    let gpu = |number| GpuUuid(format!("GPU-8932f937-d72c-4106-c12f-20bd9faed{number:03}"));
    for (retries, place) in [(0, 0..2_000), (1, 2_000..4_000_u32)] {
        record.spec.start.retries = retries;
        if retries > 0 {
            let progress = record.progress.as_mut().unwrap();
            (500_000..).step_by(2).take_while(|position| progress.cancel(*position)).for_each(drop);
        }
        for number in place {
            let batch = next(&mut record, 2);
            let end = |code| ElementEnd { status: ExitStatus::Code(code), stdout: 0, stderr: 0 };
            let node = NodeId([(number % 250) as u8; 32]);
            let place = Some(Place { node, name: name.clone(), gpus: Vec::new() });
            let outcome = Outcome::Batch { ended: vec![end(101), end(0)] };
            let state = JobState::Ended { outcome, place, started: None, at: WallTime(0) };
            record.settle(&JobRecord { state, ..batch }, false);
        }
    }
    for _ in 0..256 {
        let batch = next(&mut record, 1);
        let grant = Grant {
            term: Term(1_000),
            job: batch.spec.id,
            attempt: Attempt(1),
            home: node(ME),
            node: node(ME),
            node_name: name.clone(),
            incarnation: Incarnation(1_000),
            gpus: (0..16).map(|number| (gpu(number), LeaseSeq(100_000))).collect(),
            key: OrderKey { term: Term(1_000), seq: 100_000 },
            ttl_ms: 10_000,
            share_bytes: None,
        };
        let batch = JobRecord { state: JobState::Starting { grant }, ..batch };
        record.progress.as_mut().unwrap().running.extend(batch.to_batch());
    }
    record
}

/// Before the fix, the holders ignored the record of a large array, and it stopped for ever.
#[test]
fn other_nodes_accept_the_largest_record_of_an_array() {
    let largest = replica(&largest_array(), node(ME), false);
    assert!(held::is_small(&largest), "{} bytes", largest.record.len());
    // There is room for more, so that the limits of arrays can grow.
    assert!(largest.record.len() > RECORD_MAX / 2);
    // Also in a message.
    const { assert!(RECORD_MAX + 16 * 1024 < LINK_FRAME_MAX) };
}

#[test]
fn a_submitter_of_many_jobs_asks_rarely_except_after_a_burst_of_records() {
    let mut replicas = Replicas::new(node(ME), Incarnation(1));
    let ballot = Ballot { number: 1, node: node(1), incarnation: Incarnation(1) };
    let jobs: Vec<JobId> = (1..=3_000).map(JobId::from_bits).collect();
    for id in &jobs {
        let mut copy = JobRecord { copy_of: Some(ballot), ..record() };
        (copy.spec.id, copy.spec.secret) = (*id, 5);
        replicas.follow(&copy, Instant::ZERO);
    }
    let mut next_question = |jobs: &[JobId], is_answer| {
        for job in jobs {
            let told = Told::Record { ballot, replica: None, wished: 0, is_answer };
            let input = Input::Following(node(1), *job, 5, told);
            replicas.handle(input, Instant::ZERO, &mut Outbox::new());
        }
        replicas.following.deadline().unwrap().since(Instant::ZERO).as_secs()
    };
    assert_eq!(next_question(&jobs, true), 300);
    assert_eq!(next_question(&jobs[..100], false), 300);
    assert_eq!(next_question(&jobs[..1_000], false), 60);
}
