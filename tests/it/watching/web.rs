//! The server of `gpuvine web`: who may ask it what. `tests/e2e/web` tests the page in a browser.

use std::process::Stdio;

use crate::live::mesh::{Node, PATIENCE};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Child;

use crate::support::{code, gpuvine, mesh, mesh_of_users, text};

/// A running `gpuvine web`.
struct Web {
    _process: Child,
    port: u16,
    key: String,
}

struct Answer {
    status: u16,
    head: String,
    body: String,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("no JSON: {}", self.body))
    }

    fn refusal(&self) -> (u16, String) {
        (self.status, self.json()["error"]["code"].as_str().unwrap_or_default().to_owned())
    }
}

impl Web {
    async fn start(node: &Node) -> Self {
        let mut command = node.gpuvine(&["web"]);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.kill_on_drop(true).spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let link = tokio::time::timeout(PATIENCE, lines.next_line()).await.unwrap();
        let link = link.unwrap().expect("it prints a link");
        let rest = link.strip_prefix("http://localhost:").unwrap();
        let (port, key) = rest.split_once("/#key=").unwrap();
        Self { _process: process, port: port.parse().unwrap(), key: key.into() }
    }

    /// A request with exactly these headers. With HTTP/1.0, the body comes in one piece.
    async fn send(&self, request: &str, headers: &[&str]) -> Answer {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let lines =
            [&[format!("{request} HTTP/1.0").as_str()], headers, &["", ""]].concat().join("\r\n");
        stream.write_all(lines.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer)).await.unwrap().unwrap();
        let answer = text(&answer);
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Answer { status, head: head.into(), body: body.into() }
    }

    fn authorization(&self) -> String {
        format!("Authorization: Bearer {}", self.key)
    }

    /// A request as the page makes it.
    async fn ask(&self, request: &str) -> Answer {
        self.send(request, &["Host: localhost", &self.authorization()]).await
    }
}

/// Submits a job that runs this script, and returns its id.
async fn submit(node: &Node, script: &str) -> String {
    let arguments = ["--json", "submit", "--no-upload", "--", "sh", "-c", script];
    let job: Value = serde_json::from_str(&node.output(&arguments).await.unwrap()).unwrap();
    job["id"].as_str().unwrap().to_owned()
}

#[deadline::test]
async fn all_but_the_files_of_the_page_need_the_key_of_this_start() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let job = submit(alpha, "sleep 600").await;
    let (web, other) = (Web::start(alpha).await, Web::start(alpha).await);
    let cookie = format!("Cookie: key={}", web.key);
    let requests = ["command", "hint", "log", "files", "file?path=x", "ports"]
        .into_iter()
        .chain(["diagnosis", "elements", "lines", "links", "search?text=x"])
        .map(|it| format!("GET /web/jobs/{job}/{it}"))
        .collect::<Vec<_>>();
    let more = [
        format!("GET /v1/mesh?key={}", web.key),
        format!("POST /web/jobs/{job}/cancel"),
        format!("POST /web/jobs/{job}/hold"),
        format!("POST /web/jobs/{job}/release"),
        format!("POST /web/jobs/{job}/rerun"),
        format!("POST /web/jobs/{job}/ports/80"),
        "GET /unknown".into(),
    ];
    for request in requests.iter().chain(&more) {
        for header in ["Accept: */*", "Authorization: Bearer ", &other.authorization(), &cookie] {
            let answer = web.send(request, &["Host: localhost", header]).await;
            assert_eq!(answer.refusal(), (401, "wrong_key".into()), "{request} with {header}");
        }
    }
    assert!(!alpha.client().job(&job).await.unwrap().state.is_ended());
    assert_eq!(web.ask("GET /v1/mesh").await.json()["nodes"][0]["name"], "alpha");

    let page = web.send("GET /", &["Host: localhost"]).await;
    assert!(page.body.contains("main.js") && !page.body.contains(&web.key), "{}", page.body);
    for rule in ["default-src 'none'", "script-src 'self';", "frame-ancestors 'none'", "nosniff"] {
        assert!(page.head.contains(rule), "{rule}: {}", page.head);
    }
    assert!(!page.head.contains("unsafe") && !page.head.contains("cookie"), "{}", page.head);
    assert_eq!(web.ask(&format!("POST /web/jobs/{job}/cancel")).await.status, 200);
    assert_eq!(alpha.client().wait(&job).await.unwrap().state.to_string(), "cancelled");
}

