//! The facts about a job in Slurm's words.

use std::borrow::Cow;
use std::path::Path;

use super::nodes::ALL;
use crate::api::{JobReason, JobStatus, JobView};
use crate::cli::exit::Failure;
use crate::client::job::output::expand;
use crate::clock;
use crate::model::results::DeliveryState;
use crate::model::task::Outcome;
use crate::model::time::WallTime;
use crate::slurm::hostlist;

/// One line of a list.
#[derive(Clone, Debug)]
pub(super) struct Row<'a> {
    pub(super) job: Cow<'a, JobView>,
    pub(super) part: Part,
    /// The element that has the id of its array, in one that `sbatch` has submitted.
    pub(super) last_index: Option<u32>,
}

impl<'a> Row<'a> {
    /// The line of a job that is no array.
    pub(super) fn whole(job: Cow<'a, JobView>) -> Self {
        Self { job, part: Part::Whole, last_index: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Whole,
    Element(u32),
    /// The elements that wait, such as `2-9%2`.
    Waiting(String),
}

/// The short and the long name of a state.
pub(super) type State = (&'static str, &'static str);

const PENDING: State = ("PD", "PENDING");
const RUNNING: State = ("R", "RUNNING");
const COMPLETING: State = ("CG", "COMPLETING");
const COMPLETED: State = ("CD", "COMPLETED");
const CANCELLED: State = ("CA", "CANCELLED");
const FAILED: State = ("F", "FAILED");
const TIMEOUT: State = ("TO", "TIMEOUT");
const NODE_FAIL: State = ("NF", "NODE_FAIL");
const OUT_OF_MEMORY: State = ("OOM", "OUT_OF_MEMORY");
const STATES: [State; 9] =
    [PENDING, RUNNING, COMPLETING, COMPLETED, CANCELLED, FAILED, TIMEOUT, NODE_FAIL, OUT_OF_MEMORY];

/// States of Slurm that no job has here.
const OTHER_STATES: &str = "BF BOOT_FAIL CF CONFIGURING DL DEADLINE PR PREEMPTED RQ REQUEUED RS \
    RESIZING RV REVOKED S SUSPENDED SE SPECIAL_EXIT ST STOPPED";

/// The long names of the states that a user means.
pub(super) fn states_named(name: &str) -> Result<Vec<&'static str>, Failure> {
    let upper = name.to_ascii_uppercase();
    let is_meant = |state: &State| upper == "ALL" || upper == state.0 || upper == state.1;
    let mut states: Vec<_> = STATES.into_iter().filter(is_meant).map(|state| state.1).collect();
    states.extend(OTHER_STATES.split_whitespace().filter(|other| *other == upper));
    match states.is_empty() {
        true => Err(Failure::usage(format!("Invalid job state specified: {name}"))),
        false => Ok(states),
    }
}

pub(super) fn state(job: &JobView) -> State {
    match (job.state, &job.cause) {
        (JobStatus::Waiting | JobStatus::Starting | JobStatus::Unknown, _) => PENDING,
        (JobStatus::Running, Some(JobReason::Cancelling)) => COMPLETING,
        (JobStatus::Running, _) => RUNNING,
        // Programs look for the files of a job as soon as it has ended.
        _ if job.results == Some(DeliveryState::Coming) => COMPLETING,
        (JobStatus::Succeeded, _) => COMPLETED,
        (JobStatus::Cancelled, _) | (JobStatus::Rejected, Some(JobReason::Refused { .. })) => {
            CANCELLED
        }
        (JobStatus::Lost, _) => NODE_FAIL,
        (_, Some(JobReason::TimeLimit { .. })) => TIMEOUT,
        (_, Some(JobReason::Ended(Outcome::Failed { time_limit_secs: Some(_), .. }))) => TIMEOUT,
        (_, Some(JobReason::Ended(Outcome::Failed { out_of_memory: true, .. }))) => OUT_OF_MEMORY,
        (JobStatus::Failed | JobStatus::Rejected, _) => FAILED,
    }
}

/// Whether `squeue` lists a job without being asked for its state.
pub(super) fn is_active(job: &JobView) -> bool {
    [PENDING, RUNNING, COMPLETING].contains(&state(job))
}

fn reason(job: &JobView) -> &'static str {
    let standing = job.details.standing.as_deref();
    match (state(job), &job.cause) {
        (PENDING, _) if standing.is_some_and(|it| it.exceeds_cap) => {
            "QOSMaxWallDurationPerJobLimit"
        }
        (PENDING, _) if standing.is_some_and(|it| it.lacks_nodes) => "ReqNodeNotAvail",
        (PENDING, Some(JobReason::After { .. })) => "Dependency",
        (PENDING, Some(JobReason::AtOnce { .. })) => "JobArrayTaskLimit",
        (PENDING, Some(JobReason::Behind { .. } | JobReason::Busy { ahead: 1.., .. })) => {
            "Priority"
        }
        (PENDING, Some(JobReason::Busy { .. })) => "Resources",
        (PENDING, Some(JobReason::Drained { .. } | JobReason::NodeDown { .. })) => {
            "ReqNodeNotAvail"
        }
        (PENDING, Some(JobReason::Held)) => "JobHeldUser",
        (PENDING, Some(JobReason::NotBefore { .. })) => "BeginTime",
        (PENDING, Some(JobReason::UserLimit(_))) => "QOSMaxGRESPerUser",
        (CANCELLED, Some(JobReason::Refused { .. })) => "DependencyNeverSatisfied",
        (CANCELLED, _) if job.details.held => "JobHeldUser",
        (FAILED, _) if job.state == JobStatus::Rejected => "BadConstraints",
        (FAILED, _) => "NonZeroExitCode",
        (TIMEOUT, _) => "TimeLimit",
        (NODE_FAIL, _) => "NodeDown",
        (OUT_OF_MEMORY, _) => "OutOfMemory",
        _ => "None",
    }
}

