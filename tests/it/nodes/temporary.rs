//! Machines that come and go. The tests call a temporary node a pod.

use std::path::PathBuf;

use rustix::process::Signal;
use serde_json::Value;

use crate::files::files_in;
use crate::live::mesh::{Mesh, Node, Program};
use crate::support::{Fifo, call, code, mesh_of_users, program, text};

mod churn;
mod leaving;
mod moving;
mod placement;
mod results;
mod retiring;

const GPU: &str = "sim:1xA100-80G";

/// Saves its work at SIGTERM, and exits with 0 as many trainers do. The next attempt prints that
/// work. It names its process beside the pipe `$1`, and writes to that when it is ready.
const TRAIN: &str = "mkdir -p runs; [ ! -e runs/saved ] || exec cat runs/saved
    trap 'echo saved on $GPUVINE_NODE >runs/saved; exit 0' TERM
    echo $(readlink /proc/self/ns/pid) $$ >$1.process; echo >$1; sleep 600 & wait";

const FUNCTIONS: &str = r#"gpuvine() { on laptop "$@"; }
    quietly() { printed=$(gpuvine "$@" 2>&1) || { echo "$printed"; return 1; }; }"#;

/// A mesh whose last node is ada's laptop, which has a project. Pods join it.
struct Lab {
    /// They end before the mesh removes their folders.
    pods: Vec<Node>,
    mesh: Mesh,
    project: PathBuf,
    ticket: String,
}

impl Lab {
    /// With one server, which has these GPUs. See [`crate::support::kind`].
    async fn new(gpus: &str) -> Self {
        Self::with_servers(&[("server", "admin", gpus)]).await
    }

    async fn with_servers(servers: &[(&str, &str, &str)]) -> Self {
        let mesh = mesh_of_users(&[servers, &[("laptop", "ada", "none")]].concat()).await;
        let project = crate::files::project(&mesh, "project", &[("train.sh", TRAIN)]);
        Self { pods: Vec::new(), mesh, project, ticket: String::new() }
    }

    /// Makes the ticket with which the next pods join.
    async fn invite(&mut self, options: &[&str]) {
        let invite = [&["invite", "--temporary"], options].concat();
        self.ticket = self.server().output(&invite).await.unwrap().trim().to_owned();
    }

    async fn add_pod(&mut self, name: &str, options: &[&str]) {
        self.add_pod_with(&program(), name, options).await;
    }

    /// Starts a pod with one GPU, and waits until all running nodes know it.
    async fn add_pod_with(&mut self, program: &Program, name: &str, options: &[&str]) {
        self.start_pod(program, name, options).await;
        for node in self.mesh.nodes.iter().filter(|node| node.runs()) {
            let has_gpu = |view: &crate::live::mesh::View| {
                view.gpus.iter().any(|gpu| gpu.node_name == name).then_some(())
            };
            node.until("the pod has joined", has_gpu).await.unwrap();
        }
    }

    async fn start_pod(&mut self, program: &Program, name: &str, options: &[&str]) {
        if self.ticket.is_empty() {
            self.invite(&[]).await;
        }
        let options = [&["--gpus", GPU], options].concat();
        let mut pod = Node::new(program, self.mesh.root(), name, &options);
        pod.start(Some(&self.ticket)).await.unwrap();
        self.pods.push(pod);
    }

    fn server(&self) -> &Node {
        &self.mesh.nodes[0]
    }

    fn laptop(&mut self) -> &mut Node {
        self.mesh.node("laptop").unwrap()
    }

    fn fifo(&self, name: &str) -> Fifo {
        Fifo::new(self.mesh.root().join(name))
    }

