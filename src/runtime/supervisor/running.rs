//! A command that was started, its descendants, and how they are ended. Does not block.

use rustix::process::{Signal, WaitOptions, wait};

use super::adopted::Adopted;
use super::child::Child;
use super::stopping::{Handling, Stopping};
use crate::clock;
use crate::model::exit_status::ExitStatus;
use crate::model::task::{Outcome, Warning};
use crate::model::time::{Duration, Instant, earliest};
use crate::runtime::os::processes::{descendants, kill_descendants, stuck};
use crate::runtime::{JOB_ENDS, TIME_IS_OVER};

/// How often SIGKILL is repeated while processes are left, and when they count as stuck.
const KILL_AGAIN: Duration = Duration::from_secs(1);
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// The command that is running, or what is left of it. Each element of a batch has its own.
pub(super) struct Running {
    pub(super) child: Child,
    /// Time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
    /// How it ends if it is being ended because it reached a limit.
    over_time: Option<Outcome>,
    /// How the command ended.
    outcome: Option<Outcome>,
    /// Whether it has exited with 0, whatever its outcome says.
    has_succeeded: bool,
    /// Whether any of its processes is left.
    alive: bool,
    /// Set once its processes are asked to end.
    stopping: Option<Stopping>,
    /// When to ask them, if they have got the signal of `--signal` first.
    ask_at: Option<Instant>,
    /// When to send SIGKILL.
    kill_at: Option<Instant>,
    /// When SIGKILL was first sent, and whether processes have survived it.
    killed_at: Option<Instant>,
    stuck: bool,
}

impl Running {
    pub(super) fn new(child: Child, grace: Duration) -> Self {
        Self {
            child,
            grace,
            over_time: None,
            outcome: None,
            has_succeeded: false,
            alive: true,
            stopping: None,
            ask_at: None,
            kill_at: None,
            killed_at: None,
            stuck: false,
        }
    }

    /// Whether the command has ended. Other processes may be left, which get only the grace period.
    pub(super) fn has_ended(&self) -> bool {
        self.outcome.is_some()
    }

    /// Whether the command has ended by itself when it was asked to. Otherwise a signal may have
    /// ended it in the middle of a file.
    pub(super) fn has_ended_in_order(&self) -> bool {
        let has_saved = match self.stopping.as_ref().and_then(|it| it.handling) {
            Some(Handling::Program | Handling::Shell) => true,
            Some(Handling::CutOff) => false,
            Some(Handling::Nobody) | None => self.has_succeeded,
        };
        has_saved && self.killed_at.is_none()
    }

    /// How the command ended, once no process is left.
    pub(super) fn gone(&self) -> Option<Outcome> {
        self.outcome.clone().filter(|_| !self.alive)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let stuck_at = self.killed_at.filter(|_| !self.stuck).map(|at| at + STUCK_AFTER);
        let stopping = self.stopping.as_ref().filter(|_| self.child.adopted.is_none());
        earliest([stopping.and_then(|it| it.look_at), self.ask_at, self.kill_at, stuck_at])
    }

    /// Sends the signals that are due. Returns a message, once, if processes survive SIGKILL.
    pub(super) fn on_time(&mut self, now: Instant) -> Option<String> {
        if self.ask_at.take_if(|at| *at <= now).is_some() {
            self.end(self.grace, false);
        }
        if let (Some(stopping), Some(kill_at), None) =
            (&mut self.stopping, self.kill_at, &self.child.adopted)
            && stopping.look_at.is_some_and(|at| at <= now)
        {
            stopping.look(self.outcome.is_none().then_some(self.child.pid), now, kill_at);
        }
        if self.kill_at.is_some_and(|at| at <= now) {
            match &mut self.child.adopted {
                Some(adopted) => adopted.signal(Signal::KILL),
                None => kill_descendants(),
            }
            self.killed_at.get_or_insert(now);
            self.kill_at = Some(now + KILL_AGAIN);
        }
        let survives = self.killed_at.is_some_and(|at| now.since(at) >= STUCK_AFTER);
        if !survives || std::mem::replace(&mut self.stuck, true) {
            return None;
        }
        let adopted = self.child.adopted.as_ref().map(Adopted::left);
        Some(stuck(&adopted.unwrap_or_else(|| descendants(std::process::id()))))
    }

