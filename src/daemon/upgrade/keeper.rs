//! The process of a daemon during an upgrade. It tries the new program as its child, and then
//! becomes the program that works. So the process id stays, which a service manager or a terminal
//! waits for.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};

use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::timeout;

use super::{FAILURE, Health};
use crate::api::GpuStatus;
use crate::api::client::Client;
use crate::best_effort;
use crate::clock::Wait;
use crate::config::machine::is_on_nfs;
use crate::model::time::Duration;
use crate::runtime::running_program;

/// First argument that makes this program a keeper. A [`Plan`] in JSON follows, and then the
/// arguments of the daemon.
pub(crate) const KEEPER: &str = "__upgrade";

/// How long the new program may take until the node is as it was.
const UP_WITHIN: Duration = Duration::from_secs(60);

/// For how many looks in a row it has to be so, and the time between them.
const GOOD_LOOKS: u32 = 4;
const LOOK_EVERY: Duration = Duration::from_millis(250);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) installed: PathBuf,
    pub(super) staged: PathBuf,
    pub(super) dir: PathBuf,
    pub(super) socket: PathBuf,
    pub(super) before: Health,
}

/// Runs as a keeper. Returns only if no program can be started.
pub(crate) fn keeper_main(arguments: &[OsString]) -> ExitCode {
    let [plan, arguments @ ..] = arguments else { return ExitCode::from(2) };
    let Ok(plan) = serde_json::from_slice::<Plan>(plan.as_encoded_bytes()) else {
        return ExitCode::from(2);
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let tried = runtime.and_then(|runtime| runtime.block_on(plan.try_out(arguments)));
    let program = match tried.and_then(|()| plan.install()) {
        Ok(()) => plan.installed,
        Err(why) => {
            let _ = writeln!(io::stderr(), "gpuvine: going back to the program from before: {why}");
            best_effort::write(plan.dir.join(FAILURE), why.to_string());
            plan.previous().unwrap_or(plan.installed)
        }
    };
    let error = std::process::Command::new(&program).args(arguments).exec();
    let _ = writeln!(io::stderr(), "gpuvine: cannot start {}: {error}", program.display());
    ExitCode::FAILURE
}

impl Plan {
    /// Runs the new program until the node is as it was. The program has ended when this returns.
    async fn try_out(&self, arguments: &[OsString]) -> io::Result<()> {
        let mut command = Command::new(&self.staged);
        command.args(arguments).arg("--trial=run").stdin(Stdio::piped()).stdout(Stdio::null());
        let mut daemon = command.spawn()?;
        // It ends when this is closed, also if the keeper is killed.
        let _input = daemon.stdin.take();
        let mut lacks = "it does not answer".to_owned();
        let comes_up = async {
            let mut good = 0;
            let mut wait = Wait::new("a new daemon to prove itself", LOOK_EVERY);
            while good < GOOD_LOOKS {
                wait.pause().await;
                good += 1;
                if let Err(why) = self.look().await {
                    (good, lacks) = (0, why);
                }
            }
        };
        let is_up = tokio::select! {
            status = daemon.wait() => {
                return Err(io::Error::other(format!("the new program has ended ({})", status?)));
            }
            up = timeout(UP_WITHIN, comes_up) => up.is_ok(),
        };
        daemon.kill().await?;
        let why = format!("after {} s with the new program, {lacks}", UP_WITHIN.as_secs());
        if is_up { Ok(()) } else { Err(io::Error::other(why)) }
    }

    /// What the node still lacks.
    async fn look(&self) -> Result<(), String> {
        let client = Client::new(&self.socket);
        let both = tokio::try_join!(client.status(), client.gpus());
        let (status, gpus) = both.map_err(|_| "it does not answer".to_owned())?;
        let own = gpus.iter().filter(|gpu| gpu.node == status.node);
        let working = own.filter(|gpu| gpu.state != GpuStatus::Broken).count();
        let Health { has_links, working_gpus } = self.before;
        match status.controller {
            _ if has_links && status.links == 0 => Err("it is connected to no member".into()),
            None => Err("it knows no controller".into()),
            _ if working < working_gpus => {
                Err(format!("{working} of its {working_gpus} GPUs work"))
            }
            Some(_) => Ok(()),
        }
    }

    fn install(&self) -> io::Result<()> {
        let name = self.installed.display();
        // NFS would take the file away from the daemons and supervisors of other machines.
        if is_on_nfs(&self.installed) {
            let kept = format!(".gpuvine-{}.old", self.installed.metadata()?.ino());
            let _ = fs::hard_link(&self.installed, self.installed.with_file_name(kept));
        }
        fs::rename(&self.staged, &self.installed)
            .map_err(|error| io::Error::other(format!("cannot replace {name}: {error}")))?;
        // If the rename is lost with the power, the node starts with the program from before.
        let _ = self.installed.parent().map(|folder| File::open(folder)?.sync_all());
        Ok(())
    }

    /// A path with the program of this process. Another node that shares the installed file may
    /// have replaced it with the program that fails here.
    fn previous(&self) -> io::Result<PathBuf> {
        let own = running_program()?;
        let inode = |file: &PathBuf| file.metadata().map(|found| (found.dev(), found.ino())).ok();
        if inode(&own) == inode(&self.installed) {
            return Ok(self.installed.clone());
        }
        let copy = self.dir.join("gpuvine.previous");
        best_effort::remove_file(&copy);
        fs::copy(own, &copy).map(|_| copy)
    }
}
