//! Finds the processes that belong to a task, by their parents and their environment, and ends
//! them.
//!
//! A supervisor finds the descendants of its own process. Orphans become its children, because it
//! is a subreaper or the first process of a PID namespace. If the supervisor is gone, a daemon
//! finds the processes by the [`Trail`] that the supervisor left, and by the task's name in their
//! environment. A process id alone is never enough, because ids are reused.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, getpgid, getuid, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};

use crate::runtime::SUPERVISOR;

/// How often the children are read again to catch one before it starts the next.
const CHILDREN_READS: usize = 100;

/// How many parents of a process are examined at most.
const PARENTS_MAX: usize = 100;

/// The environment variable that marks every process of a task.
pub(crate) const MARK: &str = "GPUVINE_TASK";

/// Identifies a process. Later ones with the same id do not match, until the machine reboots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Process {
    pid: u32,
    /// Start time in clock ticks since boot.
    started: u64,
}

impl Process {
    /// The process id, if the process is still running.
    fn alive(self) -> Option<Pid> {
        let found = Stat::of(self.pid)?;
        if found.lives && found.started == self.started { to_pid(self.pid) } else { None }
    }
}

/// A process that gpuvine has not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForeignProcess {
    process: Process,
    /// The id of its user.
    pub(crate) user: u32,
}

impl ForeignProcess {
    /// The running process with this id, if there is one.
    pub(crate) fn find(pid: u32) -> Option<Self> {
        let Stat { started, .. } = Stat::of(pid).filter(|found| found.lives)?;
        Some(Self { process: Process { pid, started }, user: user_of(pid)? })
    }

    /// The process id, if the process is still running.
    pub(crate) fn alive(self) -> Option<Pid> {
        self.process.alive()
    }

    /// The process and all that it has started, without what runs as another user. Empty if it has
    /// ended.
    pub(crate) fn tree(self) -> Vec<u32> {
        let Some(own) = self.alive() else { return Vec::new() };
        let mut tree = descendants(self.process.pid);
        tree.push(own);
        tree.retain(|pid| user_of(pid) == Some(self.user));
        tree.iter().map(|pid| pid.as_raw_nonzero().get().cast_unsigned()).collect()
    }
}

/// The id of a process's user, if `/proc` shows the process.
pub(crate) fn user_of(pid: impl Display) -> Option<u32> {
    Some(fs::metadata(format!("/proc/{pid}")).ok()?.uid())
}

/// What a daemon needs to find everything that a killed supervisor leaves behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trail {
    /// The supervisor. If it is the first process of a namespace, it ends after all others there.
    supervisor: Process,
    /// The process that adopts its orphans. `None` if it is the first process of a namespace.
    heir: Option<Process>,
}

impl Trail {
    /// The trail of this process, with the ids that `/proc` shows.
    pub(crate) fn own(first_of_namespace: bool) -> io::Result<Self> {
        let pid: u32 = fs::read_link("/proc/self")?
            .to_str()
            .and_then(|pid| pid.parse().ok())
            .ok_or(io::ErrorKind::InvalidData)?;
        let found = Stat::of(pid).ok_or(io::ErrorKind::NotFound)?;
        let heir = Stat::of(found.parent).filter(|_| !first_of_namespace);
        Ok(Self {
            supervisor: Process { pid, started: found.started },
            heir: heir.map(|heir| Process { pid: found.parent, started: heir.started }),
        })
    }

    /// The process id of the supervisor.
    pub(crate) const fn supervisor(self) -> u32 {
        self.supervisor.pid
    }

    /// Names the processes that a running supervisor cannot end, if it has started them. The
    /// supervisor itself only knows their ids in its namespace.
    pub(crate) fn stuck(self) -> Option<String> {
        let left = descendants(self.supervisor.pid);
        (!left.is_empty()).then(|| stuck(&left))
    }

