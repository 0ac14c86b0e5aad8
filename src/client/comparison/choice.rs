//! Which jobs a user means to compare.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::AT_ONCE;
use crate::api::client::Client;
use crate::api::{Code, JobView};
use crate::client::{Error, user};
use crate::model::array::Array;
use crate::model::command_line::{CommandLine, script_of};
use crate::model::id::split_element;
use crate::model::order::Order as _;

/// Most runs of one comparison.
const COMPARED_MAX: usize = 2_000;

/// Most jobs that a name means.
const NAMED_MAX: usize = 200;

/// The home and the id of each job and element, and why some may be missing. Without a name, those
/// are the jobs that are like the user's latest one.
pub(super) async fn runs(
    named: &[String],
    client: &Client,
) -> Result<(Vec<(Client, String)>, Vec<String>), Error> {
    let (mut listed, mut missing) = user::jobs(client).await?;
    listed.retain(|job| job.details.service.is_none());
    listed.order_by(|one, other| other.submitted.cmp(&one.submitted));
    let mut named = named.to_vec();
    if named.is_empty() {
        let none = || Code::NoSuchJob.error("you have no jobs yet");
        let (_, latest) = client.find(&listed.first().ok_or_else(none)?.id).await?;
        named.push(usual_name(&latest).to_owned());
    }

    let mut runs = Vec::new();
    for name in &named {
        let mut jobs = with_name(name, &listed, client).await?;
        if jobs.is_empty() {
            jobs.push(client.find(name).await?);
        }
        match &jobs[0] {
            (_, array) if array.array.is_some() => {
                runs.extend(elements(array, &listed, client).await?);
            }
            _ => {
                jobs.retain(|(_, job)| job.array.is_none());
                runs.extend(jobs.into_iter().rev().map(|(home, job)| (home, job.id)));
            }
        }
    }
    let mut seen = BTreeSet::new();
    runs.retain(|(_, id)| seen.insert(id.clone()));
    if runs.len() > COMPARED_MAX {
        missing.push(format!("only the first {COMPARED_MAX} runs are compared"));
        runs.truncate(COMPARED_MAX);
    }
    Ok((runs, missing))
}

/// The name that a user has given to a job, or else its script.
fn usual_name(job: &JobView) -> &str {
    let words = job.command_line.as_ref().map(CommandLine::command_words).unwrap_or_default();
    let program = words.first().and_then(|program| program.rsplit('/').next());
    match script_of(words) {
        Some(script) if program == Some(&job.name) => script,
        _ => &job.name,
    }
}

/// Whether a job of a list may run a script. A list has only the start of each command.
fn may_run(job: &JobView, script: &str) -> bool {
    let command = job.command.as_deref().unwrap_or_default();
    script.contains('.') && (command.contains(script) || command.ends_with('…'))
}

/// The latest jobs with this name or script, the latest first.
async fn with_name(
    name: &str,
    listed: &[JobView],
    client: &Client,
) -> Result<Vec<(Client, JobView)>, Error> {
    let candidates = listed.iter().filter(|job| job.name == name || may_run(job, name));
    let found = stream::iter(candidates.take(NAMED_MAX)).map(|job| client.find(&job.id));
    let mut jobs: Vec<_> = found.buffered(AT_ONCE).try_collect().await?;
    jobs.retain(|(_, job)| job.name == name || job.runs_script(name));
    Ok(jobs)
}

/// The elements of an array. For a sweep, each one is that of the latest rerun which has it.
async fn elements(
    array: &JobView,
    listed: &[JobView],
    client: &Client,
) -> Result<Vec<(Client, String)>, Error> {
    let reruns = listed.iter().filter(|job| job.id != array.id && are_siblings(job, array));
    let mut arrays: Vec<&JobView> = reruns.chain([array]).collect();
    arrays.order_by(|one, other| one.submitted.cmp(&other.submitted));
    let mut elements = BTreeMap::new();
    for job in arrays {
        let (home, _) = client.find(&job.id).await?;
        let Some(Array { indexes, .. }) = job.array.as_ref().and_then(|it| it.spec.parse().ok())
        else {
            continue;
        };
        for index in (0..).map_while(|position| indexes.get(position)).take(COMPARED_MAX + 1) {
            elements.insert(index, (home.clone(), format!("{}.{index}", job.id)));
        }
    }
    Ok(elements.into_values().collect())
}

/// Whether two jobs are elements of one array, or belong to one sweep.
pub(super) fn are_siblings(one: &JobView, other: &JobView) -> bool {
    match (&one.details.sweep, &other.details.sweep) {
        (Some(one), Some(other)) => one.id == other.id,
        _ => split_element(&one.id).zip(split_element(&other.id)).is_some_and(|(a, b)| a.0 == b.0),
    }
}
