//! Daemons on separate machines, simulated with network namespaces. Covers what loopback cannot.
//! Needs root; otherwise the tests are skipped with a message.

use crate::live::mesh::{Mesh, Node};
use crate::support::lan::{Lan, PORT};
use test_support::port;

use crate::support::{code, gpuvine, program, skipped, text};

/// Creates a network of this many machines; `None` if that is not possible here.
pub(crate) fn lan(hosts: u8) -> Option<Lan> {
    if let Some(missing) = Lan::missing() {
        skipped(&format!("tests of real networks: {missing}"));
        return None;
    }
    Some(Lan::new(hosts).expect("a network can be made"))
}

/// Creates a mesh with one node on each machine. In `listen`, `N` is replaced by the number of the
/// machine.
pub(crate) async fn mesh(lan: &Lan, listen: &str, arguments: &[&str], gpus: &[&str]) -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    for (index, gpus) in (0..).zip(gpus) {
        let listen = listen.replace('N', &(index + 1).to_string());
        let fixed = ["--listen", &listen, "--gpus", gpus];
        let program = lan.on(index, &program());
        let name = format!("host{}", index + 1);
        let arguments = [&fixed, arguments].concat();
        mesh.join(Node::anywhere(&program, mesh.root(), &name, &arguments)).await.unwrap();
    }
    mesh.settle().await.unwrap();
    mesh
}

/// The GPUs of the nodes in a small network.
const GPUS: [&str; 2] = ["none", "sim:1xA100-80G"];

async fn runs(mesh: &Mesh) {
    let output = gpuvine(&mesh.nodes[0], &["run", "-q", "--", "echo", "hi"], b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    assert_eq!(text(&output.stdout), "hi\n");
}

/// Everything works over QUIC only, and over IPv6 only.
#[deadline::test]
#[ignore = "slow"]
async fn quic_alone_and_ipv6_alone_are_enough() {
    let Some(lan) = lan(2) else { return };
    for listen in [
        format!("/ip4/10.77.0.N/udp/{PORT}/quic-v1"),
        format!("/ip6/fd77::N/tcp/{PORT}"),
        format!("/ip6/fd77::N/udp/{PORT}/quic-v1"),
    ] {
        let mesh = mesh(&lan, &listen, &["--no-mdns"], &GPUS).await;
        runs(&mesh).await;
        mesh.stop().await.unwrap();
    }
}

/// Machines whose addresses have changed while they were off find each other by mDNS, and ignore
/// another mesh on the same network.
#[deadline::test]
async fn members_with_new_addresses_find_each_other_by_mdns() {
    let Some(lan) = lan(3) else { return };
    let any = port::listen("0.0.0.0", PORT);
    let mut ours = mesh(&lan, &any, &[], &GPUS).await;
    let mut theirs = Mesh::empty().unwrap();
    let other = Node::anywhere(&lan.on(2, &program()), theirs.root(), "other", &["--listen", &any]);
    theirs.join(other).await.unwrap();
    for index in 0..2 {
        ours.nodes[usize::from(index)].kill().await.unwrap();
        lan.give_address(index, 100 + index).unwrap();
    }
    for node in &mut ours.nodes {
        node.start(None).await.unwrap();
    }
    ours.settle().await.unwrap();
    runs(&ours).await;
    let others = theirs.nodes[0].output(&["nodes", "--json"]).await.unwrap();
    let others: Vec<serde_json::Value> = serde_json::from_str(&others).unwrap();
    assert_eq!(others.len(), 1, "{others:?}");
    theirs.stop().await.unwrap();
    ours.stop().await.unwrap();
}
