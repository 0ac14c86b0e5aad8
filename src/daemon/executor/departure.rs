//! How far a temporary node is with leaving, and what that means for the tasks that end meanwhile.

use tokio::sync::watch;
use tokio::time::timeout;

use super::local_tasks::LocalTask;
use crate::model::task::Outcome;
use crate::model::time::Duration;
use crate::runtime::TaskFiles;

/// Why the tasks of a node that leaves are interrupted.
pub(in crate::daemon) const LEAVES: &str = "its temporary node had to leave";

/// Slurm sends SIGTERM to one process after another. All have got it after this time.
pub(in crate::daemon) const SIGNAL_SPREADS: Duration = Duration::from_millis(100);

/// How far a temporary node is with leaving.
#[derive(Debug, Default)]
pub(crate) struct Departure(watch::Sender<Phase>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Staying,
    /// Somebody has run `gpuvine leave`, or its time is over.
    Asked,
    /// The daemon has got a signal, and its tasks may have got it too.
    Signalled,
    /// It has given its tasks to their homes.
    Over,
}

impl Departure {
    /// Makes the node leave.
    pub(in crate::daemon) fn begin(&self) {
        self.enter(Phase::Asked);
    }

    /// Whether only the daemon is left to stop.
    pub(in crate::daemon) fn is_over(&self) -> bool {
        *self.0.borrow() == Phase::Over
    }

    pub(in crate::daemon) fn is_signalled(&self) -> bool {
        *self.0.borrow() == Phase::Signalled
    }

    pub(in crate::daemon) fn on_signal(&self) {
        self.enter(Phase::Signalled);
    }

    /// Waits until somebody or something has made the node leave.
    pub(in crate::daemon) async fn until_begun(&self) {
        let _ = self.0.subscribe().wait_for(|phase| *phase != Phase::Staying).await;
    }

    pub(in crate::daemon) fn end(&self) {
        self.0.send_replace(Phase::Over);
    }

    fn enter(&self, next: Phase) {
        self.0.send_modify(|phase| {
            if *phase == Phase::Staying {
                *phase = next;
            }
        });
    }
}

/// The outcome of a task that has just ended. A command that has got the signal which stops this
/// node has not finished, even if it saves its work and exits with 0.
pub(super) async fn unless_signalled(
    departure: Option<&Departure>,
    files: &TaskFiles,
    local: &LocalTask,
    outcome: Outcome,
) -> Outcome {
    let Some(departure) = departure else { return outcome };
    if !matches!(outcome, Outcome::Exited { .. } | Outcome::Signaled { .. }) {
        return outcome;
    }
    let mut phase = departure.0.subscribe();
    if timeout(SIGNAL_SPREADS, phase.wait_for(|phase| *phase == Phase::Signalled)).await.is_err() {
        return outcome;
    }

    if outcome.exit_code() == 0 {
        // Without the mark, the next attempt begins with older files.
        let _ = files.mark(local.task, crate::runtime::SAVED).await;
    }
    Outcome::shut_down(LEAVES, local.grace_secs.is_some())
}
