//! Each daemon answers for the whole mesh: its jobs, its events and its past.

use std::time::Duration;

use crate::live::mesh::{Mesh, Node};
use gpuvine::api::client::{Client, ClientError};
use gpuvine::api::events::{EventsQuery, What};
use gpuvine::api::history::{HistoryQuery, UsageQuery};
use gpuvine::api::mesh::{JobPage, JobsQuery, MeshView};
use gpuvine::api::{JobStatus, NodeStatus};
use gpuvine::model::time::WallTime;
use rustix::process::Signal;

use crate::support::{mesh, mesh_of_users, program, text};

/// Waits until the picture and the list of jobs are as wanted. The list can be the newer one.
async fn until(
    node: &Node,
    what: &str,
    wanted: impl Fn(&MeshView, &JobPage) -> bool,
) -> (MeshView, JobPage) {
    let client = node.client();
    let mut last: Option<(MeshView, JobPage)> = None;
    let wait = async {
        while !last.as_ref().is_some_and(|(view, page)| wanted(view, page)) {
            let view = client.mesh(last.as_ref().map(|(view, _)| view.version)).await.unwrap();
            last = Some((view, client.mesh_jobs(&JobsQuery::default()).await.unwrap()));
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(60), wait).await;
    assert!(waited.is_ok(), "timed out waiting until {what}: {last:#?}");
    last.unwrap()
}

async fn submit(node: &Node, options: &str) -> String {
    let words: Vec<&str> = ["submit"].into_iter().chain(options.split(' ')).collect();
    node.output(&words).await.unwrap().trim().to_owned()
}

async fn lab() -> Mesh {
    let nodes =
        [("server", "ops", "sim:1xA100-80G"), ("ada", "ada", "none"), ("bob", "bob", "none")];
    mesh_of_users(&nodes).await
}

#[deadline::test]
#[ignore = "slow"]
async fn all_see_the_queue_and_only_owners_their_commands() {
    let mesh = lab().await;
    let [server, ada, bob] = &mesh.nodes[..] else { panic!() };
    submit(ada, "--name train --time 60 -- sleep 600").await;
    until(bob, "it runs", |view, _| view.jobs_running == 1).await;
    let waits = submit(ada, "--name secret --time 30 --node server -- echo password").await;
    submit(bob, "--name eval --time 10 -- true").await;
    let is_queued = |view: &MeshView, page: &JobPage| {
        view.jobs_waiting == 2
            && page.jobs.iter().filter(|job| job.expected_start.is_some()).count() == 2
    };
    let (view, page) = until(bob, "two wait", is_queued).await;
    assert_eq!(view.jobs_running, 1);
    assert_eq!(view.nodes[0].gpus[0].jobs[0].name, "train");
    let [running, first, second] = &page.jobs[..] else { panic!("{page:#?}") };
    assert_eq!([running.position, first.position, second.position], [None, Some(1), Some(2)]);
    assert_eq!(first.expected_start, running.job.ends_by);
    assert!(second.expected_start >= first.expected_start);

    let seen = async |node: &Node| {
        until(node, "two wait", is_queued).await;
        let job = node.client().mesh_job(&waits).await.unwrap();
        (job.may_access, job.job.command)
    };
    assert_eq!(seen(bob).await, (false, None));
    assert_eq!(seen(ada).await, (true, Some("echo password".into())));
    assert!(seen(server).await.0, "the founder is an admin");

    let squeue = async |node: &Node| {
        let mut squeue = program().command();
        squeue.arg0("squeue").args(["-h", "-S", "j", "-o", "%j %u %t %o"]);
        text(&squeue.env("GPUVINE_DIR", &node.dir).output().await.unwrap().stdout)
    };
    let of_ada = "eval bob PD (null)\nsecret ada PD echo password\ntrain ada R sleep 600\n";
    assert_eq!(squeue(ada).await, of_ada);
    // The board has a new job only after a pause.
    submit(bob, "--name new --hold -- date").await;
    let of_bob = "eval bob PD true\nnew bob PD date\nsecret ada PD (null)\ntrain ada R (null)\n";
    assert_eq!(squeue(bob).await, of_bob);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_node_that_may_not_submit_is_not_told_the_queue() {
    let mut mesh = mesh_of_users(&[("server", "ada", "sim:1xA100-80G")]).await;
    let mut worker = Node::new(&program(), mesh.root(), "worker", &["--gpus", "none"]);
    let ticket = mesh.nodes[0].output(&["invite", "--role", "node"]).await.unwrap();
    worker.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(worker);
    mesh.settle().await.unwrap();
    let [server, worker] = &mesh.nodes[..] else { panic!() };
    submit(server, "--hold -- true").await;
    let is_refused = |_: &MeshView, page: &JobPage| {
        page.silent.iter().any(|node| node.why == "answers only nodes that may submit jobs")
    };
    until(worker, "it is refused", is_refused).await;
    let usage = worker.client().usage(&UsageQuery::default()).await.unwrap();
    assert_eq!(usage.silent[0].why, "answers only nodes that may submit jobs");
    mesh.stop().await.unwrap();
}

/// The events of jobs until so many have ended, each as `NAME EVENT`.
async fn events_until_ended(client: &Client, mut cursor: String, jobs: usize) -> Vec<String> {
    let mut seen: Vec<String> = Vec::new();
    while seen.iter().filter(|event| event.ends_with("ended")).count() < jobs {
        let query = EventsQuery { cursor: Some(cursor), wait: true, ..EventsQuery::default() };
        let answer = client.events(&query).await.unwrap();
        assert!(!answer.events.is_empty(), "no more events after {seen:?}");
        seen.extend(answer.events.into_iter().filter_map(|event| match event.what {
            What::JobSubmitted { job } => Some(format!("{} submitted", job.name)),
            What::JobStarted { job } => Some(format!("{} started", job.name)),
            What::JobEnded { job } => Some(format!("{} ended", job.name)),
            _ => None,
        }));
        cursor = answer.cursor;
    }
    seen
}

#[deadline::test]
#[ignore = "slow"]
async fn each_job_of_another_home_has_each_event_once() {
    let mesh = lab().await;
    let [_, ada, bob] = &mesh.nodes[..] else { panic!() };
    let (_, page) = until(bob, "all have answered", |_, page| page.silent.is_empty()).await;
    for number in 0..10 {
        let verb = if number % 2 == 0 { "run" } else { "submit" };
        ada.output(&[verb, "--name", &format!("job{number}"), "--", "true"]).await.unwrap();
    }
    let seen = events_until_ended(&bob.client(), page.cursor, 10).await;
    for number in 0..10 {
        let name = format!("job{number} ");
        let own: Vec<&str> = seen.iter().filter_map(|event| event.strip_prefix(&name)).collect();
        assert_eq!(own, ["submitted", "started", "ended"], "{seen:?}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_node_that_hangs_is_named_and_its_values_stay() {
    let mesh = mesh(&[("alpha", "cpu"), ("beta", "sim:2xA100-80G"), ("laptop", "none")]).await;
    let [alpha, beta, laptop] = &mesh.nodes[..] else { panic!() };
    let job = submit(beta, "--name train -- sleep 600").await;
    let has_load = |view: &MeshView, page: &JobPage| {
        view.nodes[1].age_secs.is_some() && view.jobs_running == 1 && page.silent.is_empty()
    };
    until(alpha, "beta has answered", has_load).await;
    beta.signal(Signal::STOP).unwrap();
    let is_down = |view: &MeshView, _: &JobPage| view.nodes[1].state == NodeStatus::Down;
    let (view, page) = until(alpha, "beta is down", is_down).await;
    let node = &view.nodes[1];
    assert!(node.is_silent && node.age_secs.is_some() && node.gpus[0].memory_used_bytes.is_some());
    assert_eq!(
        (page.silent[0].name.as_str(), page.silent[0].why.as_str()),
        ("beta", "does not answer")
    );
    assert_eq!(page.jobs[0].job.id, job);
    // A closed laptop has no history that could be missing.
    laptop.signal(Signal::STOP).unwrap();
    let history = alpha.client().history(&HistoryQuery::default()).await.unwrap();
    assert!(history.nodes.iter().all(|node| node.name == "alpha"), "{history:?}");
    assert_eq!(Vec::from_iter(history.silent.iter().map(|node| &node.name)), ["beta"]);
    laptop.signal(Signal::CONT).unwrap();
    beta.signal(Signal::CONT).unwrap();
    let is_back =
        |view: &MeshView, page: &JobPage| !view.nodes[1].is_silent && page.silent.is_empty();
    until(alpha, "beta is back", is_back).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_history_of_a_job_is_fetched_from_its_node() {
    let mesh = mesh(&[("alpha", "cpu"), ("beta", "sim:2xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let job = submit(alpha, "--name train -- sleep 7").await;
    alpha.output(&["wait", &job]).await.unwrap();
    let client = alpha.client();
    let view = client.mesh_job("train").await.unwrap().job;
    assert_eq!(view.state, JobStatus::Succeeded);
    let query = HistoryQuery { job: Some(job.clone()), ..HistoryQuery::default() };
    let history = client.history(&query).await.unwrap();
    let [node] = &history.nodes[..] else { panic!("{history:#?}") };
    let ([curves], [tenure]) = (&node.curves[..], &node.tenures[..]) else { panic!("{node:#?}") };
    assert_eq!((&tenure.job, &tenure.gpus[..]), (&job, &[curves.index][..]));
    assert_eq!(curves.uuid, view.gpu_uuids[0]);
    assert!(!curves.at.is_empty() && curves.memory_used_bytes.iter().all(|it| *it == Some(0)));
    let millis = |time: &str| time.parse::<WallTime>().unwrap().0;
    assert!(millis(tenure.until.as_ref().unwrap()) - millis(&tenure.since) >= 7_000);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_wrong_parameter_is_named() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let client = mesh.nodes[0].client();
    let told = |error: ClientError| match error {
        ClientError::Api(error) => format!("{}: {}", error.code, error.message),
        error => panic!("{error}"),
    };
    let text = |text: &str| Some(text.to_owned());
    let any = JobsQuery::default;
    for (query, start) in [
        (
            JobsQuery { state: text("running,runing"), ..any() },
            "invalid state `runing`: use waiting",
        ),
        (JobsQuery { since: text("noon"), ..any() }, "invalid since `noon`: write a time like"),
        (JobsQuery { limit: Some(0), ..any() }, "invalid limit `0`: a page has 1 to"),
        (JobsQuery { page: text("2"), ..any() }, "invalid page `2`: use the `next`"),
    ] {
        let error = told(client.mesh_jobs(&query).await.unwrap_err());
        assert!(error.starts_with(&format!("bad_parameter: {start}")), "{error}");
    }
    for (cursor, start) in [
        ("soon", "bad_cursor: `soon` is not a cursor"),
        ("1-0", "cursor_expired: the events after cursor `1-0` are gone"),
    ] {
        let query = EventsQuery { cursor: text(cursor), ..EventsQuery::default() };
        let error = told(client.events(&query).await.unwrap_err());
        assert!(error.starts_with(start), "{error}");
    }
    let query = UsageQuery { node: text("gamma"), ..UsageQuery::default() };
    assert!(told(client.usage(&query).await.unwrap_err()).contains("gamma"));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn each_list_has_a_job_at_once_and_other_users_see_that_it_waits() {
    let nodes = [("alpha", "ada", "cpu"), ("beta", "bob", "none")];
    let mesh = mesh_of_users(&nodes).await;
    let [alpha, beta] = &mesh.nodes[..] else { panic!() };
    for count in 1..=10 {
        alpha.output(&["submit", "-G0", "--hold", "--", "echo", "private"]).await.unwrap();
        let page = alpha.client().mesh_jobs(&JobsQuery::default()).await.unwrap();
        assert_eq!(page.total, count);
    }
    // This request waits until alpha has told beta its jobs.
    let last = alpha.client().jobs(false).await.unwrap().pop().unwrap();
    beta.client().mesh_job(&last.id).await.unwrap();
    let listed = beta.output(&["jobs", "--all"]).await.unwrap();
    assert_eq!(listed.lines().filter(|line| line.contains(" waiting ")).count(), 10, "{listed}");
    assert!(!listed.contains("private"), "{listed}");
    mesh.stop().await.unwrap();
}
