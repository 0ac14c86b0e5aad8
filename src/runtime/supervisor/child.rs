//! Starts the task's command as a child process with its environment, and writes its input.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::OnceLock;

use rustix::event::{PollFd, PollFlags};
use rustix::fs::{Access, access};
use rustix::io::ioctl_fionbio;
use rustix::process::Pid;
#[cfg(target_os = "linux")]
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use serde_bytes::ByteBuf;

use super::adopted::Adopted;
use super::directory::enter_directory;
use super::login;
use super::output_pipes::Drain;
use crate::model::access::LoginName;
use crate::model::compat::variables::PROJECT_DIR;
use crate::model::grant::Refusal;
use crate::model::task::{Outcome, Unprepared};
use crate::model::text::printable_bytes;
use crate::runtime::environment::of_element;
use crate::runtime::os::processes::ForeignProcess;
use crate::runtime::os::programs::{find_first, not_started, own_program};
use crate::runtime::prepare::{self, Beginning};
use crate::runtime::protocol::{STDIN_MAX, Start, node_failure};
use crate::runtime::storage::task_folders::WORK;
use crate::runtime::storage::task_state::make_dir;
use crate::runtime::{IN_CONTAINER, INSIDE, TERMINAL};

/// See [`wandb_folder`].
const WANDB_DATA: &str = "WANDB_DATA_DIR";

/// The process of the task's command.
pub(super) struct Child {
    /// Its id, which is also that of its process group.
    pub(super) pid: Pid,
    /// The index of its element, if the job is an array.
    pub(super) index: Option<u32>,
    stdin: Option<ChildStdin>,
    /// Input that the pipe has not taken yet.
    pending: VecDeque<u8>,
    taken: u64,
    reported: u64,
    ended: bool,
    /// If something has to be installed first.
    beginning: Option<Beginning>,
    /// Whether the input waits until the command has begun. Otherwise it would be missing if the
    /// job goes to another node. A terminal needs it earlier, for Ctrl-C.
    holds_input: bool,
    /// The process, if its supervisor has not started it.
    pub(super) adopted: Option<Adopted>,
}

impl Child {
    fn new(pid: Pid) -> Self {
        Self {
            pid,
            index: None,
            stdin: None,
            pending: VecDeque::new(),
            taken: 0,
            reported: 0,
            ended: false,
            beginning: None,
            holds_input: false,
            adopted: None,
        }
    }

    /// A process that is running already.
    fn adopt(process: ForeignProcess, stderr: &mut Drain) -> Result<Self, Refusal> {
        let (pid, adopted) = Adopted::find(process)
            .map_err(|error| Refusal::CannotStart { why: error.to_string(), elsewhere: false })?;
        stderr.append("gpuvine: this process was adopted: its output goes where it went before\n");
        Ok(Self { adopted: Some(adopted), ..Self::new(pid) })
    }

