//! Starts tasks on tokio's runtime, with one copy of tokio's code for each type of result.
//!
//! tokio's own functions are compiled again for each future and closure, in several variants.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Like [`tokio::spawn`].
#[track_caller]
pub(crate) fn task<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(future)
}

/// Like [`tokio::task::spawn_blocking`].
#[track_caller]
pub(crate) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}
