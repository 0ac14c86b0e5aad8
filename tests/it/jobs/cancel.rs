//! `gpuvine cancel` ends a job in every state, with all of its processes.

use std::time::Duration;

use crate::live::mesh::{Mesh, Node};
use gpuvine::api::{JobReason, JobStatus, JobView};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::security::isolation::{each_kind, without_namespaces};
use crate::support::witness::Witness;
use crate::support::{
    Fifo, all_free, call, code, gpuvine, mesh, mesh_of_users, program, skipped, text,
};

/// Ignores SIGTERM, and so does a process that has left its parent and its process group.
const STUBBORN: &str = "trap '' TERM; (setsid sh -c 'while :; do sleep 0.1; done' &); \
                        echo > $0; while :; do sleep 0.1; done";

/// The grace period of these tests is a second.
const ENDS_WITHIN: Duration = Duration::from_secs(1 + 5);

/// How long it may take until another node is the home of a job, with its answers to commands.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(60);

const TRY_AGAIN: Duration = Duration::from_secs(1);

struct Test {
    mesh: Mesh,
    witness: Witness,
    started: Fifo,
}

impl Test {
    /// `worker` is the node with the GPU.
    async fn new(mut mesh: Mesh) -> Self {
        let worker = mesh.node("worker").unwrap();
        worker.kill().await.unwrap();
        std::fs::write(worker.dir.join("config.toml"), "kill_grace = '1s'").unwrap();
        worker.start(None).await.unwrap();
        mesh.settle().await.unwrap();
        let witness = Witness::new(mesh.root()).unwrap();
        let started = Fifo::new(mesh.root().join("started"));
        Self { mesh, witness, started }
    }

    fn node(&mut self, name: &str) -> &mut Node {
        self.mesh.node(name).unwrap()
    }

    /// Submits a stubborn job on the first node.
    async fn submit(&self, options: &[&str]) -> String {
        let variable = self.witness.variable();
        let submit = ["submit", "-q", "-e", &variable];
        let command = ["--", "sh", "-c", STUBBORN, self.started.path.to_str().unwrap()];
        let line = [&submit[..], options, &command].concat();
        self.mesh.nodes[0].output(&line).await.unwrap().trim().to_owned()
    }

    async fn cancel(&self, jobs: &[&str]) -> String {
        let output = gpuvine(&self.mesh.nodes[0], &[&["cancel"], jobs].concat(), b"").await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        text(&output.stdout)
    }

    async fn job_is(&self, job: &str, wanted: impl Fn(&JobView) -> bool) {
        let found = |job: &str, jobs: &[JobView]| {
            jobs.iter().any(|it| it.id == job && wanted(it)).then_some(())
        };
        let until = self.mesh.nodes[0].until("the job is there", |view| found(job, &view.jobs));
        until.await.unwrap();
    }

