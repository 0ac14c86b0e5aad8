//! An attached job: its output, the user's input, Ctrl-C, and restarts of the daemon.

mod leaving;
mod news;
mod ranks;
mod reconnect;
mod results;
mod startup;

use std::io::ErrorKind;
use std::path::PathBuf;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;

use self::ranks::next_frame;
use super::input::{Input, send};
use super::interrupts::{Interrupts, Request};
use super::lasting::{Seen, feed, until};
use super::output_files::OutputFiles;
use super::printing::{Printing, Target};
use crate::api::attach::{self, Frame, Position};
use crate::api::client::{Attached, Client};
use crate::api::{Code, JobReason, JobStatus, JobView, Submit, messages};
use crate::cli::exit::{Exit, Failure};
use crate::cli::forward::{Ports, forward};
use crate::cli::output::Printer;
use crate::cli::ranks::Ranks;
use crate::cli::stderr;
use crate::cli::terminal::{RawMode, UserInput};
use crate::cli::usage;
use crate::client::history::Submission;
use crate::client::pipeline::arrival::Returning;
use crate::client::progress::Notice;
use crate::client::progress::when_ready;
use crate::client::progress::{Progress as _, Question};
use crate::client::project::direct::Startup;
use crate::clock;
use crate::core::jobs::input::Limits;
use crate::model::stream::Output;
use crate::model::text::printable;
use crate::model::time::{Duration, Instant, earliest};
use crate::results::earlier::Expected;
use crate::results::scope::Scope;
use crate::signals::Signals;
use crate::spawn;

/// Input is buffered until the task has read it, so that it can be sent again after a restart.
const INPUT: Limits = Limits { frame: 64 * 1024, window: 2 * 1024 * 1024 };

/// How long a job waits before the user sees the reason.
const PATIENCE: Duration = Duration::from_secs(1);

/// One attached job.
pub(in crate::cli) struct Session<'a> {
    /// A client for the home of the job.
    client: Client,
    /// The state folder. If it is deleted, the daemon will not come back. See
    /// `Globals::own_folder`.
    folder: Option<PathBuf>,
    printer: &'a Printer,
    quiet: bool,
    signals: Signals,
    printing: Printing,
    files: OutputFiles,
    /// How many bytes of input the task has read.
    taken: watch::Sender<u64>,
    job: Option<JobView>,
    /// The same for those who work beside this session.
    seen: watch::Sender<Option<JobView>>,
    /// Changes when the user presses the key for detaching.
    pub(super) key: watch::Sender<()>,
    /// Whether the job was submitted by another command, so that it does not end with this one.
    is_viewer: bool,
    /// Whether this viewer is the `gpuvine run` of a preemptible job.
    pub(in crate::cli) is_of_run: bool,
    /// Whether the job reads the input of this process.
    has_input: bool,
    /// The job, once it runs.
    running: watch::Sender<Option<JobView>>,
    /// Where the output continues.
    next: Position,
    /// How many of the last lines to begin with, until output has arrived. `None`: all output.
    tail: Option<u64>,
    /// Whether some input or output was lost.
    incomplete: bool,
    /// Printed if no node could ever run the job.
    pub(super) rejection_hint: Option<String>,
    /// Saved as soon as the id of the job is known.
    pub(super) submission: Option<Box<Submission>>,
    pub(super) expected: Option<Expected>,
    /// Set if this process sends files directly to the node.
    pub(super) startup: Option<Startup>,
    has_printed_all: bool,
    interrupts: Interrupts,
    shown_reason: Option<String>,
    /// The attempt whose place was shown.
    place_shown: Option<u64>,
    /// The time limit, shown with the place: the user may have meant another unit.
    time_limit: Option<Duration>,
    /// Earliest time for the next message about why the job waits.
    tell_at: Instant,
    /// When to say that the node does not answer, and whether that was said.
    lost_at: Option<Instant>,
    is_loss_told: bool,
    /// Whether the command has a terminal, and the user's own while it uses that.
    has_terminal: bool,
    raw: Option<RawMode>,
    /// Ports to forward when the job runs, and those that are being forwarded.
    ports: Vec<Ports>,
    forwards: FuturesUnordered<LocalBoxFuture<'a, Result<(), Failure>>>,
    /// The output of the other tasks, if the job runs on several nodes.
    pub(in crate::cli) ranks: Ranks<'a>,
    follows_ranks: bool,
}

