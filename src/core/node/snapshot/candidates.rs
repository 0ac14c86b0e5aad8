//! The nodes that could run a waiting job, and who uses their GPUs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{GpuStatus, JobSnapshot, NodeRef, NodeSnapshot, NodeStatus, Snapshot, as_text};
use crate::core::scheduler::placement::{Closeness, closeness, matching};
use crate::model::cbor::is_default;
use crate::model::id::JobId;
use crate::model::machine_need::MachineNeed;
use crate::model::order::Order as _;
use crate::model::platform::Platforms;
use crate::model::report::{Gpu, LeaseView};
use crate::model::request::Need;
use crate::model::time::WallTime;

/// Most nodes that are described.
const NODES_MAX: usize = 3;

/// Most jobs that are named, on all these nodes together.
const HOLDERS_MAX: usize = 5;

/// The nodes that could run a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidates {
    /// Those that come closest, the best first.
    pub nearest: Vec<Candidate>,
    /// The number of others.
    pub others: usize,
}

/// A node that could run a job, and the state of those of its GPUs that match the job's need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The node.
    pub node: NodeRef,
    /// Its state.
    pub state: NodeStatus,
    /// Set if its operator has drained it: why, or an empty text.
    #[serde(default)]
    pub drained: Option<String>,
    /// Matching GPUs.
    pub matching: usize,
    /// Those that are free.
    pub free: usize,
    /// Those that only other programs use.
    pub busy: usize,
    /// Those that do not work.
    pub broken: usize,
    /// The jobs that use what the job lacks, beginning with the one that uses most.
    pub holders: Vec<Holder>,
    /// The number of jobs that are not in this list.
    pub other_holders: usize,
    /// The CPUs and the memory that are not kept for others, if the job asks for some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_left: Option<MachineNeed>,
}

/// A job that uses what another one lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Its id.
    #[serde(with = "as_text")]
    pub job: JobId,
    /// Its name.
    pub name: String,
    /// Its owner.
    pub owner: String,
    /// How many of the matching GPUs it uses.
    pub gpus: usize,
    /// Memory that it may use of each of them, in bytes, if it shares them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_bytes: Option<u64>,
    /// What is kept for it of the CPUs and the memory, if there is too little of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub machine: MachineNeed,
    /// When it ends at the latest, if it has a time limit.
    #[serde(default)]
    pub ends_by: Option<WallTime>,
}

impl Holder {
    fn of(lease: &LeaseView) -> Self {
        Self {
            job: lease.shown_job(),
            name: lease.name.clone(),
            owner: lease.owner.clone(),
            gpus: 0,
            share_bytes: lease.share_bytes,
            machine: MachineNeed::default(),
            ends_by: lease.job_ends_by(),
        }
    }
}

impl Snapshot {
    pub(crate) fn platforms(&self) -> Platforms {
        let mut platforms = Platforms::default();
        for (id, node) in &self.nodes {
            platforms.set(*id, node.report.platform());
        }
        platforms
    }

    /// The nodes that could run a job with all their GPUs free and working, unless they refused it.
    /// Those come first that accept jobs and on which the fewest GPUs have to become free.
    pub fn candidates(&self, job: &JobSnapshot) -> Candidates {
        let platforms = self.platforms();
        let need = &job.need;
        let terms = job.terms(self.me, &platforms);
        let refused = |id| {
            let mut refusals = job.refusals.iter();
            refusals.any(|it| it.node.id == id && it.refusal.is_about_node())
        };
        let could = self.nodes.values().filter(|node| {
            let is_member = node.state != NodeStatus::Joining && !node.state.has_left();
            let report = node.report();
            let may = is_member && node.may_run_tasks && !refused(report.node);
            may && terms.could_run_on(report)
        });
        let has_servers = terms.has_servers(could.clone().map(NodeSnapshot::report));
        let could = could.filter(|node| !has_servers || !terms.spares(node.report()));
        let mut nearest: Vec<Candidate> = could.map(|node| node.candidate(need)).collect();
        nearest.order_by_key(|candidate| {
            let missing = (need.gpus as usize).saturating_sub(candidate.free);
            (candidate.state != NodeStatus::Serving, missing, candidate.node.id)
        });
        let others = nearest.len().saturating_sub(NODES_MAX);
        nearest.truncate(NODES_MAX);
        let mut named = 0;
        for candidate in &mut nearest {
            let all = candidate.holders.len();
            candidate.holders.truncate(HOLDERS_MAX - named);
            named += candidate.holders.len();
            candidate.other_holders = all - candidate.holders.len();
        }
        Candidates { nearest, others }
    }

