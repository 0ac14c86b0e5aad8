//! Generates `commands.md` from the definition of the command line.

use anyhow::{Context as _, Result, bail};
use clap::{Arg, Command};

use super::{check_page, code_list, table};

/// Only the commands that submit a job have the option with this id.
const OF_SUBMISSIONS: &str = "gpu_mem";

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "help")
}

/// The visible arguments and options, except for `--help`, `--version` and the global options.
fn arguments(command: &Command) -> Vec<&Arg> {
    let mut arguments: Vec<&Arg> = command.get_arguments().collect();
    arguments.retain(|argument| !argument.is_hide_set() && !argument.is_global_set());
    arguments.retain(|argument| !["help", "version"].contains(&argument.get_id().as_str()));
    arguments
}

fn about(command: &Command) -> String {
    let about = command.get_long_about().or_else(|| command.get_about());
    escape(&about.map(ToString::to_string).unwrap_or_default())
}

fn index(program: &Command) -> String {
    let mut rows = Vec::new();
    for command in subcommands(program) {
        let name = command.get_name();
        rows.push([format!("[`{name}`](#gpuvine-{name})"), about(command)]);
    }
    table(["command", "what it does"], &rows)
}

/// The sections of a command and of its subcommands.
fn describe(command: &Command, name: &str, run: &Command) -> String {
    let level = "#".repeat(name.split(' ').count());
    let usage = command.clone().render_usage().to_string();
    let mut blocks = vec![
        format!("{level} {name}"),
        format!("{}.", about(command)),
        format!("```text\n{usage}\n```"),
    ];
    if command.get_all_aliases().next().is_some() {
        blocks.push(format!("Alias: {}.", code_list(command.get_all_aliases())));
    }

    let mut own = arguments(command);
    if command.get_name() != "run" && own.iter().any(|option| option.get_id() == OF_SUBMISSIONS) {
        blocks.push(refer_to_run(&own, run));
        own.retain(|option| !is_option_of(run, option));
    }
    blocks.extend(argument_tables(&own));

    if let Some(text) = command.get_after_long_help().or_else(|| command.get_after_help()) {
        blocks.extend(text.to_string().split("\n\n").map(closing_paragraph));
    }
    for inner in subcommands(command) {
        blocks.push(describe(inner, &format!("{name} {}", inner.get_name()), run));
    }
    blocks.join("\n\n")
}

/// Whether a command has this option with the same meaning. `serve` has its own `--port`.
fn is_option_of(command: &Command, option: &Arg) -> bool {
    let mut known = command.get_arguments().filter(|known| !known.is_positional());
    known.any(|known| known.get_id() == option.get_id() && known.get_help() == option.get_help())
}

fn refer_to_run(own: &[&Arg], run: &Command) -> String {
    let mut missing = Vec::new();
    for long in arguments(run).into_iter().filter_map(Arg::get_long) {
        if !own.iter().any(|option| option.get_long() == Some(long)) {
            missing.push(format!("--{long}"));
        }
    }

    let sentence = "This command has the options of [`gpuvine run`](#gpuvine-run)";
    if missing.is_empty() {
        format!("{sentence}.")
    } else {
        format!("{sentence}, except for {}.", code_list(missing))
    }
}

/// One table for each heading of `--help`, in the same order.
fn argument_tables(arguments: &[&Arg]) -> Vec<String> {
    let mut headings = vec!["Arguments", "Options"];
    for argument in arguments {
        if !headings.contains(&heading(argument)) {
            headings.push(heading(argument));
        }
    }

    let mut tables = Vec::new();
    for title in headings {
        let mut group = arguments.to_vec();
        group.retain(|argument| heading(argument) == title);
        group.sort_by_key(|argument| (argument.get_index(), argument.get_display_order()));
        if !group.is_empty() {
            let rows: Vec<[String; 2]> = group.into_iter().map(row).collect();
            tables.push(table([&title.to_lowercase(), "meaning"], &rows));
        }
    }
    tables
}

fn heading(argument: &Arg) -> &str {
    let usual = if argument.is_positional() { "Arguments" } else { "Options" };
    argument.get_help_heading().unwrap_or(usual)
}

fn row(argument: &Arg) -> [String; 2] {
    let name = match argument.get_short() {
        Some(short) if argument.get_long().is_some() => format!("`-{short}, {argument}`"),
        _ => format!("`{argument}`"),
    };

    let help = argument.get_long_help().or_else(|| argument.get_help());
    let mut meaning = escape(&help.map(ToString::to_string).unwrap_or_default());
    for (label, values) in notes(argument) {
        if !values.is_empty() {
            meaning.push_str(&format!(" [{label}: {}]", code_list(values)));
        }
    }
    [name, meaning]
}

/// What follows the help text of an argument. Unlike `--help`, this includes hidden aliases.
fn notes(argument: &Arg) -> [(&'static str, Vec<String>); 4] {
    let mut defaults = Vec::new();
    if argument.get_action().takes_values() && !argument.is_hide_default_value_set() {
        let values = argument.get_default_values().iter();
        defaults.extend(values.map(|value| value.display().to_string()));
    }

    let mut possible = argument.get_possible_values();
    possible.retain(|value| !value.is_hide_set() && !argument.is_hide_possible_values_set());
    let possible = possible.iter().map(|value| value.get_name().to_owned()).collect();

    let variable = argument.get_env().map(|name| name.display().to_string());

    let short = argument.get_all_short_aliases().unwrap_or_default();
    let long = argument.get_all_aliases().unwrap_or_default();
    let mut aliases: Vec<String> = short.iter().map(|alias| format!("-{alias}")).collect();
    aliases.extend(long.iter().map(|alias| format!("--{alias}")));

    [
        ("default", defaults),
        ("values", possible),
        ("variable", Vec::from_iter(variable)),
        ("also", aliases),
    ]
}

/// A paragraph from the end of `--help`: examples, or text.
fn closing_paragraph(paragraph: &str) -> String {
    if !paragraph.starts_with("Example") {
        return escape(paragraph);
    }
    let examples: Vec<&str> = paragraph.lines().skip(1).map(str::trim).collect();
    format!("```sh\n{}\n```", examples.join("\n"))
}

/// Escapes the characters of plain text that Markdown would interpret, except in `code`.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && "*<~$".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[test]
fn the_page_is_current() -> Result<()> {
    let program = crate::cli::documented();
    let run = program.find_subcommand("run").context("there is no `gpuvine run`")?;

    let globals: Vec<&Arg> =
        program.get_arguments().filter(|option| option.is_global_set()).collect();
    let mut sections = Vec::new();
    for command in subcommands(&program) {
        sections.push(describe(command, &format!("gpuvine {}", command.get_name()), run));
    }

    check_page("commands.md", "the `--help` texts in src", |placeholder| match placeholder {
        "index" => Ok(index(&program)),
        "global options" => Ok(argument_tables(&globals).concat()),
        "commands" => Ok(sections.join("\n\n")),
        _ => bail!("unknown placeholder"),
    })
}
