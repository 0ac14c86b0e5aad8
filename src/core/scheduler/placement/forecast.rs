//! Estimates when waiting jobs start, for display. The controller decides nothing by it.
//!
//! It assumes that each task runs until its time limit, and that the queue keeps its order. A share
//! of a GPU counts as all of it. A job that has to wait for a task without a limit gets no time.
//!
//! Always true: no GPU is promised to two jobs at once, or before its lease ends.

use std::collections::BTreeMap;

use super::{is_wanted_node, usable};
use crate::model::id::NodeId;
use crate::model::report::{Gpu, NodeState, Report};
use crate::model::request::Need;
use crate::model::time::WallTime;

/// Most tasks that are placed. Later ones get no time, so a long queue costs no more than this.
const TASKS_MAX: usize = 1_000;

/// Stands for a time that nobody knows.
const UNKNOWN: WallTime = WallTime(u64::MAX);

/// A job in the queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Queued<'a> {
    pub(crate) need: &'a Need,
    /// On how many nodes it runs at once.
    pub(crate) nodes: u32,
    /// How often it runs: the waiting elements of an array.
    pub(crate) runs: u32,
    pub(crate) time_limit_secs: Option<u64>,
    /// The node on which the controller keeps GPUs for it.
    pub(crate) reserved: Option<NodeId>,
}

/// The GPUs of one node that match a need, as indexes into [`Plan::free_at`], and how many of them
/// the need takes, and that node.
type Candidate = (Vec<usize>, usize, NodeId);

struct Plan<'a> {
    fleet: Vec<&'a Report>,
    /// When each GPU of the fleet becomes free, node after node.
    free_at: Vec<WallTime>,
    candidates: BTreeMap<&'a Need, Vec<Candidate>>,
}

/// The start of each job of a queue, in its order. The list ends early if the queue is long.
pub(crate) fn expected_starts<'a>(
    fleet: impl Iterator<Item = &'a Report>,
    queue: impl Iterator<Item = Queued<'a>>,
    now: WallTime,
) -> Vec<Option<WallTime>> {
    let fleet: Vec<&Report> = fleet.filter(|it| it.state == NodeState::Serving).collect();
    let free_at = fleet.iter().flat_map(|it| &it.gpus).map(|gpu| free_at(gpu, now)).collect();
    let mut plan = Plan { fleet, free_at, candidates: BTreeMap::new() };
    let mut left = TASKS_MAX;
    let mut starts = Vec::new();
    for job in queue {
        if left == 0 {
            break;
        }
        let runs = (job.runs as usize).clamp(1, left);
        left -= runs;
        starts.push(plan.place(job));
        for _ in 1..runs {
            plan.place(job);
        }
    }
    starts
}

fn free_at(gpu: &Gpu, now: WallTime) -> WallTime {
    if !gpu.processes.is_empty() {
        return UNKNOWN;
    }
    gpu.leases().map(|lease| lease.job_ends_by().unwrap_or(UNKNOWN)).fold(now, WallTime::max)
}

impl<'a> Plan<'a> {
    /// Gives a job the GPUs that are free first, and returns when that is.
    fn place(&mut self, job: Queued<'a>) -> Option<WallTime> {
        let Self { fleet, free_at, candidates } = self;
        let candidates = candidates.entry(job.need).or_insert_with(|| find(fleet, job.need));
        for (gpus, ..) in candidates.iter_mut() {
            gpus.sort_unstable_by_key(|gpu| free_at[*gpu]);
        }
        let ready = |(gpus, wanted, _): &Candidate| free_at[gpus[wanted - 1]];
        candidates.sort_by_key(|candidate| (ready(candidate), Some(candidate.2) != job.reserved));
        let chosen = candidates.get(..job.nodes.max(1) as usize)?;
        let start = ready(chosen.last()?);
        let millis = job.time_limit_secs.map_or(u64::MAX, |secs| secs.saturating_mul(1_000));
        for gpu in chosen.iter().flat_map(|(gpus, wanted, _)| &gpus[..*wanted]) {
            free_at[*gpu] = WallTime(start.0.saturating_add(millis));
        }
        (start != UNKNOWN).then_some(start)
    }
}

/// The nodes that have enough GPUs for a need.
fn find(fleet: &[&Report], need: &Need) -> Vec<Candidate> {
    let mut found = Vec::new();
    let mut first = 0;
    for report in fleet {
        let (gpus, wanted) = usable(need, report);
        if is_wanted_node(need, report) && (1..=gpus.len()).contains(&wanted) {
            let index = |gpu: &&Gpu| report.gpus.iter().position(|it| std::ptr::eq(it, *gpu));
            found.push((
                gpus.iter().filter_map(index).map(|at| first + at).collect(),
                wanted,
                report.node,
            ));
        }
        first += report.gpus.len();
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::LeaseView;
    use crate::model::report::testing::{gpu, lease, report};

    /// A node whose GPUs are leased for so many seconds.
    fn node(number: u8, limits: &[Option<u64>]) -> Report {
        let leased = |(index, max_secs): (usize, &Option<u64>)| Gpu {
            lease: Some(LeaseView { since: WallTime(0), max_secs: *max_secs, ..lease() }),
            ..gpu(&format!("{number}-{index}"), "A100", 80)
        };
        report(number, limits.iter().enumerate().map(leased).collect())
    }

    /// Each job is (GPUs, nodes, runs, time limit).
    fn starts(fleet: &[Report], jobs: &[(u32, u32, u32, Option<u64>)]) -> Vec<Option<u64>> {
        let needs: Vec<Need> =
            jobs.iter().map(|job| Need { gpus: job.0, ..Need::default() }).collect();
        let queue = jobs.iter().zip(&needs).map(|(&(_, nodes, runs, time_limit_secs), need)| {
            Queued { need, nodes, runs, time_limit_secs, reserved: None }
        });
        let starts = expected_starts(fleet.iter(), queue, WallTime(5_000));
        starts.into_iter().map(|start| start.map(WallTime::secs)).collect()
    }

    #[test]
    fn a_job_starts_when_those_before_it_have_reached_their_limits() {
        let fleet = [node(1, &[Some(100), Some(300)]), node(2, &[Some(200), None])];
        let jobs = [(1, 1, 1, Some(50)), (2, 1, 1, Some(10)), (1, 1, 1, None), (1, 1, 1, None)];
        assert_eq!(starts(&fleet, &jobs), [Some(100), Some(300), Some(200), Some(310)]);
        assert_eq!(starts(&fleet, &[(1, 2, 1, None), (2, 1, 1, None)]), [Some(200), None]);
        assert_eq!(starts(&fleet, &[(3, 1, 1, None), (0, 1, 1, None)]), [None, None]);
    }

    #[test]
    fn each_element_of_an_array_takes_its_turn() {
        let fleet = [node(1, &[Some(1)])];
        assert_eq!(starts(&fleet, &[(1, 1, 3, Some(10)), (1, 1, 1, None)]), [Some(5), Some(35)]);
        assert_eq!(starts(&fleet, &[(1, 1, 9_999, Some(10)), (1, 1, 1, None)]), [Some(5)]);
    }
}
