//! Finds the files of a project that a command may run or read, by their names in its text.
//!
//! The search begins with the command, and follows scripts, imports and configurations. A module
//! counts wherever its name is imported, so the search may find too much.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::client::project::packages::read;
use crate::client::project::{Project, Scan};
use crate::fs::kinds::is_among;
use crate::fs::lexical::normalized;

/// The search ends after so many files or bytes.
const FILES_MAX: usize = 2_000;
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// A larger file with the format of a configuration is data.
const SETTINGS_MAX: usize = 256 * 1024;

/// Only the lines of Python with one of these words can name other code.
const SIGNS_IN_PYTHON: [&str; 9] =
    ["import", "config_name", ".sh", ".py", ".yaml", ".yml", ".json", ".toml", ".ini"];

const OF_SETTINGS: &str = "cfg conf data gin ini json jsonnet toml";
const OF_SOURCES: &str = "c cc cpp cu cuh f90 go h hpp java jl js lua m mjs pl r rb rs ts";

/// Programs that build such sources, and programs that run them.
const BUILDERS: &str = "bazel cargo cmake g++ gcc gmake go gradle just make mvn ninja nvcc";
const INTERPRETERS: &str =
    "Rscript bun deno java julia lua luajit matlab node npm npx octave perl ruby";

/// The command, or one file.
pub(in crate::client::inference) struct Code {
    /// For the user. That of a file is its path from the top of the project.
    pub(super) name: String,
    pub(super) language: Language,
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Language {
    Python,
    Shell,
    Yaml,
    /// Another format of configurations.
    Settings,
    /// Another programming language.
    Source,
}

impl Code {
    pub(super) fn of_command(command: &[OsString]) -> Self {
        let text = command.join(" ".as_ref()).to_string_lossy().into_owned();
        Self { name: "the command".into(), language: Language::Shell, text }
    }

    /// `None` if the file is neither code nor a configuration. Blocks.
    pub(super) fn read(root: &Path, path: &Path) -> Option<Self> {
        let text = read(&root.join(path));
        let language = language(path, &text)?;
        let is_data = language == Language::Settings && text.len() > SETTINGS_MAX;
        (!is_data).then(|| Self { name: path.display().to_string(), language, text })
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

    /// Whether a line for a shell starts a compiled program of the project, or a tool of another
    /// language than Python. Blocks.
    pub(super) fn runs_program(&self, project: &Project) -> bool {
        let is_compiled = |word: &str| {
            let path = normalized(&project.root.join(&project.folder).join(word));
            word.contains('/')
                && path.starts_with(&project.root)
                && is_program(&path)
                && !is_script(&path)
        };
        let starts_tool = self.builds() || self.starts(INTERPRETERS);
        starts_tool || self.language == Language::Shell && self.words().any(is_compiled)
    }

    /// Whether a line for a shell builds programs. Those of the user's machine may not fit a node.
    pub(super) fn builds(&self) -> bool {
        self.starts(BUILDERS)
    }

    fn starts(&self, programs: &str) -> bool {
        let parts = self.lines().flat_map(|(_, line)| line.split([';', '&', '|', '@']));
        let mut started = parts.filter_map(|part| {
            let mut words = part.split_whitespace();
            words.find(|word| !word.contains('=') && !is_among(word.as_bytes(), "bash sh -c"))
        });
        self.language == Language::Shell
            && started.any(|word| programs.split_whitespace().any(|known| known == word))
    }
}

pub(super) fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|sign: char| !sign.is_alphanumeric() && !"_-./~$".contains(sign))
}

pub(super) fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o100 != 0)
}

fn is_script(path: &Path) -> bool {
    let mut start = [0; 2];
    let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut start));
    path.extension().is_some_and(|end| end == "sh" || end == "py")
        || read.is_ok() && &start == b"#!"
}

pub(super) fn is_configuration(path: &Path) -> bool {
    matches!(language(path, ""), Some(Language::Yaml | Language::Settings))
}

