//! Exit codes and errors of the command line.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::ExitCode;

use crate::api::client::ClientError;
use crate::api::{ApiError, JobStatus, JobView};

/// How the program ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Success.
    Done,
    /// Failure.
    Failed,
    /// Ctrl-C. The program ends by that signal, too, so that a shell also ends the loop around it.
    Interrupted,
    /// The exit code of the task.
    Task(u8),
    /// Wrong usage or configuration.
    Usage,
    /// Cannot connect to the daemon.
    Unreachable,
}

impl Exit {
    /// How a program ends that waited for a job.
    pub(crate) fn of(job: &JobView) -> Self {
        match job.exit_code {
            Some(code) => Self::Task(u8::try_from(code).unwrap_or(255)),
            // The job did not run. 130 is the exit code of a program that Ctrl-C interrupted.
            None if job.state == JobStatus::Cancelled => Self::Task(130),
            None => Self::Failed,
        }
    }

    /// How a program ends after a signal.
    pub(crate) fn after_signal(signal: u8) -> Self {
        if signal == 2 { Self::Interrupted } else { Self::Task(128 + signal) }
    }

    /// The exit code.
    pub(crate) fn code(self) -> ExitCode {
        if self == Self::Interrupted {
            // Does not return.
            let _ = signal_hook::low_level::emulate_default_handler(signal_hook::consts::SIGINT);
        }
        ExitCode::from(match self {
            Self::Done => 0,
            Self::Failed => 1,
            Self::Interrupted => 130,
            Self::Task(code) => code,
            Self::Usage => 2,
            Self::Unreachable => 3,
        })
    }
}

/// An error that ends the program.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The exit code.
    pub(crate) exit: Exit,
    /// What is printed.
    pub(crate) error: ApiError,
}

impl Failure {
    /// Wrong usage.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { exit: Exit::Usage, error: ApiError::new("usage", message) }
    }

    /// An error with all its causes in the message.
    pub(crate) fn because(code: &str, error: impl Into<anyhow::Error>) -> Self {
        ApiError::new(code, format!("{:#}", error.into())).into()
    }

    /// Adds a hint: what the user can do about it.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.error.hints.push(hint.into());
        self
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Api(error) => error.into(),
            ClientError::ConnectionFailed(_) => Self::because("connection_lost", error),
            ClientError::Unreachable { ref socket, ref source }
                if source.kind() == std::io::ErrorKind::PermissionDenied =>
            {
                let told = format!("no permission to use the daemon's socket {}", socket.display());
                let error = ApiError::new("daemon_unreachable", told);
                Self { exit: Exit::Unreachable, error }.hint(match group_of(socket) {
                    _ if is_private(socket) => {
                        "only its owner can use it: start your own daemon with `gpuvine start`, or \
                         one for all users with `sudo gpuvine start`"
                            .into()
                    }
                    Some(group) => format!(
                        "join the group {group}: `sudo usermod -aG {group} USER`, then log in \
                         again"
                    ),
                    None => "ask its owner to give your group access".into(),
                })
            }
            ClientError::Unreachable { .. } => Self {
                exit: Exit::Unreachable,
                ..Self::because("daemon_unreachable", error)
            }
            .hint(
                "start it with `gpuvine start` or `gpuvine up`, or choose another node with --dir",
            ),
        }
    }
}

/// Whether a socket is that of a daemon without root, which serves only its own user.
fn is_private(socket: &Path) -> bool {
    socket.metadata().is_ok_and(|found| found.mode() & 0o077 == 0)
}

/// The group that can use a socket. `None` if it is the group of root.
fn group_of(socket: &Path) -> Option<String> {
    let gid = std::fs::metadata(socket).ok()?.gid();
    let group = nix::unistd::Group::from_gid(gid.into()).ok()??;
    (gid != 0).then_some(group.name)
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self { exit: Exit::Failed, error }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::because("io", error)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::because("failed", error)
    }
}
