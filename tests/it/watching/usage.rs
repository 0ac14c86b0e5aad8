//! `gpuvine usage`, the summary at the end of a job, and `gpuvine events`.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, PATIENCE, share_with_tasks};
use fake_nvml::{Gpu, Scenario};
use gpuvine::api::history::{Usage, UsageRow};
use serde_json::Value;
use test_support::leftovers::end_leftovers;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader, Lines};

use crate::support::{Fifo, all_free, code, gpuvine, mesh, mesh_of_users, program, text};

/// A lease begins before its task can read the clock, and ends after that. In seconds for each GPU.
const START_AND_END: f64 = 1.5;

/// A task that notes its own start and end, and runs until the test lets it end.
struct Task {
    name: &'static str,
    gpus: u32,
    folder: PathBuf,
    progress: Fifo,
}

impl Task {
    /// Submits it on `home` for the node `executor`, and waits until it runs.
    async fn start(home: &Node, root: &Path, name: &'static str, gpus: u32) -> Self {
        let folder = root.join(name);
        std::fs::create_dir(&folder).unwrap();
        share_with_tasks(&folder).unwrap();
        let progress = Fifo::new(folder.join("progress"));
        let script = format!(
            "cd {}; date +%s.%N | tee times; echo > progress; \
             until [ -e end ]; do sleep 0.05; done; date +%s.%N | tee -a times; echo > progress",
            folder.display()
        );
        let count = gpus.to_string();
        let options = ["submit", "--no-upload", "--node", "executor", "--gpus", &count];
        let line = [&options[..], &["--name", name, "--", "sh", "-c", &script]].concat();
        home.output(&line).await.unwrap();
        progress.taken().await;
        Self { name, gpus, folder, progress }
    }

    async fn end(&self) {
        std::fs::write(self.folder.join("end"), "").unwrap();
        self.progress.taken().await;
    }

    /// The seconds for each GPU that the task has measured.
    fn gpu_secs(&self) -> f64 {
        let times = std::fs::read_to_string(self.folder.join("times")).unwrap();
        let times: Vec<f64> = times.lines().map(|time| time.parse().unwrap()).collect();
        (times[1] - times[0]) * f64::from(self.gpus)
    }
}

async fn usage(node: &Node, options: &[&str]) -> Usage {
    let json = node.output(&[&["usage", "--json"], options].concat()).await.unwrap();
    serde_json::from_str(&json).unwrap()
}

fn assert_is_sum(row: &UsageRow, tasks: &[&Task]) {
    let measured: f64 = tasks.iter().map(|task| task.gpu_secs()).sum();
    let margin: f64 = tasks.iter().map(|task| START_AND_END * f64::from(task.gpus)).sum();
    assert!((row.gpu_secs - measured).abs() <= margin, "the tasks measured {measured}: {row:?}");
    assert_eq!(row.starts, tasks.len() as u64, "{row:?}");
}

