//! Starts this program as a user of the machine, so that the daemon writes no files of theirs.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::api::{ApiError, Code, DELIVER};
use crate::config::Paths;
use crate::model::id::JobId;
use crate::model::results::Delivery;

#[derive(Clone, Debug)]
pub(super) struct AsUser {
    pub(super) paths: Paths,
    pub(super) program: PathBuf,
}

impl AsUser {
    /// Refuses a user that this daemon cannot become.
    pub(super) fn check(uid: Option<u32>) -> Result<u32, ApiError> {
        let own = rustix::process::geteuid();
        uid.filter(|uid| own.is_root() || *uid == own.as_raw()).ok_or_else(|| {
            let message = "the results cannot be written to your files: the daemon runs as \
                           another user";
            let hint = "leave out -d, or get them with `gpuvine pull` when the job has ended";
            Code::AnotherUser.error(message).hint(hint)
        })
    }

    /// The command of `cli/run/deliver.rs` for a job.
    pub(super) fn command(&self, job: JobId) -> Command {
        let mut program = Command::new(&self.program);
        // The command has another working directory than the daemon.
        let socket = &self.paths.socket;
        let socket = std::path::absolute(socket).unwrap_or_else(|_| socket.clone());
        program.arg("--dir").arg(&self.paths.dir).arg("--socket").arg(socket);
        program.arg(DELIVER).arg(job.to_string()).env_clear().current_dir("/");
        program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        program
    }

    /// Starts that command, and tells it for whom.
    pub(super) async fn start(mut command: Command, delivery: &Delivery) -> io::Result<Child> {
        let mut program = command.spawn()?;
        if let Some(mut input) = program.stdin.take() {
            input.write_all(&serde_json::to_vec(delivery)?).await?;
        }
        Ok(program)
    }
}
