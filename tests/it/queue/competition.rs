//! Many users compete for few GPUs.

use std::collections::BTreeMap;

use crate::live::mesh::share_with_tasks;
use gpuvine::api::{GpuStatus, JobStatus};

use crate::support::{code, gpuvine, mesh, text};

/// Twenty users run 200 short tasks on three GPUs. No GPU may ever have two tasks. This is checked
/// in three ways: with a lock that each task takes, with the order in which tasks log their start
/// and end, and with the lease numbers of the nodes.
#[deadline::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn twenty_submitters_race_for_three_gpus_and_none_is_ever_held_twice() {
    let mesh = mesh(&[
        ("alpha", "sim:1xA100-80G"),
        ("beta", "sim:1xA100-80G"),
        ("gamma", "sim:1xA100-80G"),
        ("delta", "none"),
    ])
    .await;
    let root = mesh.root().join("race");
    std::fs::create_dir(&root).unwrap();
    std::fs::write(root.join("log"), "").unwrap();
    share_with_tasks(&root.join("log")).unwrap();
    share_with_tasks(&root).unwrap();
    let root = root.to_str().unwrap().to_owned();
    let script = format!(
        "cd {root}; mkdir $GPUVINE_GPUS || exit 9; echo S $GPUVINE_GPUS $GPUVINE_JOB_ID >> log; \
         echo E $GPUVINE_GPUS $GPUVINE_JOB_ID >> log; rmdir $GPUVINE_GPUS"
    );
    let submitters = (0..20).map(async |number: usize| {
        let node = &mesh.nodes[number % mesh.nodes.len()];
        for _ in 0..10 {
            let output = gpuvine(node, &["run", "-q", "--", "sh", "-c", &script], b"").await;
            assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        }
    });
    futures::future::join_all(submitters).await;

    let log = std::fs::read_to_string(format!("{root}/log")).unwrap();
    let mut holds: BTreeMap<&str, &str> = BTreeMap::new();
    let mut ended = 0;
    for line in log.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let [what, gpu, job] = fields[..] else { panic!("{line}") };
        match what {
            "S" => assert_eq!(holds.insert(gpu, job), None, "{line}"),
            _ => {
                assert_eq!(holds.remove(gpu), Some(job), "{line}");
                ended += 1;
            }
        }
    }
    assert_eq!(ended, 200);
    // The nodes agree: every job has succeeded, and every GPU is free again.
    for node in &mesh.nodes {
        node.until("all jobs have ended and all GPUs are free", |view| {
            let jobs =
                view.jobs.iter().all(|job| job.state == JobStatus::Succeeded && job.attempt == 1);
            let gpus = view.gpus.iter().all(|gpu| gpu.state == GpuStatus::Free);
            (jobs && gpus).then_some(())
        })
        .await
        .unwrap();
    }
    // Each lease increments the lease number of its GPU, so the sum is the number of jobs.
    mesh.nodes[0]
        .until("there were 200 leases", |view| {
            let leases: u64 = view.gpus.iter().map(|gpu| gpu.lease_seq).sum();
            (leases == 200).then_some(())
        })
        .await
        .unwrap();
    mesh.stop().await.unwrap();
}
