//! Ends a session with the results of its job.

use crate::api::JobView;
use crate::api::client::Client;
use crate::cli::exit::Exit;
use crate::cli::output::Printer;
use crate::client::pipeline::arrival::Returning;
use crate::client::progress::Notice;
use crate::client::results::Received;

/// Gets the results of a job that has ended with this exit code, and tells the user.
pub(super) async fn receive(
    results: &Returning,
    job: &JobView,
    exit: Exit,
    client: &Client,
    printer: &Printer,
    quiet: bool,
) -> Exit {
    let mut notice = Notice::new(printer, quiet);
    let is_all = match results.receive(job, client, &mut notice).await {
        Ok(Received { summary, notes, is_all, .. }) => {
            let summary = (!quiet).then_some(summary);
            summary.iter().chain(&notes).for_each(|told| printer.message(told));
            is_all
        }
        Err(error) => {
            printer.error(&error.into());
            false
        }
    };
    if is_all {
        client.confirm_job(job, false).await;
    }
    // Missing results must not look like success.
    if !is_all && exit == Exit::Task(0) { Exit::Failed } else { exit }
}
