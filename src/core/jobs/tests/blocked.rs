//! Jobs that may not start yet.

use super::*;

#[test]
fn a_held_job_keeps_its_place_but_does_not_start() {
    let hold = |held| Input::Hold { job: JobId::from_bits(7), held };
    let withdraw = Effect::Control(Message::Withdraw { attempt: attempt(1) });
    let mut home = Home::with_job();
    let key = OrderKey { term: Term(1), seq: 4 };
    let reason = WaitReason::Behind { ahead: 3, user_limit: None };
    home.hear(Message::Queued { attempt: attempt(1), key, reason });
    assert!(home.handle(hold(true)).contains(&withdraw));
    assert!(home.handle(hold(true)).is_empty());
    // A grant that was already on its way.
    assert_eq!(home.hear(Message::Granted(grant(1))), [withdraw]);
    let leadership = Leadership { term: Term(2), controller: node(CONTROLLER) };
    assert_eq!(home.handle(Input::Controller(Some(leadership))), [Effect::Present(Vec::new())]);
    assert!(home.pass(Duration::from_hours(1)).is_empty());
    let record = home.jobs.find(JobId::from_bits(7)).unwrap().clone();
    let detached = JobSpec { detached: true, ..spec() };
    let effects = home.handle(Input::Recall(Box::new(JobRecord { spec: detached, ..record })));
    assert!(
        requests(&effects).is_empty()
            && home.jobs.blocked(JobId::from_bits(7)) == Some(&Blocked::Held)
    );
    let released = home.handle(hold(false));
    let asked = |it: &Effect| match it {
        Effect::Control(Message::Request(request)) => request.key,
        _ => None,
    };
    assert_eq!(released.iter().find_map(asked), Some(key));
    assert_eq!(offers(&home.hear(Message::Granted(grant(1)))), 1);
    // Too late.
    assert!(home.handle(hold(true)).is_empty());
}

#[test]
fn a_job_that_is_submitted_held_never_requests_gpus() {
    let mut home = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
    let leadership = Leadership { term: Term(1), controller: node(CONTROLLER) };
    home.handle(Input::Controller(Some(leadership)));
    let start = StartOptions { held: true, ..StartOptions::default() };
    let spec = JobSpec { detached: true, start, ..spec() };
    let effects = home.handle(Input::Submit(Box::new(spec), Vec::new()));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Store(it) if it.held)));
    assert!(requests(&effects).is_empty());
    let released = home.handle(Input::Hold { job: JobId::from_bits(7), held: false });
    assert!(!requests(&released).is_empty());
}

#[test]
fn a_job_is_held_while_its_home_is_unconfirmed() {
    let mut home = Home::with_job();
    let record = home.jobs.find(JobId::from_bits(7)).unwrap().clone();
    let spec = JobSpec { detached: true, origin: Some(node(HOME)), ..spec() };
    let record = Box::new(JobRecord { spec, ..record });
    home.jobs = Jobs::new(node(HOME));
    assert_eq!(home.handle(Input::Recall(record.clone())), [Effect::Confirm(record.clone())]);
    let hold = Input::Hold { job: JobId::from_bits(7), held: true };
    assert!(home.handle(hold).is_empty());
    let effects = home.handle(Input::Adopt(record));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Store(it) if it.held)));
    assert_eq!(home.jobs.blocked(JobId::from_bits(7)), Some(&Blocked::Held));
}

/// Before the fix, it got the only free GPU again and again, and all other jobs waited.
#[test]
fn a_job_requests_no_gpus_while_its_record_cannot_be_stored() {
    let mut home = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
    let leadership = Leadership { term: Term(1), controller: node(CONTROLLER) };
    home.handle(Input::Controller(Some(leadership)));
    let spec = JobSpec { detached: true, origin: Some(node(HOME)), ..spec() };
    home.handle(Input::Submit(Box::new(spec), vec![node(HOME), node(2), node(3)]));
    assert_eq!(offers(&home.hear(Message::Granted(grant(1)))), 1);
    let given_back = home.handle(Input::NotOffered { task: task(1) });
    assert!(given_back.contains(&Effect::Control(Message::Withdraw { attempt: attempt(1) })));
    assert!(requests(&home.pass(Duration::from_hours(1))).is_empty());
    home.handle(Input::Stored { job: JobId::from_bits(7), ended: false });
    assert_eq!(requests(&home.pass(Duration::ZERO)).len(), 1);
}

