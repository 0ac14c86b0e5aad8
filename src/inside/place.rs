//! Finds out where the command of the task runs, and with which variables.
//!
//! Before it starts, packages may be installed for it, or it may get a container. Then it has more
//! than what the task began with.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::PathBuf;
use std::process::Command;

use crate::model::data::HUB_OFFLINE;

/// Variables that the preparation of a task changes. Most of them lead to installed packages.
const PREPARED: [&str; 14] = [
    HUB_OFFLINE,
    "PATH",
    "CONDA_DEFAULT_ENV",
    "CONDA_ENVS_PATH",
    "CONDA_PREFIX",
    "LD_LIBRARY_PATH",
    "MAMBA_ROOT_PREFIX",
    "PIP_INDEX_URL",
    "PIXI_CACHE_DIR",
    "PIXI_HOME",
    "VIRTUAL_ENV",
    "UV_PROJECT_ENVIRONMENT",
    "UV_CACHE_DIR",
    "UV_PYTHON_INSTALL_DIR",
];

/// The namespaces that a container may have, and the options of `nsenter` for them.
const NAMESPACES: [(&str, &str); 5] =
    [("user", "--user"), ("mnt", "--mount"), ("pid", "--pid"), ("ipc", "--ipc"), ("uts", "--uts")];

/// Marks the processes of a task.
const MARK: &str = "GPUVINE_TASK";

/// The first argument of the process that runs the command of a task in a terminal.
const TERMINAL: &[u8] = b"__terminal";

/// What a command in the task needs to be where the task's own command is.
#[derive(Debug)]
pub(super) enum CommandLocation {
    /// These variables besides those of this process.
    Here(Vec<(OsString, OsString)>),
    /// A container: one of its processes, and the variables there.
    Container(u32, Vec<(OsString, OsString)>),
}

impl CommandLocation {
    /// The place of the command with this process id. `None` if it will have a container that has
    /// not started yet.
    pub(super) fn of(command: &OsStr, has_container: bool) -> Option<Self> {
        if has_container {
            return container();
        }
        let command = command.to_string_lossy();
        let mut variables = environ(&in_terminal(&command).unwrap_or_else(|| command.to_string()));
        variables.retain(|(name, _)| PREPARED.iter().any(|prepared| name == prepared));
        Some(Self::Here(variables))
    }

    /// The path by which this process reaches a folder of the task's command. A container may have
    /// a `/tmp` of its own.
    pub(super) fn find(&self, folder: PathBuf) -> PathBuf {
        match self {
            Self::Container(process, _) if !folder.exists() => {
                format!("/proc/{process}/root{}", folder.display()).into()
            }
            _ => folder,
        }
    }

    /// A command that starts this program there.
    pub(super) fn command(&self, program: &OsStr) -> Command {
        match self {
            Self::Here(variables) => {
                let mut command = Command::new(program);
                // The list is empty if the variables of the task's command cannot be read.
                if !variables.is_empty() {
                    command.env_remove(HUB_OFFLINE);
                }
                command.envs(variables.iter().cloned());
                command
            }
            Self::Container(process, variables) => {
                let mut command = Command::new("/usr/bin/nsenter");
                command.arg("--target").arg(process.to_string());
                for (kind, option) in NAMESPACES {
                    let of =
                        |process: &str| fs::read_link(format!("/proc/{process}/ns/{kind}")).ok();
                    // It is an error to enter the same one again.
                    command.args((of("self") != of(&process.to_string())).then_some(option));
                }
                // A root on FUSE, as Apptainer makes it, cannot be opened from outside. It is that
                // of the mount namespace then.
                command
                    .args(fs::File::open(format!("/proc/{process}/root")).ok().map(|_| "--root"));
                command.args(["--wd", "--preserve-credentials", "--"]).arg(program);
                command.env_clear().envs(variables.iter().cloned());
                command
            }
        }
    }
}

/// The ids of all processes, in order.
fn processes() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut processes: Vec<u32> =
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    processes.sort_unstable();
    processes
}

/// The child of a process that only provides a terminal. Only that child has the packages.
fn in_terminal(process: &str) -> Option<String> {
    let line = fs::read(format!("/proc/{process}/cmdline")).ok()?;
    line.split(|byte| *byte == 0).nth(1).filter(|purpose| *purpose == TERMINAL)?;
    let parent = format!("\nPPid:\t{process}\n");
    processes().iter().map(u32::to_string).find(|other| {
        fs::read_to_string(format!("/proc/{other}/status")).is_ok_and(|it| it.contains(&parent))
    })
}

/// The container of this task: container engines set a variable in it.
fn container() -> Option<CommandLocation> {
    let own = std::env::var_os(MARK);
    processes().into_iter().find_map(|process| {
        let variables = environ(&process.to_string());
        let value = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| &it.1);
        let is_ours = value("container").is_some() && value(MARK) == own.as_ref();
        is_ours.then_some(CommandLocation::Container(process, variables))
    })
}

/// The variables with which a process was started.
fn environ(process: &str) -> Vec<(OsString, OsString)> {
    let bytes = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
    let entries = bytes.split(|byte| *byte == 0).filter_map(|entry| {
        let at = entry.iter().position(|byte| *byte == b'=')?;
        Some((OsStr::from_bytes(&entry[..at]).into(), OsString::from_vec(entry[at + 1..].into())))
    });
    entries.collect()
}
