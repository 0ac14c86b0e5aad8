//! Control groups limit the memory, the processes and the CPU time of tasks.
//!
//! Each supervisor has a group of its own, in which all processes of its task stay. It enters it
//! while it waits for a task, because that takes milliseconds. With version 2 of control groups,
//! there is one hierarchy, and the daemon makes its groups below the highest one that it may
//! change: the root, or that of its user's service manager. With version 1, each controller has a
//! hierarchy of its own, and only root can use them.

mod kill_order;

use std::cell::Cell;
use std::fs;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, CWD, Mode, OFlags, access, mkdirat, openat};
use rustix::fs::{AtFlags, unlinkat};
use rustix::io::Errno;

use crate::best_effort;
use crate::model::enforced::Enforced;
use crate::model::machine_need::MachineNeed;

/// The folder with the groups of tasks.
const FOLDER: &str = "gpuvine";

/// Most processes and threads of a task. It gets at most a quarter of what the system allows.
const PROCESSES_MAX: u64 = 32_768;

/// Something that control groups limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Controller {
    Cpu,
    Memory,
    Pids,
}

const CONTROLLERS: [(Controller, &str); 3] =
    [(Controller::Cpu, "cpu"), (Controller::Memory, "memory"), (Controller::Pids, "pids")];

/// Where groups can be made, and what they limit there.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Parent {
    folder: PathBuf,
    is_v1: bool,
    controllers: Vec<Controller>,
}

/// The places where this daemon can make control groups. None if the system does not allow it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ControlGroups(Vec<Parent>);

/// A mounted hierarchy, and where this process is in it.
#[derive(Debug, PartialEq, Eq)]
struct Hierarchy {
    mount: PathBuf,
    own: PathBuf,
    /// `None` for version 2.
    controller: Option<Controller>,
}

impl ControlGroups {
    /// Finds the places, and creates the folder for groups in each.
    pub(crate) fn find() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let found = hierarchies(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"));
        Self(found.iter().filter_map(parent).collect())
    }

    /// What they limit.
    pub(crate) fn enforced(&self) -> Enforced {
        let has = |wanted| self.0.iter().any(|parent| parent.controllers.contains(&wanted));
        Enforced {
            gpus: false,
            cpus: has(Controller::Cpu),
            memory: has(Controller::Memory),
            processes: has(Controller::Pids),
        }
    }

    /// The file systems with groups that the user of this process may change.
    pub(crate) fn mounts(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().filter_map(|parent| parent.folder.ancestors().find(|it| is_mount(it)))
    }

    /// The group of the supervisor with this process id. It is made when the supervisor enters it.
    pub(crate) fn group(&self, supervisor: u32) -> io::Result<Group> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY;
        let open = |parent: &Parent| {
            Ok((openat(CWD, &parent.folder, flags, Mode::empty())?, parent.clone()))
        };
        let parents = self.0.iter().map(open).collect::<io::Result<_>>()?;
        Ok(Group { name: supervisor.to_string(), parents, killed: Cell::new(0) })
    }

    /// Creates the group of version 2 for a supervisor. The driver can limit its GPU memory.
    pub(crate) fn for_gpu_limit(&self, supervisor: u32) -> io::Result<PathBuf> {
        let parent = self.0.iter().find(|parent| !parent.is_v1);
        let parent = parent.ok_or_else(|| io::Error::other("the node has no cgroup v2"))?;
        let above = parent.folder.parent().into_iter();
        for group in above.chain([parent.folder.as_path()]) {
            // The driver uses the kernel's controller for device memory, if there is one.
            let _ = fs::write(group.join("cgroup.subtree_control"), "+dmem");
        }
        let group = parent.folder.join(supervisor.to_string());
        fs::create_dir_all(&group)?;
        Ok(group)
    }

    /// Removes the group of a supervisor that has ended. Fails while it has processes.
    pub(crate) fn remove(&self, supervisor: u32) {
        for Parent { folder, .. } in &self.0 {
            let _ = fs::remove_dir(folder.join(supervisor.to_string()));
        }
    }

    /// Removes the groups of supervisors that no longer exist.
    pub(crate) fn sweep(&self) {
        let folders = self.0.iter().filter_map(|parent| fs::read_dir(&parent.folder).ok());
        for group in folders.flatten().flatten() {
            let pid = group.file_name();
            let is_group = pid.to_str().is_some_and(|pid| pid.parse::<u32>().is_ok());
            if is_group && !Path::new("/proc").join(pid).exists() {
                let _ = fs::remove_dir(group.path());
            }
        }
    }
}

