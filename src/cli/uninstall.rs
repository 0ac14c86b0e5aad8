//! `gpuvine uninstall`

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use tokio::time::timeout;

use super::args::Globals;
use super::drain::only_copies;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::{autostart, leave, secret, slurm, ssh};
use crate::api::client::{Client, ClientError};
use crate::api::{Code, Drain, JobView, NodeStatus, NodeView, messages};
use crate::client::folders_of_user;
use crate::client::progress::{Progress as _, Question};
use crate::config::{Paths, SYSTEM_SOCKET, machine};
use crate::daemon::setup;
use crate::model::shell_command::ShellCommand;
use crate::model::time::Duration;
use crate::runtime::{SHORT_PATHS, processes, remove_dead_links, remove_folder};
use crate::store;

const ANSWERS_WITHIN: Duration = Duration::from_secs(10);

const NAME_DIR: &str = "name the directory of that daemon with --dir";

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  gpuvine uninstall && uv tool uninstall gpuvine\n  \
    sudo gpuvine uninstall    # the daemon of the whole machine\n\n\
    The command first names what only this machine has, and asks. Your projects and the results \
    in them stay. With --dir, it only stops that daemon and removes its service.")]
pub(crate) struct Args {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

/// A daemon that answers.
struct Daemon {
    client: Client,
    node: NodeView,
}

pub(crate) async fn run(args: Args, globals: &Globals, printer: &Printer) -> Result<Exit, Failure> {
    if globals.socket.is_some() && globals.dir.is_none() {
        return Err(Failure::usage("--socket does not say which files to remove").hint(NAME_DIR));
    }
    let paths = globals.paths()?;
    // In a shared home directory, the state may be that of another machine's daemon.
    machine::check(&paths.dir)?;
    let daemon = own_daemon(&paths).await?;
    refuse_running_tasks(&paths)?;

    // A directory that the user has chosen may contain other files, and the user other nodes.
    let files = if globals.dir.is_some() { Vec::new() } else { existing_files(&paths) };
    let mut named = None;
    if !files.is_empty() {
        if let Some(Daemon { client, node }) = &daemon {
            let lines = named.insert(only_copies(node, client).await);
            lines.iter().for_each(|line| printer.message(line));
        }
        name_losses(&paths, daemon.as_ref(), printer).await?;
    }
    if !args.yes && !confirm(&files, printer)? {
        return Ok(Exit::Failed);
    }

    if let Some(daemon) = &daemon {
        stop(daemon, named.filter(|_| !args.yes), &paths, printer).await?;
    }
    autostart::remove_for(&paths)?;
    if globals.dir.is_some() && !paths.identity().exists() {
        let told = format!("{} is no state directory of gpuvine", paths.dir.display());
        return Err(Failure::usage(told).hint("check --dir, or leave it out"));
    }
    // Of a link to another disk, only the link is removed.
    let real_dir = paths.dir.canonicalize().unwrap_or_else(|_| paths.dir.clone());
    remove(&files)?;
    remove_dead_links(Path::new(SHORT_PATHS), &paths.dir);

    name_the_rest(&paths, &real_dir, daemon.as_ref(), printer);
    let removed: Vec<_> = files.iter().map(|file| file.to_string_lossy()).collect();
    printer.value(&serde_json::json!({ "removed": removed }), |_| {
        "uninstalled; remove the program itself with the tool that has installed it".into()
    })
}

/// The daemon of this state directory. Other commands would also use the machine's daemon.
async fn own_daemon(paths: &Paths) -> Result<Option<Daemon>, Failure> {
    let own_id = setup::stored_id(paths).ok().flatten().map(|id| id.to_string());
    let is_own = |daemon: &Daemon| own_id.as_ref() == Some(&daemon.node.id);
    // Without systemd, `gpuvine start` puts the socket into the state directory.
    for socket in [&paths.socket, &paths.dir.join("gpuvine.sock")] {
        let Some(daemon) = daemon_at(socket).await? else { continue };
        if is_own(&daemon) {
            return Ok(Some(daemon));
        }
        let told = format!(
            "the daemon at {} does not have the state directory {}",
            socket.display(),
            paths.dir.display()
        );
        return Err(Failure::usage(told).hint(NAME_DIR));
    }
    if !store::is_in_use(&paths.dir) {
        return Ok(None);
    }

    // The service of the whole machine has that socket, whatever its directory is.
    let of_machine = daemon_at(Path::new(SYSTEM_SOCKET)).await.ok().flatten();
    if let Some(daemon) = of_machine.filter(is_own) {
        return Ok(Some(daemon));
    }
    let told = format!("a daemon uses {}, but does not answer", paths.dir.display());
    let hint = "stop that daemon first: gpuvine --socket PATH leave";
    Err(Code::Failed.error(told).hint(hint).into())
}

async fn daemon_at(socket: &Path) -> Result<Option<Daemon>, Failure> {
    if UnixStream::connect(socket).is_err() {
        return Ok(None);
    }
    let client = Client::new(socket);
    let nodes = timeout(ANSWERS_WITHIN, client.nodes()).await.map_err(|_| no_answer(socket))?;
    let node = nodes?.into_iter().find(|node| node.me);
    let node = node.ok_or_else(|| Code::NotReady.error("the daemon is starting; try again"))?;
    Ok(Some(Daemon { client, node }))
}

fn no_answer(socket: &Path) -> Failure {
    let error = Code::NoAnswer.error(format!("the daemon at {} does not answer", socket.display()));
    error.hint("end its process, and run `gpuvine uninstall` again").into()
}

fn refuse_running_tasks(paths: &Paths) -> Result<(), Failure> {
    let running = match processes::count_tasks_below(&paths.dir) {
        0 => return Ok(()),
        1 => "1 job runs".to_owned(),
        count => format!("{count} jobs run"),
    };
    let error = Code::Failed.error(format!("{running} on this machine"));
    Err(error.hint("run `gpuvine drain --wait` first, or cancel what runs here").into())
}

/// The files and folders that gpuvine may have made for this user beside the state directory.
fn files_of_user() -> Vec<PathBuf> {
    let mut files = folders_of_user();
    files.extend(secret::folder());
    files.extend(ssh::installed_files());
    files.extend(slurm::install::usual_links());
    files
}

/// What is to be removed. The state directory is the last one.
fn existing_files(paths: &Paths) -> Vec<PathBuf> {
    let mut files = files_of_user();
    // The user's other machines go on using what is in a shared home directory.
    files.retain(|file| !is_shared(file));
    files.push(paths.dir.clone());
    files.retain(|file| file.symlink_metadata().is_ok());
    files
}

fn is_shared(file: &Path) -> bool {
    file.parent().is_some_and(machine::is_on_shared_file_system)
}

/// Names the jobs, keys and secrets that exist nowhere else.
async fn name_losses(
    paths: &Paths,
    daemon: Option<&Daemon>,
    printer: &Printer,
) -> Result<(), Failure> {
    let mut jobs = Vec::new();
    if let Some(Daemon { client, .. }) = daemon {
        jobs = client.jobs(false).await?;
    } else if setup::is_member(paths) {
        printer.message(
            "this machine may have the only copy of some results: `gpuvine start` and \
             `gpuvine disk` list them",
        );
    }
    // The daemon of the whole machine stays, but needs the user's records to bring results home.
    if paths.socket != Path::new(SYSTEM_SOCKET) {
        jobs.extend(jobs_on_daemon_of_machine(&Client::new(SYSTEM_SOCKET)).await?);
    }
    jobs.retain(|job| !job.state.is_ended());
    if !jobs.is_empty() {
        let names = messages::list(jobs.iter().map(|job| &job.name));
        printer.message(&format!("these jobs have not ended, and may be lost: {names}"));
    }

    if paths.mesh_key().exists() {
        let key = paths.mesh_key();
        printer.message(&format!("{} may be the only copy of the mesh's key", key.display()));
    }
    let secrets = secret::all()?;
    if !secrets.is_empty() && !secret::folder().is_some_and(|folder| is_shared(&folder)) {
        let names = messages::list(secrets.iter().map(|(name, _)| name));
        printer.message(&format!("only this machine has your secrets: {names}"));
    }
    Ok(())
}

/// The list is empty if there is no such daemon, or if that daemon does not serve the user.
async fn jobs_on_daemon_of_machine(client: &Client) -> Result<Vec<JobView>, Failure> {
    match timeout(ANSWERS_WITHIN, client.own_jobs()).await {
        Ok(Ok(jobs)) => Ok(jobs),
        Ok(Err(ClientError::Unreachable { .. })) => Ok(Vec::new()),
        Ok(Err(error)) if !error.is_temporary() => Ok(Vec::new()),
        _ => {
            let error = Code::NoAnswer.error("the daemon of this machine does not list your jobs");
            Err(error.hint("try again, or ask an administrator to restart that daemon").into())
        }
    }
}

fn confirm(files: &[PathBuf], printer: &Printer) -> Result<bool, Failure> {
    for file in files {
        printer.message(&format!("to be removed: {}", file.display()));
    }
    let answer = printer.ask(&Question::required("uninstall gpuvine?".into()));
    answer.ok_or_else(|| Failure::usage("to uninstall without a question, add --yes"))
}

/// A drained daemon gives the jobs that it stores to other servers before it stops. `agreed` names
/// the files that the user was asked about.
async fn stop(
    daemon: &Daemon,
    agreed: Option<Vec<String>>,
    paths: &Paths,
    printer: &Printer,
) -> Result<(), Failure> {
    let drain = Drain { node: None, drained: true, reason: Some("uninstalled".into()) };
    daemon.client.drain_with_warnings(&drain).await?;
    // A job may have started, or even ended, while the user read the question.
    let mut checked = refuse_running_tasks(paths);
    if let Some(agreed) = agreed
        && agreed != only_copies(&daemon.node, &daemon.client).await
    {
        let error = Code::Failed.error("the files of jobs on this machine have changed meanwhile");
        checked = Err(error.hint("run `gpuvine uninstall` again").into());
    }
    if let Err(refusal) = checked {
        if daemon.node.state != NodeStatus::Draining {
            daemon.client.drain(&Drain { node: None, drained: false, reason: None }).await?;
        }
        return Err(refusal);
    }
    if leave::stop(&daemon.client, printer).await? == 0 {
        return Ok(());
    }
    let error = Code::Failed.error("the daemon is stopped, and its files stay");
    Err(error.hint("to give those jobs up, run `gpuvine uninstall` again").into())
}

fn remove(files: &[PathBuf]) -> Result<(), Failure> {
    if files.is_empty() {
        return Ok(());
    }

    if !ssh::installed_files().into_iter().any(|file| is_shared(&file)) {
        ssh::remove_include().map_err(|error| Failure::because(Code::SshConfig, error))?;
    }
    for file in files {
        remove_folder(file).map_err(|error| {
            let told = Code::Failed.error(format!("cannot remove {}: {error}", file.display()));
            told.hint("remove it with sudo, and run `gpuvine uninstall` again")
        })?;
    }
    if let Some(settings) = secret::folder().as_deref().and_then(Path::parent) {
        // The folder stays if the user has put other files there.
        let _ = std::fs::remove_dir(settings);
    }
    Ok(())
}

/// Says what this command cannot remove.
fn name_the_rest(paths: &Paths, real_dir: &Path, daemon: Option<&Daemon>, printer: &Printer) {
    if real_dir.exists() {
        let remove = ShellCommand::new("rm").arg("-r").arg(real_dir);
        let told = "the directory that you have chosen stays, with the node's keys";
        printer.message(&format!("{told}: {remove}"));
    }
    let shared = files_of_user().into_iter().filter(|file| file.exists() && is_shared(file));
    for file in shared {
        printer.message(&format!("other machines share {}, so it stays", file.display()));
    }
    if let Some(Daemon { node, .. }) = daemon {
        let expel = ShellCommand::new("gpuvine").arg("expel").arg(&node.name);
        printer
            .message(&format!("if the mesh has other machines, run this on an admin's: {expel}"));
    }
    if paths.socket != Path::new(SYSTEM_SOCKET) && Path::new(SYSTEM_SOCKET).exists() {
        printer.message("the daemon of the whole machine stays: sudo gpuvine uninstall");
    }
}
