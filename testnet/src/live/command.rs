//! The subcommands of `testnet` that start real daemons.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Subcommand;
use tokio::signal::unix::{SignalKind, signal};

use super::mesh::Program;
use super::report::show;
use super::talk::Talk;
use super::{bench, demo, files, queue, up};
use crate::console::tell;

/// The first argument that makes this program run as `gpuvine`.
const AS_GPUVINE: &str = "__gpuvine";

/// Commands that use real daemons.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a mesh of five nodes, run tasks, and kill the controller.
    #[command(after_help = "Example: testnet demo --json > figures.json")]
    Demo {
        /// Print only the figures, as one JSON value.
        #[arg(long)]
        json: bool,
    },
    /// Start a mesh, keep it running, and print how to use it from another terminal.
    #[command(after_help = "Example: testnet up --nodes 3 --gpus 2xA100-80G")]
    Up(up::Arguments),
    /// Measure tasks, copies, failovers and idle nodes, and compare them with the limits of this
    /// machine.
    #[command(after_help = "Example: testnet bench --nodes 20 --tasks 500 --json > bench.json")]
    Bench(bench::Arguments),
    /// Measure how fast a project gets to another machine, compared with rsync over SSH.
    #[command(after_help = "Example: testnet files --files 2000 --mib 100")]
    Files(files::Arguments),
    /// Measure a mesh in which many jobs wait: submissions, memory, and a change of controller.
    #[command(after_help = "Example: testnet queue --jobs 20000")]
    Queue(queue::Arguments),
}

impl Command {
    pub(crate) fn run(self) -> ExitCode {
        let result = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .context("cannot start the runtime")
            .and_then(|runtime| runtime.block_on(interruptible(self)));
        match result {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                tell(&format!("{error:#}"));
                ExitCode::FAILURE
            }
        }
    }
}

/// If this program was started as `gpuvine` or as a supervisor, runs that and returns its exit
/// code.
pub fn as_gpuvine() -> Option<ExitCode> {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(code) = gpuvine::helper_main(&arguments) {
        return Some(code);
    }
    if arguments.get(1)? == AS_GPUVINE {
        arguments.remove(1);
        return Some(gpuvine::cli::main(arguments));
    }
    None
}

/// Runs a command until Ctrl-C, SIGTERM or SIGHUP. Dropping it removes the mesh's processes and
/// files.
async fn interruptible(command: Command) -> Result<()> {
    let mut term = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    // `up` runs until it is interrupted. For the other commands, that is a failure.
    let is_end = matches!(command, Command::Up(_));
    let why = tokio::select! {
        result = run(command) => return result,
        _ = tokio::signal::ctrl_c() => "interrupted",
        _ = term.recv() => "terminated",
        // The terminal was closed.
        _ = hangup.recv() => "hung up",
    };
    let told = "the mesh was removed, with its tasks and files";
    anyhow::ensure!(is_end, "{why}: {told}");
    tell(told);
    Ok(())
}

async fn run(command: Command) -> Result<()> {
    let program = Program {
        path: std::env::current_exe().context("cannot find this program's own file")?,
        prefix: vec![AS_GPUVINE.into()],
    };
    match command {
        Command::Demo { json } => {
            let figures = tokio::time::timeout(demo::LIMIT, demo::play(&program, &Talk::new(json)))
                .await
                .context("the demo took too long")??;
            let slow = "\n\nThis is a debug build, several times slower than a release build. \
                        To measure: cargo run --release -p testnet -- bench";
            let slow = if cfg!(debug_assertions) { slow } else { "" };
            let hint = format!("{slow}\n\nTo try it yourself: cargo run -p testnet -- up");
            show(&figures, json, &hint)
        }
        Command::Up(arguments) => up::run(&program, &arguments).await,
        Command::Bench(arguments) => bench::run(&program, &arguments).await,
        Command::Queue(arguments) => queue::run(&program, &arguments).await,
        Command::Files(arguments) => files::run(&program, &arguments).await,
    }
}
