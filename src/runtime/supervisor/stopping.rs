//! Decides which processes of a task are asked to end, and when.
//!
//! The main process is asked first, as with Docker: a trainer needs its workers while it saves.
//! Each other process is asked when its parent has ended, and at the latest shortly before SIGKILL.
//! A wrapper, such as a shell, would not pass the signal on, so its children are asked with it.
//! No process gets SIGTERM twice: that could interrupt its cleanup.

mod traps;

use std::collections::HashSet;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, getpid, kill_process};

use self::traps::Script;
use crate::fs::logs::{is_log, is_record};
use crate::model::time::{Duration, Instant};
use crate::runtime::STEPS;
use crate::runtime::os::processes::{Dispositions, family, signal};

/// Programs that run scripts. They get the signal, so that they start no further command.
const SHELLS: [&str; 10] =
    ["ash", "bash", "busybox", "csh", "dash", "fish", "ksh", "sh", "tcsh", "zsh"];

/// Programs that run commands and end with them. They get no signal, because they would pass it on
/// a second time, or to the workers as well. `starter` is a part of Apptainer.
const LAUNCHERS: [&str; 6] = ["dumb-init", "micromamba", "pixi", "starter", "timeout", "uv"];

/// The same for the scripts and modules that Python runs.
const PYTHON_LAUNCHERS: [&str; 4] =
    ["accelerate", "torch.distributed.launch", "torch.distributed.run", "torchrun"];

/// Ends a paused shell whose `trap` for SIGTERM would let its script go on. The shell still runs a
/// `trap` for EXIT, and the shell above it prints no message.
const ENDS_SCRIPT: Signal = Signal::PIPE;

/// Time between two looks at the processes. Only the end of a child wakes a supervisor.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long before SIGKILL all processes are asked, unless the grace period is short.
const ALL_BEFORE: Duration = Duration::from_secs(1);

/// A task whose processes are being asked to end.
pub(super) struct Stopping {
    since: Instant,
    /// When to look next. `None` when all were asked.
    pub(super) look_at: Option<Instant>,
    /// Whether programs that handle only SIGINT get that, as by Ctrl-C in a terminal.
    interrupts: bool,
    /// What the keeper of steps gets in the place of SIGTERM.
    notice: Signal,
    /// `None` until the first processes are asked.
    pub(super) handling: Option<Handling>,
    asked: HashSet<Pid>,
    /// The children of those. They are asked when they are orphans.
    heirs: HashSet<Pid>,
    /// The children of shells that can pass the signal on. They are asked at half time.
    deferred: HashSet<Pid>,
    /// Programs such as `tee`. Their writer would fail without them, and they end with it.
    readers: HashSet<Pid>,
    /// Shells that are stopped until their commands have ended, and then get SIGTERM. When a shell
    /// below a launcher ends, Apptainer removes the container, and `torchrun` ends the workers.
    paused: HashSet<Pid>,
    /// Those of them that get [`ENDS_SCRIPT`] in the place of SIGTERM.
    unyielding: HashSet<Pid>,
    /// Whether Ctrl-C has paused a shell.
    has_paused_script: bool,
    /// Whether such a shell gets its signal in the place of SIGINT.
    replaces_interrupt: bool,
}

/// Who handles SIGTERM, and so may save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handling {
    /// None of the processes that were asked first.
    Nobody,
    /// A program that is not a shell.
    Program,
    /// Only a shell, with a `trap`.
    Shell,
    /// The signal has ended a command of that shell in the middle of a file, or one that was still
    /// saving at the end of the grace period.
    CutOff,
}

/// The processes of the task at one moment, each after its parent, with that parent.
struct Tree(Vec<(Pid, Pid)>);

impl Stopping {
    pub(super) fn new(now: Instant, interrupts: bool, notice: Signal) -> Self {
        Self {
            since: now,
            look_at: Some(now),
            interrupts,
            notice,
            handling: None,
            asked: HashSet::new(),
            heirs: HashSet::new(),
            deferred: HashSet::new(),
            readers: HashSet::new(),
            paused: HashSet::new(),
            unyielding: HashSet::new(),
            has_paused_script: false,
            replaces_interrupt: false,
        }
    }

