//! What `sbatch`, `srun` and `salloc` have in common: their options, the partition, and where a job
//! runs.

use std::ffi::OsString;
use std::path::PathBuf;

use super::jobs::{self, Filter, Id};
use super::nodes::{self, ALL, Node, PARTITION};
use super::{Context, Options, split_list};
use crate::api::{Code, ExpectedEnd, SubmitAfter};
use crate::cli::exit::{Exit, Failure};
use crate::client::in_place;
use crate::client::job::{Job, JobOptions, Merge as _};
use crate::client::slurm::{SlurmOptions, getopt, nice, one_of, require};
use crate::core::jobs::AFTER_MAX;
use crate::model::command_line::Details;
use crate::model::filter::Text;

/// Options that have no effect on what a job does, or that these commands handle themselves.
const SILENT: &str = "account bell clusters comment cpu-bind cpu_bind distribution exact immediate \
    kill-on-bad-exit label no-bell no-requeue no-shell overcommit overlap oversubscribe parsable \
    partition preserve-env qos quiet requeue unbuffered verbose wait wait-all-nodes wckey wrap";

/// Variables that are defaults of options, after `SBATCH_` or `SLURM_`.
const DEFAULTS: [(&str, &str); 16] = [
    ("ACCOUNT", "account"),
    ("ARRAY_INX", "array"),
    ("CONSTRAINT", "constraint"),
    ("CPUS_PER_GPU", "cpus-per-gpu"),
    ("ERROR", "error"),
    ("EXPORT", "export"),
    ("GPUS", "gpus"),
    ("GPUS_PER_NODE", "gpus-per-node"),
    ("GRES", "gres"),
    ("JOB_NAME", "job-name"),
    ("MEM_PER_CPU", "mem-per-cpu"),
    ("MEM_PER_NODE", "mem"),
    ("OUTPUT", "output"),
    ("PARTITION", "partition"),
    ("SIGNAL", "signal"),
    ("TIMELIMIT", "time"),
];

/// Options that a job finds in its variables, after `SLURM_`.
const TOLD: [(&str, &str); 8] = [
    ("account", "JOB_ACCOUNT"),
    ("distribution", "DISTRIBUTION"),
    ("export", "EXPORT_ENV"),
    ("gpus", "GPUS"),
    ("gpus-per-node", "GPUS_PER_NODE"),
    ("open-mode", "OPEN_MODE"),
    ("partition", "JOB_PARTITION"),
    ("qos", "JOB_QOS"),
];

/// Set to `0`, jobs get a copy of the project also if a node sees its directory.
const IN_PLACE: &str = "GPUVINE_IN_PLACE";

/// A wrong option. Slurm ends with another code then than after a refused job.
pub(super) fn wrong_option(failure: Failure) -> Failure {
    Failure { exit: Exit::Task(255), ..failure }
}

/// The options in variables with this prefix and in a command line, and the words after them.
pub(super) fn parse<'a>(
    table: &[&'static str],
    prefix: &str,
    words: &'a [OsString],
) -> Result<(SlurmOptions, &'a [OsString]), Failure> {
    let default = |(variable, option): &(&str, &str)| {
        let mut word = OsString::from(format!("--{option}="));
        word.push(std::env::var_os(format!("{prefix}{variable}")).filter(|it| !it.is_empty())?);
        Some(word)
    };
    let defaults: Vec<OsString> = DEFAULTS.iter().filter_map(default).collect();
    let parse = || {
        let mut options = SlurmOptions::new(&getopt::scan(table, &defaults)?.0)?;
        let (given, rest) = getopt::scan(table, words)?;
        options.merge(SlurmOptions::new(&given)?);
        Ok((options, rest))
    };
    parse().map_err(|why: String| match why.starts_with("-a ") || why.starts_with("--array ") {
        // Slurm leaves this one to its controller, which refuses the job.
        true => Failure::usage(why),
        false => wrong_option(Failure::usage(why)),
    })
}

