//! Jobs that continue without the command that submitted them.

use crate::live::mesh::Node;
use gpuvine::api::Submit;

use crate::support::{Fifo, code, gpuvine, mesh, submit as request, text};

/// Submits a detached job on one GPU. Returns its id.
async fn submit(node: &Node, name: &str, script: &str, paths: &[&str]) -> String {
    let command = ["run", "-d", "--name", name, "--", "sh", "-c", script];
    let output = gpuvine(node, &[&command, paths].concat(), b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    text(&output.stdout).trim().to_owned()
}

/// One job runs and one waits while the daemon of their home is killed twice. Both run once, and
/// their user gets output and exit codes afterwards.
#[deadline::test]
async fn detached_jobs_outlive_the_daemon_of_their_home() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let started = Fifo::new(mesh.root().join("started"));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let runs = mesh.root().join("runs");
    let paths = [&started.path, &go_on.path, &runs].map(|path| path.to_str().unwrap().to_owned());
    let alpha = mesh.node("alpha").unwrap();
    let script = "echo > $0; read go < $1; echo first; exit 7";
    let first = submit(alpha, "first", script, &[&paths[0], &paths[1]]).await;
    started.written().await;
    submit(alpha, "llama", "echo run >> $0; echo second", &[&paths[2]]).await;
    for _ in 0..2 {
        alpha.kill().await.unwrap();
        alpha.start(None).await.unwrap();
    }
    let waiting = text(&gpuvine(alpha, &["jobs"], b"").await.stdout);
    assert!(waiting.contains("llama") && waiting.contains("waiting"), "{waiting}");
    std::fs::write(&go_on.path, "go\n").unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", &first], b"").await), 7);
    assert_eq!(code(&gpuvine(alpha, &["wait", "llama"], b"").await), 0);
    assert_eq!(code(&gpuvine(alpha, &["wait", "llama", "first"], b"").await), 1);
    let logs = gpuvine(alpha, &["logs", "first"], b"").await;
    assert_eq!(text(&logs.stdout), "first\n", "{}", text(&logs.stderr));
    assert_eq!(text(&gpuvine(alpha, &["logs", "llama"], b"").await.stdout), "second\n");
    assert_eq!(std::fs::read_to_string(&runs).unwrap(), "run\n");
    mesh.stop().await.unwrap();
}

/// The first job has the only GPU, and the second waits for it.
#[deadline::test]
#[ignore = "slow"]
async fn a_held_job_starts_when_it_is_released() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let alpha = mesh.node("alpha").unwrap();
    submit(alpha, "first", "read go < $0", &[go_on.path.to_str().unwrap()]).await;
    let held = submit(alpha, "held", "true", &[]).await;
    let printed = text(&gpuvine(alpha, &["hold", "held"], b"").await.stdout);
    assert_eq!(printed, format!("{held} held\n"));
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    let running = gpuvine(alpha, &["hold", "first"], b"").await;
    assert!(text(&running.stderr).contains("only waiting jobs can be held"));
    std::fs::write(&go_on.path, "go\n").unwrap();
    submit(alpha, "third", "true", &[]).await;
    assert_eq!(code(&gpuvine(alpha, &["wait", "first", "third"], b"").await), 0);
    let why = text(&gpuvine(alpha, &["why", "held"], b"").await.stdout);
    let expected = format!("waits: held by its user; `gpuvine release {held}` lets it start\n");
    assert_eq!(why, expected);
    assert_eq!(code(&gpuvine(alpha, &["release", "held"], b"").await), 0);
    assert_eq!(code(&gpuvine(alpha, &["wait", "held"], b"").await), 0);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_begins_when_its_user_said() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = mesh.node("alpha").unwrap();
    let far = ["submit", "--begin", "2099-01-01T03:00", "--name", "far", "--", "true"];
    let printed = gpuvine(alpha, &far, b"").await;
    assert!(text(&printed.stderr).contains("accepted; not before 2099-01-01 03:00:00"));
    let past = ["submit", "--begin", "2001-01-01", "--name", "past", "--", "true"];
    let printed = text(&gpuvine(alpha, &past, b"").await.stderr);
    assert!(
        printed.contains("--begin: 2001-01-01 ") && printed.contains("has passed"),
        "{printed}"
    );
    assert_eq!(code(&gpuvine(alpha, &["wait", "past"], b"").await), 0);
    let begun = tokio::time::Instant::now();
    let soon = ["submit", "--begin", "+2s", "--name", "soon", "--", "true"];
    assert_eq!(code(&gpuvine(alpha, &soon, b"").await), 0);
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", "soon"], b"").await), 0);
    assert!(begun.elapsed().as_secs() >= 2);
    let why = text(&gpuvine(alpha, &["why", "far"], b"").await.stdout);
    assert_eq!(why, "waits: may not start before 2099-01-01 03:00:00\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_starts_after_another_one_has_succeeded() {
    let mut mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let alpha = mesh.node("alpha").unwrap();
    let first = submit(alpha, "first", "read go < $0", &[go_on.path.to_str().unwrap()]).await;
    for (name, after) in [("second", "first"), ("never", "not:second"), ("last", "any:never")] {
        let command = ["submit", "--name", name, "--after", after, "--", "true"];
        assert_eq!(code(&gpuvine(alpha, &command, b"").await), 0);
    }
    let why = text(&gpuvine(alpha, &["why", "second"], b"").await.stdout);
    assert_eq!(why, format!("waits: job {first} (first) has not ended yet\n"));
    std::fs::write(&go_on.path, "go\n").unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", "second", "last"], b"").await), 0);
    let why = text(&gpuvine(alpha, &["why", "never"], b"").await.stdout);
    assert!(
        why.starts_with("rejected at ")
            && why.contains("(second) had to fail first, but succeeded"),
        "{why}"
    );
    let unknown = ["submit", "--after", "nothing", "--", "true"];
    assert_eq!(code(&gpuvine(alpha, &unknown, b"").await), 1);
    mesh.stop().await.unwrap();
}