    /// What joins the GPUs that a job has, if it has several and their node knows.
    pub fn closeness(&self, job: &JobSnapshot) -> Option<Closeness> {
        let place = job.place.as_ref()?;
        let report = self.nodes.get(&place.node.id)?.report();
        let gpus: Option<Vec<&Gpu>> = place.gpus.iter().map(|(gpu, _)| report.gpu(gpu)).collect();
        closeness(&gpus?)
    }
}

impl NodeSnapshot {
    /// Describes this node to a job with this need. Lists all holders.
    pub fn candidate(&self, need: &Need) -> Candidate {
        let mut candidate = Candidate {
            node: NodeRef::of(self.report()),
            state: self.state,
            drained: self.report().drained.clone(),
            matching: 0,
            free: 0,
            busy: 0,
            broken: 0,
            holders: Vec::new(),
            other_holders: 0,
            machine_left: need.machine.is_some().then(|| self.report().machine_left()),
        };
        let mut holders: BTreeMap<JobId, Holder> = BTreeMap::new();
        // For a job without GPUs, only the machine matters.
        let counts = need.gpus > 0 || !need.machine.is_some();
        for gpu in matching(need, self.report()).filter(|_| counts) {
            candidate.matching += 1;
            let state = self.gpu_state(gpu);
            let is_free = match need.share_of(&gpu.uuid) {
                Some(share) => self.state == NodeStatus::Serving && gpu.room() >= share,
                None => state == GpuStatus::Free,
            };
            match state {
                _ if is_free => candidate.free += 1,
                GpuStatus::Busy => candidate.busy += 1,
                GpuStatus::Broken | GpuStatus::Quarantined => candidate.broken += 1,
                // Without a lease, the state of the node says why.
                _ => {
                    // Several elements of an array may share the GPU.
                    let jobs: BTreeMap<_, _> =
                        gpu.leases().map(|it| (it.shown_job(), it)).collect();
                    for (job, lease) in jobs {
                        holders.entry(job).or_insert_with(|| Holder::of(lease)).gpus += 1;
                    }
                }
            }
        }
        if !need.exclusive && candidate.free >= need.gpus as usize {
            holders.clear();
        }
        let missing = need.machine.without(self.report().machine_left());
        for lease in self.report().tasks() {
            let MachineNeed { cpus, memory_bytes } = lease.machine;
            let kept = MachineNeed {
                cpus: if missing.cpus > 0 { cpus } else { 0 },
                memory_bytes: if missing.memory_bytes > 0 { memory_bytes } else { 0 },
            };
            if need.exclusive || kept.is_some() {
                let holder = holders.entry(lease.shown_job());
                let holder = holder.or_insert_with(|| Holder::of(lease));
                holder.machine = holder.machine.and(kept);
            }
        }
        candidate.holders = holders.into_values().collect();
        candidate.holders.order_by_key(|holder| std::cmp::Reverse((holder.gpus, holder.machine)));
        candidate
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::snapshot::NodeRefusal;
    use crate::core::node::snapshot::testing::{self, mesh};
    use crate::model::grant::Refusal;
    use crate::model::report::GpuHealth;
    use crate::model::report::testing::{gpu, lease, node, process};
    use crate::model::signed::Key;

    /// GPUs, each used by the job with this number; 0 for none.
    fn gpus(jobs: &[u64]) -> Vec<Gpu> {
        let lease = |job| LeaseView { job: JobId::from_bits(job), ..lease() };
        let gpu = |job| Gpu { lease: (job > 0).then(|| lease(job)), ..gpu("g", "A100", 80) };
        jobs.iter().copied().map(gpu).collect()
    }

    fn job(need: Need) -> JobSnapshot {
        JobSnapshot { need, ..testing::job() }
    }

    fn names(found: &Candidates) -> Vec<&str> {
        found.nearest.iter().map(|candidate| candidate.node.name.as_str()).collect()
    }

    #[test]
    fn the_nodes_with_the_fewest_gpus_missing_come_first() {
        use NodeStatus::{Down, Draining, Left, Serving};
        let mesh = mesh(vec![
            (Serving, gpus(&[1, 2, 0, 3])),
            // Too small, whatever is free.
            (Serving, gpus(&[0, 0])),
            (Serving, gpus(&[0, 4, 0, 0])),
            (Down, gpus(&[0, 0, 0])),
            (Draining, gpus(&[0, 0, 0])),
            (Left, gpus(&[0, 0, 0])),
            (Serving, gpus(&[5, 5, 5])),
        ]);
        let mut job = job(Need { gpus: 3, ..Need::default() });
        let found = mesh.candidates(&job);
        assert_eq!((names(&found), found.others), (vec!["n3", "n1", "n7"], 2));
        assert_eq!((found.nearest[2].free, found.nearest[2].holders[0].gpus), (0, 3));
        let refuser = found.nearest[0].node.clone();
        job.refusals = vec![NodeRefusal { node: refuser, refusal: Refusal::NoDirectory }];
        assert_eq!(names(&mesh.candidates(&job))[..2], ["n1", "n7"]);
        job.need.node = Some(node(4));
        let found = mesh.candidates(&job);
        assert_eq!((names(&found), found.nearest[0].free), (vec!["n4"], 0));
    }

    #[test]
    fn only_matching_gpus_count_and_each_has_one_reason() {
        let mut mixed = gpus(&[0, 0, 0, 1]);
        mixed[0].processes = vec![process(7)];
        mixed[1].health = GpuHealth::Broken("lost".into());
        mixed.push(gpu("other", "RTX 4090", 24));
        let mesh = mesh(vec![(NodeStatus::Serving, mixed)]);
        let need = Need { gpus: 2, model: Some("a100".into()), ..Need::default() };
        let found = mesh.candidates(&job(need)).nearest.remove(0);
        let Candidate { matching, free, busy, broken, holders, .. } = found;
        assert_eq!((matching, free, busy, broken, holders.len()), (4, 1, 1, 1, 1));
    }

    /// Before the fix, a job that waited for CPUs was said to wait for those that use GPUs.
    #[test]
    fn only_jobs_that_use_what_is_missing_are_named() {
        let mut mesh = mesh(vec![(NodeStatus::Serving, gpus(&[1, 1, 0, 0]))]);
        let machine = |cpus, memory_bytes| MachineNeed { cpus, memory_bytes };
        let on_cpus = |job, machine| LeaseView { job: JobId::from_bits(job), machine, ..lease() };
        let node = mesh.nodes.values_mut().next().unwrap();
        let mut report = node.report().clone();
        (report.cpus, report.memory_bytes) = (4, 64);
        report.gpuless_tasks =
            vec![on_cpus(2, machine(4, 0)), on_cpus(3, machine(0, 1)), on_cpus(4, machine(0, 0))];
        node.report = Key::from_seed(&[1; 32]).sign(report);
        let holders = |need| -> Vec<(u64, usize, u32)> {
            let found = mesh.candidates(&job(need)).nearest.remove(0).holders;
            let holder = |it: &Holder| (it.job.bits(), it.gpus, it.machine.cpus);
            found.iter().map(holder).collect()
        };
        let need = |gpus, machine| Need { gpus, machine, ..Need::default() };
        assert_eq!(holders(need(1, machine(1, 0))), [(2, 0, 4)]);
        assert_eq!(holders(need(1, machine(0, 64))), [(3, 0, 0)]);
        assert_eq!(holders(need(3, machine(1, 0))), [(1, 2, 0), (2, 0, 4)]);
        let all = holders(Need { exclusive: true, ..need(1, machine(0, 0)) });
        assert_eq!(all, [(1, 2, 0), (2, 0, 0), (3, 0, 0), (4, 0, 0)]);
    }

    #[test]
    fn few_jobs_are_named_and_the_others_counted() {
        let serving = |jobs: &[u64]| (NodeStatus::Serving, gpus(jobs));
        let mesh = mesh(vec![serving(&[1, 2, 3, 3, 0]), serving(&[4, 5, 6, 7])]);
        let found = mesh.candidates(&job(Need { gpus: 4, ..Need::default() }));
        let counts = found.nearest.iter().map(|it| (it.holders.len(), it.other_holders));
        assert_eq!(counts.collect::<Vec<_>>(), [(3, 0), (2, 2)]);
        assert_eq!(found.nearest[0].holders[0].job, JobId::from_bits(3));
    }
}
