//! Nothing that a job leaves is only on a pod.

use super::{Lab, has};

const WRITES: &str =
    "sh -c 'mkdir -p runs; echo $GPUVINE_NODE >runs/model; date >notes; echo out; echo err >&2'";

#[deadline::test]
async fn results_and_output_outlast_the_pod_while_the_laptop_is_closed() {
    let mut lab = Lab::new("cpu").await;
    lab.invite(&[]).await;
    lab.run(&format!("gpuvine submit -q -J train --out runs {WRITES}")).await;
    lab.laptop().leave().await.unwrap();

    lab.add_pod("pod", &[]).await;
    let ended = |view: &crate::live::mesh::View| view.jobs.iter().find_map(|job| job.exit_code);
    assert_eq!(lab.server().until("the job has ended", ended).await.unwrap(), 0);
    lab.pods[0].kill().await.unwrap();
    lab.laptop().start(None).await.unwrap();

    assert_eq!(lab.run("quietly wait train; gpuvine logs train").await, "out\nerr\n");
    assert_eq!(lab.run("quietly pull train; cat runs/model").await, "pod\n");
    lab.run("gpuvine cp train:notes .; test -s notes").await;
    has(&lab.run("gpuvine show train").await, "on pod, GPU 0 (simulated A100)");
}

#[deadline::test]
async fn an_attached_job_brings_its_results_home() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod", &[]).await;

    let printed = lab.run(&format!("gpuvine run -q --out runs {WRITES}; cat runs/model")).await;

    assert!(printed.starts_with("out\npod\nerr\n"), "{printed}");
    has(&printed, "the job has written notes on its node");
}

#[deadline::test]
async fn a_later_job_reads_the_results_of_a_pod_that_is_gone() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("first", &[]).await;
    lab.run(&format!(
        "gpuvine submit -q -J train --out runs {WRITES}
        gpuvine submit -q -J judge --after train --hold cat runs/model
        quietly wait train"
    ))
    .await;

    lab.stop_pod().await;
    lab.add_pod("second", &[]).await;

    let printed = lab.run("quietly release judge; quietly wait judge; gpuvine logs judge").await;
    assert_eq!(printed, "first\n");
}

#[deadline::test]
async fn each_element_of_an_array_has_its_results_and_its_output() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod", &[]).await;
    lab.run(
        "gpuvine submit -q -J sweep --array 1-40 --out runs \
            sh -c 'mkdir -p runs; echo $SLURM_ARRAY_TASK_ID | tee runs/$SLURM_ARRAY_TASK_ID'
        quietly wait sweep",
    )
    .await;

    lab.stop_pod().await;

    assert_eq!(lab.run("quietly pull sweep; cat runs/* | sort -u | wc -l").await, "40\n");
    assert_eq!(lab.run("gpuvine logs sweep | wc -l").await, "40\n");
}

#[deadline::test]
async fn a_job_on_two_pods_has_the_results_of_both() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod-1", &[]).await;
    lab.add_pod("pod-2", &[]).await;
    lab.run(
        "gpuvine submit -q -J both --nodes 2 --out runs \
            sh -c 'mkdir -p runs; echo $GPUVINE_NODE | tee runs/$GPUVINE_NODE'
        quietly wait both",
    )
    .await;

    lab.stop_pod().await;
    lab.stop_pod().await;

    assert_eq!(lab.run("quietly pull both; cat runs/*").await, "pod-1\npod-2\n");
    assert_eq!(lab.run("gpuvine logs both | grep -c pod-").await, "2\n");
}

#[deadline::test]
async fn output_is_followed_across_the_end_of_its_job() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod", &[]).await;

    let printed = lab
        .run(
            "gpuvine submit -q -J count sh -c 'seq 3; until [ -e go ]; do sleep 0.05; done; seq 4 90000' >/dev/null
            gpuvine logs -f count | { read first; gpuvine cp train.sh count:go 2>/dev/null; wc -l; }",
        )
        .await;

    assert_eq!(printed, "89999\n");
}

#[deadline::test]
async fn the_gpu_time_of_a_pod_counts_once_and_outlasts_the_pod() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod", &[]).await;
    lab.run("gpuvine run -q sleep 1").await;
    let rows = async |lab: &Lab| {
        let usage = lab.run("gpuvine usage --by node --json").await;
        serde_json::from_str::<serde_json::Value>(&usage).unwrap()["rows"].take()
    };
    let before = rows(&lab).await;

    lab.stop_pod().await;

    assert_eq!(before[0]["key"], "pod");
    assert!(before[0]["gpu_secs"].as_f64().unwrap() >= 1.0, "{before}");
    assert_eq!(rows(&lab).await, before);
}
