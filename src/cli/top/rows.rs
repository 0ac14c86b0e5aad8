//! Which nodes and GPUs are listed, and the sums over them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::canvas::width;
use crate::api::GpuStatus;
use crate::api::mesh::{GpuJob, MeshGpu, MeshNode, MeshView};
use crate::model::order::Order as _;

/// A line of the list of GPUs, as indexes into a [`MeshView`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    node: usize,
    /// `None` in the line of the node.
    gpu: Option<usize>,
    /// Each further job of a shared GPU has a line of its own.
    pub(super) job: usize,
}

impl Row {
    pub(super) fn of(self, mesh: &MeshView) -> (&MeshNode, Option<&MeshGpu>, Option<&GpuJob>) {
        let node = &mesh.nodes[self.node];
        let gpu = self.gpu.map(|gpu| &node.gpus[gpu]);
        (node, gpu, gpu.and_then(|gpu| gpu.jobs.get(self.job)))
    }

    /// Identifies the line in later views of the mesh.
    pub(super) fn key(self, mesh: &MeshView) -> (&str, Option<usize>, usize) {
        (&mesh.nodes[self.node].id, self.gpu, self.job)
    }
}

/// Words, each of which has to be a part of some name. Ignores case.
struct Filter(Vec<String>);

impl Filter {
    fn new(text: &str) -> Self {
        Self(text.split_whitespace().map(str::to_lowercase).collect())
    }

    fn includes(&self, node: &MeshNode, gpu: Option<&MeshGpu>) -> bool {
        if self.0.is_empty() {
            return true;
        }
        let mut names = format!("{} {}", node.name, node.state);
        if let Some(gpu) = gpu {
            names.extend([" ", &gpu.model, " ", &gpu.state.to_string()]);
            for job in &gpu.jobs {
                names.extend([" running ", &job.id, " ", &job.name, " ", &job.owner]);
            }
        }
        let names = names.to_lowercase();
        self.0.iter().all(|word| names.contains(word.as_str()))
    }
}

/// Removes the nodes and GPUs that do not match a filter.
pub(super) fn retain(mesh: &mut MeshView, filter: &str) {
    let filter = Filter::new(filter);
    mesh.nodes.retain_mut(|node| {
        let mut gpus = std::mem::take(&mut node.gpus);
        gpus.retain(|gpu| filter.includes(node, Some(gpu)));
        node.gpus = gpus;
        !node.gpus.is_empty() || filter.includes(node, None)
    });
}

/// The lines of the members that match a filter. Nodes without GPUs come last, and the laptops
/// among them are listed only by a filter.
pub(super) fn list(
    mesh: &MeshView,
    filter: &str,
    is_folded: impl Fn(&MeshNode) -> bool,
) -> Vec<Row> {
    let (filter, mut rows) = (Filter::new(filter), Vec::new());
    let mut nodes: Vec<_> = mesh.nodes.iter().enumerate().collect();
    nodes.retain(|(_, node)| !node.state.has_left());
    if filter.0.is_empty() && nodes.iter().any(|(_, node)| !node.gpus.is_empty()) {
        nodes.retain(|(_, node)| !node.gpus.is_empty() || node.always_on != Some(false));
    }
    nodes.order_by_key(|(_, node)| node.gpus.is_empty());
    for (at, node) in nodes {
        let gpus = node.gpus.iter().enumerate();
        let mut gpus = gpus.filter(|(_, gpu)| filter.includes(node, Some(gpu))).peekable();
        if gpus.peek().is_some() || filter.includes(node, None) {
            rows.push(Row { node: at, gpu: None, job: 0 });
        }
        if !is_folded(node) {
            for (index, gpu) in gpus {
                let jobs = 0..gpu.jobs.len().max(1);
                rows.extend(jobs.map(|job| Row { node: at, gpu: Some(index), job }));
            }
        }
    }
    rows
}

/// Sums over all members.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) nodes: usize,
    pub(super) silent: usize,
    pub(super) gpus: usize,
    pub(super) free: usize,
    pub(super) broken: usize,
    /// The mean of the GPUs whose utilization is known, in percent.
    pub(super) utilization: Option<usize>,
    pub(super) watts: u64,
    /// Whether any GPU tells its power or temperature.
    pub(super) has_sensors: bool,
    /// The GPUs of each user, the most first. A shared GPU counts for its first job.
    pub(super) users: Vec<(String, usize)>,
    /// The columns that the longest names of nodes, jobs and users need.
    pub(super) node_width: usize,
    pub(super) job_width: usize,
    pub(super) user_width: usize,
}

impl Totals {
    pub(super) fn of(mesh: &MeshView) -> Self {
        let (mut totals, mut users) = (Self::default(), BTreeMap::<&str, usize>::new());
        let (mut load, mut measured) = (0_usize, 0_usize);
        for node in mesh.nodes.iter().filter(|node| !node.state.has_left()) {
            totals.nodes += 1;
            totals.silent += usize::from(node.is_silent);
            totals.node_width = totals.node_width.max(width(&node.name));
            // The MIG slices of a card have its index, and each reports the power of all.
            let mut cards = BTreeSet::new();
            for gpu in &node.gpus {
                totals.gpus += 1;
                totals.free += usize::from(gpu.is_open());
                totals.broken += usize::from(is_broken(gpu));
                totals.has_sensors |= gpu.power_watts.or(gpu.temperature).is_some();
                if !node.is_silent {
                    load += usize::from(gpu.utilization.unwrap_or(0));
                    measured += usize::from(gpu.utilization.is_some());
                    let watts = gpu.power_watts.filter(|_| cards.insert(gpu.index));
                    totals.watts += u64::from(watts.unwrap_or(0));
                }
                if let Some(job) = gpu.jobs.first() {
                    *users.entry(&job.owner).or_default() += 1;
                }
                for job in &gpu.jobs {
                    totals.job_width = totals.job_width.max(width(&job.label()));
                    totals.user_width = totals.user_width.max(width(&job.owner));
                }
            }
        }
        totals.utilization = load.checked_div(measured);
        totals.users = users.into_iter().map(|(user, gpus)| (user.to_owned(), gpus)).collect();
        totals.users.order_by_key(|(_, gpus)| Reverse(*gpus));
        totals
    }
}

pub(super) fn is_broken(gpu: &MeshGpu) -> bool {
    matches!(gpu.state, GpuStatus::Broken | GpuStatus::Quarantined)
}
