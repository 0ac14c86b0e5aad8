//! Nodes that a job does not fit, and nodes on which its commands fail.

use super::*;
use crate::model::array::{Array, ElementEnd, Indexes};
use crate::model::control::ResourceRequest;
use crate::model::platform::Requirements;

const BROKEN: u8 = NODE;
const GOOD: u8 = 9;

fn sent_requests(effects: Vec<Effect>) -> Vec<ResourceRequest> {
    let request = |effect| match effect {
        Effect::Control(Message::Request(request)) => Some(request),
        _ => None,
    };
    effects.into_iter().filter_map(request).collect()
}

impl Home {
    fn hear_unfit(&mut self, is_partial: bool) -> Vec<Effect> {
        let why = "no engine".to_owned();
        let exclusion =
            Exclusion { node: node(NODE), incarnation: Incarnation(1), why, is_partial };

        let mut out = Outbox::new();
        let clocks = (self.now, AT);
        self.jobs.restrict(attempt(1).job, Requirements::default(), &exclusion, clocks, &mut out);
        out.drain().collect()
    }

    fn start_on(&mut self, number: u8, attempt: AttemptId) {
        let usual = grant(attempt.attempt.0).value().clone();
        let grant = Grant { job: attempt.job, node: node(number), ..usual };
        self.hear(Message::Granted(Key::from_seed(&[CONTROLLER; 32]).sign(grant)));
        self.handle(Input::Accepted { task: attempt.task(0), since: AT });
    }

    /// Runs the first waiting batch that may get this node. Returns how many elements it had.
    fn run_batch_on(&mut self, number: u8, code: i32) -> u32 {
        let leadership = Leadership { term: Term(1), controller: node(CONTROLLER) };
        let effects = self.handle(Input::Controller(Some(leadership)));
        let mut requests = effects.into_iter().flat_map(|effect| match effect {
            Effect::Present(requests) => requests,
            _ => Vec::new(),
        });
        let may_get = |request: &ResourceRequest| !request.terms().avoided.has(node(number));
        let Some(ResourceRequest { attempt, .. }) = requests.find(may_get) else { return 0 };

        self.start_on(number, attempt);
        let count = self.jobs.find(attempt.job).unwrap().spec.batch.as_ref().unwrap().count;
        let end = ElementEnd { status: ExitStatus::Code(code), stdout: 0, stderr: 0 };
        let outcome = Outcome::Batch { ended: vec![end; count as usize] };
        let at = WallTime(AT.0 + 5_000);
        self.handle(Input::Ended { task: attempt.task(0), outcome, at });
        count
    }
}

fn with_retries(retries: u32, spec: JobSpec) -> JobSpec {
    JobSpec { start: StartOptions { retries, ..StartOptions::default() }, detached: true, ..spec }
}

#[test]
fn an_unfit_node_is_excluded_and_costs_no_retry() {
    let mut home = Home::with(with_retries(1, unprepared::spec()));
    home.start(1);
    home.hear_unfit(false);

    let requests = sent_requests(home.end(1, unprepared::problem()));
    assert_eq!(requests[0].excluded, [(node(NODE), Incarnation(1))]);
    assert!(home.record().earlier.is_empty());
}

#[test]
fn a_late_notice_changes_the_request_once() {
    let mut home = Home::with(unprepared::spec());
    home.start(1);
    home.end(1, unprepared::problem());
    assert!(home.jobs.has_tried(attempt(1).job, node(NODE)));

    assert_eq!(requests(&home.hear_unfit(false)), [attempt(2)]);
    assert!(requests(&home.hear_unfit(false)).is_empty());
}

/// Before the fix, a job that had waited for ten minutes failed when the unfit node restarted.
#[test]
fn a_job_outlasts_a_second_try_on_an_unfit_node() {
    for is_partial in [false, true] {
        let mut home = Home::with(unprepared::spec());
        home.start(1);
        home.hear_unfit(is_partial);
        home.end(1, unprepared::problem());

        home.pass(Duration::from_hours(1));
        home.start(2);
        home.end(2, unprepared::problem());
        assert!(matches!(home.state(), JobState::Waiting { .. }));
    }
}

#[test]
fn a_retry_avoids_a_node_after_a_quick_failure_or_after_two_slow_ones() {
    let is_avoided_after = |home: &mut Home, number, mins: u64| {
        home.start(number);
        let at = WallTime(AT.0 + mins * 60_000);
        let ended = Input::Ended { task: task(number), outcome: Outcome::Exited { code: 1 }, at };
        sent_requests(home.handle(ended))[0].terms().avoided.has(node(NODE))
    };

    assert!(is_avoided_after(&mut Home::with(with_retries(2, spec())), 1, 1));

    let mut home = Home::with(with_retries(2, spec()));
    assert!(!is_avoided_after(&mut home, 1, 60));
    assert!(is_avoided_after(&mut home, 2, 60));
}

#[test]
fn a_retry_does_not_wait_for_ever_for_another_node() {
    let mut home = Home::with(with_retries(1, spec()));
    home.start(1);
    home.end(1, Outcome::Exited { code: 1 });
    let mut is_avoided_after = |mins| {
        sent_requests(home.pass(Duration::from_mins(mins)))[0].terms().avoided.has(node(NODE))
    };

    assert_eq!([is_avoided_after(1), is_avoided_after(1)], [true, false]);
}

#[test]
fn an_array_with_one_retry_succeeds_beside_a_node_on_which_everything_fails() {
    let array = Some(Array { indexes: Indexes::first(100), at_once: None });
    let mut home = Home::with(with_retries(1, JobSpec { array, ..spec() }));

    // The broken node is five times as fast, and takes every batch that may get it.
    let mut failures = 0;
    for _ in 0..200 {
        for _ in 0..5 {
            failures += home.run_batch_on(BROKEN, 1);
        }
        home.run_batch_on(GOOD, 0);
    }

    let progress = home.record().progress.as_ref().unwrap();
    assert_eq!((progress.succeeded, progress.failed), (100, 0));
    assert_eq!(progress.suspect_nodes(), [(node(BROKEN), failures)]);
    assert_eq!(failures, 5);
}
