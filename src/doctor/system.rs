//! Checks what tasks need of the system: namespaces, limits, a disk, and other programs.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Resource, geteuid, getrlimit};

use super::{BoxedCheck, Finding, Machine, block_on, output};
use crate::api::NodeStatus;
use crate::best_effort;
use crate::config::machine::is_on_nfs;
use crate::config::systemd;
use crate::daemon::explain_isolation;
use crate::fs::create_private_folder;
use crate::fs::space::Space;
use crate::model::compat::reasons::Fault;
use crate::model::compat::sentences::Sentence;
use crate::model::shell_command::ShellCommand;
use crate::runtime::environment::PATH;
use crate::runtime::{ControlGroups, SupervisorPool, UV_MIN, find_program};

/// With less, one environment with PyTorch and a few checkpoints may not fit.
const FREE_MIN: u64 = 20 << 30;

/// With a lower limit on locked memory, InfiniBand fails.
const LOCKED_MIN: u64 = 1 << 30;

/// Other programs: their name, the oldest version that works, what needs them, and how to get them.
const PROGRAMS: [(&str, &[u32], &str, &str); 6] = [
    (
        "uv",
        &UV_MIN,
        "Python packages, unless the submitter's machine can send it",
        "sudo PIPX_HOME=/opt/pipx PIPX_BIN_DIR=/usr/local/bin pipx install --force uv",
    ),
    ("git", &[], "the commit of a project, and packages from repositories", "sudo apt install git"),
    ("curl", &[], "--data with a URL", "sudo apt install curl"),
    ("gcc", &[], "torch.compile and Triton", "sudo apt install gcc"),
    ("podman", &[3], "--image", "sudo apt install podman crun"),
    ("crun", &[], "--image", "sudo apt install crun"),
];

pub(super) fn state_folder(machine: &Machine) -> Vec<Finding> {
    if machine.is_of_other_user() {
        return Vec::new();
    }
    let dir = &machine.config.paths.dir;
    let existing = dir.ancestors().find(|folder| folder.exists()).unwrap_or(dir);
    let space = Space::of(existing).ok();
    let mut found = disk(dir, is_on_nfs(existing), space, &machine.gpuvine());

    if !space.is_some_and(|space| space.is_full(true))
        && let Some(fault) = write_fault(machine)
    {
        found.retain(|finding| finding.check != "disk");
        found.push(fault);
    }
    found
}

/// Set if the node cannot write the files of tasks. Only its daemon tries a real write.
fn write_fault(machine: &Machine) -> Option<Finding> {
    let tasks = machine.config.paths.dir.join("tasks");
    let why = match access(&tasks, Access::WRITE_OK | Access::EXEC_OK) {
        Ok(()) | Err(Errno::NOENT) => {
            let node = &machine.daemon.as_ref()?.node;
            if node.state != NodeStatus::DiskFull {
                return None;
            }
            node.gpus_note.clone()?
        }
        Err(error) => format!("cannot write to {}: {error}", tasks.display()),
    };

    let show = |command: &'static str| ShellCommand::new(command).arg(&tasks);
    let finding = Finding::problem("disk", format!("{why}: the node takes no jobs"))
        .fix(format!("{}    # it must be mounted with rw", show("findmnt --target")))
        .fix(format!("{}    # the daemon's account must be able to write", show("ls -ld")))
        .fix(format!("{}    # it needs free space and free inodes", show("df --output")))
        .fix("sudo dmesg | tail    # errors of the device");
    Some(finding)
}

fn disk(dir: &Path, is_on_nfs: bool, space: Option<Space>, gpuvine: &str) -> Vec<Finding> {
    let name = dir.display();
    let folder = match is_on_nfs {
        false => Finding::ok("state folder", format!("{name} is not on NFS")),
        true => {
            let why =
                format!("{name} is on NFS: other machines see it, and podman cannot store images");
            // Not /var/tmp: systemd deletes old files there, also keys.
            let local = "/var/lib/gpuvine-$USER";
            let relocate = ShellCommand::new("sudo mv").arg(dir).literal(local);
            Finding::warning("state folder", why)
                .fix(format!("{gpuvine} service uninstall --user; {gpuvine} leave"))
                .fix(format!("{relocate}    # or another local disk"))
                .fix(format!(
                    "echo 'export GPUVINE_DIR={local}' >> ~/.profile; . ~/.profile; gpuvine start"
                ))
        }
    };
    let free_up = format!("{gpuvine} clean    # `gpuvine disk` shows what is large");
    let disk = space.map(|space| match space {
        _ if space.is_full(false) => {
            Finding::problem("disk", format!("{space}: the node takes no jobs")).fix(free_up)
        }
        _ if space.free < FREE_MIN => {
            Finding::warning("disk", format!("only {space}")).fix(free_up)
        }
        _ => Finding::ok("disk", space.to_string()),
    });
    [folder].into_iter().chain(disk).collect()
}

