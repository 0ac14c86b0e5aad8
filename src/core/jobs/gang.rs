//! The record of a job over several nodes: its other tasks, and how far they are.
//!
//! The job itself is the task with rank 0. Each other task is a job that only its home knows, like
//! a batch of an array. The record of the first contains them all, so that one write is enough.

use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::array::batch_id;
use super::{JobRecord, JobSpec, JobState, StartOptions};
use crate::model::gang::{Gang, NODES_MAX, Rendezvous};
use crate::model::id::JobId;
use crate::model::task::{AttemptId, Outcome};
use crate::model::time::WallTime;
#[cfg(feature = "daemon")]
use crate::model::{id::NodeId, task::TaskId};

/// How far a job over several nodes is.
#[serde_with::apply(Option => #[serde(default, skip_serializing_if = "Option::is_none")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GangProgress {
    /// The port that the node of rank 0 keeps free. Set when all nodes have reserved their GPUs:
    /// from then on, the tasks start.
    pub port: Option<u16>,
    /// The address of that node which all of them can use, if there is one.
    pub address: Option<IpAddr>,
    /// The first task that failed, by rank.
    pub failure: Option<(u32, Outcome)>,
    /// How the task with rank 0 ended, and when, while others were running.
    pub first_end: Option<(Outcome, WallTime)>,
    /// Whether it had to end: the job was cancelled, or another task had failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_cancelled: bool,
    /// Whether a task has not started although it was allowed to. Then all start again when the
    /// others have ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) unstarted: bool,
    /// The other tasks, by rank. Only in stored records: in memory, they are jobs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) others: Vec<MemberRecord>,
}

/// A task in the record of its job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct MemberRecord {
    pub(in crate::core::jobs) state: JobState,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    cancelled: bool,
}

/// The id of the task with this rank, from 1.
pub(super) fn member_id(job: JobId, rank: u32) -> JobId {
    batch_id(job, rank.into())
}

/// The task with this rank in the attempt of `first`.
#[cfg(feature = "daemon")]
pub(crate) fn task_of_rank(first: TaskId, rank: u32) -> TaskId {
    if rank == 0 { first } else { TaskId { job: member_id(first.job, rank), ..first } }
}

impl JobSpec {
    /// Whether this is a part of another job, which users see.
    pub fn is_part(&self) -> bool {
        self.batch.is_some() || self.gang.as_ref().is_some_and(|gang| gang.member.is_some())
    }

    /// The job to which this task of a job over several nodes belongs, and its rank.
    pub fn member(&self) -> Option<(JobId, u32)> {
        self.gang.as_ref().map(|gang| gang.member.unwrap_or((self.id, 0)))
    }

    /// The ids of the other tasks, if this job runs on several nodes.
    pub fn other_tasks(&self) -> impl Iterator<Item = JobId> + use<> {
        let nodes = self.gang.as_ref().filter(|gang| gang.member.is_none());
        let (job, nodes) = (self.id, nodes.map_or(1, |gang| gang.nodes));
        (1..nodes).map(move |rank| member_id(job, rank))
    }
}

impl JobRecord {
    /// The record of another task of this job, in the same attempt.
    pub fn member(&self, rank: u32, state: JobState, cancelled: bool) -> Option<Self> {
        let (job, gang) = (self.spec.id, self.spec.gang.as_ref()?);
        let id = member_id(job, rank);
        let spec = JobSpec {
            id,
            command_line: None,
            notify: None,
            start: StartOptions::default(),
            gang: Some(Gang { member: Some((job, rank)), ..gang.clone() }),
            ..self.spec.clone()
        };
        Some(Self {
            spec,
            attempt: AttemptId { job: id, ..self.attempt },
            state,
            cancelled,
            gang: None,
            progress: None,
            earlier: self.earlier.iter().filter_map(|earlier| earlier.of_rank(rank)).collect(),
            holders: self.holders.clone(),
            mandate: None,
            ..*self
        })
    }

    /// The nodes on which the other tasks of a stored record have ended, by rank.
    #[cfg(feature = "daemon")]
    pub(super) fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        let others = self.gang.iter().flat_map(|gang| &gang.others);
        others.map_while(|other| match &other.state {
            JobState::Ended { place, .. } => place.as_ref().map(|place| place.node),
            _ => None,
        })
    }

    /// This task as the record of its job contains it.
    pub(super) fn to_member(&self) -> MemberRecord {
        MemberRecord { state: self.state.clone(), cancelled: self.cancelled }
    }

    /// Takes the other tasks out of a stored record, as records of their own.
    pub(super) fn take_members(&mut self) -> Vec<Self> {
        let others = self.gang.as_mut().map(|gang| std::mem::take(&mut gang.others));
        let record = |(rank, it): (u32, MemberRecord)| self.member(rank, it.state, it.cancelled);
        (1..).zip(others.unwrap_or_default()).filter_map(record).collect()
    }

    /// Whether it has no more tasks than nodes. Another member may have written the record.
    pub(super) fn has_valid_gang(&self) -> bool {
        let nodes = self.spec.gang.as_ref().map_or(1, |gang| gang.nodes as usize);
        if self.earlier.iter().any(|attempt| attempt.others.len() >= nodes) {
            return false;
        }
        match (&self.spec.gang, &self.gang) {
            (Some(Gang { nodes, .. }), Some(progress)) => {
                (2..=NODES_MAX).contains(nodes) && progress.others.len() < *nodes as usize
            }
            (gang, progress) => gang.is_none() && progress.is_none(),
        }
    }

    /// Where the tasks of a job over several nodes can meet, once they may have started.
    pub fn rendezvous(&self) -> Option<Rendezvous> {
        let gang = self.gang.as_ref().filter(|gang| gang.port.is_some())?;
        Some(Rendezvous { port: gang.port, addresses: gang.address.into_iter().collect() })
    }

    /// Whether the tasks of a job over several nodes may have started.
    pub(super) fn has_started_together(&self) -> bool {
        self.gang.as_ref().is_some_and(|gang| gang.port.is_some())
    }

    /// Whether its task has to end because another one of the same job failed.
    pub fn ends_with_others(&self) -> bool {
        let keeps_going = self.spec.gang.as_ref().is_none_or(|gang| gang.keep_going);
        let failure = self.gang.as_ref().and_then(|gang| gang.failure.as_ref());
        failure.is_some_and(|(_, outcome)| !keeps_going || outcome.is_requeued())
    }
}
