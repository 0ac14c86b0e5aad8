//! Keeps requests in the queue while their homes repeat them, singly or in pages.

use super::Queue;
use crate::model::id::NodeId;
use crate::model::renewal::{Fingerprint, PAGE_MAX};
use crate::model::task::AttemptId;
use crate::model::time::{Duration, Instant};

/// A request is kept so much longer for each page of its home. A home sends a page only when the
/// one before was answered, so a slow controller would otherwise drop requests before their turn.
const PAGE_TTL: Duration = Duration::from_secs(10);

impl Queue {
    /// Names the version of a request in the queue, until another replaces it.
    pub(crate) fn set_fingerprint(&mut self, attempt: AttemptId, version: Fingerprint) {
        self.fingerprints.insert(attempt, version);
    }

    /// Makes all requests of a home count as missing in its next pages.
    pub(crate) fn forget_fingerprints(&mut self, home: NodeId) {
        if self.homes.contains_key(&home) {
            let all = self.lines.values().flat_map(|line| line.values());
            for waiting in all.filter(|waiting| waiting.home == home) {
                self.fingerprints.remove(&waiting.request.attempt);
            }
        }
    }

    /// Counts a home's request as repeated. Returns false if this version of it is not here.
    pub(crate) fn renew(
        &mut self,
        (attempt, version): (AttemptId, Fingerprint),
        home: NodeId,
        now: Instant,
    ) -> bool {
        let is_same = self.fingerprints.get(&attempt) == Some(&version);
        let waiting = self.find_mut(attempt).filter(|it| is_same && it.home == home);
        waiting.map(|waiting| waiting.asked = now).is_some()
    }

    /// Drops the requests that were not repeated for this time, and that for their home's pages.
    pub(crate) fn drop_unrepeated(&mut self, ttl: Duration, now: Instant) {
        let counts = self.homes.clone();
        self.remove_if(|waiting| {
            let pages = counts.get(&waiting.home).map_or(0, |count| count / PAGE_MAX);
            now.since(waiting.asked) > ttl + PAGE_TTL * pages as u32
        });
    }
}
