//! The command line. Each subcommand has its own file.

mod adopt;
mod args;
mod attach;
mod audit;
mod autostart;
mod cancel;
mod clean;
mod compare;
mod completions;
mod connect;
mod copy;
mod demo;
mod detach;
mod disk;
mod doctor;
mod drain;
mod events;
mod exec;
mod exit;
mod expel;
mod forward;
mod gpus;
mod help;
mod hold;
mod hostnames;
mod init;
mod invite;
mod jobs;
mod latest;
mod leave;
mod lend;
mod limits;
mod logging;
mod logs;
mod lost;
mod ls;
mod mistakes;
mod nodes;
mod output;
mod pull;
mod question;
mod ranks;
mod remove;
mod repeat;
mod rerun;
mod reserve;
mod revoke;
mod run;
mod secret;
mod serve;
mod services;
mod short_help;
mod show;
mod slurm;
mod ssh;
mod start;
mod status;
mod stderr;
mod sync;
mod synonyms;
mod terminal;
#[cfg(test)]
mod tests;
mod ticket;
mod top;
mod uninstall;
mod up;
mod update;
mod upgrade;
mod usage;
mod wait;
#[doc(hidden)]
pub mod web;
mod why;

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args as _, CommandFactory as _, FromArgMatches as _, Subcommand};
use futures::future::LocalBoxFuture;

use self::args::Globals;
use self::exit::{Exit, Failure};
use self::output::Printer;
use crate::api::DELIVER;
use crate::client::job::JobOptions;
use crate::client::{explain_numbers, sources};

/// Share the GPUs of many machines, without a head node
#[derive(Debug, clap::Parser)]
#[command(
    name = "gpuvine",
    version,
    mut_args = args::from_environment,
    max_term_width = 100,
    after_help = "Example:\n  gpuvine run --gpus 1 -- python train.py\n\nExit codes: 0 success, 1 failure, 2 wrong usage, 3 cannot connect to the daemon.\n`gpuvine run` exits with the exit code of the command.\n\nThe manual is in docs/ of the source, and in /usr/share/doc/gpuvine if you have installed the .deb."
)]
struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    command: Command,
}

