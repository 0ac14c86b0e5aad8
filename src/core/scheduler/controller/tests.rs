//! Tests for the controller: order, idempotence, open grants, and the start of a term.

mod backfill;
mod fair_share;
mod joining;
mod machines;
mod pages;
mod policy;
mod requirements;
mod reservations;
mod rights;
mod user_limits;

use super::*;
use crate::model::control::ResourceRequest;
use crate::model::grant::Refusal;
use crate::model::id::OrderKey;
use crate::model::id::{Attempt, GpuUuid, JobId, LeaseSeq};
use crate::model::report::Report;
use crate::model::report::testing::{gpu, node, report};
use crate::model::request::{Best, Need, WaitReason};
use crate::model::time::Duration;

const T0: Instant = Instant::from_nanos(1_000_000_000);

fn attempt(job: u64) -> AttemptId {
    AttemptId { job: JobId::from_bits(job), attempt: Attempt(1) }
}

fn request(job: u64, gpus: u32) -> ResourceRequest {
    let need = Need { gpus, ..Need::default() };
    ResourceRequest {
        submitter: None,
        attempt: attempt(job),
        need,
        owner: "o".into(),
        key: None,
        priority: 0,
        time_limit_secs: None,
        refused: Vec::new(),
        excluded: Vec::new(),
        others: Vec::new(),
    }
}

/// An elected controller that has settled, and its fleet.
struct TestScheduler {
    controller: Controller,
    fleet: Vec<Report>,
    absent: Vec<Report>,
    guests: Vec<Report>,
    /// The users that the memberships of nodes name.
    users: Vec<(NodeId, &'static str)>,
    gpus_per_user: BTreeMap<String, u32>,
    rules: crate::model::user_rule::UserRules,
    now: Instant,
}

impl TestScheduler {
    fn new(fleet: Vec<Report>) -> Self {
        let mut controller = Controller::new(Key::from_seed(&[9; 32]));
        let mut out = Outbox::new();
        let elected = Input::Elected { term: Term(5), members: Vec::new() };
        controller.handle(elected, &Fleet::default(), T0, &mut out);
        let (absent, guests, users) = (Vec::new(), Vec::new(), Vec::new());
        let gpus_per_user = BTreeMap::new();
        Self {
            controller,
            fleet,
            absent,
            guests,
            users,
            gpus_per_user,
            rules: BTreeMap::new(),
            now: T0,
        }
    }

    fn handle(&mut self, input: Input) -> Vec<Send> {
        let mut out = Outbox::new();
        let fleet = Fleet {
            alive: self.fleet.iter().collect(),
            guests: self.guests.iter().collect(),
            absent: self.absent.iter().collect(),
            users: self.users.iter().copied().collect(),
            gpus_per_user: Some(&self.gpus_per_user).filter(|limits| !limits.is_empty()),
            rules: Some(&self.rules),
        };
        self.controller.handle(input, &fleet, self.now, &mut out);
        out.drain().collect()
    }

    fn request(&mut self, home: u8, request: ResourceRequest) -> Vec<Send> {
        self.handle(Input::Received(node(home), Message::Request(request)))
    }

    fn wait(&mut self, span: Duration) -> Vec<Send> {
        self.now = self.now + span;
        self.handle(Input::Deadline)
    }
}

fn grants(sent: &[Send]) -> Vec<&Grant> {
    sent.iter()
        .filter_map(|Send(_, message)| match message {
            Message::Granted(grant) => Some(grant.value()),
            _ => None,
        })
        .collect()
}

fn reasons(sent: &[Send]) -> Vec<&WaitReason> {
    sent.iter()
        .filter_map(|Send(_, message)| match message {
            Message::Queued { reason, .. } => Some(reason),
            _ => None,
        })
        .collect()
}

fn reason(sent: &[Send]) -> Option<&WaitReason> {
    reasons(sent).first().copied()
}

#[test]
fn a_free_gpu_is_granted_in_the_same_call_and_only_once() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    let sent = scheduler.request(2, request(1, 1));
    let grant = grants(&sent)[0];
    assert_eq!((grant.node, grant.home, grant.term), (node(1), node(2), Term(5)));
    assert_eq!(grant.gpus, [(GpuUuid("a".into()), LeaseSeq(0))]);
    let sent = scheduler.request(3, request(2, 1));
    assert_eq!(
        reason(&sent),
        Some(&WaitReason::Busy { matching: 1, free: 0, ahead: 0, reserved: Some(node(1)) })
    );
}

