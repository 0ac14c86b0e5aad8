//! `--retries` and `--restart-on`: jobs that are started again.

mod broken_node;

use std::process::Stdio;

use gpuvine::api::attach::Frame;
use gpuvine::api::client::{OutputReader, Wanted};
use test_support::leftovers::belonging;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

use crate::support::{Fifo, code, gpuvine, mesh, text};

#[deadline::test]
async fn a_failed_job_is_started_again() {
    is_started_again(&[], "flaky").await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_failed_element_is_started_again() {
    is_started_again(&["--array", "7"], "flaky.7").await;
}

/// Every attempt has its own output. A user who follows it sees one after the other.
async fn is_started_again(options: &[&str], job: &str) {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let go_on = Fifo::new(mesh.root().join("go-on")).path;
    let alpha = mesh.node("alpha").unwrap();
    let script = "echo attempt $GPUVINE_ATTEMPT; [ \"$SLURM_RESTART_COUNT\" = 1 ] || read go < $0";
    let script = format!("{script} && [ $GPUVINE_ATTEMPT = 2 ]");
    let retry = ["--retries", "3", "--name", "flaky", "--", "sh", "-c", &script];
    let submit = [&["submit"], options, &retry, &[go_on.to_str().unwrap()]].concat();
    assert_eq!(code(&gpuvine(alpha, &submit, b"").await), 0);
    let mut follows = alpha.gpuvine(&["logs", "-f", job]).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = follows.stdout.take().unwrap();
    let mut first = [0; 10];
    output.read_exact(&mut first).await.unwrap();
    std::fs::write(&go_on, "go\n").unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", job], b"").await), 0);
    let mut second = String::new();
    output.read_to_string(&mut second).await.unwrap();
    assert_eq!((&first, second.as_str()), (b"attempt 1\n", "attempt 2\n"));
    for (options, expected) in [(&[][..], "attempt 2\n"), (&["--attempt", "1"], "attempt 1\n")] {
        let logs = gpuvine(alpha, &[&["logs", job], options].concat(), b"").await;
        assert_eq!(text(&logs.stdout), expected);
    }
    let why = text(&gpuvine(alpha, &["why", job], b"").await.stdout);
    assert!(why.contains("attempt 2, after attempt 1 on alpha: exit code 1"), "{why}");
    mesh.stop().await.unwrap();
}

/// Before the fix, a reader did not notice a new attempt if the one before had written nothing.
/// After a restart of the daemon, it got all output again.
#[deadline::test]
async fn a_reader_knows_the_attempt_after_one_without_output() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let go_on = Fifo::new(mesh.root().join("go-on")).path;
    let script = "[ $GPUVINE_ATTEMPT = 1 ] && read go < $0 && exit 1
                  echo one; read go < $0; echo end";
    let line = ["submit", "-G0", "--retries", "1", "--name", "flaky", "--", "sh", "-c", script];
    let alpha = mesh.node("alpha").unwrap();
    assert_eq!(
        code(&gpuvine(alpha, &[&line[..], &[go_on.to_str().unwrap()]].concat(), b"").await),
        0
    );
    let wanted = Wanted { follow: true, ..Wanted::default() };
    let mut reader = OutputReader::open(&alpha.client(), "flaky", wanted).await.unwrap();
    std::fs::write(&go_on, "go\n").unwrap();
    let mut read = Vec::new();
    let mut restarted = false;
    loop {
        match reader.next().await.unwrap() {
            Frame::Stdout(bytes) => read.extend_from_slice(&bytes),
            Frame::Ended(_) => break,
            _ => {}
        }
        if !read.is_empty() && !std::mem::replace(&mut restarted, true) {
            alpha.kill().await.unwrap();
            alpha.start(None).await.unwrap();
            std::fs::write(&go_on, "go\n").unwrap();
        }
    }
    assert_eq!(String::from_utf8(read).unwrap(), "one\nend\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_leaves_a_lost_node_when_its_task_has_ended() {
    leaves_a_lost_node(&[], "long").await;
}

#[deadline::test]
#[ignore = "slow"]
async fn an_element_leaves_a_lost_node_when_its_task_has_ended() {
    leaves_a_lost_node(&["--array", "7"], "long.7").await;
}

/// The daemon of its node is killed and does not come back. The supervisor ends the task, and only
/// then the job starts on another node.
async fn leaves_a_lost_node(options: &[&str], job: &str) {
    let nodes = [("alpha", "cpu"), ("beta", "sim:1xA100-80G"), ("gamma", "sim:1xA100-80G")];
    let mut mesh = mesh(&nodes).await;
    let started = Fifo::new(mesh.root().join("started"));
    let lock = mesh.root().join("lock");
    let paths = [&started.path, &lock].map(|path| path.to_str().unwrap());
    let script = "exec 9> $1; flock -n 9 || echo overlap; echo restarts: $SLURM_RESTART_COUNT; \
                  [ $SLURM_RESTART_COUNT ] && exit; trap 'exit 0' TERM; echo > $0; sleep 1000";
    let restart = ["--restart-on", "node-loss:10s", "--name", "long", "--", "sh", "-c", script];
    let submit = [&["submit"], options, &restart, &paths].concat();
    let alpha = mesh.node("alpha").unwrap();
    assert_eq!(code(&gpuvine(alpha, &submit, b"").await), 0);
    started.written().await;
    let mut follow = alpha.gpuvine(&["logs", "-f", job]);
    let mut follow = follow.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let (mut output, mut printed) = (BufReader::new(follow.stdout.take().unwrap()), String::new());
    output.read_line(&mut printed).await.unwrap();
    let place = alpha.client().job(job).await.unwrap().node_name.unwrap();
    mesh.node(&place).unwrap().kill().await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", job], b"").await), 0);
    // Before the fix, it left out as many bytes as it had read before.
    output.read_to_string(&mut printed).await.unwrap();
    assert_eq!(printed, "restarts:\nrestarts: 1\n");
    assert_eq!(text(&gpuvine(alpha, &["logs", job], b"").await.stdout), "restarts: 1\n");
    mesh.stop().await.unwrap();
}

/// All processes of the machine get SIGTERM. Before the fix, the job had failed with signal 15.
#[deadline::test]
async fn a_job_starts_again_after_its_machine_was_shut_down() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let started = Fifo::new(mesh.root().join("started"));
    let script = "[ $SLURM_RESTART_COUNT ] && exit; trap 'exit 0' TERM; echo > $0; sleep 1000";
    let restart = ["--restart-on", "node-loss", "--name", "long", "--", "sh", "-c", script];
    let submit = [&["submit"], &restart[..], &[started.path.to_str().unwrap()]].concat();
    let alpha = mesh.node("alpha").unwrap();
    assert_eq!(code(&gpuvine(alpha, &submit, b"").await), 0);
    started.written().await;
    let beta = mesh.node("beta").unwrap();
    beta.leave().await.unwrap();
    for pid in belonging(&beta.dir.join("tasks")) {
        let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
        // The fork server may have ended with its daemon.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
    beta.start(None).await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", "long"], b"").await), 0);
    let why = text(&gpuvine(alpha, &["why", "long"], b"").await.stdout);
    assert!(why.contains("its machine was shut down"), "{why}");
    mesh.stop().await.unwrap();
}
