//! A detached job outlives the machines that look after it.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, Program, View};
use futures::future::select_ok;
use gpuvine::api::{JobReason, JobStatus, JobView};
use tokio::io::AsyncReadExt as _;

use crate::support::{Fifo, code, gpuvine, mesh_of_users, program, text};

/// Waits until one of the nodes that are left is the home of the job and follows its task.
pub(crate) async fn next_home(mesh: &Mesh, gone: &[String]) -> String {
    let left = mesh.nodes.iter().filter(|node| !gone.contains(&node.name));
    let homes = left.map(|node| {
        let is_home = |job: &&JobView| {
            let is_away = matches!(job.cause, Some(JobReason::Unreachable { .. }));
            job.state == JobStatus::Running && !is_away && job.home == node.name
        };
        let home = node.until("it is the home", move |view| {
            view.jobs.iter().find(is_home).map(|job| job.home.clone())
        });
        Box::pin(home)
    });
    select_ok(homes).await.unwrap().0
}

/// A copy of the program that says that it is a later version.
fn newer_program(root: &Path) -> Program {
    let (path, mut bytes) = (root.join("gpuvine-newer"), std::fs::read(program().path).unwrap());
    let version = env!("CARGO_PKG_VERSION").as_bytes();
    for at in 0..bytes.len() - version.len() {
        if bytes[at..].starts_with(version) {
            bytes[at + version.len() - 1] = b'9';
        }
    }
    std::fs::write(&path, bytes).unwrap();
    std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    Program { path, prefix: Vec::new() }
}

/// The machine that submitted it is gone for good, then its next home, then the controller. Then
/// the daemon of the node that runs it is replaced. Its user gets the whole output and the exit
/// code.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_outlives_its_homes_and_runs_once() {
    let adas = ["laptop", "alpha", "beta", "gamma", "delta"].map(|name| (name, "ada", "cpu"));
    let mut mesh = mesh_of_users(&adas).await;
    // An always-on worker could become the home, and this test kills each home for good.
    let arguments = ["--gpus", "sim:1xA100-80G", "--always-on", "false"];
    let mut worker = Node::new(&program(), mesh.root(), "worker", &arguments);
    let ticket = mesh.nodes[0].output(&["invite", "--user", "bob"]).await.unwrap();
    worker.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(worker);
    mesh.settle().await.unwrap();
    let newer = newer_program(mesh.root());
    let started = Fifo::new(mesh.root().join("started"));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let runs = mesh.root().join("runs");
    let paths = [&started.path, &go_on.path, &runs].map(|path| path.to_str().unwrap().to_owned());
    let script = "echo run >> $2; seq 2000; echo > $0; read go < $1; seq 2001 4000; exit 3";
    let run = ["run", "-d", "--name", "llama", "--", "sh", "-c", script];
    let command = [&run[..], &[&paths[0], &paths[1], &paths[2]]].concat();
    let laptop = mesh.node("laptop").unwrap();
    let output = gpuvine(laptop, &command, b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    started.written().await;

    // Rejected while its record is being stored on other nodes.
    let laptop = mesh.node("laptop").unwrap();
    let impossible = gpuvine(laptop, &["submit", "--gpus", "5", "--", "true"], b"").await;
    let told = text(&impossible.stderr);
    assert!(code(&impossible) == 1 && told.contains("no node in the mesh has 5 GPUs"), "{told}");

    let mut gone = vec!["laptop".to_owned()];
    mesh.node("laptop").unwrap().kill().await.unwrap();
    let second = next_home(&mesh, &gone).await;
    mesh.node(&second).unwrap().kill().await.unwrap();
    gone.push(second);
    let third = next_home(&mesh, &gone).await;
    let controller = mesh
        .node("worker")
        .unwrap()
        .until("there is a controller", |view| view.controller().map(str::to_owned));
    let controller = controller.await.unwrap();
    if controller != "worker" {
        mesh.node(&controller).unwrap().kill().await.unwrap();
        gone.push(controller.clone());
    }
    let worker = mesh.node("worker").unwrap();
    worker.kill().await.unwrap();
    worker.update(&newer);
    worker.start(None).await.unwrap();
    let version = worker.client().status().await.unwrap().version;
    assert_ne!(version, env!("CARGO_PKG_VERSION"));
    if controller == third {
        next_home(&mesh, &gone).await;
    }
    std::fs::write(&go_on.path, "go\n").unwrap();

    let left = |node: &&Node| node.name != "worker" && !gone.contains(&node.name);
    let left = mesh.nodes.iter().find(left).unwrap();
    let waited = gpuvine(left, &["wait", "llama"], b"").await;
    assert_eq!(code(&waited), 3, "{}", text(&waited.stderr));
    let expected: String = (1..=4000).map(|number| format!("{number}\n")).collect();
    assert_eq!(text(&gpuvine(left, &["logs", "llama"], b"").await.stdout), expected);
    assert_eq!(std::fs::read_to_string(&runs).unwrap(), "run\n");
    mesh.stop().await.unwrap();
}