#[test]
fn asking_again_gives_the_same_grant_again() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    let first = scheduler.request(2, request(1, 1));
    assert_eq!(scheduler.request(2, request(1, 1)), first);
}

#[test]
fn a_refused_grant_is_not_given_again_to_the_node_that_cannot_start_it() {
    let mut scheduler = TestScheduler::new(vec![
        report(1, vec![gpu("a", "A100", 80)]),
        report(2, vec![gpu("b", "A100", 80)]),
    ]);
    let first = grants(&scheduler.request(3, request(1, 1)))[0].clone();
    let refusal = Refusal::CannotStart { why: "no such directory".into(), elsewhere: true };
    let again = ResourceRequest { refused: vec![(first.clone(), refusal)], ..request(1, 1) };
    let second = scheduler.request(3, again);
    assert_ne!(grants(&second)[0].node, first.node);
}

fn is_excluded(sent: &[Send]) -> bool {
    sent.iter().any(|Send(_, message)| matches!(message, Message::NoNodeLeft { .. }))
}

#[test]
fn nodes_without_the_directory_are_left_out_until_they_are_restarted() {
    let mut scheduler = TestScheduler::new(vec![
        report(1, vec![gpu("a", "A100", 80)]),
        report(2, vec![gpu("b", "A100", 80)]),
        report(3, vec![gpu("c", "RTX4090", 24)]),
    ]);
    let need = Need { gpus: 1, model: Some("a100".into()), ..Need::default() };
    let request = |excluded: &[u8]| {
        let excluded = excluded.iter().map(|number| (node(*number), Incarnation(1))).collect();
        ResourceRequest { need: need.clone(), excluded, ..request(1, 1) }
    };
    let first = grants(&scheduler.request(3, request(&[])))[0].clone();
    assert_eq!(first.node, node(1).min(node(2)));
    scheduler.handle(Input::Received(node(3), Message::Withdraw { attempt: attempt(1) }));
    assert_eq!(grants(&scheduler.request(3, request(&[1])))[0].node, node(2));
    scheduler.handle(Input::Received(node(3), Message::Withdraw { attempt: attempt(1) }));
    // The third node could never run it.
    assert!(is_excluded(&scheduler.request(3, request(&[1, 2]))));
    // An absent node may have the directory.
    scheduler.absent = scheduler.fleet.split_off(1);
    let sent = scheduler.request(3, request(&[1]));
    assert!(!is_excluded(&sent) && grants(&sent).is_empty());
    scheduler.fleet[0].incarnation = Incarnation(2);
    let sent = scheduler.handle(Input::FleetChanged(node(1)));
    assert_eq!(grants(&sent)[0].node, node(1));
}

#[test]
fn a_freed_gpu_goes_to_the_first_in_the_queue() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.request(2, request(1, 1));
    scheduler.request(3, request(2, 1));
    scheduler.request(4, request(3, 1));
    // The GPU was leased and is free again.
    scheduler.fleet[0].gpus[0].seq = LeaseSeq(1);
    let sent = scheduler.handle(Input::FleetChanged(node(1)));
    let granted = grants(&sent);
    assert_eq!((granted.len(), granted[0].job), (1, JobId::from_bits(2)));
}

#[test]
fn a_big_request_is_not_starved_by_small_ones_behind_it() {
    let mut busy = report(1, vec![gpu("a", "A100", 80), gpu("b", "A100", 80)]);
    busy.gpus[0].health = crate::model::report::GpuHealth::Usable;
    let mut scheduler = TestScheduler::new(vec![busy]);
    scheduler.request(2, request(1, 1));
    scheduler.request(2, request(2, 2));
    let sent = scheduler.request(2, request(3, 1));
    assert!(grants(&sent).is_empty());
    assert_eq!(reason(&sent), Some(&WaitReason::Behind { ahead: 1, user_limit: None }));
}

