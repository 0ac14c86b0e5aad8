//! The list of commands in `gpuvine --help`, and the manual pages.

use std::fmt::Write as _;
use std::path::PathBuf;

use super::exit::{Exit, Failure};

/// The commands by what people do, the everyday ones first. `clap` cannot group subcommands.
pub(super) const GROUPS: [(&str, &[&str]); 11] = [
    ("Run jobs", &["run", "submit", "shell", "gpus"]),
    ("Follow jobs", &["jobs", "logs", "why", "show", "attach", "wait", "cancel"]),
    ("Watch the mesh", &["top", "web", "usage", "events"]),
    (
        "Work with a job",
        &["ls", "cp", "exec", "forward", "hold", "release", "update", "requeue", "hostnames"],
    ),
    ("Serve models", &["serve", "connect", "services"]),
    ("Look after results", &["pull", "disk", "clean"]),
    ("Set up", &["start", "invite", "doctor", "secret", "slurm", "ssh-config", "completions"]),
    ("Look after nodes", &["nodes", "status", "drain", "undrain", "adopt", "leave", "lost"]),
    ("Share your workstation", &["lend", "reclaim"]),
    (
        "Administer the mesh",
        &["limits", "reserve", "upgrade", "revoke", "expel", "remove", "audit"],
    ),
    ("Run the daemon by hand", &["init", "up", "service"]),
];

/// The command line with [`GROUPS`] in the place of its list of commands.
pub(super) fn grouped(command: clap::Command) -> clap::Command {
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut list = String::new();
    for (title, names) in GROUPS {
        let _ = writeln!(list, "{header}{title}:{header:#}");
        for found in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = found.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {literal}{:<12}{literal:#} {about}", found.get_name());
        }
        list.push('\n');
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}{header}Options:{header:#}\n\
         {{options}}{{after-help}}"
    );
    command.help_template(template)
}

#[derive(Debug, clap::Args)]
pub(crate) struct ManualArgs {
    /// The folder
    folder: PathBuf,
}

/// Writes a page for the program, and one for each command.
pub(super) fn write_manual(args: &ManualArgs, mut command: clap::Command) -> Result<Exit, Failure> {
    command = command.disable_help_subcommand(true);
    // The options of subcommands are defined only now.
    command.build();
    std::fs::create_dir_all(&args.folder)?;
    clap_mangen::generate_to(command, &args.folder)?;
    Ok(Exit::Done)
}
