//! Commands that a message suggests, or that a view shows.
//!
//! Users paste them into a shell. A path, a node's name or a value of a project may contain any
//! character, and may have been chosen by somebody else.

use std::ffi::OsStr;
use std::fmt::{self, Write as _};

use super::text::is_printable;

/// A command line, or some options of one. Only literal text gets into it without quotes.
#[derive(Clone, Debug, Default)]
#[must_use]
pub(crate) struct ShellCommand(String);

impl ShellCommand {
    pub(crate) fn new(start: &'static str) -> Self {
        Self(start.to_owned())
    }

    /// Adds text that the shell interprets.
    pub(crate) fn literal(self, text: &'static str) -> Self {
        self.push(text)
    }

    /// Adds exactly one word.
    pub(crate) fn arg(self, word: impl AsRef<OsStr>) -> Self {
        self.push(&quote(word.as_ref()))
    }

    pub(crate) fn args(self, words: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        words.into_iter().fold(self, Self::arg)
    }

    fn push(mut self, text: &str) -> Self {
        if !self.0.is_empty() {
            self.0.push(' ');
        }
        self.0.push_str(text);
        self
    }
}

impl fmt::Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn quote(word: &OsStr) -> String {
    match word.to_str().filter(|text| is_printable(text)) {
        Some(text) if needs_no_quotes(text) => text.to_owned(),
        // This fails only for a NUL byte, which is not printable.
        Some(text) => shlex::try_quote(text).unwrap_or_default().into_owned(),
        None => escape(word.as_encoded_bytes()),
    }
}

/// `shlex` would quote each `=`, but only zsh interprets that sign, and only at a word's start.
fn needs_no_quotes(word: &str) -> bool {
    !word.is_empty()
        && !word.starts_with('=')
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_=.,:/@%+".contains(&byte))
}

/// Writes a word that cannot be printed as `$'...'`. A shell without that notation reads the quotes
/// as ordinary ones, so no quote may appear between them.
fn escape(word: &[u8]) -> String {
    let mut escaped = String::new();
    for chunk in word.utf8_chunks() {
        for letter in chunk.valid().chars() {
            let text = letter.to_string();
            match letter {
                '\\' => escaped.push_str(r"\\"),
                '\n' => escaped.push_str(r"\n"),
                '\t' => escaped.push_str(r"\t"),
                _ if letter != '\'' && is_printable(&text) => escaped.push(letter),
                _ => push_octal(&mut escaped, text.as_bytes()),
            }
        }
        push_octal(&mut escaped, chunk.invalid());
    }
    format!("$'{escaped}'")
}

fn push_octal(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "\\{byte:03o}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_only_if_a_shell_would_change_them() {
        let words = ["--gpus=2", "it is", "", "=ls", "if x:\n\tprint('\u{1b}\\')"];
        assert_eq!(
            ShellCommand::new("run").args(words).to_string(),
            r"run --gpus=2 'it is' '' '=ls' $'if x:\n\tprint(\047\033\\\047)'"
        );
    }
}
