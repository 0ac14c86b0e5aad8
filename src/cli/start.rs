//! `gpuvine start`

mod consent;
mod notes;
mod reader;
mod settings;
mod takeover;

use std::fs;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};
use serde::Serialize;

use super::args::{self, Globals};
use super::autostart::background::{Manager, Started, group};
use super::autostart::program;
use super::autostart::{detached, environment};
use super::exit::{Exit, Failure};
use super::invite::user;
use super::output::Printer;
use super::ticket::Join;
use super::{leave, up};
use crate::api::client::{Client, ClientError};
use crate::api::{Code, NodeStatus, NodeView};
use crate::auth::Ticket;
use crate::client::progress::Notice;
use crate::clock;
use crate::clock::{TRY_AGAIN, Wait};
use crate::config::Config;
use crate::config::machine::is_wsl;
use crate::config::privacy::make_private;
use crate::config::{Options, Paths, SYSTEM_DIR, SYSTEM_SOCKET};
use crate::daemon::setup;
use crate::doctor::{Finding, privacy, shutdown};
use crate::model::compat::sentences::Sentence;
use crate::model::time::{Duration, Instant};
use crate::store::atomic_file;

/// How long the daemon may take to answer and to be admitted, and then to find its GPUs.
const ADMITTED_WITHIN: Duration = Duration::from_secs(30);

/// How long the start of a guest waits for a controller.
const GUEST_WAITS: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(
    mut_args = args::from_environment,
    after_help = "Examples:\n  gpuvine start --new --user ada      # on the first machine\n  gpuvine start --join gpuvine1...    # on the others, as `gpuvine invite` prints it\n  gpuvine start --label rack=b        # change a setting, and restart\n\nOptions of the daemon are kept in config.toml in its state directory.\n\n\
    This command does the whole setup. `gpuvine init` only creates a mesh, and `gpuvine up` only \
    runs the daemon in the foreground."
)]
pub(crate) struct Args {
    /// Create a mesh with this machine as its first node
    #[arg(long, conflicts_with_all = ["join", "from"])]
    new: bool,
    /// With --new: make this user the owner of all jobs submitted on this machine
    #[arg(long, value_name = "NAME", value_parser = user, requires = "new")]
    user: Option<String>,
    /// Join a mesh: a ticket from `gpuvine invite`, a file that contains it, or - for standard
    /// input
    #[arg(long, value_name = "TICKET", conflicts_with = "from")]
    join: Option<Join>,
    /// As root: turn the node with this state directory into the machine's system service
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// With --from: accept another user's directory, although that user could gain root through it
    #[arg(long, requires = "from")]
    trust_owner: bool,
    /// Restart the daemon if it runs, for example after a change of config.toml
    #[arg(long)]
    restart: bool,
    /// Hide your whole home directory from the jobs of other users; only a machine that has joined
    /// before 0.4 needs this
    #[arg(long)]
    private: bool,
    #[command(flatten)]
    options: Options,
}

/// The result of the command.
#[derive(Debug, Serialize)]
struct Running {
    node: String,
    name: String,
    mesh: String,
    dir: PathBuf,
    socket: PathBuf,
    manager: Manager,
    /// Living members, with this one.
    nodes: usize,
}

impl Args {
    /// Reads the ticket. To be called before there are other threads.
    pub(super) fn ticket(&mut self, printer: &Printer) -> Result<Option<Ticket>, Failure> {
        let Some(join) = self.join.take() else { return Ok(None) };
        join.hide();
        if matches!(join, Join::Stdin) && std::io::stdin().is_terminal() {
            printer.message("paste the ticket and press Enter; if nothing happens, press it again");
        }
        join.read(std::io::stdin()).map(Some)
    }
}

