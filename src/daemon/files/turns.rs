//! Lets one node at a time get a data set from this machine, so that the others can get it from
//! that one. A laptop mostly has the slowest link of a mesh.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::clock;
use crate::model::files::FileHash;
use crate::model::id::NodeId;
use crate::model::time::{Duration, Instant};

/// How long a node may take to begin when it is its turn.
const BEGINS_WITHIN: Duration = Duration::from_secs(5);

/// How long a node is named that has got the data. By then, its report says that it has it.
const NAMED_FOR: Duration = Duration::from_mins(10);

/// The data sets that nodes are getting from here, or have just got. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Turns(Arc<Mutex<BTreeMap<FileHash, Turn>>>);

#[derive(Debug, Default)]
struct Turn {
    /// The node that is about to begin, and until when.
    next: Option<(NodeId, Instant)>,
    /// The nodes that are getting it, once for each transfer.
    getting: Vec<NodeId>,
    /// The nodes that have got it, and until when they are named.
    done: BTreeMap<NodeId, Instant>,
}

/// Where a node should get a data set.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// It is the turn of another node.
    Wait,
    FromHere,
    From(Vec<NodeId>),
}

/// A node that is getting a data set.
pub(super) struct Getting {
    turns: Turns,
    data: FileHash,
    node: NodeId,
    pub(super) is_done: bool,
}

impl Turns {
    pub(super) fn ask(&self, data: FileHash, node: NodeId, now: Instant) -> Advice {
        let mut all = self.0.lock();
        all.retain(|_, turn| {
            turn.next.take_if(|(_, until)| *until <= now);
            turn.done.retain(|_, until| *until > now);
            turn.next.is_some() || !turn.getting.is_empty() || !turn.done.is_empty()
        });
        let turn = all.entry(data).or_default();
        turn.done.remove(&node);
        if !turn.done.is_empty() {
            return Advice::From(turn.done.keys().copied().collect());
        }
        let next = turn.next.iter().map(|(next, _)| next);
        if next.chain(&turn.getting).any(|other| *other != node) {
            return Advice::Wait;
        }
        // To ask again does not make its turn longer.
        turn.next.get_or_insert((node, now + BEGINS_WITHIN));
        Advice::FromHere
    }

    /// A node begins to get the data from here. `None` if no node has asked for its turn.
    pub(super) fn begin(&self, data: FileHash, node: NodeId) -> Option<Getting> {
        let mut all = self.0.lock();
        let turn = all.get_mut(&data)?;
        turn.next.take_if(|(next, _)| *next == node);
        turn.getting.push(node);
        Some(Getting { turns: self.clone(), data, node, is_done: false })
    }
}

impl Drop for Getting {
    fn drop(&mut self) {
        let mut all = self.turns.0.lock();
        let Some(turn) = all.get_mut(&self.data) else { return };
        if let Some(at) = turn.getting.iter().position(|node| *node == self.node) {
            turn.getting.remove(at);
        }
        match self.is_done {
            true => _ = turn.done.insert(self.node, clock::now() + NAMED_FOR),
            // It continues where it was, if it comes back.
            false => turn.next = Some((self.node, clock::now() + BEGINS_WITHIN)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::testing::node;

    #[tokio::test(start_paused = true)]
    async fn nodes_wait_for_the_first_one_unless_it_is_gone() {
        let (turns, data) = (Turns::default(), FileHash([1; 32]));
        let ask = |number, later| turns.ask(data, node(number), clock::now() + later);
        assert_eq!(ask(1, Duration::ZERO), Advice::FromHere);
        assert_eq!(ask(2, Duration::ZERO), Advice::Wait);
        let first = turns.begin(data, node(1));
        assert_eq!(ask(2, BEGINS_WITHIN), Advice::Wait);
        drop(first);
        assert_eq!(ask(2, BEGINS_WITHIN), Advice::FromHere);
        turns.begin(data, node(2)).unwrap().is_done = true;
        assert_eq!(ask(3, Duration::ZERO), Advice::From(vec![node(2)]));
        assert_eq!(ask(3, NAMED_FOR), Advice::FromHere);
    }
}
