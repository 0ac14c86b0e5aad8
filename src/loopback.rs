//! A temporary mesh of real daemons on the loopback interface, for `gpuvine demo` and `testnet up`.
//!
//! All its files are in one temporary folder. A helper process, the keeper, is the parent of all
//! its processes. The keeper removes both when its standard input closes, so nothing is left even
//! if the program that has made the mesh is killed. If both are killed, the next keeper does that.

mod keeper;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};

use self::keeper::{FOLDER_PREFIX, Order};
pub(crate) use self::keeper::{KEEPER, keeper_main};
use crate::api::client::Client;
use crate::client::DEMO;
use crate::clock;
use crate::clock::Wait;
use crate::model::time::Duration;

/// How long a daemon may take to start, and how often it is asked meanwhile.
const READY_WITHIN: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_millis(25);

/// The mesh. Dropping it ends its processes and removes its files.
#[derive(Debug)]
pub struct Mesh {
    root: PathBuf,
    keeper: Child,
    /// See [`keeper::lock`].
    _lock: File,
    program: PathBuf,
    prefix: Vec<OsString>,
    /// The names of the nodes. The first one is the founder.
    nodes: Vec<String>,
}

impl Mesh {
    /// A mesh without nodes. `prefix` are the first arguments that make this program `gpuvine`.
    ///
    /// # Errors
    /// If the folder cannot be created, or the keeper cannot be started.
    pub fn new(prefix: Vec<OsString>) -> Result<Self> {
        ensure!(cfg!(target_os = "linux"), "jobs run only on Linux, so a mesh needs that system");
        let program = std::env::current_exe().context("cannot find the file of this program")?;
        let root = create_root()?;

        let (keeper, lock) = start_keeper(&program, &root)
            .inspect_err(|_| crate::best_effort::remove_dir_all(&root))?;
        Ok(Self { root, keeper, _lock: lock, program, prefix, nodes: Vec::new() })
    }

    /// The folder with all files of the mesh.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The state folder of a node.
    pub fn folder(&self, node: &str) -> PathBuf {
        self.root.join(node)
    }

    /// A command that uses this node in place of the user's own, as does any `gpuvine` below it.
    pub fn command(&self, node: &str, program: impl AsRef<Path>) -> Command {
        let mut command = command(program.as_ref(), &self.root);
        command.env("GPUVINE_DIR", self.folder(node));
        command
    }

