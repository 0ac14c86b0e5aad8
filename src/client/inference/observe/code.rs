//! Finds the files of a project that a command may run or read, by their names in its text.
//!
//! The search begins with the command, and follows scripts, imports and Hydra's configurations. A
//! module counts wherever its name is imported, so the search may find too much.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::client::project::packages::read;
use crate::client::project::{Project, Scan};
use crate::fs::lexical::normalized;

/// The search ends after so many files or bytes.
const FILES_MAX: usize = 2_000;
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// Only the lines of Python with one of these words can name other code.
const SIGNS_IN_PYTHON: [&str; 4] = ["import", "config_name", ".sh", ".py"];

/// The command, or one file.
pub(in crate::client::inference) struct Code {
    /// For the user.
    pub(super) name: String,
    pub(super) language: Language,
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Language {
    Python,
    Shell,
    Yaml,
}

impl Code {
    pub(super) fn of_command(command: &[OsString]) -> Self {
        let text = command.join(" ".as_ref()).to_string_lossy().into_owned();
        Self { name: "the command".into(), language: Language::Shell, text }
    }

    /// Its lines that are no comments, each with its number.
    pub(super) fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = (1..).zip(self.text.lines().map(str::trim));
        lines.filter(|(_, line)| !line.starts_with('#'))
    }

    /// Where one of its lines is, for the user.
    pub(super) fn place(&self, line: usize) -> String {
        match self.text.trim_end().contains('\n') {
            true => format!("{} line {line}", self.name),
            false => self.name.clone(),
        }
    }

    /// The words that may be paths or modules.
    pub(super) fn words(&self) -> impl Iterator<Item = &str> {
        let mut is_in_import = false;
        let lines = self.lines().map(|(_, line)| line).filter(move |line| {
            let continues_import = is_in_import;
            is_in_import = (is_in_import || line.contains("import (")) && !line.contains(')');
            self.language != Language::Python
                || continues_import
                || SIGNS_IN_PYTHON.iter().any(|sign| line.contains(sign))
        });
        lines.flat_map(words).filter(|word| !word.is_empty())
    }
}

pub(super) fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|sign: char| !sign.is_alphanumeric() && !"_-./~$".contains(sign))
}

/// The code of a command, beginning with the command itself.
pub(super) fn find(command: &[OsString], project: &Project, scan: &Scan) -> Vec<Code> {
    let mut search = Search { project, scan, by_name: by_name(scan), seen: BTreeSet::new() };
    let first = Code::of_command(command);
    let mut open: VecDeque<PathBuf> = search.named_by(&first).into();
    let mut found = vec![first];

    let mut bytes = 0;
    while let Some(path) = open.pop_front() {
        let text = read(&project.root.join(&path));
        bytes += text.len();
        if let Some(language) = language(&path, &text) {
            let code = Code { name: path.display().to_string(), language, text };
            open.extend(search.named_by(&code));
            found.push(code);
        }
        if found.len() > FILES_MAX || bytes > BYTES_MAX {
            break;
        }
    }
    found
}

struct Search<'a> {
    project: &'a Project,
    scan: &'a Scan,
    /// The files that nothing has named yet, by the word that would name them.
    by_name: BTreeMap<&'a str, Vec<&'a str>>,
    seen: BTreeSet<PathBuf>,
}

impl<'a> Search<'a> {
    /// The new files that some code names, from the top of the project.
    fn named_by(&mut self, code: &Code) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for word in code.words() {
            if code.language == Language::Shell
                && let Some(path) = self.at_path(word)
            {
                files.push(path);
                continue;
            }
            let file_name = word.rsplit('/').next();
            for name in word.split(['/', '.']).chain(file_name) {
                files.extend(self.take(name).into_iter().map(PathBuf::from));
            }
        }
        files.retain(|file| self.seen.insert(file.clone()));
        files
    }

    /// The files with a name that nothing has named before. A name that ends in a variable, such as
    /// `main_$STAGE`, stands for all names with its start.
    fn take(&mut self, name: &str) -> Vec<&'a str> {
        match name.split_once('$') {
            Some(("", _)) => Vec::new(),
            Some((start, _)) => {
                let matching = self.by_name.extract_if(.., |other, _| other.starts_with(start));
                matching.flat_map(|(_, files)| files).collect()
            }
            None => self.by_name.remove(name).unwrap_or_default(),
        }
    }

    /// The script at a path from the folder of the command, if it is sent.
    fn at_path(&self, word: &str) -> Option<PathBuf> {
        let path = normalized(&self.project.folder.join(word));
        let may_be_script = path.extension().is_none() || language(&path, "").is_some();
        let is_sent = may_be_script && self.scan.has(path.as_os_str().as_encoded_bytes());
        (is_sent && self.project.root.join(&path).is_file()).then_some(path)
    }
}

/// Modules and configurations are named without their extension, and packages by their folder.
fn by_name(scan: &Scan) -> BTreeMap<&str, Vec<&str>> {
    let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for path in scan.files().filter_map(|path| str::from_utf8(path).ok()) {
        let mut parts = path.rsplit('/');
        let file_name = parts.next().unwrap_or_default();
        let name = match file_name.rsplit_once('.') {
            Some(("__init__" | "__main__", "py")) => parts.next(),
            Some((stem, "py" | "yaml" | "yml")) => Some(stem),
            Some((_, "sh" | "bash")) => Some(file_name),
            _ => (file_name == "Makefile").then_some("make"),
        };
        if let Some(name) = name {
            files.entry(name).or_default().push(path);
        }
    }
    files
}

fn language(path: &Path, text: &str) -> Option<Language> {
    let interpreter = text.lines().next().filter(|line| line.starts_with("#!"));
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("py") => Some(Language::Python),
        Some("yaml" | "yml") => Some(Language::Yaml),
        Some("sh" | "bash" | "sbatch" | "slurm") => Some(Language::Shell),
        _ if path.ends_with("Makefile") => Some(Language::Shell),
        _ if interpreter?.contains("python") => Some(Language::Python),
        _ => Some(Language::Shell),
    }
}