    /// The supervisor and its orphans, if they are still running.
    pub(crate) fn left(self) -> Vec<Pid> {
        let orphan = |heir: Pid, pid: u32| {
            let parent = Stat::of(pid).filter(|found| found.lives).map(|found| found.parent);
            parent.and_then(to_pid) == Some(heir) && !is_supervisor(pid)
        };
        let heir = self.heir.and_then(Process::alive);
        let orphans = heir.into_iter().flat_map(|heir| {
            all().into_iter().filter(move |pid| orphan(heir, *pid)).filter_map(to_pid)
        });
        self.supervisor.alive().into_iter().chain(orphans).collect()
    }

    /// The same, and all descendants of a running supervisor.
    pub(crate) fn all(self) -> Vec<Pid> {
        let started = self.supervisor.alive().map(|_| descendants(self.supervisor.pid));
        self.left().into_iter().chain(started.unwrap_or_default()).collect()
    }
}

/// The message about processes that do not end.
pub(crate) fn stuck(left: &[Pid]) -> String {
    let pids: Vec<String> = left.iter().take(8).map(ToString::to_string).collect();
    format!("SIGKILL does not end process {}", pids.join(", "))
}

/// Whether a process is a supervisor or the fork server.
pub(super) fn is_supervisor(pid: u32) -> bool {
    tasks_folder(pid).is_some()
}

/// The folder with all tasks of a supervisor or fork server.
fn tasks_folder(pid: u32) -> Option<PathBuf> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut arguments = line.split(|byte| *byte == 0).skip(1);
    arguments.next().filter(|first| *first == SUPERVISOR.as_bytes() && is_trusted(pid))?;
    Some(PathBuf::from(OsStr::from_bytes(arguments.next()?)))
}

/// How many tasks are running whose folders are below this one.
pub(crate) fn count_tasks_below(folder: &Path) -> usize {
    let is_below = |pid: &u32| tasks_folder(*pid).is_some_and(|tasks| tasks.starts_with(folder));
    let supervisors: BTreeSet<u32> = all().into_iter().filter_map(supervisor_of).collect();
    supervisors.into_iter().filter(is_below).count()
}

/// The supervisor of a process that its supervisor has started.
fn supervisor_of(pid: u32) -> Option<u32> {
    let parent = Stat::of(pid)?.parent;
    // The fork server has only adopted its children.
    let is_forked = is_supervisor(parent) && is_supervisor(Stat::of(parent)?.parent);
    is_forked.then_some(parent)
}

/// The names of a node's tasks that are running, if their folders are or were in `root`.
pub(crate) fn running(root: &Path, node: &str) -> BTreeSet<String> {
    let task = |pid: u32| {
        tasks_folder(supervisor_of(pid)?).filter(|folder| folder == root)?;
        // In a container on this machine, another node may have a folder with this name.
        (variable(pid, "GPUVINE_NODE_ID")? == node).then_some(())?;
        variable(pid, MARK)
    };
    all().into_iter().filter_map(task).collect()
}

/// All running descendants of a process.
pub(crate) fn descendants(of: u32) -> Vec<Pid> {
    family(of).into_iter().map(|(pid, _)| pid).collect()
}

/// The same, each after its parent and with that parent.
pub(crate) fn family(of: u32) -> Vec<(Pid, Pid)> {
    let mut children: BTreeMap<u32, Vec<(u32, bool)>> = BTreeMap::new();
    for pid in all() {
        if let Some(Stat { parent, lives, .. }) = Stat::of(pid) {
            children.entry(parent).or_default().push((pid, lives));
        }
    }
    let mut found = Vec::new();
    let mut next = vec![of];
    while let Some(parent) = next.pop() {
        for (pid, lives) in children.remove(&parent).unwrap_or_default() {
            next.push(pid);
            if lives {
                found.extend(to_pid(pid).zip(to_pid(parent)));
            }
        }
    }
    found
}

