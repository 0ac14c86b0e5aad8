//! Output and input arrive complete despite failures, and clients that have disconnected do not
//! block anything.
//!
//! Each test runs a few rounds. For more: `GPUVINE_ROUNDS=100 cargo test --test it streams`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, PATIENCE, View};
use crate::support::lan::PORT;
use futures::TryStreamExt as _;
use gpuvine::api::attach::{self, Frame};
use gpuvine::api::client::{ClientError, Wanted};
use gpuvine::api::{JobStatus, Submit};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::network::lan::{self, lan};
use crate::support::{mesh, noise, rounds, submit};

/// Bytes per round: several times what fits into the buffers between a task and its user.
const LEN: usize = 8 << 20;

/// The same for tests that stop reading for a while, because the windows of a connection grow.
const MUCH: usize = 64 << 20;

const PART: usize = 1 << 20;

/// Bytes that a slow reader reads at once.
const SIP: usize = 32 * 1024;

/// A command whose output is read slowly, part by part.
struct Lagging {
    command: Child,
    stdout: ChildStdout,
    read: Vec<u8>,
}

impl Lagging {
    /// Starts a command with this file as its standard input.
    fn start(mut command: Command, input: Option<&Path>) -> Self {
        let open = |path| std::fs::File::open(path).unwrap().into();
        command.stdin(input.map_or_else(Stdio::null, open));
        let mut command = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let stdout = command.stdout.take().unwrap();
        Self { command, stdout, read: Vec::new() }
    }

    /// Reads exactly `len` bytes, slower than they arrive.
    async fn read(&mut self, len: usize) {
        let before = self.read.len();
        self.read.resize(before + len, 0);
        let read = async {
            for piece in self.read[before..].chunks_mut(SIP) {
                self.stdout.read_exact(piece).await.unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(2 * PATIENCE, read).await.expect("there is more output");
    }

    /// Reads the rest. The output must be complete and the exit code 0.
    async fn ends_with(mut self, all: &[u8]) {
        let rest = self.stdout.read_to_end(&mut self.read);
        timeout(2 * PATIENCE, rest).await.expect("the output ends").unwrap();
        let output = self.command.wait_with_output().await.unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        let same = self.read.iter().zip(all).take_while(|(read, sent)| read == sent).count();
        let (read, sent) = (self.read.len(), all.len());
        assert!(
            output.status.code() == Some(0) && read == sent && same == sent,
            "{}: {read} of {sent} bytes came, the first {same} are right: {told}",
            output.status,
        );
    }
}

/// A file that every node can read, and its content.
fn file(mesh: &Mesh, len: usize) -> (PathBuf, Vec<u8>) {
    let (path, bytes) = (mesh.root().join("noise"), noise(len));
    std::fs::write(&path, &bytes).unwrap();
    (path, bytes)
}

/// Starts two commands on the second node that print the file: one reads it, the other gets it as
/// input. Returns when a part of both outputs was read.
async fn two_lagging(mesh: &Mesh, path: &Path) -> [Lagging; 2] {
    let node = mesh.nodes[1].name.as_str();
    let cat = ["run", "-q", "-G", "0", "--node", node, "--", "cat"];
    let home = &mesh.nodes[0];
    let reads = home.gpuvine(&[&cat[..], &[path.to_str().unwrap()]].concat());
    let mut both = [Lagging::start(reads, None), Lagging::start(home.gpuvine(&cat), Some(path))];
    for lagging in &mut both {
        lagging.read(PART).await;
    }
    both
}

/// Kills a daemon with SIGKILL and restarts it, while `len` more bytes of each output are read.
async fn restart_while_reading(node: &mut Node, outputs: &mut [Lagging], len: usize) {
    let restart = async {
        node.kill().await.unwrap();
        node.start(None).await.unwrap();
    };
    let read = futures::future::join_all(outputs.iter_mut().map(|output| output.read(len)));
    tokio::join!(restart, read);
}

/// The daemon of the executor is killed while the reader is slow. Before the fix, 16 of 16 outputs
/// were incomplete, with exit code 0.
#[deadline::test]
#[ignore = "slow"]
async fn no_byte_is_lost_when_the_daemon_under_a_task_is_killed() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let (path, bytes) = file(&mesh, LEN);
    for _ in 0..rounds(3) {
        let mut both = two_lagging(&mesh, &path).await;
        restart_while_reading(&mut mesh.nodes[1], &mut both, PART).await;
        for lagging in both {
            lagging.ends_with(&bytes).await;
        }
    }
    mesh.stop().await.unwrap();
}

/// The same for the user's own daemon. Before the fix, input that it had read but not sent was
/// lost.
#[deadline::test]
#[ignore = "slow"]
async fn no_byte_is_lost_when_the_users_own_daemon_is_killed() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let (path, bytes) = file(&mesh, LEN);
    for _ in 0..rounds(3) {
        let mut both = two_lagging(&mesh, &path).await;
        restart_while_reading(&mut mesh.nodes[0], &mut both, PART).await;
        for lagging in both {
            lagging.ends_with(&bytes).await;
        }
    }
    mesh.stop().await.unwrap();
}

