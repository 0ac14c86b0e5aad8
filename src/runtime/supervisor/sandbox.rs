//! Namespaces for a supervisor and its tasks, set up as in bubblewrap.
//!
//! The supervisor is the first process of a PID namespace. So no process of a task can escape it, a
//! task cannot kill it, and when it ends, the kernel ends all the others. In its mount namespace,
//! `/proc` shows only that PID namespace. An empty file system covers the node's state folder and
//! contains only the private folder of the current task, and the home and the cache of its user.
//! Data that the task reads is mounted in its private folder. The supervisor accesses the real
//! state folder through a descriptor that it opened before. A task can open only the device files
//! of its own GPUs (`gpu_files.rs`), has its own `/tmp` (`private.rs`), and finds its project at
//! the user's path (`project_path.rs`). Its login shells keep its `PATH` (`profile.rs`). The
//! files of the node's owner are hidden from the tasks of other users (`covers.rs`). A task with a
//! memory limit finds that limit where a container would (`control_groups.rs`).
//!
//! Each task gets a copy of the supervisor's mount namespace, so all its mounts end at once.
//!
//! Without root, a user namespace gives the permission to do this. Tasks lose that permission when
//! they are executed, and mounts in their own namespaces cannot uncover anything (`MNT_LOCKED`).

mod control_groups;
mod covers;
mod gpu_files;
mod mirror;
mod mounts;
mod names;
mod overlay;
mod private;
mod profile;
mod project_path;

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::ForkResult;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::process::{DumpableBehavior, fchdir, set_dumpable_behavior, umask};
use serde_bytes::ByteBuf;

pub(super) use self::control_groups::show_own as show_own_control_groups;
use self::covers::Covers;
pub(super) use self::gpu_files::hide_other_gpus;
use self::mirror::Mirror;
pub(super) use self::names::add_missing as add_missing_names;
use super::login::replace;
use super::server::fork_alone;
use crate::runtime::SLURM_COMMANDS;
use crate::runtime::environment::team::with_hosts;
use crate::runtime::os::account::Account;
use crate::runtime::os::control_groups::ControlGroups;
use crate::runtime::os::programs::shown_program;
use crate::runtime::protocol::Start;
use crate::runtime::storage::beside_project;
use crate::runtime::storage::copies::Project;
use crate::runtime::storage::data_layers::KeptLayer;
use crate::runtime::storage::task_folders::{SCRATCH, TEMPORARY, WORK, remove};
use crate::runtime::storage::task_state::make_dir;

/// Creates new namespaces and their first process. Returns true in that process, which has no
/// mounts of its own yet, and false in the calling one, which has nothing left to do.
pub(super) fn enter_namespaces() -> io::Result<bool> {
    create_namespaces(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWPID)?;
    Ok(matches!(fork_alone()?, ForkResult::Child))
}

/// Hides GPUs from this process as from a task that has the device files `own`. The process must
/// have no threads.
pub(crate) fn hide_gpus_from_process(own: &[PathBuf]) -> io::Result<()> {
    let is_root = rustix::process::geteuid().is_root();
    create_namespaces(CloneFlags::CLONE_NEWNS)?;
    separate_mounts()?;
    if !is_root {
        gpu_files::cover_modprobe()?;
    }

    let bytes = |file: &PathBuf| ByteBuf::from(file.as_os_str().as_bytes());
    hide_other_gpus(&own.iter().map(bytes).collect::<Vec<_>>())?;
    Ok(rustix::thread::set_no_new_privs(true)?)
}

/// Later mounts of the system still appear in this namespace, but mounts made here do not appear
/// there.
fn separate_mounts() -> io::Result<()> {
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)
        .map_err(with_context("cannot separate the mounts"))
}

/// Without root, this also creates a user namespace.
fn create_namespaces(flags: CloneFlags) -> io::Result<()> {
    let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
    if uid.is_root() {
        unshare(flags).map_err(with_context("cannot create namespaces"))?;
    } else {
        // Files in `/proc` of a process that is not dumpable belong to root.
        set_dumpable_behavior(DumpableBehavior::Dumpable)?;
        unshare(flags | CloneFlags::CLONE_NEWUSER)
            .map_err(with_context("cannot create user namespaces"))?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))?;
        fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        rustix::thread::set_no_new_privs(true)?;
    }
    Ok(())
}

