//! Many pods come and go while the laptop is closed.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use gpuvine::api::JobStatus;
use rustix::process::Signal;
use test_support::leftovers::{end_leftovers, remove_all};
use tokio::time::timeout;

use super::{GPU, Lab};
use crate::live::mesh::{Node, share_with_tasks};
use crate::support::{noise, program};

const JOBS: usize = 100;
const PODS: usize = 20;
const AT_ONCE: usize = 4;

/// Adds ten steps to its results, and continues those of an earlier attempt. A lock in the folder
/// `$2` shows whether another attempt is alive.
const STEPS: &str = r#"exec 9>>"$2/$1"; flock -n 9 || touch "$2/$1.twice"
    echo $GPUVINE_NODE >&9; mkdir -p runs; touch runs/$1; trap 'stop=1' TERM
    for step in $(seq $(($(wc -l <runs/$1) + 1)) 10); do
        [ -z "$stop" ] || exit 0
        sleep 0.2; echo $step >>runs/$1
    done"#;

/// Waits until so many jobs have succeeded. Each server lists the jobs that it is the home of.
async fn until_succeeded(lab: &Lab, wanted: usize) {
    let servers: Vec<_> = lab.mesh.nodes.iter().filter(|it| it.runs()).map(Node::client).collect();
    let mut seen = 0;
    loop {
        let mut succeeded = BTreeSet::new();
        for server in &servers {
            let jobs = server.jobs(true).await.unwrap().into_iter();
            succeeded.extend(jobs.filter(|job| job.state == JobStatus::Succeeded).map(|it| it.id));
        }
        if succeeded.len() >= wanted {
            return;
        }
        // Another server may record an end after the last change that the first server sees.
        let change = timeout(Duration::from_secs(1), servers[0].changes(seen)).await;
        seen = change.map_or(seen, Result::unwrap);
    }
}

async fn all_jobs_succeed(servers: &[(&str, &str, &str)]) {
    let mut lab = Lab::with_servers(servers).await;
    let witness = lab.mesh.root().join("witness");
    fs::create_dir(&witness).unwrap();
    share_with_tasks(&witness).unwrap();
    fs::write(lab.project.join("steps.sh"), STEPS).unwrap();
    for (server, ..) in servers {
        lab.run(&format!("on {server} drain")).await;
    }
    for first in (0..JOBS).step_by(20) {
        lab.run(&format!(
            "for n in $(seq {first} {}); do
                gpuvine submit -q -J job-$n --restart-on node-loss:20s --out runs/$n \
                    sh steps.sh $n $ROOT/witness
            done",
            first + 19
        ))
        .await;
    }
    lab.laptop().leave().await.unwrap();

    // Each pod ends when some more jobs have succeeded, and so in the middle of other jobs.
    for (number, chance) in noise(PODS).into_iter().enumerate() {
        lab.start_pod(&program(), &format!("pod-{number}"), &[]).await;
        if lab.pods.len() < AT_ONCE {
            continue;
        }
        until_succeeded(&lab, number * JOBS * 3 / 4 / PODS).await;

        let mut pod = lab.pods.remove(usize::from(chance) % AT_ONCE);
        if chance & 16 == 0 {
            pod.signal(Signal::TERM).unwrap();
            pod.exit().await.unwrap();
        } else {
            pod.kill().await.unwrap();
            end_leftovers(&pod.dir);
        }
        remove_all(&pod.dir);
    }
    for (server, ..) in servers {
        lab.run(&format!("on {server} undrain")).await;
    }
    until_succeeded(&lab, JOBS).await;
    for pod in &mut lab.pods {
        pod.kill().await.unwrap();
    }

    lab.laptop().start(None).await.unwrap();
    // On a busy machine, all downloads together take longer than one command may.
    let wait = format!("gpuvine wait -q --timeout 20s $(seq -f job-%g 0 {})", JOBS - 1);
    while lab.run(&format!("{wait} || [ $? = 75 ]")).await.contains("--timeout has passed") {}
    let mut attempts = 0;
    for job in 0..JOBS {
        let steps = lab.run(&format!("quietly pull job-{job}; xargs <runs/{job}")).await;
        assert_eq!(steps, "1 2 3 4 5 6 7 8 9 10\n", "job {job}");
        assert!(!witness.join(format!("{job}.twice")).exists(), "job {job} ran twice at once");
        attempts += fs::read_to_string(witness.join(job.to_string())).unwrap().lines().count();
    }
    assert!(attempts > JOBS, "no pod has ended during a job");
}

#[deadline::test]
#[ignore = "slow"]
async fn all_jobs_succeed_with_one_server() {
    all_jobs_succeed(&[("server", "admin", GPU)]).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn all_jobs_succeed_with_three_servers() {
    all_jobs_succeed(&["alpha", "beta", "gamma"].map(|name| (name, "admin", GPU))).await;
}
