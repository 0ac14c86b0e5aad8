//! What a step takes from the variables of its job, and where Slurm would give it something else.

use super::Context;
use crate::client::job::processes::TASKS;
use crate::steps::binding::Binding;
use crate::steps::layout::Share;
use crate::steps::messages::{NodeFacts, Shape};

impl Context<'_> {
    /// The positive number in a variable, which may begin with a model of GPU.
    fn count(&self, name: &str) -> Option<u32> {
        self.text(name).rsplit(':').next()?.parse().ok().filter(|count| *count > 0)
    }

    /// The processes with which Slurm fills the CPUs of a node, if nothing names their number.
    fn fitting(&self) -> Option<u32> {
        let each = self.step.shape.cpus_per_task?;
        self.count("SLURM_CPUS_ON_NODE")?.checked_div(each).filter(|count| *count > 0)
    }

    /// The options of the step, with those of the job as defaults.
    pub(in crate::steps) fn shape(&self) -> Shape {
        let mut shape = self.step.shape.clone();
        if self.step.is_plain {
            return shape;
        }
        if let Some(copies) = self.copies() {
            shape.tasks = copies.get(self.place.rank).copied();
        }
        let is_batch = self.place.setup.is_batch;
        if let (None, Some(each)) = (shape.tasks, shape.tasks_per_gpu) {
            let gpus = shape.gpus_per_node.or_else(|| self.count("SLURM_GPUS_ON_NODE"));
            match shape.gpus_in_all {
                Some(all) => shape.tasks = Some(all.max(1).saturating_mul(each)),
                None => shape.tasks_per_node = gpus.map(|gpus| gpus.max(1).saturating_mul(each)),
            }
        }
        if shape.tasks.or(shape.tasks_per_node).is_none() {
            let all = self.count(if is_batch { "SLURM_NTASKS" } else { TASKS });
            let nodes = self.place.hosts.len() as u32;
            let has_all_nodes = shape.nodes.is_none_or(|named| named >= nodes)
                && [0, nodes].contains(&(shape.named.len() as u32));
            shape.tasks = all.filter(|_| has_all_nodes);
            let each = self.count("SLURM_NTASKS_PER_NODE").or_else(|| Some(all?.div_ceil(nodes)));

            let each =
                each.or_else(|| self.fitting().filter(|_| is_batch && self.place.setup.is_slurm));
            shape.tasks_per_node = each.filter(|_| shape.tasks.is_none());
        }
        if shape.gpus_in_all.or(shape.gpus_per_node).is_none() {
            shape.gpus_per_task = shape.gpus_per_task.or_else(|| self.count("SLURM_GPUS_PER_TASK"));
        }
        // A step inside of another one would wait for that.
        shape.overlaps |= self.number("SLURM_STEP_ID").is_some();
        shape
    }

    pub(super) fn binding(&self) -> Binding {
        let shape = self.shape();
        let per_gpu = shape.tasks_per_gpu.or_else(|| self.count("SLURM_NTASKS_PER_GPU"));
        let implied =
            shape.gpus_per_task.map(Binding::PerTask).or_else(|| per_gpu.map(Binding::Single));
        shape.binding.or(implied).unwrap_or(Binding::All)
    }

    /// Says how Slurm would treat a step, if it would not start these processes.
    fn layout_of_slurm(&self, shares: &[Share]) -> Option<String> {
        let asked = &self.step.shape;
        if !self.place.setup.is_batch || self.step.is_plain {
            return None;
        }
        let tasks: u32 = shares.iter().map(|share| share.tasks.len() as u32).sum();
        let in_slurm = asked.tasks.or_else(|| self.count("SLURM_NTASKS"));
        let nodes =
            asked.nodes.unwrap_or(self.place.hosts.len() as u32).min(in_slurm.unwrap_or(u32::MAX));
        let cpus = self
            .place
            .number("SLURM_CPUS_ON_NODE")
            .filter(|_| self.count("SLURM_OVERCOMMIT").is_none());
        let needed = shares.iter().map(|share| share.cpus).max()?;
        let options = &self.step.layout_options;
        let Shape { tasks: named, tasks_per_node, .. } = self.shape();
        if let (None, Some(each @ 2..)) = (named.or(tasks_per_node), self.fitting()) {
            Some(format!(
                "with --cpus-per-task and no --ntasks, a node gets one process; Slurm would start {each}"
            ))
        } else if in_slurm.is_none()
            && self.fitting().is_some()
            && shares.len() < self.place.hosts.len()
        {
            Some(format!(
                "with {options} and no --ntasks, Slurm would refuse a step on fewer nodes than the job"
            ))
        } else if let Some(all) = in_slurm.filter(|all| *all != tasks) {
            Some(format!(
                "with {options}, the step has {tasks} processes; Slurm would take the job's {all}"
            ))
        } else if nodes != shares.len() as u32 {
            Some(format!(
                "with {options}, the step has {} nodes; Slurm would take {nodes}",
                shares.len()
            ))
        } else {
            let cpus = cpus.filter(|cpus| *cpus < needed && !options.is_empty())?;
            Some(format!(
                "with {options}, the step needs {needed} CPUs, and the job has {cpus}; Slurm would refuse it"
            ))
        }
    }

    pub(super) fn warnings(
        &self,
        shares: &[Share],
        facts: impl Fn(usize) -> NodeFacts,
    ) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.layout_of_slurm(shares));
        let binding = self.binding();
        let lacks_gpu = |share: &Share| {
            let is_unbound = |local| binding.choose(&share.gpus, local).is_empty();
            !share.gpus.is_empty() && (0..share.tasks.len()).any(is_unbound)
        };
        if shares.iter().any(lacks_gpu) {
            warnings
                .push("--gpu-bind leaves a process without a GPU, so it gets the first one".into());
        }
        let is_alone = |share: &Share| {
            share.tasks.len() == 1 && binding.choose(&share.gpus, 0).len() < share.gpus.len()
        };
        if self.step.shape.binding.is_some() && shares.iter().any(is_alone) {
            warnings.push(
                "--gpu-bind limits the only process of a node; Slurm may give it all GPUs".into(),
            );
        }
        let sees_other_gpus = |share: &Share| {
            let gpus = facts(share.rank).gpus;
            gpus.iter()
                .enumerate()
                .any(|(position, gpu)| gpu.parse().is_ok_and(|gpu: usize| gpu != position))
        };
        if self.is_of_submitit() && shares.iter().any(sees_other_gpus) {
            warnings.push(
                "this node cannot hide the GPUs of other jobs: with submitit's \
                 TorchDistributedEnvironment, use export(set_cuda_visible_devices=False)"
                    .into(),
            );
        }
        warnings
    }
}
