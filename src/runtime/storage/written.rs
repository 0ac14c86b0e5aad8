//! Finds the files that a task has written beside its results. Its user is told of them, and its
//! node does not count them as delivered.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::{AtFlags, Dir, FileType, statat};
use serde_bytes::ByteBuf;

use super::copies::{Copies, DEPTH_MAX, GIT};
use super::task_files::TaskFiles;
use super::task_folders::walk;
use super::work_folder::WorkFolder;
use crate::fs::below::open_below;
use crate::fs::stamp::UNFINISHED;
use crate::model::files::{is_in_or_at, join};
use crate::model::shell_command::ShellCommand;
use crate::model::task::TaskId;
use crate::model::text::{escape_glob, is_printable, printable_bytes};
use crate::runtime::environment::team::HOST_FILE;

/// Most paths that are named.
const NAMED_MAX: usize = 5;

/// Most files and folders that are looked at.
const SEEN_MAX: usize = 1_000_000;

/// The caches that tools write into a project.
const TOOL_CACHES: [&[u8]; 5] =
    [b"__pycache__", b".ipynb_checkpoints", b".mypy_cache", b".pytest_cache", b".ruff_cache"];

/// How the files with the outcomes of Python calls begin. The Python package fetches them itself.
const CALL_OUTCOME: &[u8] = b".call-result-";

struct Search<'a> {
    task: &'a WorkFolder,
    is_result: &'a dyn Fn(&[u8]) -> bool,
    seen: usize,
    /// The first paths, each with the number of folders that it goes up.
    found: BTreeSet<(Reverse<usize>, ByteBuf)>,
}

impl WorkFolder {
    /// The files that the task has written, or the topmost folders with them, relative to where it
    /// has started. Those of folders end with `/`. One more than are named, if there are so many.
    /// Those that go furthest up come first, so the first one shows which folder contains all.
    /// `is_result` gets paths from the topmost folder, and says which to leave out.
    pub(crate) fn written(&self, is_result: &dyn Fn(&[u8]) -> bool) -> Vec<ByteBuf> {
        let mut search = Search { task: self, is_result, seen: 0, found: BTreeSet::new() };
        search.look(&self.top.folder, b"", 0);
        search.found.into_iter().map(|(_, path)| path).collect()
    }
}

impl Search<'_> {
    /// Whether the task has written a file in this folder. Names what has one, if the task has
    /// started in the folder or below it. A folder that cannot be searched to its end counts as
    /// written, because its node would otherwise give up files that nobody has seen.
    fn look(&mut self, folder: &OwnedFd, path: &[u8], depth: usize) -> bool {
        let Ok(entries) = Dir::read_from(folder) else { return self.add(path, b"./") };
        for entry in entries.flatten() {
            let name = entry.file_name().to_bytes();
            self.seen += 1;
            if self.seen > SEEN_MAX {
                return self.add(path, b"./");
            }
            let inside = join(path, name);
            let is_host_file = self.task.copies.is_none() && inside == HOST_FILE.as_bytes();
            if matches!(name, b"." | b"..")
                || is_host_file
                || is_by_product(name)
                || (self.is_result)(&inside)
            {
                continue;
            }
            let Ok(about) = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
            let is_unchanged = |copies: &Copies| copies.has_unchanged(&inside, &about);
            let (is_written, end) = match FileType::from_raw_mode(about.st_mode) {
                FileType::Directory => {
                    let open = open_below(folder, name).ok().filter(|_| depth < DEPTH_MAX);
                    (open.is_none_or(|open| self.look(&open, &inside, depth + 1)), "/")
                }
                FileType::RegularFile => (!self.task.copies.as_ref().is_some_and(is_unchanged), ""),
                _ => continue,
            };
            if is_written && self.add(path, &[name, end.as_bytes()].concat()) {
                return true;
            }
        }
        false
    }

    /// Names an entry of a folder. Returns true if a folder above is to be named instead.
    fn add(&mut self, folder: &[u8], name: &[u8]) -> bool {
        let start = self.task.start.as_slice();
        if !is_in_or_at(start, folder) {
            return true;
        }
        let below = start[folder.len()..].split(|byte| *byte == b'/');
        let up = below.filter(|name| !name.is_empty()).count();
        self.found.insert((Reverse(up), ["../".repeat(up).as_bytes(), name].concat().into()));
        if self.found.len() > NAMED_MAX + 1 {
            self.found.pop_last();
        }
        false
    }
}

/// Whether git, a tool or gpuvine has written the file or folder with this name for its own use.
fn is_by_product(name: &[u8]) -> bool {
    name == GIT
        || TOOL_CACHES.contains(&name)
        || name.ends_with(b".egg-info")
        || name.starts_with(UNFINISHED)
        || name.starts_with(CALL_OUTCOME)
}

/// What a job has written beside its results.
#[derive(Default)]
pub(crate) struct WrittenFiles<'a> {
    pub(crate) job: &'a str,
    /// See [`WorkFolder::written`].
    pub(crate) paths: Vec<ByteBuf>,
    /// Whether other tasks of the job may have written further paths.
    pub(crate) is_sample: bool,
    pub(crate) has_out: bool,
}

impl WrittenFiles<'_> {
    /// Names the paths for the job's user, and says how to get them. `None` if there are none.
    pub(crate) fn message(&self) -> Option<String> {
        let Self { job, paths, is_sample, has_out } = self;
        if paths.is_empty() {
            return None;
        }
        let names: Vec<_> = paths.iter().take(NAMED_MAX).map(|it| printable_bytes(it)).collect();
        let more = if paths.len() > NAMED_MAX { " and more" } else { "" };
        let each: Option<Vec<String>> = paths.iter().map(|path| out_option(path)).collect();
        let options = match each.filter(|_| more.is_empty() && !is_sample) {
            Some(each) => each.join(" "),
            None => format!("--out {}", folder_with(paths)),
        };
        let (all, also) = if *has_out { (" --all", " also") } else { ("", "") };
        Some(format!(
            "the job has written {}{more} on its node; to get the files: gpuvine pull {job}{all} \
             (or next time{also}: {options})",
            names.join(", "),
        ))
    }
}

/// The option that brings this path, for a shell. `None` if its name cannot be printed.
fn out_option(path: &[u8]) -> Option<String> {
    let path = str::from_utf8(path).ok().filter(|path| is_printable(path))?;
    // Otherwise it would be taken for an option.
    let here = if path.starts_with('-') { "./" } else { "" };
    let pattern = format!("{here}{}", escape_glob(path.trim_end_matches('/')));
    Some(ShellCommand::new("--out").arg(pattern).to_string())
}

/// The folder that contains all of these paths: `.`, `..`, or one further up.
fn folder_with(paths: &[ByteBuf]) -> String {
    let up =
        |path: &ByteBuf| path.split(|byte| *byte == b'/').take_while(|it| *it == b"..").count();
    match paths.iter().map(up).max() {
        None | Some(0) => ".".into(),
        Some(up) => vec![".."; up].join("/"),
    }
}

impl TaskFiles {
    /// Whether a task has left a file. True if that cannot be told. Blocks.
    pub(crate) fn has_written(&self, task: TaskId) -> bool {
        let mut has_file = false;
        let work = self.work(task);
        walk(&work, |found| has_file |= !found.is_dir() || found.mode() & 0o500 != 0o500);
        has_file || work.exists() && work.read_dir().is_err()
    }
}
