//! How far a job whose files are sent directly is from its start.

use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::watch;

use crate::clock;
use crate::content::has_writer;
use crate::fs::stamp::Stamp;
use crate::model::time::Duration;

/// A job has so long to start, and one more second for each [`RATE_MIN`] bytes that nodes have
/// taken. A job that waits, or has a slower line, loses no time by a copy.
const STARTS_WITHIN: Duration = Duration::from_secs(2);
const RATE_MIN: u64 = 20_000_000;

/// How long a program may take to save a file, and how long the file must then stay as it is.
const SAVED_WITHIN: Duration = Duration::from_secs(60);
const AT_REST: Duration = Duration::from_secs(1);

/// Connects the transfers of a job with the code that follows the job. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Startup {
    /// The bytes that nodes have taken of the project and the data.
    pub(super) sent: Arc<AtomicU64>,
    state: watch::Sender<State>,
    /// The path of the file that has changed, and that file if it can be opened.
    pub(super) changed: Arc<OnceLock<(Vec<u8>, Option<File>)>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum State {
    /// Nothing is sent directly.
    #[default]
    Unused,
    Sending,
    Started,
    /// The job cannot get its files as they were, for this reason.
    Failed(String),
}

impl Startup {
    pub(super) fn begin(&self) {
        self.advance(&State::Unused, State::Sending);
    }

    /// The job is running, so its node has all files.
    pub(crate) fn finish(&self) {
        self.advance(&State::Sending, State::Started);
    }

    pub(super) fn fail(&self, why: String) {
        self.advance(&State::Sending, State::Failed(why));
    }

    fn advance(&self, from: &State, to: State) {
        self.state.send_modify(|state| {
            if state == from {
                *state = to;
            }
        });
    }

    pub(crate) fn is_used(&self) -> bool {
        *self.state.borrow() != State::Unused
    }

    pub(crate) fn failure(&self) -> Option<String> {
        match &*self.state.borrow() {
            State::Failed(why) => Some(why.clone()),
            _ => None,
        }
    }

    pub(crate) fn changed_path(&self) -> Option<&[u8]> {
        Some(&self.changed.get()?.0)
    }

    /// Waits until the file that has changed is saved. False if a program keeps writing it.
    pub(crate) async fn is_saved(&self) -> bool {
        let Some((_, Some(file))) = self.changed.get() else { return true };
        let stamp = || file.metadata().ok().as_ref().map(Stamp::from);
        let until = clock::now() + SAVED_WITHIN;
        while clock::now() < until {
            let before = stamp();
            tokio::time::sleep(AT_REST).await;
            if stamp() == before && !has_writer(file) {
                return true;
            }
        }
        false
    }

    /// Waits until the job has started, or cannot get its files.
    pub(crate) async fn has_failed(&self) -> bool {
        // The sender is in `self`.
        let _ = self.state.subscribe().wait_for(|state| *state != State::Sending).await;
        self.failure().is_some()
    }

    /// Waits until one of those has happened, or the job is overdue.
    pub(super) async fn is_overdue(&self) -> bool {
        let began = clock::now();
        let earned = || Duration::from_secs(self.sent.load(Ordering::Relaxed) / RATE_MIN);
        let deadline = || began + STARTS_WITHIN + earned();
        while clock::now() < deadline() {
            tokio::select! {
                biased;
                _ = self.has_failed() => return false,
                () = clock::sleep_until(Some(deadline())) => {}
            }
        }
        true
    }
}
