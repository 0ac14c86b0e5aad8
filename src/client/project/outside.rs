//! Gives paths outside of the project their places in a job (`model/outside.rs`).

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::{Project, shared_folders};
use crate::client::Error;
use crate::client::job::JobOptions;
use crate::content::hash;
use crate::fs::kinds::extension;
use crate::fs::lexical::normalized;
use crate::model::compat::task::OutsidePath;
use crate::model::outside::OUTSIDE;
use crate::model::results::literal;
use crate::model::text::printable;
use crate::runtime::names_path;

/// The folder of the job that has a path of this machine as its only entry.
pub(in crate::client) fn folder_for(path: &Path) -> PathBuf {
    let parent = hash(path.parent().unwrap_or(path).as_os_str().as_bytes()).to_string();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    Path::new(OUTSIDE).join(format!("{}-{name}", &parent[..8]))
}

/// Where the job has a path of this machine.
pub(in crate::client) fn place_for(path: &Path) -> PathBuf {
    folder_for(path).join(path.file_name().unwrap_or_default())
}

/// A value of `--out` that is not in the project.
pub(crate) struct OutsideResult {
    /// The absolute path of its part before the first wildcard.
    path: PathBuf,
    /// That part as it was typed, and the rest.
    spelling: String,
    wildcards: String,
}

impl OutsideResult {
    /// `None` if the value is in the project with this root, or contains the project. The command
    /// starts in its `folder`.
    pub(crate) fn of(named: &str, root: &Path, folder: &Path) -> Option<Self> {
        let fixed = literal(named);
        let path = match (Path::new(fixed).strip_prefix("~"), std::env::home_dir()) {
            (Ok(inside), Some(home)) if fixed.starts_with("~/") => normalized(&home.join(inside)),
            _ => normalized(&root.join(folder).join(fixed)),
        };
        let name = path.file_name()?.to_str()?;
        if path.starts_with(root) || root.starts_with(&path) || literal(name) != name {
            return None;
        }

        let spelling = fixed.trim_end_matches('/').to_owned();
        Some(Self { path, spelling, wildcards: named[fixed.len()..].to_owned() })
    }

    /// Its pattern from the top of the project.
    pub(crate) fn pattern(&self) -> String {
        format!("{}{}", place_for(&self.path).display(), self.wildcards.trim_end_matches('/'))
    }

    /// Checks the path, and links to it in the project. Returns what the node has to know.
    fn prepare(&self, project: &Project, options: &JobOptions) -> Result<OutsidePath, Error> {
        let refuse =
            |why: &str| Error::usage(format!("--out {}: {why}", printable(&self.spelling)));
        let is_shared = shared_folders();
        let real = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());
        if is_shared(&real) || project.root.starts_with(&real) {
            let why = "it belongs to the system, or has private files such as a home";
            return Err(refuse(why).hint("name the directory with your results"));
        }

        let mut words = options.command.iter().chain(&options.env);
        let is_in_command = words.any(|word| names_path(word.as_bytes(), self.spelling.as_bytes()));
        let has_extension =
            extension(real.as_os_str().as_bytes()).first().is_some_and(u8::is_ascii_alphabetic);
        let is_file = real.metadata().map_or(has_extension, |found| !found.is_dir());
        let parent = self.path.parent().unwrap_or(&self.path);
        // A node can only mount a folder, or replace a path in the command.
        let mut shown = (place_for(&self.path), self.path.as_path(), self.spelling.clone());
        if is_file && !is_in_command {
            if is_shared(parent) || project.root.starts_with(parent) {
                let why =
                    "the command does not name this file, and the job cannot get its directory";
                return Err(
                    refuse(why).hint("let the job write the file into a directory of its own")
                );
            }
            shown = (folder_for(&self.path), parent, String::new());
        }

        if !options.is_explained {
            let created = if is_file || is_in_command { parent } else { &self.path };
            let linked = fs::create_dir_all(created).and_then(|()| link(&project.root, &self.path));
            linked.map_err(|error| refuse(&format!("cannot write there: {error}")))?;
        }
        let (place, path, spelling) = shown;
        Ok(OutsidePath {
            place: place.to_string_lossy().into_owned(),
            path: path.to_string_lossy().into_owned(),
            spelling,
        })
    }
}

/// Prepares those of these values of `--out` that are outside of the project.
pub(in crate::client) fn prepare_results(
    named: &[String],
    project: &Project,
    options: &JobOptions,
) -> Result<Vec<OutsidePath>, Error> {
    let outside =
        named.iter().filter_map(|named| OutsideResult::of(named, &project.root, &project.folder));
    outside.map(|result| result.prepare(project, options)).collect()
}

/// Makes the link through which the results at a path arrive. git does not list it.
pub(super) fn link(root: &Path, path: &Path) -> io::Result<()> {
    let folder = root.join(OUTSIDE);
    fs::create_dir_all(&folder)?;
    // A cloned project may have links with these names.
    if folder.is_symlink() {
        return Err(io::Error::other(format!("{} is a link: remove it", folder.display())));
    }
    if let Ok(mut rules) = fs::File::create_new(folder.join(".gitignore")) {
        io::Write::write_all(&mut rules, b"*\n")?;
    }

    let link = root.join(folder_for(path));
    let parent = path.parent().unwrap_or(path);
    let is_right = || fs::read_link(&link).is_ok_and(|target| target == parent);
    if !is_right() && link.is_symlink() {
        fs::remove_file(&link)?;
    }
    // Another submission may be making the same link.
    symlink(parent, &link).or_else(|error| if is_right() { Ok(()) } else { Err(error) })
}
