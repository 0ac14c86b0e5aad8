//! Brings a job to its end when most of its holders are expelled.
//!
//! Such a job never has a majority again, and the expelled holders may have started it without
//! telling the others. So nothing more of the job starts (`jobs/departure.rs`), and its holders
//! never change. Its home, or its submitter, writes to the holders that are left, so that running
//! tasks end as usual. No other holder takes the job over, because its record may be an old one.

use super::{Effect, Entry, JobInput, Replicas};
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::time::Instant;

impl Replicas {
    pub(super) fn on_expelled(&mut self, node: NodeId, now: Instant, out: &mut Outbox<Effect>) {
        self.expelled.insert(node);
        let is_affected = |it: &&mut Entry| it.writer.holders().are_mostly(&self.expelled);
        for task in self.entries.values_mut().filter(is_affected).flat_map(Entry::take_offers) {
            out.push(Effect::Tell(JobInput::NotOffered { task }));
        }
        for job in self.followed().map(|(job, _)| job).collect::<Vec<_>>() {
            self.lose_if_expelled(job, out);
        }
        self.on_lost(node, now, out);
    }

    /// Whether this node writes the record of a job, and most of its holders are expelled.
    pub(crate) fn has_lost_majority(&self, job: JobId) -> bool {
        self.holders(job).is_some_and(|holders| holders.are_mostly(&self.expelled))
    }

    /// Stops waiting for the expelled holders of such a job, if this node may.
    pub(super) fn do_without_expelled(
        &mut self,
        job: JobId,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let me = self.first.node;
        let is_home = self.is_home(job) || self.held.latest(job).is_some_and(|it| it.home == me);
        let is_own = |it: &&mut Entry| is_home || it.record.spec.origin == Some(me);
        let Some(Entry { writer, .. }) = self.entries.get_mut(&job).filter(is_own) else { return };
        let expelled = writer.holders().all().filter(|it| self.expelled.contains(it)).collect();
        if let Some(progress) = writer.do_without(expelled) {
            self.on_progress(job, progress, None, now, out);
        }
    }
}
