//! A failure, a rerun or an old copy does not pass for a good result.

use super::{Desk, has};
use crate::support::{on_all_nodes, skipped};

#[deadline::test]
#[ignore = "slow"]
async fn a_rerun_of_one_element_does_not_stand_for_the_others() {
    let desk = Desk::new(&[("job.sh", "echo element $SLURM_ARRAY_TASK_ID; test -e mended")]).await;
    desk.run("gpuvine submit -J sweep --array 1-2 -o ../log sh job.sh; ! gpuvine wait sweep").await;
    desk.run("touch mended; gpuvine wait $(gpuvine rerun sweep.1)").await;

    let left = "sweep still lacks element 2; to repeat that: gpuvine rerun sweep\n";
    has(&desk.ends(1, "gpuvine wait sweep").await, left);
    has(&desk.run("! gpuvine submit --after sweep true").await, left);

    desk.run("gpuvine rerun sweep; gpuvine wait sweep").await;
    assert_eq!(desk.run("grep -c ^element ../log").await, "4\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_output_file_has_the_attempts_that_its_machine_has_missed() {
    let mut desk = Desk::with_desktop(&[("job.sh", "echo attempt $GPUVINE_ATTEMPT; false")]).await;
    let job = desk.run("gpuvine submit -qH -J a --retries 2 -o ../log sh job.sh").await;
    desk.mesh.nodes[2].kill().await.unwrap();

    let desktop = &desk.mesh.nodes[3];
    desktop.output(&["release", job.trim()]).await.unwrap();
    desktop.output(&["wait", job.trim()]).await.unwrap_err();
    desk.mesh.nodes[2].start(None).await.unwrap();

    desk.ends(1, "gpuvine wait a").await;
    assert_eq!(desk.run("grep ^attempt ../log").await, "attempt 1\nattempt 2\nattempt 3\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_later_success_does_not_confirm_what_a_failed_job_has_deleted() {
    let desk = Desk::new(&[("runs/best.pt", ""), ("runs/old", "")]).await;
    desk.run(
        "gpuvine submit -H -J good --out-shared runs rm runs/old
        ! gpuvine run --out-shared runs sh -c 'rm runs/best.pt; false'
        gpuvine release good; gpuvine wait good",
    )
    .await;
    assert_eq!(desk.run("ls runs").await, "best.pt\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn old_and_deleted_files_are_named_before_the_start() {
    let desk = Desk::new(&[("db/a", "")]).await;
    desk.run("gpuvine run -J first touch new; gpuvine pull first; rm new").await;
    has(&desk.run("gpuvine run --after first true").await, "although you have deleted it here");

    desk.run("gpuvine submit -H --node alpha --out-shared db true").await;
    assert_eq!(
        desk.run("gpuvine run -q cat db/a").await,
        "gpuvine: the job gets db/ as it is here, but your jobs share it on alpha; for their \
         latest files, use --out-shared\n"
    );
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_index_of_git_has_its_checksum_after_an_edit() {
    if !on_all_nodes("git") {
        return skipped("a test of git in a job: it needs git");
    }
    let job = "until grep -q second code && git ls-files -v code | grep -q ^H; do sleep 0.1; done
        head -c -20 .git/index | sha1sum | grep $(tail -c 20 .git/index | od -v -An -tx1 | tr -d ' \n')";
    let desk = Desk::new(&[("job.sh", job)]).await;
    desk.run(
        "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm a
        gpuvine submit -J running sh job.sh; gpuvine submit -H -J held sh job.sh
        until gpuvine exec running -- true; do sleep 0.1; done; echo second >code
        gpuvine sync running; gpuvine sync held; gpuvine release held; gpuvine wait running held",
    )
    .await;
    desk.mesh.stop().await.unwrap();
}

/// Waits for the results of the array `a`. On a busy machine, many elements and their download take
/// longer than one command may.
async fn until_delivered(desk: &Desk) {
    let client = desk.mesh.nodes[2].client();
    let mut seen = 0;
    while !client.job("a").await.unwrap().results.is_some_and(|results| results.is_final()) {
        seen = client.changes(seen).await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn an_array_with_results_may_have_thousands_of_elements() {
    let desk = Desk::new(&[("runs/0", "")]).await;
    let submit =
        "gpuvine submit -J a --array 1-2500 --out runs sh -c ': >runs/$SLURM_ARRAY_TASK_ID'";
    desk.run(submit).await;

    until_delivered(&desk).await;
    desk.run("gpuvine wait a").await;
    assert_eq!(desk.run("ls runs | wc -l").await, "2501\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_commits_of_a_job_reach_its_user() {
    if !on_all_nodes("git") {
        return skipped("a test of git in a job: it needs git");
    }
    let commit = "git add . && git -c user.name=a -c user.email=a@b commit -qm";
    let job = format!(
        "git switch -qc $1; seq 5000 >table; {commit} one; test $1 = loose || git repack -qd
        echo $1 >>table; {commit} two; git switch -q -"
    );
    let desk = Desk::new(&[("job.sh", &job), (".gitignore", "*.bundle")]).await;
    desk.run(&format!("git init -q; {commit} first")).await;

    desk.run("gpuvine run --out . sh -e job.sh loose").await;
    has(
        &desk.run("gpuvine run --no-auto -J a sh -e job.sh packed").await,
        "the job has written commits-",
    );
    desk.run("gpuvine clean; gpuvine pull a").await;

    let fetched = desk
        .run(
            "for bundle in *.bundle; do git fetch -q $bundle 'refs/heads/*:refs/job/*'; done
            git fsck --no-dangling; git show job/loose:table job/packed:table | grep '[a-z]'",
        )
        .await;
    assert_eq!(fetched, "loose\npacked\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn each_version_of_a_file_that_all_elements_write_arrives() {
    let desk =
        Desk::new(&[("job.sh", "mkdir -p runs; echo $SLURM_ARRAY_TASK_ID >runs/top50-of-100")])
            .await;
    desk.run("gpuvine submit -J a --array 1-200 --out runs sh job.sh").await;
    until_delivered(&desk).await;
    let told = desk.run("gpuvine wait a").await;
    has(&told, "runs/top50-of-100 was already there; the version of ");
    assert_eq!(desk.run("cat runs/* | sort -u | wc -l").await, "200\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_result_that_a_later_element_of_its_batch_replaces_arrives() {
    let job = "mkdir -p runs; i=$SLURM_ARRAY_TASK_ID; echo $i >runs/$((i % 3 ? i : i - 1))";
    let desk = Desk::new(&[("job.sh", job)]).await;
    desk.run("gpuvine submit -J a --array 1-200 --out runs sh job.sh").await;
    until_delivered(&desk).await;
    desk.run("gpuvine wait a").await;
    assert_eq!(desk.run("cat runs/* | sort -u | wc -l").await, "200\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_touched_file_is_neither_an_edit_nor_a_result() {
    let desk = Desk::new(&[(".gitignore", "keys"), ("keys", "secret")]).await;
    desk.run(
        "gpuvine run -J a sh -c 'echo second >code'
        gpuvine run -J b --after a sh -c 'echo third >code'
        gpuvine run -J c --out . true; chmod -R g+w .; touch code",
    )
    .await;

    assert_eq!(desk.run("gpuvine run -q --after b cat code").await, "third\n");
    desk.run("gpuvine run --after c test ! -e keys").await;
    desk.mesh.stop().await.unwrap();
}