    /// Whether a terminal would have ended the command with SIGINT, and not with this signal.
    pub(super) fn stands_for_interrupt(&self, signal: i32) -> bool {
        self.replaces_interrupt && [Signal::TERM, ENDS_SCRIPT].map(Signal::as_raw).contains(&signal)
    }

    /// Asks the processes whose turn it is. `main` is the command, unless it has ended.
    pub(super) fn look(&mut self, main: Option<Pid>, now: Instant, kill_at: Instant) {
        let tree = Tree(family(std::process::id()));
        let grace = kill_at.since(self.since);
        let is_half_time = now >= self.since + grace / 2;
        if is_half_time && std::mem::take(&mut self.interrupts) {
            let interrupted = |pid: &Pid| self.is_signalled(*pid) && handles_only_interrupts(*pid);
            signal(&tree.all().filter(interrupted).collect::<Vec<_>>(), Signal::TERM);
        }
        if now + ALL_BEFORE.min(grace / 5) >= kill_at {
            let rest: Vec<Pid> = tree.all().filter(|pid| !self.is_signalled(*pid)).collect();
            if tree.cuts_off(&rest) {
                self.handling = Some(Handling::CutOff);
            }
            self.terminate(rest);
            self.look_at = None;
            return;
        }
        let is_done = |shell: &Pid| tree.children(*shell).all(|it| self.readers.contains(&it));
        let done = self.paused.extract_if(is_done).collect();
        self.terminate(done);
        let due = self.due(&tree, main, is_half_time);
        let due = self.with_wrapped(&tree, due);
        self.note_handling(&tree, &due);
        self.ask(due);
        let children = tree.0.iter().filter(|(_, parent)| self.asked.contains(parent));
        self.heirs.extend(children.map(|(child, _)| child));
        self.look_at = Some(now + LOOK_EVERY.min(grace / 10));
    }

    fn terminate(&self, pids: Vec<Pid>) {
        for pid in pids {
            signal(&[pid], if self.unyielding.contains(&pid) { ENDS_SCRIPT } else { Signal::TERM });
        }
    }

    /// Whether a process has got its signal, or needs none.
    fn is_signalled(&self, pid: Pid) -> bool {
        self.asked.contains(&pid) && !self.paused.contains(&pid)
    }

    /// The processes whose turn it is.
    fn due(&self, tree: &Tree, main: Option<Pid>, is_half_time: bool) -> Vec<Pid> {
        if let Some(main) = main.filter(|main| !self.asked.contains(main)) {
            return vec![main];
        }
        // Servers that the task has started are needed as long as one of its programs may save.
        let may_save = |pid: Pid| self.asked.contains(&pid) && !(is_half_time && is_shell(pid));
        let is_saved = !tree.all().any(may_save);
        let orphans = tree.children(getpid()).filter(|pid| is_saved || self.heirs.contains(pid));
        let deferred = tree.all().filter(|pid| is_half_time && self.deferred.contains(pid));
        let mut due: Vec<Pid> = orphans.chain(deferred).collect();
        if self.has_paused_script {
            // A shell may have started another command just before it was paused.
            due.extend(self.paused.iter().flat_map(|shell| tree.children(*shell)));
        }
        due
    }

    /// Those of these processes, and of the commands that they wrap, that get a signal now. All of
    /// them count as asked.
    fn with_wrapped(&mut self, tree: &Tree, due: Vec<Pid>) -> Vec<Pid> {
        let mut found = Vec::new();
        let mut due: Vec<(Pid, bool)> = due.into_iter().map(|pid| (pid, false)).collect();
        while let Some((pid, is_launched)) = due.pop() {
            if self.readers.contains(&pid) || !self.asked.insert(pid) {
                continue;
            }
            let mut children: Vec<Pid> = tree.children(pid).collect();
            // These serve the files of a container.
            children.retain(|child| !program(*child).contains("fuse"));
            if let Some(role) = step_role(pid) {
                // The processes of steps are children of the keeper, and `srun` ends with them.
                if role == StepRole::Keeper {
                    signal(&[pid], self.notice);
                }
                due.extend(children.into_iter().map(|child| (child, false)));
            } else if !children.is_empty() && is_launcher(pid) {
                due.extend(children.into_iter().map(|child| (child, true)));
            } else if children.is_empty() || !is_shell(pid) {
                found.push(pid);
            } else if can_pass_on(pid, &children) {
                found.push(pid);
                self.deferred.extend(children);
            } else {
                match is_launched && kill_process(pid, Signal::STOP).is_ok() {
                    true => _ = self.paused.insert(pid),
                    false => found.push(pid),
                }
                due.extend(children.into_iter().map(|child| (child, is_launched)));
            }
        }
        found
    }

