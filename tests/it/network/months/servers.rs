//! Servers stop, crash and lose files while jobs wait.

use crate::live::mesh::{Mesh, View};
use gpuvine::api::{JobStatus, JobView, NodeStatus};
use rustix::process::{Pid, Signal, kill_process};
use test_support::leftovers::belonging;

use super::{GPU, Gate, misses, project, reaches, read, submit};
use crate::support::{code, gpuvine, mesh, mesh_of_users, program, text};

const MACHINES: [(&str, &str); 3] = [("laptop", "none"), ("alpha", "cpu"), ("beta", GPU)];

/// Alpha is the home of four jobs, and has no GPU. The first runs on beta.
async fn with_queue() -> (Mesh, Gate, Vec<String>) {
    queue_on(mesh(&MACHINES).await).await
}

async fn queue_on(mesh: Mesh) -> (Mesh, Gate, Vec<String>) {
    let (gate, folder, laptop) = (Gate::new(&mesh), project(&mesh, "project"), &mesh.nodes[0]);
    mesh.nodes[2].output(&["drain"]).await.unwrap();
    // The laptop chooses the home by what it knows.
    let is_drained =
        |view: &View| view.nodes.iter().find(|it| it.state == NodeStatus::Draining).map(drop);
    laptop.until("beta is drained", is_drained).await.unwrap();
    let mut jobs = Vec::new();
    for index in 0..4 {
        let witness = format!("echo run >> {}/runs", mesh.root().display());
        let script = gate.then(&format!("{witness}; cp input model{index}"));
        jobs.push(submit(laptop, &folder, &format!("--out model{index}"), &script).await);
    }
    let has_all = |view: &View| view.jobs.iter().filter(|it| it.home == "alpha").nth(3).map(drop);
    laptop.until("alpha is the home", has_all).await.unwrap();
    mesh.nodes[2].output(&["undrain"]).await.unwrap();
    assert_eq!(reaches(laptop, &jobs[0], JobStatus::Running).await, "beta");
    (mesh, gate, jobs)
}

