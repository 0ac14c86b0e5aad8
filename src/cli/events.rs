//! `gpuvine events`

use std::collections::VecDeque;
use std::io;

use rustix::stdio::stdout;
use serde::Serialize;

use super::exit::{Exit, Failure};
use super::output::Printer;
use super::{logs, usage};
use crate::api::client::{Client, ClientError};
use crate::api::events::{Event, EventJob, Events, EventsQuery, What};
use crate::api::mesh::JobsQuery;
use crate::api::{Code, JobStatus, messages};
use crate::client::when;
use crate::clock;
use crate::model::text::{printable, printable_json};
use crate::model::time::{Duration, WallTime};

/// Time between two attempts to reach a daemon that has stopped.
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// How many events are remembered, so that those that a restarted daemon repeats are left out.
const REMEMBERED_MAX: usize = 4_000;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine events -f\n  gpuvine events -f --type job_ended --user alice --json\n\nWith --json, prints one object per line."
)]
pub(crate) struct Args {
    /// Keep printing new events, even after a restart of the daemon
    #[arg(short, long)]
    follow: bool,
    /// Only events of this type; can be repeated, or a list: job_started,job_ended
    #[arg(long = "type", value_enum, value_delimiter = ',', value_name = "TYPE")]
    kinds: Vec<Kind>,
    /// Only events of this user's jobs
    #[arg(long, value_parser = usage::user, value_name = "NAME")]
    user: Option<String>,
    /// Only events of this job: its id, the first characters of it, its number or name
    #[arg(long, value_name = "JOB")]
    job: Option<String>,
    /// Begin after this `cursor` from the output of --json
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

/// The `type` of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
enum Kind {
    JobSubmitted,
    JobStarted,
    JobEnded,
    JobInterrupted,
    JobReserved,
    Reservation,
    NodeState,
    GpuHealth,
    Controller,
}

/// The type of an event. `None` if only a newer version knows it.
fn kind(what: &What) -> Option<Kind> {
    Some(match what {
        What::JobSubmitted { .. } => Kind::JobSubmitted,
        What::JobStarted { .. } => Kind::JobStarted,
        What::JobEnded { .. } => Kind::JobEnded,
        What::NodeState { .. } => Kind::NodeState,
        What::GpuHealth { .. } => Kind::GpuHealth,
        What::Controller { .. } => Kind::Controller,
        What::JobInterrupted { .. } => Kind::JobInterrupted,
        What::JobReserved { .. } => Kind::JobReserved,
        What::Reservation { .. } => Kind::Reservation,
        What::Unknown => return None,
    })
}

impl Args {
    fn has_type_of(&self, event: &Event) -> bool {
        kind(&event.what).is_some_and(|kind| self.kinds.is_empty() || self.kinds.contains(&kind))
    }
}

/// A line of `--json`. The last one of each answer has the cursor that continues after it.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    event: &'a Event,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<&'a str>,
}

pub(crate) async fn run(
    mut args: Args,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    if let Some(job) = &mut args.job {
        *job = client.mesh_job(job).await?.job.id;
    }
    let silent =
        client.mesh_jobs(&JobsQuery { limit: Some(1), ..JobsQuery::default() }).await?.silent;
    if !silent.is_empty() {
        let nodes = silent.iter().map(ToString::to_string);
        printer.message(&format!("events of some jobs may be missing: {}", messages::list(nodes)));
    }
    if let Some(user) = &args.user {
        check_user(user, args.follow, client, printer).await?;
    }
    let mut query = EventsQuery {
        cursor: args.cursor.clone(),
        wait: false,
        job: args.job.clone(),
        owner: args.user.clone(),
    };
    // A restarted daemon repeats its latest events, also those before the user's cursor.
    let earlier = match args.follow && args.cursor.is_some() {
        true => client.events(&EventsQuery { cursor: None, ..query.clone() }).await?.events,
        false => Vec::new(),
    };
    let mut printed = VecDeque::new();
    loop {
        let answer = match query.wait {
            true => once_answered(&query, client, printer).await,
            false => client.events(&query).await,
        };
        let Events { mut events, cursor } = match answer {
            // With the user's own cursor, the latest events would repeat what was handled before.
            Err(ClientError::Api(error)) if error.is(Code::CursorExpired) && query.wait => {
                printer.message("some events may be missing: the daemon no longer has them");
                query.cursor = None;
                continue;
            }
            answer => answer?,
        };
        let is_last = !args.follow && (events.is_empty() || query.cursor.is_none());
        events.retain(|event| args.has_type_of(event) && !printed.contains(event));
        events.retain(|event| query.cursor.is_some() || !earlier.contains(event));
        let is_closed = logs::write(stdout(), lines(&events, &cursor, printer.json)?.as_bytes())?;
        if is_last || is_closed {
            return Ok(Exit::Done);
        }
        printed.extend(events);
        printed.drain(..printed.len().saturating_sub(REMEMBERED_MAX));
        query = EventsQuery { cursor: Some(cursor), wait: args.follow, ..query };
    }
}

