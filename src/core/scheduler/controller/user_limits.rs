//! Counts each user's GPUs during a walk through the queue, and limits them.
//!
//! A user is the same as for the order of the queue. A request over the limit waits without holding
//! up others: it gets no reservation, and does not count as ahead of them. After a change of the
//! controller, a user may have more for a moment, until reports show what the last one granted.
//!
//! A task that shares a GPU counts with its part of the memory. How large that is depends on the
//! GPU that it gets, so it may start as long as its user has less than the limit.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{Fleet, Granted};
use crate::core::scheduler::queue::{GPU_SECS, User, Waiting};
use crate::model::control::ResourceRequest;
use crate::model::report::{ALL_USERS, Report};
use crate::model::request::{Need, UserLimit};
use crate::model::user_rule::UserRules;

/// The limits, and how many GPUs users have, for one walk through the queue.
pub(super) struct UserLimits<'a> {
    limits: Option<&'a BTreeMap<String, u32>>,
    rules: Option<&'a UserRules>,
    /// In the unit of [`Fleet::gpus_in_use`]. Empty if there are no limits.
    used: BTreeMap<User<&'a str>, u64>,
}

impl<'a> UserLimits<'a> {
    pub(super) fn new(fleet: &'a Fleet<'_>, granted: impl Iterator<Item = &'a Granted>) -> Self {
        let mut used = BTreeMap::new();
        let rules = fleet.rules.filter(|rules| rules.values().any(|rule| rule.gpus.is_some()));
        if fleet.gpus_per_user.is_some() || rules.is_some() {
            for (user, gpus) in fleet.gpus_in_use(granted) {
                *used.entry(user).or_default() += gpus;
            }
        }
        Self { limits: fleet.gpus_per_user, rules, used }
    }

    /// Most GPUs that the user of a request may have at once.
    pub(super) fn limit(&self, waiting: &Waiting) -> Option<u32> {
        let names = [waiting.user.1.as_str(), ALL_USERS];
        let of_admins = names.iter().find_map(|name| self.rules?.get(*name)?.gpus);
        let of_founder = || names.iter().find_map(|name| self.limits?.get(*name).copied());
        of_admins.or_else(of_founder).filter(|limit| *limit != u32::MAX)
    }

    /// Set if the user of a request would have too many GPUs with it.
    pub(super) fn reached(&self, waiting: &Waiting) -> Option<UserLimit> {
        let (limit, gpus) = (self.limit(waiting)?, waiting.request.gpus());
        let used = self.used.get(&waiting.user()).copied().unwrap_or(0);
        // A part of the last one is enough, if it shares them.
        let shared = waiting.request.need.shared;
        let whole = gpus.saturating_sub(shared.into());
        let more = u64::from(whole) * GPU_SECS + u64::from(shared);
        let is_reached = gpus > 0 && used + more > u64::from(limit) * GPU_SECS;
        let used = u32::try_from(used.div_ceil(GPU_SECS)).unwrap_or(u32::MAX);
        is_reached.then_some(UserLimit { used, limit })
    }

    /// The nodes on which a request would not give its user too many GPUs.
    pub(super) fn open<'b>(
        &self,
        waiting: &Waiting,
        nodes: &'b [&'b Report],
    ) -> Cow<'b, [&'b Report]> {
        let Some(limit) = self.limit(waiting) else { return nodes.into() };
        if self.reached(waiting).is_some() {
            return Cow::default();
        }
        if !waiting.request.need.exclusive {
            return nodes.into();
        }
        let used = self.used.get(&waiting.user()).copied().unwrap_or(0);
        let tasks = 1 + waiting.request.others.len();
        let more = |node: &Report| (node.gpus.len() * tasks) as u64 * GPU_SECS;
        let is_open = |node: &&&Report| used + more(node) <= u64::from(limit) * GPU_SECS;
        nodes.iter().filter(is_open).copied().collect::<Vec<_>>().into()
    }

    /// The request, without the GPUs that it can use but does not need, if its user may not have so
    /// many.
    pub(super) fn within_limit<'b>(&self, waiting: &'b Waiting) -> Cow<'b, ResourceRequest> {
        let request = &waiting.request;
        let (Some(most), Some(limit)) = (request.need.gpus_most, self.limit(waiting)) else {
            return Cow::Borrowed(request);
        };
        let used = self.used.get(&waiting.user()).copied().unwrap_or(0);
        let left = (u64::from(limit) * GPU_SECS).saturating_sub(used) / GPU_SECS;
        let most = most.min(u32::try_from(left).unwrap_or(u32::MAX));
        let need = Need { gpus_most: Some(most), ..request.need.clone() };
        Cow::Owned(ResourceRequest { need, ..request.clone() })
    }

    /// A request gets so many GPUs.
    pub(super) fn granted(&mut self, waiting: &'a Waiting, gpus: usize) {
        if self.limits.is_some() || self.rules.is_some() {
            *self.used.entry(waiting.user()).or_default() += gpus as u64 * GPU_SECS;
        }
    }
}
