//! The simulated processes of tasks, and what their supervisors tell the daemon.

use gpuvine::core::executor::ledger::{Input as Ledger, LeaseRecord};
use gpuvine::core::node::Input;
use gpuvine::model::grant::Refusal;
use gpuvine::model::stream::{Output, ToHome};
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::time::{Duration, Instant};
use rand::RngExt as _;

use super::{Scope, World};
use crate::sim::invariants::Fact;
use crate::sim::machine::{LocalTask, Process, Temper};
use crate::sim::platforms::Defect;
use crate::sim::sabotage::Sabotage;

/// Time from SIGTERM to SIGKILL, and from a SIGKILL without effect to the supervisor's report.
const GRACE: Duration = Duration::from_secs(10);
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// How often a command that reads its input to the end checks whether it has ended.
const READ_AGAIN: Duration = Duration::from_secs(1);

/// How long it takes a supervisor to tell its daemon something. If none runs, a later one asks.
const REPORT: Duration = Duration::from_micros(100);

/// A step of a task's processes: the command reads, writes or ends, all are killed, all are gone,
/// only one element of the batch is left.
#[derive(Clone, Debug)]
pub(super) enum Step {
    End(Outcome),
    Kill,
    Gone,
    Last,
    Read,
    Write,
}

impl World {
    /// A supervisor was told by this start of the daemon to start a task.
    /// `confirmed`: when its home was last known to be its home, if it had to be asked.
    pub(super) fn on_spawn(
        &mut self,
        machine: usize,
        life: u32,
        (lease, fails): (LeaseRecord, bool),
        confirmed: Option<Instant>,
    ) {
        let here = &self.machines[machine];
        let is_watched = here.life == life && here.is_up();
        // Some start the task although the daemon has ended meanwhile.
        if !is_watched && (fails || self.rng.random_bool(0.5)) {
            return;
        }
        let task = lease.task;
        if fails {
            self.later(machine, REPORT, move |world| world.on_start_failed(machine, task));
            return;
        }

        let temper = self.tempers.get(&task.job).copied().unwrap_or_default();
        let confirmed = confirmed.unwrap_or_else(|| here.clock.local(self.now));
        let mut process = Process::new(lease, temper, confirmed);
        if self.finds_misfit(machine, &mut process) {
            self.machines[machine].processes.insert(task, process);
            self.watch_contact(machine, task);
        } else {
            self.begin_command(machine, process);
        }
        self.later(machine, REPORT, move |world| world.on_started(machine, task));
    }

    fn begin_command(&mut self, machine: usize, mut process: Process) {
        let here = &self.machines[machine];
        if here.hardware.defect == Some(Defect::FailsCommands) && !process.temper.is_service {
            process.always_fails = true;
            process.temper = Temper { code: 1, runs: process.temper.runs / 10, ..process.temper };
        }
        let task = process.lease.task;
        let temper = process.temper;

        let gpus = here.leased_gpus(&process.lease);
        let count = gpus.len();
        let share_bytes = process.lease.share_bytes;
        self.checks.see(&Fact::Now(self.now));
        let is_measured = process.run().is_some();
        self.checks.see(&Fact::Started { machine, task, gpus: &gpus, share_bytes, is_measured });
        self.say(machine, "starts", format_args!("{task} on {count} GPUs"));

        process.batch = self.batches.get(&task.job).cloned();
        self.machines[machine].processes.insert(task, process);
        self.watch_contact(machine, task);
        self.begin_run(machine, task);
        for _ in 0..temper.writes {
            let after = temper.runs.mul_f64(self.rng.random_range(0.0..1.0));
            self.process(machine, task, after, Step::Write);
        }
        if task.job.bits().is_multiple_of(2) {
            self.process(machine, task, temper.runs / 2, Step::Last);
        }
        self.process(machine, task, temper.runs, Step::End(Outcome::Exited { code: temper.code }));
    }

    /// Schedules a step of a task's processes, unless the machine is restarted before.
    pub(super) fn process(&mut self, machine: usize, task: TaskId, after: Duration, step: Step) {
        let boot = self.machines[machine].boot;
        self.schedule(after, Scope::Processes { machine, boot }, move |world| {
            world.on_process(machine, task, step);
        });
    }

    fn on_started(&mut self, machine: usize, task: TaskId) {
        let here = &mut self.machines[machine];
        let Some(process) = here.processes.get(&task) else { return };
        here.memory.local.insert(task, LocalTask::new(process));
        self.input(machine, Input::Ledger(Ledger::Started { task }));
        for id in self.streams_of(machine, task) {
            self.follow(id);
        }
    }

    pub(super) fn on_start_failed(&mut self, machine: usize, task: TaskId) {
        self.input(machine, Input::Ledger(Ledger::Gone { task }));
        for id in self.streams_of(machine, task) {
            let Some(stream) = self.streams.get(&id).filter(|it| !it.early.is_empty()) else {
                continue;
            };
            let why = "simulated".to_owned();
            let answer = match stream.offer() {
                Some(_) => ToHome::Refused(Refusal::CannotStart { why, elsewhere: true }),
                None => ToHome::Unknown,
            };
            self.end_with(id, answer);
        }
    }

