//! The job that a command means if its user names none.

use super::exit::Failure;
use super::output::Printer;
use crate::api::client::Client;
use crate::api::{Code, messages};
use crate::client::user;

/// The named job, or else the id of the job that the user has submitted last.
pub(super) async fn named_or_latest(
    named: Option<String>,
    client: &Client,
    printer: &Printer,
) -> Result<String, Failure> {
    if let Some(named) = named {
        return Ok(named);
    }

    let (jobs, missing) = user::jobs(client).await?;
    if !missing.is_empty() {
        printer.message(&format!("a later job may be missing: {}", messages::list(missing)));
    }
    let Some(job) = jobs.into_iter().max_by(|one, other| one.submitted.cmp(&other.submitted))
    else {
        let error = Code::NoSuchJob.error("you have no jobs yet");
        return Err(error.hint("submit one with `gpuvine run COMMAND`").into());
    };
    printer.message(&format!("your latest job is {} ({})", job.id, job.name));
    Ok(job.id)
}
