//! Reads and writes the frames of one user who is attached to a job.
//!
//! If the user disconnects, the job is cancelled. Input and output do not wait for each other.

use std::future::Future;

use axum::extract::FromRequestParts;
use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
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
        let wants = parts.headers.get(UPGRADE).is_some_and(|value| value == attach::UPGRADE);
        let upgrade = parts.extensions.remove::<OnUpgrade>().filter(|_| wants);
        upgrade.map(Self).ok_or_else(|| {
            let message = format!("this path requires the header `Upgrade: {}`", attach::UPGRADE);
            Code::UpgradeRequired.error(message)
        })
    }
}

impl Upgrade {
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
    pub(super) queue: mpsc::Receiver<Frame>,
    /// Whether the queue has all output when it closes. That of a viewer has not, unless
    /// [`Frame::Ended`] came before.
    pub(super) is_complete: bool,
}

impl Pieces {
    /// The next frame for the client; `None` after the last one. Cancel safe.
    async fn next(&mut self) -> Option<Frame> {
        let frame = self.queue.recv().await?;
        let is_end = matches!(frame, Frame::Ended(_));
        self.is_complete |= is_end;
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
        let ended = match stream.map(tokio::io::split) {
            None => false,
            Some((reader, writer)) => tokio::select! {
                ended = show(self.changes, self.pieces, self.taken, writer) => ended,
                () = listen(reader, self.input) => false,
                () = self.hangup.wait() => false,
            },
        };
        if ended && let Some(user) = self.user {
            user.release();
        }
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
                        if pieces.is_complete {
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
async fn listen(reader: ReadHalf<Stream>, mut input: Option<mpsc::Sender<Bytes>>) {
    let mut frames = attach::frames(reader);
    loop {
        match frames.try_next().await {
            Ok(Some(Frame::Stdin(bytes))) => {
                if let Some(input) = &input {
                    // Fails if the task has ended; the client is about to be told.
                    let _ = input.send(bytes).await;
                }
            }
            Ok(Some(Frame::StdinEof)) => input = None,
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
