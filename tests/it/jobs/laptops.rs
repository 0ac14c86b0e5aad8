//! Accepted jobs run while all laptops are closed.
//!
//! With `GPUVINE_ROUNDS`, the meshes have the sizes for which gpuvine is designed.

use std::path::{Path, PathBuf};

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::{DeliveryState, JobReason, JobStatus, JobView};
use rustix::process::Signal;
use test_support::port;

use crate::support::lan::{Lan, PORT, Uplink};
use crate::support::{
    Fifo, code, gpuvine, laptop_options, mesh_of_users, noise, program, rounds, skipped, text,
};

const GPU: &str = "sim:1xA100-80G";
const JOBS: usize = 20;

/// Waits for its gate, computes its result from the project and the data, and tells the test.
const TRAIN: &str = r#"flock --shared "$1/gate" true
echo run >> "$1/runs-$2"
cat weights data/samples > "result-$2"
echo > "$1/ended"
"#;

/// A mesh in network namespaces. The servers come first.
struct Site {
    lan: Lan,
    mesh: Mesh,
    servers: usize,
}

impl Site {
    /// Each machine has a user of its own, also the servers. The first server has no GPU if the
    /// others are behind routers.
    async fn new(servers: usize, laptops: usize, uplink: Uplink) -> Option<Self> {
        if let Some(missing) = Lan::missing() {
            skipped(&format!("tests of closed laptops: {missing}"));
            return None;
        }
        let mut uplinks = vec![uplink; servers + laptops];
        uplinks[0] = Uplink::Public;
        let lan = Lan::with_uplinks(&uplinks).unwrap();
        let mut mesh = Mesh::empty().unwrap();
        let listen = port::listen("0.0.0.0", PORT);
        for host in 0..servers + laptops {
            let kind: &[&str] = match host {
                0 if uplink != Uplink::Public => &["--gpus", "none"],
                _ if host < servers => &["--gpus", GPU],
                _ => &laptop_options(),
            };
            let arguments = [&["--no-mdns", "--listen", &listen], kind].concat();
            let program = lan.on(host as u8, &program());
            let mut node =
                Node::anywhere(&program, mesh.root(), &format!("host{host}"), &arguments);
            let user = format!("user{host}");
            let ticket = match mesh.nodes.first() {
                Some(founder) => Some(founder.output(&["invite", "--user", &user]).await.unwrap()),
                None => node.output(&["init", "--user", &user]).await.map(|_| None).unwrap(),
            };
            node.start(ticket.as_deref().map(str::trim)).await.unwrap();
            mesh.nodes.push(node);
        }
        mesh.settle().await.unwrap();
        Some(Self { lan, mesh, servers })
    }

    /// The machine that submits a job: a laptop, if there are any.
    fn submitter(&self, job: usize) -> &Node {
        let laptops = &self.mesh.nodes[self.servers..];
        let all = if laptops.is_empty() { &self.mesh.nodes } else { laptops };
        &all[job % all.len()]
    }

    fn close_laptops(&self, closed: bool) {
        for (host, laptop) in self.mesh.nodes.iter().enumerate().skip(self.servers) {
            laptop.signal(if closed { Signal::STOP } else { Signal::CONT }).unwrap();
            if closed { self.lan.unplug(host as u8) } else { self.lan.plug(host as u8) }.unwrap();
        }
    }

