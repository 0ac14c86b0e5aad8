//! The supervisor: a small process that watches one task.
//!
//! After a task has ended, the supervisor waits for another one, because creating a process costs
//! more than most of what a short task needs. It keeps nothing of the previous task.
//!
//! It has no threads and no async runtime. It waits in `poll` for its child's output, for children
//! that end, and for its daemon, which may disconnect and reconnect. It leads its own session and
//! is the subreaper of everything that the task starts, so it knows when no process is left. Only
//! then does it report that the task has ended.

mod adopted;
mod batch;
mod child;
mod context;
mod control;
mod directory;
mod end;
pub(super) mod flush;
mod giving_way;
pub(super) mod leftovers;
#[cfg_attr(not(target_os = "linux"), path = "supervisor/no_login.rs")]
mod login;
mod output_pipes;
pub(super) mod outside;
mod running;
#[cfg_attr(not(target_os = "linux"), path = "supervisor/no_sandbox.rs")]
mod sandbox;
mod server;
mod signals;
mod stopping;
mod sweep;
mod temporary;
mod timer;
mod unsaved;

use std::ffi::OsString;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::Signal;
use rustix::time::Timespec;

use self::batch::Elements;
use self::child::Child;
use self::context::{Entered, SupervisorContext};
use self::control::Control;
use self::output_pipes::Drain;
use self::running::Running;
use self::sandbox::Sandbox;
pub(crate) use self::sandbox::hide_gpus_from_process;
use self::signals::{Signals, drain};
use self::timer::Timer;
use super::os::control_groups::{ControlGroups, Group};
use super::os::open_files;
use super::protocol::{Start, ToDaemon, ToSupervisor, node_failure};
use super::storage::task_state::SOCKET;
use crate::clock;
use crate::model::change::TaskChange;
use crate::model::grant::Refusal;
use crate::model::stream::Offsets;
use crate::model::task::Outcome;
use crate::model::text::printable;
use crate::model::time::{Duration, Instant, earliest};

/// Bytes written to an output file at once.
pub(super) const WRITE_MAX: usize = 64 * 1024;

/// Delay before trying to listen again, for example when the disk is full.
const LISTEN_AGAIN: Duration = Duration::from_secs(1);

/// Longest wait. `poll` does not count the time that the machine is suspended, so a time limit that
/// has passed meanwhile is noticed this late.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long a machine that is shutting down may leave its processes between SIGTERM and SIGKILL.
/// systemd waits for 90 s.
const SHUT_DOWN_WITHIN: Duration = Duration::from_secs(100);

