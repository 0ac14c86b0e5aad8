//! Commands that have not begun, because something could not be installed for them.

use super::*;
use crate::model::task::Unprepared;

/// A job that needs Python packages.
pub(super) fn spec() -> JobSpec {
    let packages = Some(b"uv.lock".to_vec().into());
    let task = TaskSpec { packages, ..TaskSpec::default() };
    JobSpec { task: Some(task.into()), ..super::spec() }
}

/// Its node has no network.
pub(super) fn problem() -> Outcome {
    Outcome::unprepared("no network".into(), Unprepared::Node)
}

/// The nodes that a request avoids.
fn avoided(effects: &[Effect]) -> Vec<NodeId> {
    let requests = effects.iter().filter_map(|effect| match effect {
        Effect::Control(Message::Request(request)) => Some(request),
        _ => None,
    });
    let refused = requests.flat_map(|request| &request.refused);
    refused.filter(|(_, why)| why.is_about_node()).map(|(grant, _)| grant.node).collect()
}

/// Before the fix, a node without a network ended one job after the other.
#[test]
fn a_job_leaves_a_node_that_cannot_install_what_it_needs() {
    let mut home = Home::with(spec());
    home.start(1);
    let effects = home.end(1, problem());
    assert_eq!((requests(&effects), avoided(&effects)), (vec![attempt(2)], vec![node(NODE)]));
    assert_eq!(home.jobs.acknowledged(vec![task(1), task(2)]), [task(1)]);
    assert!(home.record().earlier.is_empty(), "the command has not run");
    // Another node has started it, and has the same problem.
    let other = Grant { node: node(9), ..grant(2).value().clone() };
    home.hear(Message::Granted(Key::from_seed(&[CONTROLLER; 32]).sign(other)));
    home.handle(Input::Accepted { task: task(2), since: AT });
    assert_eq!(avoided(&home.end(2, problem())), [node(NODE), node(9)]);
    // This is not the only job, and its user has to hear of it.
    home.now = home.now + Duration::from_mins(10);
    home.start(3);
    assert!(requests(&home.end(3, problem())).is_empty());
    let ended = |home: &Home, expected: Outcome| match home.state() {
        JobState::Ended { outcome, place: Some(_), .. } => *outcome == expected,
        _ => false,
    };
    assert!(ended(&home, problem()));
    let request = Outcome::unprepared("no such package".into(), Unprepared::Request);
    let mut home = Home::with(spec());
    home.start(1);
    home.end(1, request.clone());
    assert!(ended(&home, request));
}

#[test]
fn a_cancelled_job_does_not_go_to_another_node() {
    let mut home = Home::with(spec());
    home.start(1);
    home.handle(Input::Cancel { job: JobId::from_bits(7), now: false });
    home.end(1, problem());
    assert!(home.state().is_ended());
}

/// Nothing had to be installed for it, so its command has begun, whatever its node says.
#[test]
fn a_node_cannot_have_a_job_run_twice() {
    let mut home = Home::with_job();
    home.start(1);
    home.end(1, problem());
    assert!(home.state().is_ended());
}

#[test]
fn a_restarted_home_lets_a_job_go_on() {
    let mut home = Home::with(JobSpec { detached: true, ..spec() });
    home.start(1);
    let record = Box::new(home.record().clone());
    let mut home = Home { jobs: Jobs::new(node(HOME)), now: Instant::ZERO, at: AT };
    let leadership = Leadership { term: Term(1), controller: node(CONTROLLER) };
    home.handle(Input::Controller(Some(leadership)));
    home.handle(Input::Recall(record));
    home.handle(Input::Attached { task: task(1), since: AT });
    home.end(1, problem());
    assert_eq!(requests(&home.pass(Duration::from_secs(1))), [attempt(2)]);
}

#[test]
#[cfg(feature = "daemon")]
fn a_node_is_avoided_exactly_as_long_as_it_would_refuse() {
    let command = TaskSpec { chdir: Some(b"/data".to_vec().into()), ..TaskSpec::default() };
    let mut home = Home::with(JobSpec { task: Some(command.into()), ..super::spec() });
    let refusal = Refusal::CannotStart { why: "port 8000 is in use".into(), elsewhere: true };
    home.hear(Message::Granted(grant(1)));
    home.handle(Input::Refused { task: task(1), refusal: refusal.clone() });
    let answer = |home: &mut Home, refusal| {
        let mut out = Outbox::new();
        home.jobs.on_preflight((grant(2).value().clone(), refusal), (home.now, AT), &mut out);
        out.drain().collect::<Vec<_>>()
    };
    for _ in 0..60 {
        home.pass(Duration::from_secs(2));
        assert_eq!(home.jobs.preflights(attempt(1).job), [(node(NODE), true)]);
        assert!(answer(&mut home, Some(refusal.clone())).is_empty());
    }
    let effects = answer(&mut home, None);
    assert_eq!((requests(&effects), avoided(&effects)), (vec![attempt(2)], Vec::new()));
}
