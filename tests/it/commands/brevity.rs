//! The command line prints little, and names the command that its user is looking for.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::files::project;
use crate::live::mesh::{Node, Program};
use crate::support::{call, code, lacks, mesh, program, text};

/// Runs a command line in a directory. Returns its exit code and all that it has printed.
async fn typed(node: &Node, folder: &Path, line: &str) -> (i32, String) {
    let words: Vec<&str> = line.split(' ').collect();
    let output = call(node.gpuvine(&words).current_dir(folder), b"").await.unwrap();
    (code(&output), text(&output.stdout) + &text(&output.stderr))
}

pub(crate) async fn without_daemon(line: &str) -> (i32, String) {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("gpuvine.toml"), "time = '1h'").unwrap();
    typed(&Node::new(&program(), root.path(), "off", &[]), root.path(), line).await
}

#[deadline::test]
async fn a_word_of_another_tool_names_the_command_that_is_meant() {
    for (line, meant) in [
        ("stop 3f9k", "cancel JOB"),
        ("stop", "leave"),
        ("--color never kill -9 3f9k", "cancel JOB"),
        ("queue", "jobs"),
        ("ps -a", "jobs"),
        ("help launch", "run COMMAND"),
        ("launch train.py", "run COMMAND"),
        ("retry", "rerun JOB"),
        ("jobs cancel 3f9k", "cancel"),
        ("jobs queue", "jobs"),
        ("nodes list", "nodes"),
        ("service list", "services"),
        ("service stop chat", "services stop NAME"),
        ("services install", "service install"),
        ("serve list", "services"),
        ("serve down chat", "services stop NAME"),
    ] {
        let (exit, told) = without_daemon(line).await;
        assert!(exit == 2 && told.contains(&format!("use `gpuvine {meant}`")), "{line}: {told}");
        assert!(!told.contains("similar"), "{line}: {told}");
    }
    for (line, expected) in [("cancle", "'cancel'"), ("service install --usr", "'--user'")] {
        let (_, told) = without_daemon(line).await;
        assert!(told.contains(expected) && !told.contains("hint:"), "{line}: {told}");
    }
}

#[deadline::test]
async fn a_submission_without_a_daemon_says_that() {
    let says_it = |told: &str| told.contains("no daemon is running") && !told.contains("waiting");
    assert_eq!(without_daemon("run --label true").await.0, 2);
    let own = ["run true", "run --no-upload true", "submit true", "serve -J a true", "rerun a"];
    let own = own.map(async |line| {
        let (exit, told) = without_daemon(line).await;
        assert!(exit == 3 && says_it(&told), "{line}: {told}");
    });
    let of_slurm = [("sbatch", "--wrap=true"), ("srun", "true"), ("salloc", "true")];
    let of_slurm = of_slurm.map(async |(name, argument)| {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join(name);
        symlink(program().path, &path).unwrap();
        let mut command = Program { path, prefix: Vec::new() }.command();
        command.args(["--mail-type=END", argument]).env("GPUVINE_DIR", root.path());
        let told = text(&call(&mut command, b"").await.unwrap().stderr);
        assert!(says_it(&told), "{name}: {told}");
    });
    tokio::join!(futures::future::join_all(own), futures::future::join_all(of_slurm));
}

#[deadline::test]
async fn the_options_of_a_job_are_grouped_with_the_common_ones_first() {
    for line in ["run --help", "submit --help", "help shell", "serve --help", "rerun --help"] {
        let (exit, help) = without_daemon(line).await;
        assert!(exit == 0 && !help.contains("docs/") && help.contains("Example"), "{help}");
        let groups: Vec<&str> = help.lines().filter(|it| it.ends_with("ptions:")).collect();
        let has_own = line.starts_with("serve") || line.starts_with("rerun");
        assert_eq!(groups[usize::from(has_own)], "Common options:", "{help}");
        assert_eq!(groups.last(), Some(&"Global options:"), "{help}");
    }
    let (_, help) = without_daemon("run --help").await;
    let common = help.split("\n\n").find(|it| it.starts_with("Common options:")).unwrap();
    let names = common.lines().filter_map(|it| it.get(6..)?.strip_prefix("--")?.split(' ').next());
    let names = names.collect::<Vec<_>>().join(" ");
    assert_eq!(names, "gpus detach name out data time mem env image port");
}

