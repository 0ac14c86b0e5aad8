//! Ends a session with the results of its job.

use crate::api::JobView;
use crate::api::client::Client;
use crate::cli::exit::Exit;
use crate::cli::output::Printer;
use crate::client::pipeline::arrival::Returning;
use crate::client::progress::Notice;
use crate::client::results::Received;
use crate::client::results::unnamed::tell_left_files;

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
    let (is_all, files) = match results.receive(job, client, &mut notice).await {
        Ok(Received { summary, notes, is_all, receipt, .. }) => {
            let summary = (!quiet).then_some(summary);
            summary.iter().chain(&notes).for_each(|told| printer.message(told));
            (is_all, receipt.files)
        }
        Err(error) => {
            printer.error(&error.into());
            (false, 0)
        }
    };
    if is_all {
        client.confirm_job(job, false).await;
    }
    // This is a warning: the user has probably mistyped `--out`.
    if quiet && is_all && files == 0 {
        tell_left_files(client, &job.id, printer).await;
    }
    // Missing results must not look like success.
    if !is_all && exit == Exit::Task(0) { Exit::Failed } else { exit }
}
