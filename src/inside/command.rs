//! Runs a command for a user in a running task, with or without a terminal, and passes signals to
//! it.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};

use bytes::{Buf as _, Bytes, BytesMut};
use pty_process::{OwnedWritePty, Size};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe::Sender;
use tokio::process::{Child, ChildStdin};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;

use super::place::CommandLocation;
use crate::model::access::{Command, INPUT_AHEAD, TerminalSize, ToTask, ToUser};
use crate::model::stream::{Frame, Output};
use crate::model::task::Outcome;
use crate::model::text::printable;
use crate::model::time::Duration;
use crate::spawn;
use crate::wire::stream::{PIECE, Reader, StreamError, Writer};

/// After a command has ended, other processes may still hold its outputs open. What the command
/// itself has written arrives within this time.
const REST_WITHIN: Duration = Duration::from_millis(100);

/// How long after SIGTERM a command gets SIGHUP.
const HANG_UP_AFTER: Duration = Duration::from_secs(2);

/// Where the user's input goes.
enum Input {
    Pipe(Option<ChildStdin>),
    Terminal(OwnedWritePty),
}

/// A source of output.
type Source = Option<Box<dyn AsyncRead + Send + Unpin>>;

/// A command that was started.
struct Started {
    child: Child,
    input: Input,
    /// Standard output and standard error. A terminal has only one output.
    outputs: [Source; 2],
}

/// Receives the output of a command.
pub(super) enum Sink {
    /// The user's stream.
    User(Writer),
    /// The output of the task, which is stored like any other. If the command is prepared first,
    /// also the pipe whose end tells the supervisor that it has begun.
    Task(Sender, Ending, Option<RawFd>),
}

/// Passes SIGTERM on to the command of a task. Interactive shells ignore it, but not the end of
/// their terminal.
#[derive(Debug)]
pub(super) struct Ending {
    asked: tokio::signal::unix::Signal,
    /// When to send SIGHUP.
    hang_up_at: Option<Instant>,
}

impl Ending {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { asked: signal(SignalKind::terminate())?, hang_up_at: None })
    }

    /// The next signal for the command. Cancel safe.
    async fn next(&mut self) -> Option<Signal> {
        match self.hang_up_at {
            None => {
                self.asked.recv().await?;
                self.hang_up_at = Some(Instant::now() + HANG_UP_AFTER);
                Some(Signal::TERM)
            }
            Some(at) => {
                tokio::time::sleep_until(at).await;
                self.hang_up_at = Some(Instant::now() + HANG_UP_AFTER);
                Some(Signal::HUP)
            }
        }
    }
}

impl Sink {
    /// Waits until the command has to end. Returns the signal for it.
    async fn asked_to_end(&mut self) -> Option<Signal> {
        match self {
            // The supervisor signals all processes that joined the task.
            Self::User(_) => None,
            Self::Task(_, ending, _) => ending.next().await,
        }
    }

    async fn send(&mut self, output: Output, bytes: &[u8]) -> Result<(), StreamError> {
        match self {
            Self::User(writer) => {
                let bytes = Bytes::copy_from_slice(bytes);
                writer.put::<ToUser>(&Frame::Data { output: Some(output), offset: 0, bytes });
                writer.send().await
            }
            Self::Task(pipe, ..) => Ok(pipe.write_all(bytes).await?),
        }
    }

    /// Tells the user how much input the command has read.
    async fn acknowledge(&mut self, offset: u64) -> Result<(), StreamError> {
        let Self::User(writer) = self else { return Ok(()) };
        writer.put::<ToUser>(&Frame::Data { output: None, offset, bytes: Bytes::new() });
        writer.send().await
    }
}

/// Runs a command until it ends, and returns how. If the user disconnects first, the command gets
/// SIGTERM, and SIGHUP if it has a terminal; then the result is `None`.
pub(super) async fn run(
    command: Command,
    place: &CommandLocation,
    reader: Reader,
    sink: &mut Sink,
) -> Result<Option<Outcome>, StreamError> {
    let Started { mut child, input, mut outputs } = match start(&command, place) {
        Ok(started) => started,
        Err(error) => return fail(&command, &error, sink).await.map(Some),
    };
    if let Sink::Task(.., Some(beginning)) = sink {
        // The command has inherited it. If this fails, preparing counts as never finished.
        let _ = nix::unistd::close(*beginning);
    }
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let (tell, mut taken) = watch::channel(0);
    // The user waits for the first number: earlier versions send none.
    taken.mark_changed();
    let mut user = spawn::task(feed(reader, input, tell));
    let mut buffers = [vec![0; PIECE], vec![0; PIECE]];
    let mut status: Option<ExitStatus> = None;
    while status.is_none() || outputs.iter().any(Option::is_some) {
        let ([stdout, stderr], [first, second]) = (&mut outputs, &mut buffers);
        let (output, len) = tokio::select! {
            ended = child.wait(), if status.is_none() => {
                status = Some(ended?);
                continue;
            }
            len = read(stdout, first) => (Output::Stdout, len),
            len = read(stderr, second) => (Output::Stderr, len),
            _ = &mut user => return Ok(leave(group, status)),
            Ok(()) = taken.changed(), if status.is_none() => {
                let offset = *taken.borrow_and_update();
                if sink.acknowledge(offset).await.is_err() {
                    return Ok(leave(group, status));
                }
                continue;
            }
            Some(signal) = sink.asked_to_end() => {
                if let (Some(group), None) = (group, status) {
                    // Fails if the command is just ending.
                    let _ = kill_process_group(group, signal);
                }
                continue;
            }
            () = tokio::time::sleep(REST_WITHIN), if status.is_some() => break,
        };
        match len {
            0 => outputs[output as usize] = None,
            _ => {
                if sink.send(output, &buffers[output as usize][..len]).await.is_err() {
                    return Ok(leave(group, status));
                }
            }
        }
    }
    Ok(status.map(outcome))
}

