//! Edits on the user's machine reach a running job, and neither side loses a file.

mod once_ignored;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::commands::hints::ODD_NAMES;
use crate::live::mesh::Mesh;
use crate::results::{gpuvine, project, read};
use crate::support::{code, mesh, text};

/// The job waits until `exec` tells it to end.
const WAITS: &str = "mkfifo $TMPDIR/end; read end < $TMPDIR/end";

/// A project on `beta`, whose jobs run on `alpha`.
struct Desk {
    mesh: Mesh,
    root: PathBuf,
    job: String,
}

impl Desk {
    async fn new(files: &[(&str, &str)]) -> Self {
        let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
        Self { root: project(&mesh, files), mesh, job: String::new() }
    }

    /// The exit code and both outputs of a command.
    async fn call(&self, line: &[&str]) -> (i32, String, String) {
        let output = gpuvine(&self.mesh.nodes[1], &self.root, line).await;
        (code(&output), text(&output.stdout), text(&output.stderr))
    }

    async fn ok(&self, line: &[&str]) -> String {
        let (code, printed, told) = self.call(line).await;
        assert_eq!(code, 0, "{line:?}: {told}");
        printed
    }

    async fn submit(&self, options: &[&str], script: &str) -> String {
        let line = [&["submit", "-G0", "--node", "alpha"], options, &["--", "sh", "-c", script]];
        self.ok(&line.concat()).await.trim().to_owned()
    }

    async fn start(&mut self, options: &[&str]) {
        self.job = self.submit(options, WAITS).await;
        self.until("test -p $TMPDIR/end && echo yes", "yes\n").await;
    }

    async fn exec(&self, script: &str) -> String {
        self.ok(&["exec", &self.job, "--", "sh", "-c", script]).await
    }

    /// Repeats a script in the job until it prints this.
    async fn until(&self, script: &str, expected: &str) {
        while self.call(&["exec", &self.job, "--", "sh", "-c", script]).await.1 != expected {}
    }

    async fn until_here(&self, path: &str, expected: &str) {
        while read(self.root.join(path)) != expected {
            self.ok(&["status"]).await;
        }
    }

