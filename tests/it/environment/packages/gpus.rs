//! Packages that work only with some GPUs, or that are built for them.

use super::index::Lab;
use super::run;
use crate::support::{Fifo, call, program};

const MACHINES: [(&str, &str); 4] = [
    ("volta", "sim:1xV100-16G"),
    ("blackwell", "sim:1xRTX5090-32G"),
    ("spark", "sim:1xGB10-128G"),
    ("radeon", "sim:1xRadeon-24G"),
];

const WHERE: [&str; 3] = ["python", "-c", "import os; print(os.environ['GPUVINE_NODE'])"];

async fn lab(machines: &[(&str, &str)]) -> Option<Lab> {
    let mut lab = Lab::new(&[]).await?;
    for (name, gpus) in machines {
        lab.mesh.add(&program(), name, &["--gpus", gpus]).await.unwrap();
    }
    lab.mesh.settle().await.unwrap();
    Some(lab)
}

/// Runs a job with a list of packages, for which the index `gpu` takes the place of PyPI.
async fn run_with(lab: &Lab, list: &str, options: &str, command: &[&str]) -> (i32, String, String) {
    let root = lab.project("project", &[("requirements.txt", list)]);
    let index = format!("UV_DEFAULT_INDEX={}/gpu", lab.url);
    let options: Vec<&str> = options.split(' ').collect();
    run(&lab.mesh.nodes[0], &root, &[&["-e", &index], &options[..], &["--"], command].concat())
        .await
}