/// The options of a subcommand are defined only when it is used, so that the program starts faster.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// Turn a process that already uses this machine's GPUs into a job
    Adopt(adopt::Args),
    /// Follow a detached job until it ends, as `gpuvine run` does
    Attach(attach::Args),
    /// List administrative actions, and who performed them
    Audit(audit::Args),
    /// Cancel jobs: send SIGTERM, then SIGKILL after a grace period
    Cancel(cancel::Args),
    /// Remove files that jobs have left on the nodes
    Clean(clean::Args),
    /// Show the arguments and the metrics of several jobs, the best one first
    Compare(compare::Args),
    /// Print a completion script for a shell
    Completions(completions::Args),
    /// Make a service, or all models, available at an address on this machine
    Connect(connect::Args),
    /// Copy files between a job and this machine
    Cp(copy::Args),
    /// The daemon starts this to bring the results of a detached job
    #[command(name = DELIVER, hide = true)]
    Deliver(run::deliver::Args),
    /// Try gpuvine in a temporary mesh with simulated GPUs
    Demo(demo::Args),
    /// End the `gpuvine run` of a job, and let the job continue
    Detach(detach::Args),
    /// Show what uses disk space on the nodes, including undownloaded results
    Disk(disk::Args),
    /// Check this machine, and print the command that fixes each problem
    Doctor(doctor::Args),
    /// Start no new tasks on a node; running ones continue unless they are preemptible
    Drain(drain::Args),
    /// List events, such as jobs that start or end and nodes that join or fail
    Events(events::Args),
    /// Run a command in a running job, with its GPUs, environment and directory
    #[command(after_help = "Example:\n  gpuvine exec 3f9k -- nvidia-smi")]
    Exec(exec::Args),
    /// Permanently expel a lost or stolen machine from the mesh; for admins
    Expel(expel::Args),
    /// Make a port of a running job available on this machine
    #[command(
        after_help = "Example:\n  gpuvine forward 3f9k 8888\n  gpuvine forward -d 3f9k 9000:8888\n  gpuvine forward --stop 3f9k"
    )]
    Forward(forward::Args),
    /// List all GPUs in the mesh, who uses them, and why they are not free
    Gpus(gpus::Args),
    /// Hold waiting jobs: they keep their place in the queue, but do not start
    #[command(after_help = "Example:\n  gpuvine hold 3f9k\n  gpuvine release 3f9k")]
    Hold(hold::Args),
    /// Print the names of a job's nodes, one per line, ordered by rank
    Hostnames(hostnames::Args),
    /// Create a mesh without starting its daemon
    Init(init::Args),
    /// Create a ticket for a new machine; for admins
    Invite(invite::Args),
    /// List the jobs of this node and of your other nodes, and why they wait
    Jobs(jobs::Args),
    /// Stop the daemon; the machine stays a member, and running tasks continue
    Leave(leave::Args),
    /// Let other users run preemptible jobs on this workstation
    Lend(lend::Args),
    /// List the limits and shares of users and groups; admins can set them
    Limits(limits::Args),
    /// Print the output of a job
    Logs(logs::Args),
    /// Declare one of two servers down, so that the other takes over its jobs
    Lost(lost::Args),
    /// List the files of a job
    Ls(ls::Args),
    /// Write the manual pages into a folder, for packages
    #[command(hide = true)]
    Manual(help::ManualArgs),
    /// List the nodes in the mesh
    Nodes(nodes::Args),
    /// Download the results of a finished job to any of your machines
    Pull(pull::Args),
    /// Stop lending this workstation, and preempt other users' jobs
    Reclaim(lend::ReclaimArgs),
    /// Let held jobs start
    #[command(after_help = "Example:\n  gpuvine release 3f9k")]
    Release(hold::Args),
    /// Remove a user from the mesh, with all their machines and tickets; for admins
    Remove(remove::Args),
    /// End running jobs, and put them back into the queue
    #[command(after_help = "Example:\n  gpuvine requeue 3f9k")]
    Requeue(update::RequeueArgs),
    /// Submit a finished job again, and the jobs that its failure has stopped
    #[command(after_help = rerun::EXAMPLES)]
    Rerun(rerun::Args),
    /// List reservations of GPUs; admins can add and remove them
    Reserve(reserve::Args),
    /// Revoke a ticket, so that no more machines join with it; for admins
    Revoke(revoke::Args),
    /// Run a command on GPUs in the mesh
    #[command(after_help = run::EXAMPLES)]
    Run(run::Args),
    /// Keep tokens and passwords on this machine, and give them to your jobs
    Secret(secret::Args),
    /// Run a server for others to call; it holds GPUs only while it is in use
    #[command(after_help = serve::EXAMPLES)]
    Serve(serve::Args),
    /// Install or remove the system service that runs the daemon
    Service(autostart::Args),
    /// List the services of the mesh, stop one, or manage keys for them
    Services(services::Args),
    /// Open a shell on GPUs in the mesh, or in a running job
    #[command(after_help = "Examples:\n  gpuvine shell --gpus 2\n  gpuvine shell 3f9k")]
    Shell(exec::ShellArgs),
    /// Show the details of a job: its command, where it ran, and its code
    Show(show::Args),
    /// Link sbatch, squeue and the other commands of Slurm to this program
    Slurm(slurm::install::Args),
    /// Print or install the SSH configuration for `ssh JOB.gpuvine`
    #[command(
        after_help = "Example:\n  gpuvine ssh-config --install\n  ssh 3f9k.gpuvine nvidia-smi"
    )]
    SshConfig(ssh::ConfigArgs),
    /// Connect standard input and output to an SSH server in a job; `ssh` runs this
    #[command(hide = true)]
    SshProxy(ssh::ProxyArgs),
    /// Create or join a mesh, and run the daemon in the background and at boot
    Start(start::Args),
    /// Show the state of this node and its mesh, and which node is the controller
    Status(status::Args),
    /// Submit a job and return: the same as `gpuvine run --detach`
    #[command(after_help = "Example:\n  gpuvine submit --name llama -- python train.py")]
    Submit(run::Args),
    /// Send your edits to a running job, once or continuously
    Sync(sync::Args),
    /// Watch all GPUs and the queue in this terminal
    Top(top::Args),
    /// Start new tasks on a node again after `gpuvine drain`
    Undrain(drain::UndoArgs),
    /// Stop the daemon, and remove all that gpuvine has stored on this machine
    Uninstall(uninstall::Args),
    /// Run the daemon in this terminal
    Up(up::Args),
    /// Change the time limit, priority or name of waiting or running jobs
    #[command(after_help = "Example:\n  gpuvine update 3f9k --time 36h")]
    Update(update::Args),
    /// Upgrade gpuvine on the nodes, one at a time; for admins
    Upgrade(upgrade::Args),
    /// Report GPU time, utilization and waiting times
    Usage(usage::Args),
    /// Wait until jobs have ended
    Wait(wait::Args),
    /// Watch all GPUs and the queue in a browser
    Web(web::Args),
    /// Explain why a job waits, or how it ended
    Why(why::Args),
}