    /// All jobs wait at a gate until the laptops are closed.
    async fn spend_a_night(mut self, restarts: bool) {
        let root = self.mesh.root().to_owned();
        let ended = Fifo::new(root.join("ended"));
        let gate = std::fs::File::create(root.join("gate")).unwrap();
        gate.lock().unwrap();
        for job in 0..JOBS {
            let (number, result) = (job.to_string(), format!("result-{job}"));
            let gpus = if job % 4 == 0 { "0" } else { "1" };
            let options = ["submit", "--gpus", gpus, "--data", "data", "--out", &result];
            let command = ["--", "sh", "train.sh", root.to_str().unwrap(), &number];
            let mut submit = self.submitter(job).gpuvine(&[&options[..], &command].concat());
            let output = submit.current_dir(project(&root, job)).output().await.unwrap();
            let told = text(&output.stderr);
            assert!(output.status.success() && !told.contains("keep this machine"), "{told}");
        }
        self.close_laptops(true);
        if restarts {
            let server = &mut self.mesh.nodes[self.servers - 1];
            server.kill().await.unwrap();
            server.start(None).await.unwrap();
        }
        gate.unlock().unwrap();
        let mut left = JOBS;
        while left > 0 {
            ended.written().await;
            left -= ended.end.try_read(&mut [0; JOBS]).unwrap_or(0);
        }
        self.close_laptops(false);
        for job in 0..JOBS {
            let has_all = |view: &View| {
                let mut own = view.jobs.iter().filter_map(|job| job.results.as_ref());
                own.all(|results| matches!(results, DeliveryState::Arrived(_))).then_some(())
            };
            self.submitter(job).until("its results have arrived", has_all).await.unwrap();
            let read = |path: PathBuf| std::fs::read_to_string(path).unwrap();
            let result = read(root.join(format!("project-{job}/result-{job}")));
            assert_eq!(result, format!("weights {job}\nsamples {job}\n"));
            assert_eq!(read(root.join(format!("runs-{job}"))), "run\n");
        }
        self.mesh.stop().await.unwrap();
    }
}

fn project(root: &Path, job: usize) -> PathBuf {
    let project = root.join(format!("project-{job}"));
    std::fs::create_dir_all(project.join("data")).unwrap();
    std::fs::write(project.join(".gpuvineignore"), "").unwrap();
    std::fs::write(project.join("train.sh"), TRAIN).unwrap();
    std::fs::write(project.join("weights"), format!("weights {job}\n")).unwrap();
    std::fs::write(project.join("data/samples"), format!("samples {job}\n")).unwrap();
    project
}

