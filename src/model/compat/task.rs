//! The options of a task that have no field in the released [`TaskSpec`].

use std::collections::BTreeMap;
use std::marker::PhantomData;

use data_encoding::BASE64;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sha2::{Digest as _, Sha256};

use super::variables::{
    CALLS, DATA_PATHS, LATER, PLAN, PREEMPTIBLE, PROJECT_DIR, REFRESH, RESULTS, SERVES,
    TELL_WRITTEN, USES_STEPS, VENV, option_name,
};
use crate::model::array::Indexes;
use crate::model::cbor;
use crate::model::data::HubModel;
use crate::model::image::RegistryLogin;
use crate::model::pipeline::Plan;
use crate::model::results::Wanted;
use crate::model::service::ServiceSpec;
use crate::model::service_call::Pass;
use crate::model::sharing::CommandId;
use crate::model::signed::Signed;
use crate::model::sweep::Sweep;
use crate::model::task::TaskSpec;
use crate::model::terms::GRACE_SECS_MAX;

/// What a job asks of its executor, besides the fields of [`TaskSpec`].
///
/// Each option of 0.2 has a variable of its own, and is marked `serde(skip)`. A new option is a
/// field with `#[serde(skip_serializing_if = "cbor::is_default")]`, and needs no other code here.
/// The executor and the supervisor get it, but no process of the task does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TaskOptions {
    /// Set if the task is preemptible: the seconds that it has to save its work.
    #[serde(skip)]
    pub(crate) grace_secs: Option<u32>,
    /// Whether the node installs the task's packages again, as with `--refresh`.
    #[serde(skip)]
    pub(crate) refreshes: bool,
    /// Set if the task runs the keeper of a job's steps.
    #[serde(skip)]
    pub(crate) steps: Option<Steps>,
    /// The paths that data outside of the project has on the user's machine, by its place in the
    /// project.
    #[serde(skip)]
    pub(crate) data_paths: BTreeMap<String, String>,
    /// The paths that single files outside of the project have on the user's machine, by the place
    /// of the data that has the file.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) file_paths: BTreeMap<String, String>,
    /// The results and the inferred inputs that are outside of the project on the user's machine.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) outside_paths: Vec<OutsidePath>,
    /// Whether the supervisor names the files that the task has written where no download finds
    /// them.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) names_leftovers: bool,
    /// The places of the data whose changes are results, because no option has called it data.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) kept_data: Vec<ByteBuf>,
    /// The variables of Slurm that the task does not get, because its code tests for them.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) unset_variables: Vec<String>,
    /// Whether every Python of the task gets `launch.py`, and not only that of its environment.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) adapts_python: bool,
    /// Whether a script of the job starts a launcher that connects its nodes.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) has_launcher: bool,
    /// Set if gpuvine, and not the user, has set `HF_HUB_OFFLINE`. The node removes that variable
    /// if the Hub would give the task the same commits of these models.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) hub_models: Vec<HubModel>,
    /// The user's limit on open files, if it is higher than usual.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) open_files: Option<u64>,
    /// The user's login at the registry of the task's image. It is a secret.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) registry_login: Option<RegistryLogin>,
    /// Replaces the entry point of the task's image. An empty text removes it.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) entry_point: Option<String>,
    /// Set by the executor: whether the task only downloads packages for a waiting job.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) only_downloads: bool,
    /// Set by the executor: whether the task ends where its command would begin.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) only_prepares: bool,
    /// Set by the executor: whether the mesh has a node with another kind of processor.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) has_other_architectures: bool,
    /// Set if the job repeats some elements of an array: all indexes of that array. Scripts divide
    /// their work by the number of elements, so the task's variables describe the whole array.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) whole_array: Option<Indexes>,
    /// Set if the job has `--each`.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) sweep: Option<Sweep>,
    /// Set if the job has `--share` without a size.
    #[serde(skip_serializing_if = "cbor::is_default")]
    pub(crate) measured_command: Option<CommandId>,
    /// The path that the project has on the user's machine, as the job claims.
    #[serde(skip)]
    pub(crate) project_dir: Option<ByteBuf>,
    /// The place of the user's virtual environment in the project.
    #[serde(skip)]
    pub(crate) venv: Option<ByteBuf>,
    /// Set if the job has results, which the node keeps until its user has them.
    #[serde(skip)]
    pub(crate) results: Option<ResultFiles>,
    /// Whether the supervisor names the written files on the task's standard error. An attached
    /// client asks for that, because a question to the node after each job would slow it down.
    #[serde(skip)]
    pub(crate) tells_written: bool,
    /// Set if the task is a replica of a service.
    #[serde(skip)]
    pub(crate) serves: Option<ServiceSpec>,
    /// One pass for each service that the task calls.
    #[serde(skip)]
    pub(crate) calls: Option<Encoded<Vec<Signed<Pass>>>>,
    /// The jobs whose results the task starts with, and the paths that it shares.
    #[serde(skip)]
    pub(crate) plan: Option<Encoded<Signed<Plan>>>,
}

