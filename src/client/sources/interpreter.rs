//! Chooses the program that runs a script of the project.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::client::Error;
use crate::model::saved_text::{flaw, is_utf16, plain};
use crate::model::text::printable;

/// The system reads no more of the first line of a script.
const LINE_MAX: usize = 256;

/// Bytes of a script that are searched for carriage returns.
const READ_MAX: u64 = 64 * 1024;

/// Programs that take a carriage return or a byte order mark for a part of a word.
const SHELLS: [&str; 7] = ["ash", "bash", "csh", "dash", "ksh", "sh", "zsh"];

/// What to do about a script that its editor has made unreadable.
const SAVE_AGAIN: &str = "save it as UTF-8 with Unix line ends (LF), e.g. with dos2unix";

/// A command that runs a file of the project: `train.py` becomes `python3 train.py`.
pub(super) fn run_file(mut command: Vec<OsString>) -> Result<Vec<OsString>, Error> {
    let Some(name) = command.first_mut() else { return Ok(command) };
    let path = Path::new(name).to_owned();
    if path.components().count() == 1 {
        // Otherwise it would be searched in PATH.
        let mut local = OsString::from("./");
        local.push(&*name);
        *name = local;
    }
    let start = start(&path)?;
    let interpreter = interpreter(&plain(&start));
    let is_python = path.extension().is_some_and(|extension| extension == "py");
    let is_script = interpreter.is_some() || is_python || has_shell_extension(&path);
    let flaw = flaw(&start).filter(|_| is_script);
    let is_for_shell = interpreter.as_ref().map_or(!is_python, |words| names_shell(words));
    if let Some(flaw) = flaw.filter(|_| is_for_shell || is_utf16(&start)) {
        let told = format!("{} {flaw}", printable(&path.to_string_lossy()));
        return Err(Error::usage(told).hint(SAVE_AGAIN));
    }
    // The kernel cannot read a first line with a flaw, but Python and Perl can.
    let is_executable = path.metadata()?.permissions().mode() & 0o100 != 0 && flaw.is_none();
    let before = match (interpreter, is_executable) {
        (Some(interpreter), false) => interpreter,
        (None, _) if is_python => vec!["python3".into()],
        (_, true) => Vec::new(),
        (None, false) => {
            let told = format!("{} is not a program", printable(&path.to_string_lossy()));
            return Err(Error::usage(told).hint(how_to_run(&path)));
        }
    };
    Ok(before.into_iter().chain(command).collect())
}

/// What to do with a file that is no program.
fn how_to_run(path: &Path) -> &'static str {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("yaml" | "yml" | "json") => {
            "gpuvine reads no job from such a file; name the command and its GPUs, e.g. gpuvine \
             run --gpus a100:1 python train.py"
        }
        Some("toml") => "to read the options of a job from a file, use --file FILE",
        Some("ipynb") => "to run a notebook, use `gpuvine run jupyter execute --inplace FILE`",
        _ => "put its interpreter before it, or begin the script with `#!`, e.g. #!/bin/bash",
    }
}

/// A warning about a shell script with Windows line ends or a byte order mark that [`run_file`]
/// does not refuse: `bash train.sh`, or one whose first line is in order.
pub(super) fn warning(command: &[OsString]) -> Option<String> {
    let mut words = command.iter();
    let is_after_shell = is_shell(words.next()?);
    let script = match is_after_shell {
        true => words.find(|word| !word.as_bytes().starts_with(b"-")),
        false => command.first().filter(|word| has_shell_extension(word.as_ref())),
    };
    let path = script.map(Path::new).filter(|path| path.is_relative() && path.is_file())?;
    let start = start(path).ok()?;
    let later = || start.windows(2).any(|pair| pair == b"\r\n").then_some("has Windows line ends");
    let flaw = flaw(&start).or_else(later)?;
    Some(format!("{} {flaw}; if it fails, {SAVE_AGAIN}", printable(&path.to_string_lossy())))
}

pub(super) fn is_shell(program: &OsStr) -> bool {
    Path::new(program).file_name().is_some_and(|name| SHELLS.iter().any(|shell| name == *shell))
}

/// Whether the first line of a script starts a shell, also with `/usr/bin/env -S bash -e`.
fn names_shell(interpreter: &[OsString]) -> bool {
    let words = interpreter.iter().flat_map(|it| it.as_bytes().split(u8::is_ascii_whitespace));
    words.map(OsStr::from_bytes).any(is_shell)
}

fn has_shell_extension(path: &Path) -> bool {
    path.extension().is_some_and(is_shell)
}

fn start(script: &Path) -> std::io::Result<Vec<u8>> {
    let mut start = Vec::new();
    File::open(script)?.take(READ_MAX).read_to_end(&mut start)?;
    Ok(start)
}

/// What the first line of a script says, as the system reads it: a program, and up to one argument.
/// A script that became executable first would count as a result of its job.
fn interpreter(script: &[u8]) -> Option<Vec<OsString>> {
    let start = &script[..script.len().min(LINE_MAX)];
    let line = start.strip_prefix(b"#!").and_then(|line| line.split(|byte| *byte == b'\n').next());
    let line = line.map(<[u8]>::trim_ascii).filter(|line| !line.is_empty())?;
    let end = line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len());
    let words = [&line[..end], line[end..].trim_ascii()].into_iter().filter(|it| !it.is_empty());
    Some(words.map(|word| OsStr::from_bytes(word).to_owned()).collect())
}

/// Turns `.venv/bin/python` into `python`: the job has an environment of its own. Returns the path
/// that it has replaced.
pub(super) fn leave_environment(command: &mut [OsString]) -> Option<OsString> {
    let first = command.first_mut()?;
    let path = Path::new(first);
    let is_in_one = path.ancestors().nth(2).is_some_and(|it| it.join("pyvenv.cfg").exists());
    if !is_in_one || !path.is_relative() || path.starts_with("..") {
        return None;
    }
    let name = path.file_name()?.to_owned();
    Some(std::mem::replace(first, name))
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
