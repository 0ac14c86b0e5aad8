//! The waiting requests. `order.rs` has their order.
//!
//! The first controller that receives a request stamps a key on it, and the home keeps the key. The
//! order of arrival therefore does not depend on wall clocks and survives a change of controller,
//! as does the GPU time, which is in the reports of the nodes. A key of a later term is invalid and
//! replaced.
//!
//! Always true: an attempt is in the queue at most once; the limits hold in total and for each
//! home.

mod order;
mod renewal;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, btree_map};

use std::ops::RangeBounds;

use self::order::Tier;
pub(super) use self::order::{Favoured, InOrder};
use crate::core::scheduler::eligibility::JobTerms;
use crate::model::control::ResourceRequest;
use crate::model::id::{NodeId, OrderKey, Term};
use crate::model::platform::{AvoidedNodes, Platforms, Requirements};
use crate::model::renewal::Fingerprint;
use crate::model::request::{Need, WaitReason};
use crate::model::sharing::Run;
use crate::model::task::AttemptId;
use crate::model::time::{Duration, Instant};
use crate::model::user_rule::{UserRules, groups_of, value_for};

/// Most waiting requests, over all homes.
pub const REQUESTS_MAX: usize = 131_072;

/// Most waiting requests of one home.
pub const REQUESTS_PER_HOME_MAX: usize = 10_000;

/// GPU time that each GPU of a running task or an earlier request counts as, in seconds.
pub const GPU_SECS: u64 = 3_600;

/// A user: a name, and the node on which it is the name of a local account. `None` if the
/// membership of the job's home proves the name; it is then the same user everywhere.
pub type User<Name = String> = (Option<NodeId>, Name);

/// How much GPU time users have had, in seconds.
pub type GpuTime<'a> = BTreeMap<User<&'a str>, u64>;

/// A waiting request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Waiting {
    /// The request.
    pub request: ResourceRequest,
    /// The home that sent it.
    pub home: NodeId,
    /// Whose job it is.
    pub user: User,
    /// The key that counts. The home may not know it yet.
    pub key: OrderKey,
    /// The last reason sent to the home, and when.
    pub told: Option<(WaitReason, Instant)>,
    /// When the home last repeated the request. Requests that are not repeated are dropped.
    pub asked: Instant,
}

impl Waiting {
    /// Whose job it is.
    pub(super) fn user(&self) -> User<&str> {
        (self.user.0, &self.user.1)
    }

    pub(super) fn job_terms<'a>(&'a self, platforms: &'a Platforms) -> JobTerms<'a> {
        JobTerms {
            user: self.user(),
            need: &self.request.need,
            nodes: 1 + self.request.others.len(),
            time_limit_secs: self.request.time_limit_secs,
            is_preemptible: self.request.terms().is_preemptible(),
            requirements: self.requirements(platforms),
            platforms,
        }
    }

    /// A home before 0.4, which reports no platform, would leave the results on a temporary node.
    pub(super) fn requirements(&self, platforms: &Platforms) -> Requirements {
        let mut requirements = self.request.terms().requirements;
        requirements.avoids_temporary |= !platforms.is_empty() && platforms.of(self.home).is_none();
        requirements
    }

    /// Whether no node has refused it, so that it waits for the same reason as its equals.
    pub(super) fn is_usual(&self) -> bool {
        self.request.refused.is_empty() && self.request.excluded.is_empty()
    }

    /// `None` until its home was told why it waits.
    pub(super) fn class(&self) -> Option<Class> {
        self.told.as_ref().map(|_| Class {
            user: self.user.clone(),
            need: self.request.need.clone(),
            other_nodes: self.request.others.len(),
            time_limit_secs: self.request.time_limit_secs,
            is_usual: self.is_usual(),
            is_replica: self.request.terms().is_replica,
            has_run: self.request.terms().ran_secs > 0,
            is_preemptible: self.request.terms().is_preemptible(),
            requirements: self.request.terms().requirements,
            avoided: self.request.terms().avoided,
            run: self.request.terms().run,
        })
    }
}

