//! A daemon works on while other nodes send too much.

mod peers;

use std::time::Duration;

use crate::live::mesh::{Mesh, Node, View};
use futures::StreamExt as _;
use gpuvine::clock;
use gpuvine::core::mesh::message::{Gossip, Message};
use gpuvine::core::mesh::repair;
use gpuvine::model::id::NodeId;
use gpuvine::model::limits::{LINK_FRAME_MAX, TASK_STREAMS_MAX};
use gpuvine::net::{self, Event};
use gpuvine::wire::task::FRAME_MAX;
use gpuvine::wire::{API, LINK, TASK, codec};
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::peers::{Member, Reports, Stranger, address, push, wait};
use crate::network::nat::Echo;
use crate::support::{code, gpuvine, program, text};

/// A mesh whose first node has GPUs, and listens on TCP and QUIC.
async fn server() -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    let arguments = ["--gpus", "sim:2xA100-80G", "--listen", "/ip4/127.0.0.1/udp/0/quic-v1"];
    mesh.add(&program(), "server", &arguments).await.unwrap();
    mesh.settle().await.unwrap();
    mesh
}

/// Waits until `status` has a note with this text.
async fn noted(node: &Node, text: &str) {
    let has_note = |view: &View| view.status.notes.iter().any(|it| it.contains(text)).then_some(());
    node.until(&format!("a note says `{text}`"), has_note).await.unwrap();
}

#[deadline::test]
async fn a_stranger_cannot_fill_the_memory_before_admission() {
    let mesh = server().await;
    // On TCP, the buffers of the kernel take a few of the 40 MB.
    for (transport, most) in [("quic", 64 << 10), ("tcp", 16 << 20)] {
        let to = address(&mesh.nodes[0], transport).await;
        let (sent, _) = push(&mut Stranger::new().connect(&to).await).await;
        assert!((1..most).contains(&sent), "{transport}: {sent} bytes");
    }
    mesh.stop().await.unwrap();
}

