//! Keeps the results of notifications in the records of jobs.

use super::{Effect, Jobs};
use crate::core::jobs::JobRecord;
use crate::model::id::JobId;
use crate::model::notify::Notification;
use crate::model::outbox::Outbox;

impl Jobs {
    pub(super) fn on_notified(
        &mut self,
        job: JobId,
        tried: Notification,
        out: &mut Outbox<Effect>,
    ) {
        let entry = self.jobs.get_mut(&job).filter(|entry| !entry.unconfirmed);
        if let Some(entry) = entry
            && entry.record.record_notification(tried)
        {
            out.push(Effect::Store(Box::new(entry.record.clone())));
            out.push(Effect::Changed(job));
        }
    }

    /// The home of a job that was submitted here tells how far the notifications are. Nothing else
    /// in a copy changes after the job has ended.
    pub(super) fn on_notified_elsewhere(&mut self, later: JobRecord, out: &mut Outbox<Effect>) {
        let job = later.spec.id;
        let Some(copy) = self.jobs.get_mut(&job).map(|entry| &mut entry.record) else { return };
        let is_new = later.state.is_ended() && later.spec.notify != copy.spec.notify;
        if is_new && copy.copy_of.is_some() && copy.owes_notification() {
            copy.spec.notify = later.spec.notify;
            out.push(Effect::Store(Box::new(copy.clone())));
            out.push(Effect::Changed(job));
        }
    }
}
