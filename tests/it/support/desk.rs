//! A user who types shell scripts in a project.

use std::ffi::OsString;
use std::path::PathBuf;

use super::{call, code, mesh_of_users, program, text};
use crate::live::mesh::Mesh;

/// Functions for the scripts of the tests.
const FUNCTIONS: &str = r#"
submit() { gpuvine submit -q "$@"; }
fails() { if "$@"; then echo "has succeeded: $*"; exit 99; fi; }
"#;

/// A server, and a user with a project on the second node.
pub(crate) struct Desk {
    pub(crate) mesh: Mesh,
    pub(crate) folder: PathBuf,
}

impl Desk {
    pub(crate) async fn new(files: &[(&str, &str)]) -> Self {
        let nodes = [("alpha", "admin", "sim:4xA100-80G"), ("laptop", "ada", "none")];
        Self::with_nodes(&nodes, files).await
    }

    /// The name, the user and the GPUs of each node.
    pub(crate) async fn with_nodes(nodes: &[(&str, &str, &str)], files: &[(&str, &str)]) -> Self {
        Self::in_mesh(mesh_of_users(nodes).await, files)
    }

    /// The user works on the second node of a mesh.
    pub(crate) fn in_mesh(mesh: Mesh, files: &[(&str, &str)]) -> Self {
        let files = [&[("step.sh", "exit 3\n")], files].concat();
        let folder = crate::files::project(&mesh, "project", &files);
        std::fs::create_dir(mesh.root().join("links")).unwrap();
        for name in ["gpuvine", "sbatch"] {
            let link = mesh.root().join("links").join(name);
            std::os::unix::fs::symlink(program().path, link).unwrap();
        }
        Self { mesh, folder }
    }

    /// The environment of the user's shell.
    pub(crate) fn variables(&self) -> Vec<(OsString, OsString)> {
        let laptop = &self.mesh.nodes[1];
        let gpuvine = laptop.gpuvine(&[]);
        let of_node = gpuvine.as_std().get_envs();
        let of_node = of_node.filter_map(|(name, value)| Some((name.into(), value?.into())));
        let path = format!("{}/links:/usr/bin:/bin", self.mesh.root().display());
        let own = [("PATH".into(), path.into()), ("GPUVINE_DIR".into(), laptop.dir.clone().into())];
        of_node.chain(own).collect()
    }

    /// All that a script prints, which has to succeed.
    pub(crate) async fn run(&self, script: &str) -> String {
        let mut shell = tokio::process::Command::new("/bin/sh");
        shell.env_clear().envs(self.variables()).current_dir(&self.folder).kill_on_drop(true);
        shell.arg("-ec").arg(format!("exec 2>&1 </dev/null{FUNCTIONS}{script}"));
        let output = call(&mut shell, b"").await.unwrap();
        let printed = text(&output.stdout);
        assert_eq!(code(&output), 0, "{script}\n{printed}");
        printed
    }

    /// Runs a script that has to print each of these texts.
    pub(crate) async fn prints(&self, script: &str, parts: &[&str]) {
        let printed = self.run(script).await;
        for part in parts {
            assert!(printed.contains(part), "{script}\nno `{part}` in: {printed}");
        }
    }

    /// Runs a script again and again, until it prints a text. Returns all that it has printed.
    pub(crate) async fn until(&self, script: &str, wanted: &str) -> String {
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(200));
        let mut printed = String::new();
        let asking = async {
            while !printed.contains(wanted) {
                ticks.tick().await;
                printed = self.run(script).await;
            }
        };
        let seen = tokio::time::timeout(crate::live::mesh::PATIENCE, asking).await;
        assert!(seen.is_ok(), "{script}\nnever prints `{wanted}`, but: {printed}");
        printed
    }

    /// The states of the jobs with a name, in alphabetical order.
    pub(crate) async fn states(&self, name: &str) -> String {
        let listed = self.mesh.nodes[1].output(&["jobs", "--json"]).await.unwrap();
        let jobs: Vec<gpuvine::api::JobView> = serde_json::from_str(&listed).unwrap();
        let named = jobs.iter().filter(|job| job.name == name);
        let mut states: Vec<_> = named.map(|job| job.state.to_string()).collect();
        states.sort();
        states.join(" ")
    }
}