    /// The daemon learns how far a task is, and passes it on.
    fn on_progress(&mut self, machine: usize, task: TaskId) {
        let here = &mut self.machines[machine];
        let local = here.memory.local.get_mut(&task);
        if let (Some(local), Some(process)) = (local, here.processes.get(&task)) {
            local.progress = process.progress();
            for id in self.streams_of(machine, task) {
                self.flush_executor(id);
            }
        }
    }

    fn on_gone(&mut self, machine: usize, task: TaskId) {
        if self.sabotage != Some(Sabotage::KeepLeases) {
            self.input(machine, Input::Ledger(Ledger::Gone { task }));
        }
        self.tell_if_unfit(machine, task);
        self.on_progress(machine, task);
        self.prune(machine);
    }

    /// The daemon tells the supervisor to end a task.
    pub(super) fn stop(&mut self, machine: usize, task: TaskId, now: bool) {
        self.checks.see(&Fact::Stopping { task });
        self.cut_gate(machine, task);
        let Some(process) = self.machines[machine].process(task) else { return };
        let first = !std::mem::replace(&mut process.told_to_stop, true);
        let obeys = !process.temper.ignores_term;
        self.say(machine, "stops", format_args!("{task} now={now}"));
        if first && obeys && !now {
            let end = Step::End(Outcome::Signaled { signal: 15 });
            self.process(machine, task, Duration::from_millis(3), end);
        }
        self.process(machine, task, if now { Duration::ZERO } else { GRACE }, Step::Kill);
    }

    /// Ends all tasks, which no controller may do.
    pub(super) fn stop_all(&mut self, machine: usize) {
        let tasks = self.machines[machine].running().map(|process| process.lease.task);
        let tasks: Vec<TaskId> = tasks.collect();
        tasks.into_iter().for_each(|task| self.stop(machine, task, true));
    }

    /// Whether the home of a task still exists. Otherwise nobody ends the task's input.
    fn has_home(&self, machine: usize, task: TaskId) -> bool {
        let process = self.machines[machine].processes.get(&task);
        let home = process.and_then(|process| self.machine_of(process.lease.home.node));
        home.is_some_and(|home| !self.machines[home].gone_for_good)
    }

    fn on_process(&mut self, machine: usize, task: TaskId, step: Step) {
        let has_home = self.has_home(machine, task);
        let now = self.wall();
        let Some(process) = self.machines[machine].process(task) else { return };
        let temper = process.temper;
        match step {
            Step::Write => {
                let output = Output::ALL[self.rng.random_range(0..2)];
                *process.io.written.of(output) += self.rng.random_range(1..6);
                self.later(machine, REPORT, move |world| world.on_progress(machine, task));
            }
            Step::Last => {
                process.reach_last();
                self.later(machine, REPORT, move |world| world.on_progress(machine, task));
            }
            Step::Read if process.unfit.is_some() => {}
            Step::Read => {
                process.io.taken = process.io.received;
                self.later(machine, REPORT, move |world| world.on_progress(machine, task));
            }
            Step::End(_) if process.outcome.is_some() => {}
            Step::End(outcome) if process.reads_on() && has_home => {
                self.process(machine, task, READ_AGAIN, Step::End(outcome));
            }
            Step::End(outcome) => {
                process.outcome = Some(process.cut_off.take().unwrap_or(outcome));
                self.process(machine, task, temper.lingers, Step::Gone);
                self.later(machine, REPORT, move |world| {
                    world.input(machine, Input::Ledger(Ledger::CommandEnded { task }));
                });
            }
            Step::Kill => {
                let killed = process.cut_off.take().unwrap_or(Outcome::Signaled { signal: 9 });
                process.outcome.get_or_insert(killed);
                let stuck = temper.unkillable > Duration::ZERO;
                let first = !std::mem::replace(&mut process.stuck, stuck);
                self.process(machine, task, temper.unkillable, Step::Gone);
                if stuck && first && temper.unkillable > STUCK_AFTER {
                    let why = "SIGKILL does nothing".to_owned();
                    self.later(machine, STUCK_AFTER, move |world| {
                        world.input(machine, Input::Ledger(Ledger::Stuck { task, why }));
                    });
                }
            }
            Step::Gone => {
                process.end(now);
                if process.note_harm() {
                    let batch = process.batch.as_ref();
                    let element = batch.map_or((task.job, 0), |it| (it.array, it.first));
                    self.checks.see(&Fact::Harmed { machine, task, element });
                }
                let (Some(outcome), io) = (process.outcome.clone(), process.io) else { return };
                self.checks.see(&Fact::Gone { task, outcome: &outcome, io });
                self.say(machine, "gone", format_args!("{task} {outcome:?}"));
                self.later(machine, REPORT, move |world| world.on_gone(machine, task));
            }
        }
    }
}
