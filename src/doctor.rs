//! Checks a machine, before or after it has joined a mesh, and says what fixes each problem.
//!
//! The checks run at the same time, each on a thread of its own, because a driver or a file system
//! may hang. They change nothing, and use the code with which the daemon decides.

mod gpus;
pub(crate) mod jobs;
mod network;
pub(crate) mod privacy;
pub(crate) mod secrets;
pub(crate) mod shutdown;
mod system;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::join_all;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::api::client::Client;
use crate::api::{GpuView, NodeView, Status};
use crate::clock;
use crate::config::{Config, Options, Paths};
use crate::daemon::start;
use crate::model::compat::sentences::Sentence;
use crate::model::shell_command::ShellCommand;
use crate::model::time::{Duration, Instant};

/// How long the daemon may take to answer, and all checks together with that. A busy machine needs
/// seconds, and its daemon must not be called dead.
const DAEMON_WITHIN: Duration = Duration::from_secs(5);
const CHECKED_WITHIN: Duration = Duration::from_millis(9_500);

/// One result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    /// What was checked.
    pub(crate) check: &'static str,
    pub(crate) state: State,
    pub(crate) found: String,
    /// The commands that fix it.
    pub(crate) fix: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    Ok,
    /// Some jobs, or some guarantees, do not work.
    Warning,
    /// The node cannot do what it is for.
    Problem,
}

impl Finding {
    fn ok(check: &'static str, found: impl Into<String>) -> Self {
        Self { check, state: State::Ok, found: found.into(), fix: Vec::new() }
    }

    fn warning(check: &'static str, found: impl Into<String>) -> Self {
        Self { state: State::Warning, ..Self::ok(check, found) }
    }

    fn problem(check: &'static str, found: impl Into<String>) -> Self {
        Self { state: State::Problem, ..Self::ok(check, found) }
    }

    fn fix(mut self, command: impl Into<String>) -> Self {
        self.fix.push(command.into());
        self
    }
}

/// What the checks know of the machine.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) config: Config,
    /// Why its settings cannot be used.
    wrong_settings: Option<String>,
    client: Client,
    pub(crate) daemon: Option<Daemon>,
    /// The addresses in a ticket with which it will join.
    inviters: Vec<String>,
    /// The file with the variables of a daemon in the background, and these, if there is one.
    kept_variables: Option<(PathBuf, BTreeMap<String, String>)>,
    began: Instant,
}

/// What the running daemon says.
#[derive(Debug)]
pub(crate) struct Daemon {
    pub(crate) status: Status,
    pub(crate) node: NodeView,
    /// The GPUs of this node.
    pub(crate) gpus: Vec<GpuView>,
}

type BoxedCheck = Box<dyn FnOnce(&Machine) -> Vec<Finding> + Send>;

impl Machine {
    pub(crate) async fn new(paths: Paths, client: Client, inviters: Vec<String>) -> Self {
        let began = clock::now();
        let client = client.retry_for(Duration::ZERO);
        let default = Config { paths: paths.clone(), ..Config::default() };
        let read = on_thread(move || {
            let config = Config::resolve(paths, Options::default())?;
            start::check(&config).map(|()| config)
        });
        let (read, daemon) =
            tokio::join!(timeout(DAEMON_WITHIN, read), timeout(DAEMON_WITHIN, ask(&client)));
        let (config, wrong_settings) = match read.ok().flatten() {
            Some(Ok(config)) => (config, None),
            Some(Err(error)) => (default, Some(secrets::settings_error(&error))),
            None => (default, Some("the state directory does not answer".into())),
        };
        let daemon = daemon.ok().flatten();
        Self { config, wrong_settings, client, daemon, inviters, kept_variables: None, began }
    }

    /// The same machine, whose daemon has the variables in this file and not those of this shell.
    pub(crate) fn with_variables(self, file: PathBuf, kept: BTreeMap<String, String>) -> Self {
        Self { kept_variables: Some((file, kept)), ..self }
    }

    /// A variable of the daemon.
    fn variable(&self, name: &str) -> Option<String> {
        match &self.kept_variables {
            Some((_, kept)) => kept.get(name).cloned(),
            None => std::env::var(name).ok(),
        }
    }

    /// Runs all checks that need no job.
    pub(crate) async fn examine(self: &Arc<Self>) -> Vec<Finding> {
        type Check = fn(&Machine) -> Vec<Finding>;
        let mut checks: Vec<(&str, Check)> =
            vec![("daemon", daemon), ("state folder", system::state_folder)];
        if cfg!(target_os = "linux") {
            checks.push(("driver", gpus::check));
            checks.push(("namespaces", system::namespaces));
            checks.push(("your files", privacy::check));
            checks.push(("control groups", system::limits));
            checks.push(("shutdown", shutdown::check));
        }
        checks.push(("PATH", system::path));
        checks.push(("ports", network::check));

        let of_system = checks
            .into_iter()
            .map(|(name, check)| self.in_time(name, "sudo dmesg | tail".into(), Box::new(check)));
        let of_programs = system::programs()
            .into_iter()
            .map(|(name, check)| self.in_time(name, format!("time {name} --version"), check));
        join_all(of_system.chain(of_programs)).await.concat()
    }

