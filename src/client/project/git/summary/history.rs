//! The commits and refs of a summary.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path};

use super::{Git, write_file};
use crate::client::project::git::GitError;
use crate::client::project::git::folders::{GitFolders, read_small};
use crate::model::order::CollectMap as _;

/// How many commits a summary has besides those since the last tag, and how many at most. A longer
/// history is cut off, as in a shallow clone.
pub(super) const COMMITS: usize = 1_000;
const COMMITS_MAX: usize = 20_000;

const REFS: [&str; 3] = ["refs/heads/", "refs/remotes/", "refs/tags/"];

#[derive(Default)]
pub(super) struct History {
    /// The full name of the current branch; empty if `HEAD` is detached.
    branch: String,
    /// Empty before the first commit.
    head: String,
    /// The commits. Git adds the tags that name them when it packs them.
    pub(super) objects: BTreeSet<String>,
    /// The commits whose parents are left out.
    shallow: BTreeSet<String>,
    /// The refs that lead to one of the commits, and their values.
    refs: BTreeMap<String, String>,
}

impl History {
    pub(super) async fn read(
        git: &Git<'_>,
        head: Option<&str>,
        folders: &GitFolders,
    ) -> Result<Self, GitError> {
        let branch = git.text(&["symbolic-ref", "--quiet", "HEAD"]).await?;
        let mut history = Self { branch, ..Self::default() };
        let Some(head) = head else { return Ok(history) };
        head.clone_into(&mut history.head);
        // The first three fail if there is no such tag, or no upstream branch.
        let describe = ["describe", "--long", head];
        let describe_any = ["describe", "--long", "--tags", head];
        let (annotated, any, upstream, refs) = tokio::join!(
            git.text(&describe),
            git.text(&describe_any),
            git.text(&["rev-parse", "--verify", "@{upstream}^{commit}"]),
            git.text(&["show-ref", "--dereference"]),
        );
        let distance = |described: &str| described.rsplit('-').nth(1)?.parse::<usize>().ok();
        let distances = [annotated, any].into_iter().filter_map(|it| distance(&it.ok()?));
        let count =
            COMMITS + distances.filter(|it| *it <= COMMITS_MAX - COMMITS).max().unwrap_or(0);
        let count = format!("--max-count={count}");
        let mut commits = String::new();
        // One list for each, or an upstream branch that is far ahead would crowd out the other.
        for tip in [Some(head), upstream.as_deref().ok()].into_iter().flatten() {
            let list = ["--no-replace-objects", "rev-list", "--parents", &count, tip, "--"];
            commits = commits + &git.text(&list).await? + "\n";
        }
        let shallow = read_small(&folders.common.join("shallow")).unwrap_or_default();
        history.add_commits(&commits, &String::from_utf8_lossy(&shallow));
        history.add_refs(&refs?);
        Ok(history)
    }

    /// Each line has a commit and its parents. All parents are kept, because git hides either all
    /// parents of a commit or none.
    fn add_commits(&mut self, commits: &str, shallow: &str) {
        self.objects = commits.split_whitespace().map(str::to_owned).collect();
        self.shallow = self.objects.clone();
        let shallow: BTreeSet<_> = shallow.lines().collect();
        let listed = commits.lines().filter_map(|line| line.split(' ').next());
        for commit in listed.filter(|commit| !shallow.contains(commit)) {
            self.shallow.remove(commit);
        }
    }

    /// Each line has a value and a name. An annotated tag has a second line with its commit.
    fn add_refs(&mut self, refs: &str) {
        let lines = refs.lines().filter_map(|line| line.split_once(' '));
        let values: BTreeMap<_, _> = lines.map(|(value, name)| (name, value)).collect_map();
        for (name, commit) in &values {
            let name = name.strip_suffix("^{}").unwrap_or(name);
            let is_kept = REFS.iter().any(|folder| name.starts_with(folder));
            if let Some(value) = values.get(name).filter(|_| is_kept)
                && self.objects.contains(*commit)
            {
                self.refs.insert(name.to_owned(), (*value).to_owned());
            }
        }
    }

    pub(super) fn write(&self, summary: &Path) -> io::Result<()> {
        let Self { branch, head, .. } = self;
        let named = if branch.is_empty() { head.clone() } else { format!("ref: {branch}") };
        write_file(summary, "HEAD", format!("{named}\n").as_bytes())?;
        // Some programs read the file of the branch without asking git.
        let is_inside = Path::new(branch).components().all(|it| matches!(it, Component::Normal(_)));
        if is_inside && branch.starts_with("refs/") && !head.is_empty() {
            write_file(summary, branch, format!("{head}\n").as_bytes())?;
        }
        let others = self.refs.iter().filter(|(name, _)| *name != branch);
        let others: Vec<_> = others.map(|(name, value)| format!("{value} {name}\n")).collect();
        write_file(summary, "packed-refs", others.concat().as_bytes())?;
        let shallow: String = self.shallow.iter().flat_map(|commit| [commit, "\n"]).collect();
        write_file(summary, "shallow", shallow.as_bytes())
    }
}