pub(super) fn namespaces(machine: &Machine) -> Vec<Finding> {
    // A service may have other rights than this shell.
    let note =
        machine.daemon.as_ref().map(|daemon| daemon.node.gpus_note.clone().unwrap_or_default());
    let part = |sentence: Sentence| {
        let rest = sentence.find_in(note.as_ref()?)?;
        rest.split("; run `gpuvine doctor`").next().map(str::to_owned)
    };
    let why = if note.is_some() { part(Sentence::NotIsolated) } else { try_namespaces().err() };
    let Some(why) = why else {
        let shared = part(Sentence::UsersShare).map(|why| match Fault::NftMissing.is_in(&why) {
            true => Finding::warning("users", why)
                .fix(format!("sudo apt install nftables && {} start --restart", machine.gpuvine())),
            false => Finding::warning("users", why),
        });
        return [Finding::ok("namespaces", "tasks are isolated")]
            .into_iter()
            .chain(shared)
            .chain(containers_of_root(machine))
            .collect();
    };
    let finding = match Fault::AppArmor.is_in(&why) {
        true => Finding::problem("AppArmor", why).fix(add_apparmor_profile()),
        false if geteuid().is_root() || Path::new("/.dockerenv").exists() => Finding::warning("namespaces", why)
            .fix("docker run --cap-add SYS_ADMIN --security-opt apparmor=unconfined ...    # in a container"),
        false => Finding::problem("namespaces", why)
            .fix("sudo sysctl user.max_user_namespaces=65536 kernel.unprivileged_userns_clone=1"),
    };
    let restart = machine.daemon.as_ref().map(|_| format!("{} start --restart", machine.gpuvine()));
    let removes_ipc = machine.config.owner_accounts.then(|| {
        Finding::warning(
            "shared memory",
            "without namespaces, a logout deletes that of the user's tasks",
        )
        .fix("echo RemoveIPC=no | sudo tee -a /etc/systemd/logind.conf")
    });
    [restart.into_iter().fold(finding, Finding::fix)].into_iter().chain(removes_ipc).collect()
}

/// The command that lets this program create user namespaces.
fn add_apparmor_profile() -> String {
    let program = std::env::current_exe().unwrap_or_default();
    let (name, program) = (format!("gpuvine-{}", geteuid().as_raw()), program.display());
    let profile =
        format!("abi <abi/4.0>, profile {name} \"{program}\" flags=(unconfined) {{ userns, }}");
    let echo = ShellCommand::new("echo").arg(profile);
    let file = format!("/etc/apparmor.d/{name}");
    format!("{echo} | sudo tee {file} && sudo apparmor_parser -r {file}")
}

/// A daemon of root needs the profile only for containers, which its tasks create without root.
fn containers_of_root(machine: &Machine) -> Option<Finding> {
    let says = |file, text| fs::read_to_string(file).is_ok_and(|it| it.trim() == text);
    let lacks_profile = says("/proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1")
        && says("/proc/self/attr/current", "unconfined");
    (lacks_profile && geteuid().is_root()).then(|| {
        Finding::warning("AppArmor", "it forbids the namespaces that --image needs")
            .fix(add_apparmor_profile())
            .fix(format!("{} start --restart", machine.gpuvine()))
    })
}

/// Lets a supervisor set up the namespaces of a task, in an empty folder.
pub(super) fn try_namespaces() -> Result<(), String> {
    let folder =
        std::env::temp_dir().join(format!("gpuvine-doctor-{:016x}", rand::random::<u64>()));
    let tasks = folder.join("tasks");
    let tried = async {
        create_private_folder(&tasks)?;
        let supervisors = SupervisorPool::new(std::env::current_exe()?, tasks.clone());
        supervisors.isolate(vec![folder.clone()]).await
    };
    let tried = block_on(tried).unwrap_or(Ok(()));
    best_effort::remove_dir_all(&folder);
    tried.map_err(|error| format!("tasks would not be isolated: {}", explain_isolation(&error)))
}

pub(super) fn limits(machine: &Machine) -> Vec<Finding> {
    let missing: Vec<String> = match &machine.daemon {
        Some(daemon) => daemon.node.not_enforced.clone(),
        None => ControlGroups::find().enforced().missing().map(str::to_owned).collect(),
    };
    let missing: Vec<String> = missing.into_iter().filter(|name| name != "GPUs").collect();
    let groups = match geteuid().is_root() || machine.is_of_other_user() {
        _ if missing.is_empty() => {
            Finding::ok("control groups", "they limit CPUs, memory and processes")
        }
        is_root => {
            let finding = Finding::warning(
                "control groups",
                format!("tasks have no limit on: {}", missing.join(", ")),
            );
            match is_root {
                true => finding.fix("sudo mount -t cgroup2 none /sys/fs/cgroup    # a container needs --privileged"),
                false if !systemd::is_booted() => finding
                    .fix("sudo \"$(which gpuvine)\" start --from ~/.local/state/gpuvine    # without systemd, only root has them"),
                false => finding
                    .fix("sudo systemctl edit user@.service    # add [Service] and Delegate=cpu memory pids")
                    .fix(format!("{} start    # a daemon in a shell has no control group of its own", machine.gpuvine())),
            }
        }
    };
    let locked = getrlimit(Resource::Memlock).maximum.filter(|bytes| *bytes < LOCKED_MIN);
    let locked = locked.filter(|_| !geteuid().is_root() && Path::new("/dev/infiniband").is_dir());
    let locked = locked.map(|bytes| {
        Finding::warning("locked memory", format!("InfiniBand needs more than {} MiB", bytes >> 20))
            .fix("echo '* - memlock unlimited' | sudo tee /etc/security/limits.d/memlock.conf")
            .fix("sudo systemctl edit user@.service    # add [Service] and LimitMEMLOCK=infinity")
    });
    [groups].into_iter().chain(locked).collect()
}

