//! `sacct`

use std::ffi::OsString;

use super::fields::{self, Row, Style, wall};
use super::jobs::{self, Elements, Filter, Id};
use super::table::Table;
use super::{Options, print, split_list};
use crate::api::client::Client;
use crate::api::{JobStatus, JobView};
use crate::cli::exit::{Exit, Failure};
use crate::client::when;
use crate::model::command_line::StepView;
use crate::model::exit_status::ExitStatus;
use crate::model::order::Order as _;
use crate::model::time::WallTime;
use crate::slurm::hostlist;

pub(super) const OPTIONS: &str = "accounts:A= allclusters:L allocations:X allusers:a brief:b clusters:M= \
    delimiter= duplicates:D endtime:E= fields= format:o= jobs:j= name= noconvert nodelist:N= \
    noheader:n parsable:p parsable2:P partition:r= starttime:S= state:s= units= user:u= verbose:v";

const USUAL: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF: &str = "JobID,State,ExitCode";

/// The fields with their widths. A negative one is aligned on the left. Those that gpuvine does not
/// measure are empty, as in a Slurm that gathers no statistics.
const FIELDS: [(&str, i32); 33] = [
    ("Account", 10),
    ("AllocCPUS", 10),
    ("AllocTRES", 10),
    ("AveCPU", 10),
    ("AveRSS", 10),
    ("Comment", 14),
    ("Elapsed", 10),
    ("ElapsedRaw", 10),
    ("End", 19),
    ("ExitCode", 8),
    ("JobID", -12),
    ("JobIDRaw", -12),
    ("JobName", 10),
    ("MaxRSS", 10),
    ("MaxVMSize", 10),
    ("NCPUS", 10),
    ("NNodes", 8),
    ("NodeList", 15),
    ("NTasks", 8),
    ("Partition", 10),
    ("QOS", 10),
    ("Reason", 22),
    ("ReqCPUS", 8),
    ("ReqMem", 10),
    ("ReqTRES", 10),
    ("Start", 19),
    ("State", 10),
    ("Submit", 19),
    ("Timelimit", 10),
    ("TimelimitRaw", 12),
    ("TotalCPU", 10),
    ("User", 9),
    ("WorkDir", 20),
];

const STYLE: Style = Style { no_time: "Unknown", no_text: "", pads_durations: true };

/// Most running jobs whose nodes are asked for their steps.
const ASKED_MAX: usize = 8;

pub(super) async fn run(words: &[OsString], client: &Client) -> Result<Exit, Failure> {
    let (mut options, _) = Options::parse(OPTIONS, words)?;
    let mut names = options.list(&["format", "fields"]);
    if names.is_empty() {
        let usual = std::env::var("SACCT_FORMAT").unwrap_or_else(|_| USUAL.into());
        names = split_list(if options.has("brief") { BRIEF } else { &usual });
    }
    let table = Table::new(&FIELDS, &names, &options)?;
    let ids = Id::parse_all(&options.list(&["jobs"]))?;
    let is_root = rustix::process::geteuid().is_root();
    if ids.is_empty() && !options.has("allusers") && !options.has("user") && !is_root {
        options.choose_own();
    }
    let filter = Filter::new(&options, client).await?;
    let time = |name| options.get(name).map(|text| time(&text)).transpose();
    let today = || ids.is_empty().then(|| when::past("00:00").ok()).flatten();
    let (since, until) = (time("starttime")?.or_else(today), time("endtime")?);
    let mut found = jobs::find(client, &ids, since.map(|since| since.to_string())).await?;
    found.retain(|job| {
        let (submitted, ended) = (wall(job.submitted.as_ref()), wall(job.ended.as_ref()));
        filter.allows(job)
            && since.zip(ended).is_none_or(|(since, ended)| ended.secs() >= since.secs())
            && until.zip(submitted).is_none_or(|(until, it)| it.secs() <= until.secs())
    });
    if ids.is_empty() {
        found.order_by(|one, other| one.submitted.cmp(&other.submitted));
    }
    let how = Elements { are_joined: true, with_ended: true };
    let rows = jobs::rows(client, found, &ids, how).await;
    let mut lines = if options.has("noheader") { Vec::new() } else { table.header() };
    let memory =
        |bytes: Option<u64>| bytes.map(|bytes| amount(bytes, &options)).unwrap_or_default();
    let running = rows.iter().filter(|row| row.job.state == JobStatus::Running).count();
    let asks = !ids.is_empty() && running <= ASKED_MAX;
    for row in rows.iter().filter(|row| filter.allows_row(row)) {
        let is_named = |id: &&Id| id.number == u64::from(row.job.number);
        let step = ids.iter().find(is_named).and_then(|id| id.step.as_deref());
        if step.is_none() {
            lines.push(table.line(|name| of_job(row, name)));
        }
        let details = &row.job.details;
        let is_batch = !details.output.is_empty() || !details.script.is_empty();
        let has_script = is_batch && !fields::nodes(&row.job).is_empty();
        if has_script && !options.has("allocations") && step.is_none_or(|step| step == "batch") {
            lines.push(table.line(|name| match name {
                "maxrss" => memory(details.max_rss_bytes),
                _ => of_script(row, name),
            }));
        }
        if !options.has("allocations") {
            let steps = super::step::list(client, &row.job, asks).await.into_iter();
            let steps = steps.filter(|it| step.is_none_or(|step| step == it.id.to_string()));
            lines.extend(steps.map(|step| {
                table.line(|name| match name {
                    "maxrss" => memory(step.max_rss_bytes),
                    _ => of_step(row, &step, name, STYLE),
                })
            }));
        }
    }
    print(&lines)
}

