//! A mesh of real daemons: processes on loopback in one temporary folder, joined by tickets.
//!
//! Every wait has a deadline. Dropping a [`Mesh`] kills all its processes, also after a failure.

mod view;

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use fake_nvml::{FakeNvml, Scenario};
use gpuvine::api::client::Client;
use rustix::process::Signal;
use test_support::leftovers::{self, end_leftovers, remove_all};
use test_support::port::{ReservedPort, listen};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

pub(crate) use self::view::View;

/// How to run `gpuvine`: a path and its first arguments.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    /// The executable.
    pub(crate) path: PathBuf,
    /// Arguments that go before all others.
    pub(crate) prefix: Vec<OsString>,
}

impl Program {
    /// A command with a minimal environment; its process is killed when dropped.
    pub(crate) fn command(&self) -> Command {
        static SIGNALS: Once = Once::new();
        SIGNALS.call_once(restore_signals_of_children);
        let mut command = Command::new(&self.path);
        command.args(&self.prefix).env_clear().kill_on_drop(true);
        // Not in a project, whose files would be sent with each job.
        command.current_dir("/");
        for name in ["PATH", "HOME", "TMPDIR", "GPUVINE_LOG", "RUST_BACKTRACE"] {
            if let Some(value) = std::env::var_os(name) {
                command.env(name, value);
            }
        }
        command
    }
}

/// Replaces "ignore" by an empty handler for the signals that `&` and `nohup` turn off. Children
/// inherit an ignored signal, but not a handler, so they react to Ctrl-C as in a terminal.
fn restore_signals_of_children() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT].map(Signal::as_raw) {
        if ignored >> (signal - 1) & 1 == 1 {
            let _ = signal_hook::flag::register(signal, Arc::default());
        }
    }
}

/// A daemon.
#[derive(Debug)]
pub(crate) struct Node {
    /// Its name in the mesh.
    pub(crate) name: String,
    /// Its state folder.
    pub(crate) dir: PathBuf,
    program: Program,
    arguments: Vec<OsString>,
    is_on_loopback: bool,
    /// Its port on loopback, at which the other nodes find it again after a restart.
    port: Option<ReservedPort>,
    process: Option<Child>,
}

/// How long to wait for a daemon to start, or for a state to be reached.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The group of `nobody`, which the tasks of a root daemon have.
const TASK_GROUP: u32 = 65_534;

impl Node {
    /// A node on loopback, not started yet. `arguments` are passed to `gpuvine up` at every start.
    pub(crate) fn new(program: &Program, root: &Path, name: &str, arguments: &[&str]) -> Self {
        Self { is_on_loopback: true, ..Self::anywhere(program, root, name, arguments) }
    }

    /// A node that listens where `arguments` say, not started yet.
    pub(crate) fn anywhere(program: &Program, root: &Path, name: &str, arguments: &[&str]) -> Self {
        Self {
            name: name.to_owned(),
            dir: root.join(name),
            program: program.clone(),
            arguments: ["--name", name].iter().chain(arguments).map(OsString::from).collect(),
            is_on_loopback: false,
            port: None,
            process: None,
        }
    }

    /// A `gpuvine` command for this node.
    pub(crate) fn gpuvine(&self, arguments: &[&str]) -> Command {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        self.caller()(&arguments)
    }

    /// A function that creates `gpuvine` commands for this node. It does not borrow the node, so it
    /// can be used while the node restarts.
    pub(crate) fn caller(&self) -> impl Fn(&[String]) -> Command + Send + use<> {
        let (program, dir) = (self.program.clone(), self.dir.clone());
        move |arguments| {
            let mut command = program.command();
            command.env("XDG_CACHE_HOME", dir.with_extension("cache"));
            command.env("XDG_STATE_HOME", dir.with_extension("user"));
            // Otherwise each job would get the secrets of the person who runs the tests.
            command.env("XDG_CONFIG_HOME", dir.with_extension("config"));
            for name in ["CONDA_PREFIX", "GPUVINE_AUTO", "VIRTUAL_ENV"] {
                command.env_remove(name);
            }
            command.arg("--dir").arg(&dir).args(arguments);
            command
        }
    }

