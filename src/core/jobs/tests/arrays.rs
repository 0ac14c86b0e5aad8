//! Tests for arrays: each element runs once, whatever happens to its batch.

use super::*;
use crate::model::array::{Array, ElementEnd, Tries};
use crate::model::cbor::{decode, encode};
use crate::model::exit_status::ExitStatus;
use crate::model::files::{FileHash, JobFiles};
use crate::model::stream::{LastElement, Offsets};

/// A home with an array of this many elements, and the attempts of the first batches.
fn array(elements: u32) -> (Home, Vec<AttemptId>) {
    restartable_array(elements, 0, None)
}

/// An array whose user lets its elements start again.
fn restartable_array(
    elements: u32,
    retries: u32,
    contact_limit: Option<ContactLimit>,
) -> (Home, Vec<AttemptId>) {
    array_of(elements, retries, TaskSpec { contact_limit, ..TaskSpec::default() })
}

fn array_of(elements: u32, retries: u32, task: TaskSpec) -> (Home, Vec<AttemptId>) {
    let indexes = format!("0-{}", elements - 1).parse().unwrap();
    let array = Some(Array { indexes, at_once: None });
    let mut home = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
    let leadership = Leadership { term: Term(1), controller: node(CONTROLLER) };
    home.handle(Input::Controller(Some(leadership)));
    let start = StartOptions { retries, ..StartOptions::default() };
    let task = Some(task.into());
    let spec = JobSpec { array, start, task, detached: true, origin: Some(node(HOME)), ..spec() };
    let asked = requests(&home.handle(Input::Submit(Box::new(spec), Vec::new())));
    (home, asked)
}

impl Home {
    fn start_batch(&mut self, attempt: AttemptId) -> Vec<Effect> {
        let granted = Grant { job: attempt.job, ..grant(attempt.attempt.0).value().clone() };
        let granted = Key::from_seed(&[CONTROLLER; 32]).sign(granted);
        let mut effects = self.hear(Message::Granted(granted));
        effects.extend(self.handle(Input::Accepted { task: attempt.task(0), since: AT }));
        effects
    }

    /// Ends a batch whose elements had these exit codes.
    fn end_batch(&mut self, attempt: AttemptId, codes: &[i32], took: u64) -> Vec<Effect> {
        let statuses: Vec<ExitStatus> = codes.iter().map(|code| ExitStatus::Code(*code)).collect();
        self.end_elements(attempt, &statuses, took)
    }

    fn end_elements(
        &mut self,
        attempt: AttemptId,
        statuses: &[ExitStatus],
        took: u64,
    ) -> Vec<Effect> {
        let end = |status: &ExitStatus| ElementEnd { status: *status, stdout: 0, stderr: 0 };
        let outcome = Outcome::Batch { ended: statuses.iter().map(end).collect() };
        let at = WallTime(AT.0 + took);
        self.handle(Input::Ended { task: attempt.task(0), outcome, at })
    }

    fn progress(&self) -> &ArrayProgress {
        self.record().progress.as_ref().unwrap()
    }

    /// The elements of a batch, and how often they have run before.
    fn elements(&self, batch: AttemptId) -> (u32, u32, Tries) {
        let batch = self.jobs.find(batch.job).unwrap().spec.batch.as_ref().unwrap();
        (batch.first, batch.count, batch.tries)
    }
}

/// The record of the array that is stored last.
fn stored_array(effects: &[Effect]) -> JobRecord {
    let stored = effects.iter().rev().find_map(|effect| match effect {
        Effect::Store(record) if record.spec.array.is_some() => Some((**record).clone()),
        _ => None,
    });
    stored.unwrap()
}

#[test]
fn batches_become_as_large_as_their_elements_are_short() {
    let (mut home, first) = array(10_000);
    let sizes = |home: &Home| -> Vec<u32> {
        let batches = home.jobs.batches(JobId::from_bits(7));
        batches.map(|record| record.spec.batch.as_ref().unwrap().count).collect()
    };
    assert!(first.len() > 1 && sizes(&home).iter().all(|count| *count == 1));
    home.start_batch(first[0]);
    home.end_batch(first[0], &[0], 10);
    home.start_batch(first[1]);
    assert_eq!(sizes(&home).into_iter().max(), Some(100));
}

