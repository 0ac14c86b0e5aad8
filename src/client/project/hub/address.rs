//! Parses `hf://[datasets/]ORG/NAME[@REVISION][/PATH]`, and groups addresses by their repository.

use std::path::Path;

use serde::Serialize;

use crate::client::Error;
use crate::client::job::JobOptions;
use crate::model::files::is_path;
use crate::model::text::printable;

const SCHEME: &str = "hf://";

/// The revision of an address that names none.
pub(super) const MAIN: &str = "main";

/// What a job wants of one repository. `fetch.py` gets it as JSON.
#[derive(Debug, Serialize)]
pub(super) struct Repository {
    /// The addresses as the user has written them, with commas between them.
    #[serde(skip)]
    named: String,
    pub(super) name: String,
    /// What the Hub is asked for, in this order.
    kinds: &'static [&'static str],
    revision: String,
    /// Files, folders or patterns. An empty path means the whole repository.
    paths: Vec<String>,
    /// Whether only the project has named it, so that the user's token is not used.
    pub(super) is_public: bool,
}

impl Repository {
    fn parse(address: &str, is_public: bool) -> Result<Self, Error> {
        let refuse = |why| Error::usage(format!("--data {}: {why}", printable(address)));
        let rest = address.strip_prefix(SCHEME).unwrap_or(address).trim_end_matches('/');
        let (kinds, rest): (&[&str], _) = match rest.split_once('/') {
            Some(("datasets", rest)) => (&["dataset"], rest),
            Some(("models", rest)) => (&["model"], rest),
            Some(("buckets" | "spaces", _)) => return Err(refuse("name a model or a data set")),
            _ => (&["model", "dataset"], rest),
        };
        let (name, revision, path) = match rest.split_once('@') {
            // A later `@` is in the name of a file.
            Some((name, rest)) if name.matches('/').count() < 2 => {
                // Such as `refs/pr/1`.
                let names = if rest.starts_with("refs/") { 3 } else { 1 };
                let (revision, path) = split_after(rest, names);
                (name, revision.replace("%2F", "/"), path)
            }
            _ => {
                let (name, path) = split_after(rest, 2);
                (name, MAIN.to_owned(), path)
            }
        };
        let is_valid = |text: &str| is_path(text.as_bytes());
        if !is_valid(name) || !is_valid(&revision) || !path.is_empty() && !is_valid(path) {
            return Err(refuse(
                "write hf://ORG/NAME, hf://ORG/NAME@REVISION or hf://ORG/NAME/FILE",
            ));
        }
        let (named, paths) = (printable(address), vec![path.to_owned()]);
        Ok(Self { named, name: name.to_owned(), kinds, revision, paths, is_public })
    }

    pub(super) fn named(&self) -> &str {
        &self.named
    }

    /// An error about this repository.
    pub(super) fn refuse(&self, why: &str) -> Error {
        Error::usage(format!("--data {}: {}", self.named, printable(why)))
    }

    /// The address of one of its files.
    pub(super) fn address_of(&self, file: &str) -> String {
        let revision = match self.revision.as_str() {
            MAIN => String::new(),
            other if other.starts_with("refs/") => format!("@{other}"),
            other => format!("@{}", other.replace('/', "%2F")),
        };
        format!("{SCHEME}{}{revision}/{file}", self.name)
    }

    fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && self.kinds.first() == other.kinds.first()
    }

    /// Adds a later address of the same repository. One that the user has typed replaces those of
    /// the project, which come first.
    fn add(&mut self, later: Self) -> Result<(), Error> {
        if self.is_public && !later.is_public {
            *self = later;
        } else if self.revision != later.revision {
            return Err(later.refuse("a job gets one revision of a repository; name only one"));
        } else if later.paths.iter().any(|path| !self.paths.contains(path)) {
            self.named = format!("{},{}", self.named, later.named);
            self.paths.extend(later.paths);
        }
        Ok(())
    }
}

/// The first names of a path, and the rest.
fn split_after(path: &str, names: usize) -> (&str, &str) {
    match path.match_indices('/').nth(names - 1) {
        Some((at, _)) => (&path[..at], &path[at + 1..]),
        None => (path, ""),
    }
}

/// Takes the addresses of Hugging Face out of a job's `--data`.
pub(super) fn take(options: &mut JobOptions) -> Result<Vec<Repository>, Error> {
    let is_of_hub = |path: &Path| path.to_string_lossy().starts_with(SCHEME);
    let mut all: Vec<Repository> = Vec::new();
    for value in options.data.extract_if(.., |path| is_of_hub(path)) {
        let value = value.to_string_lossy().into_owned();
        let is_public = options.named_by_project.contains(&value);
        // `gpuvine show` prints the addresses of one repository as one value.
        for rest in value[SCHEME.len()..].split(&format!(",{SCHEME}")) {
            let repository = Repository::parse(&format!("{SCHEME}{rest}"), is_public)?;
            match all.iter_mut().find(|other| other.is_same(&repository)) {
                Some(other) => other.add(repository)?,
                None => all.push(repository),
            }
        }
    }
    Ok(all)
}