#[test]
fn a_later_request_passes_on_gpus_that_are_of_no_use_to_the_earlier() {
    let mut scheduler = TestScheduler::new(vec![
        report(1, vec![gpu("a", "A100", 80)]),
        report(2, vec![gpu("b", "RTX 4090", 24)]),
    ]);
    let a100 = |job| {
        let mut request = request(job, 1);
        request.need.model = Some("a100".into());
        request
    };
    scheduler.request(3, a100(1));
    scheduler.request(3, a100(2));
    assert_eq!(grants(&scheduler.request(4, request(3, 1)))[0].node, node(2));
}

/// Before the fix, jobs were rejected if they came before a new node had reported its GPUs.
#[test]
fn nothing_is_impossible_while_a_node_has_not_looked_at_its_gpus() {
    let mut scheduler =
        TestScheduler::new(vec![Report { gpus_unknown: true, ..report(1, Vec::new()) }]);
    assert!(scheduler.request(2, request(1, 1)).is_empty());
    assert!(scheduler.request(2, request(2, 9)).is_empty());
    scheduler.fleet[0] = report(1, vec![gpu("a", "A100", 80)]);
    let sent = scheduler.handle(Input::FleetChanged(node(1)));
    assert!(matches!(sent[0].1, Message::Granted(_)), "{sent:?}");
    assert!(matches!(sent[1].1, Message::Infeasible { .. }), "{sent:?}");
}

#[test]
fn the_impossible_is_told_at_once_to_the_new_and_never_to_those_who_wait() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    let sent = scheduler.request(2, request(1, 9));
    assert!(matches!(&sent[0].1, Message::Infeasible { best, .. } if best.gpus == 1));
    scheduler.request(2, request(2, 1));
    scheduler.request(2, request(3, 1));
    scheduler.fleet.clear();
    let sent = scheduler.wait(Duration::from_secs(2));
    assert!(!sent.iter().any(|Send(_, message)| matches!(message, Message::Infeasible { .. })));
    assert_eq!(scheduler.controller.waiting(), 1);
}

#[test]
fn what_only_a_node_that_is_away_has_is_waited_for() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.absent.push(report(2, vec![gpu("b", "A100", 80), gpu("c", "A100", 80)]));
    let sent = scheduler.request(3, request(1, 2));
    assert_eq!(
        reason(&sent),
        Some(&WaitReason::Busy { matching: 1, free: 1, ahead: 0, reserved: None })
    );
    // The same if only the link is lost.
    scheduler.handle(Input::Unlinked(node(1)));
    assert!(reason(&scheduler.request(3, request(2, 1))).is_some());
    assert!(matches!(&scheduler.request(3, request(3, 9))[0].1, Message::Infeasible { .. }));
}

#[test]
fn a_request_that_its_home_does_not_repeat_is_dropped() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.fleet[0].gpus[0].health = crate::model::report::GpuHealth::Broken("lost".into());
    scheduler.request(2, request(1, 1));
    scheduler.request(3, request(2, 1));
    for round in 0..7 {
        assert!(round > 4 || scheduler.controller.waiting() == 2);
        scheduler.now = scheduler.now + Duration::from_secs(14);
        scheduler.request(3, request(2, 1));
        scheduler.handle(Input::Deadline);
    }
    assert_eq!(scheduler.controller.waiting(), 1);
}

#[test]
fn a_home_that_does_not_know_its_place_is_told_again() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.request(2, request(1, 1));
    let told = scheduler.request(3, request(2, 1));
    assert_eq!(scheduler.request(3, request(2, 1)), told);
    let Message::Queued { key, .. } = &told[0].1 else { panic!("it waits") };
    assert!(scheduler.request(3, ResourceRequest { key: Some(*key), ..request(2, 1) }).is_empty());
}

#[test]
fn a_home_that_repeats_a_request_is_told_the_reason_again() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.request(2, request(1, 1));
    let sent = scheduler.request(3, request(2, 1));
    let [Send(_, Message::Queued { key, .. }), ..] = sent[..] else { panic!("{sent:?}") };
    let repeated = ResourceRequest { key: Some(key), ..request(2, 1) };

    assert_eq!(reason(&scheduler.request(3, repeated.clone())), None);
    scheduler.wait(Duration::from_secs(1));
    assert_eq!(reason(&scheduler.request(3, repeated)), reason(&sent));
}

