//! Jobs on two machines with firewalls, or with several links.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::live::mesh::View;
use crate::network::lan::{lan, mesh};
use crate::support::lan::PORT;
use crate::support::{on_all_nodes, skipped, text};

/// The second task connects to the first, as those of torchrun do.
const MEET: &str = "
import os, socket
address = os.environ['MASTER_ADDR'], int(os.environ['MASTER_PORT'])
if os.environ['NODE_RANK'] == '0':
    print(socket.create_server(address).accept()[0].recv(3).decode())
else:
    while (peer := socket.socket()).connect_ex(address): pass
    peer.send(b'met')
";

#[deadline::test]
#[ignore = "slow"]
async fn a_blocked_port_is_named_and_the_job_runs_after_the_printed_fix() {
    let Some(lan) = lan(2) else { return };
    if !on_all_nodes("python3") {
        return skipped("a test of firewalls: it needs python3");
    }
    let firewall = format!(
        "nft 'table inet lab {{ chain incoming {{ type filter hook input priority 0; policy drop; \
         iif lo accept; ct state established accept; tcp dport {PORT} accept; }}; }}'"
    );
    (0..2).for_each(|host| lan.run(host, &firewall).unwrap());
    let mesh = mesh(&lan, &format!("/ip4/10.77.0.N/tcp/{PORT}"), &[], &["sim:1xA100-80G"; 2]).await;
    let node = &mesh.nodes[0];
    let unchecked = ["run", "-N2", "--no-upload", "-e", "GPUVINE_CHECK_PORTS=0", "true"];
    node.output(&unchecked).await.unwrap();
    let output = node.gpuvine(&["run", "-N2", "--no-upload", "echo"]).output().await.unwrap();
    let is_warned = text(&output.stderr).contains("cannot connect to port ");
    assert!(output.status.success() && is_warned, "{output:?}");

    let mut run = node.gpuvine(&["run", "-N2", "--no-upload", "python3", "-c", MEET]);
    let mut run = run.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(run.stderr.take().unwrap()).lines();
    let fix = loop {
        let line = lines.next_line().await.unwrap().unwrap();
        if let Some((told, rest)) = line.split_once("open the firewall of each node with `") {
            assert!(told.contains("cannot connect to port "), "{line}");
            break rest.split('`').next().unwrap().to_owned();
        }
    };
    let expected = "sudo nft 'insert rule inet lab incoming ip saddr { 10.77.0.1, 10.77.0.2 } meta \
                    l4proto tcp accept'";
    assert!(fix.ends_with(expected), "{fix}");

    (0..2).for_each(|host| lan.run(host, &fix.replace("sudo ", "")).unwrap());
    let output = run.wait_with_output().await.unwrap();
    assert!(output.status.success() && text(&output.stdout).ends_with("met\n"), "{output:?}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn of_two_links_the_faster_one_is_chosen() {
    let Some(lan) = lan(2) else { return };
    lan.add_second_link().unwrap();
    let mesh = mesh(&lan, &format!("/ip4/0.0.0.0/tcp/{PORT}"), &[], &["sim:1xA100-80G"; 2]).await;
    let line =
        ["run", "-qN2", "--no-upload", "sh", "-c", "echo $NCCL_SOCKET_IFNAME ${MASTER_ADDR%.0.*}"];

    for (slow, expected) in [("eth0", "=eth1 10.78"), ("eth1", "=eth0 10.77")] {
        let on_both = |script: String| (0..2).for_each(|host| lan.run(host, &script).unwrap());
        on_both(format!("tc qdisc add dev {slow} root tbf rate 20mbit burst 32k latency 20ms"));
        for _ in 0..10 {
            let printed = mesh.nodes[0].output(&line).await.unwrap();
            assert_eq!(printed.matches(expected).count(), 2, "{printed}");
        }
        on_both(format!("tc qdisc delete dev {slow} root"));
    }
    mesh.stop().await.unwrap();
}

/// Two rented containers often have the same private address, and each would reach itself.
#[deadline::test]
#[ignore = "slow"]
async fn two_nodes_with_the_same_address_do_not_pass_for_connected() {
    let Some(lan) = lan(2) else { return };
    (0..2).for_each(|host| {
        lan.run(
            host,
            "ip link add own type bridge; ip address add 172.17.0.2/16 dev own; ip link set own up",
        )
        .unwrap();
    });
    let own = format!("--listen=/ip4/172.17.0.2/tcp/{PORT}");
    let listen = format!("/ip4/10.77.0.N/udp/{PORT}/quic-v1");
    let mesh = mesh(&lan, &listen, &[&own], &["sim:1xA100-80G"; 2]).await;

    let why = "both have the address 172.17.0.2";
    let mut run = mesh.nodes[0].gpuvine(&["run", "-N2", "--no-upload", "true"]);
    let output = run.output().await.unwrap();
    assert!(text(&output.stderr).contains(why), "{output:?}");

    // A launcher would hang, so its job waits.
    let node = &mesh.nodes[0];
    node.output(&["submit", "-N2", "--no-upload", "sh", "-c", "torchrun train.py"]).await.unwrap();
    let says_why = |view: &View| {
        let mut waiting =
            view.jobs.iter().filter(|job| !job.state.is_ended() && job.started.is_none());
        waiting.any(|job| format!("{job:?}").contains(why)).then_some(())
    };
    node.until("the job says why it waits", says_why).await.unwrap();
    mesh.stop().await.unwrap();
}
