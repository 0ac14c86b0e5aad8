//! The question that the first job of a project asks in a terminal.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use super::{PROJECT, succeeds};
use crate::live::mesh::Node;
use crate::results::{project, read};
use crate::support::{lacks, mesh, text};

const QUESTION: &str = "[Y/n]";
const RUN: &str = "run -G0 sh train.sh";

/// Runs a command of gpuvine in a terminal, and types `answer` if it asks. Returns the screen.
pub(crate) async fn in_terminal(node: &Node, folder: &Path, line: &str, answer: &str) -> String {
    let inner = node.gpuvine(&[]);
    let inner = inner.as_std();
    let words = std::iter::once(inner.get_program()).chain(inner.get_args());
    let words: Vec<_> = words.map(|word| word.to_str().unwrap()).collect();
    let mut window = Command::new("script");
    window.args(["-qec", &format!("{} {line}", words.join(" ")), "/dev/null"]);
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => window.env(name, value),
            None => window.env_remove(name),
        };
    }
    window.current_dir(folder).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);

    let mut window = window.spawn().unwrap();
    let (mut keys, mut screen) = (window.stdin.take().unwrap(), window.stdout.take().unwrap());
    let mut shown = Vec::new();
    let mut answer = Some(answer);
    while screen.read_buf(&mut shown).await.unwrap() > 0 {
        if let Some(answer) = answer.take_if(|_| text(&shown).to_lowercase().contains("[y/n]")) {
            keys.write_all(answer.as_bytes()).await.unwrap();
        }
    }
    assert!(window.wait().await.unwrap().success(), "{}", text(&shown));
    text(&shown)
}

#[deadline::test]
async fn enter_accepts_and_only_a_new_addition_asks_again() {
    if lacks("script") {
        return;
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &PROJECT);

    let shown = in_terminal(alpha, &root, RUN, "\n").await;
    assert!(shown.contains("data/train.bin (6 B)") && shown.contains("tokens"), "{shown}");
    let shown = in_terminal(alpha, &root, RUN, "n\n").await;
    assert!(!shown.contains(QUESTION), "{shown}");
    assert_eq!(succeeds(alpha, &root, RUN).await.0, "tokens");
    assert_eq!(read(root.join("out/step")), "3\n");

    let table = mesh.root().join("table.csv");
    fs::write(&table, "1").unwrap();
    let shown = in_terminal(alpha, &root, &format!("{RUN} {}", table.display()), "n\n").await;
    assert!(shown.contains(QUESTION) && shown.contains("tokens"), "{shown}");

    // The answer is not for another project that is cloned to the same path.
    fs::rename(&root, mesh.root().join("moved")).unwrap();
    project(&mesh, &PROJECT);
    assert_eq!(succeeds(alpha, &root, RUN).await.0, "");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn after_a_no_or_without_an_answer_nothing_is_added_and_only_a_no_is_stored() {
    if lacks("script") {
        return;
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    // The second answer is Ctrl-D.
    for (name, answer) in [("declined", "n\n"), ("unanswered", "\x04")] {
        let root = crate::files::project(&mesh, name, &PROJECT);
        for asks in [true, name == "unanswered"] {
            let shown = in_terminal(alpha, &root, RUN, answer).await;
            assert_eq!(
                (shown.contains(QUESTION), shown.contains("tokens")),
                (asks, false),
                "{shown}"
            );
            let is_told = shown.contains("to add what it has here: --auto");
            assert_eq!(is_told, name == "unanswered", "{shown}");
        }
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn enter_sends_no_key_among_earlier_results() {
    if lacks("script") {
        return;
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[("look.sh", "cat $2/* $2/.env; true")]);
    let files = [(".env", "dummy-key"), ("id_rsa", "dummy-key"), ("last.pt", "weights")];
    let logs = crate::files::project(&mesh, "logs", &files);

    let line = format!("run -G0 sh look.sh --logdir {}", logs.display());
    let shown = in_terminal(&mesh.nodes[0], &root, &line, "\n").await;
    assert!(shown.contains("weights") && !shown.contains("dummy-key"), "{shown}");
    mesh.stop().await.unwrap();
}
