//! Generates `settings.md` from the fields of [`Config`] and [`Extra`]. Each placeholder of the
//! template lists the keys of one table.
//!
//! A doc comment may end with a sentence such as "Default: the host name." if the field's default
//! value does not tell enough.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args as _;

use super::source::{self, Member};
use super::{check_page, code_list, table};
use crate::config::{Config, Extra, Options};

/// The optional times whose default is a constant in another file.
const DEFAULT_TIMES: [(&str, &str); 2] = [
    ("least_run_time", "model/terms.rs: LEAST_RUN"),
    ("shutdown_grace", "config/systemd.rs: GRACE"),
];

/// The default of a key as it is written in TOML, or `None` if it is unset or empty. The types
/// cannot be serialized, so this reads their debug output.
fn default_value(key: &str) -> Result<Option<String>> {
    if let Some((_, constant)) = DEFAULT_TIMES.iter().find(|(name, _)| *name == key) {
        return Ok(Some(toml_time(source::value(constant)? as u64)));
    }

    let defaults = format!("{:#?}{:#?}", Config::default(), Extra::default());
    let (_, rest) = defaults.split_once(&format!("\n    {key}: ")).context("no default")?;
    if let Some(list) = rest.strip_prefix("[\n") {
        let items: Vec<&str> =
            list.lines().map(str::trim).take_while(|line| *line != "],").collect();
        return Ok(Some(format!("[{}]", items.join(" ").trim_end_matches(','))));
    }

    let value = rest.split(",\n").next().unwrap_or_default();
    if let Some(Ok(seconds)) = value.strip_suffix('s').map(str::parse) {
        return Ok(Some(toml_time(seconds)));
    }
    Ok(match value {
        "None" | "[]" | "{}" => None,
        "Off" => Some("\"off\"".into()),
        _ => Some(value.into()),
    })
}

fn toml_time(seconds: u64) -> String {
    let time = humantime::format_duration(Duration::from_secs(seconds));
    format!("\"{time}\"").replace("days", "d")
}

/// The option of `gpuvine start` that overrides a key, and its environment variable.
fn overrides(key: &str) -> String {
    let command = Options::augment_args(clap::Command::new("start"));
    let ids = [key.to_owned(), format!("no_{key}")];

    let mut names = Vec::new();
    for option in command.get_arguments() {
        if ids.iter().any(|id| option.get_id() == id.as_str()) {
            names.extend(option.get_long().map(|long| format!("--{long}")));
            names.extend(option.get_env().map(|variable| variable.display().to_string()));
        }
    }
    code_list(names)
}

fn row(field: &Member) -> Result<[String; 4]> {
    let key = &field.name;
    let value = default_value(key)?.map(|value| format!("`{value}`"));

    let (meaning, default) = match field.comment.split_once(" Default: ") {
        Some((meaning, default)) => {
            let is_right = value.is_none_or(|value| default.contains(&value));
            ensure!(is_right, "the doc comment of `{key}` has a wrong default");
            (meaning, default.trim_end_matches('.').to_owned())
        }
        None => (field.comment.as_str(), value.unwrap_or_else(|| "none".into())),
    };
    Ok([format!("`{key}`"), default, meaning.into(), overrides(key)])
}

#[test]
fn the_page_is_current() -> Result<()> {
    let mut unlisted = source::members("config.rs", "struct Config")?;
    unlisted.extend(source::members("config/extra.rs", "struct Extra")?);

    check_page("settings.md", "src/config.rs, src/config/extra.rs", |keys| {
        let mut rows = Vec::new();
        for key in keys.split_whitespace() {
            let found = unlisted.iter().position(|field| field.name == key);
            let at = found.with_context(|| format!("`{key}` is no setting, or is listed twice"))?;
            rows.push(row(&unlisted.remove(at))?);
        }
        Ok(table(["key", "default", "meaning", "option, variable"], &rows))
    })?;

    let keys = code_list(unlisted.iter().map(|field| &field.name));
    ensure!(unlisted.is_empty(), "add {keys} to a table in src/reference/settings.md");
    Ok(())
}
