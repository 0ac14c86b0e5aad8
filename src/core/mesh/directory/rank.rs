//! Ranks the nodes that can become controller: always-on nodes first, then by operator priority,
//! join order and id.
//!
//! Only the first few are kept in order. The mesh needs no more than a controller and its standbys.

use std::cmp::Reverse;

use crate::model::id::NodeId;
use crate::model::report::{NO_SENIORITY, NodeState, Report};

/// How many nodes are kept in order. More than the number of standbys.
pub const RANKED_MAX: usize = 16;

/// The rank of a node; lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Standing {
    sleeps: bool,
    priority: Reverse<i32>,
    seniority: u64,
    node: NodeId,
}

impl Standing {
    /// The rank of an alive node. `None` if it is leaving or has no join order yet.
    pub(super) fn of(report: &Report) -> Option<Self> {
        let may_lead = report.state != NodeState::Leaving && report.seniority != NO_SENIORITY;
        may_lead.then_some(Self {
            sleeps: report.sleeps(),
            priority: Reverse(report.priority),
            seniority: report.seniority,
            node: report.node,
        })
    }
}

/// The best [`RANKED_MAX`] nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Ranked {
    first: Vec<Standing>,
}

impl Ranked {
    pub(super) fn first(&self) -> impl Iterator<Item = NodeId> {
        self.first.iter().map(|standing| standing.node)
    }

    /// Replaces the rank of one node. `all` are the current ranks; they are read only if needed.
    pub(super) fn replace(
        &mut self,
        before: Option<Standing>,
        after: Option<Standing>,
        all: impl Iterator<Item = Standing>,
    ) {
        if before.is_some_and(|before| self.first.binary_search(&before).is_ok()) {
            self.first.clear();
            all.for_each(|standing| self.insert(standing));
        } else if let Some(after) = after {
            self.insert(after);
        }
    }

    fn insert(&mut self, standing: Standing) {
        let at = self.first.partition_point(|before| *before < standing);
        if at < RANKED_MAX {
            self.first.insert(at, standing);
            self.first.truncate(RANKED_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn the_first_are_the_first_of_all(
            steps in proptest::collection::vec((0u8..40, 0i32..3, any::<bool>()), 0..200),
        ) {
            let (mut ranked, mut all) = (Ranked::default(), BTreeMap::new());
            for (node, priority, there) in steps {
                let node = NodeId([node; 32]);
                let priority = Reverse(priority);
                let standing = Standing { sleeps: false, priority, seniority: 1, node };
                let before = all.remove(&node);
                let after = there.then_some(standing);
                all.extend(after.map(|after| (node, after)));
                ranked.replace(before, after, all.values().copied());
                let mut expected: Vec<Standing> = all.values().copied().collect();
                expected.sort_unstable();
                expected.truncate(RANKED_MAX);
                prop_assert_eq!(&ranked.first, &expected);
            }
        }
    }
}
