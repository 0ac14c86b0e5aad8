//! What is known of a job, also after its end.

use std::fs;
use std::path::Path;

use crate::support::{call, code, lacks, mesh, text};

async fn git(folder: &Path, line: &[&str]) {
    let mut git = tokio::process::Command::new("git");
    let names = ["-c", "user.name=ada", "-c", "user.email=ada@example.org"];
    let done = call(git.arg("-C").arg(folder).args(names).args(line), b"").await.unwrap();
    assert_eq!(code(&done), 0, "{}", text(&done.stderr));
}

#[deadline::test]
async fn a_job_is_kept_with_its_command_and_its_code() {
    if lacks("git") {
        return;
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = mesh.root().join("project");
    fs::create_dir(&root).unwrap();
    fs::write(root.join("lr"), "before\n").unwrap();
    git(&root, &["init", "-q"]).await;
    git(&root, &["add", "."]).await;
    git(&root, &["commit", "-q", "-m", "start"]).await;
    fs::write(root.join("lr"), "after\n").unwrap();
    fs::write(root.join("new"), "").unwrap();
    let gpuvine = async |line: &[&str]| {
        let output = call(alpha.gpuvine(line).current_dir(&root), b"").await.unwrap();
        (code(&output), text(&output.stdout), text(&output.stderr))
    };
    let line = ["-G0", "--name", "llama", "--env", "KEY=secret", "--", "sh", "-c", "exit 3"];
    for (options, expected) in [
        (&["run"][..], "run --name=llama --gpus=0 --env=KEY -- sh -c 'exit 3'"),
        (&["submit", "--retries", "1"], "run --detach --name=llama --gpus=0 --retries=1 --env=KEY"),
    ] {
        let (_, _, told) = gpuvine(&[options, &line].concat()).await;
        gpuvine(&["wait", "llama"]).await;
        let (code, shown, _) = gpuvine(&["show", "llama"]).await;
        assert!(code == 0 && shown.contains(expected), "{shown}{told}");
        let folder = format!("directory  {}", root.canonicalize().unwrap().display());
        // A short attached job does not wait for git if that is slow.
        let code = ["untracked  new", "\n-before\n+after"].iter().filter(|_| options[0] != "run");
        for expected in [folder.as_str(), "exit code  3"].iter().chain(code) {
            assert!(shown.contains(expected), "{expected}: {shown}");
        }
        assert!(!shown.contains("secret"), "{shown}");
    }
    gpuvine(&["run", "-G0", "--name", "two", "--ntasks-per-node", "2", "--", "true"]).await;
    let (_, shown, _) = gpuvine(&["show", "two"]).await;
    assert!(shown.contains("run --name=two --ntasks-per-node=2 --gpus=0 -- true"), "{shown}");
    let (_, shown, _) = gpuvine(&["show", "llama", "--json"]).await;
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    assert_eq!(shown["earlier"][0]["exit_code"], 3);
    assert_eq!(shown["revision"]["commit"].as_str().unwrap().len(), 40);
    // Other users see the list, too: it has no options, only the command for its own user.
    let (_, listed, _) = gpuvine(&["jobs", "--json"]).await;
    assert!(listed.contains("exit 3") && !listed.contains("command_line"), "{listed}");
    mesh.stop().await.unwrap();
}
