//! Real work through gpuvine, in turn with what people do without it: rsync over SSH, and a virtual
//! environment on the server.

mod transfers;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::process::Command;

use super::arrays;
use super::crowd::Crowd;
use crate::figures::Figure;
use crate::live::files::{create, time};
use crate::live::mesh::{Mesh, Node, Program, without_gpus};
use crate::live::queue;
use crate::live::report::distribution;
use crate::live::talk::Talk;
use crate::stopwatch::Stopwatch;

/// The project of the short jobs: files, and the bytes of each.
const PROJECT: (usize, usize) = (725, 8_000);

/// For `spread`: the kernel counts the bytes of a TCP connection, but not those of QUIC.
const ONLY_TCP: &[&str] = &["--no-mdns", "--listen", "/ip4/127.0.0.1/tcp/0"];

const ELEMENTS: usize = 3_000;

/// How many short jobs are timed together, and how many of them are in flight.
const BURST: (usize, usize) = (200, 8);

/// What to compare.
#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct Arguments {
    /// Compare real work with doing it by hand, in place of the usual measurements.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    pub(super) work: Vec<Work>,
    /// How often to do each work.
    #[arg(long, default_value_t = 3, value_name = "N")]
    rounds: u64,
    /// For `packages`: the list to install.
    #[arg(long, value_name = "FILE")]
    requirements: Option<PathBuf>,
    /// For `packages`: the script.
    #[arg(long, default_value = "import torch; from transformers import Trainer")]
    code: String,
    /// For `data`: the number of files.
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    files: usize,
    /// For `data`: the bytes of each.
    #[arg(long, default_value_t = 4_000, value_name = "N")]
    file_bytes: usize,
    /// For `project` and `result`: the size in GiB. A project has 20,000 files for each.
    #[arg(long, default_value_t = 1, value_name = "N")]
    gib: usize,
    /// For `queue` and `failover`: the number of jobs that wait.
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    jobs: usize,
    /// How `ssh` and `rsync` connect to 127.0.0.1 without a password.
    #[arg(long, default_value = "ssh -o BatchMode=yes", value_name = "COMMAND")]
    ssh: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Work {
    /// `true`, alone and eight at a time, beside SSH over an open connection.
    Short,
    /// A script with a list of packages, after its first run.
    Packages,
    /// Short jobs in a project that has not changed.
    Unchanged,
    /// An array in that project, on four nodes.
    Array,
    /// A project of 1 GiB in 20,000 files.
    Project,
    /// A data set with many small files, twice.
    Data,
    /// A result of 1 GiB.
    Result,
    /// Ten jobs with 500 MB of data each, for one GPU.
    Busy,
    /// Four nodes that need the same 2 GB.
    Spread,
    /// A short job while many wait.
    Queue,
    /// The same, and then the controller is killed.
    Failover,
    /// As many nodes as `--nodes` says join one by one.
    Joins,
    /// All of those are killed and started at once.
    Restart,
    /// All of those get almost no processor time for a minute.
    Starve,
}

/// A mesh whose first node submits, and how to measure on it.
pub(super) struct Bench<'a> {
    pub(super) mesh: Mesh,
    pub(super) rounds: u64,
    ssh: &'a str,
}