    /// Runs a check on a thread of its own. `fix` helps to find out why the check hangs.
    async fn in_time(
        self: &Arc<Self>,
        name: &'static str,
        fix: String,
        check: BoxedCheck,
    ) -> Vec<Finding> {
        let left = (self.began + CHECKED_WITHIN).since(clock::now());
        let machine = Arc::clone(self);
        let found = timeout(left, on_thread(move || check(&machine))).await;
        found.ok().flatten().unwrap_or_else(|| {
            let why = format!("no answer within {} s", left.as_secs());
            vec![Finding::problem(name, why).fix(fix)]
        })
    }

    fn edit_settings(&self) -> ShellCommand {
        ShellCommand::new("${EDITOR:-nano}").arg(self.config.paths.dir.join("config.toml"))
    }

    /// Adds the commands that stop hiding GPUs from tasks to a finding.
    fn advise_not_to_hide(&self, finding: Finding) -> Finding {
        let edited = finding.fix(format!("{}    # add: hide_gpus = false", self.edit_settings()));
        match self.daemon {
            Some(_) => edited.fix(format!("{} start --restart", self.gpuvine())),
            None => edited,
        }
    }

    fn gpuvine(&self) -> String {
        command_for(&self.config.paths)
    }
}

/// `gpuvine` with the rights and the folder of this command, for a fix.
fn command_for(paths: &Paths) -> String {
    let is_root = rustix::process::geteuid().is_root();
    let usual = Paths::resolve(None, None, &|name| std::env::var_os(name), is_root);
    let sudo = if is_root && std::env::var_os("SUDO_USER").is_some() { "sudo " } else { "" };
    match usual.is_ok_and(|usual| usual.dir == paths.dir) {
        true => format!("{sudo}gpuvine"),
        false => format!("{sudo}{}", ShellCommand::new("gpuvine --dir").arg(&paths.dir)),
    }
}

/// The name of the operating system, such as `Ubuntu 24.04.1 LTS`.
pub(crate) fn system_name() -> Option<String> {
    let release = std::fs::read_to_string("/etc/os-release").ok()?;
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
    Some(name.trim_matches('"').to_owned())
}

/// Whether a daemon of this account could isolate its tasks.
pub(crate) async fn can_isolate() -> bool {
    on_thread(system::try_namespaces).await.is_none_or(|tried| tried.is_ok())
}

async fn ask(client: &Client) -> Option<Daemon> {
    let (status, nodes, mut gpus) =
        tokio::try_join!(client.status(), client.nodes(), client.gpus()).ok()?;
    gpus.retain(|gpu| gpu.node == status.node);
    Some(Daemon { node: nodes.into_iter().find(|node| node.me)?, status, gpus })
}

/// The runtime would wait for a thread of its own that hangs. `None` if no thread can be started.
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (send, received) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(send.send(work()))).ok()?;
    received.await.ok()
}

/// Runs a part of a check that needs a runtime.
fn block_on<T>(work: impl Future<Output = T>) -> Option<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    Some(runtime.block_on(work))
}

/// What a program prints, if it runs and succeeds.
fn output(program: impl AsRef<std::ffi::OsStr>, arguments: &[&str]) -> Option<String> {
    let mut command = std::process::Command::new(program);
    let output = command.args(arguments).stdin(std::process::Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn daemon(machine: &Machine) -> Vec<Finding> {
    let gpuvine = machine.gpuvine();
    let socket = &machine.config.paths.socket;
    let mut found = Vec::new();
    if let Some(why) = &machine.wrong_settings {
        found.push(Finding::problem("settings", why).fix(machine.edit_settings().to_string()));
    }
    let Some(Daemon { status, .. }) = &machine.daemon else {
        found.push(match crate::daemon::setup::is_member(&machine.config.paths) {
            true => Finding::problem("daemon", "it does not run, or does not answer")
                .fix(format!("{gpuvine} start")),
            false if machine.client.socket().exists() && machine.client.socket() != socket => {
                Finding::problem("daemon", "you cannot use that of the machine")
                    .fix("sudo gpuvine doctor")
            }
            false => Finding::ok("daemon", "this machine is in no mesh yet"),
        });
        return found;
    };
    let Status { name, version, members_alive, members_known, .. } = status;
    let about = format!("{name}, version {version}, sees {members_alive} of {members_known} nodes");
    found.push(
        match status.notes.iter().find(|note| Sentence::of(note) == Some(Sentence::NotAdmitted)) {
            Some(note) => Finding::problem("daemon", note)
                .fix(format!("{gpuvine} start --peer /ip4/ADDRESS/tcp/47600")),
            None if machine.is_of_other_user() => {
                let found =
                    format!("{about}; only root can check its settings and its state directory");
                Finding::warning("daemon", found).fix("sudo gpuvine doctor")
            }
            None => Finding::ok("daemon", about),
        },
    );
    found
}

impl Machine {
    /// Whether the settings could be read. Otherwise the state folder may hang.
    pub(crate) fn has_folder(&self) -> bool {
        self.wrong_settings.is_none()
    }

    /// Whether the daemon is that of the machine, whose files this user cannot read.
    fn is_of_other_user(&self) -> bool {
        let is_system = self.client.socket() == std::path::Path::new(crate::config::SYSTEM_SOCKET);
        self.daemon.is_some() && is_system && !rustix::process::geteuid().is_root()
    }
}
