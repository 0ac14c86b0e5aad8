//! Daemons that cannot write their output: the terminal was stopped with Ctrl-S, or a pipe is full.

use std::io::{PipeReader, PipeWriter, Write as _};
use std::process::Stdio;

use crate::live::mesh::{Node, PATIENCE};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::time::timeout;

use crate::support::{LOOPBACK, code, gpuvine, mesh, program, text};

/// A full pipe.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[0; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

/// Starts a command whose stdout and stderr are full pipes. The readers must be kept open.
fn start(node: &Node, arguments: &[&str]) -> (Child, [PipeReader; 2]) {
    let ((out, stdout), (err, stderr)) = (full_pipe(), full_pipe());
    let mut command = node.gpuvine(arguments);
    command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
    (command.spawn().unwrap(), [out, err])
}

#[deadline::test]
async fn a_daemon_whose_output_nobody_reads_serves_and_ends() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let ticket = alpha.output(&["invite"]).await.unwrap();
    let beta = Node::new(&program(), mesh.root(), "beta", &[]);
    let up = ["up", "--name", "beta", "--gpus", "none", "--listen", LOOPBACK];
    let join = ["--no-mdns", "--join", ticket.trim()];
    let (mut daemon, _unread) = start(&beta, &[&up[..], &join].concat());
    let is_up = |name: &str, alive: bool| name == "beta" && alive;
    alpha
        .until("beta is alive", |view| {
            view.nodes.iter().any(|node| is_up(&node.name, node.state.is_alive())).then_some(())
        })
        .await
        .unwrap();
    let run = gpuvine(&beta, &["run", "-q", "-G0", "--", "echo", "served"], b"").await;
    assert_eq!((code(&run), text(&run.stdout).as_str()), (0, "served\n"), "{}", text(&run.stderr));
    let pid = Pid::from_raw(daemon.id().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    assert!(timeout(PATIENCE, daemon.wait()).await.unwrap().unwrap().success());
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_daemon_that_cannot_start_ends_though_nobody_reads_why() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::new(&program(), root.path(), "alpha", &[]);
    for arguments in [&["up"][..], &["up", "--json"], &["up", "--gpus", "lots"]] {
        let (mut daemon, _unread) = start(&node, arguments);
        let status = timeout(PATIENCE, daemon.wait()).await.unwrap().unwrap();
        assert_eq!(status.code(), Some(if arguments.len() == 3 { 2 } else { 1 }));
    }
}
