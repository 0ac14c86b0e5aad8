//! Daemons that read their GPUs through NVML, with a fake of NVIDIA's driver.

use std::process::Stdio;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, PATIENCE, Program};
use fake_nvml::{FakeNvml, Gpu, Process, Scenario, code};
use gpuvine::api::{GpuStatus, GpuView, JobStatus};

use crate::support::{code as exit_code, gpuvine, program, text};

/// A mesh of one node with this driver.
pub(crate) async fn mesh(scenario: &Scenario, program: &Program) -> (Mesh, FakeNvml) {
    let mut mesh = Mesh::empty().unwrap();
    let driver = mesh.add_with_driver(program, "alpha", scenario).await.unwrap();
    mesh.settle().await.unwrap();
    (mesh, driver)
}

/// Asks for the GPUs until they are as wanted. Each time, the daemon asks the driver.
pub(crate) async fn until(
    node: &Node,
    what: &str,
    wanted: impl Fn(&[GpuView]) -> bool,
) -> Vec<GpuView> {
    let client = node.client();
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let asking = async {
        loop {
            ticks.tick().await;
            let gpus = client.live_gpus().await.unwrap();
            if wanted(&gpus) {
                return gpus;
            }
        }
    };
    tokio::time::timeout(PATIENCE, asking).await.unwrap_or_else(|_| panic!("never: {what}"))
}

pub(crate) fn states(gpus: &[GpuView]) -> Vec<GpuStatus> {
    gpus.iter().map(|gpu| gpu.state).collect()
}

const SHOW: [&str; 5] = ["run", "-q", "--", "sh", "-c"];

/// SchedMD/slurm 23.11: all tasks got the same MIG device. And CUDA can use only one in a process.
#[deadline::test]
async fn each_task_gets_a_slice_of_its_own_and_a_job_for_several_gpus_none() {
    let slices = ["MIG-1", "MIG-2"].map(|uuid| {
        let name = "NVIDIA A100-SXM4-80GB MIG 3g.40gb".into();
        Some(Gpu { name, ..Gpu::new(uuid) })
    });
    let gpu = Gpu { slices: Some(slices.into()), ..Gpu::new("GPU-a") };
    let (mesh, _driver) = mesh(&Scenario::new([gpu]), &program()).await;
    let alpha = &mesh.nodes[0];
    // Both run at the same time: each waits until the other has started.
    let meet = mesh.root().join("meet");
    let script = format!(
        "echo $CUDA_VISIBLE_DEVICES; mkdir -p {0}; touch {0}/$CUDA_VISIBLE_DEVICES; \
         until [ $(ls {0} | wc -l) = 2 ]; do sleep 0.1; done",
        meet.display()
    );
    let arguments = [&SHOW[..], &[script.as_str()]].concat();
    let (one, two) = tokio::join!(gpuvine(alpha, &arguments, b""), gpuvine(alpha, &arguments, b""));
    let mut seen = [text(&one.stdout), text(&two.stdout)];
    seen.sort_unstable();
    assert_eq!(seen, ["MIG-1\n", "MIG-2\n"], "{}", text(&one.stderr));

    let several = gpuvine(alpha, &["run", "--gpus", "2", "--", "true"], b"").await;
    let told = text(&several.stderr);
    assert!(exit_code(&several) == 1 && told.contains("can use only one MIG slice"), "{told}");
    mesh.stop().await.unwrap();
}

/// ray#1480, ray#44821: the mask of the daemon was ignored, or that of the submitter used.
#[deadline::test]
async fn only_the_gpus_in_the_daemons_mask_are_given_to_tasks() {
    let gpus = ["GPU-a", "GPU-b", "GPU-c", "GPU-d"].map(Gpu::new);
    let masked = Program {
        path: "/usr/bin/env".into(),
        prefix: vec!["CUDA_VISIBLE_DEVICES=2,3".into(), program().path.into()],
    };
    let (mut mesh, _driver) = mesh(&Scenario::new(gpus), &masked).await;
    // From now on, commands have another mask.
    let prefix = vec!["CUDA_VISIBLE_DEVICES=7".into(), program().path.into()];
    mesh.nodes[0].update(&Program { prefix, ..masked });
    let alpha = &mesh.nodes[0];
    let show = "echo $CUDA_VISIBLE_DEVICES $GPUVINE_GPUS";
    for variable in [&[][..], &["-e", "CUDA_VISIBLE_DEVICES=0"]] {
        let run = [&["run", "-q", "-G", "2"], variable, &["--", "sh", "-c", show]].concat();
        let output = gpuvine(alpha, &run, b"").await;
        // Without device files, as under WSL, the others cannot be hidden, and CUDA counts them.
        assert_eq!(text(&output.stdout), "2,3 GPU-c,GPU-d\n", "{}", text(&output.stderr));
    }
    let three = gpuvine(alpha, &["run", "-G", "3", "--", "true"], b"").await;
    assert_eq!(exit_code(&three), 1);
    mesh.stop().await.unwrap();
}