/// Applies the options that only Slurm's commands have, and returns what `squeue` shows of them.
pub(super) async fn apply(slurm: &mut SlurmOptions, context: &Context) -> Result<Details, Failure> {
    let is_silent = |name: &str| SILENT.split_whitespace().any(|silent| silent == name);
    resolve_dependencies(slurm, context).await?;
    let ignored = slurm.ignored.iter().filter(|option| !is_silent(option.name));
    let ignored: Vec<&str> = ignored.map(|option| option.typed.as_str()).collect();
    if !ignored.is_empty() {
        context.printer.message(&format!("ignored {}", ignored.join(", ")));
    }
    count_nodes(&mut slurm.job, context).await?;
    let JobOptions { nodes, ntasks_per_node, shares, .. } = &slurm.job;
    if let (Some(nodes @ 2..), Some(tasks), None) = (*nodes, shares.ntasks_in_all, ntasks_per_node)
        && tasks.get() > nodes + 1
    {
        let told =
            format!("the {tasks} processes are spread evenly; Slurm would fill the first node");
        context.printer.message(&told);
    }
    let mut own = vec![format!("SLURM_JOB_UID={}", rustix::process::getuid().as_raw())];
    own.push(format!("SLURM_JOB_PARTITION={ALL}"));
    let told = TOLD.iter().filter(|(option, _)| slurm.get(option).is_some());
    own.extend(told.map(|(option, name)| format!("SLURM_{name}={}", slurm.text(option))));
    own.extend(slurm.job.shares.mem_per_cpu.map(|it| format!("SLURM_MEM_PER_CPU={}", it >> 20)));
    slurm.job.env.splice(..0, own.into_iter().map(OsString::from));
    // Slurm counts time limits in whole minutes.
    slurm.job.time = slurm.job.time.map(|secs| secs.next_multiple_of(60));
    let details = Details {
        partition: slurm.text("partition"),
        account: slurm.text("account"),
        comment: slurm.text("comment"),
        constraint: slurm.text("constraint"),
        dependency: slurm.text("dependency"),
        directory: folder(&slurm.job)?.to_string_lossy().into_owned(),
        tasks: slurm.job.shares.ntasks_in_all.map(Into::into),
        nice: slurm.get("nice").and_then(|_| nice(&slurm.text("nice")).ok()).unwrap_or(0),
        forbids_requeue: slurm.get("no-requeue").is_some(),
        ..Details::default()
    };
    choose_partition(&mut slurm.job, &details.partition, context).await?;
    Ok(details)
}

/// A job that names no number of nodes gets the fewest on which its processes and GPUs have room.
async fn count_nodes(job: &mut JobOptions, context: &Context) -> Result<(), Failure> {
    let JobOptions { nodes, ntasks_per_node, shares, cpus, .. } = &*job;
    let gpus = shares.gpus_in_all.as_ref().map_or(0, |all| all.count);
    let tasks = shares.ntasks_in_all.map(u32::from);
    let most = tasks.unwrap_or(gpus);
    if nodes.is_some() || ntasks_per_node.is_some() || most <= 1 {
        return Ok(());
    }
    let all = nodes::without_gpus(&context.client).await?;
    let has_room = |count: &u32, usual_cpus: u32| {
        let each = tasks.map_or(1, |tasks| tasks.div_ceil(*count));
        let of_tasks = shares.gpus_per_task.as_ref().map_or(0, |it| it.count.saturating_mul(each));
        let (cpus, needed) =
            (cpus.unwrap_or(usual_cpus).saturating_mul(each), of_tasks.max(gpus / count));
        let fits = |it: &&Node| it.view.cpus >= cpus && it.view.gpus_total as u32 >= needed;
        gpus.is_multiple_of(*count) && all.iter().filter(fits).count() >= *count as usize
    };
    // A process gets a CPU if there are enough, also if the job names none.
    let fewest = |cpus| (1..=most.min(all.len() as u32)).find(|count| has_room(count, cpus));
    job.nodes = fewest(1).or_else(|| fewest(0)).filter(|count| *count > 1);
    Ok(())
}

