//! A job gets its files from any machine that has them.

use super::{GPU, Site, has};

/// Leaves a checkpoint on beta and on the laptop, of a size that is not uploaded.
async fn with_checkpoint() -> Site {
    let site = Site::of_servers(&[("alpha", GPU), ("beta", GPU), ("gamma", "cpu")], &[]).await;
    site.run(
        "gpuvine run -q --node beta --out runs \
            sh -c 'mkdir runs; head -c 9000000 /dev/urandom >runs/last.ckpt'",
    )
    .await;
    site
}

const GETS_CHECKPOINT: &str = "gpuvine release next; gpuvine wait next
    gpuvine logs next | grep \"$(cksum runs/last.ckpt)\"";

#[deadline::test]
#[ignore = "slow"]
async fn a_job_does_not_wait_for_the_node_that_has_written_its_checkpoint() {
    for options in ["", "--array 0"] {
        let mut site = with_checkpoint().await;
        site.run(&format!("submit -J next --hold {options} --out runs cksum runs/last.ckpt")).await;

        site.node("beta").leave().await.unwrap();

        site.run(GETS_CHECKPOINT).await;
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_server_retires_after_the_results_for_waiting_jobs_have_moved() {
    let mut site = Site::of_servers(&[("alpha", GPU), ("beta", GPU)], &[]).await;
    site.run(
        "submit -J first --node beta --out runs sh train.sh
        submit -J next --hold --after first cat runs/model
        reached go; gpuvine wait first
        until on beta disk | grep -q 'a job needs them'; do sleep 0.1; done",
    )
    .await;

    site.run("on beta drain --wait").await;
    site.node("beta").leave().await.unwrap();

    has(&site.run("gpuvine release next; gpuvine wait next; gpuvine logs next").await, "weights");
}

/// Beta has the results of `first`. `last` needs them, and waits for `second` on alpha.
async fn with_pipeline(options_of_second: &str) -> Site {
    let site = Site::of_servers(&[("alpha", GPU), ("beta", GPU)], &[]).await;
    site.run(&format!(
        "submit -J first --node beta --out runs sh train.sh
        submit -J second --node alpha {options_of_second} sh -c '. ./steps.sh; await second'
        submit -J last --hold --after first --after second cat runs/model
        reached go; gpuvine wait first; gpuvine release last
        until on beta disk | grep -q 'a job needs them'; do sleep 0.1; done"
    ))
    .await;
    site
}

#[deadline::test]
#[ignore = "slow"]
async fn a_server_retires_after_a_later_stage_has_got_its_results() {
    let mut site = with_pipeline("").await;

    // The second stage outlasts the time in which a copy has to begin.
    let told = site.run("(sleep 9; reached second) >/dev/null 2>&1 & on beta drain --wait").await;
    assert!(!told.contains("unended jobs need"), "{told}");
    site.node("beta").leave().await.unwrap();

    has(&site.run("gpuvine wait last; gpuvine logs last").await, "weights");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_drain_fails_beside_a_pipeline_that_cannot_go_on() {
    let site = with_pipeline("--hold").await;

    let told = site.run("fails on beta drain --wait").await;

    has(&told, "unended jobs need files that only beta has");
    site.run("gpuvine cancel second last; until on beta drain --wait; do :; done").await;
}

#[deadline::test]
#[ignore = "slow"]
async fn the_checkpoint_of_a_job_that_has_given_way_arrives_while_it_waits() {
    let script = ". ./steps.sh; trap 'mkdir runs; echo saved >runs/model; exit' TERM
        reached started; await never";
    let site = Site::of_one_server(&[("save.sh", script)]).await;
    site.run("submit -J train --preemptible --out runs sh save.sh; await started").await;

    site.run("on alpha drain --wait; until_shows laptop train '\"state\":\"waiting'").await;

    let copied = site.run("gpuvine cp train:runs/model ../copy >&2; cat ../copy").await;
    assert!(copied.ends_with("saved\n"), "{copied}");
    site.run("until grep -qs saved runs/model; do sleep 0.1; done").await;
    site.run("gpuvine cancel train").await;
}
