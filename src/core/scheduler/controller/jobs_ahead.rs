//! Counts the jobs that are ahead of a waiting one, as users see them: an array is one job, however
//! many requests it has.

use std::collections::{BTreeMap, BTreeSet};

use super::{Current, Fleet, TOLD_MAX};
use crate::core::scheduler::queue::{GPU_SECS, Waiting};
use crate::model::array::family_of;
use crate::model::id::JobId;
use crate::model::report::LeaseView;
use crate::model::task::AttemptId;
use crate::model::terms::fair_share_cost;

impl Current {
    /// How many jobs are ahead of each of these requests, when the next GPU becomes free.
    pub(super) fn jobs_ahead(
        &self,
        queued: &BTreeMap<AttemptId, usize>,
        fleet: &Fleet<'_>,
    ) -> Vec<(AttemptId, u32)> {
        let mut used = self.gpu_time(fleet);
        if let Some(lease) = self.next_to_end(queued, fleet)
            && let Some(secs) = used.get_mut(&fleet.user(lease.home, lease.submitter, &lease.owner))
        {
            *secs = secs.saturating_sub(fair_share_cost(GPU_SECS, lease.terms().is_preemptible()));
        }
        let front = self.queue.in_order(used, &self.favoured).take(TOLD_MAX);
        let mut places = BTreeMap::new();
        let mut ahead = Vec::new();
        for waiting in front.filter(|waiting| queued.contains_key(&waiting.request.attempt)) {
            let next = places.len() as u32;
            let place = places.entry(job_of(waiting)).or_insert(next);
            ahead.push((waiting.request.attempt, *place));
        }
        ahead
    }

    /// The task that probably ends first: the latest one of the arrays that still wait. Its GPU
    /// then no longer counts against its user.
    fn next_to_end<'a>(
        &self,
        queued: &BTreeMap<AttemptId, usize>,
        fleet: &Fleet<'a>,
    ) -> Option<&'a LeaseView> {
        if !self.queue.is_shared() {
            return None;
        }
        let arrays: BTreeSet<JobId> = queued.keys().map(|attempt| family_of(attempt.job)).collect();
        let leases = fleet.alive.iter().flat_map(|report| &report.gpus).flat_map(|gpu| &gpu.lease);
        let waits =
            |lease: &&LeaseView| lease.array.is_some() && arrays.contains(&family_of(lease.job));
        leases.filter(waits).max_by_key(|lease| lease.since)
    }
}

/// Stands for the job of a request.
fn job_of(Waiting { request, .. }: &Waiting) -> JobId {
    if request.terms().elements > 0 { family_of(request.attempt.job) } else { request.attempt.job }
}
