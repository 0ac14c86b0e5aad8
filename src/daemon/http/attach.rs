//! Reads and writes the frames of one user who is attached to a job.
//!
//! If the user disconnects, the job is cancelled. Input and output do not wait for each other.

use std::future::Future;

use axum::extract::{FromRequestParts, Request};
use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::TryStreamExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};

use super::hangup::Hangup;
use crate::api::attach::{self, Frame};
use crate::api::{ApiError, Code};
use crate::core::node::snapshot::JobSnapshot;
use crate::daemon::inbox::CancelOnDrop;
use crate::daemon::views;
use crate::spawn;

pub(super) type Stream = TokioIo<hyper::upgrade::Upgraded>;

/// A request to upgrade the connection to an attached stream.
pub(super) struct Upgrade(OnUpgrade);

impl<S: Send + Sync> FromRequestParts<S> for Upgrade {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Self::new(&parts.headers, parts.extensions.remove())
    }
}

impl Upgrade {
    pub(super) fn of(request: &mut Request) -> Result<Self, ApiError> {
        let upgrade = request.extensions_mut().remove();
        Self::new(request.headers(), upgrade)
    }

    fn new(headers: &HeaderMap, upgrade: Option<OnUpgrade>) -> Result<Self, ApiError> {
        let wants = headers.get(UPGRADE).is_some_and(|value| value == attach::UPGRADE);
        upgrade.filter(|_| wants).map(Self).ok_or_else(|| {
            let message = format!("this path requires the header `Upgrade: {}`", attach::UPGRADE);
            Code::UpgradeRequired.error(message)
        })
    }

    /// Upgrades the connection and runs `serve` with the stream, or with `None` if the client has
    /// already disconnected.
    pub(super) fn accept<F: Future<Output = ()> + Send>(
        self,
        serve: impl FnOnce(Option<Stream>) -> F + Send + 'static,
    ) -> Response {
        spawn::task(async move {
            let upgraded = self.0.await;
            if let Err(error) = &upgraded {
                tracing::debug!(%error, "a client disconnected before the upgrade");
            }
            serve(upgraded.ok().map(TokioIo::new)).await;
        });
        let headers = [
            (CONNECTION, HeaderValue::from_static("upgrade")),
            (UPGRADE, HeaderValue::from_static(attach::UPGRADE)),
        ];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}

/// Output of a job for one user.
pub(super) struct Pieces {
    queue: mpsc::Receiver<Frame>,
    /// Whether the queue comes from the job's own stream, and not from a viewer.
    is_of_stream: bool,
    /// Whether a viewer has sent [`Frame::Ended`].
    has_end: bool,
}

impl Pieces {
    pub(super) const fn of_stream(queue: mpsc::Receiver<Frame>) -> Self {
        Self { queue, is_of_stream: true, has_end: false }
    }

    pub(super) const fn of_viewer(queue: mpsc::Receiver<Frame>) -> Self {
        Self { queue, is_of_stream: false, has_end: false }
    }

    /// Whether the closed queue has had all output. The stream of a lasting job also ends when the
    /// job gets another home.
    fn has_had_all(&self, job: &JobSnapshot) -> bool {
        self.has_end || self.is_of_stream && !job.details().lasts && !job.detached
    }