/// The command line as the reference describes it.
#[cfg(test)]
pub(crate) fn documented() -> clap::Command {
    let mut command = Cli::command().mut_subcommands(help::with_option_groups);
    command.build();
    command
}

/// Parses a valid `gpuvine run` without the other subcommands. `clap` would copy the global options
/// to each of them, which takes longer than the parsing.
fn parse_run(arguments: &[OsString]) -> Option<ArgMatches> {
    if !arguments.iter().any(|word| word == "run") {
        return None;
    }
    let run = clap::Command::new("run").defer(run::Args::augment_args);
    let all = Globals::augment_args(clap::Command::new("gpuvine")).mut_args(args::from_environment);
    all.subcommand(run).subcommand_required(true).try_get_matches_from(arguments).ok()
}

/// Parses the command line and runs the subcommand. `arguments` start with the program's name.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    crate::warnings::print_with(stderr::message);
    if let Some(exit) = slurm::main(&arguments) {
        return exit;
    }
    let parse =
        |arguments: &[OsString]| help::grouped(Cli::command()).try_get_matches_from(arguments);
    let mut matches = parse_run(&arguments).map_or_else(|| parse(&arguments), Ok);
    // As with `sbatch`, the script may come from standard input.
    if matches.as_ref().is_err_and(|error| error.kind() == ErrorKind::MissingRequiredArgument)
        && arguments.iter().any(|word| word == "submit")
        && !std::io::stdin().is_terminal()
    {
        arguments.push(sources::STDIN.into());
        matches = parse(&arguments);
    }
    if let Err(error) = &matches
        && let Some(exit) = short_help::print(error, &arguments, Cli::command)
    {
        return exit.code();
    }
    // Grouping the options takes time, so it is done only for the help.
    if matches.as_ref().is_err_and(|error| error.kind() == ErrorKind::DisplayHelp) {
        let command = help::grouped(Cli::command()).mut_subcommands(help::with_option_groups);
        matches = command.try_get_matches_from(&arguments);
    }
    let parsed = matches.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let (cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(mut error) => {
            let hints = mistakes::hints(&mut error, &arguments, &Cli::command());
            // clap also reports --help and --version as errors; they go to standard output.
            let text = error.render().to_string();
            let told = ticket::redact(&explain_numbers(&text));
            let _ = match error.use_stderr() && told != text {
                true => std::io::stderr().write_all(told.as_bytes()),
                false => error.print(),
            };
            hints.iter().for_each(|hint| stderr::hint(hint));
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };

    if !matches!(cli.command, Command::Up(_)) {
        logging::start_for_command(
            matches.subcommand_name().unwrap_or_default(),
            cli.globals.color,
        );
    }
    let printer = Printer::new(&cli.globals);
    match dispatch(cli, &matches, &arguments, &printer) {
        Ok(exit) => exit.code(),
        Err(failure) => printer.failure(&failure).code(),
    }
}

