//! The `gpuvine` program: the command line, or a part of the daemon that is a process of its own.

use std::ffi::OsString;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    gpuvine::helper_main(&arguments).unwrap_or_else(|| gpuvine::cli::main(arguments))
}
