//! `gpuvine run` is a window on a job that lasts. The hand-over takes ten seconds.

use std::process::Stdio;

use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::{Site, ending, has};
use crate::support::window::Window;
use crate::support::{mesh, program_without_copies};

const HANDED_OVER: &str = r#"until_shows laptop train '"home":"alpha"'"#;

const OCCUPY: &str = "on alpha submit -q -J other sh -c '. ./steps.sh; reached busy; await free'
    await busy";

#[deadline::test]
#[ignore = "slow"]
async fn a_waiting_job_runs_while_the_lid_is_closed() {
    let mut site = Site::of_one_server(&[]).await;
    site.run(OCCUPY).await;
    let run = site.start("--out runs sh train.sh");
    site.run(HANDED_OVER).await;

    site.signal_laptop(&run, Signal::STOP);
    site.run("reached free; reached go; await ended").await;
    site.signal_laptop(&run, Signal::CONT);

    let (code, printed, told) = ending(run).await;
    assert_eq!((code, &*printed), (0, "first\nlast\n"), "{told}");
    assert_eq!(site.run("cat runs/model").await, "weights\n");
}

#[deadline::test]
#[ignore = "slow"]
async fn the_results_arrive_after_an_empty_battery() {
    for waits in [false, true] {
        let mut site = Site::of_one_server(&[]).await;
        site.run(if waits { OCCUPY } else { "true" }).await;
        let mut run = site.start("--out runs sh train.sh");
        site.run(HANDED_OVER).await;

        site.node("laptop").kill().await.unwrap();
        run.kill().await.unwrap();
        site.run("reached free; reached go; await ended").await;
        site.node("laptop").start(None).await.unwrap();

        let printed = site.run("gpuvine wait train >&2; cat runs/model; gpuvine logs train").await;
        assert!(printed.ends_with("weights\nfirst\nlast\n"), "{printed}");
    }
}

