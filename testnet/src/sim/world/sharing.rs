//! Runs with `--share` without a size: their memory, the readings of their nodes, and their harm.

use gpuvine::core::executor::harm::repeated_alone;
use gpuvine::core::executor::ledger::RunReading;
use gpuvine::core::node::Input;
use gpuvine::model::id::JobId;
use gpuvine::model::request::Need;
use gpuvine::model::sharing::{Run, RunSize};
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::time::Duration;
use rand::RngExt as _;

use super::processes::Step;
use super::{Scope, World};
use crate::sim::invariants::{Fact, Neighbour};
use crate::sim::machine::{Machine, Process, Temper};
use crate::sim::options::Fault;

const READ_EVERY: Duration = Duration::from_secs(2);
/// The utilization that each run causes, in percent.
const LOAD: u32 = 15;

/// What a run takes of its GPU at its start and in its middle, in GiB. The smallest GPU has 40.
fn appetite(task: TaskId) -> (u32, u32) {
    match task.job.bits() % 24 {
        0 | 1 => (2, 30),
        2 => (36, 0),
        3 => (4, 99),
        _ => (4, 0),
    }
}

impl World {
    /// Lets half of the jobs with whole GPUs of one node share them, and makes some of them sweeps.
    pub(super) fn with_sharing(&self, job: JobId, need: &Need, temper: Temper) -> Temper {
        let may_share = need.takes_whole_gpus() && temper.nodes <= 1;
        let drawn = job.bits() >> 52 & 7;
        if !self.options.faults.has(Fault::Share) || !may_share || drawn >= 4 {
            return temper;
        }
        let temper = Temper { shares: true, detached: true, input: 0, priority: 0, ..temper };
        if drawn > 1 || temper.contact_limit.is_some() {
            return temper;
        }
        let elements = 6 + (job.bits() >> 55 & 7) as u32;
        let runs = Duration::from_secs(7 + (job.bits() >> 58 & 3));
        let (lingers, unkillable) = Default::default();
        Temper { elements, runs, code: 0, lingers, unkillable, ..temper }
    }

    /// Submits an urgent job that needs a whole GPU, while a sweep fills the GPUs.
    pub(super) fn plan_rival(&mut self, machine: usize, sweep: JobId, after: Duration) {
        let job = JobId::from_bits(sweep.bits().rotate_left(17));
        let temper = Temper { runs: Duration::from_secs(1), priority: 5, ..Temper::default() };
        let after = after + Duration::from_secs(6 + sweep.bits() % 8);
        self.schedule(after, Scope::Daemon { machine, life: None }, move |world| {
            if world.striking {
                world.submit(machine, job, Need { gpus: 1, ..Need::default() }, temper);
            }
        });
    }

    /// The command of a task has begun.
    pub(super) fn begin_run(&mut self, machine: usize, task: TaskId) {
        let here = &self.machines[machine];
        let process = &here.processes[&task];
        if process.run().is_none() {
            return;
        }
        let runs = process.temper.runs;
        let together = self.tasks_on_gpu_of(machine, task);
        if together.len() > 1 {
            let runs: Vec<_> = together.iter().map(|it| self.neighbour(machine, *it)).collect();
            self.checks.see(&Fact::Neighbours { runs: &runs });
            for other in together {
                let process = self.machines[machine].processes.get_mut(&other);
                process.into_iter().for_each(|process| process.on_gpu.has_had_neighbour = true);
            }
        }
        let (first, later) = appetite(task);
        let boot = self.machines[machine].boot;
        for (after, gib) in [(runs / 20, first), (runs / 2, later)] {
            self.schedule(after, Scope::Processes { machine, boot }, move |world| {
                world.take_memory(machine, task, gib);
            });
        }
        self.read_later(machine, task);
    }

