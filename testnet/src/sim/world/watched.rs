//! What `testnet watch` needs from the world: a quick start of a thousand nodes, jobs with names,
//! and a list of what has changed.
//!
//! A watched world leaves out the work that grows with the square of its size: the joins, the
//! rules, and a copy of every report on every disk.

#![cfg_attr(not(feature = "live"), allow(dead_code, reason = "`testnet watch` needs `live`"))]

use std::collections::BTreeMap;

use gpuvine::core::mesh::election::LISTEN;
use gpuvine::core::mesh::message::Gossip;
use gpuvine::core::node::{Config, Input, MeshSnapshot, Node};
use gpuvine::model::id::JobId;
use gpuvine::model::outbox::Outbox;
use gpuvine::model::time::{Duration, WallTime};
use rand::RngExt as _;

use super::{Scope, World};
use crate::sim::disk::Write;
use crate::sim::network::Hop;
use crate::sim::options::Options;
use crate::sim::streams::LinkId;

/// Where the wall clock of a watched world begins: 2026-01-05 09:00 UTC. It is fixed, so that a
/// seed always gives the same answers.
pub(super) const EPOCH: WallTime = WallTime(1_767_603_600_000);

/// How long new nodes get to put their addresses and GPUs into their reports.
const FIRST_REPORT: Duration = Duration::from_secs(2);

/// A change in the world.
#[derive(Debug)]
pub(crate) enum Observation {
    /// The daemon of a machine has handled an input, or has ended.
    Changed(usize),
    /// A machine has sent gossip, which will take these hops.
    Gossiped(usize, Gossip, Vec<Hop>),
    Linked(LinkId, [usize; 2]),
    Unlinked(LinkId),
}

/// The owner and the name of a job.
#[derive(Clone, Debug)]
pub(crate) struct Label {
    pub(crate) owner: String,
    pub(crate) name: String,
}

#[derive(Debug, Default)]
pub(super) struct Watched {
    labels: BTreeMap<JobId, Label>,
    observations: Vec<Observation>,
}

impl World {
    /// Creates a mesh whose nodes know each other, and have no links and no controller yet.
    pub(crate) fn watched(options: Options) -> Self {
        let mut world = Self::new(options, false);
        world.watched = Some(Watched::default());
        world.checks.drop_rules();
        let all = 0..world.machines.len();
        let mut nodes: Vec<Node> = all.map(|machine| world.first_node(machine)).collect();
        world.now = world.now + FIRST_REPORT;
        let (now, wall) = (world.now, world.wall());
        for node in &mut nodes {
            node.handle(Input::Deadline, now, wall, &mut Outbox::new());
        }
        let snapshot = MeshSnapshot::of(&nodes, now);
        for (machine, mut node) in nodes.into_iter().enumerate() {
            let mut out = Outbox::new();
            node.adopt(&snapshot, now, wall, &mut out);
            world.machines[machine].node = Some(node);
            while let Some(effect) = out.pop() {
                world.perform(machine, effect);
            }
            world.observe(|| Observation::Changed(machine));
            world.remind_later(machine);
            world.set_timer(machine);
        }
        world
    }

    /// The core of a machine's first start. Its effects are dropped: all nodes get its report.
    fn first_node(&mut self, machine: usize) -> Node {
        let here = &mut self.machines[machine];
        here.life += 1;
        here.disk.image.incarnation = here.disk.image.incarnation.next();
        here.disk.image.seniority = Some(machine as u64);
        let (gpus, seed) = (here.inventory(), self.rng.random());
        let mut node = Node::new(Config { listen: LISTEN, ..self.config(machine, seed) }, self.now);
        for input in [Input::Addresses(vec![format!("m{machine}")]), Input::Inventory(gpus, None)] {
            node.handle(input, self.now, self.wall(), &mut Outbox::new());
        }
        node
    }

    /// Kills a daemon. Its disk gets the reports of its peers first, so that it finds them again.
    pub(crate) fn kill_watched(&mut self, machine: usize) {
        let peers = self.network.peers(machine).iter().map(|(_, peer)| *peer);
        // The next machine is for a node that has lost all links.
        let kept = peers.chain([machine, (machine + 1) % self.machines.len()]);
        let kept: Vec<_> = kept.map(|other| self.machines[other].id).collect();
        let here = &mut self.machines[machine];
        let Some(node) = &here.node else { return };
        for entry in kept.into_iter().filter_map(|id| node.directory().get(id)) {
            here.disk.image.apply(&Write::Report(entry.signed().clone()));
        }
        self.kill(machine);
        self.observe(|| Observation::Changed(machine));
    }

    /// Schedules something that users do.
    pub(crate) fn after(&mut self, wait: Duration, run: impl FnOnce(&mut Self) + 'static) {
        self.schedule(wait, Scope::World, run);
    }

    /// Names a job before it is submitted.
    pub(crate) fn set_label(&mut self, job: JobId, label: Label) {
        if let Some(watched) = &mut self.watched {
            watched.labels.insert(job, label);
        }
    }

    pub(super) fn label(&self, job: JobId) -> Label {
        let label = self.watched.as_ref().and_then(|watched| watched.labels.get(&job));
        label.cloned().unwrap_or_else(|| Label { owner: "user".into(), name: "job".into() })
    }

    pub(super) fn observe(&mut self, observation: impl FnOnce() -> Observation) {
        if let Some(watched) = &mut self.watched {
            watched.observations.push(observation());
        }
    }

    /// What has changed since the last call.
    pub(crate) fn take_observations(&mut self) -> Vec<Observation> {
        self.watched.as_mut().map(|it| std::mem::take(&mut it.observations)).unwrap_or_default()
    }
}
