//! Waits for signals such as SIGTERM, for the daemon and for commands, and says which one came.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGINT, SIGTERM and SIGHUP, with their numbers. By default, none is handled.
#[derive(Debug, Default)]
pub(crate) struct Signals(Vec<(u8, Signal)>);

impl Signals {
    /// Handles them from now on, except those that were ignored when the program started: `nohup`
    /// ignores SIGHUP, and the shell of a script ignores SIGINT for background commands.
    ///
    /// # Errors
    /// If the runtime cannot handle signals.
    pub(crate) fn new() -> io::Result<Self> {
        let ignored = ignored();
        let kinds = [
            (2, SignalKind::interrupt()),
            (15, SignalKind::terminate()),
            (1, SignalKind::hangup()),
        ];
        let handled = kinds.into_iter().filter(|(number, _)| ignored >> (number - 1) & 1 == 0);
        handled
            .map(|(number, kind)| Ok((number, signal(kind)?)))
            .collect::<io::Result<_>>()
            .map(Self)
    }

    /// Waits for one of them and returns its number.
    pub(crate) async fn next(&mut self) -> u8 {
        poll_fn(|context| {
            let arrived = |(number, signal): &mut (u8, Signal)| {
                signal.poll_recv(context).is_ready().then_some(*number)
            };
            self.0.iter_mut().find_map(arrived).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// The signals that this process ignores, one bit each. Only Linux reports them without `unsafe`.
pub(crate) fn ignored() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}
