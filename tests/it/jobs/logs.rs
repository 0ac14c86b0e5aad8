//! `gpuvine logs`, and output that is not read or not available.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use crate::support::{Fifo, code, gpuvine, mesh, text};
use gpuvine::api::{GpuStatus, JobStatus};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

/// Ctrl-C ends the job even if the user's pager does not read the output.
#[deadline::test]
async fn ctrl_c_works_when_nobody_reads_the_output() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let said = Fifo::new(mesh.root().join("said"));
    // More than fits into all buffers, so that the end is never printed.
    let script = format!("head -c 16M /dev/zero; echo > {}; exec sleep 600", said.path.display());
    let mut run = alpha
        .gpuvine(&["run", "-q", "--", "sh", "-c", &script])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    said.written().await;
    let pid = Pid::from_raw(i32::try_from(run.id().unwrap()).unwrap()).unwrap();
    let status = tokio::time::timeout(Duration::from_secs(30), async {
        // The first Ctrl-C sends SIGTERM, the second SIGKILL, the third ends `gpuvine run` at once.
        // Signals that follow too quickly are merged into one.
        loop {
            let _ = kill_process(pid, Signal::INT);
            if let Ok(status) = tokio::time::timeout(Duration::from_millis(200), run.wait()).await {
                return status.unwrap();
            }
        }
    });
    // A shell then also ends the loop around it.
    assert_eq!(status.await.expect("it ends").signal(), Some(2));
    alpha
        .until("the job is cancelled and its GPU free", |view| {
            let ended = view.jobs.iter().all(|job| job.state == JobStatus::Cancelled);
            (ended && view.gpus.iter().all(|gpu| gpu.state == GpuStatus::Free)).then_some(())
        })
        .await
        .unwrap();
    mesh.stop().await.unwrap();
}

/// If output cannot be read now, the user gets an error, not an empty answer.
#[deadline::test]
#[ignore = "slow"]
async fn output_of_a_node_that_is_away_is_an_error() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = mesh.node("alpha").unwrap();
    let output = gpuvine(alpha, &["run", "-q", "--name", "said", "--", "echo", "hi"], b"").await;
    assert_eq!(code(&output), 0);
    let job = alpha.output(&["jobs", "--json"]).await.unwrap();
    let jobs: serde_json::Value = serde_json::from_str(&job).unwrap();
    let id = jobs[0]["id"].as_str().unwrap().to_owned();
    assert_eq!(text(&gpuvine(alpha, &["logs", &id], b"").await.stdout), "hi\n");
    mesh.node("beta").unwrap().kill().await.unwrap();
    let output = gpuvine(mesh.node("alpha").unwrap(), &["logs", &id], b"").await;
    assert_eq!(code(&output), 1);
    let told = text(&output.stderr);
    assert!(told.contains("is incomplete") && told.contains("cannot reach beta"), "{told}");
    mesh.stop().await.unwrap();
}

/// `--tail` while the job runs, then what it writes later, and `--tail` after its end.
#[deadline::test]
async fn the_last_lines_are_enough_and_nothing_after_them_is_lost() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let script = "seq 100000; read go; seq 100001 100003";
    let mut run = alpha
        .gpuvine(&["run", "-q", "--", "sh", "-c", script])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(run.stdout.take().unwrap()).lines();
    while output.next_line().await.unwrap().unwrap() != "100000" {}
    let id = alpha.until("the job is there", |view| Some(view.jobs.first()?.id.clone()));
    let id = id.await.unwrap();
    let tail = async |lines| text(&gpuvine(alpha, &["logs", "-n", lines, &id], b"").await.stdout);
    assert_eq!(tail("2").await, "99999\n100000\n");
    assert_eq!(tail("0").await, "");
    let mut follow = alpha
        .gpuvine(&["logs", "-f", "--tail", "1", &id])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut followed = BufReader::new(follow.stdout.take().unwrap()).lines();
    assert_eq!(followed.next_line().await.unwrap().unwrap(), "100000");
    run.stdin.take().unwrap().write_all(b"go\n").await.unwrap();
    for line in ["100001", "100002", "100003"] {
        assert_eq!(followed.next_line().await.unwrap().unwrap(), line);
    }
    assert_eq!(followed.next_line().await.unwrap(), None);
    assert!(follow.wait().await.unwrap().success());
    while output.next_line().await.unwrap().is_some() {}
    assert!(run.wait().await.unwrap().success());
    assert_eq!(tail("2").await, "100002\n100003\n");
    let since = async |time| {
        text(&gpuvine(alpha, &["logs", "-n", "1", "--since", time, &id], b"").await.stdout)
    };
    assert_eq!(since("1h").await, "100003\n");
    assert_eq!(since("0s").await, "", "nothing was written after its end");
    mesh.stop().await.unwrap();
}
