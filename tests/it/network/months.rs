//! What happens in a lab over months. `tests/e2e/years` mixes these events, and lets days pass.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::{JobStatus, JobView, NodeStatus};

use crate::support::{call, text};

mod accounts;
mod departures;
mod giving_way;
mod members;
mod neighbours;
mod reasons;
mod results;
mod servers;
mod team;

const GPU: &str = "sim:1xA100-80G";

/// Holds up scripts until it is opened.
struct Gate {
    path: PathBuf,
    lock: File,
}

impl Gate {
    fn new(mesh: &Mesh) -> Self {
        let path = mesh.root().join("gate");
        let lock = File::create(&path).unwrap();
        lock.lock().unwrap();
        Self { path, lock }
    }

    fn then(&self, script: &str) -> String {
        format!("flock --shared {} true; {script}", self.path.display())
    }

    fn open(&self) {
        self.lock.unlock().unwrap();
    }
}

fn project(mesh: &Mesh, name: &str) -> PathBuf {
    crate::files::project(mesh, name, &[("input", "weights\n")])
}

/// Submits a script from a folder, and returns the job's id.
async fn submit(node: &Node, folder: &Path, options: &str, script: &str) -> String {
    let mut command = node.gpuvine(&["submit"]);
    command.args(options.split_whitespace()).args(["--", "sh", "-c", script]).current_dir(folder);
    let output = call(&mut command, b"").await.unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout).trim().to_owned()
}

/// Waits until a job is in a state, and returns the name of its node.
async fn reaches(node: &Node, job: &str, state: JobStatus) -> String {
    let mut seen = 0;
    loop {
        let listed = node.output(&["jobs", "--all", "--json"]).await.unwrap();
        let jobs: Vec<JobView> = serde_json::from_str(&listed).unwrap();
        if let Some(job) = jobs.into_iter().find(|it| it.id == job && it.state == state) {
            return job.node_name.unwrap_or_default();
        }
        seen = node.client().changes(seen).await.unwrap();
    }
}

async fn misses(node: &Node, name: &str) {
    let is_gone = |view: &View| {
        !view.nodes.iter().any(|it| it.name == name && it.state == NodeStatus::Serving)
    };
    node.until("the other node is gone", |view| is_gone(view).then_some(())).await.unwrap();
}

fn read(folder: &Path, file: &str) -> String {
    std::fs::read_to_string(folder.join(file)).unwrap_or_else(|error| format!("{file}: {error}"))
}
