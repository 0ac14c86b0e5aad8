//! Decides which notification of a job is next.
//!
//! It follows from the record alone, so a restarted home and a new one continue where the record
//! says. The record of an ended job still changes until its notifications are done.

use super::{JobRecord, JobState};
use crate::model::notify::{Notification, NotificationStatus, Notifications, NotifyEvent};

impl JobRecord {
    /// The next notification to send. That of the end waits until that of the start is done.
    pub(crate) fn due_notification(&self) -> Option<Notification> {
        self.pending_notifications().next()
    }

    /// Whether the job has ended, and its home still has a notification to send.
    pub(crate) fn owes_notification(&self) -> bool {
        self.state.is_ended() && self.due_notification().is_some()
    }

    /// Whether the job has ended and nothing is left to send. No node acts on such a record.
    pub(crate) fn is_final(&self) -> bool {
        self.state.is_ended() && self.due_notification().is_none()
    }

    /// The notifications for the job's user, also those that were not tried yet.
    pub(crate) fn notifications(&self) -> Option<Notifications> {
        let mut shown = self.spec.notify.as_ref()?.shown.clone();
        shown.deliveries.retain(|it| it.state != NotificationStatus::Pending);
        shown.deliveries.extend(self.pending_notifications());
        Some(shown)
    }

    /// Records the result of a try. Returns false if that notification was done before.
    pub(super) fn record_notification(&mut self, tried: Notification) -> bool {
        let Some(notify) = &mut self.spec.notify else { return false };
        let deliveries = &mut notify.shown.deliveries;
        match deliveries.iter_mut().find(|it| it.event == tried.event) {
            Some(before) if before.state != NotificationStatus::Pending => return false,
            Some(before) => *before = tried,
            None => deliveries.push(tried),
        }
        self.forget_what_is_done();
        true
    }

    /// Removes the URL, which is a secret, and the mandate when the job has ended and nothing is
    /// left to send. Until then, the mandate proves to a new holder whose URL it may have to call.
    pub(super) fn forget_what_is_done(&mut self) {
        if !self.is_final() {
            return;
        }
        self.mandate = None;
        if let Some(notify) = &mut self.spec.notify {
            notify.url = None;
        }
    }

    fn pending_notifications(&self) -> impl Iterator<Item = Notification> {
        let notify = self.spec.notify.iter().filter(|notify| notify.url.is_some());
        notify.flat_map(|notify| {
            let Notifications { on, deliveries, .. } = &notify.shown;
            let find = move |event| deliveries.iter().find(|it| it.event == event).cloned();
            // A job waits again if its node cannot install what it needs.
            let has_started = self.has_started() || find(NotifyEvent::Start).is_some();
            let is_chosen = move |event: &NotifyEvent| {
                on.contains(event) || *event == NotifyEvent::Fail && on.contains(&NotifyEvent::End)
            };
            let events = has_started.then_some(NotifyEvent::Start).into_iter();
            let events = events.chain(self.last_event()).filter(is_chosen);
            let state = NotificationStatus::Pending;
            let untried = move |event| Notification { event, state, tries: 0, error: None };
            let all = events.map(move |event| find(event).unwrap_or_else(|| untried(event)));
            all.filter(move |notification| notification.state == state)
        })
    }

    fn has_started(&self) -> bool {
        let has_task = match &self.state {
            JobState::Running { .. } => true,
            JobState::Ended { started, .. } => started.is_some(),
            _ => false,
        };
        let has_element = self.progress.as_ref().is_some_and(|it| it.started.is_some());
        has_task || has_element || !self.earlier.is_empty()
    }

    fn last_event(&self) -> Option<NotifyEvent> {
        let is_failure = || !self.has_succeeded() && !self.was_called_off();
        let event = || if is_failure() { NotifyEvent::Fail } else { NotifyEvent::End };
        self.state.is_ended().then(event)
    }
}
