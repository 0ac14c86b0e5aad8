//! A job starts with its latest checkpoint, wherever that is.

use super::{Desk, has};
use crate::support::skipped;
use crate::support::small_disk::SmallDisk;

/// Saves the next step with `$1` bytes, and deletes the step before. With `$2`, it waits for that
/// file first.
const TRAIN: [(&str, &str); 1] = [(
    "train.sh",
    "set -e; echo started >&2; until [ -e ${2:-.} ]; do sleep 0.05; done
    step=$(cat runs/latest 2>/dev/null || echo 0); next=runs/step-$((step + 1))
    if [ $step != 0 ]; then sha256sum --quiet -c runs/step-$step/sum; ls runs | xargs; fi
    mkdir -p $next; head -c $1 /dev/urandom >$next/model; sha256sum $next/model >$next/sum
    echo $((step + 1)) >runs/latest; rm -rf runs/step-$step",
)];
const RUN: &str = "gpuvine run -q --out runs";
const LARGE: u64 = 9_000_000;

/// The job `first` saves step 2 on alpha, but its `gpuvine run` is gone before the download.
async fn interrupted(bytes: u64) -> Desk {
    let desk = Desk::new(&TRAIN).await;
    desk.run(&format!(
        "sh train.sh 10; mkfifo ../told
        {RUN} --node alpha -J first sh train.sh {bytes} go >/dev/null 2>../told &
        exec 3<../told; read started <&3; run=$(cat /proc/$!/task/$!/children)
        kill -STOP ${{run:=$!}}
        gpuvine cp code first:go; gpuvine wait -q first; kill -KILL $run; wait"
    ))
    .await;
    desk
}

