//! Runs containers with podman, in the namespaces of the task's supervisor.
//!
//! There, podman can use only one user id, and no helper with more rights. This process therefore
//! becomes the root of a user namespace in which root is the task's user, and podman believes that
//! it runs as root.
//!
//! Images are in the cache of the job's user. What podman stores about the container is in a folder
//! of the task, because two instances of podman in different namespaces cannot share it.
//!
//! Podman never starts the container. This process enters the namespace with the container's files
//! and then becomes the command. So the command is no first process of a namespace, which would
//! ignore signals, and podman is not needed any more.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use super::{Container, is_archive, mount_option, qualified, temporary_link};
use crate::runtime::prepare::{PrepareError, run};
use crate::runtime::storage::task_folders::SHORT_PATHS;

/// Variables that describe an account of the node. A container has its own, unless the user sets
/// them.
pub(super) const ACCOUNT_VARIABLES: [&str; 5] = ["PATH", "HOME", "USER", "LOGNAME", "SHELL"];

/// Variables that choose GPUs. A container has only those of its task.
pub(super) const GPU_VARIABLES: [&str; 3] =
    ["CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "NVIDIA_VISIBLE_DEVICES"];

/// The device files of InfiniBand and RoCE. Without them, NCCL falls back to TCP.
const RDMA: &str = "/dev/infiniband";

/// A file system in memory. Podman also has locks there.
const MEMORY: &str = "/dev/shm";

/// A program that exists in every container. It is never started.
const PROGRAM: &str = "/proc/self/exe";

/// The home directory of root in most images.
const HOME: &str = "/root";

/// Caches in a home directory that last longer than a container. The rest of the home is that of
/// the image. Where the image has `.cache`, the folders in it still get their links.
const CACHES: [&str; 6] =
    [".cache", ".cache/huggingface", ".cache/pip", ".cache/torch", ".cache/uv", ".triton"];

/// What podman says if the file system of the state folder cannot hold images, as with NFS.
const UNFIT_STORAGE: [[&str; 2]; 2] =
    [["lsetxattr", "operation not supported"], ["overlay", "is not supported over"]];

const UNFIT_STORAGE_HINT: &str = "the file system of its state folder cannot hold images, as with \
                                  NFS: start its daemon with `--dir` on a local disk";

/// Gets the image if it is not there, and enters a container of it. Returns the command for this
/// command line. `place` is a folder of the task.
pub(super) fn enter(
    container: &Container,
    cache: &Path,
    place: &Path,
    mounts: &[String],
    line: &[OsString],
) -> Result<Command, PrepareError> {
    become_root(container.ids).map_err(|error| {
        // On Ubuntu, AppArmor refuses it after some steps.
        io::Error::other(format!("the system does not let users create namespaces ({error})"))
    })?;
    let images = cache.join("images");
    let podman = |folder: &Path| podman(container, folder);
    let (image, entrypoint) = image(container, || podman(&images))?;
    let what = || format!("start a container with the image {}", container.image.name);
    let call = |command: &mut Command| {
        let output = run(command, "starting the container".into())?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
            false => Err(failure(what(), &output)),
        }
    };
    let mut create = podman(place)?;
    let mut store = OsString::from("overlay.imagestore=");
    store.push(images);
    create.arg("--storage-opt").arg(&store);
    add_options(container, &mut create);
    create.args(mounts.iter().flat_map(|mount| ["--mount", mount]));
    let id = call(create.arg(image))?;
    let call_for = |words: &[&str]| {
        let mut command = podman(place)?;
        call(command.arg("--storage-opt").arg(&store).args(words).arg(&id))
    };
    call_for(&["init"])?;
    let format = "[{{.State.ConmonPid}},{{.State.Pid}},{{json .OCIConfigPath}}]";
    let made = call_for(&["inspect", "--format", format])?;
    let (monitor, process, config): (i32, i32, PathBuf) =
        serde_json::from_str(&made).map_err(io::Error::from)?;
    let config: Config = serde_json::from_slice(&fs::read(config)?).map_err(io::Error::from)?;
    let folder = std::env::current_dir()?;
    let caches = caches().into_iter().map(|(name, folder)| (Path::new(HOME).join(name), folder));
    let links: Vec<_> = caches.chain(temporary_link()).collect();
    join(process)?;
    // Small images have none.
    let _ = fs::create_dir(SHORT_PATHS);
    links.iter().for_each(|(link, target)| add_link(link, target));
    std::env::set_current_dir(folder)?;
    // First the one that would remove the files of the container.
    for pid in [monitor, process] {
        let pid = Pid::from_raw(pid).ok_or_else(|| io::Error::other("podman has no process"))?;
        kill_process(pid, Signal::KILL).map_err(io::Error::from)?;
    }
    let mut line = entrypoint.iter().map(OsString::from).chain(line.iter().cloned());
    let mut command = Command::new(line.next().unwrap_or_default());
    command.args(line).env_clear().envs(variables(container, &config));
    Ok(command)
}

