//! What this node tells about itself and its mesh.

use super::EventLoop;
use crate::api::Status;
use crate::api::admin::MemberStatus;
use crate::clock;
use crate::core::node::snapshot::{JobSnapshot, Snapshot};
use crate::daemon::views;
use crate::daemon::watch::node_counts::NodeCounts;
use crate::model::time::Instant;

impl EventLoop {
    /// The jobs of this home. With `all`, also those of other homes that run.
    pub(super) fn job_snapshots(&self, all: bool) -> Vec<JobSnapshot> {
        let now = clock::now();
        let mut jobs = self.node.job_snapshots(now);
        if all {
            jobs.extend(self.node.snapshot_of_nodes(now).jobs_of_others());
        }
        jobs
    }

    pub(super) fn status(&self, now: Instant) -> Option<MemberStatus> {
        let (up, notes) = (now.since(self.started), self.diagnostics.all());
        let status = views::status(&self.mesh_of_member(now), self.mesh.clone(), up, notes)?;
        let status = Status { metrics: self.metrics.clone(), ..status };
        Some(MemberStatus { status, expelled: self.diagnostics.is_expelled() })
    }

    pub(super) fn node_counts(&self, now: Instant) -> NodeCounts {
        NodeCounts::new(&self.node, self.mesh_of_member(now), self.notifier.tries())
    }

    /// The mesh, without a controller if this node was expelled.
    pub(super) fn mesh_of_member(&self, now: Instant) -> Snapshot {
        let mut snapshot = self.member_filter.with_expelled(self.node.snapshot(now));
        // It believes that it leads a mesh of its own.
        snapshot.controller.take_if(|_| self.diagnostics.is_expelled());
        snapshot
    }
}
