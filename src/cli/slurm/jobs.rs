//! The jobs of the mesh as Slurm lists them: by number, and an array as its elements.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

use super::fields::{self, Part, Row, state};
use super::nodes::ALL;
use super::{Options, allows, split_list};
use crate::api::client::{Client, ClientError};
use crate::api::{Code, JobReason, JobStatus, JobView};
use crate::cli::exit::Failure;
use crate::cli::stderr;
use crate::client::user;
use crate::model::array::{Array, ELEMENTS_MAX};
use crate::slurm::hostlist;

/// Digits of the number of a job. An element's own number has its index behind them.
const DIGITS: usize = 10;

/// Most elements for whose node and times their home is asked, each in a request of its own.
const ASKED_MAX: usize = 2_000;

/// A job as a user names it: `7`, `7_3`, `7_[2-5]` or `7.batch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Id {
    pub(super) number: u64,
    pub(super) indexes: Option<Vec<u32>>,
    pub(super) step: Option<String>,
}

impl Id {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let parse = || {
            let (job, step) = text.split_once('.').map_or((text, None), |it| (it.0, Some(it.1)));
            let (number, indexes) = match job.split_once('_') {
                Some((number, indexes)) => (number, indexes.trim_matches(['[', ']'])),
                None => job.split_at_checked(DIGITS).unwrap_or((job, "")),
            };
            let indexes = match indexes {
                "" => None,
                text => Some(indexes_of(text)?),
            };
            Some(Self { number: number.parse().ok()?, indexes, step: step.map(Into::into) })
        };
        parse().ok_or_else(|| Failure::usage(format!("Invalid job id {text}")))
    }

    pub(super) fn parse_all(texts: &[String]) -> Result<Vec<Self>, Failure> {
        texts.iter().flat_map(|text| split_list(text)).map(|text| Self::parse(&text)).collect()
    }
}

/// The indexes in a text such as `0-9:2,13`.
fn indexes_of(text: &str) -> Option<Vec<u32>> {
    let mut all = Vec::new();
    for range in text.split(',').filter(|range| !range.is_empty()) {
        let indexes = range.parse::<Array>().ok()?.indexes;
        all.extend((0..indexes.len()).filter_map(|position| indexes.get(position)));
        if all.len() as u64 > ELEMENTS_MAX {
            return None;
        }
    }
    Some(all)
}

/// The jobs with these ids, or without ids all that have not ended before `since`.
pub(super) async fn find(
    client: &Client,
    ids: &[Id],
    since: Option<String>,
) -> Result<Vec<JobView>, Failure> {
    let mut jobs = Vec::new();
    visit(client, ids, since, |job| jobs.push(job.clone())).await?;
    Ok(jobs)
}

/// Shows the same jobs one after another, so that a long queue needs little memory.
pub(super) async fn visit(
    client: &Client,
    ids: &[Id],
    since: Option<String>,
    mut visit: impl FnMut(&JobView),
) -> Result<(), Failure> {
    if ids.is_empty() {
        for silent in client.visit_jobs(since, visit).await? {
            stderr::message(&format!("{silent}, so its jobs may be old or missing"));
        }
        return Ok(());
    }
    let mut seen = HashSet::new();
    for id in ids.iter().filter(|id| seen.insert(id.number)) {
        // `7_3` does not mean a job that is no array.
        let is_whole = |it: &Id| it.number == id.number && it.indexes.is_none();
        let found = one(client, id.number).await?;
        if let Some(job) = found.filter(|job| job.array.is_some() || ids.iter().any(is_whole)) {
            visit(&job);
        }
    }
    Ok(())
}