/// What podman has written for the runtime of the container.
#[derive(Deserialize)]
struct Config {
    process: Process,
}

#[derive(Deserialize)]
struct Process {
    /// Each with its name in front.
    env: Vec<String>,
}

/// The variables of the image, and those of the task.
fn variables(container: &Container, config: &Config) -> BTreeMap<OsString, OsString> {
    let of_image = config.process.env.iter().filter_map(|variable| variable.split_once('='));
    let of_image = of_image.map(|(name, value)| (name.into(), value.into()));
    let is_kept = |name: &OsString| !container.unset.iter().any(|unset| name == unset.as_str());
    let of_task = std::env::vars_os().filter(|(name, _)| is_kept(name));
    let home = if Path::new(HOME).is_dir() { HOME } else { "/" };
    [("HOME".into(), home.into())].into_iter().chain(of_image).chain(of_task).collect()
}

/// Gets the image of a container if it is not there. Returns its name for podman, and the start of
/// every command line in it.
fn image(
    container: &Container,
    podman: impl Fn() -> io::Result<Command>,
) -> Result<(String, Vec<String>), PrepareError> {
    let entrypoint = |image: &str| {
        // Waits while another task of the user gets an image.
        let mut look = podman()?;
        look.args(["image", "inspect", "--format", "{{json .Config.Entrypoint}}", image]);
        let found = run(&mut look, format!("looking for {image}"))?;
        // Without one, it is `null`.
        let entrypoint: Option<Vec<String>> =
            serde_json::from_slice(&found.stdout).unwrap_or_default();
        Ok::<_, io::Error>(found.status.success().then(|| entrypoint.unwrap_or_default()))
    };
    let name = &container.image.name;
    let sent = container.sent.as_ref().and_then(|it| it.parent().zip(it.file_name()));
    // Podman makes a name of the path, which may have fewer characters.
    let image = sent.map_or_else(|| qualified(name), |(_, it)| format!("oci:{}", it.display()));
    // The content may have changed.
    if !is_archive(name)
        && sent.is_none()
        && let Some(entrypoint) = entrypoint(&image)?
    {
        return Ok((image, entrypoint));
    }
    let mut pull = podman()?;
    pull.args(["--storage-opt", "overlay.ignore_chown_errors=true", "pull", "--quiet", &image]);
    if let Some((folder, _)) = sent {
        pull.current_dir(folder);
    }
    let pulled = run(&mut pull, format!("getting the image {name}"))?;
    if !pulled.status.success() {
        return Err(failure(format!("get the image {name}"), &pulled));
    }
    // An archive may name its image differently, or not at all.
    let image = String::from_utf8_lossy(&pulled.stdout).trim().to_owned();
    let entrypoint = entrypoint(&image)?.unwrap_or_default();
    Ok((image, entrypoint))
}

/// Why podman has failed. Prints what it said.
fn failure(what: String, output: &Output) -> PrepareError {
    let error = PrepareError::new(what.clone(), output);
    let said = String::from_utf8_lossy(&output.stderr).to_lowercase();
    let is_said = |words: &[&str; 2]| words.iter().all(|word| said.contains(word));
    match UNFIT_STORAGE.iter().any(is_said) {
        true => PrepareError::Node { what, why: UNFIT_STORAGE_HINT.into() },
        false => error,
    }
}

/// Podman with images and containers in this folder. What describes running containers is in
/// memory, and ends with them.
fn podman(container: &Container, folder: &Path) -> io::Result<Command> {
    let mut command = Command::new(&container.engine);
    let run = Path::new(MEMORY).join(folder.file_name().unwrap_or_default());
    let places = [("--root", folder), ("--runroot", &run.join("run")), ("--tmpdir", &run)];
    for (option, place) in places {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(place)?;
        command.arg(option).arg(place);
    }
    command.args(["--storage-driver", "overlay"]);
    let (uid, gid) = container.ids;
    command.env("HOME", folder).env("XDG_RUNTIME_DIR", run);
    command.env("_CONTAINERS_USERNS_CONFIGURED", "done");
    command.env("_CONTAINERS_ROOTLESS_UID", uid.to_string());
    command.env("_CONTAINERS_ROOTLESS_GID", gid.to_string());
    Ok(command)
}

