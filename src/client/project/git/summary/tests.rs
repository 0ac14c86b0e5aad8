//! Compares git's answers in a repository with those in a copy that has only its summary.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use test_support::lacks;

use super::Sent;
use super::history::COMMITS;
use super::index::CONTENTS_MAX;
use crate::client::project::git::cache::summary_in;
use crate::client::project::hashed;
use crate::client::project::scan::scan;
use crate::model::files::{Kind, Manifest};

const QUESTIONS: [&str; 15] = [
    "rev-parse HEAD",
    "rev-parse --short HEAD",
    "rev-parse --abbrev-ref HEAD",
    "rev-parse --show-prefix",
    "log -1",
    "diff",
    "diff HEAD",
    "diff --cached",
    "describe --tags --always --dirty",
    "describe",
    "status --porcelain",
    "status --porcelain --branch",
    "remote get-url origin",
    "tag --points-at HEAD",
    "ls-files",
];

const FIRST: &str = "git init -q -b main; mkdir src; echo one > src/a; echo two > b; echo three > c
    git add .; git commit -qm first";

/// A folder with a repository, a cache, and the copies that jobs get.
struct Place(TempDir);

impl Place {
    fn new(script: &str) -> Self {
        let place = Self(tempfile::tempdir().unwrap());
        fs::create_dir(place.root()).unwrap();
        sh(&place.root(), script);
        place
    }

    fn root(&self) -> PathBuf {
        self.0.path().join("project")
    }

    fn summary(&self, root: &Path, inside: &str, manifest: &Manifest) -> PathBuf {
        let sent = Sent { root, inside: Path::new(inside), manifest };
        summary_in(&self.0.path().join("cache"), &sent).unwrap().unwrap()
    }

    /// The folder of a job, with a summary for each of these repositories.
    fn job(&self, root: &Path, repositories: &[&str]) -> PathBuf {
        let job = tempfile::tempdir_in(self.0.path()).unwrap().keep();
        let manifest = manifest(root);
        for entry in &manifest.entries {
            let path = Path::new(OsStr::from_bytes(&entry.path));
            match &entry.kind {
                Kind::Folder => fs::create_dir(job.join(path)).unwrap(),
                Kind::File { .. } => {
                    fs::copy(root.join(path), job.join(path)).unwrap();
                    let modified = root.join(path).metadata().unwrap().modified().unwrap();
                    fs::File::open(job.join(path)).unwrap().set_modified(modified).unwrap();
                }
                Kind::Link(to) => {
                    std::os::unix::fs::symlink(OsStr::from_bytes(to), job.join(path)).unwrap();
                }
            }
        }
        for inside in repositories {
            let summary = self.summary(root, inside, &manifest);
            sh(&job.join(inside), &format!("cp -R '{}' .git", summary.display()));
        }
        job
    }

    /// Runs a script in the repository, and compares the answers afterwards.
    #[track_caller]
    fn check(&self, script: &str) -> PathBuf {
        sh(&self.root(), script);
        let job = self.job(&self.root(), &[""]);
        assert_same(&self.root(), &job);
        job
    }
}

fn manifest(root: &Path) -> Manifest {
    hashed(root, scan(root, &[], None).unwrap()).unwrap()
}

#[track_caller]
fn sh(folder: &Path, script: &str) -> String {
    let mut sh = Command::new("sh");
    sh.args(["-ec", script]).current_dir(folder).env("GIT_CONFIG_GLOBAL", "/dev/null");
    for who in ["AUTHOR", "COMMITTER"] {
        sh.env(format!("GIT_{who}_NAME"), "ada").env(format!("GIT_{who}_EMAIL"), "ada@a.test");
    }
    let done = sh.output().unwrap();
    assert!(done.status.success(), "{script}: {done:?}");
    String::from_utf8_lossy(&done.stdout).into_owned()
}

#[track_caller]
fn assert_same(here: &Path, job: &Path) {
    let ask = QUESTIONS.map(|it| format!("echo '$ {it}'; git {it} 2>&1 || echo failed\n")).concat();
    let (expected, found) = (sh(here, &ask), sh(job, &ask));
    assert!(expected == found, "here:\n{expected}\nin the job:\n{found}");
}

fn contents(job: &Path) -> String {
    sh(job, "git cat-file --batch-all-objects --batch; cat .git/config")
}

