//! The codes of all errors, and their HTTP statuses. Neither ever changes.

use hyper::StatusCode;

use super::ApiError;

/// The value of [`ApiError::code`]. `docs/reference/errors.md` has the meaning of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr)]
#[cfg_attr(test, derive(strum::VariantArray))]
#[strum(serialize_all = "snake_case", const_into_str)]
pub(crate) enum Code {
    ActsFull,
    AmbiguousJob,
    AmbiguousService,
    AnotherUser,
    BadArray,
    BadBase64,
    BadCondition,
    BadContactLimit,
    BadCursor,
    BadData,
    BadHash,
    BadImage,
    BadName,
    BadNode,
    BadNodes,
    BadNotify,
    BadParameter,
    BadPriority,
    BadRange,
    BadRequest,
    BadService,
    BadShare,
    BadStream,
    BadTime,
    BadTimeLimit,
    BadVariable,
    CannotAdopt,
    CannotListen,
    CommandTooLong,
    ConnectionLost,
    CursorExpired,
    DaemonUnreachable,
    Ended,
    Failed,
    FromATask,
    HistoryUnreadable,
    Interrupted,
    Io,
    IsArray,
    IsOwn,
    Lost,
    MayNotSee,
    MayNotSubmit,
    ModelTooLong,
    NameTooLong,
    NoAccess,
    NoAnswer,
    NoCommand,
    NoFiles,
    NoFolder,
    NoRequeue,
    NoResults,
    NoRevision,
    NoSsh,
    NoSuchAttempt,
    NoSuchElement,
    NoSuchJob,
    NoSuchPath,
    NoSuchSecret,
    NoSuchService,
    NoSuchTicket,
    NoSuchUser,
    NotAllowed,
    NotAnArray,
    NotCopied,
    NotDetached,
    NotExpelled,
    NotForwarded,
    NotInvited,
    NotLost,
    NotOneTask,
    NotReady,
    NotRunning,
    NotSent,
    NotStarted,
    NotStopped,
    NotStored,
    NotTakenOn,
    NotUpgraded,
    NotWaiting,
    NotWhole,
    NotYours,
    NulByte,
    OldDaemon,
    OutputIncomplete,
    PortClosed,
    PortOfOther,
    ReasonTooLong,
    Rejected,
    ResultsTooLong,
    ServiceBusy,
    ServiceUnavailable,
    SshConfig,
    Stopping,
    TooLarge,
    TooManyJobs,
    TooManyPorts,
    TooManyReaders,
    TooManyRequests,
    TooManyResults,
    TooManyRetries,
    TwoDirectories,
    UpgradeRequired,
    Usage,
    Verbatim,
    WrongHost,
    WrongKey,
    WrongOrigin,
}

impl Code {
    /// An error with this code, and without hints.
    pub(crate) fn error(self, message: impl Into<String>) -> ApiError {
        ApiError::new(self.into(), message)
    }

    /// The status from the daemon, and that from the server of the page.
    const fn statuses(self) -> (u16, u16) {
        match self {
            Self::FromATask | Self::MayNotSubmit | Self::NotAllowed | Self::NotYours => (403, 400),
            Self::NoSuchJob | Self::NoSuchService => (404, 404),
            Self::NoSuchElement | Self::NoSuchPath => (404, 400),
            Self::NoFiles => (400, 404),
            Self::AmbiguousJob | Self::AmbiguousService => (409, 400),
            Self::ServiceBusy => (429, 429),
            Self::UpgradeRequired => (426, 400),
            Self::NoAnswer => (502, 503),
            Self::ServiceUnavailable | Self::Stopping => (503, 503),
            Self::NotReady | Self::TooManyReaders | Self::TooManyRequests => (503, 400),
            Self::ConnectionLost | Self::DaemonUnreachable => (400, 503),
            _ => (400, 400),
        }
    }
}

impl ApiError {
    /// `None` for a code that only a later version knows.
    pub(crate) fn known_code(&self) -> Option<Code> {
        self.code.parse().ok()
    }

    pub(crate) fn is(&self, code: Code) -> bool {
        self.known_code() == Some(code)
    }

    /// The status with which the daemon answers.
    pub(crate) fn status(&self) -> StatusCode {
        let (of_daemon, _) = self.known_code().unwrap_or(Code::Failed).statuses();
        StatusCode::from_u16(of_daemon).unwrap_or(StatusCode::BAD_REQUEST)
    }

    /// The status with which the server of the page answers.
    #[doc(hidden)]
    pub fn status_on_page(&self) -> StatusCode {
        let (_, of_page) = self.known_code().unwrap_or(Code::Failed).statuses();
        StatusCode::from_u16(of_page).unwrap_or(StatusCode::BAD_REQUEST)
    }
}

/// Error code of a submission to a daemon that has just started and does not know the mesh yet.
/// Clients retry.
pub const NOT_READY: &str = Code::NotReady.into_str();

/// Error code of requests about a job that this node does not know.
pub const NO_SUCH_JOB: &str = Code::NoSuchJob.into_str();

/// Error code of requests about an element that an array does not have.
pub const NO_SUCH_ELEMENT: &str = Code::NoSuchElement.into_str();

/// Error code of a request to another node that does not answer.
pub const NO_ANSWER: &str = Code::NoAnswer.into_str();

/// Error code of access to a job that has ended.
pub const ENDED: &str = Code::Ended.into_str();

/// Error code of access to a job that has not started yet.
pub const NOT_RUNNING: &str = Code::NotRunning.into_str();

/// Error code of access to a port of a job on which nothing listens.
pub const PORT_CLOSED: &str = Code::PortClosed.into_str();

/// Error code of a change that the disk does not store.
pub const NOT_STORED: &str = Code::NotStored.into_str();

/// Error code of requests with an abbreviated job id that matches several jobs.
pub const AMBIGUOUS_JOB: &str = Code::AmbiguousJob.into_str();

/// Error code of every request to a daemon that is stopping.
pub const STOPPING: &str = Code::Stopping.into_str();

#[cfg(test)]
mod tests {
    use strum::VariantArray as _;

    use super::*;

    /// This also fails if a variant is renamed, which would change its code.
    #[test]
    fn the_manual_has_each_code_with_its_status() {
        let manual = include_str!("../../docs/reference/errors.md");
        let rows: Vec<Vec<&str>> = manual.lines().map(|line| line.split(" | ").collect()).collect();
        for error in Code::VARIANTS.iter().map(|code| code.error("")) {
            let quoted = format!("`{}`", error.code);
            let row = rows.iter().find(|row| row.len() > 1 && row[0].contains(&quoted));
            let status = row.map(|row| row[1].parse().unwrap_or(400));
            assert_eq!(status, Some(error.status().as_u16()), "{quoted}");
        }
    }
}
