//! A job outlasts its pod, whatever it is doing when that leaves.

use rustix::process::Signal;

use super::{GPU, Lab, has};
use crate::support::program_without_copies;

#[deadline::test]
#[ignore = "slow"]
async fn the_server_keeps_the_checkpoint_of_an_attached_job_while_the_laptop_is_off() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod", &[]).await;
    let started = lab.fifo("started");
    let line = ["run", "-J", "train", "--out", "runs", "sh", "train.sh"];
    let mut run = lab.laptop().gpuvine(&line);
    run.arg(&started.path).current_dir(&lab.project).stdin(std::process::Stdio::null());
    let mut run = run.kill_on_drop(true).spawn().unwrap();
    lab.run("until on server show train --json 2>&1 | grep -q lasts; do sleep 0.1; done").await;

    lab.laptop().kill().await.unwrap();
    run.kill().await.unwrap();
    lab.stop_pod().await;
    lab.laptop().start(None).await.unwrap();

    has(&lab.run("gpuvine wait train || true; cat runs/saved").await, "saved on pod");
}

#[deadline::test]
async fn a_job_without_named_results_continues_from_its_files() {
    let mut lab = Lab::new(GPU).await;
    let started = lab.fifo("started");
    lab.run(
        "on server drain
        gpuvine submit -q -J train --restart-on node-loss sh train.sh $ROOT/started",
    )
    .await;
    lab.add_pod("pod", &[]).await;
    started.written().await;

    lab.stop_pod().await;

    let resume = "on server undrain >/dev/null; quietly wait train; gpuvine logs train | tail -1";
    assert_eq!(lab.run(resume).await, "saved on pod\n");
}

#[deadline::test]
#[ignore = "slow"]
async fn large_files_beside_the_results_follow_them() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod", &[]).await;
    let started = lab.fifo("started");
    lab.run(
        "gpuvine submit -q -J train --out runs \
            sh -c \"head -c 110000000 /dev/zero >large; exec sh train.sh $ROOT/started\"",
    )
    .await;
    started.written().await;

    lab.stop_pod().await;

    let told = lab.run("gpuvine wait train || true; gpuvine cp train:large .; wc -c large").await;
    assert!(told.contains("110000000 large") && !told.contains("are lost"), "{told}");
    assert_eq!(lab.run("quietly pull train; cat runs/saved").await, "saved on pod\n");
}

#[deadline::test]
async fn files_for_which_the_home_has_no_room_are_named_as_lost() {
    let mut lab = Lab::new("cpu").await;
    lab.add_pod("pod", &[]).await;

    let told = lab
        .run(
            "gpuvine submit -q -J train --out runs sh -c 'mkdir runs; date >runs/a; truncate -s 1T big'
            gpuvine wait train",
        )
        .await;

    has(&told, "files that --out did not name are lost");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_pod_takes_no_element_that_would_outlast_it() {
    let mut lab = Lab::new(GPU).await;
    lab.add_pod("pod", &["--stay", "10s"]).await;

    lab.run("gpuvine submit -q -J sweep --array 1-6 sleep 4; gpuvine wait sweep").await;
}

#[deadline::test]
async fn a_job_after_one_that_avoids_pods_avoids_them_too() {
    let mut lab = Lab::new(GPU).await;
    lab.run("gpuvine submit -q -J first --no-temporary true; quietly wait first").await;
    lab.add_pod("pod", &[]).await;

    let told = lab.run("gpuvine submit --after first --node pod true 2>&1 || echo refused").await;

    has(&told, "refused");
    has(&told, "temporary");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_moves_if_its_pod_leaves_during_the_installation() {
    let mut lab = Lab::new(GPU).await;
    let building = lab.fifo("building");
    let slow = format!("open({:?}, 'w').write('x'); time.sleep(600)", building.path);
    if !crate::environment::packages::add_slow_build(&lab.project, ("pod", &slow)) {
        return;
    }
    lab.run("on server drain; gpuvine submit -q -J train --deps requirements.txt echo done").await;
    lab.add_pod("pod", &[]).await;
    building.written().await;

    lab.pods[0].signal(Signal::TERM).unwrap();
    lab.await_exit_of_pod().await;

    has(&lab.run("on server undrain; gpuvine wait train; gpuvine logs train").await, "done");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_detached_job_ends_if_it_moves_and_only_its_command_had_its_files() {
    let mut lab = Lab::new(GPU).await;
    let building = lab.fifo("building");
    let slow = format!("open({:?}, 'w').write('x'); time.sleep(600)", building.path);
    if !crate::environment::packages::add_slow_build(&lab.project, ("pod", &slow)) {
        return;
    }
    lab.run("for i in 1 2 3 4; do head -c 20000000 /dev/urandom >part$i.txt; done").await;
    lab.run("on server drain").await;
    lab.add_pod("pod", &[]).await;
    let program = program_without_copies(lab.mesh.root()).path;
    let run = "run -J train --no-auto --deps requirements.txt wc -c part4.txt";
    lab.run(&format!("program={program:?}; exec >/dev/null 2>&1 </dev/null; gpuvine {run} &"))
        .await;
    building.written().await;
    lab.run("gpuvine detach train").await;

    lab.pods[0].signal(Signal::TERM).unwrap();
    lab.await_exit_of_pod().await;

    let told = lab.run("on server undrain; gpuvine wait train || echo wait has failed").await;
    has(&told, "wait has failed");
    has(&told, "its files are not here any more");
}
