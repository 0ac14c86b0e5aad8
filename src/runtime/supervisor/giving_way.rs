//! Ends a preemptible task so that its job continues later.

use super::Supervisor;
use crate::model::task::Outcome;

impl Supervisor<'_> {
    pub(super) fn give_way(&mut self, why: String) {
        let command = &self.start.command;
        let Some(secs) = command.grace_secs() else { return };
        if std::mem::replace(&mut self.is_stopping, true) || self.running.has_ended() {
            return;
        }
        self.tell(&format!("{why}; the job has {secs} s to save, and continues later"));
        let warning =
            command.time_limit.and_then(|it| it.warning).filter(|_| !self.timer.is_preparing());
        self.running.give_way(Outcome::gave_way(why), warning);
    }
}
