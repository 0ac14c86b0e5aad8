//! Gives up a job whose files have changed before its start, so that it can be submitted again.

use std::io::IsTerminal as _;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Session;
use crate::api::{Code, JobReason, JobStatus, JobView};
use crate::cli::exit::Failure;
use crate::cli::run::input::stdin;
use crate::cli::run::lasting::without_key;
use crate::model::time::Duration;
use crate::spawn;

/// A node names a changed file on another stream, which its refusal of the job may overtake.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);

impl Session<'_> {
    /// Standard input, if the job `reads` it. A terminal is read in any case, for the key that
    /// detaches the job.
    pub(super) fn stdin(&self, reads: bool) -> Option<mpsc::Receiver<Bytes>> {
        if !std::io::stdin().is_terminal() {
            return reads.then(|| self.piped_input());
        }
        let mut typed = without_key(stdin(), self.key.clone());
        if reads {
            return Some(typed);
        }
        let mut seen = self.seen();
        spawn::task(async move {
            tokio::select! {
                () = async { while typed.recv().await.is_some() {} } => {}
                _ = seen.wait_for(|job| job.as_ref().is_some_and(|job| job.state.is_ended())) => {}
            }
        });
        None
    }

    /// While the job may be given up, the input stays unread for the next one.
    fn piped_input(&self) -> mpsc::Receiver<Bytes> {
        if self.startup.is_none() {
            return stdin();
        }
        let ((send, receive), mut running) = (mpsc::channel(1), self.running());
        spawn::task(async move {
            if running.wait_for(Option::is_some).await.is_err() {
                return;
            }
            let mut input = stdin();
            let pass_on = async {
                while let Some(bytes) = input.recv().await
                    && send.send(bytes).await.is_ok()
                {}
            };
            tokio::select! {
                () = pass_on => {}
                () = send.closed() => {}
            }
        });
        receive
    }

    /// The daemon has sent a new state of the job.
    pub(super) fn follow_startup(&self, job: &JobView) {
        let Some(startup) = self.startup.clone() else { return };
        if job.state == JobStatus::Running {
            startup.finish();
        } else if self.job.is_none() {
            let (client, id) = (self.client.clone(), job.id.clone());
            spawn::task(async move {
                if startup.has_failed().await {
                    // The stream reports the result.
                    let _ = client.cancel(&id, false).await;
                }
            });
        }
    }

    /// Fails with [`Code::NotSent`] if the job has certainly never run, because of a changed file.
    pub(super) async fn check_startup(&self, ended: &JobView) -> Result<(), Failure> {
        let Some(startup) = &self.startup else { return Ok(()) };
        if ended.state == JobStatus::Rejected {
            let _ = timeout(REPORTED_WITHIN, startup.has_failed()).await;
        }
        let has_never_run =
            ended.state == JobStatus::Rejected || ended.cause == Some(JobReason::CancelledEarly);
        match startup.failure() {
            Some(why) if has_never_run && !self.interrupts.has_any() => {
                Err(Code::NotSent.error(why).into())
            }
            Some(why) => {
                self.message(&why);
                Ok(())
            }
            None => Ok(()),
        }
    }
}
