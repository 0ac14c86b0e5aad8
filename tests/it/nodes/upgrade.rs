//! `gpuvine upgrade`: nodes get another program one after the other, while jobs run and wait.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, Program};
use gpuvine::api::JobStatus;
use serde_json::Value;

use crate::support::{code, lacks, program, root_or_skip, text};

/// A program that accepts the settings of a node, and then fails as its daemon.
const FAILS_LATER: &str = r#"#include <stdio.h>
#include <string.h>
int main(int count, char **words) {
    if (strcmp(words[count - 1], "--trial=check")) return 7;
    puts("{\"version\": \"9.9.9\"}");
}"#;

fn installed(mesh: &Mesh, name: &str) -> PathBuf {
    mesh.root().join(format!("{name}.bin/gpuvine"))
}

/// Nodes that each have their own file of the program, which is also `old` in the mesh's folder.
/// `new` differs from it. A node named `strict` allows no upgrades.
async fn mesh(names: &[&str]) -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    let old = mesh.root().join("old");
    // Without symbols, a debug build has a size that nodes accept.
    let stripped = Command::new("strip").arg("-o").arg(&old).arg(program().path).status();
    assert!(stripped.unwrap().success());
    fs::write(mesh.root().join("new"), [fs::read(&old).unwrap(), b"new".into()].concat()).unwrap();
    for name in names {
        let path = installed(&mesh, name);
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::hard_link(&old, &path).unwrap();
        let mut options = vec!["--gpus", "sim:1xT4-16G"];
        options.extend((*name != "strict").then_some("--allow-upgrade"));
        mesh.add(&Program { path, prefix: Vec::new() }, name, &options).await.unwrap();
    }
    mesh.settle().await.unwrap();
    mesh
}

/// Returns the exit code, `NAME RESULT: WHY` for each node in the order of names, and the errors.
async fn upgrade(node: &Node, file: &Path) -> (i32, Vec<String>, String) {
    let mut command = node.gpuvine(&["--json", "upgrade"]);
    let output = tokio::time::timeout(Duration::from_mins(5), command.arg(file).output());
    let output = output.await.unwrap().unwrap();
    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let row = |row: &Value| {
        let [name, result, why] = ["name", "result", "why"].map(|key| row[key].as_str());
        format!("{} {}: {}", name.unwrap(), result.unwrap(), why.unwrap_or_default())
    };
    let mut rows: Vec<String> = rows.iter().map(row).collect();
    rows.sort();
    (code(&output), rows, text(&output.stderr) + &text(&output.stdout))
}

fn restarts(mesh: &Mesh) -> Vec<usize> {
    let log = |node: &Node| fs::read_to_string(node.log()).unwrap();
    mesh.nodes.iter().map(|node| log(node).matches("trying a new program").count()).collect()
}

#[deadline::test]
#[ignore = "slow"]
async fn five_nodes_are_upgraded_under_jobs_and_a_broken_file_stops_none() {
    if lacks("strip") {
        return;
    }
    let names = ["a", "b", "c", "d", "e"];
    let mesh = mesh(&names).await;
    let (admin, root) = (&mesh.nodes[0], mesh.root());
    // Five run, and two wait.
    let script = "echo $GPUVINE_JOB_NAME >> $0/witness; echo before
        until [ -e $0/go ]; do sleep 0.2; done; echo after";
    for job in 0..7 {
        let name = format!("--name=job{job}");
        let line = ["submit", &name, "--", "sh", "-c", script, root.to_str().unwrap()];
        mesh.nodes[1].output(&line).await.unwrap();
    }
    let running = |view: &crate::live::mesh::View| {
        (view.jobs.iter().filter(|job| job.state == JobStatus::Running).count() == 5).then_some(())
    };
    mesh.nodes[1].until("five jobs run", running).await.unwrap();

    let new = fs::read(root.join("new")).unwrap();
    fs::write(root.join("cut"), &new[..new.len() / 2]).unwrap();
    let (exit, _, told) = upgrade(admin, &root.join("cut")).await;
    assert!(exit == 2 && told.contains("copy it again"), "{told}");
    let (exit, rows, told) = upgrade(admin, Path::new("/bin/false")).await;
    assert!(exit == 1 && rows[4].starts_with("e failed: it is no working gpuvine"), "{told}");
    assert_eq!(restarts(&mesh), [0; 5]);
    // The check has run the file.
    assert!(admin.output(&["audit"]).await.unwrap().matches("was given the program").count() >= 5);
    // Each node has its own record, in case that of the admin's node is lost.
    let audit = mesh.nodes[4].output(&["audit"]).await.unwrap();
    assert!(audit.contains("an admin on a"), "{audit}");

    // The first node goes back, and no other is tried.
    fs::write(root.join("fails.c"), FAILS_LATER).unwrap();
    let compiled = Command::new("cc").args(["fails.c", "-o", "fails"]).current_dir(root).status();
    assert!(compiled.unwrap().success());
    let (exit, rows, told) = upgrade(admin, &root.join("fails")).await;
    let back = "failed: it has gone back: the new program has ended (exit status: 7)";
    assert!(exit == 1 && rows.iter().any(|row| row.contains(back)), "{told}");
    assert_eq!(restarts(&mesh).iter().sum::<usize>(), 1);
    mesh.settle().await.unwrap();

    let (exit, rows, told) = upgrade(admin, &root.join("new")).await;
    let upgraded = names.map(|name| format!("{name} upgraded: {}", env!("CARGO_PKG_VERSION")));
    assert_eq!((exit, rows), (0, upgraded.into()), "{told}");
    for node in &mesh.nodes {
        if root_or_skip("reading the program that a daemon runs") {
            let runs = fs::read(format!("/proc/{}/exe", node.pid().unwrap())).unwrap();
            assert!(runs == new, "{}", node.name);
        }
        let file = installed(&mesh, &node.name);
        assert!(fs::read(&file).unwrap() == new, "{}", node.name);
        assert_eq!(fs::read_dir(file.parent().unwrap()).unwrap().count(), 1);
    }
    let (_, rows, told) = upgrade(admin, &root.join("new")).await;
    assert_eq!(rows, names.map(|name| format!("{name} current: ")), "{told}");

    fs::write(root.join("go"), "").unwrap();
    for job in (0..7).map(|job| format!("job{job}")) {
        mesh.nodes[1].output(&["wait", &job]).await.unwrap();
        assert_eq!(mesh.nodes[1].output(&["logs", &job]).await.unwrap(), "before\nafter\n");
    }
    assert_eq!(fs::read_to_string(root.join("witness")).unwrap().lines().count(), 7);
    mesh.stop().await.unwrap();
}