/// Lets the process ids of this namespace begin far from those of other supervisors. Programs name
/// files after their id, also in a home that several tasks share. `outer` is the id of this process
/// on the machine.
pub(super) fn spread_process_ids(outer: u32) -> io::Result<()> {
    let max = fs::read_to_string("/proc/sys/kernel/pid_max")?;
    let max: u64 = max.trim().parse().map_err(io::Error::other)?;
    // Fibonacci hashing: ids that are close to each other end up far apart.
    let fraction = u64::from(outer.wrapping_mul(0x9e37_79b9));
    fs::write("/proc/sys/kernel/ns_last_pid", ((fraction * max) >> 32).to_string())
}

/// Where programs look for the addresses of other machines.
const HOSTS: &str = "/etc/hosts";

/// Restrictions that suit every mount in this file.
const PLAIN: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV).union(MsFlags::MS_NOEXEC);

/// Shows this program in the place of the commands of a Slurm that is still installed. They would
/// not know the job.
fn cover_slurm(program: &Path) {
    for folder in ["/usr/bin", "/usr/local/bin", "/opt/slurm/bin"] {
        for command in SLURM_COMMANDS.map(|name| Path::new(folder).join(name)) {
            if command.symlink_metadata().is_ok_and(|found| !found.is_symlink()) {
                // Without the mount, scripts still find our commands first in PATH.
                let _ = mounts::bind(program, &command);
            }
        }
    }
}

/// The namespaces of this process, used for one task after another.
pub(super) struct Sandbox {
    /// The folder with all tasks. Only this process can access it.
    tasks: OwnedFd,
    /// The same folder as tasks see it. Only this process can write to it.
    shown: OwnedFd,
    /// The mount points of the current task there, each after its parent.
    mount_points: Vec<PathBuf>,
    /// The state folder, without links in its path.
    state: PathBuf,
    /// The mount namespace without the mounts of a task.
    base: File,
    /// The mirrors in the namespace of the current task.
    mirrors: Vec<Mirror>,
    /// Folders to hide that did not exist at first. Checked again for each task.
    absent: Vec<PathBuf>,
    /// The resource limits of this process, which its tasks inherit.
    limits: Vec<u8>,
}

impl Sandbox {
    /// Sets up the mounts that this process and its children see. `tasks` is the folder with the
    /// folders of all tasks, in `covered`, which is hidden except for the current private folder.
    /// The folders `emptied` appear empty, if they exist.
    pub(super) fn new(
        tasks: &Path,
        covered: &Path,
        emptied: &[OsString],
        groups: &ControlGroups,
    ) -> io::Result<Self> {
        let none = None::<&str>;
        separate_mounts()?;
        if !rustix::process::geteuid().is_root() {
            pin(covered)?;
            // Tasks have the same user as this process, and could change their own limits.
            groups.mounts().try_for_each(|mount| mount_read_only(mount, mount))?;
            // Only programs that draw need it.
            let _ = gpu_files::cover_modprobe();
        }
        let real = open_folder(tasks)?;
        let state = tasks.parent().unwrap_or(tasks).canonicalize()?;
        let program = shown_program(tasks);
        // Without it, tasks can run.
        let real_program = open_folder(&program).ok();
        mount(Some("proc"), "/proc", Some("proc"), PLAIN, none)
            .map_err(with_context("cannot mount /proc"))?;
        let absent = empty(emptied.iter().map(PathBuf::from).collect())?;
        mount(Some("gpuvine"), covered, Some("tmpfs"), PLAIN, Some("size=1m,mode=755"))
            .map_err(with_context("cannot hide the state directory"))?;
        with_umask(|| fs::create_dir_all(tasks).and_then(|()| fs::create_dir_all(&program)))?;
        let shown = open_folder(tasks)?;
        // Cover it with a second mount of the same file system, which is read-only.
        mount(Some(covered), covered, none, MsFlags::MS_BIND, none)?;
        let closed = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        mount(none, covered, none, closed | PLAIN, none)?;
        if let Some(real) = real_program {
            fchdir(real)?;
            mount_read_only(Path::new("."), &program)?;
            std::env::set_current_dir("/")?;
        }
        let sandbox = Self {
            tasks: real,
            shown,
            mount_points: Vec::new(),
            state,
            base: File::open("/proc/self/ns/mnt")?,
            mirrors: Vec::new(),
            absent,
            limits: limits()?,
        };
        sandbox.renew()?;
        Ok(sandbox)
    }

    /// Enters a new mount namespace for the next task, and the folder with all tasks in it.
    fn renew(&self) -> io::Result<()> {
        // Only the current folder moves to the new namespace; descriptors do not.
        fchdir(&self.tasks)?;
        unshare(CloneFlags::CLONE_NEWNS).map_err(with_context("cannot create namespaces"))
    }

