//! Runs containers with podman, in the namespaces of the task's supervisor.
//!
//! There, podman can use only one user id, and no helper with more rights. This process therefore
//! becomes the root of a user namespace in which root is the task's user, and podman believes that
//! it runs as root.
//!
//! Images are in the cache of the job's user. What podman stores about the container is in a folder
//! of the task, because two instances of podman in different namespaces cannot share it.
//!
//! Podman never starts the container. This process makes the container's files its root,
//! and then becomes the command. So the command is no first process of a namespace, which would
//! ignore signals, and podman is not needed any more.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use super::login::Pull;
use super::settings::Settings;
use super::updates::Updates;
use super::{Container, GpuDriver, NCCL_SETTINGS, namespaces, temporary_link};
use crate::fs::create_private_folder;
use crate::model::image::{RegistryLogin, is_archive, qualified, registry_of};
use crate::model::platform::{Architecture, Requirements};
use crate::runtime::environment::PATH;
use crate::runtime::os::architecture;
use crate::runtime::os::programs::find_program;
use crate::runtime::prepare::{PrepareError, cdi, last_message, run, tell};
use crate::runtime::storage::task_folders::SHORT_PATHS;

/// The device files of InfiniBand and RoCE. Without them, NCCL falls back to TCP.
const RDMA: &str = "/dev/infiniband";

/// A file system in memory. Podman also has locks there.
const MEMORY: &str = "/dev/shm";

/// A program that exists in every container. It is never started.
const PROGRAM: &str = "/proc/self/exe";

/// apt would change to a user of its own for downloads, but the container has only one.
const FOR_APT: [&str; 2] = ["/etc/apt/apt.conf.d/gpuvine", "APT::Sandbox::User \"root\";\n"];

/// Caches in a home directory that last longer than a container. The rest of the home is that of
/// the image. Where the image has `.cache`, the folders in it still get their links.
const CACHES: [&str; 6] =
    [".cache", ".cache/huggingface", ".cache/pip", ".cache/torch", ".cache/uv", ".triton"];

/// What podman says if the file system of the state folder cannot hold images, as with NFS.
const UNFIT_STORAGE: [[&str; 2]; 2] =
    [["lsetxattr", "operation not supported"], ["overlay", "is not supported over"]];

const UNFIT_STORAGE_HINT: &str = "the file system of its state directory cannot hold images, as \
                                  with NFS: start its daemon with `--dir` on a local disk";

/// Gets the image if it is not there, and enters a container of it. Returns the command for this
/// command line. `place` is a folder of the task.
pub(super) fn enter(
    container: &Container,
    pull: &Pull,
    cache: &Path,
    place: &Path,
    mounts: &[String],
    line: &[OsString],
) -> Result<Command, PrepareError> {
    namespaces::become_root(container.ids, MEMORY).map_err(|error| {
        // On Ubuntu, AppArmor refuses it after some steps.
        let hint = "run `gpuvine doctor` there";
        io::Error::other(format!("users may not create namespaces ({error}): {hint}"))
    })?;
    let images = cache.join("images");
    let (image, found) = image(container, pull, cache, || podman(container, &images))?;
    let settings = found.for_this_node(container)?;
    let (folder, caches, temporary) = (std::env::current_dir()?, caches(), temporary_link());
    let root = Path::new(MEMORY).join("root");
    let config = mount_container(container, (&images, &image), place, mounts, &root)?;
    let mut variables = settings.variables(container, &config.process.env);
    let mut files = Vec::new();
    if let Some(driver) = &container.driver {
        driver.add(&root, &variables)?;
        files = driver.files(&variables);
    }
    let nccl_settings = nccl_settings();
    namespaces::change_root(&root, &files)?;
    if !nccl_settings.is_empty() {
        // The first value of a setting counts, so those of the image come last.
        let of_image = fs::read(NCCL_SETTINGS).unwrap_or_default();
        let _ = fs::write(NCCL_SETTINGS, [nccl_settings, of_image].concat());
    }
    let user = settings.user(container);
    let home = Path::new(variables.entry("HOME".into()).or_insert_with(|| user.home.into()));
    // Small images have none.
    let _ = fs::create_dir(SHORT_PATHS);
    let _ = fs::write(FOR_APT[0], FOR_APT[1]);
    let caches = caches.into_iter().map(|(name, folder)| (home.join(name), folder));
    caches.chain(temporary).for_each(|(link, target)| add_link(&link, &target));
    let (words, folder) = settings.command_line(container, line, folder, &variables);
    std::env::set_current_dir(folder)?;
    namespaces::become_user(user.ids)?;
    let mut words = words.into_iter();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).env_clear().envs(variables);
    Ok(command)
}

