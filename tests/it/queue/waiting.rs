//! Waiting jobs and cancelled jobs.

use std::process::Stdio;

use crate::live::task::{Counter, process};
use gpuvine::api::{GpuStatus, JobStatus};

use crate::support::{code, gpuvine, mesh, text};

/// While no GPU is free, jobs wait in order and `jobs` shows why. The next free GPU goes to the
/// first one.
#[deadline::test]
#[ignore = "slow"]
async fn requests_wait_in_order_and_say_why() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "none")]).await;
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let counter = Counter::start(alpha, None).await.unwrap();
    let submit = |name: &str| {
        let arguments = [
            "run",
            "-q",
            "--name",
            name,
            "--",
            "sh",
            "-c",
            "echo $GPUVINE_JOB_NAME >> ../../../../order",
        ];
        beta.gpuvine(&arguments).stdin(Stdio::null()).spawn().unwrap()
    };
    let mut waiting = Vec::new();
    for (place, name) in ["first", "second", "third"].into_iter().enumerate() {
        waiting.push(submit(name));
        beta.until("it waits, and says behind how many", |view| {
            let job = view.jobs.iter().find(|job| job.name == name)?;
            let reason = job.reason.as_deref()?;
            let expected = match place {
                0 => "0 of 1 matching GPU free".to_owned(),
                1 => "0 of 1 matching GPU free, 1 job ahead in the queue".to_owned(),
                _ => "0 of 1 matching GPU free, 2 jobs ahead in the queue".to_owned(),
            };
            (job.state == JobStatus::Waiting && reason == expected).then_some(())
        })
        .await
        .unwrap();
    }
    counter.stop().await.unwrap();
    for mut run in waiting {
        assert!(run.wait().await.unwrap().success());
    }
    let order = std::fs::read_to_string(mesh.root().join("order")).unwrap();
    assert_eq!(order, "first\nsecond\nthird\n");
    mesh.stop().await.unwrap();
}

/// `gpuvine why` names the node that comes closest and the job that holds the missing GPU.
#[deadline::test]
async fn a_waiting_job_knows_who_has_its_gpus() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G"), ("beta", "none")]).await;
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let counter = Counter::start(alpha, None).await.unwrap();
    let mut run = beta
        .gpuvine(&["run", "-q", "--gpus", "2", "--name", "big", "--", "true"])
        .stdin(Stdio::null())
        .spawn()
        .unwrap();
    let (id, holder, owner) = beta
        .until("it waits for the GPU of the other job", |view| {
            let big = view.jobs.iter().find(|job| job.name == "big")?;
            let held = view.gpus.iter().find(|gpu| gpu.job.is_some())?;
            let is_told = big.reason.as_ref()?.contains("reserved yet");
            is_told.then_some((big.id.clone(), held.job.clone()?, held.owner.clone()?))
        })
        .await
        .unwrap();
    let why = text(&gpuvine(beta, &["why", &id], b"").await.stdout);
    let expected = format!(
        "waits for 2 GPUs on one node:\n  alpha has 1 of 2 GPUs free\n    job {holder} (counter) of \
         {owner} holds 1 GPU\n  no GPUs reserved yet\n"
    );
    assert_eq!(why, expected);
    let json = gpuvine(beta, &["why", "--json", &id], b"").await.stdout;
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    let in_one_line = why.replace(":\n  ", ": ").replace("\n    ", ", ").replace("\n  ", "; ");
    assert_eq!(json["why"], in_one_line.trim_end());
    assert_eq!(json["candidates"]["nearest"][0]["holders"][0]["job"], *holder);
    counter.stop().await.unwrap();
    assert!(run.wait().await.unwrap().success());
    let why = text(&gpuvine(beta, &["why", &id], b"").await.stdout);
    assert!(why.starts_with("succeeded on alpha at "), "{why}");
    mesh.stop().await.unwrap();
}

/// A job that is cancelled while it waits never runs. If a running job is cancelled, all of its
/// processes are ended, including those that left its process group and ignore SIGTERM.
#[deadline::test]
async fn cancelling_ends_what_waits_and_everything_that_runs() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let script = "trap '' TERM; setsid sh -c 'trap \"\" TERM; echo $(readlink /proc/self/ns/pid) $$; while :; do sleep 1; done' & wait";
    let mut runs = alpha
        .gpuvine(&["run", "-q", "--name", "stubborn", "--", "sh", "-c", script])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = {
        use tokio::io::AsyncBufReadExt as _;
        tokio::io::BufReader::new(runs.stdout.take().unwrap()).lines()
    };
    let fled = process(&lines.next_line().await.unwrap().unwrap()).expect("it lives");
    let mut waits = alpha
        .gpuvine(&["run", "-q", "--name", "patient", "--", "true"])
        .stdin(Stdio::null())
        .spawn()
        .unwrap();
    let id = async |name: &'static str, state: JobStatus| {
        alpha
            .until("the job is there", |view| {
                let job = view.jobs.iter().find(|job| job.name == name && job.state == state)?;
                Some(job.id.clone())
            })
            .await
            .unwrap()
    };
    let patient = id("patient", JobStatus::Waiting).await;
    assert_eq!(code(&gpuvine(alpha, &["cancel", &patient], b"").await), 0);
    assert_eq!(waits.wait().await.unwrap().code(), Some(130));
    let stubborn = id("stubborn", JobStatus::Running).await;
    let output = gpuvine(alpha, &["cancel", "--now", &stubborn], b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    assert_eq!(runs.wait().await.unwrap().code(), Some(137));
    assert!(!std::path::Path::new(&format!("/proc/{fled}")).exists());
    alpha
        .until("the GPU is free", |view| (view.gpus[0].state == GpuStatus::Free).then_some(()))
        .await
        .unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn wait_awaits_the_other_jobs_before_it_fails_for_an_unknown_one() {
    let desk = crate::support::desk::Desk::new(&[]).await;
    let script = "submit -J a --out result sh -c 'sleep 2; echo done > result'
        gpuvine wait a unknown || echo exit $?; cat result";
    desk.prints(script, &["exit 1\ndone\n"]).await;
    desk.mesh.stop().await.unwrap();
}