#[test]
fn a_grant_that_is_never_presented_frees_its_gpu() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.request(2, request(1, 1));
    scheduler.request(3, request(2, 1));
    let sent = scheduler.wait(Duration::from_secs(31));
    assert_eq!(grants(&sent)[0].job, JobId::from_bits(2));
}

#[test]
fn withdrawing_frees_at_once_and_only_the_home_may_withdraw() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.request(2, request(1, 1));
    scheduler.request(3, request(2, 1));
    let withdraw = Message::Withdraw { attempt: attempt(1) };
    assert!(scheduler.handle(Input::Received(node(4), withdraw.clone())).is_empty());
    let sent = scheduler.handle(Input::Received(node(2), withdraw));
    assert_eq!(grants(&sent)[0].job, JobId::from_bits(2));
}

#[test]
fn a_new_term_listens_first_and_serves_the_old_queue_in_its_order() {
    let fleet = vec![report(1, vec![gpu("a", "A100", 80)])];
    let mut scheduler = TestScheduler::new(fleet);
    let members = vec![node(1), node(2), node(3)];
    scheduler.handle(Input::Elected { term: Term(6), members });
    assert!(scheduler.request(3, request(2, 1)).is_empty());
    let old = OrderKey { term: Term(5), seq: 3 };
    for number in [1, 2, 3] {
        let requests = match number {
            2 => vec![ResourceRequest { key: Some(old), ..request(1, 1) }],
            _ => Vec::new(),
        };
        let report = Key::from_seed(&[number; 32]).sign(report(number, Vec::new()));
        let present = Message::Present { term: Term(6), report, requests };
        let sent = scheduler.handle(Input::Received(node(number), present));
        if number == 3 {
            assert_eq!(grants(&sent)[0].job, JobId::from_bits(1));
        } else {
            assert!(sent.is_empty());
        }
    }
}

#[test]
fn nothing_is_placed_on_a_node_whose_link_is_lost_until_it_is_back() {
    let mut scheduler = TestScheduler::new(vec![
        report(1, vec![gpu("a", "A100", 80)]),
        report(2, vec![gpu("b", "A100", 80)]),
    ]);
    scheduler.handle(Input::Unlinked(node(1)));
    assert_eq!(grants(&scheduler.request(3, request(1, 1)))[0].node, node(2));
    let sent = scheduler.request(3, request(2, 1));
    assert!(grants(&sent).is_empty() && reason(&sent).is_some());
    let sent = scheduler.handle(Input::Linked(node(1)));
    assert_eq!(grants(&sent)[0].node, node(1));
}

#[test]
fn a_silent_member_does_not_hold_a_new_term_up() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.handle(Input::Elected { term: Term(6), members: vec![node(1), node(2)] });
    scheduler.request(2, request(1, 1));
    assert_eq!(grants(&scheduler.wait(Duration::from_millis(500))).len(), 1);
}

#[test]
fn grants_of_a_restarted_node_are_forgotten() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.request(2, request(1, 1));
    scheduler.request(3, request(2, 1));
    scheduler.fleet[0].incarnation = Incarnation(2);
    let sent = scheduler.handle(Input::FleetChanged(node(1)));
    assert_eq!(grants(&sent)[0].incarnation, Incarnation(2));
}

#[test]
fn grants_in_the_hands_of_a_home_that_was_restarted_are_taken_back() {
    let mut scheduler =
        TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)]), report(2, Vec::new())]);
    scheduler.request(2, request(1, 1));
    scheduler.request(3, request(2, 1));
    assert!(scheduler.handle(Input::FleetChanged(node(2))).is_empty());
    scheduler.fleet[1].incarnation = Incarnation(2);
    let sent = scheduler.handle(Input::FleetChanged(node(2)));
    assert_eq!(grants(&sent)[0].job, JobId::from_bits(2));
}

