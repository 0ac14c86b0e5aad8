//! Counts the time of a task that has a time limit, and the time without its home.

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::model::contact::ContactLimit;
use crate::model::task::{Outcome, TaskSpec, Unprepared, Warning};
use crate::model::time::{Duration, Instant, earliest};

/// A task with a time limit may be prepared for as long as that limit, and at least for so many
/// seconds. A download that hangs must not keep its GPUs for ever.
const PREPARING_SECS: u64 = 3600;

/// What is still to come: the signal before the time limit, and the limit with its seconds.
#[derive(Debug)]
pub(super) struct Timer {
    warning: Option<(Instant, Warning)>,
    limit: Option<(Instant, u64)>,
    /// When the home was last known to be the home, and how long the task continues without it.
    contact: Option<(Instant, ContactLimit)>,
    /// Whether the limit is that for installing packages or getting an image.
    is_preparing: bool,
    /// When the command began.
    since: Instant,
    /// The signal before the limit, also after it was sent.
    signal: Option<Warning>,
    /// The limit that the user has set while the command was prepared.
    changed: Option<Option<u64>>,
}

impl Timer {
    /// The command started `now`, or what prepares it.
    pub(super) fn new(command: &TaskSpec, now: Instant) -> Self {
        let begun = Self::begun(command, now);
        if !command.needs_installation() {
            return begun;
        }
        let secs = command.time_limit.map(|limit| limit.secs.max(PREPARING_SECS));
        let limit = secs.map(|secs| (now + Duration::from_secs(secs), secs));
        Self { warning: None, limit, is_preparing: true, ..begun }
    }

    pub(super) const fn is_preparing(&self) -> bool {
        self.is_preparing
    }

    /// The command was prepared, and begins `now`.
    pub(super) fn begin(&mut self, command: &TaskSpec, now: Instant) {
        let changed = self.changed;
        *self = Self { contact: self.contact, ..Self::begun(command, now) };
        changed.into_iter().for_each(|secs| self.set_limit(secs));
    }

    /// Replaces the limit of the command that runs. The signal before it may come a second time.
    pub(super) fn set_limit(&mut self, secs: Option<u64>) {
        if self.is_preparing {
            self.changed = Some(secs);
            return;
        }
        let at = |secs| self.since + Duration::from_secs(secs);
        let before = |(secs, it): (u64, Warning)| (at(secs.saturating_sub(it.before_secs)), it);
        self.warning = secs.zip(self.signal).map(before);
        self.limit = secs.map(|secs| (at(secs), secs));
    }

    fn begun(command: &TaskSpec, now: Instant) -> Self {
        let mut timer = Self {
            warning: None,
            limit: None,
            contact: command.contact_limit.map(|limit| (now, limit)),
            is_preparing: false,
            since: now,
            signal: command.time_limit.and_then(|limit| limit.warning),
            changed: None,
        };
        timer.set_limit(command.time_limit.map(|limit| limit.secs));
        timer
    }

    /// The home was last known to be the home at this time, if that was before the start.
    pub(super) fn without_home_since(self, at: Option<Instant>) -> Self {
        let contact = self.contact.map(|(now, limit)| (at.unwrap_or(now), limit));
        Self { contact, ..self }
    }

    /// The next command starts `now`. The task's contact with its home does not matter for that.
    pub(super) fn restart(&mut self, command: &TaskSpec, now: Instant) {
        *self = Self { contact: self.contact, ..Self::new(command, now) };
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let limits = [self.warning.map(|(at, _)| at), self.limit.map(|(at, _)| at)];
        earliest(limits.into_iter().chain([self.contact_deadline()]))
    }

    pub(super) fn contact_deadline(&self) -> Option<Instant> {
        self.contact.map(|(at, limit)| at + limit.time())
    }

    pub(super) fn contact_limit(&self) -> Option<ContactLimit> {
        self.contact.map(|(_, limit)| limit)
    }

    pub(super) fn home_confirmed(&mut self, at: Instant) {
        self.contact = self.contact.map(|(before, limit)| (before.max(at), limit));
    }

    /// Once, when the task has been without its home for too long: when its last process must have
    /// ended, and its outcome.
    pub(super) fn take_contact_limit(&mut self, now: Instant) -> Option<(Instant, Outcome)> {
        let (at, limit) = self.contact.take_if(|(at, limit)| *at + limit.time() <= now)?;
        let time = humantime::format_duration(limit.time());
        let why = format!("its node ended it after {time} without contact with its home");
        Some((at + limit.killed_after(), Outcome::Lost { why }))
    }