/// Its home's disk is full. It must not get the GPUs again and again.
#[test]
fn an_attached_job_waits_until_it_asks_a_full_disk_again() {
    let mut home = Home::with_job();
    home.hear(Message::Granted(grant(1)));
    assert!(requests(&home.handle(Input::NotOffered { task: task(1) })).is_empty());
    assert!(requests(&home.pass(Duration::from_secs(14))).is_empty());
    assert_eq!(requests(&home.pass(Duration::from_secs(1))).len(), 1);
}

/// The time is a promise: it also holds if the clock is changed or the home is restarted.
#[test]
fn a_job_that_begins_later_is_not_asked_for_before() {
    let minutes = |count: u64| WallTime(AT.0 + count * 60_000);
    let start = StartOptions { begin: Some(minutes(90)), ..StartOptions::default() };
    let spec = JobSpec { detached: true, start, ..spec() };
    let mut home = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
    let leadership = Leadership { term: Term(1), controller: node(CONTROLLER) };
    home.handle(Input::Controller(Some(leadership)));
    assert!(requests(&home.handle(Input::Submit(Box::new(spec), Vec::new()))).is_empty());
    home.at = minutes(30);
    assert!(requests(&home.pass(Duration::from_mins(30))).is_empty());
    let record = home.jobs.find(JobId::from_bits(7)).unwrap().clone();
    home.jobs = Jobs::new(node(HOME));
    home.handle(Input::Controller(Some(leadership)));
    assert!(requests(&home.handle(Input::Recall(Box::new(record)))).is_empty());
    assert_eq!(home.jobs.blocked(JobId::from_bits(7)), Some(&Blocked::NotBefore(minutes(90))));
    // Somebody has set the clock.
    home.at = minutes(90);
    assert_eq!(requests(&home.pass(Duration::from_mins(1))), [attempt(1)]);
}

/// A home with three jobs. The second starts after the success of the first, the third after the
/// failure of the second.
fn chain() -> Home {
    let mut home = Home::with_job();
    for (id, other, end) in [(8, 7, ExpectedEnd::Success), (9, 8, ExpectedEnd::Failure)] {
        let after = vec![After { job: JobId::from_bits(other), end }];
        let start = StartOptions { after, ..StartOptions::default() };
        let spec = JobSpec { id: JobId::from_bits(id), detached: true, start, ..spec() };
        assert!(requests(&home.handle(Input::Submit(Box::new(spec), Vec::new()))).is_empty());
    }
    home
}

/// Before the fix, it waited for ever.
#[test]
fn a_job_starts_after_one_that_has_got_another_home() {
    let mut home = Home::with_job();
    let after = vec![After { job: JobId::from_bits(7), end: ExpectedEnd::Success }];
    let start = StartOptions { after, ..StartOptions::default() };
    let origin = Some(node(HOME));
    let spec = JobSpec { id: JobId::from_bits(8), detached: true, origin, start, ..spec() };
    home.handle(Input::Submit(Box::new(spec), Vec::new()));
    home.handle(Input::Moved(JobId::from_bits(7)));
    let asked = home.pass(Duration::ZERO);
    assert!(asked.contains(&ask_end(JobId::from_bits(7), &[])), "{asked:?}");
    let from = node(5);
    let ended = Input::EndKnown {
        from,
        job: JobId::from_bits(7),
        succeeded: Some(true),
        called_off: false,
    };
    assert_eq!(requests(&home.handle(ended)).len(), 1);
}

#[test]
fn a_job_starts_after_another_one_or_never() {
    for (code, next) in [(0, 8), (1, 9)] {
        let mut home = chain();
        home.hear(Message::Granted(grant(1)));
        home.handle(Input::Accepted { task: task(1), since: AT });
        assert!(requests(&home.pass(Duration::from_hours(1))).is_empty());
        let outcome = Outcome::Exited { code };
        home.handle(Input::Ended { task: task(1), outcome, at: AT });
        assert_eq!(home.jobs.deadline(), None);
        home.handle(stored(true));
        assert_eq!(home.jobs.deadline(), Some(Instant::ZERO));
        let mut requested = requests(&home.pass(Duration::ZERO));
        home.handle(Input::Stored { job: JobId::from_bits(8), ended: code == 1 });
        requested.extend(requests(&home.pass(Duration::ZERO)));
        assert_eq!(requested.iter().map(|it| it.job).collect::<Vec<_>>(), [JobId::from_bits(next)]);
        let second = home.jobs.find(JobId::from_bits(8)).unwrap();
        let reason = "job 000000000007 (n) had to succeed first, but did not";
        let never = JobState::Rejected { why: Rejection::Refused { why: reason.into() }, at: AT };
        assert_eq!(second.state == never, code == 1);
    }
}

