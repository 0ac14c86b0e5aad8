//! The work of `bench --work` that moves many bytes.

use std::path::Path;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use tokio::process::Command;

use super::{Bench, compared};
use crate::figures::Figure;
use crate::live::files::time;

/// Copies the current folder to one beside it.
const RSYNC: &str = r#"rsync -a --delete -e "$SSH" ./ "127.0.0.1:$PWD.copy/""#;

/// Seconds that each job of [`busy`] works, and how many there are.
const WORK_SECS: u32 = 10;
const JOBS: u32 = 10;

/// The rounds of one transfer: those of gpuvine, and those of the baseline.
#[derive(Default)]
struct Rounds {
    times: [Vec<f64>; 2],
    /// The MiB that the disk has written in all of them.
    written: [f64; 2],
    /// The most KiB of memory that `gpuvine run` has had.
    most_kib: f64,
    /// Whether the files of the baseline are removed at once, so that a smaller disk is enough.
    removes_copies: bool,
}

impl Rounds {
    /// Times two commands. Each begins with an idle disk, and they take turns in being the first.
    async fn add(&mut self, bench: &Bench<'_>, run: &Command, baseline: Command) -> Result<()> {
        let (root, peak) = (bench.mesh.root(), bench.mesh.root().join("peak"));
        let mut both = [(1, baseline), (0, with_peak(run, &peak))];
        both.rotate_left(self.times[0].len() % 2);
        for (side, command) in both {
            let before = written_mib(root).await;
            self.times[side].push(time(command).await?);
            self.written[side] += written_mib(root).await.zip(before).map_or(0.0, |it| it.0 - it.1);
            if self.removes_copies {
                time(bench.shell(root, "rm -rf project-*.copy project-*.new")).await?;
            }
        }
        self.most_kib = self.most_kib.max(std::fs::read_to_string(peak)?.trim().parse()?);
        Ok(())
    }

    fn figures(self, bench: &Bench<'_>, what: &str, other: &str) -> Result<Vec<Figure>> {
        let mut figures = compared(what, other, self.times)?;
        let mut add =
            |name: &str, mib| figures.push(Figure::new(format!("{what}: {name}"), mib, "MiB"));
        for (who, mib) in ["gpuvine", other].into_iter().zip(self.written).filter(|it| it.1 > 0.0) {
            add(&format!("written by {who}"), mib / bench.rounds as f64);
        }
        add("most memory of gpuvine run", self.most_kib / 1024.0);
        let daemons = bench.mesh.nodes.iter().map(|node| most_kib(node.pid()));
        let daemons = daemons.collect::<Result<Vec<_>>>()?.into_iter().fold(0.0, f64::max);
        add("most memory of a daemon", daemons / 1024.0);
        Ok(figures)
    }
}

/// Flushes all files, and returns what the disk of a folder has written since the boot. `None` if
/// its file system has no single disk, as btrfs and tmpfs.
pub(super) async fn written_mib(folder: &Path) -> Option<f64> {
    tokio::task::spawn_blocking(rustix::fs::sync).await.ok()?;
    let device = rustix::fs::stat(folder).ok()?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let counts = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    let sectors: f64 = counts.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors / 2048.0)
}

pub(super) async fn project(bench: &Bench<'_>, gib: usize) -> Result<Vec<Figure>> {
    let mut rounds = Rounds { removes_copies: true, ..Rounds::default() };
    for round in 0..bench.rounds {
        let name = format!("project-{round}");
        let project = bench.create(&name, gib * 20_000, (1 << 30) / 20_000).await?;
        let run = bench.run(&project, &["--upload-max=1TB", "--", "true"]);
        rounds.add(bench, &run, bench.shell(&project, RSYNC)).await?;
    }
    rounds.figures(bench, "a new project", "rsync")
}

pub(super) async fn data(bench: &Bench<'_>, files: usize, size: usize) -> Result<Vec<Figure>> {
    let (mut first, mut second) = (Rounds::default(), Rounds::default());
    for round in 0..bench.rounds {
        let name = format!("set-{round}");
        let set = bench.create(&name, files, size).await?;
        let run = bench.run(bench.mesh.root(), &["--no-upload", "--data", &name, "--", "true"]);
        for rounds in [&mut first, &mut second] {
            rounds.add(bench, &run, bench.shell(&set, RSYNC)).await?;
        }
    }
    let mut figures = first.figures(bench, &format!("data with {files} files"), "rsync")?;
    figures.extend(compared("the same again", "rsync", second.times)?);
    Ok(figures)
}

