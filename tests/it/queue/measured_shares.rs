//! `--share` without a size, and shares that the driver enforces. The programs take memory from a
//! fake of NVIDIA's driver, and fail when their GPU is full.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use fake_nvml::{FakeNvml, Gpu, Scenario};

use crate::live::mesh::{Mesh, Node};
use crate::support::desk::Desk;
use crate::support::{on_all_nodes, program, root_or_skip, skipped};

const RUN: &str = include_str!("../../../testnet/bench/sharing/run.py");

/// A server with one GPU of 24 GiB, and a laptop. The scripts of a test have the function `gpu`,
/// which submits `run.py` with the options and the steps that it gets. `$at/NAME` is a file that
/// both the scripts and the jobs see.
struct Lab {
    desk: Desk,
    functions: String,
}

impl Lab {
    async fn new(driver_version: &str) -> Option<Self> {
        if !on_all_nodes("python3") {
            skipped("a test of shared GPUs: it needs python3");
            return None;
        }
        let mut mesh = Mesh::empty().unwrap();
        let folder = mesh.root().join("driver");
        std::fs::create_dir(&folder).unwrap();
        std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o755)).unwrap();
        let scenario = Scenario {
            driver_version: Some(driver_version.into()),
            ..Scenario::new([Gpu { memory_mib: 24 << 10, ..Gpu::numbered(0) }])
        };
        let driver = FakeNvml::new(&folder, &scenario).unwrap();
        driver.count_allocations().unwrap();

        let server = Node::new(&program(), mesh.root(), "alpha", &[]);
        std::fs::create_dir(&server.dir).unwrap();
        let config = format!("nvml_library = {:?}\n", driver.library());
        std::fs::write(server.dir.join("config.toml"), config).unwrap();
        mesh.join(server).await.unwrap();
        mesh.add(&program(), "laptop", &["--gpus", "none"]).await.unwrap();
        mesh.settle().await.unwrap();
        let functions = format!(
            "at={}; cuda={}
             gpu() {{ options=$1; shift; submit -G1 -e FAKE_CUDA_LOAD=${{LOAD:-10}} $options \
                      python3 run.py $cuda \"$@\"; }}\n",
            folder.display(),
            driver.library().display()
        );
        Some(Self { desk: Desk::in_mesh(mesh, &[("run.py", RUN)]), functions })
    }

    async fn prints(&self, script: &str, parts: &[&str]) {
        self.desk.prints(&format!("{}{script}", self.functions), parts).await;
    }

    async fn restart_server(&mut self) {
        self.desk.mesh.nodes[0].kill().await.unwrap();
        self.desk.mesh.nodes[0].start(None).await.unwrap();
        self.desk.mesh.settle().await.unwrap();
    }

    async fn until(&self, script: &str, wanted: &str) -> String {
        self.desk.until(script, wanted).await
    }
}

