//! `/metrics`, with Prometheus and with the dashboard and the rules of `packaging/monitoring`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, PATIENCE, View};
use fake_nvml::{FakeNvml, Gpu, Scenario};
use gpuvine::api::JobStatus;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::support::{
    LOOPBACK, call, code, gpuvine, laptop_options, on_all_nodes, open_files, program, skipped, text,
};
use crate::watching::notify::Server;

const METRICS: [&str; 2] = ["--metrics", "127.0.0.1:0"];

/// A name that would end a label if it were not escaped.
const NAME: &str = r#"a",user="x\n"} 7 <b>ü"#;

/// How long Prometheus may take to start and to find its targets.
const SCRAPED_WITHIN: Duration = Duration::from_secs(120);

fn monitoring(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/monitoring").join(file)
}

fn has_prometheus() -> bool {
    let has = on_all_nodes("prometheus") && on_all_nodes("promtool");
    if !has {
        skipped("a test of /metrics: it needs prometheus and promtool");
    }
    has
}

/// The exit code of promtool, and what it prints.
async fn promtool(arguments: &[&str], input: &str) -> (i32, String) {
    let output = call(Command::new("promtool").args(arguments), input.as_bytes()).await.unwrap();
    (code(&output), text(&[output.stdout, output.stderr].concat()))
}

async fn address(node: &Node) -> String {
    let url = node.client().status().await.unwrap().metrics.expect("it exports metrics");
    url.trim_start_matches("http://").trim_end_matches("/metrics").to_owned()
}

/// Sends a request, and returns all that the server says.
async fn exchange(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let mut answer = Vec::new();
    // The server may close the connection before it has read all.
    let _ = stream.write_all(request.as_bytes()).await;
    let _ = timeout(PATIENCE, stream.read_to_end(&mut answer)).await.expect("it answers");
    text(&answer)
}

async fn get(address: &str, path: &str) -> String {
    let answer = exchange(address, &format!("GET {path} HTTP/1.0\r\n\r\n")).await;
    answer.split_once("\r\n\r\n").expect("an answer").1.to_owned()
}

/// Adds a node with this GPU of NVIDIA, which has its address for metrics from `config.toml`.
async fn add_with_driver(mesh: &mut Mesh, name: &str, gpu: Gpu) -> FakeNvml {
    let node = Node::new(&program(), mesh.root(), name, &[]);
    std::fs::create_dir(&node.dir).unwrap();
    let driver = FakeNvml::new(&node.dir, &Scenario::new([gpu])).unwrap();
    let config = format!("nvml_library = {:?}\nmetrics = '127.0.0.1:0'\n", driver.library());
    std::fs::write(node.dir.join("config.toml"), config).unwrap();
    mesh.join(node).await.unwrap();
    driver
}

struct Prometheus {
    _process: Child,
    address: String,
    /// One more target, whose requests say that there are new samples.
    scrapes: Server,
}

impl Prometheus {
    async fn start(mesh: &Mesh) -> Self {
        let (scrapes, mut nodes) = (Server::start().await, Vec::new());
        for node in &mesh.nodes {
            nodes.push(address(node).await);
        }
        let job =
            |name, targets| json!({"job_name": name, "static_configs": [{"targets": targets}]});
        let config = json!({
            "global": { "scrape_interval": "2s" },
            "rule_files": [monitoring("alerts.yml")],
            "scrape_configs": [job("gpuvine", json!(nodes)), job("test", json!([scrapes.address]))],
        });
        std::fs::write(mesh.root().join("prometheus.yml"), config.to_string()).unwrap();
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=samples"]);
        command.arg("--web.listen-address=127.0.0.1:0").current_dir(mesh.root());
        let mut process = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        let address = loop {
            let line = timeout(SCRAPED_WITHIN, log.next_line()).await.unwrap().unwrap();
            let line = line.expect("Prometheus starts");
            if let Some((_, rest)) = line.split_once(r#"msg="Listening on" address="#) {
                break rest.split(' ').next().unwrap().to_owned();
            }
        };
        tokio::spawn(async move { while let Ok(Some(_)) = log.next_line().await {} });
        Self { _process: process, address, scrapes }
    }

    /// Waits until the values of a query are as wanted.
    async fn until(&mut self, query: &str, is_wanted: impl Fn(&[f64]) -> bool) {
        let path = serde_urlencoded::to_string([("query", query)]).unwrap();
        let mut last = String::new();
        let wait = async {
            loop {
                last = get(&self.address, &format!("/api/v1/query?{path}")).await;
                // It is no JSON while Prometheus starts.
                let answer: Value = serde_json::from_str(&last).unwrap_or_default();
                assert_ne!(answer["status"], "error", "{query}: {last}");
                let series = answer["data"]["result"].as_array().into_iter().flatten();
                let value = |series: &Value| series["value"][1].as_str().unwrap().parse().unwrap();
                if is_wanted(&series.map(value).collect::<Vec<f64>>()) {
                    return;
                }
                self.scrapes.next().await.answer(200);
            }
        };
        assert!(timeout(SCRAPED_WITHIN, wait).await.is_ok(), "{query}: {last}");
    }
}

