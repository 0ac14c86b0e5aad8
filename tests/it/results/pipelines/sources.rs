//! Each path of a job has one source, whichever command submits the job, and whenever.

use super::{Desk, has};

const PREPARE: &str = "-- sh -c 'mkdir -p data; echo new >data/x'";

#[deadline::test]
async fn a_job_does_not_read_old_data_in_the_place_of_results() {
    let desk = Desk::new(&[("data/x", "old\n")]).await;
    desk.run(&format!("gpuvine submit -J a -H --out data {PREPARE}")).await;
    for command in ["run", "run --explain", "submit", "serve --name db"] {
        let told = desk.ends(2, &format!("gpuvine {command} --after a --data data true")).await;
        has(&told, "--data data would send the files as they are now, but job");
        has(&told, "of --after writes there");
    }
    let script = "gpuvine release a >/dev/null 2>&1; gpuvine wait -q a >/dev/null
        gpuvine run -q --after a --data data cat data/x";
    assert_eq!(desk.run(script).await, "new\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn data_that_an_earlier_job_changes_without_naming_it_is_noticed_on_the_node() {
    let desk = Desk::new(&[("data/x", "old\n")]).await;
    for (name, out, code) in [("a", "", 0), ("b", "--out .", 1)] {
        let script = format!(
            "gpuvine submit -J {name} -H {out} {PREPARE}
            job=$(gpuvine submit --after {name} --data data true); gpuvine release {name}
            gpuvine wait $job; gpuvine logs $job"
        );
        has(&desk.ends(code, &script).await, "of --after has changed data/x, and --data has sent");
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn ignored_results_reach_the_next_job_also_after_their_job_has_ended() {
    let desk = Desk::new(&[(".gitignore", "data/\n"), ("data/kept", "kept\n")]).await;
    desk.run(&format!("gpuvine submit -J a --out data {PREPARE}; gpuvine wait a")).await;
    for options in ["-J b --after a", "--after b"] {
        let read = format!("gpuvine run -q {options} cat data/kept data/x");
        assert_eq!(desk.run(&read).await, "kept\nnew\n");
    }
    desk.mesh.stop().await.unwrap();
}

/// Each command as the first job, with each rule that hides its results, at both moments.
#[deadline::test]
#[ignore = "slow"]
async fn the_next_job_gets_the_same_files_whenever_it_is_submitted() {
    let script = "#!/bin/sh\nmkdir -p data; echo new >data/x\n";
    let desk = Desk::new(&[("prepare.sh", script)]).await;
    let firsts = [
        "submit -H --out data",
        "submit -H --out .",
        "submit -H --out-shared data",
        "submit -H --array 0 --out 'data/*'",
        "run --out data",
    ];
    let rules = [(".gitignore", ""), (".gpuvineignore", ""), ("none", "--fresh --out data")];
    for (number, first) in firsts.into_iter().enumerate() {
        for (file, options) in rules {
            let name = format!("j{number}{file}");
            let next = format!("gpuvine submit --after {name} {options} cat data/x");
            let script = format!(
                "rm -rf data .gitignore .gpuvineignore; echo data/ >{file}
                gpuvine {first} -J {name} sh prepare.sh
                early=$({next}); gpuvine release {name} || true; gpuvine wait {name} $early
                late=$({next}); gpuvine wait $late
                test \"$(gpuvine logs $early) $(gpuvine logs $late)\" = 'new new'"
            );
            desk.run(&script).await;
        }
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn clean_keeps_delivered_results_while_a_waiting_job_needs_them() {
    let desk = Desk::new(&[]).await;
    desk.run(&format!(
        "gpuvine submit -J a -H --out data {PREPARE}
        gpuvine submit -J b -H --after a --out y -- cp data/x y
        gpuvine release a; gpuvine wait a
        until gpuvine disk | grep -q ' delivered, a job needs them'; do sleep 0.1; done
        gpuvine clean; gpuvine release b; gpuvine wait b
        while gpuvine disk | grep -q 'a job needs them'; do sleep 0.1; done
        gpuvine clean; ! gpuvine ls a"
    ))
    .await;
    assert_eq!(desk.run("cat y").await, "new\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_home_that_has_restarted_alone_keeps_the_results_that_its_job_needs() {
    let mesh =
        crate::support::mesh(&["alpha", "beta", "home"].map(|name| (name, super::GPUS))).await;
    let mut desk = Desk { folder: crate::files::project(&mesh, "project", &[("code", "")]), mesh };
    desk.run(&format!(
        "gpuvine submit -J a -H --node home --out data {PREPARE}
        gpuvine submit -J b -H --after a --out y -- cp data/x y
        gpuvine release a; gpuvine wait a
        until gpuvine disk | grep -q ' delivered, a job needs them'; do sleep 0.1; done"
    ))
    .await;
    for node in &mut desk.mesh.nodes {
        node.kill().await.unwrap();
    }

    desk.mesh.nodes[2].start(None).await.unwrap();
    desk.run("gpuvine clean || :").await;

    for other in [0, 1] {
        desk.mesh.nodes[other].start(None).await.unwrap();
    }
    desk.run("gpuvine release b; gpuvine wait b").await;
    assert_eq!(desk.run("cat y").await, "new\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn files_that_a_mistyped_out_has_missed_are_named_and_can_be_pulled() {
    let desk = Desk::new(&[]).await;
    let write = "-- sh -c 'mkdir -p outputs runs; echo 1 >outputs/x; echo 2 >runs/y'";
    for out in ["--out output", "-q --out output", "--out output --out runs"] {
        let told = desk.run(&format!("rm -rf outputs runs; gpuvine run {out} {write}")).await;
        has(&told, "the job has written outputs/");
        let advice = told.split("to get the files: ").nth(1).unwrap().split(" (").next().unwrap();
        let plain = desk.run(&format!("gpuvine clean; {}", advice.replace(" --all", ""))).await;
        assert!(!plain.contains("all files are here"), "{plain}");
        assert_eq!(desk.folder.join("outputs/x").exists(), !out.ends_with("runs"));
        assert_eq!(
            desk.run(&format!("{advice} >/dev/null 2>&1; cat outputs/x runs/y")).await,
            "1\n2\n"
        );
        assert!(!desk.run("gpuvine disk").await.contains("without --out"));
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_array_with_a_shared_path_gets_the_node_with_the_most_room() {
    let mut desk = Desk::new(&[]).await;
    let large = ["--gpus", "sim:8xA100-80G"];
    desk.mesh.add(&crate::support::program(), "gamma", &large).await.unwrap();
    desk.mesh.settle().await.unwrap();
    let told = desk.run("gpuvine submit -H --array 0-7 --out study.db true").await;
    has(&told, "your jobs share study.db on gamma");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_shared_path_begins_with_what_a_job_without_out_has_written_or_its_user_is_told() {
    let desk = Desk::new(&[]).await;
    let first = format!(
        "gpuvine submit -J a -H {PREPARE}
        gpuvine submit -J b -H --after a --out-shared data true
        gpuvine submit -J c --after a --out-shared data --out y cp data/x y"
    );
    assert!(!desk.run(&first).await.contains("starts without"));
    let late = "gpuvine submit -J d -H true; gpuvine submit --after d --out-shared data true";
    has(&desk.run(late).await, "writes into data/, which other jobs share already");
    assert_eq!(
        desk.run("{ gpuvine release a; gpuvine wait c; } >/dev/null 2>&1; cat y").await,
        "new\n"
    );
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_that_is_requeued_finds_its_results() {
    let script = "echo run >>log; [ $(wc -l <log) = 2 ] || { echo saved; exec tail -f log; }";
    let desk = Desk::new(&[("train.sh", script)]).await;
    desk.run(
        "gpuvine submit -J a --out log sh train.sh
        until gpuvine logs a | grep -q saved; do sleep 0.1; done
        gpuvine requeue a; gpuvine wait a",
    )
    .await;
    assert_eq!(desk.run("cat log").await, "run\nrun\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn files_beside_the_results_are_named_and_stay_until_they_are_pulled() {
    let desk = Desk::new(&[]).await;
    // `old/model` ends like the result, and `.state` is small and hidden like a cache.
    let cases = [
        ("--out model", "old/model", "old/"),
        ("--out 'mod*'", ".state", ".state"),
        ("--out model --array 0", "of-array", "of-array"),
        ("--out model --array 0 --no-upload", "of-element", "of-element"),
    ];
    for (number, (options, path, named)) in cases.into_iter().enumerate() {
        let write = format!("mkdir -p old .ruff_cache; echo 1 | tee model .ruff_cache/x {path}");
        let job = format!("j{number}");
        let submit = format!("gpuvine submit -J {job} {options} -- sh -c '{write}'");
        let told = desk.run(&format!("{submit}; gpuvine wait {job}")).await;
        has(&told, &format!("the job has written {named} on its node"));
        desk.run(&format!("gpuvine clean; gpuvine pull {job} --all; test -s {path}")).await;
        let again = desk.run(&format!("gpuvine pull {job}; gpuvine wait {job}")).await;
        assert!(!again.contains("has written"), "{again}");
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_link_does_not_hide_that_an_earlier_job_writes_into_data() {
    let desk = Desk::new(&[]).await;
    desk.run("mkdir -p ../disk/set ../disk/other; ln -s ../disk/set data; ln -s data alias").await;
    desk.run(&format!("gpuvine submit -J a -H --out data {PREPARE}")).await;
    desk.run("echo old >data/x; mkdir split; ln -s ../data/x split/").await;
    for path in ["alias", "split", "../disk/set", "../disk"] {
        let told = desk.ends(2, &format!("gpuvine submit --after a --data {path} true")).await;
        has(&told, "of --after writes there");
    }
    desk.run("cp code ../disk/other; gpuvine submit --after a --data ../disk/other true").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn results_that_run_could_not_bring_reach_the_next_job_from_their_node() {
    let desk = Desk::new(&[]).await;
    // The link leads to a disk that is not mounted.
    desk.ends(1, &format!("ln -s /unmounted data; gpuvine run -J a --out data {PREPARE}")).await;
    has(&desk.ends(1, "gpuvine wait a").await, "its node keeps the files that were not downloaded");
    assert_eq!(desk.run("rm data; gpuvine run -q --after a cat data/x").await, "new\n");
    let told = desk.ends(2, "mkdir data; gpuvine run --after a --data data true").await;
    // As in a terminal, the second command of the advice runs whatever the first one returns.
    desk.run(&format!("set +e; {}", told.split('`').nth(1).unwrap())).await;
    assert_eq!(desk.run("gpuvine run -q --data data cat data/x").await, "new\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_gets_the_results_of_an_attached_job_of_its_users_other_machine() {
    let desk = Desk::with_desktop(&[("code", "")]).await;
    desk.run(&format!("gpuvine run -J a --out data {PREPARE}; rm -r data")).await;
    let next = "gpuvine submit -J b --after a --out y cp data/x y; gpuvine wait b";
    desk.run(&desk.on_desktop(next)).await;
    assert_eq!(desk.run("cat y").await, "new\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn results_of_the_other_machine_reach_all_later_jobs_and_their_shared_path() {
    let desk = Desk::with_desktop(&[("code", "")]).await;
    let first = "gpuvine submit -J a -H --out x --out-shared runs -- sh -c 'echo 1 | tee x runs/y'";
    desk.run(&desk.on_desktop(first)).await;
    desk.run(
        "gpuvine submit -J b --after a --out-shared runs true
        gpuvine submit -J joins --out-shared runs cat runs/y
        gpuvine submit -J c --after a true
        gpuvine submit -J follows --after c cat x
        gpuvine release a; gpuvine wait joins follows",
    )
    .await;
    assert_eq!(desk.run("gpuvine logs joins; gpuvine logs follows").await, "1\n1\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn results_that_a_node_has_removed_come_from_here_or_the_job_is_refused() {
    let desk = Desk::with_desktop(&[("code", "")]).await;
    desk.run("gpuvine submit -J first touch unnamed").await;
    for (job, options) in [("a", "--out"), ("b", "--out-shared"), ("c", "--array 3 --out")] {
        let submit =
            format!("rm -rf data; gpuvine submit -J {job} --after first {options} data {PREPARE}");
        desk.run(&format!("{submit}; gpuvine wait {job}")).await;
        desk.run("while gpuvine clean 2>&1 | grep -q unfinished; do sleep 0.1; done").await;
        let next = format!("gpuvine run -q --after {job} cat unnamed data/x");
        assert_eq!(desk.run(&next).await, "new\n");
        let told = desk.ends(2, &desk.on_desktop(&next.replace(" run ", " submit "))).await;
        has(&told, "cannot get its results: their node has removed them");
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_file_that_was_deleted_in_a_shared_path_stays_deleted_after_that_has_come_home() {
    let desk = Desk::new(&[]).await;
    desk.run(&format!("gpuvine submit -J a {PREPARE}")).await;
    desk.run("gpuvine submit -J b --after a --out-shared data mv data/x data/y; gpuvine wait b")
        .await;
    assert_eq!(desk.run("gpuvine run -q --after b ls data").await, "y\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_folder_that_is_too_deep_to_search_is_not_delivered() {
    let desk = Desk::new(&[]).await;
    let deep = "deep/".repeat(110);
    let write = format!("mkdir -p {deep}; echo 1 | tee model {deep}x");
    let told = desk.run(&format!("gpuvine run --out model -- sh -c '{write}'")).await;
    has(&told, "the job has written deep/ on its node");
    has(&desk.run("gpuvine clean >/dev/null 2>&1; gpuvine disk").await, "without --out");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn removed_files_of_a_job_without_out_come_from_here_or_are_named() {
    let desk = Desk::with_desktop(&[("code", "")]).await;
    desk.run("gpuvine submit -J first touch made; gpuvine submit -J empty true").await;
    desk.run("gpuvine wait first empty").await;
    assert_eq!(desk.run("gpuvine run -q --after first --after empty ls made").await, "made\n");
    desk.run("while gpuvine clean --yes first 2>&1 | grep -q unfinished; do sleep 0.1; done").await;
    assert_eq!(desk.run("gpuvine run -q --after first ls made").await, "made\n");

    desk.run("gpuvine submit -J kept --no-auto touch left; gpuvine wait kept").await;
    desk.run("while gpuvine clean --yes kept 2>&1 | grep -q unfinished; do sleep 0.1; done").await;
    has(&desk.run("gpuvine submit --after kept true").await, "starts without the files that job");
    desk.mesh.stop().await.unwrap();
}
