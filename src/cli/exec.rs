//! `gpuvine exec`, and `gpuvine shell` in a running job.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use serde_bytes::ByteBuf;
use tokio::sync::watch;
use tokio::time::timeout;

use super::exit::{Exit, Failure};
use super::run::are_typed;
use super::terminal::{self, RawMode, UserInput};
use super::{logs, run, stderr};
use crate::api::client::Client;
use crate::api::{Code, messages};
use crate::model::access::{Command, INPUT_AHEAD, ToTask, ToUser};
use crate::model::shell_command::ShellCommand;
use crate::model::stream::{Frame, Output, ProtocolError};
use crate::model::time::Duration;
use crate::signals::Signals;
use crate::spawn;
use crate::wire::stream::{Ends, StreamError, split};

/// Starts the shell of the task's account, or else the best one that there is. Accounts that only
/// run tasks often have none.
pub(super) const SHELL: [&str; 3] = [
    "sh",
    "-c",
    "case $SHELL in ''|*/nologin|*/false) ;; *) exec \"$SHELL\" ;; esac; \
     command -v bash > /dev/null && exec bash; exec sh",
];

/// How long to wait for the end of a job after a process in it has disappeared.
const ENDS_WITHIN: Duration = Duration::from_secs(2);

/// How long to wait for the first number of input bytes that were taken.
const TOLD_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id
    job: String,
    /// Give the command a terminal
    #[arg(short, long)]
    tty: bool,
    /// Accepted for those who are used to docker: input is always sent
    #[arg(short, long, hide = true)]
    interactive: bool,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(super) async fn exec(args: Args, client: &Client) -> Result<Exit, Failure> {
    if args.tty {
        terminal::require("--tty")?;
    }
    in_job(&args.job, &args.command, args.tty, client).await
}

/// Opens a shell in a running job. With a script on standard input, it gets no terminal.
pub(super) async fn shell(job: &str, client: &Client) -> Result<Exit, Failure> {
    let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    in_job(job, &SHELL.map(OsString::from), is_terminal, client).await
}

/// Runs a command in a running job. Returns its exit code.
pub(super) async fn in_job(
    job: &str,
    command: &[OsString],
    wants_terminal: bool,
    client: &Client,
) -> Result<Exit, Failure> {
    let (home, job) = client.find(job).await?;
    let (reader, mut writer) = split(Box::new(home.access(&job.id, None).await?));
    let bytes = |text: &OsStr| ByteBuf::from(text.as_bytes());
    let term = std::env::var_os("TERM").filter(|_| wants_terminal);
    let command = Command {
        args: command.iter().map(|arg| bytes(arg)).collect(),
        env: term.iter().map(|term| (ByteBuf::from("TERM"), bytes(term))).collect(),
        terminal: wants_terminal.then(terminal::size),
    };
    // Not earlier: until then, Ctrl-C ends this program.
    let mut signals = Signals::new()?;
    let raw = if wants_terminal { RawMode::begin() } else { None };
    let ended = async {
        writer.message(&ToTask::Run(command)).await?;
        talk((reader, writer), wants_terminal).await
    };
    let ended = tokio::select! {
        ended = ended => ended,
        // The command is told that its user is gone.
        signal = signals.next() => return Ok(Exit::after_signal(signal)),
    };
    drop(raw);
    match ended {
        Ok(Ok(code)) => Ok(Exit::Task(code)),
        Ok(Err(why)) => Err(Code::NoAccess.error(why).into()),
        Err(StreamError::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            Ok(Exit::Task(128 + 13))
        }
        Err(_) => Err(lost(&home, &job.id, wants_terminal).await),
    }
}

/// Why a connection to a job was lost. In a terminal, the cursor may be behind the prompt of a
/// shell.
pub(super) async fn lost(home: &Client, job: &str, in_terminal: bool) -> Failure {
    // If the job has ended, its home learns it now.
    let ended = timeout(ENDS_WITHIN, home.wait(job)).await;
    if in_terminal {
        stderr::end_line();
    }
    match ended {
        Ok(Ok(job)) if job.state.is_ended() => {
            let told = messages::with_reason(&messages::job_state(&job), &job);
            Code::Lost.error(told).into()
        }
        _ => {
            let told = format!("lost the connection to job {job}, which may still be running");
            let error = Failure::from(Code::Lost.error(told));
            let shell = ShellCommand::new("gpuvine shell").arg(job);
            error.hint(format!("to connect again: {shell}"))
        }
    }
}

