//! Nodes that their operator has drained.

use std::process::Stdio;

use gpuvine::api::{JobStatus, NodeStatus};

use crate::support::{Fifo, code, gpuvine, mesh_of_users, text};

/// A drained node finishes its task and gets no other, also after a restart, until it is undrained.
#[deadline::test]
#[ignore = "slow"]
async fn a_drained_node_finishes_its_jobs_and_gets_no_others() {
    let nodes =
        [("alpha", "ada", "none"), ("beta", "ada", "sim:1xA100-80G"), ("gamma", "bob", "none")];
    let mut mesh = mesh_of_users(&nodes).await;
    let [alpha, beta, gamma] = &mesh.nodes[..] else { panic!() };
    let go = Fifo::new(mesh.root().join("go"));
    let script = format!("read go < {}", go.path.display());
    let run = ["run", "-q", "--name", "first", "--", "sh", "-c", &script];
    let mut first = alpha.gpuvine(&run).stdin(Stdio::null()).spawn().unwrap();
    alpha
        .until("the first job runs", |view| {
            let runs =
                |name: &str| view.nodes.iter().any(|it| it.name == name && it.jobs_running == 1);
            runs("beta").then_some(())
        })
        .await
        .unwrap();

    let refused = gpuvine(gamma, &["drain", "beta"], b"").await;
    let told = text(&refused.stderr);
    assert!(code(&refused) == 1 && told.contains("name the same user"), "{told}");
    let drained = alpha.output(&["drain", "beta", "--reason", "new driver"]).await.unwrap();
    assert_eq!(drained, "beta is draining: 1 job still runs there\n");
    let status = beta.output(&["status"]).await.unwrap();
    assert!(status.contains("draining") && status.contains("drained: new driver"), "{status}");

    alpha.output(&["submit", "--name", "second", "--", "true"]).await.unwrap();
    std::fs::write(&go.path, "go\n").unwrap();
    assert!(first.wait().await.unwrap().success());

    mesh.node("beta").unwrap().kill().await.unwrap();
    mesh.node("beta").unwrap().start(None).await.unwrap();
    mesh.settle().await.unwrap();
    mesh.nodes[1].until("it has read its GPU", |view| view.gpus.first().map(drop)).await.unwrap();
    let alpha = &mesh.nodes[0];
    alpha
        .until("the drained node is back and has no job", |view| {
            let beta = view.nodes.iter().find(|node| node.name == "beta")?;
            let second = view.jobs.iter().find(|job| job.name == "second")?;
            let is_drained = beta.state == NodeStatus::Draining && beta.jobs_running == 0;
            (is_drained && second.state == JobStatus::Waiting).then_some(())
        })
        .await
        .unwrap();
    // The reason differs until a controller has beta's new report.
    let why = "waits for 1 GPU: beta accepts no new jobs (drained: new driver)\n";
    let mut seen = 0;
    while alpha.output(&["why", "second"]).await.unwrap() != why {
        seen = alpha.client().changes(seen).await.unwrap();
    }
    let open = mesh.nodes[1].output(&["undrain"]).await.unwrap();
    assert_eq!(open, "beta is serving\n");
    assert_eq!(code(&gpuvine(alpha, &["wait", "second"], b"").await), 0);
    mesh.stop().await.unwrap();
}