pub(super) async fn measure(
    program: &Program,
    arguments: &Arguments,
    nodes: usize,
    talk: &Talk,
) -> Result<Vec<Figure>> {
    let Arguments { rounds, requirements, code, files, jobs, ssh, .. } = arguments;
    let mut figures = Vec::new();
    let mut joined = None;
    for work in &arguments.work {
        talk.step(&format!("{work:?}").to_lowercase());
        // Its daemons would slow down any other work.
        let kept = joined.take().filter(|_| matches!(work, Work::Restart | Work::Starve));
        let servers: &[(&str, &str)] = match work {
            Work::Queue | Work::Failover => {
                figures
                    .extend(queue::measure(program, *jobs, *work == Work::Failover, talk).await?);
                continue;
            }
            Work::Joins | Work::Restart | Work::Starve => {
                let (mut crowd, joins) = match kept {
                    Some(crowd) => (crowd, Vec::new()),
                    None => Crowd::join(program, nodes, talk).await?,
                };
                figures.extend(match work {
                    Work::Restart => crowd.restart().await?,
                    Work::Starve => crowd.starve().await?,
                    _ => joins,
                });
                joined = Some(crowd);
                continue;
            }
            Work::Array | Work::Spread => &["a", "b", "c", "d"].map(|it| (it, "sim:2xA100-80G")),
            _ => &[("a", "sim:1xA100-80G")],
        };
        let mut mesh = Mesh::empty()?;
        for (name, gpus) in [("laptop", without_gpus())].iter().chain(servers) {
            let always_on = (*name != "laptop").to_string();
            let options = ["--gpus", gpus, "--always-on", &always_on];
            let node = match work {
                Work::Spread => {
                    Node::anywhere(program, mesh.root(), name, &[&options, ONLY_TCP].concat())
                }
                _ => Node::new(program, mesh.root(), name, &options),
            };
            mesh.join(node).await?;
        }
        mesh.settle().await?;
        let bench = Bench { mesh, rounds: *rounds, ssh };
        figures.extend(match work {
            Work::Packages => {
                let list = requirements.as_deref().context("name a list: --requirements FILE")?;
                bench.packages(list, code).await?
            }
            Work::Short => bench.short().await?,
            Work::Unchanged => bench.unchanged().await?,
            Work::Array => bench.array().await?,
            Work::Project => transfers::project(&bench, arguments.gib).await?,
            Work::Data => transfers::data(&bench, *files, arguments.file_bytes).await?,
            Work::Result => transfers::result(&bench, arguments.gib).await?,
            Work::Busy => transfers::busy(&bench).await?,
            _ => transfers::spread(&bench).await?,
        });
        bench.mesh.stop().await?;
    }
    Ok(figures)
}

/// The figures of two ways to do the same work, and their ratio.
pub(super) fn compared(
    what: &str,
    other: &str,
    [own, theirs]: [Vec<f64>; 2],
) -> Result<Vec<Figure>> {
    let own = distribution(&format!("{what}: gpuvine"), own)?;
    let theirs = distribution(&format!("{what}: {other}"), theirs)?;
    let ratio = Figure::new(format!("{what}: ratio"), own.value / theirs.value * 100.0, "%");
    Ok(vec![own, theirs, ratio])
}