/// The folder of the group of a process in the hierarchy of version 2.
pub(super) fn unified_group(pid: u32) -> Option<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let found = hierarchies(&groups, &fs::read_to_string("/proc/self/mountinfo").ok()?);
    let unified = found.into_iter().find(|hierarchy| hierarchy.controller.is_none())?;
    Some(unified.mount.join(unified.own))
}

/// Where groups can be made in a hierarchy, if they can.
fn parent(Hierarchy { mount, own, controller }: &Hierarchy) -> Option<Parent> {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    if let Some(controller) = controller {
        let folder = mount.join(own).join(FOLDER);
        made(&folder)?;
        if *controller == Controller::Cpu {
            // All tasks that ask for CPUs are in it. Each other process has a share of 1,024.
            best_effort::write(folder.join("cpu.shares"), (1_024 * cpus.min(256)).to_string());
        }
        return Some(Parent { folder, is_v1: true, controllers: vec![*controller] });
    }
    let is_ours = |group: &&Path| {
        let files = ["cgroup.procs", "cgroup.subtree_control"].map(|file| group.join(file));
        files.iter().all(|file| access(file, Access::WRITE_OK).is_ok())
    };
    let own = mount.join(own);
    let above = own.ancestors().take_while(|group| group.starts_with(mount));
    let top = above.take_while(is_ours).last()?;
    let folder = top.join(FOLDER);
    made(&folder)?;
    // Groups below `folder` have the controllers that are enabled in it.
    let enabled = |group: &Path, name: &str| {
        let file = group.join("cgroup.subtree_control");
        let is_enabled = || {
            let enabled = fs::read_to_string(&file).unwrap_or_default();
            enabled.split_whitespace().any(|it| it == name)
        };
        is_enabled() || fs::write(&file, format!("+{name}")).is_ok() && is_enabled()
    };
    let can_limit = |(_, name): &(_, &str)| enabled(top, name) && enabled(&folder, name);
    let controllers = CONTROLLERS.into_iter().filter(can_limit);
    let controllers: Vec<Controller> = controllers.map(|(controller, _)| controller).collect();
    if controllers.contains(&Controller::Cpu) {
        // All tasks are in it. With the usual weight of 100, one busy login would get half.
        best_effort::write(folder.join("cpu.weight"), (100 * cpus.min(100)).to_string());
    }
    // For root, the driver of the GPUs can limit a group that has no controller.
    let is_useful = !controllers.is_empty() || rustix::process::geteuid().is_root();
    is_useful.then_some(Parent { folder, is_v1: false, controllers })
}

fn made(folder: &Path) -> Option<()> {
    if fs::create_dir(folder).is_err() {
        access(folder, Access::WRITE_OK).ok()?;
    }
    Some(())
}

fn is_mount(folder: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    folder.parent().is_some_and(|above| device(above) != device(folder))
}

