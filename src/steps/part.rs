//! Runs the processes that a step has on this node.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use futures::future::join_all;
use rustix::fs::Mode;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group, umask};
use serde_bytes::ByteBuf;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::memory;
use super::messages::{Order, Part, Process, Report};
use super::place::KeeperContext;
use super::printer::{Printer, open};
use crate::model::exit_status::ExitStatus;
use crate::model::stream::Output;
use crate::model::time::Duration;
use crate::runtime::{find_program, not_started};

/// Bytes of output that may be on their way to `srun`. Processes go on while a daemon restarts,
/// until they have written so much.
const WINDOW: usize = 4 * 1024 * 1024;

/// Most bytes in one message.
const PIECE: usize = 32 * 1024;

/// After a process has ended, others may still hold its outputs open. What it has written itself
/// arrives within this time.
const REST_WITHIN: Duration = Duration::from_millis(100);

/// The most that a pipe holds. What follows it was written after the process had ended.
const REST_MAX: usize = 1024 * 1024;

/// Whether the supervisor is ending the task. The handler of its signal sets this, because the end
/// of a process may be noticed before the keeper has got that signal as an event.
pub(super) static IS_ENDING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// For each output of a process: what writes it to a file on this node, if its lines get labels.
type Labellers = [Option<Printer>; 2];

/// The processes of a step on this node.
pub(super) struct Running {
    report: Box<dyn Fn(Report)>,
    /// The process groups of those that have not ended.
    groups: RefCell<BTreeMap<u32, Pid>>,
    unreported: Cell<usize>,
    /// Whether they have got SIGTERM. A second one could interrupt their cleanup.
    pub(super) is_stopped: Cell<bool>,
    reports_memory: bool,
    /// Writes the outputs that stay on this node, if several processes share them.
    printer: Option<Mutex<Printer>>,
    inherits: [bool; 2],
    /// Whether what a process leaves behind is killed, as in Slurm.
    kills_rest: bool,
    window: Semaphore,
    /// Pieces of input, and `None` for its end.
    input: UnboundedSender<Option<ByteBuf>>,
}

impl Running {
    /// Starts the processes. Each is reported as exited in the end, also if it cannot start.
    pub(super) fn start(
        part: &Part,
        place: &KeeperContext,
        report: impl Fn(Report) + 'static,
    ) -> Rc<Self> {
        let (input, pieces) = super::queue();
        let printer = part.joins_lines.then(|| Printer::new(&[None, None], Path::new(""), true));
        let running = Rc::new(Self {
            report: Box::new(report),
            groups: RefCell::default(),
            unreported: Cell::new(part.processes.len()),
            is_stopped: Cell::new(false),
            reports_memory: part.reports_memory,
            printer: printer.and_then(Result::ok).map(Mutex::new),
            inherits: part.inherits,
            kills_rest: place.setup.is_slurm,
            window: Semaphore::new(WINDOW),
            input,
        });
        let (mut inputs, mut emptied) = (Vec::new(), BTreeSet::new());
        let before = umask(Mode::from_raw_mode((part.umask & 0o777) as _));
        for process in &part.processes {
            match spawn(part, process, place, &mut emptied) {
                Ok((mut child, labellers)) => {
                    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
                    running.groups.borrow_mut().extend(group.map(|it| (process.task, it)));
                    inputs.extend(child.stdin.take());
                    spawn_local(Rc::clone(&running).follow(process.task, child, labellers));
                }
                Err((why, code)) => {
                    let line = format!("{}: {why}\n", place.text("GPUVINE_NODE"));
                    (running.report)(Report::Output(
                        process.task,
                        Output::Stderr,
                        ByteBuf::from(line),
                    ));
                    (running.report)(Report::Exited(process.task, ExitStatus::Code(code)));
                }
            }
        }
        umask(before);
        spawn_local(feed(Rc::downgrade(&running), inputs, pieces));
        running
    }

    /// Counts the report of an exit. Returns whether it was the last one.
    pub(super) fn count_exit(&self) -> bool {
        self.unreported.set(self.unreported.get().saturating_sub(1));
        self.unreported.get() == 0
    }

