//! Scripts that are sent to the node, and their `#SBATCH` lines for Slurm.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use serde_bytes::ByteBuf;

use crate::client::Error;
use crate::client::project::packages::has_environment_for;
use crate::client::slurm::{SBATCH, SlurmOptions, getopt};
use crate::model::saved_text::plain;
use crate::model::text::{printable, shorten};
use crate::runtime::SLURM_COMMANDS;

/// The command of a job whose script comes from standard input.
pub(crate) const STDIN: &str = "/dev/stdin";

/// Longest script in bytes. It is one argument, and Linux allows 128 KiB for each.
const SCRIPT_MAX: usize = 128 * 1024 - 1;

/// Writes the script to the private folder of the task. `$0` is its name, `$1` its content.
const WRITE: &str = r#"f=$TMPDIR/$0 && printf %s "$1" >"$f" && chmod 700 "$f" && shift || exit
set -- "$f" "$@""#;

const FOR_BASH: &str = r#"[ ! -e "$GPUVINE_STEPS/for-bash" ] ||
export GPUVINE_BASH_ENV="$BASH_ENV" BASH_ENV="$GPUVINE_STEPS/for-bash""#;

const FOR_SH: &str = r#"[ ! -e "$GPUVINE_STEPS/for-sh" ] ||
set -- SHELL -c '{ . "$GPUVINE_STEPS/for-sh"; } 2>/dev/null; . "$0"' "$@""#;

/// Runs the script. `env` gives it the variables in [`FUNCTIONS`], and would take a name with `=`
/// for another one without `nice`.
const RUN: &str = r#"[ "$GPUVINE_FUNCTIONS" ] || exec "$@"
eval "exec env -u GPUVINE_FUNCTIONS $GPUVINE_FUNCTIONS"' nice -n 0 "$@"'"#;

/// Words in a script that need the files of the submitter's site.
const OF_SITE: [&str; 7] =
    ["module ", "ml ", "conda activate", "mamba activate", "source activate", "~/", "$HOME"];

/// Most lines of a script that are named because of those words.
const LINES_MAX: usize = 5;

/// Carries the functions that bash has exported, such as `module`, as quoted words. `sh` would drop
/// them, because their names have `%`.
pub(crate) const FUNCTIONS: &str = "GPUVINE_FUNCTIONS";

/// Variables that describe the machine of the user.
const OF_MACHINE: &str = "_ HOME HOSTNAME LANG LD_LIBRARY_PATH LD_PRELOAD LOGNAME OLDPWD PATH PWD \
    SHELL SHLVL TMPDIR USER";

/// A script that is sent to the node.
#[derive(Clone, Debug)]
pub(crate) struct Script {
    pub(crate) path: PathBuf,
    content: Vec<u8>,
    /// Whether Windows line ends or a byte order mark were removed from it.
    pub(crate) is_converted: bool,
}

impl Script {
    /// A script with this content. `path` names it.
    pub(crate) fn new(path: PathBuf, content: Vec<u8>) -> Result<Self, Error> {
        if content.len() > SCRIPT_MAX {
            return Err(too_long(&path));
        }
        Ok(Self { path, content, is_converted: false })
    }

    /// Reads a command if it is a script on this machine, and has `#SBATCH` lines or `is_needed`.
    pub(crate) fn read(command: &OsString, is_needed: bool) -> Result<Option<Self>, Error> {
        let (path, is_input) = (PathBuf::from(command), command == STDIN);
        let file = (is_input || path.is_file()).then(|| File::open(&path).ok());
        let Some(mut file) = file.flatten() else { return Ok(None) };
        let mut content = Vec::new();
        // Enough for a byte order mark and two characters of UTF-16.
        let start = file.by_ref().take(6).read_to_end(&mut content);
        if start.is_err() || !plain(&content).starts_with(b"#!") {
            let told = "standard input is not a script: the first line has to begin with `#!`";
            return if is_input { Err(Error::usage(told)) } else { Ok(None) };
        }
        file.take(SCRIPT_MAX as u64).read_to_end(&mut content)?;
        let is_too_long = content.len() > SCRIPT_MAX;
        let converted = plain(&content);
        let script = Self { path, is_converted: converted != content, content: converted };
        if !is_needed && !is_input && !script.is_for_slurm() {
            return Ok(None);
        }
        match is_too_long || script.content.len() > SCRIPT_MAX {
            true => Err(too_long(&script.path)),
            false => Ok(Some(script)),
        }
    }

    /// Reads standard input, unless a script was `kept` from there. Keeps it for a rerun.
    pub(crate) fn piped(kept: &mut Option<ByteBuf>) -> Result<Option<Self>, Error> {
        if let Some(content) = kept {
            return Self::new(STDIN.into(), content.to_vec()).map(Some);
        }
        let script = Self::read(&STDIN.into(), true)?;
        *kept = script.as_ref().map(|script| script.content.clone().into());
        Ok(script)
    }

