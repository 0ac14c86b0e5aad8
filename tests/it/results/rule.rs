//! A local file is replaced or deleted only if the job has had its content.

use std::fs;

use crate::support::desk::Desk;
use crate::support::{Fifo, lacks};

/// A job waits in this script until the test has changed the project.
fn pause(desk: &Desk) -> (Fifo, String) {
    let go_on = Fifo::new(desk.mesh.root().join("go-on"));
    let script = format!("read go < {}", go_on.path.display());
    (go_on, script)
}

#[deadline::test]
async fn a_folder_that_takes_the_place_of_the_results_keeps_its_files() {
    let files = [("runs/old.pt", "poor"), ("runs/last.pt", "poor"), ("runs/gone.pt", "poor")];
    let good = [("good/old.pt", "good"), ("good/last.pt", "good")];
    let desk = Desk::new(&[&files[..], &good].concat()).await;
    let (go_on, pause) = pause(&desk);
    desk.run(&format!(
        "submit -J a --out runs -- sh -c '{pause}; cd runs; rm old.pt; echo job | tee last.pt gone.pt'
        mv runs poor; mv good runs"
    ))
    .await;
    fs::write(&go_on.path, "go\n").unwrap();

    let notes = ["kept your runs/last.pt, which has changed", "runs/gone.pt was deleted here"];
    desk.prints("gpuvine wait a", &notes).await;
    let printed = desk.run("cd runs; cat old.pt last.pt *.job-*; ls | wc -l").await;
    assert_eq!(printed, "goodgoodjob\njob\n4\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_result_of_a_second_plain_job_gets_the_name() {
    let desk = Desk::new(&[("train.sh", "mkdir runs; echo $1 > runs/model")]).await;
    desk.run("gpuvine run sh train.sh 1").await;
    let aside = ["kept the results of another job as runs/model.job-"];
    desk.prints("gpuvine run -q sh train.sh 2", &aside).await;
    desk.run("submit -J third sh train.sh 3; gpuvine wait third").await;

    assert_eq!(desk.run("cat runs/model; sort runs/model.job-*").await, "3\n1\n2\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_plain_job_that_dies_while_it_saves_leaves_the_earlier_checkpoint_whole() {
    let script = "mkdir last; cd last; yes $1 | head -c 9000 > model.pt
        [ $2 = none ] || yes $1 | head -c $2 > optimizer.pt; [ $2 = 9000 ]";
    let desk = Desk::new(&[("train.sh", script)]).await;
    desk.run("gpuvine run sh train.sh 1 9000").await;
    for optimizer in ["4000", "none"] {
        let run = format!("fails gpuvine run -q sh train.sh 2 {optimizer}");
        desk.prints(&run, &["kept your last/model.pt, because the job seems to have ended"]).await;
        assert_eq!(desk.run("sort -u last/*.pt").await, "1\n");
    }

    let steps = "mkdir step-1 step-2; head -c 9000 /dev/zero > step-1/model.pt
        head -c 10 /dev/zero > step-2/model.pt; false";
    let run = format!("fails gpuvine run -- sh -c '{steps}'; test ! -e step-2; ls step-1/*");
    desk.prints(&run, &["step-2/model.pt (the job has ended while it was saving)"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_that_stops_between_two_files_leaves_the_earlier_checkpoint_whole() {
    let desk = Desk::new(&[("last/model.pt", "old\n"), ("last/optimizer.pt", "old\n")]).await;
    let run = "touch -d '1 hour ago' last/*
        fails gpuvine run --out last -- sh -c 'echo new > last/model.pt; false'";
    desk.prints(run, &["kept your last/model.pt, because the job seems to have ended"]).await;

    let told = desk.run("gpuvine run --out last -- sort -u last/model.pt last/optimizer.pt").await;
    assert!(told.contains("old\n") && !told.contains("new\n") && !told.contains("mv "), "{told}");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_new_model_waits_for_the_optimizer_that_is_being_written() {
    let desk = Desk::new(&[("last/model.pt", "old"), ("last/optimizer.pt", "old")]).await;
    let (go_on, pause) = pause(&desk);
    let script = format!(
        "printf new > last/model.pt; exec 3> last/optimizer.pt; printf new >&3; echo 1 > a.log; {pause}"
    );
    desk.run(&format!("submit -J a --out last --out a.log -- sh -c '{script}'")).await;
    super::arrived(desk.folder.join("a.log"), "1\n").await;
    assert_eq!(desk.run("cat last/*").await, "oldold");

    fs::write(&go_on.path, "go\n").unwrap();
    assert_eq!(desk.run("gpuvine wait a >/dev/null; cat last/*").await, "newnew");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn cp_fills_a_folder_that_only_a_download_has_created() {
    let desk = Desk::new(&[("train.sh", "mkdir runs; echo $1 > runs/model")]).await;
    desk.run(
        "for job in b a; do gpuvine run -J $job sh train.sh $job; done; gpuvine cp b:runs runs",
    )
    .await;
    assert_eq!(desk.run("cat runs/model; test ! -e runs/runs").await, "b\n");

    let own = "echo mine > runs/model; gpuvine cp a:runs runs 2>&-; cat runs/model runs/runs/model";
    assert_eq!(desk.run(own).await, "mine\na\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn each_element_of_a_plain_array_brings_its_version() {
    let nodes = [
        ("alpha", "admin", "sim:1xA100-80G"),
        ("laptop", "ada", "none"),
        ("beta", "admin", "sim:1xA100-80G"),
    ];
    let desk = Desk::with_nodes(&nodes, &[]).await;
    let [first, second] = [0, 1].map(|name| Fifo::new(desk.mesh.root().join(name.to_string())));
    // Each element waits for the other, so they run on different nodes.
    let script = "i=$GPUVINE_ARRAY_INDEX; echo $i > result; echo > $0/$((1 - i)); read go < $0/$i";
    let root = desk.mesh.root().display();
    desk.run(&format!("submit -J a --array 0-1 -- sh -c '{script}' {root}; gpuvine wait a")).await;
    drop((first, second));

    let check = "sort result*; for file in result.job-*; do test $(cat $file) = ${file##*.}; done";
    assert_eq!(desk.run(check).await, "0\n1\n");
    desk.run("gpuvine pull a").await;
    assert_eq!(desk.run("sort -u result*").await, "0\n1\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_download_that_is_killed_at_any_step_leaves_a_whole_checkpoint() {
    if lacks("strace") {
        return;
    }
    let desk = Desk::new(&[("last/config.json", "")]).await;
    let save = "for file in model.pt optimizer.pt step; do echo $0 > last/$file; done";
    desk.run(&format!(
        "sh -c '{save}' old; cp -r . ../old; gpuvine run -J a --no-auto -- sh -c '{save}' new"
    ))
    .await;

    // strace kills the download at its first call with this name, then at its second, and so on.
    let mut kills = 0;
    for call in ["mkdirat", "linkat", "renameat", "renameat2", "unlinkat", "fdatasync"] {
        for number in 1.. {
            let printed = desk
                .run(&format!(
                    "cp -r ../old ../{call}-{number}; cd ../{call}-{number}
                strace -fo /dev/null -e inject={call}:signal=KILL:when={number} \\
                    gpuvine pull a >/dev/null || :
                ls last | wc -l; sort -u last/*"
                ))
                .await;
            let state = printed.trim_start_matches("Killed\n");
            assert!(["4\nold\n", "4\nnew\n"].contains(&state), "{call} {number}: {printed}");
            if state == printed {
                assert_eq!(state, "4\nnew\n");
                break;
            }
            kills += 1;
            let again = format!("cd ../{call}-{number}; gpuvine pull a >/dev/null; ls -A");
            assert!(!desk.run(&again).await.contains(".gpuvine-swap"), "{call} {number}");
        }
    }
    assert!(kills >= 10, "{kills}");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_file_that_a_job_has_only_written_again_stays_the_users() {
    let desk = Desk::new(&[("notes.txt", "mine\n"), ("write.sh", "echo $1 > notes.txt")]).await;
    desk.run("gpuvine run --auto sh write.sh mine").await;
    desk.prints("gpuvine run sh write.sh job", &["notes.txt (would replace your files)"]).await;
    desk.prints("gpuvine run --out notes.txt true", &["starts with your notes.txt, and not"]).await;
    assert_eq!(desk.run("cat notes.txt").await, "mine\n");
    desk.mesh.stop().await.unwrap();
}
