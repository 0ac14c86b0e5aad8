//! Exit codes and errors of the command line.

use std::process::ExitCode;

use crate::api::{ApiError, Code, JobStatus, JobView};
use crate::client::{self, ErrorKind};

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
    /// The job continues without this program.
    Continues,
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
            // `EX_TEMPFAIL`. 124 means that a job has reached its own limit.
            Self::Continues => 75,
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
        client::Error::usage(message).into()
    }

    /// An error with all its causes in the message.
    pub(crate) fn because(code: Code, error: impl Into<anyhow::Error>) -> Self {
        client::Error::because(code, error).into()
    }

    /// Adds a hint: what the user can do about it.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.error.hints.push(hint.into());
        self
    }
}

impl<E: Into<client::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        let client::Error { kind, error } = error.into();
        let exit = match kind {
            ErrorKind::Failed => Exit::Failed,
            ErrorKind::Unreachable => Exit::Unreachable,
            ErrorKind::Usage => Exit::Usage,
        };
        Self { exit, error }
    }
}
