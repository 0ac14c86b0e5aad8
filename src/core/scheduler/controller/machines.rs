//! The CPUs and the memory of nodes that are kept for tasks during one walk through the queue.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::Granted;
use crate::model::id::NodeId;
use crate::model::machine_need::MachineNeed;
use crate::model::report::Report;
use crate::model::request::Need;

/// What open grants, and requests that come first, take of each node. Reports show the rest.
#[derive(Clone, Debug, Default)]
pub(super) struct Machines(BTreeMap<NodeId, MachineNeed>);

impl<'a> FromIterator<&'a Granted> for Machines {
    fn from_iter<T: IntoIterator<Item = &'a Granted>>(granted: T) -> Self {
        let mut machines = Self::default();
        for Granted { grant, machine, .. } in granted {
            machines.keep(grant.value().node, *machine);
        }
        machines
    }
}

impl Machines {
    /// Keeps a part of a node for a request.
    pub(super) fn keep(&mut self, node: NodeId, need: MachineNeed) {
        if need.is_some() {
            let kept = self.0.entry(node).or_default();
            *kept = kept.and(need);
        }
    }

    /// The nodes with so many CPUs and so much memory left. Costs nothing if none are needed.
    pub(super) fn with_room<'a, 'b>(
        &self,
        need: &Need,
        fleet: &'a [&'b Report],
    ) -> Cow<'a, [&'b Report]> {
        let share = need.memory_bytes.filter(|_| need.shared);
        if !need.machine.is_some() && share.is_none() {
            return fleet.into();
        }
        let has_room = |report: &&&Report| {
            let kept = self.0.get(&report.node).copied().unwrap_or_default();
            report.takes(need.machine, share).fits(report.machine_left().without(kept))
        };
        fleet.iter().filter(has_room).copied().collect::<Vec<_>>().into()
    }
}
