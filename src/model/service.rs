//! Services: what a user asks for, and what nodes tell each other about it.
//!
//! Each `gpuvine serve` makes a *version*. That is an array whose elements are the *replicas*. The
//! node of a replica has a *gate* before it, and the home of a version publishes a *listing*.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::cbor::{encode, is_default};
use super::exit_status::ExitStatus;
use super::id::{JobId, NodeId};
use super::mandate::Presented;
use super::request::Need;
use super::task::TaskId;
use super::text::{is_name, printable, shorten};

/// The value of `--allow` for every member.
pub const ALL: &str = "all";

/// Most replicas of a version, and most names in `--allow`.
pub const REPLICAS_MAX: u32 = 64;
const ALLOWED_MAX: usize = 64;

/// Most versions in a mesh. The listings of a home have to fit into one frame.
pub const VERSIONS_MAX: usize = 256;

/// Most models of a version, and most bytes in the name of one.
pub const MODELS_MAX: usize = 64;
pub const MODEL_NAME_MAX: usize = 200;

/// Most values of `--model` and of `--paths`, and most bytes in one such path.
const NAMED_MODELS_MAX: usize = 8;
const PATHS_MAX: usize = 16;
const PATH_MAX: usize = 100;

/// The longest of the times in a [`ServiceSpec`]: a year.
const SECS_MAX: u64 = 365 * 24 * 3_600;

/// The options of one `gpuvine serve`. The submitter signs them, so they never change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSpec {
    pub name: String,
    /// A version replaces those of the same owner and name that have a lower one.
    pub generation: u64,
    /// `None` if the node chooses the port.
    pub port: Option<u16>,
    /// The path that has to answer before a replica gets requests.
    pub ready: Option<String>,
    pub least: u32,
    pub most: u32,
    /// Open connections for which one replica is enough.
    pub concurrency: u32,
    pub idle_secs: u64,
    pub start_secs: u64,
    /// How long a connection may wait for a replica.
    pub wait_secs: u64,
    pub allow: Vec<String>,
    /// Whether two replicas would damage its data, also those of different versions.
    pub is_single: bool,
    /// The HTTP paths that others than the owner may call. Empty for the default.
    #[serde(skip_serializing_if = "is_default")]
    pub paths: Vec<String>,
    /// Its models, if its server does not list them.
    #[serde(skip_serializing_if = "is_default")]
    pub models: Vec<String>,
}

impl ServiceSpec {
    /// What a mandate says of it. It names each field, so that further ones do not change it.
    pub(crate) fn digest(&self) -> [u8; 32] {
        Sha256::digest(encode(&(&self.name, self.generation, &self.allow))).into()
    }

    /// Whether `--paths` has `/`.
    pub fn offers_all_paths(&self) -> bool {
        self.paths.iter().any(|path| path.trim_end_matches(['/', '*']).is_empty())
    }

    /// Whether it limits its paths or names its models. The gates of 0.2 would ignore both.
    pub fn names_offer(&self) -> bool {
        !self.models.is_empty() || !self.paths.is_empty() && !self.offers_all_paths()
    }

    /// # Errors
    /// A message for the user that names the wrong option.
    pub fn check(&self) -> Result<(), String> {
        let Self { name, least, most, .. } = self;
        let is_plain = |next: char| next.is_ascii_alphanumeric() || "._-".contains(next);
        let is_path = |path: &String| {
            path.starts_with('/')
                && path.len() <= 256
                && path.bytes().all(|it| it.is_ascii_graphic())
        };
        let is_offered = |path: &String| {
            let is_plain = !path.trim_end_matches('*').contains(['*', '?', '#']);
            is_path(path) && path.len() <= PATH_MAX && is_plain && !path.contains("/..")
        };
        let is_model = |model: &String| {
            (1..=MODEL_NAME_MAX).contains(&model.len()) && !model.contains(char::is_control)
        };
        let times = [self.idle_secs, self.start_secs, self.wait_secs];
        Err(if !is_name(name) || !name.chars().all(is_plain) || name.starts_with(['-', '.']) {
            let name = shorten(printable(name), 70);
            format!("--name {name}: use up to 64 letters, digits, `-`, `_` and `.`; example: chat")
        } else if least > most || !(1..=REPLICAS_MAX).contains(most) {
            format!(
                "--replicas {least}-{most}: the larger number comes last, and is 1 to {REPLICAS_MAX}"
            )
        } else if !self.ready.as_ref().is_none_or(is_path) {
            "--ready takes a path of up to 256 characters without spaces; example: /health".into()
        } else if self.allow.len() > ALLOWED_MAX || !self.allow.iter().all(|name| is_name(name)) {
            format!("--allow takes up to {ALLOWED_MAX} users or groups; example: bob,@vision")
        } else if let Some(path) = self.paths.iter().find(|path| !is_offered(path)) {
            format!(
                "--paths `{}`: write the beginning of a path as in a URL, without `?` or `..`, in \
                 up to {PATH_MAX} characters; example: /v1/chat,/docs",
                shorten(printable(path), 70)
            )
        } else if let Some(model) = self.models.iter().find(|model| !is_model(model)) {
            let model = shorten(printable(model), 70);
            format!("--model `{model}`: use one line of 1 to {MODEL_NAME_MAX} bytes")
        } else if self.paths.len() > PATHS_MAX || self.models.len() > NAMED_MODELS_MAX {
            format!("--paths takes up to {PATHS_MAX} paths, and --model {NAMED_MODELS_MAX} names")
        } else if !times.iter().all(|secs| (1..=SECS_MAX).contains(secs)) {
            "--idle, --start-timeout and --max-wait take a time from 1s to 365d".into()
        } else if self.concurrency == 0 {
            "--concurrency must be at least 1".into()
        } else {
            return Ok(());
        })
    }
}

