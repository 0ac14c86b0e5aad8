//! Warnings about a step that Slurm would refuse, or give other processes or GPUs.

use super::Context;
use crate::steps::layout::Share;
use crate::steps::messages::{NodeFacts, Shape};

impl Context<'_> {
    /// Says how Slurm would treat a step, if it would not start these processes.
    fn layout_of_slurm(&self, shares: &[Share]) -> Option<String> {
        let asked = &self.step.shape;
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
                "with {options} and no --ntasks, a node gets one process; Slurm would start {each}"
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

    /// Says which numbers of GPUs in the options are not those of the step.
    fn gpus_of_slurm(&self, shares: &[Share], facts: impl Fn(usize) -> NodeFacts) -> Vec<String> {
        let asked = &self.step.shape;
        let tasks: u32 = shares.iter().map(|share| share.tasks.len() as u32).sum();
        let gpus: u32 = shares.iter().map(|share| share.gpus.len() as u32).sum();
        let mut warnings = Vec::new();
        let per_gpu = asked.tasks_per_gpu.or_else(|| self.count("SLURM_NTASKS_PER_GPU"));
        if let Some(each) = per_gpu.filter(|each| each.saturating_mul(gpus) != tasks) {
            warnings.push(format!(
                "the step has {tasks} processes on {gpus} GPUs; Slurm would insist on --ntasks-per-gpu {each}"
            ));
        }
        let of_job = self.count("SLURM_GPUS").filter(|_| self.step.gpu_options.is_empty());
        let leaves_some =
            shares.iter().any(|share| share.gpus.len() < facts(share.rank).gpus.len());
        match asked.gpus_in_all.or(of_job) {
            Some(all) if all != gpus => {
                warnings
                    .push(format!("the step has {gpus} GPUs; Slurm would insist on --gpus {all}"));
            }
            Some(all) if leaves_some && (2..all as usize).contains(&shares.len()) => {
                warnings.push(format!(
                    "--gpus {all} is spread evenly; Slurm would fill the first node"
                ));
            }
            _ => {}
        }
        warnings
    }

    pub(super) fn warnings(
        &self,
        shares: &[Share],
        facts: impl Fn(usize) -> NodeFacts,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.place.setup.is_batch && !self.step.is_plain {
            warnings.extend(self.layout_of_slurm(shares));
            warnings.extend(self.gpus_of_slurm(shares, &facts));
        }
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
