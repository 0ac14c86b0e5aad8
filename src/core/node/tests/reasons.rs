//! Why jobs wait, as their users see it.

use super::*;
use crate::core::node::snapshot::{JobReason, JobSnapshot};
use crate::model::array::ElementEnd;
use crate::model::exit_status::ExitStatus;

const JOB: JobId = JobId::from_bits(7);

/// The number of its home.
const HOME: usize = 1;

/// Submits a job with one GPU to a node that is not the controller.
fn submit(mesh: &mut Mesh, change: impl FnOnce(&mut JobSpec)) {
    let mut spec = JobSpec { detached: true, ..spec(7, 1) };
    change(&mut spec);
    mesh.input(mesh.ids[HOME], Input::Job(jobs::Input::Submit(Box::new(spec), Vec::new())));
}

fn seen(mesh: &Mesh) -> JobSnapshot {
    let home = &mesh.nodes[&mesh.ids[HOME]];
    home.job_snapshot(home.jobs().find(JOB).unwrap(), mesh.now)
}

/// Before the fix, the reasons were unknown, or that no controller had answered.
#[test]
fn an_array_waits_for_its_own_elements() {
    let mut mesh = Mesh::new(&[2, 0]);
    submit(&mut mesh, |spec| spec.array = Some("0-9%1".parse().unwrap()));
    mesh.run(Duration::from_millis(50));
    let limit = Some(JobReason::AtOnce { limit: 1 });
    assert_eq!((seen(&mesh).state, &seen(&mesh).reason), (JobStatus::Running, &limit));
    let home = &mesh.nodes[&mesh.ids[HOME]];
    let element = home.element_snapshot(JOB, 5, None, mesh.now).unwrap();
    assert_eq!((element.state, element.reason), (JobStatus::Waiting, limit));

    let cancel = jobs::Input::CancelElement { array: JOB, index: 5, now: false };
    mesh.input(mesh.ids[HOME], Input::Job(cancel));
    let home = &mesh.nodes[&mesh.ids[HOME]];
    let element = home.element_snapshot(JOB, 5, None, mesh.now).unwrap();
    let early = Some(JobReason::CancelledEarly);
    assert_eq!((element.state, element.reason), (JobStatus::Cancelled, early));

    // The next element is requested, and the controller has not answered yet.
    let task = *mesh.running.keys().next().unwrap();
    let ended = vec![ElementEnd { status: ExitStatus::SUCCESS, stdout: 0, stderr: 0 }];
    let outcome = Outcome::Batch { ended };
    mesh.input(mesh.ids[HOME], Input::Job(jobs::Input::Ended { task, outcome, at: AT }));
    assert_eq!((seen(&mesh).state, seen(&mesh).reason), (JobStatus::Waiting, None));
}

/// The home sends an ended batch at once, and the record of its array only when that is stored.
#[test]
fn a_submitter_shows_an_element_as_failed_only_after_its_last_attempt() {
    let [mut home, mut submitter] = [Mesh::new(&[2, 0]), Mesh::new(&[2, 0])];
    let node = home.ids[HOME];
    for mesh in [&mut home, &mut submitter] {
        submit(mesh, |spec| {
            spec.array = Some("0-1%1".parse().unwrap());
            spec.start.retries = 1;
        });
    }
    let mut state_after = |mut record: jobs::JobRecord| {
        record.copy_of = Some(replica::Ballot { number: 1, node, incarnation: Incarnation(1) });
        submitter.input(node, Input::Job(jobs::Input::Copy(Box::new(record))));
        submitter.nodes[&node].element_snapshot(JOB, 0, None, submitter.now).unwrap().state
    };
    let record = |mesh: &Mesh, job| mesh.nodes[&node].jobs().find(job).unwrap().clone();
    for is_last in [false, true] {
        home.run(Duration::from_millis(50));
        state_after(record(&home, JOB));
        let task = home.nodes[&node].jobs().batches(JOB).next().unwrap().task();
        let ended = vec![ElementEnd { status: ExitStatus::Code(1), stdout: 0, stderr: 0 }];
        let outcome = Outcome::Batch { ended };
        home.input(node, Input::Job(jobs::Input::Ended { task, outcome, at: AT }));
        assert_eq!(state_after(record(&home, task.job)), JobStatus::Running);
        assert_eq!(state_after(record(&home, JOB)) == JobStatus::Failed, is_last);
    }
}

