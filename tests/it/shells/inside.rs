//! Access to running jobs: commands, terminals and ports.

use std::fs::File;
use std::io::Seek as _;
use std::net::{Ipv4Addr, Shutdown};
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, PATIENCE, View};
use gpuvine::api::{JobStatus, JobView};
use pty_process::{Pty, Size};
use rustix::process::{Pid, Signal, kill_process};
use rustix::termios::{LocalModes, tcgetattr};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Child;
use tokio::time::timeout;

use crate::support::{Fifo, all_free, code, gpuvine, mesh, mesh_of_users, noise, text};

/// Submits a job that runs until it is cancelled, and waits until it runs.
pub(crate) async fn sleeper(home: &Node, options: &[&str]) -> String {
    let submit = [&["submit"], options, &["--", "sleep", "1000"]].concat();
    let job = home.output(&submit).await.unwrap().trim().to_owned();
    let is_running = |it: &JobView| it.id == job && it.state == JobStatus::Running;
    home.until("it runs", |view: &View| view.jobs.iter().any(is_running).then_some(()))
        .await
        .unwrap();
    job
}

/// A program in a terminal of its own.
pub(crate) struct Terminal {
    keys: Pty,
    program: Child,
    seen: String,
}

impl Terminal {
    fn open(node: &Node, arguments: &[&str]) -> Self {
        Self::start(node.gpuvine(arguments))
    }

    pub(crate) fn start(mut command: tokio::process::Command) -> Self {
        let (keys, inner) = pty_process::open().unwrap();
        keys.resize(Size::new(30, 100)).unwrap();
        command.env("TERM", "vt100");
        let program = pty_process::Command::from(command).spawn(inner).unwrap();
        Self { keys, program, seen: String::new() }
    }

