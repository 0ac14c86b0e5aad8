//! Finds the files that a task has written beside its results. Its user is told of them, and its
//! node does not count them as delivered.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::FileType;
use serde_bytes::ByteBuf;

use super::changes::Change;
use super::task_files::TaskFiles;
use super::task_folders::walk;
use super::work_folder::WorkFolder;
use crate::fs::walk::Walk;
use crate::model::files::{ancestors, is_in_or_at, split};
use crate::model::shell_command::ShellCommand;
use crate::model::task::TaskId;
use crate::model::text::{escape_glob, is_printable, printable_bytes};

/// Most files and folders that are looked at.
const SEEN_MAX: usize = 1_000_000;

impl WorkFolder {
    /// The files that the task has written, or the topmost folders with them, relative to where it
    /// has started. Those of folders end with `/`. One more than are named, if there are so many.
    /// Those that go furthest up come first, so the first one shows which folder contains all.
    /// `is_result` gets paths from the topmost folder, and says which to leave out.
    pub(crate) fn written(&self, is_result: &dyn Fn(&[u8]) -> bool) -> Vec<ByteBuf> {
        // A folder that cannot be searched to its end counts as written, because its node would
        // otherwise give up files that nobody has seen.
        let everything = || vec![self.seen_from_start(b".", "/").1];
        let _paused = self.pause_changes();
        let Ok(mut walk) = Walk::new(&self.top.folder, b"") else { return everything() };

        let mut named = BTreeSet::new();
        for seen in 0.. {
            let Some(visited) = walk.next() else { break };
            if seen >= SEEN_MAX {
                return everything();
            }
            let Ok(visited) = visited else { continue };
            if self.changes.is_minor(&visited.path) || is_result(&visited.path) {
                continue;
            }
            let Ok(about) = visited.stat() else { continue };

            let file_type = FileType::from_raw_mode(about.st_mode);
            let is_written = match (self.changes.of(&visited.path, &about), file_type) {
                (Change::Shared | Change::ByProduct, _) => false,
                (_, FileType::Directory) => walk.enter(&visited).is_err(),
                (change, _) => change == Change::Written && file_type == FileType::RegularFile,
            };
            if !is_written {
                continue;
            }

            let topmost = self.topmost_named(&visited.path);
            let is_folder = topmost != visited.path || file_type == FileType::Directory;
            named.insert(self.seen_from_start(topmost, if is_folder { "/" } else { "" }));
            if named.len() > WrittenFiles::NAMED_MAX + 1 {
                named.pop_last();
            }
            walk.leave(topmost);
        }
        named.into_iter().map(|(_, path)| path).collect()
    }

    /// The topmost folder above a path that does not contain the start, or else the path itself.
    fn topmost_named<'a>(&self, path: &'a [u8]) -> &'a [u8] {
        ancestors(path).find(|above| is_in_or_at(&self.start, split(above).0)).unwrap_or(path)
    }

    /// A path in the start or in a folder above it, with the number of folders that it goes up.
    fn seen_from_start(&self, path: &[u8], end: &str) -> (Reverse<usize>, ByteBuf) {
        let (folder, name) = split(path);
        let up = ancestors(&self.start).count() - ancestors(folder).count();
        (Reverse(up), ["../".repeat(up).as_bytes(), name, end.as_bytes()].concat().into())
    }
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
    /// Most paths that are named.
    pub(crate) const NAMED_MAX: usize = 5;

    /// Names the paths for the job's user, and says how to get them. `None` if there are none.
    pub(crate) fn message(&self) -> Option<String> {
        let Self { job, paths, is_sample, has_out } = self;
        if paths.is_empty() {
            return None;
        }
        let names: Vec<_> =
            paths.iter().take(Self::NAMED_MAX).map(|it| printable_bytes(it)).collect();
        let more = if paths.len() > Self::NAMED_MAX { " and more" } else { "" };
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