/// What waiting requests have in common that the controller passes over together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Class {
    user: User,
    need: Need,
    other_nodes: usize,
    time_limit_secs: Option<u64>,
    is_usual: bool,
    is_replica: bool,
    /// A job that has given way can interrupt other jobs than a new one can.
    has_run: bool,
    is_preemptible: bool,
    requirements: Requirements,
    avoided: AvoidedNodes,
    run: Option<Run>,
}

/// The priority that admins have given a user, and that of the job within the user's cap.
pub(super) type Priority = (i32, i8);

/// The requests of one user with the same priority and tier.
type Line = (Reverse<Priority>, Tier, User);
type Requests = BTreeMap<(OrderKey, AttemptId), Waiting>;

/// Waiting requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Queue {
    /// Each line in the order of arrival. None is empty.
    lines: BTreeMap<Line, Requests>,
    places: BTreeMap<AttemptId, (Line, OrderKey)>,
    homes: BTreeMap<NodeId, usize>,
    /// The requests of each class. None is empty.
    classes: BTreeMap<Option<Class>, BTreeSet<AttemptId>>,
    /// The next sequence number of this term.
    next: u64,
    rules: UserRules,
    /// When each request has arrived, and how long it had waited before.
    arrivals: BTreeMap<AttemptId, (Instant, Duration)>,
    /// The versions of the requests that have last come in a page.
    fingerprints: BTreeMap<AttemptId, Fingerprint>,
}

/// The queue has no room for another request from this home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

impl Queue {
    /// Inserts or updates a request of a user, and returns it.
    ///
    /// # Errors
    /// [`Full`] if the request is new and a limit is reached. The queue is then unchanged.
    pub fn insert(
        &mut self,
        term: Term,
        home: NodeId,
        user: User,
        request: ResourceRequest,
        now: Instant,
    ) -> Result<&Waiting, Full> {
        let before = Duration::from_mins(request.terms().waited_mins.into());
        let arrival = self.arrivals.get(&request.attempt).copied().unwrap_or((now, before));
        let known = self.remove(request.attempt);
        let of_home = self.homes.get(&home).copied().unwrap_or(0);
        if known.is_none() && (self.len() >= REQUESTS_MAX || of_home >= REQUESTS_PER_HOME_MAX) {
            return Err(Full);
        }
        // Two controllers may have stamped the same request, even in the same term if the mesh was
        // split: the earliest key wins. A key of a later term is invalid.
        let claimed = request.key.filter(|key| key.term <= term);
        let known_key = known.as_ref().map(|waiting| waiting.key);
        let key = claimed.into_iter().chain(known_key).min().unwrap_or_else(|| self.stamp(term));
        // A home that does not know its key did not receive the last reason.
        let told = known.and_then(|waiting| waiting.told).filter(|_| request.key.is_some());
        *self.homes.entry(home).or_default() += 1;
        let waiting = Waiting { request, home, user, key, told, asked: now };
        let (attempt, line) = (waiting.request.attempt, self.line(&waiting));
        self.places.insert(attempt, (line.clone(), key));
        self.arrivals.insert(attempt, arrival);
        self.classes.entry(waiting.class()).or_default().insert(attempt);
        Ok(self.lines.entry(line).or_default().entry((key, attempt)).or_insert(waiting))
    }

    fn line(&self, waiting: &Waiting) -> Line {
        let priority = self.priority(waiting.user(), waiting.request.priority);
        (Reverse(priority), Tier::of(&waiting.request), waiting.user.clone())
    }

    pub(super) fn priority(&self, user: User<&str>, of_job: i8) -> Priority {
        let of_user = value_for(&self.rules, user, |rule| rule.priority);
        let cap = value_for(&self.rules, user, |rule| rule.max_priority);
        (of_user.unwrap_or(0), of_job.min(cap.unwrap_or(i8::MAX)))
    }

