//! Processes that use GPUs before gpuvine is there, and become jobs.

use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::{GpuStatus, JobStatus, JobView};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use crate::nodes::supervisor::supervisor_of;
use crate::security::isolation::isolated;
use crate::support::{all_free, code, gpuvine, mesh, program, skipped, text};

/// A program whose child uses GPU 0 of a node with two, and the child. Both have its output open.
async fn busy() -> (Mesh, Child, Pid) {
    let mut mesh = Mesh::empty().unwrap();
    let mut shell = Command::new("sh");
    let shell = shell.args(["-c", "sleep 1001 & echo $!; wait"]).stdout(Stdio::piped());
    let mut shell = shell.kill_on_drop(true).spawn().unwrap();
    let mut pid = [0; 16];
    let len = shell.stdout.as_mut().unwrap().read(&mut pid).await.unwrap();
    let pid = text(&pid[..len]).trim().parse().unwrap();
    let processes = mesh.root().join("alpha/simulated-processes");
    std::fs::create_dir(processes.parent().unwrap()).unwrap();
    std::fs::write(&processes, format!("0 {pid} 21504\n")).unwrap();
    mesh.add(&program(), "alpha", &["--gpus", "sim:2xA100-80G"]).await.unwrap();
    mesh.settle().await.unwrap();
    mesh.nodes[0].until("GPU 0 is busy", |view| is(view, GpuStatus::Busy)).await.unwrap();
    (mesh, shell, Pid::from_raw(pid).unwrap())
}

/// Whether GPU 0 has this state, and the other one is free.
fn is(view: &View, state: GpuStatus) -> Option<()> {
    let states = view.gpus.iter().map(|gpu| gpu.state);
    states.eq([state, GpuStatus::Free]).then_some(())
}

async fn refused(node: &Node, pid: u32, why: &str) {
    let output = gpuvine(node, &["adopt", &pid.to_string()], b"").await;
    let told = text(&output.stderr);
    assert!(code(&output) == 1 && told.contains(why), "{told}");
}

