//! `gpuvine top` in tmux, with real daemons.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, PATIENCE, View};
use fake_nvml::{Gpu, Scenario};
use gpuvine::api::JobStatus;
use gpuvine::api::mesh::MeshView;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{mesh, mesh_of_users, on_all_nodes, program, skipped, text};

/// Whether the terminal is on its alternate screen, shows the cursor, and wraps lines.
const MODES: &str = "#{alternate_on} #{cursor_flag} #{wrap_flag}";

const PROMPT: &str = "prompt>";

/// Writes as tqdm does: two bars on stderr, which it clears for each line on stdout. The same
/// script is in `tests/e2e/web/test_logs.py`.
const NESTED_BARS: &str = r"seq -f 'warning %g.' 30 >&2
for n in 1 2; do
  printf '\r          \r\n\r         \r\033[A' >&2
  echo epoch $n loss
  printf '\repochs %s/2\n\rsteps %s/9\033[A' $n $n >&2
done
echo DONE";

/// A tmux server of its own, with one shell in which the user types `gpuvine top`.
struct Tmux {
    socket: PathBuf,
    /// Not that of the mesh: the socket is needed to end the server after the mesh has stopped.
    _folder: tempfile::TempDir,
}

impl Tmux {
    /// `None` if tmux is missing.
    async fn open(mesh: &Mesh, variables: &str) -> Option<Self> {
        if !on_all_nodes("tmux") {
            skipped("top in a terminal: tmux is not installed");
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let tmux = Self { socket: folder.path().join("tmux"), _folder: folder };
        let shell = format!("PS1='{PROMPT} ' HISTFILE= {variables} exec bash --norc --noprofile");
        tmux.run(&["new-session", "-d", "-x", "120", "-y", "40", &shell]);
        tmux.sees(&[PROMPT]).await;
        tmux.start(&mesh.nodes[0], mesh).await;
        Some(tmux)
    }

    /// Starts `top`, and writes its process id to the file `pid`.
    async fn start(&self, node: &Node, mesh: &Mesh) {
        let (pid, program) = (mesh.root().join("pid"), program().path);
        let top = format!("{} --dir {} top", program.display(), node.dir.display());
        self.types(&format!("clear; sh -c 'echo $$ > {}; exec {top}'\n", pid.display()));
        self.sees(&["q quit"]).await;
    }

    fn run(&self, arguments: &[&str]) -> String {
        let mut tmux = Command::new("tmux");
        tmux.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        tmux.env("LANG", "C.UTF-8").args(["-u", "-f", "/dev/null", "-S"]).arg(&self.socket);
        let output = tmux.args(arguments).output().unwrap();
        assert!(output.status.success(), "tmux {arguments:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    fn types(&self, letters: &str) {
        self.run(&["send-keys", "-l", letters]);
    }

    fn presses(&self, key: &str) {
        self.run(&["send-keys", key]);
    }

    fn resize(&self, columns: u16, lines: u16) {
        self.run(&["resize-window", "-x", &columns.to_string(), "-y", &lines.to_string()]);
    }

    fn with_colors(&self) -> String {
        self.run(&["capture-pane", "-p", "-e"])
    }

    fn tells(&self, format: &str) -> String {
        self.run(&["display-message", "-p", format]).trim().to_owned()
    }

    /// Waits until the screen is as wanted, and returns it.
    async fn until(&self, what: &str, wanted: impl Fn(&str) -> bool) -> String {
        let (mut ticks, mut screen) = (tokio::time::interval(Duration::from_millis(50)), None);
        let looking = async {
            while !screen.as_deref().is_some_and(&wanted) {
                ticks.tick().await;
                screen = Some(self.run(&["capture-pane", "-p"]));
            }
        };
        let is_seen = tokio::time::timeout(PATIENCE, looking).await.is_ok();
        let screen = screen.unwrap_or_default();
        assert!(is_seen, "never on the screen: {what}\n{screen}");
        screen
    }

    async fn sees(&self, texts: &[&str]) -> String {
        let has_all = |screen: &str| texts.iter().all(|text| screen.contains(text));
        self.until(&format!("{texts:?}"), has_all).await
    }

    /// Waits for one line with all these texts.
    async fn sees_line(&self, texts: &[&str]) -> String {
        let has_all = |line: &str| texts.iter().all(|text| line.contains(text));
        self.until(&format!("a line with {texts:?}"), |screen| screen.lines().any(has_all)).await
    }

    /// Checks that the user's shell has a terminal as before, and returns the last exit code.
    async fn is_restored(&self) -> String {
        self.until("the prompt", |screen| screen.trim_end().ends_with(PROMPT)).await;
        assert_eq!(self.tells(MODES), "0 1 1");
        self.types(
            "code=$?; clear; echo \"code=$code=\" $(stty -a | grep -o '.icanon') ok$((1+1))\n",
        );
        let screen = self.sees(&["ok2"]).await;
        assert!(screen.contains("= icanon"), "{screen}");
        screen.split('=').nth(1).unwrap().to_owned()
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        let _ = Command::new("tmux").arg("-S").arg(&self.socket).arg("kill-server").output();
    }
}

async fn submit(node: &Node, name: &str, options: &[&str], script: &str) {
    let start = ["submit", "--no-upload", "--name", name];
    node.output(&[&start, options, &["--", "sh", "-c", script]].concat()).await.unwrap();
}

async fn is_in_state(node: &Node, name: &str, state: JobStatus) {
    let is_so = |view: &View| {
        view.jobs.iter().any(|job| job.name == name && job.state == state).then_some(())
    };
    node.until(&format!("{name} is {state}"), is_so).await.unwrap();
}

fn pid_of_top(mesh: &Mesh) -> Pid {
    let pid = std::fs::read_to_string(mesh.root().join("pid")).unwrap();
    Pid::from_raw(pid.trim().parse().unwrap()).unwrap()
}

#[deadline::test]
#[ignore = "slow"]
async fn gpus_and_the_queue_are_shown_at_every_size_and_can_be_filtered() {
    let mut mesh = Mesh::empty().unwrap();
    let busy = Gpu { utilization: 73, ..Gpu::new("GPU-a") };
    let _driver = mesh.add_with_driver(&program(), "alpha", &Scenario::new([busy])).await.unwrap();
    mesh.add(&program(), "beta", &["--gpus", "sim:2xT4-16G"]).await.unwrap();
    mesh.settle().await.unwrap();
    let Some(tmux) = Tmux::open(&mesh, "").await else { return };
    tmux.sees(&["3 of 3 GPUs free", "alpha", "beta", "no job waits"]).await;

    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    submit(alpha, "llama", &["--node", "alpha", "--time", "2h"], "sleep 1000").await;
    tmux.sees_line(&["■", "73%", "/80G", "llama"]).await;
    submit(beta, "patient", &["--node", "alpha"], "true").await;
    tmux.sees_line(&["1 patient", "in 1h5"]).await;
    tmux.sees(&["2 of 3 GPUs free", "QUEUE 1", "RUNNING 1"]).await;
    assert!(tmux.with_colors().contains("\x1b[38;5;"));

    tmux.resize(250, 70);
    tmux.sees_line(&["GPUS", "MEMORY", "QUEUE 1"]).await;
    // No size may end the program.
    for (columns, lines) in [(1, 1), (7, 3), (150, 2), (20, 30)] {
        tmux.resize(columns, lines);
        tmux.types("?");
        tmux.types("x");
    }
    tmux.resize(40, 10);
    let is_small = |screen: &str| screen.contains("q quit") && !screen.contains("QUEUE");
    tmux.until("only the GPUs", |screen| is_small(screen) && screen.contains("llama")).await;
    tmux.presses("Tab");
    tmux.sees(&["QUEUE 1", "patient"]).await;
    tmux.presses("BTab");
    tmux.resize(120, 40);

    tmux.types("/t4 FREE\r");
    let is_filtered = |screen: &str| !screen.contains("alpha") && !screen.contains("llama");
    tmux.until("only beta", |screen| screen.contains("2× simulated T4") && is_filtered(screen))
        .await;
    tmux.presses("Escape");
    tmux.sees(&["llama", "patient"]).await;
    tmux.types("v");
    tmux.sees_line(&["beta", "○ ○", "2 free"]).await;
    tmux.types("?");
    tmux.sees(&["shell in the job"]).await;
    tmux.types("qq");
    assert_eq!(tmux.is_restored().await, "0");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_is_opened_read_entered_and_cancelled() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let script = r"seq -f 'line-%g.' 200; printf '\033]2;hijacked\007\033[?1000h\033[31mred\033[0m\n'
                   printf 'epoch 10%%\repoch 99%%'; sleep 1000";
    submit(alpha, "llama", &[], script).await;
    let Some(tmux) = Tmux::open(&mesh, "").await else { return };
    tmux.sees_line(&["/80G", "llama"]).await;
    tmux.presses("Enter");
    tmux.sees(&["running for", "CPUS", "LOG", "epoch 99%"]).await;

    tmux.types("l");
    let screen = tmux.sees(&["line-170.", "epoch 99%"]).await;
    assert!(!screen.contains("epoch 10%") && !screen.contains("hijacked"), "{screen}");
    let colored = tmux.with_colors();
    assert!(colored.contains("[38;5;1mred") || colored.contains("[31mred"), "{colored:?}");
    assert!(!tmux.tells("#{pane_title}").contains("hijacked"));
    assert_eq!(tmux.tells("#{mouse_any_flag}"), "0");
    tmux.types("g");
    tmux.sees(&["line-1.", "G follows"]).await;
    tmux.types("G");
    tmux.resize(60, 12);
    tmux.until("the end", |it| it.contains("epoch 99%") && it.contains("esc back")).await;
    tmux.resize(120, 40);

    tmux.types("s");
    tmux.sees(&["`exit` returns to top"]).await;
    // If the new size arrives late, the shell redraws its long prompt over the lines above it.
    tmux.types("echo \"in $SLURM_JOB_NAME\"; echo; echo\r");
    tmux.sees(&["in llama"]).await;
    tmux.types("exit\r");
    tmux.sees(&["epoch 99%", "esc back"]).await;

    // Neither a `y` that was pasted with the `c`, nor another answer cancels the job.
    tmux.types("cy");
    tmux.sees_line(&["cancel job", "(llama)", "[y/N]"]).await;
    tmux.types("n");
    tmux.sees(&["esc back"]).await;
    assert_eq!(alpha.client().job("llama").await.unwrap().state, JobStatus::Running);
    tmux.types("c");
    tmux.sees(&["[y/N]"]).await;
    tmux.types("y");
    is_in_state(alpha, "llama", JobStatus::Cancelled).await;
    tmux.sees(&["llama  cancelled", "LOG: end of the output"]).await;
    tmux.types("s");
    tmux.sees_line(&["no shell", "only running jobs"]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn both_streams_are_in_one_pane_and_bars_erase_no_line_of_stdout() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    submit(alpha, "bars", &[], NESTED_BARS).await;
    is_in_state(alpha, "bars", JobStatus::Succeeded).await;
    let Some(tmux) = Tmux::open(&mesh, "").await else { return };
    tmux.sees(&["ENDED 1"]).await;
    // No GPU matches, so the focus goes to the list that has the job.
    tmux.types("/bars\r");
    tmux.sees(&["l log"]).await;
    tmux.types("l");
    let screen = tmux.sees(&["end of the output", "DONE"]).await;
    let has_line = |wanted: &str| screen.lines().filter(|line| line.trim() == wanted).count() == 1;
    let lines = ["warning 30.", "epoch 1 loss", "epoch 2 loss", "epochs 2/2", "steps 2/9"];
    assert!(lines.into_iter().all(has_line) && !screen.contains("1/"), "{screen}");
    assert!(screen.find("warning 1.") < screen.find("warning 30."), "{screen}");
    for (columns, lines) in [(1, 1), (7, 4), (30, 5), (120, 40)] {
        tmux.resize(columns, lines);
        tmux.types("j");
    }
    tmux.types("/g 17\r");
    tmux.until("one line", |it| it.contains("warning 17.") && !it.contains("warning 16.")).await;
    tmux.types("q");
    tmux.presses("Escape");
    tmux.sees(&["/80G", "v fold"]).await;
    // The queue and the running jobs are empty.
    tmux.presses("Tab");
    tmux.sees(&["▌bars"]).await;
    tmux.presses("BTab");
    tmux.sees(&["v fold"]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn bars_of_80_columns_are_redrawn_and_a_missing_start_is_named() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let bars = r"for n in $(seq 1500); do printf '\r\033[Atrain%75s\neval%76s' $n $n; done";
    submit(&mesh.nodes[0], "wide", &[], &format!("seq 1500; {bars}")).await;
    is_in_state(&mesh.nodes[0], "wide", JobStatus::Succeeded).await;
    let Some(tmux) = Tmux::open(&mesh, "").await else { return };
    tmux.sees(&["ENDED 1"]).await;
    tmux.types("/wide\r");
    tmux.sees(&["l log"]).await;
    tmux.types("l");
    tmux.sees(&["end of the output; the start is in `gpuvine logs`"]).await;
    tmux.resize(80, 24);
    let bars = format!("\ntrain{0:75}\neval{0:76}\n", 1500);
    let is_redrawn = |screen: &str| screen.contains(&bars) && screen.matches("train").count() == 1;
    tmux.until("both bars once", is_redrawn).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn each_rank_and_each_element_has_its_own_log() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    submit(alpha, "pair", &["-N", "2"], "echo is-$SLURM_NODEID").await;
    submit(alpha, "sweep", &["--array", "3,7"], "echo is-$SLURM_ARRAY_TASK_ID >&2").await;
    let Some(tmux) = Tmux::open(&mesh, "").await else { return };
    for (name, kind, [first, second]) in [("pair", "rank", [0, 1]), ("sweep", "element", [3, 7])] {
        is_in_state(alpha, name, JobStatus::Succeeded).await;
        // Ctrl-U clears the filter.
        tmux.types(&format!("/\x15{name}\r"));
        tmux.sees(&["ENDED 1", &format!("▌{name}")]).await;
        tmux.types("l");
        for index in [first, second, first] {
            let (title, line) = (format!("LOG of {kind} {index}"), format!("is-{index}"));
            let screen = tmux.sees(&[&title, &line, "end of the output"]).await;
            assert_eq!(screen.matches("is-").count(), 1, "{screen}");
            tmux.presses("Tab");
        }
        tmux.types("q");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_failed_element_is_found_read_and_repeated() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let script = "[ $SLURM_ARRAY_TASK_ID = 0 ] || { echo KeyError: $((6 * 7)) >&2; exit 1; }";
    submit(alpha, "sweep", &["--array", "0-1"], script).await;
    is_in_state(alpha, "sweep", JobStatus::Failed).await;
    let history = format!("XDG_STATE_HOME={}", alpha.dir.with_extension("user").display());
    let Some(tmux) = Tmux::open(&mesh, &history).await else { return };
    tmux.sees_line(&["sweep", "KeyError: 42"]).await;
    tmux.types("/sweep\r");
    tmux.sees(&["▌sweep"]).await;
    tmux.presses("Enter");
    tmux.sees(&["LOG of element 1"]).await;
    tmux.types("e");
    tmux.sees_line(&["1", "failed", "alpha", "KeyError: 42"]).await;
    tmux.types("r");
    tmux.sees_line(&[".1", "[y/N]"]).await;
    tmux.types("y");
    let is_repeated = |view: &View| (view.jobs.len() == 2).then_some(());
    alpha.until("the element is repeated", is_repeated).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_held_job_is_released_and_its_processes_are_listed() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    submit(&mesh.nodes[0], "held", &["--hold"], "exec tail -f /dev/null").await;
    let Some(tmux) = Tmux::open(&mesh, "").await else { return };
    tmux.types("/held\r");
    tmux.sees(&["QUEUE 1", "l log"]).await;
    tmux.presses("Enter");
    tmux.types("pH");
    tmux.sees(&["[y/N]"]).await;
    tmux.types("y");
    is_in_state(&mesh.nodes[0], "held", JobStatus::Running).await;
    tmux.sees_line(&["tail ", "%", "iB"]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_time_in_a_reason_is_local() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    submit(&mesh.nodes[0], "later", &["--begin", "2099-01-01T23:00:00Z"], "true").await;
    let Some(tmux) = Tmux::open(&mesh, "TZ=JST-9").await else { return };
    tmux.sees(&["before 2099-01-02 08:00"]).await;
    tmux.types("\t\r");
    tmux.sees_line(&["why", "before 2099-01-02 08:00"]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_job_of_another_user_is_shown_but_not_read_entered_or_cancelled() {
    let users =
        [("alpha", "alice", "cpu"), ("beta", "bob", "sim:1xT4-16G"), ("desk", "chen", "cpu")];
    let mut mesh = mesh_of_users(&users).await;
    // The founder is an admin.
    mesh.nodes.swap(0, 2);
    submit(&mesh.nodes[1], "private", &[], "echo secret; sleep 1000").await;
    let Some(tmux) = Tmux::open(&mesh, "").await else { return };
    tmux.sees_line(&["/16G", "private", "bob"]).await;
    tmux.presses("Enter");
    let screen = tmux.sees(&["running for", "only bob can read the output"]).await;
    assert!(!screen.contains("secret"), "{screen}");
    tmux.types("s");
    tmux.sees_line(&["no shell", "belongs to bob"]).await;
    tmux.types("c");
    tmux.sees(&["of bob? [y/N]"]).await;
    tmux.types("y");
    tmux.sees_line(&["cannot cancel", "belongs to bob"]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_killed_node_and_a_daemon_that_hangs_or_restarts_do_not_block_the_view() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:1xT4-16G")]).await;
    let Some(tmux) = Tmux::open(&mesh, "").await else { return };
    tmux.sees_line(&["/16G", "free"]).await;
    mesh.nodes[1].kill().await.unwrap();
    tmux.sees_line(&["beta", "does not answer; values are", "s old"]).await;

    mesh.nodes[0].signal(Signal::STOP).unwrap();
    tmux.types("/alpha\r?");
    tmux.sees(&["shell in the job"]).await;
    tmux.types("x");
    tmux.sees(&["the daemon does not answer; values are", "/alpha", "/80G"]).await;

    mesh.nodes[0].kill().await.unwrap();
    mesh.nodes[0].start(None).await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    mesh.settle().await.unwrap();
    submit(&mesh.nodes[0], "later", &["--node", "alpha"], "sleep 1000").await;
    tmux.sees(&["1 of 2 GPUs free", "later", "RUNNING 1"]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_terminal_is_restored_after_ctrl_z_and_signals() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let Some(tmux) = Tmux::open(&mesh, "NO_COLOR=1").await else { return };
    assert_eq!(tmux.tells(MODES), "1 0 0");
    assert!(!tmux.with_colors().contains("\x1b[38;"));
    tmux.presses("C-z");
    tmux.is_restored().await;
    tmux.types("fg\n");
    tmux.sees(&["1 of 1 GPU free", "q quit"]).await;
    tmux.presses("C-c");
    assert_eq!(tmux.is_restored().await, "0");
    for (signal, code) in [(Signal::TERM, "143"), (Signal::HUP, "129")] {
        tmux.start(&mesh.nodes[0], &mesh).await;
        kill_process(pid_of_top(&mesh), signal).unwrap();
        assert_eq!(tmux.is_restored().await, code);
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn without_a_terminal_one_picture_is_printed() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:2xL40-48G")]).await;
    let alpha = &mesh.nodes[0];
    submit(alpha, "llama", &["--node", "alpha"], "sleep 1000").await;
    is_in_state(alpha, "llama", JobStatus::Running).await;
    submit(alpha, "patient", &["--hold"], "true").await;
    let picture = alpha.output(&["top"]).await.unwrap();
    for part in ["2 of 3 GPUs free", "llama", "QUEUE 1", "patient", "held by its user"] {
        assert!(picture.contains(part), "{part}:\n{picture}");
    }
    assert!(!picture.contains('\x1b'), "{picture:?}");
    // No id of a job or a node can contain this model's name.
    for (words, gpus) in [(&[][..], [1, 2].as_slice()), (&["l40"], &[2])] {
        let json = alpha.output(&[&["top", "--json"], words].concat()).await.unwrap();
        let view: MeshView = serde_json::from_str(&json).unwrap();
        assert_eq!(view.nodes.iter().map(|node| node.gpus.len()).collect::<Vec<_>>(), gpus);
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_page_of_a_job_names_rerun_when_the_job_fails() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    submit(alpha, "llama", &["--hold"], "exit 3").await;
    let history = format!("XDG_STATE_HOME={}", alpha.dir.with_extension("user").display());
    let Some(tmux) = Tmux::open(&mesh, &history).await else { return };
    tmux.sees(&["QUEUE 1", "llama"]).await;
    tmux.presses("Tab");
    tmux.presses("Enter");
    assert!(!tmux.sees(&["esc back", "waited"]).await.contains("gpuvine rerun"));
    let id = alpha.client().job("llama").await.unwrap().id;
    alpha.output(&["release", &id]).await.unwrap();
    tmux.sees_line(&["hint", &format!("to run it again: gpuvine rerun {id}")]).await;
    mesh.stop().await.unwrap();
}
