//! The settings of `config.toml` that [`Config`](super::Config) has no fields for. Programs build
//! that type with all its fields, so it cannot get more.

use serde::Deserialize;
use serde::de::{Deserializer, Error as _};

use super::privacy::{PathSetting, paths};
use crate::model::time::Duration;

/// The names of the fields of [`Extra`].
pub(super) const KEYS: [&str; 12] = [
    "allow_sandboxes",
    "closed_accounts",
    "hidden_paths",
    "hide_sessions",
    "keep_undelivered_for",
    "least_run_time",
    "mps",
    "open_paths",
    "require_isolation",
    "shutdown_grace",
    "task_group",
    "trust_accounts_of",
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Extra {
    /// Whether programs in sandboxes and containers may use the daemon.
    pub(crate) allow_sandboxes: bool,
    /// Whether `owner_accounts` includes accounts that cannot log in.
    pub(crate) closed_accounts: bool,
    /// Further paths that the jobs of other users cannot see.
    #[serde(deserialize_with = "paths")]
    pub(crate) hidden_paths: Vec<PathSetting>,
    /// Whether `owner_accounts` hides `/run/user` from tasks. `None` means yes.
    pub(crate) hide_sessions: Option<bool>,
    /// When results and output are removed although their user has not got them.
    #[serde(deserialize_with = "some_duration")]
    pub(crate) keep_undelivered_for: Option<Duration>,
    /// How long a preemptible task runs before it gives way to another job.
    #[serde(deserialize_with = "some_duration")]
    pub(crate) least_run_time: Option<Duration>,
    /// Whether tasks with GPUs use NVIDIA's Multi-Process Service.
    pub(crate) mps: bool,
    /// Paths that the jobs of other users can see, although they are in a hidden one.
    #[serde(deserialize_with = "paths")]
    pub(crate) open_paths: Vec<PathSetting>,
    /// Whether only the owner's jobs run here if tasks cannot be isolated. `None` means no, and
    /// lets `gpuvine start` ask.
    pub(crate) require_isolation: Option<bool>,
    /// How long tasks may save their work when the machine shuts down.
    #[serde(deserialize_with = "some_duration")]
    pub(crate) shutdown_grace: Option<Duration>,
    /// The first group of tasks with an id of their own. NFS servers often ignore the others.
    pub(crate) task_group: Option<String>,
    /// The ids of the nodes whose accounts are those of this machine, or `*` for all nodes.
    pub(crate) trust_accounts_of: Vec<String>,
}

pub(super) fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(from)?;
    humantime::parse_duration(&text).map_err(|_| {
        D::Error::custom(format!("\"{text}\" is not a duration; examples: \"10s\", \"2m\", \"7d\""))
    })
}

pub(super) fn some_duration<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Duration>, D::Error> {
    duration(from).map(Some)
}
