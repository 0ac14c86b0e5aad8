//! `gpuvine secret`: values that all jobs of a user get as environment variables.
//!
//! Each is a file in the user's own configuration folder. It is not in a state folder, because the
//! daemon may belong to another user.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use serde_json::json;

use super::exit::{Exit, Failure};
use super::output::Printer;
use super::terminal::RawMode;
use crate::api::Code;
use crate::best_effort;
use crate::client::job::notify;
use crate::client::user_folder;
use crate::fs::create_private_folder;
use crate::model::saved_text::decoded;
use crate::model::secret::is_ours;
use crate::model::shell_command::ShellCommand;
use crate::model::text::is_variable_name;

/// Most bytes of all secrets, with their names. The record of a detached job may take 128 KiB.
const BYTES_MAX: usize = 64 * 1024;

/// Most characters in a name.
const NAME_MAX: usize = 128;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine secret set HF_TOKEN\n  gpuvine secret list\n  gpuvine secret remove HF_TOKEN\n\nEach job that you submit here gets them as environment variables; -e overrides one."
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Print the names of your secrets
    #[command(alias = "ls", after_help = "Example:\n  gpuvine secret list")]
    List,
    /// Forget a secret; jobs that were submitted before keep it
    #[command(alias = "rm", after_help = "Example:\n  gpuvine secret remove HF_TOKEN")]
    Remove {
        /// Name of the secret
        name: String,
    },
    /// Store a secret: asks for its value, or reads it from standard input
    #[command(
        after_help = "Examples:\n  gpuvine secret set HF_TOKEN\n  gpuvine secret set HF_TOKEN < ~/.cache/huggingface/token"
    )]
    Set {
        /// Name of the environment variable
        name: String,
        /// Refused here, because clap would print it
        #[arg(hide = true)]
        value: Vec<OsString>,
    },
}

pub(crate) fn run(args: Args, printer: &Printer) -> Result<Exit, Failure> {
    let folder = folder().ok_or_else(|| Failure::usage("no place for secrets: set HOME"))?;
    match args.action {
        Action::List => {
            let names = names(&folder)?;
            if names.is_empty() && !printer.json {
                printer.message("no secrets; add one with `gpuvine secret set NAME`");
                return Ok(Exit::Done);
            }
            let listed: Vec<_> = names.iter().map(|name| json!({ "name": name })).collect();
            printer.value(&listed, |_| names.join("\n"))
        }
        Action::Remove { name } => {
            if !names(&folder)?.contains(&name) {
                check_name(&name)?;
                let told = Code::NoSuchSecret.error(format!("there is no secret {name}"));
                return Err(told.hint("see `gpuvine secret list`").into());
            }
            let path = folder.join(&name);
            fs::remove_file(&path).map_err(|error| cannot_use(&path, &error))?;
            printer.value(&json!({ "removed": name }), |_| format!("{name} is removed"))
        }
        Action::Set { name, value } => {
            if !value.is_empty() || name.contains('=') {
                let told = Failure::usage("the value of a secret must not be on the command line");
                return Err(told.hint("give only its name: `gpuvine secret set NAME` asks for it"));
            }
            check_name(&name)?;
            let Some(mut value) = ask(&name)? else { return Ok(Exit::Interrupted) };
            // A token that was copied from a page often has a space at one end.
            if io::stdin().is_terminal() && value.trim_ascii() != value {
                value = value.trim_ascii().to_vec();
                printer.message("removed the spaces around the value");
            }
            if name == notify::VARIABLE {
                notify::url(&name, &String::from_utf8_lossy(&value))?;
            }
            store(&folder, &name, &value)?;
            let told = format!("{name} is set for the jobs that you submit from now on");
            printer.value(&json!({ "set": name }), |_| told)
        }
    }
}

/// The names and values of the user's secrets.
pub(super) fn all() -> Result<Vec<(String, OsString)>, Failure> {
    let Some(folder) = folder() else { return Ok(Vec::new()) };
    let with_value = |name: String| read(&folder.join(&name)).map(|value| (name, value));
    names(&folder)?.into_iter().map(with_value).collect()
}

pub(super) fn folder() -> Option<PathBuf> {
    Some(user_folder("XDG_CONFIG_HOME", ".config")?.join("gpuvine/secrets"))
}

/// The names of the secrets in a folder, sorted.
fn names(folder: &Path) -> Result<Vec<String>, Failure> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        // Also if `HOME` belongs to another user, as after `su`.
        Err(_) if !folder.exists() => return Ok(Vec::new()),
        Err(error) => return Err(cannot_use(folder, &error)),
    };
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| check_name(name).is_ok()).collect();
    names.sort_unstable();
    Ok(names)
}