#[deadline::test]
async fn other_sites_are_refused_even_with_the_key_and_a_tunnel_is_not() {
    let mesh = mesh(&[("alpha", "cpu")]).await;
    let web = Web::start(&mesh.nodes[0]).await;
    let key = web.authorization();
    for request in ["GET /", "GET /v1/mesh"] {
        for host in ["example.org", "localhost.example.org:80", "localhost:x.example.org", ""] {
            let answer = web.send(request, &[&format!("Host: {host}"), &key]).await;
            assert_eq!(answer.refusal(), (403, "wrong_host".into()), "{host}");
        }
        // The first one could be a port that leads into a job.
        for origin in ["http://localhost:8888", "http://example.org:7070", "null"] {
            let headers = ["Host: localhost:7070", &format!("Origin: {origin}"), &key];
            let answer = web.send(request, &headers).await;
            assert_eq!(answer.refusal(), (403, "wrong_origin".into()), "{origin}");
        }
        for host in ["localhost:7070", "127.0.0.1:7070", "[::1]:7070"] {
            let headers = [&format!("Host: {host}"), &format!("Origin: http://{host}"), &key];
            assert_eq!(web.send(request, &headers.map(String::as_str)).await.status, 200, "{host}");
        }
    }
}

#[deadline::test]
async fn the_key_opens_only_the_paths_that_the_page_needs() {
    let mesh = mesh(&[("alpha", "cpu")]).await;
    let web = Web::start(&mesh.nodes[0]).await;
    for request in [
        "GET /v1/status",
        "GET /v1/mesh/jobs/../../status",
        "GET /../Cargo.toml",
        "POST /v1/jobs",
        "POST /v1/leave",
    ] {
        assert_eq!(web.ask(request).await.refusal(), (404, "no_such_path".into()), "{request}");
    }
    assert_eq!(web.ask("POST /v1/mesh").await.status, 405);
    let wrong = web.ask("GET /v1/mesh/jobs?state=sleepy").await;
    assert!(wrong.status == 400 && wrong.body.contains("sleepy"), "{}", wrong.body);
}

#[deadline::test]
async fn a_file_of_a_job_is_sent_as_a_download_and_a_link_is_not_followed() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let secret = mesh.root().join("secret");
    std::fs::write(&secret, "not of the job").unwrap();
    let script = format!(
        "mkdir out; echo '<script>' > 'out/a[1].html'; ln -s {} link; truncate -s 300M large",
        secret.display()
    );
    let job = submit(alpha, &script).await;
    alpha.output(&["wait", &job]).await.unwrap();
    let web = Web::start(alpha).await;
    let file = async |path: &str| web.ask(&format!("GET /web/jobs/{job}/file?path={path}")).await;
    let page = file("out/a%5B1%5D.html").await;
    assert_eq!(page.body, "<script>\n");
    for header in ["content-type: application/octet-stream", "content-disposition: attachment"] {
        assert!(page.head.contains(header), "{}", page.head);
    }
    for path in ["link", "out", "out/*", "missing"] {
        assert_eq!(file(path).await.refusal(), (404, "no_files".into()), "{path}");
    }
    assert_eq!(file(&secret.to_string_lossy()).await.refusal(), (400, "not_copied".into()));
    assert_eq!(file("large").await.refusal(), (400, "too_large".into()));
}

#[deadline::test]
async fn the_page_has_only_the_rights_of_its_user() {
    let nodes = [("alpha", "ada", "sim:1xA100-80G"), ("beta", "bob", "cpu")];
    let mesh = mesh_of_users(&nodes).await;
    let job = submit(&mesh.nodes[0], "echo private; sleep 600").await;
    let web = Web::start(&mesh.nodes[1]).await;
    for request in [format!("POST /web/jobs/{job}/cancel"), format!("GET /web/jobs/{job}/files")] {
        assert_eq!(web.ask(&request).await.refusal(), (404, "no_such_job".into()), "{request}");
    }
    let log = web.ask(&format!("GET /web/jobs/{job}/log")).await;
    assert_eq!(log.json()["error"]["code"], "no_such_job");
    assert!(!mesh.nodes[0].client().job(&job).await.unwrap().state.is_ended());
    mesh.nodes[0].output(&["cancel", "--now", &job]).await.unwrap();
}

#[deadline::test]
async fn a_port_that_is_in_use_is_named() {
    let mesh = mesh(&[("alpha", "cpu")]).await;
    let web = Web::start(&mesh.nodes[0]).await;
    let second = gpuvine(&mesh.nodes[0], &["web", "--port", &web.port.to_string()], b"").await;
    let told = text(&second.stderr);
    assert!(code(&second) == 1 && told.contains(&format!("port {}", web.port)), "{told}");
}

#[deadline::test]
async fn only_a_failed_job_has_a_hint_that_names_rerun() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let web = Web::start(alpha).await;
    for (script, fails) in [("exit 3", true), ("true", false)] {
        let job = submit(alpha, script).await;
        alpha.client().wait(&job).await.unwrap();
        let hint = fails.then(|| format!("to run it again: gpuvine rerun {job}"));
        let hint = Value::from(hint);
        assert_eq!(web.ask(&format!("GET /web/jobs/{job}/hint")).await.json(), hint);
        assert_eq!(web.ask(&format!("GET /web/jobs/{job}/diagnosis")).await.json()["hint"], hint);
    }
}
