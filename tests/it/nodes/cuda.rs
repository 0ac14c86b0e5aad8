//! Nodes on which NVML works and CUDA does not, and what else the first real GPU needs.

use std::fs;
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node};
use fake_nvml::{Gpu, Scenario, code as nvml};
use gpuvine::api::{GpuStatus, GpuView};
use test_support::port;

use crate::network::lan::lan;
use crate::nodes::nvml::{mesh, states, until};
use crate::support::host::Host;
use crate::support::{all_free, code, gpuvine, program, text};

fn working() -> Scenario {
    Scenario::new([Gpu::numbered(0)])
}

/// The Fabric Manager does not run.
fn without_cuda() -> Scenario {
    Scenario { gpus: working().gpus, ..Scenario::failing("cuInit", 802) }
}

fn is_broken_by(why: &str) -> impl Fn(&[GpuView]) -> bool {
    move |gpus| gpus.iter().any(|gpu| gpu.why.as_ref().is_some_and(|it| it.contains(why)))
}

#[deadline::test]
#[ignore = "slow"]
async fn a_node_without_cuda_gets_no_jobs_until_it_works() {
    let (mut mesh, driver) = mesh(&without_cuda(), &program()).await;
    mesh.add(&program(), "beta", &["--gpus", "sim:1xT4-16G"]).await.unwrap();
    mesh.settle().await.unwrap();
    let alpha = &mesh.nodes[0];
    until(alpha, "it says why", is_broken_by("system not yet initialized")).await;
    let runs = [(); 4].map(|()| alpha.output(&["run", "-q", "--", "printenv", "GPUVINE_NODE"]));
    assert_eq!(futures::future::try_join_all(runs).await.unwrap(), ["beta\n"; 4]);
    driver.play(&working()).unwrap();
    until(alpha, "it is free", |gpus| states(gpus) == [GpuStatus::Free; 2]).await;
    mesh.stop().await.unwrap();
}

