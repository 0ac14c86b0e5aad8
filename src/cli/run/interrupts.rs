//! Decides what a signal does while `gpuvine run` is attached: ask, cancel, kill or detach.

use crate::model::time::{Duration, Instant};

/// Signals within this time count as one: `timeout` and many wrappers signal both the process and
/// its group.
const SAME_WITHIN: Duration = Duration::from_millis(300);

/// What to do after a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Nothing.
    Ignore,
    /// Cancel the job: SIGTERM or SIGINT, then SIGKILL after the grace period.
    Cancel,
    /// Send SIGKILL to the job immediately.
    Kill,
    /// Exit without waiting for the end of the job.
    Leave,
}

/// Counts the signals received so far.
#[derive(Debug, Default)]
pub(super) struct Interrupts {
    count: u32,
    has_ctrl_c: bool,
    last: Option<Instant>,
}

impl Interrupts {
    /// Whether the user has pressed Ctrl-C.
    pub(super) fn has_ctrl_c(&self) -> bool {
        self.has_ctrl_c
    }

    pub(super) fn has_any(&self) -> bool {
        self.count > 0
    }

    /// Only a second Ctrl-C means SIGKILL: a closing terminal sends SIGHUP more than once, and
    /// service managers repeat SIGTERM.
    pub(super) fn on(&mut self, signal: u8, now: Instant) -> Request {
        let is_same = self.last.is_some_and(|last| now.since(last) < SAME_WITHIN);
        if is_same || signal == 1 && self.count > 0 {
            return Request::Ignore;
        }
        self.last = Some(now);
        self.count += 1;
        self.has_ctrl_c |= signal == 2;
        match (self.count, signal) {
            (1, _) => Request::Cancel,
            (2, 2) => Request::Kill,
            _ => Request::Leave,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_ctrl_c_kills() {
        let asked = |signals: &[(u8, u64)]| {
            let mut asked = Interrupts::default();
            let at = |millis| Instant::default() + Duration::from_millis(millis);
            signals
                .iter()
                .map(|(signal, millis)| asked.on(*signal, at(*millis)))
                .collect::<Vec<_>>()
        };
        use Request::{Cancel, Ignore, Kill, Leave};
        assert_eq!(asked(&[(2, 0), (2, 500), (2, 1_000)]), [Cancel, Kill, Leave]);
        // `timeout` sends SIGTERM both to the process and to its group.
        assert_eq!(asked(&[(15, 0), (15, 1), (15, 5_000)]), [Cancel, Ignore, Leave]);
        // A closing terminal: SIGHUP from the shell, then from the kernel when the shell ends.
        assert_eq!(asked(&[(1, 0), (1, 5_000), (2, 9_000)]), [Cancel, Ignore, Kill]);
        assert_eq!(asked(&[(2, 0), (1, 5_000)]), [Cancel, Ignore]);
    }
}
