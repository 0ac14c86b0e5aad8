//! A new job, as clients describe it.

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ExpectedEnd, NotifyEvent, NotifyUrl, Results, SubmitData};
use crate::model::cbor::is_default;
use crate::model::command_line::Details;
use crate::model::compat::task::TaskOptions;
use crate::model::contact::ContactLimit;
use crate::model::filter::Filter;
use crate::model::gpu_spec::GpuSpec;
use crate::model::machine_need::MachineNeed;
use crate::model::task::{Image, TimeLimit};

/// `POST /v1/jobs`: a new job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Submit {
    /// The job's name.
    pub name: String,
    /// Number of GPUs.
    pub gpus: u32,
    /// How many it can use, if that is more. It gets those that are free when it starts. Left out
    /// if unset, like `time_limit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus_most: Option<u32>,
    /// Part of the GPUs' model name.
    pub gpu_model: Option<String>,
    /// Minimum memory of each GPU in bytes.
    pub gpu_memory_bytes: Option<u64>,
    /// Run the command on so many nodes at the same time; `gpus` is for each. Left out if unset,
    /// like `time_limit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<u32>,
    /// If it fails on one of several nodes, let the others continue.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keep_going: bool,
    /// Run only on this node: a name or id.
    pub node: Option<String>,
    /// What else must be true of the GPUs and their node, e.g. `memory >= 80G & rack = a`. Left out
    /// if unset: daemons of earlier versions refuse it.
    #[serde(rename = "where", default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub filter: Option<Filter>,
    /// Whether it gets a node without other jobs, with all its GPUs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exclusive: bool,
    /// `{"cpus": N, "memory_bytes": N}`: what is kept for each task on its node.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(value_type = Object)]
    pub machine: MachineNeed,
    /// Whether it may share its GPUs with other jobs. It then gets `gpu_memory_bytes` of each.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
    /// The program and its arguments, each in base64 because they may not be valid UTF-8.
    pub args: Vec<String>,
    /// The command as its user typed it, if `args` have more than that. Encoded in the same way.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub typed: Vec<String>,
    /// Environment variables: names and values in base64.
    #[schema(value_type = Vec<Vec<String>>)]
    pub env: Vec<(String, String)>,
    /// Working directory on the node, in base64.
    pub chdir: Option<String>,
    /// Whether standard input is forwarded.
    pub stdin: bool,
    /// Whether the command gets a terminal. `gpuvine run --tty` shows how its input is written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub terminal: bool,
    /// Whether the job continues without its user. The answer is then its [`JobView`] instead of an
    /// attached stream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub detached: bool,
    /// A random number for a detached job. If the answer is lost, submit the job again with the
    /// same key: the daemon then answers with the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<u64>,
    /// How long the task may run. Left out if unset, like `where`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub time_limit: Option<TimeLimit>,
    /// Jobs with a higher priority come first, from -20 to 20. Left out if 0, like `where`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i8,
    /// Runs the command once for each of these indexes, e.g. `0-99%10`, as in Slurm. Only for
    /// detached jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
    /// Whether the job is held: it does not start before its user releases it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub held: bool,
    /// The job does not start before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin: Option<String>,
    /// The job starts only after these jobs of the same home and user.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<SubmitAfter>,
    /// How often a detached job is started again after it has failed, up to 20 times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// Starts a detached job again after its node was lost. The task ends itself after so many
    /// seconds without contact with its home, from 10 to 86,400.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>)]
    pub contact_limit: Option<ContactLimit>,
    /// The files that the command needs. `POST /v1/files/MANIFEST` sends them before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<SubmitFiles>,
    /// Folders that the command only reads, sent before in the same way. It then also has `files`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub data: Vec<SubmitData>,
    /// Files of a detached job that the daemon brings to its user when it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub results: Option<Results>,
    /// The file that lists the Python packages that the command needs, relative to its working
    /// directory, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packages: Option<String>,
    /// A manifest with only the program `uv`, sent before like `files`, for nodes that have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub installer: Option<String>,
    /// Runs the command in a container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub image: Option<Image>,
    /// Where to tell of its start and its end. Left out if unset, like `where`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<SubmitNotify>,
    /// What Slurm's commands show of it. Left out if unset, like `where`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(value_type = Object)]
    pub details: Details,
    /// Where it is submitted. A parameter of the request: earlier daemons refuse unknown fields.
    #[serde(skip)]
    pub directory: Option<String>,
}

impl Submit {
    /// Its GPUs, as `--gpus` names them.
    pub fn gpu_spec(&self) -> GpuSpec {
        let (model, memory_bytes) = (self.gpu_model.clone(), self.gpu_memory_bytes);
        GpuSpec { model, memory_bytes, count: self.gpus, most: self.gpus_most }
    }

    pub(crate) fn add_variable(&mut self, name: &[u8], value: &[u8]) {
        self.env.push((BASE64.encode(name), BASE64.encode(value)));
    }

    /// Adds the options that are set, and keeps all others.
    pub(crate) fn add_options(&mut self, options: &TaskOptions) {
        for (name, value) in options.variables() {
            self.add_variable(&name, &value);
        }
    }

    /// The options that its variables carry.
    pub(crate) fn options(&self) -> TaskOptions {
        let decode = |text: &String| BASE64.decode(text.as_bytes()).unwrap_or_default();
        TaskOptions::read(self.env.iter().map(|(name, value)| (decode(name), decode(value))))
    }
}

/// The files of a new job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubmitFiles {
    /// The BLAKE3 hash of their manifest, in hexadecimal digits.
    pub manifest: String,
    /// The folder in which the command starts, in base64; empty for the topmost one.
    pub folder: String,
}

/// Another job that has to end first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubmitAfter {
    /// Its id, the start of its id, its number or its name.
    pub job: String,
    /// How it has to end. Otherwise the new job never starts.
    #[schema(value_type = String)]
    pub end: ExpectedEnd,
}

/// The notifications of a new job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubmitNotify {
    /// Where the job's home posts them. `json+`, `ntfy+` or `slack+` before it names the format.
    #[schema(value_type = String)]
    pub url: NotifyUrl,
    /// The events; the start and the end if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on: Vec<NotifyEvent>,
}