impl Bench<'_> {
    /// `gpuvine run` in a folder.
    pub(super) fn run(&self, folder: &Path, line: &[&str]) -> Command {
        let mut run = self.mesh.nodes[0].gpuvine(&[&["run", "-q"], line].concat());
        run.current_dir(folder);
        run
    }

    /// A line for `sh` in a folder. `$SSH` is the command that connects to this machine.
    pub(super) fn shell(&self, folder: &Path, line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-ec", line]).env("SSH", self.ssh).current_dir(folder);
        // A job does not have it. With it, Python would compile all modules for each run.
        shell.env_remove("PYTHONDONTWRITEBYTECODE");
        shell
    }

    /// Creates a folder with so many files of this size.
    pub(super) async fn create(&self, name: &str, files: usize, size: usize) -> Result<PathBuf> {
        let folder = self.mesh.root().join(name);
        std::fs::create_dir_all(&folder)?;
        let to = folder.clone();
        tokio::task::spawn_blocking(move || create(&to, files, size)).await??;
        Ok(folder)
    }

    /// Times two commands in turn, after one run of each.
    async fn in_turn(&self, times: u64, both: impl Fn() -> [Command; 2]) -> Result<[Vec<f64>; 2]> {
        let mut all = [Vec::new(), Vec::new()];
        for round in 0..=self.rounds * times {
            for (command, times) in both().into_iter().zip(&mut all) {
                let took = time(command).await?;
                times.extend((round > 0).then_some(took));
            }
        }
        Ok(all)
    }

    async fn packages(&self, list: &Path, code: &str) -> Result<Vec<Figure>> {
        let project = self.create("project", 0, 0).await?;
        let read = std::fs::copy(list, project.join("requirements.txt"));
        read.with_context(|| format!("cannot read {}", list.display()))?;
        std::fs::write(project.join("script.py"), code)?;
        std::fs::write(project.join("empty.py"), "")?;
        // The same Python and the same index as in a job.
        let install = "export PATH=/usr/local/bin:/usr/bin:/bin:$PATH; uv -q venv ../kept; \
                       uv -q pip install --python ../kept -r requirements.txt";
        time(self.shell(&project, install)).await?;
        let passed =
            std::env::vars().filter(|it| it.0.starts_with("UV_") || it.0 == "SSL_CERT_FILE");
        let passed: Vec<_> = passed.map(|(name, value)| format!("{name}={value}")).collect();
        let mut figures = Vec::new();
        for (what, script) in [("a script", "script.py"), ("an empty script", "empty.py")] {
            let options = passed.iter().flat_map(|variable| ["-e", variable]);
            let line: Vec<&str> = options.chain(["--", "python", script]).collect();
            let by_hand = format!("../kept/bin/python {script}");
            let both = || [self.run(&project, &line), self.shell(&project, &by_hand)];
            figures.extend(compared(what, "a kept environment", self.in_turn(1, both).await?)?);
        }
        Ok(figures)
    }

    async fn short(&self) -> Result<Vec<Figure>> {
        let (root, socket) = (self.mesh.root(), self.mesh.root().join("ssh"));
        let ssh = |words: &[&str]| {
            let mut given = self.ssh.split_whitespace();
            let mut ssh = Command::new(given.next().unwrap_or_default());
            ssh.args(given).arg("-S").arg(&socket).args(words);
            ssh
        };
        // It stays in the background, and would keep a pipe open.
        let mut open = ssh(&["-MNf", "-o", "ControlPersist=60", "127.0.0.1"]);
        ensure!(open.status().await?.success(), "--ssh {}: cannot connect", self.ssh);
        let both =
            || [self.run(root, &["-G0", "--no-upload", "--", "true"]), ssh(&["127.0.0.1", "true"])];
        let mut figures = compared("a short job", "SSH", self.in_turn(100, both).await?)?;
        let mut times = [Vec::new(), Vec::new()];
        let before = transfers::written_mib(root).await;
        for _ in 0..self.rounds {
            for (side, times) in times.iter_mut().enumerate() {
                let commands = (0..BURST.0).filter_map(|_| both().into_iter().nth(side));
                let watch = Stopwatch::start();
                let running = stream::iter(commands).map(time).buffer_unordered(BURST.1);
                running.try_for_each(async |_| Ok(())).await?;
                times.push(watch.ms());
            }
        }
        let what = format!("{} jobs, {} in flight", BURST.0, BURST.1);
        figures.extend(compared(&what, "SSH", times)?);
        if let Some((after, before)) = transfers::written_mib(root).await.zip(before) {
            let mib = (after - before) / self.rounds as f64;
            figures.push(Figure::new(format!("{what}: written"), mib, "MiB"));
        }
        time(ssh(&["-O", "exit", "127.0.0.1"])).await?;
        Ok(figures)
    }

    async fn unchanged(&self) -> Result<Vec<Figure>> {
        let project = self.create("project", PROJECT.0, PROJECT.1).await?;
        let lines = [&["--", "true"][..], &["--no-upload", "--", "true"]];
        let times = self.in_turn(20, || lines.map(|line| self.run(&project, line))).await?;
        compared("an unchanged project", "without files", times)
    }

    async fn array(&self) -> Result<Vec<Figure>> {
        let project = self.create("project", PROJECT.0, PROJECT.1).await?;
        let indexes = format!("0-{}", ELEMENTS - 1);
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..self.rounds {
            let submit = self.run(&project, &["--name=all", "--array", &indexes, "--", "true"]);
            let wait = self.mesh.nodes[0].gpuvine(&["wait", "all"]);
            times[0].push(time(submit).await? + time(wait).await?);
            times[1].push(tokio::task::spawn_blocking(|| arrays::processes(ELEMENTS)).await??);
        }
        compared("an array in a project", "bare processes", times)
    }
}
