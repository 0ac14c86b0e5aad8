//! Measures for how long connections wait for a replica. No decision depends on the result.

use crate::model::time::{Duration, Instant};

/// A waiting caller repeats its question to the home, so a shorter break does not end a wait.
const BREAK_MAX: Duration = Duration::from_secs(1);

/// The present or the latest time in which at least one connection was waiting.
#[derive(Debug, Default)]
pub(super) struct Wait {
    period: Option<(Instant, Instant)>,
    goes_on: bool,
}

impl Wait {
    pub(super) fn observe(&mut self, is_waiting: bool, now: Instant) {
        match &mut self.period {
            Some((_, end)) if self.goes_on || is_waiting && now.since(*end) < BREAK_MAX => {
                *end = now;
            }
            period if is_waiting => *period = Some((now, now)),
            _ => {}
        }
        self.goes_on = is_waiting;
    }

    pub(super) fn millis(&self) -> Option<u64> {
        self.period.map(|(start, end)| end.since(start).as_millis() as u64)
    }
}
