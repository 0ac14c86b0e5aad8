//! `squeue`

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::ffi::OsString;

use super::columns::{Field, Format};
use super::fields::{self, Row, Style};
use super::jobs::{self, Elements, Filter, Id};
use super::{Options, print, sacct, split_list, step, verbatim};
use crate::api::client::Client;
use crate::api::{JobStatus, JobView};
use crate::cli::exit::{Exit, Failure};
use crate::clock;
use crate::model::order::Order as _;
use crate::model::time::WallTime;

/// Seconds for which a job that has ended is listed without its id, as Slurm's `MinJobAge`.
pub(super) const LISTED_FOR: u64 = 300;

pub(super) const NO_SUCH_ID: &str = "slurm_load_jobs error: Invalid job id specified";

pub(super) const OPTIONS: &str = "account:A= all:a array:r clusters:M= format:o= Format:O= hide job= jobs:j= \
    local long:l me name:n= noconvert nodelist:w= noheader:h partition:p= sort:S= start state= \
    states:t= steps:s? user:u= users= verbose:v";

const USUAL: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const START: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";
const STEPS: &str = "%.15i %.8j %.9P %.8u %.9M %N";

const FIELDS: [Field; 38] = [
    ('a', "account", "ACCOUNT"),
    ('A', "jobidraw", "JOBID"),
    ('b', "tres-per-node", "TRES_PER_NODE"),
    ('B', "batchhost", "EXEC_HOST"),
    ('C', "numcpus", "CPUS"),
    ('D', "numnodes", "NODES"),
    ('e', "endtime", "END_TIME"),
    ('E', "dependency", "DEPENDENCY"),
    ('f', "feature", "FEATURES"),
    ('F', "arrayjobid", "ARRAY_JOB_ID"),
    ('i', "jobid", "JOBID"),
    ('j', "name", "NAME"),
    ('k', "comment", "COMMENT"),
    ('K', "arraytaskid", "ARRAY_TASK_ID"),
    ('l', "timelimit", "TIME_LIMIT"),
    ('L', "timeleft", "TIME_LEFT"),
    ('m', "minmemory", "MIN_MEMORY"),
    ('M', "timeused", "TIME"),
    ('N', "nodelist", "NODELIST"),
    ('o', "command", "COMMAND"),
    ('P', "partition", "PARTITION"),
    ('q', "qos", "QOS"),
    ('Q', "priority", "PRIORITY"),
    ('r', "reason", "REASON"),
    ('R', "reasonlist", "NODELIST(REASON)"),
    ('S', "starttime", "START_TIME"),
    ('t', "statecompact", "ST"),
    ('T', "state", "STATE"),
    ('u', "username", "USER"),
    ('V', "submittime", "SUBMIT_TIME"),
    ('Z', "workdir", "WORK_DIR"),
    ('y', "nice", "NICE"),
    ('Y', "schednodes", "SCHEDNODES"),
    (' ', "jobarrayid", "JOBID"),
    (' ', "numtasks", "TASKS"),
    (' ', "stderr", "STDERR"),
    (' ', "stdout", "STDOUT"),
    (' ', "tres-alloc", "TRES_ALLOC"),
];

const STYLE: Style = Style { no_time: "N/A", no_text: "(null)", pads_durations: false };

/// One line of the list, with what it is sorted by.
struct Line {
    values: Vec<String>,
    /// The place of its job in the daemon's list, which decides between equal values.
    place: usize,
    text: String,
}