/// Handles the dependencies that are about the queue as it is now, and names one that differs.
async fn resolve_dependencies(slurm: &mut SlurmOptions, at: &Context) -> Result<(), Failure> {
    for condition in split_list(&slurm.text("dependency")) {
        let mut words = condition.split(':').map(str::to_owned);
        match words.next().as_deref() {
            Some("after") => {
                let ids = Id::parse_all(&words.collect::<Vec<_>>())?;
                let found = jobs::find(&at.client, &ids, None).await?;
                if let Some(job) =
                    found.iter().find(|it| it.started.is_none() && !it.state.is_ended())
                {
                    let told = format!("{condition}: job {} has not started yet", job.number);
                    return Err(Failure::usage(told).hint("gpuvine can wait only for its end"));
                }
            }
            Some("afternotok") => {
                at.printer.message("afternotok is not met by a job that is cancelled");
            }
            Some("singleton") => {
                let mut own = Options(Vec::new());
                own.choose_own();
                let filter = Filter::new(&own, &at.client).await?;
                let mut alike = jobs::find(&at.client, &[], None).await?;
                alike
                    .retain(|job| Some(&job.name) == slurm.job.name.as_ref() && filter.allows(job));
                alike.retain(|job| !job.state.is_ended());
                // Each of the others waits for those before it.
                alike.sort_by(|one, other| other.submitted.cmp(&one.submitted));
                let latest = alike.into_iter().take(AFTER_MAX / 2);
                slurm
                    .job
                    .after
                    .extend(latest.map(|it| SubmitAfter { job: it.id, end: ExpectedEnd::Any }));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Gives a job the variables that Slurm would, where those of the node differ.
pub(super) fn follow_slurm(job: &mut Job) {
    let Job { options, details, setup, .. } = job;
    let mut set = |name: &str, value: Option<u32>| {
        setup.variables.push((format!("SLURM_{name}"), value.map(|value| value.to_string())));
    };
    // Lightning starts its own processes unless the job has asked for some.
    if details.tasks.is_some() || options.ntasks_per_node.is_none() {
        set("NTASKS", details.tasks);
        set("NPROCS", details.tasks);
    }
    if options.cpus.or(options.shares.cpus_per_gpu).is_none() && !options.exclusive {
        set("CPUS_ON_NODE", Some(options.ntasks_per_node.map_or(1, |it| it.number(1))));
    }
    if options.shares.mem_per_cpu.is_some() {
        set("MEM_PER_NODE", None);
    }
    setup.is_slurm = true;
}

/// In a mesh without partitions, each name means all nodes: scripts name those of their last site.
async fn choose_partition(job: &mut JobOptions, named: &str, at: &Context) -> Result<(), Failure> {
    let names = split_list(named);
    if names.is_empty() || names.iter().any(|name| name == ALL) {
        return Ok(());
    }
    let nodes = nodes::without_gpus(&at.client).await?;
    let known = nodes::partitions(&nodes);
    match names.iter().find(|name| !known.contains(name)) {
        None => require(job, one_of(&Text::Label(PARTITION.into()), &names)),
        Some(_) if known.len() == 1 => {}
        Some(name) => {
            let told = Failure::usage(format!("invalid partition specified: {name}"));
            return Err(told.hint(format!("the partitions are {}", known.join(", "))));
        }
    }
    Ok(())
}

/// The directory in which a job starts.
pub(super) fn folder(job: &JobOptions) -> Result<PathBuf, Failure> {
    Ok(match &job.chdir {
        Some(named) => std::path::absolute(named)?,
        None => std::env::current_dir()?,
    })
}

/// Lets a job run in its directory if enough nodes see that. Returns whether they do.
pub(super) async fn try_in_place(
    job: &mut Job,
    exports_all: bool,
    context: &Context,
) -> Result<bool, Failure> {
    if std::env::var_os(IN_PLACE).is_some_and(|value| value == "0") {
        return Ok(false);
    }
    let folder = folder(&job.options)?;
    let nodes = in_place::find(job, &folder, &context.client).await?;
    let needed = job.options.nodes.unwrap_or(1) as usize;
    if nodes.fitting < needed {
        let told = "Batch job submission failed: Requested node configuration is not available";
        let hint = "`sinfo -N -o '%N %c %m %G %f'` lists what the nodes have";
        return Err(Code::Rejected.error(told).hint(hint).into());
    }
    let is_in_place = nodes.seeing.len() >= needed;
    job.setup.is_in_place = is_in_place;
    if is_in_place {
        in_place::confine(&mut job.options, &folder, &nodes.seeing, exports_all);
    }
    Ok(is_in_place)
}
