//! How a job was submitted, and the facts about it that released types have no field for. Its home
//! keeps them after the end of the job, too.

mod details;

use serde::{Deserialize, Serialize};

pub(crate) use self::details::RunningElements;
#[cfg(feature = "daemon")]
pub(crate) use self::details::options::{JobOption, Needs, time_text};
pub use self::details::{Details, StepView};
use super::cbor::is_default;
use super::text::shorten;

/// Most bytes that are kept of the words.
const BYTES_MAX: usize = 4_096;

/// Most steps of a job that are kept: the first half of them, and the latest.
#[cfg(feature = "daemon")]
pub(crate) const STEPS_MAX: usize = 64;

/// Most characters of a command in a list.
const SHORT: usize = 40;

/// A command line of `gpuvine run`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommandLine {
    /// The options, `--` and the command. The last word ends with `…` if there were more. The
    /// values of variables are missing, because they may be secret.
    pub words: Vec<String>,
    /// The directory in which the job was submitted, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The id of the process, if it was running before it became a job. There are no options then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted: Option<u32>,
    /// What Slurm's commands show of it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub details: Details,
}

impl CommandLine {
    /// Keeps as many of the words as there is room for.
    pub fn new(words: impl IntoIterator<Item = String>, directory: Option<String>) -> Self {
        let (mut kept, mut room) = (Vec::new(), BYTES_MAX);
        for mut word in words {
            if word.len() > room {
                word.truncate(word.floor_char_boundary(room));
                word.push('…');
                kept.push(word);
                break;
            }
            room -= word.len();
            kept.push(word);
        }
        let directory = directory.filter(|directory| directory.len() <= BYTES_MAX);
        Self { words: kept, directory, ..Self::default() }
    }

    /// The command without the options, in one line, for lists.
    pub fn command(&self) -> String {
        let words = self.command_words().iter().flat_map(|word| word.split_whitespace());
        shorten(words.collect::<Vec<_>>().join(" "), SHORT)
    }

    pub(crate) fn command_words(&self) -> &[String] {
        self.words.splitn(2, |word| word == "--").nth(1).unwrap_or_default()
    }

    /// Whether a user would mean this command by the path or the name of a script.
    #[cfg(feature = "daemon")]
    pub(crate) fn runs_script(&self, named: &str) -> bool {
        let script = script_of(self.command_words()).filter(|_| !named.is_empty());
        script.is_some_and(|script| std::path::Path::new(script).ends_with(named))
    }
}

/// The first word of a command that names a script.
#[cfg(feature = "daemon")]
pub(crate) fn script_of(words: &[String]) -> Option<&str> {
    let is_script = |word: &&str| {
        let extension = word.rsplit_once('.').map(|(_, extension)| extension);
        matches!(extension, Some("py" | "sh" | "R" | "jl" | "lua" | "ipynb"))
            && !word.contains([' ', '='])
    };
    words.iter().map(String::as_str).find(is_script)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_command_is_cut_and_that_can_be_seen() {
        let words = ["--gpus=1".to_owned(), "é".repeat(BYTES_MAX), "end".to_owned()];
        let line = CommandLine::new(words, None);
        assert_eq!(line.words.len(), 2);
        assert!(line.words[1].ends_with("é…") && line.words[1].len() < BYTES_MAX);
        assert_eq!(line.command(), "");
        let words = ["--gpus=1", "--", "python", "train.py", "--", &"é".repeat(30)];
        let command = CommandLine::new(words.map(str::to_owned), None).command();
        assert_eq!(command, format!("python train.py -- {}…", "é".repeat(21)));
    }
}
