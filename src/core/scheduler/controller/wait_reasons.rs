//! Caches why a need has to wait, for one walk through the queue.
//!
//! GPUs are only taken away during a walk. If one request cannot be placed, later ones with the
//! same need and time limit cannot either, so only the first of many equal requests is examined.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::scheduler::queue::{User, Waiting};
use crate::model::id::NodeId;
use crate::model::platform::{AvoidedNodes, Platforms, Requirements};
use crate::model::request::{Need, WaitReason};
use crate::model::sharing::Run;

/// Why a need has to wait, regardless of its place in the queue.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    /// Too few GPUs are free.
    Busy {
        /// Matching GPUs in the mesh.
        matching: u32,
        /// How many of them are free.
        free: u32,
    },
    /// Enough GPUs are free, but earlier requests get them.
    Behind,
}

impl Wait {
    /// The reason to send, with the number of requests ahead and the reserved node.
    pub(super) fn reason(self, ahead: u32, reserved: Option<NodeId>) -> WaitReason {
        match self {
            Self::Busy { matching, free } => WaitReason::Busy { matching, free, ahead, reserved },
            Self::Behind => WaitReason::Behind { ahead, user_limit: None },
        }
    }
}

/// Most waiting requests of one submitter that are examined in one walk; its later ones wait behind
/// them. This way a home with thousands of different needs cannot slow down the controller.
pub(super) const LOOKED_AT_MAX: usize = 128;

/// What equal requests have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Asked<'a> {
    need: &'a Need,
    other_nodes: usize,
    time_limit_secs: Option<u64>,
    is_preemptible: bool,
    is_replica: bool,
    /// A job that has given way can interrupt other jobs than a new one can.
    has_run: bool,
    requirements: Requirements,
    avoided: AvoidedNodes,
    run: Option<Run>,
    /// Only set if it matters.
    user: Option<User<&'a str>>,
}

/// The result of examining a request.
#[derive(Clone, Debug)]
pub(super) struct Known {
    pub(super) wait: Wait,
    /// What else applies to its equals, for people.
    pub(super) note: Option<String>,
    /// How many requests had been served before. Each one leaves fewer free GPUs.
    pub(super) served: usize,
    /// Whether it could have got a reservation. Otherwise an equal request of another user may.
    pub(super) could_reserve: bool,
}

/// The node that has submitted a job. One server is the home of the jobs of many laptops.
fn submitter(waiting: &Waiting) -> NodeId {
    waiting.request.submitter.map_or(waiting.home, |submitter| submitter.node)
}

/// What was found to wait in this walk.
#[derive(Debug, Default)]
pub(super) struct WaitReasonCache<'a> {
    /// Whether users can differ in the GPUs that they may get.
    is_by_user: bool,
    platforms: Platforms,
    needs: BTreeMap<Asked<'a>, Known>,
    /// What is beyond the limit of its user. With limits, `is_by_user` is set.
    limited: BTreeSet<Asked<'a>>,
    /// How many waiting requests of each submitter were examined.
    looked_at: BTreeMap<NodeId, usize>,
}

impl<'a> WaitReasonCache<'a> {
    pub(super) fn new(is_by_user: bool, platforms: &Platforms) -> Self {
        Self { is_by_user, platforms: platforms.clone(), ..Self::default() }
    }

    fn asked(&self, waiting: &'a Waiting) -> Asked<'a> {
        let (request, run) = (&waiting.request, waiting.request.terms().run);
        let user = (self.is_by_user || run.is_some()).then(|| waiting.user());
        Asked {
            need: &request.need,
            other_nodes: request.others.len(),
            time_limit_secs: request.time_limit_secs,
            is_preemptible: request.terms().is_preemptible(),
            is_replica: request.terms().is_replica,
            has_run: request.terms().ran_secs > 0,
            requirements: waiting.requirements(&self.platforms),
            avoided: request.terms().avoided,
            run,
            user,
        }
    }

    /// Stores why a request and its equals have to wait.
    pub(super) fn note(&mut self, waiting: &'a Waiting, known: Known) {
        *self.looked_at.entry(submitter(waiting)).or_default() += 1;
        if waiting.is_usual() {
            self.needs.insert(self.asked(waiting), known);
        }
    }

    /// What was found for an equal request, unless a node has refused this one.
    pub(super) fn get(&self, waiting: &'a Waiting) -> Option<&Known> {
        self.needs.get(&self.asked(waiting)).filter(|_| waiting.is_usual())
    }

    /// Stores that a request and its equals are beyond the limit of their user.
    pub(super) fn note_limited(&mut self, waiting: &'a Waiting) {
        self.limited.insert(self.asked(waiting));
    }

    /// Whether an equal request cannot start, for any reason.
    pub(super) fn must_wait(&self, waiting: &'a Waiting) -> bool {
        self.get(waiting).is_some() || self.limited.contains(&self.asked(waiting))
    }

    /// Whether enough requests of the same submitter were examined.
    pub(super) fn has_enough_of(&self, waiting: &Waiting) -> bool {
        self.looked_at.get(&submitter(waiting)).is_some_and(|count| *count >= LOOKED_AT_MAX)
    }
}