/// A command does not fail because the job has no home at that moment.
#[deadline::test]
async fn a_job_can_be_cancelled_right_after_its_home_was_lost() {
    is_cancelled_without_home(async |laptop| laptop.kill().await.unwrap()).await;
}

/// Before the fix, the other machines said for ten seconds that there was no such job.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_can_be_cancelled_right_after_its_home_has_left() {
    is_cancelled_without_home(async |laptop| laptop.leave().await.unwrap()).await;
}

async fn is_cancelled_without_home(end: impl AsyncFn(&mut Node)) {
    let nodes = [("laptop", "none"), ("alpha", "none"), ("worker", "sim:1xA100-80G")];
    let mut mesh = mesh_of_users(&nodes.map(|(name, gpus)| (name, "ada", gpus))).await;
    let run = ["run", "-d", "--name", "llama", "--", "sleep", "600"];
    let laptop = mesh.node("laptop").unwrap();
    assert_eq!(code(&gpuvine(laptop, &run, b"").await), 0);
    let runs = |job: &JobView| job.state == JobStatus::Running;
    laptop.until("it runs", |view| view.jobs.iter().any(runs).then_some(())).await.unwrap();
    end(laptop).await;
    let alpha = mesh.node("alpha").unwrap();
    let cancelled = gpuvine(alpha, &["cancel", "llama"], b"").await;
    assert_eq!(code(&cancelled), 0, "{}", text(&cancelled.stderr));
    assert_eq!(code(&gpuvine(alpha, &["wait", "llama"], b"").await), 143);
    mesh.stop().await.unwrap();
}

/// Before the fix, the list was empty for some seconds: a script would believe that the job had
/// ended.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_is_listed_right_after_its_home_was_lost() {
    let nodes = [("laptop", "none"), ("alpha", "none"), ("worker", "sim:1xA100-80G")];
    let mut mesh = mesh_of_users(&nodes.map(|(name, gpus)| (name, "ada", gpus))).await;
    let laptop = mesh.node("laptop").unwrap();
    let run = ["run", "-d", "--name", "llama", "--", "sleep", "600"];
    assert_eq!(code(&gpuvine(laptop, &run, b"").await), 0);
    laptop.kill().await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    let listed = alpha.output(&["jobs", "--name", "llama", "--json"]).await.unwrap();
    let listed: Vec<JobView> = serde_json::from_str(&listed).unwrap();
    assert!(listed.len() == 1 && !listed[0].state.is_ended(), "{listed:?}");
    alpha.output(&["cancel", "llama"]).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Before the fix, they said that the job or its output was lost when another node had become its