/// A path outside of the project that the command expects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutsidePath {
    /// Where the job has it, from the top of its project.
    pub(crate) place: String,
    /// Its absolute path on the user's machine.
    pub(crate) path: String,
    /// How the command writes it, such as `../logs` or `~/logs`.
    pub(crate) spelling: String,
}

/// What the steps of a job may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Steps {
    /// They may start processes on all nodes of the job.
    OnAllNodes,
    /// They may do the same, and the task also asks to use the API as its account.
    InPlace,
    /// The nodes of the job cannot start processes on each other.
    OnOwnNode,
}

/// Which files of a task are its results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResultFiles {
    Named(Wanted),
    /// The job does not say which. The Python package submits such jobs.
    Unnamed,
}

/// A value that is decoded only when it is needed, because decoding checks its signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Encoded<T>(Vec<u8>, PhantomData<T>);

impl<T: Serialize + DeserializeOwned> Encoded<T> {
    pub(crate) fn new(value: &T) -> Self {
        Self(to_base64(value), PhantomData)
    }

    /// The value, unless it is damaged or has a wrong signature.
    pub(crate) fn decode(&self) -> Option<T> {
        from_base64(&self.0)
    }
}

impl TaskOptions {
    /// Finds the options among the variables of a job. A value that cannot be read counts as
    /// missing.
    pub(crate) fn read(
        variables: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Self {
        let mut values = BTreeMap::new();
        let mut later = BTreeMap::<String, ciborium::Value>::new();
        for (name, value) in variables {
            match option_name(name.as_ref()) {
                None => {}
                // The client and the daemon each add the options that they know.
                Some(LATER) => {
                    later.append(&mut from_base64(value.as_ref()).unwrap_or_default());
                }
                // The first path counts, so that `-e` can replace the one that the client adds.
                Some(PROJECT_DIR) if values.contains_key(PROJECT_DIR) => {}
                Some(name) => _ = values.insert(name, value.as_ref().to_vec()),
            }
        }
        from_fields::<Self>(later).with_released(values)
    }

    /// Sets the options that have variables of their own.
    fn with_released(mut self, mut values: BTreeMap<&str, Vec<u8>>) -> Self {
        let mut take = |name| values.remove(name);
        self.grace_secs = take(PREEMPTIBLE).as_deref().and_then(read_grace);
        self.refreshes = take(REFRESH).is_some();
        self.steps = take(USES_STEPS).as_deref().map(Steps::read);
        self.data_paths = take(DATA_PATHS).as_deref().and_then(from_json).unwrap_or_default();
        self.project_dir = take(PROJECT_DIR).map(ByteBuf::from);
        self.venv = take(VENV).map(ByteBuf::from);
        self.results = take(RESULTS).as_deref().map(ResultFiles::read);
        self.tells_written = take(TELL_WRITTEN).is_some();
        self.serves = take(SERVES).as_deref().and_then(from_base64);
        self.calls = take(CALLS).map(|value| Encoded(value, PhantomData));
        self.plan = take(PLAN).map(|value| Encoded(value, PhantomData));
        self
    }

    /// The plan, if it has a valid signature.
    pub(crate) fn verified_plan(&self) -> Option<Signed<Plan>> {
        self.plan.as_ref()?.decode()
    }

    /// The variables that carry the options which are set.
    pub(crate) fn variables(&self) -> Vec<(ByteBuf, ByteBuf)> {
        let flag = |is_set: bool| is_set.then(|| b"1".to_vec());
        let later = Some(to_base64(self)).filter(|later| *later != to_base64(&Self::default()));
        let values = [
            (PREEMPTIBLE, self.grace_secs.map(|secs| secs.to_string().into_bytes())),
            (REFRESH, flag(self.refreshes)),
            (USES_STEPS, self.steps.map(|steps| steps.word().into())),
            (DATA_PATHS, (!self.data_paths.is_empty()).then(|| to_json(&self.data_paths))),
            (PROJECT_DIR, self.project_dir.clone().map(ByteBuf::into_vec)),
            (VENV, self.venv.clone().map(ByteBuf::into_vec)),
            (RESULTS, self.results.as_ref().map(ResultFiles::value)),
            (TELL_WRITTEN, flag(self.tells_written)),
            (SERVES, self.serves.as_ref().map(to_base64)),
            (CALLS, self.calls.clone().map(|calls| calls.0)),
            (PLAN, self.plan.clone().map(|plan| plan.0)),
            (LATER, later),
        ];
        let variable = |(name, value): (&str, Option<Vec<u8>>)| {
            Some((ByteBuf::from(name), ByteBuf::from(value?)))
        };
        values.into_iter().filter_map(variable).collect()
    }
}

impl Steps {
    fn read(word: &[u8]) -> Self {
        let mut special = [Self::InPlace, Self::OnOwnNode].into_iter();
        special.find(|steps| steps.word().as_bytes() == word).unwrap_or(Self::OnAllNodes)
    }