/// A lab that moves to gpuvine has programs that run for days.
#[deadline::test]
#[ignore = "slow"]
async fn a_process_that_uses_a_gpu_becomes_a_job_without_a_restart() {
    let (mut mesh, mut shell, child) = busy().await;
    let (alpha, pid) = (&mut mesh.nodes[0], shell.id().unwrap());
    let output = gpuvine(alpha, &["adopt", "--name", "old", &pid.to_string()], b"").await;
    let (job, told) = (text(&output.stdout), text(&output.stderr));
    assert!(told.contains(&format!("process {pid} is now job {}", job.trim())), "{told}");
    alpha.until("it has its GPU", |view| is(view, GpuStatus::Leased)).await.unwrap();
    refused(alpha, pid, &format!("GPU 0 already belongs to job {} (old)", job.trim())).await;
    let which = ["run", "-q", "--", "sh", "-c", "echo $CUDA_VISIBLE_DEVICES"];
    assert_eq!(text(&gpuvine(alpha, &which, b"").await.stdout), "1\n");
    let told = alpha.output(&["show", "old"]).await.unwrap();
    assert!(
        told.contains(&format!("process {pid}, "))
            && told.contains("    sh -c")
            && told.contains("GPU 0 (simulated A100"),
        "{told}"
    );
    let told = text(&gpuvine(alpha, &["logs", "old"], b"").await.stderr);
    assert!(told.contains("its output goes where it went before"), "{told}");
    // Its supervisor is not isolated, so nothing may be started there.
    let entered = gpuvine(alpha, &["exec", "old", "--", "id"], b"").await;
    assert!(
        text(&entered.stderr).contains("shell and exec do not work in adopted jobs"),
        "{entered:?}"
    );

    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    alpha
        .until("the next daemon finds it", |view| {
            let job = view.jobs.iter().find(|job| job.name == "old")?;
            let runs = job.state == JobStatus::Running && job.reason.is_none();
            is(view, GpuStatus::Leased).filter(|()| runs)
        })
        .await
        .unwrap();

    alpha.output(&["submit", "--gpus=2", "--name=next", "--", "true"]).await.unwrap();
    // Somebody looks at the GPUs just before: then the next job got one that was in use.
    alpha.client().live_gpus().await.unwrap();
    shell.kill().await.unwrap();
    let ended = gpuvine(alpha, &["wait", "old"], b"").await;
    assert_eq!(code(&ended), 1, "{ended:?}");
    let told = alpha.output(&["why", "old"]).await.unwrap();
    assert!(told.contains("only the program that started it knows how"), "{told}");
    // Its child continues.
    alpha
        .until("GPU 0 is busy again", |view| {
            let next = view.jobs.iter().find(|job| job.name == "next")?;
            is(view, GpuStatus::Busy).filter(|()| next.state == JobStatus::Waiting)
        })
        .await
        .unwrap();
    kill_process(child, Signal::KILL).unwrap();
    std::fs::remove_file(alpha.dir.join("simulated-processes")).unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", "next"], b"").await), 0);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn cancelling_an_adopted_process_ends_all_that_it_has_started() {
    let (mesh, shell, _) = busy().await;
    let alpha = &mesh.nodes[0];
    alpha.output(&["adopt", &shell.id().unwrap().to_string()]).await.unwrap();
    alpha.output(&["cancel", "sh"]).await.unwrap();
    // Both have closed their output.
    shell.wait_with_output().await.unwrap();
    std::fs::remove_file(alpha.dir.join("simulated-processes")).unwrap();
    alpha
        .until("it is cancelled, and its GPU free", |view| {
            let job = view.jobs.iter().find(|job| job.name == "sh")?;
            all_free(view).filter(|()| job.state == JobStatus::Cancelled)
        })
        .await
        .unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_process_that_cannot_become_a_job_is_refused_with_the_reason() {
    let alone = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &alone.nodes[0];
    let mut other = Command::new("sleep");
    let mut other = other.arg("1001").kill_on_drop(true).spawn().unwrap();
    let pid = other.id().unwrap();
    refused(alpha, pid, "the process uses no GPU").await;
    // Before the fix, an old reading was the reason for another refusal.
    std::fs::write(alpha.dir.join("simulated-processes"), format!("0 {pid} 21504\n")).unwrap();
    alpha.output(&["adopt", "--name", "new", &pid.to_string()]).await.unwrap();
    std::fs::remove_file(alpha.dir.join("simulated-processes")).unwrap();
    alpha.output(&["cancel", "new"]).await.unwrap();
    other.wait().await.unwrap();
    alpha.until("its GPU is free", all_free).await.unwrap();
    let mut other = Command::new("sleep");
    let mut other = other.arg("1001").kill_on_drop(true).spawn().unwrap();
    let pid = other.id().unwrap();
    refused(alpha, std::process::id(), "has started the daemon").await;
    refused(alpha, alpha.pid().unwrap(), "this is the gpuvine daemon").await;
    let mut task = alpha.gpuvine(&["run", "-q", "--", "cat"]);
    let task = task.stdin(Stdio::piped()).spawn().unwrap();
    let is_task = |job: &JobView| job.name == "cat" && job.state == JobStatus::Running;
    let runs = |view: &View| view.jobs.iter().any(is_task).then_some(());
    alpha.until("it runs", runs).await.unwrap();
    let supervisor = supervisor_of(alpha).as_raw_nonzero().get().cast_unsigned();
    refused(alpha, supervisor, "already belongs to a job").await;
    drop(task);
    alone.stop().await.unwrap();

    if !rustix::process::geteuid().is_root() {
        return skipped("a process of another user: only root can start one");
    }
    let of_somebody = isolated(false).await;
    refused(&of_somebody.nodes[0], pid, "belongs to another user").await;
    other.kill().await.unwrap();
    refused(&of_somebody.nodes[0], pid, "there is no process").await;
    of_somebody.stop().await.unwrap();
}
