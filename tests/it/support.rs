//! Helpers for the integration tests.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, Program, View, share_with_tasks, without_gpus};
use anyhow::Result;
use data_encoding::BASE64;
use gpuvine::api::{GpuStatus, Submit};
pub(crate) use test_support::{lacks, skipped};
use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe::{OpenOptions, Receiver};

pub(crate) mod dead_disk;
pub(crate) mod desk;
pub(crate) mod host;
pub(crate) mod lan;
pub(crate) mod load;
pub(crate) mod small_disk;
pub(crate) mod window;
pub(crate) mod witness;

pub(crate) fn program() -> Program {
    Program { path: env!("CARGO_BIN_EXE_gpuvine").into(), prefix: Vec::new() }
}

/// The program in this folder, as one whose daemon takes no copy of a large project. Otherwise that
/// depends on how fast the job starts.
pub(crate) fn program_without_copies(folder: &Path) -> Program {
    let path = folder.join("gpuvine");
    if std::fs::hard_link(program().path, &path).is_err() {
        // Another thread could fork while this process writes the file, which would keep it busy.
        assert!(
            std::process::Command::new("cp")
                .args([&program().path, &path])
                .status()
                .unwrap()
                .success()
        );
    }
    std::fs::write(folder.join("never-copy"), "").unwrap();
    Program { path, prefix: Vec::new() }
}

/// Starts a mesh of these nodes: name and GPUs, see [`kind`].
pub(crate) async fn mesh(nodes: &[(&str, &str)]) -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    for (name, gpus) in nodes {
        mesh.add(&program(), name, &kind(gpus)).await.expect("the node comes up");
        mesh.await_join_order().await.expect("the node is admitted");
    }
    mesh.settle().await.expect("the mesh comes up");
    mesh
}

/// The arguments of a node with these GPUs. With `none` it is not always on, as by default. `cpu`
/// is an always-on node without GPUs.
pub(crate) fn kind(gpus: &str) -> Vec<&str> {
    match gpus {
        "none" => laptop_options().to_vec(),
        "cpu" => vec!["--gpus", without_gpus()],
        _ => vec!["--gpus", gpus],
    }
}

/// The arguments of a node without GPUs that is not always on.
pub(crate) fn laptop_options() -> [&'static str; 4] {
    ["--gpus", without_gpus(), "--always-on", "false"]
}

/// The value of `--listen` for any ports of loopback, with TCP and QUIC.
pub(crate) const LOOPBACK: &str = "/ip4/127.0.0.1/tcp/0,/ip4/127.0.0.1/udp/0/quic-v1";

/// Starts a mesh of these nodes: name, user and GPUs. Each runs the jobs of all users.
pub(crate) async fn mesh_of_users(nodes: &[(&str, &str, &str)]) -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    for (name, user, gpus) in nodes {
        let options = [kind(gpus), vec!["--allow-users", "*"]].concat();
        let mut node = Node::new(&program(), mesh.root(), name, &options);
        let ticket = match mesh.nodes.first() {
            Some(founder) => Some(founder.output(&["invite", "--user", user]).await.unwrap()),
            None => {
                node.output(&["init", "--user", user]).await.unwrap();
                None
            }
        };
        node.start(ticket.as_deref().map(str::trim)).await.unwrap();
        mesh.nodes.push(node);
        mesh.await_join_order().await.unwrap();
    }
    mesh.settle().await.unwrap();
    mesh
}

/// Runs `gpuvine` on a node with this standard input.
pub(crate) async fn gpuvine(node: &Node, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = node.gpuvine(arguments);
    call(&mut command, input).await.expect("gpuvine runs")
}

/// Runs a command with this standard input and collects its output.
pub(crate) async fn call(command: &mut tokio::process::Command, input: &[u8]) -> Result<Output> {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut stdin = child.stdin.take().expect("it has a standard input");
    let input = input.to_vec();
    let feed = tokio::spawn(async move {
        // Fails if the command ends without reading its input.
        let _ = stdin.write_all(&input).await;
    });
    let output = tokio::time::timeout(Duration::from_secs(60), child.wait_with_output());
    let output = output.await??;
    feed.abort();
    Ok(output)
}

/// Number of rounds of a test: `few`, or the value of `GPUVINE_ROUNDS`.
pub(crate) fn rounds(few: usize) -> usize {
    std::env::var("GPUVINE_ROUNDS").map_or(few, |rounds| rounds.parse().expect("a number"))
}

/// A named pipe through which a task signals the test: `echo > PATH`.
pub(crate) struct Fifo {
    pub(crate) path: PathBuf,
    pub(crate) end: Receiver,
}

impl Fifo {
    pub(crate) fn new(path: PathBuf) -> Self {
        let made = std::process::Command::new("mkfifo").arg(&path).status().expect("mkfifo runs");
        assert!(made.success(), "mkfifo {}", path.display());
        share_with_tasks(&path).unwrap();
        // Also opened for writing, so that it does not reach its end when the first writer closes
        // it.
        let end = OpenOptions::new().read_write(true).open_receiver(&path);
        let end = end.expect("it can be read");
        Self { path, end }
    }

    pub(crate) async fn written(&self) {
        let written = tokio::time::timeout(Duration::from_secs(60), self.end.readable());
        written.await.expect("the task comes so far").expect("it can be read");
    }

    /// Like `written`, but also empties the pipe, so that it can be used again.
    pub(crate) async fn taken(&self) {
        self.written().await;
        while self.end.try_read(&mut [0; 64]).is_ok_and(|len| len > 0) {}
    }
}

pub(crate) fn code(output: &Output) -> i32 {
    output.status.code().unwrap_or_else(|| panic!("it was killed: {}", text(&output.stderr)))
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Pseudo-random bytes, the same each time.
pub(crate) fn noise(len: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

/// For [`Node::until`]: all GPUs are free.
pub(crate) fn all_free(view: &View) -> Option<()> {
    view.gpus.iter().all(|gpu| gpu.state == GpuStatus::Free).then_some(())
}

/// A job without GPUs, as API clients submit it.
pub(crate) fn submit(name: &str, command: &[&str]) -> Submit {
    Submit {
        name: name.into(),
        args: command.iter().map(|arg| BASE64.encode(arg.as_bytes())).collect(),
        ..Submit::default()
    }
}

/// The directories in which tasks of all users find programs.
pub(crate) const NODE_PATH: &str = "/usr/local/bin:/usr/bin";

/// Whether tasks of all users can run a program.
pub(crate) fn on_all_nodes(program: &str) -> bool {
    std::env::split_paths(NODE_PATH).any(|folder| folder.join(program).exists())
}

/// A command for the program that [`on_all_nodes`] has found, whatever the test's own `PATH` is.
pub(crate) fn node_program(program: &str) -> std::process::Command {
    let mut command = std::process::Command::new(program);
    command.env("PATH", NODE_PATH);
    command
}

/// Whether the test runs as root. If not, `what` is reported as skipped.
pub(crate) fn root_or_skip(what: &str) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skipped(&format!("{what}: it needs root"));
    }
    is_root
}

/// How many files a daemon has open. It hides their list from its own account, but since Linux 6.2
/// the size of that folder is their number.
pub(crate) fn open_files(node: &Node) -> usize {
    let folder = PathBuf::from(format!("/proc/{}/fd", node.pid().expect("it runs")));
    match folder.metadata().unwrap().len() {
        0 if root_or_skip("counting open files on this kernel") => {
            folder.read_dir().unwrap().count()
        }
        count => count as usize,
    }
}
