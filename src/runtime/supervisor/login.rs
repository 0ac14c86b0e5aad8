//! Starts a process in a task that serves a user.
//!
//! It can find an account with the name that its user logs in with. SSH servers accept only names
//! of accounts, and start the shell of the account. But people have other names on their own
//! machines, and the account that runs tasks often has no shell. So the process gets its own
//! `/etc/passwd`, in a mount namespace of its own.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::ForkResult;

use super::directory::enter_directory;
use super::server::fork_alone;
use crate::model::access::LoginName;
use crate::runtime::protocol::Start;

/// Starts the process, and returns at once: its directory may be on a file system that hangs. If
/// the start fails, its socket is closed.
pub(super) fn start(command: &mut Command, start: &Start, login: Option<LoginName>) {
    let Ok(ForkResult::Child) = fork_alone() else { return };
    // Where this is not allowed, users can log in only with the real name of the account.
    let _ = login.map(|login| show_account(start, login, command.get_current_dir()));
    let mut run = || enter_directory(command).map(|_entered| command.exec());
    let _ = match &start.account {
        Some(account) => account.call(run).flatten(),
        None => run(),
    };
    #[expect(clippy::exit, clippy::disallowed_methods, reason = "a copy must not go on")]
    std::process::exit(1)
}

/// Adds an account with this name to what this process sees.
fn show_account(start: &Start, login: LoginName, directory: Option<&Path>) -> io::Result<()> {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    let ids = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let (uid, gid) = start.account.as_ref().map_or(ids, |account| (account.uid, account.gid));
    let is_plain = |value: &String| !value.contains([':', '\n']);
    let has_shell = |shell: &String| {
        !shell.ends_with("nologin") && !shell.ends_with("/false") && fs::metadata(shell).is_ok()
    };
    let own = start.env.iter().find(|(name, _)| name == b"SHELL");
    let own = own.map(|(_, shell)| String::from_utf8_lossy(shell).into_owned());
    let mut shells = own.filter(is_plain).into_iter().chain(["/bin/bash".to_owned()]);
    let shell = shells.find(has_shell).unwrap_or_else(|| "/bin/sh".into());
    // Sessions and copied files start in the directory of the job.
    let home = directory.and_then(Path::to_str).map(str::to_owned);
    let home = home.filter(is_plain).unwrap_or_else(|| "/".into());
    let account = format!("{}:x:{uid}:{gid}::{home}:{shell}\n", String::from(login));
    // The first account with a name or an id counts.
    replace("/etc/passwd", [account.as_bytes(), &fs::read("/etc/passwd")?].concat())?;
    // The server may not give a terminal to the group `tty`, and would end. Without such a group it
    // does not try.
    let groups = fs::read_to_string("/etc/group")?;
    replace("/etc/group", without(&groups, "tty:", ""))?;
    // It refuses accounts without a password, such as `root` or `nobody`.
    replace("/etc/shadow", Vec::new())?;
    if let Ok(sources) = fs::read_to_string("/etc/nsswitch.conf") {
        replace("/etc/nsswitch.conf", without(&sources, "shadow:", "shadow: files\n"))?;
    }
    Ok(())
}

/// A text without the lines that start like this, and with another line at its end.
fn without(text: &str, start: &str, last: &str) -> Vec<u8> {
    let lines = text.lines().filter(|line| !line.starts_with(start));
    lines.flat_map(|line| [line, "\n"]).chain([last]).collect::<String>().into()
}

/// Shows other contents of a file, which must exist.
pub(super) fn replace(path: &str, contents: Vec<u8>) -> io::Result<()> {
    // The current directory is the folder of the task, which only its supervisor can see.
    let name = format!("{}.{}", path.replace('/', ""), std::process::id());
    fs::write(&name, contents)?;
    let shown = fs::set_permissions(&name, fs::Permissions::from_mode(0o644)).and_then(|()| {
        let none = None::<&str>;
        let cover = || mount(Some(name.as_str()), path, none, MsFlags::MS_BIND, none);
        match cover() {
            // Nothing can be mounted on the removed file of an earlier call.
            Err(Errno::ENOENT) => Ok(umount2(path, MntFlags::MNT_DETACH).and_then(|()| cover())?),
            covered => Ok(covered?),
        }
    });
    // The mount keeps the file.
    fs::remove_file(name)?;
    shown
}