#[test]
fn git_answers_the_same_after_each_kind_of_change() {
    if lacks("git") {
        return;
    }
    let place = Place::new("git init -q -b main");
    for script in [
        "echo new > new",
        "git add new",
        &format!("{FIRST}; git remote add origin git@a.test:ada/x.git"),
        "git tag -a v1 -m one; git tag -a again -m nested v1 2>&1; git commit -qm 2 --allow-empty",
        "git tag light/x",
        "git tag light/a; git tag -d light/x",
        "git update-ref refs/remotes/origin/main HEAD~; git branch -qu origin/main",
        "echo more >> src/a; echo x > 'un tracked'",
        "git add src/a; echo again >> src/a; chmod +x c; rm b",
        "git mv c 'd \"é'; ln -s new link; git add link; git add -N 'un tracked'",
        "git commit -qam third; git checkout -q --detach; git gc -q",
        "git checkout -qb topic/x; git rm -q --cached new; rm src/a; mkdir src/a; echo x > src/a/x",
        "git add -A; git commit -qm 4; echo ours > new; git commit -qam ours
         git checkout -qb other HEAD~; echo theirs > new; git commit -qam theirs
         git merge topic/x || true",
    ] {
        place.check(script);
    }
}

#[test]
fn worktrees_clones_and_other_formats_have_summaries() {
    if lacks("git") {
        return;
    }
    let place = Place::new(&format!("{FIRST}; echo 2 > b; git commit -qam second"));
    let others = "git worktree add -q ../linked; echo x >> .git/info/exclude; touch ../linked/x
        git clone -q --depth 1 \"file://$PWD\" ../shallow
        git clone -q --shared --sparse . ../sparse
        git init -q --object-format=sha256 ../long; cd ../long; echo 1 > b; git add b
        git commit -qm first; git config core.splitIndex true; git config core.abbrev 12";
    sh(&place.root(), others);
    for name in ["linked", "shallow", "sparse", "long"] {
        let root = place.0.path().join(name);
        for change in ["echo changed > b", "git commit -qam changed"] {
            sh(&root, change);
            let job = place.job(&root, &[""]);
            assert_same(&root, &job);
            assert_eq!(sh(&job, "git log"), sh(&root, "git log"));
            assert!(!job.join("x").exists());
        }
    }
}

#[test]
fn a_submodule_has_a_summary_of_its_own() {
    if lacks("git") {
        return;
    }
    let place = Place::new(&format!(
        "(mkdir ../library; cd ../library; {FIRST}); {FIRST}
        git -c protocol.file.allow=always submodule -q add ../library lib; git commit -qm library"
    ));
    place.check("");
    let root = place.root();
    for change in ["echo changed > b", "git commit -qam changed"] {
        sh(&root.join("lib"), change);
        let job = place.job(&root, &["", "lib"]);
        assert_same(&root, &job);
        assert_same(&root.join("lib"), &job.join("lib"));
    }
}

#[test]
fn a_summary_has_no_history_of_contents_and_nothing_of_files_that_are_not_sent() {
    if lacks("git") {
        return;
    }
    let place = Place::new(&format!(
        "{FIRST}; mkdir keys; echo SECRET-0 > b; git commit -qam old; echo public > b
        for name in same changed gone keys/gone; do echo SECRET-$name > $name; done
        printf 'same\\nchanged\\n/gone\\nnew\\nkeys/\\n' > .gpuvineignore
        git add .; git commit -qm 2
        echo SECRET-1 > changed; git add changed; rm -r gone keys; echo SECRET-2 > new; git add new
        echo edited > b
        git remote add origin https://ada:SECRET@a.test/x; git config http.extraHeader SECRET
        git config branch.main.remote https://SECRET@a.test/x; git config alias.x '!SECRET'"
    ));
    let job = place.job(&place.root(), &[""]);
    assert_eq!(sh(&job, "git status --porcelain"), " M b\n");
    assert_eq!(sh(&job, "git diff HEAD"), sh(&place.root(), "git diff HEAD b"));
    assert_eq!(sh(&job, "git remote get-url origin"), "https://a.test/x\n");
    let contents = contents(&job);
    assert!(contents.contains("public") && !contents.contains("SECRET"), "{contents}");
}

