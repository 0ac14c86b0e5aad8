//! Generates `errors.md` from the doc comments of [`Code`].

use anyhow::{Result, bail, ensure};
use strum::VariantArray as _;

use super::{check_page, source, table};
use crate::api::Code;

/// Begins the doc comment of a code that the daemon's API never sends.
const OF_COMMAND_LINE: &str = "Command line: ";

#[test]
fn the_page_is_current() -> Result<()> {
    let variants = source::members("api/codes.rs", "enum Code")?;
    ensure!(variants.len() == Code::VARIANTS.len(), "some variants of `Code` were not read");

    let mut of_daemon = Vec::new();
    let mut of_command_line = Vec::new();
    for (code, variant) in Code::VARIANTS.iter().zip(variants) {
        let error = code.error("");
        let name = format!("`{}`", error.code);
        match variant.comment.strip_prefix(OF_COMMAND_LINE) {
            Some(meaning) => of_command_line.push([name, meaning.into()]),
            None => of_daemon.push([name, error.status().as_u16().to_string(), variant.comment]),
        }
    }

    check_page("errors.md", "`Code` in src/api/codes.rs", |placeholder| match placeholder {
        "daemon" => Ok(table(["code", "status", "meaning"], &of_daemon)),
        "command line" => Ok(table(["code", "meaning"], &of_command_line)),
        _ => bail!("unknown placeholder"),
    })
}