    /// Starts the command in its own process group, for the element with this index if the job is
    /// an array. If the command does not exist, it ends with exit code 127 as in a shell, because
    /// the user's script may rely on that.
    pub(super) fn spawn(
        start: &Start,
        index: Option<u32>,
        outputs: &mut [Drain; 2],
    ) -> Result<Self, Refusal> {
        if let Some(process) = start.adopted {
            return Self::adopt(process, &mut outputs[1]);
        }
        let launch = || match &start.account {
            Some(account) => {
                account.call(|| launch(start, index, outputs)).map_err(node_failure)?
            }
            None => launch(start, index, outputs),
        };
        let (mut child, beginning) = with_score(score(start.machine.memory_bytes), launch)?;
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| node_failure("a process without an id"))?;
        let stdin = child.stdin.take();
        if let Some(stdin) = &stdin {
            ioctl_fionbio(stdin, true).map_err(node_failure)?;
        }
        let holds_input = beginning.is_some() && !start.command.terminal;
        Ok(Self { index, stdin, holds_input, beginning, ..Self::new(pid) })
    }

    /// Starts a process in the task that serves the user at the other end of this socket. It has
    /// the environment and the directory of the command, and ends with it. If it cannot be started,
    /// the user sees that the socket is closed.
    pub(super) fn enter(&self, start: &Start, socket: OwnedFd, login: Option<LoginName>) {
        let Ok(mut command) = own_program(INSIDE) else { return };
        command.arg(self.pid.to_string());
        command.args(start.command.image.as_ref().map(|_| IN_CONTAINER));
        in_task(&mut command, start, self.index);
        command.stdin(socket).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        with_score(score(start.machine.memory_bytes), || login::start(&mut command, start, login));
    }

    /// Bytes of input that were received, and that the task has taken.
    pub(super) fn stdin_totals(&self) -> (u64, u64) {
        (self.taken + self.pending.len() as u64, self.taken)
    }

    /// Queues input. Drops it if the daemon sends more than the window allows.
    pub(super) fn queue(&mut self, bytes: &[u8]) {
        if self.stdin.is_none() {
            // The task has closed its input, so count it as taken.
            self.taken += bytes.len() as u64;
        } else if (self.pending.len() + bytes.len()) as u64 <= 2 * STDIN_MAX {
            self.pending.extend(bytes);
        }
    }

    /// Closes the task's input once everything queued was written.
    pub(super) fn end_stdin(&mut self) {
        self.ended = true;
    }

    /// How the task ends if its command has ended before it has begun.
    pub(super) fn failure(&mut self) -> Option<Outcome> {
        let failure = self.beginning.as_mut()?.failure()?;
        match failure.node_problem() {
            // A terminal has taken input that another node would not get.
            Some(why) if self.taken > 0 => {
                Some(Outcome::unprepared(why.to_owned(), Unprepared::Request))
            }
            _ => Some(failure),
        }
    }

    /// Whether nothing has to be prepared for the command any more. It then gets its input.
    pub(super) fn has_begun(&mut self) -> bool {
        let has_begun = self.beginning.as_mut().is_none_or(Beginning::has_begun);
        self.holds_input &= !has_begun;
        has_begun
    }

    /// Writes as much input as the pipe takes.
    pub(super) fn feed(&mut self) {
        if self.holds_input {
            return;
        }
        while let Some(stdin) = &mut self.stdin {
            if self.pending.is_empty() {
                if self.ended {
                    self.stdin = None;
                }
                return;
            }
            match stdin.write(self.pending.as_slices().0) {
                Ok(len) => {
                    self.pending.drain(..len);
                    self.taken += len as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The task has closed its input: drop the rest.
                Err(_) => {
                    self.stdin = None;
                    self.taken += std::mem::take(&mut self.pending).len() as u64;
                }
            }
        }
    }

    /// How much input the task has taken, if that has changed since the last call.
    pub(super) fn newly_taken_stdin(&mut self) -> Option<u64> {
        (self.taken != self.reported).then(|| {
            self.reported = self.taken;
            self.taken
        })
    }

    /// Waits for the beginning of the command, for room in the input pipe if input is queued, and
    /// for the end of a process that is no child.
    pub(super) fn poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        let beginning = self.beginning.as_ref().and_then(Beginning::poll_fd);
        let stdin = self.stdin.as_ref().filter(|_| !self.pending.is_empty() && !self.holds_input);
        let stdin = stdin.map(|stdin| PollFd::new(stdin, PollFlags::OUT));
        [self.adopted.as_ref().and_then(Adopted::poll_fd), beginning, stdin].into_iter().flatten()
    }
}