    /// Runs `gpuvine` with these arguments and returns its standard output.
    pub(crate) async fn output(&self, arguments: &[&str]) -> Result<String> {
        let output = self.gpuvine(arguments).stdin(Stdio::null()).output();
        let output = tokio::time::timeout(3 * PATIENCE, output).await.with_context(|| {
            format!("`gpuvine {}` on {} did not end in time", arguments.join(" "), self.name)
        })??;
        ensure!(
            output.status.success(),
            "`gpuvine {}` on {} ended with {}: {}",
            arguments.join(" "),
            self.name,
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Starts the daemon and waits until it is ready. With a ticket, it joins the ticket's mesh.
    pub(crate) async fn start(&mut self, ticket: Option<&str>) -> Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let log = std::fs::File::options().create(true).append(true).open(self.log())?;
        let mut command = self.gpuvine(&["--json", "up"]);
        if self.is_on_loopback {
            let port = self.port.take().map_or_else(ReservedPort::new, Ok)?;
            command.args(["--no-mdns", "--listen", &listen("127.0.0.1", port.number)]);
            self.port = Some(port);
        }
        command.args(&self.arguments);
        // The default depends on the battery of this machine. `--always-on` comes before it.
        command.env("GPUVINE_ALWAYS_ON", "true");
        if let Some(ticket) = ticket {
            command.args(["--join", ticket]);
        }
        let mut process =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn()?;
        let stdout = process.stdout.take().context("the daemon has no standard output")?;
        self.process = Some(process);
        // The daemon prints one line when it is ready. If the output ends before that, it has
        // failed.
        let mut lines = BufReader::new(stdout).lines();
        match tokio::time::timeout(PATIENCE, lines.next_line()).await {
            Ok(Ok(Some(_ready))) => Ok(()),
            Ok(_) => Err(anyhow!("{} did not start: {}", self.name, self.log_tail())),
            Err(_) => Err(anyhow!("{} was not ready in time: {}", self.name, self.log_tail())),
        }
    }

    /// The next start uses this program.
    pub(crate) fn update(&mut self, program: &Program) {
        self.program = program.clone();
    }

    /// Kills the daemon with SIGKILL. Its tasks keep running.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        let mut process = self.process.take().with_context(|| format!("{} is down", self.name))?;
        process.kill().await?;
        Ok(())
    }

    /// Runs `gpuvine leave` and waits for the daemon to exit.
    pub(crate) async fn leave(&mut self) -> Result<()> {
        self.output(&["leave"]).await?;
        self.exit().await
    }

    /// Waits until the daemon exits by itself, with success.
    pub(crate) async fn exit(&mut self) -> Result<()> {
        let mut process = self.process.take().with_context(|| format!("{} is down", self.name))?;
        let status = tokio::time::timeout(PATIENCE, process.wait()).await??;
        ensure!(status.success(), "{} ended with {status}: {}", self.name, self.log_tail());
        Ok(())
    }

    /// Sends the daemon a signal, for example SIGSTOP.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        leftovers::signal(self.pid().with_context(|| format!("{} is down", self.name))?, signal)
    }

    /// Whether the daemon was started and not killed.
    pub(crate) fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// The daemon's process id, while it runs.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().and_then(Child::id)
    }

    /// The path of its log.
    pub(crate) fn log(&self) -> PathBuf {
        self.dir.with_extension("log")
    }

    /// The last lines of its log.
    pub(crate) fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    /// A client for its local API.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.dir.join("gpuvine.sock"))
    }

    /// Waits until `wanted` returns a value for what this node sees.
    pub(crate) async fn until<T>(
        &self,
        what: &str,
        mut wanted: impl FnMut(&View) -> Option<T>,
    ) -> Result<T> {
        let client = self.client();
        let mut last = None;
        let wait = async {
            let mut seen = 0;
            loop {
                let view = View {
                    status: client.status().await?,
                    nodes: client.nodes().await?,
                    gpus: client.gpus().await?,
                    jobs: client.jobs(true).await?,
                };
                if let Some(found) = wanted(&view) {
                    return Ok(found);
                }
                last = Some(view);
                seen = client.changes(seen).await?;
            }
        };
        match tokio::time::timeout(PATIENCE, wait).await {
            Ok(found) => found,
            Err(_) => {
                // A long message is read from its end, so the essentials come last.
                let jobs = last.iter().flat_map(|view| &view.jobs).take(20);
                let jobs: Vec<_> = jobs.map(|job| (job.state, &job.home, &job.cause)).collect();
                let name = &self.name;
                bail!("last seen: {last:#?}\n{name}: timed out waiting until {what}; {jobs:?}")
            }
        }
    }
}

