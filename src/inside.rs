//! Serves a user inside a running task, as a process of that task.
//!
//! Standard input is a stream that comes from the user unchanged: the daemons in between only copy
//! it. The process has the user, the environment and the directory of the task, and nothing that
//! the task itself does not have. When the task ends, it gets SIGTERM and ends with it.

mod command;
mod place;
mod ssh;
pub(crate) mod ssh_key;

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde_bytes::ByteBuf;
use tokio::net::UnixStream;
use tokio::net::unix::pipe::{Receiver, Sender};

pub(crate) use self::command::outcome;
use self::command::{Ending, Sink};
use self::place::CommandLocation;
use crate::model::access::{Command, ToTask, ToUser};
use crate::model::exit_status::ExitStatus;
use crate::model::stream::ProtocolError;
use crate::wire::short_path::ShortPath;
use crate::wire::stream::{StreamError, join, split, unframed};

/// Serves one user. The arguments say where the task's command runs; see
/// [`INSIDE`](crate::runtime::INSIDE).
pub fn main(arguments: &[OsString]) -> ExitCode {
    block_on(async {
        let (process, rest) = arguments.split_first().ok_or(ProtocolError("no process"))?;
        serve(CommandLocation::of(process, !rest.is_empty())).await.map(|()| 0)
    })
}

/// Runs the command of a task in a terminal. The argument before it is the number of a pipe that
/// only the command may keep open, or is empty.
pub fn terminal_main(arguments: &[OsString]) -> ExitCode {
    block_on(run_task(arguments))
}

fn block_on(served: impl Future<Output = Result<u8, StreamError>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let served = runtime.map_err(StreamError::Io).and_then(|runtime| runtime.block_on(served));
    // Nobody reads standard error. The user sees that the stream has ended.
    ExitCode::from(served.unwrap_or(1))
}

/// The name of the keeper's socket in [`steps_folder`].
pub(crate) const KEEPER_SOCKET: &str = "socket";

/// The variable that names that folder, for scripts that change `TMPDIR`.
pub(crate) const STEPS_FOLDER: &str = "GPUVINE_STEPS";

/// The folder of the keeper of this task's steps. Users may give all their jobs the same `TMPDIR`.
pub(crate) fn steps_folder() -> PathBuf {
    let value = |name| std::env::var(name).unwrap_or_default();
    let name = format!(".steps-{}-{}", value("GPUVINE_TASK"), value("GPUVINE_ARRAY_INDEX"));
    std::env::var_os(STEPS_FOLDER).map_or_else(|| std::env::temp_dir().join(name), PathBuf::from)
}

pub(crate) async fn connect_to_keeper(folder: &Path) -> io::Result<UnixStream> {
    let socket = ShortPath::new(folder, KEEPER_SOCKET)?;
    UnixStream::connect(&socket.path).await
}

/// Does what the user asks for.
async fn serve(place: Option<CommandLocation>) -> Result<(), StreamError> {
    let stream = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    stream.set_nonblocking(true)?;
    // Commands must not inherit the stream, or it would stay open as long as they run.
    rustix::stdio::dup2_stdin(std::fs::File::open("/dev/null")?).map_err(io::Error::from)?;
    let (mut reader, mut writer) = split(Box::new(UnixStream::from_std(stream.try_clone()?)?));
    let request = reader.message().await?;
    let Some(place) = place else {
        let why = "the container of the job has not started yet";
        return writer.message(&ToUser::Failed(why.into())).await;
    };
    match request {
        ToTask::Run(command) => {
            let mut sink = Sink::User(writer);
            let outcome = command::run(command, &place, reader, &mut sink).await?;
            if let (Some(outcome), Sink::User(mut writer)) = (outcome, sink) {
                writer.message(&ToUser::Ended(outcome)).await?;
                writer.close().await;
            }
            Ok(())
        }
        ToTask::Ssh { key } => {
            let Some(program) = ssh::program() else {
                return writer.message(&ToUser::Failed(ssh::MISSING.into())).await;
            };
            writer.message(&ToUser::Ready).await?;
            // The user has waited for this, so nothing was read that is meant for the server.
            drop((reader, writer));
            stream.set_nonblocking(false)?;
            Ok(ssh::serve(program, &place, &key, &stream.into())?)
        }
        ToTask::Steps => {
            let Ok(keeper) = connect_to_keeper(&place.find(steps_folder())).await else {
                return writer.message(&ToUser::Failed("it has no steps".into())).await;
            };
            writer.message(&ToUser::Ready).await?;
            join(unframed((reader, writer)), keeper).await;
            Ok(())
        }
        ToTask::Resize(_) | ToTask::InputEnd => {
            Err(ProtocolError("a process must be told first what to do").into())
        }
    }
}

/// Runs the command of the task in a terminal. The input of the task has the frames of its user,
/// the output has only what the command writes. Returns the exit code.
async fn run_task(arguments: &[OsString]) -> Result<u8, StreamError> {
    let input = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let output = Sender::from_owned_fd(io::stdout().as_fd().try_clone_to_owned()?)?;
    let (mut reader, _) = split(Box::new(tokio::io::join(input, tokio::io::sink())));
    let ToTask::Resize(size) = reader.message().await? else {
        return Err(ProtocolError("a terminal must get its size first").into());
    };
    let (beginning, command) = arguments.split_first().ok_or(ProtocolError("no command"))?;
    let beginning = beginning.to_str().and_then(|number| number.parse().ok());
    let args = command.iter().map(|arg| ByteBuf::from(arg.as_bytes())).collect();
    let command = Command { args, env: Vec::new(), terminal: Some(size) };
    let mut sink = Sink::Task(output, Ending::new()?, beginning);
    let outcome =
        command::run(command, &CommandLocation::Here(Vec::new()), reader, &mut sink).await?;
    Ok(outcome
        .map_or(1, |outcome| u8::try_from(ExitStatus::from(&outcome).exit_code()).unwrap_or(1)))
}
