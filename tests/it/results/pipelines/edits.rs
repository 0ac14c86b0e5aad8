//! Each attempt of a job starts with all edits of its user.

use super::{Desk, has};

/// Prints the code at its start, and waits in its first attempt.
const JOB: (&str, &str) = (
    "job.sh",
    "echo $(cat code lib/* 2>/dev/null); mkdir -p runs; echo $GPUVINE_ATTEMPT >>runs/attempts
    test $GPUVINE_ATTEMPT != 1 || exec sleep 1000",
);
const STARTED: &str =
    "until gpuvine exec a -- test -s runs/attempts 2>/dev/null; do sleep 0.1; done";

#[deadline::test]
async fn a_restarted_job_has_the_edits_and_its_results() {
    for (out, attempts) in [("", "2\n"), ("--out runs", "1\n2\n"), ("--out .", "1\n2\n")] {
        let desk = Desk::new(&[JOB, ("lib/old", "old")]).await;
        desk.run(&format!(
            "gpuvine submit -J a --preemptible --node alpha {out} sh job.sh; {STARTED}
            echo second >code; rm lib/old; echo new >lib/new; gpuvine sync a
            echo unsent >code; gpuvine requeue a; gpuvine wait a"
        ))
        .await;

        assert_eq!(desk.run("gpuvine logs a 2>/dev/null").await, "second new\n", "{out}");
        let here = desk.run("cat code*; cat runs/* 2>/dev/null || true").await;
        assert_eq!(here, format!("unsent\n{attempts}"), "{out}");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_waiting_job_starts_with_its_edits_while_the_laptop_is_off() {
    let mut desk = Desk::with_desktop(&[("code", "first\n"), ("data/set", "set\n")]).await;
    let job = desk.run("gpuvine submit -qH --sync --data data cat code data/set 2>/dev/null").await;
    let job = job.trim();
    desk.run(&format!(
        "echo second >code; until gpuvine show {job} | grep -q edited; do sleep 0.1; done"
    ))
    .await;
    desk.mesh.nodes[2].kill().await.unwrap();

    let finish = format!("gpuvine release {job}; gpuvine wait -q {job}; gpuvine logs {job}");
    has(&desk.run(&desk.on_desktop(&finish)).await, "second\nset\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_idle_watcher_does_not_undo_the_edit_from_another_copy() {
    let desk = Desk::new(&[JOB]).await;
    let printed = desk
        .run(&format!(
            "cp -a . ../copy; gpuvine submit -q -J a --sync sh job.sh >/dev/null 2>&1; {STARTED}
            send() {{ touch $1; until gpuvine exec a -- test -e $1; do sleep 0.1; done; }}
            send one; cp -a one ../copy; echo other >../copy/code
            gpuvine sync a --project ../copy 2>/dev/null
            send two; gpuvine exec a -- cat code; gpuvine cancel a >/dev/null 2>&1"
        ))
        .await;
    assert_eq!(printed, "other\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_edit_replaces_the_result_of_an_earlier_job_only_if_it_is_later() {
    let desk = Desk::new(&[]).await;
    desk.run(
        "gpuvine submit -H -J a --out prep sh -c 'mkdir -p prep; echo job | tee prep/early >prep/late'
        gpuvine submit -H -J b --after a cat prep/early prep/late
        mkdir prep; echo user >prep/early; gpuvine sync b
        gpuvine release a; gpuvine wait a; echo user >prep/late; gpuvine sync b
        gpuvine release b; gpuvine wait b",
    )
    .await;
    assert_eq!(desk.run("gpuvine logs b 2>/dev/null").await, "job\nuser\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_later_folder_replaces_the_file_of_an_earlier_job() {
    let desk = Desk::new(&[]).await;
    desk.run("gpuvine run --no-auto -J a touch prep; mkdir prep; echo user >prep/x").await;
    has(&desk.run("gpuvine run --after a cat prep/x").await, "user\n");
    desk.mesh.stop().await.unwrap();
}