    /// No process and no lease is left in time.
    async fn ends(&mut self) {
        let free = self.node("worker").until("the GPU is free", all_free);
        timeout(ENDS_WITHIN, free).await.expect("it ends in time").unwrap();
        assert_eq!(self.witness.living(), [0; 0]);
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_is_cancelled_in_every_state() {
    let mut test = Test::new(mesh(&[("alpha", "cpu"), ("worker", "sim:1xA100-80G")]).await).await;
    let running = test.submit(&[]).await;
    test.started.taken().await;

    let (waiting, held) = (test.submit(&[]).await, test.submit(&[]).await);
    let blocked = test.submit(&["--after", &running]).await;
    test.mesh.nodes[0].output(&["hold", &held]).await.unwrap();
    let told = test.cancel(&[&waiting, &held, &blocked]).await;
    assert_eq!(told, format!("{waiting} cancelled\n{held} cancelled\n{blocked} cancelled\n"));

    test.cancel(&[&running]).await;
    // It is stopping now.
    test.cancel(&[&running]).await;
    test.ends().await;
    test.job_is(&running, |job| job.state == JobStatus::Cancelled).await;
    test.mesh.nodes[0].until("the GPU is free", all_free).await.unwrap();

    // The node has got the job, or is about to, and does not answer.
    test.node("worker").signal(Signal::STOP).unwrap();
    let starting = test.submit(&[]).await;
    test.job_is(&starting, |job| job.state == JobStatus::Starting).await;
    test.cancel(&[&starting]).await;
    test.node("worker").signal(Signal::CONT).unwrap();
    test.job_is(&starting, |job| job.state == JobStatus::Cancelled).await;
    test.ends().await;

    let unreachable = test.submit(&[]).await;
    test.job_is(&unreachable, |job| job.state == JobStatus::Running).await;
    test.node("worker").kill().await.unwrap();
    let is_away = |job: &JobView| matches!(job.cause, Some(JobReason::Unreachable { .. }));
    test.job_is(&unreachable, is_away).await;
    test.cancel(&[&unreachable]).await;
    assert!(!test.witness.living().is_empty());
    test.node("worker").start(None).await.unwrap();
    test.ends().await;
    test.job_is(&unreachable, |job| job.state == JobStatus::Cancelled).await;
    test.mesh.stop().await.unwrap();
}

/// The machine belongs to bob, who needs it.
#[deadline::test]
async fn who_owns_a_machine_can_end_the_tasks_of_others_there() {
    let nodes = [("laptop", "ada", "cpu"), ("worker", "bob", "sim:1xA100-80G")];
    let mut test = Test::new(mesh_of_users(&nodes).await).await;
    let job = test.submit(&[]).await;
    test.started.taken().await;
    let worker = test.node("worker");
    let output = gpuvine(worker, &["cancel", &job], b"").await;
    let told = text(&output.stdout);
    assert_eq!((code(&output), told), (0, format!("{job} cancelling\n")));
    test.ends().await;
    test.job_is(&job, |job| job.state == JobStatus::Failed).await;
    test.mesh.stop().await.unwrap();
}

/// Each has ended before it is easily found.
#[deadline::test]
async fn processes_that_start_each_other_are_ended_too() {
    each_kind(async |mesh| end_relay(&mesh.nodes[0]).await).await;
    match without_namespaces().await {
        Some(mesh) => {
            end_relay(&mesh.nodes[0]).await;
            mesh.stop().await.unwrap();
        }
        None => skipped("a test without namespaces: only root can give up its rights"),
    }
}

/// Starts a command whose processes each start the next one and end, and cancels it.
async fn end_relay(alpha: &Node) {
    let relay = "next() { trap '' TERM; next & }; next";
    let job = alpha.output(&["submit", "-q", "--", "bash", "-c", relay]).await.unwrap();
    let cancel = gpuvine(alpha, &["cancel", "--now", job.trim()], b"").await;
    assert_eq!(code(&cancel), 0, "{}", text(&cancel.stderr));
    alpha.until("the GPU is free", all_free).await.unwrap();
}

/// The home of the job is gone. Its user cancels it from another machine as soon as that is
/// possible.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_is_cancelled_while_another_node_becomes_its_home() {
    let nodes = ["laptop", "alpha", "beta"].map(|name| (name, "ada", "none"));
    let nodes = [&nodes[..], &[("worker", "ada", "sim:1xA100-80G")]].concat();
    let mut test = Test::new(mesh_of_users(&nodes).await).await;
    let job = test.submit(&[]).await;
    test.started.taken().await;
    test.node("laptop").kill().await.unwrap();
    let alpha = test.node("alpha");
    let cancelled = async {
        let (client, mut seen) = (alpha.client(), 0);
        while code(&gpuvine(alpha, &["cancel", &job], b"").await) != 0 {
            // The new home may be another node, so that nothing changes here.
            if let Ok(changes) = timeout(TRY_AGAIN, client.changes(seen)).await {
                seen = changes.unwrap();
            }
        }
    };
    timeout(TAKEN_OVER_WITHIN, cancelled).await.expect("there is a new home");
    test.ends().await;
    test.node("laptop").start(None).await.unwrap();
    test.job_is(&job, |job| job.state == JobStatus::Cancelled).await;
    test.ends().await;
    test.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn many_jobs_are_cancelled_in_their_order_also_around_names_and_unknown_ids() {
    let mesh = mesh(&[("home", "none")]).await;
    let home = &mesh.nodes[0];
    let submit = async |options: &[&str]| {
        let line = [&["submit", "-q", "-G0", "--no-upload"], options, &["--", "true"]].concat();
        home.output(&line).await.unwrap().trim().to_owned()
    };
    // Each job would be rejected if the one after it in this list were cancelled first.
    let mut ids = vec![submit(&["--hold"]).await];
    for number in 1..8 {
        let id = submit(&["--after", &ids[0], "--name", &format!("step-{number}")]).await;
        ids.insert(0, id);
    }
    let mut line: Vec<&str> = ids.iter().map(String::as_str).collect();
    line[5] = "step-2";
    line.insert(2, "000000000000");
    let output = gpuvine(home, &[&["cancel"], &line[..]].concat(), b"").await;
    let expected: Vec<_> = ids.iter().map(|id| format!("{id} cancelled\n")).collect();
    assert_eq!(text(&output.stdout), expected.concat());
    assert!(text(&output.stderr).contains("no job `000000000000`"), "{output:?}");
    assert_ne!(code(&output), 0);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn cancelling_all_jobs_spares_an_account_with_the_same_name_on_another_machine() {
    let mesh = mesh(&[("server", "sim:1xA100-80G"), ("laptop", "none")]).await;
    let server = &mesh.nodes[0];
    let other = mesh.nodes[1].output(&["submit", "--hold", "true"]).await.unwrap();
    let handed_over = server.until("the laptop's job", |view| {
        view.jobs.iter().find(|job| job.id == other.trim() && job.home == "server").map(drop)
    });
    handed_over.await.unwrap();

    for line in [&["gpuvine", "cancel", "--all", "--yes"][..], &["scancel", "--me"]] {
        let own = server.output(&["submit", "--hold", "true"]).await.unwrap();
        let mut command = tokio::process::Command::new(program().path);
        command.arg0(line[0]).args(&line[1..]).env("GPUVINE_DIR", &server.dir);
        assert_eq!(code(&call(&mut command, b"").await.unwrap()), 0, "{line:?}");

        let client = server.client();
        assert_eq!(client.job(own.trim()).await.unwrap().state, JobStatus::Cancelled, "{line:?}");
        assert_eq!(client.job(other.trim()).await.unwrap().state, JobStatus::Waiting, "{line:?}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_waiting_job_of_another_user_is_named_as_theirs() {
    let mesh =
        mesh_of_users(&[("server", "ada", "sim:1xA100-80G"), ("laptop", "bob", "none")]).await;
    let job = mesh.nodes[0].output(&["submit", "--hold", "true"]).await.unwrap();
    let job = job.trim();
    let laptop = &mesh.nodes[1];
    while !laptop.output(&["jobs", "--all"]).await.unwrap().contains(job) {}

    let refused = gpuvine(laptop, &["forward", job, "9000:8000"], b"").await;
    let expected = format!(
        "gpuvine: job {job} belongs to ada on server; an admin can show or cancel it by id"
    );
    assert_eq!(text(&refused.stderr).lines().next(), Some(expected.as_str()));
    mesh.stop().await.unwrap();
}
