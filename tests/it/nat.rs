//! Machines behind routers.

use std::process::Stdio;

use testnet::live::mesh::{Mesh, Node, PATIENCE, View};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use crate::lan::mesh;
use crate::support::lan::{Lan, PORT, Uplink};
use crate::support::skipped;

/// The machines behind routers. The first machine is public.
const LAPTOP: u8 = 1;
const WORKER: u8 = 2;

fn quic() -> String {
    format!("/ip4/0.0.0.0/udp/{PORT}/quic-v1")
}

fn tcp() -> String {
    format!("/ip4/0.0.0.0/tcp/{PORT}")
}

/// Creates a public machine, and a laptop and a worker behind two routers of this kind.
async fn behind(router: Uplink, listen: &str) -> Option<(Lan, Mesh)> {
    if let Some(missing) = Lan::missing() {
        skipped(&format!("tests of routers: {missing}"));
        return None;
    }
    let lan = Lan::with_uplinks(&[Uplink::Public, router, router]).unwrap();
    let mesh = mesh(&lan, listen, &["--no-mdns"], &["none", "none", "sim:1xA100-80G"]).await;
    Some((lan, mesh))
}

fn laptop(mesh: &Mesh) -> &Node {
    &mesh.nodes[usize::from(LAPTOP)]
}

/// Waits until the laptop has links to both others, with this relay for the worker.
async fn linked(mesh: &Mesh, relay: Option<&str>) {
    let is_linked = |view: &View| {
        let found = view.nodes.iter().find_map(|node| node.relay.as_deref());
        (view.status.links == 2 && found == relay).then_some(())
    };
    laptop(mesh).until(&format!("the worker's relay is {relay:?}"), is_linked).await.unwrap();
}

/// A job of the laptop that runs `cat` on the worker.
struct Echo {
    job: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Echo {
    async fn start(mesh: &Mesh) -> Self {
        let mut job = laptop(mesh).gpuvine(&["run", "-q", "--", "cat"]);
        let mut job = job.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(job.stdout.take().unwrap()).lines();
        let mut echo = Self { job, output };
        echo.answers("started").await;
        echo
    }

    async fn answers(&mut self, line: &str) {
        let input = self.job.stdin.as_mut().unwrap();
        input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
        let answer = tokio::time::timeout(PATIENCE, self.output.next_line()).await;
        assert_eq!(answer.expect("the job answers").unwrap().unwrap(), line);
    }
}

#[tokio::test]
async fn a_laptop_is_back_after_it_was_unplugged() {
    let Some((lan, mesh)) = behind(Uplink::StrictRouter, &tcp()).await else { return };
    linked(&mesh, Some("host1")).await;
    lan.unplug(LAPTOP).unwrap();
    let is_lost = |view: &View| view.nodes.iter().any(|node| !node.state.is_alive()).then_some(());
    mesh.nodes[0].until("the laptop is missed", is_lost).await.unwrap();
    lan.plug(LAPTOP).unwrap();
    let is_back = |view: &View| view.nodes.iter().all(|node| node.state.is_alive()).then_some(());
    mesh.nodes[0].until("the laptop is back", is_back).await.unwrap();
    mesh.stop().await.unwrap();
}

#[tokio::test]
async fn machines_behind_routers_work_together_over_quic() {
    for router in [Uplink::StrictRouter, Uplink::HomeRouter] {
        let Some((_lan, mesh)) = behind(router, &quic()).await else { return };
        linked(&mesh, Some("host1")).await;
        Echo::start(&mesh).await;
        assert!(mesh.nodes[usize::from(WORKER)].runs());
        mesh.stop().await.unwrap();
    }
}
