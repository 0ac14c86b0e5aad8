//! The user who watches a job: where its output goes, and where its input comes from.

use bytes::Bytes;
use tokio::sync::{mpsc, watch};

use crate::api::attach::Frame;
use crate::model::time::Duration;
use crate::spawn;

/// Pieces of output that may wait for the user.
pub(crate) const PIECES_MAX: usize = 4;

/// How long an attached job waits for its user after a restart of this daemon: longer than
/// `gpuvine run` tries to reconnect. Then a job that has not started ends. The input of a
/// terminal is closed, which ends a shell.
pub(crate) const RECONNECT_WITHIN: Duration = Duration::from_secs(90);

/// The user who watches a job.
#[derive(Debug)]
pub(crate) struct Attachment {
    /// Where output goes. While it is full, the executor waits. Once it is closed, output is
    /// dropped. `None` if nobody watches.
    pub(crate) output: Option<mpsc::Sender<Frame>>,
    /// Where input comes from.
    pub(crate) input: UserInput,
}

impl Attachment {
    /// Nobody watches a detached job, and its input is empty.
    pub(crate) fn detached() -> Self {
        let input = UserInput { pieces: mpsc::channel(1).1, taken: watch::Sender::new(None) };
        Self { output: None, input }
    }

    /// The input stays open, because its user may come back at any time, for example after a night.
    pub(crate) fn with_open_input() -> Self {
        let (user, pieces) = mpsc::channel(1);
        spawn::task(async move { user.closed().await });
        Self { output: None, input: UserInput { pieces, taken: watch::Sender::new(None) } }
    }

    /// The user of a job from before a restart of this daemon. They may reconnect.
    pub(crate) fn awaited() -> Self {
        Self { output: None, input: UserInput::awaited() }
    }
}

/// The input of the user who watches a job.
#[derive(Debug)]
pub(crate) struct UserInput {
    /// The bytes. Closed at the end of the input.
    pub(crate) pieces: mpsc::Receiver<Bytes>,
    /// How much the task has taken; `None`: it gets no more.
    pub(crate) taken: watch::Sender<Option<u64>>,
}

impl UserInput {
    fn awaited() -> Self {
        let (user, pieces) = mpsc::channel(1);
        spawn::task(async move {
            // Closed when the user reconnects or the job ends.
            let _ = tokio::time::timeout(RECONNECT_WITHIN, user.closed()).await;
        });
        Self { pieces, taken: watch::Sender::new(None) }
    }
}