/// Lets time pass that a wrong sum would lack or have too much: a job without GPUs takes it.
async fn let_time_pass(node: &Node) {
    let line = ["run", "--gpus", "0", "--node", &node.name, "--", "sleep", "4"];
    node.output(&line).await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn usage_is_what_the_tasks_measured_across_a_restart_and_a_lost_home() {
    let mut mesh = mesh_of_users(&[
        ("desk", "alice", "cpu"),
        ("executor", "carol", "sim:4xA100-80G"),
        ("doomed", "bob", "cpu"),
    ])
    .await;
    let root = mesh.root().to_owned();
    let survives = Task::start(&mesh.nodes[0], &root, "survives", 2).await;
    let unseen = Task::start(&mesh.nodes[0], &root, "unseen", 1).await;
    let orphan = Task::start(&mesh.nodes[2], &root, "orphan", 1).await;
    let_time_pass(&mesh.nodes[0]).await;

    mesh.nodes[1].kill().await.unwrap();
    let told = text(&gpuvine(&mesh.nodes[0], &["usage"], b"").await.stderr);
    assert!(told.contains("some GPU time may be missing: executor "), "{told}");
    let_time_pass(&mesh.nodes[0]).await;
    unseen.end().await;
    let_time_pass(&mesh.nodes[0]).await;
    mesh.nodes[1].start(None).await.unwrap();
    mesh.settle().await.unwrap();

    mesh.nodes[2].kill().await.unwrap();
    std::fs::remove_dir_all(&mesh.nodes[2].dir).unwrap();
    let_time_pass(&mesh.nodes[0]).await;
    orphan.end().await;
    survives.end().await;
    mesh.nodes[1].until("all GPUs are free", all_free).await.unwrap();
    let_time_pass(&mesh.nodes[0]).await;

    let desk = &mesh.nodes[0];
    let jobs = usage(desk, &["--by", "job"]).await.rows;
    assert_eq!(jobs.len(), 3, "{jobs:?}");
    for task in [&survives, &unseen, &orphan] {
        let row = jobs.iter().find(|row| row.name.as_deref() == Some(task.name));
        assert_is_sum(row.unwrap_or_else(|| panic!("{}: {jobs:?}", task.name)), &[task]);
    }
    let users = usage(desk, &[]).await.rows;
    assert_eq!(users.iter().map(|row| &row.key).collect::<Vec<_>>(), ["alice", "bob"]);
    assert_is_sum(&users[0], &[&survives, &unseen]);
    assert_is_sum(&users[1], &[&orphan]);
    for (by, key) in [("node", "executor"), ("model", "A100")] {
        let rows = usage(desk, &["--by", by, "--user", "bob"]).await.rows;
        assert!(rows.len() == 1 && rows[0].key.contains(key), "{rows:?}");
        assert_is_sum(&rows[0], &[&orphan]);
    }
    let mut all = UsageRow::default();
    usage(desk, &["--by", "day"]).await.rows.iter().for_each(|day| all.add(day));
    assert_is_sum(&all, &[&survives, &unseen, &orphan]);
    assert_eq!(usage(desk, &["--since", "2h", "--until", "1h"]).await.rows, []);
    let table = desk.output(&["usage"]).await.unwrap();
    let first: Vec<_> = table.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(first, ["USER", "alice", "bob", "(total)"], "{table}");
    let table = desk.output(&["usage", "--by", "model"]).await.unwrap();
    assert!(table.contains("\nsimulated A100"), "{table}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_lost_task_keeps_its_time_through_restarts_and_without_the_gpus() {
    let mut mesh = mesh(&[("desk", "cpu"), ("executor", "sim:1xA100-80G"), ("other", "cpu")]).await;
    let root = mesh.root().to_owned();
    // A node forgets a task only after its home has taken the outcome.
    let run = ["submit", "--no-upload", "--gpus", "1", "--", "sleep", "600"];
    let job = mesh.nodes[0].output(&run).await.unwrap();
    let_time_pass(&mesh.nodes[2]).await;
    for home in [0, 2] {
        mesh.nodes[home].kill().await.unwrap();
    }
    let executor = &mut mesh.nodes[1];
    executor.kill().await.unwrap();
    end_leftovers(&executor.dir);
    let mut figures = Vec::new();
    for gpus in ["sim:1xA100-80G", "sim:1xA100-80G", "none"] {
        *executor = Node::new(&program(), &root, "executor", &["--gpus", gpus]);
        executor.start(None).await.unwrap();
        executor.until("the task is lost", all_free).await.unwrap();
        let rows = usage(executor, &["--by", "job"]).await.rows;
        assert!(rows.len() == 1 && rows[0].key == job.trim(), "with {gpus}: {rows:?}");
        figures.push(rows[0].gpu_secs);
        executor.leave().await.unwrap();
    }
    assert_eq!(figures, [figures[0]; 3]);
}

#[deadline::test]
#[ignore = "slow"]
async fn idle_gpus_are_counted_and_named_at_the_end_of_a_job() {
    let gpu = |uuid, utilization| Gpu { utilization, ..Gpu::new(uuid) };
    let scenario = Scenario::new([
        Gpu { name: "Busy".into(), ..gpu("GPU-a", 80) },
        Gpu { name: "Lazy".into(), ..gpu("GPU-b", 0) },
        gpu("GPU-c", 0),
    ]);
    let (mesh, _driver) = crate::nodes::nvml::mesh(&scenario, &program()).await;
    let alpha = &mesh.nodes[0];
    let run = async |options: &[&str], seconds| {
        let line = [&["run"], options, &["--", "sleep", seconds]].concat();
        let output = gpuvine(alpha, &line, b"").await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        text(&output.stderr)
    };
    let submit = ["submit", "--no-upload", "--gpu-model", "Lazy", "--name", "lazy"];
    alpha.output(&[&submit[..], &["--", "sleep", "21"]].concat()).await.unwrap();
    let (busy, lazy, quiet) = tokio::join!(
        run(&["--gpu-model", "Busy", "--name", "busy"], "21"),
        async { text(&gpuvine(alpha, &["attach", "lazy"], b"").await.stderr) },
        run(&["--gpu-model", "A100", "--quiet"], "21"),
    );
    assert!(busy.contains(": 80% utilization, idle 0% of the time, peak memory "), "{busy}");
    assert!(lazy.contains(": mostly idle (100% of the time), 0% utilization"), "{lazy}");
    assert_eq!(quiet, "");
    let waited = text(&gpuvine(alpha, &["wait", "lazy"], b"").await.stderr);
    assert!(waited.contains("GPU use of job ") && waited.contains("mostly idle"), "{waited}");
    assert_eq!(text(&gpuvine(alpha, &["wait", "-q", "lazy"], b"").await.stderr), "");

    let row = usage(alpha, &[]).await.rows.remove(0);
    let (idle, utilization) = (row.idle_share().unwrap(), row.utilization().unwrap());
    assert!((0.55..0.78).contains(&idle) && (0.18..0.36).contains(&utilization), "{row:?}");
    let short = run(&[], "0").await;
    assert!(!short.contains("GPU use"), "{short}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn csv_keeps_the_names_of_jobs_as_text() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    alpha.output(&["run", "--name", "=SUM(1,\"2\");@x", "--", "sleep", "1"]).await.unwrap();
    let printed = alpha.output(&["usage", "--by", "job", "--csv"]).await.unwrap();
    let mut reader = csv::Reader::from_reader(printed.as_bytes());
    let header: Vec<String> = reader.headers().unwrap().iter().map(Into::into).collect();
    assert_eq!(header[..5], ["job", "name", "user", "gpu_hours", "idle_share"]);
    let rows: Vec<csv::StringRecord> = reader.records().map(Result::unwrap).collect();
    assert_eq!((rows.len(), &rows[0][1]), (1, "'=SUM(1,\"2\");'@x"), "{printed}");
    assert!(rows[0][3].parse::<f64>().unwrap() * 3_600.0 >= 0.99, "{printed}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn wrong_filters_and_cursors_are_named() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    for (line, named) in [
        (&["usage", "--by", "colour"][..], "colour"),
        (&["usage", "--since", "soon"], "soon"),
        (&["usage", "--since", "1h", "--until", "2h"], "--since"),
        (&["usage", "--since", "2026-01-05", "--until", "2026-01-05"], "2026-01-05 00:00:00"),
        (&["usage", "--csv", "--json"], "--csv"),
        (&["events", "--type", "job_exploded"], "job_exploded"),
        (&["events", "--user", "nobody-here"], "nobody-here"),
        (&["events", "--job", "no-such-job"], "no-such-job"),
        (&["events", "--cursor", "nonsense"], "nonsense"),
        (&["events", "-f", "--cursor", "nonsense"], "nonsense"),
    ] {
        let output = gpuvine(&mesh.nodes[0], line, b"").await;
        let told = text(&output.stderr);
        assert!(code(&output) != 0 && told.contains(named), "{line:?}: {told}");
    }
    mesh.stop().await.unwrap();
}

async fn next_line(lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>) -> String {
    let line = tokio::time::timeout(PATIENCE, lines.next_line()).await;
    line.expect("a line comes").unwrap().expect("the command still runs")
}

/// The type of an event, and the name of its job.
fn kind_and_job(event: &Value) -> String {
    format!("{} {}", event["type"].as_str().unwrap(), event["job"]["name"].as_str().unwrap())
}

async fn run_job(mesh: &Mesh, name: &str, command: &str) {
    let alpha = &mesh.nodes[0];
    alpha.output(&["submit", "--no-upload", "--name", name, "--", command]).await.unwrap();
    gpuvine(alpha, &["wait", name], b"").await;
}

#[deadline::test]
#[ignore = "slow"]
async fn an_event_names_all_nodes_and_a_later_attempt() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    for (name, options, end) in [
        ("pair", ["-N", "2"], "on alpha, beta, exit code 1"),
        ("again", ["--retries", "1"], ", attempt 2, exit code 1"),
    ] {
        let line = [&["submit", "--no-upload", "--name", name], &options[..], &["--", "false"]];
        alpha.output(&line.concat()).await.unwrap();
        let mut follow = alpha.gpuvine(&["events", "-f", "--type", "job_ended"]);
        let mut follow = follow.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines();
        let mut line = String::new();
        while !line.contains(name) {
            line = next_line(&mut lines).await;
        }
        assert!(line.ends_with(end), "{line}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn events_are_followed_across_a_restart_and_none_comes_twice() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    run_job(&mesh, "first", "true").await;
    let mut follow = mesh.nodes[0].gpuvine(&["events", "-f", "--json", "--type", "job_ended"]);
    let mut follow = follow.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines();
    let mut messages = BufReader::new(follow.stderr.take().unwrap()).lines();
    let mut next = async || serde_json::from_str::<Value>(&next_line(&mut lines).await).unwrap();
    let first = next().await;
    assert_eq!(kind_and_job(&first), "job_ended first");
    run_job(&mesh, "second", "false").await;
    assert_eq!(kind_and_job(&next().await), "job_ended second");

    let (alpha, cursor) = (&mesh.nodes[0], first["cursor"].as_str().unwrap());
    let after = alpha.output(&["events", "--cursor", cursor]).await.unwrap();
    assert!(after.contains("(second)") && !after.contains("(first)"), "{after}");
    let of_job = alpha.output(&["events", "--job", "second"]).await.unwrap();
    let words: Vec<_> = of_job.lines().filter_map(|line| line.split_whitespace().nth(2)).collect();
    assert_eq!(words, ["submitted", "started", "failed"], "{of_job}");
    assert!(of_job.trim_end().ends_with("on alpha, exit code 1"), "{of_job}");

    let line = ["events", "-f", "--json", "--type", "job_ended", "--cursor", cursor];
    let mut resumer = alpha.gpuvine(&line).stdout(Stdio::piped()).spawn().unwrap();
    let mut resumed = BufReader::new(resumer.stdout.take().unwrap()).lines();
    assert!(next_line(&mut resumed).await.contains("second"));

    mesh.nodes[0].kill().await.unwrap();
    assert!(next_line(&mut messages).await.contains("waiting for it"));
    mesh.nodes[0].start(None).await.unwrap();
    assert!(next_line(&mut messages).await.contains("some events may be missing"));
    run_job(&mesh, "third", "true").await;
    assert_eq!(kind_and_job(&next().await), "job_ended third");
    assert!(next_line(&mut resumed).await.contains("third"));
    let expired = gpuvine(&mesh.nodes[0], &["events", "--cursor", cursor], b"").await;
    assert!(code(&expired) == 1 && text(&expired.stderr).contains(cursor), "{expired:?}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_time_of_a_server_counts_while_it_is_off_and_after_it_is_expelled() {
    let mut mesh = mesh(&[("home", "cpu"), ("executor", "sim:1xA100-80G")]).await;
    let task = Task::start(&mesh.nodes[0], mesh.root(), "train", 1).await;
    let_time_pass(&mesh.nodes[0]).await;
    task.end().await;
    let_time_pass(&mesh.nodes[0]).await;
    mesh.nodes[1].leave().await.unwrap();
    let home = &mesh.nodes[0];
    assert_is_sum(&usage(home, &[]).await.rows[0], &[&task]);
    home.output(&["expel", "executor"]).await.unwrap();
    assert_is_sum(&usage(home, &[]).await.rows[0], &[&task]);
    mesh.stop().await.unwrap();
}
