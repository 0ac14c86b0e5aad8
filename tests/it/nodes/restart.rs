//! Daemons are killed and restarted: tasks are not affected, and users hardly notice.

use crate::live::mesh::{Node, View};
use crate::live::task::Counter;
use futures::{StreamExt as _, TryStreamExt as _};
use gpuvine::api::{GpuStatus, JobReason, JobStatus, JobView};
use rustix::process::{Resource, Signal, getrlimit, kill_process, setrlimit};

use crate::nodes::supervisor::supervisor_of;
use crate::support::{Fifo, all_free, call, code, gpuvine, mesh, submit, text};

/// The daemon of the executor is killed with SIGKILL. After a restart it has the same id and finds
/// the task and its lease again, and the output continues where it stopped.
#[deadline::test]
#[ignore = "slow"]
async fn the_daemon_under_a_task_is_killed_and_finds_it_again() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let before = mesh.node("beta").unwrap().client().status().await.unwrap();
    let mut counter = Counter::start(mesh.node("alpha").unwrap(), None).await.unwrap();
    let beta = mesh.node("beta").unwrap();
    beta.kill().await.unwrap();
    assert!(counter.runs_on());
    beta.start(None).await.unwrap();
    let after = beta.client().status().await.unwrap();
    assert_eq!(after.node, before.node);
    assert!(after.incarnation > before.incarnation);
    beta.until("its GPU is leased again", |view| {
        view.gpus.iter().any(|gpu| gpu.state == GpuStatus::Leased).then_some(())
    })
    .await
    .unwrap();
    counter.goes_on().await.unwrap();
    counter.stop().await.unwrap();
    beta.until("its GPU is free", all_free).await.unwrap();
    mesh.stop().await.unwrap();
}

/// The user's own daemon is killed with SIGKILL. `gpuvine run` waits for it and continues, without
/// losing or repeating a byte.
#[deadline::test]
async fn the_users_own_daemon_is_killed_and_the_output_goes_on() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let mut counter = Counter::start(mesh.node("alpha").unwrap(), None).await.unwrap();
    // Give the daemon time to store the job: what was not stored is lost.
    for _ in 0..5 {
        counter.goes_on().await.unwrap();
    }
    let alpha = mesh.node("alpha").unwrap();
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    counter.goes_on().await.unwrap();
    assert!(counter.runs_on());
    counter.stop().await.unwrap();
    mesh.stop().await.unwrap();
}

/// The supervisor of a healthy task does not answer during a restart, as if it was swapped out or
/// its disk was slow. The daemon must start anyway and keep the task. Before the fix, the task was
/// killed.
#[deadline::test]
#[ignore = "slow"]
async fn a_supervisor_that_does_not_answer_keeps_its_task() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let mut counter = Counter::start(mesh.node("alpha").unwrap(), None).await.unwrap();
    let beta = mesh.node("beta").unwrap();
    let supervisor = supervisor_of(beta);
    kill_process(supervisor, Signal::STOP).unwrap();
    beta.kill().await.unwrap();
    beta.start(None).await.unwrap();
    beta.until("its GPU is leased", |view| {
        view.gpus.iter().any(|gpu| gpu.state == GpuStatus::Leased).then_some(())
    })
    .await
    .unwrap();
    assert!(counter.runs_on());
    kill_process(supervisor, Signal::CONT).unwrap();
    counter.goes_on().await.unwrap();
    counter.stop().await.unwrap();
    mesh.stop().await.unwrap();
}

/// The user's own daemon is killed just as the task starts. Before the fix, the user was told that
/// the job was lost and had to be submitted again, although it was still running.
#[deadline::test]
#[ignore = "slow"]
async fn a_daemon_that_is_killed_as_a_task_starts_finds_it() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let started = Fifo::new(mesh.root().join("started"));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = "echo > $0; read go < $1; echo done; exit 7";
    let paths = [&started.path, &go_on.path].map(|path| path.to_str().unwrap());
    for _ in 0..5 {
        let alpha = mesh.node("alpha").unwrap();
        let ask = ["run", "-q", "--", "sh", "-c", script, paths[0], paths[1]];
        let mut run = alpha.gpuvine(&ask);
        let run = tokio::spawn(async move { call(&mut run, b"").await.unwrap() });
        started.taken().await;
        alpha.kill().await.unwrap();
        alpha.start(None).await.unwrap();
        tokio::fs::write(&go_on.path, "go\n").await.unwrap();
        let output = run.await.unwrap();
        assert_eq!((code(&output), text(&output.stdout).as_str()), (7, "done\n"), "{output:?}");
    }
    mesh.stop().await.unwrap();
}

/// Before the fix, a job was missing from `jobs` if the daemon was killed right after `gpuvine run`
/// had returned.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_is_known_after_its_run_has_returned() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = mesh.node("alpha").unwrap();
    for round in 0..5 {
        let name = format!("round-{round}");
        let output = gpuvine(alpha, &["run", "-q", "--name", &name, "--", "true"], b"").await;
        alpha.kill().await.unwrap();
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        alpha.start(None).await.unwrap();
        assert!(alpha.output(&["jobs"]).await.unwrap().contains(&name));
        alpha
            .until("its end is known", |view| {
                let job = view.jobs.iter().find(|job| job.name == name)?;
                (job.exit_code == Some(0)).then_some(())
            })
            .await
            .unwrap();
    }
    mesh.stop().await.unwrap();
}