/// gpustack#6044: a GPU that a program outside uses was given out. akash-network/support#244: the
/// count of free GPUs was wrong after one had failed. NVIDIA/k8s-device-plugin#231.
#[deadline::test]
#[ignore = "slow"]
async fn a_gpu_is_free_again_when_it_works_and_no_program_uses_it() {
    let mut other = tokio::process::Command::new("sleep");
    let mut other = other.arg("1000").kill_on_drop(true).spawn().unwrap();
    let used = Process { pid: other.id().unwrap(), mib: Some(21 << 10), graphics: false };
    let [a, b] = ["GPU-a", "GPU-b"].map(Gpu::new);
    let busy = Gpu { processes: vec![used], ..a.clone() };
    let (mesh, driver) = mesh(&Scenario::new([busy.clone(), b.clone()]), &program()).await;
    let alpha = &mesh.nodes[0];
    let arguments = [&SHOW[..], &["echo $SLURM_JOB_GPUS; read line"]].concat();
    let mut task = alpha.gpuvine(&arguments);
    let task = task.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let wanted = [GpuStatus::Busy, GpuStatus::Leased];
    until(alpha, "one is busy, one leased", |gpus| states(gpus) == wanted).await;

    // An error of the task's program changes nothing, and one of the GPU does. The size shows that
    // the daemon has seen it.
    for (memory_mib, xids, state) in
        [(1 << 10, vec![31], GpuStatus::Leased), (2 << 10, vec![31, 79], GpuStatus::Broken)]
    {
        let failed = Gpu { memory_mib, xids, ..b.clone() };
        driver.play(&Scenario::new([busy.clone(), failed])).unwrap();
        let is_seen = |gpus: &[GpuView]| gpus[1].memory_bytes == memory_mib << 20;
        let gpu = until(alpha, "the error is seen", is_seen).await.remove(1);
        let why = (state == GpuStatus::Broken).then_some("needs a reset after error XID 79");
        assert_eq!((gpu.state, gpu.why.as_deref(), gpu.job.is_some()), (state, why, true));
    }

    // The task's GPU is lost. The task is left alone, and no count is wrong.
    let lost = b.clone().failing("*", code::GPU_IS_LOST);
    driver.play(&Scenario::new([busy, lost])).unwrap();
    let is_lost =
        |gpus: &[GpuView]| gpus[1].why.as_ref().is_some_and(|why| why.starts_with("lost"));
    let gpus = until(alpha, "it is lost", is_lost).await;
    assert!(states(&gpus) == [GpuStatus::Busy, GpuStatus::Broken] && gpus[1].job.is_some());
    let node = &alpha.client().nodes().await.unwrap()[0];
    assert_eq!((node.gpus_total, node.gpus_free), (2, 0));
    let job = alpha.client().jobs(true).await.unwrap().remove(0);
    assert_eq!(job.state, JobStatus::Running);

    other.kill().await.unwrap();
    driver.play(&Scenario::new([a, b])).unwrap();
    let output = task.wait_with_output().await.unwrap();
    assert_eq!(text(&output.stdout), "1\n");
    let gpus = until(alpha, "both are free", |gpus| states(gpus) == [GpuStatus::Free; 2]).await;
    assert_eq!(gpus[1].details.as_ref().unwrap().compute_capability.as_deref(), Some("8.0"));
    mesh.stop().await.unwrap();
}

