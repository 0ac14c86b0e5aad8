//! What the daemon of a whole machine needs: users in its group, and the state of a node that was
//! one user's own.

use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::unistd::{Group, Uid, User};

use super::reader::Reader;
use crate::best_effort;
use crate::cli::autostart::call;
use crate::cli::exit::Failure;
use crate::cli::leave;
use crate::cli::output::Printer;
use crate::client::progress::Notice;
use crate::config::Options;
use crate::config::Paths;
use crate::model::shell_command::ShellCommand;
use crate::spawn;

/// Lets the user who has started the machine's daemon with sudo use it.
pub(super) fn admit(user: Option<&str>, group: Option<Group>, printer: &Printer) {
    let (Some(user), Some(Group { name, mem, .. })) = (user, group) else { return };
    if user == "root" || mem.iter().any(|member| member == user) {
        return;
    }
    match call("usermod", ["--append", "--groups", &name, "--", user]) {
        Ok(()) => printer.message(&format!(
            "{user} can submit jobs after the next login, or `newgrp {name}`; add others with `sudo \
             usermod -aG {name} USER`"
        )),
        Err(failure) => printer.error(&failure),
    }
}

/// Stops the node in `from`, and copies its state to that of this daemon. Returns the name of its
/// user.
pub(super) async fn take_over(
    from: &Path,
    trusts_owner: bool,
    paths: &Paths,
    printer: &Printer,
) -> Result<Option<String>, Failure> {
    let name = from.display();
    if !rustix::process::geteuid().is_root() {
        let start = ShellCommand::new(r#"sudo "$(which gpuvine)" start --from"#).arg(from);
        let hint = format!("run `{start}`");
        return Err(Failure::usage("--from needs root").hint(hint));
    }
    let from = std::path::absolute(from)?;
    let own_key = fs::read(paths.dir.join("identity.key")).ok();
    let is_used = fs::read_dir(&paths.dir).is_ok_and(|mut it| it.next().is_some());
    let reader = Reader::of(&from);
    let as_owner = reader.enter();
    let from = from.canonicalize().unwrap_or(from);
    let old = from.with_added_extension("moved");
    let key = |dir: &Path| fs::read(dir.join("identity.key")).ok();
    // An earlier run has moved the node, and was interrupted.
    let is_moved = key(&from).is_none() && key(&old).is_some() && key(&old) == own_key;
    let source = if is_moved { &old } else { &from };
    let owner = source.join("mesh").metadata().and_then(|_| source.metadata()).map_err(|_| {
        Failure::usage(format!("--from {name}: this is not the state directory of a node"))
    })?;
    let user = User::from_uid(Uid::from_raw(owner.uid())).ok().flatten();
    // Settings and records name libraries, users and paths, which root's daemon then obeys.
    let has_root = user.as_ref().is_some_and(|user| {
        user.uid.is_root() || std::env::var("SUDO_USER").is_ok_and(|it| it == user.name)
    });
    if !has_root && !trusts_owner {
        let told = format!("{name} belongs to another user, who could get root through it");
        let hint = "join anew with a ticket, or add --trust-owner";
        return Err(Failure::usage(told).hint(hint));
    }
    if !is_moved {
        // A copy from an interrupted run has never started, because its original exists.
        let is_copy = key(&from) == own_key && !paths.dir.canonicalize().is_ok_and(|it| it == from);
        let is_taken = is_used && !is_copy;
        if let Some(folder) = [(is_taken, &paths.dir), (old.exists(), &old)].iter().find(|it| it.0)
        {
            let told = format!("{} is in the way", folder.1.display());
            return Err(Failure::usage(told).hint("move it away, and run the command again"));
        }
        stop(&from, owner.uid(), is_copy, printer).await?;
        drop(as_owner);
        copy(&from, reader, &paths.dir, printer).await?;
        let _as_owner = reader.enter();
        fs::rename(&from, &old)?;
    }
    end_start_at_boot(&from, (owner.uid(), owner.gid()), user.as_ref())?;
    let (dir, old) = (paths.dir.display(), old.display());
    printer.message(&format!("the node has moved to {dir}; delete {old}"));
    Ok(user.map(|user| user.name))
}

/// Copies a state folder. The copy belongs to root, and has no setuid bits. A link at its top is
/// replaced by what it leads to, so that the user cannot change root's settings later.
async fn copy(from: &Path, reader: Reader, to: &Path, printer: &Printer) -> Result<(), Failure> {
    let new = to.with_added_extension("new");
    best_effort::remove_dir_all(&new);
    new.parent().map(fs::create_dir_all).transpose()?;
    fs::DirBuilder::new().mode(0o700).create(&new)?;
    let (source, target) = (from.to_owned(), new.clone());
    let copy = spawn::blocking(move || reader.copy(&source, target));
    let what = || format!("copying {}", from.display());
    if let Err(failure) =
        Notice::new(printer, false).during(what, copy).await.map_err(std::io::Error::from)?
    {
        best_effort::remove_dir_all(&new);
        return Err(
            failure.hint("the node is stopped and unchanged: `gpuvine start` starts it again")
        );
    }
    let settings = new.join("config.toml");
    if crate::config::parse(&fs::read_to_string(&settings).unwrap_or_default())
        .is_ok_and(|(config, _)| config.allow_upgrade)
    {
        super::settings::keep(
            &Options { allow_upgrade: Some(false), ..Options::default() },
            None,
            &settings,
        )?;
        printer
            .message("allow_upgrade is off, as it would give all admins root: see --allow-upgrade");
    }
    rustix::fs::sync();
    best_effort::remove_dir_all(to);
    Ok(fs::rename(&new, to)?)
}

/// Stops the daemon of a user. With `may_be_stopped`, an earlier run has done that.
async fn stop(
    from: &Path,
    uid: u32,
    may_be_stopped: bool,
    printer: &Printer,
) -> Result<(), Failure> {
    let runtime = runtime_folder(uid);
    let sockets = [from, &runtime].map(|folder| folder.join("gpuvine.sock"));
    let Some((client, _)) = super::running(&sockets).await else {
        if may_be_stopped {
            return Ok(());
        }
        let told = format!(
            "the daemon of {} does not run, so it is not known whether tasks do",
            from.display()
        );
        return Err(Failure::usage(told).hint("start it as its user with `gpuvine start`"));
    };
    // Their supervisors and mounts belong to the old folder and user.
    let jobs =
        client.nodes().await?.iter().find(|node| node.me).map_or(0, |node| node.jobs_running);
    if jobs > 0 {
        let hint = "run `gpuvine drain`, wait until they have ended, and later `gpuvine undrain`";
        return Err(Failure::usage(format!("jobs run on this node ({jobs})")).hint(hint));
    }
    leave::stop(&client, printer).await.map(drop)
}

fn runtime_folder(uid: u32) -> PathBuf {
    format!("/run/user/{uid}").into()
}

/// Removes the user's unit, or the line for cron.
fn end_start_at_boot(
    from: &Path,
    (uid, gid): (u32, u32),
    user: Option<&User>,
) -> Result<(), Failure> {
    let runtime = runtime_folder(uid);
    let mut uninstall = Command::new(crate::runtime::running_program()?);
    uninstall.args(["service", "uninstall", "--user", "--dir"]).arg(from).uid(uid).gid(gid);
    uninstall
        .env_clear()
        .env("PATH", crate::runtime::environment::PATH)
        .env("XDG_RUNTIME_DIR", runtime);
    uninstall.envs(user.map(|user| ("HOME", &user.dir))).current_dir("/");
    // It fails if the daemon ran in a terminal.
    let _ = uninstall.stdin(Stdio::null()).output();
    Ok(())
}