/// How early the system kills a task that has asked for this much memory, in thousandths of all
/// memory (proc_pid_oom_score_adj(5)). Tasks that have asked for none die first, and the fork
/// server orders them by their size. The others get just enough to die before their supervisor when
/// they reach their own limit.
fn score(memory_bytes: u64) -> u64 {
    const SUPERVISOR_BYTES: u64 = 64 << 20;
    (1_000 * SUPERVISOR_BYTES).checked_div(memory_bytes).map_or(1_000, |score| score.clamp(1, 500))
}

/// Starts processes with this [`score`] above that of the supervisor.
fn with_score<T>(score: u64, start: impl FnOnce() -> T) -> T {
    const SCORE: &str = "/proc/self/oom_score_adj";
    static OWN: OnceLock<(Option<fs::File>, String)> = OnceLock::new();
    // Files in `/proc` of a process that is not dumpable belong to root. So this one is opened
    // once, before there is a task that could trace the supervisor.
    let (file, before) = OWN.get_or_init(|| {
        #[cfg(target_os = "linux")]
        let _ = set_dumpable_behavior(DumpableBehavior::Dumpable);
        let file = fs::File::options().write(true).open(SCORE).ok();
        #[cfg(target_os = "linux")]
        let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
        (file, fs::read_to_string(SCORE).unwrap_or_default())
    });
    let set = |score: &str| file.as_ref().map(|mut file| file.write(score.as_bytes()).is_ok());
    set(&(before.trim().parse().unwrap_or(0) + score).min(1_000).to_string());
    let started = start();
    set(before);
    started
}

/// Starts the command and connects its outputs. Runs as the task's user, who must be able to enter
/// the directory and to reopen `/dev/stdout`.
fn launch(
    start: &Start,
    index: Option<u32>,
    outputs: &mut [Drain; 2],
) -> Result<(std::process::Child, Option<Beginning>), Refusal> {
    let command = &start.command;
    let Some((program, args)) = command.args.split_first() else {
        return Err(Refusal::CannotStart { why: "there is no command".into(), elsewhere: false });
    };
    let os = OsStr::from_bytes;
    let work = Path::new(os(&start.folder)).join(WORK);
    let chdir = command.chdir.as_ref().map(|chdir| Path::new(os(chdir)));
    let can_enter = |folder: &Path| folder.is_dir() && access(folder, Access::EXEC_OK).is_ok();
    if !command.node_folders().all(|folder| can_enter(Path::new(os(folder)))) {
        return Err(Refusal::NoDirectory);
    }
    if chdir.is_none() && !can_enter(&work) {
        let directory = work.display();
        let why = format!("the user that runs tasks on the node cannot enter {directory}");
        return Err(Refusal::CannotStart { why, elsewhere: true });
    }
    let mut private = work;
    if let Some(index) = index {
        private.push(index.to_string());
        match make_dir(&private) {
            // The folder of an earlier element is used again.
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(node_failure(error));
            }
            _ => {}
        }
    }
    add_shell_files(start);
    let [stdout, stderr] = outputs;
    let (mut child, beginning) = match prepare::command(start)? {
        Some((child, beginning)) => (child, Some(beginning)),
        None => (command_line(start, program, args), None),
    };
    if command.terminal {
        // It creates the terminal and starts the command there.
        let inner = child;
        child = own_program(TERMINAL).map_err(node_failure)?;
        child.arg(beginning.as_ref().map(Beginning::argument).unwrap_or_default());
        child.arg(inner.get_program()).args(inner.get_args());
    }
    in_task(&mut child, start, index);
    let _entered = enter_directory(&mut child).map_err(|error| match chdir {
        Some(_) => Refusal::NoDirectory,
        None => node_failure(error),
    })?;
    let spawned = child
        .stdin(if command.stdin { Stdio::piped() } else { Stdio::null() })
        .stdout(stdout.connect().map_err(node_failure)?)
        .stderr(stderr.connect().map_err(node_failure)?)
        .process_group(0)
        .spawn();
    let child = match spawned {
        Ok(child) => child,
        Err(error) => {
            let stub = failed(program, &error, stderr).ok_or_else(|| Refusal::CannotStart {
                why: format!("cannot start {}: {error}", String::from_utf8_lossy(program)),
                // Arguments that are too long fail on every node.
                elsewhere: error.kind() != io::ErrorKind::ArgumentListTooLong,
            })?;
            stub.map_err(node_failure)?
        }
    };
    Ok((child, beginning.map(Beginning::inherited)))
}