fn time(text: &str) -> Result<WallTime, Failure> {
    match text {
        "today" | "midnight" => when::past("00:00").map_err(Failure::usage),
        _ => when::past(text).map_err(Failure::usage),
    }
}

fn of_job(row: &Row, name: &str) -> String {
    match (name, fields::value(row, name, STYLE)) {
        ("nodelist", nodes) if nodes.is_empty() => "None assigned".into(),
        ("state", state) if state == "COMPLETING" => "RUNNING".into(),
        ("state", state) if state == "CANCELLED" => format!("{state} by {}", uid(&row.job)),
        ("exitcode", _) if fields::state(&row.job).1 == "CANCELLED" => "0:0".into(),
        ("reason", reason) if reason == "NonZeroExitCode" => "None".into(),
        (_, value) => value,
    }
}

/// A step of `srun`.
pub(super) fn of_step(row: &Row, step: &StepView, name: &str, style: Style) -> String {
    match (name, step.resources) {
        ("alloccpus" | "ncpus", Some((cpus, _))) => return cpus.to_string(),
        ("alloctres", Some((cpus, gpus))) => {
            let gpus = if gpus == 0 { String::new() } else { format!(",gres/gpu={gpus}") };
            return format!("cpu={cpus}{gpus},node={}", step.ranks.len());
        }
        _ => {}
    }
    let status = step.status.filter(|_| step.ended.is_some());
    let text = |time: Option<WallTime>| time.map(|time| time.to_string());
    let (started, ended) = (text(step.started), text(step.ended));
    let mut alone = row.clone();
    let job = alone.job.to_mut();
    (job.started, job.ended) = (started, ended);
    match (name, status) {
        ("jobid" | "jobidraw", _) => format!("{}.{}", fields::value(row, name, style), step.id),
        ("jobname" | "name", _) => step.name.clone(),
        ("nodelist", _) => {
            let nodes = fields::nodes(&row.job);
            let there = step.ranks.iter().filter_map(|rank| nodes.get(*rank as usize));
            hostlist::compress(&there.collect::<Vec<_>>())
        }
        ("nnodes", _) => step.ranks.len().to_string(),
        ("ntasks", _) => step.tasks.to_string(),
        ("state", None) => "RUNNING".into(),
        ("state", Some(ExitStatus::SUCCESS)) => "COMPLETED".into(),
        ("state", Some(ExitStatus::Signal(_))) => "CANCELLED".into(),
        ("state", _) => "FAILED".into(),
        ("exitcode", Some(ExitStatus::Signal(signal))) => format!("0:{signal}"),
        ("exitcode", _) => format!("{}:0", status.map_or(0, ExitStatus::exit_code)),
        ("timeused", _) => fields::value(&alone, name, style),
        _ => of_script(&alone, name),
    }
}

/// The step `batch`.
pub(super) fn of_script(row: &Row, name: &str) -> String {
    let value = fields::value(row, name, STYLE);
    match name {
        "jobid" | "jobidraw" => value + ".batch",
        "jobname" | "name" => "batch".into(),
        "nodelist" => fields::value(row, "batchhost", STYLE),
        "nnodes" | "ntasks" => "1".into(),
        "state" if value == "TIMEOUT" || fields::exit_code(&row.job).1 > 0 => "CANCELLED".into(),
        "state" if value == "COMPLETING" => "RUNNING".into(),
        "partition" | "qos" | "reason" | "reqmem" | "timelimit" | "user" | "workdir" => {
            String::new()
        }
        _ => value,
    }
}

/// An amount of memory in the unit of `--units`.
fn amount(bytes: u64, options: &Options) -> String {
    let unit = options.get("units").and_then(|unit| unit.to_uppercase().chars().next());
    match unit.and_then(|unit| Some((unit, "MGTP".find(unit)?))) {
        Some((unit, power)) => {
            format!("{:.2}{unit}", bytes as f64 / 1024_f64.powi(power as i32 + 2))
        }
        None if options.has("noconvert") => bytes.to_string(),
        None => format!("{}K", bytes >> 10),
    }
}

/// The id of the account with the name of a job's owner on this machine, or 0.
pub(super) fn uid(job: &JobView) -> u32 {
    let user = nix::unistd::User::from_name(&job.owner).ok().flatten();
    user.map_or(0, |user| user.uid.as_raw())
}
