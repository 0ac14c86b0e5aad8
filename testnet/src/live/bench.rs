//! Benchmarks with real daemons, compared with the limits of the machine.
//!
//! All figures of a table come from the same run, also the floors: starting a process, syncing a
//! file, and copying over TCP and over a plain libp2p stream. The timed tasks are submitted on a
//! node without GPUs, so each of them runs on another node.

mod arrays;
mod crowd;
mod floors;
mod idle;
pub(super) mod losses;
mod streams;
pub(super) mod submissions;
mod work;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use self::losses::Role;
use super::mesh::{Mesh, Program, without_gpus};
use super::report::{distribution, show};
use super::talk::Talk;
use crate::figures::Figure;

/// How many submissions are in flight when the task rate is measured.
const IN_FLIGHT: [usize; 3] = [1, 8, 64];

/// The number of GPUs of a rare model, to measure the task rate when all GPUs are in use.
const SCARCE: usize = 4;

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 5, value_name = "N")]
    nodes: usize,
    /// Number of tasks for each measurement.
    #[arg(long, default_value_t = 300, value_name = "N")]
    tasks: usize,
    /// How many controllers to kill, and how many other daemons.
    #[arg(long, default_value_t = 5, value_name = "N")]
    kills: usize,
    /// Size of each copy, in MiB.
    #[arg(long, default_value_t = 128, value_name = "MIB")]
    mib: u64,
    /// Number of elements of an array of short commands.
    #[arg(long, default_value_t = 5_000, value_name = "N")]
    elements: usize,
    /// How long to measure the idle mesh; 0 to skip it.
    #[arg(long, default_value_t = 20, value_name = "SECONDS")]
    seconds: u64,
    /// Measure this `gpuvine`, for example an installed or an earlier one.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    #[command(flatten)]
    work: work::Arguments,
    /// Print only the figures, as one JSON value.
    #[arg(long)]
    json: bool,
}

/// Starts the mesh and runs all benchmarks.
pub(crate) async fn run(program: &Program, arguments: &Arguments) -> Result<()> {
    let named = arguments.program.as_deref().map(std::path::absolute).transpose()?;
    let named = named.map(|path| Program { path, prefix: Vec::new() });
    let program = named.as_ref().unwrap_or(program);
    if !arguments.work.work.is_empty() {
        let figures =
            work::measure(program, &arguments.work, arguments.nodes, &Talk::new(arguments.json))
                .await?;
        return show(&figures, arguments.json, "");
    }
    ensure!(arguments.nodes >= 3, "--nodes {}: at least 3 nodes are needed", arguments.nodes);
    ensure!(arguments.tasks > 0, "--tasks 0: must be at least 1");
    ensure!(arguments.elements >= arrays::GPUS, "--elements: must be at least {}", arrays::GPUS);
    ensure!(arguments.kills > 0, "--kills 0: must be at least 1");
    ensure!((1..=900).contains(&arguments.mib), "--mib {}: must be 1 to 900", arguments.mib);
    show(&measure(program, arguments).await?, arguments.json, "")
}

async fn measure(program: &Program, arguments: &Arguments) -> Result<Vec<Figure>> {
    let Arguments { nodes, tasks, kills, mib, elements, seconds, json, .. } = *arguments;
    let talk = Talk::new(json);
    let bytes = mib << 20;
    talk.title(&format!("Starting a mesh of {nodes} daemons"));
    let mut mesh = Mesh::empty()?;
    let join = found(&mut mesh, program, nodes).await?;
    mesh.settle().await?;
    talk.done(&format!("all nodes see each other; joining took {:.0} ms", join.value));
    let mut idle = Vec::new();
    if seconds > 0 {
        talk.step(&format!("measuring the idle mesh for {seconds} s"));
        idle = idle::watch(&mesh, seconds).await?;
    }

    talk.step("measuring the limits of this machine");
    let mut figures = floors::measure(mesh.root(), bytes).await?;
    let bare_mib_s = streams::libp2p(bytes).await?;
    figures.push(Figure::new("floor: copy over a libp2p stream", bare_mib_s, "MiB/s"));
    figures.push(join.promise("at most 1,000 ms"));

    talk.step(&format!("{tasks} tasks, one at a time"));
    figures.extend(submissions::latency(&mesh.nodes[0], tasks).await?);
    for in_flight in IN_FLIGHT {
        let what = format!("tasks, {in_flight} in flight");
        talk.step(&format!("{tasks} {what}"));
        let rate = submissions::rate(&mesh, &["--gpus", "1"], tasks, in_flight).await?;
        let rate = Figure::new(what, rate, "/s");
        figures.push(if in_flight == 8 { rate.promise("at least 300 /s") } else { rate });
    }
    talk.step(&format!("{tasks} tasks, 64 in flight, for {SCARCE} GPUs"));
    let asks = ["--gpus", "1", "--gpu-model", "rtx4090"];
    let full = submissions::rate(&mesh, &asks, tasks, 64).await?;
    let full = Figure::new("tasks, 64 in flight, all GPUs full", full, "/s");
    figures.push(full.promise("at least 200 /s"));

    talk.step(&format!("{mib} MiB of output and of input"));
    let output_mib_s = submissions::output(&mesh.nodes[0], bytes).await?;
    let input_mib_s = submissions::input(&mesh.nodes[0], bytes).await?;
    let share = output_mib_s / bare_mib_s * 100.0;
    figures.extend([
        Figure::new("output of a task", output_mib_s, "MiB/s"),
        Figure::new("output, of a bare libp2p stream", share, "%"),
        Figure::new("input of a task", input_mib_s, "MiB/s"),
    ]);

    talk.step(&format!("killing {kills} daemons that are not the controller"));
    let death = losses::measure(&mut mesh, kills, Role::Member).await?;
    talk.step(&format!("killing {kills} controllers"));
    let failover = losses::measure(&mut mesh, kills, Role::Controller).await?;
    figures.extend([death.promise("at most 4,000 ms"), failover.promise("at most 1,200 ms")]);
    mesh.stop().await?;
    talk.step(&format!("an array of {elements} elements"));
    figures.extend(arrays::measure(program, elements).await?);
    figures.extend(idle);
    Ok(figures)
}

/// The first node submits and has no GPUs. The second one also has the rare GPUs.
async fn found(mesh: &mut Mesh, program: &Program, nodes: usize) -> Result<Figure> {
    // Enough GPUs for all tasks in flight.
    let each = 64_usize.div_ceil(nodes - 1);
    let mut joins = Vec::new();
    for number in 0..nodes {
        let gpus = match number {
            0 => without_gpus().to_owned(),
            1 => format!("sim:{each}xA100-80G,{SCARCE}xRTX4090-24G"),
            _ => format!("sim:{each}xA100-80G"),
        };
        let name = format!("n{}", number + 1);
        let joined_ms = mesh.add_timed(program, &name, &["--gpus", &gpus]).await?;
        if number > 0 {
            joins.push(joined_ms);
        }
    }
    distribution("joining the mesh", joins)
}