/// Before the fix, it was only "starting", for as long as the home could not reach the node.
#[test]
fn a_job_says_that_the_node_did_not_answer_its_offer() {
    let mut mesh = Mesh::new(&[0, 0, 1]);
    let silent = mesh.ids[2];
    mesh.nodes.remove(&silent);
    submit(&mut mesh, |_| ());
    mesh.run(Duration::from_millis(50));
    assert!(matches!(seen(&mesh).reason, Some(JobReason::Starting { .. })));
    let task = seen(&mesh).task;
    mesh.input(mesh.ids[HOME], Input::Job(jobs::Input::StreamLost { task }));
    let node = match seen(&mesh).reason {
        Some(JobReason::Unreachable { node, .. }) => node.id,
        reason => panic!("{reason:?}"),
    };
    assert_eq!((seen(&mesh).state, node), (JobStatus::Starting, silent));
}

/// Before the fix: "n2 does not have 1 GPU".
#[test]
fn a_job_for_a_node_that_is_down_says_so() {
    let mut mesh = Mesh::new(&[0, 0, 1]);
    let down = mesh.ids[2];
    mesh.kill(2);
    mesh.run(Duration::from_secs(20));
    submit(&mut mesh, |spec| spec.need.node = Some(down));
    let awaited = |mesh: &Mesh| match seen(mesh).reason {
        Some(JobReason::NodeDown { node }) => Some(node.id),
        _ => None,
    };
    // Also before the controller has answered.
    assert_eq!(awaited(&mesh), Some(down));
    mesh.run(Duration::from_secs(1));
    assert_eq!(awaited(&mesh), Some(down));
}

/// Before the fix, it was shown as starting.
#[test]
fn a_job_that_is_cancelled_while_it_starts_is_shown_as_cancelled() {
    let mut mesh = Mesh::new(&[1, 0]);
    submit(&mut mesh, |_| {});
    while !matches!(mesh.state(HOME, 7), JobState::Starting { .. }) {
        mesh.run(Duration::from_millis(1));
    }
    mesh.input(mesh.ids[HOME], Input::Job(jobs::Input::Cancel { job: JOB, now: false }));
    assert_eq!(seen(&mesh).reason, Some(JobReason::Cancelling));
}

/// Copying the files of a job can take minutes.
#[test]
fn a_job_says_what_its_node_has_to_do_first() {
    let mut mesh = Mesh::new(&[0, 0, 1]);
    mesh.nodes.remove(&mesh.ids[2].clone());
    submit(&mut mesh, |_| ());
    mesh.run(Duration::from_millis(50));
    let task = seen(&mesh).task;
    let first = |mesh: &Mesh| match seen(mesh).reason {
        Some(JobReason::Starting { first, .. }) => first,
        _ => None,
    };
    let tell = |mesh: &mut Mesh, task| {
        let what = jobs::Input::Preparing(task, "copying".into());
        mesh.input(mesh.ids[HOME], Input::Job(what));
    };
    // Of an earlier attempt.
    tell(&mut mesh, TaskId { rank: 7, ..task });
    assert_eq!(first(&mesh), None);
    tell(&mut mesh, task);
    assert_eq!(first(&mesh).as_deref(), Some("copying"));
    mesh.input(mesh.ids[HOME], Input::Job(jobs::Input::StreamLost { task }));
    assert!(matches!(seen(&mesh).reason, Some(JobReason::Unreachable { .. })));
    // The next stream says so again.
    tell(&mut mesh, task);
    assert_eq!(first(&mesh).as_deref(), Some("copying"));
}
