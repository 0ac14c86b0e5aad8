//! Runs `fetch.py`, which lists the files of a repository and then waits until it may get them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Split};
use tokio::process::{Child, ChildStdout, Command};

use super::address::Repository;
use crate::client::Error;
use crate::client::progress::size;
use crate::model::files::is_path;
use crate::model::shell_command::ShellCommand;

const SCRIPT: &str = include_str!("fetch.py");

/// Ways to start a Python that may have their client. It starts in `/`, so it finds no module of
/// the project. The user's own Python must not have `-I`, which hides the packages in `~/.local`.
const PYTHONS: [&[&str]; 2] =
    [&["python3"], &["uv", "tool", "run", "--quiet", "--from", "huggingface_hub", "python", "-I"]];

/// Most files that an error offers.
const CHOICES_MAX: usize = 40;

/// The files that a job gets of one revision.
#[derive(Debug, Deserialize)]
pub(super) struct Snapshot {
    /// Where they are or will be in the user's cache: `REPOSITORY/snapshots/COMMIT`.
    pub(super) folder: PathBuf,
    pub(super) revision: String,
    pub(super) files: Vec<String>,
    /// The GGUF models and their sizes, if there are several and the user has chosen none.
    pub(super) quantizations: BTreeMap<String, u64>,
    /// How much the cache lacks.
    pub(super) missing_bytes: u64,
    pub(super) is_data_set: bool,
    /// Whether the user has named files in the repository.
    pub(super) is_part: bool,
    /// Whether the Hub has not answered, so that the revision may be outdated.
    pub(super) is_from_cache: bool,
}

/// One line that the script prints.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Answer {
    Found(Snapshot),
    Downloaded,
    /// `choices` has files that the user could name, with their sizes.
    Refused {
        why: String,
        choices: BTreeMap<String, u64>,
    },
}

/// A running script. It downloads nothing before [`Self::download`], and ends when it is dropped.
pub(super) struct Fetch {
    script: Child,
    lines: Split<BufReader<ChildStdout>>,
}

impl Fetch {
    /// Finds out which files the user means.
    pub(super) async fn list(
        repository: &Repository,
        quiet: bool,
    ) -> Result<(Self, Snapshot), Error> {
        let argument = serde_json::to_string(repository).map_err(std::io::Error::other)?;
        for (program, arguments) in PYTHONS.iter().filter_map(|words| words.split_first()) {
            let mut python = Command::new(program);
            python.args(arguments).args(["-c", SCRIPT, &argument]).current_dir("/");
            python.envs(quiet.then_some(("HF_HUB_DISABLE_PROGRESS_BARS", "1")));
            python.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
            let Ok(mut script) = python.spawn() else { continue };
            let Some(output) = script.stdout.take() else { continue };
            let mut fetch = Self { script, lines: BufReader::new(output).split(b'\n') };
            // A Python without their client ends without an answer.
            let Some(Answer::Found(snapshot)) = fetch.answer(repository).await? else { continue };
            if let Some(file) = snapshot.files.iter().find(|file| !is_path(file.as_bytes())) {
                return Err(repository.refuse(&format!("`{file}` cannot be the name of a file")));
            }
            return Ok((fetch, snapshot));
        }
        let why =
            "this machine lacks their client; install uv, or run `pip install -U huggingface_hub`";
        Err(repository.refuse(why))
    }

    /// Gets the files into the user's cache.
    pub(super) async fn download(&mut self, repository: &Repository) -> Result<(), Error> {
        if let Some(mut input) = self.script.stdin.take() {
            // If the script has ended, its answer is missing, too.
            let _ = input.write_all(b"\n").await;
        }
        match self.answer(repository).await? {
            Some(Answer::Downloaded) => Ok(()),
            _ => Err(repository.refuse("the download was interrupted; try again")),
        }
    }

    /// The next answer, or `None` if the script has ended. A refusal is an error.
    async fn answer(&mut self, repository: &Repository) -> Result<Option<Answer>, Error> {
        while let Some(line) = self.lines.next_segment().await? {
            match serde_json::from_slice(&line) {
                Ok(Answer::Refused { why, choices }) => {
                    return Err(refusal(repository, &why, &choices));
                }
                Ok(answer) => return Ok(Some(answer)),
                // Modules that Python loads may print something, too.
                Err(_) => {}
            }
        }
        Ok(None)
    }
}

pub(super) fn refusal(
    repository: &Repository,
    why: &str,
    choices: &BTreeMap<String, u64>,
) -> Error {
    let mut error = repository.refuse(why);
    for (file, bytes) in choices.iter().take(CHOICES_MAX) {
        let option = ShellCommand::new("--data").arg(repository.address_of(file));
        error = error.hint(format!("{option} ({})", size(*bytes)));
    }
    match choices.len().saturating_sub(CHOICES_MAX) {
        0 => error,
        more => error.hint(format!("the page of the repository has {more} more")),
    }
}
