//! `scancel`

use std::ffi::OsString;

use futures::stream::{self, StreamExt as _};

use super::jobs::{self, Elements, Filter, Id};
use super::{Options, fields};
use crate::api::client::Client;
use crate::cli::cancel::cancel;
use crate::cli::exit::{Exit, Failure};

const OPTIONS: &str = "account:A= batch:b clusters:M= full:f jobname= me name:n= nodelist:w= \
    partition:p= quiet:Q signal:s= state:t= user:u= verbose:v";

/// Options that choose jobs.
const FILTERS: [&str; 8] =
    ["account", "jobname", "me", "name", "nodelist", "partition", "state", "user"];

/// How many jobs are cancelled at once.
const AT_ONCE: usize = 16;

pub(super) async fn run(words: &[OsString], client: &Client) -> Result<Exit, Failure> {
    let (mut options, others) = Options::parse(OPTIONS, words)?;
    let ids = Id::parse_all(&others)?;
    if ids.is_empty() && !FILTERS.iter().any(|name| options.has(name)) {
        return Err(Failure::usage("No job identification provided"));
    }
    if ids.iter().any(|id| id.step.is_some()) {
        return Err(Failure::usage("gpuvine cannot cancel one step").hint("name only its job"));
    }
    let signal = options.get("signal").map(|name| name.to_ascii_uppercase());
    let now = match signal.as_deref().map(|name| name.trim_start_matches("SIG")) {
        None => false,
        Some("9" | "KILL") => true,
        Some(other) => {
            let told = Failure::usage(format!("--signal {other}: gpuvine can only end a job"));
            return Err(told.hint("to send a signal: gpuvine exec JOB -- pkill -SIGNAL PROGRAM"));
        }
    };
    if ids.is_empty() && !options.has("user") {
        // An admin may cancel any job, and does not mean those of others with `--name`.
        options.choose_own();
    }
    let filter = Filter::new(&options, client).await?;
    let mut found = jobs::find(client, &ids, None).await?;
    found.retain(|job| filter.allows(job) && !job.state.is_ended());
    let by_element = options.has("state") || options.has("nodelist");
    let (split, mut whole): (Vec<_>, Vec<_>) = found.into_iter().partition(|job| {
        let has_indexes = |id: &Id| id.number == u64::from(job.number) && id.indexes.is_some();
        by_element || ids.iter().any(has_indexes)
    });
    let how = Elements { are_joined: false, with_ended: false };
    let rows = jobs::rows(client, split, &ids, how).await.into_iter();
    let rows = rows.filter(|row| filter.allows_row(row) && fields::is_active(&row.job));
    whole.extend(rows.map(|row| row.job));
    let cancelled = stream::iter(&whole).map(|job| cancel(client, &job.id, now));
    // All are tried, also after an error.
    let results: Vec<_> = cancelled.buffer_unordered(AT_ONCE).collect().await;
    results.into_iter().try_for_each(|result| result.map(drop))?;
    Ok(Exit::Done)
}
