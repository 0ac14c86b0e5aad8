//! Counts the GPUs of users and groups during a walk through the queue, and limits them.
//!
//! A user is the same as for the order of the queue. A request over the limit waits without holding
//! up others: it gets no reservation, and does not count as ahead of them. After a change of the
//! controller, a user may have more for a moment, until reports show what the last one granted.
//!
//! A task that shares a GPU counts with its part of the memory. How large that is depends on the
//! GPU that it gets, so it may start as long as its user has less than the limit.
//!
//! Preemptible tasks never keep another job from starting by a limit. Beyond it, they only borrow
//! free GPUs.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Fleet, Granted};
use crate::core::scheduler::eligibility::gpu_limits;
use crate::core::scheduler::queue::{GPU_SECS, User, Waiting};
use crate::model::control::ResourceRequest;
use crate::model::report::Report;
use crate::model::request::{Need, UserLimit};
use crate::model::user_rule::UserRules;

/// The limits, and how many GPUs users have, for one walk through the queue.
pub(super) struct UserLimits<'a> {
    limits: Option<&'a BTreeMap<String, u32>>,
    rules: Option<&'a UserRules>,
    /// Without and with preemptible tasks, in the unit of [`Fleet::gpus_in_use`].
    used: BTreeMap<User<&'a str>, (u64, u64)>,
}

/// The limit of a user or of one of the user's groups, whichever leaves the least.
#[derive(Clone, Copy)]
pub(super) struct Tightest<'a> {
    pub(super) of: User<&'a str>,
    limit: u32,
    used: u64,
}

impl<'a> UserLimits<'a> {
    pub(super) fn new(fleet: &'a Fleet<'_>, granted: impl Iterator<Item = &'a Granted>) -> Self {
        let rules = fleet.rules.filter(|rules| rules.values().any(|rule| rule.gpus.is_some()));
        let mut this = Self { limits: fleet.gpus_per_user, rules, used: BTreeMap::new() };
        if this.limits.is_some() || rules.is_some() {
            for (user, gpus, is_preemptible) in fleet.gpus_in_use(granted) {
                this.add(user, gpus, is_preemptible);
            }
        }
        this
    }

    fn limits_of(
        &self,
        user: User<&'a str>,
    ) -> impl Iterator<Item = (User<&'a str>, u32)> + use<'a> {
        gpu_limits(self.rules, self.limits, user)
    }

    /// Whether the GPUs of a user count towards a limit.
    pub(super) fn applies_to(&self, user: User<&str>, limit: Tightest<'_>) -> bool {
        gpu_limits(self.rules, self.limits, user).any(|(of, _)| of == limit.of)
    }

    /// Most GPUs that a user may have at once.
    pub(super) fn limit(&self, user: User<&'a str>) -> Option<u32> {
        self.limits_of(user).map(|(_, limit)| limit).min()
    }

    pub(super) fn tightest(
        &self,
        user: User<&'a str>,
        with_preemptible: bool,
    ) -> Option<Tightest<'a>> {
        let all = self.limits_of(user).map(|(of, limit)| {
            let (firm, all) = self.used.get(&of).copied().unwrap_or_default();
            Tightest { of, limit, used: if with_preemptible { all } else { firm } }
        });
        all.min_by_key(|it| (it.left(), Reverse(it.excess())))
    }

    pub(super) fn add(&mut self, user: User<&'a str>, gpus: u64, is_preemptible: bool) {
        for (of, _) in self.limits_of(user) {
            let (firm, all) = self.used.entry(of).or_default();
            *firm += if is_preemptible { 0 } else { gpus };
            *all += gpus;
        }
    }
}

impl Tightest<'_> {
    fn left(&self) -> u64 {
        (u64::from(self.limit) * GPU_SECS).saturating_sub(self.used)
    }

    pub(super) fn excess(&self) -> u64 {
        self.used.saturating_sub(u64::from(self.limit) * GPU_SECS)
    }

    /// Set if there would be too many GPUs with a request.
    pub(super) fn reached(&self, Waiting { request, .. }: &Waiting) -> Option<UserLimit> {
        // A part of the last one is enough, if it shares them.
        let whole = request.gpus().saturating_sub(request.need.shared.into());
        let more = u64::from(whole) * GPU_SECS + u64::from(request.need.shared);
        let used = u32::try_from(self.used.div_ceil(GPU_SECS)).unwrap_or(u32::MAX);
        (request.gpus() > 0 && more > self.left()).then_some(UserLimit { used, limit: self.limit })
    }

    /// Whether a request stays within the limit on a node.
    pub(super) fn allows(&self, waiting: &Waiting, node: &Report) -> bool {
        let all = (node.gpus.len() * (1 + waiting.request.others.len())) as u64 * GPU_SECS;
        self.reached(waiting).is_none() && (!waiting.request.need.exclusive || all <= self.left())
    }

    /// The request, without the GPUs beyond the limit that it can use but does not need.
    pub(super) fn narrow<'b>(&self, request: &'b ResourceRequest) -> Cow<'b, ResourceRequest> {
        let Some(most) = request.need.gpus_most else { return Cow::Borrowed(request) };
        let most = most.min(u32::try_from(self.left() / GPU_SECS).unwrap_or(u32::MAX));
        let need = Need { gpus_most: Some(most), ..request.need.clone() };
        Cow::Owned(ResourceRequest { need, ..request.clone() })
    }
}
