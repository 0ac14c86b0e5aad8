//! How the client tells its user what it does, and what it waits for.

use std::future::Future;
use std::sync::mpsc::{self, RecvTimeoutError};

use bytesize::ByteSize;
use tokio::sync::watch;

use crate::api::Code;
use crate::api::client::ClientError;
use crate::clock::{self, TRY_AGAIN};
use crate::content::rate_and_rest;
use crate::model::time::{Duration, Instant};

/// How long a command waits before it says so.
const SILENT_FOR: Duration = Duration::from_secs(1);

/// The longest time between two lines about a transfer.
const TOLD_EVERY: Duration = Duration::from_secs(30);

/// How long a question waits if its command can do without an answer, and if it cannot.
const OPTIONAL_WITHIN: Duration = Duration::from_secs(30);
const REQUIRED_WITHIN: Duration = Duration::from_mins(10);

/// The user of a front end.
pub(crate) trait Progress: Sync {
    /// Tells the user one line.
    fn message(&self, text: &str);

    /// Notes a fact about this submission, and returns whether it is worth a line: it is not if the
    /// last submission from this directory had the same fact. Warnings never depend on this.
    fn note(&self, _fact: &str) -> bool {
        true
    }

    /// Keeps the noted facts for the next submission.
    fn save_notes(&self) {}

    /// Tells the user one line, unless the last submission from this directory had the same line.
    fn news(&self, text: &str) {
        if self.note(text) {
            self.message(text);
        }
    }

    /// Whether a question would be asked at present.
    fn can_ask(&self) -> bool;

    /// Asks a question. Without an answer, the caller does what it does without a terminal.
    fn ask(&self, question: &Question) -> Option<bool>;
}

/// One sentence to which the answer is yes or no.
pub(crate) struct Question {
    pub(crate) text: String,
    /// What Enter means.
    pub(crate) default: bool,
    pub(crate) within: Duration,
}

impl Question {
    /// Enter means yes, and the command goes on without an answer.
    pub(crate) const fn offer(text: String) -> Self {
        Self { text, default: true, within: OPTIONAL_WITHIN }
    }

    /// Enter means no. Without an answer, the command goes on as after a yes, like in a script.
    pub(crate) fn caution(text: &str) -> Self {
        let text = format!("{text} (yes after {} s)", OPTIONAL_WITHIN.as_secs());
        Self { text, default: false, within: OPTIONAL_WITHIN }
    }

    /// Enter means no, and nothing is done without a yes.
    pub(crate) const fn required(text: String) -> Self {
        Self { text, default: false, within: REQUIRED_WITHIN }
    }
}

/// Does work on this thread. Tells the user `what` happens if that takes longer than a second.
pub(crate) fn telling<T>(
    progress: &dyn Progress,
    quiet: bool,
    what: &str,
    work: impl FnOnce() -> T,
) -> T {
    if quiet {
        return work();
    }
    let (working, done) = mpsc::sync_channel::<()>(0);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            if done.recv_timeout(SILENT_FOR) == Err(RecvTimeoutError::Timeout) {
                progress.message(what);
            }
        });
        let _working = working;
        work()
    })
}

/// Tells the user what a command waits for if that takes longer than a second, at most once.
pub(crate) struct Notice<'a> {
    /// `None` if the notice was printed or the user wants none.
    progress: Option<&'a dyn Progress>,
    at: Instant,
}

impl<'a> Notice<'a> {
    pub(crate) fn new(progress: &'a dyn Progress, quiet: bool) -> Self {
        Self { progress: (!quiet).then_some(progress), at: clock::now() + SILENT_FOR }
    }

    /// Waits for `work`. Prints `what` if the command has been waiting for a second by then.
    pub(crate) async fn during<T>(
        &mut self,
        what: impl FnOnce() -> String,
        work: impl Future<Output = T>,
    ) -> T {
        let Some(progress) = self.progress else { return work.await };
        tokio::pin!(work);
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = clock::sleep_until(Some(self.at)) => {}
        }
        progress.message(&what());
        self.progress = None;
        work.await
    }

    /// Like [`Self::during`], and says from time to time how many bytes are `left`.
    pub(crate) async fn during_transfer<T>(
        &mut self,
        what: &str,
        left: watch::Receiver<u64>,
        work: impl Future<Output = T>,
    ) -> T {
        let Some(progress) = self.progress else { return work.await };
        let mut work = std::pin::pin!(self.during(|| what.to_owned(), work));
        let mut pause = 2 * SILENT_FOR;
        let mut before = 0_u64;
        loop {
            if let Ok(done) = tokio::time::timeout(pause, &mut work).await {
                return done;
            }
            let left = *left.borrow();
            if left > 0 {
                let rest = rate_and_rest(before.saturating_sub(left), left, pause);
                progress.message(&format!("{what}: {} to go{rest}", size(left)));
            }
            before = left;
            pause = TOLD_EVERY.min(pause * 2);
        }
    }
}

/// A number of bytes, for people.
pub(crate) fn size(bytes: u64) -> String {
    ByteSize(bytes).display().si().to_string()
}

/// Submits a job. Retries while the daemon answers [`Code::NotReady`], which it does for a few
/// seconds after its start.
pub(crate) async fn when_ready<T>(
    mut notice: Notice<'_>,
    submit: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    loop {
        let accepted = || "waiting for the nodes that store the job".into();
        match notice.during(accepted, submit()).await {
            Err(ClientError::Api(error)) if error.is(Code::NotReady) => {
                let again = clock::sleep_until(Some(clock::now() + TRY_AGAIN));
                notice.during(|| format!("waiting: {}", error.message), again).await;
            }
            done => return done,
        }
    }
}
