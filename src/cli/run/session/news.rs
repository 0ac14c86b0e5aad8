//! What the user hears about an attached job: where it runs, why it waits, and that its node does
//! not answer.

use super::{Session, ranks};
use crate::api::{JobReason, JobStatus, JobView, messages};
use crate::cli::stderr;
use crate::client::failure::Diagnosis;
use crate::client::history::advice;
use crate::clock;
use crate::model::time::{Duration, Instant};

/// The shortest time between two reasons why a job waits.
const REASON_INTERVAL: Duration = Duration::from_secs(10);

/// How long a node may not answer before the user hears of it. A restarted daemon needs a moment to
/// reach the nodes again.
const SILENCE: Duration = Duration::from_secs(3);

impl Session<'_> {
    /// Follows whether the node of the job answers. Returns whether it does not.
    pub(super) fn follow_node(&mut self, job: &JobView) -> bool {
        let is_lost = matches!(job.cause, Some(JobReason::Unreachable { .. }));
        if is_lost && !self.is_loss_told {
            self.lost_at.get_or_insert_with(|| clock::now() + SILENCE);
        } else if !is_lost {
            self.lost_at = None;
            if std::mem::take(&mut self.is_loss_told) && !ranks::has_failed(job) && !self.quiet {
                self.message("the node is back");
            }
        }
        is_lost
    }

    /// Prints where the job runs or ran, once for each attempt.
    pub(super) fn tell_place(&mut self, job: &JobView) {
        let Some(node) = job.node_name.as_deref() else { return };
        if self.place_shown.replace(job.attempt) == Some(job.attempt) {
            return;
        }
        if self.quiet {
            return;
        }
        let on = match job.gpus.as_slice() {
            _ if job.gang.is_some() => ranks::places(job),
            [] => format!("{node}, no GPU"),
            gpus => format!("{node}{}", messages::on_gpus(job, gpus)),
        };
        let limit = self.time_limit.map(humantime::format_duration);
        let limit = limit.map_or_else(String::new, |limit| format!("; time limit {limit}"));
        let lacks = job.reason.as_ref();
        let lacks = lacks.filter(|_| matches!(job.cause, Some(JobReason::NotEnforced { .. })));
        let lacks = lacks.map_or_else(String::new, |lacks| format!("; {lacks}"));
        self.message(&format!("job {} runs on {on}{limit}{lacks}", job.id));
    }

    /// Whether the user is told how a job has ended, because its exit code says too little.
    pub(super) fn explains_end(&self, job: &JobView) -> bool {
        matches!(job.state, JobStatus::Rejected | JobStatus::Lost)
            || (job.state == JobStatus::Cancelled && self.place_shown.is_none())
            // The exit code does not say on which node.
            || (job.state == JobStatus::Failed && job.gang.is_some())
            || job.cause.as_ref().is_some_and(JobReason::is_from_node)
    }

    /// Names `gpuvine rerun`, except after a foreground command that has failed by itself.
    pub(super) async fn suggest_rerun(&self, job: &JobView) {
        if let Some(hint) = Diagnosis::of_output(job, &self.client).await.hint {
            stderr::hint(&hint);
        } else if (job.detached || self.explains_end(job))
            && let Some(hint) = advice::after_failure(job, &self.client).await
        {
            stderr::hint(&hint);
        }
    }

    /// When to print why the job waits. `None` if the user knows the reason already.
    pub(super) fn tell_at(&self) -> Option<Instant> {
        let is_slow =
            |job: &JobView| matches!(job.cause, Some(JobReason::Starting { first: Some(_), .. }));
        let job = self.job.as_ref();
        let job = job.filter(|job| job.state == JobStatus::Waiting || is_slow(job))?;
        (!self.quiet && job.reason != self.shown_reason).then_some(self.tell_at)
    }

    pub(super) fn tell_reason(&mut self) {
        if self.lost_at.take_if(|at| *at <= clock::now()).is_some() {
            self.is_loss_told = true;
            let reason = self.job.as_ref().and_then(|job| job.reason.clone());
            if let Some(reason) = reason.filter(|_| !self.quiet) {
                self.message(&reason);
            }
            return;
        }
        if let Some(job) = &self.job {
            self.tell_at = clock::now() + REASON_INTERVAL;
            self.shown_reason.clone_from(&job.reason);
            self.message(&messages::with_reason(&messages::job_state(job), job));
        }
    }
}
