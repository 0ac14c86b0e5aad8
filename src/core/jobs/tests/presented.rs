//! What a home tells a new controller.

use super::*;

#[test]
fn a_place_in_the_queue_is_kept_and_shown_to_the_next_controller() {
    let mut home = Home::with_job();
    let key = OrderKey { term: Term(1), seq: 4 };
    let reason = WaitReason::Busy { matching: 1, free: 0, ahead: 3, reserved: None };
    home.hear(Message::Queued { attempt: attempt(1), key, reason });
    let leadership = Leadership { term: Term(2), controller: node(9) };
    let effects = home.handle(Input::Controller(Some(leadership)));
    let Some(Effect::Present(requests)) = effects.last() else { panic!("it presents itself") };
    assert_eq!(requests[0].key, Some(key));
}

/// It could not read the request, and would ignore all others in the same message.
#[test]
fn a_request_that_an_earlier_version_cannot_read_is_sent_alone() {
    let filter = Some("rack = a".parse().unwrap());
    let filtered = JobSpec { need: Need { gpus: 1, filter, ..Need::default() }, ..spec() };
    let mut home = Home::with(filtered);
    let other = JobSpec { id: JobId::from_bits(8), ..spec() };
    home.handle(Input::Submit(Box::new(other), Vec::new()));
    let leadership = Leadership { term: Term(2), controller: node(9) };
    let effects = home.handle(Input::Controller(Some(leadership)));
    assert_eq!(requests(&effects)[0], attempt(1));
    let Some(Effect::Present(others)) = effects.last() else { panic!("it presents itself") };
    assert_eq!(others.len(), 1);
    assert_eq!(others[0].attempt.job, JobId::from_bits(8));
}

/// Before the fix, it got them in the order of their random ids, and so many at once that the first
/// in the queue could be missing for most of a minute.
#[test]
fn a_new_controller_gets_the_front_of_a_long_queue_first() {
    let mut home = Home::with(JobSpec { owner: "other".into(), ..spec() });
    let jobs: Vec<JobId> = (100..1_100).rev().map(JobId::from_bits).collect();
    for (seq, id) in (0..).zip(&jobs) {
        home.handle(Input::Submit(Box::new(JobSpec { id: *id, ..spec() }), Vec::new()));
        let (attempt, key) =
            (AttemptId { job: *id, ..attempt(1) }, OrderKey { term: Term(1), seq });
        let reason = WaitReason::Behind { ahead: 0, user_limit: None };
        home.hear(Message::Queued { attempt, key, reason });
    }
    let leadership = Leadership { term: Term(2), controller: node(9) };
    let effects = home.handle(Input::Controller(Some(leadership)));
    let Some(Effect::Present(first)) = effects.last() else { panic!("it presents itself") };
    let mut sent: Vec<JobId> = first.iter().map(|request| request.attempt.job).collect();
    assert_eq!(sent.remove(1), JobId::from_bits(7));
    let at_once = sent.len();
    // The others come once in this time, although the controller answers none.
    for _ in 0..100 {
        let next = requests(&home.pass(Duration::from_millis(100)));
        let next = next.iter().map(|attempt| attempt.job).filter(|it| jobs[at_once..].contains(it));
        let before = sent.len();
        sent.extend(next);
        assert!(sent.len() - before <= 50);
    }
    assert_eq!(sent, jobs);
}