    pub(super) fn order(self: &Rc<Self>, order: Order) {
        match order {
            Order::Discard => self.window.close(),
            Order::Input(bytes) => drop(self.input.send(Some(bytes))),
            Order::InputEnd => drop(self.input.send(None)),
            Order::Signal(number) => {
                Signal::from_named_raw(number).into_iter().for_each(|it| self.signal(it));
            }
            Order::Start(_) => {}
            Order::Stop(secs) => {
                if !self.is_stopped.replace(true) {
                    self.signal(Signal::TERM);
                }
                let running = Rc::downgrade(self);
                spawn_local(async move {
                    sleep(Duration::from_secs(secs)).await;
                    running.upgrade().into_iter().for_each(|it| it.signal(Signal::KILL));
                });
            }
            Order::Taken(_, bytes) => self.window.add_permits((bytes as usize).min(PIECE)),
        }
    }

    fn signal(&self, signal: Signal) {
        for group in self.groups.borrow().values() {
            // Fails if the process is just ending.
            let _ = kill_process_group(*group, signal);
        }
    }

    async fn follow(self: Rc<Self>, task: u32, mut child: Child, [mut out, mut err]: Labellers) {
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let (end, ended) = watch::channel(false);
        let group = self.groups.borrow().get(&task).copied();
        let wait = async {
            let ending = memory::wait(&mut child, self.reports_memory).await;
            // The notice that the job ends may be ready together with the end of this process.
            tokio::task::yield_now().await;
            // A shell ends at once, while the program that it has started saves its work.
            while (self.is_stopped.get() || IS_ENDING.load(Ordering::SeqCst))
                && group.is_some_and(|id| test_kill_process_group(id).is_ok())
            {
                sleep(REST_WITHIN).await;
            }
            end.send_replace(true);
            ending
        };
        let ((status, bytes), (), ()) = tokio::join!(
            wait,
            self.copy(task, Output::Stdout, stdout, out.as_mut(), ended.clone()),
            self.copy(task, Output::Stderr, stderr, err.as_mut(), ended),
        );
        if let Some(group) = self.groups.borrow_mut().remove(&task).filter(|_| self.kills_rest) {
            // Fails if nothing is left.
            let _ = kill_process_group(group, Signal::KILL);
        }
        if let Some(printer) = &self.printer {
            // Fails only if the supervisor is gone, which ends the task.
            let _ = printer.lock().await.finish(task).await;
        }
        for mut labeller in [out, err].into_iter().flatten() {
            labeller.finish(task).await.unwrap_or_else(|error| tell_unwritten(&error));
        }
        if self.reports_memory {
            (self.report)(Report::Memory(bytes));
        }
        (self.report)(Report::Exited(task, status));
    }

    async fn copy(
        self: &Rc<Self>,
        task: u32,
        output: Output,
        pipe: Option<impl AsyncRead + Unpin + 'static>,
        mut labeller: Option<&mut Printer>,
        mut ended: watch::Receiver<bool>,
    ) {
        let Some(mut pipe) = pipe else { return };
        let mut buffer = vec![0; PIECE];
        let has_ended = ended.clone();
        let is_over = async {
            let _ = ended.wait_for(|ended| *ended).await;
            sleep(REST_WITHIN).await;
        };
        let mut is_over = std::pin::pin!(is_over);
        let mut rest = 0;
        while rest <= REST_MAX {
            let len = tokio::select! {
                biased;
                len = pipe.read(&mut buffer) => len.unwrap_or(0),
                () = &mut is_over => break,
            };
            rest += if *has_ended.borrow() { len } else { 0 };
            if len == 0 {
                return;
            }
            if let Some(labeller) = &mut labeller {
                match labeller.print(task, output, &buffer[..len]).await {
                    Ok(()) => continue,
                    Err(error) => return tell_unwritten(&error),
                }
            }
            if let Some(printer) = self.printer.as_ref().filter(|_| self.inherits[output as usize])
            {
                let _ = printer.lock().await.print(task, output, &buffer[..len]).await;
                continue;
            }
            // Without a reader, it is dropped: the process may be saving its work.
            if let Ok(room) = self.window.acquire_many(len as u32).await {
                room.forget();
                (self.report)(Report::Output(task, output, ByteBuf::from(&buffer[..len])));
            }
        }
        if self.inherits[output as usize] && !self.kills_rest {
            spawn_local(Rc::clone(self).copy_leftover(task, output, pipe));
        }
    }