/// Why the stream ended.
enum End {
    Done(Exit),
    Detached(Box<JobView>),
    Lost,
}

impl<'a> Session<'a> {
    pub(in crate::cli) fn new(
        client: &Client,
        folder: Option<PathBuf>,
        printer: &'a Printer,
        quiet: bool,
        files: OutputFiles,
        signals: Signals,
    ) -> Self {
        Self {
            client: client.clone(),
            folder,
            printer,
            quiet,
            signals,
            printing: Printing::new(),
            files,
            taken: watch::Sender::new(0),
            job: None,
            seen: watch::Sender::default(),
            key: watch::Sender::default(),
            is_viewer: false,
            is_of_run: false,
            has_input: false,
            running: watch::Sender::default(),
            next: Position::default(),
            tail: None,
            incomplete: false,
            rejection_hint: None,
            submission: None,
            expected: None,
            startup: None,
            has_printed_all: false,
            interrupts: Interrupts::default(),
            shown_reason: None,
            place_shown: None,
            time_limit: None,
            tell_at: clock::now() + PATIENCE,
            lost_at: None,
            is_loss_told: false,
            has_terminal: false,
            raw: None,
            ports: Vec::new(),
            forwards: FuturesUnordered::new(),
            ranks: Ranks::default(),
            follows_ranks: false,
        }
    }

    /// The job, once it runs.
    pub(super) fn running(&self) -> watch::Receiver<Option<JobView>> {
        self.running.subscribe()
    }

    pub(super) fn seen(&self) -> Seen {
        self.seen.subscribe()
    }

    /// Submits a job and follows it to its end, while these ports are forwarded. Then gets its
    /// results, if any are wanted.
    pub(super) async fn run(
        &mut self,
        submit: &Submit,
        ports: Vec<Ports>,
        results: Option<&Returning>,
    ) -> Result<Exit, Failure> {
        let is_interactive = submit.terminal || !ports.is_empty();
        (self.has_terminal, self.ports) = (submit.terminal, ports);
        self.time_limit = submit.time_limit.map(|limit| Duration::from_secs(limit.secs));
        let notice = Notice::new(self.printer, self.quiet);
        let stream = tokio::select! {
            stream = when_ready(notice, async || self.client.run(submit).await) => stream?,
            // The daemon cancels the submission when the connection closes.
            signal = self.signals.next() => return Err(interrupted(signal)),
        };
        let input = match submit.terminal {
            true => Some(UserInput::new(true)?.framed()),
            false => self.stdin(submit.stdin),
        };
        self.has_input = submit.stdin;
        let input = Input::new(INPUT, input);
        let Some(results) = results else { return self.follow(stream, input).await };

        let client = self.client.clone();
        let mut notice = Notice::new(self.printer, true);
        let meanwhile = results.get_meanwhile(&client, self.running.subscribe(), &mut notice);
        let exit = tokio::select! {
            exit = self.follow(stream, input) => exit?,
            () = meanwhile, if results.own.scope() != Scope::Plain => return Ok(Exit::Failed),
        };
        if exit == Exit::Continues {
            return Ok(exit);
        }
        self.receive(results, exit, is_interactive).await
    }