/// The exit code and the signal.
pub(super) fn exit_code(job: &JobView) -> (i32, i32) {
    match (&job.cause, job.exit_code.unwrap_or_default()) {
        _ if state(job) == TIMEOUT => (0, 0),
        (Some(JobReason::Ended(Outcome::Signaled { signal })), _) => (0, *signal),
        (_, code @ 129..) if job.state == JobStatus::Cancelled => (0, code - 128),
        (_, code) => (code, 0),
    }
}

/// The names of the nodes on which a job runs or ran.
pub(super) fn nodes(job: &JobView) -> Vec<&str> {
    match &job.gang {
        _ if state(job) == PENDING => Vec::new(),
        Some(gang) => gang.tasks.iter().map(|task| task.node_name.as_str()).collect(),
        None => job.node_name.iter().map(String::as_str).collect(),
    }
}

pub(super) fn wall(time: Option<&String>) -> Option<WallTime> {
    time?.parse().ok()
}

/// How a command writes what is missing, and durations.
#[derive(Clone, Copy)]
pub(super) struct Style {
    pub(super) no_time: &'static str,
    pub(super) no_text: &'static str,
    /// Whether five minutes are `00:05:00` and not `5:00`.
    pub(super) pads_durations: bool,
}

impl Style {
    fn time(self, time: Option<WallTime>) -> String {
        let text = time.map(|time| clock::local(time).strftime("%Y-%m-%dT%H:%M:%S").to_string());
        text.unwrap_or_else(|| self.no_time.into())
    }

    fn text(self, text: &str) -> String {
        if text.is_empty() { self.no_text } else { text }.into()
    }

    fn duration(self, secs: Option<u64>) -> String {
        let Some(secs) = secs else { return "UNLIMITED".into() };
        match (secs / 86_400, secs / 3_600 % 24, secs / 60 % 60, secs % 60) {
            (0, hours, minutes, secs) if self.pads_durations => {
                format!("{hours:02}:{minutes:02}:{secs:02}")
            }
            (0, 0, minutes, secs) => format!("{minutes}:{secs:02}"),
            (0, hours, minutes, secs) => format!("{hours}:{minutes:02}:{secs:02}"),
            (days, hours, minutes, secs) => format!("{days}-{hours:02}:{minutes:02}:{secs:02}"),
        }
    }
}

fn memory(bytes: u64) -> String {
    match bytes >> 20 {
        0 => "0".into(),
        mib if mib % 1_024 == 0 => format!("{}G", mib >> 10),
        mib => format!("{mib}M"),
    }
}

