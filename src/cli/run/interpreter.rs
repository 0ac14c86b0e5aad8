//! Chooses the program that runs a script of the project.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::cli::exit::Failure;
use crate::model::text::printable;

/// The system reads no more of the first line of a script.
const LINE_MAX: u64 = 256;

/// A command that runs a file of the project: `train.py` becomes `python3 train.py`.
pub(super) fn run_file(mut command: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    let Some(name) = command.first_mut() else { return Ok(command) };
    let path = Path::new(name).to_owned();
    if path.components().count() == 1 {
        // Otherwise it would be searched in PATH.
        let mut local = OsString::from("./");
        local.push(&*name);
        *name = local;
    }
    let interpreter = interpreter(&path)?;
    let is_executable = path.metadata()?.permissions().mode() & 0o100 != 0;
    let is_python = path.extension().is_some_and(|extension| extension == "py");
    let before = match (interpreter, is_executable) {
        (Some(interpreter), false) => interpreter,
        (None, _) if is_python => vec!["python3".into()],
        (_, true) => Vec::new(),
        (None, false) => {
            let told = format!("{} is not a program", printable(&path.to_string_lossy()));
            return Err(Failure::usage(told).hint("scripts begin with `#!`, e.g. #!/bin/bash"));
        }
    };
    Ok(before.into_iter().chain(command).collect())
}

/// What the first line of a script says, as the system reads it: a program, and up to one argument.
/// A script that became executable first would count as a result of its job.
fn interpreter(script: &Path) -> std::io::Result<Option<Vec<OsString>>> {
    let mut start = Vec::new();
    File::open(script)?.take(LINE_MAX).read_to_end(&mut start)?;
    let line = start.strip_prefix(b"#!").and_then(|line| line.split(|byte| *byte == b'\n').next());
    let line = line.map(<[u8]>::trim_ascii).filter(|line| !line.is_empty());
    let Some(line) = line else { return Ok(None) };
    let end = line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len());
    let words = [&line[..end], line[end..].trim_ascii()].into_iter().filter(|it| !it.is_empty());
    Ok(Some(words.map(|word| OsStr::from_bytes(word).to_owned()).collect()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Before the fix, it was made executable, and counted as changed by its job.
    #[test]
    fn a_script_that_is_not_executable_runs_as_it_is() {
        let root = tempfile::tempdir().unwrap();
        let script = root.path().join("x");
        let run = |text: &str| {
            fs::write(&script, text).unwrap();
            run_file(vec![script.clone().into(), "1".into()]).map(|mut command| {
                assert_eq!(
                    command.split_off(command.len() - 2),
                    [script.as_os_str(), "1".as_ref()]
                );
                command
            })
        };
        assert_eq!(run("#! /bin/sh\ntrue").unwrap(), ["/bin/sh"]);
        let expected = ["/usr/bin/env", "-S python3 -u"];
        assert_eq!(run("#!/usr/bin/env -S python3 -u\r\n").unwrap(), expected);
        assert!(run("true").is_err());
    }
}
