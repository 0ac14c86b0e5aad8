//! Decides whether this node sends the notifications of a job.

use super::Node;
use crate::core::jobs::JobRecord;
use crate::model::id::{JobId, NodeId};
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

    /// Checks that this node may call the URL of a job. The owner and the URL in a record are
    /// claims of its last home, so the job's submitter must have signed them. `recognize` checks
    /// the submitter's credential, and returns the user that it names.
    ///
    /// # Errors
    /// The reason for the job's user.
    #[doc(hidden)]
    pub fn check_url(
        &self,
        record: &JobRecord,
        recognize: impl FnOnce(NodeId, &[u8]) -> Result<Option<String>, String>,
    ) -> Result<(), String> {
        let (spec, report) = (&record.spec, self.report());
        let Some(origin) = spec.origin else { return Ok(()) };
        let url = spec.notify.as_ref().and_then(|notify| notify.url.as_ref());
        let written = self.replicas.written(spec.id).and_then(|it| it.mandate.as_ref());
        let mandate = written.filter(|it| it.signer() == origin).map(|it| it.value());
        let Some(mandate) = mandate.filter(|mandate| {
            mandate.is_for(spec.id, spec.secret)
                && url.is_some_and(|url| mandate.has_url(url, spec.secret))
        }) else {
            return Err("the machine that submitted the job has not signed its URL".into());
        };
        if origin == self.me {
            return Ok(());
        }
        let user = recognize(origin, &mandate.proof)
            .map_err(|why| format!("the machine that submitted the job is not a member: {why}"))?;
        let account_on = user.is_none().then_some(origin);
        let owner = user.as_ref().unwrap_or(&mandate.owner);
        match self.may_notify(report, spec) && report.allows(account_on, owner) {
            true => Ok(()),
            false => Err(format!("{} does not run the jobs of {owner}", report.name)),
        }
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