/// Lets podman make a container of an image in a store, and mounts its files at `root`.
fn mount_container(
    container: &Container,
    (images, image): (&Path, &str),
    place: &Path,
    mounts: &[String],
    root: &Path,
) -> Result<Config, PrepareError> {
    let podman = |folder: &Path| podman(container, folder);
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
    // The command stays among the processes of its task, and keeps its terminal.
    let of_node =
        ["/proc", "/dev/pts", RDMA].map(PathBuf::from).into_iter().filter(|it| it.is_dir());
    let caches = caches().into_iter().map(|(_, folder)| folder);
    let mut folders: Vec<_> = of_node.chain(caches).chain(container.folders()?).collect();
    folders.sort();
    namespaces::mount_files_of(process, &folders, root)?;
    // First the one that would remove the files of the container.
    for pid in [monitor, process] {
        let pid = Pid::from_raw(pid).ok_or_else(|| io::Error::other("podman has no process"))?;
        kill_process(pid, Signal::KILL).map_err(io::Error::from)?;
    }
    Ok(config)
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

/// What podman knows of an image.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Found {
    id: String,
    architecture: String,
    config: Settings,
}

impl Found {
    /// Podman accepts an image for another processor, whose programs then cannot be started.
    fn for_this_node(self, container: &Container) -> Result<Settings, PrepareError> {
        let image = Architecture::named(&self.architecture);
        let own = architecture();
        // An amd64 node also runs images for 386, which are among the others.
        if image == own || image == Architecture::Other {
            return Ok(self.config);
        }
        Err(PrepareError::Foreign {
            what: format!("run the image {}", container.image.name),
            why: format!(
                "the image is for {}, and the node is {own}: build it with `--platform {}`",
                self.architecture,
                own.for_docker()
            ),
            learned: Requirements { missing_for: own.into(), ..Requirements::default() },
        })
    }
}

/// Gets the image of a container if it is not there or may be outdated. Returns its name for
/// podman.
fn image(
    container: &Container,
    pull: &Pull,
    cache: &Path,
    podman: impl Fn() -> io::Result<Command>,
) -> Result<(String, Found), PrepareError> {
    let name = &container.image.name;
    let find = |image: &str| {
        // Waits while another task of the user gets an image.
        let mut look = podman()?;
        let format = r#"{"Id":{{json .ID}},"Architecture":{{json .Architecture}},"Config":{{json .Config}} }"#;
        look.args(["image", "inspect", "--format", format, image]);
        let looked = run(&mut look, format!("looking for {name}"))?;
        let found: Found = serde_json::from_slice(&looked.stdout).unwrap_or_default();
        Ok::<_, io::Error>(looked.status.success().then_some(found))
    };
    let sent = container.sent.as_ref().and_then(|it| it.parent().zip(it.file_name()));
    // Podman makes a name of the path, which may have fewer characters.
    let image = sent.map_or_else(|| qualified(name), |(_, it)| format!("oci:{}", it.display()));

    // The content of a file may have changed.
    let is_in_registry = !is_archive(name) && sent.is_none();
    let updates = Updates::of(name, cache);
    if is_in_registry
        && let Some(id) = updates.pinned()
        && let Some(found) = find(&id)?
    {
        return Ok((id, found));
    }
    let keep = |image: String, found: Found| {
        if is_in_registry {
            updates.pin(&found.id);
        }
        Ok((image, found))
    };

    let mut present = if is_in_registry { find(&image)? } else { None };
    if let Some(found) = present.take_if(|_| !updates.are_due()) {
        return keep(image, found);
    }

    let folder = sent.map(|(folder, _)| folder);
    let get = |login: Option<&RegistryLogin>| download(podman()?, name, (&image, folder), login);
    let pulled = if present.is_some() { pull.try_to(get)? } else { pull.run(get)? };
    if is_in_registry {
        updates.note(!pulled.status.success());
    }
    if !pulled.status.success() {
        let found = present.ok_or_else(|| failure(format!("get the image {name}"), &pulled))?;
        let why = last_message(&String::from_utf8_lossy(&pulled.stderr));
        tell(&format!("the job uses this node's copy of {name}, which may be outdated: {why}"));
        return keep(image, found);
    }
    // An archive may name its image differently, or not at all.
    let image = String::from_utf8_lossy(&pulled.stdout).trim().to_owned();
    let found = find(&image)?.unwrap_or_default();
    keep(image, found)
}

