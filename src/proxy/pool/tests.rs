//! Tests the pool against a gate that notes what arrives.

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::*;
use crate::wire::stream::pipe;

const KEPT: &str = "HTTP/1.1 200 OK\r\ngpuvine-reusable: 1\r\ncontent-length: 0\r\n\r\n";
const NOT_KEPT: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
const ACCEPTED: &str = "HTTP/1.1 204 No Content\r\n\r\n";
const REFUSED: &str = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n";
const SILENCE: &str = "";

#[derive(Clone, Default)]
struct FakeGate {
    to_request: &'static str,
    to_question: &'static str,
    seen: Arc<Mutex<Vec<String>>>,
    pool: Pool,
}

impl Upstream for FakeGate {
    async fn open(&self, _: Intent) -> Result<TaskStream, ApiError> {
        let ((near, far), gate) = (pipe(), self.clone());
        self.seen.lock().push("open".into());
        spawn::task(async move {
            let mut lines = BufReader::new(far).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                let Some(path) = line.split(' ').nth(1) else { continue };
                gate.seen.lock().push(path.into());
                let answer = if path == "*" { gate.to_question } else { gate.to_request };
                lines.get_mut().write_all(answer.as_bytes()).await.unwrap();
            }
        });
        Ok(near)
    }

    /// The path of the request names the service.
    async fn answer(&self, request: Request) -> Result<Response, ApiError> {
        let (service, intent) = (request.uri().to_string(), intent_of(&request));
        self.pool.connect(&service, self, intent).await?.exchange(request).await
    }
}

/// What the gate sees of a request for `/a`, and of a second request after a pause.
async fn seen(answers: [&'static str; 2], pause: Duration, second: Request) -> String {
    let gate = FakeGate { to_request: answers[0], to_question: answers[1], ..FakeGate::default() };
    for request in [get("/a"), second] {
        let response = gate.answer(request).await.unwrap();
        assert!(response.status() == StatusCode::OK && !response.headers().contains_key(REUSABLE));
        sleep(pause).await;
    }
    gate.seen.lock().join(" ")
}

fn get(path: &str) -> Request {
    Request::get(path).body(Body::empty()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_request_is_sent_once_and_only_to_a_gate_that_has_accepted_it() {
    for (answers, expected) in [
        ([KEPT, ACCEPTED], "open /a * /a"),
        ([KEPT, REFUSED], "open /a * open /a"),
        ([KEPT, SILENCE], "open /a * open /a"),
        ([NOT_KEPT, ACCEPTED], "open /a open /a"),
    ] {
        assert_eq!(seen(answers, REUSED_FOR / 2, get("/a")).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_kept_for_one_service_one_kind_of_caller_and_a_short_time() {
    let mut with_key = get("/a");
    with_key.extensions_mut().insert(Scope::of(&[]));
    assert_eq!(seen([KEPT, ACCEPTED], REUSED_FOR / 2, with_key).await, "open /a open /a");
    assert_eq!(seen([KEPT, ACCEPTED], REUSED_FOR / 2, get("/b")).await, "open /a open /b");
    assert_eq!(seen([KEPT, ACCEPTED], REUSED_FOR * 2, get("/a")).await, "open /a open /a");
}
