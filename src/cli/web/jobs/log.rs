//! The unchanged output of a job, as one line of JSON for each piece. The page saves it as a file.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse as _, Response};
use data_encoding::BASE64;
use futures::stream;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc::{self, Sender};

use crate::api::attach::{Frame, Position};
use crate::api::client::{Client, ClientError, OutputReader, Wanted};
use crate::api::messages;
use crate::cli::exit::Failure;
use crate::cli::web::worker::Worker;
use crate::model::stream::{Latest, Offsets, Output};

/// Pieces that wait for the browser. After that, the job's node waits.
const PIECES_MAX: usize = 4;

const LEFT_OUT: &str = "earlier output is left out; see `gpuvine logs`";

/// Where to start: with the last lines, or at the `next` of a piece. The page sets only `follow`,
/// but all of these parameters are released.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Start {
    tail: Option<u64>,
    /// Whether to continue until the job has ended. That is the default.
    follow: Option<bool>,
    attempt: Option<u64>,
    #[serde(default)]
    stdout: u64,
    #[serde(default)]
    stderr: u64,
}

/// Sends `base64` or `note` with `next`, and last `ended` or `error`. A piece that belongs to one
/// stream names it in `stream`.
pub(super) async fn follow(
    State(worker): State<Worker>,
    Path(job): Path<String>,
    Query(start): Query<Start>,
) -> Response {
    let next = Offsets { stdout: start.stdout, stderr: start.stderr };
    let from = Position { attempt: start.attempt.unwrap_or(1), next };
    let latest = Latest::new(start.tail, None);
    let wanted = Wanted { follow: start.follow.unwrap_or(true), latest, from, ..Wanted::default() };
    json_lines(&worker, async move |client, sender| send(client, &job, wanted, sender).await).await
}

/// Answers with each value that `send` gives to the channel, as one line. An error is the last one.
pub(super) async fn json_lines(
    worker: &Worker,
    send: impl AsyncFnOnce(&Client, &Sender<Value>) -> Result<(), ClientError> + Send + 'static,
) -> Response {
    let (sender, mut receiver) = mpsc::channel(PIECES_MAX);
    let work = move |client: Client| async move {
        let sent = tokio::select! {
            sent = send(&client, &sender) => sent,
            () = sender.closed() => Ok(()),
        };
        if let Err(error) = sent {
            let _ = sender.send(json!({ "error": Failure::from(error).error })).await;
        }
    };
    worker.spawn(work).await;
    let lines = stream::poll_fn(move |context| {
        let line = |piece: Value| Ok::<_, Infallible>(format!("{piece}\n"));
        receiver.poll_recv(context).map(|piece| piece.map(line))
    });
    // Without the second header, nginx would hold back the lines.
    let headers = [("content-type", "application/x-ndjson"), ("x-accel-buffering", "no")];
    (headers, Body::from_stream(lines)).into_response()
}

async fn send(
    client: &Client,
    job: &str,
    wanted: Wanted,
    to: &Sender<Value>,
) -> Result<(), ClientError> {
    let mut next = wanted.from;
    let latest = wanted.latest;
    let client = client.skipping_redraws(true);
    let mut reader = OutputReader::open(&client, job, wanted).await?;
    let mut has_output = false;
    loop {
        let frame = reader.next().await?;
        has_output |= matches!(frame, Frame::Stdout(_) | Frame::Stderr(_));
        let mut before = next;
        next.advance(&frame);
        let of = |output: Output, key: &str, value: String| {
            let stream = output.name();
            json!({ "stream": stream, key: value, "next": next })
        };
        let pieces = match &frame {
            Frame::Stdout(bytes) => vec![of(Output::Stdout, "base64", BASE64.encode(bytes))],
            Frame::Stderr(bytes) => vec![of(Output::Stderr, "base64", BASE64.encode(bytes))],
            Frame::Gap(gap) => vec![of(gap.output, "note", messages::gap(gap))],
            // Only the redraws of progress bars were left out.
            Frame::OutputStart(_) if has_output && next.attempt == before.attempt => {
                vec![json!({ "next": next })]
            }
            // The output of an element begins behind that of others.
            Frame::OutputStart(_) if latest.is_none() && next.attempt == before.attempt => continue,
            Frame::OutputStart(_) if next.next != Offsets::default() && next != before => {
                let mut start = next.next;
                if next.attempt != before.attempt {
                    before.next = Offsets::default();
                }
                let is_cut = |output: &Output| *start.of(*output) > *before.next.of(*output);
                let note = |output| of(output, "note", LEFT_OUT.into());
                Output::ALL.into_iter().filter(is_cut).map(note).collect()
            }
            Frame::OutputStart(_) if next.attempt != before.attempt => {
                vec![json!({ "note": format!("attempt {}", next.attempt), "next": next })]
            }
            Frame::OutputUnavailable(why) => {
                vec![json!({ "note": format!("the output is incomplete: {why}") })]
            }
            Frame::Ended(_) => vec![json!({ "ended": true })],
            _ => continue,
        };
        for piece in pieces {
            if to.send(piece).await.is_err() {
                return Ok(());
            }
        }
        if matches!(frame, Frame::Ended(_)) {
            return Ok(());
        }
    }
}