/// The checks of the programs that tasks need. Each has one of its own, because each may hang.
pub(super) fn programs() -> Vec<(&'static str, BoxedCheck)> {
    if !cfg!(target_os = "linux") {
        return Vec::new();
    }
    let mut checks: Vec<(&str, BoxedCheck)> = Vec::new();
    for wanted @ (name, ..) in &PROGRAMS {
        checks
            .push((name, Box::new(|machine| vec![version(wanted, find_for_tasks(machine, name))])));
    }
    checks.push(("python3", Box::new(|machine| Vec::from_iter(headers(machine)))));
    checks
}

/// The images of rented containers have their tools outside of the usual folders.
pub(super) fn path(machine: &Machine) -> Vec<Finding> {
    if !cfg!(target_os = "linux") {
        return Vec::new();
    }
    let own = std::env::var_os("PATH").unwrap_or_default();
    let missing =
        ["nvcc", "python3"].into_iter().filter(|name| find_for_tasks(machine, name).is_none());
    let mut only_here = missing.filter_map(|name| find_program(name.as_ref(), &own));
    let Some(file) = only_here.next() else {
        return Vec::new();
    };

    let folder = file.parent().unwrap_or(&file).display();
    let finding = Finding::warning("PATH", format!("tasks do not find {}", file.display()));
    let line = format!("task_env = {{ PATH = \"{folder}:{}\" }}", path_of_tasks(machine));
    vec![finding.fix(format!("{}    # add: {line}", machine.edit_settings()))]
}

fn path_of_tasks(machine: &Machine) -> &str {
    machine.config.task_env.get("PATH").map_or(PATH, String::as_str)
}

fn find_for_tasks(machine: &Machine, name: &str) -> Option<PathBuf> {
    let found = find_program(name.as_ref(), path_of_tasks(machine).as_ref());
    if found.is_some() || name != "uv" || geteuid().is_root() {
        return found;
    }
    // Tasks find the uv of a user's own daemon there, too.
    let home = std::env::home_dir()?;
    let folders = [".local/bin", ".cargo/bin"].map(|folder| home.join(folder));
    folders.iter().find_map(|folder| find_program(name.as_ref(), folder.as_os_str()))
}

fn version(
    &(name, oldest, purpose, get): &(&'static str, &[u32], &str, &str),
    file: Option<PathBuf>,
) -> Finding {
    let Some(said) = file.and_then(|file| output(file, &["--version"])) else {
        return Finding::warning(name, format!("tasks do not find it; it is needed for {purpose}"))
            .fix(get);
    };
    // gcc names the version of its package first, in parentheses.
    let is_version =
        |word: &&str| word.starts_with(|c: char| c.is_ascii_digit()) && !word.ends_with(')');
    let version = said.split_whitespace().find(is_version).unwrap_or("of unknown version");
    let parts: Vec<u32> =
        version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect();
    if parts.is_empty() || parts[..] >= *oldest {
        return Finding::ok(name, version);
    }
    let oldest: Vec<String> = oldest.iter().map(u32::to_string).collect();
    Finding::warning(
        name,
        format!("{version} is older than {}, which is needed for {purpose}", oldest.join(".")),
    )
    .fix(get)
}

/// Triton compiles C against the headers of the Python that runs it.
fn headers(machine: &Machine) -> Option<Finding> {
    let python = find_for_tasks(machine, "python3")?;
    let folder = output(python, &["-c", "import sysconfig; print(sysconfig.get_path('include'))"])?;
    let why = format!("it is not in {}; torch.compile and Triton need it", folder.trim());
    let is_missing = !Path::new(folder.trim()).join("Python.h").exists();
    is_missing.then(|| Finding::warning("Python.h", why).fix("sudo apt install python3-dev"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::State;

    #[test]
    fn a_state_folder_on_nfs_is_named_with_the_commands_that_move_it() {
        let found = disk(Path::new("/home/ada/state"), true, None, "gpuvine").remove(0);
        assert_eq!(found.state, State::Warning);
        assert!(found.fix[1].contains("mv /home/ada/state /var/lib/"), "{found:?}");
    }
}