/// The sizes of the batches in which an array with a project runs on eight GPUs.
fn batches_in_project(elements: u32, copy_ms: u64, element_ms: u64) -> Vec<u32> {
    let files = Some(JobFiles { manifest: FileHash([1; 32]), folder: Default::default() });
    let (mut home, mut waiting) = array_of(elements, 0, TaskSpec { files, ..TaskSpec::default() });
    let mut sizes = Vec::new();
    while !waiting.is_empty() {
        let running: Vec<_> = waiting.drain(..waiting.len().min(8)).collect();
        running.iter().for_each(|batch| waiting.extend(requests(&home.start_batch(*batch))));
        let began = home.now;
        for batch in running {
            let count = home.elements(batch).1;
            let took = element_ms * u64::from(count);
            home.now = home.now.max(began + Duration::from_millis(took));
            let ended = home.end_batch(batch, &vec![0; count as usize], copy_ms + took);
            waiting.extend(requests(&ended));
            sizes.push(count);
        }
    }
    assert_eq!(home.progress().succeeded, elements);
    sizes
}

#[test]
fn short_elements_share_batches_however_long_the_copy_of_their_project_takes() {
    for copy_ms in [50, 3_000] {
        let sizes = batches_in_project(3_000, copy_ms, 2);
        assert!(sizes.len() <= 26, "{sizes:?}");
        let sizes = batches_in_project(500, copy_ms, 2);
        assert!(sizes.len() <= 50, "{sizes:?}");
    }
    assert_eq!(batches_in_project(1_100, 50, 2_000), [1; 1_100]);
}

#[test]
fn an_array_ends_when_all_elements_have_ended() {
    let (mut home, first) = array(3);
    assert_eq!(first.len(), 3);
    for (batch, code) in first.iter().zip([0, 5, 2]) {
        assert!(!home.state().is_ended());
        home.start_batch(*batch);
        home.end_batch(*batch, &[code], 10);
    }
    let failures = [(ExitStatus::Code(2), vec![(2, 1)]), (ExitStatus::Code(5), vec![(1, 1)])];
    assert!(home.progress().failures().into_iter().eq(failures));
    let outcome = Outcome::Exited { code: 5 };
    assert!(matches!(home.state(), JobState::Ended { outcome: it, .. } if *it == outcome));
    assert_eq!(home.jobs.unended(), 0);
}

/// Before the fix, a sweep in which most elements had nothing to do waited for one long element,
/// although GPUs were free.
#[test]
fn elements_behind_a_long_one_go_to_other_tasks() {
    let (mut home, first) = array(10_000);
    home.start_batch(first[0]);
    home.end_batch(first[0], &[0], 10);
    let large = requests(&home.start_batch(first[1]))[0];
    home.start_batch(large);
    let open = home.progress().open();
    let last = LastElement { ended: 30, output: Offsets { stdout: 7, stderr: 0 } };
    let task = large.task(0);
    home.handle(Input::LastElement { task, last });
    let batch = home.jobs.find(large.job).unwrap().spec.batch.clone().unwrap();
    assert_eq!((batch.count, batch.last_from), (31, Some((7, 0))));
    assert_eq!(home.progress().open(), open + 69);
    // The one that is running can be cancelled alone.
    let index = batch.iter().last().unwrap();
    let effects =
        home.handle(Input::CancelElement { array: JobId::from_bits(7), index, now: false });
    assert!(effects.contains(&Effect::Stop { task, now: false }));
    let codes = [vec![0; 30], vec![143]].concat();
    home.end_batch(large, &codes, 3_600_000);
    assert_eq!((home.progress().succeeded, home.progress().cancelled), (31, 1));
}