/// A user without jobs is probably a typing error. With `follow`, the first job may still come.
async fn check_user(
    user: &str,
    follow: bool,
    client: &Client,
    printer: &Printer,
) -> Result<(), Failure> {
    let query = JobsQuery { owner: Some(user.into()), limit: Some(1), ..JobsQuery::default() };
    if client.mesh_jobs(&query).await?.total > 0 {
        return Ok(());
    }
    let told = format!("no job of a user `{user}` is known; `gpuvine top` shows the known jobs");
    if !follow {
        return Err(Code::NoSuchUser.error(told).into());
    }
    printer.message(&told);
    Ok(())
}

/// Repeats a request for as long as there is no daemon.
async fn once_answered(
    query: &EventsQuery,
    client: &Client,
    printer: &Printer,
) -> Result<Events, ClientError> {
    let mut is_told = false;
    loop {
        match client.events(query).await {
            Err(error) if error.is_temporary() => {
                if !std::mem::replace(&mut is_told, true) {
                    printer.message("lost the connection to the daemon; waiting for it");
                }
                clock::sleep_until(Some(clock::now() + TRY_AGAIN)).await;
            }
            answer => return answer,
        }
    }
}

fn lines(events: &[Event], cursor: &str, is_json: bool) -> io::Result<String> {
    let mut text = String::new();
    for (at, event) in events.iter().enumerate() {
        let line = Line { event, cursor: (at + 1 == events.len()).then_some(cursor) };
        text += &match is_json {
            true => printable_json(&serde_json::to_string(&line)?),
            false => printable(&format!("{}  {}", local_time(&event.at), describe(&event.what))),
        };
        text.push('\n');
    }
    Ok(text)
}

fn local_time(text: &str) -> String {
    text.parse::<WallTime>().map_or_else(|_| text.into(), when::local_text)
}

fn describe(what: &What) -> String {
    let named = |job: &EventJob| format!("job {} ({}) of {}", job.id, job.name, job.owner);
    let on = |job: &EventJob| {
        let nodes = messages::list(&job.nodes);
        let place = if nodes.is_empty() { nodes } else { format!(" on {nodes}") };
        if job.attempt > 1 { format!("{place}, attempt {}", job.attempt) } else { place }
    };
    let (word, rest) = match what {
        What::JobSubmitted { job } => ("submitted".into(), named(job)),
        What::JobStarted { job } => ("started".into(), named(job) + &on(job)),
        What::JobEnded { job } => {
            let code = job.exit_code.filter(|_| job.state == JobStatus::Failed);
            let code = code.map(|code| format!(", exit code {code}")).unwrap_or_default();
            (job.state.to_string(), named(job) + &on(job) + &code)
        }
        What::NodeState { node, state } => (state.to_string(), format!("node {node}")),
        What::GpuHealth { node, index, state, why } => {
            let why = why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
            (state.to_string(), format!("GPU {index} of {node}{why}"))
        }
        What::Controller { node } => ("controller".into(), format!("node {node}")),
        What::JobInterrupted { job } => ("interrupted".into(), named(job)),
        What::JobReserved { job } => ("reserved".into(), format!("GPUs for {}", named(job))),
        What::Reservation { reservation: it, removed } => {
            let (from, until) = (local_time(&it.from), local_time(&it.until));
            let word = if *removed { "released" } else { "reserved" };
            (
                word.into(),
                format!(
                    "{} of the GPUs of {} for {}, {from} to {until}",
                    it.gpus, it.nodes, it.user
                ),
            )
        }
        What::Unknown => ("unknown".into(), String::new()),
    };
    format!("{word:<11} {rest}")
}
