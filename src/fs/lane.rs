//! Runs blocking file system calls, each kind on a limited number of threads.
//!
//! A file system may take seconds to answer, or never answer (NFS, FUSE, a failing disk). The call
//! blocks its thread that long. Each [`Lane`] therefore has a limited number of threads, and work
//! that could hang because of one task's files uses a different lane than work that all tasks need.

use std::io;

use super::permits::Permits;
use crate::spawn;

/// A limited number of threads for one kind of work.
#[derive(Clone, Debug)]
pub(crate) struct Lane(Permits);

impl Lane {
    /// A lane with at most this many threads.
    pub(crate) fn new(threads: u32) -> Self {
        Self(Permits::new(threads))
    }

    /// The same lane for one user, whose work can block only so many of its threads.
    pub(crate) fn part(&self, user: &str, max: usize) -> Self {
        Self(self.0.part(user, max))
    }

    /// Runs `work` on a thread of its own. Waits while all threads of the lane are busy. Work that
    /// has started is finished even if the caller stops waiting.
    ///
    /// # Errors
    /// If `work` fails or panics.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        self.run_boxed(Box::new(work))
    }

    /// This function is compiled once for each type of result, and not for each caller.
    async fn run_boxed<T: Send + 'static>(
        &self,
        work: Box<dyn FnOnce() -> io::Result<T> + Send>,
    ) -> io::Result<T> {
        let permit = self.0.take().await;
        let done = spawn::blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
    }
}