/// How much later than the command the supervisor may get SIGTERM.
const TERMINATED_WITHIN: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// Runs the fork server, and each supervisor that is forked from it. Standard input is a socket of
/// the daemon. Each supervisor gets its task through a socket of its own. The arguments are the
/// folder with all tasks, the limit on open files for tasks, and the folders to hide from them.
pub fn supervisor_main(arguments: &[OsString]) -> ExitCode {
    let open_files = arguments.get(1).and_then(|limit| limit.to_str()?.parse().ok());
    open_files::lower(open_files);
    // Ctrl-C in the terminal is meant for the daemon.
    let _ = rustix::process::setsid();
    let groups = ControlGroups::find();
    let ended = server::serve(&groups).and_then(|supervisor| match supervisor {
        Some(daemon) => run_tasks(daemon, arguments, &groups),
        None => Ok(()),
    });
    // Standard error is not read. The daemon notices when the process ends.
    if ended.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs one task after another.
fn run_tasks(
    daemon: UnixStream,
    arguments: &[OsString],
    groups: &ControlGroups,
) -> std::io::Result<()> {
    let mut control = Control::new(daemon);
    let mut context = match SupervisorContext::new(arguments, groups) {
        Ok(Some(context)) => context,
        Ok(None) => return Ok(()),
        Err(error) => {
            let refusal = Refusal::CannotStart { why: error.to_string(), elsewhere: true };
            control.send(&ToDaemon::StartFailed(refusal));
            return Ok(());
        }
    };
    if context.sandbox.is_some() {
        control.send(&ToDaemon::Isolated);
    }
    // Lead a new session. This works because the process was just forked and leads no group.
    rustix::process::setsid()?;
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let signals = Signals::new()?;
    // A task without a limit on its processes is better than none.
    let _ = context.group.as_ref().map(Group::enter);
    // A supervisor may be created before there is a task, so that the task need not wait for it.
    // Without a task, it ends together with its daemon.
    while let Some(mut start) = control.next_start(context.pid())? {
        // Take the task before anything is started: a daemon that restarts cancels tasks that no
        // supervisor has taken, and relies on them never starting.
        let started = context
            .enter_folder(&mut start)
            .map_err(|error| Refusal::CannotStart {
                why: format!("the node cannot prepare the task's directory: {error}"),
                elsewhere: true,
            })
            .and_then(|entered| {
                context.limit(&start).map_err(node_failure)?;
                if context.sandbox.is_some() && start.machine.memory_bytes > 0 {
                    // The limit holds even if the task cannot see it.
                    let _ = sandbox::show_own_control_groups();
                }
                open_files::allow(start.command.options().open_files);
                let mut outputs = Drain::both(start.output_max).map_err(node_failure)?;
                for notice in entered.notice.iter().chain(&start.notices) {
                    let end = if start.command.terminal { "\r\n" } else { "\n" };
                    outputs[1].append(&format!("gpuvine: {}{end}", printable(notice)));
                }
                let first = start.batch.as_ref().and_then(|batch| batch.iter().next());
                Ok((entered, Child::spawn(&start, first, &mut outputs)?, outputs))
            });
        let (entered, child, outputs) = match started {
            Ok(started) => started,
            Err(refusal) => {
                control.send(&ToDaemon::StartFailed(refusal));
                control.finish();
                return Ok(());
            }
        };
        let mut supervisor = Supervisor::new(&start, child, outputs, control, entered);
        supervisor.group = context.group.as_ref();
        supervisor.sandbox = context.sandbox.as_mut();
        supervisor.control.send(&ToDaemon::Started);
        control = supervisor.run(&signals)?;
        open_files::allow(None);
        if start.uses_up_supervisor() {
            return Ok(());
        }
        if let Some(sandbox) = &mut context.sandbox {
            // The daemon may wait for this processor to report the task's end.
            std::thread::yield_now();
            sandbox.clear()?;
        }
    }
    Ok(())
}

/// A supervisor while its task runs.
struct Supervisor<'a> {
    start: &'a Start,
    running: Running,
    group: Option<&'a Group>,
    sandbox: Option<&'a mut Sandbox>,
    /// Standard output and standard error.
    outputs: [Drain; 2],
    control: Control,
    entered: Entered,
    /// Where the next daemon connects after the current one is gone.
    listener: Option<UnixListener>,
    /// When to try to listen again after a failure, such as a full disk.
    listen_at: Option<Instant>,
    reported: Offsets,
    timer: Timer,
    /// When the supervisor last got SIGTERM.
    terminated_at: Option<Instant>,
    /// Whether the task was told to end, and not only the element that is running.
    is_stopping: bool,
    /// Whether a shutdown is the reason for that.
    is_shut_down: bool,
    /// The batch, if the task has one.
    elements: Elements,
}

impl<'a> Supervisor<'a> {
    fn new(
        start: &'a Start,
        child: Child,
        outputs: [Drain; 2],
        control: Control,
        entered: Entered,
    ) -> Self {
        Self {
            start,
            running: Running::new(child, Duration::from_millis(start.grace_ms)),
            group: None,
            sandbox: None,
            outputs,
            control,
            entered,
            listener: None,
            listen_at: None,
            reported: Offsets::default(),
            timer: Timer::new(&start.command, clock::now())
                .without_home_since(start.home_confirmed),
            terminated_at: None,
            is_stopping: false,
            is_shut_down: false,
            elements: Elements::default(),
        }
    }

    /// Runs until the task has ended. The returned connection is lost if the daemon has changed.
    fn run(mut self, signals: &Signals) -> std::io::Result<Control> {
        signals.terminated.store(false, Ordering::Relaxed);
        let outcome = match &self.start.batch {
            Some(batch) => self.run_batch(batch, signals)?,
            None => self.watch(signals)?,
        };
        self.finish(outcome)
    }

    /// Waits until no process of the command is left. Returns how the command ended.
    fn watch(&mut self, signals: &Signals) -> std::io::Result<Outcome> {
        loop {
            // The GPUs of a batch stay in use: its next element follows.
            if self.running.reap() && self.start.batch.is_none() {
                self.control.send(&ToDaemon::CommandEnded);
            }
            self.outputs.iter_mut().for_each(Drain::read);
            if signals.terminated.swap(false, Ordering::Relaxed) {
                self.terminated_at = Some(clock::now());
            }
            if let Some(outcome) = self.running.gone() {
                let outcome = self.unless_shut_down(self.unless_out_of_memory(outcome), signals);
                return Ok(self.unless_unprepared(outcome));
            }
            self.on_time(clock::now());
            for output in &mut self.outputs {
                output.unsaved.send(&mut self.control);
            }
            self.tell_totals();
            self.listen(clock::now());
            self.wait(signals)?;
            drain(&signals.children);
            self.accept();
            self.on_control();
            // Also without a time limit: this releases the input, and closes a pipe that is polled.
            if self.running.child.has_begun() && self.timer.is_preparing() {
                self.timer.begin(&self.start.command, clock::now());
            }
            self.running.child.feed();
            if let Some(taken) = self.running.child.newly_taken_stdin() {
                self.control.send(&ToDaemon::StdinTaken(taken));
            }
        }
    }