/// The same with connections that are reset, several times per round.
#[deadline::test]
#[ignore = "slow"]
async fn no_byte_is_lost_when_connections_are_reset() {
    let Some(lan) = lan(2) else { return };
    let listen = format!("/ip4/10.77.0.N/tcp/{PORT}");
    let mesh = lan::mesh(&lan, &listen, &["--no-mdns"], &["none", "none"]).await;
    let (path, bytes) = file(&mesh, LEN);
    for round in 0..rounds(3) {
        let mut both = two_lagging(&mesh, &path).await;
        for reset in 0..3 {
            lan.reset(u8::from((round + reset) % 2 == 0)).unwrap();
            for lagging in &mut both {
                lagging.read(PART).await;
            }
        }
        for lagging in both {
            lagging.ends_with(&bytes).await;
        }
    }
    mesh.stop().await.unwrap();
}

/// A job on the second node that prints the file, and ends when something is written to `gate`.
struct Gated {
    job: String,
    gate: PathBuf,
}

impl Gated {
    /// Prepares the `gpuvine run` command that starts the job.
    async fn start(mesh: &Mesh, path: &Path, round: usize) -> (Self, Command) {
        let gate = mesh.root().join(format!("gate{round}"));
        let made = Command::new("mkfifo").arg(&gate).status().await.unwrap();
        assert!(made.success());
        let script = format!("cat {}; read line < {}", path.display(), gate.display());
        let name = format!("gated{round}");
        let node = mesh.nodes[1].name.as_str();
        let run = ["run", "-q", "-G", "0", "-J", &name, "--node", node, "--", "sh", "-c", &script];
        let run = mesh.nodes[0].gpuvine(&run);
        (Self { job: name, gate }, run)
    }

    /// Waits until the job's home shows it in this state. Returns its id.
    async fn is(&self, mesh: &Mesh, state: JobStatus) -> String {
        let wanted = |view: &View| {
            let mut jobs = view.jobs.iter();
            jobs.find(|job| job.name == self.job && job.state == state).map(|job| job.id.clone())
        };
        mesh.nodes[0].until(&format!("{} is {state}", self.job), wanted).await.unwrap()
    }

    /// Lets the job end. Then restarts the daemon that has its output twice, while the output is
    /// read.
    async fn end(&self, mesh: &mut Mesh, reader: &mut Lagging) {
        timeout(PATIENCE, tokio::fs::write(&self.gate, "\n")).await.unwrap().unwrap();
        self.is(mesh, JobStatus::Succeeded).await;
        for _ in 0..2 {
            // More than the buffers contain, so that the restart matters.
            let readers = std::slice::from_mut(reader);
            restart_while_reading(&mut mesh.nodes[1], readers, MUCH / 4).await;
        }
    }
}

/// Before the fix, the end of the job was taken for the end of the output: `logs -f` got 1 of 200
/// MB, and exit code 0.
#[deadline::test]
#[ignore = "slow"]
async fn a_reader_of_logs_that_lags_behind_gets_all_of_it() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let (path, bytes) = file(&mesh, MUCH);
    for round in 0..rounds(2) {
        let (gated, mut run) = Gated::start(&mesh, &path, round).await;
        let mut run = run.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        let id = gated.is(&mesh, JobStatus::Running).await;
        let mut logs = Lagging::start(mesh.nodes[0].gpuvine(&["logs", "-f", &id]), None);
        logs.read(PART).await;
        gated.end(&mut mesh, &mut logs).await;
        assert!(run.wait().await.unwrap().success());
        logs.ends_with(&bytes).await;
    }
    mesh.stop().await.unwrap();
}

