//! Jobs that their user changes or requeues.

use super::*;
use crate::model::change::{JobChange, REQUEUES_MAX};
use crate::model::terms::{Notice, Standing};

fn detached(retries: u32) -> Home {
    let start = StartOptions { retries, ..StartOptions::default() };
    Home::with(JobSpec { start, task: Some(TaskSpec::default().into()), detached: true, ..spec() })
}

pub(super) fn time_limit(secs: u64) -> Input {
    let change = JobChange { time_limit_secs: Some(secs), ..JobChange::default() };
    Input::Update(JobId::from_bits(7), Box::new(change))
}

#[test]
fn a_waiting_job_asks_again_with_its_new_limit_and_a_running_one_does_not() {
    let mut home = detached(0);
    let limits = |effects: &[Effect]| -> Vec<Option<u64>> {
        let limit = |effect: &Effect| match effect {
            Effect::Control(Message::Request(request)) => Some(request.time_limit_secs),
            _ => None,
        };
        effects.iter().filter_map(limit).collect()
    };
    assert_eq!(limits(&home.handle(time_limit(60))), [Some(60)]);
    assert_eq!(limits(&home.handle(time_limit(0))), [None]);
    home.start(1);
    assert_eq!(limits(&home.handle(time_limit(90))), []);
    assert_eq!(limits(&home.end(1, Outcome::requeued())), [Some(90)]);
}

#[test]
fn a_job_that_asks_again_forgets_the_obstacle_of_its_earlier_request() {
    let job = JobId::from_bits(7);
    for change in [time_limit(60), Input::Hold { job, held: true }] {
        let mut home = detached(0);
        let capped = Standing { note: "capped".into(), ..Standing::default() };
        home.hear(Notice::Standing(capped.clone()).about(attempt(1)));
        assert_eq!(home.jobs.standing(job), Some(Box::new(capped)));
        home.handle(change);
        home.handle(Input::Hold { job, held: false });
        assert_eq!(home.jobs.standing(job), None);
    }
}

#[test]
fn a_job_is_requeued_up_to_a_limit_and_keeps_its_retries() {
    let mut home = detached(1);
    let most = REQUEUES_MAX as u64;
    for number in 1..=most {
        home.start(number);
        assert_eq!(requests(&home.end(number, Outcome::requeued())), [attempt(number + 1)]);
    }
    home.start(most + 1);
    assert_eq!(requests(&home.end(most + 1, Outcome::Exited { code: 3 })).len(), 1);
    home.start(most + 2);
    home.end(most + 2, Outcome::requeued());
    assert!(home.state().is_ended());
}

#[test]
fn a_cancelled_job_is_not_requeued() {
    let mut home = detached(0);
    home.start(1);
    home.handle(Input::Cancel { job: JobId::from_bits(7), now: false });
    assert_eq!(requests(&home.end(1, Outcome::requeued())), []);
    assert!(home.state().is_ended());
}
