//! One run of a seed with its clicks, from the start and only forwards.

use std::time::Duration;

use gpuvine::model::id::JobId;
use gpuvine::model::time::Instant;
use serde::{Deserialize, Serialize};

use super::recording::{Micros, Recording};
use super::workload::{self, Setup};
use crate::sim::world::World;
use crate::stopwatch::Stopwatch;

/// What a user does to the mesh. An action that has nothing to change is ignored.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Action {
    /// Cancels the job with this id.
    Cancel {
        job: String,
    },
    /// Blocks all data between these nodes and the others, in place of an earlier cut.
    Cut {
        nodes: Vec<usize>,
    },
    Heal,
    /// Kills a daemon. Its tasks keep running.
    Kill {
        node: usize,
    },
    Restart {
        node: usize,
    },
    /// Submits a job without GPUs on a node.
    Submit {
        node: usize,
        name: String,
    },
}

impl Action {
    /// Checks that it makes sense in a mesh of `count` nodes.
    pub(super) fn validate(&self, count: usize) -> Result<(), String> {
        let nodes = match self {
            Self::Cancel { job } if job.parse::<JobId>().is_err() => {
                return Err(format!("{job:?} is not a job id; use one from the list of jobs"));
            }
            Self::Cut { nodes } if !(1..count).contains(&nodes.len()) => {
                let (given, most) = (nodes.len(), count - 1);
                return Err(format!("cannot cut off {given} nodes; name 1 to {most}"));
            }
            Self::Cancel { .. } | Self::Heal => &[],
            Self::Cut { nodes } => nodes.as_slice(),
            Self::Kill { node } | Self::Restart { node } | Self::Submit { node, .. } => {
                std::slice::from_ref(node)
            }
        };
        match nodes.iter().find(|node| **node >= count) {
            Some(node) => Err(format!("there is no node {node}; use 0 to {}", count - 1)),
            None => Ok(()),
        }
    }

    fn apply(&self, world: &mut World) {
        match self {
            Self::Cancel { job } => {
                let Ok(job) = job.parse() else { return };
                let home = world.machines.iter().position(|machine| {
                    let record = machine.node.as_ref().and_then(|node| node.jobs().find(job));
                    record.is_some_and(|record| record.copy_of.is_none())
                });
                if let Some(home) = home {
                    world.cancel(home, job, false);
                }
            }
            Self::Cut { nodes } => {
                world.heal();
                world.split(nodes);
            }
            Self::Heal => world.heal(),
            Self::Kill { node } => world.kill_watched(*node),
            Self::Restart { node } => world.start(*node),
            Self::Submit { node, name } => workload::submit_long(world, *node, name.clone(), 0),
        }
    }
}

/// An action with its time.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Click {
    pub(super) at: Micros,
    #[serde(flatten)]
    pub(super) action: Action,
}

pub(super) struct Run {
    world: World,
    began: Instant,
    recording: Recording,
    done: Micros,
    /// How many clicks it has applied.
    clicked: usize,
}

impl Run {
    pub(super) fn new(setup: Setup) -> Self {
        let mut world = workload::world(setup);
        let mut recording = Recording::new(setup.nodes);
        recording.record(&mut world, 0);
        let mut run = Self { began: world.now, world, recording, done: 0, clicked: 0 };
        run.advance(0, &[], Duration::MAX);
        run
    }

    pub(super) fn world(&self) -> &World {
        &self.world
    }

    pub(super) fn recording(&self) -> &Recording {
        &self.recording
    }

    /// The time up to which all events and clicks have happened.
    pub(super) fn done(&self) -> Micros {
        self.done
    }

    /// Why it cannot continue.
    pub(super) fn problem(&self) -> Option<String> {
        self.world.violation().map(ToString::to_string)
    }

    /// The machines in the order of their node ids.
    pub(super) fn ring(&self) -> Vec<usize> {
        let mut ring: Vec<usize> = (0..self.world.machines.len()).collect();
        ring.sort_by_key(|machine| self.world.machines[*machine].id);
        ring
    }

    /// Runs until `target`, or until `budget` of real time is used. Where it stops changes nothing
    /// that comes after. `clicks` must begin with those that it has applied.
    pub(super) fn advance(&mut self, target: Micros, clicks: &[Click], budget: Duration) {
        let stopwatch = Stopwatch::start();
        while self.world.violation().is_none() {
            let event = self.world.agenda.next().map(|at| at.since(self.began).as_nanos());
            let event = event.map_or(Micros::MAX, |nanos| nanos.div_ceil(1_000) as u64);
            let click = clicks.get(self.clicked).filter(|click| click.at < event);
            let next = click.map_or(event, |click| click.at);
            if next > target || stopwatch.elapsed() > budget {
                self.reach(target.min(next.saturating_sub(1)));
                return;
            }
            match click {
                Some(click) => {
                    self.reach(click.at);
                    click.action.apply(&mut self.world);
                    self.clicked += 1;
                }
                None => self.world.step(),
            }
            self.recording.record(&mut self.world, next);
        }
    }

    fn reach(&mut self, time: Micros) {
        self.done = self.done.max(time);
        self.world.now = self.world.now.max(self.began + Duration::from_micros(time));
    }
}