/// The user is gone. The terminal of the command closes with this process.
fn leave(group: Option<Pid>, status: Option<ExitStatus>) -> Option<Outcome> {
    if let (Some(group), None) = (group, status) {
        // Fails if the command is just ending.
        let _ = kill_process_group(group, Signal::TERM);
    }
    None
}

fn start(command: &Command, place: &CommandLocation) -> io::Result<Started> {
    let os = |bytes| OsStr::from_bytes(bytes);
    let (program, args) = command.args.split_first().ok_or(ErrorKind::InvalidInput)?;
    let mut process = tokio::process::Command::from(place.command(os(program)));
    process.args(args.iter().map(|arg| os(arg)));
    process.envs(command.env.iter().map(|(name, value)| (os(name), os(value))));
    if let Some(size) = command.terminal {
        let (terminal, inner) = pty_process::open().map_err(io_error)?;
        terminal.resize(size.into()).map_err(io_error)?;
        let child = pty_process::Command::from(process).spawn(inner).map_err(io_error)?;
        let (output, input) = terminal.into_split();
        let outputs: [Source; 2] = [Some(Box::new(output)), None];
        return Ok(Started { child, input: Input::Terminal(input), outputs });
    }
    process.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut child = process.spawn()?;
    let input = Input::Pipe(child.stdin.take());
    let stdout = child.stdout.take().map(|it| Box::new(it) as Box<_>);
    let stderr = child.stderr.take().map(|it| Box::new(it) as Box<_>);
    Ok(Started { child, input, outputs: [stdout, stderr] })
}

fn io_error(error: pty_process::Error) -> io::Error {
    match error {
        pty_process::Error::Io(error) => error,
        error => io::Error::other(error.to_string()),
    }
}

impl From<TerminalSize> for Size {
    fn from(size: TerminalSize) -> Self {
        Self::new(size.rows, size.columns)
    }
}

/// Reads from a source. Returns 0 at its end, and waits forever if there is none. Cancel safe.
async fn read(source: &mut Source, buffer: &mut [u8]) -> usize {
    match source {
        // A terminal reports its end as an error.
        Some(source) => source.read(buffer).await.unwrap_or(0),
        None => std::future::pending().await,
    }
}

/// Passes on what the user sends, and tells how much the command has read. Returns when the user is
/// gone, also if the command reads nothing.
async fn feed(mut reader: Reader, mut input: Input, taken: watch::Sender<u64>) {
    let (mut waiting, mut is_over) = (BytesMut::new(), false);
    loop {
        // Only users with an earlier version send more.
        let has_room = (waiting.len() as u64) < 2 * INPUT_AHEAD;
        tokio::select! {
            frame = reader.next::<ToTask>(), if has_room => match (frame, &input) {
                (Ok(Frame::Data { bytes, .. }), _) => waiting.extend_from_slice(&bytes),
                (Ok(Frame::Control(ToTask::Resize(size))), Input::Terminal(terminal)) => {
                    let _ = terminal.resize(size.into());
                }
                (Ok(Frame::Control(ToTask::InputEnd)), _) => is_over = true,
                (Ok(_), _) => {}
                (Err(_), _) => return,
            },
            len = write(&mut input, &waiting), if !waiting.is_empty() => {
                waiting.advance(len);
                taken.send_modify(|taken| *taken += len as u64);
            }
        }
        if let (true, true, Input::Pipe(pipe)) = (is_over, waiting.is_empty(), &mut input) {
            *pipe = None;
        }
    }
}

/// Writes input, and returns how much. If the command reads no more, the rest is dropped, as in a
/// shell. Cancel safe.
async fn write(input: &mut Input, bytes: &[u8]) -> usize {
    let written = match input {
        Input::Terminal(terminal) => terminal.write(bytes).await,
        Input::Pipe(Some(pipe)) => pipe.write(bytes).await,
        Input::Pipe(None) => Ok(bytes.len()),
    };
    written.unwrap_or(bytes.len())
}

/// Reports a command that cannot be started, with the exit code of a shell.
async fn fail(
    command: &Command,
    error: &io::Error,
    sink: &mut Sink,
) -> Result<Outcome, StreamError> {
    let (code, why) = match error.kind() {
        ErrorKind::NotFound => (127, "command not found".into()),
        ErrorKind::PermissionDenied => (126, "permission denied".into()),
        _ => (126, error.to_string()),
    };
    let program = command.args.first().map(|program| String::from_utf8_lossy(program));
    // A terminal in raw mode needs both characters at the end of a line.
    let end = if command.terminal.is_some() { "\r\n" } else { "\n" };
    let told = format!("gpuvine: {}: {why}{end}", printable(&program.unwrap_or_default()));
    sink.send(Output::Stderr, told.as_bytes()).await?;
    Ok(Outcome::Exited { code })
}

/// How a process has ended.
pub(crate) fn outcome(status: ExitStatus) -> Outcome {
    match (status.code(), status.signal()) {
        (Some(code), _) => Outcome::Exited { code },
        (None, signal) => Outcome::Signaled { signal: signal.unwrap_or_default() },
    }
}
