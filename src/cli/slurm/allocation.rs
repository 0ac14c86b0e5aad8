//! What `sbatch` and `srun` have in common: their options, the partition, and where a job runs.

use std::ffi::OsString;
use std::path::PathBuf;

use super::nodes::{self, ALL, PARTITION};
use super::{Context, split_list};
use crate::api::ApiError;
use crate::cli::exit::{Exit, Failure};
use crate::client::in_place;
use crate::client::job::{Job, JobOptions, Merge as _};
use crate::client::slurm::{SlurmOptions, getopt, one_of, require};
use crate::model::command_line::Details;
use crate::model::filter::Text;

/// Options that have no effect on what a job does, or that these commands handle themselves.
const SILENT: &str = "account clusters comment cpu-bind cpu_bind exact kill-on-bad-exit label \
    no-requeue overcommit overlap oversubscribe parsable partition preserve-env qos quiet requeue \
    unbuffered verbose wait wait-all-nodes wckey wrap";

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
const TOLD: [(&str, &str); 7] = [
    ("account", "JOB_ACCOUNT"),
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
    parse().map_err(|why: String| wrong_option(Failure::usage(why)))
}

/// Applies the options that only Slurm's commands have, and returns what `squeue` shows of them.
pub(super) async fn apply(slurm: &mut SlurmOptions, context: &Context) -> Result<Details, Failure> {
    let is_silent = |name: &str| SILENT.split_whitespace().any(|silent| silent == name);
    let ignored = slurm.ignored.iter().filter(|option| !is_silent(option.name));
    let ignored: Vec<&str> = ignored.map(|option| option.typed.as_str()).collect();
    if !ignored.is_empty() {
        context.printer.message(&format!("ignored {}", ignored.join(", ")));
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
        ..Details::default()
    };
    choose_partition(&mut slurm.job, &details.partition, context).await?;
    Ok(details)
}

/// In a mesh without partitions, each name means all nodes: scripts name those of their last site.
async fn choose_partition(job: &mut JobOptions, named: &str, at: &Context) -> Result<(), Failure> {
    let names = split_list(named);
    if names.is_empty() || names.iter().any(|name| name == ALL) {
        return Ok(());
    }
    let nodes = nodes::all(&at.client).await?;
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
        return Err(ApiError::new("rejected", told).hint(hint).into());
    }
    let is_in_place = nodes.seeing.len() >= needed;
    if is_in_place {
        in_place::confine(&mut job.options, &folder, &nodes.seeing, exports_all);
    }
    Ok(is_in_place)
}
