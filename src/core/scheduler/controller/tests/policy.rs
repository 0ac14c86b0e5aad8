//! Tests for short jobs, reservations, preemption, lent nodes, groups and bookings.

use super::*;
use crate::model::mandate::Submitter;
use crate::model::report::testing::lease;
use crate::model::report::{LeaseView, Loan};
use crate::model::terms::Terms;
use crate::model::terms::{CheckedNodes, Notice};
use crate::model::user_rule::{Booking, UserRule};

/// In minutes.
const WEEK: u64 = 7 * 24 * 60;

/// Starts what is granted.
struct Lab {
    scheduler: TestScheduler,
    requests: BTreeMap<JobId, ResourceRequest>,
    asked: BTreeSet<u64>,
    notes: BTreeMap<u64, String>,
}

fn job(id: u64, user: &str, gpus: u32) -> ResourceRequest {
    let submitter = Some(Submitter::new(node(99), true));
    ResourceRequest { owner: user.into(), submitter, ..request(id, gpus) }
}

fn preemptible(mut request: ResourceRequest) -> ResourceRequest {
    request.submitter.as_mut().unwrap().terms.grace_secs = Some(10);
    request
}

fn minutes(minutes: u64, request: ResourceRequest) -> ResourceRequest {
    ResourceRequest { time_limit_secs: Some(60 * minutes), ..request }
}

impl Lab {
    fn new(sizes: &[u32]) -> Self {
        let gpus =
            |node: u8, size| (0..size).map(|it| gpu(&format!("{node}-{it}"), "A100", 80)).collect();
        let fleet = (1..).zip(sizes).map(|(node, size)| report(node, gpus(node, *size)));
        let (requests, asked, notes) = Default::default();
        Self { scheduler: TestScheduler::new(fleet.collect()), requests, asked, notes }
    }

    fn rule(&mut self, name: &str) -> &mut UserRule {
        self.scheduler.rules.entry(name.into()).or_default()
    }

    /// Returns the jobs that have started.
    fn input(&mut self, input: Input) -> Vec<u64> {
        let sent = self.scheduler.handle(input);
        for (attempt, notice) in sent.iter().filter_map(|Send(_, it)| Notice::find(it)) {
            match notice {
                Notice::GiveWay(_) => _ = self.asked.insert(attempt.job.bits()),
                Notice::Standing(it) => _ = self.notes.insert(attempt.job.bits(), it.note.clone()),
                Notice::Unfit(_) => panic!("only an executor says that"),
            }
        }
        let mut started = Vec::new();
        for grant in grants(&sent) {
            let ResourceRequest { owner, submitter, time_limit_secs: max_secs, .. } =
                self.requests[&grant.job].clone();
            self.requests.get_mut(&grant.job).unwrap().key = Some(grant.key);
            let lease = LeaseView { job: grant.job, owner, submitter, max_secs, ..lease() };
            let gpus = self.scheduler.fleet.iter_mut().flat_map(|it| &mut it.gpus);
            for gpu in gpus.filter(|gpu| grant.gpus.iter().any(|it| it.0 == gpu.uuid)) {
                (gpu.seq, gpu.lease) = (gpu.seq.next(), Some(lease.clone()));
            }
            started.push(grant.job.bits());
            started.extend(self.input(Input::FleetChanged(grant.node)));
        }
        started
    }

    fn starts(&mut self, request: ResourceRequest) -> bool {
        let id = request.attempt.job;
        self.requests.insert(id, request.clone());
        self.input(Input::Received(node(1), Message::Request(request))).contains(&id.bits())
    }

    /// Ends a job that was asked to give way, and lets it ask again under the id `again`.
    fn gives_way(&mut self, job: u64, again: u64, ran_mins: u32) -> Vec<u64> {
        assert!(self.asked.remove(&job), "{:?}", self.asked);
        let started = self.end(job);
        let mut request = self.requests[&JobId::from_bits(job)].clone();
        request.submitter.as_mut().unwrap().terms.ran_secs = ran_mins * 60;
        self.starts(ResourceRequest { attempt: attempt(again), ..request });
        started
    }

