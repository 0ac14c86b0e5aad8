//! A job needs no particular machine: neither its user's laptop, nor the node of an earlier job.

use std::process::Stdio;

use rustix::process::Signal;
use tokio::process::{Child, Command};

use crate::live::mesh::{Node, Program};
use crate::support::desk::Desk;
use crate::support::{code, program, text};

mod copies;
mod lasting;
mod restarts;

const GPU: &str = "sim:1xA100-80G";

/// The files in the test's folder with which scripts wait for each other.
const STEPS: &str = r#"
reached() { touch "$ROOT/$1"; }
await() { until [ -e "$ROOT/$1" ]; do sleep 0.05; done; }
"#;

/// Prints a line before and after it waits for `go`, and saves a result.
const TRAIN: &str = ". ./steps.sh; echo first; reached started; await go
    mkdir -p runs; echo weights >runs/model; echo last; reached ended";

/// A mesh whose second node is ada's laptop.
struct Site {
    desk: Desk,
}

impl Site {
    async fn new(nodes: &[(&str, &str, &str)], files: &[(&str, &str)]) -> Self {
        let desk = Desk::with_nodes(nodes, &[files, &[("train.sh", TRAIN)]].concat()).await;
        let steps = desk.mesh.root().join("steps");
        std::fs::create_dir(&steps).unwrap();
        crate::live::mesh::share_with_tasks(&steps).unwrap();
        let script = format!("ROOT='{}'{STEPS}", steps.display());
        std::fs::write(desk.folder.join("steps.sh"), script).unwrap();
        Self { desk }
    }

    /// A server, and ada's laptop and desktop.
    async fn of_one_server(files: &[(&str, &str)]) -> Self {
        let nodes =
            [("alpha", "admin", GPU), ("laptop", "ada", "none"), ("desktop", "ada", "none")];
        Self::new(&nodes, files).await
    }

    /// Ada's laptop, and these servers with their GPUs.
    async fn of_servers(servers: &[(&str, &str)], files: &[(&str, &str)]) -> Self {
        let mut nodes: Vec<_> =
            servers.iter().map(|(name, gpus)| (*name, "admin", *gpus)).collect();
        nodes.insert(1, ("laptop", "ada", "none"));
        Self::new(&nodes, files).await
    }

    /// All that a script prints on the laptop. There `on NODE` runs the `gpuvine` of another node,
    /// and `until_shows NODE JOB TEXT` waits until that node's JSON of a job has the text.
    async fn run(&self, script: &str) -> String {
        let root = self.desk.mesh.root().display();
        let functions = format!(
            r#". ./steps.sh
            on() (
                state='{root}'/$1; shift
                export XDG_CACHE_HOME=$state.cache XDG_STATE_HOME=$state.user GPUVINE_DIR=$state
                gpuvine "$@"
            )
            until_shows() {{
                until on $1 show $2 --json 2>&1 | tr -d ' ' | grep -q "$3"; do sleep 0.1; done
            }}"#
        );
        self.desk.run(&format!("{functions}\n{script}")).await
    }

    /// Starts `gpuvine run` on the laptop.
    fn start(&self, arguments: &str) -> Child {
        self.start_with(program(), arguments)
    }

    fn start_with(&self, program: Program, arguments: &str) -> Child {
        let mut run = Command::new(program.path);
        run.env_clear().envs(self.desk.variables()).current_dir(&self.desk.folder);
        run.args(["run", "-J", "train"]).args(arguments.split(' ')).kill_on_drop(true);
        run.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    fn node(&mut self, name: &str) -> &mut Node {
        self.desk.mesh.node(name).unwrap()
    }

    /// Closes the lid with SIGSTOP, or opens it with SIGCONT.
    fn signal_laptop(&mut self, run: &Child, signal: Signal) {
        self.node("laptop").signal(signal).unwrap();
        test_support::leftovers::signal(run.id().unwrap(), signal).unwrap();
    }
}

/// The exit code and the outputs of a command.
async fn ending(run: Child) -> (i32, String, String) {
    let output = run.wait_with_output().await.unwrap();
    (code(&output), text(&output.stdout), text(&output.stderr))
}

#[track_caller]
fn has(printed: &str, part: &str) {
    assert!(printed.contains(part), "no `{part}` in: {printed}");
}
