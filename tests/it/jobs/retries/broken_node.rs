//! Jobs beside a node on which their command always fails.

use crate::live::mesh::Mesh;
use crate::support::{code, gpuvine, mesh, text};

/// The broken node has the smaller GPUs, so the scheduler prefers it.
const NODES: [(&str, &str); 2] = [("good", "sim:2xA100-80G"), ("broken", "sim:2xT4-16G")];

/// Submits a job that fails on the broken node. Returns the exit code of `wait`, and what `wait`
/// and `why` have printed.
async fn ended(mesh: &Mesh, options: &[&str]) -> (i32, [String; 2]) {
    let node = &mesh.nodes[0];
    let command = ["--no-upload", "--", "sh", "-c", "test $GPUVINE_NODE = good"];
    let job = node.output(&[&["submit"], options, &command].concat()).await.unwrap();

    let waited = gpuvine(node, &["wait", job.trim()], b"").await;
    (code(&waited), [text(&waited.stdout), node.output(&["why", job.trim()]).await.unwrap()])
}

#[deadline::test]
async fn a_retry_goes_to_another_node_if_there_is_one() {
    let mesh = mesh(&NODES).await;
    for (options, expected, message) in [
        (&["--retries=1"][..], 0, "attempt 2, after attempt 1 on broken: exit code 1"),
        (&["--retries=2", "--node=broken"], 1, "; all 3 failures were on broken"),
    ] {
        let (code, told) = ended(&mesh, options).await;
        assert!(code == expected && told.iter().all(|told| told.contains(message)), "{told:?}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_array_succeeds_beside_a_broken_node_and_names_it() {
    let mesh = mesh(&NODES).await;
    for (options, expected) in [(&["--array=1-100", "--retries=1"][..], 0), (&["--array=1-8"], 1)] {
        let (code, told) = ended(&mesh, options).await;
        let names_it =
            told.iter().all(|told| told.contains("every attempt has failed on broken ("));
        assert!(code == expected && names_it, "{told:?}");
    }
    mesh.stop().await.unwrap();
}