#[test]
fn reasons_are_told_once_a_second_at_most() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.request(2, request(1, 1));
    scheduler.request(2, request(2, 1));
    assert!(reason(&scheduler.request(2, request(3, 1))).is_some());
    let withdraw = Message::Withdraw { attempt: attempt(2) };
    assert!(scheduler.handle(Input::Received(node(2), withdraw)).is_empty());
    let sent = scheduler.wait(Duration::from_secs(1));
    assert_eq!(
        reason(&sent),
        Some(&WaitReason::Busy { matching: 1, free: 0, ahead: 0, reserved: Some(node(1)) })
    );
}

#[test]
fn equal_requests_that_move_up_are_told_their_own_places() {
    let mut scheduler =
        TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80), gpu("b", "A100", 80)])]);
    scheduler.request(2, request(1, 1));
    // Two requests that need more than is free, and behind them two that would fit.
    for (job, gpus) in [(2, 2), (3, 2), (4, 2), (5, 1), (6, 1)] {
        scheduler.request(2, request(job, gpus));
    }
    scheduler.handle(Input::Received(node(2), Message::Withdraw { attempt: attempt(2) }));
    let sent = scheduler.wait(Duration::from_secs(2));
    let busy = |ahead| {
        let reserved = (ahead == 0).then(|| node(1));
        WaitReason::Busy { matching: 2, free: 1, ahead, reserved }
    };
    let behind = |ahead| WaitReason::Behind { ahead, user_limit: None };
    assert_eq!(reasons(&sent), [&busy(0), &busy(1), &behind(2), &behind(3)]);
}

#[test]
fn a_request_larger_than_any_home_makes_is_not_kept() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    let long = |len| Need { gpus: 1, model: Some("x".repeat(len)), ..Need::default() };
    let of = |need| ResourceRequest { need, key: Some(OrderKey::default()), ..request(1, 1) };
    assert!(scheduler.request(2, of(long(crate::model::report::TEXT_MAX + 1))).is_empty());
    assert_eq!(scheduler.controller.waiting(), 0);
    scheduler.request(2, of(long(crate::model::report::TEXT_MAX)));
    assert_eq!(scheduler.controller.waiting(), 1);
    // The controller does not keep a node's long error messages.
    let grant = grants(&scheduler.request(3, request(2, 1)))[0].clone();
    let refusal = Refusal::CannotStart { why: "x".repeat(1 << 20), elsewhere: true };
    scheduler.request(3, ResourceRequest { refused: vec![(grant, refusal)], ..request(2, 1) });
    let kept = scheduler.controller.queue().find(|waiting| waiting.request.attempt == attempt(2));
    let Some(waiting) = kept else { panic!("it waits") };
    let [(_, Refusal::CannotStart { why, .. })] = &waiting.request.refused[..] else { panic!() };
    assert!(why.is_empty());
}

#[test]
fn a_grant_between_equal_requests_takes_from_what_the_later_is_told_to_be_free() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.absent = vec![report(3, vec![gpu("c", "H100", 80), gpu("d", "H100", 80)])];
    let h100 = Need { gpus: 1, model: Some("h100".into()), ..Need::default() };
    scheduler.request(2, request(1, 2));
    scheduler.request(2, ResourceRequest { need: h100, ..request(2, 1) });
    scheduler.request(2, request(3, 2));
    let mut back = scheduler.absent.remove(0);
    back.gpus[1].health = crate::model::report::GpuHealth::Broken("lost".into());
    scheduler.fleet.push(back);
    scheduler.now = scheduler.now + Duration::from_secs(2);
    let sent = scheduler.handle(Input::FleetChanged(node(3)));
    assert_eq!(grants(&sent)[0].job, JobId::from_bits(2));
    let busy = |free, ahead| WaitReason::Busy { matching: 2, free, ahead, reserved: None };
    assert_eq!(reasons(&sent), [&busy(2, 0), &busy(1, 1)]);
}

fn cannot_start() -> Refusal {
    Refusal::CannotStart { why: "no such directory".into(), elsewhere: true }
}

