//! Nodes that cannot reach each other work together through a node that reaches both.

use std::process::Stdio;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, View};
use test_support::port;
use tokio::io::AsyncReadExt as _;

use crate::network::lan::{lan, mesh};
use crate::support::lan::{Lan, PORT};
use crate::support::{Fifo, code, gpuvine, noise, program, text};

/// The nodes that cannot reach each other.
const LAPTOP: u8 = 1;
const WORKER: u8 = 2;

/// Creates a mesh in which only the third node has a GPU. All others are relays.
async fn founded(lan: &Lan, nodes: usize) -> Mesh {
    let mut gpus = vec!["none"; nodes];
    gpus[usize::from(WORKER)] = "sim:2xA100-80G";
    mesh(lan, &port::listen("0.0.0.0", PORT), &[], &gpus).await
}

fn laptop(mesh: &Mesh) -> &Node {
    &mesh.nodes[usize::from(LAPTOP)]
}

/// Waits until the laptop reaches the worker through another node, and returns the name of that.
async fn relay(mesh: &Mesh) -> String {
    let relay = |view: &View| view.nodes.iter().find_map(|node| node.relay.clone());
    laptop(mesh).until("the worker is reached through another node", relay).await.unwrap()
}

/// A laptop at one home, a GPU at another, and one machine with a public address.
#[deadline::test]
async fn nodes_behind_different_nats_run_jobs_for_each_other() {
    let Some(lan) = lan(3) else { return };
    lan.split(&[LAPTOP], &[WORKER]).unwrap();
    let mesh = founded(&lan, 3).await;
    let bytes = noise(64 << 20);
    let file = mesh.root().join("output");
    std::fs::write(&file, &bytes).unwrap();
    let run = ["run", "-q", "--", "cat", file.to_str().unwrap()];
    let output = gpuvine(laptop(&mesh), &run, b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    assert!(output.stdout == bytes, "{} bytes", output.stdout.len());
    assert_eq!(relay(&mesh).await, "host1");
    let nodes = text(&gpuvine(laptop(&mesh), &["nodes"], b"").await.stdout);
    assert!(nodes.contains("only reachable through host1"), "{nodes}");
    mesh.stop().await.unwrap();
}

/// Only the path between two nodes fails. A running job goes on, and a new one starts.
#[deadline::test]
#[ignore = "slow"]
async fn jobs_go_on_and_start_through_another_node_when_the_direct_path_fails() {
    let Some(lan) = lan(3) else { return };
    let mesh = founded(&lan, 3).await;
    let started = Fifo::new(mesh.root().join("started"));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = "seq 100000; echo > $0; read go < $1; seq 100001 200000";
    let paths = [&started, &go_on].map(|fifo| fifo.path.to_str().unwrap());
    let run = ["run", "-q", "--", "sh", "-c", script, paths[0], paths[1]];
    let job = gpuvine(laptop(&mesh), &run, b"");
    let cut = async {
        started.written().await;
        lan.split(&[LAPTOP], &[WORKER]).unwrap();
        std::fs::write(&go_on.path, "go\n").unwrap();
        gpuvine(laptop(&mesh), &["run", "-q", "--", "echo", "hi"], b"").await
    };
    let (job, second) = tokio::join!(job, cut);
    let expected: String = (1..=200_000).map(|number| format!("{number}\n")).collect();
    assert_eq!(code(&job), 0, "{}", text(&job.stderr));
    assert!(text(&job.stdout) == expected, "{} bytes", job.stdout.len());
    assert_eq!((code(&second), text(&second.stdout)), (0, "hi\n".to_owned()));
    assert_eq!(relay(&mesh).await, "host1");
    mesh.stop().await.unwrap();
}

/// The relay is killed while output flows through it.
#[deadline::test]
#[ignore = "slow"]
async fn another_node_takes_over_when_a_relay_dies() {
    let Some(lan) = lan(4) else { return };
    lan.split(&[LAPTOP], &[WORKER]).unwrap();
    let mut mesh = founded(&lan, 4).await;
    let first = relay(&mesh).await;
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let bytes = noise(16 << 20);
    let file = mesh.root().join("output");
    std::fs::write(&file, &bytes).unwrap();
    let script = "head -c 1000 $0; cat $0; read go < $1; cat $0";
    let paths = [&file, &go_on.path].map(|path| path.to_str().unwrap());
    let mut job =
        laptop(&mesh).gpuvine(&["run", "-q", "--", "sh", "-c", script, paths[0], paths[1]]);
    let mut job =
        job.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut output = vec![0; 1000];
    let mut stdout = job.stdout.take().unwrap();
    stdout.read_exact(&mut output).await.unwrap();
    mesh.node(&first).unwrap().kill().await.unwrap();
    std::fs::write(&go_on.path, "go\n").unwrap();
    let rest = tokio::time::timeout(Duration::from_secs(60), stdout.read_to_end(&mut output));
    rest.await.unwrap().unwrap();
    assert!(output == [&bytes[..1000], &bytes, &bytes].concat(), "{} bytes", output.len());
    assert!(job.wait().await.unwrap().success());
    assert_ne!(relay(&mesh).await, first);
    mesh.stop().await.unwrap();
}

/// A daemon of another mesh knows how the worker can be reached.
#[deadline::test]
#[ignore = "slow"]
async fn a_stranger_gets_nothing_from_a_relay() {
    let Some(lan) = lan(4) else { return };
    lan.split(&[LAPTOP], &[WORKER]).unwrap();
    let mesh = founded(&lan, 3).await;
    assert_eq!(relay(&mesh).await, "host1");
    let (relay, worker) = (&mesh.nodes[0], &mesh.nodes[usize::from(WORKER)]);
    let relay = relay.client().status().await.unwrap().node;
    let target = worker.client().status().await.unwrap().node;
    let listen = port::listen("0.0.0.0", PORT);
    let peer = format!("/ip4/10.77.0.1/tcp/{PORT}/p2p/{relay}/p2p-circuit/p2p/{target}");
    let mut others = Mesh::empty().unwrap();
    let arguments = ["--listen", &listen, "--no-mdns", "--peer", &peer];
    let stranger = Node::anywhere(&lan.on(3, &program()), others.root(), "stranger", &arguments);
    others.join(stranger).await.unwrap();
    let is_refused = |note: &String| note.contains("refused by the other side");
    let links = |view: &View| view.status.notes.iter().any(is_refused).then_some(view.status.links);
    let links = others.nodes[0].until("the relay refuses it", links).await.unwrap();
    assert_eq!(links, 0);
    // Nothing has reached the worker, which would have refused it too.
    let notes = worker.client().status().await.unwrap().notes;
    assert!(!notes.iter().any(|note| note.contains("refused")), "{notes:?}");
    others.stop().await.unwrap();
    mesh.stop().await.unwrap();
}