/// Five nodes with six GPUs. The laptop has submitted three jobs that run, one that waits, and one
/// that is held.
async fn lab_at_work() -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    let used = Gpu { utilization: 73, used_mib: 1_000, ..Gpu::numbered(0) };
    add_with_driver(&mut mesh, "alpha", used).await;
    for (name, kind) in [
        ("beta", &["--gpus", "sim:2xH100-80G"][..]),
        ("gamma", &["--gpus", "sim:2xT4-16G"]),
        ("delta", &["--gpus", "sim:1xRTX4090-24G"]),
        ("laptop", &laptop_options()),
    ] {
        mesh.add(&program(), name, &[kind, &METRICS].concat()).await.unwrap();
    }
    mesh.settle().await.unwrap();
    let laptop = &mesh.nodes[4];
    let all_known = |view: &View| (view.status.gpus_free == 6).then_some(());
    laptop.until("all GPUs are free", all_known).await.unwrap();
    for options in [
        &["--node", "alpha", "-J", NAME][..],
        &["--node", "beta", "-G2"],
        &["--node", "delta", "--share", "--gpu-mem", "6G"],
        &["--node", "beta"],
        &["--hold"],
    ] {
        laptop.output(&[&["submit"], options, &["sleep", "1000"]].concat()).await.unwrap();
    }
    let three_run = |view: &View| {
        let running = view.jobs.iter().filter(|job| job.state == JobStatus::Running);
        (running.count() == 3).then_some(())
    };
    laptop.until("three jobs run", three_run).await.unwrap();
    mesh
}

