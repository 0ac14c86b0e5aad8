//! Runs a task's command in a container.
//!
//! The engine gets the image and makes the container. The command enters it like a process that
//! joins it later, so that its input, output, signals and end are those of any other command.
//! Docker cannot be used: its containers belong to a service of root, and others cannot enter them.

mod apptainer;
mod own_program;
mod podman;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::places::InstallFolder;
use super::{PrepareError, cdi, os, value};
use crate::model::compat::variables::PROJECT_DIR;
use crate::model::grant::Refusal;
use crate::model::task::{IMAGE_FOLDER, Image};
use crate::runtime::environment::PROGRAM;
use crate::runtime::environment::network::CERTIFICATES;
use crate::runtime::os::processes::MARK;
use crate::runtime::os::programs::find_program;
use crate::runtime::protocol::Start;
use crate::runtime::storage::task_folders::{SHORT_PATH, SHORT_PATHS, WORK};

/// Exists if the node has GPUs of NVIDIA. Simulated ones need nothing.
const NVIDIA: &str = "/dev/nvidiactl";

/// The same under WSL.
const WSL: &str = "/dev/dxg";

const PODMAN: &str = "podman";

/// Images in files, which can be a part of the project.
const ARCHIVES: [&str; 2] = ["docker-archive:", "oci-archive:"];

/// A container to run.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Container {
    /// The path of podman or Apptainer.
    engine: PathBuf,
    image: Image,
    /// Variables of the node that it does not get.
    unset: Vec<String>,
    /// The names of its GPUs for podman.
    gpus: Vec<String>,
    /// The memory that is kept for the task; 0 if it may use all of the node.
    #[serde(default)]
    memory_bytes: u64,
    /// The private folder of the task.
    work: PathBuf,
    /// The folder with the image, if its user has sent it.
    sent: Option<PathBuf>,
    /// The ids of the task's user and group.
    ids: (u32, u32),
    /// The folders to which the links of shared files lead, and the user's paths of data.
    #[serde(default)]
    live: Vec<PathBuf>,
}

impl Container {
    /// The container of a task, if the node can run it. Runs as the task's user.
    pub(super) fn new(start: &Start, image: &Image) -> Result<Self, Refusal> {
        let path = value(&start.env, "PATH").unwrap_or_default();
        let has_driver = [NVIDIA, WSL].iter().any(|file| Path::new(file).exists());
        let gpus = value(&start.env, "NVIDIA_VISIBLE_DEVICES").and_then(OsStr::to_str);
        let gpus = gpus.filter(|gpus| has_driver && *gpus != "void");
        let gpus: Vec<String> = gpus.iter().flat_map(|it| it.split(',')).map(Into::into).collect();
        let (engine, gpus) = engine(path, &gpus)?;
        let is_set = |name: &&str| start.command.env.iter().any(|it| it.0 == name.as_bytes());
        let of_node = podman::ACCOUNT_VARIABLES.into_iter().chain(CERTIFICATES);
        let of_node = of_node.chain(start.node_variables.iter().map(String::as_str));
        let has_only_own = has_driver && gpus != [cdi::ALL];
        let of_gpus = podman::GPU_VARIABLES.into_iter().filter(|_| has_only_own);
        let unset = of_node.filter(|name| !is_set(name)).chain(of_gpus).map(Into::into).collect();
        let memory_bytes = start.machine.memory_bytes;
        let work = Path::new(os(&start.folder)).join(WORK);
        let ids = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let sent = start.data.iter().find(|data| data.at == IMAGE_FOLDER.as_bytes());
        let sent = sent.map(|data| Path::new(os(&start.folder)).join(data.place()));
        let linked = start.live.iter().filter(|it| !it.is_mounted);
        let data = start.data_paths().into_iter().map(|it| it.1).filter(|it| it.is_dir());
        let live = linked.map(|it| it.project(start.tasks())).chain(data).collect();
        Ok(Self { engine, image: image.clone(), unset, gpus, memory_bytes, work, sent, ids, live })
    }

    /// Reads an argument of this program.
    pub(super) fn read(argument: &OsStr) -> Result<Self, PrepareError> {
        Ok(serde_json::from_slice(argument.as_bytes()).map_err(io::Error::from)?)
    }

