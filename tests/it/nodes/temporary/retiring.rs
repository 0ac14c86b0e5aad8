//! Ordinary servers that leave for good.

use super::{GPU, Lab, has};

#[deadline::test]
async fn jobs_outlast_all_servers_that_first_had_them() {
    let servers = ["alpha", "beta", "gamma", "delta"].map(|name| (name, "admin", GPU));
    let mut lab = Lab::with_servers(&servers).await;
    lab.run(
        "for n in 1 2 3 4 5 6; do gpuvine submit -q -J job-$n --hold cat train.sh; done
        on alpha submit -q -J own --hold true",
    )
    .await;
    lab.laptop().leave().await.unwrap();

    for server in &mut lab.mesh.nodes[..3] {
        server.output(&["drain", "--wait"]).await.unwrap();
        server.leave().await.unwrap();
    }
    lab.laptop().start(None).await.unwrap();

    lab.run("for n in 1 2 3 4 5 6; do gpuvine release job-$n; gpuvine wait job-$n; done").await;
    has(&lab.run("gpuvine logs job-6").await, "runs/saved");
    lab.run("on delta release own; on delta wait own").await;
}

#[deadline::test]
async fn drain_waits_for_the_last_job_and_names_the_results_that_are_only_there() {
    let mut lab = Lab::new(GPU).await;
    let started = lab.fifo("started");
    lab.run(
        "gpuvine submit -q -J train --out runs sh -c \
            \"echo >$ROOT/started; until [ -e $ROOT/go ]; do sleep 0.05; done; mkdir runs; date >runs/a\"",
    )
    .await;
    started.written().await;
    lab.laptop().leave().await.unwrap();

    let told = lab.run("on server drain --wait 2>&1 | { read jobs; touch $ROOT/go; cat; }").await;

    has(&told, "only server has the results of");
    has(&told, "(train) of ada");
}

#[deadline::test]
#[ignore = "slow"]
async fn leave_says_that_no_other_server_has_taken_the_jobs() {
    let mut lab = Lab::with_servers(&["alpha", "beta"].map(|name| (name, "admin", GPU))).await;
    lab.run("on alpha submit -q --hold true").await;
    lab.mesh.nodes[1].kill().await.unwrap();

    has(
        &lab.run("on alpha drain; on alpha leave").await,
        "no other server has taken 1 of the jobs",
    );
}
