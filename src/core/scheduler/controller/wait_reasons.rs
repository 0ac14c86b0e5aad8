//! Caches why a need has to wait, for one walk through the queue.
//!
//! GPUs are only taken away during a walk. If one request cannot be placed, later ones with the
//! same need and time limit cannot either, so only the first of many equal requests is examined.

use std::collections::BTreeMap;

use crate::core::scheduler::queue::Waiting;
use crate::model::control::ResourceRequest;
use crate::model::id::NodeId;
use crate::model::request::{Need, WaitReason};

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
            Self::Behind => behind(ahead),
        }
    }
}

fn behind(ahead: u32) -> WaitReason {
    WaitReason::Behind { ahead, user_limit: None }
}

/// Most waiting requests of one submitter that are examined in one walk; its later ones wait behind
/// them. This way a home with thousands of different needs cannot slow down the controller.
pub(super) const LOOKED_AT_MAX: usize = 128;

/// A need, on how many nodes besides the first, and a time limit.
type Asked<'a> = (&'a Need, usize, Option<u64>);

fn asked(request: &ResourceRequest) -> Asked<'_> {
    (&request.need, request.others.len(), request.time_limit_secs)
}

/// The node that has submitted a job. One server is the home of the jobs of many laptops.
fn submitter(waiting: &Waiting) -> NodeId {
    waiting.request.submitter.map_or(waiting.home, |submitter| submitter.node)
}

/// What was found to wait in this walk.
#[derive(Debug, Default)]
pub(super) struct WaitReasonCache<'a> {
    /// By need and time limit: the reason, and how many requests had been served before. Each one
    /// served leaves fewer free GPUs.
    needs: BTreeMap<Asked<'a>, (Wait, usize)>,
    /// How many waiting requests of each submitter were examined.
    looked_at: BTreeMap<NodeId, usize>,
}

impl<'a> WaitReasonCache<'a> {
    /// Stores why a request and its equals have to wait after `served` requests were served.
    pub(super) fn note(&mut self, request: &'a ResourceRequest, served: usize, wait: Wait) {
        self.needs.insert(asked(request), (wait, served));
    }

    /// Counts a request that was examined and has to wait.
    pub(super) fn looked_at(&mut self, waiting: &Waiting) {
        *self.looked_at.entry(submitter(waiting)).or_default() += 1;
    }

    /// Why a request has to wait, if that is known without examining it. A request is `plain` if no
    /// node refused it.
    pub(super) fn reason(
        &self,
        waiting: &Waiting,
        plain: bool,
        ahead: u32,
        served: usize,
    ) -> Option<WaitReason> {
        let known =
            self.needs.get(&asked(&waiting.request)).filter(|(_, then)| plain && *then == served);
        if let Some((wait, _)) = known {
            return Some(wait.reason(ahead, None));
        }
        let looked_at = self.looked_at.get(&submitter(waiting)).copied().unwrap_or(0);
        (looked_at >= LOOKED_AT_MAX).then_some(behind(ahead))
    }

    /// Whether requests equal to this one are known to have to wait.
    pub(super) fn know(&self, request: &ResourceRequest) -> bool {
        self.needs.contains_key(&asked(request))
    }
}
