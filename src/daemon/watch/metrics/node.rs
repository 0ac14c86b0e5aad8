//! The metrics of this node: its jobs, its notifications, and what it sees of the mesh.

use super::families::Metric::{Counter, Gauge};
use super::families::{Families, Metric};
use super::gpus;
use crate::clock;
use crate::core::node::snapshot::{JobStatus, Snapshot};
use crate::daemon::watch::node_counts::{NodeCounts, Tries};
use crate::model::stream::GpuFigures;

const INFO: Metric = Gauge("gpuvine_node_info", "1, with the id, version and state of this node.");
const JOBS: Metric =
    Gauge("gpuvine_jobs", "Jobs whose home is this node; ended ones while they are listed.");
const LONGEST_WAIT: Metric = Gauge(
    "gpuvine_jobs_longest_wait_seconds",
    "Age of the oldest job of this home that waits only for GPUs.",
);
const MEMBERS: Metric =
    Gauge("gpuvine_mesh_members", "Members of the whole mesh, as this node sees them.");
const LINKS: Metric = Gauge("gpuvine_mesh_links", "Open connections to other nodes.");
const IS_CONTROLLER: Metric = Gauge("gpuvine_is_controller", "1 if this node is the controller.");
const TERM: Metric =
    Gauge("gpuvine_controller_term", "Term of the controller that this node follows; 0 for none.");
const QUEUE: Metric =
    Gauge("gpuvine_queue_length", "Requests in the queue of the controller; 0 on other nodes.");
const TRIES: Metric =
    Counter("gpuvine_notification_tries", "Tries to send a notification, by their result.");
const PENDING: Metric =
    Gauge("gpuvine_notifications_pending", "Jobs of this home with a notification left to send.");

/// The states that each user has a series for, so that a sum is 0 instead of missing.
const UNENDED: [JobStatus; 3] = [JobStatus::Waiting, JobStatus::Starting, JobStatus::Running];

impl NodeCounts {
    pub(super) fn add_to(&self, families: &mut Families, figures: Option<&[GpuFigures]>) {
        if let Some(me) = self.mesh.nodes.get(&self.mesh.me) {
            let labels = [
                ("node_id", self.mesh.me.to_string()),
                ("version", me.report().software.clone()),
                ("state", me.state.to_string()),
            ];
            families.add(INFO, &labels, 1.0);
            gpus::add(families, me, figures);
        }
        self.add_mesh(families);
        self.add_jobs(families);
        let Tries { sent, retried, failed } = self.tries;
        for (result, count) in [("sent", sent), ("retried", retried), ("failed", failed)] {
            families.add(TRIES, &[("result", result.into())], count as f64);
        }
        families.add(PENDING, &[], self.pending as f64);
    }

    fn add_mesh(&self, families: &mut Families) {
        let Snapshot { me, controller, nodes, links, expected, queue, .. } = &self.mesh;
        let members = nodes.values().filter(|node| !node.state.has_left());
        let (alive, down): (Vec<_>, Vec<_>) = members.partition(|node| node.state.is_alive());
        // Laptops are down each night, which is no reason for an alert.
        let asleep = down.iter().filter(|node| node.report().sleeps()).count();
        let counts = [
            ("alive", alive.len()),
            ("asleep", asleep),
            ("down", down.len() - asleep),
            ("expected", expected.len()),
        ];
        for (state, count) in counts {
            families.add(MEMBERS, &[("state", state.into())], count as f64);
        }
        let is_controller = controller.as_ref().is_some_and(|claim| claim.signer() == *me);
        let term = controller.as_ref().map_or(0, |claim| claim.value().term.0);
        families.add(IS_CONTROLLER, &[], f64::from(is_controller));
        families.add(TERM, &[], term as f64);
        families.add(LINKS, &[], *links as f64);
        families.add(QUEUE, &[], *queue as f64);
    }

    fn add_jobs(&self, families: &mut Families) {
        let now = clock::wall();
        for (user, jobs) in &self.users {
            let zeros = UNENDED.map(|state| (state, 0));
            for (state, count) in zeros.iter().chain(&jobs.counts) {
                let labels = [("state", state.to_string()), ("user", user.clone())];
                families.add(JOBS, &labels, *count as f64);
            }
            let millis = jobs.waits_since.map_or(0, |since| now.0.saturating_sub(since.0));
            families.add(LONGEST_WAIT, &[("user", user.clone())], millis as f64 / 1_000.0);
        }
    }
}