/// `few` and `all` are numbers of servers and laptops. The night without a restart needs
/// `GPUVINE_ROUNDS`, too.
async fn nights(few: (usize, usize), all: (usize, usize), uplink: Uplink) {
    let is_full = rounds(0) > 0;
    let (servers, laptops) = if is_full { all } else { few };
    for restarts in [true].into_iter().chain(is_full.then_some(false)) {
        let Some(site) = Site::new(servers, laptops, uplink).await else { return };
        site.spend_a_night(restarts).await;
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn one_server_runs_the_jobs_of_closed_laptops() {
    nights((1, 5), (1, 5), Uplink::Public).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_lab_runs_the_jobs_of_closed_laptops() {
    nights((3, 2), (6, 20), Uplink::Public).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn servers_on_which_people_log_in_run_their_jobs() {
    nights((3, 0), (10, 0), Uplink::Public).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn desktops_behind_routers_run_the_jobs_of_a_closed_laptop() {
    nights((3, 1), (5, 1), Uplink::HomeRouter).await;
}

async fn job(node: &Node, name: &str) -> JobView {
    node.client().job(name).await.unwrap()
}

#[deadline::test]
async fn a_job_that_may_leave_a_lost_node_has_a_server_as_its_home_and_controller() {
    let mut mesh = mesh_of_users(&[("laptop", "ada", "none"), ("server", "bob", GPU)]).await;
    let [laptop, server] = &mesh.nodes[..] else { panic!() };
    let leads = |view: &View| (view.controller() == Some("server")).then_some(());
    laptop.until("the server is the controller", leads).await.unwrap();
    assert!(laptop.output(&["nodes"]).await.unwrap().contains("not always on"));
    let go = Fifo::new(mesh.root().join("go"));
    let options = ["submit", "--name", "train", "--restart-on", "node-loss:20s", "--hold"];
    let command = ["--", "sh", "-c", "read go < $0; exit 3", go.path.to_str().unwrap()];
    laptop.output(&[&options[..], &command].concat()).await.unwrap();
    let held = job(laptop, "train").await;
    assert_eq!((held.home.as_str(), held.cause), ("server", Some(JobReason::Held)));
    laptop.output(&["release", "train"]).await.unwrap();
    let runs = |view: &View| view.jobs.iter().find(|it| it.state == JobStatus::Running).cloned();
    assert_eq!(laptop.until("it runs", runs).await.unwrap().owner, "ada");
    assert_eq!(server.until("it runs", runs).await.unwrap().owner, "ada");
    mesh.node("laptop").unwrap().kill().await.unwrap();
    std::fs::write(&go.path, "go\n").unwrap();
    assert_eq!(code(&gpuvine(mesh.node("server").unwrap(), &["wait", &held.id], b"").await), 3);
    let laptop = mesh.node("laptop").unwrap();
    laptop.start(None).await.unwrap();
    assert_eq!(code(&gpuvine(laptop, &["wait", "train"], b"").await), 3);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_without_a_server_says_so_and_moves_when_one_is_back() {
    let mut mesh = mesh_of_users(&[("laptop", "ada", "none"), ("server", "ada", GPU)]).await;
    mesh.node("server").unwrap().kill().await.unwrap();
    let laptop = mesh.node("laptop").unwrap();
    let is_alone = |view: &View| view.nodes.iter().any(|it| !it.state.is_alive()).then_some(());
    laptop.until("the server is missed", is_alone).await.unwrap();
    let output = gpuvine(laptop, &["submit", "--hold", "--name", "train", "true"], b"").await;
    let told = text(&output.stderr);
    assert!(told.contains("keep this machine running until the job has ended"), "{told}");
    let output = gpuvine(laptop, &["submit", "-G0", "--node", "laptop", "true"], b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    mesh.node("server").unwrap().start(None).await.unwrap();
    let laptop = mesh.node("laptop").unwrap();
    let has_moved = |view: &View| view.jobs.iter().any(|it| it.home == "server").then_some(());
    laptop.until("the server is the home", has_moved).await.unwrap();
    laptop.output(&["cancel", "train"]).await.unwrap();
    assert_eq!(job(mesh.node("server").unwrap(), "train").await.state, JobStatus::Cancelled);
    mesh.stop().await.unwrap();
}

/// A mesh of ada's laptop and a server, and a project with data.
async fn laptop_with_project() -> (Mesh, PathBuf) {
    let mesh = mesh_of_users(&[("laptop", "ada", "none"), ("server", "bob", GPU)]).await;
    let project = project(mesh.root(), 0);
    (mesh, project)
}

#[deadline::test]
async fn a_job_after_a_foreground_job_starts_if_the_laptop_is_closed_right_after_that() {
    let (mesh, _) = laptop_with_project().await;
    let [laptop, server] = &mesh.nodes[..] else { panic!() };
    let go = Fifo::new(mesh.root().join("go"));
    let first =
        ["run", "--name", "first", "--", "sh", "-c", "read go < $0", go.path.to_str().unwrap()];
    let (_, next) = tokio::join!(gpuvine(laptop, &first, b""), async {
        let runs =
            |view: &View| view.jobs.iter().find(|it| it.state == JobStatus::Running).cloned();
        laptop.until("the first job runs", runs).await.unwrap();
        let next = laptop.output(&["submit", "--after", "first", "true"]).await.unwrap();
        std::fs::write(&go.path, "go\n").unwrap();
        next
    });
    // The laptop tells an end when it is on the disk, and `submit` waits for the disk.
    laptop.output(&["submit", "--hold", "true"]).await.unwrap();
    // This job passes through the server, behind the end of the first job.
    laptop.output(&["run", "-G0", "true"]).await.unwrap();
    laptop.signal(Signal::STOP).unwrap();
    assert_eq!(code(&gpuvine(server, &["wait", next.trim()], b"").await), 0);
    laptop.signal(Signal::CONT).unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_laptop_that_has_not_seen_its_server_since_its_start_says_that_a_job_needs_it() {
    let (mut mesh, _) = laptop_with_project().await;
    mesh.nodes[1].kill().await.unwrap();
    // By then, the laptop has long stored what it knows of the server.
    let is_down = |view: &View| view.nodes.iter().find(|it| !it.state.is_alive()).cloned();
    mesh.nodes[0].until("the server is down", is_down).await.unwrap();
    mesh.nodes[0].kill().await.unwrap();
    mesh.nodes[0].start(None).await.unwrap();
    let told = text(&gpuvine(&mesh.nodes[0], &["submit", "true"], b"").await.stderr);
    assert!(told.contains("no always-on node can take it over now"), "{told}");
    mesh.stop().await.unwrap();
}

/// The server has the record of the second job, but never gets its data.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_that_was_not_handed_over_is_told_so_and_blocks_no_other_with_its_files() {
    let (mut mesh, project) = laptop_with_project().await;
    let submit = |node: &Node, name: &str| {
        let mut submit = node.gpuvine(&["submit", "--hold", "--name", name, "--data", "data"]);
        submit.args(["--", "true"]).current_dir(&project).output()
    };
    assert!(submit(&mesh.nodes[0], "first").await.unwrap().status.success());
    let first = job(&mesh.nodes[0], "first").await.id;
    std::fs::write(project.join("data/samples"), noise(40_000_000)).unwrap();
    let second = tokio::spawn(submit(&mesh.nodes[0], "second"));
    let is_there = |view: &View| view.jobs.iter().find(|job| job.name == "second").cloned();
    mesh.nodes[0].until("the job is being handed over", is_there).await.unwrap();
    mesh.nodes[0].kill().await.unwrap();

    mesh.nodes[1].kill().await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    let is_home = |view: &View| view.jobs.iter().find(|job| job.id == first).cloned();
    mesh.nodes[1].until("the server is back", is_home).await.unwrap();
    mesh.nodes[1].output(&["release", &first]).await.unwrap();
    mesh.nodes[1].output(&["wait", &first]).await.unwrap();

    mesh.nodes[0].start(None).await.unwrap();
    let output = second.await.unwrap().unwrap();
    let is_handed_over = job(&mesh.nodes[0], "second").await.home == "server";
    let told = text(&output.stderr);
    assert!(is_handed_over || !output.status.success() || told.contains("keep this"), "{told}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_jobs_of_an_expelled_laptop_are_found_from_another_one_of_its_user() {
    let nodes = [("server", "bob", GPU), ("stolen", "ada", "none"), ("other", "ada", "none")];
    let mesh = mesh_of_users(&nodes).await;
    let [server, stolen, other] = &mesh.nodes[..] else { panic!() };
    stolen.output(&["submit", "--name", "train", "echo", "loss"]).await.unwrap();
    stolen.output(&["wait", "train"]).await.unwrap();
    server.output(&["expel", "stolen"]).await.unwrap();
    let is_out = |view: &View| view.nodes.iter().find(|it| it.state.has_left()).cloned();
    other.until("the laptop is expelled", is_out).await.unwrap();
    assert_eq!(other.output(&["logs", "train"]).await.unwrap(), "loss\n");
    mesh.stop().await.unwrap();
}

/// Before the fix, the laptop said that there were no services.
#[deadline::test]
async fn a_laptop_says_that_no_server_answers_for_the_services() {
    let nodes = [("server", "bob", "sim:1xA100-80G"), ("laptop", "ada", "none")];
    let mut mesh = mesh_of_users(&nodes).await;
    let told = async |node: &Node, line: &[&str]| text(&gpuvine(node, line, b"").await.stderr);
    assert!(told(&mesh.nodes[1], &["services"]).await.contains("no services"));

    mesh.nodes[0].leave().await.unwrap();
    let laptop = &mut mesh.nodes[1];
    laptop.leave().await.unwrap();
    laptop.start(None).await.unwrap();

    let silent = "no server answers, so the services are unknown: server ";
    for line in [&["services"][..], &["services", "stop", "chat"], &["connect", "chat"]] {
        let told = told(laptop, line).await;
        assert!(told.contains(silent) && !told.contains("no services;"), "{line:?}: {told}");
    }
    mesh.stop().await.unwrap();
}