#[deadline::test]
#[ignore = "slow"]
async fn each_torch_runs_on_the_gpus_of_its_build_and_is_refused_on_others_with_a_fix() {
    let Some(lab) = lab(&MACHINES).await else { return };
    for (version, fixes) in [
        ("2.6.0", ["", "use torch 2.8 or later", "use torch 2.11 or later", "=rocm6.2.4`"]),
        ("2.9.1", ["", "", "=cu130`, or use torch 2.11 or later", "=rocm6.4`"]),
        ("2.14.1", ["=cu126`, or use torch 2.10", "", "", "use torch 2.13, and add"]),
    ] {
        let list = format!("torch=={version}");
        for ((node, _), fix) in MACHINES.into_iter().zip(fixes) {
            let (code, printed, told) =
                run_with(&lab, &list, &format!("-G1 --node {node}"), &WHERE).await;
            if fix.is_empty() {
                assert_eq!((code, printed.trim()), (0, node), "{version}: {told}");
            } else {
                let start = format!("no node fits this job: {node} has the GPU ");
                assert!(
                    code == 1 && told.contains(&start) && told.contains(fix),
                    "{version}: {told}"
                );
            }
        }
    }

    // Without its requirements, the job would get the smallest GPU.
    let (_, printed, told) = run_with(&lab, "torch==2.14.1", "-G1", &WHERE).await;
    assert_eq!(printed, "blackwell\n", "{told}");
    assert!(!told.contains("volta"), "{told}");
    let (_, printed, _) = run_with(&lab, "torch==2.14.1", "-G1 --explain", &WHERE).await;
    let reason = "volta has the GPU V100, which torch 2.14 from PyPI cannot use: add \
                  `-e UV_TORCH_BACKEND=cu126`, or use torch 2.10";
    assert!(printed.contains(reason), "{printed}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_leaves_a_node_whose_gpu_its_resolved_torch_cannot_use() {
    let Some(lab) = lab(&MACHINES[..2]).await else { return };
    let restarts = ["sh", "-c", "python -c ''; echo $GPUVINE_NODE ${SLURM_RESTART_COUNT:-0}"];
    let (code, printed, told) = run_with(&lab, "torch>=2", "-G1", &restarts).await;
    assert_eq!((code, &*printed), (0, "blackwell 0\n"), "{told}");
    assert!(
        told.contains("volta cannot use its GPUs for this job: torch 2.14 from PyPI"),
        "{told}"
    );

    let (code, _, told) = run_with(&lab, "torch<2.7", "-G1 --node blackwell", &WHERE).await;
    let reason = "no node fits this job: blackwell cannot use its GPUs for this job: torch 2.6 \
                  from PyPI does not support GPUs with compute capability 12.0: use torch 2.8 or later";
    assert!(code == 1 && told.contains(reason), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_old_torch_of_conda_or_of_another_index_prefers_the_gpu_that_it_can_use() {
    let Some(lab) = lab(&[MACHINES[1], ("ampere", "sim:1xA100-80G")]).await else { return };
    let index = "--extra-index-url https://download.pytorch.org/whl/cu126\ntorch==2.7.1";
    for (name, list) in [
        ("requirements.txt", index),
        ("environment.yml", "dependencies:\n  - pytorch=2.3.1\n  - pytorch-cuda=12.1"),
    ] {
        let root = lab.project(&name.replace('.', "-"), &[(name, list)]);
        // The build is only a guess, so the other node remains possible.
        for (options, expected) in [(&[][..], "ampere"), (&["--node", "blackwell"], "blackwell")] {
            let line = [&["-G1", "--explain"], options, &["python"]].concat();
            let (_, printed, told) = run(&lab.mesh.nodes[0], &root, &line).await;
            let chosen = printed.lines().find(|line| line.contains(" yes "));
            assert!(chosen.is_some_and(|line| line.starts_with(expected)), "{printed}{told}");
        }
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_missing_wheel_is_looked_for_on_each_kind_of_processor() {
    let Some(lab) = lab(&MACHINES[..3]).await else { return };
    let (code, _, told) = run_with(&lab, "metal", "-G1", &WHERE).await;
    let has_tried = |node: &str| told.contains(&format!("gpuvine: {node} cannot install"));

    assert!(code == 1 && told.contains("no node fits this job"), "{told}");
    // The second x86_64 node gets the job only if the notice of the first one is late.
    assert!(has_tried("volta") && has_tried("spark"), "{told}");
    lab.mesh.stop().await.unwrap();
}

/// Ends when a node has asked an index for a package.
const UNTIL_ASKED: &str = "until ls -d tasks/caches/*/uv/simple-v*; do sleep 0.1; done";

#[deadline::test]
#[ignore = "slow"]
async fn a_build_sees_the_gpu_whether_or_not_its_job_has_waited() {
    let Some(lab) = lab(&MACHINES[..1]).await else { return };
    let build = async |options: &str| {
        let (code, printed, told) =
            run_with(&lab, "kernels", options, &["python", "-m", "kernels"]).await;
        assert_eq!(code, 0, "{options}: {told}");
        printed
    };
    let (alpha, volta) = (&lab.mesh.nodes[0], &lab.mesh.nodes[1]);
    let started = Fifo::new(lab.mesh.root().join("started"));
    let script = format!("echo > {}; sleep 600", started.path.display());
    alpha.output(&["submit", "-Jfirst", "--no-upload", "sh", "-c", &script]).await.unwrap();
    started.written().await;

    let make_room = async {
        let mut wait = tokio::process::Command::new("sh");
        call(wait.args(["-c", UNTIL_ASKED]).current_dir(&volta.dir), b"").await.unwrap();
        alpha.output(&["cancel", "first"]).await.unwrap();
    };
    let (waited, ()) = tokio::join!(build("-G1"), make_room);
    assert!(waited.starts_with("gpu "), "{waited}");
    assert!(build("-G0 --node volta").await.starts_with("cpu "));
    assert!(build("-G0 --node volta -e FORCE_CUDA=1").await.starts_with("gpu "));
    assert_eq!(build("-G1").await, waited);

    let refreshed = build("-G1 --refresh").await;
    assert!(refreshed.starts_with("gpu ") && refreshed != waited, "{refreshed}");
    assert_eq!(build("-G1").await, refreshed);
    lab.mesh.stop().await.unwrap();
}