    /// A process that is killed for its memory often makes others fail, in many ways.
    fn unless_out_of_memory(&self, outcome: Outcome) -> Outcome {
        let limit = self.start.machine.memory_bytes;
        let has_failed =
            matches!(outcome, Outcome::Exited { code: 1.. } | Outcome::Signaled { .. });
        let group = self.group.filter(|group| group.was_out_of_memory());
        match group.filter(|_| has_failed && !self.is_stopping) {
            Some(group) if limit > 0 && group.has_reached(limit) => Outcome::out_of_memory(limit),
            Some(_) => {
                let why = match limit {
                    0 => "jobs without --mem are killed first",
                    _ => "the job was within its --mem",
                };
                Outcome::failed(format!("its node ran out of memory; {why}")).without_memory()
            }
            None => outcome,
        }
    }

    /// Before a machine is shut down, all processes get SIGTERM. How the command ends then says
    /// nothing about it: trainers save a checkpoint and exit with 0.
    fn unless_shut_down(&self, outcome: Outcome, signals: &Signals) -> Outcome {
        let by_signal = outcome == Outcome::Signaled { signal: Signal::TERM.as_raw() };
        if self.is_stopping || !matches!(outcome, Outcome::Exited { .. } | Outcome::Signaled { .. })
        {
            return outcome;
        }
        if by_signal && self.terminated_at.is_none() {
            // The command may have got it first. The signal ends the wait.
            let _ = poll(&mut [], Some(&TERMINATED_WITHIN));
        }
        let is_recent = |at: Instant| clock::now().since(at) < SHUT_DOWN_WITHIN;
        if signals.terminated.load(Ordering::Relaxed) || self.terminated_at.is_some_and(is_recent) {
            let is_preemptible = self.start.command.grace_secs().is_some();
            return Outcome::shut_down("its machine was shut down", is_preemptible);
        }
        outcome
    }

