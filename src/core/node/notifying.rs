//! Decides whether this node sends the notifications of a job.

use super::Node;
use crate::core::jobs::JobRecord;
use crate::model::id::JobId;
use crate::model::notify::Notification;

impl Node {
    /// The notification that this node has to send for a job. An end is only told when it is
    /// stored: until then, another home may decide on another one.
    #[doc(hidden)]
    pub fn due_notification(&self, job: JobId) -> Option<(&JobRecord, Notification)> {
        let record = self.jobs.find(job)?;
        let due = record.due_notification()?;
        let is_certain = !record.state.is_ended() || self.jobs.end_of(job).flatten().is_some();
        (is_certain && self.is_home_of(record)).then_some((record, due))
    }

    /// Whether a request for the start of a job continues although nothing is due: the job's end is
    /// not stored yet, or the job waits again. The request may have arrived, and must not be sent
    /// anew.
    #[doc(hidden)]
    pub fn keeps_notifying(&self, job: JobId) -> bool {
        let Some(record) = self.jobs.find(job) else { return false };
        let Some(notify) = &record.spec.notify else { return false };
        notify.has_url() && notify.done().next().is_none() && self.is_home_of(record)
    }

    pub(super) fn is_home_of(&self, record: &JobRecord) -> bool {
        let job = record.spec.id;
        record.copy_of.is_none() && self.jobs.is_confirmed(job) && self.replicas.is_home(job)
    }
}
