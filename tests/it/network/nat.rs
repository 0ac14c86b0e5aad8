//! Machines behind routers.

use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, PATIENCE, View};
use gpuvine::clock;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use crate::network::lan::mesh;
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

/// A job that runs `cat` on a node with a GPU.
pub(crate) struct Echo {
    job: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Echo {
    pub(crate) async fn start(home: &Node) -> Self {
        let mut job = home.gpuvine(&["run", "-q", "--", "cat"]);
        let mut job = job.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(job.stdout.take().unwrap()).lines();
        let mut echo = Self { job, output };
        echo.answers("started").await;
        echo
    }

    pub(crate) async fn answers(&mut self, line: &str) {
        let input = self.job.stdin.as_mut().unwrap();
        input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
        let answer = tokio::time::timeout(PATIENCE, self.output.next_line()).await;
        assert_eq!(answer.expect("the job answers").unwrap().unwrap(), line);
    }
}

/// The job is submitted before the two have found each other.
#[deadline::test]
#[ignore = "slow"]
async fn machines_behind_home_routers_connect_directly() {
    for listen in [quic(), tcp()] {
        let Some((_lan, mut mesh)) = behind(Uplink::HomeRouter, &listen).await else { return };
        let mut echo = Echo::start(laptop(&mesh)).await;
        linked(&mesh, None).await;
        mesh.nodes[0].kill().await.unwrap();
        echo.answers("without the relay").await;
        mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_behind_strict_routers_goes_on_after_its_laptop_was_unplugged() {
    let Some((lan, mesh)) = behind(Uplink::StrictRouter, &tcp()).await else { return };
    let mut echo = Echo::start(laptop(&mesh)).await;
    linked(&mesh, Some("host1")).await;
    lan.unplug(LAPTOP).unwrap();
    let is_lost = |view: &View| view.nodes.iter().any(|node| !node.state.is_alive()).then_some(());
    mesh.nodes[0].until("the laptop is missed", is_lost).await.unwrap();
    lan.plug(LAPTOP).unwrap();
    echo.answers("plugged in").await;
    mesh.stop().await.unwrap();
}

/// Gives each of the two routers a new address, while a job runs.
async fn routers_get_new_addresses(router: Uplink, relay: Option<&str>) {
    let Some((lan, mesh)) = behind(router, &quic()).await else { return };
    let mut echo = Echo::start(laptop(&mesh)).await;
    linked(&mesh, relay).await;
    for host in [WORKER, LAPTOP] {
        lan.give_address(host, 100 + host).unwrap();
        let began = clock::now();
        echo.answers("at a new address").await;
        eprintln!("{router:?}: output went on after {:?}", clock::now().since(began));
        linked(&mesh, relay).await;
    }
    // The connections to the public machine have moved to the new addresses.
    let log = std::fs::read_to_string(mesh.nodes[0].log()).unwrap();
    assert!(!log.contains("link closed"), "{log}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn output_through_a_relay_goes_on_when_a_router_gets_a_new_address() {
    routers_get_new_addresses(Uplink::StrictRouter, Some("host1")).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_new_hole_is_punched_when_a_router_gets_a_new_address() {
    routers_get_new_addresses(Uplink::HomeRouter, None).await;
}
