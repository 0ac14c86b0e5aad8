//! Kills all processes that belong to a folder and removes it, so that demos and tests leave
//! nothing behind.
//!
//! Tasks survive their daemon, so it is not enough to kill the daemons. A process belongs to the
//! folder if the folder is in its command line or contains its current directory, or if its parent
//! belongs to the folder. Users' `gpuvine` commands are not killed: they exit when their daemon and
//! its folder are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

/// How often to scan `/proc`: a process can fork during a scan.
const ROUNDS: usize = 5;

/// Kills all processes that belong to `root`, and their descendants, but not this process.
pub fn end_leftovers(root: &Path) {
    for _ in 0..ROUNDS {
        let found = belonging(root);
        if found.is_empty() {
            break;
        }
        for pid in found {
            // It may have ended already.
            let _ = signal(pid, Signal::KILL);
        }
    }
    // Short paths of tasks that were killed.
    for entry in fs::read_dir("/tmp").into_iter().flatten().flatten() {
        if fs::read_link(entry.path()).is_ok_and(|to| to.starts_with(root)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Removes a folder with all that is in it, also the read-only folders of data and images.
pub fn remove_all(root: &Path) {
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        let _ = fs::set_permissions(&folder, Permissions::from_mode(0o700));
        let entries = fs::read_dir(&folder).into_iter().flatten().flatten();
        let inner = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        folders.extend(inner.map(|entry| entry.path()));
    }
    let _ = fs::remove_dir_all(root);
}

/// Sends a signal to a process.
pub fn signal(pid: u32, signal: Signal) -> Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("bad PID")?;
    Ok(kill_process(pid, signal)?)
}

/// All processes that belong to `root`, except this one.
pub fn belonging(root: &Path) -> BTreeSet<u32> {
    let me = std::process::id();
    let mut parents = BTreeMap::new();
    let mut found = BTreeSet::new();
    for pid in pids().filter(|pid| *pid != me) {
        let Some((parent, false)) = parent(pid) else { continue };
        parents.insert(pid, parent);
        if belongs(pid, root) {
            found.insert(pid);
        }
    }
    // Each round adds one more generation of descendants.
    loop {
        let more: Vec<u32> = parents
            .iter()
            .filter(|(pid, parent)| found.contains(parent) && !found.contains(pid))
            .map(|(pid, _)| *pid)
            .collect();
        if more.is_empty() {
            return found;
        }
        found.extend(more);
    }
}

/// The ids of all processes.
pub fn pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn belongs(pid: u32, root: &Path) -> bool {
    let root = root.as_os_str().as_bytes();
    let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let named = contains(&command, root) && !is_user(&command, root);
    let inside = fs::read_link(format!("/proc/{pid}/cwd"))
        .is_ok_and(|cwd| cwd.as_os_str().as_bytes().starts_with(root));
    named || inside || is_pause_of_podman(pid, root)
}

/// The first podman of an account without root leaves a process that keeps its namespace for ever.
/// Only the variables of that process show which command has started it.
fn is_pause_of_podman(pid: u32, root: &[u8]) -> bool {
    let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    contains(&variables, b"_PODMAN_PAUSE=") && contains(&variables, root)
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Whether a command line is a user's `gpuvine` command and not a daemon. Such a command reports
/// the end of its daemon and exits by itself.
fn is_user(command: &[u8], root: &[u8]) -> bool {
    let mut words = command.split(|byte| *byte == 0).take_while(|word| word != b"--");
    let names_node = words.by_ref().any(|word| word == b"--dir")
        && words.next().is_some_and(|folder| folder.starts_with(root));
    names_node && words.all(|word| word != b"up")
}

/// A process's parent and whether it is a zombie; `None` if it has ended.
pub fn parent(pid: u32) -> Option<(u32, bool)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name is in parentheses and may contain anything, so count the fields after it.
    let mut fields = stat.get(stat.rfind(')')? + 1..)?.split_ascii_whitespace();
    let state = fields.next()?;
    Some((fields.next()?.parse().ok()?, state == "Z"))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn only_the_pause_process_of_podman_belongs_to_a_folder_by_its_variables() {
        let root = Path::new("/gpuvine-of-this-test");
        for (variable, is_found) in [("_PODMAN_PAUSE", true), ("OTHER", false)] {
            let mut shell = Command::new("sh");
            shell.args(["-c", "echo; read -r line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut shell = shell.env(variable, "1").env("XDG_CACHE_HOME", root).spawn().unwrap();
            shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

            assert_eq!(belonging(root).contains(&shell.id()), is_found, "{variable}");
            shell.wait().unwrap();
        }
    }

    #[test]
    fn a_users_call_is_told_from_a_daemon_and_its_supervisors() {
        let root = b"/tmp/gpuvine-x";
        let is_user = |line: &str| is_user(line.replace(' ', "\0").as_bytes(), root);
        assert!(is_user("testnet __gpuvine --dir /tmp/gpuvine-x/n1 run -G 1 -- up"));
        assert!(is_user("gpuvine --dir /tmp/gpuvine-x/n1 logs -f 3f9k"));
        for other in [
            "testnet __gpuvine --dir /tmp/gpuvine-x/n1 --json up --name n1",
            "gpuvine __supervisor /tmp/gpuvine-x/n1/tasks",
            "gpuvine --dir /tmp/other run -- cat /tmp/gpuvine-x/n1",
        ] {
            assert!(!is_user(other), "{other}");
        }
    }
}
