//! Finds the `trap` commands of a running shell. Only the text of its script can tell which signals
//! it traps, because bash also handles SIGINT whenever it waits, and SIGTERM for a trap of EXIT.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use rustix::process::Pid;

/// Most bytes of a script that are searched.
const SCRIPT_MAX: u64 = 256 * 1024;

/// Where `/proc` has the script of a shell: after `-c`, open in bash, and open in dash or zsh.
const PLACES: [&str; 3] = ["cmdline", "fd/255", "fd/10"];

pub(super) struct Script(String);

impl Script {
    pub(super) fn of(shell: Pid) -> Self {
        let mut text = Vec::new();
        for name in PLACES {
            let file = PathBuf::from(format!("/proc/{shell}/{name}"));
            // The script may also be a pipe, whose content belongs to the shell.
            if file.is_file() {
                let _ = File::open(file).map(|file| file.take(SCRIPT_MAX).read_to_end(&mut text));
            }
            text.push(b'\n');
        }
        Self(String::from_utf8_lossy(&text).into_owned())
    }

    pub(super) fn traps_interrupts(&self) -> bool {
        self.actions(["2", "INT", "SIGINT"]).next().is_some()
    }

    /// Whether the script traps SIGTERM, and then starts its next command.
    pub(super) fn goes_on_after_term(&self) -> bool {
        let mut actions = self.actions(["15", "TERM", "SIGTERM"]).peekable();
        actions.peek().is_some() && !actions.any(|action| self.may_end(action))
    }

    /// The actions of the traps for a signal that has these names.
    fn actions(&self, names: [&'static str; 3]) -> impl Iterator<Item = &str> {
        let is_meant = move |word: &str| names.iter().any(|name| word.eq_ignore_ascii_case(name));
        self.0.match_indices("trap ").filter_map(move |(at, name)| {
            let before = self.0[..at].rsplit(['\n', '\0']).next().unwrap_or_default();
            let is_command =
                !before.trim_start().starts_with('#') && !before.ends_with(char::is_alphanumeric);
            let (action, signals) = action_and_signals(&self.0[at + name.len()..])?;
            (is_command && signals.split_whitespace().any(is_meant)).then_some(action)
        })
    }

    /// Whether an action or a function that it calls ends the shell, or the action sets a variable
    /// that a loop can test.
    fn may_end(&self, action: &str) -> bool {
        let ends = |text: &str| words(text).any(|word| word == "exit") || text.contains("$$");
        let sets_flag = action.split_whitespace().next().is_some_and(|first| first.contains('='));
        sets_flag || ends(action) || words(action).filter_map(|name| self.function(name)).any(ends)
    }

    /// The body of a function of the script.
    fn function(&self, name: &str) -> Option<&str> {
        let heads = [format!("{name}()"), format!("{name} ()"), format!("function {name}")];
        let rest = &self.0[heads.iter().find_map(|head| self.0.find(head))?..];
        let mut depth = 0;
        let end = rest.find(|sign| {
            depth += i32::from(sign == '{') - i32::from(sign == '}');
            sign == '}' && depth == 0
        });
        Some(&rest[..end.unwrap_or(rest.len())])
    }
}

/// Splits a text that starts with the arguments of `trap`.
fn action_and_signals(arguments: &str) -> Option<(&str, &str)> {
    let arguments = arguments.trim_start().trim_start_matches("-- ");
    let (action, rest) = match arguments.chars().next()? {
        quote @ ('\'' | '"') => arguments[1..].split_once(quote)?,
        _ => arguments.split_once(' ')?,
    };
    Some((action, rest.split([';', '&', '|', '#', '\n', '\0']).next()?))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|sign: char| !sign.is_alphanumeric() && sign != '_').filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_signals_of_a_trap_count() {
        for (script, expected) in [
            ("trap save INT", true),
            ("bash\0-c\0trap 'a; b' term sigint; train\0", true),
            ("set -e\ntrap -- \"\n  save\n\" 2 15\n", true),
            ("trap 'echo INT' EXIT; train --gpus 2", false),
            ("trap clean EXIT # not INT", false),
            ("  # trap save INT", false),
            ("bootstrap x INT", false),
        ] {
            assert_eq!(Script(script.into()).traps_interrupts(), expected, "{script}");
        }
    }

    #[test]
    fn a_script_goes_on_unless_its_trap_can_end_it() {
        for (script, expected) in [
            ("trap 'echo cleanup' TERM; train; exit 3", true),
            ("clean() { rm \"${dir}/lock\"; }\ntrap clean 15\nexit", true),
            ("clean() { rm \"${dir}/lock\"; exit 1; }\ntrap clean SIGTERM", false),
            ("function clean {\n  exit\n}\ntrap 'sync; clean' TERM", false),
            ("trap 'trap - TERM; kill $$' TERM", false),
            ("trap stop=1 TERM", false),
            ("trap 'echo cleanup' EXIT", false),
        ] {
            assert_eq!(Script(script.into()).goes_on_after_term(), expected, "{script}");
        }
    }
}
