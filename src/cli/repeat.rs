//! Repeats a job for `top` and the page.

use std::process::Stdio;

use super::exit::Failure;
use crate::api::Code;
use crate::api::client::Client;
use crate::client::history::advice;

/// Runs `gpuvine rerun --detach`, and returns the id of the new job. That command changes its
/// directory and prints messages, so it needs a process of its own.
pub(super) async fn rerun(job: &str, client: &Client) -> Result<String, Failure> {
    if !advice::can_repeat(job) {
        let error = Code::Failed.error("your account on this machine has not submitted the job");
        return Err(error.hint(format!("in its project, run `gpuvine rerun {job}`")).into());
    }

    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    command.arg("--socket").arg(client.socket()).args(["rerun", "--detach", "--quiet"]);
    let output = command.arg(job).stdin(Stdio::null()).output().await?;

    let id = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if output.status.success() {
        return Ok(id);
    }

    let told = String::from_utf8_lossy(&output.stderr);
    let reasons = told.lines().map(|line| line.strip_prefix("gpuvine: ").unwrap_or(line));
    let mut told = reasons.collect::<Vec<_>>().join("; ");
    if !id.is_empty() {
        // Only the jobs that should follow have failed.
        told = format!("job {id} was submitted; {told}");
    }
    Err(Code::Failed.error(told).into())
}
