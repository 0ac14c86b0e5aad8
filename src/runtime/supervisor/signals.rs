//! The signals that a supervisor gets.

use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Registered once for each supervisor.
pub(super) struct Signals {
    /// Ended children wake `poll`.
    pub(super) children: UnixStream,
    /// Whether SIGTERM came. It does not end the supervisor, which must outlive the task.
    pub(super) terminated: Arc<AtomicBool>,
}

impl Signals {
    pub(super) fn new() -> std::io::Result<Self> {
        use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
        let (children, write) = UnixStream::pair()?;
        children.set_nonblocking(true)?;
        signal_hook::low_level::pipe::register(SIGCHLD, write)?;
        let terminated = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(SIGTERM, Arc::clone(&terminated))?;
        for ignored in [SIGHUP, SIGINT, SIGQUIT] {
            // A handler instead of SIG_IGN, which the task would inherit.
            signal_hook::flag::register(ignored, Arc::new(AtomicBool::new(false)))?;
        }
        Ok(Self { children, terminated })
    }
}

/// Empties the pipe of a signal. The number of signals does not matter.
pub(super) fn drain(mut pipe: &UnixStream) {
    let mut buffer = [0; 64];
    while pipe.read(&mut buffer).is_ok_and(|len| len > 0) {}
}
