//! Every change of a run that the picture shows, with its time. The picture of any earlier moment
//! is looked up here, because a world cannot run backwards.
//!
//! Nodes are named by the number of their machine.

use std::collections::BTreeMap;

use gpuvine::core::mesh::message::Gossip;
use gpuvine::model::id::{Incarnation, Version};
use gpuvine::model::report::Gpu;
use serde::Serialize;

use super::workload::USERS;
use crate::sim::network::Hop;
use crate::sim::streams::LinkId;
use crate::sim::world::World;
use crate::sim::world::watched::Observation;

/// Microseconds of virtual time since the start of a run.
pub(super) type Micros = u64;

/// The least time between two reports whose way is recorded. More could not be told apart.
const SPREAD_EVERY: Micros = 2_000_000;

/// The values that something has had, each with the time at which it got it.
#[derive(Debug, Default)]
struct Track<T>(Vec<(Micros, T)>);

impl<T> Track<T> {
    fn until(&self, time: Micros) -> &[(Micros, T)] {
        &self.0[..self.0.partition_point(|(at, _)| *at <= time)]
    }
}

/// What a daemon believes about the mesh.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
struct Belief {
    /// Whether the daemon runs.
    up: bool,
    /// Its controller, unless it knows none or thinks that it is gone.
    follows: Option<usize>,
    /// How many nodes it considers alive.
    sees: usize,
}

#[derive(Debug, Default)]
struct NodeTracks {
    beliefs: Track<Belief>,
    /// The user of each GPU, in each of its reports.
    gpus: Track<Vec<Option<usize>>>,
    report: Option<(Incarnation, Version)>,
}

/// A node at one moment.
#[derive(Debug, Serialize)]
pub(super) struct NodePicture {
    #[serde(flatten)]
    belief: Belief,
    /// The user of each GPU, as an index of [`USERS`].
    gpus: Vec<Option<usize>>,
    /// When it made its latest report.
    reported: Micros,
}

/// A node has become controller.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Claim {
    at: Micros,
    node: usize,
    term: u64,
}

/// The way of one gossiped message.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Spread {
    pub(super) at: Micros,
    origin: usize,
    /// Whether it is the claim of a controller, and not a report.
    is_claim: bool,
    /// The sender, the receiver, and how long after `at` the message arrives.
    hops: Vec<(usize, usize, Micros)>,
}

#[derive(Debug)]
struct LinkSpan {
    ends: [usize; 2],
    since: Micros,
    until: Option<Micros>,
}

#[derive(Debug, Default)]
pub(super) struct Recording {
    nodes: Vec<NodeTracks>,
    links: Vec<LinkSpan>,
    /// The index in `links` of each open link.
    open: BTreeMap<LinkId, usize>,
    link_changes: Track<()>,
    claims: Vec<Claim>,
    spreads: Vec<Spread>,
}

impl Recording {
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes: (0..nodes).map(|_| NodeTracks::default()).collect(), ..Self::default() }
    }

    /// Adds what has changed in the world since the last call.
    pub(super) fn record(&mut self, world: &mut World, at: Micros) {
        for observation in world.take_observations() {
            match observation {
                Observation::Changed(machine) => self.record_node(world, machine, at),
                Observation::Gossiped(origin, gossip, hops) => {
                    self.record_spread(origin, &gossip, &hops, at);
                }
                Observation::Linked(link, ends) => {
                    self.open.insert(link, self.links.len());
                    self.links.push(LinkSpan { ends, since: at, until: None });
                    self.link_changes.0.push((at, ()));
                }
                Observation::Unlinked(link) => {
                    let Some(index) = self.open.remove(&link) else { continue };
                    self.links[index].until = Some(at);
                    self.link_changes.0.push((at, ()));
                }
            }
        }
    }

    fn record_node(&mut self, world: &World, machine: usize, at: Micros) {
        let tracks = &mut self.nodes[machine];
        let Some(node) = &world.machines[machine].node else {
            tracks.beliefs.0.push((at, Belief::default()));
            return;
        };
        let leadership = node.election().leadership().filter(|_| !node.election().is_vacant());
        let follows = leadership.and_then(|it| world.machine_of(it.controller));
        let belief = Belief { up: true, follows, sees: node.directory().living() };
        if tracks.beliefs.0.last().is_none_or(|(_, last)| *last != belief) {
            tracks.beliefs.0.push((at, belief));
        }
        if let Some(term) = leadership.filter(|_| follows == Some(machine)).map(|it| it.term.0)
            && !self.claims.iter().rev().any(|it| (it.node, it.term) == (machine, term))
        {
            self.claims.push(Claim { at, node: machine, term });
        }
        let report = node.report();
        if tracks.report.replace(report.age()) != Some(report.age()) {
            tracks.gpus.0.push((at, report.gpus.iter().map(user_of).collect()));
        }
    }

    fn record_spread(&mut self, origin: usize, gossip: &Gossip, hops: &[Hop], at: Micros) {
        let is_claim = matches!(gossip, Gossip::Claim(_));
        let is_due = self.spreads.last().is_none_or(|last| at >= last.at + SPREAD_EVERY);
        if (is_claim || is_due) && !hops.is_empty() {
            let hops = hops.iter().map(|hop| (hop.from, hop.to, hop.delay.as_micros() as u64));
            self.spreads.push(Spread { at, origin, is_claim, hops: hops.collect() });
        }
    }

    pub(super) fn nodes(&self, time: Micros) -> Vec<NodePicture> {
        let picture = |tracks: &NodeTracks| {
            let belief = tracks.beliefs.until(time).last().map(|(_, belief)| *belief);
            let (reported, gpus) = tracks.gpus.until(time).last().cloned().unwrap_or_default();
            NodePicture { belief: belief.unwrap_or_default(), gpus, reported }
        };
        self.nodes.iter().map(picture).collect()
    }

    pub(super) fn links(&self, time: Micros) -> Vec<[usize; 2]> {
        let opened = self.links.iter().take_while(|link| link.since <= time);
        let open = opened.filter(|link| link.until.is_none_or(|until| time < until));
        open.map(|link| link.ends).collect()
    }

    /// How often a link was opened or closed.
    pub(super) fn link_changes(&self, time: Micros) -> usize {
        self.link_changes.until(time).len()
    }

    pub(super) fn claims(&self, time: Micros) -> Vec<Claim> {
        self.claims.iter().take_while(|claim| claim.at <= time).cloned().collect()
    }

    /// The latest message whose way was recorded.
    pub(super) fn spread(&self, time: Micros) -> Option<&Spread> {
        self.spreads[..self.spreads.partition_point(|spread| spread.at <= time)].last()
    }
}

fn user_of(gpu: &Gpu) -> Option<usize> {
    let lease = gpu.lease.as_ref()?;
    USERS.iter().position(|(user, _)| *user == lease.owner)
}
