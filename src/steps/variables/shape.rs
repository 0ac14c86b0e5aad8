//! What a step takes from the variables of its job.

use super::Context;
use crate::slurm::processes::TASKS;
use crate::steps::binding::Binding;
use crate::steps::messages::Shape;

impl Context<'_> {
    /// The positive number in a variable, which may begin with a model of GPU.
    pub(super) fn count(&self, name: &str) -> Option<u32> {
        self.text(name).rsplit(':').next()?.parse().ok().filter(|count| *count > 0)
    }

    /// The processes with which Slurm fills the CPUs of a node, if nothing names their number.
    pub(super) fn fitting(&self) -> Option<u32> {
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
}