/// Creates the start-up files that a script names, in a home that the node has made for its user.
/// Otherwise `set -e; . ~/.bashrc` would end the script.
fn add_shell_files(start: &Start) {
    let Some(home) = &start.home else { return };
    for name in [".bash_profile", ".bashrc", ".cshrc", ".profile", ".zshrc"] {
        let path = format!("/{name}");
        if start.command.args.iter().any(|arg| String::from_utf8_lossy(arg).contains(&path)) {
            // Fails if an earlier job has created the file.
            let _ = fs::File::create_new(Path::new(OsStr::from_bytes(home)).join(name));
        }
    }
}

/// Gives a process the environment and the directory of the task's command, or of its element with
/// this index.
fn in_task(process: &mut Command, start: &Start, index: Option<u32>) {
    let os = OsStr::from_bytes;
    let work = Path::new(os(&start.folder)).join(WORK);
    let private = index.map_or_else(|| work.clone(), |index| work.join(index.to_string()));
    let of_element = index.map(|index| of_element(index, &start.env));
    let env = start.env.iter().chain(of_element.iter().flatten());
    process.env_clear().envs(env.map(|(name, set)| (os(name), os(set))));
    process.envs(start.home.as_ref().map(|home| ("HOME", os(home))));
    let directory = start.command.chdir.as_ref().map_or(&*private, |it| Path::new(os(it)));
    process.envs(wandb_folder(start, directory).map(|folder| (WANDB_DATA, folder)));
    process.current_dir(directory);
}

/// Where wandb keeps logged tables and models until they are uploaded: beside its runs, if those
/// are in a copy of the project. By default they would stay in the home on this node, and an
/// offline run would come back without them. `directory` is where the command starts.
fn wandb_folder(start: &Start, directory: &Path) -> Option<PathBuf> {
    if start.command.files.is_none() || start.variable(WANDB_DATA).is_some() {
        return None;
    }
    let runs = directory.join(start.variable("WANDB_DIR").unwrap_or_default());
    runs.starts_with(start.variable(PROJECT_DIR)?).then(|| runs.join("wandb"))
}

/// The process to start for the task's command.
fn command_line(start: &Start, program: &[u8], args: &[ByteBuf]) -> Command {
    let os = OsStr::from_bytes;
    let path = start.env.iter().find(|(name, _)| name == b"PATH").map(|(_, path)| os(path));
    let (name, file) =
        path.map_or_else(|| (os(program), None), |path| find_first(os(program), path));
    let mut command = Command::new(file.as_deref().unwrap_or_else(|| name.as_ref()));
    command.arg0(name).args(args.iter().map(|arg| os(arg)));
    command
}

/// Handles a command that does not exist or may not be run, like a shell does: with a message on
/// standard error and exit code 127 or 126. `None` for other errors.
fn failed(
    program: &[u8],
    error: &io::Error,
    stderr: &mut Drain,
) -> Option<io::Result<std::process::Child>> {
    let (code, what) = not_started(error)?;
    // The name is printed on the user's terminal.
    let name = printable_bytes(program);
    // The message goes through a pipe, because the task's user cannot create the file of an output.
    let mut shell = Command::new("/bin/sh");
    shell.args([
        "-c",
        &format!(r#"printf 'gpuvine: %s: %s\n' "$1" "$2" >&2; exit {code}"#),
        "sh",
        &name,
        what,
    ]);
    shell.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
    Some(stderr.connect().and_then(|pipe| shell.stderr(pipe).spawn()))
}