    pub(crate) async fn types(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).await.unwrap();
    }

    /// Waits until this text appears, and forgets everything up to it.
    pub(crate) async fn shows(&mut self, text: &str) {
        let read = async {
            while !self.seen.contains(text) {
                let mut buffer = [0; 4096];
                let len = self.keys.read(&mut buffer).await.unwrap_or(0);
                assert!(len > 0, "it ended without `{text}`: {}", self.seen);
                self.seen.push_str(&String::from_utf8_lossy(&buffer[..len]));
            }
        };
        let is_shown = timeout(PATIENCE, read).await.is_ok();
        assert!(is_shown, "`{text}` does not appear: {}", self.seen);
        let at = self.seen.find(text).unwrap() + text.len();
        self.seen.drain(..at);
    }

    /// Whether keys are edited and Ctrl-C sends a signal, as usual.
    fn is_normal(&self) -> bool {
        let modes = tcgetattr(&self.keys).unwrap().local_modes;
        modes.contains(LocalModes::ICANON | LocalModes::ISIG | LocalModes::ECHO)
    }

    /// Waits for the end of the program. Returns its exit code.
    pub(crate) async fn ends(&mut self) -> i32 {
        timeout(PATIENCE, self.program.wait()).await.unwrap().unwrap().code().unwrap()
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_command_joins_a_running_job_from_any_machine_of_its_user() {
    let nodes =
        [("laptop", "ada", "none"), ("gpu", "ada", "sim:1xA100-80G"), ("pc", "ada", "none")];
    let mesh = mesh_of_users(&nodes).await;
    let [laptop, _, pc] = &mesh.nodes[..] else { unreachable!() };
    let job = sleeper(laptop, &["-e", "FOO=bar"]).await;
    for node in [laptop, pc] {
        let script = "echo $FOO $CUDA_VISIBLE_DEVICES $GPUVINE_JOB_ID $GPUVINE_NODE; \
                      [ ${PWD##*/} = work ] && echo there >&2; exit 7";
        let output = gpuvine(node, &["exec", &job, "--", "sh", "-c", script], b"").await;
        assert_eq!(text(&output.stdout), format!("bar 0 {job} gpu\n"), "{output:?}");
        assert_eq!((code(&output), text(&output.stderr)), (7, "there\n".into()));
    }
    // More than all buffers on the way.
    let input = noise(12_000_000);
    let output = gpuvine(pc, &["exec", &job, "--", "cat"], &input).await;
    assert!(output.status.success() && output.stdout == input, "{}", text(&output.stderr));
    let output = gpuvine(pc, &["exec", &job, "--", "nonesuch"], b"").await;
    assert_eq!(
        (code(&output), text(&output.stderr)),
        (127, "gpuvine: nonesuch: command not found\n".into())
    );

    // What was started there ends with the job and does not keep its GPU.
    let mut left =
        laptop.gpuvine(&["exec", &job, "--", "sh", "-c", "echo; trap '' HUP; sleep 1000"]);
    let mut left =
        left.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    BufReader::new(left.stdout.as_mut().unwrap()).read_line(&mut String::new()).await.unwrap();
    laptop.output(&["cancel", &job]).await.unwrap();
    laptop.until("the GPU is free", all_free).await.unwrap();
    let output = timeout(PATIENCE, left.wait_with_output()).await.unwrap().unwrap();
    assert!(text(&output.stderr).contains("was cancelled") || code(&output) == 143, "{output:?}");
    let output = gpuvine(pc, &["exec", &job, "--", "true"], b"").await;
    assert!(text(&output.stderr).contains("only running jobs can be accessed"), "{output:?}");
    mesh.stop().await.unwrap();
}

/// Before the fix, the input on the way hid that the user was gone, and the command ran on.
#[deadline::test]
async fn a_command_that_reads_nothing_ends_with_its_user() {
    let mesh = mesh(&[("laptop", "none"), ("gpu", "sim:1xA100-80G")]).await;
    let laptop = &mesh.nodes[0];
    let job = sleeper(laptop, &[]).await;
    let (started, ended) =
        (Fifo::new(mesh.root().join("started")), Fifo::new(mesh.root().join("ended")));
    let mut input = File::create_new(mesh.root().join("input")).unwrap();
    input.set_len(1 << 30).unwrap();
    // The shell may report that `sleep` was ended, when nobody reads it any more.
    let script = "exec 2> /dev/null; trap 'echo > $1; exit' TERM; echo > $0
        while :; do sleep 1000 & wait $!; done";
    let mut exec = laptop.gpuvine(&["exec", &job, "--", "sh", "-c", script]);
    exec.args([&started.path, &ended.path]).stdin(input.try_clone().unwrap());
    let mut exec = exec.spawn().unwrap();
    started.written().await;
    // Both have the same position in the file.
    while input.stream_position().unwrap() < 1 << 20 {
        laptop.output(&["status"]).await.unwrap();
    }
    exec.kill().await.unwrap();
    ended.written().await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_shell_in_a_job_has_a_real_terminal() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let job = sleeper(alpha, &[]).await;
    for arguments in [&["shell", &job][..], &["run", "-G0", "--tty", "--", "bash", "--norc"]] {
        let mut terminal = Terminal::open(alpha, arguments);
        terminal.types("echo size $(stty size) $TERM; tty\n").await;
        terminal.shows("size 30 100 vt100").await;
        terminal.shows("/dev/pts/").await;
        assert!(!terminal.is_normal());
        terminal.keys.resize(Size::new(40, 120)).unwrap();
        // The program is told some time later.
        terminal.types("until [ \"$(stty size)\" = '40 120' ]; do :; done; echo resi''zed\n").await;
        terminal.shows("resized").await;
        // A shell that is just starting a command can miss the signal.
        terminal.types("sh -c 'echo wai\"\"ting; exec sleep 1000'\n").await;
        terminal.shows("waiting").await;
        terminal.types("\x03").await;
        terminal.types("echo co''de $?\n").await;
        terminal.shows("code 130").await;
        terminal.types("exit 5\n").await;
        assert_eq!(terminal.ends().await, 5, "{arguments:?}: {}", terminal.seen);
        assert!(terminal.is_normal());
    }
    mesh.stop().await.unwrap();
}

/// Before the fix, the command got SIGHUP at once, and what it printed was lost.
#[deadline::test]
async fn a_command_in_a_terminal_can_end_well_when_it_is_cancelled() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let script = "trap 'echo b\"\"ye; exit 9' TERM; echo rea\"\"dy; while :; do sleep 0.1; done";
    let run = ["run", "-G0", "--hold", "--name", "one", "--tty", "--", "sh", "-c", script];
    let mut terminal = Terminal::open(alpha, &run);
    let is_held = |view: &View| view.jobs.iter().any(|job| job.name == "one").then_some(());
    alpha.until("it is held", is_held).await.unwrap();
    // Before the fix, this ended the input for good.
    terminal.types("\x04").await;
    alpha.output(&["release", "one"]).await.unwrap();
    terminal.shows("ready").await;
    alpha.output(&["cancel", "one"]).await.unwrap();
    terminal.shows("bye").await;
    assert_eq!(terminal.ends().await, 9);
    mesh.stop().await.unwrap();
}

