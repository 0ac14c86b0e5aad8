//! Terms only grow: a node never follows a lower term than before, and it never claims a term
//! twice, not even after a restart. Only a guest whose controller was expelled may go back.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::model::id::{Leadership, NodeId, Term};

use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    followed: BTreeMap<usize, Leadership>,
    claimed: BTreeMap<usize, Term>,
    /// Machines with the same identity as another. Each takes the other's claims for its own.
    twins: BTreeSet<usize>,
    expelled: BTreeSet<NodeId>,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Boots { machine } => _ = self.followed.remove(machine),
            Fact::OldDisk { machine } => _ = self.claimed.remove(machine),
            Fact::Copied { original, copy } => self.twins.extend([*original, *copy]),
            Fact::Expelled { node } => _ = self.expelled.insert(*node),
            Fact::Turn { machine, node, .. } => {
                let Some(leadership) = node.election().leadership() else { return Ok(()) };
                let before = self.followed.insert(*machine, leadership);
                if before == Some(leadership) {
                    return Ok(());
                }
                let may_go_back = !node.may_run_tasks(node.id())
                    && before.is_some_and(|it| self.expelled.contains(&it.controller));
                if before.is_some_and(|before| before > leadership) && !may_go_back {
                    return Err(format!("n{machine} follows {leadership:?} after {before:?}"));
                }
                if leadership.controller == node.id() && !self.twins.contains(machine) {
                    let before = self.claimed.insert(*machine, leadership.term);
                    if let Some(term) = before.filter(|term| *term >= leadership.term) {
                        return Err(format!("n{machine} claims {} after {term}", leadership.term));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
