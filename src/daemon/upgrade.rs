//! Replaces the program of this node, for `gpuvine upgrade`.
//!
//! The new program arrives beside the installed one, and has to accept the node's settings. Then
//! the daemon becomes a keeper (`keeper.rs`), which tries it. The installed file is replaced only
//! after that, so a node that is killed at any point starts with a program that works.
//!
//! The daemon stops as if it were killed: it does not leave the mesh, and its tasks continue.

mod keeper;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::{Mutex, OnceCell};
use tokio::time::timeout;

use self::keeper::Plan;
pub(crate) use self::keeper::{KEEPER, keeper_main};
use crate::api::maintenance::{Checked, PROGRAM_MAX, ProgramView};
use crate::api::{ApiError, Code};
use crate::best_effort;
use crate::config::{Config, Paths};
use crate::content::hash_file;
use crate::fs::lane::Lane;
use crate::fs::space::Space;
use crate::model::files::FileHash;
use crate::model::id::NodeId;
use crate::model::text::{printable, shorten};
use crate::model::time::Duration;
use crate::runtime::os::open_files;
use crate::runtime::running_program;
use crate::spawn;

/// The file in the state folder that says why the last upgrade has failed.
const FAILURE: &str = "upgrade-failed";

/// How long the new program may take to check the settings. The admin's node waits for 10 s.
const CHECKED_WITHIN: Duration = Duration::from_secs(8);

/// Time for the answer to the request that starts the upgrade to leave this node.
const ANSWER_LEAVES_WITHIN: Duration = Duration::from_millis(300);

/// The program of this node, and the one that may replace it.
#[derive(Debug)]
pub(super) struct Upgrades {
    pub(super) is_allowed: bool,
    paths: Paths,
    installed: PathBuf,
    /// Beside it, so that a rename replaces it. Nodes that share that folder have different names.
    staged: PathBuf,
    own_hash: OnceCell<FileHash>,
    stage: Mutex<Stage>,
    /// Whether this program is on trial, or is about to give way to one.
    is_trial: AtomicBool,
    disk: Lane,
}

/// How far a new program is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Arriving,
    Checked(FileHash),
}

/// What the node has before an upgrade, and must have again.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Health {
    pub(super) has_links: bool,
    pub(super) working_gpus: usize,
}

impl Upgrades {
    /// Also removes what an earlier upgrade has left.
    pub(super) fn new(config: &Config, node: NodeId) -> io::Result<Arc<Self>> {
        let installed = crate::runtime::installed_program()?;
        let staged = installed.with_file_name(format!(".gpuvine-{}.new", node.short()));
        if !config.is_trial {
            best_effort::remove_file(&staged);
            reap_inherited_children();
        }
        Ok(Arc::new(Self {
            is_allowed: config.allow_upgrade,
            paths: config.paths.clone(),
            installed,
            staged,
            own_hash: OnceCell::new(),
            stage: Mutex::new(Stage::Arriving),
            is_trial: config.is_trial.into(),
            disk: Lane::new(2),
        }))
    }

    pub(super) fn is_trial(&self) -> bool {
        self.is_trial.load(Ordering::Relaxed)
    }

    pub(super) async fn view(
        &self,
        is_allowed: bool,
        waiting_runs: usize,
    ) -> io::Result<ProgramView> {
        let hash = || self.disk.run(|| Ok(hash_file(File::open(running_program()?)?)?.0));
        let failure = self.paths.dir.join(FAILURE);
        Ok(ProgramView {
            is_allowed,
            platform: format!("{}-{}", std::env::consts::OS, std::env::consts::ARCH),
            version: env!("CARGO_PKG_VERSION").into(),
            hash: self.own_hash.get_or_try_init(hash).await?.to_string(),
            is_trial: self.is_trial(),
            failure: self.disk.run(move || fs::read_to_string(failure)).await.ok(),
            waiting_runs,
        })
    }

