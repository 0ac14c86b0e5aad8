//! Prints lines for the user of `testnet`.

use std::io::Write as _;

/// Prints a line to standard output. Returns `false` if it is closed.
pub(crate) fn print(line: &str) -> bool {
    writeln!(std::io::stdout(), "{line}").is_ok()
}

/// Prints a message to standard error. A closed stderr is not fatal.
pub(crate) fn tell(line: &str) {
    let _ = writeln!(std::io::stderr(), "testnet: {line}");
}
