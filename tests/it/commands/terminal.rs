//! Terminals: closed while a job runs, left with `nohup`, and shared with the shell.
//!
//! `script` (util-linux) provides a pseudo-terminal with an interactive shell.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, PATIENCE, View};
use gpuvine::api::{JobStatus, JobView, NodeStatus};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe::OpenOptions;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;

use crate::files::inference::question::in_terminal;
use crate::support::{Fifo, mesh};

/// A terminal with a shell in which `$g` is `gpuvine run` on a node, without GPUs.
struct Terminal {
    window: Child,
    keys: ChildStdin,
    /// Closed when the shell ends.
    shell: tokio::net::unix::pipe::Receiver,
}

impl Terminal {
    async fn open(node: &Node, folder: &Path) -> Self {
        let alive = Fifo::new(folder.join("alive"));
        // Below `nohup`, processes ignore that their terminal is closed.
        let mut window = Command::new("env");
        window.args(["--default-signal=HUP", "script", "-q", "-c"]);
        window.args(["exec bash --norc --noprofile --noediting -i", "/dev/null"]);
        window.current_dir(folder).env("HISTFILE", "").env("PS1", "$ ").kill_on_drop(true);
        window.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut window = window.spawn().expect("util-linux is installed");
        let keys = window.stdin.take().unwrap();
        // Opened only for reading: with a writing end here, the end of the shell would not be
        // noticed.
        let shell = OpenOptions::new().open_receiver(&alive.path).unwrap();
        drop(alive);
        let mut terminal = Self { window, keys, shell };
        let run = node.gpuvine(&["run", "-q", "-G0"]);
        let program = run.as_std().get_program().to_str().unwrap().to_owned();
        let arguments = run.as_std().get_args().map(|argument| argument.to_str().unwrap());
        let line = arguments.fold(program, |line, argument| format!("{line} {argument}"));
        terminal.types(&format!("g='{line}'; exec 9> alive; echo >&9")).await;
        timeout(PATIENCE, terminal.shell.readable()).await.unwrap().unwrap();
        terminal
    }

    /// Types a line. Commands in it must not inherit descriptor 9.
    async fn types(&mut self, line: &str) {
        self.keys.write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }

    /// Closes the terminal and waits until its shell has ended.
    async fn close(mut self) {
        self.window.kill().await.unwrap();
        let mut rest = Vec::new();
        timeout(PATIENCE, self.shell.read_to_end(&mut rest)).await.unwrap().unwrap();
    }
}

/// A mesh of one node, and a pipe that tasks can wait for: `head -c1 go`.
async fn place() -> (Mesh, File) {
    let mesh = mesh(&[("alpha", "none")]).await;
    let go = Fifo::new(mesh.root().join("go"));
    // Opened for both, so that neither side waits for the other to open it.
    let go = File::options().read(true).write(true).open(&go.path).unwrap();
    (mesh, go)
}

async fn until_job(node: &Node, state: JobStatus) -> Option<i32> {
    let wanted = |job: &JobView| job.state == state;
    let find = |view: &View| view.jobs.iter().find(|job| wanted(job)).cloned();
    node.until(&state.to_string(), find).await.unwrap().exit_code
}

/// Before the fix, the job got SIGTERM twice, and a Python job that was shutting down correctly was
/// recorded as killed.
#[deadline::test]
async fn a_job_whose_terminal_is_closed_gets_one_sigterm() {
    let (mesh, mut go) = place().await;
    let alpha = &mesh.nodes[0];
    let (started, asked) =
        (Fifo::new(mesh.root().join("started")), Fifo::new(mesh.root().join("asked")));
    let script = "n=0; trap 'n=$((n + 1)); echo > $0/asked' TERM; echo > $0/started
        while [ $n = 0 ]; do sleep 1000 & wait $!; done
        head -c1 $0/go > $0/gone & wait $!
        exit $((n + 40))";
    std::fs::write(mesh.root().join("task"), script).unwrap();
    let mut terminal = Terminal::open(alpha, mesh.root()).await;
    terminal.types("$g -- bash -c \"$(cat task)\" $PWD 9>&-").await;
    started.written().await;
    terminal.close().await;
    asked.written().await;
    // More requests to cancel: if these also sent SIGTERM, the task would notice before it ends.
    let job = alpha.client().jobs(false).await.unwrap().remove(0).id;
    for _ in 0..20 {
        alpha.client().cancel(&job, false).await.unwrap();
    }
    go.write_all(b"\n").unwrap();
    assert_eq!(until_job(alpha, JobStatus::Cancelled).await, Some(41));
    mesh.stop().await.unwrap();
}

