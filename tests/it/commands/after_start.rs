//! Commands that run right after the start of a daemon wait instead of failing.

use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::{JobStatus, NodeStatus};
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::support::{call, code, gpuvine, mesh, program, text};

/// A script starts a daemon and submits a job in the next line.
#[deadline::test]
async fn a_newcomer_submits_before_it_is_admitted() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let ticket = mesh.nodes[0].output(&["invite"]).await.unwrap();
    let mut beta = Node::new(&program(), mesh.root(), "beta", &["--gpus", "sim:1xH100-80G"]);
    beta.start(Some(ticket.trim())).await.unwrap();
    let output = gpuvine(&beta, &["run", "--gpu-model", "a100", "--", "true"], b"").await;
    let told = text(&output.stderr);
    assert_eq!(code(&output), 0, "{told}");
    // The name is shown although the new node hardly knows alpha yet.
    assert!(told.contains("runs on alpha"), "{told}");
    let output = gpuvine(&beta, &["run", "-q", "--node", "alpha", "--", "true"], b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    mesh.nodes.push(beta);
    mesh.stop().await.unwrap();
}

/// Nodes boot one after the other. Before the fix, jobs that only a missing node could run were
/// rejected, and the name of that node was not known.
#[deadline::test]
#[ignore = "slow"]
async fn after_a_power_cut_jobs_wait_for_nodes_that_still_boot() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:2xA100-80G")]).await;
    mesh.node("beta").unwrap().kill().await.unwrap();
    // After that, alpha has stored beta's report on disk.
    let is_down =
        |view: &View| view.nodes.iter().any(|node| node.state == NodeStatus::Down).then_some(());
    mesh.nodes[0].until("beta is down", is_down).await.unwrap();
    mesh.node("alpha").unwrap().kill().await.unwrap();
    mesh.node("alpha").unwrap().start(None).await.unwrap();
    let alpha = &mesh.nodes[0];
    let run = |arguments: &[&str]| {
        let arguments = [&["run", "-q"], arguments, &["--", "true"]].concat();
        alpha.gpuvine(&arguments).stdin(Stdio::null()).spawn().unwrap()
    };
    let jobs = [run(&["-G", "2"]), run(&["--node", "beta"])];
    alpha
        .until("both jobs wait for beta", |view| {
            let told = |job: &&gpuvine::api::JobView| {
                job.state == JobStatus::Waiting
                    && !job.reason.as_ref().unwrap().contains("no controller")
            };
            let misses = view.status.notes.iter().any(|note| note == "not reachable: beta");
            (misses && view.jobs.iter().filter(told).count() == 2).then_some(())
        })
        .await
        .unwrap();
    // Jobs that no known node can ever run are rejected at once.
    let output = gpuvine(alpha, &["run", "-q", "-G", "3", "--", "true"], b"").await;
    assert_eq!(code(&output), 1);
    assert!(text(&output.stderr).contains("beta comes closest with 2"), "{}", text(&output.stderr));
    mesh.node("beta").unwrap().start(None).await.unwrap();
    for mut job in jobs {
        assert!(job.wait().await.unwrap().success());
    }
    mesh.stop().await.unwrap();
}

/// `nodes --wait` also waits for the daemon; `leave` returns when another daemon can start.
#[deadline::test]
#[ignore = "slow"]
async fn a_daemon_is_waited_for_when_it_starts_and_when_it_stops() {
    let mesh = Mesh::empty().unwrap();
    let mut alpha = Node::new(&program(), mesh.root(), "alpha", &["--gpus", "none"]);
    alpha.output(&["init"]).await.unwrap();
    let mut wait = alpha
        .gpuvine(&["nodes", "--wait", "1"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut told = BufReader::new(wait.stderr.take().unwrap()).lines();
    let told = told.next_line().await.unwrap().unwrap();
    assert!(told.starts_with("gpuvine: waiting for the daemon: cannot connect"), "{told}");
    alpha.start(None).await.unwrap();
    let output = wait.wait_with_output().await.unwrap();
    assert_eq!(code(&output), 0);
    assert!(text(&output.stdout).contains("alpha"), "{}", text(&output.stdout));

    let pid = alpha.pid().unwrap();
    assert_eq!(code(&call(&mut alpha.gpuvine(&["leave"]), b"").await.unwrap()), 0);
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    assert!(stat.is_empty() || stat.contains(") Z "), "it still runs: {stat}");
    assert!(!alpha.dir.join("gpuvine.sock").exists());
    alpha.start(None).await.unwrap();

    // A new daemon waits for one that is still stopping.
    let mut next = Node::new(&program(), mesh.root(), "alpha", &["--gpus", "none"]);
    alpha.signal(Signal::TERM).unwrap();
    next.start(None).await.unwrap();
    alpha.kill().await.unwrap();
    next.kill().await.unwrap();
}