    /// Notes who of the processes that are about to get a signal may save.
    fn note_handling(&mut self, tree: &Tree, due: &[Pid]) {
        if self.handling.is_some_and(|it| it != Handling::Shell) {
            return;
        }
        let is_saver = |pid: &Pid| handles_term(*pid) && !is_shell(*pid);
        self.handling = Some(if due.iter().any(is_saver) {
            Handling::Program
        } else if self.handling.is_none() && !due.iter().copied().any(handles_term) {
            Handling::Nobody
        } else if tree.cuts_off(due) {
            Handling::CutOff
        } else {
            Handling::Shell
        });
    }

    /// Sends each process its signal, except to those that read the output of one that handles it.
    fn ask(&mut self, mut due: Vec<Pid>) {
        let interrupts = self.interrupts && due.iter().any(|pid| handles_only_interrupts(*pid));
        let has_handler = due.iter().copied().any(handles_term);
        let signal_for = |pid: Pid| {
            let set = Dispositions::of(pid);
            // Bash ends only if SIGINT has ended its child, and else starts the next command.
            let would_go_on = has_handler && is_shell(pid);
            let takes_it = !set.handles(Signal::TERM) && !set.ignores(Signal::INT) && !would_go_on;
            if interrupts && takes_it { Signal::INT } else { Signal::TERM }
        };
        let handles = |pid: &Pid| Dispositions::of(*pid).handles(signal_for(*pid));
        let (mut writers, mut others): (Vec<Pid>, Vec<Pid>) =
            due.iter().copied().partition(handles);
        while let Some(writer) = writers.pop() {
            let outputs = [1, 2].map(|output| pipe(writer, output));
            let reads = |pid: &mut Pid| pipe(*pid, 0).is_some_and(|it| outputs.contains(&Some(it)));
            for reader in others.extract_if(.., reads) {
                self.asked.remove(&reader);
                self.readers.insert(reader);
                writers.push(reader);
            }
        }
        due.retain(|pid| !self.readers.contains(pid));
        // All are chosen first: what a process handles changes when its shell gets a signal.
        let mut chosen: Vec<(Pid, Signal)> =
            due.iter().map(|pid| (*pid, signal_for(*pid))).collect();
        if self.interrupts && self.deferred.is_empty() {
            chosen.retain(|(pid, chosen)| !self.pause_script(*pid, *chosen, interrupts));
        }
        for (pid, chosen) in chosen {
            signal(&[pid], chosen);
        }
    }

    /// Pauses a shell after Ctrl-C if its signal would not have the same effect as in a terminal.
    /// `is_interrupted` says whether a command gets SIGINT. Returns whether the process is paused.
    fn pause_script(&mut self, pid: Pid, chosen: Signal, is_interrupted: bool) -> bool {
        if !is_shell(pid) {
            return false;
        }
        let script = Script::of(pid);
        let is_unyielding = handles_term(pid) && script.goes_on_after_term();
        let is_interrupted_bash = is_interrupted && program(pid) == "bash";
        // A spared reader exits with 0, so bash concludes that its command has handled SIGINT.
        let would_go_on = is_interrupted_bash && chosen == Signal::INT && !self.readers.is_empty();
        // After SIGTERM, bash runs a `trap` for EXIT while its command still saves.
        let would_clean_up = is_interrupted_bash && chosen == Signal::TERM && handles_term(pid);
        let is_paused = (is_unyielding || would_go_on || would_clean_up)
            && !script.traps_interrupts()
            && kill_process(pid, Signal::STOP).is_ok();
        if is_paused {
            self.paused.insert(pid);
            self.unyielding.extend(is_unyielding.then_some(pid));
            self.has_paused_script = true;
            self.replaces_interrupt |= is_unyielding || would_go_on;
        }
        is_paused
    }
}

impl Tree {
    fn all(&self) -> impl Iterator<Item = Pid> {
        self.0.iter().map(|(pid, _)| *pid)
    }