/// Its keeper would start the program from before, and the node would be back.
#[deadline::test]
async fn a_program_on_trial_refuses_to_leave() {
    if lacks("strip") {
        return;
    }
    let mut mesh = Mesh::empty().unwrap();
    // It ends with its standard input, as when its keeper is gone. `sleep` runs in the state
    // folder, so that it ends with the mesh.
    let script = "case \" $* \" in *' up '*) (cd \"$2\" && sleep 1000) | \"$0\" \"$@\" --trial=run;; *) exec \"$0\" \"$@\";; esac";
    let prefix = vec!["-c".into(), script.into(), program().path.into()];
    mesh.add(&Program { path: "sh".into(), prefix }, "a", &["--gpus", "none"]).await.unwrap();
    let refused = mesh.nodes[0].output(&["leave"]).await.unwrap_err().to_string();
    assert!(refused.contains("in the middle of an upgrade"), "{refused}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn only_an_admin_upgrades_and_only_nodes_that_allow_it() {
    if lacks("strip") {
        return;
    }
    let mesh = mesh(&["admin", "member", "strict"]).await;
    let (exit, _, told) = upgrade(&mesh.nodes[1], &mesh.root().join("new")).await;
    assert!(exit == 1 && told.contains("only an admin's machine"), "{told}");
    let (_, rows, told) = upgrade(&mesh.nodes[0], Path::new("/bin/false")).await;
    assert!(rows[2].starts_with("strict skipped: it does not allow upgrades"), "{told}");

    // The nodes decide themselves, whatever a client sends.
    for (from, to) in [(0, 2), (1, 0)] {
        let node = mesh.nodes[to].client().status().await.unwrap().node;
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["-s", "-X", "PUT", "-d", "program", "--unix-socket"]);
        curl.arg(mesh.nodes[from].dir.join("gpuvine.sock"));
        let sent = curl.arg(format!("http://localhost/v1/admin/{node}/upgrade?offset=0")).output();
        let answer = text(&sent.await.unwrap().stdout);
        assert!(answer.contains("not_allowed"), "{answer}");
        let folder = installed(&mesh, &mesh.nodes[to].name).with_file_name("");
        assert_eq!(fs::read_dir(folder).unwrap().count(), 1);
    }
    mesh.stop().await.unwrap();
}

/// Before the fix, such a node was skipped.
#[deadline::test]
#[ignore = "slow"]
async fn a_waiting_run_continues_after_an_upgrade_of_its_node() {
    if lacks("strip") {
        return;
    }
    let mesh = mesh(&["a"]).await;
    let node = &mesh.nodes[0];
    node.output(&["submit", "--no-upload", "--name=busy", "sleep", "1000"]).await.unwrap();
    let run = node.gpuvine(&["run", "--no-upload", "true"]).stdin(Stdio::null()).spawn();
    let has_both = |view: &crate::live::mesh::View| (view.jobs.len() == 2).then_some(());
    node.until("the second job waits", has_both).await.unwrap();

    let (exit, rows, told) = upgrade(node, &mesh.root().join("new")).await;
    assert!(exit == 0 && rows[0].starts_with("a upgraded: "), "{told}");

    node.output(&["cancel", "busy"]).await.unwrap();
    assert!(run.unwrap().wait().await.unwrap().success());
    mesh.stop().await.unwrap();
}
