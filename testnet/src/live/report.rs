//! Prints what was measured.

use std::io::Write as _;

use anyhow::{Context as _, Result};
use comfy_table::{CellAlignment, Table, presets};

use crate::figures::{Figure, number};

/// The distribution of durations in milliseconds.
pub(super) fn distribution(what: &str, times: Vec<f64>) -> Result<Figure> {
    Figure::of(what, times, "ms").context("nothing was measured")
}

/// Prints figures as JSON, or as a table with a hint below it.
pub(super) fn show(figures: &[Figure], json: bool, hint: &str) -> Result<()> {
    match json {
        true => print(&serde_json::to_string_pretty(figures)?),
        false => print(&format!("\n{}{hint}", table(figures))),
    }
}

/// Formats figures as a table.
fn table(figures: &[Figure]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["MEASURED", "MEDIAN", "P99", "MAX", "", "PROMISE"]);
    for Figure { what, value, p99, max, unit, promise } in figures {
        let [p99, max] = [p99, max].map(|value| value.map(number).unwrap_or_default());
        table.add_row([what, &number(*value), &p99, &max, *unit, promise.unwrap_or_default()]);
    }
    for column in table.column_iter_mut().skip(1).take(3) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.trim_fmt()
}

/// Prints to standard output. A closed pipe is not an error.
pub(super) fn print(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        other => Ok(other?),
    }
}