    fn children(&self, of: Pid) -> impl Iterator<Item = Pid> {
        self.0.iter().filter(move |(_, parent)| *parent == of).map(|(pid, _)| *pid)
    }

    /// Whether SIGTERM would end one of these processes in the middle of a file.
    fn cuts_off(&self, pids: &[Pid]) -> bool {
        let mut ended = self.0.iter().filter(|(pid, _)| pids.contains(pid) && !handles_term(*pid));
        ended.any(|(pid, parent)| writes_own_file(*pid, *parent))
    }
}

fn handles_term(pid: Pid) -> bool {
    Dispositions::of(pid).handles(Signal::TERM)
}

/// Whether a shell runs a `trap` for SIGTERM at once, as in `trap 'kill $!' TERM; train & wait`.
/// While a command is in the foreground, it does not.
fn can_pass_on(shell: Pid, children: &[Pid]) -> bool {
    handles_term(shell) && children.iter().copied().all(is_in_background)
}

/// A shell lets its background commands ignore SIGINT and SIGQUIT. Many programs then handle SIGINT
/// again, and bash always ignores SIGQUIT, also between its `fork` and the `exec` of a command.
fn is_in_background(pid: Pid) -> bool {
    // In the other order, an `exec` could come between the two looks.
    let is_shell = is_shell(pid);
    let set = Dispositions::of(pid);
    set.ignores(Signal::QUIT) && (!is_shell || set.ignores(Signal::INT))
}

/// Python is such a program: it raises `KeyboardInterrupt`, and can then save its work.
fn handles_only_interrupts(pid: Pid) -> bool {
    let set = Dispositions::of(pid);
    set.handles(Signal::INT) && !set.handles(Signal::TERM)
}

fn is_shell(pid: Pid) -> bool {
    SHELLS.contains(&program(pid).as_str())
}

/// What a process of this program does for the steps of its job.
#[derive(PartialEq, Eq)]
enum StepRole {
    Keeper,
    Srun,
}

fn step_role(pid: Pid) -> Option<StepRole> {
    let skipped = match &*program(pid) {
        "gpuvine" | "srun" => 0,
        // In a container, the command line begins with `LOADER --library-path FOLDERS`.
        name if name.starts_with("ld-") => 3,
        _ => return None,
    };
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let line = String::from_utf8_lossy(&line);
    let mut words = line.split('\0').skip(skipped);
    match words.next()?.rsplit('/').next() {
        Some("srun") => Some(StepRole::Srun),
        _ => (words.next() == Some(STEPS)).then_some(StepRole::Keeper),
    }
}

fn is_launcher(pid: Pid) -> bool {
    let program = program(pid);
    if !program.starts_with("python") {
        return LAUNCHERS.contains(&program.as_str());
    }
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    let script = line.split('\0').skip(1).find(|word| !word.starts_with('-'));
    script.and_then(|it| it.rsplit('/').next()).is_some_and(|it| PYTHON_LAUNCHERS.contains(&it))
}

/// The name of the file that a process runs. The name of the process may be that of a script.
fn program(pid: Pid) -> String {
    let path = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // After an update of the system.
    name.trim_end_matches(" (deleted)").to_owned()
}

/// Whether a process has a file open for writing, other than a log or a file that it has inherited,
/// such as the lock of a script.
fn writes_own_file(pid: Pid, parent: Pid) -> bool {
    let mut open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    open.any(|link| {
        // The link has the permissions with which the file was opened. The file is not looked at,
        // because its server may not answer.
        let is_written = link.metadata().is_ok_and(|about| about.mode() & 0o200 != 0);
        let Ok(path) = fs::read_link(link.path()) else { return false };
        let of_parent = PathBuf::from(format!("/proc/{parent}/fd")).join(link.file_name());
        let name = path.as_os_str().as_bytes();
        let is_file = path.is_absolute() && !path.starts_with("/dev");
        let must_be_whole = is_file && !is_log(name) && !is_record(name);
        is_written && must_be_whole && !fs::read_link(of_parent).is_ok_and(|it| it == path)
    })
}

/// The pipe that a process has open with this number, if it is one.
fn pipe(pid: Pid, descriptor: u8) -> Option<PathBuf> {
    let file = fs::read_link(format!("/proc/{pid}/fd/{descriptor}")).ok()?;
    file.to_str()?.starts_with("pipe:").then_some(file)
}
