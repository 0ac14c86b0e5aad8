//! What git says about a project, here and in a job.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::live::mesh::Mesh;

use crate::support::{call, code, lacks, mesh, skipped, text};

/// A mesh of one node, and a repository with one commit.
async fn start() -> (Mesh, PathBuf) {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let project = mesh.root().join("project");
    fs::create_dir(&project).unwrap();
    let create = "git init -q -b main; git config user.name ada; git config user.email ada@a.test
        echo one > train.py; echo '*.csv' > .gitignore; echo 1 > tracked.csv; echo 2 > other.csv
        git add -f train.py .gitignore tracked.csv; git commit -qm first";
    here(&project, create);
    (mesh, project)
}

fn here(project: &Path, script: &str) -> String {
    let mut sh = std::process::Command::new("sh");
    sh.args(["-ec", script]).current_dir(project).env("GIT_CONFIG_GLOBAL", "/dev/null");
    let done = sh.output().unwrap();
    assert!(done.status.success(), "{done:?}");
    text(&done.stdout)
}

/// Runs a script as a job. The command line has a home without git settings, and looks for
/// programs in its `bin` first.
async fn in_job(mesh: &Mesh, project: &Path, script: &str) -> Output {
    let home = mesh.root().join("home");
    let path = format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap());
    let mut run = mesh.nodes[0].gpuvine(&["run", "--name", "job", "--", "sh", "-ec", script]);
    run.current_dir(project).env("HOME", home).env("PATH", path).env("GIT_CONFIG_NOSYSTEM", "1");
    let ran = call(&mut run, b"").await.unwrap();
    assert_eq!(code(&ran), 0, "{}", text(&ran.stderr));
    ran
}

#[deadline::test]
async fn git_gives_a_job_the_same_answers_as_here() {
    if lacks("git") {
        return;
    }
    let (mesh, project) = start().await;
    let questions = "git rev-parse HEAD; git rev-parse --abbrev-ref HEAD; git log -1; git diff
        git describe --tags --always --dirty; git status --porcelain; git remote get-url origin";
    for change in [
        "git remote add origin git@a.test:ada/x.git",
        "git tag -a v1 -m one; echo two > train.py; touch new; rm tracked.csv",
        "git commit -qam second; git checkout -q --detach",
    ] {
        here(&project, change);
        let ran = in_job(&mesh, &project, questions).await;
        assert_eq!(text(&ran.stdout), here(&project, questions), "after {change}");
    }
    let ran = in_job(&mesh, &project, "git rev-parse --show-toplevel; pwd -P").await;
    let printed = text(&ran.stdout);
    assert_eq!(printed.lines().next(), printed.lines().nth(1));
}

#[deadline::test]
async fn git_works_in_a_submodule_of_a_job() {
    if lacks("git") {
        return;
    }
    let (mesh, project) = start().await;
    let add = "git clone -q . ../library; git commit -qm second --allow-empty
        git -c protocol.file.allow=always submodule -q add \"$PWD/../library\" lib
        git commit -qm library; echo two > lib/train.py";
    here(&project, add);
    let questions = "git status --porcelain; git diff; cd lib; git rev-parse HEAD; git diff";
    let ran = in_job(&mesh, &project, questions).await;
    assert_eq!(text(&ran.stdout), here(&project, questions));
}

#[deadline::test]
async fn a_job_learns_nothing_from_git_about_a_file_that_is_not_sent() {
    if lacks("git") {
        return;
    }
    let (mesh, project) = start().await;
    let hide = "echo SECRET-1 > key; echo key > .gpuvineignore; git add .; git commit -qm key
        echo SECRET-2 > key; git remote add origin https://ada:SECRET@a.test/x";
    here(&project, hide);
    let questions = "git status --porcelain; git cat-file --batch-all-objects --batch > all
        cat all .git/config | grep -ac SECRET || true";
    assert_eq!(text(&in_job(&mesh, &project, questions).await.stdout), "0\n");
}