#[deadline::test]
async fn light_runs_fill_their_gpu_and_nobody_else_joins_them() {
    let Some(lab) = Lab::new("580.95.05").await else { return };
    lab.prints("gpu '--share --name light --array 0-5' 4G @$at/go", &[]).await;
    let full = "no further run joins GPU 0 of alpha: runs have needed up to 4.0 GiB of its memory";
    lab.until("gpuvine why light", full).await;
    lab.until("gpuvine why light", "measured: up to 4 GiB and 10% load for a run; 5 runs on").await;
    lab.until("gpuvine gpus", "5 runs with --share: up to 4 GiB").await;

    // All three would fit into the memory that is left.
    lab.prints("gpu '--name whole' 1G; gpu '--share --gpu-mem 1G --name typed' 1G", &[]).await;
    let other = ["submit", "--no-upload", "--share", "--name", "other", "true"];
    lab.desk.mesh.nodes[0].output(&other).await.unwrap();
    for name in ["whole", "typed"] {
        lab.until(&format!("gpuvine why {name}"), "has 0 of 1 GPU free").await;
    }
    let waiting = lab.until("gpuvine jobs --all | grep other", "waiting").await;
    assert!(!waiting.contains("no further run"), "{waiting}");
    let script = "touch $at/go; gpuvine wait light whole typed";
    lab.prints(script, &["6 succeeded"]).await;
    lab.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_busy_gpu_takes_no_further_run() {
    let Some(lab) = Lab::new("580.95.05").await else { return };
    lab.prints("LOAD=70 gpu '--share --name heavy --array 0-1' 1G @$at/go", &[]).await;
    lab.until("gpuvine why heavy", "each run keeps it busy 70% of the time").await;
    lab.until("gpuvine why heavy", "70% load for a run; 1 run on 1 GPU").await;
    lab.prints("touch $at/go; gpuvine wait heavy", &["2 succeeded"]).await;
    lab.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_harmed_run_is_repeated_alone_and_a_failure_of_its_own_is_not() {
    let Some(lab) = Lab::new("580.95.05").await else { return };
    let sweep = "gpu '--share --name mixed --each then=0G,22G,fail' 1G @$at/grow {then} @$at/go";
    lab.prints(sweep, &[]).await;
    lab.until("gpuvine gpus", "3 runs with --share").await;
    lab.prints("touch $at/grow", &[]).await;
    lab.until("gpuvine why mixed", "a repeated run waits for a GPU of its own").await;
    let script =
        "touch $at/go; fails gpuvine wait mixed; gpuvine logs mixed.1; cat sweeps/*/*/done*";
    let told =
        ["2 succeeded, 1 failed: element 2 (exit code 1); 1 run repeated alone", "GPU to itself"];
    lab.prints(script, &[told[0], told[1], "done\ndone\n"]).await;
    lab.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_attached_run_is_repeated_too() {
    let Some(lab) = Lab::new("580.95.05").await else { return };
    lab.prints("gpu '--share --name first' 4G @$at/go", &[]).await;
    let second = "gpuvine run --share -G1 --name second python3 run.py $cuda 22G; cat done.txt";
    let told = ["cuMemAlloc returns 2", "this run is repeated", "done\n"];
    let release = async {
        lab.until("gpuvine jobs", "a repeated run waits").await;
        lab.prints("touch $at/go", &[]).await;
    };
    tokio::join!(lab.prints(second, &told), release);
    lab.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn only_a_run_that_has_had_a_neighbour_is_repeated_after_a_restart() {
    let Some(mut lab) = Lab::new("580.95.05").await else { return };
    lab.prints("gpu '--share --name alone' 1G @$at/grow 30G", &[]).await;
    lab.until("gpuvine gpus", "1 run with --share").await;
    lab.restart_server().await;
    lab.prints("touch $at/grow; fails gpuvine wait alone", &[]).await;
    let log = lab.until("gpuvine logs alone", "cuMemAlloc").await;
    assert!(!log.contains("is repeated"), "{log}");

    let both = "gpu '--share --name early' 1G @$at/go; gpu '--share --name late' 1G @$at/late 30G";
    lab.prints(both, &[]).await;
    lab.until("gpuvine gpus", "2 runs with --share").await;
    lab.prints("touch $at/go; gpuvine wait early", &[]).await;
    lab.restart_server().await;
    let script = "touch $at/late; fails gpuvine wait late; gpuvine logs late";
    lab.prints(script, &["this run is repeated"]).await;
    lab.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_run_that_its_node_ends_is_not_repeated() {
    let Some(lab) = Lab::new("580.95.05").await else { return };
    lab.prints("gpu '--share --name first' 1G @$at/go", &[]).await;
    let script = format!("{}gpu --share 1G @$at/go", lab.functions);
    let job = lab.desk.run(&script).await;
    lab.until("gpuvine gpus", "2 runs with --share").await;
    lab.desk.mesh.nodes[0].client().end_tasks(job.trim(), true).await.unwrap();
    lab.prints(&format!("touch $at/go; fails gpuvine wait {}", job.trim()), &["failed"]).await;
    lab.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn input_that_comes_late_is_not_dropped_silently() {
    let Some(lab) = Lab::new("580.95.05").await else { return };
    let script =
        "{ until [ -e $at/allocations/begun ]; do sleep 0.1; done; echo 1; touch $at/go; } |
        fails gpuvine run --share sh -c \"touch $at/allocations/begun; \
            python3 run.py $cuda @$at/go\"";
    lab.prints(script, &["the job has not got its input"]).await;
    lab.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_sweep_that_has_waited_says_what_sharing_would_do() {
    let Some(lab) = Lab::new("580.95.05").await else { return };
    let hint = "its runs have waited for GPUs: with --share, up to 4 would run on each GPU";
    lab.prints("gpuvine wait $(gpu '--array 0-2' 4.5G 7s)", &[hint]).await;
    lab.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_new_driver_enforces_shares() {
    let has_v2 = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new).iter().any(|root| {
        let procs = root.join("cgroup.subtree_control");
        rustix::fs::access(procs, rustix::fs::Access::WRITE_OK).is_ok()
    });
    if !root_or_skip("a test of enforced shares") {
        return;
    }
    let Some(lab) = Lab::new(if has_v2 { "615.10.02" } else { "580.95.05" }).await else { return };
    lab.prints("gpu '--share --gpu-mem 4G --name typed' 3G @$at/grow 2G", &[]).await;
    if !has_v2 {
        lab.until("gpuvine gpus", "shared by 1 task, not enforced").await;
        return lab.desk.mesh.stop().await.unwrap();
    }
    lab.until("gpuvine gpus --json", "4 GiB of 24 GiB shared by 1 task\"").await;
    lab.until("gpuvine show typed --json", "4 GiB of it)").await;
    let script = "touch $at/grow; fails gpuvine wait typed";
    lab.prints(script, &["cuMemAlloc returns 2 for 2.0 GiB"]).await;

    // The newcomer fails, although it would fit into what its neighbour has not taken yet.
    lab.prints("gpu '--share --name first' 5G @$at/go; gpu '--share --name late' 18.5G", &[]).await;
    lab.until("gpuvine why late", "a repeated run waits").await;
    lab.prints("touch $at/go; gpuvine wait first late", &[]).await;
    let doctor = lab.desk.mesh.nodes[0].gpuvine(&["doctor", "--gpus"]).output().await.unwrap();
    let told = crate::support::text(&doctor.stdout);
    assert!(told.contains("a job with a share of 1G could not take more"), "{told}");
    lab.desk.mesh.stop().await.unwrap();
}