/// A terminal that stays in raw mode shows nothing that its user types.
#[deadline::test]
#[ignore = "slow"]
async fn the_terminal_is_restored_if_the_command_is_ended_or_the_daemon_is_lost() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let job = sleeper(&mesh.nodes[0], &["-G0"]).await;
    let shell = ["shell", &job];
    let run = ["run", "-G0", "--tty", "--", "sh"];
    for arguments in [&shell[..], &run] {
        let mut terminal = Terminal::open(&mesh.nodes[0], arguments);
        // As vim does.
        terminal.types("printf '\\033[?1049h\\033[?25l'; echo rea''dy\n").await;
        terminal.shows("ready").await;
        let id = Pid::from_raw(terminal.program.id().unwrap().cast_signed()).unwrap();
        kill_process(id, Signal::TERM).unwrap();
        assert_ne!(terminal.ends().await, 0);
        assert!(terminal.is_normal(), "{arguments:?}");
        terminal.shows("\x1b[?25h\x1b[?1049l").await;
    }
    let mut terminal = Terminal::open(&mesh.nodes[0], &shell);
    terminal.types("echo rea''dy\n").await;
    terminal.shows("ready").await;
    mesh.nodes[0].kill().await.unwrap();
    assert_eq!(terminal.ends().await, 1);
    assert!(terminal.is_normal());
    // Not behind the prompt.
    terminal.shows("\ngpuvine: lost the connection").await;
    terminal.shows(&format!("gpuvine shell {job}")).await;
    mesh.nodes[0].start(None).await.unwrap();
    // The supervisor has outlived the daemon and still lets users in.
    let output = gpuvine(&mesh.nodes[0], &["exec", &job, "--", "echo", "back"], b"").await;
    assert_eq!(text(&output.stdout), "back\n", "{output:?}");
    mesh.stop().await.unwrap();
}

/// A server that answers after the end of the request: it needs half-closed connections.
async fn serve(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut request = Vec::new();
            // The connection that looks whether the port is open sends nothing.
            if stream.read_to_end(&mut request).await.is_ok() {
                request.reverse();
                let _ = stream.write_all(&request).await;
            }
        });
    }
}

/// `gpuvine forward`, after it has printed its URL.
pub(crate) async fn forward(node: &Node, job: &str, port: u16) -> (Child, u16) {
    let mut forward = node.gpuvine(&["forward", job, &port.to_string()]);
    let mut forward = forward.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut url = String::new();
    let mut output = BufReader::new(forward.stdout.as_mut().unwrap());
    timeout(PATIENCE, output.read_line(&mut url)).await.unwrap().unwrap();
    let local = url.trim().strip_prefix("http://localhost:").unwrap().parse().unwrap();
    (forward, local)
}

async fn ask(port: u16, request: &[u8]) -> Vec<u8> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    let stream = stream.into_std().unwrap();
    let (mut reader, mut writer) =
        TcpStream::from_std(stream.try_clone().unwrap()).unwrap().into_split();
    let request = request.to_vec();
    let write = tokio::spawn(async move {
        writer.write_all(&request).await.unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        writer
    });
    let mut answer = Vec::new();
    timeout(PATIENCE, reader.read_to_end(&mut answer)).await.unwrap().unwrap();
    drop(write.await);
    answer
}

