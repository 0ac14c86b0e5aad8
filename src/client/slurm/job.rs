//! Turns Slurm's options into a job, for `sbatch`, `srun`, `salloc` and the scripts of `gpuvine
//! run`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::{SlurmOptions, differences, nice};
use crate::client::Error;
use crate::client::job::output::OpenMode;
use crate::client::job::{Job, JobOptions, Merge as _, processes};
use crate::client::project::Project;
use crate::model::command_line::Details;
use crate::slurm::limits::Limits;
use crate::slurm::limits::own_umask;
use crate::slurm::setup::{Receivers, Setup};

/// The default partition, which has all nodes.
pub(crate) const ALL: &str = "all";

/// The name of every mesh as a cluster of Slurm.
pub(crate) const CLUSTER: &str = "gpuvine";

/// The variable with the model of GPU that a job has named; empty for any.
pub(crate) const GPU_MODEL: &str = "GPUVINE_ASKED_MODEL";

const SUBMIT_DIR: &str = "SLURM_SUBMIT_DIR=";

/// Options that a job finds in its variables, after `SLURM_`.
const TOLD: [(&str, &str); 18] = [
    ("account", "JOB_ACCOUNT"),
    ("gpus-per-task", "GPUS_PER_TASK"),
    ("cpus-per-gpu", "CPUS_PER_GPU"),
    ("dependency", "JOB_DEPENDENCY"),
    ("distribution", "DISTRIBUTION"),
    ("export", "EXPORT_ENV"),
    ("gpu-bind", "GPU_BIND"),
    ("gpus", "GPUS"),
    ("gpus-per-node", "GPUS_PER_NODE"),
    ("hint", "THREADS_PER_CORE"),
    ("ntasks-per-core", "NTASKS_PER_CORE"),
    ("ntasks-per-gpu", "NTASKS_PER_GPU"),
    ("ntasks-per-socket", "NTASKS_PER_SOCKET"),
    ("open-mode", "OPEN_MODE"),
    ("overcommit", "OVERCOMMIT"),
    ("partition", "JOB_PARTITION"),
    ("qos", "JOB_QOS"),
    ("threads-per-core", "THREADS_PER_CORE"),
];

/// The job of these options, overridden by `later`. It lacks its [`lay_out`].
pub(crate) fn describe(
    slurm: &SlurmOptions,
    later: JobOptions,
    has_steps: bool,
) -> Result<Job, Error> {
    let mut options = slurm.job.clone();
    if later.time.or(options.time).is_none() {
        // As in Slurm, a job without a time limit never gets the signal.
        options.signal = None;
    }
    // As in Slurm, the signal is for the steps. That of `gpuvine run --signal` is for all.
    let for_steps =
        options.signal.filter(|warning| !warning.command_only && later.signal.is_none());
    if later.ntasks_per_node.is_some() || later.shares.ntasks.is_some() {
        options.shares.ntasks_in_all = None;
    }
    let mut differences = differences::of_options(slurm, has_steps);
    if let Some(tasks) = options.shares.ntasks_in_all.map(u32::from)
        && let Some(nodes) = options.nodes.filter(|nodes| *nodes > tasks)
    {
        differences.push(format!(
            "--ntasks {tasks} is too few for --nodes {nodes}, so the job gets {tasks}"
        ));
        options.nodes = Some(tasks);
    }
    options.merge(later);
    if options.preemptible && slurm.has("no-requeue") {
        return Err(Error::usage("--preemptible cannot be used with --no-requeue: leave out one"));
    }
    if options.preemptible {
        // Otherwise each attempt would erase the output of those before it.
        options.files.open_mode.get_or_insert(OpenMode::Append);
    }
    options.env.splice(..0, variables(slurm, &options)?);
    let details = Details {
        partition: slurm.text("partition"),
        account: slurm.text("account"),
        comment: slurm.text("comment"),
        constraint: slurm.text("constraint"),
        dependency: slurm.text("dependency"),
        directory: folder(&options)?.to_string_lossy().into_owned(),
        nice: slurm.get("nice").and_then(|_| nice(&slurm.text("nice")).ok()).unwrap_or(0),
        forbids_requeue: slurm.has("no-requeue"),
        ..Details::default()
    };
    let propagated = slurm.get("propagate").map(|names| names.to_string_lossy());
    let setup = Setup {
        is_batch: true,
        warning: for_steps.map(|warning| (warning.signal, Receivers::Steps)),
        limits: Limits::own(propagated.as_deref()).map_err(Error::usage)?,
        // The node would name the home of the job, which may be a server.
        variables: vec![("SLURM_SUBMIT_HOST".into(), own_host())],
        ..Setup::default()
    };
    Ok(Job {
        options,
        details,
        setup,
        is_for_slurm: true,
        is_test: slurm.has("test-only"),
        prelude: vec![format!("umask {:o}", own_umask())],
        differences,
        ..Job::default()
    })
}

