//! Two machines with the same identity: a state folder was copied, or a machine was cloned.

use std::path::Path;

use crate::live::mesh::{Node, View};
use crate::live::task::Counter;
use futures::future::select_ok;
use gpuvine::api::Status;

use crate::support::{LOOPBACK, code, gpuvine, mesh, program, text};

/// Copies the files that a backup or a disk image of a machine contains.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to.join("database")).unwrap();
    for file in ["database/log", "fence", "identity.key", "mesh"] {
        std::fs::copy(from.join(file), to.join(file)).unwrap();
    }
}

/// Before the fix, the controller changed every 1.2 s, and running jobs were reported as lost.
#[deadline::test]
#[ignore = "slow"]
async fn a_copied_machine_stops_with_the_reason_and_the_first_one_goes_on() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G"), ("gamma", "none")]).await;
    mesh.node("beta").unwrap().leave().await.unwrap();
    let copied = mesh.root().join("copy");
    copy(&mesh.root().join("beta"), &copied);
    mesh.node("beta").unwrap().start(None).await.unwrap();
    mesh.settle().await.unwrap();
    let mut counter = Counter::start(mesh.node("alpha").unwrap(), None).await.unwrap();
    let term = |status: Status| status.controller.map(|controller| controller.term);
    let before = term(mesh.nodes[0].client().status().await.unwrap());

    // If two daemons start within a second, either of them may stop.
    while mesh.nodes[1].client().status().await.unwrap().uptime_secs < 2 {
        counter.goes_on().await.unwrap();
    }
    let clone = Node::new(&program(), mesh.root(), "copy", &[]);
    for _ in 0..3 {
        let up = ["up", "--no-mdns", "--listen", LOOPBACK, "--gpus", "none"];
        let output = gpuvine(&clone, &up, b"").await;
        let told = text(&output.stderr);
        assert_eq!(code(&output), 2, "{told}");
        let last = told.lines().last().unwrap_or_default();
        assert!(last.contains("started earlier") && last.contains("a new ticket"), "{told}");
    }
    let noted = |reason: &'static str| {
        move |view: &View| view.status.notes.iter().any(|note| note.contains(reason)).then_some(())
    };
    let beta = &mesh.nodes[1];
    beta.until("it knows of its copy", noted("was started with this node's identity"))
        .await
        .unwrap();
    // The copy stops when the first of them has told it.
    let others = [&mesh.nodes[0], &mesh.nodes[2]];
    let others = others.map(|it| Box::pin(it.until("it knows", noted("has the same identity"))));
    select_ok(others).await.unwrap();

    counter.goes_on().await.unwrap();
    assert!(counter.runs_on());
    counter.stop().await.unwrap();
    assert_eq!(term(mesh.nodes[0].client().status().await.unwrap()), before);
    let incarnation = mesh.nodes[1].client().status().await.unwrap().incarnation;

    // A daemon that is killed and restarted is not taken for a copy of itself.
    mesh.node("beta").unwrap().kill().await.unwrap();
    mesh.node("beta").unwrap().start(None).await.unwrap();
    mesh.settle().await.unwrap();
    assert_eq!(mesh.nodes[1].client().status().await.unwrap().incarnation, incarnation + 1);
    mesh.stop().await.unwrap();
}

/// Before the fix, a copy that kept trying to start took the place of the original during its
/// restart, and the original's running job was reported as lost.
#[deadline::test]
async fn a_copy_on_the_same_machine_does_not_start_while_the_original_is_down() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let mut counter = Counter::start(mesh.node("alpha").unwrap(), None).await.unwrap();
    let (original, copied) = (mesh.root().join("beta"), mesh.root().join("copy"));
    mesh.node("beta").unwrap().leave().await.unwrap();
    let done = std::process::Command::new("cp").arg("-a").args([&original, &copied]).status();
    assert!(done.unwrap().success());

    let copy = Node::new(&program(), mesh.root(), "copy", &[]);
    let up = ["up", "--no-mdns", "--listen", LOOPBACK, "--gpus", "none"];
    let output = gpuvine(&copy, &up, b"").await;
    let told = text(&output.stderr);
    assert_eq!(code(&output), 2, "{told}");
    assert!(told.contains("is a copy of") && told.contains("a new ticket"), "{told}");

    mesh.node("beta").unwrap().start(None).await.unwrap();
    mesh.settle().await.unwrap();
    counter.goes_on().await.unwrap();
    assert!(counter.runs_on());
    counter.stop().await.unwrap();
    mesh.stop().await.unwrap();
}