    /// Stores a part of a new program. The part at offset 0 begins one.
    pub(super) async fn receive(&self, offset: u64, part: Bytes) -> Result<(), ApiError> {
        let _stage = self.begin_change().await?;
        if offset.saturating_add(part.len() as u64) > PROGRAM_MAX {
            return Err(failed(format!("a program may have at most {} MiB", PROGRAM_MAX >> 20)));
        }
        let staged = self.staged.clone();
        let written = self.disk.run(move || {
            if offset == 0 {
                best_effort::remove_file(&staged);
            }
            let mut options = File::options();
            let file = options.write(true).create_new(offset == 0).mode(0o700).open(&staged)?;
            if !Space::of(&staged)?.has_room_for(part.len() as u64) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write_all_at(&part, offset)
        });
        written.await.map_err(|error| {
            let hint = match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists => {
                    "is another upgrade running?"
                }
                io::ErrorKind::StorageFull => "free some disk space there",
                _ => "install the new version by hand",
            };
            failed(format!("cannot write beside {}: {error}; {hint}", self.installed.display()))
        })
    }

    /// Checks that the program has arrived whole, runs here, and accepts the settings of this node.
    pub(super) async fn check(&self, hash: FileHash) -> Result<Checked, ApiError> {
        let mut stage = self.begin_change().await?;
        let staged = self.staged.clone();
        let found = self.disk.run(move || {
            let file = File::open(staged)?;
            file.set_permissions(fs::Permissions::from_mode(0o755))?;
            file.sync_all()?;
            Ok(hash_file(file)?.0)
        });
        if found.await.ok() != Some(hash) {
            return Err(failed("the program has not arrived whole: is another upgrade running?"));
        }
        let mut command = tokio::process::Command::new(&self.staged);
        command.args(arguments()).arg("--trial=check").env_remove("GPUVINE_JOIN");
        let output =
            timeout(CHECKED_WITHIN, command.stdin(Stdio::null()).kill_on_drop(true).output());
        let output = output.await.map_err(|_| failed("the program hangs"))?;
        let output =
            output.map_err(|error| failed(format!("the program does not start: {error}")))?;
        let checked =
            serde_json::from_slice(&output.stdout).ok().filter(|_| output.status.success());
        let checked = checked.ok_or_else(|| {
            let said = String::from_utf8_lossy(&output.stderr);
            failed(match said.lines().next() {
                _ if said.contains("'--trial") => {
                    "it is a version without `gpuvine upgrade`".into()
                }
                Some(line) => format!("the program says: {}", shorten(printable(line), 300)),
                None => format!("it is no working gpuvine ({})", output.status),
            })
        })?;
        *stage = Stage::Checked(hash);
        Ok(checked)
    }

    pub(super) async fn discard(&self) -> Result<(), ApiError> {
        let _stage = self.begin_change().await?;
        let staged = self.staged.clone();
        // There may be none.
        let _ = self.disk.run(move || fs::remove_file(staged)).await;
        Ok(())
    }

    /// Replaces this process by a keeper, shortly after this has returned.
    pub(super) async fn start(
        self: &Arc<Self>,
        hash: FileHash,
        before: Health,
    ) -> Result<(), ApiError> {
        let mut stage = self.stage.lock().await;
        if *stage != Stage::Checked(hash) {
            return Err(failed("this program was not checked here: is another upgrade running?"));
        }
        let failure = self.paths.dir.join(FAILURE);
        let _ = self.disk.run(move || fs::remove_file(failure)).await;
        let Paths { dir, socket } = self.paths.clone();
        let (installed, staged) = (self.installed.clone(), self.staged.clone());
        let plan = serde_json::to_string(&Plan { installed, staged, dir, socket, before });
        let plan = plan.map_err(|error| failed(error.to_string()))?;
        let program = running_program().map_err(|error| failed(error.to_string()))?;
        *stage = Stage::Arriving;
        self.is_trial.store(true, Ordering::Relaxed);
        tracing::info!(%hash, "trying a new program");
        let this = Arc::clone(self);
        spawn::task(async move {
            tokio::time::sleep(ANSWER_LEAVES_WITHIN).await;
            let mut keeper = std::process::Command::new(program);
            keeper.arg0("gpuvine").arg(KEEPER).arg(plan).args(arguments());
            open_files::restore();
            let error = keeper.env_remove("GPUVINE_JOIN").exec();
            open_files::raise();
            let failure = this.paths.dir.join(FAILURE);
            let _ =
                this.disk.run(move || fs::write(failure, format!("cannot restart: {error}"))).await;
            this.is_trial.store(false, Ordering::Relaxed);
        });
        Ok(())
    }

    /// Takes the right to change the staged file, which then counts as not checked.
    async fn begin_change(&self) -> Result<tokio::sync::MutexGuard<'_, Stage>, ApiError> {
        let mut stage = self.stage.lock().await;
        if self.is_trial() {
            return Err(in_upgrade());
        }
        *stage = Stage::Arriving;
        Ok(stage)
    }
}

pub(super) fn in_upgrade() -> ApiError {
    failed("the node is in the middle of an upgrade: try again in a minute")
}

fn failed(why: impl Into<String>) -> ApiError {
    Code::NotUpgraded.error(why)
}

/// The arguments of this daemon without `--join`: its ticket is stored, and its input was read.
fn arguments() -> Vec<OsString> {
    let mut arguments = Vec::new();
    let mut all = std::env::args_os().skip(1);
    while let Some(argument) = all.next() {
        if argument == "--join" {
            all.next();
        } else if !argument.as_encoded_bytes().starts_with(b"--join=") {
            arguments.push(argument);
        }
    }
    arguments
}

/// Waits for the children of the program that had this process before, such as its fork server.
/// They would stay as zombies.
fn reap_inherited_children() {
    use rustix::process::{Pid, WaitOptions, waitpid};

    let list = fs::read_to_string(format!("/proc/self/task/{}/children", std::process::id()));
    for child in
        list.unwrap_or_default().split_whitespace().flat_map(str::parse).flat_map(Pid::from_raw)
    {
        let _ =
            std::thread::Builder::new().spawn(move || waitpid(Some(child), WaitOptions::empty()));
    }
}
