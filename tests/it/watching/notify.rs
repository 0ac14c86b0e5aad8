//! `--notify`: real daemons post to a web server of the test.

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, View};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use gpuvine::api::{JobStatus, JobView, NotificationStatus};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::security::between_users::{self, Talk};
use crate::security::isolation::{SOMEBODY, as_somebody};
use crate::support::{call, code, gpuvine, lacks, mesh, mesh_of_users, skipped, text};

const GPU: &str = "sim:1xA100-80G";

/// The secret part of all URLs.
const KEY: &str = "k3y-0f-ada";

/// Long enough for a takeover on a busy machine.
const POSTED_WITHIN: Duration = Duration::from_secs(120);

/// A web server whose requests wait until the test answers them.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    requests: mpsc::Receiver<Request>,
}

pub(crate) struct Request {
    path: String,
    headers: HeaderMap,
    body: String,
    reply: oneshot::Sender<Response>,
}

impl Server {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, requests) = mpsc::channel(64);
        let router = axum::Router::new().fallback(pass_on).with_state(sender);
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { address, requests }
    }

    fn url(&self) -> String {
        format!("http://{}/{KEY}", self.address)
    }

    pub(crate) async fn next(&mut self) -> Request {
        timeout(POSTED_WITHIN, self.requests.recv()).await.expect("a request comes").unwrap()
    }

    /// Accepts the next request, which has to be the JSON of this event of this job.
    async fn accept(&mut self, job: &str, event: &str) -> Value {
        let request = self.next().await;
        let (json, id) = (request.json(), format!("{job}-{event}"));
        assert_eq!((&json["id"], &json["event"]), (&json!(id), &json!(event)), "{json}");
        assert_eq!(request.header("idempotency-key"), id);
        assert_eq!(request.header("content-type"), "application/json");
        assert_eq!(request.path, format!("/{KEY}"));
        request.answer(200);
        json
    }

    fn assert_silent(&mut self) {
        assert_eq!(self.requests.try_recv().ok().map(|request| request.body), None);
    }
}

