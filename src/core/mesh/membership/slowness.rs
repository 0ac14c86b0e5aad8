//! Notices that this node or its peers are slow, and stretches the waits by one factor. A slow mesh
//! then does less, instead of adding suspicions, dials and elections to its load.
//!
//! This follows the local health of Lifeguard (Dadgar, Phillips, Currey, 2018), but only what is
//! late counts. What never comes is a sign of a dead peer, which must be noticed in the usual time.

use super::Membership;
use crate::model::time::{Duration, Instant, earliest};

/// A delay from this length on counts, and each further one adds to the factor.
const LATE: Duration = Duration::from_millis(250);
pub(super) const FACTOR_MAX: u32 = 8;
/// The factor sinks by one in this time.
const SINK_EVERY: Duration = Duration::from_secs(4);
/// The longest time for which a slow answer keeps the factor from sinking.
const HOLD_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Slowness {
    /// The factor at the last delay that has set it, and from when on it sinks.
    peak: (u32, Instant),
    last_input: Instant,
}

impl Slowness {
    fn factor(&self) -> u32 {
        let sunk = self.last_input.since(self.peak.1).as_secs() / SINK_EVERY.as_secs();
        self.peak.0.saturating_sub(u32::try_from(sunk).unwrap_or(u32::MAX)).max(1)
    }

    /// One delay at most doubles the factor: a laptop that was closed is not slow.
    fn note(&mut self, delay: Duration, holds_for: Duration) {
        let wanted = (delay.div_duration_f32(LATE) as u32).saturating_add(1);
        if wanted >= self.factor() {
            let factor = wanted.min(2 * self.factor()).min(FACTOR_MAX);
            self.peak = (factor, self.peak.1.max(self.last_input + holds_for));
        } else if wanted == 1 {
            self.peak.1 = self.peak.1.min(self.last_input);
        }
    }
}

impl Membership {
    /// How many times as long as usual this node waits for others, and between its own attempts.
    pub(crate) fn patience(&self) -> u32 {
        self.slowness.factor()
    }

    /// Called before each input of the node, which has another timer at `also_due`. Returns for how
    /// long the node has not run although work was due. That time counts against no peer.
    pub(crate) fn notice_delay(&mut self, also_due: Option<Instant>, now: Instant) -> Duration {
        let last_input = std::mem::replace(&mut self.slowness.last_input, now);
        let due = earliest([self.deadline(), also_due]);
        let late = due.map(|due| now.since(due.max(last_input))).filter(|late| *late >= LATE);
        let Some(late) = late else { return Duration::ZERO };
        self.note_delay(late, Duration::ZERO);
        self.excuse(late, now);
        late
    }

    /// Half of a round trip may be the way to another continent and back. The next answer may take
    /// longer still, so the factor holds until that is due, or a quick one arrives.
    pub(crate) fn note_round_trip(&mut self, took: Duration) {
        self.note_delay(took / 2, HOLD_MAX.min(2 * took));
    }

    /// A higher factor also applies to the suspicions that have begun. Each step counts once for a
    /// suspicion, or a factor that rises and sinks would keep a dead node alive.
    fn note_delay(&mut self, delay: Duration, holds_for: Duration) {
        let before = self.patience();
        self.slowness.note(delay, holds_for);
        let patience = self.patience();
        // Its time for an answer was too short.
        self.probe.take_if(|_| patience > before);
        let step = self.suspect_for() / patience;
        for suspicion in self.suspects.values_mut().filter(|it| it.patience < patience) {
            suspicion.until = suspicion.until + step * (patience - suspicion.patience);
            suspicion.patience = patience;
        }
    }

    /// Gives suspects more time, and drops the probe: its answer may be waiting to be read.
    pub(super) fn excuse(&mut self, late: Duration, now: Instant) {
        self.probe = None;
        self.probe_at = self.probe_at.map(|at| at.max(now));
        self.suspects.values_mut().for_each(|it| it.until = it.until + late);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_factor_doubles_with_long_delays_and_sinks_without() {
        let mut slowness = Slowness::default();
        let factors = [100, 60_000, 300, 5_000, 5_000, 5_000].map(|ms| {
            slowness.note(Duration::from_millis(ms), Duration::ZERO);
            slowness.factor()
        });
        assert_eq!(factors, [1, 2, 2, 4, 8, 8]);
        slowness.last_input = slowness.last_input + SINK_EVERY * 7;
        assert_eq!(slowness.factor(), 1);
    }
}
