//! The demo: start a mesh of five nodes, run tasks, kill the controller, and continue.
//!
//! Everything is real: daemons and commands are processes, and the controller is killed with
//! SIGKILL. All times are measured.

use std::time::Duration;

use anyhow::{Context as _, Result};
use gpuvine::api::GpuStatus;

use super::bench::losses::{self, Role};
use super::bench::submissions;
use super::mesh::{Mesh, Node, Program, View};
use super::report::distribution;
use super::talk::Talk;
use super::task::Counter;
use crate::figures::Figure;
use crate::stopwatch::Stopwatch;

/// The nodes: name and `--gpus`.
const NODES: [(&str, &str); 5] = [
    ("alpha", "sim:4xA100-80G"),
    ("beta", "sim:4xA100-80G"),
    ("gamma", "sim:2xRTX4090-24G"),
    ("delta", "sim:2xRTX4090-24G"),
    ("epsilon", "none"),
];

/// How many short tasks are measured.
const SHORT_TASKS: usize = 200;

/// Runs the demo.
pub(crate) async fn play(program: &Program, talk: &Talk) -> Result<Vec<Figure>> {
    let mut mesh = Mesh::empty()?;
    talk.title("Five nodes, no head node");
    talk.step("each node is a daemon process on this machine; the GPUs are simulated");
    talk.step(&format!("all files are in {}, which is removed at the end", mesh.root().display()));
    let mut figures = vec![found(&mut mesh, program, talk).await?];
    talk.title("Submitting jobs on any node");
    figures.push(submit_from_three(&mut mesh, talk).await?);
    figures.push(short_tasks(mesh.node("epsilon")?, talk).await?.promise("at most 10 ms"));
    talk.title("Losing the controller");
    figures.extend(lose_controller(&mut mesh, talk).await?);
    talk.step("removing all daemons, tasks and files of the demo");
    mesh.stop().await?;
    Ok(figures)
}

async fn found(mesh: &mut Mesh, program: &Program, talk: &Talk) -> Result<Figure> {
    let mut joins = Vec::new();
    for (name, gpus) in NODES {
        let founder = mesh.nodes.is_empty();
        talk.step(&match founder {
            true => format!("{name}, {}: creates the mesh", owns(gpus)),
            false => format!("{name}, {}: joins with a ticket from alpha", owns(gpus)),
        });
        let joined_ms = mesh.add_timed(program, name, &["--gpus", gpus]).await?;
        if !founder {
            joins.push(joined_ms);
        }
    }
    let controller = mesh.settle().await?;
    talk.done(&format!(
        "all five nodes see each other and have elected {controller} as the controller"
    ));
    talk.step("on epsilon: gpuvine nodes");
    talk.show(&mesh.node("epsilon")?.output(&["nodes"]).await?);
    distribution("joining the mesh", joins)
}

async fn submit_from_three(mesh: &mut Mesh, talk: &Talk) -> Result<Figure> {
    let mut times = Vec::new();
    let script = "echo \"hello from $GPUVINE_NODE, GPU $CUDA_VISIBLE_DEVICES\"";
    for (from, asks) in [
        ("alpha", &["--gpus", "1", "--gpu-model", "rtx4090"][..]),
        ("gamma", &["--gpus", "2", "--gpu-mem", "40G"][..]),
        ("epsilon", &["--gpus", "1"][..]),
    ] {
        let arguments = [&["run"], asks, &["--", "sh", "-c", script]].concat();
        talk.step(&format!("on {from}: gpuvine run {} -- sh -c 'echo hello ...'", asks.join(" ")));
        let watch = Stopwatch::start();
        let output = mesh.node(from)?.output(&arguments).await?;
        times.push(watch.ms());
        talk.show(&output);
    }
    distribution("submit to first byte", times)
}