    pub(crate) fn text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.content)
    }

    /// Whether it has `#SBATCH` lines.
    pub(super) fn is_for_slurm(&self) -> bool {
        directives(&self.text()).next().is_some()
    }

    /// The options of its `#SBATCH` lines.
    pub(crate) fn options(&self) -> Result<SlurmOptions, Error> {
        let understand = |line: &str| match getopt::scan(&SBATCH, &words(line)?)? {
            (given, []) => SlurmOptions::new(&given).map(|_| given),
            (_, [word, ..]) => Err(format!("`{}` is not an option", word.display())),
        };
        let mut given = Vec::new();
        for (number, line) in directives(&self.text()) {
            given.extend(understand(line).map_err(|why| {
                Error::usage(format!("{} line {number}: {why}", self.path.display()))
            })?);
        }
        SlurmOptions::new(&given).map_err(Error::usage)
    }

    /// The numbers of its `#SBATCH` lines in which a comment begins inside a word.
    pub(super) fn cut_lines(&self) -> Vec<usize> {
        let is_cut = |line: &str| {
            let in_shell = shlex::split(line).unwrap_or_default().concat().matches('#').count();
            let kept = words(line).unwrap_or_default().join(&OsString::new()[..]);
            kept.to_string_lossy().matches('#').count() < in_shell
        };
        directives(&self.text())
            .filter(|(_, line)| is_cut(line))
            .map(|(number, _)| number)
            .collect()
    }

    /// Its lines that are not comments, with their numbers.
    fn code(&self) -> Vec<(usize, String)> {
        let text = self.text();
        let lines = (1..).zip(text.lines().map(|line| line.trim().to_owned()));
        lines.filter(|(_, line)| !line.starts_with('#')).collect()
    }

    pub(crate) fn calls_srun(&self) -> bool {
        self.code().iter().any(|(_, line)| line.contains("srun"))
    }

    /// Its lines that use the files of the submitter's site. The job starts in `folder`.
    pub(crate) fn uses_of_site(&self, folder: &Path) -> Vec<(usize, String)> {
        let own = folder.to_string_lossy();
        let home = std::env::var("HOME").ok().filter(|home| home.len() > 1);
        let is_of_site = |(_, line): &(usize, String)| {
            let has_word =
                |word: &&str| line.starts_with(word) || line.contains(&format!(" {word}"));
            let has_path =
                line.contains(&*own) || home.as_ref().is_some_and(|home| line.contains(home));
            OF_SITE.iter().any(has_word) || has_path
        };
        self.code().into_iter().filter(is_of_site).collect()
    }

    /// Warnings about those lines, except where the job gets a conda environment in their place.
    pub(crate) fn lines_of_site(&self, folder: &Path) -> Vec<String> {
        let is_replaced = |line: &str| !line.contains('/') && has_environment_for(line, folder);
        let warning = |(number, line)| {
            format!(
                "{} line {number} may not work there: {}",
                self.path.display(),
                shorten(line, 60)
            )
        };
        let lines = self.uses_of_site(folder).into_iter().filter(|(_, line)| !is_replaced(line));
        lines.take(LINES_MAX).map(warning).collect()
    }

    /// The lines for `sh` that start it. A shell first reads a file of the keeper, if there is one:
    /// see `steps/commands.rs`.
    fn starter(&self) -> String {
        let text = self.text();
        let first = text.lines().next().unwrap_or_default().trim_start_matches("#!");
        let is_shell = |name| first.split_whitespace().any(|word| Path::new(word).ends_with(name));
        let is_login = first.split(" -").skip(1).any(|flags| flags.contains('l'));
        let shell = shlex::try_join(first.split_whitespace().filter(|word| *word != "-"));
        let defines = |name: &&str| text.replace(" (", "(").contains(&format!("{name}()"));
        let may_call =
            text.contains("PATH") || SLURM_COMMANDS.iter().any(|name| text.contains(name));
        let prepare = match shell {
            // The check before each command slows down loops of the shell.
            _ if !may_call && !is_login => String::new(),
            _ if is_shell("bash") => FOR_BASH.to_owned(),
            Ok(shell)
                if ["sh", "dash"].into_iter().any(is_shell)
                    && (is_login || text.contains("PATH="))
                    && !SLURM_COMMANDS.iter().any(defines) =>
            {
                FOR_SH.replace("SHELL", &shell)
            }
            _ => String::new(),
        };
        format!("{WRITE}\n{prepare}\n{RUN}")
    }

    /// Its name, as a file in the private folder and as the default name of the job.
    pub(crate) fn name(&self) -> String {
        printable(&self.path.file_name().unwrap_or_default().to_string_lossy())
    }

    /// The variables of this environment that it names: `sbatch` gives a script all, but some would
    /// be wrong on another machine, and others are secret.
    pub(crate) fn named_variables(&self) -> Vec<String> {
        let script = self.text();
        let is_part = |c: char| c == '_' || c.is_ascii_alphanumeric();
        let words: HashSet<&str> = script.split(|c| !is_part(c)).collect();
        let is_sent = |name: &String| {
            let is_of_machine = OF_MACHINE.split(' ').any(|other| other == name);
            words.contains(name.as_str()) && !is_of_machine && !name.starts_with("SLURM_")
        };
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        let mut sent: Vec<String> = names.filter(is_sent).collect();
        sent.sort_unstable();
        sent
    }

    /// A command that has the script in it, because the node may not have the file. `command` is
    /// the script and its arguments.
    pub(crate) fn command(self, command: Vec<OsString>) -> Vec<OsString> {
        let run = ["sh".into(), "-c".into(), self.starter().into(), self.name().into()];
        let script = OsString::from_vec(self.content);
        run.into_iter().chain([script]).chain(command.into_iter().skip(1)).collect()
    }
}