/// Two users of one node start Jupyter, and the second one gets another port than it wished for.
#[deadline::test]
async fn the_port_of_another_job_is_not_taken_for_that_of_the_own_one() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let server = "use IO::Socket::INET; $| = 1; \
                  my $server = IO::Socket::INET->new(Listen => 1, LocalAddr => '127.0.0.1'); \
                  print $server->sockport, \"\\n\"; while (my $user = $server->accept) { print $user 'hi' }";
    let run = ["run", "-q", "-G0", "--name", "server", "--", "perl", "-e", server];
    let mut run = alpha.gpuvine(&run).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut port = String::new();
    BufReader::new(run.stdout.as_mut().unwrap()).read_line(&mut port).await.unwrap();
    let port: u16 = port.trim().parse().unwrap();
    let job = sleeper(alpha, &["-G0"]).await;
    let output = gpuvine(alpha, &["forward", &job, &port.to_string()], b"").await;
    assert!(text(&output.stderr).contains("another job on alpha uses port"), "{output:?}");
    let (mut forward, local) = forward(alpha, "server", port).await;
    // The job runs on the machine of its user, so its port is already there.
    assert_eq!(local, port);
    assert_eq!(ask(local, b"").await, b"hi");
    forward.kill().await.unwrap();
    run.kill().await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_port_of_a_job_is_reached_through_the_mesh_and_after_a_lost_link() {
    let mut mesh: Mesh = mesh(&[("laptop", "none"), ("gpu", "sim:1xA100-80G")]).await;
    let job = sleeper(&mesh.nodes[0], &[]).await;
    // All nodes of the test are one machine, so this test can be the server in the job. The port
    // opens only after it was asked for.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(serve(listener));
    let (mut forward, local) = forward(&mesh.nodes[0], &job, port).await;
    // The job has the port on this machine.
    assert_ne!(local, port);
    let request = noise(1_000_000);
    let mut expected = request.clone();
    expected.reverse();
    assert!(ask(local, &request).await == expected);

    mesh.nodes[0].kill().await.unwrap();
    mesh.nodes[0].start(None).await.unwrap();
    assert!(ask(local, &request).await == expected, "after a restart");

    mesh.nodes[0].output(&["cancel", &job]).await.unwrap();
    assert!(timeout(PATIENCE, forward.wait()).await.unwrap().unwrap().success());
    server.abort();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_port_of_a_detached_job_is_forwarded_until_its_end() {
    let mut mesh: Mesh = mesh(&[("laptop", "none"), ("gpu", "sim:1xA100-80G")]).await;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let (server, laptop) = (tokio::spawn(serve(listener)), &mut mesh.nodes[0]);
    let output = gpuvine(laptop, &["submit", "-p", &port, "--", "sleep", "600"], b"").await;
    let (job, told) = (text(&output.stdout), text(&output.stderr));
    let (_, url) = told.split_once("http://localhost:").expect(&told);
    let local: u16 = url.split(' ').next().unwrap().parse().unwrap();
    laptop.output(&["exec", job.trim(), "--", "true"]).await.unwrap();
    assert_eq!(ask(local, b"ab").await, b"ba");
    laptop.kill().await.unwrap();
    laptop.start(None).await.unwrap();
    assert_eq!(ask(local, b"ab").await, b"ba", "after a restart");
    laptop.output(&["cancel", job.trim()]).await.unwrap();
    let closed = async {
        while let Ok(mut stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, local)).await {
            let _ = stream.read(&mut [0]).await;
        }
    };
    timeout(PATIENCE, closed).await.unwrap();
    assert_eq!(code(&gpuvine(laptop, &["forward", "-d", job.trim(), &port], b"").await), 1);
    server.abort();
    mesh.stop().await.unwrap();
}
