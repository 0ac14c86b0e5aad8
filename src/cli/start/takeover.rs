//! What the daemon of a whole machine needs: a program that all users can run, users in its group,
//! and the state of a node that was one user's own.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::unistd::{Group, Uid, User};

use crate::cli::exit::Failure;
use crate::cli::leave;
use crate::cli::notice::Notice;
use crate::cli::output::Printer;
use crate::cli::service::{call, others_can_run};
use crate::config::Paths;

/// Where the program is put if it is in a home.
const FOR_ALL: &str = "/usr/local/bin/gpuvine";

/// The program that the daemon runs. Root's must not be one that a user can replace.
pub(super) fn program(printer: &Printer) -> Result<PathBuf, Failure> {
    let program = std::env::current_exe()?;
    let is_roots =
        |place: &Path| place.metadata().is_ok_and(|it| it.uid() == 0 && it.mode() & 0o022 == 0);
    let is_safe = program.ancestors().all(is_roots) && others_can_run(&program).is_ok();
    if is_safe || program == Path::new(FOR_ALL) || !rustix::process::geteuid().is_root() {
        return Ok(program);
    }
    let new = Path::new(FOR_ALL).with_extension("new");
    fs::copy(&program, &new)
        .and_then(|_| fs::set_permissions(&new, fs::Permissions::from_mode(0o755)))
        .and_then(|()| fs::rename(&new, FOR_ALL))
        .map_err(|error| Failure::usage(format!("cannot write {FOR_ALL}: {error}")))?;
    printer.message(&format!("copied the program to {FOR_ALL}, for all users"));
    Ok(FOR_ALL.into())
}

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
        let hint = format!("run `sudo \"$(which gpuvine)\" start --from {name}`");
        return Err(Failure::usage("--from needs root").hint(hint));
    }
    let wrong =
        |_| Failure::usage(format!("--from {name}: this is not the state folder of a node"));
    let from = from.canonicalize().map_err(wrong)?;
    let owner = from.join("mesh").metadata().and_then(|_| from.metadata()).map_err(wrong)?;
    if fs::read_dir(&paths.dir).is_ok_and(|mut entries| entries.next().is_some()) {
        let told = format!(
            "{} is not empty: is this machine's service a node already?",
            paths.dir.display()
        );
        return Err(Failure::usage(told).hint("move that folder away, and run the command again"));
    }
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
    stop(&from, (owner.uid(), owner.gid()), user.as_ref(), printer).await?;
    let new = paths.dir.with_extension("new");
    let _ = fs::remove_dir_all(&new);
    new.parent().map(fs::create_dir_all).transpose()?;
    let (source, target) = (from.clone(), new.clone());
    // The copies belong to root, and have no setuid bits.
    let copy = tokio::task::spawn_blocking(move || {
        let options = ["-RP", "--preserve=links,timestamps", "--reflink=auto", "--"].map(Path::new);
        call("cp", options.into_iter().chain([&*source, &*target]))
    });
    let copied = Notice::new(printer, false).during(|| format!("copying {name}"), copy).await;
    if let Err(failure) = copied.map_err(std::io::Error::from)? {
        let _ = fs::remove_dir_all(&new);
        return Err(
            failure.hint("the node is stopped and unchanged: `gpuvine start` starts it again")
        );
    }
    fs::set_permissions(&new, fs::Permissions::from_mode(0o700))?;
    rustix::fs::sync();
    // In this order, the node never has two folders that can start.
    let old = from.with_extension("moved");
    fs::rename(&from, &old)?;
    fs::rename(&new, &paths.dir)?;
    printer.message(&format!(
        "the node has moved to {}; delete {}",
        paths.dir.display(),
        old.display()
    ));
    Ok(user.map(|user| user.name))
}

/// Stops the daemon of a user, also at boot.
async fn stop(
    from: &Path,
    (uid, gid): (u32, u32),
    user: Option<&User>,
    printer: &Printer,
) -> Result<(), Failure> {
    let runtime = PathBuf::from(format!("/run/user/{uid}"));
    let sockets = [from, &runtime].map(|folder| folder.join("gpuvine.sock"));
    let Some((client, _)) = super::running(&sockets).await else {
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
    leave::stop(&client, printer).await?;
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
