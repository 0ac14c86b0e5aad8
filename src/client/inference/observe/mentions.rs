//! Finds the variables and the paths that the code of a command and its configurations name.
//!
//! Reading a large project takes long, so the result is cached under a hash of all that it depends
//! on.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::assumptions::may_assume;
use super::code::{Code, Language, Search, is_configuration, words};
use crate::client::inference::facts::Mention;
use crate::client::project::cache::Cache;
use crate::client::project::{Project, Scan};
use crate::clock;
use crate::content::hash;
use crate::fs::lexical::normalized;
use crate::model::cbor;
use crate::model::text::is_variable_name;

/// Less code is read as fast as the cache.
const CACHED_FILES_MIN: usize = 20;

/// Most configurations that are read although the job is not sent them, and most whole paths.
const UNSENT_MAX: usize = 20;
const PATHS_MAX: usize = 2_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Mentions {
    pub(super) variables: BTreeSet<String>,
    /// The parts of paths, as far as something that is left out has them.
    names: BTreeMap<String, Mention>,
    /// The paths that lead up or begin at the root, and those of programs in scripts. Each is
    /// spelled as a command would have it, and comes with the option or the setting before it.
    pub(super) paths: BTreeMap<String, String>,
}

/// What is cached about the files that a job is sent.
#[derive(Default, Serialize, Deserialize)]
struct Summary {
    key: String,
    mentions: Mentions,
    /// The files that may assume something about their machine.
    assuming: Vec<String>,
}

/// Returns the command and those of its files that may assume something about their machine, and
/// what all its code names. Blocks.
pub(super) fn read(command: &[OsString], project: &Project, scan: &Scan) -> (Vec<Code>, Mentions) {
    let command = Code::of_command(command);
    let reader = Reader { project, wanted: wanted_names(scan) };
    let search = Search::new(&command, project, scan);
    let Summary { mut mentions, assuming, .. } = reader.summarize(search, scan);
    mentions.add_variables(&command);

    // The user may keep a configuration out of git, or beside the data.
    let start = project.root.join(&project.folder);
    let spelled = command.words().chain(mentions.paths.keys().map(String::as_str));
    let ignored = scan.left_out.iter().filter(|entry| mentions.of(&entry.path) == Mention::Clear);
    let named = spelled.map(PathBuf::from).chain(ignored.map(|entry| entry.at.clone()));
    let is_unsent = |path: &PathBuf| {
        let at = normalized(&start.join(path));
        let inside = at.strip_prefix(&project.root).ok();
        at.is_file() && !inside.is_some_and(|inside| scan.has(inside.as_os_str().as_bytes()))
    };
    let unsent: BTreeSet<_> =
        named.filter(|path| is_configuration(path)).filter(is_unsent).collect();
    for path in unsent.iter().take(UNSENT_MAX) {
        if let Some(configuration) = Code::read(&start, path) {
            reader.add(&configuration, path.parent(), &mut mentions);
        }
    }

    let files = assuming.iter().filter_map(|path| Code::read(&project.root, path.as_ref()));
    (std::iter::once(command).chain(files).collect(), mentions)
}

impl Mentions {
    /// How clearly a path is named that is left out of the project.
    pub(super) fn of(&self, path: &str) -> Mention {
        let mut names =
            names_of(path).map(|name| self.names.get(name).copied().unwrap_or_default());
        let own = names.next().unwrap_or_default();
        // A plain word may mean anything, but a file without an extension has no other name.
        if own == Mention::Vague && !path.ends_with('/') {
            return Mention::Clear;
        }
        own.max(names.max().unwrap_or_default().min(Mention::Vague))
    }

    pub(super) fn add_variables(&mut self, code: &Code) {
        for (_, line) in code.lines() {
            let mut names = Vec::new();
            if code.language != Language::Python {
                names.extend(expanded_names(line));
            }
            if !matches!(code.language, Language::Yaml | Language::Settings) {
                names.extend(quoted_names(line));
            }
            let names = names.into_iter().filter(|name| is_variable_name(name));
            self.variables.extend(names.map(String::from));
        }
    }
}

