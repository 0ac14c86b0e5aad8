//! The daemon in the background of a machine without a service manager, such as a container or WSL.
//! cron starts it at boot, if there is one.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::environment;
use crate::config::{BACKGROUND, Paths};

/// A larger log is set aside at the next start.
const LOG_MAX: u64 = 16 << 20;

/// The variables that the daemon inherits. Containers need the last one to find the GPU driver.
const INHERITED: [&str; 5] = ["GPUVINE_LOG", "HOME", "PATH", "TMPDIR", "LD_LIBRARY_PATH"];

/// The daemon's log, where no journal keeps it.
pub(in crate::cli) fn log(paths: &Paths) -> PathBuf {
    paths.dir.join("daemon.log")
}

/// Starts the daemon. The members of `group` can use its socket.
pub(super) fn start(program: &Path, paths: &Paths, group: Option<u32>) -> io::Result<Child> {
    let path = log(paths);
    if path.metadata().is_ok_and(|found| found.len() > LOG_MAX) {
        fs::rename(&path, path.with_extension("log.1"))?;
    }
    let log = File::options().create(true).append(true).mode(0o600).open(path)?;
    let mut command = Command::new(program);
    command.arg("up").arg("--dir").arg(&paths.dir).arg("--socket").arg(&paths.socket);
    let inherited = INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().envs(inherited).envs(environment::read(paths)).env(BACKGROUND, "1");
    if let Some(group) = group {
        command.gid(group);
    }
    command.current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn()
}

/// Lets cron start the daemon at boot, or with `None` ends that. Returns whether cron had a line
/// for this node before.
///
/// # Errors
/// If there is no cron, or this user may not use it.
pub(super) fn set_boot(program: Option<&Path>, paths: &Paths) -> io::Result<bool> {
    let listed =
        Command::new("crontab").arg("-l").env("LC_ALL", "C").stdin(Stdio::null()).output()?;
    let said = String::from_utf8_lossy(&listed.stderr);
    // After any other failure, a new table would replace the user's lines.
    if !listed.status.success() && !said.contains("no crontab") {
        return Err(io::Error::other(said.trim().to_owned()));
    }
    let dir = format!(" start --dir {} ", quote(&paths.dir)?);
    let is_ours = |line: &&[u8]| {
        line.starts_with(b"@reboot ") && String::from_utf8_lossy(line).contains(&dir)
    };
    let lines = listed.stdout.split_inclusive(|byte| *byte == b'\n');
    let (ours, others): (Vec<&[u8]>, Vec<&[u8]>) = lines.partition(is_ours);
    let line = match program {
        Some(program) => {
            format!("@reboot {}{dir}--socket {}\n", quote(program)?, quote(&paths.socket)?)
        }
        None => String::new(),
    };
    if ours.concat() != line.as_bytes() {
        let mut table = others.concat();
        table.extend(table.last().filter(|byte| **byte != b'\n').map(|_| b'\n'));
        table.extend(line.bytes());
        write_table(&table)?;
    }
    Ok(!ours.is_empty())
}

fn write_table(table: &[u8]) -> io::Result<()> {
    let mut crontab = Command::new("crontab");
    let mut crontab = crontab.arg("-").stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    crontab.stdin.take().map(|mut input| input.write_all(table)).transpose()?;
    let output = crontab.wait_with_output()?;
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() { Ok(()) } else { Err(io::Error::other(said)) }
}

/// Quotes a path for the shell. cron would end the command at a `%`.
fn quote(path: &Path) -> io::Result<String> {
    let text = path.to_str().filter(|text| !text.contains(|c: char| c == '%' || c.is_control()));
    let quoted = text.and_then(|text| shlex::try_quote(text).ok());
    let unfit = || io::Error::other(format!("{} cannot be used in a crontab", path.display()));
    Ok(quoted.ok_or_else(unfit)?.into_owned())
}