/// Before the fix, the stream of such a batch stayed open, and no other took its place.
#[test]
fn a_home_that_takes_its_array_back_follows_what_runs_by_the_record() {
    let (mut home, first) = array(2);
    let record = stored_array(&home.start_batch(first[0]));
    home.end_batch(first[0], &[0], 10);
    assert_eq!(home.progress().succeeded, 1);
    let effects = home.handle(Input::Adopt(Box::new(record)));
    assert!(effects.contains(&Effect::CloseStream(first[0].job)));
    assert_eq!((home.progress().succeeded, attaches(&effects)), (0, 1));
    home.end_batch(first[0], &[0], 10);
    assert_eq!(home.progress().succeeded, 1);
}

/// The user was told that the element is cancelled.
#[test]
fn an_element_that_is_cancelled_while_its_home_starts_stays_cancelled() {
    let (mut home, first) = array(30);
    let record = stored_array(&home.start_batch(first[0]));
    let mut next = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
    next.handle(Input::Recall(Box::new(record.clone())));
    // The first one is running.
    for index in [0, 29] {
        let cancel = Input::CancelElement { array: JobId::from_bits(7), index, now: false };
        assert_eq!(next.handle(cancel), []);
    }
    let effects = next.handle(Input::Adopt(Box::new(record)));
    assert!(effects.contains(&Effect::Stop { task: first[0].task(0), now: false }));
    assert_eq!(next.progress().cancelled, 1);
}

/// Before the fix, the controller ignored the requests of the next home until these had expired,
/// and gave the reserved GPUs to other jobs.
#[test]
fn a_home_that_is_replaced_withdraws_its_requests() {
    let withdrawn = |effects: Vec<Effect>| {
        let is_withdrawn = |it: &&Effect| matches!(it, Effect::Control(Message::Withdraw { .. }));
        effects.iter().filter(is_withdrawn).count()
    };
    let moved = || Input::Moved(JobId::from_bits(7));
    assert_eq!(withdrawn(Home::with_job().handle(moved())), 1);
    let (mut home, first) = array(30);
    home.start_batch(first[0]);
    let waiting = home.jobs.batches(JobId::from_bits(7)).count() - 1;
    assert_eq!(withdrawn(home.handle(moved())), waiting);
}

#[test]
fn a_home_that_is_replaced_gives_its_grant_back() {
    for keeps_copy in [false, true] {
        let mut home = Home::with_job();
        let copy = Input::Copy(Box::new(home.record().clone()));
        home.hear(Message::Granted(grant(1)));
        let effects = home.handle(if keeps_copy { copy } else { Input::Moved(attempt(1).job) });
        assert!(effects.contains(&Effect::Control(Message::Withdraw { attempt: attempt(1) })));
    }
}

/// The home of a service cancels a replica when its gate closes, which it does to give way.
#[test]
fn an_element_that_is_cancelled_while_it_gives_way_counts_as_interrupted() {
    let (mut home, first) = array(2);
    home.start_batch(first[0]);
    let mut array = home.record().clone();
    home.handle(Input::CancelElement { array: array.spec.id, index: 0, now: false });
    home.end_elements(first[0], &[ExitStatus::Requeued], 10);
    array.spec.task = Some(TaskSpec::default().with_grace(Some(60)).into());
    array.settle(home.jobs.find(first[0].job).unwrap(), false);
    assert_eq!(array.progress.as_ref().unwrap().cancelled, 1);
    assert_eq!(array.spec.details().interruptions.map(|all| all.count), Some(1));
}

const FAILED: Tries = Tries { failed: 1, lost: 0 };
const LOST: Tries = Tries { failed: 0, lost: 1 };