/// Runs `podman pull` for the image that the user calls `name`, perhaps in a folder.
fn download(
    mut podman: Command,
    name: &str,
    (image, folder): (&str, Option<&Path>),
    login: Option<&RegistryLogin>,
) -> io::Result<Output> {
    podman.args(["--storage-opt", "overlay.ignore_chown_errors=true", "pull", "--quiet", image]);
    if let Some(folder) = folder {
        podman.current_dir(folder);
    }
    // Only this process and podman see this folder.
    let logins = Path::new(MEMORY).join("auth.json");
    if let Some(login) = login {
        fs::write(
            &logins,
            serde_json::json!({ "auths": { registry_of(name): login } }).to_string(),
        )?;
        podman.arg("--authfile").arg(&logins);
    }

    let pulled = run(&mut podman, format!("getting the image {name}"));
    login.map(|_| fs::remove_file(&logins)).transpose()?;
    pulled
}

/// The settings that NCCL would read without a container, in its order.
fn nccl_settings() -> Vec<u8> {
    let of_user = std::env::var_os("HOME").map(|home| Path::new(&home).join(".nccl.conf"));
    let files = of_user.into_iter().chain([NCCL_SETTINGS.into()]).filter(|file| file.is_file());
    files
        .filter_map(|file| fs::read(file).ok())
        .flat_map(|text| text.into_iter().chain(*b"\n"))
        .collect()
}

/// Why podman has failed. Prints what it said.
fn failure(what: String, output: &Output) -> PrepareError {
    let error = PrepareError::new(what.clone(), output).print();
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
        create_private_folder(place)?;
        command.arg(option).arg(place);
    }
    command.args(["--storage-driver", "overlay"]);
    // Docker's runc cannot do without control groups, and some versions of podman prefer it.
    command.args(find_program("crun".as_ref(), PATH.as_ref()).map(|_| "--runtime=crun"));
    if let Some(program) = mount_program(container) {
        command.arg(format!("--storage-opt=overlay.mount_program={}", program.display()));
    }
    let (uid, gid) = container.ids;
    // Podman needs other programs of the node, and the task's PATH may be meant for the image.
    command.env("PATH", format!("{PATH}:{}", std::env::var("PATH").unwrap_or_default()));
    command.env("HOME", folder).env("XDG_RUNTIME_DIR", run);
    command.env("_CONTAINERS_USERNS_CONFIGURED", "done");
    command.env("_CONTAINERS_ROOTLESS_UID", uid.to_string());
    command.env("_CONTAINERS_ROOTLESS_GID", gid.to_string());
    Ok(command)
}

/// Before version 3.1, podman cannot use the kernel's overlays without root: it fails at layers
/// that replace a folder. Debian 11 installs this program with it.
fn mount_program(container: &Container) -> Option<&'static Path> {
    static FOUND: OnceLock<Option<PathBuf>> = OnceLock::new();
    let find = || {
        let program = find_program("fuse-overlayfs".as_ref(), PATH.as_ref())?;
        (cdi::version(&container.engine)? < [3, 1]).then_some(program)
    };
    FOUND.get_or_init(find).as_deref()
}

fn add_options(container: &Container, command: &mut Command) {
    command.args(["create", "--pull=never", "--log-driver=none", "--entrypoint", PROGRAM]);
    // It is already limited like the task, and uses its network.
    command.args(["--cgroups=disabled", "--network=host", "--security-opt=label=disable"]);
    command.args(["--user=0:0", "--workdir=/"]);
    // Podman's default of 64 MB is too small for PyTorch's data loaders. Without a limit it would
    // have 0 bytes free, which vLLM and Ray compare with their need.
    let kept = Some(container.memory_bytes).filter(|bytes| *bytes > 0);
    let shm_bytes = container.image.shm_bytes.filter(|bytes| *bytes > 0).or(kept);
    let shm_bytes = shm_bytes.unwrap_or_else(memory_of_node);
    command.arg(format!("--shm-size={shm_bytes}b"));
    command.args(container.driver.iter().flat_map(GpuDriver::podman_options));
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
}
