//! Starts tasks on tokio's runtime, with few copies of tokio's code.
//!
//! tokio's own functions are compiled again for each future and closure, in several variants.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::task::{JoinError, JoinHandle};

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
) -> Blocking<T> {
    let work: Box<dyn FnOnce() -> AnyResult + Send> = Box::new(|| Box::new(work()));
    Blocking { handle: tokio::task::spawn_blocking(work), result: PhantomData }
}

/// Blocking work has many types of result, so tokio sees only this type.
type AnyResult = Box<dyn Any + Send>;

/// The result of [`blocking`] work. The work continues if this future is dropped.
#[derive(Debug)]
pub(crate) struct Blocking<T> {
    handle: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    #[expect(clippy::expect_used, reason = "only `blocking` makes this type")]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.handle).poll(context))?;
        Poll::Ready(Ok(*result.downcast().expect("the work returns this type")))
    }
}