    fn pass(&mut self, minutes: u64) -> Vec<u64> {
        self.scheduler.now = self.scheduler.now + Duration::from_mins(minutes);
        self.scheduler
            .controller
            .set_wall(WallTime(self.scheduler.now.since(T0).as_millis() as u64));
        self.input(Input::FleetChanged(node(1)))
    }

    fn end(&mut self, job: u64) -> Vec<u64> {
        for gpu in self.scheduler.fleet.iter_mut().flat_map(|it| &mut it.gpus) {
            gpu.lease.take_if(|it| it.job.bits() == job);
        }
        self.pass(0)
    }
}

#[test]
fn no_gpu_stays_empty_behind_a_job_whose_end_nobody_knows() {
    let mut lab = Lab::new(&[8, 8]);
    lab.scheduler.fleet.iter_mut().for_each(|it| it.runs_gangs = true);
    assert!(lab.starts(job(1, "ada", 1)));
    lab.pass(1);
    assert!(!lab.starts(ResourceRequest { others: vec![JobId::from_bits(3)], ..job(2, "bob", 8) }));
    assert_eq!(lab.notes[&2], notes::TOO_EARLY);
    assert!((10..17).all(|id| lab.starts(minutes(1, job(id, "bob", 1)))));
    assert!((20..28).all(|id| lab.starts(job(id, "bob", 1))));
}

#[test]
fn a_reservation_holds_against_a_user_with_less_gpu_time() {
    let mut lab = Lab::new(&[8]);
    assert!(lab.starts(minutes(30, job(1, "ada", 1))));
    lab.pass(1);
    assert!(!lab.starts(job(2, "ada", 8)) && !lab.starts(job(3, "bob", 1)));
    assert!(lab.starts(preemptible(job(4, "bob", 1))));
    assert!(lab.asked.is_empty(), "that would not let the large job start");
    assert!(lab.end(1).is_empty() && lab.asked == [4].into());
    assert_eq!(lab.end(4), [2]);
}

#[test]
fn a_large_job_starts_although_small_ones_keep_coming() {
    for (length, within) in [(60, WEEK + 3 * 60), (12 * 60, 3 * WEEK)] {
        let mut lab = Lab::new(&[2]);
        assert!(lab.starts(job(1, "ada", 1)));
        lab.pass(length);
        assert!(!lab.starts(job(0, "bob", 2)));
        let starts = (2..=1 + within / length).any(|id| {
            lab.starts(job(id, "ada", 1));
            lab.pass(length);
            lab.end(id - 1).contains(&0)
        });
        assert!(starts, "behind jobs of {} minutes", 2 * length);
    }
}

#[test]
fn short_jobs_go_first_but_a_flood_of_them_does_not() {
    let mut lab = Lab::new(&[1]);
    assert!(lab.starts(job(1, "ada", 1)) && !lab.starts(job(2, "ada", 1)));
    assert!((3..100).all(|id| !lab.starts(minutes(5, job(id, "ada", 1)))));
    let mut order = std::iter::successors(Some(1), |job| lab.end(*job).pop());
    assert_eq!(order.position(|job| job == 2), Some(33));
}

#[test]
fn a_job_gets_the_least_card_that_fits() {
    let mut lab = Lab::new(&[1, 4]);
    lab.scheduler.fleet[1].gpus.iter_mut().for_each(|gpu| gpu.memory_bytes = 24 << 30);
    let mut large = job(2, "bob", 1);
    large.need.memory_bytes = Some(60 << 30);
    assert!(lab.starts(job(1, "ada", 1)) && lab.starts(large));
}

#[test]
fn an_admin_caps_the_priority_that_why_names_and_the_time() {
    let mut lab = Lab::new(&[2]);
    assert!(lab.starts(job(1, "ada", 1)) && lab.starts(job(2, "ada", 1)));
    lab.starts(ResourceRequest { priority: 1, ..job(3, "ada", 1) });
    lab.starts(job(4, "bob", 1));
    assert!(lab.notes[&4].contains("a job of ada goes first with --priority 1"));
    lab.rule("*").max_priority = Some(0);
    assert_eq!(lab.end(1), [4]);
    lab.rule("ada").max_time_secs = Some(3_600);
    assert!(lab.end(2).is_empty() && lab.notes[&3].contains("capped --time at 1h"));
    lab.input(Input::Received(node(1), Message::Withdraw { attempt: attempt(3) }));
    assert_eq!(lab.notes[&3], "");
}