#[test]
fn an_element_that_fails_starts_again_as_often_as_its_user_allows() {
    let (mut home, first) = restartable_array(1, 2, None);
    let mut batch = first[0];
    for failed in 1..=2 {
        home.start_batch(batch);
        batch = requests(&home.end_batch(batch, &[3], 10))[0];
        assert_eq!(home.elements(batch), (0, 1, Tries { failed, lost: 0 }));
        assert_eq!(home.jobs.find(batch.job).unwrap().restarts(), u64::from(failed));
    }
    home.start_batch(batch);
    assert!(requests(&home.end_batch(batch, &[3], 10)).is_empty());
    assert!(home.state().is_ended() && home.progress().failed == 1);
    assert_eq!(home.jobs.batches_of(JobId::from_bits(7), 0).len(), 3);
}

#[test]
fn only_what_may_succeed_later_starts_again() {
    let (mut home, first) = restartable_array(10_000, 1, None);
    home.start_batch(first[0]);
    home.end_batch(first[0], &[0], 100);
    let large = requests(&home.start_batch(first[1]))[0];
    let (at, ..) = home.elements(large);
    home.start_batch(large);
    let [done, failed] = [0, 1].map(ExitStatus::Code);
    let statuses = [done, failed, failed, ExitStatus::TimeLimit, ExitStatus::Signal(9), done];
    home.end_elements(large, &[&statuses[..], &[ExitStatus::Lost]].concat(), 10);
    let progress = home.progress();
    assert_eq!((progress.succeeded, progress.failed), (3, 2));
    let failures =
        [(ExitStatus::Lost, vec![(at + 6, 1)]), (ExitStatus::TimeLimit, vec![(at + 3, 1)])];
    assert!(progress.failures().into_iter().eq(failures));
    // Those that are next to each other share a batch.
    for expected in [(at + 1, 2, FAILED), (at + 4, 1, FAILED), (at + 7, 3, Tries::default())] {
        let waits = |it: &&JobRecord| matches!(it.state, JobState::Waiting { .. });
        let oldest = home.jobs.batches(JobId::from_bits(7)).find(waits).unwrap().attempt;
        let next = requests(&home.start_batch(oldest))[0];
        assert_eq!(home.elements(next), expected);
    }
}

/// The user has cancelled one element, or all.
#[test]
fn a_cancelled_element_does_not_start_again() {
    let (mut home, first) = restartable_array(3, 5, None);
    let array = JobId::from_bits(7);
    home.start_batch(first[0]);
    home.handle(Input::CancelElement { array, index: 0, now: false });
    home.end_batch(first[0], &[143], 10);
    assert_eq!((home.progress().cancelled, home.progress().open()), (1, 0));
    // Between two attempts.
    home.start_batch(first[1]);
    assert_eq!(requests(&home.end_batch(first[1], &[1], 10)).len(), 1);
    home.handle(Input::CancelElement { array, index: 1, now: false });
    assert_eq!((home.progress().cancelled, home.progress().open()), (2, 0));
    home.start_batch(first[2]);
    home.handle(Input::Cancel { job: array, now: false });
    home.end_batch(first[2], &[143], 10);
    assert!(home.state().is_ended() && home.progress().cancelled == 3);
}

#[test]
fn elements_leave_a_lost_node_only_if_their_user_allows_it() {
    let lost = || Outcome::Lost { why: "power".into() };
    for limit in [None, Some(ContactLimit(100))] {
        let (mut home, first) = restartable_array(1, 5, limit);
        home.start_batch(first[0]);
        let effects = home.handle(Input::Ended { task: first[0].task(0), outcome: lost(), at: AT });
        let Some(again) = requests(&effects).pop() else {
            assert!(home.state().is_ended() && limit.is_none());
            assert_eq!(home.progress().failure(0), Some(ExitStatus::Lost));
            continue;
        };
        assert!(again.job != first[0].job && home.elements(again) == (0, 1, LOST));
    }
}

