//! Tests for what admins and the owners of nodes have set, and for homes that want too much.

use super::*;
use crate::model::mandate::Submitter;
use crate::model::report::testing::lease;
use crate::model::user_rule::UserRule;

fn server() -> Report {
    Report { always_on: Some(true), ..report(1, vec![gpu("a", "A100", 80)]) }
}

fn of(owner: &str, job: u64) -> ResourceRequest {
    ResourceRequest { owner: owner.into(), ..request(job, 1) }
}

#[test]
fn a_home_that_never_uses_its_grants_lets_a_second_user_go_first() {
    let mut scheduler = TestScheduler::new(vec![server()]);
    scheduler.request(2, request(1, 1));
    // It also says that its next request is the oldest of all.
    let key = Some(OrderKey { term: Term(0), seq: 0 });
    scheduler.request(2, ResourceRequest { key, ..request(2, 1) });
    scheduler.request(3, request(3, 1));
    scheduler.wait(Duration::from_secs(5));
    let sent =
        scheduler.handle(Input::Received(node(2), Message::Withdraw { attempt: attempt(1) }));
    assert_eq!(grants(&sent)[0].home, node(3));
}

#[test]
fn the_priority_of_a_user_applies_to_jobs_that_already_wait_and_comes_before_theirs() {
    let mut scheduler = TestScheduler::new(vec![server()]);
    scheduler.fleet[0].gpus[0].lease = Some(lease());
    scheduler.request(2, ResourceRequest { priority: 20, ..of("bob", 1) });
    scheduler.request(3, of("ada", 2));
    scheduler
        .rules
        .insert("ada".into(), UserRule { gpus: None, priority: Some(5), ..UserRule::default() });
    scheduler.fleet[0].gpus[0].lease = None;
    assert_eq!(grants(&scheduler.handle(Input::FleetChanged(node(1))))[0].home, node(3));
}

#[test]
fn only_a_node_that_runs_tasks_can_ask_for_another_user() {
    let only_ada = Report { allow_users: Some(vec!["ada".into()]), ..server() };
    let mut scheduler = TestScheduler::new(vec![only_ada]);
    scheduler.guests.push(report(2, Vec::new()));
    let submitter = Some(Submitter::new(node(7), true));
    let sent = scheduler.request(2, ResourceRequest { submitter, ..of("ada", 1) });
    assert!(
        matches!(&sent[..], [Send(_, Message::Infeasible { best, .. })] if best.is_not_allowed)
    );
    let sent = scheduler.request(1, ResourceRequest { submitter, ..of("ada", 2) });
    assert_eq!(grants(&sent).len(), 1);
}

#[test]
fn a_laptop_gets_only_jobs_that_need_its_gpus_or_name_it() {
    let laptop = Report { always_on: Some(false), ..report(2, vec![gpu("b", "RTX 4090", 24)]) };
    let mut scheduler = TestScheduler::new(vec![server(), laptop]);
    let mut place = |job, need| {
        let sent = scheduler.request(3, ResourceRequest { need, ..request(job, 0) });
        grants(&sent).first().map(|grant| grant.node)
    };
    let one = Need { gpus: 1, ..Need::default() };
    assert_eq!([1, 2].map(|job| place(job, Need::default())), [Some(node(1)); 2]);
    assert_eq!([3, 4].map(|job| place(job, one.clone())), [Some(node(1)), None]);
    assert_eq!(place(5, Need { model: Some("4090".into()), ..one }), Some(node(2)));
    assert_eq!(place(6, Need { node: Some(node(2)), ..Need::default() }), Some(node(2)));
}
