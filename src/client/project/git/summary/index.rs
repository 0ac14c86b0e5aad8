//! The index of a summary, and the trees and file contents that git needs to compare with it.
//!
//! An unchanged file has the time and the size that it will have in the job, so git reads it only
//! after the job has written it. A file that is not sent looks as it is in `HEAD`, and is marked
//! "assume unchanged". So is a file whose content git does not compare with `HEAD` on the user's
//! machine, because the user has marked it, or because a filter such as Git LFS converts it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use ignore::gitignore::Gitignore;

use super::{Git, Sent};
use crate::client::project::git::{GitError, ignore_file};
use crate::content::edits::{FileState, unmarked};
use crate::fs::stamp::SECOND;

/// Most bytes of the committed and staged contents of all files.
pub(super) const CONTENTS_MAX: u64 = 16 * 1024 * 1024;

/// Most unchanged files without contents that are declared binary.
const BINARY_MAX: usize = 10_000;

/// The mode of a submodule.
const SUBMODULE: &str = "160000";

const STATUS: [&str; 6] =
    ["status", "--porcelain", "-z", "--no-renames", "-uno", "--ignore-submodules=dirty"];

/// One version of a file in a tree or in the index.
#[derive(Clone, Copy)]
struct Version<'a> {
    mode: &'a str,
    object: &'a str,
    /// Not 0 during a conflict.
    stage: &'a str,
}

/// What git knows about one path.
#[derive(Default)]
struct Tracked<'a> {
    committed: Option<Version<'a>>,
    staged: Vec<Version<'a>>,
    /// The two letters of `git status`. `None` if the file is unchanged.
    status: Option<&'a [u8]>,
}

#[derive(Default)]
pub(super) struct Index {
    /// The input of `git update-index --index-info`.
    entries: Vec<u8>,
    /// Paths that each end with a zero: those to mark, and those of `git add --intent-to-add`.
    unchanged: Vec<u8>,
    intended: Vec<u8>,
    /// The unchanged files that are sent.
    states: HashMap<Vec<u8>, FileState>,
    /// Trees and file contents.
    pub(super) objects: BTreeSet<String>,
    /// Changed files whose earlier content is too large, or missing from a partial clone.
    pub(super) without_content: BTreeSet<Vec<u8>>,
    /// The same for unchanged files, which the job may change.
    unchanged_without_content: Vec<Vec<u8>>,
}

impl Index {
    pub(super) async fn read(
        git: &Git<'_>,
        head: Option<&str>,
        sent: &Sent<'_>,
    ) -> Result<Self, GitError> {
        let tree = async {
            let Some(head) = head else { return Ok((None, Vec::new())) };
            let top = git.text(&["rev-parse", &format!("{head}^{{tree}}")]).await?;
            Ok((Some(top), git.ask(&["ls-tree", "-r", "-t", "-z", head], &[]).await?))
        };
        let staged = git.ask(&["ls-files", "--stage", "-z"], &[]);
        let ((top, tree), staged, status) = tokio::try_join!(tree, staged, git.ask(&STATUS, &[]))?;
        let mut index = Self { objects: top.into_iter().collect(), ..Self::default() };
        let mut files: BTreeMap<&[u8], Tracked<'_>> = BTreeMap::new();
        for ([mode, kind, object], path) in records(&tree) {
            let version = Version { mode, object, stage: "0" };
            match kind {
                "tree" => _ = index.objects.insert(object.to_owned()),
                _ => files.entry(path).or_default().committed = Some(version),
            }
        }
        for ([mode, object, stage], path) in records(&staged) {
            files.entry(path).or_default().staged.push(Version { mode, object, stage });
        }
        for (letters, path) in
            status.split(|byte| *byte == 0).filter_map(|it| it.split_at_checked(3))
        {
            files.entry(path).or_default().status = letters.get(..2);
        }
        let mut visible = Visible { sent, rules: HashMap::new() };
        let mut contents = Vec::new();
        for (path, file) in &files {
            let needed = index.add(path, file, &mut visible);
            contents.extend(needed.into_iter().map(|object| (object, *path, true)));
            let committed = file.committed.filter(|it| {
                it.mode != SUBMODULE && file.status.is_none() && visible.is_sent(path)
            });
            contents.extend(committed.map(|version| (version.object, *path, false)));
        }
        let paths: Vec<u8> =
            index.states.keys().flat_map(|path| [path, &b"\0"[..]].concat()).collect();
        let ((), uncompared) =
            tokio::try_join!(index.add_contents(git, &contents), uncompared(git, &paths))?;
        index.states.retain(|path, _| !uncompared.contains(path));
        Ok(index)
    }

