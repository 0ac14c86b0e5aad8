//! Decides which terms are believed. A liar that claims a very high term could otherwise leave no
//! number for the next controller, or make other nodes ignore the claims of its victim.

use crate::model::id::{Leadership, NodeId, Term};

/// By how much one member can raise the term of a node. Each change of the controller raises it by
/// one.
const STEP: u64 = 1 << 20;

/// The highest term that is believed after a larger step.
const TERM_MAX: u64 = 1 << 62;

/// The first member that has sent a term beyond [`STEP`], and that term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Witness(Option<(NodeId, Term)>);

impl Witness {
    /// Whether a node that knows the term `known` believes `heard`. `from` is the member that has
    /// sent it over a link; gossip has none. A large step needs two members, of which the claimant
    /// can be one. A new node has to believe the one that admits it.
    pub(super) fn believes(
        &mut self,
        known: Term,
        heard: Leadership,
        from: Option<NodeId>,
    ) -> bool {
        let Leadership { term: heard, controller } = heard;
        if heard.0 <= known.0.saturating_add(STEP) {
            return true;
        }
        let Some(from) = from.filter(|_| heard.0 <= TERM_MAX) else { return false };
        let before = self.0.replace((from, heard));
        known == Term(0)
            || from != controller
            || before.is_some_and(|(other, term)| other != from && term == heard)
    }
}