/// NVIDIA/k8s-device-plugin#231: one lost GPU made all of the node unusable.
#[deadline::test]
async fn jobs_get_the_other_gpus_of_a_node_if_one_is_lost() {
    let [a, b, c, d] = ["GPU-a", "GPU-b", "GPU-c", "GPU-d"].map(Gpu::new);
    let c = c.failing("*", code::GPU_IS_LOST);
    let (mesh, _driver) = mesh(&Scenario::new([a, b, c, d]), &program()).await;
    let alpha = &mesh.nodes[0];
    let run = ["run", "-q", "-G", "3", "--", "sh", "-c", "echo $GPUVINE_GPUS"];
    let output = gpuvine(alpha, &run, b"").await;
    assert_eq!(text(&output.stdout), "GPU-a,GPU-b,GPU-d\n", "{}", text(&output.stderr));
    let told = alpha.output(&["gpus"]).await.unwrap();
    assert!(told.contains("lost: it no longer responds to its driver"), "{told}");
    mesh.stop().await.unwrap();
}

/// kubernetes-sigs/dra-driver-nvidia-gpu#1073: GB10 has no memory of its own.
#[deadline::test]
async fn jobs_get_a_gpu_without_its_own_memory() {
    let gpu = Gpu::new("GPU-a").failing("nvmlDeviceGetMemoryInfo", code::NOT_SUPPORTED);
    let (mesh, _driver) = mesh(&Scenario::new([gpu]), &program()).await;
    let alpha = &mesh.nodes[0];
    let gpus = until(alpha, "it is free", |gpus| states(gpus) == [GpuStatus::Free]).await;
    assert!(gpus[0].memory_bytes > 0);
    let told = alpha.output(&["gpus"]).await.unwrap();
    assert!(told.contains(" unified "), "{told}");
    let output = gpuvine(alpha, &["run", "--gpu-mem", "1G", "--", "true"], b"").await;
    assert_eq!(exit_code(&output), 0, "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// nvtop#95, aws-parallelcluster#5295: the driver was updated, or was not there yet.
#[deadline::test]
#[ignore = "slow"]
async fn a_node_finds_its_gpus_when_the_driver_works() {
    let (mut mesh, driver) = mesh(&Scenario::default(), &program()).await;
    let alpha = &mut mesh.nodes[0];
    let (library, away) = (driver.library(), driver.library().with_extension("away"));
    for (error, why) in [
        (Some(code::DRIVER_UPDATED), "the NVIDIA driver was updated"),
        (Some(code::NO_PERMISSION), "no permission to use the NVIDIA driver"),
        (None, "cannot load nvml_library"),
    ] {
        alpha.kill().await.unwrap();
        match error {
            Some(error) => driver.play(&Scenario::failing("nvmlInit", error)).unwrap(),
            None => std::fs::rename(library, &away).unwrap(),
        }
        alpha.start(None).await.unwrap();
        until(alpha, "the driver was asked", <[_]>::is_empty).await;
        let told = alpha.output(&["nodes"]).await.unwrap();
        assert!(told.contains(why), "{told}");
    }
    driver.play(&Scenario::new([Gpu::new("GPU-a")])).unwrap();
    std::fs::rename(away, library).unwrap();
    until(alpha, "it is free", |gpus| states(gpus) == [GpuStatus::Free]).await;

    // The driver fails while a task runs.
    let arguments = [&SHOW[..], &["read line"]].concat();
    let mut task = alpha.gpuvine(&arguments);
    let mut task = task.stdin(Stdio::piped()).spawn().unwrap();
    until(alpha, "it is leased", |gpus| states(gpus) == [GpuStatus::Leased]).await;
    driver.play(&Scenario::failing("*", code::DRIVER_UPDATED)).unwrap();
    until(alpha, "it is gone", |gpus| states(gpus) == [GpuStatus::Broken]).await;
    assert!(task.try_wait().unwrap().is_none());
    drop(task.stdin.take());
    assert_eq!(task.wait().await.unwrap().code(), Some(1), "the end of the input");
    mesh.stop().await.unwrap();
}

/// A program cannot know why its GPU fails, so its user saw only an exit code, and `--restart-on
/// node-loss` did not help.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_whose_gpu_was_lost_says_so_and_starts_again_on_another() {
    let [a, b] = ["GPU-a", "GPU-b"].map(Gpu::new);
    let (mesh, driver) = mesh(&Scenario::new([a.clone()]), &program()).await;
    let alpha = &mesh.nodes[0];
    let mut task = alpha.gpuvine(&["run", "--name", "first", "--", "sh", "-c", "read x; exit 3"]);
    let task = task.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until(alpha, "it is leased", |gpus| states(gpus) == [GpuStatus::Leased]).await;
    let fallen = Gpu { xids: vec![79], ..a }.failing("*", code::GPU_IS_LOST);
    driver.play(&Scenario::new([fallen.clone(), b])).unwrap();
    let output = task.wait_with_output().await.unwrap();
    let why = "GPU 0 of alpha was lost: it has fallen off the bus (XID 79)";
    let told = text(&output.stderr);
    assert!(output.status.code() == Some(1) && told.contains(why), "{told}");
    for line in [&["jobs", "--all"][..], &["show", "first"], &["why", "first"]] {
        let told = alpha.output(line).await.unwrap();
        assert!(told.contains(why), "{line:?}: {told}");
    }

    // The next one has the other GPU.
    let ready = mesh.root().join("ready");
    let script = format!(
        "[ $GPUVINE_ATTEMPT = 2 ] || {{ until [ -e {} ]; do sleep 0.1; done; exit 3; }}",
        ready.display()
    );
    let options = ["submit", "--no-upload", "--restart-on", "node-loss", "--name", "second"];
    let line = [&options[..], &["--", "sh", "-c", &script]].concat();
    assert!(gpuvine(alpha, &line, b"").await.status.success());
    let leased = [GpuStatus::Broken, GpuStatus::Leased];
    until(alpha, "it has the other GPU", |gpus| states(gpus) == leased).await;
    let vanished = Gpu::new("GPU-c");
    driver.play(&Scenario::new([fallen, vanished])).unwrap();
    std::fs::write(ready, "").unwrap();
    assert_eq!(exit_code(&gpuvine(alpha, &["wait", "second"], b"").await), 0);
    let told = alpha.output(&["show", "second"]).await.unwrap();
    assert!(told.contains("GPU 1 of alpha was lost: its driver no longer reports it"), "{told}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_whose_gpus_are_idle_is_warned_and_then_ended() {
    let strict = Program {
        path: "/usr/bin/env".into(),
        prefix: vec!["GPUVINE_END_IDLE_AFTER=4s".into(), program().path.into()],
    };
    let busy = |utilization| Gpu { utilization, ..Gpu::new("GPU-a") };
    let (mesh, driver) = mesh(&Scenario::new([busy(7)]), &strict).await;
    let alpha = &mesh.nodes[0];
    let mut task = alpha.gpuvine(&["run", "--", "sleep", "1000"]);
    let task = task.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    until(alpha, "it is leased", |gpus| states(gpus) == [GpuStatus::Leased]).await;
    driver.play(&Scenario::new([busy(0)])).unwrap();
    // The daemon reads the GPUs more often while somebody asks.
    until(alpha, "it has ended", |gpus| states(gpus) == [GpuStatus::Free]).await;
    let output = task.wait_with_output().await.unwrap();
    let told = text(&output.stderr);
    let warning =
        "gpuvine: the GPUs of this job have done nothing for 2s; alpha ends it in 2s unless";
    let end = "ended by alpha: its GPUs did nothing for 4s";
    assert!(told.contains(warning) && told.contains(end), "{told}");
    assert_eq!(output.status.code(), Some(124));
    mesh.stop().await.unwrap();
}

/// nvidia-container-toolkit#48: `systemctl daemon-reload` takes the right to use devices away.
#[deadline::test]
async fn lost_rights_to_a_gpu_are_no_mistake_of_the_user() {
    let (mesh, driver) = mesh(&Scenario::new([Gpu::new("GPU-a")]), &program()).await;
    let alpha = &mesh.nodes[0];
    let mut task = alpha.gpuvine(&["run", "--", "sh", "-c", "read x; exit 3"]);
    let task = task.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until(alpha, "it is leased", |gpus| states(gpus) == [GpuStatus::Leased]).await;
    driver.play(&Scenario::new([Gpu::new("GPU-a").failing("*", code::NO_PERMISSION)])).unwrap();
    let told = text(&task.wait_with_output().await.unwrap().stderr);
    assert!(told.contains("GPU 0 of alpha was lost: it may not be opened any more"), "{told}");
    mesh.stop().await.unwrap();
}
