//! Interrupts a task with time to save its work: for another job, or for a shutdown.

use rustix::process::Signal;

use super::Supervisor;
use crate::clock;
use crate::model::task::{Outcome, Unprepared};
use crate::model::time::Duration;

impl Supervisor<'_> {
    pub(super) fn give_way(&mut self, why: String) {
        let Some(secs) = self.start.command.grace_secs() else { return };
        let told = format!("{why}; the job has {secs} s to save, and continues later");
        self.interrupt(&told, Outcome::gave_way(why));
    }

    pub(super) fn shut_down(&mut self, why: &str, grace: Duration) {
        self.is_shut_down = true;
        self.running.grace = grace;
        self.running.kill_by(clock::now() + grace);
        let told = format!("{why}; the job has {:.0} s to save", grace.as_secs_f64());
        self.interrupt(&told, Outcome::shut_down(why, self.start.command.grace_secs().is_some()));
    }

    /// The outcome, unless a shutdown has ended the installation. The job has done nothing then,
    /// and may move. Slurm signals all processes, so the installation may be the first to end.
    pub(super) fn unless_unprepared(&mut self, outcome: Outcome) -> Outcome {
        let is_signalled = outcome == Outcome::Signaled { signal: Signal::TERM.as_raw() };
        let is_shut_down = self.is_shut_down || self.terminated_at.is_some();
        let is_interrupted = is_shut_down || is_signalled && !self.is_stopping;
        if !is_interrupted || !self.timer.is_preparing() || self.running.child.has_begun() {
            return outcome;
        }
        let why = "its node was stopped before the command began";
        Outcome::unprepared(why.into(), Unprepared::Node)
    }

    fn interrupt(&mut self, told: &str, outcome: Outcome) {
        if std::mem::replace(&mut self.is_stopping, true) || self.running.has_ended() {
            return;
        }
        self.tell(told);
        let warning = self.start.command.time_limit.and_then(|limit| limit.warning);
        let warning = if self.timer.is_preparing() { None } else { warning };
        // Slurm signals all processes itself, and a second SIGTERM would cut a save short.
        let is_recent = |at| clock::now().since(at) < self.running.grace / 2;
        match self.terminated_at.is_some_and(is_recent) && warning.is_none() {
            true => self.running.ask_later(outcome),
            false => self.running.give_way(outcome, warning),
        }
    }
}