/// The jobs are recalled in any order. One that is missing will never end.
#[test]
fn jobs_find_each_other_again_after_a_restart() {
    let mut home = chain();
    home.handle(Input::Cancel { job: JobId::from_bits(7), now: false });
    let records: Vec<JobRecord> = home.jobs.iter().cloned().collect();
    for missing in [None, Some(JobId::from_bits(7))] {
        home.jobs = Jobs::new(node(HOME));
        for record in records.iter().rev().filter(|record| Some(record.spec.id) != missing) {
            home.handle(Input::Recall(Box::new(record.clone())));
        }
        assert_eq!(home.jobs.unended(), 2);
        home.pass(Duration::ZERO);
        home.pass(Duration::ZERO);
        assert!(home.jobs.find(JobId::from_bits(8)).unwrap().state.is_ended());
        home.handle(Input::Stored { job: JobId::from_bits(8), ended: true });
        home.pass(Duration::ZERO);
        assert_eq!(home.jobs.blocked(JobId::from_bits(9)), None);
    }
}

/// A home whose jobs each wait for one that it does not know.
fn home_that_waits_for(others: impl Iterator<Item = u64>) -> Home {
    let mut home = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
    let leadership = Leadership { term: Term(1), controller: node(CONTROLLER) };
    home.handle(Input::Controller(Some(leadership)));
    for (id, other) in (1_000..).zip(others) {
        let after = vec![After { job: JobId::from_bits(other), end: ExpectedEnd::Success }];
        let start = StartOptions { after, ..StartOptions::default() };
        let (id, origin) = (JobId::from_bits(id), Some(node(HOME)));
        let spec = JobSpec { id, detached: true, origin, start, ..spec() };
        home.handle(Input::Submit(Box::new(spec), Vec::new()));
    }
    home
}

/// Before the fix, each of the jobs asked all nodes every ten seconds, all at the same time.
#[test]
fn one_question_is_enough_for_all_jobs_that_wait_for_the_same_one() {
    let mut home = home_that_waits_for([7; 20].into_iter());
    let job = JobId::from_bits(7);
    let answer =
        |from, succeeded| Input::EndKnown { from: node(from), job, succeeded, called_off: false };
    assert_eq!(home.pass(Duration::ZERO), [ask_end(job, &[])]);
    for _ in 0..59 {
        assert!([5, 6].iter().all(|from| home.handle(answer(*from, None)).is_empty()));
        assert_eq!(home.pass(Duration::from_secs(9)), []);
        // Only the nodes that know it.
        assert_eq!(home.pass(Duration::from_secs(1)), [ask_end(job, &[5, 6])]);
    }
    // They may have an old record.
    home.handle(answer(5, None));
    assert_eq!(home.pass(Duration::from_secs(10)), [ask_end(job, &[])]);
    home.handle(answer(5, None));
    assert_eq!(home.pass(Duration::from_secs(10)), [ask_end(job, &[5])]);
    // They have not answered.
    assert_eq!(home.pass(Duration::from_mins(1)), [ask_end(job, &[])]);
    assert_eq!(requests(&home.handle(answer(6, Some(true)))).len(), 20);
    assert!(!home.pass(Duration::from_hours(1)).contains(&ask_end(job, &[])));
}

#[test]
fn questions_about_many_jobs_are_asked_one_after_the_other() {
    let mut home = home_that_waits_for(1..=250);
    let asks = |effects: &[Effect]| {
        effects.iter().filter(|effect| matches!(effect, Effect::AskEnd { .. })).count()
    };
    let asked = [0, 1, 1, 1].map(|secs| asks(&home.pass(Duration::from_secs(secs))));
    assert_eq!(asked, [100, 100, 50, 0]);
}

#[test]
fn nobody_is_asked_about_a_job_that_this_home_knows() {
    let mut home = home_that_waits_for([7].into_iter());
    home.pass(Duration::ZERO);
    let spec = JobSpec { detached: true, origin: Some(node(HOME)), ..spec() };
    home.handle(Input::Submit(Box::new(spec), Vec::new()));
    let effects = home.pass(Duration::from_mins(1));
    assert!(!effects.contains(&ask_end(JobId::from_bits(7), &[])), "{effects:?}");
}