/// The names that a shell, `make` or a configuration replaces by the value of a variable.
fn expanded_names(line: &str) -> impl Iterator<Item = &str> {
    let is_in_name = |sign: char| sign.is_ascii_alphanumeric() || sign == '_';
    let signs = ["$", "${", "$(", "env:", "env."].into_iter();
    let after_signs = signs.flat_map(|sign| line.split(sign).skip(1));
    let assigned = line.split_once("?=").map(|(name, _)| name);
    after_signs.chain(assigned).filter_map(move |rest| rest.split(|sign| !is_in_name(sign)).next())
}

/// The strings that may name a variable. A helper may read it, so each string in capitals counts.
fn quoted_names(line: &str) -> impl Iterator<Item = &str> {
    let reads_any = line.contains("environ") || line.contains("getenv");
    let strings = line.split(['"', '\'']).skip(1);
    strings.filter(move |text| reads_any || !text.contains(char::is_lowercase))
}

/// The words by which code may name a path of the project, beginning with its own name.
fn names_of(path: &str) -> impl Iterator<Item = &str> {
    let path = path.trim_end_matches('/');
    let name = path.rsplit('/').next().unwrap_or_default();
    let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
    // A pattern such as `*.csv` says nothing about the files in other folders.
    let extension = (name == path).then_some(extension);
    path.rsplit('/').chain([stem]).chain(extension).filter(|name| !name.is_empty())
}

fn wanted_names(scan: &Scan) -> BTreeSet<&str> {
    scan.left_out.iter().flat_map(|entry| names_of(&entry.path)).collect()
}

struct Reader<'a> {
    project: &'a Project,
    wanted: BTreeSet<&'a str>,
}

impl Reader<'_> {
    fn summarize(&self, search: Search<'_>, scan: &Scan) -> Summary {
        let key = self.key(&search, scan);
        let name = hash(self.project.root.as_os_str().as_bytes()).to_string();
        let cached = Cache::Mentions.read(&name).and_then(|bytes| cbor::decode(&bytes).ok());
        if let Some(summary) = cached.filter(|summary: &Summary| summary.key == key) {
            return summary;
        }

        let now = clock::wall();
        let mut summary = Summary { key, ..Summary::default() };
        let files = search.finish();
        let way_up = self.project.way_up();
        for code in &files {
            let file = Path::new(&code.name);
            let from_start = file.strip_prefix(&self.project.folder).map(Path::to_owned);
            let from_start = from_start.unwrap_or_else(|_| way_up.join(file));
            self.add(code, from_start.parent(), &mut summary.mentions);
            summary.assuming.extend(may_assume(code).then(|| code.name.clone()));
        }
        if files.len() >= CACHED_FILES_MIN && scan.stamps().all(|(_, stamp)| stamp.is_settled(now))
        {
            Cache::Mentions.write(&name, &cbor::encode(&summary));
        }
        summary
    }

    fn key(&self, search: &Search<'_>, scan: &Scan) -> String {
        let first = (env!("CARGO_PKG_VERSION"), &self.project.folder, &search.open, &self.wanted);
        let mut all = format!("{first:?}").into_bytes();
        for (path, stamp) in scan.stamps() {
            all.extend(path);
            all.extend(stamp.size.to_le_bytes());
            all.extend(stamp.changed.to_le_bytes());
        }
        hash(&all).to_string()
    }

    /// `folder` is the way from the start of the command to the folder of the code.
    fn add(&self, code: &Code, folder: Option<&Path>, mentions: &mut Mentions) {
        mentions.add_variables(code);
        let is_program = matches!(code.language, Language::Python | Language::Source);
        let is_script = code.language == Language::Shell;
        let is_configuration = matches!(code.language, Language::Yaml | Language::Settings);

        for (_, line) in code.lines() {
            let line = line.split(" #").next().unwrap_or_default();
            let texts = if is_program { strings_of(line) } else { vec![line] };
            for word in texts.into_iter().flat_map(words).filter(|word| !word.is_empty()) {
                self.add_names(word, mentions);
                let is_tail = word.starts_with('/') && !begins_path(line, word);
                if is_tail || mentions.paths.len() >= PATHS_MAX {
                    continue;
                }
                let is_outside = word.starts_with('/') || word.starts_with("../");
                if is_outside || is_script && word.contains('/') {
                    add_path(word, line, mentions);
                }
                if is_configuration && let Some(folder) = folder {
                    self.add_beside(word, folder, line, mentions);
                }
            }
        }
    }

    fn add_names(&self, word: &str, mentions: &mut Mentions) {
        for name in word.split('/').filter(|name| self.wanted.contains(name)) {
            let is_clear = word.contains('/') || name.rfind('.').is_some_and(|dot| dot > 0);
            let mention = if is_clear { Mention::Clear } else { Mention::Vague };
            let known = mentions.names.entry(name.into()).or_default();
            *known = mention.max(*known);
        }
    }

    /// A path in a configuration may begin at the folder of that file. A configuration outside of
    /// the project that names its neighbours is a part of a data set.
    fn add_beside(&self, word: &str, folder: &Path, line: &str, mentions: &mut Mentions) {
        let start = self.project.root.join(&self.project.folder);
        if word.starts_with("../") {
            add_path(&shortened(&folder.join(word)).to_string_lossy(), line, mentions);
        } else if !word.starts_with(['/', '.'])
            && (folder.is_absolute() || folder.starts_with(".."))
            && !normalized(&start.join(folder)).starts_with(&self.project.root)
            && start.join(folder).join(word).exists()
        {
            mentions.paths.entry(folder.display().to_string()).or_insert_with(|| "data".into());
        }
    }
}

