//! Runs `testnet watch` and makes the requests of its page.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use testnet::stopwatch::Stopwatch;

const PATIENCE: Duration = Duration::from_secs(300);
const SECOND: u64 = 1_000_000;

/// A running `testnet watch`, paused at its start.
struct Watch {
    child: Child,
    port: u16,
    key: String,
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Watch {
    fn start(nodes: u32, seed: u64) -> Self {
        let child = Command::new(env!("CARGO_BIN_EXE_testnet"))
            .args(["watch", &format!("--nodes={nodes}"), &format!("--seed={seed}")])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut watch = Self { child, port: 0, key: String::new() };
        let mut link = String::new();
        BufReader::new(watch.child.stdout.take().unwrap()).read_line(&mut link).unwrap();
        let link = link.trim().strip_prefix("http://localhost:").unwrap();
        let (port, key) = link.split_once("/#key=").unwrap();
        (watch.port, watch.key) = (port.parse().unwrap(), key.into());
        watch.go_to(0);
        watch
    }

    /// Makes a request, with `POST` if it has a body, and returns its JSON.
    fn request(&self, path: &str, body: Option<&Value>) -> Value {
        let (method, body) = body.map_or(("GET", String::new()), |it| ("POST", it.to_string()));
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let (key, length) = (&self.key, body.len());
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer {key}\r\n\
             Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    fn get(&self, path: &str) -> Value {
        let answer = self.request(path, None);
        assert_eq!(answer["error"], Value::Null, "{path}");
        answer
    }

    fn post(&self, path: &str, body: &Value) {
        assert_eq!(self.request(path, Some(body))["error"], Value::Null, "{path} {body}");
    }

    fn click(&self, action: &Value) {
        self.post("/watch/clicks", action);
    }

    /// The first frame that fulfils a condition while the world is at the time of the clock.
    fn until(&self, is_so: impl Fn(&Value) -> bool) -> Value {
        let stopwatch = Stopwatch::start();
        loop {
            let frame = self.get("/watch/frame?settled=true");
            assert_eq!(frame["problem"], Value::Null);
            if frame["simulated"] == frame["wanted"] && is_so(&frame) {
                return frame;
            }
            assert!(stopwatch.elapsed() < PATIENCE, "timed out at {}", frame["at"]);
        }
    }

    fn go_to(&self, at: u64) -> Value {
        self.post("/watch/clock", &json!({ "playing": false, "at": at }));
        self.until(|_| true)
    }

    /// Everything that the page shows at a time.
    fn shown_at(&self, at: u64) -> Value {
        let (picture, mesh) = (picture(&self.go_to(at)), self.get("/v1/mesh"));
        let (jobs, history) = (self.get("/v1/mesh/jobs"), self.get("/v1/mesh/history"));
        json!([picture, mesh["at"], mesh["nodes"], jobs, history])
    }
}

fn picture(frame: &Value) -> Value {
    json!(["at", "nodes", "links", "claims", "spread"].map(|part| &frame[part]))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

/// The nodes that follow each controller.
fn followers(frame: &Value) -> BTreeMap<u64, Vec<u64>> {
    let mut followers = BTreeMap::<u64, Vec<u64>>::new();
    for (number, node) in (0..).zip(list(&frame["nodes"])) {
        if let Some(controller) = node["follows"].as_u64() {
            followers.entry(controller).or_default().push(number);
        }
    }
    followers
}

fn sizes(frame: &Value) -> Vec<usize> {
    followers(frame).values().map(Vec::len).collect()
}

#[test]
#[ignore = "slow"]
fn going_back_and_forward_again_shows_the_same_with_clicks() {
    let clicks = [
        (5, json!({ "do": "kill", "node": 0 })),
        (9, json!({ "do": "cut", "nodes": [1, 2, 3, 4] })),
        (14, json!({ "do": "restart", "node": 0 })),
        (32, json!({ "do": "heal" })),
    ];
    let watch = Watch::start(12, 3);
    let mut first = Vec::new();
    for (second, action) in &clicks {
        watch.go_to(second * SECOND);
        watch.click(action);
        let at = (second + 2) * SECOND + 1_234;
        first.push((at, watch.shown_at(at)));
    }
    let end = watch.shown_at(45 * SECOND);
    for (at, shown) in first.iter().rev().chain(&first) {
        // This picture is from the recording: the world has not gone there yet.
        watch.post("/watch/clock", &json!({ "at": at }));
        assert_eq!(picture(&watch.get("/watch/frame")), shown[0], "recorded at {at}");
        assert_eq!(watch.shown_at(*at), *shown, "at {at}");
    }
    assert_eq!(watch.shown_at(45 * SECOND), end);

    // Another process that never stops on the way.
    let other = Watch::start(12, 3);
    for (second, action) in &clicks {
        other.post("/watch/clock", &json!({ "at": second * SECOND }));
        other.click(action);
    }
    assert_eq!(other.shown_at(45 * SECOND), end);
    assert_ne!(Watch::start(12, 4).shown_at(SECOND), other.shown_at(SECOND));
}

#[test]
fn a_click_in_the_past_drops_the_later_ones() {
    let watch = Watch::start(10, 1);
    watch.go_to(8 * SECOND);
    watch.click(&json!({ "do": "kill", "node": 3 }));
    assert_eq!(watch.go_to(12 * SECOND)["nodes"][3]["up"], false);
    watch.post("/watch/clock", &json!({ "at": 6 * SECOND }));
    watch.click(&json!({ "do": "kill", "node": 4 }));
    let frame = watch.go_to(12 * SECOND);
    assert_eq!(frame["clicks"], json!([{ "at": 6 * SECOND + 1, "do": "kill", "node": 4 }]));
    assert_eq!([&frame["nodes"][3]["up"], &frame["nodes"][4]["up"]], [true, false]);
}

#[test]
fn the_clock_plays_forwards_and_then_backwards_to_the_start() {
    let watch = Watch::start(10, 1);
    let start = watch.shown_at(0);
    watch.post("/watch/clock", &json!({ "playing": true, "speed": 2 }));
    let (stopwatch, mut mesh) = (Stopwatch::start(), watch.get("/v1/mesh"));
    while mesh["jobs_running"] == 0 {
        assert!(stopwatch.elapsed() < PATIENCE, "no job runs at {}", mesh["at"]);
        mesh = watch.get(&format!("/v1/mesh?after={}", mesh["version"]));
    }
    watch.post("/watch/clock", &json!({ "speed": -20 }));
    assert_eq!(picture(&watch.until(|frame| frame["playing"] == false)), start[0]);
    assert_eq!(watch.get("/v1/mesh")["jobs_running"], 0);
}

#[test]
fn a_killed_controller_is_replaced_and_can_come_back() {
    let watch = Watch::start(10, 1);
    assert_eq!(followers(&watch.go_to(5 * SECOND)), [(0, (0..10).collect())].into());
    watch.click(&json!({ "do": "kill", "node": 0 }));
    let after = followers(&watch.go_to(15 * SECOND));
    assert_eq!(after, [(1, (1..10).collect())].into());
    let nodes = &watch.get("/v1/mesh")["nodes"];
    assert_eq!([&nodes[0]["state"], &nodes[1]["controller"]], [&json!("down"), &json!(true)]);
    watch.click(&json!({ "do": "restart", "node": 0 }));
    assert_eq!(sizes(&watch.go_to(25 * SECOND)), [10]);
}

#[test]
fn each_side_of_a_cut_has_a_controller_until_it_heals() {
    let watch = Watch::start(10, 1);
    watch.go_to(5 * SECOND);
    watch.click(&json!({ "do": "cut", "nodes": [2, 4, 6, 8] }));
    let frame = watch.go_to(40 * SECOND);
    let sides = followers(&frame);
    assert!(sides.iter().all(|(controller, side)| side.contains(controller)), "{sides:?}");
    assert_eq!(Vec::from_iter(sides.into_values()), [vec![0, 1, 3, 5, 7, 9], vec![2, 4, 6, 8]]);
    assert_eq!([&frame["nodes"][0]["sees"], &frame["nodes"][2]["sees"]], [6, 4]);
    // Each side is fully linked, and no link is left between them.
    assert_eq!(list(&frame["links"]).len(), 15 + 6);
    let jobs = watch.get("/v1/mesh/jobs");
    let silent: Vec<_> = list(&jobs["silent"]).iter().map(|node| &node["name"]).collect();
    assert_eq!(silent, ["n2", "n4", "n6", "n8"]);
    watch.click(&json!({ "do": "heal" }));
    assert_eq!(sizes(&watch.go_to(90 * SECOND)), [10]);
}

#[test]
fn a_report_takes_several_hops_over_the_links_of_a_large_mesh() {
    let frame = Watch::start(100, 1).go_to(5 * SECOND);
    let (spread, links) = (&frame["spread"], list(&frame["links"]));
    let hops = list(&spread["hops"]);
    assert_eq!(hops.len(), 99);
    assert!(hops.iter().any(|hop| hop[0] != spread["origin"]), "{spread}");
    for hop in hops {
        let either = [json!([hop[0], hop[1]]), json!([hop[1], hop[0]])];
        assert!(either.iter().any(|link| links.contains(link)), "{hop}");
    }
}

#[test]
fn jobs_of_several_users_come_and_go_and_can_be_cancelled() {
    let watch = Watch::start(10, 1);
    watch.go_to(60 * SECOND);
    let ended = watch.get("/v1/mesh/jobs?state=succeeded");
    assert!(list(&ended["jobs"]).iter().any(|job| job["owner"] != ended["jobs"][0]["owner"]));
    let job = watch.get("/v1/mesh/jobs?state=running")["jobs"][0].take();
    let id = job["id"].as_str().unwrap();
    watch.post(&format!("/web/jobs/{id}/cancel"), &Value::Null);
    watch.go_to(61 * SECOND);
    assert_eq!(watch.get(&format!("/v1/mesh/jobs/{id}"))["state"], "cancelled");
    let history = watch.get(&format!("/v1/mesh/history?job={id}"));
    let tenures: Vec<_> =
        list(&history["nodes"]).iter().flat_map(|it| list(&it["tenures"])).collect();
    assert_eq!(tenures.len(), 1);
    assert_eq!([&tenures[0]["owner"], &tenures[0]["name"]], [&job["owner"], &job["name"]]);
    assert!(tenures[0]["until"].is_string());
}

#[test]
fn wrong_requests_and_sizes_are_refused_with_the_reason() {
    let watch = Watch::start(10, 1);
    let wrong = [
        ("/watch/clicks", Some(json!({ "do": "kill", "node": 10 })), "no node 10; use 0 to 9"),
        ("/watch/clicks", Some(json!({ "do": "cut", "nodes": [] })), "cannot cut off 0 nodes"),
        ("/watch/clicks", Some(json!({ "do": "flood" })), "`flood`"),
        ("/watch/clock", Some(json!({ "speed": 1e9 })), "speed 1000000000 is not possible"),
        ("/watch/clock", Some(json!({ "at": u64::MAX })), "is after the end"),
        ("/v1/mesh/jobs?state=asleep", None, "`asleep`"),
        ("/web/jobs/1/log", None, "a simulated mesh has no logs"),
    ];
    for (path, body, reason) in wrong {
        let answer = watch.request(path, body.as_ref());
        assert!(answer["error"]["message"].as_str().unwrap().contains(reason), "{answer}");
    }
    assert_eq!(watch.get("/watch/frame")["clicks"], json!([]));

    let mut command = Command::new(env!("CARGO_BIN_EXE_testnet"));
    let output = command.args(["watch", "--nodes", "5000"]).output().unwrap();
    assert!(!output.status.success());
    let told = String::from_utf8_lossy(&output.stderr);
    assert_eq!(told, "testnet: --nodes 5000: must be from 10 to 1000\n");
}