/// A home with job 7, and jobs 8 and 9, of which each waits for the one before it.
fn waiting_for(ends: [ExpectedEnd; 2]) -> Home {
    let mut home = Home::with_job();
    for (id, end) in (8..).zip(ends) {
        let after = vec![After { job: JobId::from_bits(id - 1), end }];
        let start = StartOptions { after, ..StartOptions::default() };
        let spec = JobSpec { id: JobId::from_bits(id), detached: true, start, ..spec() };
        home.handle(Input::Submit(Box::new(spec), Vec::new()));
    }
    home
}

/// Stores the ends of jobs 7 and 8, if they have ended. Returns the jobs that request GPUs then.
fn started_next(home: &mut Home) -> Vec<u64> {
    let mut started = Vec::new();
    for job in [7, 8].map(JobId::from_bits) {
        let ended = home.jobs.find(job).unwrap().state.is_ended();
        home.handle(Input::Stored { job, ended });
        started.extend(requests(&home.pass(Duration::ZERO)).iter().map(|it| it.job.bits()));
    }
    started
}

fn is_rejected(home: &Home, job: u64) -> bool {
    matches!(home.jobs.find(JobId::from_bits(job)).unwrap().state, JobState::Rejected { .. })
}

#[test]
fn a_cancelled_job_has_not_failed() {
    use ExpectedEnd::{Any, Failure, Success};
    for has_started in [false, true] {
        for (ends, started) in
            [([Failure, Failure], &[][..]), ([Success, Failure], &[]), ([Failure, Any], &[9])]
        {
            let mut home = waiting_for(ends);
            if has_started {
                home.hear(Message::Granted(grant(1)));
                home.handle(Input::Accepted { task: task(1), since: AT });
            }
            home.handle(Input::Cancel { job: JobId::from_bits(7), now: false });
            if has_started {
                let outcome = Outcome::Exited { code: 143 };
                home.handle(Input::Ended { task: task(1), outcome, at: AT });
            }
            assert_eq!(started_next(&mut home), started, "{ends:?}, {has_started}");
            assert!(is_rejected(&home, 8));
            assert_eq!(is_rejected(&home, 9), started.is_empty());
        }
    }
}

#[test]
fn a_success_ends_a_whole_chain_of_jobs_that_wait_for_failures() {
    let mut home = waiting_for([ExpectedEnd::Failure; 2]);
    home.hear(Message::Granted(grant(1)));
    home.handle(Input::Accepted { task: task(1), since: AT });
    home.handle(Input::Ended { task: task(1), outcome: Outcome::Exited { code: 0 }, at: AT });
    assert_eq!(started_next(&mut home), [0; 0]);
    assert!(is_rejected(&home, 8) && is_rejected(&home, 9));
}

#[test]
fn a_job_that_was_cancelled_at_another_home_has_not_failed() {
    for called_off in [false, true] {
        let mut home = waiting_for([ExpectedEnd::Failure; 2]);
        let job = JobId::from_bits(7);
        home.handle(Input::Moved(job));
        let known = Input::EndKnown { from: node(5), job, succeeded: Some(false), called_off };
        assert_eq!(requests(&home.handle(known)).is_empty(), called_off);
        assert_eq!(is_rejected(&home, 8), called_off);
    }
}

/// Before the fix, such a job waited for ever.
#[test]
fn a_new_home_asks_others_about_the_jobs_that_come_first() {
    let other = JobId::from_bits(8);
    for (succeeded, starts) in [(Some(true), true), (Some(false), false), (None, false)] {
        let after = vec![After { job: other, end: ExpectedEnd::Success }];
        let start = StartOptions { after, ..StartOptions::default() };
        let spec = JobSpec { start, detached: true, origin: Some(node(9)), ..spec() };
        let record = JobRecord { spec, ..Home::with_job().record().clone() };
        let mut home = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
        let leadership = Leadership { term: Term(1), controller: node(CONTROLLER) };
        home.handle(Input::Controller(Some(leadership)));
        home.handle(Input::Adopt(Box::new(record)));
        assert_eq!(home.pass(Duration::ZERO), [ask_end(other, &[])]);
        let effects = home.handle(Input::EndKnown {
            from: node(5),
            job: other,
            succeeded,
            called_off: false,
        });
        assert_eq!(requests(&effects).len(), usize::from(starts));
        assert_eq!(home.state().is_ended(), succeeded == Some(false));
        if succeeded.is_none() {
            (0..70).for_each(|_| drop(home.pass(Duration::from_mins(1))));
            assert!(matches!(home.state(), JobState::Rejected { .. }), "nobody knows it");
        }
    }
}
