//! Compares how fast a project gets to another machine with `gpuvine run` and with `rsync` over
//! SSH: for the first time, and after one file has changed. Both in turn, in the same run.

use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use tokio::process::Command;

use super::mesh::{Mesh, Program, without_gpus};
use super::report::{distribution, show};
use super::talk::Talk;
use crate::stopwatch::Stopwatch;

/// Files in each folder of the project.
const IN_FOLDER: usize = 100;

/// When the daemons have begun to flush a large project. That must not slow `rsync` down.
const FLUSHED_WITHIN: Duration = Duration::from_secs(11);

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of files.
    #[arg(long, default_value_t = 20_000, value_name = "N")]
    files: usize,
    /// Size of all files together, in MiB.
    #[arg(long, default_value_t = 1_024, value_name = "MIB")]
    mib: usize,
    /// How often to measure, each time with new files. Each round needs five times their size on
    /// the disk.
    #[arg(long, default_value_t = 3, value_name = "N")]
    rounds: usize,
    /// The machine to which `rsync` copies. It must be this one, and let you in without a password.
    #[arg(long, default_value = "localhost", value_name = "HOST")]
    host: String,
    /// The command with which `rsync` connects to it.
    #[arg(long, default_value = "ssh -o BatchMode=yes", value_name = "COMMAND")]
    ssh: String,
    /// Print only the figures, as one JSON value.
    #[arg(long)]
    json: bool,
}

/// Starts a mesh of two nodes and measures.
pub(crate) async fn run(program: &Program, arguments: &Arguments) -> Result<()> {
    let Arguments { files, mib, rounds, host, ssh, json } = arguments;
    ensure!(*files > 0 && *rounds > 0, "--files and --rounds must be at least 1");
    let talk = Talk::new(*json);
    let mesh = Mesh::start(program, &[("laptop", without_gpus()), ("gpu", without_gpus())]).await?;
    let node = &mesh.nodes[0];
    let size = mib * (1 << 20) / files;
    let mut times = [const { Vec::new() }; 4];
    for round in 0..*rounds {
        talk.step(&format!("round {} of {rounds}: {files} files, {mib} MiB", round + 1));
        let project = mesh.root().join(format!("project-{round}"));
        let copy = mesh.root().join(format!("copy-{round}"));
        let from = project.clone();
        let count = *files;
        tokio::task::spawn_blocking(move || create(&from, count, size)).await??;
        for is_first in [true, false] {
            if !is_first {
                std::fs::write(file(&project, 0), "changed")?;
            }
            let mut submit = node.gpuvine(&[
                "run",
                "-q",
                "--gpus",
                "0",
                "--node",
                "gpu",
                "--upload-max",
                "1TB",
                "--",
                "true",
            ]);
            submit.current_dir(&project);
            let mut rsync = Command::new("rsync");
            rsync.args(["-a", "--delete", "-e", ssh]).arg(format!("{}/", project.display()));
            rsync.arg(format!("{host}:{}/", copy.display()));
            let at = if is_first { 0 } else { 2 };
            let mut both = [(at, submit), (at + 1, rsync)];
            both.rotate_left(round % 2);
            for (at, command) in both {
                let folder = project.clone();
                tokio::task::spawn_blocking(move || prepare(&folder, count)).await??;
                times[at].push(time(command).await?);
                if at == 0 {
                    tokio::time::sleep(FLUSHED_WITHIN).await;
                }
            }
        }
        ensure!(
            file(&copy, 0).exists(),
            "{host} is another machine: rsync has copied nothing here"
        );
    }
    mesh.stop().await?;
    let what = [
        "first time: gpuvine run",
        "first time: rsync",
        "one file changed: gpuvine run",
        "one file changed: rsync",
    ];
    let figures = what.into_iter().zip(times).map(|(what, times)| distribution(what, times));
    show(&figures.collect::<Result<Vec<_>>>()?, *json, "")
}

fn file(folder: &Path, number: usize) -> PathBuf {
    folder.join((number / IN_FOLDER).to_string()).join(number.to_string())
}

/// Creates files that cannot be compressed.
pub(super) fn create(folder: &Path, files: usize, size: usize) -> Result<()> {
    let mut random = std::fs::File::open("/dev/urandom")?;
    let mut bytes = vec![0; size];
    for number in 0..files {
        let path = file(folder, number);
        if number % IN_FOLDER == 0 {
            std::fs::create_dir_all(path.parent().context("a file is in a folder")?)?;
        }
        random.read_exact(&mut bytes)?;
        std::fs::File::create(path)?.write_all(&bytes)?;
    }
    Ok(())
}

/// Gives each command the same start: the disk is idle, and the project is in memory.
fn prepare(folder: &Path, files: usize) -> std::io::Result<()> {
    rustix::fs::sync();
    (0..files).try_for_each(|number| std::fs::read(file(folder, number)).map(drop))
}

/// Runs a command and returns how many milliseconds it took.
pub(super) async fn time(mut command: Command) -> Result<f64> {
    let watch = Stopwatch::start();
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.with_context(|| format!("cannot run {program}: is it installed?"))?;
    let told = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} failed: {}", told.trim());
    Ok(watch.ms())
}