    /// The signal before the time limit, once, when it is due.
    pub(super) fn take_warning(&mut self, now: Instant) -> Option<Warning> {
        self.warning.take_if(|(at, _)| *at <= now).map(|(_, warning)| warning)
    }

    /// The seconds of the time limit, once, when it is reached.
    pub(super) fn take_limit(&mut self, now: Instant) -> Option<u64> {
        self.limit.take_if(|(at, _)| *at <= now).map(|(_, secs)| secs)
    }
}

/// The outcome of a task that was not prepared within so many seconds.
pub(super) fn unprepared_after(secs: u64) -> Outcome {
    let time = humantime::format_duration(Duration::from_secs(secs));
    let why = format!("its packages or its image were not ready after {time}");
    Outcome::unprepared(why, Unprepared::Request)
}

/// Sends the signal before the time limit to a command that is running.
pub(super) fn warn(command: Pid, warning: Warning) {
    // The home has checked the number.
    let Some(signal) = Signal::from_named_raw(warning.signal) else { return };
    if warning.command_only || kill_process_group(command, signal).is_err() {
        // Fails if the command is just ending.
        let _ = kill_process(command, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::task::TimeLimit;

    fn limited(limit: TimeLimit) -> TaskSpec {
        TaskSpec { time_limit: Some(limit), ..TaskSpec::default() }
    }

    #[test]
    fn the_signal_comes_before_the_limit_and_each_once() {
        let at = |secs| Instant::ZERO + Duration::from_secs(secs);
        let warning = Warning { signal: 10, before_secs: 90, command_only: false };
        let limit = TimeLimit { secs: 600, warning: Some(warning) };
        let mut timer = Timer::new(&limited(limit), at(1_000));
        assert_eq!(timer.deadline(), Some(at(1_510)));
        assert_eq!((timer.take_warning(at(1_509)), timer.take_limit(at(1_509))), (None, None));
        assert_eq!(timer.take_warning(at(1_510)), Some(warning));
        assert_eq!((timer.take_warning(at(1_599)), timer.take_limit(at(1_599))), (None, None));
        assert_eq!(timer.deadline(), Some(at(1_600)));
        assert_eq!(timer.take_limit(at(9_999)), Some(600));
        assert_eq!((timer.take_limit(at(9_999)), timer.deadline()), (None, None));
    }

    #[test]
    fn each_element_has_the_whole_time_limit_and_not_more_time_without_the_home() {
        let at = |secs| Instant::ZERO + Duration::from_secs(secs);
        let limit = Some(ContactLimit(100));
        let limited = limited(TimeLimit { secs: 60, warning: None });
        let command = TaskSpec { contact_limit: limit, ..limited };
        let mut timer = Timer::new(&command, at(1_000));
        timer.restart(&command, at(1_050));
        assert_eq!(timer.take_limit(at(1_109)), None);
        assert_eq!(timer.take_limit(at(1_110)), Some(60));
        assert_eq!(timer.contact_deadline(), Some(at(1_100)));
    }

    /// A late or repeated answer changes nothing.
    #[test]
    fn a_task_ends_some_time_after_the_last_contact() {
        let at = |secs| Instant::ZERO + Duration::from_secs(secs);
        let command = TaskSpec { contact_limit: Some(ContactLimit(100)), ..TaskSpec::default() };
        let mut timer = Timer::new(&command, at(1_000));
        timer.home_confirmed(at(1_050));
        timer.home_confirmed(at(1_020));
        assert_eq!(timer.deadline(), Some(at(1_150)));
        assert_eq!(timer.take_contact_limit(at(1_149)), None);
        let (kill_at, outcome) = timer.take_contact_limit(at(9_000)).unwrap();
        assert!(kill_at == at(1_175) && outcome.is_lost());
        assert_eq!((timer.take_contact_limit(at(9_999)), timer.deadline()), (None, None));
    }

    #[test]
    fn preparing_has_a_limit_of_its_own() {
        let at = |secs| Instant::ZERO + Duration::from_secs(secs);
        let packages = Some(b"uv.lock".to_vec().into());
        let command = TaskSpec { packages, ..limited(TimeLimit { secs: 8, warning: None }) };
        let mut timer = Timer::new(&command, at(0));
        assert_eq!(timer.deadline(), Some(at(PREPARING_SECS)));
        timer.begin(&command, at(7));
        assert_eq!(timer.deadline(), Some(at(15)));
    }

    #[test]
    fn no_limit_is_too_long() {
        let limit = TimeLimit { secs: u64::MAX, warning: None };
        let mut timer = Timer::new(&limited(limit), Instant::from_nanos(7));
        assert_eq!(timer.take_limit(Instant::from_nanos(u64::MAX - 1)), None);
    }
}