    /// Follows a detached job, with `tail` from its last lines on. Ctrl-C does not have to cancel
    /// it. Also returns whether all of that output has arrived.
    pub(in crate::cli) async fn attach(
        mut self,
        job: JobView,
        tail: Option<u64>,
    ) -> Result<(Exit, bool), Failure> {
        self.job = Some(job);
        self.tail = tail;
        self.is_viewer = true;
        let followed = match self.reconnect(None).await {
            Ok(stream) => self.follow(stream, Input::new(INPUT, None)).await,
            Err(failure) => Err(failure),
        };
        if let (Err(failure), true) = (&followed, self.files.is_background) {
            self.message(&failure.error.message);
        }
        Ok((followed?, self.has_printed_all()))
    }

    async fn follow(&mut self, mut stream: Attached, mut input: Input) -> Result<Exit, Failure> {
        loop {
            match self.watch(stream, &mut input).await? {
                End::Detached(job) => {
                    if !input.is_whole() {
                        self.message("the job gets no more of its standard input");
                    }
                    self.tell_continues(&job.id);
                    if self.printer.json {
                        self.printer.value(&job, |_| String::new())?;
                    }
                    return Ok(Exit::Continues);
                }
                End::Done(exit) => {
                    if let Some(job) = self.job.as_ref().filter(|_| self.printer.json) {
                        self.printer.value(job, |_| String::new())?;
                    }
                    if let Some(job) = self.job.as_ref().filter(|_| !self.quiet) {
                        usage::tell(&self.client, std::slice::from_ref(job), self.printer).await;
                        self.suggest_rerun(job).await;
                    }
                    return Ok(exit);
                }
                End::Lost => {
                    let from = (!input.window.is_over()).then(|| input.window.taken());
                    stream = self.reconnect(from).await?;
                }
            }
        }
    }

    /// Prints a message. If nobody reads standard error, it goes to the file.
    fn message(&self, text: &str) {
        match self.files.of(Output::Stderr).filter(|_| self.files.is_background) {
            // A file that cannot be written is noticed when output arrives.
            Some(file) => _ = file.write(format!("gpuvine: {}\n", printable(text)).as_bytes()),
            None => self.printer.message(text),
        }
    }

