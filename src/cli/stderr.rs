//! Writes one-line messages to standard error.

use std::io::{self, Write as _};

use super::terminal::line_end;
use crate::model::text::printable;

/// Prints a message. It may contain names from other nodes, so control characters are removed here.
pub(super) fn message(text: &str) {
    write_line("gpuvine", text);
}

pub(super) fn hint(text: &str) {
    write_line("hint", text);
}

fn write_line(label: &str, text: &str) {
    // One write, so that the output of a task does not appear within the line. A closed standard
    // error is not fatal.
    let line = format!("{label}: {}{}", printable(text), line_end());
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Begins a new line after the output of a task.
pub(super) fn end_line() {
    let _ = io::stderr().write_all(line_end().as_bytes());
}
