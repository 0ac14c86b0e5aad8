//! What a job tells its node about the Python environment on its user's machine.
//!
//! It is a file at the top of the job's project, so equal descriptions are stored once, and the
//! job's record stays small. Nodes before 0.4 ignore the file.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// These names begin like those of files that never travel back.
pub(crate) const ENVIRONMENT_FILE: &str = ".gpuvine-environment.json";

/// The empty lists of a job whose packages all come from its user's environment.
pub(crate) const PIP_LIST: &str = ".gpuvine-packages.txt";
pub(crate) const CONDA_LIST: &str = ".gpuvine-packages.yml";

pub(crate) const fn empty_list(is_for_conda: bool) -> &'static str {
    if is_for_conda { CONDA_LIST } else { PIP_LIST }
}

/// Names of Python packages are normalized as in PEP 503.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UserEnvironment {
    /// The version of Python, such as `3.12`.
    pub(crate) python: Option<String>,
    /// The versions that the job's list leaves open. They install nothing by themselves.
    pub(crate) versions: BTreeMap<String, String>,
    /// The whole versions, such as `2.12.1+cu126`, of a torch for GPUs that is not from PyPI, and
    /// of the packages that are built for it. Nodes before 0.5 ignore them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) builds: BTreeMap<String, String>,
    /// The packages whose versions the list restricts.
    pub(crate) restricted: BTreeSet<String>,
    /// Whether the list asks for versions or packages that the environment does not have.
    pub(crate) differs_from_list: bool,
    /// The packages of an index that are installed besides the list.
    pub(crate) unlisted: BTreeSet<String>,
    /// What those packages, and the unlisted ones that they need, require directly. If a package
    /// does not exist for the node, its requirements are installed in its place.
    pub(crate) requires: BTreeMap<String, BTreeSet<String>>,
    /// The unlisted packages that may be built from source.
    pub(crate) buildable: BTreeSet<String>,
    /// The packages that come from no index.
    pub(crate) direct: Vec<DirectPackage>,
    /// For `uv.lock`: the installed extras and dependency groups.
    pub(crate) extras: Vec<String>,
    pub(crate) groups: Vec<String>,
    /// Conda packages and their versions, besides those of a conda list.
    pub(crate) conda: BTreeMap<String, String>,
    pub(crate) channels: Vec<String>,
    /// The whole environment, if the user has installed it in another way than from the list. It
    /// takes the place of a list that the node cannot install.
    pub(crate) without_list: Option<Box<Self>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DirectPackage {
    pub(crate) name: String,
    pub(crate) source: PackageSource,
}

/// Paths start at the top of the project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PackageSource {
    Url(String),
    Path(String),
    Editable(String),
}

impl PackageSource {
    /// Whether the source always has the same code. A git URL names a commit, but a server may get
    /// another wheel under the same URL.
    pub(crate) fn is_fixed(&self) -> bool {
        matches!(self, Self::Url(url) if url.starts_with("git+") || url.contains("#sha256="))
    }
}

/// The name of a package in the form in which installers compare names.
pub(crate) fn normalized_name(name: &str) -> String {
    let parts: Vec<_> = name.split(['-', '_', '.']).filter(|part| !part.is_empty()).collect();
    parts.join("-").to_ascii_lowercase()
}

/// Splits a requirement such as `torch>=2` after the name of its package.
pub(crate) fn split_name(requirement: &str) -> (&str, &str) {
    let end =
        requirement.find(|letter: char| !letter.is_ascii_alphanumeric() && !"-_.".contains(letter));
    requirement.split_at(end.unwrap_or(requirement.len()))
}
