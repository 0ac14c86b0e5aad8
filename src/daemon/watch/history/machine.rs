//! Measures the CPU and RAM that each running job uses, and reads that back as curves.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;

use super::recorder::{COARSE_STEP, JobLoad, Sample};
use super::series::{COARSE, FINE};
use super::{HistoryReader, NodeQuery};
use crate::api::history::{MachineCurves, TaskProcess};
use crate::model::id::JobId;
use crate::model::order::Order as _;
use crate::model::task::TaskId;
use crate::model::time::{Duration, Instant, WallTime};
use crate::runtime::ProcessLoad;

/// Most processes that are kept of one task.
const PROCESSES_MAX: usize = 32;

/// A running task with its processes. The first process is its supervisor.
#[derive(Debug)]
pub(super) struct MeasuredTask {
    pub(super) task: TaskId,
    pub(super) job: JobId,
    pub(super) owner: String,
    pub(super) processes: Vec<ProcessLoad>,
}

/// Turns the processor times of successive readings into percentages.
#[derive(Debug, Default)]
pub(super) struct Meter {
    read_at: Instant,
    /// The processor time of each task and each process at the last reading.
    of_tasks: HashMap<TaskId, Duration>,
    of_processes: HashMap<u32, Duration>,
}

impl Meter {
    /// Returns the load of each job, and the busiest processes. A task counts from its second
    /// reading on.
    pub(super) fn read(
        &mut self,
        tasks: &[MeasuredTask],
        now: Instant,
    ) -> (BTreeMap<JobId, JobLoad>, Vec<TaskProcess>) {
        let before = std::mem::replace(self, Self { read_at: now, ..Self::default() });
        let millis = now.since(before.read_at).as_millis().max(1);
        let percent = |time: Duration, earlier: Duration| {
            u32::try_from(time.saturating_sub(earlier).as_millis() * 100 / millis).unwrap_or(0)
        };

        let mut jobs: BTreeMap<JobId, JobLoad> = BTreeMap::new();
        let mut all_processes = Vec::new();
        for MeasuredTask { task, job, owner, processes } in tasks {
            let times = processes.iter().map(|process| process.cpu + process.cpu_of_children);
            let time = times.sum();
            self.of_tasks.insert(*task, time);
            self.of_processes.extend(processes.iter().map(|process| (process.pid, process.cpu)));
            let (Some(earlier), [_supervisor, own @ ..]) =
                (before.of_tasks.get(task), &**processes)
            else {
                continue;
            };

            let load = jobs.entry(*job).or_default();
            load.cpu_percent += percent(time, *earlier);
            load.memory_mib += u32::try_from(memory_bytes(own) >> 20).unwrap_or(0);

            let view = |process: &ProcessLoad| {
                let earlier = before.of_processes.get(&process.pid).copied().unwrap_or_default();
                TaskProcess {
                    job: job.to_string(),
                    owner: owner.clone(),
                    pid: process.pid,
                    program: process.program.clone(),
                    cpu_percent: percent(process.cpu, earlier),
                    memory_bytes: process.resident_bytes,
                    gpu_memory_bytes: None,
                }
            };
            let mut views: Vec<TaskProcess> = own.iter().map(view).collect();
            busiest_first(&mut views);
            all_processes.extend(views.into_iter().take(PROCESSES_MAX));
        }
        busiest_first(&mut all_processes);
        (jobs, all_processes)
    }
}

fn busiest_first(processes: &mut [TaskProcess]) {
    processes.order_by_key(|process| Reverse((process.cpu_percent, process.memory_bytes)));
}

/// The workers of a data loader have the same libraries and shared memory, which count once.
fn memory_bytes(processes: &[ProcessLoad]) -> u64 {
    let own = |process: &ProcessLoad| process.resident_bytes.saturating_sub(process.shared_bytes);
    let shared = processes.iter().map(|process| process.shared_bytes).max();
    processes.iter().map(own).sum::<u64>() + shared.unwrap_or(0)
}

/// The curves of the job of a question. `None` if nothing was measured.
pub(super) fn curves(
    history: &HistoryReader<'_>,
    question: &NodeQuery,
    job: JobId,
) -> io::Result<Option<MachineCurves>> {
    let period = question.since..=question.until;
    let load_in = |sample: &Sample| {
        let found = sample.jobs.iter().find(|(measured, _)| *measured == job)?;
        period.contains(&sample.at).then_some((sample.at, found.1))
    };

    let mut points = Vec::new();
    history.folder.read(&FINE, period.clone(), |sample| points.extend(load_in(&sample)))?;
    let fine_since = points.iter().map(|(at, _)| *at).min().unwrap_or(WallTime(u64::MAX));
    history.folder.read(&COARSE, period.clone(), |sample: Sample| {
        if sample.at.0.saturating_add(COARSE_STEP / 2) <= fine_since.0 {
            points.extend(load_in(&sample));
        }
    })?;
    points.order_by_key(|(at, _)| *at);

    let mut curves = MachineCurves::default();
    for step in points.chunks(points.len().div_ceil(question.points.max(1)).max(1)) {
        let load = JobLoad::summary(step.iter().map(|(_, load)| *load));
        curves.at.extend(step.last().map(|(at, _)| at.secs()));
        curves.cpu_percent.push(load.cpu_percent);
        curves.memory_bytes.push(u64::from(load.memory_mib) << 20);
    }
    Ok((!points.is_empty()).then_some(curves))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::Attempt;

    #[test]
    fn ended_children_count_and_shared_memory_counts_once() {
        let job = JobId::from_bits(1);
        let process = |pid, cpu, of_children| ProcessLoad {
            pid,
            program: "python".into(),
            cpu: Duration::from_secs(cpu),
            cpu_of_children: Duration::from_secs(of_children),
            resident_bytes: 300 << 20,
            shared_bytes: 100 << 20,
        };
        let task = |processes| {
            let task = TaskId { job, attempt: Attempt(1), rank: 0 };
            [MeasuredTask { task, job, owner: "ada".into(), processes }]
        };
        let mut meter = Meter::default();
        let first = task(vec![process(1, 0, 0), process(2, 10, 0), process(3, 4, 0)]);
        assert!(meter.read(&first, Instant::ZERO).0.is_empty());

        // Process 3 has ended after two more seconds, and process 4 is new.
        let second = task(vec![process(1, 0, 0), process(2, 15, 6), process(4, 1, 0)]);
        let (jobs, processes) = meter.read(&second, Instant::ZERO + Duration::from_secs(5));
        assert_eq!(jobs[&job], JobLoad { cpu_percent: 160, memory_mib: 500 });
        let shown: Vec<_> = processes.iter().map(|view| (view.pid, view.cpu_percent)).collect();
        assert_eq!(shown, [(2, 100), (4, 20)]);
    }
}
