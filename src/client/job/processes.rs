//! `--ntasks-per-node`: several processes of one command on each node, and Slurm's options for what
//! each of them gets.

use std::num::NonZeroU32;

use super::{JobOptions, merge_fields};
use crate::client::Error;
use crate::model::gpu_spec::GpuSpec;
use crate::model::memory_size;
use crate::slurm::processes::{Processes, TASKS};

// What each process, GPU or CPU of a job gets, as in Slurm. Not in the help: `--gpus`, `--cpus`
// and `--mem` say the same for the whole job. No documentation: clap would show it as that of the
// command.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Shares {
    /// GPUs for each process
    #[arg(long, hide = true, value_name = "[MODEL:][SIZE:]N")]
    pub(crate) gpus_per_task: Option<GpuSpec>,
    /// Processes on all nodes
    #[arg(short = 'n', long, hide = true, value_name = "N")]
    pub(crate) ntasks: Option<NonZeroU32>,
    /// Processes for each GPU
    #[arg(long, hide = true, value_name = "N")]
    pub(crate) ntasks_per_gpu: Option<NonZeroU32>,
    /// CPUs for each GPU
    #[arg(long, hide = true, value_name = "N")]
    pub(crate) cpus_per_gpu: Option<u32>,
    /// Memory for each CPU
    #[arg(long, hide = true, value_parser = memory_size::parse, value_name = "SIZE")]
    pub(crate) mem_per_cpu: Option<u64>,
    /// Memory for each GPU
    #[arg(long, hide = true, value_parser = memory_size::parse, value_name = "SIZE")]
    pub(crate) mem_per_gpu: Option<u64>,
    /// GPUs on all nodes together, as in Slurm. Those for each node come first.
    #[arg(skip)]
    pub(crate) gpus_in_all: Option<GpuSpec>,
    /// Processes on all nodes, as a script for Slurm counts them: they choose the number of nodes
    /// if nothing else does, and need not be as many on each.
    #[arg(skip)]
    pub(crate) ntasks_in_all: Option<NonZeroU32>,
}

merge_fields!(Shares:
    gpus_per_task ntasks ntasks_per_gpu cpus_per_gpu mem_per_cpu mem_per_gpu gpus_in_all
    ntasks_in_all
);

/// The GPUs that a job needs. The model and the memory can be given in two ways, but only once.
pub(crate) fn gpus(
    gpus: Option<GpuSpec>,
    model: Option<String>,
    memory: Option<u64>,
) -> Result<GpuSpec, Error> {
    let gpus = gpus.unwrap_or_else(|| GpuSpec { count: 1, ..GpuSpec::default() });
    let clash = |option: &str| {
        let told = Error::usage(format!("--gpus {gpus} and {option} contradict each other"));
        told.hint("give the model and the memory only once")
    };
    if let (Some(one), Some(two)) = (&gpus.model, &model)
        && one != two
    {
        return Err(clash(&format!("--gpu-model {two}")));
    }
    if let (Some(one), Some(two)) = (gpus.memory_bytes, memory)
        && one != two
    {
        return Err(clash(&format!("--gpu-mem {}", memory_size::text(two))));
    }
    let (model, memory_bytes) = (gpus.model.or(model), gpus.memory_bytes.or(memory));
    Ok(GpuSpec { model, memory_bytes, ..gpus })
}

/// Divides what a script for Slurm asks for in all among its nodes. As with `sbatch`, it gets no
/// GPU without asking for one.
pub(crate) fn divide(args: &mut JobOptions) -> Result<(), Error> {
    if let Some(all) = args.shares.ntasks_in_all.take() {
        let each = match args.ntasks_per_node {
            Some(Processes::Number(each)) => Some(each),
            _ => None,
        };
        let implied = each.map(|each| all.get().div_ceil(each.get()));
        args.nodes = args.nodes.or_else(|| implied.filter(|nodes| *nodes > 1));
        let nodes = args.nodes.unwrap_or(1);
        let share = NonZeroU32::new(all.get().div_ceil(nodes)).unwrap_or(all);
        // Slurm reserves room for all of `--ntasks-per-node`, unless the job has only one process.
        if all == NonZeroU32::MIN && each.is_some() {
            args.ntasks_per_node = None;
        }
        let each = *args.ntasks_per_node.get_or_insert(Processes::Number(share));
        if nodes > 1 && each.number(0).saturating_mul(nodes) > all.get() && all.get() >= nodes {
            args.env.push(format!("{TASKS}={all}").into());
        }
    }
    let (mut all, nodes) = (args.shares.gpus_in_all.take().unwrap_or_default(), args.nodes);
    let nodes = nodes.unwrap_or(1);
    if args.gpus.is_none() && !all.count.is_multiple_of(nodes) {
        let told = format!("--gpus {all} cannot be divided among {nodes} nodes");
        return Err(Error::usage(told).hint("use --gpus-per-node"));
    }
    all.count /= nodes;
    args.gpus.get_or_insert(all);
    Ok(())
}