/// home.
#[deadline::test]
#[ignore = "slow"]
async fn those_who_follow_a_job_find_its_next_home() {
    let nodes = [("laptop", "cpu"), ("alpha", "cpu"), ("worker", "sim:1xA100-80G")];
    let mut mesh = mesh_of_users(&nodes.map(|(name, gpus)| (name, "ada", gpus))).await;
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = "echo begun; read go < $0; echo done; exit 3";
    let run = ["run", "-d", "--name", "llama", "--", "sh", "-c", script];
    let laptop = mesh.node("laptop").unwrap();
    let run = [&run[..], &[go_on.path.to_str().unwrap()]].concat();
    assert_eq!(code(&gpuvine(laptop, &run, b"").await), 0);
    let alpha = mesh.node("alpha").unwrap();
    let mut attached = alpha.gpuvine(&["attach", "llama"]);
    let mut attached = attached.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = attached.stdout.take().unwrap();
    let mut begun = [0; 6];
    output.read_exact(&mut begun).await.unwrap();
    let mut logs = alpha.gpuvine(&["logs", "-f", "llama"]).stdout(Stdio::piped()).spawn().unwrap();
    logs.stdout.as_mut().unwrap().read_exact(&mut begun).await.unwrap();
    let waiting = alpha.gpuvine(&["wait", "llama"]).stdout(Stdio::piped()).spawn().unwrap();
    mesh.node("laptop").unwrap().kill().await.unwrap();
    next_home(&mesh, &["laptop".to_owned()]).await;
    // The first home takes it back.
    let laptop = mesh.node("laptop").unwrap();
    laptop.start(None).await.unwrap();
    let is_home = |job: &JobView| job.home == "laptop" && job.state == JobStatus::Running;
    laptop
        .until("it is the home", |view| view.jobs.iter().any(is_home).then_some(()))
        .await
        .unwrap();
    std::fs::write(&go_on.path, "go\n").unwrap();
    let mut rest = String::new();
    output.read_to_string(&mut rest).await.unwrap();
    assert_eq!(rest, "done\n");
    assert_eq!(attached.wait().await.unwrap().code(), Some(3));
    assert_eq!(code(&waiting.wait_with_output().await.unwrap()), 3);
    let logs = logs.wait_with_output().await.unwrap();
    assert_eq!((code(&logs), text(&logs.stdout)), (0, rest));
    mesh.stop().await.unwrap();
}

/// Before the fix, it did not know how any element had ended once one was cancelled, nor where
/// their earlier attempts had run.
#[deadline::test]
#[ignore = "slow"]
async fn the_next_home_of_an_array_knows_its_elements() {
    let nodes = [("laptop", "none"), ("alpha", "none"), ("worker", "sim:1xA100-80G")];
    let mut mesh = mesh_of_users(&nodes.map(|(name, gpus)| (name, "ada", gpus))).await;
    let script = "echo try $GPUVINE_ATTEMPT; \
                  case $GPUVINE_ARRAY_INDEX in 1) exit 4;; 2) exec sleep 600;; esac";
    let options = ["submit", "--name", "sweep", "--array", "0-3%1", "--retries", "1"];
    let submit = [&options[..], &["--", "sh", "-c", script]].concat();
    let laptop = mesh.node("laptop").unwrap();
    assert_eq!(code(&gpuvine(laptop, &submit, b"").await), 0);
    assert_eq!(code(&gpuvine(laptop, &["wait", "sweep.1"], b"").await), 4);
    laptop.kill().await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    let cancelled = gpuvine(alpha, &["cancel", "sweep.3"], b"").await;
    assert_eq!(code(&cancelled), 0, "{}", text(&cancelled.stderr));
    for (element, expected) in [("sweep.0", 0), ("sweep.1", 4), ("sweep.3", 130)] {
        let waited = gpuvine(alpha, &["wait", element], b"").await;
        assert_eq!(code(&waited), expected, "{element}: {}", text(&waited.stderr));
    }
    for attempt in ["1", "2"] {
        let logs = gpuvine(alpha, &["logs", "--attempt", attempt, "sweep.1"], b"").await;
        assert_eq!(text(&logs.stdout), format!("try {attempt}\n"), "{}", text(&logs.stderr));
    }
    let cancelled = gpuvine(alpha, &["cancel", "sweep"], b"").await;
    assert_eq!(code(&cancelled), 0, "{}", text(&cancelled.stderr));
    mesh.stop().await.unwrap();
}

