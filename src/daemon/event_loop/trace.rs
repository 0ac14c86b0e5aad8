//! Prints the inputs and effects of the core for the log.

use std::fmt::Debug;

/// The `Debug` form of a value without its lists of bytes. The arguments and variables of jobs are
/// such lists, also inside replicated records, and may be secrets.
pub(super) fn without_bytes(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    let mut kept = String::new();
    for part in text.split_inclusive('[') {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',' || c == ' ');
        if rest.len() < part.len() && rest.starts_with(']') {
            kept.push_str("..");
            kept.push_str(rest);
        } else {
            kept.push_str(part);
        }
    }
    kept
}
