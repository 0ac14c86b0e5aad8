//! The script that a command names, such as `train.py` in `python train.py`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::interpreter::is_shell;
use crate::client::Error;
use crate::client::job::JobOptions;
use crate::model::text::printable;

/// Programs that start a Python script, and whose options may have values.
const LAUNCHERS: [&str; 3] = ["accelerate", "deepspeed", "torchrun"];

/// Most entries of a directory that are compared with a mistyped name.
const COMPARED_MAX: usize = 10_000;

/// Refuses a job whose script no node will find, so that the job does not wait for a GPU in vain.
pub(super) fn check(options: &JobOptions) -> Result<(), Error> {
    if !has_only_local_files(options) {
        return Ok(());
    }
    let Some(script) = find(&options.command) else { return Ok(()) };
    let name = printable(&script.to_string_lossy());
    // `--each` replaces `{NAME}`, and a word with a space may be a whole command in quotes.
    if script.symlink_metadata().is_ok() || name.contains(['{', ' ']) {
        return Ok(());
    }

    let error = Error::usage(format!("{name} does not exist here"));
    match similar_file(script) {
        Some(meant) => Err(error.hint(printable(&format!("did you mean {}?", meant.display())))),
        None if is_python_file(script.as_ref()) => {
            Err(error.hint("for a program of the node, use its whole path"))
        }
        // A shell also looks in the node's PATH.
        None => Ok(()),
    }
}

/// Gives a job without a project its script, if that is in the current directory. Returns whether
/// it has.
pub(super) fn send_alone(options: &mut JobOptions) -> bool {
    let script = find(&options.command).map(|path| path.strip_prefix(".").unwrap_or(path));
    let Some(script) = script.filter(|path| path.iter().count() == 1 && path.is_file()) else {
        return false;
    };
    if !options.sends_project() || options.image.is_some() {
        return false;
    }

    let script = script.to_owned();
    if !options.data.contains(&script) {
        options.data.push(script);
    }
    true
}

/// The relative path of the script that a command runs.
fn find(command: &[OsString]) -> Option<&Path> {
    let (first, arguments) = command.split_first()?;
    let program = Path::new(first).file_name()?;
    let is_option = |word: &&OsString| word.as_bytes().starts_with(b"-");
    let first_operand = arguments.iter().position(|word| !is_option(&word));

    let at = if is_python_file(first) {
        return Some(Path::new(first)).filter(|path| path.is_relative());
    } else if LAUNCHERS.iter().any(|launcher| program == *launcher) {
        arguments.iter().position(|word| is_python_file(word) && !is_option(&word))?
    } else if program.as_bytes().starts_with(b"python") {
        first_operand.filter(|at| is_python_file(&arguments[*at]))?
    } else if is_shell(program) {
        first_operand.filter(|at| arguments[*at].as_bytes().ends_with(b".sh"))?
    } else {
        return None;
    };

    let has_other_code = arguments[..at].iter().any(|option| names_code(option.as_bytes()));
    Some(Path::new(&arguments[at])).filter(|path| path.is_relative() && !has_other_code)
}

fn is_python_file(word: &OsStr) -> bool {
    word.as_bytes().ends_with(b".py")
}

/// Whether an option makes an interpreter run a module or a text, as `-m` and `-lc` do.
fn names_code(option: &[u8]) -> bool {
    match option {
        b"--module" | b"--no-python" | b"--no_python" => true,
        [b'-', b'-', ..] => false,
        [b'-', letters @ ..] => letters.iter().any(|letter| b"cms".contains(letter)),
        _ => false,
    }
}

/// Whether the job starts with no other files than those in the current directory and above.
fn has_only_local_files(options: &JobOptions) -> bool {
    let has_remote_data = options.data.iter().any(|path| !path.starts_with(".") && !path.is_dir());
    options.sends_project()
        && options.project.is_none()
        && options.image.is_none()
        && options.after.is_empty()
        && options.out_shared.is_empty()
        && !has_remote_data
}

/// A file beside a missing one whose name differs by a slip, or one with the same name in a
/// directory below.
fn similar_file(missing: &Path) -> Option<PathBuf> {
    let (folder, name) = (missing.parent()?, missing.file_name()?);
    let entries = Path::new(".").join(folder).read_dir().ok()?.flatten().take(COMPARED_MAX);
    let mut names: Vec<OsString> = entries.map(|entry| entry.file_name()).collect();
    names.sort_unstable();

    let typed = name.to_string_lossy().to_lowercase();
    let slips_max = if typed.len() < 8 { 1 } else { 2 };
    let with_slips = names.iter().map(|other| {
        (strsim::osa_distance(&typed, &other.to_string_lossy().to_lowercase()), other)
    });
    if let Some((slips, nearest)) = with_slips.min()
        && slips <= slips_max
    {
        return Some(folder.join(nearest));
    }
    names.iter().map(|below| folder.join(below).join(name)).find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_script_that_the_command_runs_is_found() {
        for (line, script) in [
            ("train.py --out new.py", Some("train.py")),
            ("python3.12 -u src/train.py new.py", Some("src/train.py")),
            ("torchrun --nproc-per-node 2 train.py", Some("train.py")),
            ("bash -e run.sh", Some("run.sh")),
            ("python /opt/train.py", None),
            ("python -m black new.py", None),
            ("python tool --write new.py", None),
            ("torchrun -m tool new.py", None),
            ("sh -lc ./run.sh", None),
            ("touch new.py", None),
        ] {
            let command: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(find(&command), script.map(Path::new), "{line}");
        }
    }
}
