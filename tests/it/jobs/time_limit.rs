//! `gpuvine run --time`: the node ends the task itself, with or without its daemon.

use std::process::Stdio;
use std::time::Duration;

use crate::live::mesh::{PATIENCE, View};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe::OpenOptions;
use tokio::time::timeout;

use crate::support::{Fifo, all_free, call, code, mesh, text};

/// The task gets the signal, ignores SIGTERM, and is killed after the grace period. All of that
/// happens while the daemon of its node is down.
#[deadline::test]
#[ignore = "slow"]
async fn a_task_is_warned_and_ended_while_its_daemon_is_down() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let started = Fifo::new(mesh.root().join("started"));
    // Every process of the task has this pipe open. It is at its end when the last one is gone.
    let lives = Fifo::new(mesh.root().join("lives")).path;
    let mut gone = OpenOptions::new().open_receiver(&lives).unwrap();
    let beta = mesh.node("beta").unwrap();
    beta.kill().await.unwrap();
    std::fs::write(beta.dir.join("config.toml"), "kill_grace = '1s'").unwrap();
    beta.start(None).await.unwrap();
    mesh.settle().await.unwrap();

    let script = "trap 'echo warned' USR1; trap '' TERM; exec 9> $1; echo > $0; \
                  while :; do sleep 0.1; done";
    let [started_at, lives] = [&started.path, &lives].map(|path| path.to_str().unwrap());
    let limits = ["run", "-q", "--time", "5s", "--signal", "USR1@2"];
    let command = ["--", "sh", "-c", script, started_at, lives];
    let mut run = mesh.node("alpha").unwrap().gpuvine(&[&limits[..], &command].concat());
    let run = tokio::spawn(async move { call(&mut run, b"").await.unwrap() });
    started.written().await;
    let beta = mesh.node("beta").unwrap();
    beta.kill().await.unwrap();
    timeout(PATIENCE, gone.read_to_end(&mut Vec::new())).await.expect("the task ends").unwrap();

    beta.start(None).await.unwrap();
    let output = run.await.unwrap();
    let told = text(&output.stderr);
    assert_eq!((code(&output), text(&output.stdout).as_str()), (124, "warned\n"), "{told}");
    assert!(told.contains(": time limit of 5s reached\n"), "{told}");
    let alpha = mesh.node("alpha").unwrap();
    let jobs: serde_json::Value =
        serde_json::from_str(&alpha.output(&["jobs", "--json"]).await.unwrap()).unwrap();
    assert_eq!((&jobs[0]["state"], &jobs[0]["exit_code"]), (&"failed".into(), &124.into()));
    assert_eq!(jobs[0]["cause"]["kind"], "time_limit");
    alpha.until("its GPU is free", all_free).await.unwrap();
    mesh.stop().await.unwrap();
}

/// All nodes see when a GPU is free again at the latest: after the time limit and the grace period.
#[deadline::test]
#[ignore = "slow"]
async fn the_latest_end_of_a_lease_is_shown() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let mut command = alpha.gpuvine(&["run", "-t", "12:00:00", "--", "sleep", "1000"]);
    let mut run = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let ends_by = |view: &View| {
        let (gpu, job) = (view.gpus.first()?, view.jobs.first()?);
        let ends_by = job.ends_by.clone().filter(|_| job.ends_by == gpu.ends_by)?;
        Some((gpu.since.clone()?, ends_by))
    };
    let (since, ends_by) =
        alpha.until("its GPU and the job have one latest end", ends_by).await.unwrap();
    let time = |text: &str| humantime::parse_rfc3339(text).unwrap();
    let span = time(&ends_by).duration_since(time(&since)).unwrap();
    assert_eq!(span, Duration::from_secs(12 * 3600 + 10));
    let mut messages = BufReader::new(run.stderr.take().unwrap()).lines();
    let told = timeout(PATIENCE, messages.next_line()).await.unwrap().unwrap().unwrap();
    assert!(told.ends_with("; time limit 12h"), "{told}");
    run.kill().await.unwrap();
    mesh.stop().await.unwrap();
}
