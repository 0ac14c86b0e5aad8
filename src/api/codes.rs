//! The codes of all errors, and their HTTP statuses. Neither ever changes.

use hyper::StatusCode;

use super::ApiError;

/// The value of [`ApiError::code`]. Do not rename a variant, because that would change its code.
///
/// `docs/reference/errors.md` is generated from the comments. "Command line:" marks the codes that
/// the daemon never sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr)]
#[cfg_attr(test, derive(strum::VariantArray))]
#[strum(serialize_all = "snake_case", const_into_str)]
pub(crate) enum Code {
    /// The audit log of admin actions is full.
    ActsFull,
    /// Several jobs match.
    AmbiguousJob,
    /// Several users serve the name, its owner has changed, or the service has several models.
    AmbiguousService,
    /// The daemon cannot write results as this user.
    AnotherUser,
    /// The indexes of an array are invalid, or an array cannot have these options.
    BadArray,
    /// A value is not base64.
    BadBase64,
    /// The condition in `where` is invalid.
    BadCondition,
    /// The time of `--restart-on node-loss` is out of range.
    BadContactLimit,
    /// The cursor is not one that the daemon has returned.
    BadCursor,
    /// The `data` of a submission is invalid.
    BadData,
    /// A hash cannot be read.
    BadHash,
    /// The image of a submission is invalid.
    BadImage,
    /// The name of a job is invalid.
    BadName,
    /// The request has an invalid node id, or asks the node to forward a request to itself.
    BadNode,
    /// A job on several nodes cannot have these options.
    BadNodes,
    /// The `notify` of a submission is invalid.
    BadNotify,
    /// A parameter of the request is invalid. The message names the parameter.
    BadParameter,
    /// The priority is out of range, or above the user's limit.
    BadPriority,
    /// The job cannot have this range of GPU counts.
    BadRange,
    /// The request cannot be read.
    BadRequest,
    /// The description of a service, or the list of services that a job calls, is invalid.
    BadService,
    /// A job that shares its GPUs cannot have these options, or does not name its GPU memory.
    BadShare,
    /// `stream` is not `stdout`, `stderr` or `both`.
    BadStream,
    /// A time cannot be read.
    BadTime,
    /// The time limit is invalid, or longer than the job may run.
    BadTimeLimit,
    /// The name of an environment variable is empty or contains `=`.
    BadVariable,
    /// The process cannot become a job. The message says why.
    CannotAdopt,
    /// Command line: `gpuvine web` or `gpuvine connect` cannot use its port.
    CannotListen,
    /// The arguments and variables of the job are too large.
    CommandTooLong,
    /// Command line: The connection to the daemon broke.
    ConnectionLost,
    /// The events after the cursor are gone.
    CursorExpired,
    /// Command line: The daemon cannot be reached.
    DaemonUnreachable,
    /// The job has ended.
    Ended,
    /// Any other failure.
    Failed,
    /// A process inside a job can use the API only for that job.
    FromATask,
    /// The node cannot read the history of its GPUs.
    HistoryUnreadable,
    /// Command line: A signal has ended the command.
    Interrupted,
    /// Command line: A local file cannot be used.
    Io,
    /// The request names an array, but needs one element.
    IsArray,
    /// The command would remove your own machine from the mesh.
    IsOwn,
    /// Command line: The job, or the connection to the job, is lost.
    Lost,
    /// The member that asks may not see the jobs of the mesh. Only other nodes get this error.
    MayNotSee,
    /// This node may not submit jobs, because it lacks the role `submit`.
    MayNotSubmit,
    /// The name of a GPU model is too long.
    ModelTooLong,
    /// The name of a job is too long.
    NameTooLong,
    /// The node cannot give access to the running job.
    NoAccess,
    /// Another node cannot be reached.
    NoAnswer,
    /// The submission has no command.
    NoCommand,
    /// The files are not there.
    NoFiles,
    /// The job has no directory of its own, because it runs in a directory of its node.
    NoFolder,
    /// The job cannot be requeued, because it is not detached, has `--no-requeue`, is a whole
    /// array, or has run too often.
    NoRequeue,
    /// Command line: The results could not be received.
    NoResults,
    /// The stored git commits of jobs cannot be used.
    NoRevision,
    /// Command line: The job has no SSH server.
    NoSsh,
    /// The job has no attempt with this number.
    NoSuchAttempt,
    /// The array has no element with this index.
    NoSuchElement,
    /// This node knows no such job.
    NoSuchJob,
    /// The route does not exist. The daemon may be older than its client.
    NoSuchPath,
    /// Command line: There is no secret with this name.
    NoSuchSecret,
    /// No service has this name or model.
    NoSuchService,
    /// The mesh knows no such ticket.
    NoSuchTicket,
    /// The mesh knows no such user. For `gpuvine events --user`, the user has no known job.
    NoSuchUser,
    /// The request needs an admin, root, or two nodes that belong to the same user. A service also
    /// refuses users who are not in its `--allow` with this code.
    NotAllowed,
    /// The request needs an array.
    NotAnArray,
    /// Command line: Files could not be copied.
    NotCopied,
    /// The request works only for a detached job.
    NotDetached,
    /// The expulsion is refused.
    NotExpelled,
    /// Command line: Ports could not be forwarded.
    NotForwarded,
    /// The ticket cannot be made.
    NotInvited,
    /// `gpuvine lost` is refused, because the node still answers or no other server is up.
    NotLost,
    /// The request needs elements that ran together on one node.
    NotOneTask,
    /// The daemon has just started, and does not know the mesh yet. Repeat the request.
    NotReady,
    /// The job has not started yet.
    NotRunning,
    /// Command line: The files of the job could not be sent.
    NotSent,
    /// Command line: The daemon has not come up, or was not admitted, after `gpuvine start`.
    NotStarted,
    /// Command line: The daemon has not ended after `gpuvine leave`.
    NotStopped,
    /// The change could not be saved to disk.
    NotStored,
    /// This node does not accept the job. The message says why.
    NotTakenOn,
    /// The node refuses the new program, or is already in an upgrade.
    NotUpgraded,
    /// Only waiting jobs can be held.
    NotWaiting,
    /// The request names a part of a job, but needs the whole job.
    NotWhole,
    /// The job, the service or the files belong to another user.
    NotYours,
    /// An argument, a variable or a directory contains a NUL byte.
    NulByte,
    /// Command line: The daemon is too old for the request. Restart the daemon after an upgrade.
    OldDaemon,
    /// Command line: A part of the output is missing.
    OutputIncomplete,
    /// Nothing listens on the port.
    PortClosed,
    /// The port belongs to another job.
    PortOfOther,
    /// The reason for draining a node is too long.
    ReasonTooLong,
    /// Command line: The job was rejected.
    Rejected,
    /// The paths of the results are too long.
    ResultsTooLong,
    /// There are too many connections to services.
    ServiceBusy,
    /// The service was not ready in time, keeps failing, or was stopped.
    ServiceUnavailable,
    /// Command line: The configuration of `ssh` could not be installed.
    SshConfig,
    /// The daemon is stopping.
    Stopping,
    /// Command line: A request or a file is too large for `gpuvine connect` or `gpuvine web`.
    TooLarge,
    /// A submission has too many jobs in `after`, or a request cancels too many jobs.
    TooManyJobs,
    /// Command line: `gpuvine web` already forwards as many ports as it can.
    TooManyPorts,
    /// Too many clients read output through this node.
    TooManyReaders,
    /// The caller has too many open requests or connections.
    TooManyRequests,
    /// The submission has too many result paths, or too many earlier jobs have results to deliver.
    TooManyResults,
    /// The submission has too many retries.
    TooManyRetries,
    /// The submission has both `chdir` and `files`.
    TwoDirectories,
    /// The route answers with a stream, and needs the `Connection` and `Upgrade` headers.
    UpgradeRequired,
    /// Command line: The usage or the configuration is wrong.
    Usage,
    /// Command line: A command of Slurm fails with Slurm's own message.
    Verbatim,
    /// Command line: `gpuvine web` or `gpuvine connect` does not answer under this host name.
    WrongHost,
    /// Command line: The key for `gpuvine web` or `gpuvine connect` is missing or wrong.
    WrongKey,
    /// Command line: `gpuvine web` or `gpuvine connect` does not accept requests from this web
    /// page.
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
