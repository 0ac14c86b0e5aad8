//! Whether a job has agreed to interruptions, and what else decides its turn.

use serde::{Deserialize, Serialize};

use super::cbor::is_default;
pub use super::compat::terms::{CheckedNodes, Terms};
pub use super::compat::variables::PREEMPTIBLE;
use super::id::{GpuUuid, NodeId};
use super::requirements::{AvoidedNodes, Requirements, Unfit};
use super::sharing::Run;
use super::time::{Duration, WallTime};

/// The default and the highest value of `--grace`. Another job waits for so long.
pub const GRACE_SECS: u32 = 60;
/// See [`GRACE_SECS`].
pub const GRACE_SECS_MAX: u32 = 30 * 60;

/// A job is short if its time limit is at most this, and an array if those of all its elements are.
pub const SHORT: Duration = Duration::from_mins(15);

/// The default of the setting `least_run_time`.
pub const LEAST_RUN: Duration = Duration::from_mins(1);

/// Each restart adds the least run time once more, so that a job with a slow start gets ahead.
const LEAST_RUNS_MAX: u64 = 3;

/// What a request says about its job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct RequestTerms {
    /// Set if the job is preemptible: seconds between the signal and SIGKILL.
    pub(crate) grace_secs: Option<u32>,
    /// How long earlier attempts of a preemptible job have run.
    pub(crate) ran_secs: u32,
    /// How long the job has been in queues, also in those of earlier controllers.
    pub(crate) waited_mins: u32,
    /// Whether the request is for elements of a preemptible array.
    pub(crate) is_element: bool,
    /// Whether the request is for a replica of a service.
    pub(crate) is_replica: bool,
    /// Set if a node may refuse the job. Other jobs then give way only on these nodes.
    pub(crate) checked: Option<CheckedNodes>,
    pub(crate) requirements: Requirements,
    /// The nodes that the job gets only if no other node could run it.
    pub(crate) avoided: AvoidedNodes,
    /// The size of the array, if the request is for some of its elements.
    pub(crate) elements: u32,
    /// Set if the job has `--share` without a size.
    pub(crate) run: Option<Run>,
}

impl RequestTerms {
    /// Whether the job has agreed to give way.
    pub(crate) const fn is_preemptible(self) -> bool {
        self.grace_secs.is_some()
    }
}

/// What a lease says about its job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTerms {
    /// Set if the job is preemptible: seconds between the signal and SIGKILL.
    pub(crate) grace_secs: Option<u32>,
    /// The least run time of the task. The node sets it to 0 when that time has passed.
    pub(crate) protected_secs: u32,
    /// Whether the task was told to give way.
    pub(crate) gives_way: bool,
    /// Set if the job has `--share` without a size.
    pub(crate) run: Option<Run>,
}

impl LeaseTerms {
    /// The terms of a new lease, for a job that has run so often before.
    pub fn new(grace_secs: Option<u32>, least_run: Duration, restarts: u64) -> Self {
        let secs = least_run.as_secs().saturating_mul(restarts.min(LEAST_RUNS_MAX - 1) + 1);
        let protected_secs =
            grace_secs.map_or(0, |_| u32::try_from(secs.max(1)).unwrap_or(u32::MAX));
        Self { grace_secs, protected_secs, ..Self::default() }
    }

    /// The same terms for a task that may be a measured run.
    #[must_use]
    pub const fn with_run(self, run: Option<Run>) -> Self {
        Self { run, ..self }
    }

    /// Whether the job has agreed to give way.
    pub(crate) const fn is_preemptible(self) -> bool {
        self.grace_secs.is_some()
    }
}

impl From<RequestTerms> for Terms {
    fn from(terms: RequestTerms) -> Self {
        Self {
            grace_secs: terms.grace_secs,
            ran_secs: terms.ran_secs,
            waited_mins: terms.waited_mins,
            is_element: terms.is_element,
            is_replica: terms.is_replica,
            checked: terms.checked,
            requirements: terms.requirements,
            avoided: terms.avoided,
            elements: terms.elements,
            run: terms.run,
            ..Self::default()
        }
    }
}

impl From<LeaseTerms> for Terms {
    fn from(LeaseTerms { grace_secs, protected_secs, gives_way, run }: LeaseTerms) -> Self {
        Self { grace_secs, protected_secs, gives_way, run, ..Self::default() }
    }
}

/// What GPU time counts in the fair share: half, if its job is preemptible.
pub(crate) const fn fair_share_cost(time: u64, is_preemptible: bool) -> u64 {
    if is_preemptible { time / 2 } else { time }
}

/// After each hour, one of so many parts of a user's GPU time is forgotten. Half is then left after
/// seven days, as by Slurm's default.
pub(crate) const FORGOTTEN_PART: u32 = 243;

/// What a node says about an attempt, besides its grant, its reason to wait and its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Notice {
    /// To the executor: a job of this user needs what the task has. Without a name, another task of
    /// its job gives way. The executor decides.
    GiveWay(String),
    /// From the controller to the home.
    Standing(Standing),
    /// From the executor to the home. It names the job that users see.
    Unfit(Unfit),
}

/// What the rules of the queue mean for a waiting job.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// The GPUs that are reserved for it, if that keeps other jobs from starting.
    pub(crate) reserved: Vec<GpuUuid>,
    /// Since when. The home sets this.
    pub(crate) reserved_at: Option<WallTime>,
    /// The nodes on which jobs will give way to it, as soon as its home has asked those nodes.
    pub(crate) to_check: Vec<NodeId>,
    /// Whether it could not start even if all other jobs ended, because no node is open to it or
    /// because its time limit is above a cap. The home sets both.
    pub(crate) lacks_nodes: bool,
    pub(crate) exceeds_cap: bool,
    /// For people.
    pub(crate) note: String,
}

/// How often a job or its elements have given way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Interruptions {
    pub(crate) count: u32,
    pub(crate) last_at: WallTime,
}
