//! The job in the model of records, and the nodes of its tasks.

use gpuvine::core::jobs::{JobRecord, JobSpec, JobState, StartOptions};
use gpuvine::model::id::{JobId, NodeId};
use gpuvine::model::request::Need;
use gpuvine::model::task::TaskSpec;
use gpuvine::model::time::WallTime;

pub(crate) const JOB: JobId = JobId::from_bits(0);

pub(crate) fn spec(origin: NodeId) -> JobSpec {
    JobSpec {
        id: JOB,
        owner: "user".into(),
        in_mesh: false,
        name: "job".into(),
        need: Need { gpus: 1, ..Need::default() },
        task: Some(TaskSpec::default().into()),
        directory: None,
        command_line: None,
        submitted: WallTime(0),
        detached: true,
        origin: Some(origin),
        secret: 7,
        start: StartOptions::default(),
        priority: 0,
        array: None,
        batch: None,
        gang: None,
        notify: None,
    }
}

/// The node of a task.
pub(crate) fn executor(task: usize) -> NodeId {
    NodeId([100 + task as u8; 32])
}

/// The task of a node.
pub(crate) fn number_of(executor: NodeId) -> usize {
    usize::from(executor.0[0]) - 100
}

/// The task of a job's latest attempt, once a node was chosen.
pub(super) fn place(record: &JobRecord) -> Option<usize> {
    match &record.state {
        JobState::Starting { grant } => Some(number_of(grant.node)),
        JobState::Running { place, .. } | JobState::Ended { place: Some(place), .. } => {
            Some(number_of(place.node))
        }
        _ => None,
    }
}
