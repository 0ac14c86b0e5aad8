//! How a pod ends, and what becomes of its jobs.

use rustix::process::Signal;

use super::{GPU, Lab, has};
use crate::live::mesh::View;
use crate::live::task::process;

const SUBMIT: &str = "gpuvine submit -q -J train --restart-on node-loss --out runs";
const RESUME: &str =
    "on server undrain >/dev/null; quietly wait train; gpuvine logs train | tail -1";

/// A pod on which a training runs, beside a drained server.
async fn training(options: &[&str]) -> Lab {
    let mut lab = Lab::new(GPU).await;
    let started = lab.fifo("started");
    lab.run(&format!("on server drain; {SUBMIT} sh train.sh $ROOT/started")).await;
    lab.add_pod("pod", options).await;
    started.written().await;
    lab
}

async fn until_forgotten(lab: &Lab) {
    for node in &lab.mesh.nodes {
        let lacks_pod = |view: &View| (view.nodes.len() == 2).then_some(());
        node.until("the pod is not listed", lacks_pod).await.unwrap();
        assert_eq!(lab.members_on(&node.name).await, ["server", "laptop"]);
    }
}

#[deadline::test]
async fn the_last_checkpoint_arrives_after_sigterm() {
    let mut lab = training(&[]).await;

    lab.stop_pod().await;

    assert_eq!(lab.run(RESUME).await, "saved on pod\n");
    until_forgotten(&lab).await;
}

#[deadline::test]
async fn the_last_checkpoint_arrives_after_leave() {
    let mut lab = training(&[]).await;

    lab.pods[0].leave().await.unwrap();

    assert_eq!(lab.run(RESUME).await, "saved on pod\n");
    until_forgotten(&lab).await;
}

#[deadline::test]
async fn a_task_that_slurm_signals_first_has_not_succeeded() {
    let mut lab = training(&[]).await;
    let task = process(&lab.run("cat $ROOT/started.process").await).unwrap();

    test_support::leftovers::signal(task, Signal::TERM).unwrap();
    lab.stop_pod().await;

    assert_eq!(lab.run(RESUME).await, "saved on pod\n");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_pod_leaves_when_its_time_is_over() {
    let mut lab = training(&["--stay", "15s"]).await;

    lab.await_exit_of_pod().await;

    assert_eq!(lab.run(RESUME).await, "saved on pod\n");
}

#[deadline::test]
async fn an_idle_pod_leaves_after_its_last_job() {
    let mut lab = Lab::new("cpu").await;
    lab.invite(&[]).await;
    lab.run(&format!("{SUBMIT} sh -c 'sleep 6; echo done'")).await;

    lab.add_pod("pod", &["--idle", "5s"]).await;
    lab.await_exit_of_pod().await;

    assert_eq!(lab.run("quietly wait train; gpuvine logs train").await, "done\n");
    until_forgotten(&lab).await;
}

#[deadline::test]
async fn a_job_that_may_not_restart_fails_and_keeps_its_checkpoint() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod", &[]).await;
    let started = lab.fifo("started");
    lab.run("gpuvine submit -q -J train --out runs sh train.sh $ROOT/started").await;
    started.written().await;

    lab.stop_pod().await;

    has(&lab.run("! gpuvine wait train").await, "its temporary node had to leave");
    assert_eq!(lab.run("quietly pull train; cat runs/saved").await, "saved on pod\n");
}

#[deadline::test]
async fn jobs_go_on_beside_a_free_gpu_after_two_pods_have_left() {
    let mut lab = Lab::new(GPU).await;
    lab.add_pod("pod-1", &[]).await;
    lab.add_pod("pod-2", &[]).await;
    lab.run("on server submit -q -J own --hold true; gpuvine submit -q -J bound --hold --node pod-1 true").await;

    lab.run("on server drain pod-1; on server drain pod-2").await;
    lab.stop_pod().await;
    lab.stop_pod().await;

    lab.run("on server release own; on server wait own").await;
    has(&lab.run("! gpuvine wait bound").await, "its temporary node is gone");
}
