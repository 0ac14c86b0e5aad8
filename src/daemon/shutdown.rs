//! Drains the node with a deadline when its machine shuts down.
//!
//! systemd stops the daemon before the disks and the network, and waits for it. In that time, the
//! tasks save their work, and their homes and users fetch the results.

use std::io::ErrorKind;
use std::sync::Arc;

use tokio::time::timeout;

use super::executor::launch::Launcher;
use super::executor::local_tasks::LocalTask;
use crate::clock::Wait;
use crate::config::systemd::{self, ShutdownTimes, StopCause};
use crate::core::node::Input;
use crate::model::compat::sentences::Drain;
use crate::model::task::Outcome;
use crate::model::time::{Duration, Instant};
use crate::{clock, spawn};

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// If no node has asked for files for so long, the results have left, or their user is away.
const QUIET_FOR: Duration = Duration::from_secs(5);

/// The time that the daemon needs at most to leave the mesh afterwards.
const LEAVES_WITHIN: Duration = Duration::from_secs(20);

/// Returns at once if only the daemon stops.
pub(super) async fn drain(launcher: &Arc<Launcher>) {
    if !systemd::is_service() {
        return;
    }
    let (began, wanted) = (clock::now(), ShutdownTimes::wanted(&launcher.extra));
    let ask = move || {
        let (cause, times) = (systemd::stop_cause()?, wanted.allowed());
        let micros = (times.total + LEAVES_WITHIN).as_micros();
        systemd::notify(&format!("EXTEND_TIMEOUT_USEC={micros}"));
        Some((cause, times))
    };
    let Ok(Some((cause, times))) = spawn::blocking(ask).await else { return };
    tracing::info!(?cause, "tasks have {} s to save", times.grace.as_secs());
    // This is not stored, so the node takes tasks again after the boot.
    launcher.inbox.input(Input::Drain(Some(Drain::Stopping.text()))).await;
    let why = match cause {
        StopCause::Shutdown => "its machine was shut down",
        StopCause::Logout => {
            "the user of its node has logged out: run `sudo loginctl enable-linger $USER` there"
        }
    };
    let left = (began + times.total).since(clock::now());
    if timeout(left, end_tasks(launcher, why, began + times.grace)).await.is_err() {
        tracing::warn!("the time for the shutdown is over; some results stay on this node");
    }
}

/// Ends all tasks, also those that are just starting, and waits until their results have left.
pub(super) async fn end_tasks(launcher: &Arc<Launcher>, why: &'static str, kill_at: Instant) {
    // A temporary node knows when the homes have its tasks: they leave the table then.
    let is_temporary = launcher.departure.is_some();
    let quiet_for = if is_temporary { QUIET_FOR / 10 } else { QUIET_FOR };
    let mut busy_at = (!launcher.table.is_empty()).then(clock::now);
    // A task has a new entry after the daemon has connected to it again, and is asked again.
    let mut asked = Vec::new();
    let mut wait = Wait::new("tasks to end before a shutdown", LOOK_EVERY);
    loop {
        let running = launcher.table.running();
        let owes_tasks = is_temporary && !launcher.table.all().is_empty();
        if !running.is_empty() || owes_tasks || launcher.is_sending_files() {
            busy_at = Some(clock::now());
        } else if busy_at.is_none_or(|at| clock::now().since(at) >= quiet_for) {
            return;
        }
        for local in running.iter().filter(|it| !asked.iter().any(|old| Arc::ptr_eq(old, it))) {
            spawn::task(end_task(Arc::clone(launcher), Arc::clone(local), why, kill_at));
        }
        asked = running;
        wait.pause().await;
    }
}

async fn end_task(
    launcher: Arc<Launcher>,
    local: Arc<LocalTask>,
    why: &'static str,
    kill_at: Instant,
) {
    let Some(control) = &local.control else { return };
    let grace = || kill_at.since(clock::now());
    // A replica gets half of the time for its requests, and the other half to end.
    if let Some(gate) = &local.gate {
        let _ = timeout(grace() / 2, gate.drain()).await;
        gate.cut();
    }
    let sent = control.shut_down(why.into(), grace()).await;
    if !sent.is_err_and(|error| error.kind() == ErrorKind::Unsupported) {
        return;
    }
    // An earlier supervisor records only the exit code, so the archive has to keep the reason.
    let outcome = Outcome::shut_down(why, local.grace_secs.is_some());
    let _ = local.ended_because.set(outcome);
    local.stop(grace()).await;
    let _ = local.progress.clone().wait_for(|progress| progress.ended.is_some()).await;
    launcher.table.archive_early(&local).await;
}
