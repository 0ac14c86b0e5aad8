//! `scancel`

use std::collections::HashSet;
use std::ffi::OsString;

use futures::stream::{self, StreamExt as _};

use super::jobs::{self, Elements, Filter, Id};
use super::{Options, fields, step};
use crate::api::client::Client;
use crate::api::{JobStatus, JobView, messages};
use crate::cli::cancel::cancel;
use crate::cli::exit::{Exit, Failure};
use crate::client::job::time_limit::warning;
use crate::client::user;
use crate::slurm::setup::Receivers;
use crate::steps::messages::Request;
use crate::warnings;

pub(super) const OPTIONS: &str = "account:A= batch:b clusters:M= full:f jobname= me name:n= nodelist:w= \
    partition:p= quiet:Q signal:s= state:t= user:u= verbose:v";

/// Options that choose jobs.
const FILTERS: [&str; 8] =
    ["account", "jobname", "me", "name", "nodelist", "partition", "state", "user"];

const KILL: i32 = 9;

/// How many jobs are cancelled at once.
const AT_ONCE: usize = 16;

pub(super) async fn run(words: &[OsString], client: &Client) -> Result<Exit, Failure> {
    let (mut options, others) = Options::parse(OPTIONS, words)?;
    let ids = Id::parse_all(&others)?;
    if ids.is_empty() && !FILTERS.iter().any(|name| options.has(name)) {
        return Err(Failure::usage("No job identification provided"));
    }
    let signal = options.get("signal").map(|name| {
        match name.to_ascii_uppercase().trim_start_matches("SIG") {
            "9" | "KILL" => Ok(KILL),
            "19" | "STOP" => Ok(19),
            _ => warning(&name).map(|it| it.signal).map_err(Failure::usage),
        }
    });
    let signal = signal.transpose()?;
    if ids.is_empty() && !options.has("user") {
        // An admin may cancel any job, and does not mean those of others with `--name`.
        options.choose_own();
    }
    let filter = Filter::new(&options, client).await?;
    let mut found = jobs::find(client, &ids, None).await?;
    found.retain(|job| filter.allows(job) && !job.state.is_ended());
    let mut exit = Exit::Done;
    if ids.is_empty() && names_no_other_user(&options, client).await? {
        exit = keep_own(&mut found, client).await?;
    }
    let by_element =
        options.has("state") || options.has("nodelist") || signal.is_some_and(|it| it != KILL);
    let (split, mut whole): (Vec<_>, Vec<_>) = found.into_iter().partition(|job| {
        let has_indexes = |id: &Id| id.number == u64::from(job.number) && id.indexes.is_some();
        by_element || ids.iter().any(has_indexes)
    });
    let how = Elements { are_joined: false, with_ended: false };
    let rows = jobs::rows(client, split, &ids, how).await.into_iter();
    let rows = rows.filter(|row| filter.allows_row(row) && fields::is_active(&row.job));
    whole.extend(rows.map(|row| row.job.into_owned()));
    let cancelled = stream::iter(&whole).map(async |job| {
        let step = ids.iter().find(|id| id.number == u64::from(job.number));
        let receivers = match (step.and_then(|id| id.step.as_deref()), signal) {
            (Some("batch"), _) => Receivers::Script,
            (Some(step), _) => Receivers::Step(
                step.parse().map_err(|_| Failure::usage(format!("Invalid step id {step}")))?,
            ),
            (None, None | Some(KILL)) => {
                return Ok(cancel(client, &job.id, signal.is_some()).await.map(drop)?);
            }
            _ if job.state != JobStatus::Running => return Ok(()),
            _ if options.has("full") => Receivers::All,
            _ if options.has("batch") => Receivers::Script,
            _ => Receivers::Steps,
        };
        let told = step::ask(client, job, Request::Signal(receivers, signal.unwrap_or(KILL))).await;
        told.map(drop)
            .map_err(|why| Failure::usage(format!("cannot signal job {}: {why}", job.number)))
    });
    // All are tried, also after an error.
    let results: Vec<_> = cancelled.buffer_unordered(AT_ONCE).collect().await;
    results.into_iter().collect::<Result<(), Failure>>()?;
    Ok(exit)
}

async fn names_no_other_user(options: &Options, client: &Client) -> Result<bool, Failure> {
    let own_names = [user::account(), user::owner(client).await?];
    Ok(options.list(&["user"]).iter().all(|name| own_names.contains(name)))
}

/// Leaves out the jobs of an account that has the user's name on another machine, and names them.
async fn keep_own(jobs: &mut Vec<JobView>, client: &Client) -> Result<Exit, Failure> {
    let (own, missing) = user::jobs(client).await?;
    let own: HashSet<String> = own.into_iter().map(|job| job.id).collect();
    let others = jobs.extract_if(.., |job| !own.contains(&job.id));
    let numbers: Vec<String> = others.map(|job| job.number.to_string()).collect();
    if numbers.is_empty() {
        return Ok(Exit::Done);
    }

    let numbers = messages::list(numbers);
    if !missing.is_empty() {
        warnings::warn(&format!("not cancelled: {numbers}; {}", messages::list(missing)));
        return Ok(Exit::Failed);
    }
    warnings::warn(&format!(
        "not cancelled: {numbers} of another machine; if they are yours, name them"
    ));
    Ok(Exit::Done)
}
