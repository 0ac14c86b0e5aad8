//! Values that `gpuvine secret` gives to jobs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, PATIENCE, Program};
use data_encoding::BASE64;
use gpuvine::api::JobStatus;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::support::{Fifo, call, code, mesh, program, text};

const VALUE: &str = "hf_Zq81vKxW0pLm4TnB7cRy";

/// Prints whether the job has the value, without printing that.
const CHECK: &str = r#"case $HF_TOKEN in hf_Z*cRy) echo has it;; *) echo "has $HF_TOKEN";; esac"#;

/// The configuration folder of the user of a node.
fn config(node: &Node) -> PathBuf {
    node.dir.with_extension("config")
}

async fn user(node: &Node, line: &[&str], input: &str) -> Output {
    call(node.gpuvine(line).env("XDG_CONFIG_HOME", config(node)), input.as_bytes()).await.unwrap()
}

/// The standard output of a command that has to succeed.
async fn output(node: &Node, line: &[&str]) -> String {
    let output = user(node, line, "").await;
    assert_eq!(code(&output), 0, "{line:?}: {}", text(&output.stderr));
    text(&output.stdout).trim().to_owned()
}

/// Whether bytes have the value: as it is, in base64 at any offset, or as `Debug` prints bytes.
fn has_value(bytes: &[u8]) -> bool {
    let mut forms =
        vec![VALUE.to_owned(), format!("{:?}", VALUE.as_bytes()).replace(['[', ']'], "")];
    forms.extend((0..3).map(|skip| BASE64.encode(&VALUE.as_bytes()[skip..skip + 18])));
    let text = text(bytes);
    forms.iter().any(|form| text.contains(form))
}

/// The files below a path that have the value.
fn files_with_value(path: &Path) -> Vec<PathBuf> {
    match fs::symlink_metadata(path) {
        // It has a copy of the program.
        _ if path.ends_with("bin") => Vec::new(),
        Ok(found) if found.is_dir() => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.flat_map(|entry| files_with_value(&entry.path())).collect()
        }
        Ok(found) if found.is_file() && fs::read(path).is_ok_and(|it| has_value(&it)) => {
            vec![path.to_owned()]
        }
        _ => Vec::new(),
    }
}

fn in_state_folders(mesh: &Mesh) -> Vec<PathBuf> {
    mesh.nodes.iter().flat_map(|node| files_with_value(&node.dir)).collect()
}

async fn until_removed(mesh: &Mesh, after: &str) {
    let mut look = tokio::time::interval(Duration::from_millis(500));
    let removed = async {
        while !in_state_folders(mesh).is_empty() {
            look.tick().await;
        }
    };
    let is_removed = timeout(PATIENCE, removed).await.is_ok();
    assert!(is_removed, "after {after}: {:?}", in_state_folders(mesh));
}

