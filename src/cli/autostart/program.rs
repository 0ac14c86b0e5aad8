//! Chooses the program file that a service runs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::others_can_run;
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::runtime::only_root_can_replace;

/// Where the program is put if it is in a home.
const FOR_ALL: &str = "/usr/local/bin/gpuvine";

/// The program that the daemon runs. Root's must not be one that a user can replace.
pub(in crate::cli) fn for_daemon(printer: &Printer) -> Result<PathBuf, Failure> {
    let program = std::env::current_exe()?;
    let is_safe = only_root_can_replace(&program) && others_can_run(&program).is_ok();
    if is_safe || program == Path::new(FOR_ALL) || !rustix::process::geteuid().is_root() {
        return Ok(program);
    }
    let new = Path::new(FOR_ALL).with_extension("new");
    fs::copy(&program, &new)
        .and_then(|_| fs::set_permissions(&new, fs::Permissions::from_mode(0o755)))
        .and_then(|()| fs::rename(&new, FOR_ALL))
        .map_err(|error| Failure::usage(format!("cannot write {FOR_ALL}: {error}")))?;
    printer.message(&format!("copied the program to {FOR_ALL}, for all users"));
    Ok(FOR_ALL.into())
}
