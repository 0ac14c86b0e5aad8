//! What was observed on the user's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::requirement::Requirement;
use crate::client::project::outgoing::Secrecy;
use crate::client::project::{Project, Unasked};
use crate::results::earlier::recent::Recent;

/// Words in the names of the options and the folders for results.
pub(super) const OF_RESULTS: &str = "checkpoint checkpoints ckpt ckpts dest exp experiment \
    experiments export log logdir logging logs mlruns multirun out outdir output outputs result \
    results run runs save saved savedir saves tensorboard wandb work workdir";

/// The same for data.
pub(super) const OF_DATA: &str = "annotations corpus data datadir dataroot dataset datasets \
    features images input inputs labels pretrained";

#[derive(Clone, Debug, Default)]
pub(in crate::client) struct Facts {
    /// `None` if nothing is inferred for the job.
    pub(super) project: Option<Project>,
    /// The project's list of packages, relative to the folder in which the command starts.
    pub(super) list: Option<PathBuf>,
    /// Whether the command seems to run Python, or a script or a program of the project.
    pub(in crate::client) runs_code: bool,
    pub(super) is_service: bool,
    /// The name of a node before 0.4 that may get the job.
    pub(in crate::client) old_node: Option<String>,
    /// How many inputs the options name.
    pub(super) data_count: usize,
    /// The words of the command, and of the scripts that it runs.
    pub(super) words: Vec<String>,
    pub(super) environment: Option<Environment>,
    pub(super) listed: Listed,
    /// `None` if only a node can tell which torch the list installs.
    pub(super) torch: Option<ListedTorch>,
    /// Set if the user's environment takes the place of a script's `# /// script` comment.
    pub(in crate::client) script: Option<ScriptComment>,
    /// The place of the user's virtual environment in the project.
    pub(super) venv: Option<PathBuf>,
    pub(super) assumptions: Assumptions,
    /// The paths that the job would not get by itself.
    pub(super) candidates: Vec<Candidate>,
    /// The exported variables that the code names, except for those that an option sets.
    pub(super) variables: Vec<Variable>,
    /// The files that are sent although git does not track them and they may have keys.
    pub(in crate::client) untracked_keys: Vec<String>,
    /// Without those that `--out` names, and those that git ignores.
    pub(super) unasked: Unasked,
    /// What the latest jobs without `--out` have left on nodes.
    pub(in crate::client) recent: Recent,
    /// Whether the job is sent weights that git neither tracks nor ignores.
    pub(super) has_untracked_weights: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Variable {
    pub(super) name: String,
    pub(super) value: Value,
}

#[derive(Clone, Debug)]
pub(super) enum Value {
    Plain(String),
    /// It looks like a secret.
    Secret,
    /// It may describe the user's machine, or be a setting of the code.
    Doubtful,
}

#[derive(Clone, Debug)]
pub(in crate::client) struct ScriptComment {
    /// The script, relative to the folder in which the command starts.
    pub(super) file: PathBuf,
    pub(super) packages: BTreeSet<String>,
}

/// A virtual environment, or one of conda.
#[derive(Clone, Debug, Default)]
pub(super) struct Environment {
    /// For the user, such as `.venv`.
    pub(super) name: String,
    /// Such as `3.12`.
    pub(super) python: String,
    /// By their normalized names.
    pub(super) packages: BTreeMap<String, Package>,
    pub(super) conda: Option<Conda>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Package {
    pub(super) version: String,
    pub(super) requires: Vec<Requirement>,
    pub(super) origin: Origin,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Origin {
    #[default]
    Index,
    Conda,
    /// A git repository at a commit, or an archive on a web server. The URL has no login.
    Url(String),
    Local(LocalPackage),
    /// A file or a folder that is gone, or that may not be sent.
    Unavailable,
}

/// A folder or a wheel on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LocalPackage {
    pub(super) path: PathBuf,
    pub(super) is_folder: bool,
    pub(super) is_editable: bool,
    /// Whether it is among the files of the project.
    pub(super) is_sent: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Conda {
    pub(super) versions: BTreeMap<String, String>,
    /// The packages that the user has asked conda for.
    pub(super) requested: BTreeSet<String>,
    pub(super) channels: Vec<String>,
    /// Whether this machine has micromamba, which it can send to a node that lacks it.
    pub(super) has_installer: bool,
}

/// What the project's list of packages installs.
#[derive(Clone, Debug, Default)]
pub(super) struct Listed {
    pub(super) kind: ListKind,
    pub(super) requirements: Vec<Requirement>,
    /// The folders and wheels that it installs, each with its extras.
    pub(super) paths: BTreeMap<PathBuf, Vec<String>>,
    /// Its lines with URLs.
    pub(super) urls: String,
    /// For `uv.lock`: the requirements of each extra and of each dependency group.
    pub(super) extras: BTreeMap<String, Vec<Requirement>>,
    pub(super) groups: BTreeMap<String, Vec<Requirement>>,
}

/// What the project's list of packages says about torch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ListedTorch {
    /// Its line for torch. The specifier is empty if it takes any version, or does not name torch.
    pub(super) requirement: Requirement,
    pub(super) source: TorchSource,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum TorchSource {
    #[default]
    Pypi,
    /// PyPI, but the list also pins the libraries of one build, as after `pip freeze`.
    Frozen,
    /// `uv.lock`, which decides alone.
    Lock,
    /// Conda, or an index of the list. With the build that the index is named after, such as
    /// `cu121`.
    Own(Option<String>),
}

/// The start-up code of a training that tests whether a variable of Slurm is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SlurmTest {
    pub(super) variable: &'static str,
    pub(super) file: String,
    /// Other code of the job that needs the value of the variable.
    pub(super) reader: Option<String>,
}

/// A line of a script that sets `CUDA_VISIBLE_DEVICES` to fixed numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeviceChoice {
    /// Such as `run.sh line 3`.
    pub(super) place: String,
    pub(super) devices: Vec<u32>,
}

/// What the code of a job assumes about its machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Assumptions {
    pub(super) slurm_tests: Vec<SlurmTest>,
    pub(super) device_choices: Vec<DeviceChoice>,
    /// Whether the code chooses GPUs, or starts a program that does.
    pub(super) chooses_devices: bool,
    /// The lines that activate an environment outside of the project, such as `run.sh line 2`.
    pub(super) outside_environments: Vec<String>,
    /// Whether the code starts a launcher that connects the nodes of a job.
    pub(super) has_launcher: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ListKind {
    #[default]
    None,
    Pip,
    Lock,
    Conda,
}

/// A file or a folder that the job may need.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidate {
    /// For the user. Outside of the project, it is spelled as in the command.
    pub(super) name: String,
    /// Absolute. A path in the project may be a link.
    pub(super) path: PathBuf,
    pub(super) location: Location,
    /// Set if the command names it, or if the code has its whole path outside of the project: the
    /// option or the setting before it, which may be empty.
    pub(super) option: Option<String>,
    pub(super) mention: Mention,
    /// `None` if it does not exist.
    pub(super) contents: Option<Contents>,
    pub(super) secrecy: Option<Secrecy>,
    /// Whether a job has written it, or a file in it.
    pub(super) is_downloaded: bool,
    /// Whether it is outside of the project, and in a place from which programs are run.
    pub(super) is_for_programs: bool,
}

/// How clearly the code or a configuration names a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Mention {
    #[default]
    None,
    /// By a word that may mean something else, or by its folder.
    Vague,
    Clear,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Location {
    /// In the project, where git ignores it.
    #[default]
    Ignored,
    /// In the project, as a link to this path outside.
    Linked(PathBuf),
    Outside,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Contents {
    pub(super) is_folder: bool,
    /// Whether a tool has filled the folder. Its files are not counted.
    pub(super) is_built: bool,
    pub(super) files: usize,
    pub(super) bytes: u64,
    /// Whether there are more files than were counted.
    pub(super) is_cut: bool,
    /// Whether it has files that no job has written.
    pub(super) has_own_files: bool,
    pub(super) has_data: bool,
    pub(super) has_weights: bool,
}