/// The value of `--gpus` for a node without GPUs: the default, unless that would find real ones.
pub(crate) fn without_gpus() -> &'static str {
    let has_driver =
        ["/proc/driver/nvidia", "/dev/dxg"].iter().any(|path| Path::new(path).exists());
    if has_driver { "none" } else { "auto" }
}

/// Lets tasks write to a file, or create files in a folder. Those of a root daemon run under other
/// ids than the test.
pub(crate) fn share_with_tasks(path: &Path) -> std::io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    chown(path, None, Some(TASK_GROUP))?;
    let mode = if path.is_dir() { 0o1775 } else { 0o664 };
    std::fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Nodes of one mesh, in one temporary folder.
#[derive(Debug)]
pub(crate) struct Mesh {
    /// The nodes; the first is the founder.
    pub(crate) nodes: Vec<Node>,
    root: tempfile::TempDir,
}

impl Mesh {
    /// Creates a mesh of nodes, each given by its name and its `--gpus` argument. Returns when all
    /// nodes see each other and follow one controller.
    pub(crate) async fn start(program: &Program, nodes: &[(&str, &str)]) -> Result<Self> {
        let mut mesh = Self::empty()?;
        for (name, gpus) in nodes {
            mesh.add(program, name, &["--gpus", gpus]).await?;
            mesh.await_join_order().await?;
        }
        mesh.settle().await?;
        Ok(mesh)
    }

    /// A mesh without nodes.
    pub(crate) fn empty() -> Result<Self> {
        let root = tempfile::Builder::new().prefix("gpuvine-").tempdir()?;
        share_with_tasks(root.path())?;
        Ok(Self { nodes: Vec::new(), root })
    }

    /// The temporary folder with the files of all nodes.
    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    /// Creates and starts a node. The first creates the mesh, the others join with a ticket of the
    /// first.
    pub(crate) async fn add(
        &mut self,
        program: &Program,
        name: &str,
        arguments: &[&str],
    ) -> Result<()> {
        self.join(Node::new(program, self.root.path(), name, arguments)).await
    }

    /// Creates and starts a node with a fake of NVIDIA's driver.
    pub(crate) async fn add_with_driver(
        &mut self,
        program: &Program,
        name: &str,
        scenario: &Scenario,
    ) -> Result<FakeNvml> {
        let node = Node::new(program, self.root.path(), name, &[]);
        std::fs::create_dir(&node.dir)?;
        let driver = FakeNvml::new(&node.dir, scenario)?;
        let config = format!("nvml_library = {:?}\n", driver.library());
        std::fs::write(node.dir.join("config.toml"), config)?;
        self.join(node).await?;
        Ok(driver)
    }

    /// Starts a node. The first creates the mesh, the others join with a ticket of the first.
    pub(crate) async fn join(&mut self, mut node: Node) -> Result<()> {
        match self.nodes.first() {
            None => {
                node.output(&["init"]).await?;
                node.start(None).await?;
            }
            Some(founder) => {
                let ticket = founder.output(&["invite"]).await?;
                node.start(Some(ticket.trim())).await?;
            }
        }
        self.nodes.push(node);
        Ok(())
    }

