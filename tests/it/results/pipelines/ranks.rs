//! The results of a job are those of all its nodes.

use super::{Desk, has};

/// Prints all shards, waits for no other node, and then adds a line to its own shard.
const STEP: [(&str, &str); 1] = [(
    "step.sh",
    "mkdir -p ck; echo $(cat ck/shard-* 2>/dev/null) >>seen-$NODE_RANK.log
    echo $NODE_RANK >>ck/shard-$NODE_RANK; test $(wc -l <ck/shard-$NODE_RANK) -ge $1",
)];
const OPTIONS: &str = "-q -N2 --keep-going --out ck --out '*.log'";

#[deadline::test]
async fn each_node_starts_with_the_shards_of_all() {
    let desk = Desk::new(&STEP).await;
    desk.run(&format!("gpuvine run {OPTIONS} sh step.sh 1")).await;
    assert_eq!(desk.run("cat ck/*").await, "0\n1\n");

    desk.run(&format!(
        "gpuvine submit -H -J a --retries 2 {OPTIONS} sh step.sh 4
        gpuvine submit -J b --after a {OPTIONS} sh step.sh 5
        gpuvine release a; gpuvine wait a b"
    ))
    .await;
    let seen = "\n0 1\n0 0 1 1\n0 0 0 1 1 1\n0 0 0 0 1 1 1 1\n";
    assert_eq!(desk.run("cat seen-*").await, seen.repeat(2));

    desk.run("gpuvine pull b --to ../copy; diff -r ck ../copy/ck").await;
    assert_eq!(desk.run("ls ck").await, "shard-0\nshard-1\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_version_of_another_node_is_kept_and_named() {
    let desk = Desk::new(&[]).await;
    let run = "gpuvine run -q -N2 --out a --out b sh -c 'echo $NODE_RANK >a; echo same >b'";
    assert_eq!(
        desk.run(run).await,
        "gpuvine: the nodes have written different versions of a; that of node 1 is a.rank-1\n"
    );
    assert_eq!(desk.run("grep . a* b*").await, "a:0\na.rank-1:1\nb:same\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_save_that_one_node_has_missed_replaces_no_checkpoint() {
    let save = "test $NODE_RANK = 0 && echo new >ck/shard-0";
    let files = [("save.sh", save), ("ck/shard-0", "old\n"), ("ck/shard-1", "old\n")];
    let desk = Desk::new(&files).await;

    let told = desk.ends(1, &format!("gpuvine run -J a {OPTIONS} sh save.sh")).await;
    has(&told, "not copied: ck (not all nodes have finished their part of this checkpoint)");
    desk.ends(1, "gpuvine pull a").await;
    assert_eq!(desk.run("cat ck/*").await, "old\nold\n");

    desk.run("gpuvine pull a --all --to ../rest; grep new ../rest/ck/shard-0").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn large_shards_go_from_node_to_node() {
    let desk = Desk::new(&[]).await;
    let save = "mkdir ck; head -c 9000000 /dev/urandom >ck/shard-$NODE_RANK";
    desk.run(&format!("gpuvine run {OPTIONS} sh -c '{save}'; sha256sum ck/* >sums")).await;

    desk.run(&format!("gpuvine run {OPTIONS} sha256sum -c sums")).await;
    assert_eq!(desk.run("find ../laptop/files -size +1M").await, "");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn no_shard_is_replaced_while_the_node_of_another_is_off() {
    let mut desk = Desk::new(&[("ck/shard-0", "old\n"), ("ck/shard-1", "old\n")]).await;
    // The job cannot deliver into a project that has moved.
    desk.run(
        "gpuvine submit -H -J a -N2 --out ck sh -c 'echo new >ck/shard-$NODE_RANK'
        mv ../project ../away; gpuvine release a; gpuvine wait a || true",
    )
    .await;
    desk.mesh.nodes[0].leave().await.unwrap();
    std::fs::rename(desk.folder.with_file_name("away"), &desk.folder).unwrap();

    has(&desk.run("! gpuvine pull a").await, "not all nodes of job");
    has(&desk.run("! gpuvine run --out ck true").await, "one of alpha, beta is not up");
    assert_eq!(desk.run("cat ck/*").await, "old\nold\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_lent_checkpoint_that_the_first_node_deletes_leaves_no_folder() {
    let save = "mkdir -p ck/step-$1; echo $1 >ck/step-$1/state-$NODE_RANK
        if [ $NODE_RANK = 0 ]; then
            head -c 9000000 /dev/urandom >ck/step-$1/model; rm -rf ck/step-$(($1 - 1))
            until [ -e ${2:-.} ]; do sleep 0.1; done
        fi";
    let desk = Desk::new(&[("save.sh", save)]).await;
    desk.run(&format!("gpuvine run {OPTIONS} sh save.sh 1")).await;

    desk.run(&format!(
        "gpuvine submit -J a {OPTIONS} sh save.sh 2 go
        until [ -e ck/step-2/model ]; do sleep 0.1; done; gpuvine cp code a:go; gpuvine wait a"
    ))
    .await;
    assert_eq!(desk.run("ls ck").await, "step-2\n");
    desk.mesh.stop().await.unwrap();
}