    /// Gets the image if it is not there, and enters a container of it. Returns the command that
    /// runs the command line `line` there.
    pub(super) fn prepare(
        self,
        cache: &Path,
        line: &[OsString],
    ) -> Result<(Command, InstallFolder), PrepareError> {
        let name = std::env::var_os(MARK).unwrap_or_default();
        let place = InstallFolder::take(cache, name)?;
        place.keep()?;
        let enter = if self.engine.ends_with(PODMAN) { podman::enter } else { apptainer::enter };
        let mut mounts: Vec<_> =
            self.folders()?.iter().map(|path| mount_option(path, path)).collect();
        let program = std::env::var_os(PROGRAM);
        if let Some(program) = &program {
            mounts.extend(own_program::share(program.as_ref(), &place.folder)?);
        }
        let mut command = enter(&self, cache, &place.folder, &mounts, line)?;
        command.envs(program.map(|_| (PROGRAM, own_program::SCRIPT)));
        Ok((command, place))
    }

    /// The folders of the task that the container gets, at the same paths.
    fn folders(&self) -> io::Result<Vec<PathBuf>> {
        let project = std::env::var_os(PROJECT_DIR).map(PathBuf::from);
        let temporary = temporary_link().map(|(_, folder)| folder);
        let mut folders = vec![self.work.clone()];
        folders.extend(self.live.iter().cloned());
        for folder in project.into_iter().chain([std::env::current_dir()?]).chain(temporary) {
            if !folders.iter().any(|above| folder.starts_with(above)) {
                folders.push(folder);
            }
        }
        Ok(folders)
    }
}

/// TMPDIR and the folder that it leads to, if it is a link that the supervisor has made.
fn temporary_link() -> Option<(PathBuf, PathBuf)> {
    let link = std::env::temp_dir();
    link.strip_prefix(SHORT_PATHS).ok()?.to_str()?.strip_prefix(SHORT_PATH)?;
    let folder = link.read_link().ok()?;
    Some((link, folder))
}

/// The value of `--mount` that shows a folder in a container. Both engines read it as a line of
/// CSV, so the paths may have commas and colons.
fn mount_option(from: &Path, to: &Path) -> String {
    let [from, to] = [from, to].map(|path| path.to_string_lossy().replace('"', "\"\""));
    format!("type=bind,\"source={from}\",\"destination={to}\"")
}

/// The program that runs containers here, and its names for these GPUs.
fn engine(path: &OsStr, gpus: &[String]) -> Result<(PathBuf, Vec<String>), Refusal> {
    let why = match find_program(PODMAN.as_ref(), path) {
        Some(podman) if gpus.is_empty() => return Ok((podman, Vec::new())),
        Some(podman) => match cdi::devices(&cdi::FOLDERS, &podman, gpus) {
            Ok(names) => return Ok((podman, names)),
            Err(cdi::Problem { why, fix }) => format!("{why}: run `{fix}` there"),
        },
        None => {
            "it has no podman, which runs containers: run `sudo apt install podman` there".into()
        }
    };
    let apptainer = find_program("apptainer".as_ref(), path);
    Ok((apptainer.ok_or(Refusal::CannotStart { why, elsewhere: true })?, Vec::new()))
}

fn is_archive(image: &str) -> bool {
    ARCHIVES.iter().any(|kind| image.starts_with(kind))
}

/// The full name of an image. As with Docker, short names mean images of Docker Hub.
fn qualified(name: &str) -> String {
    let is_host = |first: &str| first.contains(['.', ':']) || first == "localhost";
    match name.split_once('/') {
        _ if is_archive(name) => name.to_owned(),
        Some((first, _)) if is_host(first) => name.to_owned(),
        Some(_) => format!("docker.io/{name}"),
        None => format!("docker.io/library/{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_of_images_mean_docker_hub() {
        for (name, full) in [
            ("ubuntu:24.04", "docker.io/library/ubuntu:24.04"),
            ("pytorch/pytorch", "docker.io/pytorch/pytorch"),
            ("nvcr.io/nvidia/pytorch:24.07-py3", "nvcr.io/nvidia/pytorch:24.07-py3"),
            ("localhost/mine", "localhost/mine"),
            ("lab:5000/mine", "lab:5000/mine"),
            ("docker-archive:data/image.tar", "docker-archive:data/image.tar"),
        ] {
            assert_eq!(qualified(name), full);
        }
    }
}