    const fn word(self) -> &'static str {
        match self {
            Self::OnAllNodes => "1",
            Self::InPlace => "in-place",
            Self::OnOwnNode => "on-own-node",
        }
    }
}

impl ResultFiles {
    fn read(value: &[u8]) -> Self {
        from_json(value).map_or(Self::Unnamed, Self::Named)
    }

    fn value(&self) -> Vec<u8> {
        match self {
            Self::Named(wanted) => to_json(wanted),
            Self::Unnamed => b"outcomes".to_vec(),
        }
    }
}

impl TaskSpec {
    /// The options that its variables carry.
    pub(crate) fn options(&self) -> TaskOptions {
        TaskOptions::read(self.env.iter().map(|(name, value)| (name, value)))
    }

    /// Adds the options that are set, and keeps all others.
    pub(crate) fn add_options(&mut self, options: &TaskOptions) {
        self.env.extend(options.variables());
    }

    /// Replaces all its options.
    pub(crate) fn set_options(&mut self, options: &TaskOptions) {
        self.env.retain(|(name, _)| option_name(name).is_none());
        self.add_options(options);
    }

    /// Set if the task is preemptible: the seconds that it has to save its work.
    #[doc(hidden)]
    pub fn grace_secs(&self) -> Option<u32> {
        let (_, value) = self.env.iter().rfind(|(name, _)| name == PREEMPTIBLE.as_bytes())?;
        read_grace(value)
    }

    /// Set if the job has `--share` without a size.
    #[doc(hidden)]
    pub fn measured_command(&self) -> Option<CommandId> {
        self.options().measured_command
    }

    /// Gives the task `--share` without a size.
    #[doc(hidden)]
    #[must_use]
    pub fn with_measured_share(mut self) -> Self {
        let files = self.files.as_ref().map(|files| files.manifest);
        let hash = Sha256::digest(cbor::encode(&(&self.args, &self.env, &self.chdir, files)));
        let measured_command =
            hash.first_chunk().map(|start| CommandId(u32::from_le_bytes(*start)));
        self.add_options(&TaskOptions { measured_command, ..TaskOptions::default() });
        self
    }

    /// Makes the task preemptible or not, whatever variables it has inherited from another job.
    #[doc(hidden)]
    #[must_use]
    pub fn with_grace(mut self, grace_secs: Option<u32>) -> Self {
        self.env.retain(|(name, _)| name != PREEMPTIBLE.as_bytes());
        self.add_options(&TaskOptions { grace_secs, ..TaskOptions::default() });
        self
    }
}

/// A struct with those of these fields that this version can read. A later version may have more
/// values for a field.
pub(super) fn from_fields<T: DeserializeOwned + Default>(
    mut fields: BTreeMap<String, ciborium::Value>,
) -> T {
    let decode = |fields: Vec<(&String, &ciborium::Value)>| {
        cbor::decode::<T>(&cbor::encode(&BTreeMap::from_iter(fields))).ok()
    };
    if fields.is_empty() {
        return T::default();
    }
    fields.retain(|name, value| decode(vec![(name, value)]).is_some());
    decode(fields.iter().collect()).unwrap_or_default()
}

fn read_grace(value: &[u8]) -> Option<u32> {
    Some(str::from_utf8(value).ok()?.parse::<u32>().ok()?.min(GRACE_SECS_MAX))
}

fn to_base64(value: &impl Serialize) -> Vec<u8> {
    BASE64.encode(&cbor::encode(value)).into_bytes()
}

fn from_base64<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    cbor::decode(&BASE64.decode(value).ok()?).ok()
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

fn from_json<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    serde_json::from_slice(value).ok()
}
