//! Carries out what `jobs/departure.rs` has decided.

use super::{Effect, Jobs};
use crate::core::jobs::Rejection;
use crate::core::jobs::departure::Fate;
use crate::model::change::JobChange;
use crate::model::control::Message;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::time::{Instant, WallTime};

impl Jobs {
    /// Does nothing unless this node is the job's home, and nothing the second time.
    pub(crate) fn apply_fate(
        &mut self,
        (job, fate): (JobId, Fate),
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.change((now, at), out, |this, out| {
            let entry = this.jobs.get_mut(&job).filter(|it| !it.unconfirmed && !it.awaits_home);
            let Some(entry) = entry.filter(|it| !it.record.cancelled) else { return };
            match fate {
                Fate::Continues => {}
                Fate::Moves(node) => {
                    entry.record.spec.need.node = Some(node);
                    // This stores the record, and asks for GPUs again.
                    let priority = Some(entry.record.spec.priority);
                    let change = JobChange { priority, ..JobChange::default() };
                    this.on_update(job, change, now, at, out);
                }
                Fate::Rejected(why) => this.reject_rest(job, Rejection::Refused { why }, at, out),
                Fate::Stops(why) => {
                    this.reject_rest(job, Rejection::Refused { why }, at, out);
                    this.on_cancel(job, false, at, out);
                }
            }
        });
    }

    /// Rejects a waiting job, or the elements of an array that have not started.
    fn reject_rest(&mut self, job: JobId, why: Rejection, at: WallTime, out: &mut Outbox<Effect>) {
        self.withdraw_batches(job, out);
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        match &mut entry.record.progress {
            None => {
                out.push(Effect::Control(Message::Withdraw { attempt: entry.record.attempt }));
                self.reject(job, why, at, out);
            }
            Some(progress) if progress.open() > 0 => {
                progress.rejection = Some(why);
                progress.cancel_rest();
                out.push(Effect::Store(Box::new(entry.record.clone())));
                out.push(Effect::Changed(job));
                self.finish_array(job, at, out);
            }
            Some(_) => {}
        }
    }
}
