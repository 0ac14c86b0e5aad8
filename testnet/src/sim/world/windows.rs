//! The `gpuvine run` of lasting jobs: it hands its job over, sends the input to the job's home,
//! and reads the output from the job's node.
//!
//! A window outlives its daemon, but not a loss of power. Its user then detaches the job, or
//! cancels it, from another machine.

use std::collections::BTreeMap;

use gpuvine::core::executor::stream::{ExecutorStream, Next};
use gpuvine::core::jobs::{self, JobRecord, JobState};
use gpuvine::core::node::Input;
use gpuvine::model::change::JobChange;
use gpuvine::model::id::JobId;
use gpuvine::model::stream::{Offsets, Output, ToHome};
use gpuvine::model::task::TaskId;
use gpuvine::model::time::{Duration, Instant};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{Scope, World};
use crate::sim::invariants::Fact;
use crate::sim::machine::Temper;
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;
use crate::sim::streams::content;

/// The time between two looks of a window at first. It grows with the window's age.
const LOOKS_EVERY: Duration = Duration::from_millis(250);

/// The faults that are aimed at the machines of a hand-over, if the run has them.
const AIMED: [Fault; 5] = [Fault::Kill, Fault::Power, Fault::Sleep, Fault::Suspend, Fault::Vanish];

#[derive(Debug)]
pub(super) struct Window {
    machine: usize,
    boot: u32,
    opened: Instant,
    /// The bytes of input, and how many of them the task is known to have taken.
    input: u64,
    taken: u64,
    /// Set if the input never ends, so that only this cancellation ends the job.
    cancels_at: Option<Instant>,
    /// The start of its daemon that has got the cancellation, and whether that is on its disk.
    cancelled_in: Option<u32>,
    is_cancel_stored: bool,
    shown: BTreeMap<TaskId, Offsets>,
}

impl World {
    /// Lets most attached jobs last, if the run has that.
    pub(super) fn with_window(&self, machine: usize, job: JobId, temper: Temper) -> Temper {
        let is_drawn = self.striking && job.bits() >> 48 & 3 != 0;
        let lasts = self.options.faults.has(Fault::HandOver)
            && !temper.detached
            && self.rights(machine).submit
            && (temper.lasts || is_drawn);
        // The input of a job on several nodes cannot be sent again if all start again.
        let input = if lasts && temper.nodes > 1 { 0 } else { temper.input };
        Temper { lasts, input, ..temper }
    }

    pub(super) fn open_window(&mut self, machine: usize, job: JobId, Temper { input, .. }: Temper) {
        let cancels = input > 0 && self.rng.random_bool(0.5);
        let cancels_at = cancels.then(|| self.now + self.moment(20_000_000));
        self.home(machine, job).stays_open = cancels;
        let window = Window {
            machine,
            boot: self.machines[machine].boot,
            opened: self.now,
            input,
            taken: 0,
            cancels_at,
            cancelled_in: None,
            is_cancel_stored: false,
            shown: BTreeMap::new(),
        };
        self.windows.insert(job, window);

        let after = if self.striking { self.moment(5_000_000) } else { Duration::ZERO };
        self.later(machine, after, move |world| world.begin_lasting(machine, job));
        self.schedule(LOOKS_EVERY, Scope::World, move |world| world.look_through(job));
    }

    /// A time of up to so many microseconds. Every order of magnitude is equally likely.
    fn moment(&mut self, most: u32) -> Duration {
        Duration::from_secs_f64(self.rng.random_range(4.0..f64::from(most).ln()).exp() / 1e6)
    }