/// Finds the hierarchies in `/proc/self/cgroup` and `/proc/self/mountinfo`. Those of version 1 that
/// limit nothing of interest are left out.
fn hierarchies(groups: &str, mounts: &str) -> Vec<Hierarchy> {
    let own = |controller: Option<&str>| {
        groups.lines().find_map(|line| {
            let mut fields = line.splitn(3, ':').skip(1);
            let (names, path) = (fields.next()?, fields.next()?);
            let is_it = match controller {
                Some(controller) => names.split(',').any(|name| name == controller),
                None => names.is_empty(),
            };
            is_it.then_some(path)
        })
    };
    let hierarchy = |line: &str, controller: Option<(Controller, &str)>| {
        let (mount, system) = line.split_once(" - ")?;
        let mut mount = mount.split(' ').skip(3);
        let (root, at) = (mount.next()?, mount.next()?);
        let mut system = system.split(' ');
        let is_it = match (system.next()?, controller) {
            ("cgroup2", None) => true,
            ("cgroup", Some((_, name))) => system.nth(1)?.split(',').any(|option| option == name),
            _ => false,
        };
        let own = own(controller.map(|(_, name)| name)).filter(|_| is_it)?;
        // In a container, the mount may show only a part of the hierarchy.
        let own = Path::new(own).strip_prefix(root).ok()?;
        let controller = controller.map(|(controller, _)| controller);
        Some(Hierarchy { mount: at.into(), own: own.into(), controller })
    };
    let all = CONTROLLERS.into_iter().map(Some).chain([None]);
    all.filter_map(|wanted| mounts.lines().find_map(|line| hierarchy(line, wanted))).collect()
}

/// The control group of one supervisor and its task. With version 1, these are several.
#[derive(Debug)]
pub(crate) struct Group {
    name: String,
    /// The folders in which it is. They may be hidden by now.
    parents: Vec<(OwnedFd, Parent)>,
    /// The processes that were killed for memory in earlier tasks.
    killed: Cell<u64>,
}

impl Group {
    /// Moves this process into the group, and with it all that it starts from now on. Limits how
    /// many processes that can be.
    pub(crate) fn enter(&self) -> io::Result<()> {
        for (folder, _) in &self.parents {
            // An earlier process with this id may have left its limits there.
            let _ = unlinkat(folder, &self.name, AtFlags::REMOVEDIR);
        }
        for (folder, _) in self.parents_with(Controller::Pids) {
            self.join(folder)?;
            self.write(folder, "pids.max", processes_max())?;
        }
        self.parents_with(Controller::Memory).try_for_each(|(folder, _)| self.join(folder))
    }

    /// Keeps what a task needs for it, and limits its memory to that. Only for the last task of a
    /// supervisor: what earlier ones have left in memory counts, too.
    pub(crate) fn limit(&self, MachineNeed { cpus, memory_bytes }: MachineNeed) -> io::Result<()> {
        if cpus > 0 {
            for (folder, Parent { is_v1, .. }) in self.parents_with(Controller::Cpu) {
                self.join(folder)?;
                // Others have the weight of one CPU.
                match is_v1 {
                    true => self.write(folder, "cpu.shares", 1_024 * u64::from(cpus.min(256)))?,
                    false => self.write(folder, "cpu.weight", 100 * u64::from(cpus.min(100)))?,
                }
            }
        }
        if memory_bytes > 0 {
            for (folder, Parent { is_v1, .. }) in self.parents_with(Controller::Memory) {
                self.join(folder)?;
                let (limit, swap, most) = match is_v1 {
                    true => ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes", memory_bytes),
                    false => ("memory.max", "memory.swap.max", 0),
                };
                self.write(folder, limit, memory_bytes)?;
                // Absent if the system does not count swap space.
                let _ = self.write(folder, swap, most);
            }
        }
        Ok(())
    }

    /// Whether a process was killed for lack of memory since the last call.
    pub(crate) fn was_out_of_memory(&self) -> bool {
        let files = ["memory.events", "memory.oom_control"];
        let killed =
            files.iter().find_map(|file| self.memory_count(file, "oom_kill ")).unwrap_or(0);
        self.killed.replace(killed) < killed
    }