/// The message does not repeat a wrong name, which may be a value.
fn check_name(name: &str) -> Result<(), Failure> {
    if name.len() > NAME_MAX || !is_variable_name(name) {
        let told = "a secret needs the name of an environment variable; example: HF_TOKEN";
        return Err(Failure::usage(told));
    }
    if is_ours(name.as_bytes()) && name != notify::VARIABLE {
        return Err(Failure::usage(format!("gpuvine sets {name} itself: choose another name")));
    }
    Ok(())
}

fn read(path: &Path) -> Result<OsString, Failure> {
    let fail = |error| cannot_use(path, &error);
    let file = File::open(path).map_err(fail)?;
    let mode = file.metadata().map_err(fail)?.mode() & 0o777;
    if mode & 0o077 != 0 {
        let protect = ShellCommand::new("chmod 600").arg(path);
        let path = path.display();
        let told = Failure::usage(format!("others can read the secret {path} (mode {mode:o})"));
        return Err(told.hint(format!("run `{protect}`")));
    }
    let mut value = Vec::new();
    file.take(BYTES_MAX as u64).read_to_end(&mut value).map_err(fail)?;
    // ssh needs the last line end of a key.
    let has_lines = value.trim_ascii_end().contains(&b'\n');
    Ok(OsString::from_vec(if has_lines { value } else { without_blank_end(value) }))
}

/// Replaces a secret atomically.
fn store(folder: &Path, name: &str, value: &[u8]) -> Result<(), Failure> {
    if value.is_empty() || value.contains(&0) {
        let told = format!("the value for {name} is empty or has a NUL byte: nothing was stored");
        return Err(Failure::usage(told));
    }
    let others = names(folder)?.into_iter().filter(|other| other != name);
    let size =
        |name: String| name.len() + folder.join(name).metadata().map_or(0, |it| it.len() as usize);
    if others.map(size).sum::<usize>() + name.len() + value.len() > BYTES_MAX {
        let told = format!("with {name}, your secrets would take more than {BYTES_MAX} bytes");
        return Err(Failure::usage(told).hint("remove some with `gpuvine secret remove NAME`"));
    }
    let new = folder.join(format!("{name}.{}", rand::random::<u32>()));
    let write = || {
        create_private_folder(folder)?;
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
        file.write_all(value)?;
        file.sync_all()?;
        fs::rename(&new, folder.join(name))?;
        File::open(folder)?.sync_all()
    };
    write()
        .inspect_err(|_| best_effort::remove_file(&new))
        .map_err(|error| cannot_use(folder, &error))
}

fn cannot_use(path: &Path, error: &io::Error) -> Failure {
    Code::Io.error(format!("cannot use {}: {error}", path.display())).into()
}

/// Reads a value without its last line end. `None` after Ctrl-C.
fn ask(name: &str) -> Result<Option<Vec<u8>>, Failure> {
    if io::stdin().is_terminal() {
        return prompt(name);
    }
    let mut bytes = Vec::new();
    // UTF-16 takes twice the room.
    io::stdin().take(4 * BYTES_MAX as u64).read_to_end(&mut bytes)?;
    Ok(Some(without_blank_end(decoded(&bytes))))
}

/// Removes the last line end of a value, and the blank lines after it.
fn without_blank_end(mut value: Vec<u8>) -> Vec<u8> {
    let end = value.trim_ascii_end().len();
    let line_end = value[end..].iter().position(|byte| matches!(byte, b'\r' | b'\n'));
    value.truncate(line_end.map_or(value.len(), |at| end + at));
    value
}

/// Reads a line without showing it. In raw mode, so that Ctrl-C does not leave the echo off.
fn prompt(name: &str) -> Result<Option<Vec<u8>>, Failure> {
    let raw = RawMode::begin().ok_or_else(|| Failure::usage("cannot hide what you type here"))?;
    write!(io::stderr(), "value of {name} (not shown): ")?;
    let mut value = Vec::new();
    let mut keys = [0; 4_096];
    let typed = 'typing: loop {
        let len = io::stdin().read(&mut keys)?;
        for (at, key) in keys[..len].iter().enumerate() {
            match key {
                // Ctrl-C
                3 => break 'typing Ok(None),
                // Enter or Ctrl-D, in the middle of what was pasted.
                b'\r' | b'\n' | 4 if !keys[at + 1..len].trim_ascii().is_empty() => {
                    let told = Failure::usage("the value has several lines: nothing was stored");
                    break 'typing Err(told.hint(format!("use `gpuvine secret set {name} < FILE`")));
                }
                b'\r' | b'\n' | 4 => break 'typing Ok(Some(value)),
                // Backspace removes all bytes of a character.
                8 | 127 => while value.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
                // Ctrl-U
                21 => value.clear(),
                key => value.push(*key),
            }
        }
        if len == 0 {
            break Ok(None);
        }
    };
    drop(raw);
    writeln!(io::stderr())?;
    typed
}