/// The same for a `run` whose own daemon was restarted. Before the fix, it got 1.5 of 100 MB.
#[deadline::test]
#[ignore = "slow"]
async fn a_run_that_came_back_to_its_daemon_gets_all_of_its_output() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let (path, bytes) = file(&mesh, MUCH);
    for round in 0..rounds(2) {
        let (gated, run) = Gated::start(&mesh, &path, round).await;
        let mut run = Lagging::start(run, None);
        run.read(PART).await;
        gated.is(&mesh, JobStatus::Running).await;
        mesh.nodes[0].kill().await.unwrap();
        mesh.nodes[0].start(None).await.unwrap();
        // More than the buffers contained before, so that the rest comes from the new daemon.
        run.read(3 * PART).await;
        gated.end(&mut mesh, &mut run).await;
        run.ends_with(&bytes).await;
    }
    mesh.stop().await.unwrap();
}

/// Before the fix, the executor refused input in the largest frames that the API allows, again and
/// again.
#[deadline::test]
async fn input_in_large_frames_arrives() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let bytes = noise(LEN);
    let cat = Submit { stdin: true, ..submit("cat", &["cat"]) };
    let stream = mesh.nodes[0].client().run(&cat).await.unwrap();
    let (reader, mut writer) = tokio::io::split(stream);
    let input = bytes.clone();
    let write = async move {
        for piece in input.chunks(attach::FRAME_MAX) {
            let piece = piece.to_vec().into();
            attach::write(&mut writer, &Frame::Stdin(piece)).await.unwrap();
        }
        attach::write(&mut writer, &Frame::StdinEof).await.unwrap();
        writer
    };
    let read = async {
        let (mut frames, mut read) = (attach::frames(reader), Vec::new());
        loop {
            match frames.try_next().await.unwrap().expect("a last frame") {
                Frame::Stdout(piece) => read.extend_from_slice(&piece),
                Frame::Ended(job) => break (job, read),
                _ => {}
            }
        }
    };
    let (_writer, (job, read)) =
        timeout(2 * PATIENCE, async { tokio::join!(write, read) }).await.expect("it ends");
    assert_eq!(job.exit_code, Some(0));
    assert!(read == bytes, "{} bytes came", read.len());
    mesh.stop().await.unwrap();
}

/// Before the fix, the job of a client that disconnected within milliseconds kept its GPUs in 6 of
/// 400 cases.
#[deadline::test]
#[ignore = "slow"]
async fn jobs_of_users_who_left_at_once_are_cancelled() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let client = mesh.nodes[0].client();
    for _ in 0..rounds(4) {
        let leave = (0..32).map(async |questions| {
            let job = Submit { stdin: true, ..submit("left", &["sleep", "600"]) };
            // Vary the delay: a request takes a fraction of a millisecond.
            let leave = async {
                for _ in 0..questions % 8 {
                    client.status().await.unwrap();
                }
            };
            tokio::select! {
                stream = client.run(&job) => drop(stream.unwrap()),
                () = leave => {}
            }
        });
        futures::future::join_all(leave).await;
    }
    let ended =
        |view: &View| view.jobs.iter().all(|job| job.state == JobStatus::Cancelled).then_some(());
    mesh.nodes[0].until("all jobs are cancelled", ended).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Before the fix, it was not noticed when readers of a job without output disconnected, and after
/// some 500 of them no job ended any more. The number of connected readers is limited, and they
/// must not block other jobs.
#[deadline::test]
#[ignore = "slow"]
async fn readers_of_quiet_jobs_hold_up_no_other() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let client = mesh.nodes[0].client();
    let node = Some("beta".into());
    let quiet = Submit { stdin: true, node, ..submit("quiet", &["sleep", "600"]) };
    let _user = client.run(&quiet).await.unwrap();
    let running = |view: &View| {
        view.jobs.iter().find(|job| job.state == JobStatus::Running).map(|job| job.id.clone())
    };
    let id = mesh.nodes[0].until("the quiet job runs", running).await.unwrap();
    for _ in 0..600 {
        drop(client.logs(&id, &Wanted { follow: true, ..Wanted::default() }).await.unwrap());
    }
    let mut readers = Vec::new();
    let refused = loop {
        match client.logs(&id, &Wanted { follow: true, ..Wanted::default() }).await {
            Ok(reader) => readers.push(reader),
            Err(ClientError::Api(error)) => break error,
            Err(error) => panic!("after {} readers: {error}", readers.len()),
        }
    };
    assert_eq!(refused.code, "too_many_readers");
    let told =
        mesh.nodes[0].output(&["run", "-q", "-G", "0", "--node", "beta", "--", "echo", "hi"]);
    assert_eq!(timeout(PATIENCE, told).await.expect("it ends").unwrap(), "hi\n");
    drop(readers);
    mesh.stop().await.unwrap();
}
