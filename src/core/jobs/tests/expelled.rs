//! Jobs on nodes that were expelled from the mesh.

use super::*;

/// Before the fix, the job was running forever, and others waited for its end.
#[test]
fn a_job_on_an_expelled_node_is_lost() {
    for limit in [None, Some(ContactLimit(100))] {
        let mut home = restartable(3, limit);
        home.start(1);
        home.handle(Input::NodeExpelled(node(NODE)));
        home.handle(Input::StreamLost { task: task(1) });
        home.pass(Duration::from_secs(1));
        let is_lost = matches!(home.state(), JobState::Ended { outcome: Outcome::Lost { .. }, .. });
        // A job that may start again waits until its task has ended for certain.
        assert_eq!(is_lost, limit.is_none(), "{:?}", home.state());
        assert_eq!(home.record().attempt, attempt(1));
        home.pass(Duration::from_mins(3));
        assert_eq!(home.record().attempt, attempt(if limit.is_none() { 1 } else { 2 }));
    }
}

#[test]
fn a_job_waits_for_a_node_whose_expulsion_was_undone() {
    let mut home = restartable(3, None);
    home.start(1);
    home.handle(Input::NodeExpelled(node(NODE)));
    home.handle(Input::NodeReadmitted(node(NODE)));
    home.handle(Input::StreamLost { task: task(1) });
    home.pass(Duration::from_mins(3));
    assert!(matches!(home.state(), JobState::Running { .. }), "{:?}", home.state());
}