#[test]
fn an_array_is_not_cancelled_if_its_home_has_missed_the_start_of_its_only_batch() {
    let (mut home, first) = array(1);
    let batch = first[0];
    let granted = Grant { job: batch.job, ..grant(batch.attempt.0).value().clone() };
    home.hear(Message::Granted(Key::from_seed(&[CONTROLLER; 32]).sign(granted)));

    let outcome = Outcome::Lost { why: "its outcome was given up".into() };
    home.handle(Input::Ended { task: batch.task(0), outcome, at: AT });

    assert!(matches!(home.state(), JobState::Ended { .. }), "{:?}", home.state());
    assert!(!home.record().cancelled);
    assert_eq!(home.progress().failure(0), Some(ExitStatus::Lost));
}

#[test]
fn a_cancelled_array_has_run_if_an_element_has_succeeded_without_a_known_start() {
    let (mut home, first) = array(2);
    let batch = first[0];
    let granted = Grant { job: batch.job, ..grant(batch.attempt.0).value().clone() };
    home.hear(Message::Granted(Key::from_seed(&[CONTROLLER; 32]).sign(granted)));
    home.end_batch(batch, &[0], 10);

    home.handle(Input::Cancel { job: spec().id, now: false });

    assert_eq!(home.progress().succeeded, 1);
    assert!(matches!(home.state(), JobState::Ended { .. }), "{:?}", home.state());
}

/// The same rule as for other jobs: the task may be running until its node must have ended it.
#[test]
fn elements_of_a_node_that_does_not_answer_start_again_when_their_task_has_ended() {
    let (mut home, first) = restartable_array(1, 0, Some(ContactLimit(100)));
    let mut batch = first[0];
    for lost in 1..=LOSSES_MAX {
        home.start_batch(batch);
        home.handle(Input::ConfirmHome {
            task: batch.task(0),
            at: home.now,
            rendezvous: Rendezvous::default(),
        });
        home.handle(Input::StreamLost { task: batch.task(0) });
        let restarts_at = home.jobs.restarts_at(batch.job).unwrap();
        assert_eq!(restarts_at, home.now + Duration::from_secs(150));
        assert!(requests(&home.pass(Duration::from_secs(149))).is_empty());
        batch = requests(&home.pass(Duration::from_secs(1)))[0];
        assert_eq!(home.elements(batch).2.after(ExitStatus::Lost), lost);
    }
    home.start_batch(batch);
    let outcome = Outcome::Lost { why: "power".into() };
    home.handle(Input::Ended { task: batch.task(0), outcome, at: AT });
    assert!(home.state().is_ended() && home.progress().failed == 1);
}

/// Before the fix, the next home forgot the elements of the second one.
#[test]
fn every_record_has_all_elements_if_two_batches_are_lost_at_once() {
    let (mut home, first) = restartable_array(2, 0, Some(ContactLimit(100)));
    for batch in &first {
        home.start_batch(*batch);
        home.handle(Input::ConfirmHome {
            task: batch.task(0),
            at: home.now,
            rendezvous: Rendezvous::default(),
        });
        home.handle(Input::StreamLost { task: batch.task(0) });
    }
    let effects = home.pass(Duration::from_secs(150));
    let records = effects.into_iter().filter_map(|effect| match effect {
        Effect::Store(record) if record.spec.array.is_some() => Some(record),
        _ => None,
    });
    let mut count = 0;
    for record in records {
        let mut next = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
        next.handle(Input::Adopt(record));
        let batches: Vec<_> = next.jobs.batches(JobId::from_bits(7)).map(|it| it.attempt).collect();
        let taken: u32 = batches.iter().map(|batch| next.elements(*batch).1).sum();
        assert_eq!(next.progress().open() + taken, 2);
        count += 1;
    }
    assert!(count >= 2);
}

#[test]
fn the_next_home_knows_how_often_elements_have_run() {
    let (mut home, first) = restartable_array(2, 3, None);
    home.start_batch(first[0]);
    let again = requests(&home.end_batch(first[0], &[1], 10))[0];
    let waiting = stored_array(&home.start_batch(first[1]));
    let running = stored_array(&home.start_batch(again));
    for record in [waiting, running] {
        let record: JobRecord = decode(&encode(&record)).unwrap();
        let mut next = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
        next.handle(Input::Adopt(Box::new(record)));
        let batches: Vec<_> = next.jobs.batches(JobId::from_bits(7)).map(|it| it.attempt).collect();
        assert!(batches.iter().any(|batch| next.elements(*batch) == (0, 1, FAILED)));
    }
}