async fn pass_on(
    State(test): State<mpsc::Sender<Request>>,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> Response {
    let (reply, answer) = oneshot::channel();
    let _ = test.send(Request { path: uri.to_string(), headers, body, reply }).await;
    answer.await.unwrap_or_else(|_| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

impl Request {
    pub(crate) fn answer(self, status: u16) {
        // Only a redirect uses the header.
        let answer = (StatusCode::from_u16(status).unwrap(), [("location", "/elsewhere")]);
        let _ = self.reply.send(answer.into_response());
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

/// Submits a script, and returns the job's id.
async fn submit(node: &Node, options: &[&str], script: &str) -> String {
    let line = [&["submit"], options, &["--", "sh", "-c", script]].concat();
    node.output(&line).await.unwrap().trim().to_owned()
}

async fn until(node: &Node, id: &str, what: &str, is: impl Fn(&JobView) -> bool) -> JobView {
    let find = |view: &View| view.jobs.iter().find(|job| job.id == id && is(job)).cloned();
    node.until(what, find).await.unwrap()
}

/// Waits until a job has ended and nothing is left to send. Returns each event with its result.
async fn done(node: &Node, id: &str) -> Vec<String> {
    let is_done = |job: &JobView| {
        let mut all = job.notify.iter().flat_map(|notify| &notify.deliveries);
        job.state.is_ended() && all.all(|it| it.state != NotificationStatus::Pending)
    };
    let notify = until(node, id, "its notifications are done", is_done).await.notify;
    let all = notify.iter().flat_map(|notify| &notify.deliveries);
    all.map(|it| format!("{} {}", it.event, it.state)).collect()
}

/// A locked file, and a script that waits until it is dropped.
fn gate(mesh: &Mesh) -> (std::fs::File, String) {
    let path = mesh.root().join("gate");
    let file = std::fs::File::create(&path).unwrap();
    file.lock().unwrap();
    (file, format!("flock --shared {} true", path.display()))
}

#[deadline::test]
async fn a_webhook_hears_of_the_start_and_then_of_the_end_or_the_failure() {
    if lacks("curl") {
        return;
    }
    let (mesh, mut server) = (mesh(&[("alpha", GPU)]).await, Server::start().await);
    let (alpha, url) = (&mesh.nodes[0], server.url());
    let good = submit(alpha, &["--notify", &url, "-J", "llama"], "true").await;
    server.accept(&good, "start").await;
    let end = server.accept(&good, "end").await;
    let job = &end["job"];
    assert_eq!((&job["state"], &job["exit_code"]), (&json!("succeeded"), &json!(0)));
    assert_eq!((&job["name"], &job["nodes"]), (&json!("llama"), &json!(["alpha"])));
    assert_eq!(done(alpha, &good).await, ["start sent", "end sent"]);

    // Only the last attempt fails the job.
    let bad = submit(alpha, &["--notify", &url, "--retries", "1"], "exit 3").await;
    server.accept(&bad, "start").await;
    assert_eq!(server.accept(&bad, "fail").await["job"]["exit_code"], 3);

    let held = submit(alpha, &["--notify", &url, "--hold"], "true").await;
    alpha.output(&["cancel", &held]).await.unwrap();
    assert_eq!(server.accept(&held, "end").await["job"]["state"], "cancelled");

    let only_failures = ["--notify", &url, "--notify-on", "fail"];
    let silent = submit(alpha, &only_failures, "true").await;
    assert_eq!(done(alpha, &silent).await, [""; 0]);
    let line = [&["--json", "run"], &only_failures[..], &["--", "false"]].concat();
    let attached: Value = serde_json::from_slice(&gpuvine(alpha, &line, b"").await.stdout).unwrap();
    server.accept(attached["id"].as_str().unwrap(), "fail").await;
    server.assert_silent();
}

#[deadline::test]
async fn a_status_counts_although_the_rest_of_the_answer_is_lost() {
    if lacks("curl") {
        return;
    }
    let mesh = mesh(&[("alpha", GPU)]).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let job = submit(&mesh.nodes[0], &["--notify", &url], "true").await;
    for _event in ["start", "end"] {
        let (mut stream, _) = timeout(POSTED_WITHIN, listener.accept()).await.unwrap().unwrap();
        stream.readable().await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\ncut").await.unwrap();
        stream.shutdown().await.unwrap();
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.unwrap();
    }
    assert_eq!(done(&mesh.nodes[0], &job).await, ["start sent", "end sent"]);
}

#[deadline::test]
async fn the_name_of_a_job_stays_text_in_each_format() {
    if lacks("curl") {
        return;
    }
    let (mesh, mut server) = (mesh(&[("alpha", GPU)]).await, Server::start().await);
    let url = server.url();
    let mut failure = async |format: &str, name: &str| {
        let options = ["--notify", &format!("{format}+{url}"), "--notify-on", "end", "-J", name];
        let job = submit(&mesh.nodes[0], &options, "exit 3").await;
        (job, server.next().await)
    };
    let name = r#"@a <!channel> & "b" \n ü"#;
    let (_, request) = failure("json", name).await;
    assert_eq!(request.json()["job"]["name"], name);
    request.answer(204);

    let (job, request) = failure("slack", name).await;
    let (json, start) = (request.json(), r#"@a &lt;!channel&gt; &amp; "b" \n ü has failed (job "#);
    assert!(json["text"].as_str().unwrap().starts_with(&format!("{start}{job} of ")), "{json}");
    assert!(json["text"].as_str().unwrap().ends_with(&format!("gpuvine rerun {job}")), "{json}");
    assert_eq!(json["mrkdwn"], false);
    request.answer(200);

    let encoded = |title: String| data_encoding::BASE64.encode(title.as_bytes());
    let encoded = |name| format!("=?UTF-8?B?{}?=", encoded(format!("{name} has failed")));
    let (plain, word) = (r#"a "b" \r\nX: y"#, "=?UTF-8?Q?a?=");
    for (name, title) in
        [(plain, format!("{plain} has failed")), (name, encoded(name)), (word, encoded(word))]
    {
        let (job, request) = failure("ntfy", name).await;
        assert_eq!((request.header("title"), request.header("priority")), (&*title, "high"));
        assert!(request.body.starts_with(&format!("job {job} of ")), "{}", request.body);
        let how = "if it came from run, submit or sbatch, repeat it where it was submitted";
        let end = format!(" on alpha: exit code 3; {how}: gpuvine rerun {job}");
        assert!(request.body.ends_with(&end), "{}", request.body);
        request.answer(200);
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn an_array_and_a_job_on_two_nodes_notify_once() {
    if lacks("curl") {
        return;
    }
    let mesh = mesh(&[("alpha", GPU), ("beta", GPU)]).await;
    let (alpha, mut server) = (&mesh.nodes[0], Server::start().await);
    for (shape, script, last) in [
        (["--array", "0-5"], "test $GPUVINE_ARRAY_INDEX != 4", "fail"),
        (["--nodes", "2"], "true", "end"),
    ] {
        let job = submit(alpha, &[&shape[..], &["--notify", &server.url()]].concat(), script).await;
        server.accept(&job, "start").await;
        server.accept(&job, last).await;
        assert_eq!(done(alpha, &job).await, ["start sent".to_owned(), format!("{last} sent")]);
        server.assert_silent();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn failed_tries_are_repeated_and_shown_on_the_laptop() {
    if lacks("curl") {
        return;
    }
    let mesh = mesh(&[("alpha", GPU), ("laptop", "none")]).await;
    let (laptop, mut server) = (&mesh.nodes[1], Server::start().await);
    let job = submit(laptop, &["--notify", &server.url()], "true").await;
    server.next().await.answer(503);
    let second = server.next().await;
    let has_failed_once = |job: &JobView| {
        let first = job.notify.as_ref().and_then(|notify| notify.deliveries.first());
        job.state == JobStatus::Succeeded && first.is_some_and(|it| it.tries == 1)
    };
    assert_eq!(until(laptop, &job, "a try has failed", has_failed_once).await.home, "alpha");
    let retrying = "not sent after 1 try, retrying: the server answered with status 503";
    let shown = laptop.output(&["show", &job]).await.unwrap();
    let to = format!("json to {}, on start,end", server.address);
    let lines =
        format!("notify     {to}\nnotify     start: {retrying}\nnotify     end: not sent yet");
    assert!(shown.contains(&lines), "{shown}");
    let listed = laptop.output(&["jobs"]).await.unwrap();
    assert!(listed.contains(&format!("start notification {retrying}")), "{listed}");
    assert_eq!(second.json()["event"], "start");
    second.answer(429);
    server.accept(&job, "start").await;

    server.next().await.answer(307);
    assert_eq!(done(laptop, &job).await, ["start sent", "end failed"]);
    let shown = laptop.output(&["--json", "show", &job]).await.unwrap();
    let error = "the server answered with status 307: use the final URL";
    assert_eq!(
        serde_json::from_str::<Value>(&shown).unwrap()["notify"]["deliveries"],
        json!([
            { "event": "start", "state": "sent", "tries": 3 },
            { "event": "end", "state": "failed", "tries": 1, "error": error },
        ])
    );
    server.assert_silent();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_home_sends_while_the_laptop_is_closed_and_after_it_was_killed() {
    if lacks("curl") {
        return;
    }
    let mut mesh = mesh(&[("alpha", GPU), ("laptop", "none")]).await;
    let (mut server, (gate, waits)) = (Server::start().await, gate(&mesh));
    let [alpha, laptop] = &mut mesh.nodes[..] else { panic!() };
    let job = submit(laptop, &["--notify", &server.url()], &waits).await;
    laptop.signal(Signal::STOP).unwrap();
    server.accept(&job, "start").await;
    drop(gate);
    let unanswered = server.next().await;
    assert_eq!(unanswered.json()["id"], format!("{job}-end"));
    alpha.kill().await.unwrap();
    unanswered.answer(500);
    alpha.start(None).await.unwrap();
    server.accept(&job, "end").await;
    laptop.signal(Signal::CONT).unwrap();
    assert_eq!(done(laptop, &job).await, ["start sent", "end sent"]);

    // What was sent is not sent again after a restart: the next request is that of another job.
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    let next = submit(alpha, &["--notify", &server.url(), "--notify-on", "end"], "true").await;
    server.accept(&next, "end").await;
    server.assert_silent();
}

#[deadline::test]
async fn a_laptop_that_was_restarted_learns_what_has_become_of_a_notification() {
    if lacks("curl") {
        return;
    }
    let mut mesh = mesh(&[("alpha", GPU), ("laptop", "none")]).await;
    let (laptop, mut server) = (&mut mesh.nodes[1], Server::start().await);
    let job = submit(laptop, &["--notify", &server.url(), "--notify-on", "end"], "true").await;
    let request = server.next().await;
    until(laptop, &job, "it has ended", |job| job.state.is_ended()).await;
    laptop.leave().await.unwrap();
    request.answer(200);
    laptop.start(None).await.unwrap();
    assert_eq!(done(laptop, &job).await, ["end sent"]);
    server.assert_silent();
}

#[deadline::test]
#[ignore = "slow"]
async fn another_holder_sends_what_a_lost_home_has_not() {
    if lacks("curl") {
        return;
    }
    let mut mesh = mesh(&[("alpha", "cpu"), ("beta", GPU), ("gamma", "cpu")]).await;
    let (mut server, (gate, waits)) = (Server::start().await, gate(&mesh));
    let [alpha, beta, _] = &mut mesh.nodes[..] else { panic!() };
    let options = ["--notify", &server.url(), "--notify-on", "end"];
    let sent = submit(alpha, &options, "true").await;
    server.accept(&sent, "end").await;
    done(alpha, &sent).await;
    let ended = submit(alpha, &options, "true").await;
    let unanswered = server.next().await;
    let running = submit(alpha, &options, &waits).await;
    until(alpha, &running, "it runs", |job| job.state == JobStatus::Running).await;
    alpha.kill().await.unwrap();
    unanswered.answer(500);
    server.accept(&ended, "end").await;
    drop(gate);
    server.accept(&running, "end").await;

    // The first home has missed both, and must not repeat them.
    alpha.start(None).await.unwrap();
    for job in [&ended, &running] {
        assert_eq!(done(alpha, job).await, ["end sent"]);
    }
    assert_eq!(beta.client().status().await.unwrap().jobs_running, 0);
    server.assert_silent();
}

#[deadline::test]
async fn a_default_counts_until_a_job_file_or_an_option_replaces_it() {
    if lacks("curl") {
        return;
    }
    let (mesh, mut server) = (mesh(&[("alpha", GPU)]).await, Server::start().await);
    let (alpha, url) = (&mesh.nodes[0], server.url());
    let set = ["secret", "set", "GPUVINE_NOTIFY"];
    assert_eq!(code(&gpuvine(alpha, &set, format!("{url}\n").as_bytes()).await), 0);
    let job = submit(alpha, &[], &format!("! env | grep {KEY}")).await;
    server.accept(&job, "start").await;
    server.accept(&job, "end").await;

    let file = mesh.root().join("job.toml");
    std::fs::write(&file, format!("notify = 'ntfy+{url}'\nnotify-on = 'start,fail'")).unwrap();
    let (file, slack) = (file.to_str().unwrap(), format!("--notify=slack+{url}"));
    let variables = [("GPUVINE_NOTIFY", &*format!("slack+{url}")), ("GPUVINE_NOTIFY_ON", "fail")];
    let cases: [(&[&str], &[_], &str); 6] = [
        (&[], &variables, "slack [Fail]"),
        (&["--file", file], &variables, "ntfy [Start, Fail]"),
        (&["--file", file, &slack, "--notify-on", "end"], &[], "slack [End]"),
        (&["--file", file, "--notify", "default"], &[], "json [Start, Fail]"),
        (&["--file", file, "--notify", "none"], &variables, ""),
        (&[], &[("GPUVINE_NOTIFY", "none")], ""),
    ];
    for (options, variables, wanted) in cases {
        let mut line = alpha.gpuvine(&[&["submit", "--hold"], options, &["--", "true"]].concat());
        let output = call(line.envs(variables.iter().copied()), b"").await.unwrap();
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        let job = alpha.client().job(text(&output.stdout).trim()).await.unwrap();
        let chosen = job.notify.map(|notify| format!("{} {:?}", notify.format, notify.on));
        assert_eq!(chosen.unwrap_or_default(), wanted, "{options:?}");
    }
}

#[deadline::test]
async fn a_wrong_url_is_refused_without_being_printed() {
    let mesh = mesh(&[("alpha", GPU)]).await;
    let alpha = &mesh.nodes[0];
    let long = format!("http://127.0.0.1/{}", KEY.repeat(200));
    for (options, told) in [
        (["--notify", &*format!("file:///{KEY}")], "--notify: the URL must begin with https://"),
        (["--notify", &format!("http://127.0.0.1/\n{KEY}")], "--notify: the URL has a space"),
        (["--notify", &long], "2017 bytes, but the limit is 1024"),
        (["--notify-on", "end"], "there is no URL for notifications"),
        (["--notify-on", "begin"], "`begin` is not one of start, end, fail"),
    ] {
        let output = gpuvine(alpha, &[&["submit"], &options[..], &["true"]].concat(), b"").await;
        let said = text(&output.stderr);
        assert!(code(&output) == 2 && said.contains(told) && !said.contains(KEY), "{said}");
    }
    let url = serde_json::from_value(json!({ "url": format!("file:///{KEY}") })).unwrap();
    let mut job = crate::support::submit("api", &["true"]);
    (job.detached, job.notify) = (true, Some(url));
    let said = alpha.client().submit(&job).await.unwrap_err().to_string();
    assert!(said.contains("the URL must begin with") && !said.contains(KEY), "{said}");
}

/// The processes whose arguments contain a text.
fn processes_with(text: &str) -> Vec<String> {
    let read = |entry: std::fs::DirEntry| std::fs::read(entry.path().join("cmdline")).ok();
    let all = std::fs::read_dir("/proc").unwrap().flatten().filter_map(read);
    all.map(|line| self::text(&line)).filter(|line| line.contains(text)).collect()
}

fn has_key(file: &Path) -> bool {
    text(&std::fs::read(file).unwrap()).contains(KEY)
}

#[deadline::test]
async fn the_url_is_in_no_arguments_log_or_answer() {
    if lacks("curl") {
        return;
    }
    let mesh = mesh_of_users(&[("alpha", "ada", GPU), ("laptop", "bob", "none")]).await;
    let (mut server, (gate, waits)) = (Server::start().await, gate(&mesh));
    let (alpha, laptop, url) = (&mesh.nodes[0], &mesh.nodes[1], server.url());
    let mut run = laptop.gpuvine(&["run", "--notify", &url, "--", "sh", "-c", &waits]);
    let mut run = run.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // Now curl waits, and so does `gpuvine run`.
    let request = server.next().await;
    assert_eq!(processes_with(&url), [""; 0]);
    let job = request.json()["job"]["id"].as_str().unwrap().to_owned();
    request.answer(404);
    for line in [&["show", &job][..], &["--json", "show", &job], &["--json", "jobs"]] {
        let shown = laptop.output(line).await.unwrap();
        assert!(shown.contains("notify") && !shown.contains(KEY), "{shown}");
    }
    drop(gate);
    assert!(run.wait().await.unwrap().success());
    server.accept(&job, "end").await;
    assert_eq!(done(laptop, &job).await, ["start failed", "end sent"]);
    assert!(!has_key(&alpha.log()) && !has_key(&laptop.log()));
}

#[deadline::test]
#[ignore = "slow"]
async fn the_url_leaves_all_disks_when_the_last_message_is_sent() {
    if lacks("curl") {
        return;
    }
    let mesh = mesh(&[("alpha", GPU), ("beta", "cpu"), ("gamma", "cpu"), ("laptop", "none")]).await;
    let (laptop, mut server) = (&mesh.nodes[3], Server::start().await);
    let files_with_url = async || {
        let mut grep = Command::new("grep");
        grep.args(["-rlF", KEY]).args(mesh.nodes.iter().map(|node| &node.dir));
        text(&grep.output().await.unwrap().stdout)
    };
    let job = submit(laptop, &["--notify", &server.url(), "--notify-on", "end"], "true").await;
    let request = server.next().await;
    assert_ne!(files_with_url().await, "");
    request.answer(200);
    assert_eq!(done(laptop, &job).await, ["end sent"]);
    // Nothing tells when a database is compacted.
    let mut look = tokio::time::interval(Duration::from_millis(500));
    let removed = async {
        while !files_with_url().await.is_empty() {
            look.tick().await;
        }
    };
    assert!(timeout(POSTED_WITHIN, removed).await.is_ok(), "{}", files_with_url().await);
}

#[deadline::test]
#[ignore = "slow"]
async fn a_node_that_runs_no_tasks_calls_no_url_of_another_node() {
    if lacks("curl") {
        return;
    }
    let mut mesh = mesh(&[("relay", "cpu"), ("laptop", "none")]).await;
    let mut server = Server::start().await;
    let [relay, laptop] = &mut mesh.nodes[..] else { panic!() };
    let options = ["-G0", "--hold", "--notify", &server.url()];
    let before = submit(laptop, &options, "true").await;
    until(laptop, &before, "it is handed over", |job| job.home == "relay").await;
    relay.leave().await.unwrap();
    laptop
        .until("it has left", |view| (view.status.members_alive == 1).then_some(()))
        .await
        .unwrap();
    std::fs::write(relay.dir.join("config.toml"), "tasks_max = 0").unwrap();
    relay.start(None).await.unwrap();
    mesh.settle().await.unwrap();

    let laptop = &mesh.nodes[1];
    laptop.output(&["cancel", &before]).await.unwrap();
    assert_eq!(done(laptop, &before).await, ["end failed"]);
    let shown = laptop.output(&["show", &before]).await.unwrap();
    assert!(shown.contains("given up after 1 try: relay does not run the jobs of"), "{shown}");

    // A new job stays on the laptop, and its user is told so.
    let output = gpuvine(laptop, &[&["submit"], &options[..], &["true"]].concat(), b"").await;
    let (job, told) = (text(&output.stdout), text(&output.stderr));
    assert!(told.contains("keep this machine running until the job has ended"), "{told}");
    laptop.output(&["cancel", job.trim()]).await.unwrap();
    server.accept(job.trim(), "end").await;
}

#[deadline::test]
#[ignore = "slow"]
async fn other_users_of_the_home_do_not_see_the_notifications() {
    if lacks("curl") {
        return;
    }
    if !rustix::process::geteuid().is_root() {
        return skipped("a test of two accounts: it needs root");
    }
    let (mesh, mut server) = (mesh(&[("alpha", GPU)]).await, Server::start().await);
    let alpha = &mesh.nodes[0];
    let job = submit(alpha, &["--notify", &server.url(), "--notify-on", "end"], "true").await;
    server.next().await.answer(404);
    assert_eq!(done(alpha, &job).await, ["end failed"]);
    for folder in [mesh.root(), &alpha.dir] {
        std::fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
    }
    let socket = alpha.dir.join("gpuvine.sock");
    std::os::unix::fs::chown(&socket, None, Some(SOMEBODY)).unwrap();
    let mut list = as_somebody(&mesh).command();
    let output = call(list.arg("--socket").arg(socket).args(["--json", "jobs"]), b"").await;
    let listed = text(&output.unwrap().stdout);
    assert!(listed.contains(&job) && !listed.contains("notify"), "{listed}");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_root_daemon_does_not_reach_the_port_of_a_task() {
    if lacks("curl") {
        return;
    }
    if !between_users::is_possible() {
        return;
    }
    let (mesh, mut server) = (between_users::lab().await, Server::start().await);
    let [alpha, ada, _] = &mesh.nodes[..] else { panic!() };
    let serve = "import http.server as h; s = h.HTTPServer(('127.0.0.1', 0), \
                 h.BaseHTTPRequestHandler); print(s.server_port); s.serve_forever()";
    let mut task = Talk::start(ada, &["python3", "-c", serve]);
    let of_task = format!("http://127.0.0.1:{}/", task.line().await);
    let here = ["-G0", "--node", "alpha", "--notify-on", "end", "--notify"];
    let job = submit(alpha, &[&here[..], &[&of_task]].concat(), "true").await;
    let error = |job: &JobView| job.notify.as_ref()?.deliveries.first()?.error.clone();
    let tried = until(alpha, &job, "a try has failed", |job| error(job).is_some()).await;
    // The task would answer with status 501.
    assert!(error(&tried).unwrap().contains("Failed to connect"), "{tried:?}");
    let job = submit(alpha, &[&here[..], &[&server.url()]].concat(), "true").await;
    server.accept(&job, "end").await;
}