#[test]
fn only_the_jobs_give_way_without_which_another_starts() {
    let mut lab = Lab::new(&[4]);
    assert!(lab.starts(job(1, "ada", 1)) && lab.starts(preemptible(job(2, "ada", 1))));
    lab.pass(10);
    assert!(lab.starts(preemptible(job(3, "ada", 2))));
    lab.pass(2);
    lab.starts(job(4, "bob", 4));
    lab.starts(ResourceRequest { priority: -1, ..job(5, "bob", 1) });
    assert!(lab.asked.is_empty());
    lab.starts(job(6, "bob", 2));
    assert_eq!(lab.asked, [3].into());
    assert_eq!(lab.end(3), [6]);
}

#[test]
fn two_preemptible_jobs_do_not_take_turns() {
    let mut lab = Lab::new(&[1]);
    assert!(
        lab.starts(preemptible(job(1, "ada", 1))) && !lab.starts(preemptible(job(2, "bob", 1)))
    );
    lab.pass(14);
    assert!(lab.asked.is_empty());
    lab.pass(1);
    assert_eq!(lab.gives_way(1, 11, 15), [2]);
    lab.pass(14);
    assert!(lab.asked.is_empty());
    lab.pass(1);
    assert_eq!(lab.gives_way(2, 12, 15), [11], "the later job is not short either");
    lab.pass(WEEK - 1);
    assert!(lab.asked.is_empty());
}

#[test]
fn a_job_that_has_given_way_continues_before_later_jobs_of_its_user() {
    let mut lab = Lab::new(&[2]);
    assert!(lab.starts(preemptible(job(1, "ada", 2))));
    (2..6).for_each(|id| assert!(!lab.starts(preemptible(job(id, "ada", 1)))));
    lab.pass(2);
    lab.starts(job(6, "bob", 1));
    assert_eq!(lab.gives_way(1, 11, 2), [6, 2], "no GPU stays empty");
    lab.pass(2);
    assert!(lab.asked.is_empty() && lab.end(6).is_empty());
    assert_eq!(lab.gives_way(2, 12, 2), [11]);
}

#[test]
fn a_job_gives_way_to_a_long_one_only_if_that_saves_waiting() {
    let mut lab = Lab::new(&[1]);
    assert!(lab.starts(job(1, "bob", 1)) && lab.pass(600).is_empty() && lab.end(1).is_empty());
    assert!(lab.starts(preemptible(job(2, "ada", 1))) && lab.pass(60).is_empty());
    assert!(!lab.starts(job(3, "bob", 1)) && lab.asked.is_empty());
    assert_eq!(lab.notes[&3], notes::NOT_WORTH);
    lab.starts(minutes(15, job(4, "bob", 1)));
    assert_eq!(lab.gives_way(2, 12, 60), [4]);
}

#[test]
fn only_a_job_that_really_gives_way_exceeds_the_limit_of_a_group() {
    let mut lab = Lab::new(&[4]);
    *lab.rule("@vision") = UserRule {
        gpus: Some(1),
        members: ["ada".into(), "bob".into()].into(),
        ..UserRule::default()
    };
    assert!(lab.starts(preemptible(job(1, "ada", 1))) && lab.starts(job(2, "ada", 1)));
    assert!(!lab.starts(job(3, "bob", 1)) && lab.notes[&3].contains("@vision"));
    assert!(lab.starts(preemptible(job(4, "bob", 1))));
    let leases = lab.scheduler.fleet[0].gpus.iter_mut().flat_map(|gpu| &mut gpu.lease);
    leases.for_each(|it| it.submitter.as_mut().unwrap().terms = Terms::default());
    assert!(!lab.starts(preemptible(job(5, "bob", 1))), "bob has lied");
}