/// Kills all descendants of this process, also those that start others again and again.
pub(crate) fn kill_descendants() {
    let own = std::process::id();
    #[cfg(target_os = "linux")]
    if own == 1 {
        // The first process of a namespace: only the kernel can reach all others at once.
        let everybody = nix::unistd::Pid::from_raw(-1);
        let _ = nix::sys::signal::kill(everybody, nix::sys::signal::SIGKILL);
        return;
    }
    let own_group = to_pid(own).and_then(|own| getpgid(Some(own)).ok());
    let left = descendants(own);
    let groups = left.iter().filter_map(|pid| getpgid(Some(*pid)).ok());
    for group in groups.filter(|group| Some(*group) != own_group).collect::<HashSet<_>>() {
        let _ = kill_process_group(group, Signal::KILL);
    }
    signal(&left, Signal::KILL);
    // One that starts the next and ends at once has no group by now, and is easily missed.
    let list = format!("/proc/{own}/task/{own}/children");
    for _ in 0..CHILDREN_READS {
        let children = fs::read_to_string(&list).unwrap_or_default();
        let children =
            children.split_ascii_whitespace().filter_map(|pid| to_pid(pid.parse().ok()?));
        signal(&children.collect::<Vec<_>>(), Signal::KILL);
    }
}

/// All running processes with a task's mark, and their supervisor with all that it has started.
pub(crate) fn marked(task: &str) -> Vec<Pid> {
    let mark = format!("{MARK}={task}").into_bytes();
    let mut found = all();
    found.retain(|pid| {
        let environ = environ(*pid);
        environ.split(|byte| *byte == 0).any(|entry| entry == mark)
            && Stat::of(*pid).is_some_and(|found| found.lives)
    });
    // It would start the next element of a batch.
    let supervisor = found.iter().find_map(|pid| supervisor_of(*pid));
    let started = supervisor.map(descendants).unwrap_or_default();
    supervisor.into_iter().chain(found).filter_map(to_pid).chain(started).collect()
}

/// The task that a process belongs to, if any.
pub(crate) fn task_of(pid: u32) -> Option<String> {
    variable(pid, MARK)
}

/// A variable in the environment of a process.
pub(crate) fn variable(pid: u32, name: &str) -> Option<String> {
    let environ = environ(pid);
    let mut entries = environ.split(|byte| *byte == 0);
    let value = entries.find_map(|entry| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    value.map(|value| String::from_utf8_lossy(value).into_owned())
}

/// The task that a process claims to belong to, or one of its parents: it can change that. With its
/// supervisor, and the folder with all tasks of that.
pub(crate) fn claimed_task(mut pid: u32) -> Option<(Option<String>, u32, PathBuf)> {
    let mut task = None;
    // Parents may change meanwhile.
    for _ in 0..PARENTS_MAX {
        if let Some(folder) = tasks_folder(pid) {
            return Some((task, pid, folder));
        }
        task = task.or_else(|| task_of(pid));
        pid = Stat::of(pid)?.parent;
    }
    None
}

/// Whether a process in an inner PID namespace is certainly in no task of any daemon.
///
/// The line of parents of a process leads through the first process of each namespace around it,
/// and that of a task's namespace is a supervisor.
pub(crate) fn is_outside_of_tasks(mut pid: u32) -> bool {
    let Some(own_depth) = namespace_depth(std::process::id()) else { return false };
    let mut child_started = u64::MAX;
    for _ in 0..PARENTS_MAX {
        let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let depth = namespace_depth(pid);
        // A process that is younger than its child has only reused the id of the parent.
        let Some(found) = Stat::of(pid).filter(|found| found.started <= child_started) else {
            return false;
        };
        let first_argument = arguments.split(|byte| *byte == 0).nth(1);
        if arguments.is_empty() || first_argument == Some(SUPERVISOR.as_bytes()) {
            return false;
        }
        if depth.is_some_and(|depth| depth <= own_depth) {
            return true;
        }
        child_started = found.started;
        pid = found.parent;
    }
    false
}

/// The number of PID namespaces in which a process has an id.
fn namespace_depth(pid: u32) -> Option<usize> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    Some(ids.split_ascii_whitespace().count())
}