#[deadline::test]
async fn the_help_of_a_command_names_those_that_it_is_confused_with() {
    for alike in [&["serve", "service", "services"][..], &["start", "up", "init"], &["pull", "cp"]]
    {
        for name in alike {
            let (_, help) = without_daemon(&format!("{name} --help")).await;
            let help = help.replace('\n', " ");
            for other in alike.iter().filter(|other| *other != name) {
                assert!(help.contains(&format!("`gpuvine {other}`")), "{other}: {help}");
            }
        }
    }
}

const OPTIONS: &str = "gpus = 0\nout = 'runs'\ndata = 'set'\n";
const PROJECT: [(&str, &str); 5] = [
    ("gpuvine.toml", OPTIONS),
    (".gitignore", "runs/\nset/\n*.log\n"),
    ("old.log", "1"),
    ("set/x", "2"),
    ("job.sh", "#!/bin/sh\n#SBATCH -J a\necho begun >&2; mkdir -p runs; echo >>runs/model\n"),
];

/// Parts of the lines that only say what takes long, so that they depend on the machine's load.
const WHILE_WAITING: [&str; 7] =
    ["waiting", "starting", "preparing", "reading", "looking", "checking", "sending"];

/// The lines of gpuvine before the first one of the job.
async fn preamble(node: &Node, root: &Path, line: &str) -> String {
    let (exit, told) = typed(node, root, line).await;
    assert!(exit == 0 && told.contains("begun\n"), "{told}");
    let lines = told.lines().take_while(|line| *line != "begun");
    let lines = lines.filter(|line| !WHILE_WAITING.iter().any(|word| line.contains(word)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Asserts that there is one line for each of these parts, followed by where the job runs.
#[track_caller]
fn assert_lines(told: &str, parts: &[&str]) {
    assert_eq!(told.lines().count(), parts.len() + 1, "{told}");
    assert!(parts.iter().chain(&["runs on"]).all(|part| told.contains(part)), "{told}");
}

#[deadline::test]
async fn a_second_run_prints_only_warnings_and_what_has_changed() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let (alpha, root) = (&mesh.nodes[0], project(&mesh, "project", &PROJECT));
    let run = async |line| preamble(alpha, &root, line).await;
    let all = ["options of gpuvine.toml", "your environment", "old.log", "set/: ", "files in runs"];
    assert_lines(&run("run job.sh").await, &all[..4]);
    assert_lines(&run("run job.sh").await, &[]);
    assert_lines(&run("run -v job.sh").await, &all);

    // The user has not seen what a quiet run has found.
    fs::write(root.join("new.log"), "3").unwrap();
    assert_eq!(run("run -q job.sh").await, "");
    assert_lines(&run("run job.sh").await, &["new.log"]);
    fs::write(root.join("set/x"), "45").unwrap();
    assert_lines(&run("run job.sh").await, &["set/: sent 1 file"]);
    for time in ["1h", "2h"] {
        fs::write(root.join("gpuvine.toml"), format!("{OPTIONS}time = '{time}'")).unwrap();
        assert_lines(&run("run job.sh").await, &["options of gpuvine.toml", "sent 1 file"]);
    }
    for _ in 0..2 {
        assert_lines(&run("run job.sh old.log").await, &["old.log was not sent"]);
    }

    for _ in 0..2 {
        let told = run("run --no-upload job.sh").await;
        assert!(told.contains("--no-upload overrides"), "{told}");
    }

    let cache = alpha.dir.with_extension("cache").join("gpuvine-news");
    fs::remove_dir_all(&cache).unwrap();
    fs::write(&cache, "not a directory").unwrap();
    assert_lines(&run("run job.sh").await, &all);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_second_run_with_packages_and_a_secret_prints_two_lines() {
    if lacks("uv") || lacks("python3") {
        return;
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let (alpha, root) = (&mesh.nodes[0], project(&mesh, "project", &PROJECT));
    fs::write(root.join("requirements.txt"), "--no-index\n").unwrap();
    let stored = call(&mut alpha.gpuvine(&["secret", "set", "TOKEN"]), b"value").await.unwrap();
    assert_eq!(code(&stored), 0);
    let first = preamble(alpha, &root, "run job.sh").await;
    assert!(first.contains("Python packages: requirements.txt"), "{first}");
    let second = preamble(alpha, &root, "run job.sh").await;
    assert!(second.lines().count() <= 2 && !second.contains("Python packages"), "{second}");
    mesh.stop().await.unwrap();
}
