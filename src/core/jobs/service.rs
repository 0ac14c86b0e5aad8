//! What the record of an array says if that is a version of a service.

use super::{JobRecord, JobSpec, JobState, Rejection};
use crate::model::exit_status::ExitStatus;
use crate::model::service::{Cause, Service};
use crate::model::task::Outcome;
use crate::model::text::shorten;

impl JobSpec {
    #[doc(hidden)]
    pub fn service(&self) -> Option<&Service> {
        self.details().service.as_deref()
    }

    pub(super) fn service_mut(&mut self) -> Option<&mut Service> {
        self.command_line.as_mut()?.details.service.as_deref_mut()
    }
}

impl JobRecord {
    /// Counts the end of a replica as a failure, unless something else has ended it.
    pub(super) fn count_failure(&mut self, replica: &Self) {
        let Some((service, batch)) = self.spec.service_mut().zip(replica.spec.batch.as_ref())
        else {
            return;
        };
        let not_started =
            |why: Option<&String>| Cause::NotStarted(why.map(|why| shorten(why.clone(), 300)));
        let cause = match &replica.state {
            _ if replica.cancelled => return,
            JobState::Ended { outcome: Outcome::Batch { ended }, .. } => {
                match ended.first().map(|element| element.status) {
                    Some(status @ (ExitStatus::Code(_) | ExitStatus::Signal(_))) => {
                        Cause::Ended(status)
                    }
                    _ => return,
                }
            }
            JobState::Ended { outcome, .. } if outcome.is_requeued() => return,
            JobState::Ended { outcome: Outcome::Failed { why, .. }, .. }
            | JobState::Rejected { why: Rejection::Refused { why }, .. } => not_started(Some(why)),
            JobState::Rejected { why: Rejection::TooManyAttempts { why, .. }, .. } => {
                not_started(why.as_ref())
            }
            JobState::Rejected { .. } => not_started(None),
            _ => return,
        };
        service.fail(batch.first, cause);
    }
}
