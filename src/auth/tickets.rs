//! Remembers which machine used which ticket first, so that a copy of the ticket admits no other.
//!
//! A ticket is bound offline, so two machines can each bind a copy of the same one. Every member
//! therefore remembers which machine it saw first and refuses the others.
//!
//! Two members that cannot reach each other may each admit a different machine. The endorsements
//! that the machines carry then decide: the earlier one wins, even at a member that so far only
//! knew the later one. This way all members reach the same result, and a member that lost its
//! memory learns it from the next machine that connects.
//!
//! A member that may endorse can sign a time that is too early. Machines endorsed by the founder
//! therefore only give way to other machines endorsed by the founder. In the worst case a ticket
//! has twice as many users as it allows, but no rightful user is removed.
//!
//! Always true: a ticket for N machines has at most N users endorsed by the founder and N others;
//! there are at most [`USES_MAX`] uses in total.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::credential::{AuthError, TicketUse};
use super::lineage::TicketId;
use crate::model::id::NodeId;
use crate::model::order::Order as _;
use crate::model::time::WallTime;

/// Uses that are remembered: as many as a mesh has nodes. Beyond that, the tickets with the
/// earliest expiry are forgotten first.
const USES_MAX: usize = 16_384;

/// One machine that used a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Use {
    /// The machine's node id.
    pub node: NodeId,
    /// Whether a member that may admit others endorsed the use.
    pub endorsed: bool,
    /// Whether that member was the founder.
    #[serde(default)]
    pub by_founder: bool,
    /// When it was endorsed, or else first seen here.
    pub at: WallTime,
}

impl Use {
    /// Sort key: the smallest was first. Endorsed uses rank before uses that were only seen.
    fn rank(&self) -> (bool, WallTime, bool, NodeId) {
        (!self.endorsed, self.at, !self.by_founder, self.node)
    }
}

/// The machines that used one ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Used {
    /// When the ticket expires.
    pub expires: WallTime,
    /// The machines, in order of first use.
    pub by: Vec<Use>,
}

/// A ticket whose uses changed, to be stored; `None` if it was forgotten.
pub type TicketChange = (TicketId, Option<Used>);

/// All ticket uses that this member has seen.
#[derive(Clone, Debug, Default)]
pub struct Tickets {
    used: BTreeMap<TicketId, Used>,
    evicted: u64,
    changes: Vec<TicketChange>,
}

impl Tickets {
    /// Restores the uses that were stored.
    pub fn new(used: impl IntoIterator<Item = (TicketId, Used)>) -> Self {
        let mut tickets = Self { used: used.into_iter().collect(), ..Self::default() };
        tickets.make_room(None);
        tickets
    }

    /// The changes since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<TicketChange> {
        std::mem::take(&mut self.changes)
    }

    /// How many machines were admitted and later lost to an earlier user of their ticket.
    pub(super) fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Records that a machine used a ticket, or refuses it.
    pub(super) fn admit(
        &mut self,
        node: NodeId,
        ticket: &TicketUse,
        now: WallTime,
    ) -> Result<(), AuthError> {
        let new = Use {
            node,
            endorsed: ticket.endorsed.is_some(),
            by_founder: ticket.endorsed.is_some_and(|info| info.by_founder),
            at: ticket.endorsed.map_or(now, |info| info.at),
        };
        let limit = ticket.limit as usize;
        let mut by = self.used.get(&ticket.id).map_or_else(Vec::new, |used| used.by.clone());
        let worth = |one: &Use| (!one.by_founder, one.rank());
        match by.iter().position(|known| known.node == node) {
            Some(at) if worth(&by[at]) <= worth(&new) => return Ok(()),
            Some(at) => by[at] = new,
            // A new machine without an endorsement is never first, even if the clock was set back.
            None if !new.endorsed && by.len() >= limit => return Err(refusal(&by, ticket)),
            None => by.push(new),
        }
        by.order_by_key(Use::rank);
        let (mut all, mut by_founder) = (0, 0);
        let is_late = |one: &mut Use| {
            let before = if one.by_founder { by_founder } else { all };
            all += 1;
            by_founder += usize::from(one.by_founder);
            before >= limit
        };
        let late: Vec<Use> = by.extract_if(.., is_late).collect();
        if late.iter().any(|known| known.node == node) {
            return Err(refusal(&by, ticket));
        }
        self.evicted += late.len() as u64;
        let used = Used { expires: ticket.expires, by };
        self.changes.push((ticket.id, Some(used.clone())));
        self.used.insert(ticket.id, used);
        self.make_room(Some(ticket.id));
        Ok(())
    }

    /// The machines that are known to have used a ticket.
    pub(super) fn uses(&self, ticket: TicketId) -> &[Use] {
        self.used.get(&ticket).map_or(&[], |used| &used.by)
    }

    /// Whether this machine is known to have used this ticket.
    pub(super) fn knows(&self, node: NodeId, ticket: &TicketUse) -> bool {
        self.used.get(&ticket.id).is_some_and(|used| used.by.iter().any(|it| it.node == node))
    }

    /// Whether the founder may endorse one more machine with this ticket.
    pub(super) fn has_room(&self, node: NodeId, ticket: &TicketUse) -> bool {
        let by = self.used.get(&ticket.id).map_or(&[][..], |used| &used.by);
        let others = by.iter().filter(|known| known.by_founder && known.node != node);
        others.count() < ticket.limit as usize
    }

    /// Forgets tickets, except `but`, until there is room.
    fn make_room(&mut self, but: Option<TicketId>) {
        while self.used.values().map(|used| used.by.len()).sum::<usize>() > USES_MAX {
            let others = self.used.iter().filter(|(ticket, _)| Some(**ticket) != but);
            let Some(oldest) = others.min_by_key(|(_, used)| used.expires).map(|(id, _)| *id)
            else {
                return;
            };
            self.used.remove(&oldest);
            self.changes.push((oldest, None));
        }
    }
}

/// The error for a machine that comes too late.
fn refusal(by: &[Use], ticket: &TicketUse) -> AuthError {
    match by.first() {
        Some(first) if ticket.limit <= 1 => AuthError::TicketUsed { by: first.node },
        _ => AuthError::TicketUsedUp { limit: ticket.limit },
    }
}
