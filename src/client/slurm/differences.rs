//! Warnings about a job that runs here, and that Slurm would refuse or run differently.

use std::path::Path;

use super::getopt::Given;
use super::{MEMORY, SlurmOptions, node_list};
use crate::client::job::JobOptions;
use crate::client::job::processes::Shares;

/// Options that have no effect on what a job does, or that a command handles itself.
const SILENT: &str = "account bell clusters comment cpu-bind distribution exact gpu-bind \
    kill-on-bad-exit label no-bell no-requeue no-shell overcommit overlap \
    parsable partition preserve-env qos quiet requeue unbuffered verbose wait wait-all-nodes wckey \
    wrap";

/// Of each of these sets, Slurm accepts only one option.
const EXCLUSIVE: [&[&str]; 8] = [
    &MEMORY,
    &["cpus-per-gpu", "cpus-per-task"],
    &["ntasks-per-gpu", "gpus-per-task"],
    &["ntasks-per-gpu", "ntasks-per-node"],
    &["exclusive", "overlap"],
    &["relative", "exclude"],
    &["relative", "nodelist"],
    &["quiet", "verbose"],
];

/// The ways to ask for GPUs.
pub(crate) const GPUS: [&str; 4] = ["gres", "gpus", "gpus-per-node", "gpus-per-task"];

type Check = fn(&str) -> bool;

/// Spellings that only gpuvine understands.
const REFUSED_VALUES: [(&str, Check); 4] = [
    ("mem", |value| value.contains('.')),
    ("mem-per-cpu", |value| value.contains('.')),
    ("mem-per-gpu", |value| value.contains('.')),
    ("time", |value| value.starts_with(char::is_numeric) && value.ends_with(char::is_alphabetic)),
];

/// Warnings about the options of a job or a step.
pub(crate) fn of_any(given: &[Given]) -> Vec<String> {
    let values = |name: &'static str| {
        given
            .iter()
            .filter(move |option| option.name == name)
            .map(|option| option.value.to_string_lossy())
    };
    let get = |name| values(name).next_back();
    let mut warnings = Vec::new();
    for set in EXCLUSIVE {
        if let [one, other, ..] =
            set.iter().copied().filter(|name| get(*name).is_some()).collect::<Vec<_>>()[..]
        {
            warnings.push(format!("Slurm would refuse --{one} together with --{other}"));
        }
    }
    for (name, is_refused) in REFUSED_VALUES {
        let value = values(name).find(|value| is_refused(value));
        warnings.extend(value.map(|value| format!("Slurm would refuse --{name} {value}")));
    }
    let nodes = get("nodes").unwrap_or_default();
    if nodes.split_once('-').is_some_and(|(least, most)| least != most) {
        warnings.push(format!("--nodes {nodes} means the fewest; Slurm would take the most"));
    }
    warnings
}

pub(super) fn of_options(slurm: &SlurmOptions, has_steps: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    let is_silent = |name: &str| SILENT.split_whitespace().any(|silent| silent == name);
    let ignored = slurm.ignored.iter().filter(|option| !is_silent(option.name));
    let ignored: Vec<&str> = ignored.map(|option| option.typed.as_str()).collect();
    if !ignored.is_empty() {
        warnings.push(format!("ignored {}", ignored.join(", ")));
    }
    warnings.extend(of_any(&slurm.given));
    warnings.extend(of_files(slurm));
    let JobOptions { gpus, shares, node, .. } = &slurm.job;
    let specs = [gpus, &shares.gpus_in_all, &shares.gpus_per_task];
    let specs: Vec<_> = specs.into_iter().flatten().collect();
    let ways: Vec<_> = GPUS.into_iter().filter(|name| slurm.has(name)).collect();
    let has_gpus = specs.iter().any(|spec| spec.count > 0);
    let counts = ["ntasks", "ntasks-per-node", "gpus"];
    let mut warn = |applies: bool, warning: &str| warnings.extend(applies.then(|| warning.into()));
    warn(
        slurm.has("gres") && slurm.has("gpus-per-node")
            || specs.windows(2).any(|pair| pair[0].model != pair[1].model),
        &format!("--{} may contradict each other: keep one", ways.join(" and --")),
    );
    for name in ["cpus-per-gpu", "mem-per-gpu", "ntasks-per-gpu"] {
        warn(slurm.has(name) && !has_gpus, &format!("--{name} has no effect without GPUs"));
    }
    warn(
        slurm.has("gpus-per-task") && !counts.iter().any(|name| slurm.has(name)),
        "--gpus-per-task is for one process on each node; Slurm may ask for --ntasks",
    );
    warn(
        slurm.has("ntasks-per-gpu") && slurm.has("cpus-per-task") && !slurm.has("ntasks"),
        "each process of --ntasks-per-gpu gets --cpus-per-task; Slurm may count them only once",
    );
    warn(
        slurm.has("cpus-per-gpu") && slurm.job.exclusive,
        "with --exclusive, Slurm may count --cpus-per-gpu for all GPUs of a node, and refuse the job",
    );
    warn(
        slurm.text("export").eq_ignore_ascii_case("nil"),
        "--export=NIL means NONE; in Slurm, the script would not even have HOME",
    );
    let named = node_list(&slurm.text("nodelist")).unwrap_or_default().len() as u32;
    warn(
        node.is_none() && slurm.job.nodes.is_some_and(|nodes| nodes < named),
        "the job gets as many of --nodelist as --nodes says; Slurm would refuse it",
    );
    warn(
        has_steps && slurm.job.exclusive,
        "with --exclusive, steps get all GPUs of a node; in Slurm, only those that the job names",
    );
    warn(
        has_steps && slurm.exports_all == Some(false),
        "srun passes on the variables of the script; Slurm would apply --export there, too",
    );
    warnings
}

