//! Jobs of other homes, as far as the reports of the nodes that run them tell.

use std::collections::BTreeMap;

use super::job::slot;
use super::{JobPlace, JobReason, JobSnapshot, JobStatus, NodeRef, Snapshot};
use crate::core::policy::Realm;
use crate::model::id::JobId;
use crate::model::report::{LeaseState, LeaseView, Report};
use crate::model::request::Need;
use crate::model::task::TaskId;

impl Snapshot {
    /// Running jobs of other homes, from the reports of the nodes that run them. All batches of an
    /// array are one job, which has no place if they are on several nodes.
    pub fn jobs_of_others(&self) -> Vec<JobSnapshot> {
        let mut found: BTreeMap<JobId, JobSnapshot> = BTreeMap::new();
        for node in self.nodes.values().filter(|node| node.state.is_alive()) {
            let report = node.report();
            let gpus =
                report.gpus.iter().flat_map(|gpu| gpu.leases().map(move |it| (Some(gpu), it)));
            let gpuless = report.gpuless_tasks.iter().map(|lease| (None, lease));
            let is_of_other = |lease: &LeaseView| {
                lease.home != self.me && !self.leased_here.contains(&lease.shown_job())
            };
            for (gpu, lease) in gpus.chain(gpuless).filter(|(_, lease)| is_of_other(lease)) {
                let job = found.entry(lease.shown_job());
                let job = job.or_insert_with(|| self.job_of(lease, report));
                job.started = job.started.min(Some(lease.since));
                job.place.take_if(|place| place.node.id != report.node);
                job.need.gpus += u32::from(gpu.is_some());
                if let (Some(gpu), Some(place)) = (gpu, &mut job.place) {
                    place.gpus.push((gpu.uuid.clone(), slot(gpu)));
                }
            }
        }
        found.into_values().collect()
    }

    /// The job of a lease, without its GPUs.
    fn job_of(&self, lease: &LeaseView, report: &Report) -> JobSnapshot {
        let node = NodeRef::of(report);
        JobSnapshot {
            task: TaskId { job: lease.shown_job(), attempt: lease.attempt, rank: 0 },
            earlier: Vec::new(),
            may_restart: false,
            name: lease.name.clone(),
            owner: lease.owner.clone(),
            realm: Realm::OtherMachine,
            secret: 0,
            is_stored: true,
            records_stored: 0,
            home: self.name(lease.home),
            is_copy: false,
            need: Need {
                shared: lease.share_bytes.is_some(),
                memory_bytes: lease.share_bytes,
                ..Need::default()
            },
            priority: 0,
            only_on: None,
            directory: String::new(),
            command_line: None,
            state: match lease.state {
                LeaseState::Starting => JobStatus::Starting,
                LeaseState::Running | LeaseState::Draining => JobStatus::Running,
            },
            reason: JobReason::excess(lease),
            refusals: Vec::new(),
            place: Some(JobPlace { node, gpus: Vec::new() }),
            submitted: None,
            started: Some(lease.since),
            ends_by: lease.job_ends_by(),
            ended: None,
            exit_code: None,
            detached: false,
            array: None,
            gang: None,
            element: None,
            notify: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::snapshot::NodeStatus::Serving;
    use crate::core::node::snapshot::testing::mesh;
    use crate::model::report::Gpu;
    use crate::model::report::testing::{gpu, lease};

    /// A GPU that a batch of an array uses.
    fn leased(uuid: &str, batch: u64, array: u64) -> Gpu {
        let (job, array) = (JobId::from_bits(batch), Some(JobId::from_bits(array)));
        let lease = LeaseView { job, array, max_secs: Some(60), ..lease() };
        Gpu { lease: Some(lease), ..gpu(uuid, "A100", 80) }
    }

    #[test]
    fn an_array_of_another_home_is_one_job() {
        let gpus = [("a", 91, 7), ("b", 92, 7), ("c", 93, 8), ("d", 94, 7), ("e", 95, 8)];
        let [a, b, c, d, e] = gpus.map(|(uuid, batch, array)| leased(uuid, batch, array));
        let jobs = mesh(vec![(Serving, vec![a]), (Serving, vec![b, c, e]), (Serving, vec![d])]);
        let jobs = jobs.jobs_of_others();
        let seen = |job: &JobSnapshot| {
            let gpus = job.place.as_ref().map(|place| place.gpus.len());
            (job.task.job.bits(), job.need.gpus, gpus, job.ends_by)
        };
        // The first array runs on several nodes.
        assert_eq!(
            jobs.iter().map(seen).collect::<Vec<_>>(),
            [(7, 3, None, None), (8, 2, Some(2), None)]
        );
    }
}