#[deadline::test]
async fn a_job_resumes_from_results_that_have_not_arrived() {
    for bytes in [10, LARGE] {
        let desk = interrupted(bytes).await;
        let next = format!("{RUN} --node beta sh train.sh 10");
        assert_eq!(desk.run(&next).await, "latest step-2\nstarted\n", "{bytes}");
        assert_eq!(desk.run(&next).await, "latest step-3\nstarted\n", "{bytes}");

        assert_eq!(desk.run("cat runs/latest; find . ../laptop/files -size +1M").await, "4\n");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_is_refused_while_the_node_with_its_checkpoint_is_off() {
    let mut desk = interrupted(10).await;
    desk.mesh.nodes[0].leave().await.unwrap();

    let told = desk.run("! gpuvine rerun first --node beta").await;
    has(&told, "are not here: alpha is not up");
    desk.run(&format!("{RUN} --fresh true; {RUN} true")).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_checkpoint_is_uploaded_only_if_no_node_has_it() {
    let desk = Desk::new(&TRAIN).await;
    let uploads = "find ../laptop/files -size +1M | wc -l";
    let check = format!("{RUN} sha256sum -c runs/step-1/sum");
    desk.run(&format!("{RUN} --node alpha sh train.sh {LARGE}; chmod -R g+w .")).await;

    for node in ["alpha", "beta"] {
        let submit = check.replace("run -q", &format!("submit --node {node}"));
        desk.run(&format!("gpuvine wait $({submit})")).await;
    }
    desk.run(&format!("echo model >.gpuvineignore; {RUN} test ! -e runs/step-1/model")).await;
    assert_eq!(desk.run(uploads).await, "0\n");

    desk.run(&format!("rm .gpuvineignore; gpuvine clean --all --yes; {check}")).await;
    assert_eq!(desk.run(uploads).await, "1\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn above_the_limit_a_job_gets_the_newest_checkpoint_and_what_it_names() {
    let desk = Desk::new(&[("runs/b/config", "1")]).await;
    desk.run(
        "day=0; for file in a/epoch1.pt a/epoch2.pt b/step-9/model b/step-10/model b/step-10/x/adam
        do
            day=$((day + 1)); mkdir -p $(dirname runs/$file); head -c 9000 /dev/urandom >runs/$file
            touch -d 2020-01-0$day runs/$file
        done",
    )
    .await;

    let list = "sh -c 'find runs -type f | sort; ls runs/b' --init=runs/a/epoch1.pt";
    assert_eq!(
        desk.run(&format!("{RUN} --upload-max 5KB {list}")).await,
        "runs/a/epoch1.pt\nruns/b/config\nruns/b/step-10/model\nruns/b/step-10/x/adam\nconfig\n\
         step-10\ngpuvine: the job starts without 18.0 kB of older results, because of the limit \
         of 5.0 kB: runs/a/epoch2.pt, runs/b/step-9; to send all, add --upload-max 1GB\n"
    );
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn chmod_touch_and_hard_links_are_no_edits() {
    for out in ["--out", "--out-shared"] {
        let save =
            "mkdir -p runs; echo 1 >runs/a; until [ -e go ]; do sleep 0.1; done; echo 2 >runs/a";
        let desk = Desk::new(&[("save.sh", save)]).await;
        desk.run(&format!(
            "gpuvine submit -J a {out} runs sh save.sh; until [ -s runs/a ]; do sleep 0.1; done
            chmod -R g+w .; touch runs/a; cp -al runs ../copy; gpuvine cp code a:go; gpuvine wait a"
        ))
        .await;
        assert_eq!(desk.run("cat runs/* ../copy/*").await, "2\n1\n", "{out}");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_newer_checkpoint_under_another_name_is_named_before_the_start() {
    let desk = Desk::new(&[(".gitignore", "runs"), ("runs/last.pt", "10")]).await;
    desk.run("gpuvine run -J a sh -c 'mkdir runs; echo 20 >runs/last.pt'; gpuvine pull a").await;

    let told = desk.run(&format!("{RUN} true")).await;
    desk.run(told.split_once("to use that one: ").expect(&told).1).await;
    assert_eq!(desk.run(&format!("{RUN} cat runs/last.pt")).await, "20\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_cut_save_replaces_neither_a_lent_checkpoint_nor_the_users_copy() {
    let desk = Desk::new(&[]).await;
    desk.run(&format!("{RUN} sh -c 'mkdir runs; head -c {LARGE} /dev/urandom >runs/last.pt'"))
        .await;
    desk.run(
        "gpuvine submit -J a --retries 1 --out runs sh -c 'wc -c <runs/last.pt; : >runs/last.pt; false'
        ! gpuvine wait a; gpuvine pull a",
    )
    .await;

    let sizes = desk.run("gpuvine logs a 2>/dev/null; wc -c <runs/last.pt").await;
    assert_eq!(sizes, format!("{LARGE}\n").repeat(2));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_cut_save_does_not_replace_a_checkpoint_that_has_not_arrived() {
    let desk = interrupted(LARGE).await;
    desk.ends(1, &format!("{RUN} sh -c ': >runs/step-2/model; false'")).await;

    let next = desk.run(&format!("{RUN} sh train.sh 10")).await;
    assert_eq!(next, "latest step-2\nstarted\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn waiting_and_fresh_jobs_do_not_hide_a_checkpoint() {
    let desk = interrupted(LARGE).await;
    desk.run(
        "for _ in $(seq 17); do gpuvine submit -H --out runs true; done
        gpuvine run --fresh --out runs/debug true
        gpuvine cancel $(gpuvine submit -H --fresh --out runs true)",
    )
    .await;

    assert_eq!(desk.run(&format!("{RUN} cat runs/latest")).await, "2\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_after_one_whose_node_is_off_does_not_read_old_files() {
    let mut desk = interrupted(10).await;
    desk.mesh.nodes[0].leave().await.unwrap();
    desk.run("gpuvine submit -J next --after first --node beta cat runs/latest").await;
    desk.run("until gpuvine why next | grep -q 'alpha is not up'; do sleep 0.1; done").await;

    desk.mesh.nodes[0].start(None).await.unwrap();
    has(&desk.run("gpuvine wait -q next; gpuvine logs next").await, "2\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_goes_to_the_free_node_that_has_its_checkpoint() {
    let desk = Desk::new(&TRAIN).await;
    for node in ["alpha", "beta"] {
        desk.run(&format!("{RUN} --node {node} sh train.sh {LARGE}")).await;
        has(&desk.run("gpuvine run --out runs true").await, &format!("runs on {node}"));
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_full_laptop_keeps_its_checkpoint_and_the_next_job_gets_the_new_one() {
    let desk = Desk::new(&TRAIN).await;
    let disk = match SmallDisk::mount(&desk.folder.join("runs"), 4) {
        Ok(disk) => disk,
        Err(error) => return skipped(&format!("a test of a full laptop: {error}")),
    };
    desk.run("sh train.sh 10").await;

    let told = desk.ends(1, &format!("{RUN} --node alpha sh train.sh {LARGE}")).await;
    has(&told, "the results are still on alpha: ");
    desk.run("sha256sum -c runs/step-1/sum; gpuvine clean").await;
    desk.run(&format!("{RUN} --node beta sha256sum -c runs/step-2/sum")).await;

    drop(disk);
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_renamed_project_resumes_from_results_that_have_not_arrived() {
    let desk = interrupted(LARGE).await;
    let next = format!("mv ../project ../renamed; cd ../renamed; {RUN} sh train.sh 10");
    assert_eq!(desk.run(&next).await, "latest step-2\nstarted\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_names_a_checkpoint_that_was_removed_before_it_arrived() {
    let desk = interrupted(10).await;
    desk.run("gpuvine clean --yes first").await;
    has(&desk.run(&format!("{RUN} true")).await, "not all arrived, and its node has removed them");
    assert_eq!(desk.run(&format!("{RUN} true")).await, "");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_machine_that_has_just_started_resumes_from_a_job_that_has_ended_meanwhile() {
    let mut desk = Desk::with_desktop(&TRAIN).await;
    desk.run(
        "sh train.sh 10; gpuvine submit -J first --out runs sh train.sh 10 go
        until gpuvine exec first -- true; do sleep 0.1; done",
    )
    .await;
    desk.mesh.nodes[2].kill().await.unwrap();
    desk.run(&desk.on_desktop("gpuvine cp train.sh first:go; gpuvine wait -q first")).await;

    desk.mesh.nodes[2].start(None).await.unwrap();
    assert_eq!(desk.run(&format!("{RUN} cat runs/latest")).await, "2\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_beginning_of_a_download_goes_with_its_checkpoint() {
    let desk = Desk::new(&TRAIN).await;
    desk.run(
        "sh train.sh 10; gpuvine submit -H -J a --out runs sh train.sh 10
        touch runs/step-1/.gpuvine-begun-0123456789abcdef01234567.part
        gpuvine release a; gpuvine wait a",
    )
    .await;
    assert_eq!(desk.run("ls runs").await, "latest\nstep-2\n");
    desk.mesh.stop().await.unwrap();
}
