//! Codes of errors that clients handle. They never change.

/// Error code of a submission to a daemon that has just started and does not know the mesh yet.
/// Clients retry.
pub const NOT_READY: &str = "not_ready";

/// Error code of requests about a job that this node does not know.
pub const NO_SUCH_JOB: &str = "no_such_job";

/// Error code of requests about an element that an array does not have.
pub const NO_SUCH_ELEMENT: &str = "no_such_element";

/// Error code of a request to another node that does not answer.
pub const NO_ANSWER: &str = "no_answer";

/// Error code of access to a job that has ended.
pub const ENDED: &str = "ended";

/// Error code of access to a job that has not started yet.
pub const NOT_RUNNING: &str = "not_running";

/// Error code of access to a port of a job on which nothing listens.
pub const PORT_CLOSED: &str = "port_closed";

/// Error code of a job that cannot be requeued.
pub(crate) const NO_REQUEUE: &str = "no_requeue";

/// Error code of a change that the disk does not store.
pub const NOT_STORED: &str = "not_stored";

/// Error code of requests with an abbreviated job id that matches several jobs.
pub const AMBIGUOUS_JOB: &str = "ambiguous_job";

/// Error code of every request to a daemon that is stopping.
pub const STOPPING: &str = "stopping";