    /// The next frame for the client; `None` after the last one. Cancel safe.
    async fn next(&mut self) -> Option<Frame> {
        let frame = self.queue.recv().await?;
        let is_end = matches!(frame, Frame::Ended(_));
        self.has_end |= is_end;
        (!is_end).then_some(frame)
    }
}

/// An attached user.
pub(super) struct Watch {
    /// Cancels the job if the user disconnects. `None` if the job is detached.
    pub(super) user: Option<CancelOnDrop>,
    pub(super) changes: watch::Receiver<JobSnapshot>,
    pub(super) pieces: Pieces,
    /// Receives the user's input, if the task reads any.
    pub(super) input: Option<mpsc::Sender<Bytes>>,
    /// Bytes of input that the task has taken, if the client wants to know.
    pub(super) taken: Option<watch::Receiver<Option<u64>>>,
    pub(super) hangup: Hangup,
}

impl Watch {
    /// Runs until the job has ended or its user disconnects.
    pub(super) async fn run(self, stream: Option<Stream>) {
        let mut job = self.changes.clone();
        let mut input = self.input;
        // A window ends as soon as it hears this, even if the job's next home lacks that change.
        let mut was_detached = false;
        let note_detached = async {
            was_detached = job.wait_for(|job| job.detached).await.is_ok();
            std::future::pending().await
        };
        let watch = async {
            let Some((reader, writer)) = stream.map(tokio::io::split) else { return false };
            tokio::select! {
                ended = show(self.changes, self.pieces, self.taken, writer) => ended,
                () = listen(reader, &mut input) => false,
                () = self.hangup.wait() => false,
            }
        };
        let ended = tokio::select! {
            biased;
            never = note_detached => never,
            ended = watch => ended,
        };
        if (ended || was_detached)
            && let Some(user) = self.user
        {
            user.release();
        }
    }
}

/// Passes on the input of a lasting job, until its window disconnects or the job leaves this home.
pub(super) async fn feed(
    stream: Stream,
    input: mpsc::Sender<Bytes>,
    mut taken: watch::Receiver<Option<u64>>,
) {
    let ((reader, mut writer), mut input) = (tokio::io::split(stream), Some(input));
    let confirm = async {
        while taken.changed().await.is_ok() {
            let frame = Frame::StdinTaken(*taken.borrow_and_update());
            if attach::write(&mut writer, &frame).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = confirm => {}
        () = listen(reader, &mut input) => {}
    }
    // A window that is gone may come back, so this is not the end of the input.
    if let Some(input) = input {
        spawn::task(async move { input.closed().await });
    }
}

/// Sends frames to the client. Returns `false` if it disconnected and the job has to be cancelled.
async fn show(
    mut changes: watch::Receiver<JobSnapshot>,
    mut pieces: Pieces,
    mut taken: Option<watch::Receiver<Option<u64>>>,
    mut writer: WriteHalf<Stream>,
) -> bool {
    // First the job: the client names the files for its output after it.
    let job = changes.borrow_and_update().clone();
    let_mesh_go_first().await;
    if attach::write(&mut writer, &Frame::Job(Box::new(views::job(&job)))).await.is_err() {
        return job.state.is_ended();
    }
    if job.state.is_ended() {
        changes.mark_changed();
    }
    let mut more = true;
    loop {
        let frame = tokio::select! {
            biased;
            // First, because the client stops sending input until it gets these.
            upto = next(&mut taken) => Frame::StdinTaken(upto),
            frame = pieces.next(), if more => match frame {
                Some(frame) => frame,
                // The client reconnects, and gets the rest from a viewer.
                None if pieces.is_of_stream && !pieces.has_had_all(&changes.borrow()) => {
                    return true;
                }
                None => {
                    more = false;
                    continue;
                }
            },
            changed = changes.changed() => {
                let job = changes.borrow_and_update().clone();
                let view = || Box::new(views::job(&job));
                match (job.state.is_ended(), changed) {
                    // The end is sent after the last byte of output.
                    (true, _) => {
                        while let Some(frame) = pieces.next().await {
                            if attach::write(&mut writer, &frame).await.is_err() {
                                return true;
                            }
                        }
                        // If it is missing, the client reconnects for the rest.
                        if pieces.has_had_all(&job) {
                            // The job has ended, even if the client does not receive this.
                            let _ = attach::write(&mut writer, &Frame::Ended(view())).await;
                        }
                        return true;
                    }
                    // The daemon is stopping; the client reconnects to the next one.
                    (false, Err(_)) => return true,
                    (false, Ok(())) => {
                        let_mesh_go_first().await;
                        Frame::Job(view())
                    }
                }
            }
        };
        if attach::write(&mut writer, &frame).await.is_err() {
            return false;
        }
    }
}

/// Lets the messages that a job's change has caused leave for other nodes before its user is told.
/// They pass several tasks of the runtime, so the job would otherwise wait for its own news.
pub(super) async fn let_mesh_go_first() {
    tokio::task::yield_now().await;
}

/// Waits until the task has taken more input. Cancel safe.
async fn next(taken: &mut Option<watch::Receiver<Option<u64>>>) -> Option<u64> {
    if let Some(news) = taken {
        if news.changed().await.is_ok() {
            return *news.borrow_and_update();
        }
        // The sender is dropped when the job ends.
        *taken = None;
    }
    std::future::pending().await
}

/// Receives input until the client disconnects.
async fn listen(reader: ReadHalf<Stream>, input: &mut Option<mpsc::Sender<Bytes>>) {
    let mut frames = attach::frames(reader);
    loop {
        match frames.try_next().await {
            Ok(Some(Frame::Stdin(bytes))) => {
                if let Some(input) = input {
                    // Fails if the task has ended; the client is about to be told.
                    let _ = input.send(bytes).await;
                }
            }
            Ok(Some(Frame::StdinEof)) => *input = None,
            Ok(Some(_)) => {}
            Ok(None) => return,
            Err(error) => {
                // With any other error, the client was killed.
                if error.kind() == std::io::ErrorKind::InvalidData {
                    tracing::warn!(%error, "cancelling a job: its client sent an invalid frame");
                }
                return;
            }
        }
    }
}
