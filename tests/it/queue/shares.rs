//! Jobs that share a GPU by its memory, with a fake of NVIDIA's driver.

use std::path::Path;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, PATIENCE, Program};
use fake_nvml::{FakeNvml, Gpu, Process, Scenario};
use gpuvine::api::{GpuStatus, JobStatus};

use crate::support::{code, gpuvine, program, text};

/// A node with one GPU of 80 GiB.
async fn mesh(program: &Program) -> (Mesh, FakeNvml) {
    let mut mesh = Mesh::empty().unwrap();
    let scenario = Scenario::new([Gpu::new("GPU-a")]);
    let driver = mesh.add_with_driver(program, "alpha", &scenario).await.unwrap();
    mesh.settle().await.unwrap();
    (mesh, driver)
}

/// Submits a job that runs until it is cancelled. Before a fix, one that named another task could
/// use as much memory as it wanted. Without root, its node has to believe it.
async fn submit(node: &Node, name: &str, options: &[&str]) {
    let start = ["submit", "--no-upload", "--name", name];
    let lies = if rustix::process::geteuid().is_root() { "GPUVINE_TASK=x" } else { "A=b" };
    let line = [&start[..], options, &["--", "env", lies, "sleep", "1000"]].concat();
    let output = gpuvine(node, &line, b"").await;
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// Runs a command until it prints this. Each time, the daemon asks the driver.
async fn until(node: &Node, line: &[&str], wanted: &str) {
    let mut told = String::new();
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let asking = async {
        while !told.contains(wanted) {
            ticks.tick().await;
            node.client().live_gpus().await.unwrap();
            told = node.output(line).await.unwrap();
        }
    };
    let seen = tokio::time::timeout(PATIENCE, asking).await;
    assert!(seen.is_ok(), "{line:?} never says `{wanted}`, but: {told}");
}

/// A process that uses so much memory of a GPU.
fn uses(pid: u32, gib: u64) -> Process {
    Process { pid, mib: Some(gib << 10), graphics: false }
}

/// The process id of a job's command.
fn pid_of(job: &str) -> u32 {
    let wanted = format!("GPUVINE_JOB_NAME={job}\0sleep\x001000");
    let words = |pid: &Path| {
        let read = |file| std::fs::read(pid.join(file)).unwrap_or_default();
        let (environment, line) = (read("environ"), read("cmdline"));
        let name =
            environment.split(|byte| *byte == 0).find(|it| it.starts_with(b"GPUVINE_JOB_NAME="));
        format!("{}\0{}", text(name.unwrap_or_default()), text(&line).trim_end_matches('\0'))
    };
    let processes = std::fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().path());
    let found = processes.into_iter().find(|pid| words(pid) == wanted).unwrap();
    found.file_name().unwrap().to_str().unwrap().parse().unwrap()
}

const SHARE: [&str; 3] = ["--share", "--gpu-mem", "24G"];

#[deadline::test]
async fn three_jobs_share_a_gpu_and_a_fourth_waits_until_one_has_ended() {
    let (mesh, driver) = mesh(&program()).await;
    let alpha = &mesh.nodes[0];
    for name in ["share-1", "share-2", "share-3", "share-4"] {
        submit(alpha, name, &SHARE).await;
    }
    until(alpha, &["why", "share-4"], "with 24 GiB free for sharing:\n  alpha has 0 of 1 GPU free")
        .await;
    submit(alpha, "whole", &[]).await;
    until(alpha, &["why", "whole"], "alpha has 0 of 1 GPU free").await;
    for line in [&["gpus"][..], &["nodes"]] {
        until(alpha, line, "72 GiB of 80 GiB shared by 3 tasks").await;
    }
    until(alpha, &["show", "share-1"], "24 GiB of it, not enforced").await;
    let gpu = alpha.client().live_gpus().await.unwrap().remove(0);
    let shares: Vec<_> = gpu.shares.iter().map(|share| share.memory_bytes >> 30).collect();
    assert_eq!((gpu.state, shares), (GpuStatus::Leased, vec![24; 3]));

    // One uses more than its share.
    let greedy = Gpu { processes: vec![uses(pid_of("share-1"), 30)], ..Gpu::new("GPU-a") };
    driver.play(&Scenario::new([greedy])).unwrap();
    let excess = "uses 30 GiB of GPU memory, more than its share of 24 GiB";
    for line in [&["why", "share-1"][..], &["show", "share-1"], &["jobs"], &["gpus"]] {
        until(alpha, line, excess).await;
    }

    alpha.output(&["cancel", "share-2"]).await.unwrap();
    until(alpha, &["show", "share-4"], "running").await;
    for name in ["share-1", "share-3", "share-4"] {
        until(alpha, &["why", "whole"], "waits").await;
        alpha.output(&["cancel", name]).await.unwrap();
    }
    until(alpha, &["show", "whole"], "running").await;
    alpha.output(&["cancel", "whole"]).await.unwrap();
    let refused = gpuvine(alpha, &["run", "--share", "-G1", "-N2", "--", "true"], b"").await;
    let told = text(&refused.stderr);
    assert!(code(&refused) == 1 && told.contains("must say how much"), "{told}");
    mesh.stop().await.unwrap();
}

/// gpustack#6044, HAMi#1069: a GPU that an outside process used was given out.
#[deadline::test]
#[ignore = "slow"]
async fn other_programs_count_with_what_they_use_and_a_job_over_its_share_is_ended() {
    let strict = Program {
        path: "/usr/bin/env".into(),
        prefix: vec!["GPUVINE_END_OVER_SHARE=true".into(), program().path.into()],
    };
    let (mesh, driver) = mesh(&strict).await;
    let alpha = &mesh.nodes[0];
    let play = |processes| {
        driver.play(&Scenario::new([Gpu { processes, ..Gpu::new("GPU-a") }])).unwrap();
    };
    submit(alpha, "first", &SHARE).await;
    until(alpha, &["show", "first"], "running").await;
    let mut other = tokio::process::Command::new("sleep");
    let mut other = other.arg("1001").kill_on_drop(true).spawn().unwrap();
    let foreign = uses(other.id().unwrap(), 40);
    play(vec![foreign]);
    until(alpha, &["gpus"], "programs that gpuvine did not start use 40 GiB").await;
    submit(alpha, "second", &SHARE).await;
    until(alpha, &["why", "second"], "waits for 1 GPU").await;

    // It starts when the other program has ended, without a restart.
    other.kill().await.unwrap();
    play(Vec::new());
    until(alpha, &["show", "second"], "running").await;
    play(vec![uses(pid_of("first"), 25), uses(pid_of("second"), 24)]);
    let why = "ended by its node: it uses 25 GiB of GPU memory, more than its share of 24 GiB";
    until(alpha, &["show", "first"], why).await;
    let jobs = alpha.client().jobs(true).await.unwrap();
    let states =
        ["first", "second"].map(|name| jobs.iter().find(|job| job.name == name).unwrap().state);
    assert_eq!(states, [JobStatus::Failed, JobStatus::Running]);
    alpha.output(&["cancel", "second"]).await.unwrap();
    mesh.stop().await.unwrap();
}
