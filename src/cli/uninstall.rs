//! `gpuvine uninstall`

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use super::args::Globals;
use super::drain::name_only_copies;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::{autostart, leave, secret, slurm, ssh};
use crate::api::client::Client;
use crate::api::{Code, Drain, NodeStatus, NodeView, messages};
use crate::client::folders_of_user;
use crate::client::progress::{Progress as _, Question};
use crate::config::{Paths, SYSTEM_SOCKET, machine};
use crate::daemon::setup;
use crate::model::shell_command::ShellCommand;
use crate::runtime::{SHORT_PATHS, processes, remove_dead_links, remove_folder};
use crate::store;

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
    let paths = globals.paths()?;
    // In a shared home directory, the state may be that of another machine's daemon.
    machine::check(&paths.dir)?;
    let daemon = own_daemon(&paths).await?;
    refuse_running_tasks(&paths)?;

    // A directory that the user has chosen may contain other files, and the user other nodes.
    let is_named = globals.dir.is_some() || globals.socket.is_some();
    let files = if is_named { Vec::new() } else { existing_files(&paths) };
    if !files.is_empty() {
        name_losses(&paths, daemon.as_ref(), printer).await?;
    }
    if !args.yes && !confirm(&files, printer)? {
        return Ok(Exit::Failed);
    }

    if let Some(daemon) = &daemon {
        stop(daemon, &paths, printer).await?;
    }
    autostart::remove_for(&paths)?;
    remove(&files)?;
    remove_dead_links(Path::new(SHORT_PATHS), &paths.dir);

    name_the_rest(&paths, daemon.as_ref(), printer);
    let removed: Vec<_> = files.iter().map(|file| file.to_string_lossy()).collect();
    printer.value(&serde_json::json!({ "removed": removed }), |_| {
        "uninstalled; remove the program itself with the tool that has installed it".into()
    })
}

/// The daemon of this state directory. Other commands would also use the machine's daemon.
async fn own_daemon(paths: &Paths) -> Result<Option<Daemon>, Failure> {
    // Without systemd, `gpuvine start` puts the socket into the state directory.
    let sockets = [paths.dir.join("gpuvine.sock"), paths.socket.clone()];
    let Some(socket) = sockets.into_iter().find(|socket| UnixStream::connect(socket).is_ok())
    else {
        if store::is_in_use(&paths.dir) {
            let told = format!("a daemon uses {}, but does not answer", paths.dir.display());
            let hint = "stop that daemon first: gpuvine --socket PATH leave";
            return Err(Code::Failed.error(told).hint(hint).into());
        }
        return Ok(None);
    };

    let client = Client::new(socket);
    let node = client.nodes().await?.into_iter().find(|node| node.me);
    let node = node.ok_or_else(|| Code::NotReady.error("the daemon is starting; try again"))?;
    Ok(Some(Daemon { client, node }))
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
    file.parent().is_some_and(machine::is_on_nfs)
}

/// Names what exists nowhere else.
async fn name_losses(
    paths: &Paths,
    daemon: Option<&Daemon>,
    printer: &Printer,
) -> Result<(), Failure> {
    if let Some(Daemon { client, node }) = daemon {
        name_only_copies(node, client, printer).await;
        let jobs = client.jobs(false).await?;
        let unended: Vec<_> = jobs.iter().filter(|job| !job.state.is_ended()).collect();
        if !unended.is_empty() {
            let names = messages::list(unended.iter().map(|job| &job.name));
            printer.message(&format!("these jobs have not ended, and may be lost: {names}"));
        }
    } else if setup::is_member(paths) {
        printer.message(
            "this machine may have the only copy of some results: `gpuvine start` and \
             `gpuvine disk` list them",
        );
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

fn confirm(files: &[PathBuf], printer: &Printer) -> Result<bool, Failure> {
    for file in files {
        printer.message(&format!("to be removed: {}", file.display()));
    }
    let answer = printer.ask(&Question::required("uninstall gpuvine?".into()));
    answer.ok_or_else(|| Failure::usage("to uninstall without a question, add --yes"))
}

/// A drained daemon gives the jobs that it stores to other servers before it stops.
async fn stop(daemon: &Daemon, paths: &Paths, printer: &Printer) -> Result<(), Failure> {
    let drain = Drain { node: None, drained: true, reason: Some("uninstalled".into()) };
    daemon.client.drain_with_warnings(&drain).await?;
    // A job may have started while the user read the question.
    if let Err(refusal) = refuse_running_tasks(paths) {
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
fn name_the_rest(paths: &Paths, daemon: Option<&Daemon>, printer: &Printer) {
    if paths.dir.exists() {
        let remove = ShellCommand::new("rm").arg("-r").arg(&paths.dir);
        printer.message(&format!("the directory that you have chosen stays: {remove}"));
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