#[deadline::test]
#[ignore = "slow"]
async fn prometheus_scrapes_five_nodes_and_answers_each_query_of_the_dashboard() {
    if !has_prometheus() {
        return;
    }
    let mesh = lab_at_work().await;
    let (laptop, mut webhook) = (&mesh.nodes[4], Server::start().await);
    let url = format!("http://{}/", webhook.address);
    laptop.output(&["submit", "-G0", "--notify", &url, "false"]).await.unwrap();
    for status in [503, 200, 404] {
        webhook.next().await.answer(status);
    }
    let mut prometheus = Prometheus::start(&mesh).await;
    let of_name = format!("gpuvine_gpu_lease{{job_name={}}}", json!(NAME));
    for (query, wanted) in [
        (r#"sum(up{job="gpuvine"})"#, 5.0),
        ("sum(gpuvine_gpu_state)", 6.0),
        (r#"sum(gpuvine_gpu_state{state="free"})"#, 2.0),
        ("sum by (user) (gpuvine_gpu_lease)", 3.25),
        (&of_name, 1.0),
        // Three holders and the laptop know each job.
        (r#"sum(gpuvine_jobs{state="running"})"#, 3.0),
        (r#"sum(gpuvine_jobs{state="waiting"})"#, 2.0),
        (r#"sum(gpuvine_jobs{state="failed"})"#, 1.0),
        ("count(gpuvine_jobs_longest_wait_seconds > 0)", 1.0),
        ("count(sum by (result) (gpuvine_notification_tries_total) == 1)", 3.0),
        ("sum(gpuvine_notifications_pending)", 0.0),
        ("sum(gpuvine_is_controller)", 1.0),
        (r#"min(gpuvine_mesh_members{state="alive"})"#, 5.0),
        (r#"DCGM_FI_DEV_GPU_UTIL{Hostname="alpha", gpu="0", device="nvidia0"}"#, 73.0),
        (r#"DCGM_FI_DEV_FB_USED{model="NVIDIA A100-SXM4-80GB"}"#, 1_000.0),
        (r#"sum(DCGM_FI_DEV_FB_FREE{Hostname="gamma"})"#, 32_768.0),
        ("sum(DCGM_FI_DEV_POWER_USAGE)", 87.0),
        ("DCGM_FI_DEV_GPU_TEMP", 41.0),
    ] {
        prometheus.until(query, |values| values == [wanted]).await;
    }
    let dashboard = std::fs::read(monitoring("dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_slice(&dashboard).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            // With that fallback, a wrong name would return data, too.
            let query = target["expr"].as_str().unwrap().replace(" or vector(0)", "");
            prometheus.until(&query.replace("$node", ".*"), |values| !values.is_empty()).await;
        }
    }
    let rules = std::fs::read_to_string(monitoring("alerts.yml")).unwrap();
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for metric in words.filter(|word| word.starts_with("gpuvine_") || word.starts_with("DCGM_")) {
        prometheus.until(metric, |values| !values.is_empty()).await;
    }
    for node in &mesh.nodes {
        let metrics = get(&address(node).await, "/metrics").await;
        assert_eq!(promtool(&["check", "metrics"], &metrics).await, (0, String::new()));
    }
}

#[deadline::test]
async fn promtool_accepts_the_rules_and_each_alert_fires_in_its_test() {
    if !has_prometheus() {
        return;
    }
    for (command, file) in [("check", "alerts.yml"), ("test", "alerts-test.yml")] {
        let path = monitoring(file);
        let (exit, said) = promtool(&[command, "rules", path.to_str().unwrap()], "").await;
        assert!(exit == 0 && said.contains("SUCCESS"), "{said}");
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_scrape_is_answered_while_the_driver_hangs() {
    let mut mesh = Mesh::empty().unwrap();
    let driver = add_with_driver(&mut mesh, "alpha", Gpu::numbered(0)).await;
    let alpha = &mesh.nodes[0];
    alpha.until("it has read its GPU", |view| view.gpus.first().map(drop)).await.unwrap();
    let address = address(alpha).await;
    // The daemon pauses between two scrapes.
    let until = async |line: &str| loop {
        let metrics = get(&address, "/metrics").await;
        if metrics.contains(line) {
            return metrics;
        }
    };
    let before = until(r#"gpuvine_gpu_driver_up{Hostname="alpha"} 1"#);
    assert!(timeout(PATIENCE, before).await.unwrap().contains("DCGM_FI_DEV_GPU_UTIL{"));

    // The fake driver reads its scenario for each call, and nobody writes to this pipe.
    let pipe = mesh.root().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().await.unwrap().success());
    std::fs::rename(pipe, driver.library().with_file_name("nvml.json")).unwrap();
    let after = timeout(SCRAPED_WITHIN, until(r#"state="broken""#)).await.unwrap();
    let after = [after, get(&address, "/metrics").await];
    assert!(after[1].contains(r#"gpuvine_gpu_driver_up{Hostname="alpha"} 0"#), "{after:?}");
    assert!(!after[1].contains("DCGM_"), "{after:?}");
}

#[deadline::test]
#[ignore = "slow"]
async fn idle_and_wrong_clients_keep_no_scrape_out() {
    let mut mesh = Mesh::empty().unwrap();
    mesh.add(&program(), "alpha", &[&laptop_options()[..], &METRICS].concat()).await.unwrap();
    let alpha = &mesh.nodes[0];
    let address = address(alpha).await;
    let status = alpha.output(&["status"]).await.unwrap();
    assert!(status.contains(&format!("metrics     http://{address}/metrics\n")), "{status}");
    let files = || open_files(alpha);
    let (before, mut idle) = (files(), Vec::new());
    for _ in 0..300 {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(b"GET /metr").await.unwrap();
        idle.push(stream);
    }
    assert!(get(&address, "/metrics").await.contains("gpuvine_node_info{"));
    assert!(files() < before + 150, "{} open files, {before} before", files());
    for (request, status) in [
        ("GET /v1/jobs HTTP/1.1\r\n\r\n", "404"),
        ("POST /metrics HTTP/1.1\r\n\r\n", "405"),
        ("hello\r\n\r\n", "400"),
    ] {
        let answer = exchange(&address, request).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
    }
    let long = format!("GET /metrics HTTP/1.1\r\nCookie: {}\r\n\r\n", "x".repeat(100_000));
    assert!(!exchange(&address, &long).await.contains("gpuvine_"));
    // The newest of them is closed only by the time limit.
    let mut rest = Vec::new();
    let _ = timeout(PATIENCE, idle[299].read_to_end(&mut rest)).await.expect("it is closed");
}

#[deadline::test]
async fn metrics_are_off_by_default_and_a_wrong_address_is_named() {
    let mut mesh = Mesh::empty().unwrap();
    mesh.add(&program(), "alpha", &laptop_options()).await.unwrap();
    let alpha = &mut mesh.nodes[0];
    assert_eq!(alpha.client().status().await.unwrap().metrics, None);
    alpha.leave().await.unwrap();
    let up = ["up", "--no-mdns", "--listen", LOOPBACK, "--metrics", "9400"];
    let output = gpuvine(alpha, &[&up[..], &laptop_options()].concat(), b"").await;
    let said = text(&output.stderr);
    assert!(
        code(&output) != 0 && said.contains("`9400` is not an IP address with a port"),
        "{said}"
    );
}

#[deadline::test]
async fn a_node_starts_although_its_address_for_metrics_is_in_use() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap().to_string();
    let mut mesh = Mesh::empty().unwrap();
    mesh.add(&program(), "alpha", &["--gpus", "none", "--metrics", &taken]).await.unwrap();
    let notes = mesh.nodes[0].client().status().await.unwrap().notes.concat();
    assert!(notes.contains(&format!("could not serve metrics on {taken}")), "{notes}");
}
