//! Generates `limits.md` from the constants in the source. Its template has these placeholders:
//!
//! - `{{FILE: EXPRESSION}}` prints a number; see [`source::value`].
//! - `{{FILE: EXPRESSION in UNIT}}` prints a size or a time.
//! - `{{FILE has CODE}}` prints nothing, and fails if the file lacks that code. It follows a value
//!   that has no simple constant.

use anyhow::{Context as _, Result, ensure};

use super::{check_page, source};

/// The units, in bytes or seconds.
const UNITS: [(&str, f64); 12] = [
    ("million", 1e6),
    ("MB", 1e6),
    ("GB", 1e9),
    ("KiB", 1_024.0),
    ("MiB", 1_048_576.0),
    ("GiB", 1_073_741_824.0),
    ("s", 1.0),
    ("minutes", 60.0),
    ("h", 3_600.0),
    ("hour", 3_600.0),
    ("hours", 3_600.0),
    ("days", 86_400.0),
];

fn replace(placeholder: &str) -> Result<String> {
    if let Some((file, code)) = placeholder.split_once(" has ") {
        let is_there = source::read(file)?.contains(code);
        ensure!(is_there, "the code has changed: check the value before this placeholder");
        return Ok(String::new());
    }

    let Some((quotation, unit)) = placeholder.split_once(" in ") else {
        return Ok(spell(source::value(placeholder)?));
    };
    let (_, size) = UNITS.iter().find(|(name, _)| *name == unit).context("unknown unit")?;
    Ok(format!("{} {unit}", spell(source::value(quotation)? / size)))
}

/// A number with commas between its thousands, and at most two decimals.
fn spell(number: f64) -> String {
    let mut text = ((number * 100.0).round() / 100.0).to_string();
    let mut at = text.find('.').unwrap_or(text.len());
    while at > 3 {
        at -= 3;
        text.insert(at, ',');
    }
    text
}

#[test]
fn the_page_is_current() -> Result<()> {
    check_page("limits.md", "the constants in the source", replace)
}