#[test]
fn a_group_gets_its_share_whatever_the_number_of_its_members() {
    let mut lab = Lab::new(&[8]);
    *lab.rule("@vision") = UserRule {
        share: Some(3),
        members: ["ada".into(), "bob".into()].into(),
        ..UserRule::default()
    };
    lab.starts(job(1, "first", 8));
    for (first, user) in [(10, "ada"), (20, "bob"), (30, "eve")] {
        (first..first + 8).for_each(|id| _ = lab.starts(job(id, user, 1)));
    }
    assert_eq!(BTreeSet::from_iter(lab.end(1)), [10, 11, 12, 20, 21, 22, 30, 31].into());
}

#[test]
fn booked_gpus_take_jobs_that_end_before_or_give_way() {
    let mut lab = Lab::new(&[1]);
    let (from, until, gpus) =
        (WallTime(3_600_000), WallTime(7_200_000), [GpuUuid("1-0".into())].into());
    lab.rule("ada").bookings.push(Booking { id: "1".into(), from, until, gpus, nodes: "n".into() });
    assert!(!lab.starts(job(1, "bob", 1)) && lab.notes[&1].contains("reserved for ada"));
    assert!(lab.starts(minutes(30, job(2, "bob", 1))) && lab.end(2).is_empty());
    assert!(lab.starts(preemptible(ResourceRequest { priority: 9, ..job(3, "bob", 1) })));
    lab.pass(60);
    assert!(lab.asked.is_empty() && !lab.starts(job(4, "ada", 1)) && lab.asked == [3].into());
    assert!(!lab.starts(preemptible(ResourceRequest { priority: 9, ..job(5, "bob", 1) })));
    assert_eq!(lab.end(3), [4], "the place is for the job that has asked for it");
    assert!(lab.end(4) == [5] && lab.end(5).is_empty());
    assert_eq!(lab.pass(60), [1]);
}

#[test]
fn a_job_that_runs_into_the_next_reservation_is_told_the_time_that_fits() {
    let mut lab = Lab::new(&[1]);
    let day = |number: u64| WallTime(number * 86_400_000);
    for (user, first) in [("ada", 0), ("bob", 1)] {
        let (from, until, gpus) = (day(first), day(first + 1), [GpuUuid("1-0".into())].into());
        lab.rule(user).bookings.push(Booking {
            id: user.into(),
            from,
            until,
            gpus,
            nodes: "n".into(),
        });
    }
    lab.rule("*").max_time_secs = Some(3 * 86_400);
    assert!(!lab.starts(minutes(3 * 24 * 60, job(1, "ada", 1))));
    let advice = "the job's time limit is an admin's cap of 3days, but --time 23h would fit";
    assert!(lab.notes[&1].ends_with(advice), "{}", lab.notes[&1]);
    assert!(lab.starts(minutes(23 * 60, job(2, "ada", 1))));
}

#[test]
fn an_array_is_short_only_if_all_of_it_is() {
    for (elements, first) in [(3, 2), (4, 3)] {
        let mut lab = Lab::new(&[1]);
        let mut element = minutes(5, job(2, "ada", 1));
        element.submitter.as_mut().unwrap().terms.elements = elements;
        assert!(lab.starts(job(1, "eve", 1)) && !lab.starts(job(3, "bob", 1)));
        assert!(!lab.starts(element));
        assert_eq!(lab.end(1), [first]);
    }
}

#[test]
fn a_workstation_takes_only_its_owners_jobs_and_preemptible_ones() {
    let mut lab = Lab::new(&[3]);
    lab.scheduler.fleet[0].set_loan(Some(&Loan { owner: "ada".into(), is_open: true }));
    assert!(!lab.starts(job(1, "bob", 1)) && lab.starts(preemptible(job(2, "bob", 1))));
    lab.scheduler.fleet[0].set_loan(Some(&Loan { owner: "ada".into(), is_open: false }));
    assert!(!lab.starts(preemptible(job(3, "bob", 1))) && lab.starts(job(4, "ada", 1)));
}

#[test]
fn another_job_gives_way_if_a_node_does_not_follow() {
    let mut lab = Lab::new(&[1, 1]);
    assert!((1..3).all(|id| lab.starts(preemptible(job(id, "ada", 1)))));
    assert!(!lab.starts(job(3, "bob", 1)) && lab.asked.len() == 1);
    lab.pass(1);
    assert_eq!(lab.asked, [1, 2].into());
}

