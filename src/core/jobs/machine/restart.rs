//! Starts a job again after it has failed or its node was lost, if its user allowed that.
//!
//! Nothing is started again before the earlier task has ended. If its node does not answer, that is
//! certain after a while only if the task has a [`ContactLimit`]: its node starts it only after
//! this home has confirmed that it still is the home, and ends it when that was too long ago.

use super::{Effect, Entry, Jobs};
use crate::core::jobs::{EarlierAttempt, JobState};
use crate::model::change::REQUEUES_MAX;
use crate::model::contact::ContactLimit;
use crate::model::exit_status::ExitStatus;
use crate::model::gang::Rendezvous;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Instant, WallTime};

/// After so many attempts to reach its node, about a minute, a cancelled job ends without it.
const CANCEL_TRIES: u32 = 12;

/// How a cancelled job ends whose node does not answer.
const CANCELLED: &str = "it was cancelled while its node did not answer; \
                         the node ends it when it is back";

/// How a job ends that never starts again, and whose node was expelled.
const EXPELLED: &str = "its node was expelled from the mesh; the task may still be running there";

/// The same if its node was temporary.
const TEMPORARY_GONE: &str = "its temporary node is gone: submit such jobs with --restart-on \
                              node-loss, or with --no-temporary";

impl Jobs {
    /// When a job, or a batch's elements, start again if their node does not answer until then.
    pub fn restarts_at(&self, job: JobId) -> Option<Instant> {
        let entry = self.jobs.get(&job)?;
        let outcome = lost(entry.contact_limit()?);
        let restarts = match entry.record.spec.gang {
            Some(_) => self.starts_again(job),
            None => entry.restarts_after(&outcome),
        };
        entry.gone_at().filter(|_| restarts)
    }

    /// An executor asks whether this node is still the home. The answer is sent when a majority of
    /// the job's holders agrees.
    pub(super) fn on_confirm_home(
        &mut self,
        task: TaskId,
        at: Instant,
        rendezvous: Rendezvous,
        (now, wall): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        if self.waits_for_others(task, (at, rendezvous), (now, wall), out) {
            return;
        }
        let Some(entry) = self.entry(task) else { return };
        // The first task of several may have been given up while others are running. If it started
        // now, the next attempt would not wait for its end.
        let has_ended = entry.record.gang.as_ref().is_some_and(|gang| gang.first_end.is_some());
        let state = &entry.record.state;
        if !has_ended && matches!(state, JobState::Starting { .. } | JobState::Running { .. }) {
            (entry.confirmed_at, entry.awaits_question) = (now, false);
            out.push(Effect::HomeConfirmed { task, at });
        }
    }

    /// Waits for GPUs again after an attempt that has ended.
    pub(super) fn restart(
        &mut self,
        job: JobId,
        ended: EarlierAttempt,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        if ended.outcome.is_requeued() && entry.record.spec.is_preemptible() {
            entry.record.count_interruption(ended.at);
            // It may give way any number of times, but its record has a limit.
            let earlier = &mut entry.record.earlier;
            if let Some(oldest) = earlier.iter().position(|it| it.outcome.is_requeued())
                && earlier.len() >= REQUEUES_MAX
            {
                earlier.remove(oldest);
            }
        }
        entry.record.earlier.push(ended);
        entry.avoids_since = None;
        entry.record.attempt = entry.record.attempt.next();
        // The next attempt gets a stream of its own. The executor learns from the number of the
        // attempt that the outcome is recorded.
        out.push(Effect::CloseStream(job));
        self.wait_again(job, 0, now, out);
    }

    /// Ends a job soon if it needs no answer of its node any more.
    pub(super) fn end_without_node(&mut self, job: JobId) {
        if self.jobs.get(&job).is_some_and(|it| it.ends_without_node()) && !self.starts_again(job) {
            self.set_due(job, Some(Instant::ZERO));
        }
    }
}

impl Entry {
    fn contact_limit(&self) -> Option<ContactLimit> {
        self.record.spec.task.as_ref()?.contact_limit
    }

    /// When no process of its task is left, if its node does not answer until then.
    pub(super) fn gone_at(&self) -> Option<Instant> {
        let is_cut_off = match self.record.state {
            JobState::Starting { .. } => self.offer_unanswered,
            JobState::Running { connected, .. } => !connected,
            _ => false,
        };
        let limit = self.contact_limit().filter(|_| is_cut_off)?;
        Some(self.confirmed_at + limit.gone_after())
    }

    /// How the job ends now if it waits no longer for its node, which does not answer. The user of
    /// a cancelled job does not have to wait for a node that may never come back: the job never
    /// starts again. If it does, its task `must_be_gone` first.
    pub(super) fn outcome_without_node(
        &self,
        must_be_gone: bool,
        is_expelled: bool,
        now: Instant,
    ) -> Option<Outcome> {
        if self.gone_at().is_some_and(|at| at <= now) {
            return self.contact_limit().map(lost);
        }
        let is_last_attempt = self.record.cancelled || self.contact_limit().is_none();
        let is_gone = self.gone_node.is_some() && self.gone_node == self.awaited_node();
        if (is_expelled || is_gone) && !must_be_gone && is_last_attempt {
            let why = if is_expelled { EXPELLED } else { TEMPORARY_GONE };
            return Some(Outcome::Lost { why: why.into() });
        }
        let is_given_up =
            self.ends_without_node() || self.is_stopped() && self.tries >= CANCEL_TRIES;
        (is_given_up && !must_be_gone).then(|| Outcome::Lost { why: CANCELLED.into() })
    }

    /// Whether its task has to end.
    pub(super) fn is_stopped(&self) -> bool {
        self.record.cancelled || self.record.ends_with_others()
    }

    /// Whether it is a part of a job over several nodes that has to end, and its node is down. How
    /// it ends does not matter then: the job has failed already, or was cancelled.
    fn ends_without_node(&self) -> bool {
        let is_cut_off = matches!(self.record.state, JobState::Running { connected: false, .. });
        let is_part = self.record.spec.gang.is_some();
        is_part && is_cut_off && self.is_stopped() && self.node_is_down && !self.unconfirmed
    }

    /// Whether the job, or a batch's elements, start again if their task has ended like this.
    pub(super) fn restarts_after(&self, outcome: &Outcome) -> bool {
        let record = &self.record;
        let is_fault_of_node = outcome.is_fault_of_node();
        // If only `--retries` is set, a lost GPU counts like a failure, but not as one of those.
        let status = match is_fault_of_node && record.spec.leaves_lost_nodes() {
            true => ExitStatus::Lost,
            false => ExitStatus::from(outcome),
        };
        let kind =
            |it: &Outcome| (it.is_fault_of_node(), ExitStatus::from(it) == ExitStatus::Requeued);
        let is_alike = |it: &&EarlierAttempt| kind(&it.outcome) == kind(outcome);
        let before = match &record.spec.batch {
            Some(batch) => batch.tries.after(status),
            None => record.earlier.iter().filter(is_alike).count(),
        };
        let may_start = !record.cancelled && !self.recalled && !self.lacks_results;
        may_start && before < record.spec.restarts_after(status)
    }
}

fn lost(limit: ContactLimit) -> Outcome {
    let time = humantime::format_duration(limit.time());
    Outcome::Lost { why: format!("its node did not answer for more than {time}") }
}