    fn begin_lasting(&mut self, machine: usize, job: JobId) {
        let node = self.machines[machine].node.as_ref();
        let Some(holders) = node.and_then(|node| node.holders_of_lasting(job)) else { return };
        if self.sabotage == Some(Sabotage::KeepAttached) {
            return;
        }
        let victims = holders.iter().filter_map(|node| self.machine_of(*node));
        let victims: Vec<usize> = victims.chain([machine; 2]).collect();
        self.say(machine, "hands over", format_args!("{job}"));
        self.with_core(machine, |node, now, out| {
            node.begin_lasting((job, holders, false), now, out);
        });
        if self.sabotage == Some(Sabotage::HandOverAtOnce) {
            self.finish_lasting(machine, job);
        }

        let faults: Vec<_> = AIMED.into_iter().filter(|it| self.options.faults.has(*it)).collect();
        let aimed = faults.choose(&mut self.chance).zip(victims.choose(&mut self.chance));
        if let Some((&fault, &victim)) = aimed.filter(|_| self.chance.random_bool(0.3)) {
            let fault = if fault == Fault::Sleep { Fault::Suspend } else { fault };
            let after = self.moment(1_000_000);
            self.schedule(after, Scope::World, move |world| {
                if world.striking {
                    world.strike_machine(fault, victim);
                }
            });
        }
    }

    pub(super) fn finish_lasting(&mut self, machine: usize, job: JobId) {
        self.with_core(machine, |node, now, out| node.finish_lasting(job, now, out));
    }

    pub(super) fn end_input_if_detached(&mut self, machine: usize, job: JobId) {
        if self.windows.contains_key(&job)
            && self.record(machine, job).is_some_and(|record| record.spec.detached)
            && let Some(home) = self.machines[machine].memory.homes.get_mut(&job)
        {
            (home.stays_open, home.to_type) = (false, 0..0);
            self.flush_home(machine, job);
        }
    }

    pub(super) fn note_shown(&mut self, task: TaskId, output: Output, bytes: u64) {
        if let Some(window) = self.windows.get_mut(&task.job) {
            *window.shown.entry(task).or_default().of(output) += bytes;
        }
    }

    /// Does what a window or its user has to do now, until no machine has the job open.
    fn look_through(&mut self, job: JobId) {
        let Some(&Window { machine, boot, opened, .. }) = self.windows.get(&job) else { return };
        let here = &self.machines[machine];
        if here.boot != boot || here.gone_for_good {
            self.act_without_window(job);
        } else if self.is_awake(machine) {
            self.send_input(job);
            self.show_output(job);
            self.cancel_if_due(job);
        }

        let may_be_open = |other: usize| {
            let record =
                self.record(other, job).or_else(|| self.machines[other].disk.image.jobs.get(&job));
            !self.machines[other].gone_for_good && record.is_some_and(|it| !it.state.is_ended())
        };
        let is_held = |other: usize| {
            self.machines[other].node.as_ref().is_some_and(|it| it.replicas().home(job).is_some())
        };
        if self.striking || (0..self.machines.len()).any(|it| may_be_open(it) || is_held(it)) {
            let after = LOOKS_EVERY + self.now.since(opened) / 20;
            self.schedule(after, Scope::World, move |world| world.look_through(job));
        }
    }

    fn is_awake(&self, machine: usize) -> bool {
        self.machines[machine].is_up() && !self.machines[machine].frozen
    }

    fn is_home_of_lasting(&self, machine: usize, job: JobId) -> bool {
        let is_own =
            |it: &JobRecord| it.is_lasting() && it.copy_of.is_none() && !it.state.is_ended();
        let node = self.machines[machine].node.as_ref();
        self.is_awake(machine)
            && node.is_some_and(|node| node.jobs().is_confirmed(job))
            && self.record(machine, job).is_some_and(is_own)
    }

    fn act_without_window(&mut self, job: JobId) {
        let cancels = self.windows.get(&job).is_some_and(|window| window.cancels_at.is_some());
        for machine in 0..self.machines.len() {
            match self.is_home_of_lasting(machine, job) {
                true if cancels => self.cancel(machine, job, false),
                true => {
                    let detach = jobs::Input::Update(job, Box::new(JobChange::detach()));
                    self.input(machine, Input::Job(detach));
                }
                false => {}
            }
        }
    }