#[test]
fn only_the_jobs_beyond_a_limit_give_way_because_of_it() {
    let mut lab = Lab::new(&[3]);
    lab.rule("ada").gpus = Some(2);
    assert!((1..4).all(|id| lab.pass(1).is_empty() && lab.starts(preemptible(job(id, "ada", 1)))));
    (4..7).for_each(|id| _ = lab.starts(ResourceRequest { priority: -1, ..job(id, "bob", 1) }));
    assert_eq!(lab.asked, [3].into());
}

#[test]
fn a_task_that_never_ends_does_not_keep_the_other_gpus_empty_for_good() {
    let mut lab = Lab::new(&[2]);
    assert!(lab.starts(job(1, "ada", 1)) && !lab.starts(job(2, "bob", 2)));
    lab.pass(WEEK - 60);
    assert!(lab.starts(job(4, "ada", 1)) && lab.end(1).is_empty() && lab.pass(60).is_empty());
    assert!(!lab.starts(job(3, "eve", 1)) && lab.pass(2 * WEEK - 60).is_empty());
    assert_eq!(lab.pass(60), [3]);
}

#[test]
fn all_tasks_of_a_job_give_way_if_one_does() {
    let mut lab = Lab::new(&[1, 1, 1]);
    assert!((1..4).all(|id| lab.starts(preemptible(job(id, "ada", 1)))));
    let report = lab.scheduler.fleet.iter_mut().find(|it| it.leases().any(|it| it.job.bits() == 2));
    let Report { node, gpus, .. } = report.unwrap();
    let (node, lease) = (*node, gpus[0].lease.as_mut().unwrap());
    lease.array = Some(JobId::from_bits(1));
    lease.submitter.as_mut().unwrap().terms.gives_way = true;
    lab.input(Input::FleetChanged(node));
    assert_eq!(lab.asked, [1].into());
}

fn with_terms(mut request: ResourceRequest, change: impl FnOnce(&mut Terms)) -> ResourceRequest {
    change(&mut request.submitter.as_mut().unwrap().terms);
    request
}

fn checked_on(number: u8, request: ResourceRequest) -> ResourceRequest {
    with_terms(request, |it| it.checked = Some(CheckedNodes::of([node(number)].into_iter())))
}

/// A job of bob has run for ten days on one of two GPUs. Then a preemptible job of ada has started.
fn after_a_long_run(is_replica: bool, gpus_of_ada: u32) -> Lab {
    let mut lab = Lab::new(&[2]);
    assert!(lab.starts(with_terms(job(1, "bob", 1), |it| it.is_replica = is_replica)));
    lab.pass(10 * 24 * 60);
    lab.end(1);
    assert!(lab.starts(preemptible(job(2, "ada", gpus_of_ada))));
    lab
}

#[test]
fn an_overdue_job_keeps_its_turn_and_its_gpus_until_the_right_node_is_checked() {
    let mut lab = after_a_long_run(false, 1);
    lab.starts(checked_on(2, job(3, "bob", 2)));
    lab.pass(WEEK);
    assert!(!lab.starts(preemptible(job(4, "ada", 1))) && lab.asked.is_empty());
    lab.starts(checked_on(1, job(3, "bob", 2)));
    assert_eq!(lab.gives_way(2, 12, 60), [3]);
}

#[test]
fn a_replica_does_not_wait_with_an_equal_job_of_its_owner() {
    let mut lab = after_a_long_run(false, 2);
    let replica = with_terms(job(4, "bob", 1), |it| it.is_replica = true);
    lab.starts(job(3, "bob", 1));
    assert!(lab.asked.is_empty());
    // A request without a key would be examined in any case.
    let key = lab.scheduler.controller.queue().map(|waiting| waiting.key).max();
    lab.starts(ResourceRequest { key, ..replica });
    assert_eq!(lab.asked, [2].into());
}

#[test]
fn a_service_does_not_make_the_jobs_of_its_owner_count_as_long() {
    let mut lab = after_a_long_run(true, 2);
    lab.starts(job(3, "bob", 1));
    assert_eq!(lab.asked, [2].into());
}