pub(super) async fn run(words: &[OsString], client: &Client) -> Result<Exit, Failure> {
    let (options, others) = Options::parse(OPTIONS, words)?;
    let format = format(&options)?;
    let keys = sort_keys(&options.get("sort").unwrap_or_else(|| "P,t".into()))?;
    let ids = Id::parse_all(&[options.list(&["job", "jobs"]), others].concat())?;
    let filter = Filter::new(&options, client).await?;
    let (with_ended, of_steps) = (!filter.states.is_empty(), options.has("steps"));
    let recent = WallTime(clock::wall().0.saturating_sub(LISTED_FOR * 1_000));
    let is_listed = |job: &JobView| {
        let is_recent = fields::wall(job.ended.as_ref()).is_none_or(|ended| ended >= recent);
        filter.allows(job)
            && (fields::is_active(job) || with_ended && (is_recent || !ids.is_empty()))
    };
    let is_shown = |row: &Row| {
        filter.allows_row(row)
            && (with_ended || fields::is_active(&row.job))
            && (!options.has("start") || fields::state(&row.job).0 == "PD")
    };
    let text = |row: &Row| format.line(|name| fields::value(row, name, STYLE));
    let line = |row: &Row, place, text| {
        let values = keys.iter().map(|key| fields::value(row, key.field.1, STYLE)).collect();
        Line { values, place, text }
    };
    // Elements and steps need more requests, so their jobs are kept until the list has been read.
    let (mut lines, mut kept, mut places, mut count) = (Vec::new(), Vec::new(), HashMap::new(), 0);
    let add = |job: &JobView| {
        count += 1;
        let row = Row::whole(Cow::Borrowed(job));
        if !is_listed(job) {
            return;
        }
        if job.array.is_some() || of_steps {
            places.insert(job.number, count);
            kept.push(job.clone());
        } else if is_shown(&row) {
            lines.push(line(&row, count, text(&row)));
        }
    };
    jobs::visit(client, &ids, with_ended.then(|| recent.to_string()), add).await?;
    if count == 0 && ids.len() == 1 {
        return Err(verbatim(NO_SUCH_ID));
    }
    let how = Elements { are_joined: !options.has("array"), with_ended };
    for row in jobs::rows(client, kept, &ids, how).await.iter().filter(|row| is_shown(row)) {
        let texts = if of_steps { steps(row, &format, client).await } else { vec![text(row)] };
        let place = places.get(&row.job.number).copied().unwrap_or(count);
        lines.extend(texts.into_iter().map(|text| line(row, place, text)));
    }
    lines.order_by(|one, other| compare(&keys, one, other));
    let mut texts = header(&options, &format);
    texts.extend(lines.into_iter().map(|line| line.text));
    print(&texts)
}

fn header(options: &Options, format: &Format) -> Vec<String> {
    if options.has("noheader") {
        return Vec::new();
    }
    let names = match options.has("steps") {
        true => format.header().replacen(" JOBID", "STEPID", 1),
        false => format.header(),
    };
    options.has("long").then(now).into_iter().chain([names]).collect()
}

/// The first line of a long list.
pub(super) fn now() -> String {
    clock::local(clock::wall()).strftime("%a %b %d %H:%M:%S %Y").to_string()
}

/// The lines for the steps that a job is running.
async fn steps(row: &Row<'_>, format: &Format, client: &Client) -> Vec<String> {
    if row.job.state != JobStatus::Running {
        return Vec::new();
    }
    let of_job = |name: &str| {
        ["partition", "timeused"].contains(&name).then(|| fields::value(row, name, STYLE))
    };
    let running =
        step::list(client, &row.job, true).await.into_iter().filter(|it| it.ended.is_none());
    let line = |step| {
        format.line(|name| match name {
            "partition" => fields::value(row, name, STYLE),
            _ => sacct::of_step(row, &step, name, STYLE),
        })
    };
    let script = format.line(|name| of_job(name).unwrap_or_else(|| sacct::of_script(row, name)));
    running.map(line).chain((!row.job.details.output.is_empty()).then_some(script)).collect()
}

fn format(options: &Options) -> Result<Format, Failure> {
    let variable = |name| std::env::var(name).ok().filter(|_| !options.has("long"));
    let usual = if options.has("long") { LONG } else { USUAL };
    let usual = if options.has("start") { START } else { usual };
    let usual = if options.has("steps") { STEPS } else { usual };
    match (options.get("format"), options.get("Format").or_else(|| variable("SQUEUE_FORMAT2"))) {
        (Some(letters), _) => Format::of_letters(&letters, &FIELDS),
        (None, Some(names)) => Format::of_names(&names, &FIELDS),
        _ => Format::of_letters(variable("SQUEUE_FORMAT").as_deref().unwrap_or(usual), &FIELDS),
    }
}

struct SortKey {
    field: Field,
    /// Numbers and durations are longer if they are larger.
    is_number: bool,
    is_descending: bool,
}

/// Parses keys such as `P,-t`.
fn sort_keys(keys: &str) -> Result<Vec<SortKey>, Failure> {
    let parse = |key: &String| {
        // `p` is the priority as a fraction.
        let letter = key.trim_start_matches(['+', '-']).replace('p', "Q");
        let field = FIELDS.into_iter().find(|field| letter.starts_with(field.0));
        let field = field.ok_or_else(|| Failure::usage(format!("gpuvine cannot sort by {key}")))?;
        let is_number = "ACDFiKlLMQ".contains(field.0);
        Ok(SortKey { field, is_number, is_descending: key.starts_with('-') })
    };
    split_list(keys).iter().map(parse).collect()
}

fn compare(keys: &[SortKey], one: &Line, other: &Line) -> Ordering {
    let orders =
        keys.iter().zip(one.values.iter().zip(&other.values)).map(|(key, (one, other))| {
            let by_length =
                if key.is_number { one.len().cmp(&other.len()) } else { Ordering::Equal };
            let order = by_length.then_with(|| one.cmp(other));
            if key.is_descending { order.reverse() } else { order }
        });
    orders.fold(Ordering::Equal, Ordering::then).then(one.place.cmp(&other.place))
}
