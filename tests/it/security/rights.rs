//! A member gets no more than its rights.

use crate::live::mesh::{Node, View};
use gpuvine::api::{JobReason, JobStatus};

use crate::security::admin::has_act;
use crate::support::{code, gpuvine, mesh_of_users, program, text};

#[deadline::test]
async fn a_node_runs_only_jobs_of_the_users_that_its_owner_allows() {
    let mut mesh = mesh_of_users(&[("ada", "ada", "none"), ("bob", "bob", "none")]).await;
    let arguments = ["--gpus", "sim:1xA100-80G", "--allow-users", "ada,root"];
    mesh.add(&program(), "server", &arguments).await.unwrap();
    // Its account is called root, but no ticket says so.
    mesh.add(&program(), "unnamed", &["--gpus", "none"]).await.unwrap();
    mesh.settle().await.unwrap();
    let [ada, bob, _, unnamed] = &mesh.nodes[..] else { panic!() };
    for node in &mesh.nodes {
        let has_gpu = |view: &View| (view.gpus.len() == 1).then_some(());
        node.until("the GPU is known", has_gpu).await.unwrap();
    }
    assert_eq!(ada.output(&["run", "--", "echo", "yes"]).await.unwrap(), "yes\n");
    for node in [bob, unnamed] {
        let output = gpuvine(node, &["run", "--", "true"], b"").await;
        let told = text(&output.stderr);
        assert!(code(&output) != 0 && told.contains("do not allow jobs of"), "{told}");
    }
    assert!(bob.output(&["nodes"]).await.unwrap().contains("only for ada, root"));
    mesh.stop().await.unwrap();
}

/// The home is a server of another user, which may not submit jobs itself.
#[deadline::test]
async fn a_limit_applies_to_the_jobs_that_a_laptop_has_handed_over() {
    let mut mesh = mesh_of_users(&[("laptop", "ada", "none")]).await;
    let mut server = Node::new(&program(), mesh.root(), "server", &["--gpus", "sim:2xA100-80G"]);
    let ticket =
        mesh.nodes[0].output(&["invite", "--user", "bob", "--role", "node"]).await.unwrap();
    server.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(server);
    let laptop = &mesh.nodes[0];
    laptop.output(&["limits", "set", "ada", "--gpus", "1"]).await.unwrap();
    for node in &mesh.nodes {
        let leads = |view: &View| (view.controller() == Some("server")).then_some(());
        node.until("the server is the controller", leads).await.unwrap();
    }
    has_act(&mesh.nodes[1], "laptop limit ada mesh").await;
    for _ in 0..2 {
        laptop.output(&["submit", "--", "sleep", "600"]).await.unwrap();
    }
    let is_limited = |view: &View| {
        let mut causes = view.jobs.iter().filter(|job| job.home == "server").map(|job| &job.cause);
        causes.any(|cause| matches!(cause, Some(JobReason::UserLimit(_)))).then_some(())
    };
    laptop.until("a job waits for the limit", is_limited).await.unwrap();
    laptop.output(&["limits", "set", "ada", "--gpus", "2"]).await.unwrap();
    let both = |view: &View| {
        let running = view.jobs.iter().filter(|job| job.state == JobStatus::Running);
        (running.count() == 2).then_some(())
    };
    laptop.until("both run", both).await.unwrap();
    mesh.stop().await.unwrap();
}
