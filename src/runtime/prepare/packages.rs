//! Installs Python packages with uv, into an environment of the task's own.
//!
//! The environments are in the cache of the job's user, next to uv's own cache. So uv links files
//! instead of copying them. The elements of an array share an environment.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use super::places::Place;
use super::{PrepareError, cuda, os, run, value};
use crate::model::grant::Refusal;
use crate::runtime::account::Account;
use crate::runtime::environment::{PATH, Variable};
use crate::runtime::processes::MARK;
use crate::runtime::programs::{find_program, is_for_this_machine};
use crate::runtime::protocol::Start;

/// Where installers put programs of one user, in the home directory.
const OF_USER: [&str; 2] = [".local/bin", ".cargo/bin"];

/// The folder in a project where uv is, if the node has none. Its name begins like those of files
/// that never travel.
pub(crate) const INSTALLER: &str = ".gpuvine-uv";

/// The uv of this machine, as a program of this account with these variables finds it.
pub(crate) fn find_installer(env: &[Variable], account: Option<&Account>) -> Option<PathBuf> {
    let path = value(env, "PATH").unwrap_or_else(|| PATH.as_ref());
    // Several users may share the home directory of an account.
    let home = value(env, "HOME").map(Path::new).filter(|_| account.is_none());
    let of_user = home.iter().flat_map(|home| OF_USER.map(|it| home.join(it)));
    let path = std::env::join_paths(std::env::split_paths(path).chain(of_user)).ok()?;
    find_program("uv".as_ref(), &path)
}

/// Finds uv, if this node can run a task that needs these packages.
pub(super) fn installer(start: &Start, list: &[u8]) -> Result<PathBuf, Refusal> {
    let (list, env) = (Path::new(os(list)), &start.env);
    let has_gpus = value(env, "GPUVINE_GPUS").is_some_and(|gpus| !gpus.is_empty());
    if let Some(folder) = start.command.chdir.as_ref().filter(|_| has_gpus && is_lock(list)) {
        cuda::check(&Path::new(os(folder)).join(list))?;
    }
    let sent = || {
        let sent = start.data.iter().find(|data| data.at == INSTALLER.as_bytes())?;
        let file = Path::new(os(&start.folder)).join(sent.place()).join("uv");
        is_for_this_machine(&file).then_some(file)
    };
    find_installer(env, start.account.as_ref()).or_else(sent).ok_or_else(|| {
        let how = match start.account {
            Some(_) => "install it there in /usr/local/bin",
            None => "run `pipx install uv` there",
        };
        let why = format!(
            "it has no uv, which installs Python packages: {how}, or submit the job with \
             `--deps none`"
        );
        Refusal::CannotStart { why, elsewhere: true }
    })
}

/// Installs the packages that a file lists, unless that was done for an earlier element of the same
/// array. Returns the command that runs the command line `line` with them.
pub(super) fn install(
    uv: &OsStr,
    cache: &Path,
    list: &Path,
    line: &[OsString],
) -> Result<(Command, Place), PrepareError> {
    let array = std::env::var_os("GPUVINE_ARRAY_ID");
    let name = array.clone().or_else(|| std::env::var_os(MARK)).unwrap_or_default();
    let mut place = Place::take(cache, name)?;
    let environment = place.folder.join("venv");
    let mut variables = variables(cache, &environment);
    if !place.is_ready {
        for mut command in steps(uv, &environment, list, array.is_some()) {
            command.envs(variables.iter().cloned());
            // Otherwise uv leaves a lock file among the files of the task, and reads settings that
            // other users may have written.
            command.env("TMPDIR", &place.folder).env("XDG_CONFIG_HOME", &place.folder);
            let output = run(&mut command, described(list))?;
            if !output.status.success() {
                let what = format!("install the packages of {}", list.display());
                return Err(PrepareError::new(what, &output));
            }
        }
    }
    place.share()?;
    if std::env::var_os("GPUVINE_GPUS").is_some_and(|gpus| !gpus.is_empty())
        && let Some(why) = cuda::check_installed(&environment)
    {
        return Err(PrepareError::Node { what: "use its GPUs for this job".into(), why });
    }
    if array.is_some() {
        // `uv run` would install the project of this element for all.
        variables.push(("UV_NO_SYNC", "1".into()));
    }
    let (program, arguments) = line.split_first().ok_or_else(|| io::Error::other("it is empty"))?;
    let mut command = Command::new(program);
    command.args(arguments).envs(variables);
    Ok((command, place))
}

fn variables(cache: &Path, folder: &Path) -> Vec<(&'static str, OsString)> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = [folder.join("bin")].into_iter().chain(std::env::split_paths(&path));
    let path = std::env::join_paths(folders).unwrap_or(path);
    vec![
        ("PATH", path),
        ("VIRTUAL_ENV", folder.into()),
        // `uv run` and `uv sync` in the task use it, too.
        ("UV_PROJECT_ENVIRONMENT", folder.into()),
        ("UV_CACHE_DIR", cache.join("uv").into()),
        ("UV_PYTHON_INSTALL_DIR", cache.join("python").into()),
    ]
}

/// The calls of uv that install what a file lists.
fn steps(uv: &OsStr, folder: &Path, list: &Path, is_shared: bool) -> Vec<Command> {
    let call = |words: &[&str], last: &OsStr| {
        let mut command = Command::new(uv);
        command.arg("--quiet").args(words).arg(last);
        command
    };
    let parent = list.parent().unwrap_or_else(|| "".as_ref());
    if list.extension().is_some_and(|extension| extension == "py") {
        return vec![call(&["sync", "--active", "--script"], list.as_os_str())];
    }
    if !is_lock(list) {
        let name = list.file_name().unwrap_or_default();
        let mut steps = [
            call(&["venv"], folder.as_os_str()),
            call(&["pip", "install", "--requirements"], name),
        ];
        // Paths in the list are relative to it.
        steps.iter_mut().for_each(|step| _ = step.current_dir(Path::new(".").join(parent)));
        return steps.into();
    }
    let mut sync = call(&["sync"], "--locked".as_ref());
    if is_shared {
        // An editable project would be the copy of the first task.
        sync.arg("--no-editable");
    }
    // Otherwise uv finds the project as `uv run` does: the command may start in a part of it.
    if parent.components().any(|it| it != Component::ParentDir) {
        sync.arg("--project").arg(parent);
    }
    vec![sync]
}

fn is_lock(list: &Path) -> bool {
    list.file_name().is_some_and(|name| name == "uv.lock")
}

/// For the user, while uv installs what a file lists.
fn described(list: &Path) -> String {
    let text = is_lock(list).then(|| fs::read_to_string(list).ok()).flatten();
    let count = text.map_or_else(String::new, |text| {
        let count = text.lines().filter(|line| *line == "[[package]]").count();
        // One of them is the project.
        match count.saturating_sub(1) {
            1 => ", 1 package".to_owned(),
            count => format!(", {count} packages"),
        }
    });
    format!("{}{count}", list.display())
}
