//! Remembers what the last submission from a directory has told its user, so that the next one
//! prints only what has changed.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::{env, fs};

use super::cache::Cache;
use crate::best_effort;
use crate::content::hash;

/// The facts of the last submission and of this one. Only their hashes are kept, because a fact may
/// contain the value of a variable.
pub(crate) struct News {
    file: Option<PathBuf>,
    previous: BTreeSet<String>,
    current: BTreeSet<String>,
}

impl News {
    /// Reads the facts of the current directory. If that fails, every fact is news.
    pub(crate) fn load() -> Self {
        let name = env::current_dir().map(|path| hash(path.as_os_str().as_bytes()).to_string());
        let file = Cache::News.folder().zip(name.ok()).map(|(folder, name)| folder.join(name));
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        let previous = text.lines().map(str::to_owned).collect();
        Self { file, previous, current: BTreeSet::new() }
    }

    /// Adds a fact of this submission. Returns whether the last submission lacked it.
    pub(crate) fn insert(&mut self, fact: &str) -> bool {
        let fact = hash(fact.as_bytes()).to_string();
        let is_new = !self.previous.contains(&fact);
        self.current.insert(fact);
        is_new
    }

    /// Stores the facts if they have changed. Errors are ignored: a missing or partly written file
    /// only makes the next submission print more.
    pub(crate) fn save(&self) {
        if self.current != self.previous
            && let Some(file) = &self.file
            && let Some(folder) = file.parent()
            && Cache::News.create_and_prune(folder).is_ok()
        {
            let lines: Vec<&str> = self.current.iter().map(String::as_str).collect();
            best_effort::write(file, lines.join("\n"));
        }
    }
}