/// A search through the files that a job is sent.
pub(super) struct Search<'a> {
    project: &'a Project,
    scan: &'a Scan,
    /// The files that nothing has named yet, by the word that would name them.
    by_name: BTreeMap<&'a str, Vec<&'a str>>,
    /// The sources in other languages, until something runs a program.
    sources: Vec<&'a str>,
    seen: BTreeSet<PathBuf>,
    /// The files that were named, but not read yet.
    pub(super) open: VecDeque<PathBuf>,
}

impl<'a> Search<'a> {
    pub(super) fn new(command: &Code, project: &'a Project, scan: &'a Scan) -> Self {
        let (by_name, sources) = by_name(scan);
        let seen = BTreeSet::new();
        let open = VecDeque::new();
        let mut search = Self { project, scan, by_name, sources, seen, open };
        search.follow(command);
        search
    }

    /// Reads the files that the command names, and those that they name. Blocks.
    pub(super) fn finish(mut self) -> Vec<Code> {
        let mut found = Vec::new();
        let mut bytes = 0;
        while found.len() < FILES_MAX
            && bytes < BYTES_MAX
            && let Some(path) = self.open.pop_front()
        {
            if let Some(code) = Code::read(&self.project.root, &path) {
                bytes += code.text.len();
                self.follow(&code);
                found.push(code);
            }
        }
        found
    }

    /// Notes the new files that some code names.
    fn follow(&mut self, code: &Code) {
        let mut files = Vec::new();
        let names_code = !matches!(code.language, Language::Settings | Language::Source);
        for word in code.words().filter(|_| names_code) {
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
        if !self.sources.is_empty() && code.runs_program(self.project) {
            files.extend(self.sources.drain(..).map(PathBuf::from));
        }
        self.open.extend(files.into_iter().filter(|file| self.seen.insert(file.clone())));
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

    /// The script or configuration at a path from the folder of the command, if it is sent.
    fn at_path(&self, word: &str) -> Option<PathBuf> {
        let path = normalized(&self.project.folder.join(word));
        let may_be_script = path.extension().is_none() || language(&path, "").is_some();
        let is_sent = may_be_script && self.scan.has(path.as_os_str().as_encoded_bytes());
        (is_sent && self.project.root.join(&path).is_file()).then_some(path)
    }
}

/// Modules and Hydra's configurations are named without their extension, and packages by their
/// folder. The sources in other languages are returned separately.
fn by_name(scan: &Scan) -> (BTreeMap<&str, Vec<&str>>, Vec<&str>) {
    let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut sources = Vec::new();
    for path in scan.files().filter_map(|path| str::from_utf8(path).ok()) {
        let mut parts = path.rsplit('/');
        let file_name = parts.next().unwrap_or_default();
        let name = match file_name.rsplit_once('.') {
            Some(("__init__" | "__main__", "py")) => parts.next(),
            Some((stem, "py" | "yaml" | "yml")) => Some(stem),
            Some((_, "sh" | "bash" | "ini" | "json" | "toml")) => Some(file_name),
            Some((_, extension)) if is_among(extension.as_bytes(), OF_SOURCES) => {
                sources.push(path);
                None
            }
            _ => (file_name == "Makefile").then_some("make"),
        };
        if let Some(name) = name {
            files.entry(name).or_default().push(path);
        }
    }
    (files, sources)
}

fn language(path: &Path, text: &str) -> Option<Language> {
    let interpreter = text.lines().next().filter(|line| line.starts_with("#!"));
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("py") => Some(Language::Python),
        Some("yaml" | "yml") => Some(Language::Yaml),
        Some("sh" | "bash" | "sbatch" | "slurm") => Some(Language::Shell),
        Some(other) if is_among(other.as_bytes(), OF_SETTINGS) => Some(Language::Settings),
        Some(other) if is_among(other.as_bytes(), OF_SOURCES) => Some(Language::Source),
        _ if path.ends_with("Makefile") => Some(Language::Shell),
        _ if interpreter?.contains("python") => Some(Language::Python),
        _ => Some(Language::Shell),
    }
}