    /// Who pays for a user's GPUs in the fair share, and for how many users that one counts: a
    /// group with a share, unless the user has an own one.
    pub(super) fn account<'a>(&'a self, user: User<&'a str>) -> (User<&'a str>, u64) {
        let has_own = self.rules.get(user.1).is_some_and(|rule| rule.share.is_some());
        let group = groups_of(&self.rules, user).find(|(_, rule)| !has_own && rule.share.is_some());
        let share = value_for(&self.rules, user, |rule| rule.share).unwrap_or(1).max(1);
        (group.map_or(user, |(name, _)| (None, name.as_str())), share.into())
    }

    pub(super) fn waited(&self, waiting: &Waiting, now: Instant) -> Duration {
        let arrival = self.arrivals.get(&waiting.request.attempt);
        arrival.map(|(at, before)| now.since(*at) + *before).unwrap_or_default()
    }

    /// When a request has reached this controller.
    pub(super) fn arrived(&self, waiting: &Waiting) -> Instant {
        self.arrivals.get(&waiting.request.attempt).map_or(waiting.asked, |(at, _)| *at)
    }

    pub(super) fn has_only_short(&self) -> bool {
        self.lines.keys().all(|(_, tier, _)| *tier == Tier::Short)
    }

    pub(super) const fn rules(&self) -> &UserRules {
        &self.rules
    }

    /// Orders the requests by these rules.
    pub(super) fn obey(&mut self, rules: &UserRules) {
        if self.rules == *rules {
            return;
        }
        self.rules.clone_from(rules);
        for (place, waiting) in std::mem::take(&mut self.lines).into_values().flatten() {
            let line = self.line(&waiting);
            self.places.insert(place.1, (line.clone(), place.0));
            self.lines.entry(line).or_default().insert(place, waiting);
        }
    }

    fn stamp(&mut self, term: Term) -> OrderKey {
        let key = OrderKey { term, seq: self.next };
        self.next += 1;
        key
    }

    /// Removes a request.
    pub fn remove(&mut self, attempt: AttemptId) -> Option<Waiting> {
        let (line, key) = self.places.remove(&attempt)?;
        self.arrivals.remove(&attempt);
        self.fingerprints.remove(&attempt);
        let btree_map::Entry::Occupied(mut line) = self.lines.entry(line) else { return None };
        let waiting = line.get_mut().remove(&(key, attempt))?;
        if line.get().is_empty() {
            line.remove();
        }
        self.leave_class(waiting.class(), attempt);
        if let Some(count) = self.homes.get_mut(&waiting.home) {
            *count -= 1;
            if *count == 0 {
                self.homes.remove(&waiting.home);
            }
        }
        Some(waiting)
    }

    fn leave_class(&mut self, class: Option<Class>, attempt: AttemptId) {
        if let btree_map::Entry::Occupied(mut class) = self.classes.entry(class) {
            class.get_mut().remove(&attempt);
            if class.get().is_empty() {
                class.remove();
            }
        }
    }

    /// Removes this home's requests for these attempts.
    pub fn withdraw(&mut self, attempts: impl RangeBounds<AttemptId>, home: NodeId) {
        let attempts = self.places.range(attempts).map(|(attempt, _)| *attempt);
        for attempt in attempts.collect::<Vec<_>>() {
            if self.find(attempt).is_some_and(|waiting| waiting.home == home) {
                self.remove(attempt);
            }
        }
    }

    /// Removes all requests for which `gone` is true.
    pub fn remove_if(&mut self, gone: impl Fn(&Waiting) -> bool) {
        let gone = self.iter().filter(|waiting| gone(waiting));
        for attempt in gone.map(|waiting| waiting.request.attempt).collect::<Vec<_>>() {
            self.remove(attempt);
        }
    }

    /// The waiting request of an attempt.
    pub fn find(&self, attempt: AttemptId) -> Option<&Waiting> {
        let (line, key) = self.places.get(&attempt)?;
        self.lines.get(line)?.get(&(*key, attempt))
    }

    fn find_mut(&mut self, attempt: AttemptId) -> Option<&mut Waiting> {
        let (line, key) = self.places.get(&attempt)?;
        self.lines.get_mut(line)?.get_mut(&(*key, attempt))
    }

    /// Notes what the home of a request was told.
    pub(super) fn tell(&mut self, attempt: AttemptId, told: (WaitReason, Instant)) {
        let Some(waiting) = self.find_mut(attempt) else { return };
        if waiting.told.replace(told).is_none() {
            let class = waiting.class();
            self.classes.entry(class).or_default().insert(attempt);
            self.leave_class(None, attempt);
        }
    }

    /// One request of each class, without those whose homes were told nothing yet.
    pub(super) fn one_of_each_class(&self) -> impl Iterator<Item = &Waiting> {
        let told = self.classes.iter().filter(|(class, _)| class.is_some());
        told.filter_map(|(_, attempts)| self.find(*attempts.first()?))
    }

    /// The requests whose homes were told nothing yet, in any order.
    pub(super) fn untold(&self) -> impl Iterator<Item = &Waiting> {
        self.classes.get(&None).into_iter().flatten().filter_map(|attempt| self.find(*attempt))
    }

    /// About how many requests are ahead of the last one of a line, if users take turns.
    pub(super) fn ahead_of_last(&self, last: &Waiting) -> usize {
        let line = self.line(last);
        let own = self.lines.get(&line).map_or(0, BTreeMap::len);
        let ahead =
            self.lines.iter().take_while(|(other, _)| (other.0, other.1) <= (line.0, line.1));
        let count =
            |(other, requests): (&Line, &Requests)| match (other.0, other.1) == (line.0, line.1) {
                true => requests.len().min(own),
                false => requests.len(),
            };
        ahead.map(count).sum::<usize>().saturating_sub(1)
    }

    /// All requests, in any order.
    pub fn iter(&self) -> impl Iterator<Item = &Waiting> {
        self.lines.values().flat_map(BTreeMap::values)
    }

    /// The number of requests.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Whether there are no requests.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Whether there is more than one line, so that the GPU time of users matters.
    pub(super) fn is_shared(&self) -> bool {
        self.lines.len() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::{Attempt, JobId};
    use crate::model::report::testing::node;
    use crate::model::request::Need;

    fn request(job: u64, key: Option<OrderKey>) -> ResourceRequest {
        let attempt = AttemptId { job: JobId::from_bits(job), attempt: Attempt(1) };
        ResourceRequest {
            submitter: None,
            attempt,
            need: Need::default(),
            owner: "o".into(),
            key,
            priority: 0,
            time_limit_secs: None,
            refused: Vec::new(),
            excluded: Vec::new(),
            others: Vec::new(),
        }
    }

    const T0: Instant = Instant::from_nanos(0);

    fn user(name: &str) -> User {
        (None, name.into())
    }

    /// Inserts a request of the same user each time, and returns its key.
    fn insert(
        queue: &mut Queue,
        term: u64,
        home: u8,
        request: ResourceRequest,
    ) -> Result<OrderKey, Full> {
        let inserted = queue.insert(Term(term), node(home), user("ada"), request, T0);
        inserted.map(|waiting| waiting.key)
    }

    fn order(queue: &Queue) -> Vec<u64> {
        order_after(queue, &[])
    }

    /// The order if these users have had this much GPU time.
    fn order_after(queue: &Queue, used: &[(&str, u64)]) -> Vec<u64> {
        let used = used.iter().map(|(name, secs)| ((None, *name), *secs)).collect();
        let favoured = Favoured::default();
        queue.in_order(used, &favoured).map(|waiting| waiting.request.attempt.job.bits()).collect()
    }

    #[test]
    fn first_come_is_first_and_asking_again_keeps_the_place() {
        let mut queue = Queue::default();
        for job in [3, 1, 2, 3] {
            insert(&mut queue, 1, 1, request(job, None)).unwrap();
        }
        assert_eq!(order(&queue), [3, 1, 2]);
        assert_eq!(queue.homes[&node(1)], 3);
    }

    #[test]
    fn a_key_of_an_earlier_term_comes_before_all_of_this_one() {
        let mut queue = Queue::default();
        insert(&mut queue, 2, 1, request(1, None)).unwrap();
        let old = OrderKey { term: Term(1), seq: 900 };
        insert(&mut queue, 2, 2, request(2, Some(old))).unwrap();
        assert_eq!(order(&queue), [2, 1]);
    }

    #[test]
    fn a_home_withdraws_only_its_own_requests() {
        let mut queue = Queue::default();
        insert(&mut queue, 1, 1, request(1, None)).unwrap();
        insert(&mut queue, 1, 1, request(2, None)).unwrap();
        let attempt = |number| AttemptId { job: JobId::from_bits(1), attempt: Attempt(number) };
        queue.withdraw(attempt(0)..attempt(2), node(2));
        assert_eq!(order(&queue), [1, 2]);
        queue.withdraw(attempt(0)..attempt(2), node(1));
        assert_eq!(order(&queue), [2]);
    }

    #[test]
    fn a_key_of_another_controller_of_the_same_term_is_kept() {
        let mut queue = Queue::default();
        let other = OrderKey { term: Term(2), seq: 6 };
        let key = insert(&mut queue, 2, 1, request(1, Some(other))).unwrap();
        assert_eq!(key, other);
    }

    #[test]
    fn a_request_keeps_the_earliest_of_its_places() {
        let mut queue = Queue::default();
        for job in [1, 2] {
            insert(&mut queue, 3, 1, request(job, None)).unwrap();
        }
        let before = OrderKey { term: Term(2), seq: 9 };
        let key = insert(&mut queue, 3, 1, request(2, Some(before))).unwrap();
        assert_eq!((key, order(&queue)), (before, vec![2, 1]));
        let later = OrderKey { term: Term(3), seq: 1 };
        assert_eq!(insert(&mut queue, 3, 1, request(2, Some(later))).unwrap(), before);
    }

    #[test]
    fn a_key_that_nobody_can_have_given_is_stamped_anew() {
        let mut queue = Queue::default();
        insert(&mut queue, 2, 1, request(1, None)).unwrap();
        let lie = OrderKey { term: Term(9), seq: 0 };
        let key = insert(&mut queue, 2, 2, request(2, Some(lie))).unwrap();
        assert_eq!(key, OrderKey { term: Term(2), seq: 1 });
    }

    #[test]
    fn a_home_that_floods_is_refused_and_others_are_not() {
        let mut queue = Queue::default();
        for job in 0..REQUESTS_PER_HOME_MAX as u64 {
            insert(&mut queue, 1, 1, request(job, None)).unwrap();
        }
        assert_eq!(insert(&mut queue, 1, 1, request(77_777, None)), Err(Full));
        assert!(insert(&mut queue, 1, 1, request(5, None)).is_ok());
        assert!(insert(&mut queue, 1, 2, request(88_888, None)).is_ok());
        queue.remove_if(|waiting| waiting.home == node(1));
        assert_eq!(queue.len(), 1);
    }

    #[test]
    fn a_higher_priority_comes_first_whoever_has_it() {
        let mut queue = Queue::default();
        for (job, priority) in [(1, -5), (2, 0), (3, 5), (4, 0)] {
            let request = ResourceRequest { priority, ..request(job, None) };
            insert(&mut queue, 1, 1, request).unwrap();
        }
        assert_eq!(order(&queue), [3, 2, 4, 1]);
        // The home raises the priority of a request that waits.
        let request = ResourceRequest { priority: 9, ..request(4, None) };
        insert(&mut queue, 1, 1, request).unwrap();
        assert_eq!(order(&queue), [4, 3, 2, 1]);
    }

    #[test]
    fn users_take_turns_and_who_has_had_more_waits_longer() {
        let mut queue = Queue::default();
        for job in 0..6 {
            let need = Need { gpus: 1, ..Need::default() };
            let owner = if job < 3 { "ada" } else { "bob" };
            let request = ResourceRequest { need, ..request(job, None) };
            queue.insert(Term(1), node(1), user(owner), request, T0).unwrap();
        }
        assert_eq!(order(&queue), [0, 3, 1, 4, 2, 5]);
        assert_eq!(order_after(&queue, &[("ada", 1)]), [3, 0, 4, 1, 5, 2]);
        assert_eq!(order_after(&queue, &[("ada", 2 * GPU_SECS + 1)]), [3, 4, 5, 0, 1, 2]);
    }
}
