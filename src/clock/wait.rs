//! Waits for which no event exists. Each has a name, so that the log says what a process waits for.

use tokio::time::sleep;

use crate::clock;
use crate::model::time::{Duration, Instant};

/// Time between two attempts while something is starting or ending.
pub(crate) const TRY_AGAIN: Duration = Duration::from_millis(100);

/// A shorter wait is not logged.
const LOGGED_AFTER: Duration = Duration::from_secs(1);

/// The pauses of a loop that waits for one thing.
#[derive(Debug)]
pub(crate) struct Wait {
    what: &'static str,
    pause: Duration,
    began: Instant,
    /// How long the wait has to last for the next line of the log. It doubles with each line.
    logged_after: Duration,
}

impl Wait {
    /// `what` completes the words "waiting for".
    pub(crate) fn new(what: &'static str, pause: Duration) -> Self {
        Self { what, pause, began: clock::now(), logged_after: LOGGED_AFTER }
    }

    /// The same with the pause for something that is starting or ending at this moment.
    pub(crate) fn short(what: &'static str) -> Self {
        Self::new(what, TRY_AGAIN)
    }

    /// Waits until it is time to look again.
    pub(crate) async fn pause(&mut self) {
        let waited = clock::now().since(self.began);
        if waited >= self.logged_after {
            tracing::debug!(secs = waited.as_secs(), "waiting for {}", self.what);
            self.logged_after = waited * 2;
        }
        sleep(self.pause).await;
    }
}
