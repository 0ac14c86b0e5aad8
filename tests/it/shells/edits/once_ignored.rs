//! A job gets no file that a rule has ignored before, unless the user names that file.

use gpuvine::api::JobStatus;
use serde_json::json;

use super::{Desk, WAITS};
use crate::nodes::disk::ReadOnly;
use crate::support::{skipped, text};

#[deadline::test]
async fn a_shell_follows_edits_but_gets_nothing_that_was_ignored() {
    let mut desk = Desk::new(&[(".gitignore", "new/\n.env"), (".env", "secret")]).await;
    // The first rule is gone before the shell starts, and has never matched a file.
    let first = desk.submit(&[], "true").await;
    desk.write(".gitignore", ".env");
    let beta = &desk.mesh.nodes[1];
    let shell = beta.gpuvine(&["shell", "-G0", "--node", "alpha"]);
    let (_window, terminal) = pty_process::open().unwrap();
    let command = pty_process::Command::new(shell.as_std().get_program());
    let command = command.args(shell.as_std().get_args()).current_dir(&desk.root);
    let variables = shell.as_std().get_envs().filter_map(|(name, value)| Some((name, value?)));
    let _shell = command.envs(variables).kill_on_drop(true).spawn(terminal).unwrap();
    let running = beta.until("the shell", |view| {
        let mut shells = view.jobs.iter().filter(|job| job.id != first);
        shells.find(|job| job.state == JobStatus::Running).map(|job| job.id.clone())
    });
    desk.job = running.await.unwrap();
    desk.write("new/deep/code", "2");
    desk.until("cat new/deep/code", "2").await;
    desk.write(".gitignore", "other");
    desk.until("cat .gitignore", "other").await;
    assert_eq!(desk.exec("test -e .env || printf missing").await, "missing");
    assert_eq!(desk.sync(&[]).await, json!([0, 0, [[".env", "was_ignored"]]]));

    assert_eq!(desk.sync(&["--include", ".env"]).await, json!([1, 0, []]));
    desk.write(".env", "edited");
    desk.until("cat .env", "edited").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn what_was_ignored_at_the_submission_is_sent_only_by_name() {
    let mut desk = Desk::new(&[(".gitignore", ".env\nkeys/"), ("keys/a", "2")]).await;
    desk.start(&[]).await;
    desk.write(".env", "1");
    desk.write(".gitignore", "");
    desk.write(".env.save", "1");
    let held = [".env", ".env.save", "keys"].map(|path| [path, "was_ignored"]);
    assert_eq!(desk.sync(&[]).await, json!([1, 0, held]));
    assert_eq!(desk.exec("cat .env* keys/a 2>/dev/null; true").await, "");

    assert_eq!(desk.call(&["sync", &desk.job, "--include", "keys/a"]).await.0, 2);
    assert_eq!(desk.call(&["sync", &desk.job, "--include", ".git/HEAD"]).await.0, 2);
    let named = desk.sync(&["--include", ".env", "--include", "keys/"]).await;
    assert_eq!(named, json!([2, 0, [held[1]]]));
    desk.write(".env", "3");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, [held[1]]]));
    assert_eq!(desk.exec("cat .env* keys/a").await, "32");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_new_file_in_an_ignored_folder_that_the_job_has_is_sent_only_by_name() {
    let files = [("write.sh", "mkdir -p dist; echo 1 > dist/model"), ("wait.sh", WAITS)];
    let mut desk = Desk::new(&files).await;
    desk.write(".gitignore", "dist/");
    desk.ok(&["run", "-G0", "--out", "dist", "sh", "write.sh"]).await;
    let names = ["dist/early.py", "dist/late.py"];
    for options in [&["--auto"][..], &["--out", "dist"], &["--out", "dist/model"]] {
        desk.write(".gitignore", "dist/");
        let submit = [&["submit", "-G0"], options, &["sh", "wait.sh"]].concat();
        desk.job = desk.ok(&submit).await.trim().to_owned();
        desk.until("test -p $TMPDIR/end && echo yes", "yes\n").await;
        assert_eq!(desk.exec("ls dist").await, "model\n");
        desk.write(names[0], "2");
        desk.write(names[1], "3");
        desk.write(".gitignore", "");
        let held = names.map(|path| [path, "was_ignored"]);
        assert_eq!(desk.sync(&[]).await, json!([1, 0, held]), "{options:?}");
        assert_eq!(desk.exec("ls dist").await, "model\n");

        assert_eq!(desk.sync(&["--include", names[0]]).await, json!([1, 0, [held[1]]]));
        assert_eq!(desk.sync(&["--include", "dist"]).await, json!([1, 0, []]));
        desk.end().await;
        names.iter().for_each(|path| desk.delete(path));
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn each_rule_of_the_submission_covers_later_files_that_git_does_not_track() {
    if crate::support::lacks("git") {
        return;
    }
    let files = [("logs/.gitignore", "*"), ("src/data/load.py", "1")];
    let mut desk = Desk::new(&files).await;
    let root = desk.root.clone();
    let git = |words: &[&str]| {
        let status = std::process::Command::new("git").args(words).current_dir(&root).status();
        assert!(status.unwrap().success());
    };
    desk.delete(".git");
    git(&["init", "-q"]);
    desk.write(".git/info/exclude", ".env\ndata/");
    git(&["add", "-f", "src/data/load.py"]);
    desk.start(&[]).await;

    let private = [".env", "logs/mine", "src/data/rows"];
    private.iter().for_each(|path| desk.write(path, "2"));
    desk.write("src/data/split.py", "3");
    git(&["add", "-f", "src/data/split.py"]);
    desk.delete(".git/info/exclude");
    desk.delete("logs/.gitignore");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, private.map(|path| [path, "was_ignored"])]));
    assert_eq!(desk.exec("cat .env logs/* src/data/* 2>/dev/null; true").await, "13");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_folder_of_the_job_gets_no_new_files_after_a_rule_has_ignored_it_for_a_while() {
    // The second file cannot be decoded, and so ignores everything.
    for rules in ["notes/", "notes/\0\u{1}"] {
        let mut desk = Desk::new(&[("notes/public", "1")]).await;
        desk.start(&[]).await;
        desk.write(".gitignore", rules);
        desk.sync(&[]).await;
        desk.write("notes/private", "2");
        desk.delete(".gitignore");
        assert_eq!(desk.sync(&[]).await[2], json!([["notes/private", "was_ignored"]]));
        assert_eq!(desk.exec("cat notes/*").await, "1");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_rule_that_only_another_submission_has_seen_covers_the_new_files_of_a_job() {
    let mut desk = Desk::new(&[("notes/public", "1")]).await;
    desk.start(&[]).await;
    desk.write(".gitignore", "notes/\n*.key");
    desk.write("notes/early", "2");
    desk.submit(&[], "true").await;
    desk.write("notes/late", "3");
    desk.write("late.key", "4");
    desk.delete(".gitignore");
    let held = ["late.key", "notes/early", "notes/late"].map(|path| [path, "was_ignored"]);
    assert_eq!(desk.sync(&[]).await, json!([0, 0, held]));

    // A job that was submitted without the rule gets new files, and the first job still does not.
    let first = desk.job.clone();
    desk.start(&[]).await;
    desk.write("notes/new", "5");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, []]));
    desk.job = first;
    assert_eq!(desk.sync(&[]).await[0], 0);
    assert_eq!(desk.exec("cat notes/* *.key 2>/dev/null; true").await, "1");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn what_was_ignored_before_a_project_was_renamed_is_sent_only_by_name() {
    let files = [(".gitignore", "old.key"), ("old.key", "1"), ("notes/public", "1")];
    let mut desk = Desk::new(&files).await;
    desk.submit(&[], "true").await;
    desk.delete("old.key");
    desk.delete(".gitignore");
    desk.start(&[]).await;
    desk.write(".gitignore", "notes/");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, []]));

    let renamed = desk.root.with_file_name("renamed");
    std::fs::rename(&desk.root, &renamed).unwrap();
    desk.root = renamed;
    let private = ["notes/private", "old.key"];
    private.iter().for_each(|path| desk.write(path, "2"));
    desk.delete(".gitignore");
    let held = private.map(|path| [path, "was_ignored"]);
    assert_eq!(desk.sync(&["--project", "."]).await, json!([0, 1, held]));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_folder_that_was_included_gets_new_files_until_a_rule_ignores_it_again() {
    let mut desk = Desk::new(&[(".gitignore", "notes/"), ("notes/first", "1")]).await;
    desk.start(&[]).await;
    desk.delete(".gitignore");
    assert_eq!(desk.sync(&["--include", "notes"]).await, json!([1, 1, []]));
    desk.write("notes/second", "2");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, []]));

    desk.write(".gitignore", "notes/");
    desk.submit(&[], "true").await;
    desk.write("notes/third", "3");
    desk.delete(".gitignore");
    assert_eq!(desk.sync(&[]).await, json!([0, 0, [["notes/third", "was_ignored"]]]));
    desk.mesh.stop().await.unwrap();
}