    /// Enters the folder of a task, and makes its private folder, its home, its cache and its data
    /// visible to it. Hides the GPUs that it has not got.
    pub(super) fn show(&mut self, start: &Start) -> io::Result<()> {
        let folder = start.folder();
        std::env::set_current_dir(folder.file_name().ok_or(io::ErrorKind::InvalidInput)?)?;
        empty(self.absent.clone())?;
        self.mount(start, &folder.join(WORK))?;
        for kept in start.cache.iter().chain(&start.home) {
            self.mount(start, OsStr::from_bytes(kept).as_ref())?;
        }
        for (number, data) in start.data.iter().enumerate() {
            let (from, place) = (data.seen_from(folder)?, folder.join(data.place()));
            if !place.starts_with(folder.join(WORK)) {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            let account = start.account.as_ref();
            if data.is_tool() || overlay::mount_writable(&from, &place, number, account).is_err() {
                mount_read_only(&from, &place)?;
            } else if start.command.options().kept_data.contains(&data.at) {
                let lower = from.as_os_str().as_bytes().to_vec().into();
                KeptLayer { at: data.at.clone(), lower }.save(number)?;
            }
        }
        for live in &start.live {
            let place = Project::place(&folder.join(WORK)).join(&live.path);
            match live.is_mounted {
                true => mounts::bind(&live.project("..".as_ref()).join(&live.path), &place)?,
                false => self.mount(start, &live.project(start.tasks()))?,
            }
        }
        if let Some(own) = &start.gpu_files {
            hide_other_gpus(own)?;
            // Only programs that draw need it.
            let _ = gpu_files::show_graphics_profile(own);
        }
        if start.command.options().steps.is_some() {
            cover_slurm(&shown_program(start.tasks()).join("gpuvine"));
        }
        if start.command.image.is_none() {
            // Only login shells need it, and a node may have no such file.
            let _ = profile::show(&self.shown, start.tasks());
        }
        if !start.hosts.is_empty()
            && let Ok(machine) = fs::read_to_string(HOSTS)
        {
            // Most programs need only addresses, and can run without it.
            let _ = replace(HOSTS, with_hosts(&machine, &start.hosts).into());
        }
        Ok(())
    }

    /// Gives the id of the task a name. After the returned file has become urgent for `poll`, call
    /// [`add_missing_names`].
    pub(super) fn show_names(&self, start: &Start) -> io::Result<Option<File>> {
        names::show(start)
    }

    /// Hides the files of the node's owner, and gives the task its own `/tmp` and `/dev/shm`.
    /// Returns whether `/tmp` is its own.
    pub(super) fn make_private(&mut self, start: &Start) -> io::Result<bool> {
        let mut needed = private::named_paths(start);
        needed.extend([self.state.clone(), start.folder().to_owned()]);
        if let Some(hiding) = &start.hiding {
            let state = start.tasks().parent().unwrap_or(&self.state);
            let covers = Covers::new(hiding, [state, &self.state]);
            covers.mount(&mut self.mirrors)?;
            let folders = private::FOLDERS.map(Path::new);
            // The whole folder would also show the sockets that the owner creates later.
            needed.retain(|path| !hiding.is_strict || !folders.contains(&path.as_path()));
            needed.extend(hiding.open.iter().map(|open| open.path.clone()));
            folders.iter().try_for_each(|folder| covers.hide_temporary(folder, &needed))?;
        }
        let is_private = private::cover_shared(start, needed)?;
        if !is_private {
            self.mount(start, &start.folder().join(TEMPORARY))?;
        }
        Ok(is_private)
    }

    /// Shows the copy of the task's project, its data or a file of its data at another path.
    ///
    /// # Errors
    /// Why that is not possible. The task can run without it.
    pub(super) fn show_at(
        &mut self,
        start: &Start,
        paths: (&Path, &Path),
        has_private_tmp: bool,
    ) -> io::Result<()> {
        let needed = private::named_paths(start);
        project_path::show(start, paths, (&self.state, &needed), has_private_tmp, &mut self.mirrors)
    }

    /// Makes a folder visible that is below the one with all tasks. The task's folder must be the
    /// current one.
    fn mount(&mut self, start: &Start, path: &Path) -> io::Result<()> {
        let root = start.folder().parent().ok_or(io::ErrorKind::InvalidInput)?;
        let private = path.strip_prefix(root).map_err(io::Error::other)?;
        let mut folder = PathBuf::new();
        for name in private {
            folder.push(name);
            if !self.mount_points.contains(&folder) {
                with_umask(|| Ok(mkdirat(&self.shown, &folder, Mode::from_raw_mode(0o755))?))?;
                self.mount_points.push(folder.clone());
            }
        }
        mounts::bind(&Path::new("..").join(private), path)
    }

    /// The folders in which the task may have created files beside its project or its data. Each
    /// comes with the path at which the task has seen it, and with whether the node keeps them.
    pub(super) fn surroundings(&self) -> Vec<(&Path, &Path, bool)> {
        let mirrors = self.mirrors.iter().filter(|mirror| mirror.has_added());
        mirrors.map(|mirror| (&*mirror.folder, &*mirror.place, mirror.is_writable)).collect()
    }

    /// Removes the scratch folders of a task that has no process left, after keeping what belongs
    /// to the node. This process stays in the task's folder.
    pub(super) fn finish(&mut self, folder: &Path, account: Option<&Account>) -> io::Result<()> {
        if !Path::new(SCRATCH).exists() {
            return Ok(());
        }
        // Removing them while they have mounts would remove files of the node.
        setns(&self.base, CloneFlags::CLONE_NEWNS)?;
        fchdir(&self.tasks)?;
        std::env::set_current_dir(folder.file_name().unwrap_or_default())?;
        let kept = self.mirrors.drain(..).try_for_each(|mirror| mirror.write_back(account));
        if kept.is_err() {
            beside_project::rescue(Path::new("."))?;
        }
        beside_project::rescue_layers(Path::new("."))?;
        // The daemon tries again when it archives the task.
        let _ = remove(Path::new(SCRATCH));
        kept
    }

    /// Ends all mounts of an ended task, and with them its shared memory.
    ///
    /// # Errors
    /// Also if a task has changed the limits of this process. The next task then needs a new
    /// sandbox.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        setns(&self.base, CloneFlags::CLONE_NEWNS)?;
        for folder in self.mount_points.drain(..).rev() {
            unlinkat(&self.shown, folder, AtFlags::REMOVEDIR)?;
        }
        if limits()? != self.limits {
            return Err(io::Error::other("a task has changed the limits of its supervisor"));
        }
        self.renew()
    }
}