/// The sender may be an earlier version that forwards everything, so it keeps its link.
#[deadline::test]
#[ignore = "it needs all processors; `.ci/run` runs it alone"]
async fn invented_gossip_stops_at_the_first_node() {
    let mesh = server().await;
    let server = &mesh.nodes[0];
    let sender = Member::join(server, 1, "tcp").await;
    let mut witness = Member::join(server, 2, "tcp").await;
    let members = [sender.daemon, sender.reports.own(0).signer()];
    // The first rounds may come before the subscriptions.
    for round in 1.. {
        assert!(round < 100, "valid gossip never arrives");
        sender.net.gossip(Gossip::Report(sender.reports.invented(round)));
        sender.net.gossip(Gossip::Report(sender.reports.own(round)));
        let forwarded = wait(&mut witness.events, |event| {
            let Event::Gossiped(Gossip::Report(report)) = event else { return None };
            assert!(members.contains(&report.signer()), "an invented report was forwarded");
            (report.signer() == members[1]).then_some(())
        });
        if timeout(Duration::from_millis(300), forwarded).await.is_ok() {
            break;
        }
    }
    // On a busy machine, one burst may arrive too slowly to reach the limit.
    let flood = async {
        for number in 100..1_000_000_000 {
            sender.net.gossip(Gossip::Report(sender.reports.invented(number)));
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = flood => {}
        () = noted(server, "sent too much gossip") => {}
    }
    let status = server.client().status().await.unwrap();
    assert_eq!(status.links, 2, "{:?}", status.notes);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_member_that_sends_bad_proofs_is_disconnected_and_the_controller_stays() {
    let mesh = server().await;
    let server = &mesh.nodes[0];
    let before = server.client().status().await.unwrap().controller;
    let mut liar = Member::join(server, 1, "quic").await;
    for page in 0..16 {
        let reports = (0..64).map(|number| liar.reports.invented(page * 64 + number)).collect();
        let page = repair::Message::Reports { reports, last: false };
        liar.net.send(liar.daemon, Message::Repair(page));
    }
    wait(&mut liar.events, |event| matches!(event, Event::Unlinked(_)).then_some(())).await;
    noted(server, "too many invalid proofs").await;
    liar.net.dial_address(address(server, "tcp").await);
    let refusal = wait(&mut liar.events, |event| match event {
        Event::Refused { why, .. } => Some(why),
        _ => None,
    });
    assert!(refusal.await.contains("too many invalid proofs"));
    assert_eq!(server.client().status().await.unwrap().controller, before);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn unfinished_requests_to_the_api_share_the_budget_of_their_peer() {
    let mesh = server().await;
    let member = Member::join(&mesh.nodes[0], 1, "tcp").await;
    let head = format!("GET /v1/jobs HTTP/1.1\r\nx: {}", "x".repeat(300 << 10));
    let mut streams = Vec::new();
    for _ in 0..128 {
        let mut stream = member.net.open(member.daemon, API).await.unwrap();
        // The last ones are closed.
        let _ = stream.write_all(head.as_bytes()).await;
        streams.push(stream);
    }
    noted(&mesh.nodes[0], "too many large messages").await;
    mesh.stop().await.unwrap();
}

/// Sends a message on a link of its own, as fast as the daemon reads.
async fn flood_link(net: net::Handle, to: NodeId, bytes: usize) {
    let body = codec::encode(&Message::Swim(vec![0; bytes].into()));
    let frame = [&(body.len() as u32).to_be_bytes()[..], &body].concat();
    let frames = frame.repeat(LINK_FRAME_MAX / frame.len());
    let mut link = net.open(to, LINK).await.unwrap();
    for _ in 0..2_000 {
        link.write_all(&frames).await.unwrap();
    }
}

/// Sends valid and invented reports, as fast as the member can sign them.
async fn flood_gossip(net: net::Handle, reports: Reports) {
    for number in 1..100_000 {
        net.gossip(Gossip::Report(reports.own(number)));
        net.gossip(Gossip::Report(reports.invented(number)));
        tokio::task::yield_now().await;
    }
}

/// Opens all task streams that a peer may have, and sends all but the end of a largest frame on
/// each. Returns the streams.
async fn flood_frames(net: &net::Handle, to: NodeId) -> Vec<net::PeerStream> {
    let mut unfinished = (FRAME_MAX as u32).to_be_bytes().to_vec();
    unfinished.resize(FRAME_MAX, 0);
    let mut streams = Vec::new();
    for _ in 0..TASK_STREAMS_MAX {
        let mut stream = net.open(to, TASK).await.unwrap();
        // The first bytes make the daemon close the stream, unless it has room.
        let _ = stream.write_all(&unfinished[..4]).await;
        let _ = stream.flush().await;
        streams.push(stream);
    }
    let rest = streams.iter_mut().map(|stream| stream.write_all(&unfinished[4..]));
    let mut rest = futures::stream::iter(rest).buffer_unordered(16);
    while rest.next().await.is_some() {}
    drop(rest);
    streams
}

/// Opens 1,000 connections that never finish. The last 200 finish TLS and send what they can.
async fn flood_connections(node: &Node, floods: &mut JoinSet<()>) -> Vec<TcpStream> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let addresses = [address(node, "tcp").await, address(node, "quic").await];
    let mut silent = Vec::new();
    for _ in 0..800 {
        silent.push(TcpStream::connect(("127.0.0.1", tcp_port(&addresses[0]))).await.unwrap());
    }
    let mut stranger = Stranger::new();
    for to in addresses.iter().cycle().take(200) {
        let mut connection = stranger.connect(to).await;
        floods.spawn(async move {
            let _streams = push(&mut connection).await;
            std::future::pending::<()>().await;
        });
    }
    silent
}

fn tcp_port(address: &Multiaddr) -> u16 {
    let Some(Protocol::Tcp(port)) = address.iter().nth(1) else { panic!("{address} is not TCP") };
    port
}

/// A figure of the daemon's memory, in MiB.
fn memory(node: &Node, figure: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(figure)).unwrap();
    line.trim_matches(|c: char| !c.is_ascii_digit()).parse::<u64>().unwrap() / 1024
}

async fn works_on_in_a_flood(transport: &str) {
    let mut mesh = server().await;
    mesh.add(&program(), "laptop", &["--gpus", "none"]).await.unwrap();
    mesh.settle().await.unwrap();
    let [server, laptop] = &mesh.nodes[..] else { unreachable!() };
    let mut task = Echo::start(laptop).await;
    let before = memory(server, "VmRSS");

    let mut floods = JoinSet::new();
    let _silent = flood_connections(server, &mut floods).await;
    noted(server, "strangers opened too many connections").await;
    // It comes from the same address as the strangers, who have taken all places.
    let Member { net, mut events, reports, daemon } = Member::join(server, 1, transport).await;
    floods.spawn(async move { while events.recv().await.is_some() {} });
    floods.spawn(flood_link(net.clone(), daemon, 1));
    floods.spawn(flood_link(net.clone(), daemon, LINK_FRAME_MAX - 64));
    floods.spawn(flood_gossip(net.clone(), reports));
    let _unfinished = flood_frames(&net, daemon).await;
    for note in ["messages too fast", "too much gossip", "too many large messages"] {
        noted(server, note).await;
    }

    let mut slowest = Duration::ZERO;
    for _ in 0..5 {
        task.answers("in the flood").await;
        let began = clock::now();
        let job = gpuvine(laptop, &["run", "-q", "--node", "server", "--", "true"], b"").await;
        slowest = slowest.max(clock::now().since(began));
        assert_eq!(code(&job), 0, "{}", text(&job.stderr));
    }
    let growth = memory(server, "VmHWM") - before;
    eprintln!("{transport}: memory grew by {growth} MiB; the slowest job took {slowest:?}");
    assert!(growth < 100, "{growth} MiB");
    assert!(floods.try_join_next().is_none(), "a flood has ended early");
    let log = std::fs::read_to_string(server.log()).unwrap();
    assert_eq!(log.matches("too many large messages").count(), 1);
    drop(floods);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "it needs all processors; `.ci/run` runs it alone"]
async fn a_daemon_works_on_while_strangers_and_a_member_flood_it() {
    for transport in ["tcp", "quic"] {
        works_on_in_a_flood(transport).await;
    }
}

/// An honest daemon refuses such a call itself, so this member speaks to the gate directly.
#[deadline::test]
async fn the_node_of_a_replica_checks_who_calls() {
    use gpuvine::model::task::TaskId;
    use tokio::io::AsyncReadExt as _;

    #[derive(serde::Serialize)]
    enum Ask {
        Connect { task: TaskId, owner: String, by: serde_json::Value, purpose: &'static str },
    }
    let mesh = server().await;
    let node = &mesh.nodes[0];
    let member = Member::join(node, 1, "tcp").await;
    // `sleep` never gets ready, so a caller who is let in hears that it should try elsewhere.
    for (allow, expected) in [("bob", "NotAllowed"), ("all", "NotHere")] {
        let line = ["--json", "serve", "-d", "--no-upload", "--name", allow, "--allow", allow];
        let served = node.output(&[&line[..], &["sleep", "1000"]].concat()).await.unwrap();
        let served: serde_json::Value = serde_json::from_str(&served).unwrap();
        node.output(&["exec", allow, "--", "true"]).await.unwrap();
        let replica = node.output(&["--json", "show", &format!("{allow}.0")]).await.unwrap();
        let replica: gpuvine::api::JobView = serde_json::from_str(&replica).unwrap();
        let (job, attempt) = replica.batch.as_ref().unwrap().split_once('.').unwrap();
        let attempt = gpuvine::model::id::Attempt(attempt.parse().unwrap());
        for account in ["bob", &replica.owner] {
            let ask = codec::encode(&Ask::Connect {
                task: TaskId { job: job.parse().unwrap(), attempt, rank: 0 },
                owner: served["owner_id"].as_str().unwrap().into(),
                by: serde_json::json!({ "Account": account }),
                purpose: "session",
            });
            let frame = [&gpuvine::wire::task::data_head(None, 0)[..], &ask].concat();
            let mut stream = member.net.open(member.daemon, TASK).await.unwrap();
            stream.write_u32(frame.len() as u32).await.unwrap();
            stream.write_all(&frame).await.unwrap();
            stream.flush().await.unwrap();
            let mut answer = vec![0; stream.read_u32().await.unwrap() as usize];
            stream.read_exact(&mut answer).await.unwrap();
            assert!(answer.ends_with(expected.as_bytes()), "{allow} {account}: {answer:?}");
        }
        node.output(&["services", "stop", allow]).await.unwrap();
    }
    mesh.stop().await.unwrap();
}
