//! What a user is told about results is true.

use super::{Desk, has};

#[deadline::test]
#[ignore = "slow"]
async fn a_shared_file_that_another_job_is_writing_is_not_said_to_be_here() {
    let desk =
        Desk::new(&[("db.sh", "exec 3>pg/page; echo 1 >&3; echo open; exec tail -f code")]).await;
    let script = "gpuvine submit -J db --out-shared pg sh db.sh
        until gpuvine logs db | grep -q open; do sleep 0.1; done
        gpuvine run --out pg true; test ! -e pg/page; gpuvine cancel db";
    has(&desk.run(script).await, "but not yet 1 file that a job is writing");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn results_that_were_late_count_as_here_once_they_are_pulled() {
    let desk = Desk::new(&[]).await;
    let submit = "gpuvine submit -J a --out runs -- sh -c 'mkdir -p runs; echo 1 >runs/x'";
    let told = desk.ends(1, &format!("ln -s ../disk runs; {submit}; gpuvine wait a")).await;
    has(&told, "not here yet");
    desk.run("mkdir ../disk; gpuvine pull a; gpuvine wait a").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn results_that_would_differ_from_local_ones_are_named_before_the_start() {
    let desk = Desk::new(&[("set/x", "1"), ("runs/3/x", "")]).await;
    desk.run("ln -s runs/3 latest").await;
    let told =
        async |options| desk.run(&format!("gpuvine submit -qH {options} true >/dev/null")).await;
    for options in ["--data set --out .", "--data set --out '**/*.pt'"] {
        has(&told(options).await, "what the job writes into set will not be downloaded");
    }
    has(&told("--out latest").await, "latest leads to runs/3 here, but the job gets its own copy");
    assert_eq!(told("--data set --out '*.pt' --out runs/3").await, "");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn files_that_a_job_will_lack_are_named_before_the_start() {
    let desk = Desk::new(&[(".gitignore", "work/\n"), ("pg/x", "1")]).await;
    let shared = "gpuvine submit -H --out-shared pg true; gpuvine submit -H --data pg true";
    has(&desk.run(shared).await, "--data sends pg/ as it is here, but your jobs share it on");
    let after = "gpuvine submit -HJ first true; gpuvine submit --after first --data pg true";
    has(&desk.run(after).await, "writes into pg, this job will not see that");
    let write = "-- sh -c 'mkdir -p work/env; touch work/x work/env/pyvenv.cfg'";
    desk.run(&format!("gpuvine run -J a --out work {write}")).await;
    has(&desk.run("gpuvine run --after a cat work/x").await, "work/env/ (virtual environment)");
    desk.run("gpuvine run -J b --fresh --out work -- sh -c 'mkdir -p work; echo 2 >work/x'").await;
    has(&desk.run("gpuvine run --after b true").await, "beside your work/x; if this job needs");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_change_to_a_path_that_is_on_a_node_is_named_and_a_result_is_not() {
    let desk = Desk::new(&[("runs/old/x", "1"), ("logs/x", "1")]).await;
    let hold = "gpuvine submit -H --out-shared";
    let write = "gpuvine run --out runs -- sh -c 'echo 2 | tee runs/old/x runs/y'";
    let told = desk.run(&format!("{hold} runs true; {write}; {write}; {hold} runs true")).await;
    assert!(!told.contains("will not see"), "{told}");
    has(&desk.run(&format!("rm runs/old/x; {hold} runs true")).await, "your change to runs/old:");
    desk.run(&format!("gpuvine submit -HJa --out logs true; {hold} logs --after a true")).await;
    has(&desk.run(&format!("echo 2 >logs/x; {hold} logs true")).await, "your change to logs/x:");
    desk.mesh.stop().await.unwrap();
}