fn own_host() -> Option<String> {
    hostname::get().ok()?.into_string().ok()
}

/// The directory in which a job starts.
pub(crate) fn folder(options: &JobOptions) -> Result<PathBuf, Error> {
    Ok(options.chdir.as_ref().map_or_else(std::env::current_dir, std::path::absolute)?)
}

/// The variable that repeats an option: its name after `SLURM_`, and its value.
pub(crate) fn told(option: &str, value: &str) -> Option<(&'static str, String)> {
    let (_, name) = TOLD.into_iter().find(|(known, _)| *known == option)?;
    let value = match option {
        "account" | "qos" => value.to_lowercase(),
        "distribution" if value.starts_with("plane=") => "plane".into(),
        "distribution" => value.to_lowercase().replace('*', "block"),
        "export" if value.eq_ignore_ascii_case("all") => return None,
        "hint" => (value == "nomultithread").then(|| "1".into())?,
        "open-mode" => value.to_lowercase().chars().take(1).collect(),
        "overcommit" => "1".into(),
        "partition" => value.split(',').take(1).collect(),
        _ => value.into(),
    };
    Some((name, value))
}

/// The variables that repeat options.
fn variables(slurm: &SlurmOptions, options: &JobOptions) -> Result<Vec<OsString>, Error> {
    let mut all = vec![
        ("CLUSTER_NAME", CLUSTER.to_owned()),
        ("JOB_GID", rustix::process::getgid().to_string()),
        ("JOB_PARTITION", ALL.into()),
        ("JOB_QOS", "normal".into()),
        ("JOB_UID", rustix::process::getuid().to_string()),
    ];
    all.extend(
        TOLD.iter().filter_map(|(option, _)| told(option, &slurm.get(option)?.to_string_lossy())),
    );
    let distribution = slurm.text("distribution");
    all.extend(distribution.strip_prefix("plane=").map(|size| ("DIST_PLANESIZE", size.into())));
    let mib = |bytes: u64| (bytes >> 20).to_string();
    all.extend(options.shares.mem_per_cpu.map(|bytes| ("MEM_PER_CPU", mib(bytes))));
    all.extend(options.shares.mem_per_gpu.map(|bytes| ("MEM_PER_GPU", mib(bytes))));
    if let Some(indexes) = options.array.as_ref().map(|array| &array.indexes) {
        let step = indexes.get(1).map_or(1, |second| second.abs_diff(indexes.get(0).unwrap_or(0)));
        let step = if indexes.ranges().count() == 1 { step } else { 1 };
        all.push(("ARRAY_TASK_STEP", step.to_string()));
    }
    let mut folder = OsString::from(SUBMIT_DIR);
    folder.push(std::env::current_dir()?);
    let all = all.into_iter().map(|(name, value)| format!("SLURM_{name}={value}").into());
    Ok(all.chain([folder]).collect())
}

/// Makes the names of output files start in the job's directory, for a writer on this machine.
pub(crate) fn anchor_files(options: &mut JobOptions) {
    let Some(there) = &options.chdir else { return };
    let there = there.to_string_lossy().replace('%', "%%");
    for file in [&mut options.files.output, &mut options.files.error].into_iter().flatten() {
        *file = Path::new(&there).join(&*file).to_string_lossy().into_owned();
    }
}

/// Lets a job start in a copy of the project, unless its directory is outside of that.
pub(crate) fn use_copy(job: &mut Job, project: Option<&Project>) {
    let options = &mut job.options;
    if let Some(named) = options.chdir.clone().map(PathBuf::from) {
        let inside = project.and_then(|project| match named.is_relative() {
            true => Some(named),
            // For `gpuvine run`, an absolute path means a directory of the node.
            false => project.relative(&named).filter(|_| job.setup.is_slurm).map(Into::into),
        });
        let Some(inside) = inside else { return };
        job.start_in = inside;
        job.setup.submitted_in = project.map(|project| project.folder.to_string_lossy().into());
        options.chdir = None;
    }
    if project.is_some() {
        // The node knows where the copy is.
        options
            .env
            .retain(|variable| !variable.as_encoded_bytes().starts_with(SUBMIT_DIR.as_bytes()));
    }
}