/// Whether a process was started by root, or by the user of this one: others can have any name and
/// arguments.
fn is_trusted(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let uid = status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().next());
    let uid = uid.and_then(|uid| uid.parse().ok());
    uid.is_some_and(|uid: u32| uid == 0 || uid == getuid().as_raw())
}

/// Sends a signal to each process. Ignores those that have already ended.
pub(crate) fn signal(pids: &[Pid], signal: Signal) {
    for pid in pids {
        let _ = kill_process(*pid, signal);
        if signal != Signal::KILL {
            // A stopped process handles it only after it continues.
            let _ = kill_process(*pid, Signal::CONT);
        }
    }
}

/// What a process does with signals.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dispositions {
    /// A bit for each signal.
    handled: u64,
    ignored: u64,
}

impl Dispositions {
    /// A process that has ended handles and ignores nothing.
    pub(crate) fn of(pid: Pid) -> Self {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let set = |name: &str| {
            let set = status.lines().find_map(|line| line.strip_prefix(name));
            set.and_then(|set| u64::from_str_radix(set.trim(), 16).ok()).unwrap_or(0)
        };
        Self { handled: set("SigCgt:"), ignored: set("SigIgn:") }
    }

    pub(crate) const fn handles(self, signal: Signal) -> bool {
        self.handled >> (signal.as_raw() - 1) & 1 == 1
    }

    pub(crate) const fn ignores(self, signal: Signal) -> bool {
        self.ignored >> (signal.as_raw() - 1) & 1 == 1
    }
}

/// All process ids of the machine.
pub(crate) fn all() -> Vec<u32> {
    numbers_in("/proc")
}

/// The threads of a process, including a first thread that has ended.
fn threads(pid: u32) -> Vec<u32> {
    numbers_in(&format!("/proc/{pid}/task"))
}

/// The entries of a folder whose names are numbers.
fn numbers_in(folder: &str) -> Vec<u32> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// The environment of a process. Read from another thread if the first one has ended.
fn environ(pid: u32) -> Vec<u8> {
    let of = |tid: &u32| fs::read(format!("/proc/{pid}/task/{tid}/environ")).unwrap_or_default();
    match of(&pid) {
        none if none.is_empty() => threads(pid).iter().map(of).find(|some| !some.is_empty()),
        some => Some(some),
    }
    .unwrap_or_default()
}

/// A process in `/proc`.
struct Stat {
    parent: u32,
    /// False for a zombie, unless only its first thread has ended.
    lives: bool,
    started: u64,
}

impl Stat {
    fn of(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name in parentheses may contain anything, so read the fields after it.
        let mut fields = stat.get(stat.rfind(')')? + 1..)?.split_ascii_whitespace();
        let lives = !matches!(fields.next()?, "Z" | "X") || threads(pid).len() > 1;
        let parent = fields.next()?.parse().ok()?;
        // Fields 3 and 4 of proc_pid_stat(5) were read above; this is field 22.
        Some(Self { parent, lives, started: fields.nth(17)?.parse().ok()? })
    }
}

/// Whether a process of this user runs. Without `/proc`, a zombie counts as running.
pub(crate) fn is_running(pid: u32) -> bool {
    to_pid(pid).is_some_and(|pid| rustix::process::test_kill_process(pid).is_ok())
        && Stat::of(pid).is_none_or(|found| found.lives)
}

pub(crate) fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(pid).ok()?)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Command;

    use rustix::process::{WaitId, WaitIdOptions, waitid};

    use super::{is_running, to_pid};

    #[test]
    fn a_process_that_nobody_has_waited_for_does_not_run() {
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        assert!(is_running(child.id()));

        child.kill().unwrap();
        let id = WaitId::Pid(to_pid(child.id()).unwrap());
        waitid(id, WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert!(!is_running(child.id()));
        child.wait().unwrap();
    }
}
