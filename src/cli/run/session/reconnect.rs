//! Attaches to a job again after its daemon was restarted.

use tokio::time::timeout;

use super::{PATIENCE, Session, interrupted};
use crate::api::Code;
use crate::api::client::{Attached, ClientError, FOLLOW_AGAIN, FOLLOWED_FOR, RESTARTS_WITHIN};
use crate::cli::exit::Failure;
use crate::clock;
use crate::model::time::Duration;

/// Time between two attempts to connect to a daemon that has stopped.
const TRY_AGAIN: Duration = Duration::from_millis(250);

impl Session<'_> {
    /// Waits for the daemon to come back and attaches again; the task continues meanwhile. `input`
    /// is the offset at which standard input continues, `None` if it has ended.
    pub(super) async fn reconnect(&mut self, input: Option<u64>) -> Result<Attached, Failure> {
        let Some(job) = self.job.as_ref().map(|job| job.id.clone()) else {
            let lost = ClientError::ConnectionFailed("the job may not have been submitted".into());
            return Err(lost.into());
        };
        self.raw = None;
        let is_background = self.files.is_background;
        let (within, pause) = match is_background {
            true => (FOLLOWED_FOR, FOLLOW_AGAIN),
            false => (RESTARTS_WITHIN, TRY_AGAIN),
        };
        let until = clock::now() + within;
        // Say nothing about a quick restart.
        let mut tell_at = Some(clock::now() + if is_background { within } else { PATIENCE });
        loop {
            if self.folder.as_ref().is_some_and(|folder| !folder.exists()) {
                let told =
                    format!("job {job} is lost: the state directory of its node was deleted");
                return Err(Code::Lost.error(told).into());
            }
            if tell_at.take_if(|at| *at <= clock::now()).is_some() {
                let told = format!("no daemon follows job {job} now; waiting for one");
                self.message(&told);
            }
            let client = self.client.with_all_attempts(self.files.is_background);
            let (is_viewer, next, tail) = (self.is_viewer, self.next, self.tail);
            let attach = async {
                match is_viewer {
                    true => client.attach_to_output(&job, next, tail).await,
                    false => client.attach(&job, next, tail, input).await,
                }
            };
            let attached = tokio::select! {
                attached = attach => attached,
                signal = self.signals.next() => return Err(self.given_up(&job, signal).await),
            };
            match attached {
                Ok(stream) => {
                    if tell_at.is_none() {
                        self.message(&format!("following job {job} again"));
                    }
                    return Ok(stream);
                }
                // Another node may be the home of the job until this one has taken it back.
                Err(_) if is_background && clock::now() < until => {}
                Err(ClientError::Api(error))
                    if matches!(error.known_code(), Some(Code::NoSuchJob | Code::NoAnswer))
                        && clock::now() < until =>
                {
                    self.find_home(&job).await?;
                }
                // `Api`: still the old daemon, or the home of the job is away.
                Err(error @ ClientError::Api(_)) if !error.is_temporary() => {
                    return Err(error.into());
                }
                Err(error) if clock::now() >= until => {
                    let told: Failure = error.into();
                    return Err(told
                        .hint(format!("the task may still be running: `gpuvine logs -f {job}`")));
                }
                Err(_) => {}
            }
            tokio::select! {
                () = clock::sleep_until(Some(clock::now() + pause)) => {}
                signal = self.signals.next() => return Err(self.given_up(&job, signal).await),
            }
        }
    }

    /// Another node may be the home of a detached job now.
    async fn find_home(&mut self, job: &str) -> Result<(), Failure> {
        let anywhere = self.client.anywhere();
        let found = tokio::select! {
            found = anywhere.find(job) => found,
            signal = self.signals.next() => return Err(self.given_up(job, signal).await),
        };
        match found {
            Ok((home, _)) => self.client = home,
            Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => {
                let told = format!("job {job} is lost: the daemon was killed before saving it");
                return Err(Code::Lost.error(told).hint("submit it again").into());
            }
            // The caller tries again.
            Err(_) => {}
        }
        Ok(())
    }

    /// The user interrupts between two connections, which the daemon would not notice.
    async fn given_up(&self, job: &str, signal: u8) -> Failure {
        let client = self.client.clone().retry_for(Duration::ZERO);
        let cancel = timeout(PATIENCE, client.cancel(job, false));
        // A daemon that has not answered yet waits for the holders, and repeats the cancellation.
        if self.is_viewer || matches!(cancel.await, Ok(Err(_))) {
            self.message(&format!("job {job} was not cancelled: the daemon is not running"));
        }
        interrupted(signal)
    }
}