/// Names the options of a job that may ask for more than a node has.
pub(crate) fn rejection_hint(job: &JobOptions) -> String {
    let options = [
        ("--nodes", job.has_several_nodes()),
        ("--nodelist", job.node.is_some()),
        ("--exclude", !job.exclude.is_empty()),
        ("--cpus-per-task", job.cpus.is_some()),
        ("--cpus-per-gpu", job.shares.cpus_per_gpu.is_some()),
        ("--mem", job.mem.is_some()),
        ("--mem-per-cpu", job.shares.mem_per_cpu.is_some()),
        ("--mem-per-gpu", job.shares.mem_per_gpu.is_some()),
        ("--gres or --gpus", job.gpu_count() > 0),
        ("--gpus-per-task", job.shares.gpus_per_task.is_some()),
    ];
    let given: Vec<_> =
        options.into_iter().filter_map(|(name, is_given)| is_given.then_some(name)).collect();
    let needs = if given.is_empty() {
        "the needs".into()
    } else {
        given.join(", ") + " and the other needs"
    };
    format!("compare {needs} of the job with `gpuvine nodes`")
}

/// The option that keeps a job on one node.
pub(crate) fn single_node_option(job: &JobOptions) -> Option<&'static str> {
    let options = [
        ("--array", job.array.is_some()),
        ("--nodelist or --nodefile with one name", job.node.is_some()),
    ];
    options.into_iter().find_map(|(option, is_given)| is_given.then_some(option))
}

/// Divides a job among its nodes, and gives it the counts that Slurm would.
pub(crate) fn lay_out(job: &mut Job) -> Result<(), Error> {
    let asked = job.options.clone();
    job.differences.extend(differences::of_layout(&asked));
    processes::divide(&mut job.options)?;
    if let (Some(nodes @ 2..), Some(option)) = (job.options.nodes, single_node_option(&asked)) {
        let told = format!("{option} works only for a job on one node, not on {nodes}");
        return Err(Error::usage(told));
    }
    // `srun --pty -n 1` has one process, which gets the terminal.
    JobOptions { tty: asked.tty && !job.setup.is_slurm, ..job.options.clone() }.check()?;
    let mut summed = job.options.clone();
    processes::add_up(&mut summed, true)?;
    let each = summed.ntasks_per_node.map(|each| each.number(summed.gpu_count()));
    let implied = each.map(|each| each.saturating_mul(summed.nodes.unwrap_or(1)));
    // Lightning starts its own processes unless the job has asked for some.
    let tasks = asked.shares.ntasks_in_all.map(u32::from).or(implied);
    let tasks = tasks.or_else(|| {
        asked
            .shares
            .gpus_per_task
            .as_ref()
            .filter(|gpus| gpus.count > 0 || asked.nodes.is_some() && asked.cpus.is_none())
            .map(|_| summed.nodes.unwrap_or(1))
    });
    job.details.tasks = tasks;
    let variable = |name: &str, value: Option<u32>| {
        (format!("SLURM_{name}"), value.map(|value| value.to_string()))
    };
    let Setup { variables, hidden, .. } = &mut job.setup;
    variables.extend([variable("NTASKS", tasks), variable("NPROCS", tasks)]);
    variables.push(variable("CPUS_PER_TASK", asked.cpus));
    let model = summed.gpus.as_ref().and_then(|gpus| gpus.model.clone());
    variables.push((GPU_MODEL.into(), Some(model.unwrap_or_default())));
    if asked.exclusive {
        // The keeper counts all CPUs of the node then.
        hidden.extend((summed.cpus > Some(0)).then(|| variable("CPUS_ON_NODE", None)));
    } else {
        variables.push(variable("CPUS_ON_NODE", summed.cpus.max(each).max(Some(1))));
    }
    if asked.mem.is_none() {
        variables.push(variable("MEM_PER_NODE", None));
    }
    let named = asked.ntasks_per_node.map(|each| each.number(summed.gpu_count()));
    hidden.push(variable("NTASKS_PER_NODE", named));
    if named > each {
        // Slurm repeats the option here, although the job has only one process.
        variables.push(variable("TASKS_PER_NODE", named));
    }
    let gpus = asked.shares.gpus_per_task.as_ref().map(ToString::to_string);
    hidden.push(("SLURM_GPUS_PER_TASK".into(), gpus));
    if !job.setup.is_slurm {
        respect_named_variables(job, &asked);
    }
    Ok(())
}

/// Keeps the variables of `-e`, and warns about those that a script reads although they are unset.
fn respect_named_variables(job: &mut Job, asked: &JobOptions) {
    let has = |words: &[OsString], text: String| {
        words.iter().any(|word| word.to_string_lossy().contains(&text))
    };
    for list in [&mut job.setup.variables, &mut job.setup.hidden] {
        list.retain(|(name, value)| value.is_some() || !has(&asked.env, format!("{name}=")));
        for (name, _) in list.iter().filter(|(_, value)| value.is_none()) {
            let uses = [
                format!("${name} "),
                format!("${name}\n"),
                format!("${name}\""),
                format!("${{{name}}}"),
            ];
            if uses.into_iter().any(|text| has(&asked.command, text)) {
                job.differences
                    .push(format!("as in Slurm, a script has {name} only with its option"));
            }
        }
    }
}
