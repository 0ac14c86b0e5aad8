//! Runs the daemon in the background and at boot, in the best way that the machine has.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;

use nix::unistd::Group;

use super::unit::{is_for, socket, unit, updated};
use super::{GROUP, NAME, call, detached, launchd, systemctl, unit_file};
use crate::cli::exit::Failure;
use crate::config::systemd;
use crate::config::{Paths, SYSTEM_SOCKET};
use crate::model::shell_command::ShellCommand;

/// The unit of the Debian package.
pub(super) const PACKAGED_UNIT: &str = "/lib/systemd/system/gpuvine.service";

/// What runs the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::cli) enum Manager {
    Systemd,
    Launchd,
    /// Nothing: it is a process without a terminal.
    None,
}

/// A daemon that was started.
pub(in crate::cli) struct Started {
    /// Its process, if no manager has it.
    pub(in crate::cli) child: Option<Child>,
    /// Why it does not run after a logout or a reboot, and what to do.
    pub(in crate::cli) warning: Option<String>,
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

impl Manager {
    pub(in crate::cli) fn find() -> Self {
        // A shell from `su` cannot reach the manager of its user.
        let has_systemd =
            systemd::is_booted() && (is_root() || systemctl(true, &["show-environment"]).is_ok());
        match has_systemd {
            _ if cfg!(target_os = "macos") => Self::Launchd,
            true => Self::Systemd,
            false => Self::None,
        }
    }

    /// Whether a daemon that runs was started in this way, and not in a terminal.
    pub(in crate::cli) fn has_started(self, paths: &Paths, pid: Option<i32>) -> bool {
        match self {
            Self::Systemd => systemctl(!is_root(), &["is-active", NAME]).is_ok(),
            Self::Launchd => launchd::file().is_ok_and(|file| file.exists()),
            Self::None => {
                let pid = pid.and_then(rustix::process::Pid::from_raw);
                let leads_session =
                    pid.is_some_and(|pid| rustix::process::getsid(Some(pid)) == Ok(pid));
                leads_session && detached::log(paths).exists()
            }
        }
    }

    /// The socket in the unit of this node, if it has one.
    pub(in crate::cli) fn socket_for(self, paths: &Paths) -> Option<PathBuf> {
        let unit = fs::read_to_string(unit_file(!is_root()).ok()?).ok()?;
        socket(&unit).filter(|_| self == Self::Systemd && is_for(&unit, paths))
    }

    /// Refuses to replace the service of another node.
    pub(in crate::cli) fn check(self, paths: &Paths) -> Result<(), Failure> {
        if self != Self::Systemd {
            return Ok(());
        }
        let file = unit_file(!is_root())?;
        if fs::read_to_string(&file).is_ok_and(|unit| !is_for(&unit, paths)) {
            let told = format!("{} is for another state directory or machine", file.display());
            let hint =
                "remove it with `gpuvine service uninstall`, or run this node with `gpuvine up`";
            return Err(Failure::usage(told).hint(hint));
        }
        Ok(())
    }

    /// The command that shows the daemon's log.
    pub(in crate::cli) fn log(self, paths: &Paths) -> String {
        match (self, is_root()) {
            (Self::Systemd, true) => "journalctl -u gpuvine".into(),
            (Self::Systemd, false) => "journalctl --user -u gpuvine".into(),
            _ => ShellCommand::new("tail").arg(detached::log(paths)).to_string(),
        }
    }

    /// Starts the daemon, which does not run.
    pub(in crate::cli) fn start(self, program: &Path, paths: &Paths) -> Result<Started, Failure> {
        match self {
            Self::Systemd => Ok(Started { child: None, warning: start_unit(program, paths)? }),
            Self::Launchd => {
                launchd::start(program, paths).map(|()| Started { child: None, warning: None })
            }
            Self::None => {
                let group = group(paths)?.map(|group| group.gid.as_raw());
                let child = Some(detached::start(program, paths, group)?);
                let warning = detached::set_boot(Some(program), paths).err().map(|error| {
                    format!(
                        "without systemd or cron ({error}), run `gpuvine start` after each boot"
                    )
                });
                Ok(Started { child, warning })
            }
        }
    }
}

/// The group that may use the machine's daemon; created if it is missing. `None` for other daemons.
pub(in crate::cli) fn group(paths: &Paths) -> Result<Option<Group>, Failure> {
    if paths.socket != Path::new(SYSTEM_SOCKET) {
        return Ok(None);
    }
    let unit = fs::read_to_string(unit_file(false)?).unwrap_or_default();
    let name = unit.lines().find_map(|line| line.strip_prefix("Group=")).unwrap_or(GROUP);
    let find = || Group::from_name(name).ok().flatten();
    if find().is_none() {
        call("groupadd", ["--system", name])?;
    }
    Ok(find())
}

/// Returns a warning if the unit stops at a logout.
fn start_unit(program: &Path, paths: &Paths) -> Result<Option<String>, Failure> {
    let is_user = !is_root();
    let group = match group(paths)? {
        Some(group) => Some(group.name),
        None => is_root().then(|| "root".to_owned()),
    };
    let file = unit_file(is_user)?;
    let text = match fs::read_to_string(&file) {
        Ok(installed) if socket(&installed).as_ref() == Some(&paths.socket) => {
            updated(&installed, program, paths)?
        }
        _ => unit(program, paths, group.as_deref())?,
    };
    // A copy would hide the changes of later packages.
    if file.exists() || fs::read_to_string(PACKAGED_UNIT).ok().as_ref() != Some(&text) {
        file.parent().map(fs::create_dir_all).transpose()?;
        fs::write(&file, text)?;
    }
    systemctl(is_user, &["daemon-reload"])?;
    systemctl(is_user, &["enable", NAME])?;
    // It does not wait: `gpuvine start` does, and says what takes long.
    systemctl(is_user, &["restart", "--no-block", NAME])?;
    let stops = is_user
        && !systemd::lingers()
        && call("loginctl", ["--no-ask-password", "enable-linger"]).is_err();
    Ok(stops.then(|| {
        "it stops at your last logout until you run `sudo loginctl enable-linger $USER`".into()
    }))
}
