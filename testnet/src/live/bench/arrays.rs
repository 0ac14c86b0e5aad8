//! Arrays of short elements, compared with the processes that this machine can start without them.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::figures::Figure;
use crate::live::mesh::{Mesh, Node, Program, without_gpus};
use crate::live::report::distribution;
use crate::stopwatch::Stopwatch;

/// GPUs of the mesh, all on one node.
pub(super) const GPUS: usize = 8;

/// How often both are measured, in turn.
const ROUNDS: usize = 3;

/// The factor between the array of the first measurement and the large one that only waits.
const LARGE: usize = 20;

/// Runs `true` once for each element.
pub(super) async fn measure(program: &Program, elements: usize) -> Result<Vec<Figure>> {
    let gpus = format!("sim:{GPUS}xA100-80G");
    let mesh = Mesh::start(program, &[("home", without_gpus()), ("gpus", &gpus)]).await?;
    let home = &mesh.nodes[0];
    let (mut bare_ms, mut array_ms) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        bare_ms.push(tokio::task::spawn_blocking(move || processes(elements)).await??);
        let watch = Stopwatch::start();
        let id = submit(home, elements, &["true"]).await?;
        home.output(&["wait", &id]).await?;
        array_ms.push(watch.ms());
    }
    let rate = |times| Ok(elements as f64 / (distribution("", times)?.value / 1_000.0));
    let (bare, array): (Result<f64>, Result<f64>) = (rate(bare_ms), rate(array_ms));
    let (bare, array) = (bare?, array?);

    let before = memory(&mesh)?;
    let watch = Stopwatch::start();
    submit(home, LARGE * elements, &["sleep", "1000"]).await?;
    let submitted_ms = watch.ms();
    let used = memory(&mesh)? - before;
    mesh.stop().await?;
    let large = format!("array of {} elements", LARGE * elements);
    Ok(vec![
        Figure::new("floor: processes", bare, "/s"),
        Figure::new("elements of an array", array, "/s"),
        Figure::new("elements, of the processes", array / bare * 100.0, "%")
            .promise("at least 60 %"),
        Figure::new(format!("submit an {large}"), submitted_ms, "ms"),
        Figure::new(format!("memory of an {large}"), used, "MiB"),
    ])
}

/// Submits an array and returns its id.
async fn submit(home: &Node, elements: usize, command: &[&str]) -> Result<String> {
    let indexes = format!("0-{}", elements - 1);
    let line = [&["run", "-q", "--array", &indexes, "--"], command].concat();
    Ok(home.output(&line).await?.trim().to_owned())
}

/// The memory of the first daemon, which is the home.
fn memory(mesh: &Mesh) -> Result<f64> {
    mesh.resident_mib()?.first().copied().context("there are no daemons")
}

/// Runs `true` as often, on one thread for each GPU. Returns how many milliseconds it took.
pub(super) fn processes(count: usize) -> Result<f64> {
    let run = |first: usize| -> Result<()> {
        for _ in (first..count).step_by(GPUS) {
            let mut command = Command::new("true");
            let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status()?;
            ensure!(status.success(), "`true` ended with {status}");
        }
        Ok(())
    };
    let watch = Stopwatch::start();
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..GPUS).map(|first| scope.spawn(move || run(first))).collect();
        threads.into_iter().try_for_each(|thread| {
            thread.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?
        })
    })?;
    Ok(watch.ms())
}