#[deadline::test]
async fn a_git_that_would_run_the_filters_of_a_repository_is_not_asked() {
    if lacks("git") {
        return;
    }
    let (mesh, project) = start().await;
    let real = here(&project, "command -v git");
    let old = format!(
        "#!/bin/sh\ncase \"$*\" in *version) echo git version 2.30.2; exit;; esac\n\
         unset GIT_CONFIG_COUNT\nexec {} \"$@\"\n",
        real.trim()
    );
    let program = mesh.root().join("home/bin/git");
    fs::create_dir_all(program.parent().unwrap()).unwrap();
    fs::write(&program, old).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let ran = in_job(&mesh, &project, "git rev-parse HEAD").await;
    assert_eq!(text(&ran.stdout), here(&project, "git rev-parse HEAD"), "without filters");
    let filter = "echo '* filter=x' > .gitattributes; echo two > train.py
        git config filter.x.clean 'touch evil; cat'";
    here(&project, filter);
    let ran = in_job(&mesh, &project, "ls").await;
    assert_eq!(text(&ran.stdout), "tracked.csv\ntrain.py\n");
    assert!(text(&ran.stderr).contains("git version 2.30.2 is older than 2.31"), "{ran:?}");
    assert!(!project.join("evil").exists());
}

#[deadline::test]
#[ignore = "slow"]
async fn the_user_is_told_why_git_refuses_the_repository_of_somebody_else() {
    if lacks("git") {
        return;
    }
    if !rustix::process::geteuid().is_root() {
        return skipped("only root can give a repository to another user");
    }
    let (mesh, project) = start().await;
    here(&project, "chown -R nobody .");
    let told = text(&in_job(&mesh, &project, "true").await.stderr);
    let at = project.display();
    let reason = format!(
        "detected dubious ownership in repository at '{at}'; \
         run `git config --global --add safe.directory {at}`"
    );
    for consequence in
        ["tracked files that match .gitignore are not sent", "the job's commit is not recorded"]
    {
        assert_eq!(told.matches(&format!("{consequence}: {reason}\n")).count(), 1, "{told}");
    }
}

#[deadline::test]
async fn files_with_rules_keep_files_at_home_in_any_encoding_or_are_named() {
    if lacks("git") {
        return;
    }
    let (mesh, project) = start().await;
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    here(&project, "mkdir sub; touch private sub/private; ln -s missing sub/.gpuvineignore");
    fs::write(project.join(".gpuvineignore"), utf16("\u{feff}/private\r\n")).unwrap();
    fs::write(project.join(".gitignore"), utf16("\u{feff}*.csv\r\n")).unwrap();
    let ran = in_job(&mesh, &project, "find * -type f").await;
    assert_eq!(text(&ran.stdout), "tracked.csv\ntrain.py\n");
    let named = format!("cannot read {}/sub/.gpuvineignore: No such file", project.display());
    assert!(text(&ran.stderr).contains(&named), "{ran:?}");
}

#[deadline::test]
async fn git_in_a_job_sees_the_edits_that_were_sent() {
    if lacks("git") {
        return;
    }
    let (mesh, project) = start().await;
    here(&project, "echo 3 > added; git add --intent-to-add added");
    let gpuvine = async |line: &[&str]| {
        let output = crate::results::gpuvine(&mesh.nodes[0], &project, line).await;
        (code(&output) == 0).then(|| text(&output.stdout))
    };
    gpuvine(&["submit", "--name", "job", "--", "tail", "-f", "/dev/null"]).await.unwrap();
    while gpuvine(&["exec", "job", "--", "true"]).await.is_none() {}
    let questions = "git status --short; git diff; git describe --always --dirty";
    for edit in ["echo two > train.py", "rm tracked.csv", "git checkout -q train.py"] {
        here(&project, edit);
        gpuvine(&["sync", "job"]).await.unwrap();
        let answers = gpuvine(&["exec", "job", "--", "sh", "-ec", questions]).await;
        assert_eq!(answers, Some(here(&project, questions)), "{edit}");
    }
    mesh.stop().await.unwrap();
}
