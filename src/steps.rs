//! Steps: the processes that `srun` and `mpirun` start on the nodes of a job.
//!
//! The command of each task of such a job is a keeper. That of the first node runs the job's
//! script, decides which nodes and GPUs each step gets, and tells the other keepers what to start.
//! `srun` is its client, from inside the job or from a machine of the job's user.
//!
//! ```text
//! srun ---- socket ----> first keeper ---- its daemon, the mesh, their daemon ----> other keepers
//!                          | processes                                                | processes
//! ```
//!
//! Between machines, everything travels on the access streams of the mesh. A [`link`] resumes
//! where it was when such a stream breaks, so steps outlive restarts of the daemons.

pub(crate) mod binding;
pub(crate) mod client;
mod commands;
mod keeper;
mod layout;
pub(crate) mod link;
mod memory;
pub(crate) mod messages;
mod part;
mod place;
mod printer;
mod remote;
mod router;
mod variables;

use std::ffi::OsString;
use std::process::ExitCode;

use rustix::process::Signal;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::task::LocalSet;

pub(crate) use self::place::{OF_RUN, host_of, task_client};
use crate::model::exit_status::ExitStatus;
use crate::runtime::environment::PRELOAD;

/// The signals that `srun` passes on to its processes, with their numbers on Linux: those of a Mac
/// differ. They do not end a keeper, because a terminal sends them to its script, too.
const PASSED_ON: [(Signal, i32); 6] = [
    (Signal::HUP, 1),
    (Signal::INT, 2),
    (Signal::QUIT, 3),
    (Signal::USR1, 10),
    (Signal::USR2, 12),
    (Signal::TERM, 15),
];

/// Seconds between SIGTERM and SIGKILL for the processes of a step.
const GRACE_SECS: u64 = 30;

/// Runs the keeper of a task. The arguments are its [`Setup`](crate::slurm::setup::Setup) as
/// JSON, and the command of the job.
pub(crate) fn keeper_main(arguments: &[OsString]) -> ExitCode {
    run(keeper::run(arguments))
}

/// Runs a line for a shell on a node of this job, as `ssh` would for `mpirun`.
pub(crate) fn remote_main(arguments: &[OsString]) -> ExitCode {
    run(remote::run(arguments))
}

/// Runs something that starts local tasks, as links do.
pub(crate) async fn locally<T>(work: impl Future<Output = T>) -> T {
    LocalSet::new().run_until(work).await
}

/// A channel between the tasks of one process. A full one would block signals behind output.
#[expect(clippy::disallowed_methods, reason = "the output and the input of steps have windows")]
fn queue<T>() -> (UnboundedSender<T>, UnboundedReceiver<T>) {
    tokio::sync::mpsc::unbounded_channel()
}

fn run(work: impl Future<Output = Result<u8, String>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = runtime.map_err(|error| error.to_string()).and_then(|runtime| {
        let ended = runtime.block_on(locally(work));
        runtime.shutdown_background();
        ended
    });
    ExitCode::from(ended.unwrap_or_else(|why| {
        tell(&format!("gpuvine: {why}"));
        1
    }))
}

pub(crate) fn status_of(status: std::process::ExitStatus) -> ExitStatus {
    ExitStatus::from(&crate::inside::outcome(status))
}

/// The variables that this process was called with.
fn own_variables() -> impl Iterator<Item = (OsString, OsString)> {
    let restore = |name: OsString| if name == PRELOAD { "LD_PRELOAD".into() } else { name };
    std::env::vars_os().map(move |(name, value)| (restore(name), value))
}

/// Prints a line on standard error, in one write.
pub(crate) fn tell(line: &str) {
    let line = crate::model::text::printable(line) + "\n";
    let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
}
