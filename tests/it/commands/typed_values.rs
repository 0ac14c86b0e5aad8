//! Values as people type them, and files as their editors save them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::live::mesh::Node;

use crate::support::{call, code, gpuvine, lacks, mesh, program, text};

/// Runs `gpuvine` in a folder. Returns its exit code, standard output and standard error.
async fn run(node: &Node, folder: &Path, line: &[&str]) -> (i32, String, String) {
    let output = call(node.gpuvine(line).current_dir(folder), b"").await.unwrap();
    (code(&output), text(&output.stdout), text(&output.stderr))
}

/// A text as editors save it, with what a message says about that.
fn saved(text: &str) -> [(Vec<u8>, &'static str); 5] {
    let windows = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{windows}");
    [
        (windows.into(), "Windows line ends"),
        (text.replace('\n', "\r").into(), "line ends"),
        (format!("\u{feff}{text}").into(), "byte order mark"),
        (marked.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
        (marked.into(), "Windows line ends"),
    ]
}

#[deadline::test]
async fn variables_before_the_command_work_as_in_a_shell() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = crate::files::project(&mesh, "project", &[("train.sh", "#!/bin/sh\necho $LR $1\n")]);

    let line = ["run", "-qG0", "-eLR=1", "LR=3", "train.sh", "seed=2"];
    let ran = run(&mesh.nodes[0], &root, &line).await;
    assert_eq!(ran, (0, "3 seed=2\n".to_owned(), String::new()));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_capital_m_is_never_taken_for_months() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    for line in [
        &["invite", "--expires", "30M"][..],
        &["invite", "--expires", "1h 30M"],
        &["jobs", "--since", "30M"],
        &["logs", "--since", "now-30M", "any"],
    ] {
        let refused = gpuvine(alpha, line, b"").await;
        assert_eq!(code(&refused), 2, "{line:?}");
        assert!(text(&refused.stderr).contains("30M` is ambiguous"), "{}", text(&refused.stderr));
    }
    for expires in ["30m", "2H", "1month", "30MIN"] {
        alpha.output(&["invite", "--expires", expires]).await.unwrap();
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_a10_is_not_an_a100() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let options = ["--gres=gpu:a10:1", "--gpu-model=A10", "--where=model ~ a10", "--where=a10"];
    for option in options {
        let output = gpuvine(&mesh.nodes[0], &["run", "--explain", option, "true"], b"").await;
        assert!(!text(&output.stdout).contains("yes"), "{option}: {}", text(&output.stdout));
    }
    mesh.add(&program(), "beta", &["--gpus", "sim:1xA10-24G"]).await.unwrap();
    mesh.settle().await.unwrap();
    for option in options {
        let output = gpuvine(&mesh.nodes[0], &["run", option, "true"], b"").await;
        assert!(text(&output.stderr).contains("runs on beta"), "{}", text(&output.stderr));
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_file_means_what_it_says_however_it_is_saved() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let folder = tempfile::tempdir().unwrap();
    let line = ["run", "--file", "job.toml"];
    let job = "gpus = 2\ncommand = '''\necho $PY\necho $LR\n'''\n[env]\nPY = 3.10\nLR = 1e-4\n";
    for (bytes, how) in saved(job) {
        fs::write(folder.path().join("job.toml"), bytes).unwrap();
        let (exit, stdout, stderr) = run(&mesh.nodes[0], folder.path(), &line).await;
        assert_eq!((exit, stdout.as_str()), (0, "3.10\n1e-4\n"), "{how}: {stderr}");
    }
    fs::write(folder.path().join("job.toml"), "command = 'true'\ngpus = [0, 1]").unwrap();
    let (exit, _, stderr) = run(&mesh.nodes[0], folder.path(), &line).await;
    assert!(exit == 2 && stderr.contains("line 2: gpus takes a number of GPUs"), "{stderr}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_script_from_another_system_runs_or_is_refused_with_the_cause() {
    if lacks("python3") {
        return;
    }
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let folder = tempfile::tempdir().unwrap();
    let start = async |bytes: &[u8], name: &str, mode: u32, before: &[&str]| {
        let path = folder.path().join(name);
        fs::write(&path, bytes).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        run(&mesh.nodes[0], folder.path(), &[&["run"], before, &[name]].concat()).await
    };
    // These are sent with the job, so they can be converted.
    for (script, before) in [
        ("#!/bin/sh\n#SBATCH --gres=gpu:1\necho $GPUVINE_GPU_COUNT\n", &[][..]),
        ("#!/bin/sh\necho 1\n", &["--no-upload"]),
    ] {
        for (bytes, how) in saved(script) {
            let (exit, stdout, stderr) = start(&bytes, "train.sh", 0o644, before).await;
            assert_eq!((exit, stdout.as_str()), (0, "1\n"), "{how}: {stderr}");
        }
    }
    for (bytes, how) in saved("#!/usr/bin/env bash\necho 1\n") {
        for mode in [0o644, 0o755] {
            let (exit, _, stderr) = start(&bytes, "train", mode, &[]).await;
            assert!(exit == 2 && stderr.contains(how), "{how}: {stderr}");
        }
        let (_, _, stderr) = start(&bytes, "train.sh", 0o644, &["bash"]).await;
        assert!(stderr.contains(how), "{how}: {stderr}");
    }
    for (bytes, how) in saved("#!/usr/bin/env python3\nprint(1)\n") {
        let (exit, stdout, stderr) = start(&bytes, "train.py", 0o755, &[]).await;
        match how {
            "UTF-16" => assert!(exit == 2 && stderr.contains(how), "{stderr}"),
            _ => assert_eq!((exit, stdout.as_str()), (0, "1\n"), "{how}: {stderr}"),
        }
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_that_waits_for_a_failure_is_rejected_after_a_cancellation() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    for (name, option) in [("a", "--hold"), ("b", "--after=not:a"), ("c", "--after=not:b")] {
        alpha.output(&["submit", "-G0", "--name", name, option, "true"]).await.unwrap();
    }
    alpha.output(&["cancel", "a"]).await.unwrap();
    for name in ["b", "c"] {
        assert_eq!(code(&gpuvine(alpha, &["wait", name], b"").await), 1);
        let why = text(&gpuvine(alpha, &["why", name], b"").await.stdout);
        assert!(why.starts_with("rejected") && why.contains("but was cancelled"), "{why}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_array_may_list_its_indexes() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let indexes: Vec<String> = (0..100).map(|index| index.to_string()).collect();
    let line = ["submit", "-G0", "--hold", "--array", &indexes.join(","), "true"];
    let id = alpha.output(&line).await.unwrap();
    assert!(alpha.output(&["show", id.trim()]).await.unwrap().contains("--array=0-99"));
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_ticket_from_a_mail_joins() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let ticket = mesh.nodes[0].output(&["invite"]).await.unwrap();
    let line = format!("gpuvine up --join {ticket}");
    let mail: String = line.as_bytes().chunks(72).map(|it| format!("> {}\r\n", text(it))).collect();
    let mut beta = Node::new(&program(), mesh.root(), "beta", &["--gpus", "none"]);
    beta.start(Some(&format!("{mail}> Ada"))).await.unwrap();
    let shown = fs::read(format!("/proc/{}/cmdline", beta.pid().unwrap())).unwrap();
    assert!(!text(&shown).contains("gpuvine1"));
    mesh.nodes.push(beta);
    mesh.settle().await.unwrap();
    mesh.stop().await.unwrap();
}