async fn all_run_once(mut mesh: Mesh, gate: Gate, jobs: Vec<String>) {
    gate.open();
    for (index, job) in jobs.iter().enumerate() {
        mesh.nodes[0].output(&["wait", job]).await.unwrap();
        assert_eq!(read(mesh.root(), &format!("project/model{index}")), "weights\n");
    }
    mesh.nodes[1].start(None).await.unwrap();
    mesh.settle().await.unwrap();
    let has_none = |view: &View| view.jobs.iter().all(|job| job.state.is_ended()).then_some(());
    mesh.nodes[1].until("the first home has given up its jobs", has_none).await.unwrap();
    assert_eq!(read(mesh.root(), "runs"), "run\n".repeat(4));
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_server_that_leaves_hands_its_jobs_to_the_other() {
    let (mut mesh, gate, jobs) = with_queue().await;
    mesh.nodes[1].leave().await.unwrap();
    all_run_once(mesh, gate, jobs).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_drained_server_takes_the_jobs_of_one_that_leaves() {
    let (mut mesh, gate, jobs) = with_queue().await;
    mesh.nodes[2].output(&["drain"]).await.unwrap();
    mesh.nodes[1].output(&["drain"]).await.unwrap();
    mesh.nodes[1].leave().await.unwrap();
    mesh.nodes[2].output(&["undrain"]).await.unwrap();
    all_run_once(mesh, gate, jobs).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn after_a_crash_one_command_lets_the_other_server_go_on() {
    for command in ["lost", "expel"] {
        let (mut mesh, gate, jobs) = with_queue().await;
        mesh.nodes[1].kill().await.unwrap();
        misses(&mesh.nodes[2], "alpha").await;
        mesh.nodes[0].output(&[command, "alpha"]).await.unwrap();
        if command == "lost" {
            all_run_once(mesh, gate, jobs).await;
        } else {
            gate.open();
            mesh.nodes[0].output(&["wait", &jobs[0], &jobs[3]]).await.unwrap();
            assert_eq!(read(mesh.root(), "project/model3"), "weights\n");
            mesh.stop().await.unwrap();
        }
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_server_that_answers_cannot_be_called_lost_although_its_namesake_is_expelled() {
    let mut mesh = mesh(&[("alpha", GPU), ("beta", GPU)]).await;
    mesh.nodes[1].kill().await.unwrap();
    mesh.nodes[0].output(&["expel", "beta"]).await.unwrap();
    std::fs::remove_dir_all(&mesh.nodes.remove(1).dir).unwrap();
    mesh.add(&program(), "beta", &["--gpus", GPU]).await.unwrap();
    let serving = |view: &View| view.nodes.iter().filter(|it| it.state.is_alive()).nth(1).map(drop);
    mesh.nodes[0].until("the new beta is up", serving).await.unwrap();
    assert_eq!(code(&gpuvine(&mesh.nodes[0], &["lost", "beta"], b"").await), 1);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_that_becomes_due_during_a_reboot_waits() {
    let mut mesh = mesh(&[("alpha", "cpu"), ("beta", GPU)]).await;
    let (gate, folder) = (Gate::new(&mesh), project(&mesh, "project"));
    let first = submit(&mesh.nodes[0], &folder, "-G0 --node alpha", &gate.then("true")).await;
    let second = submit(&mesh.nodes[0], &folder, &format!("--after {first}"), "true").await;
    mesh.nodes[1].leave().await.unwrap();
    misses(&mesh.nodes[0], "beta").await;
    gate.open();
    mesh.nodes[0].output(&["wait", &first]).await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    mesh.nodes[0].output(&["wait", &second]).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_server_without_its_files_gets_them_from_the_laptop_again() {
    let mut mesh = mesh(&[("alpha", GPU), ("laptop", "none")]).await;
    let (gate, folder) = (Gate::new(&mesh), project(&mesh, "project"));
    let options = "--restart-on node-loss --out model";
    let job = submit(&mesh.nodes[1], &folder, options, &gate.then("cp input model")).await;
    reaches(&mesh.nodes[1], &job, JobStatus::Running).await;
    let alpha = &mut mesh.nodes[0];
    alpha.kill().await.unwrap();
    for pid in belonging(&alpha.dir.join("tasks")) {
        let _ = kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL);
    }
    for name in ["tasks", "files"] {
        std::fs::rename(alpha.dir.join(name), alpha.dir.with_file_name(name)).unwrap();
    }
    gate.open();
    alpha.start(None).await.unwrap();
    mesh.nodes[1].output(&["wait", &job]).await.unwrap();
    assert_eq!(read(&folder, "model"), "weights\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_waiting_jobs_of_a_server_that_was_cut_off_are_held() {
    let (mut mesh, gate, jobs) = with_queue().await;
    mesh.nodes[1].kill().await.unwrap();
    misses(&mesh.nodes[2], "alpha").await;
    let laptop = &mesh.nodes[0];
    laptop.output(&["lost", "alpha", "--cut-off"]).await.unwrap();
    let is_held = |job: &&JobView| job.reason.iter().any(|it| it.contains("may have started"));
    let all_held = |view: &View| (view.jobs.iter().filter(is_held).count() == 3).then_some(());
    laptop.until("the waiting jobs are held", all_held).await.unwrap();
    for job in &jobs[1..] {
        laptop.output(&["release", job]).await.unwrap();
    }
    all_run_once(mesh, gate, jobs).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn changes_reach_the_new_home_from_a_server_that_does_not_know_of_it_yet() {
    let mut mesh = mesh(&[("alpha", GPU), ("beta", GPU)]).await;
    let folder = project(&mesh, "project");
    let released = submit(&mesh.nodes[1], &folder, "--hold", "true").await;
    let cancelled = submit(&mesh.nodes[1], &folder, "--hold", "true").await;
    let array = submit(&mesh.nodes[1], &folder, "--hold --array 0-1", "true").await;
    let element = format!("{array}.1");
    mesh.nodes[1].kill().await.unwrap();
    misses(&mesh.nodes[0], "beta").await;
    mesh.nodes[0].output(&["lost", "beta"]).await.unwrap();
    let has_all = |view: &View| view.jobs.iter().filter(|it| it.home == "alpha").nth(2).map(drop);
    mesh.nodes[0].until("alpha is the home", has_all).await.unwrap();
    // The answer comes when alpha has stored the jobs as its own.
    mesh.nodes[0].output(&["hold", &released, &cancelled, &array]).await.unwrap();

    mesh.nodes[0].kill().await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    let changes =
        [["release", &released], ["cancel", &cancelled], ["cancel", &element], ["release", &array]];
    let commands = changes.iter().map(|change| gpuvine(&mesh.nodes[1], change, b""));
    for (change, output) in changes.iter().zip(futures::future::join_all(commands).await) {
        let told = text(&output.stderr);
        assert!(told.contains("this node repeats it"), "{change:?}: {told}");
    }

    mesh.nodes[0].start(None).await.unwrap();
    let beta = &mesh.nodes[1];
    for (job, state) in [(released, "succeeded"), (cancelled, "cancelled"), (element, "cancelled")]
    {
        gpuvine(beta, &["wait", &job], b"").await;
        let shown = beta.output(&["show", "--json", &job]).await.unwrap();
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(shown["state"], state, "{job}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_home_does_not_promise_to_repeat_the_change_of_a_job_from_another_node() {
    let (mut mesh, gate, jobs) = with_queue().await;
    for server in &mut mesh.nodes[1..] {
        server.kill().await.unwrap();
    }
    mesh.nodes[1].start(None).await.unwrap();
    let output = gpuvine(&mesh.nodes[1], &["release", &jobs[1]], b"").await;
    let told = text(&output.stderr);
    assert!(code(&output) != 0 && told.contains("try again when they do"), "{told}");

    mesh.nodes[2].start(None).await.unwrap();
    gate.open();
    mesh.nodes[0].output(&["wait", &jobs[1]]).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Like [`with_queue`], but alpha is also the home of a service, whose id comes last. All machines
/// belong to one user.
async fn with_queue_and_service() -> (Mesh, Gate, Vec<String>) {
    let machines = MACHINES.map(|(name, gpus)| (name, "ada", gpus));
    let (mesh, gate, mut jobs) = queue_on(mesh_of_users(&machines).await).await;
    let laptop = &mesh.nodes[0];
    mesh.nodes[2].output(&["drain"]).await.unwrap();
    let serve = ["serve", "-d", "--no-upload", "--name", "web", "-G0", "sleep", "1000"];
    laptop.output(&serve).await.unwrap();
    let service = laptop.until("alpha is the home of the service", |view| {
        let service = view.jobs.iter().find(|job| job.name == "web" && job.home == "alpha")?;
        Some(service.id.split('.').next()?.to_owned())
    });
    jobs.push(service.await.unwrap());
    mesh.nodes[2].output(&["undrain"]).await.unwrap();
    // The answer comes when both servers have stored the change.
    mesh.nodes[1].output(&["hold", &jobs[1], &jobs[2], &jobs[3]]).await.unwrap();
    (mesh, gate, jobs)
}

/// Declares alpha lost, and waits until beta is the home of these jobs.
async fn replace_alpha(mesh: &Mesh, jobs: &[String]) {
    let beta = &mesh.nodes[2];
    misses(beta, "alpha").await;
    beta.output(&["lost", "alpha"]).await.unwrap();
    let has_all = |view: &View| {
        let is_here = |id: &String| view.jobs.iter().any(|job| job.id == *id && job.home == "beta");
        jobs.iter().all(is_here).then_some(())
    };
    beta.until("beta is the home", has_all).await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn what_a_server_has_cancelled_alone_stays_cancelled_after_it_was_lost() {
    let (mut mesh, gate, jobs) = with_queue_and_service().await;
    let (waiting, service) = (&jobs[1], &jobs[4]);
    // The laptop would repeat what it hears of.
    mesh.nodes[0].kill().await.unwrap();
    mesh.nodes[2].kill().await.unwrap();
    misses(&mesh.nodes[1], "beta").await;
    mesh.nodes[1].output(&["cancel", waiting, service]).await.unwrap();
    mesh.nodes[1].kill().await.unwrap();
    mesh.nodes[2].start(None).await.unwrap();
    replace_alpha(&mesh, &jobs).await;

    mesh.nodes[1].start(None).await.unwrap();
    let is_gone = |view: &View| {
        let mut cancelled = view.jobs.iter().filter(|job| [waiting, service].contains(&&job.id));
        cancelled.all(|job| job.state == JobStatus::Cancelled).then_some(())
    };
    mesh.nodes[2].until("beta has given up the cancelled jobs", is_gone).await.unwrap();
    mesh.nodes[0].start(None).await.unwrap();
    for job in [waiting, service] {
        reaches(&mesh.nodes[0], job, JobStatus::Cancelled).await;
    }
    gate.open();
    mesh.nodes[0].output(&["wait", &jobs[0]]).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_change_on_a_home_that_steps_down_takes_effect_unless_the_command_fails() {
    let (mut mesh, gate, jobs) = with_queue_and_service().await;
    mesh.nodes[1].kill().await.unwrap();
    replace_alpha(&mesh, &jobs).await;
    mesh.nodes[2].output(&["hold", &jobs[1], &jobs[2], &jobs[3]]).await.unwrap();
    mesh.nodes[2].kill().await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();

    let changes = [["cancel", &jobs[1]], ["cancel", &jobs[4]], ["release", &jobs[2]]];
    let [_, alpha, beta] = &mut mesh.nodes[..] else { unreachable!() };
    let commands = changes.iter().map(|change| gpuvine(alpha, change, b""));
    let (outputs, started) = tokio::join!(futures::future::join_all(commands), beta.start(None));
    started.unwrap();
    for (change, output) in changes.iter().zip(outputs) {
        if code(&output) != 0 {
            let told = text(&output.stderr);
            assert!(told.contains("try again when they do"), "{change:?}: {told}");
            alpha.output(change).await.unwrap();
        }
    }

    gate.open();
    reaches(&mesh.nodes[0], &jobs[1], JobStatus::Cancelled).await;
    reaches(&mesh.nodes[0], &jobs[4], JobStatus::Cancelled).await;
    reaches(&mesh.nodes[0], &jobs[2], JobStatus::Succeeded).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_server_can_be_switched_off_as_soon_as_drain_has_returned() {
    let (mut mesh, gate, jobs) = with_queue().await;
    mesh.nodes[1].output(&["drain"]).await.unwrap();
    mesh.nodes[1].kill().await.unwrap();
    gate.open();
    for job in &jobs {
        mesh.nodes[0].output(&["wait", job]).await.unwrap();
    }
    assert_eq!(read(mesh.root(), "runs"), "run\n".repeat(4));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_replacement_of_an_expelled_server_is_a_standby_without_a_vote() {
    let (mut mesh, gate, jobs) = with_queue().await;
    mesh.nodes[1].kill().await.unwrap();
    misses(&mesh.nodes[2], "alpha").await;
    mesh.nodes[0].output(&["expel", "alpha"]).await.unwrap();
    mesh.add(&program(), "gamma", &["--gpus", "none", "--always-on", "true"]).await.unwrap();
    mesh.nodes[0].output(&["hold", &jobs[3]]).await.unwrap();
    mesh.nodes[3].kill().await.unwrap();
    mesh.nodes[0].output(&["release", &jobs[3]]).await.unwrap();
    gate.open();
    mesh.nodes[0].output(&["wait", &jobs[3]]).await.unwrap();
    mesh.stop().await.unwrap();
}
