//! The list of commands in `gpuvine --help`, the groups of options, and the manual pages.

use std::fmt::Write as _;
use std::path::PathBuf;

use super::args::GLOBAL_OPTIONS;
use super::exit::{Exit, Failure};
use super::short_help::COMMON_OPTIONS;
use crate::client::job::groups;

/// The commands by what people do, the everyday ones first. `clap` cannot group subcommands.
pub(super) const GROUPS: [(&str, &[&str]); 11] = [
    ("Run jobs", &["run", "submit", "rerun", "shell", "gpus"]),
    ("Follow jobs", &["jobs", "logs", "why", "compare", "show", "attach", "wait", "cancel"]),
    ("Watch the mesh", &["top", "web", "usage", "events"]),
    (
        "Work with a job",
        &[
            "detach",
            "sync",
            "ls",
            "cp",
            "exec",
            "forward",
            "hold",
            "release",
            "update",
            "requeue",
            "hostnames",
        ],
    ),
    ("Serve models", &["serve", "connect", "services"]),
    ("Manage results", &["pull", "disk", "clean"]),
    (
        "Set up",
        &[
            "demo",
            "start",
            "invite",
            "doctor",
            "secret",
            "slurm",
            "ssh-config",
            "completions",
            "uninstall",
        ],
    ),
    ("Manage nodes", &["nodes", "status", "drain", "undrain", "adopt", "leave", "lost"]),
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

/// Sorts the options of a subcommand that submits a job by their headings. The options that only
/// this subcommand has come first, and then the common ones.
pub(super) fn with_option_groups(command: clap::Command) -> clap::Command {
    let mut built = command.clone();
    built.build();
    let mut options: Vec<clap::Arg> = built.get_arguments().cloned().collect();
    if !options.iter().any(|option| option.get_id() == "gpu_mem") {
        return command;
    }

    // The `--port` of `serve` is another option than that of `run`.
    let common =
        COMMON_OPTIONS.split(' ').filter(|id| (command.get_name(), *id) != ("serve", "port"));
    for (order, id) in common.enumerate() {
        move_option(&mut options, id, "Common options", order);
    }
    options.sort_by_key(place_in_groups);
    move_option(&mut options, "help", GLOBAL_OPTIONS, groups::LAST);

    // `clap` prints headings in the order in which their options were added. A built command cannot
    // be reordered, so the sorted options replace the deferred definition.
    command
        .defer(|command| command)
        .about(built.get_about().cloned().unwrap_or_default())
        .after_help(built.get_after_help().cloned().unwrap_or_default())
        .disable_help_flag(true)
        .args(options)
        .groups(built.get_groups().cloned())
}

/// Moves an option to the end of the list, under a heading.
fn move_option(options: &mut Vec<clap::Arg>, id: &str, heading: &'static str, order: usize) {
    if let Some(at) = options.iter().position(|option| option.get_id() == id) {
        let option = options.remove(at);
        options.push(option.help_heading(heading).display_order(order));
    }
}

/// The index of an option's group, and its place in that group. `None` outside of the groups.
fn place_in_groups(option: &clap::Arg) -> Option<(usize, usize)> {
    let heading = option.get_help_heading()?;
    let group = groups::ALL.iter().position(|group| *group == heading)?;
    Some((group, option.get_display_order()))
}

#[derive(Debug, clap::Args)]
pub(crate) struct ManualArgs {
    /// The folder
    folder: PathBuf,
}

/// Writes a page for the program, and one for each command.
pub(super) fn write_manual(args: &ManualArgs, mut command: clap::Command) -> Result<Exit, Failure> {
    command = command.disable_help_subcommand(true).mut_subcommands(with_option_groups);
    // The options of subcommands are defined only now.
    command.build();
    std::fs::create_dir_all(&args.folder)?;
    clap_mangen::generate_to(command, &args.folder)?;
    Ok(Exit::Done)
}
