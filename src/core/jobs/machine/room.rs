//! Limits how many unfinished jobs a home has, and shares this room between their owners.

use std::collections::{BTreeMap, BTreeSet};

use super::Jobs;
use crate::core::jobs::JobSpec;
use crate::model::id::{JobId, NodeId};
use crate::model::task::TaskSpec;

/// Most jobs of one home that have not ended. Further jobs are not accepted.
pub const UNENDED_MAX: usize = 10_000;

/// Most bytes of commands and variables in the records that other nodes hold for this home. They
/// accept up to 32 MiB from each node, and new holders need some room.
const COPIED_MAX: usize = 24 * 1024 * 1024;

/// What each record has besides those.
const OTHERS: usize = 2 * 1024;

/// If only one owner has jobs, they can take four fifths of the room, the next one four fifths of
/// the rest.
const SHARE: usize = 4;

/// The jobs of each owner that have not ended, without parts of others. Owners of jobs from
/// another node count apart: they may only have the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Unended {
    owners: BTreeMap<(Option<NodeId>, String), Taken>,
    /// Those that may have to wait for others.
    pub(super) dependent: BTreeSet<JobId>,
    pub(super) services: BTreeSet<JobId>,
}

/// What the jobs of one owner take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Taken {
    jobs: usize,
    /// See [`COPIED_MAX`].
    copied: usize,
}

impl Unended {
    pub(super) fn add(&mut self, spec: &JobSpec, me: NodeId) {
        if !spec.is_part() {
            let taken = self.owners.entry(owner(spec, me)).or_default();
            taken.jobs += 1;
            self.services.extend(spec.service().map(|_| spec.id));
            self.dependent.extend((!spec.start.after.is_empty()).then_some(spec.id));
            taken.copied += copied(spec);
        }
    }

    pub(super) fn remove(&mut self, spec: &JobSpec, me: NodeId) {
        self.dependent.remove(&spec.id);
        self.services.remove(&spec.id);
        let owner = owner(spec, me);
        if !spec.is_part()
            && let Some(taken) = self.owners.get_mut(&owner)
        {
            taken.jobs -= 1;
            taken.copied -= copied(spec);
            if taken.jobs == 0 {
                self.owners.remove(&owner);
            }
        }
    }
}

fn copied(spec: &JobSpec) -> usize {
    let task = spec.task.as_ref().filter(|_| spec.origin.is_some());
    task.map_or(0, |task| task.size() + OTHERS)
}

fn owner(spec: &JobSpec, me: NodeId) -> (Option<NodeId>, String) {
    (spec.origin.filter(|node| *node != me), spec.owner.clone())
}

impl Jobs {
    /// The number of jobs that have not ended. An array counts as one.
    pub fn unended(&self) -> usize {
        self.unended.owners.values().map(|taken| taken.jobs).sum()
    }

    /// How many of them this owner has submitted on this node.
    pub fn unended_of(&self, owner: &str) -> usize {
        self.taken_by(owner).jobs
    }

    fn taken_by(&self, owner: &str) -> Taken {
        self.unended.owners.get(&(None, owner.to_owned())).copied().unwrap_or_default()
    }

    /// Whether another job of this owner can be accepted. An owner can have [`SHARE`] times as many
    /// jobs as there is room left, so that nobody takes the room of all others. Switches share
    /// their buffers in the same way (Choudhury and Hahne, "Dynamic queue length thresholds",
    /// 1998).
    pub fn has_room_for(&self, owner: &str) -> bool {
        self.unended_of(owner) < SHARE * UNENDED_MAX.saturating_sub(self.unended())
    }

    /// Whether other nodes can hold the record of another job of this owner. The same rule.
    pub fn has_room_to_copy(&self, owner: &str, task: &TaskSpec) -> bool {
        let all: usize = self.unended.owners.values().map(|taken| taken.copied).sum();
        let size = task.size() + OTHERS;
        self.taken_by(owner).copied + size < SHARE * COPIED_MAX.saturating_sub(all + size)
    }
}