fn add_options(container: &Container, command: &mut Command) {
    command.args(["create", "--pull=never", "--log-driver=none", "--entrypoint", PROGRAM]);
    // It is already limited like the task, and uses its network.
    command.args(["--cgroups=disabled", "--network=host", "--security-opt=label=disable"]);
    command.arg("--user=0:0");
    // Podman's default of 64 MB is too small for PyTorch's data loaders. Without a limit it would
    // have 0 bytes free, which vLLM and Ray compare with their need.
    let kept = Some(container.memory_bytes).filter(|bytes| *bytes > 0);
    let shm_bytes = container.image.shm_bytes.filter(|bytes| *bytes > 0).or(kept);
    let shm_bytes = shm_bytes.unwrap_or_else(memory_of_node);
    command.arg(format!("--shm-size={shm_bytes}b"));
    command.args(container.gpus.iter().map(|gpu| format!("--device=nvidia.com/gpu={gpu}")));
    let caches = caches().into_iter().map(|(_, folder)| folder);
    let rdma = Some(PathBuf::from(RDMA)).filter(|folder| folder.is_dir());
    for folder in caches.chain(rdma) {
        command.arg("--mount").arg(mount_option(&folder, &folder));
    }
}

#[cfg(target_os = "linux")]
fn memory_of_node() -> u64 {
    let system = rustix::system::sysinfo();
    system.totalram * u64::from(system.mem_unit)
}

/// Containers need Linux.
#[cfg(not(target_os = "linux"))]
fn memory_of_node() -> u64 {
    0
}

/// The caches in the task's home that a container gets: their names, and their folders.
fn caches() -> Vec<(&'static str, PathBuf)> {
    let Some(home) = std::env::var_os("HOME").map(PathBuf::from) else { return Vec::new() };
    let caches = CACHES.into_iter().map(|name| (name, home.join(name)));
    caches.filter(|(_, folder)| fs::create_dir_all(folder).is_ok()).collect()
}

/// Creates a link in the container, unless its image has something there.
fn add_link(link: &Path, target: &Path) {
    // Programs work without it, but download again.
    let _ = link.parent().map(fs::create_dir_all);
    let _ = symlink(target, link);
}

/// Containers need namespaces.
#[cfg(not(target_os = "linux"))]
fn join(_: i32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Enters the mount namespace of a process, with the file systems there that are about processes
/// and terminals outside.
#[cfg(target_os = "linux")]
fn join(process: i32) -> io::Result<()> {
    use nix::sched::{CloneFlags, setns};
    use rustix::fs::CWD;
    use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

    let copy = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    let outside = ["/proc", "/dev/pts"].map(|path| (path, open_tree(CWD, path, copy)));
    setns(fs::File::open(format!("/proc/{process}/ns/mnt"))?, CloneFlags::CLONE_NEWNS)?;
    for (path, tree) in outside {
        move_mount(tree?, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    }
    Ok(())
}

/// Containers need namespaces.
#[cfg(not(target_os = "linux"))]
fn become_root(_: (u32, u32)) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Enters a user namespace in which root is the user of this process, and a mount namespace.
#[cfg(target_os = "linux")]
fn become_root((uid, gid): (u32, u32)) -> io::Result<()> {
    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};

    unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/gid_map", format!("0 {gid} 1"))?;
    fs::write("/proc/self/uid_map", format!("0 {uid} 1"))?;
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    // Other tasks of this user must not share it.
    mount(Some("gpuvine"), MEMORY, Some("tmpfs"), MsFlags::empty(), none)?;
    let is_empty = fs::read_dir("/sys/fs/cgroup").is_ok_and(|mut files| files.next().is_none());
    if is_empty || Path::new("/sys/fs/cgroup/unified").exists() {
        // crun needs no cgroups here, but refuses to run unless exactly one version is mounted.
        mount(Some("gpuvine"), "/sys/fs/cgroup", Some("tmpfs"), MsFlags::empty(), none)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_folder_on_nfs_is_a_problem_of_the_node() {
        let is_of_node = |said: &str| {
            let output = Output { status: Default::default(), stdout: vec![], stderr: said.into() };
            matches!(failure("pull".into(), &output), PrepareError::Node { .. })
        };
        assert!(is_of_node(
            "Error: writing blob: adding layer with blob \"sha256:31e3\": processing tar \
             file(lsetxattr /bin: operation not supported): exit status 1\n"
        ));
        assert!(!is_of_node("Error: reading manifest x in docker.io/a/b: manifest unknown\n"));
    }

    #[test]
    fn a_container_gets_its_gpus_by_their_names_in_cdi() {
        let container = r#"{"engine": "podman", "image": {"name": "x"}, "unset": [],
            "gpus": ["GPU-a", "MIG-b"], "work": "/", "ids": [1, 1]}"#;
        let mut podman = Command::new("podman");
        add_options(&Container::read(container.as_ref()).unwrap(), &mut podman);
        let devices = podman.get_args().filter_map(|it| it.to_str()?.strip_prefix("--device="));
        assert_eq!(devices.collect::<Vec<_>>(), ["nvidia.com/gpu=GPU-a", "nvidia.com/gpu=MIG-b"]);
    }
}