/// Before the fix, the first home then showed the output and files of the failed attempt.
#[deadline::test]
#[ignore = "slow"]
async fn a_home_that_is_back_knows_the_latest_attempt_of_an_element() {
    let nodes = [("laptop", "none"), ("alpha", "none"), ("worker", "sim:1xA100-80G")];
    let mut mesh = mesh_of_users(&nodes.map(|(name, gpus)| (name, "ada", gpus))).await;
    let started = Fifo::new(mesh.root().join("started"));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = "echo try $GPUVINE_ATTEMPT; [ $GPUVINE_ATTEMPT = 2 ] || exit 1; \
                  echo > $0; read go < $1";
    let submit = ["submit", "--name", "sweep", "--array", "0", "--retries", "1", "--", "sh", "-c"];
    let paths = [&started.path, &go_on.path].map(|path| path.to_str().unwrap());
    let submit = [&submit[..], &[script], &paths].concat();
    let laptop = mesh.node("laptop").unwrap();
    assert_eq!(code(&gpuvine(laptop, &submit, b"").await), 0);
    started.written().await;
    laptop.kill().await.unwrap();
    next_home(&mesh, &["laptop".to_owned()]).await;
    let alpha = mesh.node("alpha").unwrap();
    std::fs::write(&go_on.path, "go\n").unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", "sweep"], b"").await), 0);
    let laptop = mesh.node("laptop").unwrap();
    laptop.start(None).await.unwrap();
    assert_eq!(code(&gpuvine(laptop, &["wait", "sweep"], b"").await), 0);
    let logs = gpuvine(laptop, &["logs", "sweep.0"], b"").await;
    assert_eq!(text(&logs.stdout), "try 2\n", "{}", text(&logs.stderr));
    mesh.stop().await.unwrap();
}

/// Its user closes the laptop when the job has ended, and looks at the result from elsewhere.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_that_has_ended_is_found_without_its_home() {
    let nodes = [("laptop", "cpu"), ("alpha", "cpu"), ("worker", "sim:1xA100-80G")];
    let mut mesh = mesh_of_users(&nodes.map(|(name, gpus)| (name, "ada", gpus))).await;
    let laptop = mesh.node("laptop").unwrap();
    let run = ["run", "-d", "--name", "llama", "--", "sh", "-c", "echo done; exit 4"];
    assert_eq!(code(&gpuvine(laptop, &run, b"").await), 0);
    assert_eq!(code(&gpuvine(laptop, &["wait", "llama"], b"").await), 4);
    mesh.node("laptop").unwrap().kill().await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    let is_found = |view: &View| view.jobs.iter().any(|job| job.name == "llama").then_some(());
    alpha.until("the job is known", is_found).await.unwrap();
    let waited = gpuvine(alpha, &["wait", "llama"], b"").await;
    assert_eq!(code(&waited), 4, "{}", text(&waited.stderr));
    assert_eq!(text(&gpuvine(alpha, &["logs", "llama"], b"").await.stdout), "done\n");
    let listed = text(&gpuvine(alpha, &["jobs", "--failed"], b"").await.stdout);
    assert_eq!(listed.matches("llama").count(), 1, "{listed}");
    mesh.node("laptop").unwrap().start(None).await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    let is_back = |view: &View| view.nodes.iter().all(|it| it.state.is_alive()).then_some(());
    alpha.until("its home is back", is_back).await.unwrap();
    let listed = text(&gpuvine(alpha, &["jobs"], b"").await.stdout);
    assert_eq!(listed.matches("llama").count(), 1, "{listed}");
    assert_eq!(text(&gpuvine(alpha, &["logs", "llama"], b"").await.stdout), "done\n");
    mesh.stop().await.unwrap();
}
