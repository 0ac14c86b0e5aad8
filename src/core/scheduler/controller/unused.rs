//! Counts how long users have kept GPUs with grants, before any task used them. That is GPU time,
//! too: otherwise a home that never uses its grants would always be first in the queue.

use std::collections::BTreeMap;

use super::Granted;
use crate::core::scheduler::queue::User;
use crate::model::terms::FORGOTTEN_PART;
use crate::model::time::{Duration, Instant};

/// Most users that are counted. The one with the least time makes room.
const USERS_MAX: usize = 1_024;

/// When a part of the time is forgotten, as for the time of tasks.
const FORGET_EVERY: Duration = Duration::from_hours(1);

/// The time of open grants, by user.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Unused {
    users: BTreeMap<User, Duration>,
    counted: Instant,
    forgotten: Instant,
}

impl Unused {
    pub(super) fn new(now: Instant) -> Self {
        Self { users: BTreeMap::new(), counted: now, forgotten: now }
    }

    /// Counts the time since the last call for these grants, which were open during all of it.
    pub(super) fn count<'a>(&mut self, open: impl Iterator<Item = &'a Granted>, now: Instant) {
        let time = now.since(std::mem::replace(&mut self.counted, now));
        for granted in open.filter(|_| !time.is_zero()) {
            let time = time.saturating_mul(granted.grant.value().gpus.len() as u32);
            match self.users.get_mut(&granted.user) {
                Some(sum) => *sum = sum.saturating_add(time),
                None => _ = self.users.insert(granted.user.clone(), time),
            }
        }
        while self.users.len() > USERS_MAX {
            let least = self.users.iter().min_by_key(|(_, time)| **time);
            let Some(least) = least.map(|(user, _)| user.clone()) else { break };
            self.users.remove(&least);
        }
        if now.since(self.forgotten) >= FORGET_EVERY {
            self.forgotten = now;
            self.users.values_mut().for_each(|time| *time -= *time / FORGOTTEN_PART);
        }
    }

    /// The whole seconds of each user.
    pub(super) fn seconds(&self) -> impl Iterator<Item = (User<&str>, u64)> {
        self.users.iter().map(|((node, name), time)| ((*node, name.as_str()), time.as_secs()))
    }
}