    fn send_input(&mut self, job: JobId) {
        let Some(&Window { machine, input, taken, cancels_at, .. }) = self.windows.get(&job) else {
            return;
        };
        let copy_of = self.record(machine, job).and_then(|record| record.copy_of);
        let homes: Vec<usize> = match copy_of {
            Some(ballot) => self.holders(ballot.node).collect(),
            // A server that another one has replaced does not follow the job.
            None if self.record(machine, job).is_none() => (0..self.machines.len()).collect(),
            None => vec![machine],
        };
        for at in homes {
            if !self.is_home_of_lasting(at, job) {
                continue;
            }
            let is_reached = at == machine || !self.network.is_blocked(machine, at);
            let home = self.home(at, job);
            let was_fed = std::mem::replace(&mut home.is_fed, is_reached);
            if is_reached && !was_fed {
                home.end.input.restart(taken);
                (home.to_type, home.stays_open) = (taken..input, cancels_at.is_some());
            }
            let confirmed = if is_reached { home.end.input.taken() } else { 0 };
            self.windows.entry(job).and_modify(|window| window.taken = taken.max(confirmed));
            self.flush_home(at, job);
        }
    }

    /// Reads the output from the job's node, once the job's own stream brings none.
    fn show_output(&mut self, job: JobId) {
        let Some(window) = self.windows.get(&job) else { return };
        let machine = window.machine;
        let homes = &self.machines[machine].memory.homes;
        let Some(record) = self.record(machine, job).filter(|record| record.is_lasting()) else {
            return;
        };
        let (JobState::Running { place, .. } | JobState::Ended { place: Some(place), .. }) =
            &record.state
        else {
            return;
        };
        let task = record.task();
        let node = self.machine_of(place.node).filter(|node| self.is_awake(*node));
        let process = node.and_then(|node| self.machines[node].processes.get(&task));
        let Some(progress) = process.map(|process| process.progress()) else { return };
        if homes.get(&job).is_some_and(|home| home.end.is_following()) {
            return;
        }

        let shown = window.shown.get(&task).copied().unwrap_or_default();
        let mut viewer =
            ExecutorStream::viewer([shown.stdout, shown.stderr].map(Some), None, false);
        loop {
            match viewer.next(&progress) {
                Next::Read(output, at) => {
                    let bytes = content(job, Some(output), at, progress.written.get(output) - at);
                    viewer.sent(output, bytes.len());
                    self.note_shown(task, output, bytes.len() as u64);
                    self.checks.see(&Fact::Read { task, output: Some(output), bytes: &bytes });
                }
                Next::Send(ToHome::Ended { outcome, .. }) => {
                    self.checks.see(&Fact::Heard { task, outcome: &outcome, all: true });
                }
                _ => return,
            }
        }
    }

    /// The user cancels again only if their daemon has ended before it had stored the cancellation.
    fn cancel_if_due(&mut self, job: JobId) {
        let Some(window) = self.windows.get_mut(&job) else { return };
        let (machine, here) = (window.machine, &self.machines[window.machine]);
        let may_forget =
            [Fault::OldDisk, Fault::Clone].iter().any(|it| self.options.faults.has(*it));
        let stored = here.disk.image.jobs.get(&job);
        window.is_cancel_stored |= stored.is_some_and(|record| record.cancelled);
        let is_known = window.is_cancel_stored || window.cancelled_in == Some(here.life);
        if window.cancels_at.is_none_or(|at| at > self.now) || is_known && !may_forget {
            return;
        }
        if self.record(machine, job).is_none() {
            // Another server is the home, and the user cancels there.
            return self.act_without_window(job);
        }
        let life = self.machines[machine].life;
        self.windows.entry(job).and_modify(|window| window.cancelled_in = Some(life));
        self.cancel(machine, job, false);
    }
}