/// Before the fix, the node kept the outcome for ever.
#[test]
fn the_end_of_a_task_that_another_home_has_given_up_is_acknowledged() {
    let (mut home, first) = restartable_array(1, 0, Some(ContactLimit(100)));
    home.start_batch(first[0]);
    let mut other = Home { jobs: home.jobs.clone(), ..home };
    let task = first[0].task(0);
    let outcome = Outcome::Lost { why: "no answer".into() };
    let record = stored_array(&other.handle(Input::Ended { task, outcome, at: AT }));
    // Heard, but not stored: it was not the home any more.
    home.end_batch(first[0], &[0], 10);
    assert!(home.jobs.acknowledged(vec![task]).is_empty());
    home.handle(Input::Adopt(Box::new(record)));
    assert_eq!(home.jobs.acknowledged(vec![task]), [task]);
    assert_eq!((home.progress().succeeded, home.state().is_ended()), (0, false));
}

/// The record has room for a limited number of elements that failed. So batches are smaller if any
/// of their elements may start again.
#[test]
#[ignore = "slow"]
fn all_elements_that_fail_start_again_however_many_they_are() {
    let (mut home, _) = restartable_array(5_000, 1, None);
    let (mut tasks, mut largest) = (0, 0);
    while !home.state().is_ended() {
        let batches = home.jobs.batches(JobId::from_bits(7));
        let batch = batches.min_by_key(|it| it.spec.id).unwrap().attempt;
        let (first, count, tries) = home.elements(batch);
        home.start_batch(batch);
        // Every other element fails the first time.
        let fails = |position| i32::from(tries == Tries::default() && position % 2 == 0);
        let codes: Vec<i32> = (first..first + count).map(fails).collect();
        home.end_batch(batch, &codes, 1);
        largest = largest.max(encode(home.progress()).len());
        tasks += 1;
    }
    assert_eq!((home.progress().succeeded, home.progress().failed), (5_000, 0));
    assert!(tasks > 2_500 && largest < 64 * 1024, "{tasks} tasks, {largest} bytes");
}

#[test]
fn elements_that_no_node_can_prepare_fail() {
    let indexes = "0-1".parse().unwrap();
    let array = Some(Array { indexes, at_once: None });
    let mut home = Home::with(JobSpec { array, ..unprepared::spec() });
    let batch = home.jobs.batches(JobId::from_bits(7)).next().unwrap().attempt;
    home.start_batch(batch);
    let end = |home: &mut Home, batch: AttemptId| {
        let outcome = unprepared::problem();
        home.handle(Input::Ended { task: batch.task(0), outcome, at: AT })
    };
    assert_eq!(requests(&end(&mut home, batch)), [batch.next()]);
    home.start_batch(batch.next());
    home.now = home.now + Duration::from_mins(10);
    end(&mut home, batch.next());
    assert_eq!(home.progress().failure(0), Some(ExitStatus::Code(125)));
    assert_eq!(home.progress().failed, 1);
}

#[test]
fn an_array_whose_record_is_not_stored_gives_all_its_places_back() {
    let (mut home, asked) = array(100);
    let granted = Grant { job: asked[0].job, ..grant(1).value().clone() };
    home.hear(Message::Granted(Key::from_seed(&[CONTROLLER; 32]).sign(granted)));
    let effects = home.handle(Input::NotOffered { task: asked[0].task(0) });
    assert!(asked.len() > 1 && requests(&effects).is_empty());
    for attempt in asked {
        assert!(effects.contains(&Effect::Control(Message::Withdraw { attempt })), "{attempt}");
        assert_eq!(home.jobs.blocked(attempt.job), Some(&Blocked::NotStored));
    }
}