pub(crate) async fn run(
    args: Args,
    ticket: Option<Ticket>,
    globals: &Globals,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let manager = Manager::find();
    let paths = paths(globals, manager)?;
    manager.check(&paths)?;
    let config = up::checked(paths.clone(), args.options.clone())?;
    let _alone = lock(&paths, printer).await?;
    // A daemon in a terminal may have the other socket.
    let running = running(&[paths.socket.clone(), globals.paths()?.socket]).await;
    if !setup::is_member(&paths) && running.is_none() {
        refuse_taken_ports(&config.listen, &args)?;
    }
    let joining = consent::Joining::new(setup::is_member(&paths), &args, ticket.as_ref());
    let requires_isolation = consent::ask(&config, joining, printer).await?;
    let user = become_member(&args, ticket.is_some(), &paths, printer).await?;
    if let Some(ticket) = ticket.as_ref().filter(|_| running.is_none()) {
        setup::join(&paths, ticket)?;
    }
    let has_new_variables = keep_variables(&paths, printer)?;
    let file = paths.dir.join("config.toml");
    let before = settings::keep(&args.options, requires_isolation, &file)?;
    if args.private {
        make_private(&paths.dir)?;
    }
    let is_changed = has_new_variables || before.is_some() || ticket.is_some() || args.private;
    let has_run = running.is_some();
    let mut started = None;
    match running {
        Some((_, pid)) if !args.restart && !is_changed && manager.has_started(&paths, pid) => {}
        other => {
            let program = program::for_daemon(printer)?;
            let mut joined = Ok(());
            if let Some((client, _)) = other {
                leave::stop(&client, printer).await?;
                // The daemon had the database locked. It starts again also if this fails.
                joined = ticket.map_or(Ok(()), |ticket| setup::join(&paths, &ticket));
            }
            started = Some(manager.start(&program, &paths)?);
            joined?;
        }
    }
    let warning = started.as_mut().and_then(|started| started.warning.take());
    let running = match (wait(started, manager, paths.clone(), printer).await, before) {
        (Err(failure), Some(before)) if running_at(&paths).await.is_none() => {
            atomic_file::replace_edited(&file, before.as_bytes())?;
            if has_run {
                let started = manager.start(&program::for_daemon(printer)?, &paths)?;
                wait(Some(started), manager, paths, printer).await?;
            }
            return Err(failure.hint("the settings are as before this command"));
        }
        (running, _) => running?,
    };
    warning.iter().for_each(|warning| printer.message(warning));
    tell_of_node(&running, config, printer).await;
    takeover::admit(user.as_deref(), group(&paths)?, printer);
    printer.value(&running, |running| words(running, args.new))
}

/// Waits for other runs of this command, each of which would start a daemon.
async fn lock(paths: &Paths, printer: &Printer) -> Result<Option<fs::File>, Failure> {
    // A first start has no state folder yet, and must not leave one if it fails.
    let Ok(folder) =
        fs::File::open(&paths.dir).or_else(|_| fs::File::open(std::env::current_exe()?))
    else {
        return Ok(None);
    };
    let mut notice = Notice::new(printer, false);
    let until = clock::now() + ADMITTED_WITHIN;
    let mut wait = Wait::short("another `gpuvine start`");
    // Some file systems have no locks.
    while matches!(folder.try_lock(), Err(fs::TryLockError::WouldBlock)) && clock::now() < until {
        notice.during(|| "waiting for another `gpuvine start`".into(), wait.pause()).await;
    }
    Ok(Some(folder))
}

/// Creates or takes over the state folder, if the options say so. Returns the user for whom root
/// does that.
async fn become_member(
    args: &Args,
    has_ticket: bool,
    paths: &Paths,
    printer: &Printer,
) -> Result<Option<String>, Failure> {
    let is_member = setup::is_member(paths);
    match &args.from {
        Some(from) => return takeover::take_over(from, args.trust_owner, paths, printer).await,
        None if args.new && !is_member => {
            setup::init(paths, args.user.clone())?;
            let key = paths.mesh_key();
            printer.message(&format!("created a mesh; back up its secret key, {}", key.display()));
        }
        None if args.new => printer.message(&format!(
            "this machine stays in its mesh, with its user; for a new mesh, run `gpuvine leave` \
             and move {} away",
            paths.dir.display()
        )),
        None if is_member || has_ticket => {}
        None => return Err(no_mesh(paths)),
    }
    Ok(std::env::var("SUDO_USER").ok())
}

/// Without a manager, the socket is in the state folder: cron has no `XDG_RUNTIME_DIR`. An
/// installed unit keeps its socket.
fn paths(globals: &Globals, manager: Manager) -> Result<Paths, Failure> {
    let paths = globals.paths()?;
    let is_chosen = globals.socket.is_some() || paths.socket == Path::new(SYSTEM_SOCKET);
    let paths = match manager == Manager::None && !is_chosen {
        true => Globals { dir: Some(paths.dir), ..globals.clone() }.paths()?,
        false => paths,
    };
    let installed = manager.socket_for(&paths).filter(|_| globals.socket.is_none());
    Ok(Paths { socket: installed.map_or_else(|| std::path::absolute(&paths.socket), Ok)?, ..paths })
}

