//! Asks git from which commit a job is submitted, and what is not committed, for `gpuvine show`.

use std::path::{Path, PathBuf};

use tokio::sync::watch;
use tokio::time::timeout;

use super::git::{GitError, Guarded, run};
use crate::api::client::Client;
use crate::api::{JobView, Revision};
use crate::model::time::Duration;

/// Lists the changes, and the files that git does not know. Git does not start in submodules, which
/// have settings of their own.
const STATUS: [&str; 5] =
    ["status", "--porcelain=v2", "--branch", "--untracked-files=all", "--ignore-submodules=dirty"];

/// Prints the uncommitted changes, without the help of programs that the repository names.
const DIFF: [&str; 6] =
    ["diff", "--no-ext-diff", "--no-textconv", "--no-color", "--ignore-submodules=dirty", "HEAD"];

/// Most bytes of a diff that are kept.
const DIFF_MAX: usize = 256 * 1024;

/// How many of the files are named that git does not know.
const UNTRACKED_MAX: usize = 100;

/// How long git may take. In a large repository on a slow disk, it can take minutes.
const FOUND_WITHIN: Duration = Duration::from_secs(10);

/// How long a job may take to start before git is asked. Otherwise git would slow down the start.
const STARTS_WITHIN: Duration = Duration::from_secs(1);

/// How long a short job waits for git at its end.
pub(crate) const KEPT_WITHIN: Duration = Duration::from_secs(1);

/// The revision of a git repository. `None` if it has no commit.
pub(crate) async fn find(repository: Option<&Path>) -> Option<Revision> {
    let found = timeout(FOUND_WITHIN, ask_git(repository?)).await;
    let found = found.unwrap_or(Err(GitError::TooSlow));
    found.inspect_err(|error| error.warn("the job's commit is not recorded")).ok().flatten()
}

async fn ask_git(root: &Path) -> Result<Option<Revision>, GitError> {
    let git = Guarded::new(root).await?;
    let print = |arguments: &[&str], max| run(git.command(arguments), &[], max);
    let status = String::from_utf8_lossy(&print(&STATUS, DIFF_MAX).await?).into_owned();
    let lines = |start| status.lines().filter_map(move |line| line.strip_prefix(start));
    let commit = lines("# branch.oid ").next().filter(|commit| *commit != "(initial)");
    let Some(commit) = commit else { return Ok(None) };
    // All other lines are changes of files that git knows.
    let mut diff = match status.lines().all(|line| line.starts_with(['#', '?'])) {
        true => String::new(),
        false => String::from_utf8_lossy(&print(&DIFF, DIFF_MAX + 1).await?).into_owned(),
    };
    let is_cut = diff.len() > DIFF_MAX;
    diff.truncate(diff.floor_char_boundary(DIFF_MAX));
    let untracked = lines("? ").take(UNTRACKED_MAX).map(ToOwned::to_owned).collect();
    Ok(Some(Revision { commit: commit.to_owned(), diff, is_cut, untracked }))
}

/// Keeps the revision with an attached job.
pub(crate) async fn keep(
    root: PathBuf,
    client: Client,
    mut running: watch::Receiver<Option<JobView>>,
) {
    let _ = timeout(STARTS_WITHIN, running.wait_for(Option::is_some)).await;
    let Some(revision) = find(Some(&root)).await else { return };
    // Fails if the job never runs.
    let job = running.wait_for(Option::is_some).await.ok().and_then(|job| job.clone());
    if let Some(job) = job {
        // An earlier daemon does not know this request.
        let _ = client.keep_revision(&job.id, &revision).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_repository_without_commits_has_no_revision() {
        if test_support::lacks("git") {
            return;
        }
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join(".git")).unwrap();
        assert_eq!(find(Some(root.path())).await, None);
    }

    /// The repository may be somebody else's.
    #[tokio::test]
    async fn git_runs_no_program_that_the_repository_names() {
        if test_support::lacks("git") {
            return;
        }
        let root = tempfile::tempdir().unwrap();
        let run = |arguments: &[&str]| {
            let mut git = std::process::Command::new("git");
            git.args(["-c", "user.name=ada", "-c", "user.email=ada", "-C"]).arg(root.path());
            assert!(git.args(arguments).status().unwrap().success());
        };
        let write = |name: &str, text: &str| std::fs::write(root.path().join(name), text).unwrap();
        run(&["init", "-q"]);
        write("a", "one");
        run(&["add", "a"]);
        run(&["commit", "-q", "-m", "first"]);
        write("a", "two");
        write(".gitattributes", "a filter=x=y diff=x");
        let evil = "touch evil; cat";
        for setting in ["core.fsmonitor", "filter.x=y.clean", "diff.x.textconv", "diff.x.command"] {
            run(&["config", setting, evil]);
        }
        run(&["config", "filter.x=y.required", "true"]);
        let revision = find(Some(root.path())).await.unwrap();
        assert!(revision.diff.contains("+two"), "{revision:?}");
        assert!(!root.path().join("evil").exists());
    }
}