/// The answer to a submission was lost, and the client repeats it. Before the fix, the job ran
/// twice.
#[deadline::test]
async fn a_submission_that_is_repeated_is_one_job() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let client = mesh.node("alpha").unwrap().client();
    let request = |key| Submit { detached: true, key, ..request("once", &["true"]) };
    let first = client.submit(&request(Some(7))).await.unwrap();
    assert_eq!(client.submit(&request(Some(7))).await.unwrap().id, first.id);
    assert_ne!(client.submit(&request(Some(8))).await.unwrap().id, first.id);
    assert_ne!(client.submit(&request(None)).await.unwrap().id, first.id);
    mesh.stop().await.unwrap();
}

/// A user who attaches gets the exit code, and one who disconnects does not end the job.
#[deadline::test]
async fn one_can_attach_to_a_detached_job_and_leave_it() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let started = Fifo::new(mesh.root().join("started"));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let paths = [&started.path, &go_on.path].map(|path| path.to_str().unwrap());
    let alpha = mesh.node("alpha").unwrap();
    // The input of a detached job is empty.
    let script = "cat; echo begun; echo > $0; read go < $1; echo done; exit 3";
    submit(alpha, "llama", script, &paths).await;
    started.written().await;
    let mut attached = alpha.gpuvine(&["attach", "llama"]);
    let mut attached = attached.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut output = attached.stdout.take().unwrap();
    let mut begun = [0; 6];
    tokio::io::AsyncReadExt::read_exact(&mut output, &mut begun).await.unwrap();
    assert_eq!(&begun, b"begun\n");
    attached.kill().await.unwrap();
    let attached = alpha.gpuvine(&["attach", "llama"]).output();
    std::fs::write(&go_on.path, "go\n").unwrap();
    let attached = attached.await.unwrap();
    assert_eq!((text(&attached.stdout).as_str(), code(&attached)), ("begun\ndone\n", 3));
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_is_not_retried_after_the_exit_code_that_its_user_has_named() {
    let mesh = mesh(&[("alpha", "cpu")]).await;
    let alpha = &mesh.nodes[0];
    let script = "exit $((GPUVINE_ATTEMPT + 1))";
    let submit = ["submit", "--no-upload", "-G0", "--retries=5", "--no-retry-on=3"];

    for (name, options) in [("plain", "--priority=0"), ("array.0", "--array=0")] {
        let job = ["--name", name.trim_end_matches(".0"), options, "--", "sh", "-c", script];
        alpha.output(&[&submit[..], &job].concat()).await.unwrap();

        let waited = gpuvine(alpha, &["wait", name], b"").await;
        assert_eq!(code(&waited), 3, "{waited:?}");
    }
    mesh.stop().await.unwrap();
}