async fn one(client: &Client, number: u64) -> Result<Option<JobView>, Failure> {
    let text = number.to_string();
    let own = client.until_answered(async |client| client.job(&text).await).await;
    let found = match own {
        // It may be that of another home, or of another user.
        Err(ClientError::Api(_)) => client.mesh_job(&text).await.map(|found| found.job),
        own => own,
    };
    match found {
        Ok(job) => Ok((u64::from(job.number) == number).then_some(job)),
        Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// How the elements of arrays are listed.
#[derive(Clone, Copy)]
pub(super) struct Elements {
    /// Whether those that wait share a line.
    pub(super) are_joined: bool,
    pub(super) with_ended: bool,
}

/// The lines for these jobs, as far as `ids` mean them.
pub(super) async fn rows(
    client: &Client,
    jobs: Vec<JobView>,
    ids: &[Id],
    how: Elements,
) -> Vec<Row<'static>> {
    let (mut rows, mut asked) = (Vec::new(), 0);
    for job in jobs {
        if job.array.is_none() {
            rows.push(Row::whole(Cow::Owned(job)));
            continue;
        }
        let meant: Vec<&Id> = ids.iter().filter(|id| id.number == u64::from(job.number)).collect();
        let named = meant.iter().map(|id| id.indexes.clone()).collect::<Option<Vec<_>>>();
        let named: Option<HashSet<u32>> =
            named.filter(|_| !ids.is_empty()).map(|it| it.concat().into_iter().collect());
        let mut waiting = Vec::new();
        let elements = elements(&job);
        let last_index = elements.keys().last().copied().filter(|_| !job.details.output.is_empty());
        for (index, (state, exit_code)) in elements {
            if named.as_ref().is_some_and(|it| !it.contains(&index))
                || state.is_ended() && !how.with_ended
            {
                continue;
            }
            if state == JobStatus::Waiting && how.are_joined && named.is_none() {
                waiting.push(index.to_string());
                continue;
            }
            let has_run = state != JobStatus::Waiting;
            asked += usize::from(has_run);
            let id = format!("{}.{index}", job.id);
            let found = match has_run && asked <= ASKED_MAX {
                true => client.job(&id).await.ok(),
                false => None,
            };
            let element = found.unwrap_or_else(|| like(&job, id, state, exit_code));
            rows.push(Row { job: Cow::Owned(element), part: Part::Element(index), last_index });
        }
        if !waiting.is_empty() {
            let spec = job.array.as_ref().map_or("", |array| &array.spec);
            let limit = spec.find('%').map_or("", |at| &spec[at..]);
            let part = Part::Waiting(hostlist::ranges(&waiting) + limit);
            rows.push(Row {
                job: Cow::Owned(like(&job, job.id.clone(), JobStatus::Waiting, None)),
                part,
                last_index,
            });
        }
    }
    rows
}

/// An element of which only its array is known.
fn like(array: &JobView, id: String, state: JobStatus, exit_code: Option<i32>) -> JobView {
    let mut job = JobView { id, state, exit_code, array: None, ..array.clone() };
    if state == JobStatus::Waiting {
        (job.node_name, job.started) = (None, None);
        let is_limited = array.array.as_ref().is_some_and(|it| it.spec.contains('%'));
        job.cause = job.cause.or_else(|| is_limited.then_some(JobReason::AtOnce { limit: 0 }));
    } else {
        job.cause = None;
    }
    job
}

/// The state and the exit code of each element of an array.
fn elements(job: &JobView) -> BTreeMap<u32, (JobStatus, Option<i32>)> {
    let Some(array) = &job.array else { return BTreeMap::new() };
    let names_waiting = !array.waiting_indexes.is_empty() || !array.cancelled_indexes.is_empty();
    let is_clear = array.failures_missing == 0 && (array.waiting == 0 || names_waiting);
    // An earlier home does not name the elements that wait. They must not look like successes.
    let rest = match is_clear {
        true => (JobStatus::Succeeded, Some(0)),
        false if job.state.is_ended() => (JobStatus::Failed, None),
        false => (JobStatus::Waiting, None),
    };
    let spec = array.spec.split('%').next().unwrap_or_default();
    let failures =
        array.failures.iter().map(|it| (&*it.indexes, (JobStatus::Failed, it.exit_code)));
    let groups = [(spec, rest), (&array.cancelled_indexes, (JobStatus::Cancelled, None))];
    let unended = [
        (&*array.waiting_indexes, (JobStatus::Waiting, None)),
        (&*array.running_indexes, (JobStatus::Running, None)),
    ];
    let mut elements = BTreeMap::new();
    for (indexes, end) in groups.into_iter().chain(failures).chain(unended) {
        elements.extend(indexes_of(indexes).into_iter().flatten().map(|index| (index, end)));
    }
    // The last element of a service never runs. It only keeps the array from ending.
    if job.details.service.is_some() {
        elements.pop_last();
    }
    elements
}

/// What `squeue`, `sacct` and `scancel` choose jobs by. An empty list allows all.
pub(super) struct Filter {
    users: Vec<String>,
    names: Vec<String>,
    partitions: Vec<String>,
    accounts: Vec<String>,
    nodes: Vec<String>,
    /// Long names.
    pub(super) states: Vec<&'static str>,
}

impl Filter {
    pub(super) async fn new(options: &Options, client: &Client) -> Result<Self, Failure> {
        let mut users = options.list(&["user", "users"]);
        if options.has("me") || users.contains(&user::account()) {
            users.push(user::owner(client).await?);
        }
        let states = options.list(&["state", "states"]);
        let states = states.iter().map(|name| fields::states_named(name));
        let nodes = options.list(&["nodelist"]).join(",");
        Ok(Self {
            users,
            names: options.list(&["name", "jobname"]),
            partitions: options.list(&["partition"]),
            accounts: options.list(&["account", "accounts"]),
            nodes: hostlist::expand(&nodes).map_err(Failure::usage)?,
            states: states.collect::<Result<Vec<_>, _>>()?.concat(),
        })
    }

    /// Whether it allows a job, whatever state that has.
    pub(super) fn allows(&self, job: &JobView) -> bool {
        let named = &job.details.partition;
        let partitions = if named.is_empty() { ALL } else { named };
        allows(&self.users, &job.owner)
            && allows(&self.names, &job.name)
            && allows(&self.accounts, &job.details.account)
            && partitions.split(',').any(|partition| allows(&self.partitions, partition))
    }

    pub(super) fn allows_row(&self, row: &Row) -> bool {
        let is_there = |node: &&str| allows(&self.nodes, node);
        (self.states.is_empty() || self.states.contains(&state(&row.job).1))
            && (self.nodes.is_empty() || fields::nodes(&row.job).iter().any(is_there))
    }
}
