//! Large projects and data go from the user's folder to the node, without a copy on the way.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStderr};

use crate::files::{files_in, project, run};
use crate::live::mesh::{Mesh, Node};
use crate::support::{Fifo, all_free, code, mesh, text};

const BYTES: u64 = 65_000_000;

async fn large_project() -> (Mesh, PathBuf) {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("laptop", "none")]).await;
    let root = project(&mesh, "project", &[("train.py", "first\n"), ("set/weights", "")]);
    File::create(root.join("set/weights")).unwrap().set_len(BYTES).unwrap();
    (mesh, root)
}

/// Lets a job hold the only GPU, until it is cancelled by the name `other`.
async fn occupy(mesh: &Mesh) {
    let started = Fifo::new(mesh.root().join("started"));
    let script = format!("echo > {}; exec sleep 1000", started.path.display());
    let line = ["submit", "-G1", "-Jother", "--no-upload", "--", "sh", "-c", &script];
    mesh.nodes[0].output(&line).await.unwrap();
    started.written().await;
}

/// Starts a job that reads the project, and returns when the command says that it sends directly.
async fn begin(laptop: &Node, root: &Path, options: &[&str]) -> (Child, BufReader<ChildStderr>) {
    let script = ["--", "sh", "-c", "cat train.py; wc -c < set/weights; cat"];
    let mut run = laptop.gpuvine(&[&["run", "-G1"], options, &script].concat());
    run.current_dir(root).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut job = run.spawn().unwrap();
    let mut stderr = BufReader::new(job.stderr.take().unwrap());
    read_until(&mut stderr, ": sending ").await;
    (job, stderr)
}

async fn read_until(stderr: &mut BufReader<ChildStderr>, words: &str) {
    let mut told = String::new();
    while !told.contains(words) {
        assert_ne!(stderr.read_line(&mut told).await.unwrap(), 0, "{told}");
    }
}

async fn assert_has_submitted_files(job: Child) {
    assert_eq!(text(&job.wait_with_output().await.unwrap().stdout), format!("first\n{BYTES}\n"));
}

#[deadline::test]
#[ignore = "slow"]
async fn an_edit_during_the_transfer_reaches_only_the_next_job() {
    let (mesh, root) = large_project().await;
    let laptop = &mesh.nodes[1];
    let refused = run(laptop, &root, &["--upload-max=1MB", "--", "true"]).await;
    assert!(text(&refused.stderr).contains("more than the limit"), "{refused:?}");
    let (job, _stderr) = begin(laptop, &root, &[]).await;
    fs::write(root.join("train.py"), "second\n").unwrap();
    assert_has_submitted_files(job).await;
    // Only the edit counts as new, also for the node of the user.
    for (node, told) in [("alpha", " 1 file, 7 B (1 unchanged)"), ("laptop", "")] {
        let line = ["--node", node, "--upload-max=1MB", "--", "cat", "train.py"];
        let next = run(laptop, &root, &line).await;
        assert_eq!((code(&next), text(&next.stdout)), (0, "second\n".into()), "{next:?}");
        assert!(text(&next.stderr).contains(told), "{next:?}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_daemon_takes_a_copy_for_a_job_that_has_to_wait() {
    for (options, manifests) in [(&[][..], 1), (&["--data", "set"], 2)] {
        let (mesh, root) = large_project().await;
        let [alpha, laptop] = &mesh.nodes[..] else { panic!() };
        occupy(&mesh).await;
        let (job, _stderr) = begin(laptop, &root, options).await;
        while files_in(&laptop.dir.join("files/manifests")).len() < manifests {
            laptop.output(&["status"]).await.unwrap();
        }
        fs::remove_file(root.join("set/weights")).unwrap();
        alpha.output(&["cancel", "other"]).await.unwrap();
        assert_has_submitted_files(job).await;
        mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_transfer_outlives_a_restart_of_the_daemon() {
    let (mut mesh, root) = large_project().await;
    let (job, _stderr) = begin(&mesh.nodes[1], &root, &[]).await;
    while files_in(&mesh.nodes[0].dir.join("files/contents")).is_empty() {
        mesh.nodes[0].client().status().await.unwrap();
    }
    mesh.nodes[1].kill().await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    assert_has_submitted_files(job).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_whose_large_file_changes_on_the_way_runs_once_with_all_its_input() {
    for (options, has_to_wait) in [(&[][..], false), (&["--data", "set"], false), (&[], true)] {
        let (mesh, root) = large_project().await;
        let [alpha, laptop] = &mesh.nodes[..] else { panic!() };
        if has_to_wait {
            occupy(&mesh).await;
        }
        let (mut job, mut stderr) = begin(laptop, &root, options).await;
        fs::write(root.join("set/weights"), "short").unwrap();
        job.stdin.take().unwrap().write_all(b"input").await.unwrap();
        read_until(&mut stderr, "submitting the job again").await;
        if has_to_wait {
            alpha.output(&["cancel", "other"]).await.unwrap();
        }
        let output = job.wait_with_output().await.unwrap();
        assert_eq!((code(&output), text(&output.stdout)), (0, "first\n5\ninput".into()));
        mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_that_is_submitted_again_gets_no_later_code() {
    let (mesh, root) = large_project().await;
    fs::write(root.join("train.py"), "first").unwrap();
    let (job, mut stderr) = begin(&mesh.nodes[1], &root, &[]).await;

    let weights = File::create(root.join("set/weights")).unwrap();
    read_until(&mut stderr, "submitting the job again").await;
    fs::write(root.join("train.py"), "second").unwrap();
    drop(weights);

    read_until(&mut stderr, "the job has not run: train.py was edited since its submission").await;
    let output = job.wait_with_output().await.unwrap();
    assert_eq!((output.status.success(), text(&output.stdout)), (false, String::new()));
    mesh.stop().await.unwrap();
}

/// The node closes the stream at the changed file, while the command is still sending the next.
#[deadline::test]
#[ignore = "slow"]
async fn a_change_in_place_in_the_middle_of_the_transfer_is_noticed() {
    let (mesh, root) = large_project().await;
    File::create(root.join("set/weights-2")).unwrap().set_len(BYTES + 1).unwrap();
    let (job, mut stderr) = begin(&mesh.nodes[1], &root, &[]).await;
    let weights = File::options().write(true).open(root.join("set/weights")).unwrap();
    weights.write_all_at(b"x", BYTES - 1).unwrap();
    drop(weights);
    read_until(&mut stderr, "`set/weights` has changed meanwhile; submitting the job again").await;
    assert_has_submitted_files(job).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_suspended_command_frees_its_gpu_and_continues_later() {
    let (mesh, root) = large_project().await;
    let [alpha, laptop] = &mesh.nodes[..] else { panic!() };
    let (job, _stderr) = begin(laptop, &root, &["-Jlarge"]).await;
    while files_in(&alpha.dir.join("files/contents")).is_empty() {
        alpha.client().status().await.unwrap();
    }
    let pid = Pid::from_raw(job.id().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();

    alpha.until("the GPU is free", all_free).await.unwrap();
    let mut seen = 0;
    while !laptop.output(&["why", "large"]).await.unwrap().contains("is suspended") {
        seen = laptop.client().changes(seen).await.unwrap();
    }
    alpha.output(&["run", "-G1", "true"]).await.unwrap();

    kill_process(pid, Signal::CONT).unwrap();
    assert_has_submitted_files(job).await;
    mesh.stop().await.unwrap();
}
