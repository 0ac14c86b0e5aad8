//! The options of a new job that depend on the mesh: its partition, its number of nodes, and the
//! jobs that it waits for.

use std::ffi::OsString;

use super::jobs::{self, Filter, Id};
use super::nodes::{self, ALL, Node, PARTITION};
use super::{Options, split_list};
use crate::api::client::Client;
use crate::api::{ExpectedEnd, SubmitAfter};
use crate::cli::exit::{Exit, Failure};
use crate::client::job::{Job, JobOptions};
use crate::client::slurm::job::{lay_out, single_node_option};
use crate::client::slurm::{SlurmOptions, getopt, one_of, require};
use crate::core::jobs::AFTER_MAX;
use crate::model::filter::Text;
use crate::model::order::Order as _;
use crate::steps::binding::Binding;

/// Up to so many processes on a node are not compared with its CPUs, which takes a request.
const MANY_TASKS: u32 = 8;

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
        let options = SlurmOptions::new(&getopt::scan(table, &defaults)?.0)?;
        let (given, rest) = getopt::scan(table, words)?;
        Ok((options.with(&SlurmOptions::new(&given)?)?, rest))
    };
    parse().map_err(|why: String| match why.starts_with("-a ") || why.starts_with("--array ") {
        // Slurm leaves this one to its controller, which refuses the job.
        true => Failure::usage(why),
        false => wrong_option(Failure::usage(why)),
    })
}

/// Completes a job that Slurm's options describe.
pub(in crate::cli) async fn resolve(job: &mut Job, client: &Client) -> Result<(), Failure> {
    let variables = job.options.env.iter().filter_map(|variable| variable.to_str());
    for binding in variables.filter_map(|variable| variable.strip_prefix("SLURM_GPU_BIND=")) {
        binding.parse::<Binding>().map_err(Failure::usage)?;
    }
    // Without a daemon, nothing else about the job is worth a line.
    client.connect().await?;
    resolve_dependencies(job, client).await?;
    if let Some(count) = fewest_nodes(&job.options, client).await? {
        match single_node_option(&job.options).or_else(|| job.options.tty.then_some("a terminal")) {
            Some(option) => job.differences.push(format!(
                "{option} keeps the job on one node, where it may be rejected; Slurm would take {count} nodes"
            )),
            None => job.options.nodes = Some(count),
        }
    }
    if job.setup.is_slurm {
        // Slurm counts time limits in whole minutes.
        if let Some(time) = &mut job.options.time {
            time.secs = time.secs.next_multiple_of(60);
        }
        choose_partition(&mut job.options, &job.details.partition, client).await?;
    }
    lay_out(job)?;
    let each = job.details.tasks.unwrap_or(1).div_ceil(job.options.nodes.unwrap_or(1));
    let overcommits = job.options.env.iter().any(|variable| variable == "SLURM_OVERCOMMIT=1");
    if each > MANY_TASKS
        && !overcommits
        && nodes::without_gpus(client).await?.iter().all(|node| node.view.cpus < each)
    {
        job.differences.push(format!(
            "no node has a CPU for each of {each} processes; Slurm would refuse this --ntasks or --ntasks-per-node"
        ));
    }
    job.options.nodes.take_if(|nodes| *nodes == 1 && !job.options.keep_going);
    Ok(())
}

/// The fewest nodes with room for a job that names no number of them, if one is too few.
async fn fewest_nodes(job: &JobOptions, client: &Client) -> Result<Option<u32>, Failure> {
    let JobOptions { nodes, ntasks_per_node, shares, cpus, .. } = job;
    let gpus = shares.gpus_in_all.as_ref().map_or(0, |all| all.count);
    let tasks = shares.ntasks_in_all.map(u32::from);
    let most = tasks.unwrap_or(gpus);
    if nodes.is_some() || ntasks_per_node.is_some() && tasks.is_some() || most <= 1 {
        return Ok(None);
    }
    let all = nodes::without_gpus(client).await?;
    let has_room = |count: &u32, usual_cpus: u32| {
        let named = ntasks_per_node.map_or(1, |each| each.number(gpus / count));
        let each = tasks.map_or(named, |tasks| tasks.div_ceil(*count));
        let of_tasks = shares.gpus_per_task.as_ref().map_or(0, |it| it.count.saturating_mul(each));
        let (cpus, needed) =
            (cpus.unwrap_or(usual_cpus).saturating_mul(each), of_tasks.max(gpus / count));
        let memory = shares.mem_per_cpu.unwrap_or(0).saturating_mul(cpus.max(each).into());
        let fits = |it: &&Node| {
            it.view.cpus >= cpus
                && it.view.memory_bytes >= memory
                && it.view.gpus_total as u32 >= needed
        };
        gpus.is_multiple_of(*count) && all.iter().filter(fits).count() >= *count as usize
    };
    // A process gets a CPU if there are enough, also if the job names none.
    let fewest = |cpus| (1..=most.min(all.len() as u32)).find(|count| has_room(count, cpus));
    Ok(fewest(1).or_else(|| fewest(0)).filter(|count| *count > 1))
}

/// Handles the dependencies that are about the queue as it is now, and names one that differs.
async fn resolve_dependencies(new: &mut Job, client: &Client) -> Result<(), Failure> {
    for condition in split_list(&new.details.dependency.to_lowercase()) {
        let mut words = condition.split(':').map(str::to_owned);
        match words.next().as_deref() {
            Some("after") => {
                let ids = Id::parse_all(&words.collect::<Vec<_>>())?;
                let found = jobs::find(client, &ids, None).await?;
                if let Some(job) =
                    found.iter().find(|it| it.started.is_none() && !it.state.is_ended())
                {
                    let told = format!("{condition}: job {} has not started yet", job.number);
                    return Err(Failure::usage(told).hint("gpuvine can wait only for its end"));
                }
            }
            Some("afternotok") => {
                new.differences.push("afternotok is not met by a job that is cancelled".into());
            }
            Some("singleton") => {
                let mut own = Options(Vec::new());
                own.choose_own();
                let filter = Filter::new(&own, client).await?;
                let mut alike = jobs::find(client, &[], None).await?;
                alike.retain(|job| {
                    Some(&job.name) == new.options.name.as_ref() && filter.allows(job)
                });
                alike.retain(|job| !job.state.is_ended());
                // Each of the others waits for those before it.
                alike.order_by(|one, other| other.submitted.cmp(&one.submitted));
                let latest = alike.into_iter().take(AFTER_MAX / 2);
                new.options
                    .after
                    .extend(latest.map(|it| SubmitAfter { job: it.id, end: ExpectedEnd::Any }));
            }
            _ => {}
        }
    }
    Ok(())
}

/// In a mesh without partitions, each name means all nodes: scripts name those of their last site.
async fn choose_partition(
    job: &mut JobOptions,
    named: &str,
    client: &Client,
) -> Result<(), Failure> {
    let names = split_list(named);
    if names.is_empty() || names.iter().any(|name| name == ALL) {
        return Ok(());
    }
    let nodes = nodes::without_gpus(client).await?;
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