    /// Adds the entries of a path, and returns the contents that `git diff` needs for it.
    fn add<'a>(
        &mut self,
        path: &[u8],
        file: &Tracked<'a>,
        visible: &mut Visible<'_>,
    ) -> Vec<&'a str> {
        let status = file.status.filter(|_| visible.shows_change(path));
        if status == Some(b" A") {
            self.intended.extend([path, b"\0"].concat());
            return Vec::new();
        }
        let versions = if status.is_some() { &file.staged } else { file.committed.as_slice() };
        for Version { mode, object, stage } in versions {
            self.entries
                .extend([format!("{mode} {object} {stage}\t").as_bytes(), path, b"\0"].concat());
        }
        let is_marked = match versions {
            // Git needs no content to compare a submodule.
            [Version { mode: SUBMODULE, stage: "0", .. }] if visible.is_sent(path) => false,
            [Version { stage: "0", .. }] => status.is_none_or(|letters| letters.ends_with(b" ")),
            _ => false,
        };
        if is_marked {
            self.unchanged.extend([path, b"\0"].concat());
            self.states.extend(visible.state_of(path).map(|state| (path.to_vec(), state)));
        }
        let compared = file.committed.iter().chain(&file.staged).filter(|_| status.is_some());
        compared.filter(|version| version.mode != SUBMODULE).map(|version| version.object).collect()
    }

    /// Adds as many of these contents as fit, the smallest first. Each comes with its path, and
    /// with whether that file has changed. The unchanged files get the room that is left.
    async fn add_contents(
        &mut self,
        git: &Git<'_>,
        all: &[(&str, &[u8], bool)],
    ) -> Result<(), GitError> {
        if all.is_empty() {
            return Ok(());
        }
        let objects: String = all.iter().flat_map(|(object, ..)| [*object, "\n"]).collect();
        let sizes =
            git.ask(&["cat-file", "--batch-check=%(objectsize)"], objects.as_bytes()).await?;
        let sizes = String::from_utf8_lossy(&sizes);
        let sizes = sizes.lines().map(|size| size.parse().unwrap_or(u64::MAX));
        let mut room = CONTENTS_MAX;
        let ordered = sizes
            .zip(all)
            .map(|(size, (object, path, has_changed))| (!has_changed, size, object, path));
        for (is_unchanged, size, object, path) in BTreeSet::from_iter(ordered) {
            match room.checked_sub(size) {
                Some(left) => {
                    room = left;
                    self.objects.insert((*object).to_owned());
                }
                None if is_unchanged => self.unchanged_without_content.push(path.to_vec()),
                None => _ = self.without_content.insert(path.to_vec()),
            }
        }
        Ok(())
    }

    /// Declares the files without content binary: `git diff` then names them, and does not fail.
    pub(super) fn attributes(&self) -> Vec<u8> {
        let escape = |byte: &u8| match byte.is_ascii_alphanumeric() || *byte == b'/' {
            true => char::from(*byte).to_string(),
            false => format!("\\\\\\{byte:03o}"),
        };
        let line = |path: &Vec<u8>| {
            format!("\"/{}\" -diff\n", path.iter().map(escape).collect::<String>())
        };
        let unchanged = self.unchanged_without_content.iter().take(BINARY_MAX);
        self.without_content.iter().chain(unchanged).map(line).collect::<String>().into()
    }

    pub(super) async fn write(&self, git: &Git<'_>) -> Result<(), GitError> {
        git.change(&["update-index", "-z", "--index-info"], &self.entries).await?;
        git.change(&["update-index", "-z", "--assume-unchanged", "--stdin"], &self.unchanged)
            .await?;
        let intend = ["add", "-fN", "--pathspec-from-file=-", "--pathspec-file-nul"];
        git.change(&intend, &self.intended).await?;

        if !self.states.is_empty() {
            let file = git.summary.join("index");
            if let Some(index) = unmarked(&fs::read(&file)?, &|path| self.states.get(path).copied())
            {
                fs::write(file, index)?;
            }
        }
        Ok(())
    }
}

