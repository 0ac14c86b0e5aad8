//! Runs the requests about jobs on the command's own thread.
//!
//! The futures of the client are not `Send`, which axum requires of its handlers.

use futures::future::LocalBoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::{mpsc, oneshot};

use super::answer::Refusal;
use crate::api::Code;
use crate::api::client::Client;

/// Most pieces of work at once. More wait until one has ended.
const AT_ONCE: usize = 256;

type Work = Box<dyn FnOnce(Client) -> LocalBoxFuture<'static, ()> + Send>;

/// Takes work from the handlers.
#[derive(Clone, Debug)]
pub(super) struct Worker(mpsc::Sender<Work>);

/// A worker, and the future that does its work.
pub(super) fn start(client: Client) -> (Worker, impl Future<Output = ()>) {
    let (sender, mut receiver) = mpsc::channel::<Work>(AT_ONCE);
    let all = stream::poll_fn(move |context| receiver.poll_recv(context));
    (Worker(sender), all.for_each_concurrent(AT_ONCE, move |work| work(client.clone())))
}

impl Worker {
    /// Starts work that outlives the request.
    pub(super) async fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        work: impl FnOnce(Client) -> F + Send + 'static,
    ) {
        let work: Work = Box::new(move |client| work(client).boxed_local());
        // Fails only while the command ends.
        let _ = self.0.send(work).await;
    }

    /// Waits for the result of some work. The work ends if the browser gives up the request.
    pub(super) async fn ask<T: Send + 'static, F: Future<Output = Result<T, Refusal>> + 'static>(
        &self,
        work: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Result<T, Refusal> {
        let (mut sender, receiver) = oneshot::channel();
        let answer = move |client| async move {
            tokio::select! {
                result = work(client) => drop(sender.send(result)),
                () = sender.closed() => {}
            }
        };
        self.spawn(answer).await;
        receiver.await.unwrap_or_else(|_| Err(stopping()))
    }
}

/// The error of work that was dropped.
pub(super) fn stopping() -> Refusal {
    Code::Stopping.error("`gpuvine web` is ending").into()
}