    fn wait(&self, signals: &Signals) -> std::io::Result<()> {
        let mounts = self.entered.mounts.iter();
        let mut fds: Vec<_> = mounts.map(|mounts| PollFd::new(mounts, PollFlags::PRI)).collect();
        fds.push(PollFd::new(&signals.children, PollFlags::IN));
        fds.extend(self.listener.iter().map(|listener| PollFd::new(listener, PollFlags::IN)));
        fds.extend(self.control.poll_fd());
        fds.extend(self.outputs.iter().filter_map(Drain::poll_fd));
        fds.extend(self.running.child.poll_fds());
        // After a suspend, another node may already run the job.
        let alarm = self.timer.contact_deadline().and_then(clock::alarm);
        fds.extend(alarm.iter().map(|alarm| PollFd::new(alarm, PollFlags::IN)));
        let timeout = self.deadline().map(|at| {
            let left = at.since(clock::now()).min(WAIT_MAX);
            Timespec { tv_sec: left.as_secs().cast_signed(), tv_nsec: left.subsec_nanos().into() }
        });
        match poll(&mut fds, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        if fds[0].revents().contains(PollFlags::PRI) {
            // Most programs run without a name.
            let _ = sandbox::add_missing_names(self.start);
        }
        Ok(())
    }

    fn deadline(&self) -> Option<Instant> {
        earliest([
            self.running.deadline(),
            self.listen_at,
            self.timer.deadline(),
            self.elements.until,
        ])
    }

    fn on_time(&mut self, now: Instant) {
        let running = &mut self.running;
        if let Some(warning) = self.timer.take_warning(now).filter(|_| !running.has_ended()) {
            timer::warn(running.child.pid, warning);
        }
        if let Some(secs) = self.timer.take_limit(now) {
            running.end_as(match self.timer.is_preparing() {
                true => timer::unprepared_after(secs),
                false => Outcome::time_limit_reached(secs),
            });
        }
        if let Some((kill_at, outcome)) = self.timer.take_contact_limit(now) {
            self.is_stopping = true;
            running.end_as(outcome);
            // The home relies on this.
            running.kill_by(kill_at);
        }
        if let Some(why) = running.on_time(now) {
            self.control.send(&ToDaemon::Stuck(why));
        }
        if let Some(last) = self.elements.take_last(now) {
            self.control.send(&ToDaemon::LastElement(last));
        }
    }

    /// How much output the daemon may be told about.
    fn known(&self) -> Offsets {
        let [stdout, stderr] = self.outputs.each_ref().map(Drain::known);
        Offsets { stdout, stderr }
    }

    /// How much output there is.
    fn totals(&self) -> Offsets {
        let [stdout, stderr] = self.outputs.each_ref().map(Drain::total);
        Offsets { stdout, stderr }
    }

    /// Reports the amount of output, once the daemon has received the previous report.
    fn tell_totals(&mut self) {
        let totals = self.known();
        if totals != self.reported && self.control.is_idle() {
            self.reported = totals;
            self.control.send(&ToDaemon::Totals(totals));
        }
    }

    /// Listens for the next daemon once the current one is gone. Not earlier, because few tasks
    /// outlive their daemon.
    fn listen(&mut self, now: Instant) {
        let is_due = self.listen_at.is_none_or(|at| at <= now);
        if self.listener.is_some() || !self.control.is_lost() || !is_due {
            return;
        }
        // The task may have created a file with this name. The path is relative because a Unix
        // socket path can have at most 107 bytes.
        let _ = std::fs::remove_file(SOCKET);
        let listener = UnixListener::bind(SOCKET)
            .and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
        self.listen_at = listener.is_err().then_some(now + LISTEN_AGAIN);
        self.listener = listener.ok();
    }

    /// Accepts a daemon, for example after a restart. The latest one replaces all others.
    fn accept(&mut self) {
        while let Some(Ok((daemon, _))) = self.listener.as_ref().map(UnixListener::accept) {
            if daemon.set_nonblocking(true).is_err() {
                continue;
            }
            self.control = Control::new(daemon);
            let stdin = self.running.child.stdin_totals();
            let contact_limit = self.timer.contact_limit();
            let last_element = self.elements.last;
            self.control.send(&ToDaemon::Hello {
                stdin,
                contact_limit,
                last_element,
                can_enter: self.start.adopted.is_none(),
                can_tell: true,
                can_hide: true,
                can_change: true,
                can_shut_down: true,
            });
            self.reported = self.known();
            self.control.send(&ToDaemon::Totals(self.reported));
        }
    }

    fn tell(&mut self, text: &str) {
        // In a terminal, or after a progress bar, the last line has not ended.
        let line = if self.start.command.terminal { "\r\n" } else { "\n" };
        self.outputs[1].append(&format!("{line}gpuvine: {text}{line}"));
    }

    fn on_control(&mut self) {
        self.control.write();
        while let Some(message) = self.control.receive() {
            match message {
                ToSupervisor::Identify | ToSupervisor::Start(_) => {}
                ToSupervisor::Stdin(bytes) => self.running.child.queue(&bytes),
                ToSupervisor::StdinEof => self.running.child.end_stdin(),
                ToSupervisor::HomeConfirmed(at) => self.timer.home_confirmed(at),
                ToSupervisor::ShutDown { why, grace_ms } => {
                    self.shut_down(&why, Duration::from_millis(grace_ms));
                }
                // The end of the job's other tasks must not shorten the time to save.
                ToSupervisor::Stop(1..) if self.is_shut_down => {}
                ToSupervisor::Stop(grace_ms) => {
                    self.is_stopping = true;
                    let grace = Duration::from_millis(grace_ms);
                    self.elements.is_interrupted |= !self.running.has_ended();
                    self.running.end(grace, self.start.command.watched);
                }
                ToSupervisor::Read(output, upto) => {
                    self.outputs[output as usize].unsaved.read(upto);
                }
                ToSupervisor::Unread => {
                    self.outputs.iter_mut().for_each(|output| output.unsaved.unread());
                }
                ToSupervisor::Tell(text) => self.tell(&text),
                ToSupervisor::GiveWay(why) => self.give_way(why),
                ToSupervisor::HideGpus => {
                    // If this fails, the next message tries again.
                    let _ = self.start.gpu_files.as_deref().map(sandbox::hide_other_gpus);
                }
                ToSupervisor::Change(TaskChange::Requeue(index)) => {
                    // The element that was meant may have ended.
                    if index == self.running.child.index {
                        self.running.end_as(Outcome::requeued());
                    }
                }
                ToSupervisor::Change(TaskChange::TimeLimit(secs)) => self.timer.set_limit(secs),
                ToSupervisor::Enter { login } => {
                    let socket = self.control.take_socket();
                    // Nothing may start once the GPUs are being given back.
                    if let Some(socket) = socket.filter(|_| !self.running.has_ended()) {
                        self.running.child.enter(self.start, socket, login);
                    }
                }
            }
        }
    }
}
