//! Tasks submitted the way users do it: one `gpuvine run` for each.

use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

use crate::figures::Figure;
use crate::live::mesh::{Mesh, Node};
use crate::live::report::distribution;
use crate::stopwatch::Stopwatch;

/// Tasks that run before the measurement starts.
const WARM_UP: usize = 20;

/// How many copies to measure. The result is their median.
const COPIES: usize = 3;

/// From the start of `gpuvine run -- true` to its end, one task at a time.
pub(in crate::live) async fn exits(node: &Node, tasks: usize) -> Result<Figure> {
    let mut times = Vec::new();
    for number in 0..WARM_UP + tasks {
        let took_ms = succeed(node.gpuvine(&["run", "-q", "--gpus", "1", "--", "true"])).await?;
        if number >= WARM_UP {
            times.push(took_ms);
        }
    }
    distribution("submit to exit", times)
}

/// Measures tasks one at a time.
pub(super) async fn latency(node: &Node, tasks: usize) -> Result<[Figure; 3]> {
    let exit = exits(node, tasks).await?;
    let (mut starts, mut first_bytes) = (Vec::new(), Vec::new());
    for _ in 0..tasks {
        let mut command = node.gpuvine(&["run", "-q", "--gpus", "1", "--", "date", "+%s.%N"]);
        let began = unix_ms()?;
        let watch = Stopwatch::start();
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut output = child.stdout.take().context("the command has no standard output")?;
        let mut first = [0; 64];
        let len = output.read(&mut first).await?;
        first_bytes.push(watch.ms());
        let mut text = first[..len].to_vec();
        output.read_to_end(&mut text).await?;
        let status = child.wait().await?;
        ensure!(status.success(), "`gpuvine run -- date` ended with {status}");
        let text = String::from_utf8_lossy(&text);
        let said: f64 = text.trim().parse().with_context(|| format!("not a time: {text:?}"))?;
        starts.push(said * 1_000.0 - began);
    }
    Ok([
        distribution("submit to process start", starts)?,
        distribution("submit to first byte", first_bytes)?,
        exit.promise("at most 8 ms, P99 at most 25 ms"),
    ])
}

/// Submits tasks on all nodes in turn, `in_flight` at the same time. Returns how many run per
/// second, from the first submission to the last exit.
pub(super) async fn rate(
    mesh: &Mesh,
    asks: &[&str],
    tasks: usize,
    in_flight: usize,
) -> Result<f64> {
    let arguments = [&["run", "-q"], asks, &["--", "true"]].concat();
    let commands: Vec<Command> = (0..tasks)
        .map(|number| mesh.nodes[number % mesh.nodes.len()].gpuvine(&arguments))
        .collect();
    let watch = Stopwatch::start();
    // Spawned, because starting a process takes a large part of the time.
    let submit = |command| tokio::spawn(succeed(command));
    let submitted = stream::iter(commands).map(submit).buffer_unordered(in_flight);
    let took = submitted.map(|took| took.context("a submitter panicked")?);
    took.try_collect::<Vec<f64>>().await?;
    Ok(tasks as f64 / (watch.ms() / 1_000.0))
}

/// Copies a task's output to a `gpuvine run` on another node. Returns the median in MiB per second.
pub(super) async fn output(node: &Node, bytes: u64) -> Result<f64> {
    let count = bytes.to_string();
    let arguments = ["run", "-q", "--gpus", "1", "--", "head", "-c", &count, "/dev/zero"];
    median(bytes, async || {
        let mut child =
            node.gpuvine(&arguments).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let output = child.stdout.take().context("the command has no standard output")?;
        // Read in large pieces, so that reading does not limit the speed.
        let mut output = BufReader::with_capacity(1 << 16, output);
        let came = tokio::io::copy_buf(&mut output, &mut tokio::io::sink()).await?;
        let status = child.wait().await?;
        ensure!(status.success(), "`gpuvine run -- head` ended with {status}");
        ensure!(came == bytes, "received {came} of {bytes} bytes");
        Ok(())
    })
    .await
}

/// Copies input from a `gpuvine run` to a task on another node. Returns the median in MiB per
/// second.
pub(super) async fn input(node: &Node, bytes: u64) -> Result<f64> {
    let arguments = ["run", "-q", "--gpus", "1", "--", "wc", "-c"];
    median(bytes, async || {
        let mut child =
            node.gpuvine(&arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut stdin = child.stdin.take().context("the command has no standard input")?;
        let writer = tokio::spawn(async move {
            let zeros = tokio::io::repeat(0).take(bytes);
            let mut zeros = BufReader::with_capacity(1 << 16, zeros);
            tokio::io::copy_buf(&mut zeros, &mut stdin).await?;
            stdin.shutdown().await
        });
        let output = child.wait_with_output().await?;
        writer.await.context("the writer panicked")??;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(said.trim() == bytes.to_string(), "`wc` counted {said:?} of {bytes} bytes");
        Ok(())
    })
    .await
}

async fn median(bytes: u64, once: impl AsyncFn() -> Result<()>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..COPIES {
        let watch = Stopwatch::start();
        once().await?;
        times.push(watch.ms());
    }
    let time = distribution("", times)?.value;
    Ok(bytes as f64 / f64::from(1 << 20) / (time / 1_000.0))
}

/// Runs a command and returns how many milliseconds it took.
async fn succeed(mut command: Command) -> Result<f64> {
    let watch = Stopwatch::start();
    let output =
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).output().await?;
    ensure!(
        output.status.success(),
        "a task ended with {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(watch.ms())
}

/// Milliseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "compared with the output of `date` in the task")]
fn unix_ms() -> Result<f64> {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(since.as_secs_f64() * 1_000.0)
}