    /// Waits until the first node knows the join order of all. A node that joins before that may
    /// rank ahead of an earlier one.
    pub(crate) async fn await_join_order(&self) -> Result<()> {
        let founder = self.nodes.first().context("the mesh has no nodes")?;
        let has_all = |view: &View| {
            let ranked = view.nodes.iter().filter(|node| node.seniority.is_some());
            (ranked.count() == self.nodes.len()).then_some(())
        };
        founder.until("all nodes have a join order", has_all).await
    }

    /// Waits until all running nodes see each other as alive and follow one controller. Returns its
    /// name.
    pub(crate) async fn settle(&self) -> Result<String> {
        let running: Vec<&Node> = self.nodes.iter().filter(|node| node.runs()).collect();
        let mut controller = None;
        for node in &running {
            let follows = node
                .until("all nodes are alive and have a controller", |view| {
                    let name = view.controller()?;
                    let lives = running.iter().any(|node| node.name == name);
                    (view.alive() == running.len() && lives).then(|| name.to_owned())
                })
                .await?;
            controller = Some(follows);
        }
        controller.context("a mesh without nodes has no controller")
    }

    /// The node with this name.
    pub(crate) fn node(&mut self, name: &str) -> Result<&mut Node> {
        self.nodes
            .iter_mut()
            .find(|node| node.name == name)
            .with_context(|| format!("there is no node {name}"))
    }

    /// Kills all daemons and all processes of their tasks.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for node in self.nodes.iter_mut().filter(|node| node.runs()) {
            // Dropping the mesh kills a daemon that does not react.
            let _ = node.kill().await;
        }
        Ok(())
    }
}

impl Drop for Mesh {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(process) = &mut node.process {
                // It may be dead already.
                let _ = process.start_kill();
            }
        }
        end_leftovers(self.root.path());
        if std::thread::panicking() {
            // A second panic would abort all tests.
            let _ = self.keep_logs();
        }
        if std::fs::remove_dir_all(self.root.path()).is_err() {
            remove_all(self.root.path());
        }
    }
}

impl Mesh {
    /// Copies the daemons' logs to a folder that outlasts a failed test.
    #[allow(clippy::print_stderr, reason = "the test runner shows this with the failure")]
    fn keep_logs(&self) -> Result<()> {
        let kept = tempfile::Builder::new().prefix("gpuvine-failed-").tempdir()?.keep();
        eprintln!("the daemons' logs are in {}", kept.display());
        for node in &self.nodes {
            std::fs::copy(node.log(), kept.join(&node.name).with_extension("log"))?;
        }
        Ok(())
    }

    /// The CPU seconds that each daemon has used so far.
    pub(crate) fn cpu_seconds(&self) -> Result<Vec<f64>> {
        let ticks = rustix::param::clock_ticks_per_second() as f64;
        self.each_daemon(|pid| {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
            let fields = stat.rsplit_once(')').context("invalid stat")?.1;
            // utime and stime are fields 14 and 15. The name before the parenthesis was field 2.
            let used: u64 = fields
                .split_ascii_whitespace()
                .skip(11)
                .take(2)
                .map(str::parse::<u64>)
                .sum::<Result<_, _>>()?;
            Ok(used as f64 / ticks)
        })
    }

    /// The resident memory of each daemon, in MiB.
    pub(crate) fn resident_mib(&self) -> Result<Vec<f64>> {
        self.each_daemon(|pid| {
            let statm = std::fs::read_to_string(format!("/proc/{pid}/statm"))?;
            let pages: u64 =
                statm.split_ascii_whitespace().nth(1).context("invalid statm")?.parse()?;
            Ok(pages as f64 * rustix::param::page_size() as f64 / 1_048_576.0)
        })
    }

    fn each_daemon(&self, look: impl Fn(u32) -> Result<f64>) -> Result<Vec<f64>> {
        self.nodes
            .iter()
            .map(|node| look(node.pid().with_context(|| format!("{} is down", node.name))?))
            .collect()
    }
}
