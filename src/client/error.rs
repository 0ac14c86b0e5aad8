//! Errors for the user of a front end.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::io::Errno;

use crate::api::client::ClientError;
use crate::api::{ApiError, Code};
use crate::config::{Paths, SYSTEM_DIR, SYSTEM_SOCKET};

/// What went wrong, and what the user can do about it.
#[derive(Debug)]
pub(crate) struct Error {
    pub(crate) kind: ErrorKind,
    pub(crate) error: ApiError,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    Failed,
    /// The daemon cannot be reached.
    Unreachable,
    /// The user has to change an option or a file.
    Usage,
}

impl Error {
    /// Wrong usage.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Usage, error: Code::Usage.error(message) }
    }

    /// An error with all its causes in the message.
    pub(crate) fn because(code: Code, error: impl Into<anyhow::Error>) -> Self {
        code.error(format!("{:#}", error.into())).into()
    }

    /// Adds a hint: what the user can do about it.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.error.hints.push(hint.into());
        self
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Api(error) => error.into(),
            ClientError::ConnectionFailed(_) => Self::because(Code::ConnectionLost, error),
            ClientError::Unreachable { ref socket, .. } if is_hidden_from_job(socket) => {
                let told = "this command runs inside a job, and a job cannot use the daemon";
                Self { kind: ErrorKind::Unreachable, error: Code::DaemonUnreachable.error(told) }
                    .hint("run it outside of the job; `exit` ends the shell of a job")
            }
            // The permissions of a file give EACCES. EPERM comes from a filter of system calls.
            ClientError::Unreachable { ref socket, ref source }
                if Errno::from_io_error(source) == Some(Errno::PERM) =>
            {
                let told = format!("a sandbox blocks the daemon's socket {}", socket.display());
                let error = Code::DaemonUnreachable.error(told);
                Self { kind: ErrorKind::Unreachable, error }.hint(
                    "its user can allow Unix sockets in the settings of the sandbox; jobs then \
                     run outside of the sandbox",
                )
            }
            ClientError::Unreachable { ref socket, ref source }
                if source.kind() == std::io::ErrorKind::PermissionDenied =>
            {
                let told = format!("no permission to use the daemon's socket {}", socket.display());
                let error = Code::DaemonUnreachable.error(told);
                Self { kind: ErrorKind::Unreachable, error }.hint(match group_of(socket) {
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
            ClientError::Unreachable { ref socket, .. } => {
                let hint = if socket == Path::new(SYSTEM_SOCKET) && Path::new(SYSTEM_DIR).exists() {
                    "the service of this machine is stopped: start it with `sudo gpuvine start`"
                } else if is_before_setup(socket) {
                    "this machine is in no mesh yet: create one with `gpuvine start --new`, join \
                     one with `gpuvine start --join TICKET`, or try `gpuvine demo`"
                } else {
                    "start it with `gpuvine start` or `gpuvine up`, or choose another node with \
                     --dir"
                };
                let error = match error.is_temporary() {
                    true => Code::DaemonUnreachable
                        .error(format!("{error}: no daemon is running"))
                        .into(),
                    false => Self::because(Code::DaemonUnreachable, error),
                };
                Self { kind: ErrorKind::Unreachable, ..error }.hint(hint)
            }
        }
    }
}

/// Whether this process belongs to a job, and has not been given a socket.
fn is_hidden_from_job(socket: &Path) -> bool {
    std::env::var_os("GPUVINE_JOB_ID").is_some()
        && (socket == Path::new(SYSTEM_SOCKET) || is_before_setup(socket))
}

/// Whether this is the user's default socket, and no daemon has ever run in the default folder.
fn is_before_setup(socket: &Path) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    let default = Paths::resolve(None, None, &|name| std::env::var_os(name), is_root);
    default.is_ok_and(|paths| paths.socket == socket && !paths.identity().exists())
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

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        Self { kind: ErrorKind::Failed, error }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::because(Code::Io, error)
    }
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Self {
        Self::because(Code::Failed, error)
    }
}

/// Says in plain words what is wrong with a number in an error of `clap`.
pub(crate) fn explain_numbers(text: &str) -> String {
    text.replace("invalid digit found in string", "it is not a number")
        .replace("cannot parse integer from empty string", "a number is missing")
        .replace("number too large to fit in target type", "the number is too large")
}