/// Creates a folder in that of the task, which is the current one, for a mount that ends with the
/// task.
fn scratch(name: &str) -> io::Result<PathBuf> {
    if !Path::new(SCRATCH).exists() {
        make_dir(Path::new(SCRATCH))?;
    }
    let folder = Path::new(SCRATCH).join(name);
    make_dir(&folder).map(|()| folder)
}

/// Makes a folder visible in another place, where nobody can change what is in it. That mount ends
/// with the one that it is in.
fn mount_read_only(from: &Path, to: &Path) -> io::Result<()> {
    let none = None::<&str>;
    mount(Some(from), to, none, MsFlags::MS_BIND, none)
        .map_err(with_context("cannot mount data"))?;
    mounts::make_read_only(to)
        .map_err(|error| io::Error::other(format!("cannot protect data: {error}")))
}

/// Makes these folders appear empty. Returns those that do not exist: they come and go with
/// programs and user sessions.
fn empty(folders: Vec<PathBuf>) -> io::Result<Vec<PathBuf>> {
    let is_there =
        |folder: &PathBuf| fs::symlink_metadata(folder).is_ok_and(|found| found.is_dir());
    let (there, absent): (Vec<_>, _) = folders.into_iter().partition(is_there);
    let (flags, options) = (PLAIN | MsFlags::MS_RDONLY, Some("size=4k,mode=555"));
    for folder in there {
        mount(Some("gpuvine"), &folder, Some("tmpfs"), flags, options)
            .map_err(with_context("cannot hide a directory"))?;
    }
    Ok(absent)
}

/// Prevents the parents of this folder from being renamed, by making them mount points. Otherwise a
/// task of their owner could move them and put another folder in this one's place, which would be
/// hidden instead.
fn pin(folder: &Path) -> io::Result<()> {
    let above: Vec<&Path> = folder.ancestors().skip(1).collect();
    for folder in above.into_iter().rev().filter(|folder| folder.parent().is_some()) {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
        mount(Some(folder), folder, None::<&str>, flags, None::<&str>)
            .map_err(with_context("cannot protect the parents of the state directory"))?;
    }
    Ok(())
}

fn limits() -> io::Result<Vec<u8>> {
    fs::read("/proc/self/limits")
}

fn open_folder(path: &Path) -> io::Result<OwnedFd> {
    Ok(openat(CWD, path, OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY, Mode::empty())?)
}

/// Creates folders that others can read, regardless of the daemon's umask.
fn with_umask<T>(make: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let before = umask(Mode::from_raw_mode(0o022));
    let made = make();
    umask(before);
    made
}

/// Adds what has failed to an error.
fn with_context(what: &'static str) -> impl Fn(nix::Error) -> io::Error {
    move |error| io::Error::other(format!("{what}: {}", error.desc()))
}
