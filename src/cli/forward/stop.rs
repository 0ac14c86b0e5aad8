//! `gpuvine forward --stop`
//!
//! Each process that forwards ports in the background reads a named pipe, and ends when a byte
//! arrives. Unlike a process id, a pipe without a reader can never reach the wrong process.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::sys::stat::Mode;
use rustix::fs::OFlags;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::time::timeout;

use crate::api::Code;
use crate::best_effort;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::client::StateFolder;
use crate::clock::{TRY_AGAIN, Wait};
use crate::fs::create_private_folder;
use crate::model::time::Duration;

/// How long a process may take to close its ports.
const CLOSED_WITHIN: Duration = Duration::from_secs(10);

/// The pipe of this process. `None` if the user's state directory is read-only.
pub(super) struct StopPipe(Option<(PathBuf, Receiver)>);

impl StopPipe {
    pub(super) fn create(job: &str) -> Self {
        let create = || {
            let folder = folder()?;
            create_private_folder(&folder)?;
            let path = folder.join(format!("{job}.{:08x}", rand::random::<u32>()));
            nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?;
            // With a writer of its own, the pipe never reports an end.
            let pipe = File::options().read(true).write(true).open(&path)?;
            io::Result::Ok((path, Receiver::from_file(pipe)?))
        };
        Self(create().ok())
    }

    /// Waits until the user asks this process to end.
    pub(super) async fn requested(&mut self) {
        if let Some((_, pipe)) = &mut self.0
            && pipe.read_u8().await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }
}

impl Drop for StopPipe {
    fn drop(&mut self) {
        self.0.iter().for_each(|(path, _)| best_effort::remove_file(path));
    }
}

/// The pipes of a job and of its elements.
fn pipes(job: &str) -> Vec<PathBuf> {
    let entries = folder().and_then(fs::read_dir).into_iter().flatten().flatten();
    let start = format!("{job}.");
    let of_job = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&start));
    of_job.map(|entry| entry.path()).collect()
}

pub(super) fn has_any(job: &str) -> bool {
    !pipes(job).is_empty()
}

/// Ends the processes that forward ports of a job or of its elements.
pub(super) async fn all(job: &str, printer: &Printer) -> Result<Exit, Failure> {
    let mut stopped = 0;
    for path in pipes(job) {
        if open(&path).and_then(|mut pipe| pipe.write_all(b"x")).is_ok() {
            let hangs = |_| Code::NotStopped.error("the process that forwards them does not end");
            timeout(CLOSED_WITHIN, reader_gone(&path)).await.map_err(hangs)?;
            stopped += 1;
        }
        best_effort::remove_file(&path);
    }

    if stopped == 0 {
        let told = format!("no port of job {job} is forwarded in the background");
        return Err(Code::NotRunning.error(told).into());
    }
    let answer = serde_json::json!({ "job": job, "stopped": stopped });
    printer.value(&answer, |_| format!("closed the forwarded ports of job {job}"))
}

async fn reader_gone(path: &Path) {
    let mut wait = Wait::new("forwarded ports to close", TRY_AGAIN / 10);
    while open(path).is_ok() {
        wait.pause().await;
    }
}

/// Fails if no process reads the pipe.
fn open(path: &Path) -> io::Result<File> {
    File::options().write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)
}

/// A home directory may be shared by several machines.
fn folder() -> io::Result<PathBuf> {
    Ok(StateFolder::Forwards.path().join(hostname::get()?))
}