/// The parts of a line of a program that may be paths: its strings, unless they are sentences.
fn strings_of(line: &str) -> Vec<&str> {
    let strings = line.split(['"', '\'']).skip(1).step_by(2);
    strings.filter(|text| !text.contains(' ') || text.contains('/')).collect()
}

/// Whether a word of a line begins a path. In `${ROOT}/data` and `root + "/data"`, it continues one.
fn begins_path(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = &line[..at];
        let openings = ["f\"", "f'", "r\"", "r'", "\"", "'"];
        let before =
            openings.iter().find_map(|opening| before.strip_suffix(opening)).unwrap_or(before);
        let last = before.chars().next_back();
        last.is_none_or(|sign| sign.is_whitespace() || "=:,([{<>".contains(sign))
            && !before.trim_end().ends_with('+')
    })
}

/// Notes a path with the last option before it, or else with the name that its line sets.
fn add_path(path: &str, line: &str, mentions: &mut Mentions) {
    let before = line.split(path).next().unwrap_or_default();
    let option = words(before).filter(|word| word.starts_with("--")).last();
    let setting = || words(before.split([':', '=']).next()?).filter(|word| !word.is_empty()).last();
    let key = option.or_else(setting).unwrap_or_default();
    mentions.paths.entry(path.trim_end_matches('/').into()).or_insert_with(|| key.into());
}

/// A path without `..` after a name.
fn shortened(path: &Path) -> PathBuf {
    let mut short = PathBuf::new();
    for part in path.components().filter(|part| *part != Component::CurDir) {
        if part == Component::ParentDir && short.file_name().is_some() {
            short.pop();
        } else {
            short.push(part);
        }
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_composed_path_is_no_absolute_path() {
        for line in ["/data", "ls /data", "d='/data'", "open(f\"/data/{name}\")", "path: [/data]"] {
            assert!(begins_path(line, "/data"), "{line}");
        }
        for line in ["${A}/data", "$(pwd)/data", "\"$A\"/data", "f'{a}/data'", "a + '/data'"] {
            assert!(!begins_path(line, "/data"), "{line}");
        }
    }
}