    async fn watch(&mut self, stream: Attached, input: &mut Input) -> Result<End, Failure> {
        let (reader, writer) = tokio::io::split(stream);
        let mut frames = attach::frames(reader);
        // One future for all writes: a write must not be cancelled in the middle of a frame, and
        // unread input must not block the output.
        let (taken, seen, client) = (self.taken.clone(), self.seen(), self.client.clone());
        let has_input = self.has_input;
        let write = async move {
            // Do not drop the writer: that would close the stream.
            let mut writer = writer;
            let lasts = || until(seen.clone(), |job| job.details.lasts);
            tokio::select! {
                biased;
                _ = lasts() => {}
                // If the stream is broken, reading fails too.
                _ = send(input, taken.subscribe(), &mut writer) => drop(lasts().await),
            }
            if has_input {
                feed(input, &taken, &client, seen).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::pin!(write);
        let mut ended: Option<Box<JobView>> = None;
        loop {
            let tell_at = earliest([self.tell_at(), self.lost_at]);
            let frame = tokio::select! {
                biased;
                printed = self.printing.next(), if self.printing.is_full() || ended.is_some() => {
                    match (printed, &ended) {
                        // The exit code of SIGPIPE, e.g. in `yes | head`.
                        (Err(error), _) if error.kind() == ErrorKind::BrokenPipe => {
                            Box::pin(self.cancel_if_lasting()).await;
                            return Ok(End::Done(Exit::Task(128 + 13)));
                        }
                        (Err(error), _) => return Err(error.into()),
                        (Ok(true), Some(job)) => {
                            self.check_startup(job).await?;
                            self.finish_ranks().await?;
                            self.has_printed_all = true;
                            return Ok(End::Done(self.on_ended(job)));
                        }
                        (Ok(_), _) => continue,
                    }
                }
                frame = next_frame(&mut frames, &mut self.ranks),
                    if ended.is_none() && !self.printing.is_full() => frame,
                () = &mut write => continue,
                signal = self.signals.next() => {
                    let exit = match self.job.as_ref().filter(|_| self.is_viewer) {
                        Some(job) => self.detach(job.id.clone(), signal).await?,
                        None => self.on_signal(signal),
                    };
                    match exit {
                        Some(exit) => return Ok(End::Done(exit)),
                        None => continue,
                    }
                }
                Some(ended) = self.forwards.next() => {
                    if let Err(failure) = ended {
                        self.printer.error(&failure);
                    }
                    continue;
                }
                () = clock::sleep_until(tell_at) => {
                    self.tell_reason();
                    continue;
                }
            };
            let Ok(Some((rank, frame))) = frame else { return Ok(End::Lost) };
            if rank > 0 {
                self.on_rank_frame(rank, frame);
                continue;
            }
            if !self.files.are_ready(&frame, self.job.as_ref(), &self.client).await? {
                return Ok(End::Lost);
            }
            ended = self.on_frame(frame);
            if let Some(job) = self.job.as_ref().filter(|job| self.has_to_leave(job))
                && ended.is_none()
            {
                let job = Box::new(job.clone());
                while !self.printing.next().await? {}
                return Ok(End::Detached(job));
            }
        }
    }

    /// A signal while attached to a detached job. On a terminal, asks whether to cancel the job.
    /// Returns an exit code if the program should end now.
    async fn detach(&mut self, job: String, signal: u8) -> Result<Option<Exit>, Failure> {
        if signal == 2 && self.printer.can_ask() {
            let printer = *self.printer;
            let question = format!("cancel job {job}?");
            let answer = spawn::blocking(move || printer.ask(&Question::required(question)));
            let answer = tokio::select! {
                answer = answer => answer.ok().flatten(),
                // Ctrl-C again: leave the job alone.
                _ = self.signals.next() => None,
            };
            if answer == Some(true) {
                self.client.cancel(&job, false).await?;
                return Ok(None);
            }
            // It may have ended while its user thought about the answer.
            let now = self.client.job(&job).await?;
            if now.state.is_ended() {
                return Ok(Some(self.on_ended(&now)));
            }
        }
        self.tell_continues(&job);
        Ok(Some(Exit::after_signal(signal)))
    }

    fn tell_continues(&self, job: &str) {
        self.message(&format!("job {job} continues; to follow it again: gpuvine attach {job}"));
    }

    /// Handles a signal. Returns an exit code if the program should end now.
    fn on_signal(&mut self, signal: u8) -> Option<Exit> {
        let request = self.interrupts.on(signal, clock::now());
        let job = self.job.as_ref().map(|job| job.id.clone());
        let job = match (request, job) {
            (Request::Ignore, _) => return None,
            (Request::Cancel | Request::Kill, Some(job)) => job,
            // Without a job id yet: closing the connection cancels the job.
            _ => return Some(Exit::after_signal(signal)),
        };
        if request == Request::Cancel && !self.quiet {
            self.message("cancelling; press Ctrl-C again to kill it now");
        }
        let (client, now) = (self.client.clone(), request == Request::Kill);
        spawn::task(async move {
            // The stream reports the result.
            let _ = client.cancel(&job, now).await;
        });
        None
    }

    /// Handles a frame. Returns the job if it has ended.
    fn on_frame(&mut self, frame: Frame) -> Option<Box<JobView>> {
        if self.next.advance(&frame) {
            self.tail = None;
        }
        if let Frame::Job(job) | Frame::Ended(job) = &frame {
            // The task that sends edits reads this record as soon as it has seen the job.
            if let Some(submission) = self.submission.take() {
                submission.save(job, self.printer);
            }
            self.seen.send_replace(Some(JobView::clone(job)));
            if let Some(expected) = self.expected.take() {
                expected.save(job, self.printer);
            }
        }
        match frame {
            Frame::Stdout(bytes) => self.print(0, Output::Stdout, bytes),
            Frame::Stderr(bytes) => self.print(0, Output::Stderr, bytes),
            Frame::Gap(gap) => {
                self.incomplete = true;
                self.message(&messages::gap(&gap));
            }
            Frame::OutputUnavailable(why) => {
                self.incomplete = true;
                self.message(&format!("the rest of the output is missing: {why}"));
            }
            Frame::Job(job) => self.on_job(*job),
            Frame::Ended(job) => return Some(job),
            Frame::StdinTaken(Some(upto)) => self.taken.send_modify(|it| *it = upto.max(*it)),
            Frame::StdinTaken(None) => {
                self.incomplete = true;
                self.message("standard input was cut off: the task did not get all of it");
            }
            Frame::Elements(_) | Frame::OutputStart(_) | Frame::Stdin(_) | Frame::StdinEof => {}
        }
        None
    }

    fn print_now(&mut self, output: Output, bytes: Bytes) {
        let target = match self.files.of(output) {
            Some(file) => Target::File(file),
            // With --json, standard output is reserved for the job.
            None if self.printer.json => Target::Standard(Output::Stderr),
            None => Target::Standard(output),
        };
        self.printing.push(target, bytes);
    }

    fn on_job(&mut self, job: JobView) {
        self.follow_startup(&job);
        if job.state == JobStatus::Running {
            self.running.send_replace(Some(job.clone()));
            self.tell_place(&job);
        }
        let lost = self.follow_node(&job);
        // While the command cannot be reached, Ctrl-C cancels the job.
        match self.has_terminal && job.state == JobStatus::Running && !lost {
            true if self.raw.is_none() => self.raw = RawMode::begin(),
            true => {}
            false => self.raw = None,
        }
        if job.state == JobStatus::Running {
            for ports in self.ports.drain(..) {
                let (client, id) = (self.client.clone(), job.id.clone());
                self.forwards.push(forward(client, id, ports, *self.printer, true).boxed_local());
            }
        }
        self.follow_ranks(&job);
        self.job = Some(job);
    }

    fn on_ended(&mut self, job: &JobView) -> Exit {
        self.raw = None;
        if job.exit_code.is_some() {
            // A short job may end before any frame has shown it as running.
            self.running.send_replace(Some(job.clone()));
            self.tell_place(job);
        }
        if self.explains_end(job) {
            self.message(&messages::with_reason(&messages::job_state(job), job));
        }
        if let (Some(JobReason::Infeasible { .. }), Some(hint)) = (&job.cause, &self.rejection_hint)
        {
            stderr::hint(hint);
        }
        self.job = Some(job.clone());
        // Incomplete output must not look like success.
        if job.exit_code == Some(0) && self.incomplete {
            self.message("the command succeeded, but some of its input or output was lost");
            return Exit::Failed;
        }
        match Exit::of(job) {
            exit if exit != Exit::Task(0) && self.interrupts.has_ctrl_c() => Exit::Interrupted,
            exit => exit,
        }
    }
}

fn interrupted(signal: u8) -> Failure {
    let error = Code::Interrupted.error("interrupted");
    Failure { exit: Exit::after_signal(signal), error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::{Color, Globals};

    #[tokio::test]
    async fn a_job_that_was_never_seen_running_has_run() {
        let globals =
            Globals { dir: None, socket: None, json: false, verbose: 0, color: Color::Never };
        let client = Client::new("/nowhere");
        let printer = Printer::new(&globals);
        let files = OutputFiles::new(Default::default(), false);
        let mut session = Session::new(&client, None, &printer, true, files, Signals::default());
        let job = JobView { state: JobStatus::Succeeded, exit_code: Some(0), ..JobView::default() };
        session.on_ended(&job);
        assert_eq!(*session.running().borrow(), Some(job));
    }
}