#[test]
fn a_long_history_is_cut_off_behind_the_last_tag() {
    if lacks("git") {
        return;
    }
    let place = Place::new(FIRST);
    let commits = |count: usize| {
        format!(
            "i=0; from='from main^0\\n'; while [ $i -lt {count} ]; do i=$((i + 1))
            printf \"commit refs/heads/main\\ncommitter a <a> $i +0000\\ndata 0\\n$from\"; from=
            done | git fast-import --quiet"
        )
    };
    let job = place.check(&format!("{0}; git tag v1; {0}", commits(COMMITS + 100)));
    let count: usize = sh(&job, "git rev-list --count HEAD").trim().parse().unwrap();
    assert_eq!(count, 2 * COMMITS + 101);
}

#[test]
fn a_large_changed_file_is_named_without_its_content() {
    if lacks("git") {
        return;
    }
    let place = Place::new(&format!(
        "{FIRST}; head -c {CONTENTS_MAX} /dev/zero > 'a [é]*.bin'; git add .; git commit -qm large"
    ));
    let job = place.check("echo x >> 'a [é]*.bin'; echo x >> b");
    assert!(contents(&job).len() < 10_000);
}

#[test]
fn a_commit_in_a_job_has_the_files_that_the_job_has_changed() {
    if lacks("git") {
        return;
    }
    let place = Place::new(&format!(
        "{FIRST}; head -c {CONTENTS_MAX} /dev/zero > large
        touch -t 202001010000 b c large src/a
        git add .; git commit -qm more"
    ));
    let job = place.check("");
    // This question does not refresh the index.
    sh(&job, "git diff-index --quiet HEAD");

    let change = "echo TWO > b; rm c; echo x >> large";
    sh(&place.root(), change);
    sh(&job, change);
    assert_same(&place.root(), &job);
    let commit = "git commit -qam changed; git rev-parse 'HEAD^{tree}'";
    assert_eq!(sh(&job, commit), sh(&place.root(), commit));
}

#[test]
fn a_file_with_a_filter_or_with_a_mark_of_its_user_stays_unchanged_in_a_job() {
    if lacks("git") {
        return;
    }
    let place = Place::new(&format!(
        "{FIRST}; echo 'w.pt filter=lfs' > .gitattributes; git config filter.lfs.clean cksum
        echo weights > w.pt; touch -t 202001010000 w.pt; git add .; git commit -qm weights
        git update-index --skip-worktree b; echo private > b"
    ));
    let job = place.job(&place.root(), &[""]);
    assert_eq!(sh(&job, "touch w.pt b; git status --porcelain"), "");
}

#[test]
fn a_summary_is_made_once_also_by_two_runs_and_again_if_it_is_damaged() {
    if lacks("git") {
        return;
    }
    let place = Place::new(FIRST);
    let root = place.root();
    let sent = manifest(&root);
    let summary = || place.summary(&root, "", &sent);
    let first = std::thread::scope(|scope| {
        let other = scope.spawn(summary);
        let first = summary();
        assert_eq!(first, other.join().unwrap());
        first
    });
    assert_eq!(fs::read_dir(place.0.path().join("cache")).unwrap().count(), 1);
    let files = manifest(&first);
    // Git would fail without the objects.
    sh(&root, "mv .git/objects .git/away");
    assert_eq!(summary(), first);
    sh(&root, "mv .git/away .git/objects");
    fs::write(first.join("index"), "").unwrap();
    let contents =
        |all: &Manifest| all.entries.iter().map(|it| it.kind.content()).collect::<Vec<_>>();
    assert_eq!(contents(&manifest(&summary())), contents(&files));
}

#[test]
fn making_a_summary_runs_no_program_of_the_repository_and_changes_nothing_in_it() {
    if lacks("git") {
        return;
    }
    let place = Place::new(&format!(
        "{FIRST}; echo 'b filter=x' > .gitattributes; echo TWO > b; touch new; git add -N new
        git config filter.x.clean 'touch evil; cat'; git config core.fsmonitor 'touch evil'"
    ));
    let list = "find . -type f -exec cksum {} + | sort";
    let before = sh(&place.root(), list);
    let job = place.job(&place.root(), &[""]);
    assert_eq!(sh(&place.root(), list), before);
    assert!(!contents(&job).contains("evil"));
}
