//! Pauses all notifications to a host that gets too many. ntfy.sh bans an address that goes on.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::model::backoff::Backoff;
use crate::model::time::{Duration, Instant};

const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(10));

/// For each host: when the next request may go there, and how often it has refused in a row.
#[derive(Clone, Debug, Default)]
pub(super) struct Pauses(Arc<Mutex<BTreeMap<String, (Instant, u32)>>>);

impl Pauses {
    /// Until when a request has to wait. After a pause, only one may try.
    pub(super) fn wait(&self, host: &str, now: Instant) -> Option<Instant> {
        let mut hosts = self.0.lock();
        let (until, refusals) = hosts.get_mut(host)?;
        if now < *until {
            return Some(*until);
        }
        *until = now + PAUSE.wait(*refusals);
        None
    }

    /// A host has answered. `asked` is set if it has refused, and is the pause that it wants.
    pub(super) fn note(&self, host: &str, asked: Option<Duration>, now: Instant) {
        let mut hosts = self.0.lock();
        let refusals = hosts.remove(host).map_or(0, |(_, refusals)| refusals.saturating_add(1));
        hosts.retain(|_, (until, _)| now < *until + PAUSE.longest());
        if let Some(asked) = asked {
            let pause = asked.clamp(PAUSE.wait(refusals), PAUSE.longest());
            hosts.insert(host.to_owned(), (now + pause, refusals));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forty_refused_jobs_make_six_requests_in_a_minute() {
        let (pauses, mut requests) = (Pauses::default(), 0);
        for now in (0..60 * 40).map(|tries| Instant::ZERO + Duration::from_secs(tries / 40)) {
            assert_eq!(pauses.wait("example.org", now), None);
            if pauses.wait("ntfy.sh", now).is_none() {
                requests += 1;
                pauses.note("ntfy.sh", Some(Duration::ZERO), now);
            }
        }
        assert_eq!(requests, 6);
    }
}
