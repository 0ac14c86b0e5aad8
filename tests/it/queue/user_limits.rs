//! Limits on how many GPUs each user may have at once.

use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::JobStatus;

use crate::support::{Fifo, code, gpuvine, program, text};

fn is_running(name: &'static str) -> impl Fn(&View) -> Option<()> {
    move |view| {
        let job = view.jobs.iter().find(|job| job.name == name)?;
        (job.state == JobStatus::Running).then_some(())
    }
}

/// The limit is set on alpha, which has no GPUs. A user who has reached it waits, and another user
/// gets the last GPU meanwhile.
#[deadline::test]
async fn a_user_gets_no_more_gpus_than_the_founder_allows() {
    let mut mesh = Mesh::empty().unwrap();
    let alpha = Node::new(&program(), mesh.root(), "alpha", &["--gpus", "none"]);
    alpha.output(&["init"]).await.unwrap();
    std::fs::write(alpha.dir.join("config.toml"), "gpus_per_user = { '*' = 2 }").unwrap();
    mesh.nodes.push(alpha);
    mesh.nodes[0].start(None).await.unwrap();
    mesh.add(&program(), "beta", &["--gpus", "sim:3xA100-80G"]).await.unwrap();
    mesh.settle().await.unwrap();
    let [alpha, beta] = &mesh.nodes[..] else { panic!() };

    let refused = gpuvine(alpha, &["run", "--gpus", "3", "--", "true"], b"").await;
    let told = text(&refused.stderr);
    assert!(told.contains("this job needs 3 GPUs, and you may have 2 at once"), "{told}");

    let go = Fifo::new(mesh.root().join("go"));
    let script = format!("read go < {}", go.path.display());
    let run = ["run", "-q", "--name", "first", "--gpus", "2", "--", "sh", "-c", &script];
    let mut first = alpha.gpuvine(&run).stdin(Stdio::null()).spawn().unwrap();
    alpha.until("the first job runs", is_running("first")).await.unwrap();
    let run = ["run", "-q", "--name", "second", "--", "true"];
    let mut second = alpha.gpuvine(&run).stdin(Stdio::null()).spawn().unwrap();
    let reason = "you use 2 of the 2 GPUs that you may have at once";
    alpha
        .until("the second job waits for its user's limit", |view| {
            let job = view.jobs.iter().find(|job| job.name == "second")?;
            (job.reason.as_deref()? == reason).then_some(())
        })
        .await
        .unwrap();
    assert_eq!(alpha.output(&["why", "second"]).await.unwrap(), format!("waits: {reason}\n"));
    let jobs = alpha.output(&["jobs", "--json"]).await.unwrap();
    assert!(jobs.contains("\"user_limit\""), "{jobs}");
    // The account of the same name on another machine is another user.
    assert_eq!(code(&gpuvine(beta, &["run", "--", "true"], b"").await), 0);

    std::fs::write(&go.path, "go\n").unwrap();
    assert!(first.wait().await.unwrap().success());
    assert!(second.wait().await.unwrap().success());
    mesh.stop().await.unwrap();
}

/// Before the fix, a clean stop of the founder switched its limits off.
#[deadline::test]
async fn the_limits_of_the_founder_apply_while_it_is_stopped() {
    let mut mesh = Mesh::empty().unwrap();
    let alpha = Node::new(&program(), mesh.root(), "alpha", &["--gpus", "none"]);
    alpha.output(&["init"]).await.unwrap();
    std::fs::write(alpha.dir.join("config.toml"), "gpus_per_user = { '*' = 2 }").unwrap();
    mesh.nodes.push(alpha);
    mesh.nodes[0].start(None).await.unwrap();
    mesh.add(&program(), "beta", &["--gpus", "sim:3xA100-80G"]).await.unwrap();
    mesh.settle().await.unwrap();
    let is_limited = async |node: &Node| {
        let leads = |view: &View| view.status.controller.as_ref()?.me.then_some(());
        node.until("it is the controller", leads).await.unwrap();

        let told = text(&gpuvine(node, &["run", "--gpus", "3", "--", "true"], b"").await.stderr);
        assert!(told.contains("this job needs 3 GPUs, and you may have 2 at once"), "{told}");
        let limits = node.output(&["limits"]).await.unwrap();
        assert!(limits.contains("from the founder's gpus_per_user"), "{limits}");
    };

    mesh.nodes[0].leave().await.unwrap();
    is_limited(&mesh.nodes[1]).await;

    mesh.nodes[1].leave().await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    is_limited(&mesh.nodes[1]).await;
    mesh.stop().await.unwrap();
}
