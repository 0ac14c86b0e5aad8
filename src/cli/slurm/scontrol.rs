//! `scontrol`

use std::ffi::OsString;

use super::fields::{self, Part, Row, Style};
use super::jobs::{self, Elements, Id};
use super::nodes::{self, ALL, Node};
use super::squeue::{LISTED_FOR, NO_SUCH_ID};
use super::{Options, VERSION, allows, print, sacct, update, verbatim};
use crate::api::client::Client;
use crate::cli::exit::{Exit, Failure};
use crate::client::slurm::job::CLUSTER;
use crate::model::array::ELEMENTS_MAX;
use crate::slurm::hostlist;
use crate::steps::{host_of, tell};

pub(super) const OPTIONS: &str = "all:a clusters:M= details:d oneliner:o quiet:Q verbose:v";

/// The lines of `show job`: the keys, with the fields that they show.
const JOB: [&[(&str, &str)]; 15] = [
    &[("JobState", "state"), ("Reason", "reason"), ("Dependency", "dependency")],
    &[("Priority", "priority"), ("Nice", "nice"), ("Account", "account"), ("QOS", "qos")],
    &[("Restarts", "restarts"), ("BatchFlag", "batchflag"), ("ExitCode", "exitcode")],
    &[("RunTime", "timeused"), ("TimeLimit", "timelimit")],
    &[
        ("SubmitTime", "submittime"),
        ("EligibleTime", "eligibletime"),
        ("StartTime", "starttime"),
        ("EndTime", "endtime"),
    ],
    &[("Partition", "partition")],
    &[("NodeList", "nodelist"), ("BatchHost", "batchhost")],
    &[("NumNodes", "numnodes"), ("NumCPUs", "numcpus"), ("NumTasks", "numtasks")],
    &[("TRES", "tres-alloc"), ("TresPerNode", "tres-per-node"), ("Features", "feature")],
    &[("Command", "command")],
    &[("WorkDir", "workdir")],
    &[("Comment", "comment")],
    &[("StdErr", "stderr")],
    &[("StdIn", "stdin")],
    &[("StdOut", "stdout")],
];

const STYLE: Style = Style { no_time: "Unknown", no_text: "(null)", pads_durations: true };

pub(super) async fn run(words: &[OsString], client: &Client) -> Result<Exit, Failure> {
    let (options, others) = Options::parse(OPTIONS, words)?;
    let Some((command, rest)) = others.split_first() else {
        return Err(Failure::usage("name a command, such as `show job`"));
    };
    match (command.to_lowercase().as_str(), rest) {
        ("show", [what, rest @ ..]) => {
            let (what, named) =
                what.split_once('=').map_or((&**what, None), |it| (it.0, Some(it.1)));
            let names = named.map(str::to_owned).into_iter().chain(rest.to_vec()).collect();
            show(&what.to_lowercase(), names, options.has("oneliner"), client).await
        }
        ("hold" | "uhold", ids @ [_, ..]) => hold(ids, true, client).await,
        ("release", ids @ [_, ..]) => hold(ids, false, client).await,
        ("requeue", ids) => update::requeue(ids, client).await,
        ("update", words) => update::update(words, client).await,
        ("ping", []) => {
            let name = client.status().await?.name;
            print(&[format!("Slurmctld(primary) at {name} is UP")])
        }
        _ => {
            let told = Failure::usage(format!("gpuvine has no `scontrol {}`", others.join(" ")));
            Err(told.hint("it has show, update, requeue, hold, release and ping"))
        }
    }
}

async fn hold(ids: &[String], is_held: bool, client: &Client) -> Result<Exit, Failure> {
    for id in Id::parse_all(ids)? {
        if id.indexes.is_some() {
            return Err(Failure::usage("gpuvine holds and releases only whole arrays"));
        }
        let job = update::find(&id, client).await;
        let job = job.map_err(|it| it.hint("slurm_suspend error: Invalid job id specified"))?;
        let change = async |home: &Client, job: &str| match is_held {
            true => home.hold(job).await,
            false => home.release(job).await,
        };
        client.at_home(&job.id, change).await?;
    }
    Ok(Exit::Done)
}