/// Before the fix, the question came after minutes of silence.
#[deadline::test]
async fn the_user_is_asked_before_large_files_are_read() {
    let (mesh, _go) = place().await;
    let answered = Fifo::new(mesh.root().join("answered"));
    let project = mesh.root().join("project");
    std::fs::create_dir(&project).unwrap();
    File::create(project.join("data")).unwrap().set_len(1 << 43).unwrap();
    let mut terminal = Terminal::open(&mesh.nodes[0], mesh.root()).await;
    terminal.types("cd project; $g -- true 9>&-; echo > ../answered").await;
    terminal.types("n").await;
    answered.written().await;
    terminal.close().await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn nohup_keeps_a_job_when_its_terminal_is_closed() {
    let (mesh, mut go) = place().await;
    let alpha = &mesh.nodes[0];
    let started = Fifo::new(mesh.root().join("started"));
    let mut terminal = Terminal::open(alpha, mesh.root()).await;
    let script = "echo > $0/started; head -c1 $0/go; echo done";
    terminal.types(&format!("nohup $g -- sh -c '{script}' $PWD > out 9>&- &")).await;
    started.written().await;
    terminal.close().await;
    go.write_all(b"\n").unwrap();
    assert_eq!(until_job(alpha, JobStatus::Succeeded).await, Some(0));
    mesh.stop().await.unwrap();
}

/// Before the fix, the job was stopped because `gpuvine run` read from the terminal.
#[deadline::test]
async fn a_run_in_the_background_leaves_the_terminal_to_the_shell() {
    let (mesh, _go) = place().await;
    let ended = Fifo::new(mesh.root().join("ended"));
    let mut terminal = Terminal::open(&mesh.nodes[0], mesh.root()).await;
    terminal.types("$g -- true & wait $!; echo $? > code; echo > ended").await;
    ended.written().await;
    assert_eq!(std::fs::read_to_string(mesh.root().join("code")).unwrap(), "0\n");
    // In the foreground it gets the typed input again.
    let ended = Fifo::new(mesh.root().join("again"));
    terminal.types("$g -- cat > typed &").await;
    terminal.types("fg").await;
    terminal.types("hello").await;
    terminal.keys.write_all(b"\x04").await.unwrap();
    terminal.types("echo > again").await;
    ended.written().await;
    assert_eq!(std::fs::read_to_string(mesh.root().join("typed")).unwrap(), "hello\n");
    terminal.close().await;
    mesh.stop().await.unwrap();
}

/// Before the fix, the daemon was killed by SIGHUP, and the other nodes showed it as `down`.
#[deadline::test]
async fn a_daemon_whose_terminal_is_closed_says_goodbye() {
    let (mesh, _go) = place().await;
    let alpha = &mesh.nodes[0];
    let ticket = alpha.output(&["invite"]).await.unwrap();
    let beta = Node::new(&crate::support::program(), mesh.root(), "beta", &[]);
    let mut terminal = Terminal::open(&beta, mesh.root()).await;
    let options = "--name beta --gpus none --no-mdns --listen /ip4/127.0.0.1/tcp/0";
    let ticket = ticket.trim();
    let ready = Fifo::new(mesh.root().join("ready"));
    terminal.types(&format!("${{g% run *}} up {options} --join {ticket} > ready")).await;
    ready.written().await;
    let state = |wanted: NodeStatus| {
        move |view: &View| {
            let is_so = view.nodes.iter().any(|node| node.name == "beta" && node.state == wanted);
            is_so.then_some(())
        }
    };
    alpha.until("beta serves", state(NodeStatus::Serving)).await.unwrap();
    terminal.close().await;
    alpha.until("beta has left", state(NodeStatus::Left)).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Cancels a script, which writes to `$0` when it is ready. It then ends with this exit code.
async fn ends_with(expected: i32, script: &str) {
    let (mesh, _go) = place().await;
    let alpha = &mesh.nodes[0];
    let started = Fifo::new(mesh.root().join("started"));
    let path = started.path.to_str().unwrap();
    let mut run = alpha.gpuvine(&["run", "-q", "-G0", "--", "bash", "-c", script, path]);
    let mut run = run.stdin(Stdio::null()).spawn().unwrap();
    started.written().await;
    let job = alpha.client().jobs(false).await.unwrap().remove(0).id;
    alpha.client().cancel(&job, false).await.unwrap();
    assert_eq!(timeout(PATIENCE, run.wait()).await.unwrap().unwrap().code(), Some(expected));
    mesh.stop().await.unwrap();
}

/// Before the fix, the task was killed after the grace period, because a stopped process does not
/// handle SIGTERM.
#[deadline::test]
async fn a_stopped_task_is_continued_to_end_well() {
    ends_with(7, "trap 'exit 7' TERM; echo > $0; kill -STOP $$; while :; do sleep 1; done").await;
}

#[deadline::test]
async fn ctrl_c_ends_a_script_whose_trap_for_sigterm_would_let_it_go_on() {
    let traps = "trap 'echo cleanup' TERM; echo > $0; cat ${0%/*}/go; exit 0";
    let function = "clean() { rm -f lock; }; trap clean TERM EXIT; echo > $0; cat ${0%/*}/go; true";
    for script in [traps, function, &format!("exec sh -c '{}' $0", traps.replace('\'', "\""))] {
        ends_with(130, script).await;
    }
}

/// Bash ignores SIGQUIT, as the commands in the background do.
#[deadline::test]
async fn ctrl_c_does_not_take_an_inner_bash_for_a_command_in_the_background() {
    let inner = "bash -c 'echo > $0; cat ${0%/*}/go; exit 5' $0";
    ends_with(130, &format!("trap 'echo cleanup' TERM; {inner}; exit 0")).await;
}

/// Before the fix, Python was ended by SIGTERM and could not save its work.
#[deadline::test]
async fn a_program_that_handles_only_sigint_gets_that() {
    ends_with(7, "trap 'exit 7' INT; echo > $0; while :; do sleep 1; done").await;
}

/// Before the fix, bash started the next command.
#[deadline::test]
async fn ctrl_c_ends_a_script_and_not_only_a_command_of_it() {
    // Bash handles SIGINT only once it waits, and a shell can lose that signal during `exec`. So
    // the last program reports the start, after bash has its handler.
    let script = r#"sh -c 'until grep -q "^SigCgt.*[2367abef]$" /proc/$PPID/status; do :; done
        echo > $0.line; exec cat $0.line ${0%/*}/go > $0' $0; exit 9"#;
    ends_with(130, script).await;
}

/// Before the fix, `update` printed `running` and killed the job without a question.
#[deadline::test]
async fn a_time_limit_that_has_passed_is_confirmed_or_announced() {
    let (mesh, _go) = place().await;
    let alpha = &mesh.nodes[0];
    let old = Fifo::new(mesh.root().join("old"));
    let script = format!("sleep 2; echo > {}; sleep 1000", old.path.display());
    let submit = ["submit", "--no-upload", "-G0", "--name=long", "--", "sh", "-c", &script];
    alpha.output(&submit).await.unwrap();
    old.written().await;

    let shown = in_terminal(alpha, mesh.root(), "update long --time 1s || true", "n\n").await;
    assert!(shown.contains("no job was changed"), "{shown}");
    let job = alpha.client().jobs(false).await.unwrap().remove(0);
    assert_eq!((job.state, job.details.time_limit_secs), (JobStatus::Running, None));

    let printed = alpha.output(&["update", "long", "--time", "1h"]).await.unwrap();
    assert_eq!(printed, format!("{} running\n", job.id));
    let printed = alpha.output(&["update", "long", "--time", "1s"]).await.unwrap();
    assert!(printed.starts_with(&format!("{} ends now: it has run for ", job.id)), "{printed}");
    assert_eq!(until_job(alpha, JobStatus::Failed).await, Some(124));
    mesh.stop().await.unwrap();
}
