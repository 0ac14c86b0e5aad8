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

/// `docs/reference/settings.md` is generated from the comments of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Extra {
    /// Whether programs in sandboxes and containers on this machine may use the daemon. They get no
    /// admin rights, and tasks are refused even with this setting.
    pub(crate) allow_sandboxes: bool,
    /// Whether `owner_accounts` also uses accounts that cannot log in.
    pub(crate) closed_accounts: bool,
    /// Further paths that the jobs of other users cannot see.
    #[serde(deserialize_with = "paths")]
    pub(crate) hidden_paths: Vec<PathSetting>,
    /// Whether `owner_accounts` hides `/run/user` from tasks. Default: `true`.
    pub(crate) hide_sessions: Option<bool>,
    /// How long the node keeps undelivered results, undelivered shared paths that no job needs, and
    /// unread output, e.g. `"90d"`. Default: forever.
    #[serde(deserialize_with = "some_duration")]
    pub(crate) keep_undelivered_for: Option<Duration>,
    /// How long a preemptible task runs before another job can preempt it. The time doubles after
    /// the first restart, and triples after further restarts.
    #[serde(deserialize_with = "some_duration")]
    pub(crate) least_run_time: Option<Duration>,
    /// Whether tasks with GPUs use NVIDIA's Multi-Process Service.
    pub(crate) mps: bool,
    /// Hidden paths that the jobs of other users may read, e.g. `["~/datasets"]`. With `:rw` after
    /// a path, they may also change it.
    #[serde(deserialize_with = "paths")]
    pub(crate) open_paths: Vec<PathSetting>,
    /// Whether only the owner's jobs run here while the node cannot isolate tasks. `allow_users`
    /// overrides this. If the key is missing, `gpuvine start` may ask. Default: `false`.
    pub(crate) require_isolation: Option<bool>,
    /// The time between SIGTERM and SIGKILL when the machine shuts down, and when a temporary node
    /// leaves. A value above 18 minutes is treated as 18 minutes.
    #[serde(deserialize_with = "some_duration")]
    pub(crate) shutdown_grace: Option<Duration>,
    /// The primary Unix group of tasks, if each user has a separate id. NFS servers often ignore
    /// the other groups.
    pub(crate) task_group: Option<String>,
    /// The ids of the nodes on which an account name means the same person as on this machine, or
    /// `["*"]` for all nodes. This applies to `owner_accounts`, and decides which jobs may see your
    /// files.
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