fn dispatch(
    cli: Cli,
    matches: &ArgMatches,
    line: &[OsString],
    printer: &Printer,
) -> Result<Exit, Failure> {
    let globals = &cli.globals;
    demo::refuse_setup(matches.subcommand_name().unwrap_or_default())?;
    let submit = |args: run::Args, change: fn(&mut JobOptions)| {
        let mut changed = JobOptions::default();
        change(&mut changed);
        // A new shell has nothing to repeat.
        let submission = args.submission(line).filter(|_| !changed.tty);
        let (mut job, view) = args.complete(changed.detach, printer)?;
        job.submission = submission;
        change(&mut job.options);
        wait(run::run(job, view, globals, &globals.client()?, printer))
    };
    match cli.command {
        Command::Adopt(args) => wait(adopt::run(args, &globals.client()?, printer)),
        Command::Attach(args) => wait(attach::run(args, globals, &globals.client()?, printer)),
        Command::Audit(args) => wait(audit::run(args, &globals.client()?, printer)),
        Command::Cancel(args) => wait(cancel::run(args, &globals.client()?, printer)),
        Command::Completions(args) => completions::run(&args, printer),
        Command::Connect(args) => wait(connect::run(args, globals, &globals.client()?, printer)),
        Command::Clean(args) => wait(clean::run(args, &globals.client()?, printer)),
        Command::Disk(args) => wait(disk::run(args, &globals.client()?, printer)),
        Command::Cp(args) => wait(copy::run(args, &globals.client()?, printer)),
        // Begins before there are other threads.
        Command::Deliver(args) => {
            match run::deliver::begin(&args, globals)
                .and_then(|delivery| Ok((delivery, globals.client()?)))
            {
                Ok((delivery, client)) => wait(run::deliver::run(args, delivery, &client, printer)),
                Err(failure) => run::deliver::tell(&failure, printer),
            }
        }
        Command::Compare(args) => wait(compare::run(args, &globals.client()?, printer)),
        Command::Demo(args) => wait(demo::run(args, printer)),
        Command::Detach(args) => wait(detach::run(args, &globals.client()?, printer)),
        Command::Doctor(args) => wait(doctor::run(args, globals, printer)),
        Command::Drain(args) => wait(drain::run(args, &globals.client()?, printer)),
        Command::Events(args) => wait(events::run(args, &globals.client()?, printer)),
        Command::Exec(args) => wait(exec::exec(args, &globals.client()?)),
        Command::Expel(args) => wait(expel::run(args, globals, &globals.client()?, printer)),
        Command::Forward(args) => wait(forward::run(args, globals, &globals.client()?, printer)),
        Command::Gpus(args) => wait(gpus::run(args, &globals.client()?, printer)),
        Command::Hold(args) => wait(hold::hold(args, &globals.client()?, printer)),
        Command::Hostnames(args) => wait(hostnames::run(args, globals, printer)),
        Command::Init(args) => init::run(args, globals, printer),
        Command::Invite(args) => wait(invite::run(args, globals, &globals.client()?, printer)),
        Command::Jobs(args) => wait(jobs::run(args, &globals.client()?, printer)),
        Command::Leave(args) => wait(leave::run(args, &globals.client()?, printer)),
        Command::Lend(args) => wait(lend::lend(args, &globals.client()?, printer)),
        Command::Limits(args) => wait(limits::run(args, &globals.client()?, printer)),
        Command::Logs(args) => wait(logs::run(args, &globals.client()?, printer)),
        Command::Lost(args) => wait(lost::run(args, &globals.client()?, printer)),
        Command::Ls(args) => wait(ls::run(args, &globals.client()?, printer)),
        Command::Manual(args) => help::write_manual(&args, Cli::command()),
        Command::Nodes(args) => wait(nodes::run(args, &globals.client()?, printer)),
        Command::Pull(args) => wait(pull::run(args, &globals.client()?, printer)),
        Command::Requeue(args) => wait(update::requeue(args, &globals.client()?, printer)),
        Command::Update(args) => wait(update::update(args, &globals.client()?, printer)),
        Command::Reclaim(args) => wait(lend::reclaim(args, &globals.client()?, printer)),
        Command::Release(args) => wait(hold::release(args, &globals.client()?, printer)),
        Command::Remove(args) => wait(remove::run(args, &globals.client()?, printer)),
        Command::Rerun(args) => wait(rerun::run(args, line, globals, printer)),
        Command::Reserve(args) => wait(reserve::run(args, &globals.client()?, printer)),
        Command::Revoke(args) => wait(revoke::run(args, &globals.client()?, printer)),
        Command::Run(args) => submit(args, |_| {}),
        Command::Secret(args) => secret::run(args, printer),
        Command::Serve(args) => wait(serve::run(args, globals, &globals.client()?, printer)),
        Command::Services(args) => wait(services::run(args, &globals.client()?, printer)),
        Command::Service(args) => autostart::run(args, globals, printer),
        Command::Shell(args) => match args.job(matches)? {
            Some(job) => wait(exec::shell(&job, &globals.client()?)),
            None => submit(args.new_job()?, |job| job.tty = true),
        },
        Command::Show(args) => wait(show::run(args, &globals.client()?, printer)),
        Command::Slurm(args) => slurm::install::run(args, printer),
        Command::SshConfig(args) => ssh::config(&args, globals, printer),
        Command::SshProxy(args) => wait(ssh::proxy(args, &globals.client()?)),
        Command::Start(mut args) => {
            let ticket = args.ticket(printer)?;
            wait(start::run(args, ticket, globals, printer))
        }
        Command::Status(args) => wait(status::run(args, &globals.client()?, printer)),
        Command::Submit(args) => submit(args, |job| job.detach = true),
        Command::Sync(args) => wait(sync::run(args, globals, &globals.client()?, printer)),
        Command::Top(args) => wait(top::run(args, globals, &globals.client()?, printer)),
        Command::Undrain(args) => wait(drain::undo(args, &globals.client()?, printer)),
        Command::Uninstall(args) => wait(uninstall::run(args, globals, printer)),
        Command::Up(args) => up::run(args, globals, printer),
        Command::Upgrade(args) => wait(upgrade::run(args, &globals.client()?, printer)),
        Command::Usage(args) => wait(usage::run(args, &globals.client()?, printer)),
        Command::Wait(args) => wait(wait::run(args, &globals.client()?, printer)),
        Command::Web(args) => wait(web::run(args, &globals.client()?, printer)),
        Command::Why(args) => wait(why::run(args, &globals.client()?, printer)),
    }
}

/// Runs a command that talks to the daemon.
fn wait(command: impl Future<Output = Result<Exit, Failure>>) -> Result<Exit, Failure> {
    block_on(Box::pin(command))
}

/// This function is not generic, so tokio's scheduler is compiled once for all commands.
fn block_on(command: LocalBoxFuture<'_, Result<Exit, Failure>>) -> Result<Exit, Failure> {
    // A single thread starts faster than a pool.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let exit = runtime.block_on(command);
    // Do not wait for a thread that is blocked in a read of standard input.
    runtime.shutdown_background();
    exit
}
