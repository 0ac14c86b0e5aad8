//! Finds the programs that use a GPU, as far as they are visible from here.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use crate::gpu::Process;
use crate::model::order::Order as _;
use crate::model::report::GpuProcess;
use crate::runtime::task_above;

/// X servers and compositors. With large screens, they grow by gigabytes while nobody works.
const DESKTOPS: [&str; 17] = [
    "Hyprland",
    "X",
    "Xorg",
    "Xwayland",
    "budgie-wm",
    "cinnamon",
    "cosmic-comp",
    "gala",
    "gnome-shell",
    "kwin_wayland",
    "kwin_x11",
    "marco",
    "niri",
    "picom",
    "plasmashell",
    "sway",
    "xfwm4",
];

/// Processes that do not make a GPU busy. For example, a desktop that draws on a GPU should not
/// keep it from being offered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ignored {
    /// Graphics processes that use less GPU memory than this, in bytes.
    pub(super) below: u64,
    /// Programs that are ignored regardless of how much memory they use.
    pub(super) programs: Vec<String>,
}

/// The processes that make a GPU busy, unless they belong to a task.
pub(super) fn examine(listed: &[Process], ignored: &Ignored) -> Vec<GpuProcess> {
    let sees_all = sees_all_processes();
    let examine = |process: &Process| {
        let Process { pid, memory_bytes, graphics } = *process;
        if graphics && memory_bytes.unwrap_or(0) < ignored.below {
            return None;
        }
        let here = pid.filter(|pid| exists(*pid));
        if here.is_none() && pid.is_some() && sees_all {
            // The process has just ended. (In a container it could be a process outside.)
            return None;
        }
        let program = here.and_then(program);
        let is_desktop = |program: &str| graphics && DESKTOPS.contains(&program);
        if program.as_ref().is_some_and(|it| ignored.programs.contains(it) || is_desktop(it)) {
            return None;
        }
        Some(GpuProcess { pid, user: None, program, memory_bytes })
    };
    let mut found: Vec<GpuProcess> = listed.iter().filter_map(examine).collect();
    // GPU drivers return them in any order.
    found.order_by_key(|process| process.pid);
    found
}

/// How much memory of a GPU each task uses, and how much other programs use. Processes that are not
/// visible from here are left out.
pub(super) fn memory(listed: &[Process]) -> (BTreeMap<String, u64>, u64) {
    let (mut tasks, mut others) = (BTreeMap::new(), 0_u64);
    for Process { pid, memory_bytes, .. } in listed {
        let Some(pid) = pid.filter(|pid| exists(*pid)) else { continue };
        match (task_above(pid), memory_bytes) {
            (Some(task), bytes) => *tasks.entry(task).or_default() += bytes.unwrap_or(0),
            (None, bytes) => others = others.saturating_add(bytes.unwrap_or(u64::MAX)),
        }
    }
    (tasks, others)
}

/// Whether the process exists, even if `/proc` hides it because it belongs to another user.
fn exists(pid: u32) -> bool {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    pid.is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH))
}

/// Whether this process runs in the machine's first PID namespace, where no process is hidden.
pub(super) fn sees_all_processes() -> bool {
    // The inode of the first PID namespace is fixed: PROC_PID_INIT_INO in Linux's proc_ns.h.
    fs::read_link("/proc/self/ns/pid").is_ok_and(|link| link == Path::new("pid:[4026531836]"))
}

/// The file name of a process's program, from its command line.
fn program(pid: u32) -> Option<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let path = Path::new(OsStr::from_bytes(line.split(|byte| *byte == 0).next()?));
    Some(path.file_name()?.to_string_lossy().into_owned())
}

/// Whether a process is known to belong to no task.
pub(super) fn is_foreign(process: &GpuProcess) -> bool {
    process.pid.is_some_and(|pid| task_above(pid).is_none() && exists(pid))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::user_of;

    #[test]
    fn a_desktop_and_named_programs_are_ignored_and_others_are_named() {
        let me = std::process::id();
        let name = program(me).unwrap();
        let ignored = |programs| Ignored { below: 1 << 30, programs };
        let process =
            |memory: u64, graphics| Process { pid: Some(me), memory_bytes: Some(memory), graphics };
        let seen = |process, ignored| examine(&[process], &ignored);
        assert_eq!(seen(process(300 << 20, true), ignored(Vec::new())), []);
        assert_eq!(seen(process(9 << 30, true), ignored(vec![name.clone()])), []);
        for used in [process(300 << 20, false), process(9 << 30, true)] {
            let found = seen(used, ignored(vec!["other".into()]));
            assert_eq!((found[0].pid, found[0].program.as_ref()), (Some(me), Some(&name)));
        }
        assert_eq!(user_of(me), Some(rustix::process::geteuid().as_raw()));
        // A GPU driver that does not tell the pid.
        let unknown = Process { pid: None, memory_bytes: Some(9 << 30), graphics: false };
        assert_eq!(seen(unknown, ignored(Vec::new())).len(), 1);
    }

    #[test]
    fn a_compositor_is_ignored_whatever_its_size() {
        use std::io::Read as _;
        use std::os::unix::process::CommandExt as _;
        use std::process::{Command, Stdio};

        let mut shell = Command::new("/bin/sh");
        shell.arg0("/usr/bin/gnome-shell").args(["-c", "echo; read line"]);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        shell.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let ignored = Ignored { below: 1 << 30, programs: Vec::new() };
        for (graphics, count) in [(true, 0), (false, 1)] {
            let process = Process { pid: Some(shell.id()), memory_bytes: Some(9 << 30), graphics };
            assert_eq!(examine(&[process], &ignored).len(), count);
        }
        shell.wait().unwrap();
    }

    #[test]
    fn a_process_that_has_ended_is_known_to_have() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = child.id();
        assert!(exists(pid), "a zombie still exists");
        child.wait().unwrap();
        assert!(!exists(pid) && exists(std::process::id()));
    }
}