/// The daemon's own NVML goes on working after an update: only a new process fails.
#[deadline::test]
#[ignore = "slow"]
async fn a_new_driver_package_takes_the_gpus_away_until_the_driver_is_reloaded() {
    let (mesh, driver) = mesh(&working(), &program()).await;
    let alpha = &mesh.nodes[0];
    until(alpha, "it is free", |gpus| states(gpus) == [GpuStatus::Free]).await;
    let updated = Scenario::failing("nvmlInit", nvml::DRIVER_UPDATED);
    driver.install(&Scenario { gpus: working().gpus, ..updated }).unwrap();
    until(alpha, "it says why", is_broken_by("the NVIDIA driver was updated")).await;

    // A reload needs that no process has the driver open.
    assert!(driver.is_open_in(alpha.pid().unwrap()));
    alpha.output(&["drain"]).await.unwrap();
    until(alpha, "it is closed", |_| !driver.is_open_in(alpha.pid().unwrap())).await;
    driver.play(&working()).unwrap();
    alpha.output(&["undrain"]).await.unwrap();
    alpha.output(&["run", "--", "true"]).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_first_job_that_fails_for_lack_of_cuda_is_the_last_one() {
    let (mesh, driver) = mesh(&working(), &program()).await;
    let alpha = &mesh.nodes[0];
    let mut first = alpha.gpuvine(&["run", "--", "sh", "-c", "read x; exit 3"]);
    let first = first.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until(alpha, "it is leased", |gpus| states(gpus) == [GpuStatus::Leased]).await;
    let witness = mesh.root().join("witness");
    let line = ["submit", "--name=next", "--", "touch", witness.to_str().unwrap()];
    alpha.output(&line).await.unwrap();
    driver.play(&without_cuda()).unwrap();
    let told = text(&first.wait_with_output().await.unwrap().stderr);
    assert!(told.contains("CUDA does not start"), "{told}");
    alpha
        .until("it says why", |view| is_broken_by("CUDA")(&view.gpus).then_some(()))
        .await
        .unwrap();
    assert!(!witness.exists());
    driver.play(&working()).unwrap();
    until(alpha, "it works", |gpus| states(gpus) != [GpuStatus::Broken]).await;
    alpha.output(&["wait", "next"]).await.unwrap();
    assert!(witness.exists());
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_gpu_that_did_not_open_at_the_start_is_offered_when_it_does() {
    let closed = Gpu { fails_to_open: true, ..Gpu::numbered(0) };
    let (mesh, driver) = mesh(&Scenario::new([closed, Gpu::numbered(1)]), &program()).await;
    let alpha = &mesh.nodes[0];
    until(alpha, "one is free", |gpus| states(gpus) == [GpuStatus::Broken, GpuStatus::Free]).await;
    driver.play(&Scenario::new([0, 1].map(Gpu::numbered))).unwrap();
    until(alpha, "both are free", |gpus| states(gpus) == [GpuStatus::Free; 2]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_first_job_waits_for_a_driver_that_starts_slowly() {
    let mut mesh = Mesh::empty().unwrap();
    let path = mesh.root().join("lock");
    let lock = fs::File::create(&path).unwrap();
    lock.lock().unwrap();
    let slow = Scenario { start_lock: Some(path.display().to_string()), ..working() };
    mesh.add_with_driver(&program(), "alpha", &slow).await.unwrap();
    let alpha = &mesh.nodes[0];
    alpha.output(&["submit", "--name=first", "--", "true"]).await.unwrap();

    // A later reading that takes so long counts as hung.
    alpha.output(&["run", "-G0", "--begin", "+12s", "--", "true"]).await.unwrap();
    lock.unlock().unwrap();
    alpha.output(&["wait", "first"]).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_gpu_that_is_gone_after_a_restart_is_shown_until_it_is_replaced_or_forgotten() {
    let with =
        |numbers: &[u8]| Scenario::new(Vec::from_iter(numbers.iter().copied().map(Gpu::numbered)));
    let (mut mesh, driver) = mesh(&with(&[0, 1, 2]), &program()).await;
    let alpha = &mut mesh.nodes[0];
    until(alpha, "all are free", |gpus| states(gpus) == [GpuStatus::Free; 3]).await;
    let restart = async |alpha: &mut Node, numbers: &[u8], expected: &[GpuStatus]| {
        alpha.leave().await.unwrap();
        driver.play(&with(numbers)).unwrap();
        alpha.start(None).await.unwrap();
        until(alpha, "the GPUs are known", |gpus| states(gpus) == expected).await
    };

    let one_missing = [GpuStatus::Free, GpuStatus::Free, GpuStatus::Broken];
    for _ in 0..2 {
        let gpus = restart(alpha, &[0, 2], &one_missing).await;
        assert_eq!(gpus[2].uuid, Gpu::numbered(1).uuid);
    }
    let nodes = alpha.output(&["nodes"]).await.unwrap();
    assert!(nodes.contains("1 of 3 GPUs missing"), "{nodes}");
    let advice = text(&gpuvine(alpha, &["doctor"], b"").await.stdout);
    assert!(
        advice.contains("is missing since a restart") && advice.contains("known-gpus"),
        "{advice}"
    );

    restart(alpha, &[0, 7, 2], &[GpuStatus::Free; 3]).await;
    restart(alpha, &[0, 2], &one_missing).await;
    fs::remove_file(alpha.dir.join("known-gpus")).unwrap();
    restart(alpha, &[0, 2], &[GpuStatus::Free; 2]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn gpus_are_offered_if_cuda_starts_on_each_alone() {
    let wsl = Scenario { needs_single_gpu: true, ..Scenario::new([0, 1].map(Gpu::numbered)) };
    let (mesh, _driver) = mesh(&wsl, &program()).await;
    until(&mesh.nodes[0], "both are free", |gpus| states(gpus) == [GpuStatus::Free; 2]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn cuda_is_tried_as_the_user_of_tasks_unless_the_check_is_off() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    let _driver = host.add_driver("var/lib/gpuvine", &Scenario { needs_root: true, ..working() });
    let wait =
        "gpuvine start --new; until gpuvine gpus | grep 'no CUDA-capable'; do sleep 0.1; done";
    host.run_as("root", wait).await;
    let off = "echo 'check_cuda = false' >> /var/lib/gpuvine/config.toml
        gpuvine start --restart; gpuvine run -- true";
    host.run_as("root", off).await;
}

#[deadline::test]
async fn tasks_get_the_variables_of_their_node_and_can_lock_memory() {
    let mut mesh = Mesh::empty().unwrap();
    let dir = mesh.root().join("alpha");
    fs::create_dir(&dir).unwrap();
    let settings = "task_env = { PATH = '/opt/conda/bin:/usr/bin:/bin', CUDA_HOME = '/opt/cuda' }";
    fs::write(dir.join("config.toml"), settings).unwrap();
    let mut limited = program();
    let program = std::mem::replace(&mut limited.path, "sh".into());
    limited.prefix = vec!["-c".into(), "ulimit -Sl 0; exec \"$0\" \"$@\"".into(), program.into()];
    mesh.add(&limited, "alpha", &["--gpus", "sim:1xT4-16G"]).await.unwrap();
    let alpha = &mesh.nodes[0];
    alpha.until("it has its GPU", all_free).await.unwrap();
    let script = "echo ${PATH%%:*} $CUDA_HOME; [ $(ulimit -Sl) = $(ulimit -Hl) ]";
    let output = gpuvine(alpha, &["run", "-q", "--", "sh", "-c", script], b"").await;
    assert_eq!((code(&output), &*text(&output.stdout)), (0, "/opt/conda/bin /opt/cuda\n"));
    mesh.stop().await.unwrap();
}

/// Without the variable, NCCL announces the first interface, such as the LAN of a node on a VPN.
#[deadline::test]
#[ignore = "slow"]
async fn nccl_is_told_the_interface_on_which_the_nodes_reach_each_other() {
    let Some(lan) = lan(2) else { return };
    let gpus = ["sim:1xT4-16G"; 2];
    let mesh =
        crate::network::lan::mesh(&lan, &port::listen("10.77.0.N", 0), &["--no-mdns"], &gpus).await;
    for (options, expected) in [(&[][..], "=eth0\n"), (&["-e", "NCCL_SOCKET_IFNAME=x"], "x\n")] {
        let line = [&["run", "-q", "-N2"], options, &["--", "printenv", "NCCL_SOCKET_IFNAME"]];
        assert_eq!(mesh.nodes[0].output(&line.concat()).await.unwrap(), expected.repeat(2));
    }
    mesh.stop().await.unwrap();
}
