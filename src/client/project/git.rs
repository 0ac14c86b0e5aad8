//! Starts git without the programs that a repository names in its settings: the folder may have
//! come from somebody else.

mod cache;
mod folders;
pub(in crate::client) mod ignore_file;
mod summary;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

pub(in crate::client) use self::cache::summary;
pub(in crate::client) use self::folders::GitFolders;
use crate::warnings::warn;

/// Settings of a repository that would start programs, or contact other machines.
const SETTINGS: [&str; 3] =
    ["core.fsmonitor=false", "core.hooksPath=/dev/null", "safe.bareRepository=explicit"];

/// Git sets these for its hooks. They would lead it to another repository than that of a folder.
const LOCATIONS: [&str; 5] =
    ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR", "GIT_OBJECT_DIRECTORY"];

/// Lists the settings of a repository that are to be switched off before git compares files: it
/// would run these programs with changed files as their input.
const FILTERS: [&str; 5] = [
    "config",
    "--show-scope",
    "--name-only",
    "--get-regexp",
    r"^filter\..*\.(clean|process|required)$",
];

/// The first version that reads `GIT_CONFIG_COUNT`. Earlier ones would run the filters.
const VERSION_MIN: (u32, u32) = (2, 31);

/// Most bytes of a short answer, or of the error messages of one command.
const SHORT_MAX: usize = 256 * 1024;

/// Why git gave no answer.
#[derive(Debug, thiserror::Error)]
pub(in crate::client) enum GitError {
    #[error("cannot run git: {0}")]
    Start(io::Error),
    #[error("{0} is older than 2.31; update it")]
    Old(String),
    /// The exit code, and the reason that git gave.
    #[error("{1}")]
    Failed(Option<i32>, String),
    #[error("the repository is too large")]
    TooLarge,
    #[error("git takes too long")]
    TooSlow,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl GitError {
    /// Takes the reason from git's standard error, and the command that it advises.
    pub(in crate::client) fn failed(status: ExitStatus, errors: &[u8]) -> Self {
        let errors = String::from_utf8_lossy(errors);
        let fatal = errors.lines().find_map(|line| line.strip_prefix("fatal: "));
        let reason = fatal.or_else(|| errors.lines().next());
        let mut told = reason.map_or_else(|| format!("git ended with {status}"), str::to_owned);
        if let Some(advice) = errors.lines().find(|line| line.starts_with("\tgit ")) {
            told = format!("{told}; run `{}`", advice.trim());
        }
        Self::Failed(status.code(), told)
    }

    /// Tells the user what a job lacks because of this error, unless there is no repository.
    pub(in crate::client) fn warn(&self, consequence: &str) {
        if !matches!(self, Self::Failed(_, why) if why.starts_with("not a git repository")) {
            warn_once(format!("{consequence}: {self}"));
        }
    }
}

/// Gives a warning. A project may be listed several times, so repeats are dropped.
pub(in crate::client) fn warn_once(text: String) {
    static TOLD: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut told = TOLD.lock();
    if !told.contains(&text) {
        warn(&text);
        told.insert(text);
    }
}

/// Git for a repository. Commands that compare files need a [`Guarded`] one.
pub(in crate::client) fn git(root: &Path) -> Command {
    let mut git = Command::new("git");
    git.args(SETTINGS.iter().flat_map(|setting| ["-c", setting])).arg("-C").arg(root);
    git.env("GIT_OPTIONAL_LOCKS", "0").env("GIT_NO_LAZY_FETCH", "1");
    // Before 2.45, only a ban on all protocols keeps a partial clone from fetching.
    git.env("GIT_ALLOW_PROTOCOL", "");
    // `GitError` reads the English messages.
    git.env("LC_ALL", "C");
    for variable in LOCATIONS {
        git.env_remove(variable);
    }
    git.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    git
}

/// Git for a repository whose filters are switched off.
pub(in crate::client) struct Guarded<'a> {
    root: &'a Path,
    variables: Vec<(String, String)>,
}