fn stored_rules(desk: &Desk) -> std::path::PathBuf {
    desk.mesh.nodes[1].dir.with_extension("user").join("gpuvine-ignored")
}

#[deadline::test]
async fn a_rule_does_not_end_when_the_stored_rules_are_deleted() {
    for is_begun_again in [false, true] {
        let mut desk = Desk::new(&[("notes/public", "1")]).await;
        desk.start(&[]).await;
        desk.write(".gitignore", "notes/");
        desk.submit(&[], "true").await;
        desk.write("notes/private", "2");
        desk.delete(".gitignore");
        std::fs::remove_dir_all(stored_rules(&desk)).unwrap();
        if is_begun_again {
            desk.submit(&[], "true").await;
        }
        assert_eq!(desk.sync(&[]).await, json!([0, 0, [["notes/private", "was_ignored"]]]));
        assert_eq!(desk.sync(&["--include", "notes/private"]).await, json!([1, 0, []]));
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_rule_does_not_end_when_the_record_of_the_job_is_deleted_too() {
    let mut desk = Desk::new(&[("notes/public", "1")]).await;
    desk.start(&[]).await;
    desk.write(".gitignore", "notes/");
    desk.submit(&[], "true").await;
    desk.write("notes/private", "2");
    desk.delete(".gitignore");
    std::fs::remove_dir_all(stored_rules(&desk)).unwrap();
    std::fs::remove_dir_all(stored_rules(&desk).with_file_name("gpuvine-history")).unwrap();
    let held = json!([["notes/private", "was_ignored"]]);
    assert_eq!(desk.sync(&[]).await, json!([0, 0, held]));
    let (_, _, told) = desk.call(&["sync", &desk.job]).await;
    assert!(told.contains("the stored ignore rules are missing"), "{told}");

    desk.write("notes/named", "3");
    assert_eq!(desk.sync(&["--include", "notes/named"]).await, json!([1, 0, held]));
    desk.write("notes/named", "4");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, held]));
    assert_eq!(desk.exec("cat notes/*").await, "41");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_rule_lasts_and_new_files_are_sent_with_a_read_only_home_directory() {
    let mut desk = Desk::new(&[("notes/public", "1")]).await;
    desk.start(&[]).await;
    let home = desk.mesh.nodes[1].dir.with_extension("user");
    let Some(read_only) = ReadOnly::new(home) else {
        skipped("a read-only home directory: cannot mount one");
        return;
    };
    let in_sandbox = async |line: &[&str]| {
        let mut command = desk.mesh.nodes[1].gpuvine(line);
        command.env("TMPDIR", desk.mesh.root()).current_dir(&desk.root);
        text(&command.output().await.unwrap().stdout)
    };

    let second = in_sandbox(&["submit", "-G0", "--node", "alpha", "--", "sh", "-c", WAITS]).await;
    desk.ok(&["exec", second.trim(), "--", "true"]).await;
    desk.write(".gitignore", "notes/");
    in_sandbox(&["submit", "-G0", "--", "true"]).await;
    desk.write("notes/private", "2");
    desk.write("new.py", "3");
    desk.delete(".gitignore");
    for job in [&desk.job, second.trim()] {
        in_sandbox(&["sync", job]).await;
        assert_eq!(desk.ok(&["exec", job, "--", "sh", "-c", "cat notes/* *.py"]).await, "13");
    }

    drop(read_only);
    desk.mesh.stop().await.unwrap();
}