fn too_long(path: &Path) -> Error {
    let told = format!("{} is longer than {SCRIPT_MAX} bytes", path.display());
    Error::usage(told).hint("move a part of it to a file on the node")
}

/// The words of an `#SBATCH` line. Unlike in a shell, `#` begins a comment also inside a word, and
/// a backslash works between any quotes.
fn words(line: &str) -> Result<Vec<OsString>, String> {
    // Pyxis separates the registry of an image with `#`.
    let has_image = line.contains("--container-image");
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut rest = line.chars();
    while let Some(next) = rest.next() {
        match (next, quote) {
            ('\\', _) => word.get_or_insert_default().extend(rest.next()),
            (_, Some(open)) if open == next => quote = None,
            ('"' | '\'', None) => {
                quote = Some(next);
                word.get_or_insert_default();
            }
            ('#', None) if !has_image || word.is_none() => break,
            (_, None) if next.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(next),
        }
    }
    match quote {
        None => Ok(words.into_iter().chain(word).map(Into::into).collect()),
        Some(_) => Err("a quote is not closed".into()),
    }
}

/// The `#SBATCH` lines before the first command, with their numbers.
fn directives(script: &str) -> impl Iterator<Item = (usize, &str)> {
    let comments = (1..).zip(script.lines()).take_while(|(_, line)| {
        let line = line.trim_start();
        line.is_empty() || line.starts_with('#')
    });
    comments.filter_map(|(number, line)| {
        let rest = line.strip_prefix("#SBATCH")?;
        rest.starts_with(|next: char| next.is_whitespace() || next == '-').then_some((number, rest))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(script: &str) -> Result<Option<Script>, Error> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("train.sh");
        std::fs::write(&path, script).unwrap();
        Script::read(&path.into(), false)
    }

    #[test]
    fn directives_end_at_the_first_command() {
        let script = read(
            "#!/bin/bash\n# a comment\n##SBATCH --mem=9\n\n#SBATCH--gres=gpu:a100:2 -t 90 # why\n\
             #SBATCH -J 'my job' -A lab --exclusive\n#SBATCHING\ntrue\n#SBATCH -t 5\n",
        );
        let SlurmOptions { job, ignored, .. } = script.unwrap().unwrap().options().unwrap();
        assert_eq!(job.gpus.unwrap().to_string(), "a100:2");
        assert_eq!((job.time.unwrap().secs, job.name.as_deref()), (90 * 60, Some("my job")));
        assert_eq!((job.exclusive, job.mem, ignored[0].name), (true, None, "account"));
    }

    #[test]
    fn only_scripts_with_directives_are_scripts_of_slurm() {
        for other in ["", "#!", "#!/bin/sh\ntrue\n#SBATCH -t 5\n", "#SBATCH -t 5\n"] {
            assert!(read(other).unwrap().is_none(), "{other}");
        }
        assert!(Script::read(&"/".into(), true).unwrap().is_none());
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (line, why) in [
            ("--uid=7", "line 2: --uid 7: gpuvine has no such option"),
            ("'-t", "line 2: a quote is not closed"),
            ("5", "line 2: `5` is not an option"),
        ] {
            let script = read(&format!("#!/bin/sh\n#SBATCH {line}\n")).unwrap().unwrap();
            let told = script.options().unwrap_err().error.message;
            assert!(told.ends_with(why), "{told}");
        }
        let long = format!("#!/bin/sh\n#SBATCH -t 5\n{}", "x".repeat(SCRIPT_MAX));
        assert!(read(&long).unwrap_err().error.message.contains("is longer than 131071 bytes"));
    }

    #[test]
    fn a_script_gets_the_variables_that_it_names() {
        // Cargo sets this one for tests.
        let body = "echo $HOME ${CARGO_PKG_NAME:-none} $CARGO_PKG_NAME_2 $SURELY_NOT_SET\n";
        let script = read(&format!("#!/bin/sh\n#SBATCH -t 5\n{body}")).unwrap().unwrap();
        assert_eq!(script.named_variables(), ["CARGO_PKG_NAME"]);
    }
}
