//! A job starts with what the jobs before it have written, wherever that is.

mod ignored;

use std::fs;

use crate::support::Fifo;
use crate::support::desk::Desk;

/// Counts its runs in the folder `$1`, which has to have a mark and a model of `$2` bytes.
const TRAIN: (&str, &str) = (
    "train.sh",
    "[ $1 != --outdir ] || shift; mkdir -p $1; cd $1
    [ -e .complete ] && [ -e .state.json ] && [ -e model.pt ] && step=$(cat step)
    echo $((step + 1)) | tee step .complete .state.json; echo from step $((step))
    head -c ${2:-1} /dev/urandom > model.pt",
);

/// Removes the index of the project.
const FORGET: &str = "rm -r ${XDG_STATE_HOME:-~/.local/state}/gpuvine-results";

/// A job with results that no other job has.
const OTHER_JOB: &str = "gpuvine run -q --out other true";

#[deadline::test]
async fn files_beyond_the_limit_are_named_and_go_to_the_next_job() {
    let script = "ls runs/shards 2>&- | wc -l; mkdir -p runs/shards; echo 1 > runs/train.log
        cd runs/shards; [ -e 1 ] || seq 10001 | xargs touch";
    let desk = Desk::new(&[("train.sh", script)]).await;
    let named = ["left on the node: runs/shards/ (without --out, the limits are 2"];
    desk.prints("gpuvine run sh train.sh; test -e runs/train.log -a ! -e runs/shards", &named)
        .await;

    desk.prints("gpuvine run --explain sh train.sh", &["runs/train.log, runs/shards/"]).await;
    desk.prints("gpuvine run --auto sh train.sh", &["\n10001\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn hidden_files_of_a_checkpoint_go_to_the_next_job() {
    let desk = Desk::new(&[TRAIN, (".gitignore", "runs/")]).await;
    for step in 0..3 {
        desk.prints("gpuvine run --auto sh train.sh runs", &[&format!("from step {step}")]).await;
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_large_checkpoint_outside_of_the_project_goes_to_the_next_job() {
    let desk = Desk::new(&[TRAIN]).await;
    for step in 0..2 {
        let run = "gpuvine run --auto sh train.sh --outdir ../exp 9000000";
        desk.prints(run, &[&format!("from step {step}")]).await;
    }
    desk.mesh.stop().await.unwrap();
}

/// Runs a job to its end, and kills its `gpuvine run` before the download.
async fn run_without_download(desk: &Desk, options: &str, command: &str) {
    let [started, go_on] = ["started", "go-on"].map(|name| Fifo::new(desk.mesh.root().join(name)));
    let (started, go_on) = (started.path.display(), go_on.path.display());
    desk.run(&format!(
        "gpuvine run -J b {options} -- sh -c 'echo > {started}; read go < {go_on}; {command}' &
        read started < {started}; kill -STOP $!; echo > {go_on}
        gpuvine wait b; kill -KILL $!; wait"
    ))
    .await;
}

/// The results of a first job are here, and those of a second one are only on its node.
async fn with_results_on_node() -> Desk {
    let desk = Desk::new(&[TRAIN]).await;
    desk.run("gpuvine run --out runs sh train.sh runs").await;
    run_without_download(&desk, "--out runs", "sh train.sh runs").await;
    assert_eq!(desk.run("cat runs/step").await, "1\n");
    desk
}

#[deadline::test]
async fn a_note_about_the_shared_path_of_an_earlier_job_names_that_job() {
    let desk = Desk::new(&[(".gpuvineignore", "data/"), ("data/rows", "mine")]).await;
    run_without_download(&desk, "--out-shared data", "mkdir -p data; date > data/rows").await;
    desk.prints(OTHER_JOB, &[" came first: kept your data/rows"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn without_the_index_the_daemon_knows_the_job_before() {
    let desk = with_results_on_node().await;
    desk.prints(&format!("{FORGET}; gpuvine run --out runs sh train.sh runs"), &["from step 2"])
        .await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_ignored_folder_of_which_only_results_go_to_the_next_job_is_called_partly_sent() {
    let desk = Desk::new(&[TRAIN, (".gitignore", "runs/"), ("runs/mine", "")]).await;
    let run = "submit -J a --out runs/exp sh train.sh runs/exp; gpuvine wait a
        gpuvine run --after a ls -R runs";
    desk.prints(run, &["runs was sent only in part (.gitignore)", "model.pt"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_copy_of_the_project_continues_and_another_project_does_not() {
    let desk = with_results_on_node().await;
    let run = "gpuvine run --out runs sh train.sh runs";
    desk.prints(&format!("cp -r . ../copy; cd ../copy; {run}"), &["from step 2"]).await;
    desk.prints(&format!("mkdir ../new; cp train.sh ../new; cd ../new; {run}"), &["from step 0"])
        .await;
    desk.prints(run, &["from step 2"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_copy_of_the_project_continues_also_after_a_job_with_other_results() {
    let desk = with_results_on_node().await;
    let run = "gpuvine run --out runs sh train.sh runs";
    desk.prints(&format!("cp -r . ../copy; cd ../copy; {OTHER_JOB}; {run}"), &["from step 2"])
        .await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_rebuilt_index_still_names_the_files_that_earlier_jobs_have_left_on_their_nodes() {
    let desk = Desk::new(&[("write.sh", "mkdir -p build; date > build/$1"), ("no.sh", "")]).await;
    let run = format!(
        "gpuvine run --out runs sh write.sh best.pt; {FORGET}; {OTHER_JOB}
        gpuvine run -q --auto sh no.sh"
    );
    desk.prints(&run, &["the job starts without build"]).await;

    desk.run("submit -J a --array 0-1 sh write.sh kernel.c; gpuvine wait a").await;
    desk.run(&format!("{FORGET}; gpuvine run -q --auto sh no.sh")).await;
    desk.prints("gpuvine wait a", &["build", "gpuvine pull"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_download_continues_if_another_one_removes_its_incomplete_file() {
    let desk = Desk::new(&[TRAIN]).await;
    let run = "gpuvine run -J a --out runs sh train.sh runs 30000000; rm -r runs
        gpuvine pull a &
        until rm runs/.gpuvine-begun-* 2>&- || test -e runs/model.pt; do :; done
        wait $!; wc -c < runs/model.pt";
    desk.prints(run, &["\n30000000\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_copy_of_an_early_copy_names_the_results_that_it_lacks() {
    let run = "gpuvine run -q --out runs sh train.sh runs";
    for (forget, told) in [("true", "the job starts without"), (FORGET, "may start without")] {
        let desk = Desk::new(&[TRAIN]).await;
        let copy = format!("cp -a . ../early; {run}; {forget}; cp -a ../early ../copy; cd ../copy");
        desk.prints(&format!("{copy}; {run}"), &[&format!("{told} the results of job")]).await;
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn each_job_of_a_copy_names_the_results_that_it_lacks_until_newer_ones_arrive() {
    let train = "gpuvine run -q -J a --out runs sh train.sh runs";
    for (forget, end) in [("true", train), ("true", "gpuvine pull a --to ."), (FORGET, train)] {
        let desk = Desk::new(&[TRAIN]).await;
        desk.run(&format!("cp -a . ../early; {train}; {forget}; cp -a ../early ../copy")).await;
        let is_told = async |job: &str| {
            desk.run(&format!("cd ../copy; {job}")).await.contains("without the results of job")
        };
        assert!(!is_told(OTHER_JOB).await);
        let read = "gpuvine run -q --out runs true";
        assert!(is_told(read).await && is_told(read).await, "{forget}");
        assert!(!is_told(&format!("{end} > /dev/null 2>&1; {read}")).await, "{forget}; {end}");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_job_starts_with_the_results_of_an_array_that_has_just_ended() {
    let desk = Desk::new(&[TRAIN]).await;
    let run = "submit -J a --array 0 --out runs sh train.sh runs 20000000
        until gpuvine show a | grep -q '^state *succeeded'; do :; done
        gpuvine run --out runs sh train.sh runs";
    desk.prints(run, &["from step 1"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_gets_all_or_none_of_the_files_that_are_arriving() {
    let script = "mkdir $1; cd $1; seq 1500 | xargs touch";
    let desk = Desk::new(&[("write.sh", script), ("count.sh", "ls $1 2>&- | wc -l")]).await;
    for (folder, options, count) in [("a", "", "0\n"), ("b", "--auto", "1500\n")] {
        let run = format!(
            "submit -J {folder} sh write.sh {folder} >/dev/null; until [ -e {folder}/1 ]; do :; done
            gpuvine run -q {options} sh count.sh {folder}"
        );
        assert_eq!(desk.run(&run).await, count);
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_latest_folder_has_the_latest_change_time_in_the_job() {
    let desk = Desk::new(&[("runs/exp9/model.pt", ""), ("runs/exp10/model.pt", "")]).await;
    let old = fs::File::open(desk.folder.join("runs/exp9")).unwrap();
    old.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000)).unwrap();
    let newer = "gpuvine run -q --out runs find runs/exp10 -maxdepth 0 -newercc runs/exp9";
    assert_eq!(desk.run(newer).await, "runs/exp10\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_held_job_follows_the_rerun_of_a_job_that_has_succeeded() {
    let desk = Desk::new(&[("prepare.sh", "echo old > work")]).await;
    desk.run(
        "submit -J prepare --out work sh prepare.sh
        submit -J train --hold --after prepare cat work; gpuvine wait prepare
        echo 'echo new > work' > prepare.sh",
    )
    .await;
    desk.prints("gpuvine rerun prepare", &["(train) follows as job"]).await;
    let printed = desk
        .run("(gpuvine release train; gpuvine wait train) >/dev/null; gpuvine logs train")
        .await;
    assert!(printed.ends_with("new\n"), "{printed}");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_objects_of_a_large_build_do_not_block_the_next_job() {
    let script =
        "mkdir build; seq -f build/a-long-name-of-a-source-%g.o 900 | xargs touch build/log";
    let desk = Desk::new(&[("build.sh", script)]).await;
    desk.run("gpuvine run --auto sh build.sh; rm -r build").await;
    desk.prints("gpuvine run --auto sh build.sh", &["they are too many to pass on"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_program_that_has_arrived_before_it_was_executable_is_built_again() {
    let build = r#"[ -e build/p ] || {
        mkdir -p build; cat /bin/echo > build/p; read go < $(cat go.txt); chmod +x build/p
    }; build/p it runs"#;
    let desk = Desk::new(&[(".gitignore", "build/\n"), ("build.sh", build)]).await;
    let script = "mkfifo ../go; echo $PWD/../go > go.txt; gpuvine run --auto sh build.sh &
        until [ -e build/p ]; do sleep 0.05; done; echo > ../go; wait $!; test ! -e build/p";
    desk.prints(script, &["it runs", "left on the node: build/p"]).await;

    desk.prints("echo /dev/null > go.txt; gpuvine run --auto sh build.sh", &["it runs"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_names_the_earlier_files_that_nothing_passes_on() {
    if crate::support::lacks("git") {
        return;
    }
    let script = "mkdir -p runs; echo 1 > runs/model; echo 1 > $1";
    let desk = Desk::new(&[("write.sh", script)]).await;
    let next = "gpuvine run -q --auto sh write.sh runs/model";

    desk.run("git init -q; mkdir sub; cd sub; gpuvine run --out runs sh ../write.sh a.log").await;
    desk.prints(next, &["the job starts without sub/a.log, which job "]).await;

    desk.run("gpuvine run -J b --auto sh write.sh kernel.cu; cp -a . ../copy").await;
    let in_copy = format!("cd ../copy; {OTHER_JOB}; {next}");
    desk.prints(&in_copy, &["the job starts without kernel.cu, "]).await;
    let told = desk.run(&format!("cd ../copy; gpuvine pull --all b > /dev/null; {next}")).await;
    assert!(!told.contains("without kernel.cu"), "{told}");
    desk.mesh.stop().await.unwrap();
}