    /// All that a script prints in the project. There `gpuvine` is the laptop's, and `on NODE` runs
    /// that of another node. `quietly` is a `gpuvine` that prints only if it fails.
    async fn run(&self, script: &str) -> String {
        let (program, root) = (program().path, self.mesh.root().display());
        let on = format!(
            "program='{}'
            on() {{ state='{root}'/$1; shift
            XDG_CACHE_HOME=$state.cache XDG_STATE_HOME=$state.user \
             XDG_CONFIG_HOME=$state.config \"$program\" --dir \"$state\" \"$@\"; }}",
            program.display()
        );
        let mut shell = Program { path: "/bin/sh".into(), prefix: Vec::new() }.command();
        shell.arg("-ec").arg(format!("umask 022; {on}; {FUNCTIONS}\n{script}"));
        let output =
            call(shell.current_dir(&self.project).env("ROOT", self.mesh.root()), b"").await;
        let output = output.unwrap();
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(code(&output), 0, "{script}\n{printed}");
        printed
    }

    /// The names that a node lists with `gpuvine nodes --all`.
    async fn members_on(&self, node: &str) -> Vec<String> {
        let nodes = self.run(&format!("on {node} nodes --all --json")).await;
        let nodes: Vec<Value> = serde_json::from_str(&nodes).unwrap();
        nodes.iter().map(|node| node["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits until the reason for which a job waits has these words.
    async fn until_why(&self, job: &str, words: &str) {
        let client = self.server().client();
        let mut seen = 0;
        loop {
            let why = self.run(&format!("gpuvine why {job}")).await;
            if why.contains(words) {
                return;
            }
            let change =
                tokio::time::timeout(crate::live::mesh::PATIENCE / 2, client.changes(seen));
            seen = change.await.unwrap_or_else(|_| panic!("no `{words}` in: {why}")).unwrap();
        }
    }

    /// Stops the last pod as a container is stopped, and removes its disk.
    async fn stop_pod(&mut self) {
        self.pods.last().unwrap().signal(Signal::TERM).unwrap();
        self.await_exit_of_pod().await;
    }

    async fn await_exit_of_pod(&mut self) {
        let mut pod = self.pods.pop().unwrap();
        pod.exit().await.unwrap();
        test_support::leftovers::remove_all(&pod.dir);
    }
}

#[track_caller]
fn has(printed: &str, part: &str) {
    assert!(printed.contains(part), "no `{part}` in: {printed}");
}

/// Whether a file in a node's state folder has this text.
fn stores(node: &Node, secret: &str) -> bool {
    let files = files_in(&node.dir).into_iter().filter(|file| file.is_file());
    files.filter_map(|file| std::fs::read(file).ok()).any(|bytes| text(&bytes).contains(secret))
}

#[deadline::test]
async fn a_pod_gets_nothing_of_a_job_that_runs_elsewhere() {
    let mut lab = Lab::new(GPU).await;
    lab.add_pod("pod-1", &[]).await;
    lab.add_pod("pod-2", &[]).await;

    lab.run(
        "echo dummy-code-5521 >code; export HF_TOKEN=dummy-token-8841
        gpuvine submit -q -J first --node server -e HF_TOKEN --out runs \
            sh -c 'mkdir runs; date >runs/a'
        gpuvine submit -q -J waits --hold -e HF_TOKEN true
        on server submit -q -J own -e HF_TOKEN --restart-on node-loss true
        quietly wait first; on server wait -q own",
    )
    .await;

    assert!(stores(lab.server(), "dummy-token-8841"));
    for pod in &lab.pods {
        assert!(!stores(pod, "dummy-token-8841") && !stores(pod, "dummy-code-5521"));
    }
}

#[deadline::test]
async fn a_pod_is_not_the_controller_while_the_server_restarts() {
    let mut lab = Lab::new(GPU).await;
    lab.add_pod("pod", &[]).await;
    lab.laptop().leave().await.unwrap();

    lab.mesh.nodes[0].leave().await.unwrap();
    let has_none = |view: &crate::live::mesh::View| {
        assert_ne!(view.controller(), Some("pod"));
        (view.alive() == 1 && view.controller().is_none()).then_some(())
    };
    lab.pods[0].until("no controller is left", has_none).await.unwrap();
    lab.mesh.nodes[0].start(None).await.unwrap();

    let follows =
        lab.pods[0].until("it has a controller", |view| view.controller().map(str::to_owned));
    assert_eq!(follows.await.unwrap(), "server");
    assert_eq!(lab.run("on server run -q --node pod printenv GPUVINE_NODE").await, "pod\n");
}

#[deadline::test]
async fn a_pod_neither_submits_nor_invites() {
    let mut lab = Lab::new(GPU).await;
    lab.add_pod("pod", &[]).await;

    has(&lab.run("! on pod run true").await, "temporary");
    has(&lab.run("! on pod invite").await, "admin");
    has(&lab.run("! on pod drain server").await, "admin");
    has(&lab.run("gpuvine nodes | grep ^pod").await, "temporary");
}

#[deadline::test]
async fn only_a_pod_can_end_by_itself() {
    let mut lab = Lab::new(GPU).await;
    lab.laptop().leave().await.unwrap();

    for option in ["--stay", "--idle"] {
        let told = lab.run(&format!("! gpuvine up --no-mdns {option} 1h")).await;
        has(&told, "gpuvine invite --temporary");
    }
}
