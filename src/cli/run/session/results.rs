//! Ends a session with the results of its job.

use super::{Session, interrupted};
use crate::api::{JobStatus, messages};
use crate::cli::exit::{Exit, Failure};
use crate::cli::pull;
use crate::client::pipeline::arrival::Returning;
use crate::client::progress::{Notice, Progress as _, Question};
use crate::results::account::Kept;
use crate::results::scope::Scope;
use crate::results::unnamed::tell_left_files;

impl Session<'_> {
    /// Gets the results of a job that has ended with this exit code, and tells the user.
    /// `is_interactive` says that the job was a shell or a notebook.
    pub(super) async fn receive(
        &mut self,
        results: &Returning,
        exit: Exit,
        is_interactive: bool,
    ) -> Result<Exit, Failure> {
        // Without `--out`, the exit code does not depend on the download.
        let is_plain = results.own.scope() == Scope::Plain;
        let Some(job) = self.job.take().filter(|job| job.node.is_some()) else { return Ok(exit) };
        if is_plain && (!job.state.is_ended() || job.state == JobStatus::Lost) {
            results.own.postpone(&job);
            if job.state == JobStatus::Lost && !self.quiet {
                let pull = format!("gpuvine pull {}", job.id);
                self.printer.message(&format!("its node may have files of the job: {pull}"));
            }
            return Ok(exit);
        }

        let Self { client, printer, quiet, .. } = self;
        let mut notice = Notice::new(*printer, *quiet);
        let received = tokio::select! {
            received = Box::pin(results.receive(&job, client, &mut notice)) => received,
            signal = self.signals.next() => {
                printer.message(&format!("the download was interrupted; to continue: gpuvine pull {}", job.id));
                return if is_plain { Ok(exit) } else { Err(interrupted(signal)) };
            }
        };
        let received = match received {
            Ok(received) => received,
            Err(error) if is_plain => {
                printer.message(&error.error.message);
                tell_left_files(client, &job.id, *printer).await;
                return Ok(exit);
            }
            Err(error) => {
                printer.error(&error.into());
                return Ok(if exit == Exit::Task(0) { Exit::Failed } else { exit });
            }
        };

        let summary = if *quiet { None } else { results.own.summary(&received) };
        summary
            .into_iter()
            .chain(received.warnings(&job.id))
            .for_each(|line| printer.message(&line));
        let kept = messages::list(received.account.kept.iter().map(Kept::name));
        let question = Question::offer(format!("download {kept} from the node?"));
        if is_interactive && !kept.is_empty() && printer.ask(&question) == Some(true) {
            tokio::select! {
                pulled = Box::pin(pull::offered(&job.id, client, printer)) => {
                    pulled.inspect_err(|failure| printer.error(failure)).ok();
                }
                signal = self.signals.next() => return Err(interrupted(signal)),
            }
        }
        // Missing results must not look like success.
        let is_missing = !received.is_all && !is_plain;
        Ok(if is_missing && exit == Exit::Task(0) { Exit::Failed } else { exit })
    }
}
