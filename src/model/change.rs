//! Changes of a job after its submission.

use serde::{Deserialize, Serialize};

use super::cbor::is_default;
use super::command_line::StepView;
use super::service::Steering;

/// How often a job, or an element of an array, can be requeued. Its record names each attempt.
pub(crate) const REQUEUES_MAX: usize = 200;

/// The longest time limit, about a century. The clock of a supervisor could overflow.
#[cfg(feature = "daemon")]
pub(crate) const SECS_MAX: u64 = u32::MAX as u64;

/// New values for a job that has not ended. What is missing stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "daemon", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct JobChange {
    /// Its time limit, counted from its start; 0 for none.
    #[serde(skip_serializing_if = "is_default")]
    pub time_limit_secs: Option<u64>,
    /// Its priority.
    #[serde(skip_serializing_if = "is_default")]
    pub priority: Option<i8>,
    /// What Slurm's commands show as `Nice`.
    #[serde(skip_serializing_if = "is_default")]
    pub nice: Option<i32>,
    /// Its name.
    #[serde(skip_serializing_if = "is_default")]
    pub name: Option<String>,
    /// How many elements of an array may run at once; 0 for any number.
    #[serde(skip_serializing_if = "is_default")]
    pub at_once: Option<u32>,
    /// The steps that it has run.
    #[serde(skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "daemon", schema(value_type = Option<Vec<Object>>))]
    pub steps: Option<Vec<StepView>>,
    /// The most memory that its script has used.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_rss_bytes: Option<u64>,
    /// Only the home of a service sets this.
    #[serde(skip)]
    pub(crate) steering: Option<Box<Steering>>,
    /// Whether the job becomes a detached one. Without holders, its `gpuvine run` is only told.
    #[serde(skip)]
    pub(crate) detaches: bool,
}

impl JobChange {
    /// The change of `gpuvine detach`.
    #[doc(hidden)]
    pub fn detach() -> Self {
        Self { detaches: true, ..Self::default() }
    }
}

/// What a home tells the node of a running task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TaskChange {
    /// End it so that its job starts again. Of a batch, only the element with this index.
    Requeue(Option<u32>),
    /// It has this time limit in seconds, or none.
    TimeLimit(Option<u64>),
}