/// The daemon at the first of these sockets that has one, and its process id.
async fn running(sockets: &[PathBuf]) -> Option<(Client, Option<i32>)> {
    for client in sockets.iter().map(Client::new) {
        // The socket of a daemon that was just killed still takes connections.
        if let Ok(process) = client.process().await
            && matches!(client.status().await, Ok(_) | Err(ClientError::Api(_)))
        {
            return Some((client, process.pid));
        }
    }
    None
}

async fn running_at(paths: &Paths) -> Option<(Client, Option<i32>)> {
    running(std::slice::from_ref(&paths.socket)).await
}

/// A second daemon would use up its ticket, and then fail.
fn refuse_taken_ports(listen: &[String], args: &Args) -> Result<(), Failure> {
    let is_taken = |address: &&String| address.parse().is_ok_and(|it| crate::net::is_taken(&it));
    let Some(address) = listen.iter().find(is_taken).filter(|_| args.from.is_none()) else {
        return Ok(());
    };
    if !rustix::process::geteuid().is_root() && Path::new(SYSTEM_SOCKET).exists() {
        let told = "this machine has a daemon for all its users";
        return Err(
            Failure::usage(told).hint("use it as it is, or change it with `sudo gpuvine start`")
        );
    }
    let hint =
        "if it is a daemon of gpuvine, this machine is in a mesh already: see `gpuvine status`";
    let told = format!("another program listens on {address}: choose another port with --listen");
    Err(Failure::usage(told).hint(hint))
}

fn no_mesh(paths: &Paths) -> Failure {
    if !Uid::effective().is_root() && Path::new(SYSTEM_DIR).exists() {
        return Failure::usage(
            "you have no node of your own, but this machine has one for all users",
        )
        .hint("start that one with `sudo gpuvine start`");
    }
    Failure::usage(format!("{} does not belong to a mesh yet", paths.dir.display()))
        .hint("create one with `gpuvine start --new`, or run the line that `gpuvine invite` prints")
}

/// Stores variables for the daemon. Returns whether some are new.
fn keep_variables(paths: &Paths, printer: &Printer) -> Result<bool, Failure> {
    let variables = environment::keep(paths)?;
    if !variables.is_empty() {
        let file = environment::file(paths);
        printer.message(&format!(
            "the daemon keeps your {}, in {}",
            variables.join(", "),
            file.display()
        ));
    }
    for mistake in environment::mistakes(paths) {
        printer.message(&mistake);
    }
    for name in environment::other_masks(paths) {
        let file = environment::file(paths);
        printer.message(&format!(
            "your {name} is ignored: set that of the daemon in {}",
            file.display()
        ));
    }
    Ok(!variables.is_empty())
}

/// Waits until the daemon is a member of its mesh.
async fn wait(
    mut started: Option<Started>,
    manager: Manager,
    paths: Paths,
    printer: &Printer,
) -> Result<Running, Failure> {
    let client = Client::new(&paths.socket);
    let began = clock::now();
    let until = began + ADMITTED_WITHIN;
    let mut notice = Notice::new(printer, false);
    let mut lacks = "the daemon has not started".to_owned();
    let mut has_answered = false;
    let mut wait = Wait::new("the daemon to join its mesh", TRY_AGAIN / 4);
    while clock::now() < until {
        match tokio::try_join!(client.status(), client.nodes()) {
            Ok((status, nodes)) if is_ready(&nodes, status.controller.is_some(), began) => {
                end_if_second(started.and_then(|started| started.child), &client).await;
                let (Paths { dir, socket }, nodes) = (paths, status.members_alive);
                let (node, name, mesh) = (status.node, status.name, status.mesh);
                return Ok(Running { node, name, mesh, dir, socket, manager, nodes });
            }
            Ok((status, _)) => {
                has_answered = true;
                let waits = status
                    .notes
                    .into_iter()
                    .find(|note| Sentence::of(note) == Some(Sentence::NotAdmitted));
                lacks = format!(
                    "the daemon runs, but {}",
                    waits.map_or_else(|| "knows no controller yet".into(), |it| format!("is {it}"))
                );
            }
            Err(_) => {
                let child = started.as_mut().and_then(|started| started.child.as_mut());
                if child.map_or(has_answered, |child| !matches!(child.try_wait(), Ok(None))) {
                    lacks = last_words(manager, &paths);
                    break;
                }
            }
        }
        notice.during(|| "waiting for the daemon to join its mesh".into(), wait.pause()).await;
    }
    let hint = format!("see `{}` and `gpuvine doctor`", manager.log(&paths));
    let mut error = Code::NotStarted.error(lacks).hint(hint);
    error.hints.extend(cfg!(target_os = "macos").then(|| notes::MAC_NETWORK.to_owned()));
    Err(error.into())
}