/// The same command under GNU time, which writes its most KiB of memory to a file.
fn with_peak(command: &Command, file: &Path) -> Command {
    let (command, mut timed) = (command.as_std(), Command::new("/usr/bin/time"));
    timed.args(["-f", "%M", "-o"]).arg(file).arg(command.get_program()).args(command.get_args());
    timed.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    timed.current_dir(command.get_current_dir().unwrap_or(file));
    timed
}

/// The most memory that a process has had.
fn most_kib(pid: Option<u32>) -> Result<f64> {
    let path = format!("/proc/{}/status", pid.context("a daemon has ended")?);
    let text = std::fs::read_to_string(&path)?;
    let value = text.lines().find_map(|it| it.strip_prefix("VmHWM:")?.split_whitespace().next());
    Ok(value.with_context(|| format!("{path} has no VmHWM"))?.parse()?)
}

pub(super) async fn result(bench: &Bench<'_>, gib: usize) -> Result<Vec<Figure>> {
    let mut rounds = Rounds { removes_copies: true, ..Rounds::default() };
    for round in 0..bench.rounds {
        let project = bench.create(&format!("project-{round}"), 1, 1).await?;
        let make = format!("head -c {gib}G /dev/urandom");
        let run = bench.run(&project, &["--out=new", "--", "sh", "-c", &format!("{make} > new")]);
        let by_hand = format!(
            r#"$SSH 127.0.0.1 "{make} > $PWD.new"
            rsync -e "$SSH" "127.0.0.1:$PWD.new" "$PWD.copy""#
        );
        rounds.add(bench, &run, bench.shell(&project, &by_hand)).await?;
    }
    rounds.figures(bench, &format!("a result of {gib} GiB"), "ssh and rsync")
}

/// The jobs are attached, so the node gets their data only when it needs it.
pub(super) async fn busy(bench: &Bench<'_>) -> Result<Vec<Figure>> {
    let script = format!("date +%s.%N; sleep {WORK_SECS}; date +%s.%N");
    let mut runs = Vec::new();
    for number in 0..JOBS {
        let name = format!("set-{number}");
        bench.create(&name, 50, 10_000_000).await?;
        let line = ["--no-upload", "--data", &name, "--", "sh", "-c", &script];
        let mut run = bench.run(bench.mesh.root(), &line);
        runs.push(async move { run.kill_on_drop(true).output().await });
    }
    let mut times = Vec::new();
    for output in try_join_all(runs).await? {
        let told = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success(), "a job has failed: {}", told.trim());
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            times.push(line.parse::<f64>()?);
        }
    }
    let worked: f64 = times.as_chunks().0.iter().map(|[start, end]| end - start).sum();
    let all =
        times.iter().copied().fold(0.0, f64::max) - times.iter().copied().fold(f64::MAX, f64::min);
    let share = Figure::new("the GPU works, after the first start", worked / all * 100.0, "%");
    Ok(vec![share.promise("at least 95 %")])
}

pub(super) async fn spread(bench: &Bench<'_>) -> Result<Vec<Figure>> {
    const BYTES: usize = 2_000_000_000;
    bench.create("set", 200, BYTES / 200).await?;
    let before = sent_by(bench).await?;
    let line = ["--no-upload", "--data", "set", "--nodes", "4", "--", "true"];
    let took = time(bench.run(bench.mesh.root(), &line)).await?;
    let copies = (sent_by(bench).await? - before) / BYTES as f64;
    anyhow::ensure!(copies > 0.0, "ss does not show the daemon's connections: run this as root");
    Ok(vec![
        Figure::new("2 GB to four nodes", took, "ms"),
        Figure::new("left the laptop", copies * 100.0, "%").promise("at most 120 %"),
    ])
}

/// The bytes that the first daemon has sent over its open TCP connections, by the kernel's count.
async fn sent_by(bench: &Bench<'_>) -> Result<f64> {
    let pid = format!("pid={},", bench.mesh.nodes[0].pid().context("the daemon has ended")?);
    let listed = Command::new("ss").arg("-OHtinp").output().await.context("cannot run ss")?;
    let listed = String::from_utf8_lossy(&listed.stdout);
    let words = listed.lines().filter(|line| line.contains(&pid)).flat_map(str::split_whitespace);
    Ok(words.filter_map(|word| word.strip_prefix("bytes_acked:")?.parse::<f64>().ok()).sum())
}
