//! The process that starts the daemons of a temporary mesh, and removes all of it in the end.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, BufRead as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

use rustix::process::{Pid, Signal, WaitOptions, geteuid};
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::client::DEMO;
use crate::clock;
use crate::model::time::Duration;
use crate::runtime::{SHORT_PATHS, SUPERVISOR, processes, remove_dead_links, remove_folder};

/// The first argument of the keeper. The second one is the folder of the mesh.
pub(crate) const KEEPER: &str = "__mesh";

/// How the name of a mesh's folder begins.
pub(super) const FOLDER_PREFIX: &str = "gpuvine-demo-";

/// The file in that folder which is locked while the mesh is in use.
const LOCK: &str = "in-use";

/// How long killed processes may take to end. One that waits for a dead disk never does.
const ENDED_WITHIN: Duration = Duration::from_secs(10);

/// One line of the keeper's standard input: start this program with these arguments.
#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) arguments: Vec<OsString>,
    pub(super) log: OsString,
}

pub(crate) fn keeper_main(arguments: &[OsString]) -> ExitCode {
    let Some(root) = arguments.first().map(PathBuf::from) else { return ExitCode::FAILURE };
    // Nobody can make the keeper remove another folder by mistake.
    if std::env::var_os(DEMO).is_none_or(|demo| demo != root) {
        return ExitCode::FAILURE;
    }

    for abandoned in abandoned_beside(&root) {
        // The next keeper tries again.
        let _ = remove_mesh(&abandoned);
    }
    let served = serve();
    let removed = remove_mesh(&root);

    let Err(error) = served.and(removed) else { return ExitCode::SUCCESS };
    let _ = writeln!(io::stderr(), "gpuvine: the mesh in {}: {error}", root.display());
    ExitCode::FAILURE
}

/// Marks the folder of a mesh as in use, for as long as any process has the returned file open.
pub(super) fn lock(root: &Path) -> io::Result<File> {
    // Other keepers must never find the file without its lock.
    let new = root.join(LOCK).with_extension("new");
    let file = File::create_new(&new)?;
    file.lock()?;
    fs::rename(new, root.join(LOCK))?;
    Ok(file)
}

/// The folders of this user's meshes whose program and keeper were both killed.
fn abandoned_beside(root: &Path) -> Vec<PathBuf> {
    let entries = root.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten();
    entries.flatten().filter(is_abandoned).map(|entry| entry.path()).collect()
}

fn is_abandoned(entry: &fs::DirEntry) -> bool {
    // This does not follow a link.
    let found = entry.metadata();
    entry.file_name().as_encoded_bytes().starts_with(FOLDER_PREFIX.as_bytes())
        && found.is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
        && File::open(entry.path().join(LOCK)).is_ok_and(|file| file.try_lock().is_ok())
}

/// Ends the processes of a mesh, and removes its files.
fn remove_mesh(root: &Path) -> io::Result<()> {
    end_processes(root);
    // A process that the keeper has not started may still change files while it ends.
    let removed = remove_folder(root).or_else(|_| remove_folder(root));
    remove_dead_links(Path::new(SHORT_PATHS), root);
    removed
}

/// Starts processes until standard input ends.
fn serve() -> io::Result<()> {
    // The signals of the terminal are for the program that has made the mesh.
    rustix::process::setsid()?;
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    // Supervisors outlive their daemon, and then become children of the keeper.
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;

    let program = std::env::current_exe()?;
    for line in io::stdin().lock().lines() {
        let Order { arguments, log } = serde_json::from_slice(line?.as_bytes())?;
        let log = File::options().append(true).open(log)?;
        let mut command = Command::new(&program);
        command.args(arguments).current_dir("/").stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log).spawn()?;
    }
    Ok(())
}

fn end_processes(root: &Path) {
    let give_up_at = clock::now() + ENDED_WITHIN;
    loop {
        let mut left = processes::descendants(std::process::id());
        left.extend(commands_of_user(root));
        left.extend(daemons_with_tasks(root));
        processes::signal(&left, Signal::KILL);
        while rustix::process::wait(WaitOptions::NOHANG).is_ok_and(|ended| ended.is_some()) {}

        if left.is_empty() || clock::now() > give_up_at {
            return;
        }
        #[expect(clippy::disallowed_methods, reason = "only children can be waited for")]
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The `gpuvine` commands that the user has left running in the mesh, such as `forward --detach`.
/// Other programs that were started in its shell belong to the user.
fn commands_of_user(root: &Path) -> Vec<Pid> {
    let program = |pid: u32| fs::read_link(format!("/proc/{pid}/exe")).ok();
    let own = std::process::id();
    let Some(own_program) = program(own) else { return Vec::new() };

    let mut found = processes::all();
    found.retain(|pid| {
        *pid != own
            && program(*pid).as_ref() == Some(&own_program)
            && processes::variable(*pid, DEMO).is_some_and(|demo| Path::new(&demo) == root)
    });
    found.into_iter().filter_map(processes::to_pid).collect()
}

/// The daemons and the supervisors of a mesh, and their descendants. If their keeper was killed,
/// they are the descendants of no other keeper.
fn daemons_with_tasks(root: &Path) -> Vec<Pid> {
    let own = processes::all().into_iter().filter(|pid| is_daemon_or_supervisor(*pid, root));
    own.flat_map(|pid| processes::descendants(pid).into_iter().chain(processes::to_pid(pid)))
        .collect()
}

/// Only the arguments tell, because both hide their program and their variables from their user.
fn is_daemon_or_supervisor(pid: u32, root: &Path) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let arguments: Vec<_> = line.split(|byte| *byte == 0).skip(1).map(OsStr::from_bytes).collect();
    let is_in_mesh = |folder: &OsStr| Path::new(folder).starts_with(root);

    match arguments[..] {
        [first, tasks, ..] if first == SUPERVISOR => is_in_mesh(tasks),
        _ => arguments.array_windows().any(|[option, folder, command]| {
            *option == "--dir" && is_in_mesh(folder) && *command == "up"
        }),
    }
}
