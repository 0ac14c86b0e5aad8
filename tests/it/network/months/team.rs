//! A server and two laptops, on which tests type commands.

use std::time::Duration;

use crate::live::mesh::{Mesh, Node};
use crate::support::{call, code, mesh_of_users, on_all_nodes, skipped, text};

/// The server, whose user `ops` is the admin, and the laptops.
pub(super) const ALPHA: usize = 0;
pub(super) const ADA: usize = 1;
pub(super) const BOB: usize = 2;

pub(super) const ENDLESS: &str = "-- tail -f /dev/null";
pub(super) const SERVER: &str = "-- python3 -m http.server -b 127.0.0.1";

const SHOWN_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Team(pub(super) Mesh);

impl Team {
    /// The server has two GPUs, and lets a job give way after a second.
    pub(super) async fn new() -> Self {
        let mut this = Self(mesh_of_users(&[("alpha", "ops", "sim:2xA100-80G")]).await);
        let alpha = &mut this.0.nodes[ALPHA];
        alpha.leave().await.unwrap();
        let path = alpha.dir.join("config.toml");
        let settings = std::fs::read_to_string(&path).unwrap_or_default();
        std::fs::write(path, format!("least_run_time = \"1s\"\n{settings}")).unwrap();
        alpha.start(None).await.unwrap();
        super::project(&this.0, "project");
        this.join("ada1", "--user ada", "none").await;
        this.join("bob1", "--user bob", "none").await;
        for laptop in [ADA, BOB] {
            this.shows(laptop, "gpus", "free").await;
        }
        this
    }

    pub(super) async fn with_python() -> Option<Self> {
        if !on_all_nodes("python3") {
            skipped("a test of a service: it needs python3 in /usr/local/bin or /usr/bin");
            return None;
        }
        Some(Self::new().await)
    }

    /// Adds a machine with a ticket that has these options.
    pub(super) async fn join(&mut self, name: &str, options: &str, gpus: &str) -> usize {
        let ticket = self.run(ALPHA, &format!("invite {options}")).await;
        let kind = crate::support::kind(gpus);
        let mut node = Node::new(&crate::support::program(), self.0.root(), name, &kind);
        node.start(ticket.lines().next()).await.unwrap();
        self.0.nodes.push(node);
        self.0.await_join_order().await.unwrap();
        self.0.settle().await.unwrap();
        self.0.nodes.len() - 1
    }

    /// The exit code of a command, and all that it prints.
    async fn typed(&self, machine: usize, line: &str) -> (i32, String) {
        let mut command = self.0.nodes[machine].gpuvine(&[]);
        command.args(shlex::split(line).unwrap()).current_dir(self.0.root().join("project"));
        let output = call(&mut command, b"").await.unwrap();
        (code(&output), text(&output.stdout) + &text(&output.stderr))
    }

    pub(super) async fn run(&self, machine: usize, line: &str) -> String {
        let (code, printed) = self.typed(machine, line).await;
        assert_eq!(code, 0, "{line}: {printed}");
        printed
    }

    pub(super) async fn fails(&self, machine: usize, line: &str) -> String {
        let (code, printed) = self.typed(machine, line).await;
        assert_ne!(code, 0, "{line}: {printed}");
        printed
    }

    /// Repeats a command until it prints a text.
    pub(super) async fn shows(&self, machine: usize, line: &str, part: &str) -> String {
        let (began, mut seen) = (tokio::time::Instant::now(), 0);
        loop {
            let (_, printed) = self.typed(machine, line).await;
            if printed.contains(part) {
                return printed;
            }
            assert!(began.elapsed() < SHOWN_WITHIN, "no `{part}` from {line}: {printed}");
            // Not all that a command shows is a change of its own node.
            let client = self.0.nodes[machine].client();
            let changed = tokio::time::timeout(Duration::from_millis(300), client.changes(seen));
            seen = changed.await.map_or(seen, Result::unwrap);
        }
    }

    /// Submits a job with this name, and waits until it runs.
    pub(super) async fn starts(&self, machine: usize, name: &str, rest: &str) {
        self.run(machine, &format!("submit -J {name} {rest}")).await;
        self.shows(machine, &format!("why {name}"), "running").await;
    }

    pub(super) async fn stop(self) {
        self.0.stop().await.unwrap();
    }
}

#[track_caller]
pub(super) fn has(printed: &str, part: &str) {
    assert!(printed.contains(part), "no `{part}` in: {printed}");
}