    /// Whether the group has reached its own limit. Otherwise it is the node that lacked memory.
    pub(crate) fn has_reached(&self, limit: u64) -> bool {
        // Version 1 does not count that event. A large request fails a little below the limit.
        let peak = || self.memory_count("memory.max_usage_in_bytes", "").unwrap_or(0);
        let events = self.memory_count("memory.events", "oom ");
        events.map_or_else(|| peak() >= limit - limit / 16, |count| count > 0)
    }

    fn memory_count(&self, file: &str, name: &str) -> Option<u64> {
        let (folder, _) = self.parents_with(Controller::Memory).next()?;
        let counts = self.open(folder, file, OFlags::RDONLY).and_then(io::read_to_string).ok()?;
        counts.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    }

    fn parents_with(&self, controller: Controller) -> impl Iterator<Item = &(OwnedFd, Parent)> {
        self.parents.iter().filter(move |(_, parent)| parent.controllers.contains(&controller))
    }

    fn join(&self, parent: &OwnedFd) -> io::Result<()> {
        match mkdirat(parent, &self.name, Mode::from_raw_mode(0o755)) {
            // Left by an earlier process with this id.
            Ok(()) | Err(Errno::EXIST) => self.write(parent, "cgroup.procs", 0),
            Err(error) => Err(error.into()),
        }
    }

    fn write(&self, parent: &OwnedFd, file: &str, value: u64) -> io::Result<()> {
        let mut file = self.open(parent, file, OFlags::WRONLY)?;
        file.write_all(value.to_string().as_bytes())
    }

    fn open(&self, parent: &OwnedFd, file: &str, flags: OFlags) -> io::Result<fs::File> {
        let path = format!("{}/{file}", self.name);
        Ok(openat(parent, path, flags | OFlags::CLOEXEC, Mode::empty())?.into())
    }
}

fn processes_max() -> u64 {
    let number = |path| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
    let quarters = limits.into_iter().filter_map(number).map(|limit| limit / 4);
    quarters.fold(PROCESSES_MAX, u64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_version_2_the_tasks_weigh_as_much_as_all_cpus() {
        let root = tempfile::tempdir().unwrap();
        let mount = root.path().to_owned();
        fs::create_dir(mount.join(FOLDER)).unwrap();
        for file in ["cgroup.procs", "cgroup.subtree_control", "gpuvine/cgroup.subtree_control"] {
            fs::write(mount.join(file), "cpu memory pids").unwrap();
        }
        let found = parent(&Hierarchy { mount, own: PathBuf::new(), controller: None }).unwrap();
        let cpus = std::thread::available_parallelism().unwrap().get().min(100);
        let weight = fs::read_to_string(found.folder.join("cpu.weight")).unwrap();
        assert_eq!(weight, (100 * cpus).to_string());
    }

    #[test]
    fn hierarchies_of_both_versions_are_found() {
        let found = |groups: &str, mounts: &str| {
            let show =
                |it: Hierarchy| format!("{:?} {}", it.controller, it.mount.join(it.own).display());
            hierarchies(groups, mounts).into_iter().map(show).collect::<Vec<_>>()
        };
        let v2 = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
        let user = "0::/user.slice/user-1000.slice/user@1000.service/app.slice/gpuvine.service\n";
        assert_eq!(found(user, v2), [format!("None /sys/fs/cgroup{}", user[3..].trim())]);
        let v1 = "31 30 0:27 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                  32 30 0:28 /docker/1 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
                  33 30 0:29 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let own = "9:name=systemd:/\n4:memory:/docker/1\n2:cpu,cpuacct:/a:b\n0::/\n";
        let wanted = [
            "Some(Cpu) /sys/fs/cgroup/cpu,cpuacct/a:b",
            "Some(Memory) /sys/fs/cgroup/memory/",
            "None /sys/fs/cgroup/unified/",
        ];
        assert_eq!(found(own, v1), wanted);
        assert_eq!(found("", ""), [""; 0]);
    }
}
