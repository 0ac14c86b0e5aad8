//! What a home knows about the writes of one job.

use crate::core::jobs::register::Writer;
use crate::core::jobs::{Effect as JobEffect, JobRecord};
use crate::model::id::NodeId;
use crate::model::task::TaskId;

/// After how many lost rounds a writer pauses. Two writers that both try again at once can outbid
/// each other for ever, so the one with the lower id lets the other finish.
const ROUNDS_IN_A_ROW: u32 = 3;

/// A job that this node writes to its register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub(super) writer: Writer,
    pub(super) role: Role,
    /// The record that was written last.
    pub(super) record: Box<JobRecord>,
    /// Effects that wait for that write.
    pub(super) current: Vec<JobEffect>,
    /// A later record, and the effects that wait for it.
    pub(super) next: Option<(Box<JobRecord>, Vec<JobEffect>)>,
    /// Nodes that do not hold the job any more, and may not know that.
    pub(super) former: Vec<NodeId>,
    /// Those that were told so with a record that has the URL for notifications.
    pub(super) former_with_url: Vec<NodeId>,
    /// A home that this node replaces although it is up: it has handed the job over, or does not
    /// know it because of an old disk.
    pub(super) relieves: Option<NodeId>,
    /// Whether it has raised its ballot above all of a lost partner.
    pub(super) has_leapt: bool,
    pub(super) tries: u32,
    /// How often a writer with a higher id has outbid this one since its last write.
    pub(super) lost_rounds: u32,
    /// The number of the submitter's latest wish that the jobs know.
    pub(super) wished: u64,
    /// The same for the record that was written last.
    pub(super) wished_in_record: u64,
    /// Counts the records that were written, and those of them that a majority has.
    pub(super) records_written: u64,
    pub(super) records_stored: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Role {
    /// It reads the register, to become the home or to find out whether it still is.
    Candidate,
    /// It writes that it is the home.
    Elect,
    /// It is the home.
    Home,
}

impl Entry {
    pub(super) fn new(writer: Writer, role: Role, record: Box<JobRecord>) -> Self {
        Self {
            writer,
            role,
            record,
            current: Vec::new(),
            next: None,
            former: Vec::new(),
            former_with_url: Vec::new(),
            relieves: None,
            has_leapt: false,
            tries: 0,
            lost_rounds: 0,
            wished: 0,
            wished_in_record: 0,
            records_written: 1,
            records_stored: 0,
        }
    }

    /// Whether the latest record may not be on a majority yet.
    pub(super) fn is_busy(&self) -> bool {
        self.writer.is_busy() || self.next.is_some()
    }

    /// Counts a lost round. If the writer has to pause, returns how often it has paused before.
    pub(super) fn lose_round(&mut self) -> Option<u32> {
        self.lost_rounds = self.lost_rounds.saturating_add(1);
        let pauses = self.lost_rounds.is_multiple_of(ROUNDS_IN_A_ROW);
        pauses.then(|| self.lost_rounds / ROUNDS_IN_A_ROW - 1)
    }

    /// Whether this node is the home but no holder, and so waits for a holder to replace it.
    pub(super) fn is_handed_over(&self, me: NodeId) -> bool {
        self.role == Role::Home && !self.record.holders.nodes.contains(&me)
    }

    /// Removes the offers that wait, and returns their tasks.
    pub(super) fn take_offers(&mut self) -> Vec<TaskId> {
        let later = self.next.iter_mut().flat_map(|(_, waiting)| waiting.extract_if(.., is_offer));
        let offers = self.current.extract_if(.., is_offer).chain(later);
        let task =
            |offer| if let JobEffect::Offer { task, .. } = offer { Some(task) } else { None };
        offers.filter_map(task).collect()
    }
}

pub(super) fn is_offer(effect: &mut JobEffect) -> bool {
    matches!(effect, JobEffect::Offer { .. })
}