fn of_files(slurm: &SlurmOptions) -> Vec<String> {
    let mut warnings = Vec::new();
    let start = Path::new(slurm.job.chdir.as_deref().unwrap_or_else(|| ".".as_ref()));
    for (name, file) in [("output", &slurm.job.files.output), ("error", &slurm.job.files.error)] {
        let folder = file.as_ref().and_then(|file| Path::new(file).parent()?.to_str());
        if let Some(folder) =
            folder.filter(|path| !path.contains('%') && !start.join(path).exists())
        {
            warnings.push(format!(
                "--{name} creates the directory {folder}; in Slurm, the job would fail"
            ));
        }
    }
    let input = slurm.text("input");
    let is_file = !input.is_empty() && !input.eq_ignore_ascii_case("none") && !input.contains('%');
    if is_file && !start.join(&input).exists() {
        warnings
            .push(format!("--input {input} does not exist here; the job fails without that file"));
    }
    warnings
}

/// Warnings about a job whose number of nodes is known.
pub(super) fn of_layout(asked: &JobOptions) -> Vec<String> {
    let Shares { ntasks_in_all, gpus_in_all, gpus_per_task, ntasks_per_gpu, .. } = &asked.shares;
    let each = asked.ntasks_per_node.map(|each| each.number(asked.gpu_count()));
    let named = ntasks_in_all.map(u32::from);
    let nodes = asked.nodes.or_else(|| Some(named?.div_ceil(each?))).unwrap_or(1);
    let tasks = named.or_else(|| Some(each?.saturating_mul(nodes)));
    let mut warnings = Vec::new();
    if let (Some(tasks), Some(each)) = (named, each)
        && tasks > each.saturating_mul(nodes)
    {
        warnings.push(format!(
            "Slurm would refuse --ntasks {tasks} with --ntasks-per-node {each} and --nodes {nodes}"
        ));
    }
    if named.is_some() && named < each && (gpus_per_task.is_some() || asked.cpus > Some(1)) {
        warnings.push("--ntasks-per-node is above --ntasks; Slurm may refuse the job".into());
    }
    let gpus = gpus_in_all.as_ref().map(|all| all.count);
    let parts = [
        ("gpus", "gpus-per-task", gpus.zip(gpus_per_task.as_ref().map(|each| each.count))),
        ("ntasks", "ntasks-per-gpu", named.zip(ntasks_per_gpu.map(u32::from))),
    ];
    for (whole, part, counts) in parts {
        if let Some((all, each)) =
            counts.filter(|(all, each)| *each > 0 && (all < each || all % each != 0))
        {
            warnings.push(format!("Slurm would refuse --{whole} {all} with --{part} {each}"));
        }
    }
    let free = [
        ("ntasks", named.filter(|_| each.is_none())),
        ("gpus", gpus.filter(|_| asked.gpus.is_none())),
    ];
    for (option, count) in free {
        if let Some(count) = count.filter(|count| nodes > 1 && *count > nodes) {
            warnings.push(format!(
                "--{option} {count} is spread evenly; Slurm would fill the first node"
            ));
        }
    }
    let totals = [
        ("--gpus", gpus),
        (
            "--gres or --gpus-per-node",
            asked.gpus.as_ref().map(|each| each.count.saturating_mul(nodes)),
        ),
        (
            "--gpus-per-task",
            gpus_per_task.as_ref().zip(tasks).map(|(each, tasks)| each.count.saturating_mul(tasks)),
        ),
        ("--ntasks-per-gpu", ntasks_per_gpu.zip(tasks).map(|(each, tasks)| tasks / each)),
    ];
    let totals: Vec<_> =
        totals.into_iter().filter_map(|(option, total)| Some((option, total?))).collect();
    if let Some([(one, first), (other, second)]) =
        totals.windows(2).find(|pair| pair[0].1 != pair[1].1)
    {
        let in_slurm = if asked.nodes.is_none() { "; Slurm may take more nodes" } else { "" };
        warnings.push(format!(
            "{one} means {first} GPUs in all, but {other} {second}: keep one{in_slurm}"
        ));
    }
    warnings
}