/// Before the fix, a daemon did not start if more tasks were running than its queue has places.
#[deadline::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_daemon_over_more_than_a_thousand_tasks_serves() {
    const TASKS: usize = 1_100;
    let files = getrlimit(Resource::Nofile);
    let all = rustix::process::Rlimit { current: files.maximum, ..files };
    setrlimit(Resource::Nofile, all).unwrap();
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let alpha = mesh.node("alpha").unwrap();
    alpha.kill().await.unwrap();
    std::fs::write(alpha.dir.join("config.toml"), "tasks_max = 2000").unwrap();
    alpha.start(None).await.unwrap();
    let submit = &submit("sleep", &["sleep", "1000"]);
    let client = &alpha.client();
    // Keep the streams open: a job is cancelled when its client disconnects.
    let streams = futures::stream::iter(0..TASKS).map(async |_| client.run(submit).await);
    let streams: Vec<_> = streams.buffer_unordered(32).try_collect().await.unwrap();
    // On a busy machine, all of them may take longer than one step of a test may.
    let run = async |alpha: &Node| {
        for part in 1..=4 {
            let has_more = |view: &View| {
                let is_running = |job: &&JobView| job.state == JobStatus::Running;
                let running = view.jobs.iter().filter(is_running).count();
                (running >= TASKS * part / 4).then_some(())
            };
            alpha.until("more tasks run", has_more).await.unwrap();
        }
    };
    run(alpha).await;
    alpha.kill().await.unwrap();
    drop(streams);
    alpha.start(None).await.unwrap();
    run(alpha).await;
    mesh.stop().await.unwrap();
}

/// An old copy of a node's folder is restored while a task runs. Before the fix, nobody knew the
/// task any more: it went on for ever, on a GPU that seemed free, and its job started again.
#[deadline::test]
#[ignore = "slow"]
async fn a_task_that_a_restored_folder_lacks_is_ended() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let folder = mesh.root().join("beta");
    let (kept, replaced) = (mesh.root().join("kept"), mesh.root().join("replaced"));
    mesh.node("beta").unwrap().kill().await.unwrap();
    let copied = std::process::Command::new("cp").arg("-a").args([&folder, &kept]).status();
    assert!(copied.unwrap().success());
    mesh.node("beta").unwrap().start(None).await.unwrap();
    mesh.settle().await.unwrap();
    let counter = Counter::start(mesh.node("alpha").unwrap(), None).await.unwrap();
    mesh.node("beta").unwrap().kill().await.unwrap();
    std::fs::rename(&folder, &replaced).unwrap();
    std::fs::rename(&kept, &folder).unwrap();
    assert!(counter.runs_on());

    let beta = mesh.node("beta").unwrap();
    beta.start(None).await.unwrap();
    assert!(!counter.runs_on());
    beta.until("its GPU is free", all_free).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Before the fix, `up` asked for a new ticket, which only this machine could make.
#[deadline::test]
#[ignore = "slow"]
async fn the_first_node_returns_without_its_database() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let alpha = mesh.node("alpha").unwrap();
    alpha.kill().await.unwrap();
    std::fs::remove_dir_all(alpha.dir.join("database")).unwrap();
    alpha.start(None).await.unwrap();
    mesh.settle().await.unwrap();
    let output =
        gpuvine(mesh.node("alpha").unwrap(), &["run", "-q", "-G0", "--", "true"], b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_waiting_run_keeps_its_place_and_its_input_when_its_daemon_restarts() {
    let mut mesh = mesh(&[("beta", "sim:1xA100-80G"), ("alpha", "none")]).await;
    let root = crate::files::project(&mesh, "project", &[("greeting", "hello ")]);
    let beta = mesh.node("beta").unwrap();
    beta.output(&["submit", "--no-upload", "--name=busy", "sleep", "1000"]).await.unwrap();
    let is_leased = |view: &View| (view.gpus.first()?.state == GpuStatus::Leased).then_some(());
    beta.until("the GPU is in use", is_leased).await.unwrap();

    let alpha = mesh.node("alpha").unwrap();
    let mut run = alpha.gpuvine(&["run", "--name=first", "--", "cat", "greeting", "-"]);
    let run = tokio::spawn(async move { call(run.current_dir(root), b"world").await.unwrap() });
    let is_queued = |view: &View| {
        let job = view.jobs.iter().find(|job| job.name == "first")?;
        assert!(!job.state.is_ended(), "{job:?}");
        matches!(job.cause, Some(JobReason::Busy { ahead: 0, .. })).then_some(())
    };
    alpha.until("the job waits", is_queued).await.unwrap();
    // This job would keep the GPU if it came first.
    alpha.output(&["submit", "--no-upload", "--name=later", "sleep", "1000"]).await.unwrap();

    alpha.leave().await.unwrap();
    alpha.start(None).await.unwrap();
    alpha.until("the job waits after a stop", is_queued).await.unwrap();
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    alpha.until("the job waits after a crash", is_queued).await.unwrap();

    mesh.node("beta").unwrap().output(&["cancel", "busy"]).await.unwrap();
    let output = run.await.unwrap();
    assert_eq!((code(&output), text(&output.stdout)), (0, "hello world".into()), "{output:?}");
    mesh.stop().await.unwrap();
}
