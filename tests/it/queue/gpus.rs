//! GPUs that other programs use, GPU load, and how `--node` selects a node.

use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::{GpuStatus, JobStatus, NodeStatus};

use crate::support::{Fifo, LOOPBACK, all_free, code, gpuvine, mesh, program, text};

/// Before the fix, three of three jobs got GPU 0, which had only 0.6 GiB free, although GPU 1 was
/// idle for one of them.
#[deadline::test]
#[ignore = "slow"]
async fn a_gpu_that_another_program_uses_is_shown_and_not_given_to_a_task() {
    let mut mesh = Mesh::empty().unwrap();
    let mut other = tokio::process::Command::new("sleep");
    let mut other = other.arg("1000").kill_on_drop(true).spawn().unwrap();
    let pid = other.id().unwrap();
    let processes = mesh.root().join("alpha/simulated-processes");
    std::fs::create_dir(processes.parent().unwrap()).unwrap();
    std::fs::write(&processes, format!("0 {pid} 21504\n")).unwrap();
    mesh.add(&program(), "alpha", &["--gpus", "sim:2xA100-80G"]).await.unwrap();
    mesh.add(&program(), "beta", &["--gpus", "none"]).await.unwrap();
    mesh.settle().await.unwrap();
    let beta = &mesh.nodes[1];
    beta.until("GPU 0 is busy, and says why", |view| {
        let gpu = view.gpus.first().filter(|gpu| gpu.state == GpuStatus::Busy)?;
        let process = gpu.processes.first()?;
        (process.pid == Some(pid) && process.memory_bytes == Some(21 << 30)).then_some(())
    })
    .await
    .unwrap();

    let which = ["run", "-q", "--", "sh", "-c", "echo $CUDA_VISIBLE_DEVICES"];
    assert_eq!(text(&gpuvine(beta, &which, b"").await.stdout), "1\n");
    // A simulated GPU has no utilization until its job has released it.
    let is_released = |view: &View| (view.gpus.get(1)?.state == GpuStatus::Free).then_some(());
    beta.until("GPU 1 is free again", is_released).await.unwrap();
    // GPU load is available on every node.
    let gpus = beta.client().live_gpus().await.unwrap();
    let figures = gpus.iter().map(|gpu| (gpu.memory_free_bytes, gpu.utilization));
    let wanted = [(Some(59 << 30), Some(99)), (Some(80 << 30), Some(0))];
    assert_eq!(figures.collect::<Vec<_>>(), wanted);
    let board = beta.output(&["gpus"]).await.unwrap();
    assert!(board.contains(&format!("sleep (pid {pid}) run by ")), "{board}");

    // A job that needs both GPUs waits until the program has ended.
    let both = ["run", "-q", "--gpus", "2", "--", "true"];
    let mut both = beta.gpuvine(&both).stdin(Stdio::null()).spawn().unwrap();
    beta.until("it waits", |view| {
        view.jobs.iter().find(|job| job.state == JobStatus::Waiting).map(drop)
    })
    .await
    .unwrap();
    other.kill().await.unwrap();
    // In a container, the node cannot tell whether a process outside has ended.
    std::fs::remove_file(&processes).unwrap();
    assert!(both.wait().await.unwrap().success());
    mesh.stop().await.unwrap();
}

/// skypilot#3742, ray#31451: the next job got the GPU while it was still in use.
#[deadline::test]
async fn a_gpu_is_free_only_when_no_process_of_its_job_is_left() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let end = Fifo::new(mesh.root().join("end"));
    let script = "trap '' TERM; read line < $0 &";
    let run = ["run", "-d", "--", "sh", "-c", script, end.path.to_str().unwrap()];
    assert_eq!(code(&gpuvine(alpha, &run, b"").await), 0);
    let draining =
        |view: &View| view.gpus.iter().find(|gpu| gpu.state == GpuStatus::Draining)?.why.clone();
    let why = alpha.until("the command has ended", draining).await.unwrap();
    assert_eq!(why, "processes of its task are still ending");
    std::fs::write(&end.path, "\n").unwrap();
    alpha.until("the GPU is free", all_free).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Before the fix, `--node alpha --gpus 4` was compared with other nodes; a node that may only
/// submit jobs was `guest` in one place and `draining` in another; and a node whose name was the id
/// of another made `--node` ambiguous.
#[deadline::test]
async fn a_node_is_meant_by_its_id_first_and_compared_with_no_other() {
    let mut mesh = Mesh::empty().unwrap();
    mesh.add(&program(), "alpha", &["--gpus", "sim:1xA100-80G"]).await.unwrap();
    mesh.add(&program(), "beta", &["--gpus", "sim:2xA100-80G"]).await.unwrap();
    let id = mesh.nodes[0].client().status().await.unwrap().node;
    let ticket = mesh.nodes[0].output(&["invite", "--role", "submit"]).await.unwrap();
    let arguments = ["--listen", LOOPBACK, "--no-mdns"];
    let mut guest = Node::anywhere(&program(), mesh.root(), &id, &arguments);
    guest.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(guest);
    mesh.settle().await.unwrap();
    let guest = &mesh.nodes[2];
    let state = guest
        .until("it knows what it is", |view| {
            let node = view.nodes.iter().find(|node| node.me && node.state == NodeStatus::Guest)?;
            (view.status.state == node.state).then_some(())
        })
        .await;
    state.unwrap();
    let there = ["run", "-q", "--node", &id, "--", "sh", "-c", "echo $GPUVINE_NODE"];
    let output = gpuvine(guest, &there, b"").await;
    assert_eq!(text(&output.stdout), "alpha\n", "{}", text(&output.stderr));

    let output =
        gpuvine(guest, &["run", "--node", "alpha", "--gpus", "4", "--", "true"], b"").await;
    let told = text(&output.stderr);
    assert_eq!(code(&output), 1);
    assert!(told.contains("alpha does not have 4 GPUs; it has 1"), "{told}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_task_is_told_the_maker_and_the_capability_of_simulated_gpus() {
    let mesh = mesh(&[("alpha", "sim:1xV100-16G,1xRTX5090-32G,1xRadeon7900-24G")]).await;
    let script = "echo ${GPUVINE_GPU_MAKER-none} ${GPUVINE_GPU_CAPABILITY-none}";
    let cases = [
        ("--gpu-model=V100", "nvidia 7.0\n"),
        ("--gpu-cap=12.0", "nvidia 12.0\n"),
        ("--gpu-model=Radeon", "amd none\n"),
        ("--gpus=0", "none none\n"),
    ];
    for (option, wanted) in cases {
        let run = ["run", "-q", option, "--", "sh", "-c", script];
        assert_eq!(mesh.nodes[0].output(&run).await.unwrap(), wanted);
    }
    mesh.stop().await.unwrap();
}