/// The value of a field, by its name in `squeue --Format` or `sacct --format`, in lower case.
pub(super) fn value(row: &Row, name: &str, style: Style) -> String {
    let (job, part) = (&*row.job, &row.part);
    let (details, number) = (&job.details, job.number);
    let file = |pattern: &str| {
        let name = expand(pattern, Some(job)).unwrap_or_default();
        Path::new(&details.directory).join(name).to_string_lossy().into_owned()
    };
    match (name, part) {
        ("jobarrayid", _) => value(row, "jobid", style),
        ("schednodes", _) => style.text(""),
        ("jobid", Part::Element(index)) => format!("{number}_{index}"),
        ("jobid", Part::Waiting(indexes)) => format!("{number}_[{indexes}]"),
        ("jobidraw", Part::Element(index)) if Some(*index) != row.last_index => {
            format!("{number}{index}")
        }
        ("jobid" | "jobidraw" | "arrayjobid", _) => number.to_string(),
        ("arraytaskid", Part::Whole) => "N/A".into(),
        ("arraytaskid", Part::Element(index)) => index.to_string(),
        ("arraytaskid", Part::Waiting(indexes)) => indexes.clone(),
        ("name" | "jobname", _) => job.name.clone(),
        ("username" | "user", _) => job.owner.clone(),
        ("state", _) => state(job).1.into(),
        ("statecompact", _) => state(job).0.into(),
        ("reason", _) => reason(job).into(),
        ("reasonlist", _) if state(job) == PENDING => format!("({})", reason(job)),
        ("reasonlist" | "nodelist", _) => hostlist::compress(&hostlist::sorted(nodes(job))),
        ("batchhost", _) => nodes(job).first().unwrap_or(&"n/a").to_string(),
        ("exitcode", _) => format!("{}:{}", exit_code(job).0, exit_code(job).1),
        ("partition", _) if details.partition.is_empty() => ALL.into(),
        ("partition", _) => details.partition.clone(),
        ("account", _) => style.text(&details.account),
        ("comment", _) => style.text(&details.comment),
        ("feature", _) => style.text(&details.constraint),
        ("command", _) if details.script.is_empty() => {
            style.text(job.command.as_deref().unwrap_or(""))
        }
        ("command", _) => details.script.clone(),
        ("workdir", _) => style.text(&details.directory),
        ("stdout" | "stderr", _) if details.output.is_empty() => style.text(""),
        ("stdout", _) => file(&details.output),
        ("stderr", _) => file(&details.error),
        ("dependency", _) => style.text(&dependency(job)),
        ("nice", _) => details.nice.to_string(),
        ("priority", _) => job.priority.to_string(),
        ("restarts", _) => job.earlier.len().to_string(),
        ("qos", _) => "normal".into(),
        _ => resource(job, name).unwrap_or_else(|| time(job, name, style)),
    }
}

fn resource(job: &JobView, name: &str) -> Option<String> {
    let nodes = job.gang.as_ref().map_or(1, |gang| gang.nodes);
    let tasks = job.details.tasks.unwrap_or(nodes);
    // As in Slurm, each process counts for a CPU.
    let cpus = job.machine.cpus.saturating_mul(nodes).max(tasks);
    let bytes = job.machine.memory_bytes.saturating_mul(nodes.into());
    Some(match name {
        "numnodes" | "nnodes" => nodes.to_string(),
        "numtasks" => tasks.to_string(),
        "numcpus" | "ncpus" | "alloccpus" | "reqcpus" => cpus.to_string(),
        "minmemory" => memory(job.machine.memory_bytes),
        "reqmem" => memory(bytes),
        "tres-per-node" if job.gpus_needed == 0 => "N/A".into(),
        "tres-per-node" => format!("gres:gpu:{}", job.gpus_needed),
        "alloctres" | "reqtres" | "tres-alloc" => {
            let gpus = job.gpus_needed.saturating_mul(nodes);
            let gpus = if gpus > 0 { format!("gres/gpu={gpus},") } else { String::new() };
            let memory = if bytes > 0 { format!("mem={},", memory(bytes)) } else { String::new() };
            format!("cpu={cpus},{gpus}{memory}node={nodes}")
        }
        _ => return None,
    })
}

/// A field about times; empty for one that gpuvine does not measure.
fn time(job: &JobView, name: &str, style: Style) -> String {
    let (started, ended) = (wall(job.started.as_ref()), wall(job.ended.as_ref()));
    let started = started.filter(|_| state(job) != PENDING);
    let used =
        started.map_or(0, |it| ended.unwrap_or_else(clock::wall).secs().saturating_sub(it.secs()));
    let limit = job.details.time_limit_secs;
    let begins = if let Some(JobReason::NotBefore { at }) = job.cause { Some(at) } else { None };
    match name {
        "submittime" | "submit" => style.time(wall(job.submitted.as_ref())),
        "eligibletime" => style.time(begins),
        "starttime" => style.time(started.or(ended).or(begins)),
        "start" => style.time(started.or(ended)),
        "endtime" => style.time(ended.or_else(|| wall(job.ends_by.as_ref()))),
        "end" => style.time(ended),
        "timeused" | "elapsed" => style.duration(Some(used)),
        "elapsedraw" => used.to_string(),
        "timelimit" => style.duration(limit),
        "timelimitraw" => {
            limit.map_or_else(|| "UNLIMITED".into(), |it| it.div_ceil(60).to_string())
        }
        "timeleft" => style.duration(limit.map(|limit| limit.saturating_sub(used))),
        _ => String::new(),
    }
}

/// The jobs that a job has named, while it waits for one of them.
fn dependency(job: &JobView) -> String {
    if !matches!(job.cause, Some(JobReason::After { .. })) {
        return String::new();
    }
    let conditions = job.details.dependency.split(',').filter(|it| !it.is_empty()).flat_map(|it| {
        let (kind, jobs) = it.split_once(':').unwrap_or(("afterany", it));
        jobs.split(':').map(move |other| format!("{kind}:{other}(unfulfilled)"))
    });
    conditions.collect::<Vec<_>>().join(",")
}
