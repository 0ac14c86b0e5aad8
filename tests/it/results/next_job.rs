//! A job starts with what the jobs before it have written, wherever that is.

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

/// Also removes the records of the submissions.
const FORGET_ALL: &str = "rm -r ${XDG_STATE_HOME:-~/.local/state}/gpuvine-*";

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
async fn without_the_index_ignored_results_go_to_the_next_job_and_other_ignored_files_do_not() {
    let files = [
        (".gitignore", "dist/"),
        ("write.sh", "mkdir dist; date > dist/model"),
        ("list.sh", "ls di*"),
    ];
    for first in ["--out dist", "--auto", ""] {
        let desk = Desk::new(&files).await;
        desk.run(&format!("gpuvine run {first} sh write.sh; date > dist/mine; {FORGET}")).await;
        for _ in 0..2 {
            assert_eq!(desk.run("gpuvine run -q --auto sh list.sh").await, "model\n", "{first}");
        }
        desk.mesh.stop().await.unwrap();
    }
}

/// A project whose job `write.sh` writes into an ignored folder that no rule infers.
const IGNORED_RESULTS: [(&str, &str); 3] = [
    (".gitignore", "dist/\nprivate/"),
    ("write.sh", "mkdir -p dist; date > dist/model"),
    ("list.sh", "ls di*/* pri*/* 2>&-; true"),
];

const UNLISTED: &str = "the job starts without the ignored files in dist/, which earlier jobs may";

#[deadline::test]
async fn each_job_names_the_ignored_results_that_neither_the_index_nor_a_node_lists() {
    for first in ["--out dist", "--auto", ""] {
        let desk = Desk::new(&IGNORED_RESULTS).await;
        desk.run(&format!(
            "gpuvine run -J a {first} sh write.sh; gpuvine clean -y a; {FORGET}
            gpuvine run --fresh --out other true; gpuvine run --out other true
            mkdir private; date > private/notes"
        ))
        .await;
        for _ in 0..2 {
            let told = desk.run("gpuvine run -q --auto sh list.sh").await;
            assert!(told.contains(UNLISTED) && told.lines().count() == 1, "{first}: {told}");
        }
        assert_eq!(desk.run("gpuvine run -q --out dist sh list.sh").await, "dist/model\n");
        assert_eq!(desk.run("rm -r dist; gpuvine run -q --auto sh list.sh").await, "");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn the_ignored_results_of_a_job_before_many_others_are_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let run = format!(
        "gpuvine run -J a sh write.sh; gpuvine clean -y a; mkdir ../other; cd ../other
        seq 32 | xargs -P 4 -n 1 gpuvine run -q --gpus 0 --no-upload true; {FORGET}"
    );
    desk.run(&run).await;
    let copy = "cp -a . ../copy; cd ../copy";
    for before in [copy, "true", FORGET_ALL] {
        desk.prints(&format!("{before}; gpuvine run -q --auto sh list.sh"), &[UNLISTED]).await;
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_ignored_results_of_a_job_that_the_daemon_does_not_know_are_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let other_daemon = desk.mesh.nodes[0].dir.display();
    desk.run(&format!("GPUVINE_DIR={other_daemon} gpuvine run sh write.sh; {FORGET}")).await;
    desk.prints("gpuvine run -q --auto sh list.sh", &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_ignored_results_of_a_project_that_was_renamed_are_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let run = format!(
        "cp -r . ../old; cd ../old; gpuvine run sh write.sh; {FORGET}
        mv ../old ../new; cd -P ../new; gpuvine run -q --auto sh list.sh"
    );
    desk.prints(&run, &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn without_the_index_the_pulled_files_of_a_job_without_a_project_are_sent_or_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    desk.run("gpuvine run -J a --no-upload sh -c \"$(cat write.sh)\"; gpuvine pull a").await;
    let next = format!("{FORGET}; gpuvine run -q --auto sh list.sh");
    assert_eq!(desk.run(&next).await, "dist/model\n");
    desk.prints(&format!("gpuvine clean -y a; {next}"), &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_first_job_without_the_index_names_again_what_is_left_out() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    // Nothing but the index connects this directory with that job.
    let run = "mkdir ../other; cp write.sh ../other
        (cd ../other; gpuvine run -J a --out dist sh write.sh)
        gpuvine pull a --to .; gpuvine run sh list.sh";
    let left_out = "dist/ (.gitignore)";
    desk.prints(run, &[left_out]).await;
    let told = desk.run("gpuvine run sh list.sh").await;
    assert!(!told.contains(left_out), "{told}");

    // The second of these jobs differs from the first only by its index.
    for _ in 0..2 {
        desk.prints(&format!("{FORGET}; gpuvine run --auto sh list.sh"), &[left_out]).await;
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn ignored_results_that_are_only_links_are_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let run = format!(
        "gpuvine run -J a --out . sh -c 'mkdir dist; ln -s ../list.sh dist/best'
        gpuvine clean -y a; test -L dist/best; {FORGET}; gpuvine run -q --auto sh list.sh"
    );
    desk.prints(&run, &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_ignored_folder_is_called_left_out_only_if_it_has_more_than_results() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    desk.run("gpuvine run --out dist sh write.sh").await;
    let told = desk.run("gpuvine run --auto sh list.sh").await;
    assert!(told.contains("dist/model") && !told.contains("left out"), "{told}");

    desk.prints("date > dist/mine; gpuvine run --auto sh list.sh", &["dist/ (.gitignore)"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_intact_index_casts_no_doubt_on_ignored_files() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    // Neither job brings a file, and their node cannot say so afterwards.
    let run = "gpuvine run -J a --no-upload touch file
        gpuvine run -J b sh -c 'mkdir __pycache__; touch __pycache__/a.pyc'
        gpuvine clean -y a b; sh write.sh";
    desk.run(run).await;
    assert_eq!(desk.run("gpuvine run -q --auto sh list.sh").await, "");
    desk.prints(&format!("{FORGET}; gpuvine run -q --auto sh list.sh"), &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_deleted_index_is_rebuilt_also_if_another_job_has_begun_the_new_one() {
    let begin = [
        "gpuvine run --fresh --out other true".to_owned(),
        "gpuvine run --out other true".to_owned(),
        format!(
            "gpuvine submit -J b --hold --out other touch other; {FORGET}
            gpuvine release b; gpuvine wait b"
        ),
        "cp -r . ../copy; cd ../copy".to_owned(),
    ];
    for begin in begin {
        let desk = Desk::new(&IGNORED_RESULTS).await;
        let run = format!(
            "gpuvine run -q sh write.sh; {FORGET}; {{ {begin}; }} > /dev/null 2>&1
            gpuvine run -q --auto sh list.sh"
        );
        assert_eq!(desk.run(&run).await.lines().last(), Some("dist/model"), "{begin}");
        desk.mesh.stop().await.unwrap();
    }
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
