//! What a home tells a new controller.

use super::*;
use crate::model::renewal::{PAGE_MAX, Page, Renewal};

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

fn page(effects: &[Effect]) -> Option<Page> {
    effects.iter().find_map(|effect| match effect {
        Effect::Control(message) => match Renewal::find(message)? {
            Renewal::Page(page) => Some(page.clone()),
            Renewal::Missing(..) => None,
        },
        _ => None,
    })
}

#[test]
fn the_first_of_each_class_is_presented_and_each_page_waits_for_the_answer_before() {
    let mut home = Home::with_job();
    home.jobs.set_uses_pages(true);
    for seq in 100..=1_000 {
        let (id, need) = (
            JobId::from_bits(seq),
            Need { gpus: if seq < 1_000 { 8 } else { 2 }, ..Need::default() },
        );
        home.handle(Input::Submit(Box::new(JobSpec { id, need, ..spec() }), Vec::new()));
        let (attempt, key) = (AttemptId { job: id, ..attempt(1) }, OrderKey { term: Term(1), seq });
        home.hear(Message::Queued {
            attempt,
            key,
            reason: WaitReason::Behind { ahead: 0, user_limit: None },
        });
    }
    let effects = home.handle(Input::NodeUp(node(CONTROLLER)));
    let Some(Effect::Present(front)) = effects.last() else { panic!("it presents itself") };
    let front: Vec<u64> = front.iter().map(|it| it.attempt.job.bits()).collect();
    assert_eq!(front, (100..164).chain([1_000, 7]).collect::<Vec<_>>());
    let moment = Duration::from_millis(100);
    let first = page(&home.pass(moment)).unwrap();
    assert_eq!((first.listed.len(), first.listed[0].0.bits()), (PAGE_MAX, 164));
    assert_eq!(page(&home.pass(moment)), None);
    assert_eq!(page(&home.pass(10 * moment)).as_ref(), Some(&first));
    let answer = Renewal::Missing(first.number, vec![JobId::from_bits(200)]).into_message();
    home.hear(answer.clone());
    let second = page(&home.pass(moment)).unwrap();
    assert_eq!((second.whole[0].0.attempt.job.bits(), second.listed[0].0.bits()), (200, 420));
    // The second answer to the first page does not count for this one.
    home.hear(answer);
    assert_eq!(page(&home.pass(10 * moment)), Some(second));
}
