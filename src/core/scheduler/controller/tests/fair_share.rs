//! Tests for the order between users, and for long queues.

use super::*;
use crate::core::scheduler::queue::REQUESTS_PER_HOME_MAX;
use crate::model::report::testing::lease;
use crate::model::report::{GpuTime, LeaseView};

/// The task on the only GPU ends after a minute. Returns the home whose job gets the GPU next.
fn next_home(scheduler: &mut TestScheduler) -> NodeId {
    let Report { gpus, gpu_time, .. } = &mut scheduler.fleet[0];
    let LeaseView { home, owner, .. } = gpus[0].lease.take().unwrap();
    match gpu_time.iter_mut().find(|it| it.home == home) {
        Some(had) => had.secs += 60,
        None => gpu_time.push(GpuTime { home, owner, secs: 60 }),
    }
    let sent = scheduler.handle(Input::FleetChanged(node(1)));
    let [grant] = grants(&sent)[..] else { panic!("one GPU is free: {sent:?}") };
    let gpu = &mut scheduler.fleet[0].gpus[0];
    gpu.seq = gpu.seq.next();
    gpu.lease = Some(LeaseView { home: grant.home, ..lease() });
    scheduler.handle(Input::FleetChanged(node(1)));
    grant.home
}

/// A mesh with one GPU, which is in use, and two requests from each of three homes.
fn busy(had: Vec<GpuTime>) -> TestScheduler {
    let mut only = report(1, vec![gpu("a", "A100", 80)]);
    only.gpus[0].lease = Some(lease());
    only.gpu_time = had;
    let mut scheduler = TestScheduler::new(vec![only]);
    for job in 0..6 {
        scheduler.request(2 + job as u8 / 2, request(job, 1));
    }
    scheduler
}

#[test]
fn users_take_turns_and_a_new_controller_knows_who_has_had_more() {
    let had = GpuTime { home: node(2), owner: "o".into(), secs: 9_000 };
    let mut scheduler = busy(vec![had]);
    let order: Vec<NodeId> = (0..6).map(|_| next_home(&mut scheduler)).collect();
    assert_eq!(order, [3, 4, 3, 4, 2, 2].map(node));
}

#[test]
fn one_user_with_two_homes_has_one_share() {
    let mut scheduler = busy(Vec::new());
    scheduler.users = vec![(node(2), "ada"), (node(3), "ada")];
    // The homes repeat their requests.
    for job in 0..4 {
        scheduler.request(2 + job as u8 / 2, request(job, 1));
    }
    let order: Vec<NodeId> = (0..6).map(|_| next_home(&mut scheduler)).collect();
    assert_eq!(order, [2, 4, 2, 4, 3, 3].map(node));
}

/// Takes minutes if each request or each grant searches the whole queue.
#[test]
#[ignore = "slow"]
fn a_long_queue_costs_little_for_each_request_and_each_grant() {
    let mut scheduler = busy(Vec::new());
    let count = 20_000;
    for job in 0..count {
        let home = 10 + (job / REQUESTS_PER_HOME_MAX as u64) as u8;
        scheduler.now = scheduler.now + Duration::from_micros(100);
        scheduler.request(home, request(100 + job, 1));
    }
    scheduler.wait(Duration::from_millis(100));
    assert_eq!(scheduler.controller.waiting() as u64, count + 6);
    let homes: BTreeSet<NodeId> = (0..500).map(|_| next_home(&mut scheduler)).collect();
    assert_eq!(homes.len(), 5);
}

#[test]
#[ignore = "slow"]
fn a_new_request_costs_no_walk_through_requests_that_have_to_wait() {
    let mut scheduler = busy(Vec::new());
    for job in 0..2_000 {
        scheduler.request(10, request(100 + job, 1));
    }
    scheduler.wait(SEARCH_EVERY);
    let mut ask = |job, gpus| {
        scheduler.now = scheduler.now + SEARCH_EVERY;
        let sent = scheduler.request(10, request(job, gpus));
        assert_eq!(scheduler.controller.leadership.as_ref().unwrap().walked, TOLD_MAX);
        sent
    };
    assert_eq!(grants(&ask(5_000, 0)).len(), 1);
    let told = ask(5_001, 1);
    assert!(matches!(reason(&told), Some(WaitReason::Busy { ahead: 2_006, .. })), "{told:?}");
}

#[test]
fn a_request_at_the_end_of_a_long_queue_gets_a_gpu_that_no_other_can_use() {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    let named = |job, model: &str| {
        let need = Need { gpus: 1, model: Some(model.into()), ..Need::default() };
        ResourceRequest { need, key: Some(OrderKey { term: Term(1), seq: job }), ..request(job, 1) }
    };
    for job in 0..600 {
        scheduler.request(10, named(job, "A100"));
    }
    assert!(grants(&scheduler.request(10, named(600, "H100"))).is_empty());
    scheduler.fleet.push(report(2, vec![gpu("h", "H100", 80)]));
    let sent = scheduler.handle(Input::FleetChanged(node(2)));
    assert_eq!(grants(&sent).iter().map(|it| it.job).collect::<Vec<_>>(), [attempt(600).job]);
}
