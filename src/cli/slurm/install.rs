//! `gpuvine slurm install`

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::client::DEMO;
use crate::runtime::SLURM_COMMANDS;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine slurm install\n  sbatch train.sh")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Create the links
    #[command(after_help = "Example:\n  gpuvine slurm install --to ~/bin")]
    Install {
        #[command(flatten)]
        folder: Folder,
        /// Create the links even if they may hide the commands of a real Slurm
        #[arg(long)]
        hide_slurm: bool,
    },
    /// Remove the links
    #[command(after_help = "Example:\n  gpuvine slurm uninstall")]
    Uninstall(Folder),
}

#[derive(Debug, clap::Args)]
struct Folder {
    /// The directory for the links [default: ~/.local/bin; for root /usr/local/bin]
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

impl Folder {
    fn path(self) -> Result<PathBuf, Failure> {
        let usual = || match std::env::var_os(DEMO) {
            // The shell of the demo has this folder in its `PATH`.
            Some(demo) => Some(PathBuf::from(demo).join("bin")),
            None if rustix::process::geteuid().is_root() => Some("/usr/local/bin".into()),
            None => Some(std::env::home_dir()?.join(".local/bin")),
        };
        let folder =
            self.to.or_else(usual).ok_or_else(|| Failure::usage("name a directory: --to"))?;
        Ok(std::path::absolute(folder)?)
    }
}

pub(crate) fn run(args: Args, printer: &Printer) -> Result<Exit, Failure> {
    let (folder, hides) = match args.action {
        Action::Install { folder, hide_slurm } => (folder.path()?, Some(hide_slurm)),
        Action::Uninstall(folder) => (folder.path()?, None),
    };
    let links = SLURM_COMMANDS.map(|name| folder.join(name));
    let failed = |error| {
        let told = Failure::usage(format!("cannot change {}: {error}", folder.display()));
        told.hint("choose another directory with --to, or use sudo")
    };
    let searched: Vec<PathBuf> =
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    if let Some(hides) = hides {
        check(&links, if hides { &[] } else { &searched })?;
        fs::create_dir_all(&folder).map_err(failed)?;
    }
    for link in links.iter().filter(|link| is_ours(link)) {
        fs::remove_file(link).map_err(failed)?;
    }
    if hides.is_some() {
        let program = std::env::current_exe()?;
        links.iter().try_for_each(|link| symlink(&program, link)).map_err(failed)?;
        if !searched.contains(&folder) {
            printer.message(&format!("add {} to your PATH", folder.display()));
        }
    }
    let names = SLURM_COMMANDS;
    let done = if hides.is_some() { "linked" } else { "removed" };
    printer.value(&json!({ "folder": folder.to_string_lossy(), "commands": names }), |_| {
        format!("{done} {} in {}", names.join(", "), folder.display())
    })
}

/// The links that `gpuvine slurm install` has made in its usual folder.
pub(in crate::cli) fn usual_links() -> Vec<PathBuf> {
    let Ok(folder) = (Folder { to: None }).path() else { return Vec::new() };
    let links = SLURM_COMMANDS.map(|name| folder.join(name));
    links.into_iter().filter(|link| is_ours(link)).collect()
}

/// Refuses to replace other files, and to hide the programs in these folders.
fn check(links: &[PathBuf], searched: &[PathBuf]) -> Result<(), Failure> {
    if let Some(other) = links.iter().find(|it| it.symlink_metadata().is_ok() && !is_ours(it)) {
        let told = Failure::usage(format!("{} exists and is not gpuvine's", other.display()));
        return Err(told.hint("choose another directory with --to"));
    }
    let mut programs = searched.iter().flat_map(|it| SLURM_COMMANDS.map(|name| it.join(name)));
    match programs.find(|program| program.is_file() && !is_ours(program)) {
        Some(real) => {
            let told = Failure::usage(format!("this machine has Slurm's {}", real.display()));
            Err(told.hint("to create the links nevertheless, add --hide-slurm"))
        }
        None => Ok(()),
    }
}

/// Whether a file is a link to this program, also to one that was elsewhere.
fn is_ours(file: &Path) -> bool {
    let own = std::env::current_exe().ok();
    fs::read_link(file).is_ok_and(|target| target.ends_with("gpuvine") || Some(target) == own)
}