    /// Prints what a process has left in the background. A closed pipe would end that with SIGPIPE.
    async fn copy_leftover(
        self: Rc<Self>,
        task: u32,
        output: Output,
        mut pipe: impl AsyncRead + Unpin,
    ) {
        let Some(printer) = &self.printer else { return };
        let mut buffer = vec![0; PIECE];
        while let Ok(len @ 1..) = pipe.read(&mut buffer).await {
            let mut printer = printer.lock().await;
            let _ = printer.print(task, output, &buffer[..len]).await;
            let _ = printer.finish(task).await;
        }
    }
}

fn tell_unwritten(error: &std::io::Error) {
    super::tell(&format!("srun: error: {error}"));
}

/// Gives each process a copy of the input. One that has closed its input gets no more.
async fn feed(
    running: std::rc::Weak<Running>,
    mut inputs: Vec<ChildStdin>,
    mut pieces: UnboundedReceiver<Option<ByteBuf>>,
) {
    while let Some(Some(bytes)) = pieces.recv().await {
        let written = join_all(inputs.iter_mut().map(|input| input.write_all(&bytes))).await;
        let mut written = written.into_iter();
        inputs.retain(|_| written.next().is_some_and(|it| it.is_ok()));
        running.upgrade().into_iter().for_each(|it| (it.report)(Report::InputTaken));
    }
}

/// Starts one process in a group of its own. `emptied` has the files that earlier ones have opened.
/// The error has the exit code for it.
fn spawn(
    part: &Part,
    process: &Process,
    place: &KeeperContext,
    emptied: &mut BTreeSet<PathBuf>,
) -> Result<(Child, Labellers), (String, i32)> {
    let os = OsStr::from_bytes;
    let (program, args) =
        part.command.split_first().ok_or_else(|| ("a command is missing".into(), 1))?;
    let folder = place.find(&part.folder);
    let folder = folder.map_err(|error| (format!("cannot enter the directory: {error}"), 1))?;
    let mut variables = place.variables.clone();
    for (name, change) in &part.changes {
        match change.apply(variables.get(os(name))) {
            Some(value) => variables.insert(os(name).into(), value),
            None => variables.remove(os(name)),
        };
    }
    let pwd = variables.get(OsStr::new("PWD")).and_then(|it| Path::new(it).canonicalize().ok());
    if pwd != folder.canonicalize().ok() {
        variables.insert("PWD".into(), folder.clone().into());
    }
    let mut labellers = Labellers::default();
    let mut output = |at: usize| match &process.files[at] {
        Some(name) => {
            let path = folder.join(name);
            let appends = part.appends || !emptied.insert(path.clone());
            if part.label.is_some() {
                let printer = Printer::new(&[0, 1].map(|_| Some(name.clone())), &folder, appends);
                labellers[at].insert(printer.map_err(|why| (why, 1))?).label = part.label;
                return Ok(Stdio::piped());
            }
            let file = open(&path, appends);
            file.map(Stdio::from).map_err(|error| (format!("cannot write {name}: {error}"), 1))
        }
        None if part.inherits[at] && !part.joins_lines => Ok(Stdio::inherit()),
        None => Ok(Stdio::piped()),
    };
    let path = variables.get(OsStr::new("PATH")).cloned().unwrap_or_default();
    // As in Slurm, a program that is not in PATH is looked for in the working directory.
    let is_here = !program.contains(&b'/')
        && folder.join(os(program)).is_file()
        && find_program(os(program), &path).is_none();
    let mut command =
        Command::new(if is_here { folder.join(os(program)) } else { os(program).into() });
    command.args(args.iter().map(|arg| os(arg))).current_dir(&folder).process_group(0);
    command.env_clear().envs(variables).envs(process.variables.iter().cloned());
    let has_input = part.has_input && part.reader.is_none_or(|task| task == process.task);
    command.stdin(if has_input { Stdio::piped() } else { Stdio::null() });
    command.stdout(output(0)?).stderr(output(1)?);
    part.limits.apply(&mut command).spawn().map(|child| (child, labellers)).map_err(|error| {
        let (code, why) = not_started(&error)
            .map_or_else(|| (1, error.to_string()), |it| (it.0.into(), it.1.into()));
        // Slurm reports the number of the error, and a shell 126 or 127.
        let code = error.raw_os_error().filter(|_| place.setup.is_slurm).unwrap_or(code);
        (format!("{}: {why}", String::from_utf8_lossy(program)), code)
    })
}
