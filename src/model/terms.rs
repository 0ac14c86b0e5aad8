//! Whether a job has agreed to interruptions, and what else decides its turn.

use serde::{Deserialize, Serialize};

use super::cbor::is_default;
use super::id::GpuUuid;
use super::task::TaskSpec;
use super::time::{Duration, WallTime};

/// The variable with the seconds that a preemptible task has to save its work. A job's mandate
/// covers its variables, so no other node can make it preemptible.
pub const PREEMPTIBLE: &str = "GPUVINE_PREEMPTIBLE";

/// The default and the highest value of `--grace`. Another job waits for so long.
pub const GRACE_SECS: u32 = 60;
/// See [`GRACE_SECS`].
pub const GRACE_SECS_MAX: u32 = 30 * 60;

/// A job is short if its time limit is at most this.
pub const SHORT: Duration = Duration::from_mins(15);

/// The default of the setting `least_run_time`.
pub const LEAST_RUN: Duration = Duration::from_mins(1);

/// Each restart adds the least run time once more, so that a job with a slow start gets ahead.
const LEAST_RUNS_MAX: u64 = 3;

/// What a request or a lease says about its job.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(default)]
pub struct Terms {
    /// Set if the job is preemptible: seconds between the signal and SIGKILL.
    #[serde(skip_serializing_if = "is_default")]
    pub grace_secs: Option<u32>,
    /// In a request: how long earlier attempts of a preemptible job have run.
    #[serde(skip_serializing_if = "is_default")]
    pub ran_secs: u32,
    /// In a request: how long the job has been in queues, also in those of earlier controllers.
    #[serde(skip_serializing_if = "is_default")]
    pub waited_mins: u32,
    /// In a request: whether it is for elements of a preemptible array.
    #[serde(skip_serializing_if = "is_default")]
    pub is_element: bool,
    /// In a lease: its least run time. The node sets it to 0 when that has passed.
    #[serde(skip_serializing_if = "is_default")]
    pub protected_secs: u32,
    /// In a lease: whether the task was told to give way.
    #[serde(skip_serializing_if = "is_default")]
    pub gives_way: bool,
}

impl Terms {
    /// The terms of a new lease, for a job that has run so often before.
    pub fn of_lease(grace_secs: Option<u32>, least_run: Duration, restarts: u64) -> Self {
        let secs = least_run.as_secs().saturating_mul(restarts.min(LEAST_RUNS_MAX - 1) + 1);
        let protected_secs =
            grace_secs.map_or(0, |_| u32::try_from(secs.max(1)).unwrap_or(u32::MAX));
        Self { grace_secs, protected_secs, ..Self::default() }
    }

    /// Whether the job has agreed to give way.
    pub const fn is_preemptible(self) -> bool {
        self.grace_secs.is_some()
    }

    /// What GPU time of the job counts in the fair share: half, if it is preemptible.
    pub(crate) const fn cost(self, time: u64) -> u64 {
        if self.is_preemptible() { time / 2 } else { time }
    }
}

impl TaskSpec {
    /// See [`Terms::grace_secs`].
    #[doc(hidden)]
    pub fn grace_secs(&self) -> Option<u32> {
        let (_, value) = self.env.iter().rfind(|(name, _)| name == PREEMPTIBLE.as_bytes())?;
        Some(str::from_utf8(value).ok()?.parse::<u32>().ok()?.min(GRACE_SECS_MAX))
    }

    /// Makes it preemptible or not, whatever variables it has inherited from another job.
    #[doc(hidden)]
    #[must_use]
    pub fn with_grace(mut self, secs: Option<u32>) -> Self {
        self.env.retain(|(name, _)| name != PREEMPTIBLE.as_bytes());
        let bytes = |text: &str| text.as_bytes().to_vec().into();
        self.env.extend(secs.map(|secs| (bytes(PREEMPTIBLE), bytes(&secs.to_string()))));
        self
    }
}

/// What a controller says about an attempt, besides its grant and its reason to wait.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Notice {
    /// To the executor: a job of this user needs what the task has. Without a name, another task of
    /// its job gives way. The executor decides.
    GiveWay(String),
    /// To the home.
    Standing(Standing),
}

/// What the rules of the queue mean for a waiting job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// The GPUs that are reserved for it, if that keeps other jobs from starting.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) reserved: Vec<GpuUuid>,
    /// Since when. The home sets this.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) reserved_at: Option<WallTime>,
    /// For people.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) note: String,
}

/// How often a job or its elements have given way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Interruptions {
    pub(crate) count: u32,
    pub(crate) last_at: WallTime,
}