/// Dates the stored rules back, as if the clock had been wrong when they were stored.
fn turn_back_the_clock(desk: &Desk) {
    let folder = stored_rules(desk);
    let files = crate::files::files_in(&folder);
    assert!(!files.is_empty());
    for file in files {
        let file = std::fs::File::open(folder.join(file)).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
}

#[deadline::test]
async fn a_wrong_clock_does_not_end_a_rule() {
    for include in [&[][..], &["--include", "notes"]] {
        let mut desk = Desk::new(&[("notes/public", "1")]).await;
        desk.start(&[]).await;
        desk.sync(include).await;
        desk.write(".gitignore", "notes/");
        desk.submit(&[], "true").await;
        desk.write("notes/private", "2");
        desk.delete(".gitignore");
        turn_back_the_clock(&desk);
        assert_eq!(desk.sync(&[]).await, json!([0, 0, [["notes/private", "was_ignored"]]]));
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn including_a_folder_does_not_end_a_rule_that_still_exists() {
    let mut desk = Desk::new(&[(".gitignore", "*.key"), ("notes/public", "1")]).await;
    desk.start(&[]).await;
    assert_eq!(desk.sync(&["--include", "notes"]).await, json!([0, 0, []]));
    desk.write("notes/late.key", "2");
    desk.delete(".gitignore");
    assert_eq!(desk.sync(&[]).await, json!([0, 1, [["notes/late.key", "was_ignored"]]]));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn including_a_folder_in_a_copy_does_not_end_the_rule_of_the_original() {
    let mut desk = Desk::new(&[(".gitignore", "notes/"), ("code", "1")]).await;
    desk.start(&[]).await;
    let original = desk.root.clone();
    desk.root = crate::files::project(&desk.mesh, "copy", &[("code", "1"), ("notes/public", "1")]);
    assert_eq!(desk.sync(&["--project", ".", "--include", "notes"]).await, json!([1, 1, []]));

    desk.root = original;
    desk.write("notes/private", "2");
    desk.delete(".gitignore");
    assert_eq!(desk.sync(&[]).await[2], json!([["notes/private", "was_ignored"]]));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_edit_of_a_file_that_a_rule_has_ignored_for_a_while_is_sent_only_by_name() {
    let edited = ["local.cfg", "notes/edited", "settings/named"];
    let mut desk = Desk::new(&edited.map(|path| (path, "1"))).await;
    desk.write("notes/unchanged", "1");
    desk.start(&[]).await;
    desk.write(".gitignore", "*.cfg\nnotes/\nsettings/");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, []]));
    edited.iter().for_each(|path| desk.write(path, "2"));
    desk.delete(".gitignore");
    let held = edited.map(|path| [path, "was_ignored"]);
    assert_eq!(desk.sync(&[]).await, json!([0, 1, held]));
    assert_eq!(desk.exec("cat local.cfg notes/* settings/*").await, "1111");

    desk.write(".gpuvineignore", "!settings/");
    assert_eq!(desk.sync(&["--include", "local.cfg"]).await, json!([3, 0, [held[1]]]));
    desk.write("local.cfg", "3");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, [held[1]]]));
    assert_eq!(desk.exec("cat local.cfg notes/* settings/*").await, "3112");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_ignored_folder_that_one_job_gets_is_not_sent_to_another() {
    let mut desk = Desk::new(&[("read.sh", "cat data/rows.csv")]).await;
    desk.start(&[]).await;
    desk.write(".gitignore", "data/");
    desk.write("data/rows.csv", "1");
    desk.write("data/.gpuvineignore", "mine.csv");
    desk.write("data/mine.csv", "2");
    assert_eq!(desk.ok(&["run", "-G0", "--auto", "sh", "read.sh"]).await, "1");
    desk.delete(".gitignore");
    desk.delete("data/.gpuvineignore");
    assert_eq!(desk.sync(&[]).await, json!([0, 0, [["data", "was_ignored"]]]));

    let named = desk.sync(&["--include", "data"]).await;
    assert_eq!(named, json!([1, 0, [["data/mine.csv", "was_ignored"]]]));
    desk.mesh.stop().await.unwrap();
}
