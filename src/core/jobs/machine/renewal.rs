//! Renews the requests that only wait, in pages. These are the requests without a timer.
//!
//! A page is sent when the one before it was answered, so a slow controller gets fewer.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::{Effect, Entry, Jobs, REQUEST};
use crate::core::jobs::JobState;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::renewal::{PAGE_MAX, Page, Renewal};
use crate::model::request::WaitReason;
use crate::model::time::{Duration, Instant};

/// The time between an answer and the next page, which the controller has for new jobs.
const PAUSE: Duration = Duration::from_millis(20);

/// One round through the requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Round {
    /// When the next page is due, or the present one again.
    pub(super) at: Option<Instant>,
    /// The jobs of the present page and of later ones, each with whether the controller lacks it.
    rest: VecDeque<(JobId, bool)>,
    /// The number of the present page, and how often it was sent.
    number: u64,
    tries: u32,
}

impl Round {
    /// Begins anew with these jobs, or ends without any.
    pub(super) fn restart(&mut self, jobs: Vec<JobId>, now: Instant) {
        self.number += u64::from(std::mem::take(&mut self.tries) > 0);
        self.at = (!jobs.is_empty()).then(|| now + PAUSE);
        self.rest = jobs.into_iter().map(|job| (job, false)).collect();
    }
}

impl Entry {
    /// Whether its request has a place, is small, and does not change with time.
    pub(super) fn only_waits(&self) -> bool {
        self.record.key.is_some()
            && self.refused.is_empty()
            && self.excluded.is_empty()
            && self.avoided().is_empty()
            && self.record.spec.gang.is_none()
            && self.record.state != JobState::Waiting { reason: WaitReason::Full }
    }
}

impl Jobs {
    /// Notes whether the version of the controller reads pages.
    pub(crate) const fn set_uses_pages(&mut self, uses_pages: bool) {
        self.uses_pages = uses_pages;
    }

    /// Plans to repeat a request that was answered: the controller drops it otherwise.
    pub(super) fn renew_later(&mut self, job: JobId, now: Instant) {
        let later = now + REQUEST.longest();
        if self.uses_pages && self.jobs.get(&job).is_some_and(|entry| entry.only_waits()) {
            self.round.at.get_or_insert(later);
            self.set_due(job, None);
        } else {
            self.set_due(job, Some(later));
        }
    }

    /// Sends a page if one is due.
    pub(super) fn renew(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        if self.round.at.take_if(|at| *at <= now).is_none() {
            return;
        }
        if self.round.rest.is_empty() {
            self.round.restart(self.waiting(), now);
        }
        let Self { round, jobs, due, me, .. } = self;
        if round.rest.is_empty() {
            return;
        }
        let mut page = Page { number: round.number, ..Page::default() };
        for (job, is_missing) in round.rest.iter().take(PAGE_MAX) {
            let entry = jobs.get_mut(job).filter(|it| it.is_requesting() && !due.has(*job));
            let Some(entry) = entry else { continue };
            entry.expire_standing(now, out);
            let mut hasher = DefaultHasher::new();
            // Without the time that it has waited, which the controller counts itself.
            entry.request(*me, Instant::ZERO).hash(&mut hasher);
            match &entry.record.state {
                JobState::Waiting { reason } if *is_missing => {
                    page.whole.push((entry.request(*me, now), hasher.finish(), reason.clone()));
                }
                _ => page.listed.push((*job, entry.record.attempt.attempt, hasher.finish())),
            }
        }
        round.at = Some(now + REQUEST.wait(round.tries));
        round.tries = round.tries.saturating_add(1);
        out.push(Effect::Control(Renewal::Page(page).into_message()));
    }

    /// The controller has answered a page.
    pub(super) fn on_renewed(&mut self, number: u64, missing: &[JobId], now: Instant) {
        let round = &mut self.round;
        if number != round.number || round.tries == 0 || missing.len() > PAGE_MAX {
            return;
        }
        let page: Vec<_> = round.rest.drain(..PAGE_MAX.min(round.rest.len())).collect();
        for (job, was_whole) in page.into_iter().rev() {
            if !was_whole && missing.contains(&job) {
                round.rest.push_front((job, true));
            }
        }
        (round.number, round.tries) = (number + 1, 0);
        round.at = Some(now + if round.rest.is_empty() { REQUEST.longest() } else { PAUSE });
    }
}