/// The next attempt of a job whose first attempt was refused.
fn next_attempt(job: u64, refused: Grant, refusal: Refusal) -> ResourceRequest {
    let attempt = AttemptId { attempt: Attempt(2), ..attempt(job) };
    ResourceRequest { attempt, refused: vec![(refused, refusal)], ..request(job, 1) }
}

#[test]
fn a_request_does_not_block_a_node_that_refused_it() {
    let mut scheduler = TestScheduler::new(vec![
        report(1, vec![gpu("a", "A100", 80)]),
        report(2, vec![gpu("b", "A100", 80)]),
    ]);
    let first = grants(&scheduler.request(3, request(1, 1)))[0].clone();
    assert_eq!(grants(&scheduler.request(3, request(2, 1))).len(), 1);
    assert!(
        grants(&scheduler.request(3, next_attempt(1, first.clone(), cannot_start()))).is_empty()
    );
    assert_eq!(grants(&scheduler.request(4, request(3, 1)))[0].node, first.node);
}

#[test]
fn a_later_attempt_gives_back_the_grant_of_the_earlier() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    let first = grants(&scheduler.request(3, request(1, 1)))[0].clone();
    scheduler.request(3, next_attempt(1, first, cannot_start()));
    assert_eq!(grants(&scheduler.request(4, request(2, 1)))[0].job, JobId::from_bits(2));
}

#[test]
fn the_grant_of_an_earlier_attempt_is_given_back_to_its_home_only() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    let first = grants(&scheduler.request(3, request(1, 1)))[0].clone();
    scheduler.request(5, next_attempt(1, first, cannot_start()));
    assert!(grants(&scheduler.request(4, request(2, 1))).is_empty());
}

#[test]
fn a_gpu_that_was_refused_as_taken_is_left_until_its_report_is_another() {
    let mut scheduler =
        TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80), gpu("b", "A100", 80)])]);
    let first = grants(&scheduler.request(3, request(1, 1)))[0].clone();
    let refusal = Refusal::Taken { gpu: first.gpus[0].0.clone() };
    let again = ResourceRequest { refused: vec![(first.clone(), refusal)], ..request(1, 1) };
    assert_ne!(grants(&scheduler.request(3, again))[0].gpus, first.gpus);
}

#[test]
fn a_home_that_may_not_submit_is_told_so_for_each_request_and_nothing_of_it_waits() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    // Earlier it was still allowed: one request has a grant, one waits.
    assert_eq!(grants(&scheduler.request(2, request(1, 1))).len(), 1);
    scheduler.request(2, request(2, 1));
    let report = Key::from_seed(&[2; 32]).sign(report(2, Vec::new()));
    let present =
        Message::Present { term: Term(5), report, requests: vec![request(1, 1), request(2, 1)] };
    let sent = scheduler.handle(Input::Forbidden(node(2), present));
    let told = |job| Send(node(2), Message::Forbidden { attempt: attempt(job) });
    assert_eq!(sent, [told(1), told(2)]);
    assert_eq!((scheduler.controller.waiting(), scheduler.controller.grants().count()), (0, 0));
    assert_eq!(grants(&scheduler.request(3, request(3, 1))).len(), 1);
}

#[test]
fn another_homes_request_is_not_touched_by_one_that_may_not_submit() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.request(3, request(1, 1));
    scheduler.request(3, request(2, 1));
    for job in [1, 2] {
        scheduler.handle(Input::Forbidden(node(2), Message::Request(request(job, 1))));
    }
    assert_eq!((scheduler.controller.waiting(), scheduler.controller.grants().count()), (1, 1));
}

#[test]
fn a_guest_is_served_and_given_nothing_to_do() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.guests = vec![report(2, vec![gpu("b", "H100", 80)])];
    assert_eq!(grants(&scheduler.request(2, request(1, 1)))[0].node, node(1));
    // Not even for a task without a GPU.
    scheduler.fleet.clear();
    assert!(grants(&scheduler.request(2, request(2, 0))).is_empty());
    let need = Need { gpus: 1, model: Some("h100".into()), ..Need::default() };
    let sent = scheduler.request(3, ResourceRequest { need, ..request(3, 1) });
    assert!(matches!(sent[0].1, Message::Infeasible { .. }), "{sent:?}");
}