#[deadline::test]
async fn a_job_that_has_ended_with_its_daemon_needs_no_files() {
    let mut site = Site::of_one_server(&[]).await;
    site.run("gpuvine submit -q -J a --no-auto touch model; gpuvine wait a").await;
    site.run(OCCUPY).await;
    let mut run = site.start("--after a sh train.sh");
    let is_needed = r#"gpuvine disk --json | grep -q '"is_needed": *true'"#;
    site.run(&format!("until {is_needed}; do sleep 0.1; done")).await;

    site.node("laptop").kill().await.unwrap();
    run.kill().await.unwrap();
    site.node("laptop").start(None).await.unwrap();

    let is_free = r#"gpuvine disk --json | grep -q '"is_needed": *false'"#;
    site.run(&format!("gpuvine cancel train || :; until {is_free}; do sleep 0.1; done")).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn another_machine_reads_and_cancels_the_job_of_a_closed_laptop() {
    let mut site = Site::of_one_server(&[]).await;
    let run = site.start("sh train.sh");
    site.run(HANDED_OVER).await;

    site.signal_laptop(&run, Signal::STOP);
    assert_eq!(site.run("on desktop logs train").await, "first\n");
    site.run("on desktop cancel train; until_shows desktop train '\"state\":\"cancelled'").await;
    site.signal_laptop(&run, Signal::CONT);

    let (code, printed, told) = ending(run).await;
    assert_eq!((code, &*printed), (130, "first\n"), "{told}");
}

#[deadline::test]
async fn a_detached_job_goes_on_and_brings_its_results() {
    let site = Site::of_one_server(&[]).await;
    let run = site.start("--out runs sh train.sh");

    has(&site.run("await started; gpuvine detach train").await, "detached");

    let (code, _, told) = ending(run).await;
    assert_eq!(code, 75, "{told}");
    site.run("reached go; gpuvine wait train").await;
    site.run("until gpuvine disk | grep -q 'unread output'; do sleep 0.1; done").await;
    assert_eq!(site.run("cat runs/model; gpuvine logs train").await, "weights\nfirst\nlast\n");
}

#[deadline::test]
async fn the_command_of_a_preemptible_job_is_detached_too() {
    let site = Site::of_one_server(&[]).await;
    let run = site.start("--preemptible --out runs sh train.sh");

    site.run("await started; gpuvine detach train").await;

    let (code, _, told) = ending(run).await;
    assert_eq!(code, 75, "{told}");
    has(&site.run("reached go; gpuvine attach train").await, "last");
}

#[deadline::test]
async fn a_key_detaches_the_job() {
    let site = Site::of_one_server(&[]).await;
    let mut window = Window::open(&site.desk).await;
    window.types("gpuvine run -J train --no-auto --out runs sh train.sh; echo code $?\n").await;
    window.until(&["first"]).await;

    // Before the key works at once, it works with Enter.
    window.types("\x1d\n").await;

    window.until(&["code 75"]).await;
    has(&site.run("reached go; gpuvine wait train; cat runs/model").await, "weights");
}

#[deadline::test]
#[ignore = "slow"]
async fn input_arrives_whole_across_the_hand_over() {
    let site = Site::of_one_server(&[]).await;
    let mut run = site.start("cat");
    let mut input = run.stdin.take().unwrap();
    input.write_all(b"before\n").await.unwrap();
    site.run(HANDED_OVER).await;

    input.write_all(b"after\n").await.unwrap();
    drop(input);

    let (code, printed, told) = ending(run).await;
    assert_eq!((code, &*printed), (0, "before\nafter\n"), "{told}");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_laptop_that_has_joined_without_a_user_feeds_and_detaches_its_job() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("laptop", "none")]).await;
    let laptop = &mesh.nodes[1];
    let mut run = laptop.gpuvine(&["run", "-Jecho", "--no-upload", "cat"]);
    run.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut run = run.spawn().unwrap();
    let mut seen = 0;
    while !laptop.client().job("echo").await.is_ok_and(|job| job.home == "alpha") {
        seen = laptop.client().changes(seen).await.unwrap();
    }

    let mut input = run.stdin.take().unwrap();
    input.write_all(b"late\n").await.unwrap();
    let mut output = BufReader::new(run.stdout.take().unwrap()).lines();
    assert_eq!(output.next_line().await.unwrap().as_deref(), Some("late"));

    has(&laptop.output(&["detach", "echo"]).await.unwrap(), "detached");
    assert_eq!(run.wait().await.unwrap().code(), Some(75));
    has(&laptop.output(&["wait", "echo"]).await.unwrap(), "succeeded");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_waits_for_its_input_after_an_empty_battery_until_it_is_detached() {
    let script = ". ./steps.sh; read line; reached started; cat; echo ended";
    let mut site = Site::of_one_server(&[("read.sh", script)]).await;
    let mut run = site.start("sh read.sh");
    let mut input = run.stdin.take().unwrap();
    input.write_all(b"line\n").await.unwrap();
    site.run(&format!("await started; {HANDED_OVER}")).await;

    site.node("laptop").kill().await.unwrap();
    run.kill().await.unwrap();

    site.run("until_shows desktop train '\"state\":\"running'").await;
    assert_eq!(site.run("on desktop logs train").await, "");
    site.run("on desktop detach train; on desktop wait train").await;
    assert_eq!(site.run("on desktop logs train").await, "ended\n");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_lasting_job_takes_edits_although_no_server_has_its_large_project() {
    let site = Site::of_one_server(&[]).await;
    site.run("for i in 1 2 3 4; do head -c 20000000 /dev/urandom >part$i.txt; done").await;
    let program = program_without_copies(site.desk.mesh.root());
    let run = site.start_with(program, "--no-auto sh train.sh");
    site.run(&format!("await started; {HANDED_OVER}")).await;

    site.run("echo edit >new.py; gpuvine sync train; gpuvine detach train").await;

    has(&site.run("fails gpuvine requeue train").await, "use `gpuvine rerun`");
    site.run("reached go; gpuvine wait train").await;
    assert_eq!(ending(run).await.0, 75);
}

#[deadline::test]
#[ignore = "slow"]
async fn signals_to_the_window_still_cancel_the_job() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::KILL] {
        let site = Site::of_one_server(&[]).await;
        let run = site.start("--retries 1 sh train.sh");
        site.run(&format!("await started; {HANDED_OVER}")).await;

        test_support::leftovers::signal(run.id().unwrap(), signal).unwrap();

        site.run("until_shows alpha train '\"state\":\"cancelled'").await;
    }
}

#[deadline::test]
async fn a_retry_needs_no_detached_job() {
    let script = "mkdir -p runs; [ -e runs/saved ] || { echo first; touch runs/saved; exit 1; }
        echo second";
    let site = Site::of_one_server(&[("twice.sh", script)]).await;

    let (code, printed, told) = ending(site.start("--retries 1 --out runs sh twice.sh")).await;

    assert_eq!((code, &*printed), (0, "first\nsecond\n"), "{told}");
}

#[deadline::test]
async fn input_for_a_job_that_may_start_again_is_refused() {
    let site = Site::of_one_server(&[]).await;

    has(&site.run("echo list | fails gpuvine run --retries 1 cat").await, "its input twice");
}
