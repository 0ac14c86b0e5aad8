//! Warnings of code that has no user to tell, such as the scan of a project on its own threads.

use std::sync::OnceLock;

static PRINT: OnceLock<fn(&str)> = OnceLock::new();

/// The front end chooses once how warnings are shown.
pub(crate) fn print_with(print: fn(&str)) {
    PRINT.get_or_init(|| print);
}

pub(crate) fn warn(text: &str) {
    if let Some(print) = PRINT.get() {
        print(text);
    }
}
