//! `gpuvine init`

use super::args::Globals;
use super::exit::{Exit, Failure};
use super::invite::user;
use super::output::Printer;
use crate::daemon::setup;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine init && gpuvine up\n\n\
    This command only creates the mesh, and `gpuvine up` then runs the daemon in the foreground. \
    Most users want `gpuvine start` with --new, which creates the mesh and runs the daemon in \
    the background.")]
pub(crate) struct Args {
    /// Make this user the owner of all jobs submitted on this machine
    #[arg(long, value_name = "NAME", value_parser = user)]
    user: Option<String>,
}

pub(crate) fn run(args: Args, globals: &Globals, printer: &Printer) -> Result<Exit, Failure> {
    let paths = globals.paths()?;
    let founded = setup::init(&paths, args.user)?;
    printer.value(&founded, |founded| {
        format!(
            "created mesh {}\n\
             its secret key is {}: keep a backup in a safe place;\n\
             if possible, use a machine that does not run other people's jobs\n\
             next: run `gpuvine up`, then `gpuvine invite` for each machine that should join;\n\
             give one of them `--role node,submit,admin`, so that it can invite and expel, too",
            founded.mesh, founded.mesh_key
        )
    })
}