/// Passes on input and output until the command has ended. Returns its exit code, or why it cannot
/// start.
async fn talk(
    (mut reader, mut writer): Ends,
    has_terminal: bool,
) -> Result<Result<u8, String>, StreamError> {
    let mut input = UserInput::new(has_terminal)?;
    let (tell, mut taken) = watch::channel(None);
    let send = async {
        let mut sent = 0_u64;
        loop {
            let frame = input.next().await;
            if let Frame::Data { bytes, .. } = &frame {
                if sent >= INPUT_AHEAD {
                    // Earlier versions do not say what they have taken.
                    let told = timeout(TOLD_WITHIN, taken.wait_for(Option::is_some)).await.is_ok();
                    tell.send_if_modified(|taken| !told && taken.replace(u64::MAX).is_none());
                    let has_room = |taken: &Option<u64>| {
                        taken.is_some_and(|taken| sent < taken.saturating_add(INPUT_AHEAD))
                    };
                    // The sender is in this function.
                    let _ = taken.wait_for(has_room).await;
                }
                sent += bytes.len() as u64;
            }
            writer.put(&frame);
            if writer.send().await.is_err() {
                // Reading fails, too, when all output has arrived.
                return std::future::pending::<()>().await;
            }
        }
    };
    let receive = async {
        loop {
            match reader.next::<ToUser>().await? {
                Frame::Data { output: Some(output), bytes, .. } => print(output, bytes).await?,
                Frame::Data { output: None, offset, .. } => _ = tell.send_replace(Some(offset)),
                Frame::Control(ToUser::Failed(why)) => return Ok(Err(why)),
                Frame::Control(ToUser::Ready) => {
                    return Err(ProtocolError("an answer for another request").into());
                }
                Frame::Control(ToUser::Ended(outcome)) => {
                    return Ok(Ok(u8::try_from(outcome.exit_code()).unwrap_or(255)));
                }
            }
        }
    };
    tokio::select! {
        () = send => Err(StreamError::Closed),
        code = receive => code,
    }
}

/// Prints on another thread, so that signals are handled if nobody reads.
pub(super) async fn print(output: Output, bytes: Bytes) -> io::Result<()> {
    match spawn::blocking(move || logs::print(output, &bytes)).await?? {
        true => Err(io::ErrorKind::BrokenPipe.into()),
        false => Ok(()),
    }
}

/// The options of `gpuvine shell`: those of `gpuvine run`, with a job instead of the command.
#[derive(Debug)]
pub(crate) struct ShellArgs(run::Args);

impl ShellArgs {
    /// The running job, if one was named.
    pub(super) fn job(&self, matches: &clap::ArgMatches) -> Result<Option<String>, Failure> {
        let Some(job) = self.0.job.command.first() else { return Ok(None) };
        let job = job.to_string_lossy().into_owned();
        if are_typed(matches) {
            let told = format!("job {job} is already running: options of new jobs do not apply");
            let shell = ShellCommand::new("gpuvine shell").arg(job);
            return Err(Failure::usage(told).hint(format!("only: {shell}")));
        }
        Ok(Some(job))
    }

    /// A new job that is a shell.
    pub(super) fn new_job(mut self) -> Result<run::Args, Failure> {
        terminal::require("a new shell")?;
        self.0.job.name.get_or_insert_with(|| "shell".into());
        self.0.job.command = SHELL.map(OsString::from).into();
        Ok(self.0)
    }
}

impl clap::FromArgMatches for ShellArgs {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        run::Args::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

impl clap::Args for ShellArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        run::Args::augment_args(command).mut_arg("command", |job| {
            job.required_unless_present(clap::builder::Resettable::Reset)
                .trailing_var_arg(false)
                .action(clap::ArgAction::Set)
                .num_args(0..=1)
                .value_name("JOB")
                .help("Open the shell in this running job, instead of a new one")
        })
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}
