//! The help of `-h`, which fits a terminal of 80 by 24. `--help` has all commands and options.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, Write as _};

use clap::builder::StyledStr;
use clap::error::ErrorKind;
use clap::{Arg, Command};

use super::args::words;
use super::exit::Exit;

const COLUMNS: usize = 80;
const LINES: usize = 24;

/// The commands that a new user needs first.
const COMMANDS: &str = "demo start invite run submit jobs logs why cancel gpus top web doctor";

/// The ids of the options of a job that most users need.
pub(super) const COMMON_OPTIONS: &str = "gpus detach name out data time mem env image port";

/// The commands that have too many options for one screen, and the ids of the listed ones.
const OPTIONS: [(&str, &str); 7] = [
    ("rerun", "all without gpus gpu_mem mem time env detach"),
    ("run", COMMON_OPTIONS),
    ("serve", "name gpus port allow replicas idle model image data env"),
    ("shell", "gpus time mem data out env image port"),
    ("start", "new user join restart name gpus peers labels"),
    ("submit", "gpus name out data time mem env image array after"),
    ("up", "join name gpus peers listen stay idle"),
];

/// Prints the short help if the command line asks for it, or names no command.
pub(super) fn print(
    error: &clap::Error,
    arguments: &[OsString],
    definition: fn() -> Command,
) -> Option<Exit> {
    let words = words(arguments);
    let first_flag = arguments.iter().find(|word| *word == "-h" || *word == "--help");
    let exit = match error.kind() {
        ErrorKind::DisplayHelp if first_flag.is_some_and(|flag| flag == "-h") => Exit::Done,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand if words.is_empty() => Exit::Usage,
        _ => return None,
    };

    let mut program = definition();
    program.build();
    let mut command = &program;
    let mut line = String::from("gpuvine");
    for word in words {
        let Some(inner) = command.find_subcommand(word) else { break };
        command = inner;
        line = format!("{line} {word}");
    }

    let text = text(command, &line);
    // The reader may have closed the pipe.
    let _ = match exit {
        Exit::Done => Command::new("gpuvine").override_help(text).print_help(),
        _ => writeln!(io::stderr(), "{text}"),
    };
    Some(exit)
}

/// `line` is what the user types for this command, such as `gpuvine secret set`.
pub(super) fn text(command: &Command, line: &str) -> StyledStr {
    let is_program = line == "gpuvine";
    let listed = OPTIONS.iter().find(|(name, _)| line == format!("gpuvine {name}"));
    let is_own = |option: &&Arg| !option.is_global_set() && option.get_id() != "help";
    let own: Vec<&Arg> = command.get_arguments().filter(is_own).collect();

    let mut options: Vec<&Arg> = match listed {
        Some((_, ids)) => {
            let find = |id| own.iter().find(|option| option.get_id() == id).copied();
            ids.split(' ').filter_map(find).collect()
        }
        None => own.clone(),
    };
    options.retain(|option| !is_program && !option.is_hide_set());

    let mut inner: Vec<&Command> = command.get_subcommands().collect();
    if is_program {
        inner = COMMANDS.split(' ').filter_map(|name| command.find_subcommand(name)).collect();
    }
    inner.retain(|inner| !inner.is_hide_set() && inner.get_name() != "help");

    let mut usage = format!("{line} [OPTIONS]");
    for argument in own.iter().filter(|argument| argument.is_positional()) {
        let separator = if argument.is_last_set() { "-- " } else { "" };
        let _ = write!(usage, " {separator}{argument}");
    }
    if !inner.is_empty() {
        usage.push_str(" COMMAND");
    }

    let header = command.get_styles().get_header();
    let mut text = StyledStr::new();
    let about = first_clause(command.get_about(), COLUMNS);
    let _ = writeln!(text, "{about}\n\n{header}Usage:{header:#} {usage}");
    let rows = inner.iter().map(|inner| (inner.get_name().to_owned(), inner.get_about()));
    write_table(&mut text, command, "Commands", &rows.collect::<Vec<_>>());
    let rows = options.iter().map(|option| (spelling(option), option.get_help()));
    write_table(&mut text, command, "Options", &rows.collect::<Vec<_>>());

    let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let examples = after.lines().skip(1).take_while(|line| line.starts_with(' '));
    // Four more lines surround the examples, and the prompt needs one.
    let room = LINES.saturating_sub(text.to_string().lines().count() + 5).min(2);
    let examples: Vec<&str> = examples.filter(|line| line.len() <= COLUMNS).take(room).collect();
    if !examples.is_empty() {
        let _ = writeln!(text, "\n{header}Example:{header:#}\n{}", examples.join("\n"));
    }
    let rest = if is_program { "lists all commands" } else { "explains everything" };
    let _ = write!(text, "\n`{line} --help` {rest}.");
    text
}

fn write_table(
    text: &mut StyledStr,
    command: &Command,
    title: &str,
    rows: &[(String, Option<&StyledStr>)],
) {
    let Some(width) = rows.iter().map(|(name, _)| name.len()).max() else { return };
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();

    let _ = writeln!(text, "\n{header}{title}:{header:#}");
    for (name, help) in rows {
        let help = first_clause(*help, COLUMNS.saturating_sub(width + 4));
        let _ = writeln!(text, "  {literal}{name:<width$}{literal:#}  {help}");
    }
}

/// For example `-t, --time <TIME>`.
fn spelling(option: &Arg) -> String {
    match option.get_short() {
        Some(letter) if option.get_long().is_some() => format!("-{letter}, {option}"),
        None if !option.is_positional() => format!("    {option}"),
        _ => option.to_string(),
    }
}

/// The longest start of a help text that ends with a clause and fits into so many columns. If no
/// clause fits, the first one is wrapped, and its further lines are indented to end at `COLUMNS`.
fn first_clause(help: Option<&StyledStr>, columns: usize) -> String {
    let help = help.map(ToString::to_string).unwrap_or_default();
    let separators = [". ", "; ", " [", ": ", ", e.g.", ", such as"].iter();
    let ends = separators.flat_map(|separator| help.match_indices(separator)).map(|(at, _)| at);
    let ends = ends.filter(|at| !help[..*at].ends_with("e.g")).chain([help.len()]);
    let end = ends.clone().filter(|end| *end <= columns).max().or_else(|| ends.min()).unwrap_or(0);

    let mut lines = vec![String::new()];
    for word in help[..end].split(' ') {
        match lines.last_mut().filter(|line| line.len() + word.len() < columns) {
            Some(line) if line.is_empty() => line.push_str(word),
            Some(line) => *line = format!("{line} {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join(&format!("\n{}", " ".repeat(COLUMNS - columns)))
}