/// A version as the record of its job has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    pub spec: ServiceSpec,
    /// What its latest ready replica was. A version is *proven* once this is set.
    pub server: Option<Server>,
    /// Cleared when a later replica has worked for a while.
    pub failure: Option<ReplicaFailure>,
}

impl Service {
    pub fn is_proven(&self) -> bool {
        self.server.is_some()
    }

    /// How many replicas have failed in a row.
    pub fn failures(&self) -> u32 {
        self.failure.as_ref().map_or(0, |failure| failure.count)
    }

    pub fn fail(&mut self, index: u32, cause: Cause) {
        self.failure =
            Some(ReplicaFailure { index, count: self.failures().saturating_add(1), cause });
    }
}

/// What a gate has found out about the program behind it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Server {
    pub is_http: bool,
    /// Whether it listens on all addresses, so that the network can bypass the gate.
    pub is_exposed: bool,
    /// Its answer to `/v1/models`, or the values of `--model`.
    pub models: Vec<String>,
    /// Whether it is a server for models, even if it has none yet.
    #[serde(skip_serializing_if = "is_default")]
    pub serves_models: bool,
    /// Whether it answers `/v1/models` only with a key.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_key: bool,
    /// Whether it also answers under other names than `localhost`.
    #[serde(skip_serializing_if = "is_default")]
    pub takes_any_host: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaFailure {
    /// The index of the replica in the array.
    pub index: u32,
    pub count: u32,
    pub cause: Cause,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    Ended(ExitStatus),
    NotReady,
    /// With the reason of a node, if one has given any.
    NotStarted(Option<String>),
}

/// What the home of a version wants of its array.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Steering {
    pub(crate) service: Service,
    /// How many replicas wait for GPUs, and with which priority.
    pub(crate) waiting: u32,
    pub(crate) priority: i8,
    /// The time limit of those replicas.
    pub(crate) time_limit_secs: Option<u64>,
    /// Whether those that wait already are withdrawn first, which forgets their refusals.
    pub(crate) renews: bool,
}

/// What a gate tells the home of its replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GateStatus {
    /// Set while the replica is ready.
    pub server: Option<Server>,
    /// Whether it refuses new connections. A gate never opens again.
    pub is_closed: bool,
    /// Open connections that carry one HTTP request, and other ones.
    pub requests: u32,
    pub sessions: u32,
    /// The most that were open at once since the last status.
    pub peak: u32,
    /// A port on which the replica listens, while nothing listens on the port that it was given.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) other_port: Option<u16>,
}

impl GateStatus {
    pub fn open(&self) -> u32 {
        self.requests.saturating_add(self.sessions)
    }

    pub fn accepts(&self) -> bool {
        self.server.is_some() && !self.is_closed
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// It pauses after a failure.
    Failing,
    Idle,
    Ready,
    Starting,
    /// It was stopped or replaced, and has not ended yet.
    Stopping,
    /// It waits for GPUs.
    Waiting,
}

/// What the home of a version tells all members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub job: JobId,
    /// Of two homes that list the job, the one with the higher epoch counts.
    pub epoch: u64,
    /// The name of the owner. It is a claim until `mandate` or the home's membership proves it.
    pub account: String,
    pub mandate: Option<Presented>,
    pub service: Service,
    pub state: ServiceState,
    /// The replicas that accept connections.
    pub ready: Vec<(NodeId, TaskId)>,
    /// How many replicas have GPUs, and the names of the nodes of those that run.
    pub placed: u32,
    pub nodes: Vec<String>,
    /// What its first replica needs, if the controller has no room for that.
    pub blocked: Option<Need>,
    /// Open and waiting connections.
    pub load: u32,
    /// Why it waits, for people.
    pub reason: Option<String>,
    /// A home of version 0.2 does not send this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) demand: Option<Demand>,
    /// See [`GateStatus::other_port`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) other_port: Option<u16>,
}

/// What the callers of a version need. It is only shown to people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Demand {
    /// How many replicas the home wants.
    pub(crate) wanted: u32,
    /// How many connections wait for a replica.
    pub(crate) waiting: u32,
    /// For how long connections have been waiting, or else how long the last wait took.
    pub(crate) wait_millis: Option<u64>,
}

impl Listing {
    /// Leaves out the numbers that change with each connection. The simulator compares the rest.
    #[must_use]
    pub fn without_load(self) -> Self {
        Self { load: 0, demand: None, ..self }
    }

    /// Orders the versions of a service, the newest last.
    pub fn rank(&self) -> (u64, JobId) {
        (self.service.spec.generation, self.job)
    }
}
