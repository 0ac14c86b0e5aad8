//! `gpuvine service`

pub(super) mod background;
pub(super) mod detached;
pub(super) mod environment;
mod launchd;
pub(super) mod program;
mod unit;

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;

use self::background::PACKAGED_UNIT;
use self::unit::{is_for, unit};
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::ticket::Join;
use crate::config::systemd;
use crate::config::{Paths, SYSTEM_DIR, SYSTEM_SOCKET};
use crate::daemon::setup;
use crate::runtime::only_root_can_replace;

const NAME: &str = "gpuvine.service";

/// The group that may use the machine's daemon, unless another is chosen.
const GROUP: &str = "gpuvine";

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  sudo gpuvine service install\n  sudo gpuvine service install --group lab --join ticket.txt\n  gpuvine service install --user\n\n\
    This command manages the daemon's systemd or launchd service, which `gpuvine start` normally \
    installs for you. To run a model server, use `gpuvine serve`. To list or stop such servers, \
    use `gpuvine services`."
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Install and enable the service, without starting it
    Install(Install),
    /// Stop and remove the service; keeps running tasks and the state directory
    Uninstall {
        /// Remove the current user's service instead of the system service
        #[arg(long)]
        user: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Install {
    /// Install a service for the current user only; needs no root
    #[arg(long)]
    user: bool,
    /// Group whose members can submit jobs on this machine; created if missing
    #[arg(long, default_value = GROUP, conflicts_with = "user", value_parser = group)]
    group: String,
    /// Join a mesh: a ticket from `gpuvine invite`, a file that contains it, or - for standard
    /// input
    #[arg(long, value_name = "TICKET")]
    join: Option<Join>,
    /// Print the unit and change nothing
    #[arg(long)]
    print: bool,
}

/// The result of `install`.
#[derive(Debug, Serialize)]
struct Installed {
    unit: PathBuf,
    /// `None` for a user's service.
    group: Option<String>,
    dir: PathBuf,
    socket: PathBuf,
    /// Commands that the user should run next.
    next: Vec<String>,
}

pub(crate) fn run(args: Args, globals: &Globals, printer: &Printer) -> Result<Exit, Failure> {
    match args.action {
        Action::Install(args) if cfg!(target_os = "macos") => install_agent(args, globals, printer),
        Action::Install(args) => install(args, globals, printer),
        Action::Uninstall { user } => uninstall(user, globals, printer),
    }
}

fn install(args: Install, globals: &Globals, printer: &Printer) -> Result<Exit, Failure> {
    let paths = paths(args.user, globals)?;
    let program = match args.user || args.print {
        true => std::env::current_exe()?,
        false => program::for_daemon(printer)?,
    };
    if args.print && !args.user && !only_root_can_replace(&program) {
        printer.message(&format!(
            "a user who can replace {} gets root with this unit",
            program.display()
        ));
    }
    let group = (!args.user).then_some(args.group);
    let text = unit(&program, &paths, group.as_deref())?;
    if args.print {
        return printer.line(&text);
    }
    let file = unit_file(args.user)?;
    if !file.exists() && UnixStream::connect(&paths.socket).is_ok() {
        let socket = paths.socket.display();
        return Err(Failure::usage(format!("another daemon is already running at {socket}"))
            .hint("stop it first with `gpuvine leave`; its tasks continue"));
    }
    if let Some(group) = &group {
        others_can_run(&program)?;
        call("systemd-sysusers", ["--inline", &format!("g {group} -")])?;
    }
    if let Some(join) = args.join {
        setup::join(&paths, &join.read(std::io::stdin())?)?;
    }
    if let Some(folder) = file.parent() {
        fs::create_dir_all(folder)?;
    }
    fs::write(&file, text)?;
    systemctl(args.user, &["daemon-reload"])?;
    systemctl(args.user, &["enable", NAME])?;
    let next = next(&paths, group.as_deref());
    let Paths { dir, socket } = paths;
    printer.value(&Installed { unit: file, group, dir, socket, next }, words)
}

/// A Mac has only the agent of a user.
fn install_agent(args: Install, globals: &Globals, printer: &Printer) -> Result<Exit, Failure> {
    let (paths, program) = (globals.paths()?, std::env::current_exe()?);
    if args.print {
        return printer.line(&launchd::plist(&program, &paths));
    }
    if let Some(join) = args.join {
        setup::join(&paths, &join.read(std::io::stdin())?)?;
    }
    let unit = launchd::install(&program, &paths)?;
    let Paths { dir, socket } = paths;
    let next = vec!["gpuvine start".to_owned()];
    printer.value(&Installed { unit, group: None, dir, socket, next }, words)
}

/// The service's state folder and socket. The system service has a fixed socket, where all users
/// find it.
fn paths(user: bool, globals: &Globals) -> Result<Paths, Failure> {
    if user {
        return globals.paths();
    }
    let paths = globals.paths_of(true)?;
    let socket = globals.socket.clone().unwrap_or_else(|| SYSTEM_SOCKET.into());
    Ok(Paths { socket, ..paths })
}

/// Commands that the user should run next.
fn next(paths: &Paths, group: Option<&str>) -> Vec<String> {
    let user = if group.is_some() { "" } else { " --user" };
    // Without sudo, `init` would create a mesh in the user's own state folder.
    let sudo = if std::env::var_os("SUDO_USER").is_some() { "sudo " } else { "" };
    let mut next = Vec::new();
    if !setup::is_member(paths) {
        next.push(format!(
            "{sudo}gpuvine init    # or, to join a mesh: {sudo}gpuvine service install{user} \
             --join TICKET"
        ));
    }
    next.push(format!("{sudo}systemctl{user} start gpuvine"));
    next.push(match group {
        Some(group) => format!("{sudo}usermod -aG {group} USER    # for each user"),
        None => "loginctl enable-linger    # to keep it running while you are logged out".into(),
    });
    next
}

fn words(installed: &Installed) -> String {
    let mut lines = vec![format!("installed {}", installed.unit.display())];
    if let Some(group) = &installed.group {
        lines.push(format!("members of the group {group} can submit jobs on this machine"));
    }
    lines.push(format!("settings: {}", installed.dir.join("config.toml").display()));
    lines.push("next:".into());
    lines.extend(installed.next.iter().map(|command| format!("  {command}")));
    lines.join("\n")
}

fn uninstall(user: bool, globals: &Globals, printer: &Printer) -> Result<Exit, Failure> {
    let own = globals.paths()?;
    if detached::set_boot(None, &own).unwrap_or(false) {
        let removed = serde_json::json!({ "removed": "crontab", "dir": own.dir });
        let told = "removed the start at boot from your crontab; `gpuvine leave` stops the daemon";
        return printer.value(&removed, |_| told.into());
    }
    let file = if cfg!(target_os = "macos") { launchd::file()? } else { unit_file(user)? };
    if !file.exists() && !user && Path::new(PACKAGED_UNIT).exists() {
        systemctl(false, &["disable", "--now", NAME])?;
        let told = "stopped and disabled the service; its unit belongs to the package";
        return printer
            .value(&serde_json::json!({ "removed": null, "dir": own.dir }), |_| told.into());
    }
    if !file.exists() {
        let told = format!("the service is not installed: {} does not exist", file.display());
        let hint = if user { "without --user" } else { "with --user" };
        return Err(Failure::usage(told).hint(format!("try again {hint}")));
    }
    remove_service(&file, user)?;
    let dir = paths(user, globals)?.dir;
    printer.value(&serde_json::json!({ "removed": file, "dir": dir }), |_| {
        let (file, dir) = (file.display(), dir.display());
        format!("removed {file}\nrunning tasks continue; the state directory is still there: {dir}")
    })
}

/// Stops the service whose unit or agent is this file, and removes the file.
fn remove_service(file: &Path, user: bool) -> Result<(), Failure> {
    if cfg!(target_os = "macos") {
        launchd::stop();
        return Ok(fs::remove_file(file)?);
    }
    systemctl(user, &["disable", "--now", NAME])?;
    fs::remove_file(file)?;
    systemctl(user, &["daemon-reload"])
}

/// Removes whatever starts this node at boot. The service of another node stays.
pub(super) fn remove_for(paths: &Paths) -> Result<(), Failure> {
    // Without cron, there is no line to remove.
    let _ = detached::set_boot(None, paths);

    let user = !rustix::process::geteuid().is_root();
    let file = if cfg!(target_os = "macos") { launchd::file()? } else { unit_file(user)? };
    let is_packaged = paths.dir == Path::new(SYSTEM_DIR) && Path::new(PACKAGED_UNIT).exists();
    let is_for_node = if cfg!(target_os = "macos") { launchd::is_for } else { is_for };
    match fs::read_to_string(&file) {
        Ok(text) if is_for_node(&text, paths) => remove_service(&file, user),
        Err(_) if is_packaged && systemd::is_booted() => {
            systemctl(false, &["disable", "--now", NAME])
        }
        _ => Ok(()),
    }
}

/// The path of the unit file.
fn unit_file(user: bool) -> Result<PathBuf, Failure> {
    if !user {
        return match rustix::process::geteuid().is_root() {
            true => Ok(Path::new("/etc/systemd/system").join(NAME)),
            false => Err(Failure::usage("the system service needs root")
                .hint("use sudo, or --user for your own service")),
        };
    }
    let folder = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")));
    let config =
        config.ok_or_else(|| Failure::usage("cannot find the systemd directory: set HOME"))?;
    Ok(config.join("systemd/user").join(NAME))
}

/// Checks that all users can run the program: they need it to submit jobs.
pub(super) fn others_can_run(program: &Path) -> Result<(), Failure> {
    for place in program.ancestors() {
        if fs::metadata(place)?.permissions().mode() & 0o001 == 0 {
            let (program, place) = (program.display(), place.display());
            let told = format!("other users cannot run {program}: no permission for {place}");
            let hint = format!(
                "run `install -m 755 {program} /usr/local/bin/`, then `/usr/local/bin/gpuvine \
                 service install`"
            );
            return Err(Failure::usage(told).hint(hint));
        }
    }
    Ok(())
}

fn systemctl(user: bool, arguments: &[&str]) -> Result<(), Failure> {
    let user = user.then_some("--user");
    call("systemctl", user.iter().chain(arguments))
}

/// Runs a system command. Its output is shown only if it fails.
pub(super) fn call(
    program: &str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<(), Failure> {
    let failed = |why: String| {
        let failure = Failure::from(anyhow::anyhow!("{program} failed: {why}"));
        match program.starts_with("system") && !systemd::is_booted() {
            true => failure.hint("this machine does not run systemd: use `gpuvine start`"),
            false => failure,
        }
    };
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| failed(error.to_string()))?;
    match output.status.success() {
        true => Ok(()),
        false => {
            let said = String::from_utf8_lossy(&output.stderr);
            Err(failed(said.trim().lines().take(2).collect::<Vec<_>>().join("; ")))
        }
    }
}

/// Parses `--group`. The name must be safe in a unit file.
fn group(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    match !text.is_empty() && !text.starts_with('-') && text.chars().all(fits) {
        true => Ok(text.to_owned()),
        false => Err("a group name can contain letters, digits, `_`, `-` and `.`".into()),
    }
}
