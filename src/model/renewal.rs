//! How a home keeps its waiting requests in the controller's queue, a page at a time.

use serde::{Deserialize, Serialize};

use super::id::{Attempt, JobId};
use super::request::WaitReason;
use super::resource_request::ResourceRequest;

/// Most jobs on one page.
pub const PAGE_MAX: usize = 256;

/// Tells the versions of a request apart. Only its home computes it; the controller compares it.
pub type Fingerprint = u64;

/// A page, or the answer to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Renewal {
    /// Home to controller: these requests still wait.
    Page(Page),
    /// Controller to home: the page with this number has arrived. The requests of these jobs are
    /// missing, or are other versions.
    Missing(u64, Vec<JobId>),
}

/// Requests that have a place in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Page {
    /// Repeated in the answer.
    pub number: u64,
    /// The requests that the controller should have.
    pub listed: Vec<(JobId, Attempt, Fingerprint)>,
    /// Those that it has called missing, each with the reason to wait that the home shows.
    pub whole: Vec<(ResourceRequest, Fingerprint, WaitReason)>,
}
