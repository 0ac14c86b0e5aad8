//! Tests for the room that each user has for unfinished jobs.

use super::*;

/// Before the fix, one user could submit jobs for next year until nobody else could submit.
#[test]
fn nobody_takes_the_room_of_all_others() {
    let (mut jobs, mut last) = (Jobs::new(node(HOME)), 0);
    let handle = |jobs: &mut Jobs, input| {
        jobs.handle(input, Instant::ZERO, AT, &mut Outbox::new());
        jobs.unended()
    };
    let mut submit = |jobs: &mut Jobs, owner: &str, count: usize| {
        let submitted = (0..count).map(|_| {
            last += 1;
            let start = StartOptions { held: true, ..StartOptions::default() };
            let (id, owner) = (JobId::from_bits(last), owner.into());
            let spec = JobSpec { id, owner, start, detached: true, ..spec() };
            handle(jobs, Input::Submit(Box::new(spec), Vec::new()))
        });
        submitted.last()
    };
    assert_eq!(submit(&mut jobs, "mallory", UNENDED_MAX), Some(8_000));
    assert_eq!(submit(&mut jobs, "ada", UNENDED_MAX), Some(9_600));
    assert_eq!(submit(&mut jobs, "root", 1), Some(9_601));
    let of_ada = JobId::from_bits(UNENDED_MAX as u64 + 1);
    assert_eq!(handle(&mut jobs, Input::Cancel { job: of_ada, now: false }), 9_600);
    assert_eq!(submit(&mut jobs, "mallory", 1), Some(9_600));
    assert_eq!(submit(&mut jobs, "ada", 2), Some(9_601));
}

/// Before the fix, other nodes silently refused the records, and each submission failed after 30 s.
#[test]
fn long_commands_take_room_on_other_nodes() {
    let mut jobs = Jobs::new(node(HOME));
    let args = vec![ByteBuf::from(vec![0; 100 * 1024])];
    let task = TaskSpec { args, ..TaskSpec::default() };
    let count = (1..1_000).take_while(|id| {
        let (id, has_room) = (JobId::from_bits(*id), jobs.has_room_to_copy("o", &task));
        let task = Some(task.clone().into());
        let spec = JobSpec { id, task, detached: true, origin: Some(node(HOME)), ..spec() };
        let submit = Input::Submit(Box::new(spec), Vec::new());
        jobs.handle(submit, Instant::ZERO, AT, &mut Outbox::new());
        has_room
    });
    assert_eq!(count.count(), 192);
    assert!(!jobs.has_room_to_copy("o", &task) && jobs.has_room_to_copy("ada", &task));
    for id in 1..=193 {
        let cancel = Input::Cancel { job: JobId::from_bits(id), now: false };
        jobs.handle(cancel, Instant::ZERO, AT, &mut Outbox::new());
    }
    assert!(jobs.has_room_to_copy("o", &task));
}

#[test]
fn jobs_of_another_machine_take_no_room_of_an_account_with_the_same_name() {
    let other = Home::with(JobSpec { detached: true, origin: Some(node(2)), ..spec() });
    let mut home = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
    home.handle(Input::Adopt(Box::new(other.record().clone())));
    assert_eq!((home.jobs.unended(), home.jobs.unended_of("o")), (1, 0));
    home.handle(Input::Moved(JobId::from_bits(7)));
    assert_eq!(home.jobs.unended(), 0);
}

#[test]
fn a_short_history_forgets_the_oldest_job_when_its_end_is_stored() {
    let mut home =
        Home { jobs: Jobs::new(node(HOME)).with_history_limit(2), now: Instant::ZERO, at: AT };
    let end = |home: &mut Home, number| {
        let id = JobId::from_bits(number);
        home.handle(Input::Submit(Box::new(JobSpec { id, ..spec() }), Vec::new()));
        home.handle(Input::Cancel { job: id, now: false });
        home.jobs.iter().map(|record| record.spec.id.bits()).collect::<Vec<_>>()
    };
    assert_eq!([1, 2, 3].map(|number| end(&mut home, number).len()), [1, 2, 3]);
    for job in [1, 2, 3].map(JobId::from_bits) {
        home.handle(Input::Stored { job, ended: true });
    }
    assert_eq!(end(&mut home, 4), [3, 4]);
    // Before the fix, this one never started: no node knew job 4 when it was released.
    let after = vec![After { job: JobId::from_bits(4), end: ExpectedEnd::Any }];
    let start = StartOptions { held: true, after, ..StartOptions::default() };
    let held = JobSpec { detached: true, start, ..spec() };
    home.handle(Input::Submit(Box::new(held), Vec::new()));
    home.handle(Input::Stored { job: JobId::from_bits(4), ended: true });
    end(&mut home, 5);
    assert_eq!(end(&mut home, 6), [4, 5, 6, 7]);
}
