//! Timers, one for each key.

use std::collections::{BTreeMap, BTreeSet};

use super::time::Instant;

/// When something is due for each key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Timers<K: Ord> {
    order: BTreeSet<(Instant, K)>,
    due: BTreeMap<K, Instant>,
}

impl<K: Ord> Default for Timers<K> {
    fn default() -> Self {
        Self { order: BTreeSet::new(), due: BTreeMap::new() }
    }
}

impl<K: Ord + Copy> Timers<K> {
    /// Sets the timer of a key, or removes it.
    pub fn set(&mut self, key: K, at: Option<Instant>) {
        let before = match at {
            Some(at) => self.due.insert(key, at),
            None => self.due.remove(&key),
        };
        if let Some(before) = before {
            self.order.remove(&(before, key));
        }
        self.order.extend(at.map(|at| (at, key)));
    }

    /// Moves the timer of a key to this time, if it has a later one.
    pub(crate) fn hasten(&mut self, key: K, at: Instant) {
        if self.due.get(&key).is_some_and(|due| *due > at) {
            self.set(key, Some(at));
        }
    }

    /// Whether a key has a timer.
    pub fn has(&self, key: K) -> bool {
        self.due.contains_key(&key)
    }

    /// When the first one is due.
    pub fn next(&self) -> Option<Instant> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Removes and returns the first one, if it is due.
    pub fn pop(&mut self, now: Instant) -> Option<K> {
        let (_, key) = self.order.first().copied().filter(|(at, _)| *at <= now)?;
        self.set(key, None);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_one_timer_and_is_due_once() {
        let at = |secs: u64| Instant::from_nanos(secs * 1_000_000_000);
        let mut timers = Timers::default();
        timers.set('a', Some(at(1)));
        timers.set('b', Some(at(2)));
        timers.set('a', Some(at(3)));
        assert_eq!((timers.next(), timers.pop(at(1))), (Some(at(2)), None));
        assert_eq!(
            [timers.pop(at(3)), timers.pop(at(3)), timers.pop(at(3))],
            [Some('b'), Some('a'), None]
        );
        timers.set('a', Some(at(1)));
        timers.set('a', None);
        assert!(!timers.has('a') && timers.next().is_none());
    }
}
