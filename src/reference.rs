//! Generates the pages of `docs/reference`, and tests that the committed pages are current.
//!
//! Each page has a template and a module in `src/reference`. The module replaces the template's
//! `{{placeholders}}`. `GPUVINE_BLESS=1 cargo test reference` rewrites the pages.

mod commands;
mod errors;
mod limits;
pub(crate) mod routes;
mod settings;
mod source;

use std::path::Path;

use anyhow::{Context as _, Result, bail};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const REWRITE: &str = "GPUVINE_BLESS=1 cargo test reference";

/// Fills the template of a page, and compares the result with the committed page or writes it.
/// `origin` names the source of the page for its readers.
fn check_page(name: &str, origin: &str, replace: impl FnMut(&str) -> Result<String>) -> Result<()> {
    let template = source::read(&format!("reference/{name}"))?;
    let body = fill(&template, replace).with_context(|| format!("in src/reference/{name}"))?;
    let generated = format!(
        "<!-- Generated from {origin} and from src/reference/{name}.\n\
         Edit those, and run `{REWRITE}`. -->\n\n{}\n",
        body.trim_end()
    );

    let path = Path::new(ROOT).join("docs/reference").join(name);
    if std::env::var_os("GPUVINE_BLESS").is_some() {
        return Ok(std::fs::write(path, generated)?);
    }

    let committed = std::fs::read_to_string(path).unwrap_or_default();
    if committed != generated {
        let mut lines = committed.lines().zip(generated.lines());
        let (old, new) = lines.find(|(old, new)| old != new).unwrap_or_default();
        bail!("docs/reference/{name} is out of date: run `{REWRITE}`\n- {old}\n+ {new}");
    }
    Ok(())
}

/// Replaces each `{{placeholder}}` of a template.
fn fill(template: &str, mut replace: impl FnMut(&str) -> Result<String>) -> Result<String> {
    let mut page = String::new();
    let mut rest = template;
    while let Some((before, opened)) = rest.split_once("{{") {
        let (placeholder, after) = opened.split_once("}}").context("a `{{` is not closed")?;
        let text = replace(placeholder).with_context(|| format!("cannot fill `{placeholder}`"))?;
        page.push_str(before);
        page.push_str(text.trim_end());
        rest = after;
    }
    Ok(page + rest)
}

/// A Markdown table.
fn table<const N: usize>(titles: [&str; N], rows: &[[String; N]]) -> String {
    let mut lines = vec![titles.join(" | "), ["---"; N].join(" | ")];
    for row in rows {
        let cells = row.each_ref().map(|cell| cell.replace('|', "\\|").replace('\n', " "));
        lines.push(cells.join(" | "));
    }
    format!("| {} |", lines.join(" |\n| "))
}

/// Each word as code, separated by commas.
fn code_list(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted: Vec<String> =
        words.into_iter().map(|word| format!("`{}`", word.as_ref())).collect();
    quoted.join(", ")
}