/// The files that the user has marked, and those of these `paths` that have a filter.
async fn uncompared(git: &Git<'_>, paths: &[u8]) -> Result<BTreeSet<Vec<u8>>, GitError> {
    let (tagged, attributes) = tokio::try_join!(
        git.ask(&["ls-files", "-v", "-z"], &[]),
        git.ask(&["check-attr", "--stdin", "-z", "filter"], paths)
    )?;

    // `S` stands for "skip worktree", and a small letter for "assume unchanged".
    let marked = tagged.split(|byte| *byte == 0).filter_map(|entry| match entry {
        [b'S' | b'a'..=b'z', b' ', path @ ..] => Some(path),
        _ => None,
    });
    // Each answer has a path, the attribute and its value.
    let words: Vec<&[u8]> = attributes.split(|byte| *byte == 0).collect();
    let answers = words.as_chunks::<3>().0.iter();
    let filtered = answers.filter(|[.., value]| ![&b"unspecified"[..], b"unset"].contains(value));
    Ok(marked.chain(filtered.map(|[path, ..]| *path)).map(Vec::from).collect())
}

/// Splits what `ls-tree` and `ls-files` print: three words, a tab and a path.
fn records(printed: &[u8]) -> impl Iterator<Item = ([&str; 3], &[u8])> {
    printed.split(|byte| *byte == 0).filter_map(|record| {
        let (words, path) = record.split_at(record.iter().position(|byte| *byte == b'\t')?);
        let mut words = str::from_utf8(words).ok()?.split(' ');
        Some(([words.next()?, words.next()?, words.next()?], path.get(1..)?))
    })
}

/// Decides what a job may learn about the paths of the repository.
struct Visible<'a> {
    sent: &'a Sent<'a>,
    /// The `.gpuvineignore` of each folder that was looked at.
    rules: HashMap<PathBuf, Option<Gitignore>>,
}

impl Visible<'_> {
    fn in_project(&self, path: &[u8]) -> PathBuf {
        self.sent.inside.join(OsStr::from_bytes(path))
    }

    fn is_sent(&self, path: &[u8]) -> bool {
        self.sent.manifest.find(self.in_project(path).as_os_str().as_bytes()).is_some()
    }

    /// `None` unless the path is a file that is sent.
    fn state_of(&self, path: &[u8]) -> Option<FileState> {
        let entry = self.sent.manifest.find(self.in_project(path).as_os_str().as_bytes())?;
        let (_, size) = entry.kind.content()?;
        Some(FileState { modified_secs: (entry.modified? / SECOND) as u32, size: size as u32 })
    }

    /// Whether a changed file is sent, or was deleted and would have been sent.
    fn shows_change(&mut self, path: &[u8]) -> bool {
        let in_project = self.in_project(path);
        let found = self.sent.root.join(&in_project).symlink_metadata();
        match found {
            Ok(found) if !found.is_dir() => self.is_sent(path),
            Ok(_) if !self.is_sent(path) => false,
            _ => !(0..).zip(in_project.ancestors()).any(|(up, it)| self.is_ignored(it, up > 0)),
        }
    }

    /// The rule that is nearest to a path decides.
    fn is_ignored(&mut self, path: &Path, is_folder: bool) -> bool {
        let root = self.sent.root;
        let decision = path.ancestors().skip(1).find_map(|folder| {
            let rules = self.rules.entry(root.join(folder));
            let rules = rules.or_insert_with_key(|folder| ignore_file::own(folder)).as_ref()?;
            let found = rules.matched(root.join(path), is_folder);
            (!found.is_none()).then(|| found.is_ignore())
        });
        decision.unwrap_or(false)
    }
}