#[deadline::test]
async fn a_value_from_a_pipe_keeps_its_outer_spaces() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    assert_eq!(code(&user(alpha, &["secret", "set", "PHRASE"], "  two words \n").await), 0);
    let printed = output(alpha, &["run", "-G0", "--", "sh", "-c", r#"echo "[$PHRASE]""#]).await;
    assert_eq!(printed, "[  two words ]");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_secret_is_set_given_to_jobs_overridden_and_removed() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let set = user(alpha, &["secret", "set", "HF_TOKEN"], &format!("\u{feff}{VALUE}\r\n")).await;
    assert!(code(&set) == 0 && !has_value(&[set.stdout, set.stderr].concat()));
    let file = config(alpha).join("gpuvine/secrets/HF_TOKEN");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(output(alpha, &["secret", "list"]).await, "HF_TOKEN");
    let listed = output(alpha, &["secret", "list", "--json"]).await;
    assert_eq!(listed.split_whitespace().collect::<String>(), r#"[{"name":"HF_TOKEN"}]"#);
    let run = async |options: &[&str]| {
        output(alpha, &[&["run"], options, &["--", "sh", "-c", CHECK]].concat()).await
    };
    assert_eq!(run(&[]).await, "has it");
    assert_eq!(run(&["-e", "HF_TOKEN"]).await, "has it");
    assert_eq!(run(&["-e", "HF_TOKEN=other"]).await, "has other");
    let assigned = format!("A={VALUE}");
    let long = "x".repeat(70_000);
    for (words, input) in [
        (&["A", VALUE][..], "x"),
        (&[&assigned], "x"),
        (&["../A"], "x"),
        (&["GPUVINE_DIR"], "x"),
        (&["A"], "\n"),
        (&["A"], "a\0b"),
        (&["A"], &long),
    ] {
        let refused = user(alpha, &[&["secret", "set"], words].concat(), input).await;
        assert!(code(&refused) == 2 && !has_value(&refused.stderr), "{words:?}");
    }
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(text(&user(alpha, &["run", "true"], "").await.stderr).contains("others can read"));
    output(alpha, &["secret", "remove", "HF_TOKEN"]).await;
    assert_eq!(run(&[]).await, "has");
    assert_eq!(code(&user(alpha, &["secret", "remove", "HF_TOKEN"], "").await), 1);
    assert_eq!(output(alpha, &["secret", "list", "--json"]).await, "[]");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_prompt_does_not_show_what_is_typed() {
    let folder = tempfile::tempdir().unwrap();
    let (mut terminal, device) = pty_process::open().unwrap();
    let set = pty_process::Command::new(program().path).args(["secret", "set", "HF_TOKEN"]);
    let mut set = set.env("XDG_CONFIG_HOME", folder.path()).spawn(device).unwrap();
    let mut shown = Vec::new();
    while !shown.ends_with(b": ") {
        shown.push(timeout(PATIENCE, terminal.read_u8()).await.unwrap().unwrap());
    }
    terminal.write_all(format!("{VALUE}é\x7f\r").as_bytes()).await.unwrap();
    // Ends with an error when the program closes the terminal.
    let _ = timeout(PATIENCE, terminal.read_to_end(&mut shown)).await.unwrap();
    assert!(set.wait().await.unwrap().success());
    assert!(text(&shown).contains("HF_TOKEN is set") && !has_value(&shown), "{}", text(&shown));
    assert_eq!(fs::read_to_string(folder.path().join("gpuvine/secrets/HF_TOKEN")).unwrap(), VALUE);
}

#[deadline::test]
#[ignore = "slow"]
async fn no_node_keeps_or_shows_a_secret_of_an_ended_job() {
    let prefix = vec!["GPUVINE_LOG=info,gpuvine=trace".into(), program().path.into()];
    let verbose = Program { path: "env".into(), prefix };
    let nodes = [("alpha", "none"), ("beta", "sim:1xA100-80G"), ("gamma", "sim:1xA100-80G")];
    let mut mesh = Mesh::start(&verbose, &nodes).await.unwrap();
    let alpha = &mesh.nodes[0];
    assert_eq!(code(&user(alpha, &["secret", "set", "HF_TOKEN"], VALUE).await), 0);
    assert_eq!(output(alpha, &["run", "--", "sh", "-c", CHECK]).await, "has it");
    until_removed(&mesh, "an attached job").await;

    let [began, go_on] = ["began", "go-on"].map(|name| Fifo::new(mesh.root().join(name)));
    let script =
        format!("echo > {}; read go < {}; {CHECK}", began.path.display(), go_on.path.display());
    let id = output(alpha, &["submit", "--", "sh", "-c", &script]).await;
    began.written().await;
    assert!(in_state_folders(&mesh).len() >= 2, "holders need it while the job runs");
    for process in fs::read_dir("/proc").unwrap().flatten() {
        assert!(!has_value(&fs::read(process.path().join("cmdline")).unwrap_or_default()));
    }
    for line in [&["show", &id][..], &["show", "--json", &id], &["jobs", "--json"]] {
        assert!(!has_value(output(alpha, line).await.as_bytes()), "{line:?}");
    }
    fs::write(&go_on.path, "go\n").unwrap();
    assert_eq!(output(alpha, &["logs", "-f", &id]).await, "has it");
    until_removed(&mesh, "a detached job").await;

    for kind in ["--array=0-5", "--nodes=2"] {
        let script = format!("{CHECK} | grep 'has it'");
        let id = output(alpha, &["submit", kind, "--", "sh", "-c", &script]).await;
        output(alpha, &["wait", &id]).await;
        until_removed(&mesh, kind).await;
    }

    let id = output(alpha, &["submit", "--hold", "--", "true"]).await;
    output(alpha, &["cancel", &id]).await;
    let is_cancelled =
        |job: &gpuvine::api::JobView| job.id == id && job.state == JobStatus::Cancelled;
    alpha
        .until("it is cancelled", |view| view.jobs.iter().any(is_cancelled).then_some(()))
        .await
        .unwrap();
    // Before it has removed the value.
    mesh.nodes[0].kill().await.unwrap();
    mesh.nodes[0].start(None).await.unwrap();
    until_removed(&mesh, "a cancelled job").await;
    for node in &mesh.nodes {
        let log = fs::read(node.log()).unwrap();
        assert!(text(&log).contains("StoreRegister") && !has_value(&log), "{}", node.name);
    }
    mesh.stop().await.unwrap();
}