async fn short_tasks(node: &Node, talk: &Talk) -> Result<Figure> {
    talk.step(&format!(
        "on epsilon, which has no GPU: gpuvine run --gpus 1 -- true, {SHORT_TASKS} times"
    ));
    let exits = submissions::exits(node, SHORT_TASKS).await?;
    talk.done(&format!("from submission to exit: median {:.1} ms", exits.value));
    Ok(exits)
}

/// A node's GPUs for people, for example `4 x A100-80G`.
fn owns(gpus: &str) -> String {
    match gpus.strip_prefix("sim:") {
        Some(gpus) => gpus.replace('x', " x "),
        None => "no GPU".into(),
    }
}

async fn lose_controller(mesh: &mut Mesh, talk: &Talk) -> Result<[Figure; 4]> {
    let old = mesh.settle().await?;
    let names = mesh.nodes.iter().map(|node| node.name.clone());
    let homes: Vec<String> = names.filter(|name| *name != old).take(3).collect();
    talk.step(&format!(
        "three tasks that print 1, 2, 3, ..., submitted on {}; the first runs on {old} itself",
        homes.join(", ")
    ));
    let mut counters = Vec::new();
    for home in &homes {
        // The first task runs on the controller's node: it must survive the death of its daemon.
        let place = if counters.is_empty() { Some(old.as_str()) } else { None };
        counters.push(Counter::start(mesh.node(home)?, place).await?);
    }
    let home = mesh.node(&homes[0])?;
    let running =
        |view: &View| view.gpus.iter().filter(|gpu| gpu.state == GpuStatus::Leased).count();
    home.until("all three run", |view| (running(view) == 3).then_some(())).await?;
    talk.step(&format!("on {}: gpuvine gpus", homes[0]));
    talk.show(&home.output(&["gpus"]).await?);

    talk.step(&format!("killing the daemon of {old}, the controller (kill -9)"));
    let watch = Stopwatch::start();
    mesh.node(&old)?.kill().await?;
    let quick = mesh.node(&homes[2])?.output(&["run", "-q", "--gpus", "1", "--", "true"]);
    quick.await.context("no new task ran after the controller was killed")?;
    let placed_ms = watch.ms();
    talk.done(&format!(
        "a new task, submitted on {} at once, had finished {placed_ms:.0} ms after the kill",
        homes[2]
    ));

    losses::noticed(mesh, Role::Controller, &old).await?;
    let failover_ms = watch.ms();
    let new = mesh.node(&homes[0])?.client().status().await?.controller;
    let new = new.context("there is no new controller")?.name;
    talk.done(&format!("{new} is the new controller"));

    let mut tasks_untouched = 0_u8;
    for counter in &mut counters {
        tasks_untouched += u8::from(counter.runs_on());
    }
    talk.done(&format!(
        "{tasks_untouched} of {} counting tasks are still running in the same processes",
        counters.len()
    ));

    talk.step(&format!("restarting the daemon of {old}"));
    let watch = Stopwatch::start();
    let node = mesh.node(&old)?;
    node.start(None).await?;
    let name = old.clone();
    node.until("it shows its own task again", move |view: &View| {
        view.gpus.iter().any(|gpu| gpu.node_name == name && gpu.job.is_some()).then_some(())
    })
    .await?;
    let found_again_ms = watch.ms();
    counters[0].goes_on().await?;
    talk.done("it found its running task; the counting continues and no number is missing");
    for counter in counters {
        counter.stop().await?;
    }
    let untouched = format!("controller killed: running tasks untouched, of {}", homes.len());
    Ok([
        Figure::new("controller killed: until all follow a new one", failover_ms, "ms"),
        Figure::new("controller killed: until a new task is done", placed_ms, "ms")
            .promise("at most 3,000 ms"),
        Figure::new(untouched, f64::from(tasks_untouched), "tasks").promise("all"),
        Figure::new("daemon restarted: until its task is found again", found_again_ms, "ms"),
    ])
}

/// How long the demo may take.
pub(crate) const LIMIT: Duration = Duration::from_secs(180);