async fn show(
    what: &str,
    names: Vec<String>,
    is_flat: bool,
    client: &Client,
) -> Result<Exit, Failure> {
    let list = || {
        let of_job = || std::env::var("SLURM_JOB_NODELIST").ok();
        let list = names.first().cloned().or_else(of_job);
        hostlist::expand(&list.ok_or_else(|| Failure::usage("host list is empty"))?)
            .map_err(Failure::usage)
    };
    let records = match what {
        // Slurm prints the error, but does not fail.
        "hostname" | "hostnames"
            if names.is_empty() && std::env::var_os("SLURM_JOB_NODELIST").is_none() =>
        {
            tell("scontrol: error: host list is empty");
            return Ok(Exit::Done);
        }
        "hostname" | "hostnames" => {
            return print(&list()?.into_iter().map(host_of).collect::<Vec<_>>());
        }
        "hostlist" => return print(&[hostlist::compress(&list()?)]),
        "hostlistsorted" => return print(&[hostlist::compress(&hostlist::sorted(list()?))]),
        "config" => return print(&config()),
        "job" | "jobs" | "jobid" => {
            let ids = Id::parse_all(&names)?;
            let mut found = jobs::find(client, &ids, None).await?;
            found.retain(|job| !ids.is_empty() || fields::is_active(job));
            if found.is_empty() && !ids.is_empty() {
                return Err(verbatim(NO_SUCH_ID));
            }
            let how = Elements { are_joined: true, with_ended: !ids.is_empty() };
            jobs::rows(client, found, &ids, how).await.iter().map(job).collect()
        }
        "node" | "nodes" => {
            let names = hostlist::expand(&names.join(",")).map_err(Failure::usage)?;
            let all = nodes::all(client).await?;
            all.iter().filter(|it| allows(&names, &it.view.name)).map(node).collect()
        }
        "partition" | "partitions" => {
            let all = nodes::all(client).await?;
            let known = nodes::partitions(&all);
            known.iter().filter(|it| allows(&names, it)).map(|it| partition(it, &all)).collect()
        }
        _ => return Err(Failure::usage(format!("gpuvine has no `scontrol show {what}`"))),
    };
    print_records(records, what, &names, is_flat)
}

fn print_records(
    records: Vec<Vec<String>>,
    what: &str,
    names: &[String],
    is_flat: bool,
) -> Result<Exit, Failure> {
    if records.is_empty() && !names.is_empty() {
        return Err(Failure::usage(format!("{what} {} not found", names.join(" "))));
    }
    let lines = |mut record: Vec<String>| {
        if is_flat {
            return vec![record.join(" ")];
        }
        record.iter_mut().skip(1).for_each(|line| line.insert_str(0, "   "));
        record.push(String::new());
        record
    };
    print(&records.into_iter().flat_map(lines).collect::<Vec<_>>())
}

fn job(row: &Row) -> Vec<String> {
    let value = |name: &str| match name {
        "batchflag" => u8::from(!row.job.details.output.is_empty()).to_string(),
        "stdin" => "/dev/null".into(),
        _ => fields::value(row, name, STYLE),
    };
    let array = match row.part {
        Part::Whole => String::new(),
        _ => format!("ArrayJobId={} ArrayTaskId={} ", value("arrayjobid"), value("arraytaskid")),
    };
    let first = format!("JobId={} {array}JobName={}", value("jobidraw"), row.job.name);
    let user = format!("UserId={}({})", row.job.owner, sacct::uid(&row.job));
    let line = |keys: &[(&str, &str)]| {
        let words: Vec<_> =
            keys.iter().map(|(key, name)| format!("{key}={}", value(name))).collect();
        words.join(" ")
    };
    [first, user].into_iter().chain(JOB.map(line)).collect()
}

fn node(node: &Node) -> Vec<String> {
    let view = &node.view;
    vec![
        format!("NodeName={}", view.name),
        format!("CPUTot={}", view.cpus),
        format!("AvailableFeatures={}", node.features()),
        format!("Gres={}", node.gres(false)),
        format!("RealMemory={} FreeMem={}", view.memory_bytes >> 20, view.memory_free_bytes >> 20),
        format!("State={}", node.state().1.to_uppercase()),
        format!("Partitions={}", node.partitions().join(",")),
    ]
}

fn partition(name: &str, all: &[Node]) -> Vec<String> {
    let members = all.iter().filter(|node| node.partitions().contains(&name));
    let names: Vec<&str> = members.map(|node| node.view.name.as_str()).collect();
    vec![
        format!("PartitionName={name}"),
        format!("Default={} MaxTime=UNLIMITED", if name == ALL { "YES" } else { "NO" }),
        format!("Nodes={}", hostlist::compress(&names)),
        format!("State=UP TotalNodes={}", names.len()),
    ]
}

/// The settings that programs read.
fn config() -> Vec<String> {
    let settings = [
        ("ClusterName", CLUSTER.to_owned()),
        ("MaxArraySize", ELEMENTS_MAX.to_string()),
        ("MinJobAge", format!("{LISTED_FOR} sec")),
        ("SLURM_VERSION", VERSION.into()),
    ];
    settings.map(|(name, value)| format!("{name:<23} = {value}")).into()
}
