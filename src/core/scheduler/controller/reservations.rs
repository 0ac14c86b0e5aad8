//! Decides which waiting requests get a node reserved: the first request of each distinct need, and
//! at most one per user, so that one user with many large requests does not leave the whole mesh
//! idle.
//!
//! Tasks with a time limit may use reserved GPUs that are free now, if they end before the last of
//! the others becomes free (EASY backfilling, Lifka 1995). They do not delay the reserved request.
//!
//! Each walk through the queue makes all reservations again, in queue order. A reservation stays on
//! its node from the last walk as long as that node is suitable. See [`reserve`].

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::core::scheduler::placement::{FreeAt, GpuMap, Reserved, reserve};
use crate::core::scheduler::queue::{User, Waiting};
use crate::model::id::{GpuUuid, NodeId};
use crate::model::report::{Gpu, Report};
use crate::model::request::Need;
use crate::model::time::Instant;

/// The reservations of one walk through the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reservations {
    /// Reservations of the last walk: several nodes if the request needs several.
    before: BTreeMap<Need, Vec<NodeId>>,
    /// Reservations of this walk.
    nodes: BTreeMap<Need, Vec<NodeId>>,
    /// Who has a reservation.
    users: BTreeSet<User>,
    /// The reserved GPUs, and until when other tasks may use them, if at all.
    gpus: GpuMap<Option<Instant>>,
}

impl Reservations {
    /// Starts the next walk.
    pub(super) fn next(self) -> Self {
        Self { before: self.nodes, ..Self::default() }
    }

    /// A request was placed on this node. If the node was reserved for it, the reservation is used
    /// up; otherwise the next request with the same need inherits it.
    pub(super) fn placed(&mut self, need: &Need, node: NodeId) {
        if let Some(nodes) = self.before.get_mut(need) {
            nodes.retain(|reserved| *reserved != node);
        }
    }

    /// Whether a GPU is reserved and must not be used by others until `end`; `None` if nobody knows
    /// when they end.
    pub(super) fn keep(&self, node: NodeId, gpu: &GpuUuid, end: Option<Instant>) -> bool {
        let until = self.gpus.get(node, gpu);
        until.is_some_and(|until| end.is_none_or(|end| until.is_none_or(|until| until < end)))
    }

    /// Whether a request can still get a node reserved: it is the first with its need, and its user
    /// has no other reservation.
    pub(super) fn is_open_to(&self, Waiting { request, user, .. }: &Waiting) -> bool {
        !self.users.contains(user) && !self.nodes.contains_key(&request.need)
    }

    /// Reserves a node of `fleet` for each task of a waiting request, if [`Self::is_open_to`] it.
    /// Returns the first one.
    pub(super) fn reserve(
        &mut self,
        waiting: &Waiting,
        fleet: &[&Report],
        free_at: impl Fn(NodeId, &Gpu) -> FreeAt,
    ) -> Option<NodeId> {
        if !self.is_open_to(waiting) {
            return None;
        }
        let need = &waiting.request.need;
        let before = self.before.get(need).map_or(&[][..], Vec::as_slice);
        let mut fleet = Cow::Borrowed(fleet);
        let mut reserved: Vec<Reserved<'_>> = Vec::new();
        for rank in 0..=waiting.request.others.len() {
            if let Some(Reserved { node, .. }) = reserved.last() {
                fleet.to_mut().retain(|report| report.node != *node);
            }
            let taken = |node, gpu: &GpuUuid| self.gpus.holds(node, gpu);
            let before = before.get(rank).copied();
            reserved.push(reserve(need, &fleet, before, taken, &free_at)?);
        }
        let nodes: Vec<NodeId> = reserved.iter().map(|it| it.node).collect();
        let until = match reserved.iter().map(|it| it.free_at).max() {
            Some(FreeAt::Latest(until)) => Some(until),
            _ => None,
        };
        // If its GPUs are free, it waits for CPUs or memory. Others may use the GPUs until then.
        let waits_for_gpus =
            !need.machine.is_some() || reserved.iter().any(|it| it.free_at != FreeAt::Now);
        for Reserved { node, gpus, .. } in reserved.into_iter().filter(|_| waits_for_gpus) {
            gpus.iter().for_each(|gpu| self.gpus.insert(node, &gpu.uuid, until));
        }
        self.users.insert(waiting.user.clone());
        let first = nodes.first().copied();
        self.nodes.insert(need.clone(), nodes);
        first
    }

    /// The nodes that are reserved for the first request with this need.
    pub(super) fn nodes_for(&self, need: &Need) -> &[NodeId] {
        self.nodes.get(need).map_or(&[], Vec::as_slice)
    }

    /// The reserved nodes.
    #[cfg(test)]
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.nodes.values().flatten().copied().collect()
    }
}