    fn write(&self, path: &str, content: &str) {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn delete(&self, path: &str) {
        let path = self.root.join(path);
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
    }

    /// How many files were sent and deleted, and which were skipped.
    async fn sync(&self, options: &[&str]) -> Value {
        let (code, printed, told) =
            self.call(&[&["sync", "--json", &self.job], options].concat()).await;
        let all: Value = serde_json::from_str(&printed).unwrap_or_else(|_| panic!("{told}"));
        let skipped = all["skipped"].as_array().unwrap_or_else(|| panic!("{all}"));
        assert_eq!(code, i32::from(!skipped.is_empty()), "{told}");
        let skipped: Vec<_> = skipped.iter().map(|it| [&it["path"], &it["reason"]]).collect();
        json!([all["sent"], all["deleted"], skipped])
    }

    /// Lets the job succeed. Returns what `wait` says.
    async fn end(&self) -> String {
        self.call(&["exec", &self.job, "--", "sh", "-c", "echo > $TMPDIR/end"]).await;
        let (code, _, told) = self.call(&["wait", &self.job]).await;
        assert_eq!(code, 0, "{told}");
        told
    }
}

#[deadline::test]
async fn edits_arrive_by_the_rules_of_the_first_upload() {
    let names = ["lib/a.py", "gone/b.py", "was_file", "was_folder/c", "run.sh", "later.cfg"];
    let mut desk = Desk::new(&names.map(|name| (name, "1"))).await;
    desk.write("data/set", "1");
    desk.start(&["--data", "data", "--out", "runs"]).await;
    assert_eq!(desk.sync(&[]).await, json!([0, 0, []]));
    assert!(!desk.ok(&["show", &desk.job]).await.contains("edited"));

    desk.exec("mkdir gone/__pycache__; touch gone/__pycache__/b.pyc").await;
    for path in ["gone", "was_file", "was_folder"] {
        desk.delete(path);
    }
    for path in ["lib/a.py", "was_file/new", "was_folder", ".env", "data/set", "runs/x", ".a.swp"] {
        desk.write(path, "2");
    }
    desk.write(".gitignore", ".env\nlater.cfg\n");
    symlink("lib/a.py", desk.root.join("link")).unwrap();
    fs::set_permissions(desk.root.join("run.sh"), fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(desk.sync(&[]).await, json!([6, 2, []]));
    let script = "cat link was_file/new was_folder data/set later.cfg
        test -x run.sh && test -w was_file/new && test -w was_file && printf x
        for it in gone .env runs/x .a.swp; do ! test -e $it || echo $it; done";
    assert_eq!(desk.exec(script).await, "22211x");
    assert_eq!(desk.sync(&[]).await, json!([0, 0, []]));
    let told = desk.end().await;
    assert!(!told.contains("gpuvine pull"), "edits are no results: {told}");
    assert!(desk.ok(&["show", &desk.job]).await.contains("\nedited "));
    let (code, _, told) = desk.call(&["sync", &desk.job]).await;
    assert!(code == 1 && told.contains("gpuvine rerun"), "{told}");

    // The next task takes over the copies of the last one.
    desk.write("lib/a.py", "1");
    assert_eq!(desk.ok(&["run", "-G0", "--node", "alpha", "--", "cat", "lib/a.py"]).await, "1");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn what_the_job_has_written_stays() {
    let mut desk = Desk::new(&["both", "deleted", "dir/a", "sub/a"].map(|it| (it, "1"))).await;
    desk.start(&[]).await;
    let script = "for it in both deleted dir/own new; do printf j > $it; done
        mv sub moved; ln -s moved sub";
    desk.exec(script).await;
    for path in ["both", "new", "sub/a", "small"] {
        desk.write(path, "2");
    }
    desk.write("set/a", &"2".repeat(600));
    desk.write("set/b", &"2".repeat(600));
    desk.delete("deleted");
    desk.delete("dir");
    let skipped = [
        ["both", "conflict"],
        ["deleted", "not_deleted"],
        ["new", "conflict"],
        ["set/a", "too_large"],
        ["set/b", "too_large"],
        ["sub/a", "failed"],
    ];
    assert_eq!(desk.sync(&["--upload-max", "1KB"]).await, json!([1, 1, skipped]));
    assert_eq!(desk.exec("cat both deleted dir/* new moved/a small").await, "jjjj12");

    // The advice ends a conflict for later edits, too.
    let told = desk.call(&["sync", &desk.job]).await.2;
    let advice = told.lines().find_map(|line| line.split_once("version: gpuvine ")).unwrap().1;
    desk.ok(&advice.split(' ').collect::<Vec<_>>()).await;
    desk.write("both", "3");
    desk.sync(&[]).await;
    assert_eq!(desk.exec("cat both new").await, "3j");

    desk.root = desk.mesh.root().join("other");
    desk.write("both", "4");
    let (code, _, told) = desk.call(&["sync", &desk.job]).await;
    assert!(code == 2 && told.contains("--project"), "{told}");
    desk.delete("both");
    let (code, _, told) = desk.call(&["sync", &desk.job, "--project", "."]).await;
    assert!(code == 2 && told.contains("has no files"), "{told}");
    assert_eq!(desk.exec("cat both small").await, "32");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn results_and_edits_do_not_loop_back() {
    let mut desk = Desk::new(&["code", "old", "notebook"].map(|it| (it, "1"))).await;
    desk.start(&["--out", "."]).await;
    desk.exec("printf j > notebook; printf j > scratch").await;
    desk.until_here("notebook", "j").await;
    desk.until_here("scratch", "j").await;
    desk.exec("printf k > notebook; rm scratch").await;
    desk.write("code", "2");
    desk.write("added", "2");
    desk.delete("old");
    assert_eq!(desk.sync(&[]).await, json!([2, 1, []]));
    assert_eq!(desk.exec("cat *").await, "22k");

    // The user goes back to the versions that the job was given.
    desk.write("code", "1");
    desk.write("old", "1");
    desk.delete("added");
    desk.end().await;
    assert_eq!(["code", "old", "notebook"].map(|it| read(desk.root.join(it))), ["1", "1", "k"]);
    assert_eq!(fs::read_dir(&desk.root).unwrap().count(), 4);
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_edit_in_a_directory_of_the_job_is_no_result() {
    let mut desk = Desk::new(&[("code", "1")]).await;
    desk.start(&["--out", "."]).await;
    desk.exec("mkdir own").await;
    desk.write("own/a", "2");
    desk.write("own/deep/b", "2");
    assert_eq!(desk.sync(&[]).await, json!([2, 0, []]));
    desk.delete("own/a");
    desk.delete("own/deep");
    desk.end().await;
    assert_eq!(fs::read_dir(desk.root.join("own")).unwrap().count(), 0);
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_result_replaces_the_empty_directory_that_its_job_had_before() {
    let mut desk = Desk::new(&[("code", "1")]).await;
    desk.start(&["--out", "runs"]).await;
    desk.exec("mkdir -p runs/best").await;
    while !desk.root.join("runs/best").exists() {
        desk.ok(&["status"]).await;
    }
    desk.exec("rmdir runs/best; printf j > runs/best").await;
    desk.end().await;
    assert_eq!(read(desk.root.join("runs/best")), "j");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_result_that_the_user_has_edited_is_not_deleted_at_the_end() {
    let mut desk = Desk::new(&[("code", "1")]).await;
    desk.start(&["--out", "."]).await;
    desk.exec("printf j > config").await;
    desk.until_here("config", "j").await;
    assert_eq!(desk.sync(&[]).await, json!([0, 0, []]));
    desk.write("config", "2");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, []]));
    let next = desk.submit(&["--after", &desk.job], "cat config").await;
    desk.exec("printf j > model").await;
    desk.end().await;
    desk.ok(&["wait", &next]).await;
    assert_eq!(desk.ok(&["logs", "--stdout", &next]).await, "2");
    assert_eq!(read(desk.root.join("config")), "2");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn results_of_an_earlier_job_are_not_taken_for_deleted_files() {
    let mut desk = Desk::new(&[("code", "1"), ("state", "1")]).await;
    // Without `--no-auto`, `made` could arrive here while the next job is submitted.
    let first = desk.submit(&["--no-auto"], "printf e > made; printf e > state").await;
    desk.start(&["--after", &first]).await;
    desk.write("code", "2");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, []]));
    assert_eq!(desk.exec("cat code made state").await, "2ee");
    desk.write("made", "outdated");
    assert_eq!(desk.sync(&[]).await, json!([0, 0, [["made", "conflict"]]]));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn each_node_of_a_job_gets_the_edits() {
    let mut desk = Desk::new(&[("code", "1")]).await;
    let line = ["submit", "-G0", "--nodes", "2", "--sync", "--", "tail", "-f", "/dev/null"];
    let job = desk.ok(&line).await.trim().to_owned();
    desk.write("code", "2");
    for rank in 0..2 {
        desk.job = format!("{job}.{rank}");
        desk.until("cat code", "2").await;
    }
    desk.ok(&["cancel", &job]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn results_reach_neither_another_node_nor_a_later_attempt() {
    let mut desk = Desk::new(&[("code", "1"), ("state", "1")]).await;
    let line = "submit -G0 --nodes 2 --out . -- tail -f /dev/null";
    let job = desk.ok(&line.split(' ').collect::<Vec<_>>()).await.trim().to_owned();
    desk.job = format!("{job}.0");
    desk.until("printf j | tee state step-1", "j").await;
    desk.until_here("state", "j").await;
    desk.until_here("step-1", "j").await;
    desk.write("code", "2");
    desk.ok(&["sync", &job]).await;
    desk.job = format!("{job}.1");
    assert_eq!(desk.exec("cat *").await, "21");
    desk.ok(&["cancel", &job]).await;

    desk.job = desk.submit(&["--out", "."], "tail -f /dev/null").await;
    desk.until("touch $TMPDIR/first; printf j | tee scratch", "j").await;
    desk.until_here("scratch", "j").await;
    desk.ok(&["requeue", &desk.job]).await;
    desk.until("test ! -e $TMPDIR/first && rm scratch && printf gone", "gone").await;
    desk.write("code", "3");
    assert_eq!(desk.sync(&[]).await, json!([1, 0, []]));
    assert_eq!(desk.exec("test -e scratch || cat code").await, "3");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_advice_after_a_conflict_works_for_any_name() {
    let mut desk = Desk::new(&ODD_NAMES.map(|name| (name, "first"))).await;
    desk.start(&[]).await;
    for name in ODD_NAMES {
        desk.ok(&["exec", &desk.job, "--", "sh", "-c", r#"echo job >"$0""#, name]).await;
        desk.write(name, "mine");

        let (_, _, message) = desk.call(&["sync", &desk.job]).await;
        let advice = message.split("version: gpuvine ").nth(1).unwrap().lines().next().unwrap();
        let mut shell = tokio::process::Command::new("bash");
        shell.args(["-c", &format!(r#""$0" --dir "$1" {advice}"#)]).current_dir(&desk.root);
        shell.arg(crate::support::program().path).arg(&desk.mesh.nodes[1].dir);
        let output = crate::support::call(&mut shell, b"").await.unwrap();
        assert!(output.status.success(), "{advice}: {output:?}");
        assert_eq!(desk.ok(&["exec", &desk.job, "--", "cat", name]).await, "mine");
    }
    desk.mesh.stop().await.unwrap();
}

/// Reading this file would take much longer than a test may.
#[deadline::test]
async fn a_huge_file_is_refused_before_it_is_read() {
    let mut desk = Desk::new(&[("code", "1")]).await;
    desk.start(&[]).await;
    fs::File::create(desk.root.join("model.pt")).unwrap().set_len(900_000_000_000).unwrap();
    assert_eq!(desk.sync(&[]).await, json!([0, 0, [["model.pt", "too_large"]]]));

    for (option, expected) in [
        (
            "-G0",
            "not sent: 900.0 GB is more than the limit of 200.0 MB: model.pt (900.0 GB), code (1 B)",
        ),
        ("--file=model.pt", "model.pt has more than 4 MiB: use a shorter file of options in TOML"),
    ] {
        let (code, _, message) = desk.call(&["run", option, "true"]).await;
        assert_eq!(message.lines().next(), Some(format!("gpuvine: {expected}").as_str()));
        assert_eq!(code, 2);
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn pull_says_that_its_job_has_not_ended() {
    let mut desk = Desk::new(&[("code", "first")]).await;
    desk.start(&[]).await;
    let job = &desk.job;
    let message = format!(
        "gpuvine: job {job} has not ended, so there is nothing to pull\n\
         hint: wait for it with `gpuvine wait {job}`, or use `gpuvine cp`\n"
    );
    assert_eq!(desk.call(&["pull", job]).await, (1, String::new(), message));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn watching_continues_after_restarts() {
    let mut desk = Desk::new(&[("code", "first")]).await;
    desk.start(&[]).await;
    let mut watch = desk.mesh.nodes[1].gpuvine(&["sync", "--watch", &desk.job]);
    watch.current_dir(&desk.root).stderr(Stdio::null()).kill_on_drop(true);
    let mut watch = watch.spawn().unwrap();
    desk.write("code", "second");
    desk.until("cat code", "second").await;
    for node in 0..2 {
        desk.mesh.nodes[node].kill().await.unwrap();
        desk.write("code", &node.to_string());
        desk.mesh.nodes[node].start(None).await.unwrap();
        desk.until("cat code", &node.to_string()).await;
    }
    desk.exec("touch first_attempt").await;
    desk.ok(&["requeue", &desk.job]).await;
    desk.until("test -e first_attempt || cat code", "1").await;
    desk.ok(&["cancel", &desk.job]).await;
    assert!(watch.wait().await.unwrap().success());
    desk.mesh.stop().await.unwrap();
}