    /// Runs `gpuvine` on a node, and returns what it prints.
    ///
    /// # Errors
    /// If the command fails.
    pub async fn run(&self, node: &str, arguments: &[&str]) -> Result<String> {
        let mut command = self.command(node, &self.program);
        command.args(&self.prefix).args(arguments).current_dir(&self.root).stdin(Stdio::null());
        let output = tokio::process::Command::from(command).kill_on_drop(true).output().await?;

        let why = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "a command on {node} has failed: {}", why.trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Starts `gpuvine` on a node for as long as the mesh exists. Its output goes to `log`.
    ///
    /// # Errors
    /// If the keeper has ended.
    pub fn start(&mut self, node: &str, arguments: &[&str], log: &Path) -> Result<()> {
        let mut all = self.prefix.clone();
        all.extend(["--dir".into(), self.folder(node).into()]);
        all.extend(arguments.iter().map(OsString::from));

        // The log of `gpuvine web` has the key of its page.
        create_private(log)?;
        let order = Order { arguments: all, log: log.into() };
        let input = self.keeper.stdin.as_mut().context("the mesh has ended")?;
        Ok(writeln!(input, "{}", serde_json::to_string(&order)?)?)
    }

    /// Starts a node of this user, with these options of `gpuvine up`. The first node founds the
    /// mesh. Returns when the daemon answers.
    ///
    /// # Errors
    /// If the daemon does not start.
    pub async fn add(&mut self, node: &str, user: &str, options: &[&str]) -> Result<()> {
        let mut arguments = vec!["up", "--name", node, "--no-mdns"];
        arguments.extend(["--listen", "/ip4/127.0.0.1/tcp/0"]);
        arguments.extend(options);

        let ticket = self.folder(node).with_extension("ticket");
        if let Some(founder) = self.nodes.first() {
            let text = self.run(founder, &["invite", "--user", user]).await?;
            create_private(&ticket)?.write_all(text.as_bytes())?;
            arguments.extend(["--join", ticket.to_str().context("TMPDIR is not UTF-8")?]);
        } else {
            self.run(node, &["init", "--user", user]).await?;
        }

        self.start(node, &arguments, &self.log(node))?;
        self.nodes.push(node.to_owned());
        self.until(node, async |client| client.status().await.ok().map(drop)).await
    }

    /// Waits until all nodes see each other and a controller, and returns the controller's name.
    ///
    /// # Errors
    /// If that takes too long.
    pub async fn settle(&self) -> Result<String> {
        let mut controller = String::new();
        for node in &self.nodes {
            let sees_all = async |client: &Client| {
                let status = client.status().await.ok()?;
                if status.members_alive == self.nodes.len() { status.controller } else { None }
            };
            controller = self.until(node, sees_all).await?.name;
        }
        Ok(controller)
    }

    fn log(&self, node: &str) -> PathBuf {
        self.folder(node).with_extension("log")
    }

    pub(crate) fn client(&self, node: &str) -> Client {
        Client::new(self.folder(node).join("gpuvine.sock"))
    }

    /// Asks the daemon of a node until `ask` returns something.
    pub(crate) async fn until<T>(
        &self,
        node: &str,
        ask: impl AsyncFn(&Client) -> Option<T>,
    ) -> Result<T> {
        let client = self.client(node);
        let give_up_at = clock::now() + READY_WITHIN;
        let mut wait = Wait::new("a daemon of the demo", ASK_EVERY);
        while clock::now() < give_up_at {
            if let Some(answer) = ask(&client).await {
                return Ok(answer);
            }

            let log = fs::read_to_string(self.log(node)).unwrap_or_default();
            if let Some(why) = log.lines().find_map(|line| line.strip_prefix("gpuvine: ")) {
                bail!("the daemon of {node} has not started: {why}");
            }
            wait.pause().await;
        }
        bail!("the daemon of {node} was not ready within {} seconds", READY_WITHIN.as_secs())
    }
}

impl Drop for Mesh {
    fn drop(&mut self) {
        // `wait` closes the keeper's standard input first.
        if let Err(error) = self.keeper.wait() {
            tracing::warn!(%error, "cannot wait until the mesh is removed");
        }
    }
}

/// Starts the keeper of a mesh. Also returns the lock that marks the mesh as in use.
fn start_keeper(program: &Path, root: &Path) -> io::Result<(Child, File)> {
    let lock = keeper::lock(root)?;
    let mut keeper = command(program, root);
    // The keeper prints nothing, and holds the lock through its standard output.
    keeper.arg(KEEPER).arg(root).stdin(Stdio::piped()).stdout(lock.try_clone()?);
    Ok((keeper.spawn()?, lock))
}

/// A command without the variables that configure the user's own daemon or jobs.
fn command(program: &Path, root: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let is_setting = name.to_string_lossy().starts_with("GPUVINE_") && name != "GPUVINE_LOG";
        if is_setting || name == "NOTIFY_SOCKET" {
            command.env_remove(name);
        }
    }
    command.env(DEMO, root);
    command
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

fn create_root() -> Result<PathBuf> {
    // `/tmp` is often in memory, and the packages of a training have gigabytes.
    let named = std::env::var_os("TMPDIR").filter(|path| !path.is_empty());
    let parent = std::path::absolute(named.unwrap_or_else(|| "/var/tmp".into()))?;
    let root = parent.join(format!("{FOLDER_PREFIX}{:08x}", rand::random::<u32>()));

    // The tasks of root's daemons have other ids, and must reach their folders.
    let mode = if rustix::process::geteuid().is_root() { 0o711 } else { 0o700 };
    let created = fs::DirBuilder::new().mode(mode).create(&root);
    let resolved: io::Result<PathBuf> = created.and_then(|()| root.canonicalize());
    resolved.with_context(|| {
        format!("cannot create a directory in {}; TMPDIR names another place", parent.display())
    })
}