impl<'a> Guarded<'a> {
    pub(in crate::client) async fn new(root: &'a Path) -> Result<Self, GitError> {
        let mut guarded = Self { root, variables: Vec::new() };
        let variables = guarded.variables_for_filters().await;
        // Most repositories have no filters, and a short job would wait for one more process.
        if !variables.as_ref().is_ok_and(Vec::is_empty) {
            let version = run(guarded.command(&["version"]), &[], SHORT_MAX).await?;
            let version = String::from_utf8_lossy(&version).trim().to_owned();
            if parse_version(&version).is_none_or(|version| version < VERSION_MIN) {
                return Err(GitError::Old(version));
            }
        }
        guarded.variables = variables?;
        Ok(guarded)
    }

    async fn variables_for_filters(&self) -> Result<Vec<(String, String)>, GitError> {
        let filters = or_nothing(run(self.command(&FILTERS), &[], SHORT_MAX).await)?;
        if filters.len() >= SHORT_MAX {
            return Err(GitError::TooLarge);
        }
        let not_text = |_| GitError::Failed(None, "the name of a filter is not UTF-8".into());
        str::from_utf8(&filters).map(without_filters).map_err(not_text)
    }

    pub(in crate::client) fn command(&self, arguments: &[&str]) -> Command {
        let mut git = git(self.root);
        git.args(arguments).envs(self.variables.iter().cloned());
        git
    }
}

/// Runs git with this input, and returns what it prints. Git is killed after `max` bytes.
pub(in crate::client) async fn run(
    git: Command,
    input: &[u8],
    max: usize,
) -> Result<Vec<u8>, GitError> {
    let mut git = tokio::process::Command::from(git);
    let mut git = git.stdin(Stdio::piped()).kill_on_drop(true).spawn().map_err(GitError::Start)?;
    let (Some(mut stdin), Some(stdout), Some(mut stderr)) =
        (git.stdin.take(), git.stdout.take(), git.stderr.take())
    else {
        return Err(GitError::Start(io::ErrorKind::BrokenPipe.into()));
    };
    // The exit code tells why git has stopped reading.
    let write = async move { stdin.write_all(input).await.or(Ok(())) };
    let read = async {
        let mut printed = Vec::new();
        stdout.take(max as u64).read_to_end(&mut printed).await?;
        if printed.len() == max {
            git.start_kill()?;
        }
        io::Result::Ok(printed)
    };
    let read_errors = async {
        let mut errors = Vec::new();
        (&mut stderr).take(SHORT_MAX as u64).read_to_end(&mut errors).await?;
        tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await.map(|_| errors)
    };
    let ((), printed, errors) = tokio::try_join!(write, read, read_errors)?;
    let status = git.wait().await?;
    match status.success() || printed.len() == max {
        true => Ok(printed),
        false => Err(GitError::failed(status, &errors)),
    }
}

/// For commands that exit with 1 if they find nothing.
fn or_nothing(printed: Result<Vec<u8>, GitError>) -> Result<Vec<u8>, GitError> {
    match printed {
        Err(GitError::Failed(Some(1), _)) => Ok(Vec::new()),
        printed => printed,
    }
}

/// Reads `git version 2.39.5 (Apple Git-154)`.
fn parse_version(printed: &str) -> Option<(u32, u32)> {
    let mut numbers = printed.strip_prefix("git version ")?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Variables for git that switch off the listed settings, but not those of the user.
fn without_filters(listed: &str) -> Vec<(String, String)> {
    let scopes = ["local\t", "worktree\t"];
    let names = |line| scopes.iter().find_map(|scope| str::strip_prefix(line, scope));
    let mut variables = Vec::new();
    for (index, name) in listed.lines().filter_map(names).enumerate() {
        variables.push((format!("GIT_CONFIG_KEY_{index}"), name.to_owned()));
        variables.push((format!("GIT_CONFIG_VALUE_{index}"), String::new()));
    }
    if !variables.is_empty() {
        variables.push(("GIT_CONFIG_COUNT".into(), (variables.len() / 2).to_string()));
    }
    variables
}