/// Adds up what the processes of a job get on each node.
pub(crate) fn add_up(args: &mut JobOptions, starts_steps: bool) -> Result<(), Error> {
    let shares = std::mem::take(&mut args.shares);
    if let Some(all) = shares.ntasks {
        let nodes = args.nodes.unwrap_or(1).max(1);
        if all.get() % nodes != 0 {
            let told = format!("{all} processes cannot be divided equally among {nodes} nodes");
            return Err(Error::usage(told).hint("use --ntasks-per-node"));
        }
        let there = args.ntasks_per_node.map(|it| it.number(args.gpu_count()));
        if let Some(there) = there.filter(|there| args.nodes.is_none() && *there < all.get()) {
            let told = format!("{all} processes, {there} on each node, need several nodes");
            return Err(Error::usage(told).hint(format!("add -N {}", all.get().div_ceil(there))));
        }
        // `mpirun` would start one for each GPU.
        let is_needed = |each: &NonZeroU32| each.get() > 1 || starts_steps;
        let each = NonZeroU32::new(all.get() / nodes).filter(is_needed);
        args.ntasks_per_node = each.map(Processes::Number);
    }
    if let Some(one) = shares.gpus_per_task {
        // With it, `srun` gives each process its own GPUs.
        args.env.push(format!("SLURM_GPUS_PER_TASK={}", one.count).into());
        // `--gpus 8 --gpus-per-task 2` are four processes.
        let fitting = args.gpu_count().checked_div(one.count).unwrap_or(1);
        let processes = args.ntasks_per_node.map_or(fitting, |it| it.number(args.gpu_count()));
        if let Some(number) = NonZeroU32::new(processes).filter(|number| number.get() > 1) {
            args.ntasks_per_node.get_or_insert(Processes::Number(number));
        }
        let count = one.count.saturating_mul(processes.max(1)).max(args.gpu_count());
        let given = args.gpus.take().unwrap_or_default();
        let (model, memory_bytes) =
            (one.model.or(given.model), one.memory_bytes.or(given.memory_bytes));
        args.gpus = Some(GpuSpec { model, memory_bytes, count, most: None });
    }
    let gpus = args.gpu_count();
    if let Some(each) = shares.ntasks_per_gpu {
        let number = each.saturating_mul(NonZeroU32::new(gpus).unwrap_or(NonZeroU32::MIN));
        args.ntasks_per_node.get_or_insert(Processes::Number(number));
        if each == NonZeroU32::MIN && gpus > 1 {
            args.env.push("SLURM_GPUS_PER_TASK=1".into());
        }
    }
    let processes = args.ntasks_per_node.map_or(1, |it| it.number(gpus));
    let cpus = args.cpus.unwrap_or(0).saturating_mul(processes);
    let cpus = cpus.max(shares.cpus_per_gpu.unwrap_or(0).saturating_mul(gpus));
    args.cpus = Some(cpus);
    // As in Slurm, a process has at least one.
    let of_cpus = shares.mem_per_cpu.map(|each| (each, cpus.max(processes)));
    let of_gpus = shares.mem_per_gpu.map(|each| (each, gpus));
    let sum = of_gpus.or(of_cpus).map(|(each, count)| each.saturating_mul(count.into()));
    args.mem = args.mem.or_else(|| sum.filter(|bytes| *bytes > 0));
    Ok(())
}
