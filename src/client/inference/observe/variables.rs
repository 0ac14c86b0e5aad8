//! Finds the variables that the user has exported and that the code of a job names.

use std::collections::BTreeSet;
use std::path::Path;

use crate::client::inference::facts::{Value, Variable};
use crate::client::job::JobOptions;
use crate::client::project::Project;
use crate::client::project::outgoing::is_secret_variable;
use crate::fs::lexical::normalized;

/// Variables that describe a machine or a login, or that a node sets for each task.
const OF_MACHINES: &str = "_ BROWSER COLORTERM COLUMNS CPATH CUDA_HOME CUDA_PATH CUDA_ROOT \
    CUDA_VISIBLE_DEVICES CURL_CA_BUNDLE DISPLAY EDITOR GOPATH GOROOT HF_HOME HOME HOSTNAME IFS \
    JAVA_HOME LANG LIBRARY_PATH LINES LOGNAME MAIL MANPATH MODULEPATH OLDPWD PAGER PATH \
    PKG_CONFIG_PATH PS1 PWD PYTHONHOME REQUESTS_CA_BUNDLE SHELL SHLVL TERM TMPDIR TMUX TORCH_HOME \
    USER USERNAME VIRTUAL_ENV VISUAL";
const STARTS_OF_MACHINES: &str =
    "BASH_ CONDA_ DBUS_ DYLD_ GPUVINE_ LC_ LD_ MAMBA_ NVIDIA_ PYENV_ SLURM_ SSH_ SSL_ XDG_";
const ENDS_OF_MACHINES: &str = "_CACHE_DIR _IFNAME _PROXY _proxy";

/// These describe a machine only if their value is a path: `TEMP` may be a temperature.
const ENDS_OF_FOLDERS: &str = "TEMP TMP _CACHE";

/// These may describe a machine or a task, or be a setting: `RANK` may be that of an adapter.
const DOUBTFUL: &str = "CC CXX HOST LANGUAGE LOCAL_RANK MASTER_ADDR MASTER_PORT NODE_RANK \
    OMP_NUM_THREADS PORT RANK WORLD_SIZE";

const PYTHONPATH: &str = "PYTHONPATH";

/// Python reads `PYTHONPATH` by itself, so that variable counts if the job `runs_code`.
pub(super) fn exported(
    named: &BTreeSet<String>,
    options: &JobOptions,
    project: Option<&Project>,
    runs_code: bool,
) -> Vec<Variable> {
    let is_set = |name: &str| {
        let mut words = options.env.iter().map(|word| word.as_encoded_bytes());
        words.any(|word| word.split(|byte| *byte == b'=').next() == Some(name.as_bytes()))
    };
    let all = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));

    let mut variables = Vec::new();
    for (name, value) in all.filter(|(name, _)| !is_set(name)) {
        if name == PYTHONPATH {
            if runs_code
                && let Some(value) = project.and_then(|project| within_project(&value, project))
            {
                variables.push(Variable { name, value: Value::Plain(value) });
            }
        } else if named.contains(&name) && !is_of_machine(&name, &value) {
            let value = match value {
                _ if DOUBTFUL.split_whitespace().any(|known| name == known) => Value::Doubtful,
                _ if is_secret_variable(&name, &value) => Value::Secret,
                _ => Value::Plain(value),
            };
            variables.push(Variable { name, value });
        }
    }
    variables.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    variables
}

fn is_of_machine(name: &str, value: &str) -> bool {
    OF_MACHINES.split_whitespace().any(|known| name == known)
        || STARTS_OF_MACHINES.split(' ').any(|start| name.starts_with(start))
        || ENDS_OF_MACHINES.split(' ').any(|end| name.ends_with(end))
        || value.starts_with('/') && ENDS_OF_FOLDERS.split(' ').any(|end| name.ends_with(end))
}

/// The folders of a search path that are in the project. A node may have the project at another
/// path, so the way from the start of the command follows each absolute path.
fn within_project(search_path: &str, project: &Project) -> Option<String> {
    let start = project.root.join(&project.folder);
    let mut folders = Vec::new();
    for folder in search_path.split(':').filter(|folder| !folder.is_empty()) {
        if let Ok(inside) = normalized(&start.join(folder)).strip_prefix(&project.root) {
            folders.push(folder.to_owned());
            let way = Path::new(".").join(project.way_up()).join(inside);
            folders.extend(folder.starts_with('/').then(|| way.display().to_string()));
        }
    }
    (!folders.is_empty()).then(|| folders.join(":"))
}