    fn neighbour(&self, machine: usize, task: TaskId) -> Neighbour {
        let process = &self.machines[machine].processes[&task];
        let submitter = self.submitters.get(&task.job).copied().unwrap_or(machine);
        let user = self.user(submitter).unwrap_or_else(|| self.machines[submitter].id.to_string());
        let element = process.batch.as_ref().map_or((task.job, 0), |it| (it.array, it.first));
        Neighbour { task, element, user, has_agreed: process.temper.shares }
    }

    /// The living tasks on the GPU of this one, with itself.
    fn tasks_on_gpu_of(&self, machine: usize, task: TaskId) -> Vec<TaskId> {
        let here = &self.machines[machine];
        let own = &here.processes[&task].lease.gpus;
        let has_any = |other: &&Process| {
            other.lease.gpus.iter().any(|(uuid, _)| own.iter().any(|(own, _)| own == uuid))
        };
        here.running().filter(has_any).map(|other| other.lease.task).collect()
    }

    /// If the GPU is full, any of its runs may be the one that fails.
    fn take_memory(&mut self, machine: usize, task: TaskId, gib: u32) {
        let Some(process) = self.machines[machine].process(task) else { return };
        process.on_gpu.mib += gib << 10;
        let mut tasks = self.tasks_on_gpu_of(machine, task);
        let here = &self.machines[machine];
        let all = here.leased_gpus(&here.processes[&task].lease)[0].memory_bytes >> 20;
        let used = |tasks: &[TaskId], here: &Machine| -> u64 {
            tasks.iter().map(|task| u64::from(here.processes[task].on_gpu.mib)).sum()
        };
        while used(&tasks, &self.machines[machine]) > all {
            let failing = tasks.swap_remove(self.rng.random_range(0..tasks.len()));
            if let Some(process) = self.machines[machine].process(failing) {
                (process.on_gpu.mib, process.on_gpu.has_lacked_memory) = (0, true);
            }
            self.process(machine, failing, Duration::ZERO, Step::End(Outcome::Exited { code: 1 }));
        }
    }

    /// Lets the daemon read the runs of its machine, for as long as this one lives.
    fn read_later(&mut self, machine: usize, task: TaskId) {
        let boot = self.machines[machine].boot;
        self.schedule(READ_EVERY, Scope::Processes { machine, boot }, move |world| {
            if world.machines[machine].process(task).is_some() {
                world.later(machine, Duration::ZERO, move |world| world.read_runs(machine));
                world.read_later(machine, task);
            }
        });
    }

    fn read_runs(&mut self, machine: usize) {
        let size = |process: &Process| {
            let task = process.lease.task;
            let gpu_load = (LOAD * self.tasks_on_gpu_of(machine, task).len() as u32).min(100);
            (task, RunSize { gpu_mib: process.on_gpu.mib, gpu_load, ram_mib: 512, cpu_load: 50 })
        };
        let runs = self.machines[machine].running().filter(|it| it.run().is_some()).map(size);
        let reading = RunReading { runs: runs.collect(), idle_cpus: 800 };
        self.input(machine, Input::MemoryFree(32 << 30));
        self.with_core(machine, |node, clocks, out| node.measure_runs(&reading, clocks, out));
        self.input(machine, Input::Deadline);
    }
}

impl Process {
    pub(super) fn run(&self) -> Option<Run> {
        self.lease.submitter?.terms.run
    }

    /// Changes the outcome of a run that has ended, if its neighbours may have harmed it. Returns
    /// whether they may have.
    pub(super) fn note_harm(&mut self) -> bool {
        let may_be_harmed = self.run().is_some_and(|run| !run.is_repeated)
            && self.on_gpu.has_had_neighbour
            && !self.told_to_stop;
        let errors = if self.on_gpu.has_lacked_memory { "out of memory" } else { "ValueError" };
        let outcome = self.outcome.as_ref().filter(|_| may_be_harmed);
        let Some(repeated) = outcome.and_then(|it| repeated_alone(it, errors, "")) else {
            return false;
        };
        self.outcome = Some(repeated);
        true
    }
}
