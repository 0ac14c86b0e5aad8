//! Two plain policies to compare with. They reserve nothing, interrupt nothing, and put each job on
//! the fullest nodes that have room.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::f64::consts::LN_2;

use gpuvine::core::scheduler::queue::GPU_SECS;
use gpuvine::model::time::Duration;

use super::trace::Job;

/// The default of Slurm's `PriorityDecayHalfLife`.
const HALF_LIFE_SECS: f64 = 7.0 * 86_400.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// No job passes an earlier one.
    Submission,
    /// The user with the least GPU time comes first, counted as in gpuvine, and what fits starts.
    /// Slurm does about this if jobs have no time limits.
    LeastGpuTime,
}

#[derive(Default)]
struct Usage {
    secs: f64,
    gpus: u32,
}

/// How long each job waits on nodes with so many GPUs.
pub(super) fn replay(jobs: &[Job], nodes: &[u32], order: Order) -> Vec<Duration> {
    let (mut free, mut waits) = (nodes.to_vec(), vec![Duration::ZERO; jobs.len()]);
    let mut users = BTreeMap::<&str, Usage>::new();
    // Only the first job of each line can be the next.
    let mut lines = BTreeMap::<Option<(&str, u32)>, VecDeque<usize>>::new();
    let mut running = BTreeSet::<(Duration, usize, Vec<usize>)>::new();
    let (mut before, mut coming) = (Duration::ZERO, jobs.iter().enumerate().peekable());
    loop {
        let next = [coming.peek().map(|it| it.1.submitted), running.first().map(|it| it.0)];
        let Some(now) = next.into_iter().flatten().min() else { return waits };
        let secs = (now - std::mem::replace(&mut before, now)).as_secs_f64();
        let kept = 0.5_f64.powf(secs / HALF_LIFE_SECS);
        let added = (1.0 - kept) * HALF_LIFE_SECS / LN_2;
        users.values_mut().for_each(|it| it.secs = it.secs * kept + added * f64::from(it.gpus));
        for (_, index, nodes) in running.extract_if(..(now, usize::MAX, Vec::new()), |_| true) {
            nodes.into_iter().for_each(|node| free[node] += jobs[index].gpus_per_node());
            users.entry(&jobs[index].user).or_default().gpus -= jobs[index].gpus;
        }
        while let Some((index, job)) = coming.next_if(|it| it.1.submitted <= now) {
            let line = (order == Order::LeastGpuTime).then_some((job.user.as_str(), job.gpus));
            lines.entry(line).or_default().push_back(index);
        }
        loop {
            let fitting = lines.iter().filter_map(|(line, waiting)| {
                let index = *waiting.front()?;
                let usage = users.get(jobs[index].user.as_str());
                let had = usage.map_or(0, |it| it.secs as u64 + u64::from(it.gpus) * GPU_SECS);
                Some((had, index, *line, place(&jobs[index], &free)?))
            });
            let Some((_, index, line, nodes)) = fitting.min() else { break };
            let job = &jobs[index];
            lines.entry(line).or_default().pop_front();
            nodes.iter().for_each(|node| free[*node] -= job.gpus_per_node());
            users.entry(&job.user).or_default().gpus += job.gpus;
            waits[index] = now - job.submitted;
            running.insert((now + job.runs, index, nodes));
        }
    }
}

fn place(job: &Job, free: &[u32]) -> Option<Vec<usize>> {
    let mut nodes: Vec<usize> =
        (0..free.len()).filter(|it| free[*it] >= job.gpus_per_node()).collect();
    nodes.sort_by_key(|node| free[*node]);
    Some(nodes.get(..job.nodes as usize)?.to_vec())
}