    /// Reaps children that have ended. Returns whether the command was one of them and has left
    /// other processes behind. These are being ended.
    pub(super) fn reap(&mut self) -> bool {
        let mut ended = false;
        loop {
            let reaped = wait(WaitOptions::NOHANG);
            if let (Ok(Some(_)), Some(stopping)) = (&reaped, &mut self.stopping) {
                // It may have left orphans.
                stopping.look_at = stopping.look_at.map(|_| clock::now());
            }
            match reaped {
                // After it was reaped, its process id may be reused.
                Ok(Some((pid, status))) if pid == self.child.pid && self.outcome.is_none() => {
                    let is_interrupt = |signal| {
                        self.stopping.as_ref().is_some_and(|it| it.stands_for_interrupt(signal))
                    };
                    let outcome = match (status.exit_status(), status.terminating_signal()) {
                        (Some(code), _) => Outcome::Exited { code },
                        (None, Some(signal)) if is_interrupt(signal) => {
                            Outcome::Signaled { signal: Signal::INT.as_raw() }
                        }
                        (None, Some(signal)) => Outcome::Signaled { signal },
                        (None, None) => continue,
                    };
                    self.has_succeeded = outcome.exit_code() == 0;
                    let outcome = self.child.failure().unwrap_or(outcome);
                    self.outcome = Some(self.over_time.take().unwrap_or(outcome));
                    ended = true;
                }
                Ok(Some(_)) | Err(rustix::io::Errno::INTR) => {}
                Ok(None) => break,
                // There is no child, and therefore no descendant: this process is a subreaper.
                Err(_) => {
                    self.alive = false;
                    break;
                }
            }
        }
        if let Some(adopted) = &self.child.adopted {
            self.outcome = adopted.outcome();
        }
        let leaves_some = ended && self.alive;
        if leaves_some {
            // Also if none is found: a process that is forking is easily missed.
            self.end(self.grace, false);
        }
        leaves_some
    }

    /// Ends the command because it has reached a limit. Its outcome says so, unless it was already
    /// told to end.
    pub(super) fn end_as(&mut self, outcome: Outcome) {
        if !self.has_ended() && self.stopping.is_none() {
            self.over_time.get_or_insert(outcome);
        }
        self.end(self.grace, false);
    }

    /// The same, but with `--signal` that comes first, and SIGTERM after half of the grace period.
    /// Under Slurm, Lightning and submitit save only on that signal.
    pub(super) fn give_way(&mut self, outcome: Outcome, warning: Option<Warning>) {
        let Some(warning) =
            warning.filter(|it| self.stopping.is_none() && it.signal != Signal::TERM.as_raw())
        else {
            return self.end_as(outcome);
        };
        self.ask_later(outcome);
        super::timer::warn(self.child.pid, warning);
    }

    /// The same for processes that have got a signal already.
    pub(super) fn ask_later(&mut self, outcome: Outcome) {
        let now = clock::now();
        (self.over_time, self.ask_at) = (Some(outcome), Some(now + self.grace / 2));
        self.kill_by(now + self.grace);
    }

    /// Ends everything: asks the processes, and sends SIGKILL after `grace`. With `interrupts`,
    /// programs that handle only SIGINT get that, and SIGTERM after half of `grace`.
    pub(super) fn end(&mut self, grace: Duration, interrupts: bool) {
        let now = clock::now();
        // Users, terminals and restarted daemons may all request the same stop.
        if self.stopping.is_none() && !grace.is_zero() {
            let status = self.over_time.as_ref().map(ExitStatus::from);
            let notice =
                if status == Some(ExitStatus::TimeLimit) { TIME_IS_OVER } else { JOB_ENDS };
            self.stopping = Some(Stopping::new(now, interrupts, notice));
            if let Some(adopted) = &mut self.child.adopted {
                adopted.signal(Signal::TERM);
            }
        }
        self.kill_by(now + grace);
    }

    pub(super) fn kill_by(&mut self, at: Instant) {
        self.kill_at = earliest([self.kill_at, Some(at)]);
    }
}
