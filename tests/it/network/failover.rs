//! Failures of the controller.

use crate::live::task::Counter;

use crate::support::mesh;

/// The controller is killed with SIGKILL, ten times in a row. Running tasks must continue, and
/// another node's new job must start. `testnet bench` measures how long that takes.
#[deadline::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ten_controllers_in_a_row_are_killed_and_work_goes_on() {
    let mut mesh = mesh(&[
        ("alpha", "sim:4xA100-80G"),
        ("beta", "sim:4xA100-80G"),
        ("gamma", "sim:4xA100-80G"),
        ("delta", "none"),
        ("epsilon", "none"),
    ])
    .await;
    let mut controller = mesh.settle().await.unwrap();
    for round in 0..10 {
        let others: Vec<String> = mesh
            .nodes
            .iter()
            .map(|node| node.name.clone())
            .filter(|name| *name != controller)
            .collect();
        let mut counter = Counter::start(mesh.node(&others[0]).unwrap(), None).await.unwrap();
        mesh.node(&controller).unwrap().kill().await.unwrap();
        let quick = mesh.node(&others[3]).unwrap();
        quick.output(&["run", "-q", "--", "true"]).await.unwrap();
        assert!(counter.runs_on(), "round {round}");
        let killed = std::mem::take(&mut controller);
        mesh.node(&killed).unwrap().start(None).await.unwrap();
        controller = mesh.settle().await.unwrap();
        counter.goes_on().await.unwrap();
        counter.stop().await.unwrap();
    }
    // Each restart has dialled TCP and QUIC at once, which must not look like a refusal.
    for node in &mesh.nodes {
        let log = std::fs::read_to_string(node.log()).unwrap();
        let is_incoming = |line: &&str| !line.contains("/p2p/");
        assert_eq!(
            log.lines().filter(is_incoming).find(|line| line.contains("closed during")),
            None
        );
    }
    mesh.stop().await.unwrap();
}

/// A controller that leaves the mesh is replaced too.
#[deadline::test]
async fn a_controller_that_leaves_is_replaced_and_known_to_be_gone() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "none"), ("gamma", "none")]).await;
    assert_eq!(mesh.settle().await.unwrap(), "alpha");
    mesh.node("alpha").unwrap().leave().await.unwrap();
    assert_ne!(mesh.settle().await.unwrap(), "alpha");
    let status = mesh.node("gamma").unwrap().output(&["status"]).await.unwrap();
    assert!(status.contains("alpha left") || status.contains("was unreachable"), "{status}");
    mesh.stop().await.unwrap();
}