/// Ends a daemon that waits for the folder of the one that answers, which was in an upgrade and so
/// was not found. It would take over when that one leaves.
async fn end_if_second(child: Option<std::process::Child>, client: &Client) {
    let answering = client.process().await.ok().and_then(|process| process.pid);
    if let (Some(mut child), Some(pid)) = (child, answering)
        && u32::try_from(pid).is_ok_and(|pid| pid != 0 && pid != child.id())
    {
        let _ = child.kill();
    }
}

/// Whether this node is admitted, and knows a controller. A guest without a network has none.
fn is_ready(nodes: &[NodeView], has_controller: bool, began: Instant) -> bool {
    let Some(own) = nodes.iter().find(|node| node.me) else { return false };
    let is_offline_guest = own.state == NodeStatus::Guest && clock::now() >= began + GUEST_WAITS;
    own.seniority.is_some() && (has_controller || is_offline_guest)
}

/// Why a daemon has ended: the last line of its log.
fn last_words(manager: Manager, paths: &Paths) -> String {
    let log = match manager {
        Manager::Systemd => {
            let whose = if rustix::process::geteuid().is_root() { "--system" } else { "--user" };
            let mut journal = std::process::Command::new("journalctl");
            journal.args([whose, "--unit=gpuvine", "--lines=20", "--output=cat"]);
            journal.output().map(|output| output.stdout)
        }
        _ => fs::read(detached::log(paths)),
    };
    let log = String::from_utf8_lossy(&log.unwrap_or_default()).into_owned();
    let said = log.lines().rev().find_map(|line| line.strip_prefix("gpuvine: "));
    said.map_or_else(
        || "the daemon has ended".into(),
        |said| format!("the daemon has ended: {said}"),
    )
}

fn words(running: &Running, is_new: bool) -> String {
    let Running { name, nodes, .. } = running;
    match nodes {
        1 if is_new => {
            let has_sudo = Uid::effective().is_root() && std::env::var_os("SUDO_USER").is_some();
            let sudo = if has_sudo { "sudo " } else { "" };
            format!(
                "{name} runs in the background; to add a machine, run \
                 `{sudo}gpuvine invite --user NAME`"
            )
        }
        // After a restart, it has not heard of the others yet.
        1 => format!("{name} runs in the background"),
        _ => format!(
            "{name} runs in the background, in a mesh of {nodes} machines; see `gpuvine gpus`"
        ),
    }
}

async fn tell_of_node(running: &Running, config: Config, printer: &Printer) {
    let uid = Uid::effective();
    let client = Client::new(&running.socket);
    // This waits for the driver, because a machine's GPUs decide whose jobs run there.
    let looking = || "looking for GPUs".into();
    let _ = Notice::new(printer, false).during(looking, client.live_gpus()).await;
    let nodes = client.listed_nodes(false).await.unwrap_or_default();
    let name = || User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |it| it.name);
    let account = (!uid.is_root()).then(name);
    if let Some(node) = nodes.iter().map(|listed| &listed.node).find(|node| node.me) {
        notes::guests(node, &config, account.as_deref()).inspect(|note| printer.message(note));
        for Finding { found, fix, .. } in privacy::of_node(node, &config) {
            let how = fix.first().map(|fix| format!("; to prevent that: {fix}"));
            printer.message(&format!("{found}{}", how.unwrap_or_default()));
        }
        if node.jobs_running > 0 && !uid.is_root() {
            printer.message(notes::RUNNING_JOBS);
        }
        if node.state == NodeStatus::Draining {
            printer.message(notes::DRAINED);
        }
    }
    if let Some(note) = super::nodes::shared_name(&nodes, &running.name) {
        printer.message(&note);
    }
    if running.manager == Manager::Systemd && config.gpus != "none" {
        let Finding { found, fix, .. } = shutdown::of_service(&config);
        fix.first().inspect(|_| printer.message(&format!("{found}: `gpuvine doctor` has the fix")));
    }
    if std::env::var_os("WSL_DISTRO_NAME").is_some() || is_wsl() {
        printer.message(notes::WSL);
    }
}
