//! The output of a job as the lines that the page shows: live, searched, and the links in it.

use axum::extract::{Path, Query, State};
use axum::response::Response;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::log::json_lines;
use crate::api::attach::Frame;
use crate::api::client::{Client, ClientError, OutputReader, Wanted};
use crate::api::json::Json;
use crate::cli::web::answer::Refusal;
use crate::cli::web::worker::Worker;
use crate::client::transcript::{Line, Transcript};
use crate::clock;
use crate::model::order::Order as _;
use crate::model::stream::{Latest, Output};
use crate::model::time::Duration;

/// Lines of each stream with which a log starts.
const TAIL: u64 = 2_000;

/// How long changes are collected before the page gets them.
const GATHER: Duration = Duration::from_millis(80);

/// Most lines that a search returns.
const FOUND_MAX: usize = 1_000;

/// How many bytes at the start of each stream are searched for links, and most links of a job.
const LINKS_WITHIN_BYTES: usize = 256 * 1024;
const LINKS_MAX: usize = 5;
const LINK_BYTES_MAX: usize = 2_048;

/// Parts of the addresses at which experiment trackers show a run.
const TRACKERS: [(&str, &str); 6] = [
    ("/#/experiments/", "/runs/"),
    ("clear.ml/", "/experiments/"),
    ("comet.com/", ""),
    ("gradio.live", ""),
    ("neptune.ai/", "/e/"),
    ("wandb.", "/runs/"),
];

/// Sends `lines` and `is_cut` after each change, and last `ended` or `error`. A line replaces the
/// one with its `id`, and goes to the end. Its `text` is `null` if it was erased.
pub(super) async fn follow(State(worker): State<Worker>, Path(job): Path<String>) -> Response {
    json_lines(&worker, async move |client, sender| send(client, &job, sender).await).await
}

async fn send(client: &Client, job: &str, to: &mpsc::Sender<Value>) -> Result<(), ClientError> {
    let latest = Latest::new(Some(TAIL), None);
    let wanted = Wanted { follow: true, latest, ..Wanted::default() };
    let mut reader = OutputReader::open(&client.skipping_redraws(true), job, wanted).await?;
    let mut transcript = Transcript::of(reader.job());

    let mut sent = 0;
    let mut send_at = Some(clock::now() + GATHER);
    loop {
        let frame = tokio::select! {
            biased;
            () = clock::sleep_until(send_at) => None,
            // A frame that has arrived in part stays in the reader's buffer.
            frame = reader.next() => Some(frame?),
        };
        let has_ended = matches!(frame, Some(Frame::Ended(_)));
        if !has_ended && let Some(frame) = frame {
            transcript.add(&frame);
            send_at.get_or_insert_with(|| clock::now() + GATHER);
            continue;
        }

        let lines: Vec<Value> = transcript.changes(sent).iter().map(as_json).collect();
        let news = json!({ "lines": lines, "is_cut": transcript.is_cut, "ended": has_ended });
        if to.send(news).await.is_err() || has_ended {
            return Ok(());
        }
        sent = transcript.written();
        send_at = None;
    }
}

fn as_json(line: &Line) -> Value {
    let stream = line.output.name();
    let text = line.is_shown.then_some(&line.text);
    json!({ "id": format!("{stream} {}", line.number), "stream": stream, "text": text })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Search {
    text: String,
}

/// The first lines of the whole output that contain a text, and whether there are more.
pub(super) async fn search(
    State(worker): State<Worker>,
    Path(job): Path<String>,
    Query(Search { text }): Query<Search>,
) -> Result<Json<Value>, Refusal> {
    let text = text.to_lowercase();
    let search = move |client: Client| async move {
        let mut reader = OutputReader::open(&client, &job, Wanted::default()).await?;
        let mut transcript = Transcript::default();
        let mut found = Vec::new();
        while found.len() <= FOUND_MAX {
            let frame = reader.next().await?;
            if matches!(frame, Frame::Ended(_)) {
                found.extend(transcript.lines().into_iter().filter(|line| line.contains(&text)));
                break;
            }
            transcript.add(&frame);
            found.extend(transcript.take_settled().into_iter().filter(|line| line.contains(&text)));
        }

        found.order_by_key(|line| line.written);
        let lines: Vec<Value> = found.iter().take(FOUND_MAX).map(as_json).collect();
        Ok(Json(json!({ "lines": lines, "has_more": found.len() > FOUND_MAX })))
    };
    worker.ask(search).await
}

/// The addresses of the job's runs in experiment trackers, which print them when they start.
/// `is_complete` says that further output cannot add a link.
pub(super) async fn links(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<Value>, Refusal> {
    let find = move |client: Client| async move {
        let mut links = Vec::new();
        let mut is_complete = true;
        for output in Output::ALL {
            let wanted = Wanted { only: Some(output), ..Wanted::default() };
            let mut reader = OutputReader::open(&client, &job, wanted).await?;
            let mut start = Vec::new();
            while start.len() < LINKS_WITHIN_BYTES {
                match reader.next().await? {
                    Frame::Stdout(bytes) | Frame::Stderr(bytes) => start.extend_from_slice(&bytes),
                    Frame::Ended(_) => break,
                    _ => {}
                }
            }
            add_links(&String::from_utf8_lossy(&start), &mut links);
            is_complete &= start.len() >= LINKS_WITHIN_BYTES;
        }
        Ok(Json(json!({ "links": links, "is_complete": is_complete })))
    };
    worker.ask(find).await
}

fn add_links(output: &str, links: &mut Vec<String>) {
    let is_outside = |letter: char| !letter.is_ascii_graphic() || "\"'<>".contains(letter);
    // The last word may be incomplete.
    let words = output.rsplit_once(is_outside).map_or("", |(whole, _)| whole).split(is_outside);
    for word in words.filter(|word| word.len() <= LINK_BYTES_MAX) {
        let Some(start) = word.find("http") else { continue };
        let link = word[start..].trim_end_matches(['.', ',', ')']);

        let is_address = link.starts_with("https://") || link.starts_with("http://");
        let is_run = TRACKERS.iter().any(|(site, run)| link.contains(site) && link.contains(run));
        if is_address && is_run && links.len() < LINKS_MAX && !links.iter().any(|old| old == link) {
            links.push(link.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_runs_of_trackers_are_links_of_a_job() {
        let output = "see https://pip.pypa.io/warnings and https://wandb.ai/ada/birds\n\
            wandb: View run at \x1b[34mhttps://wandb.ai/ada/birds/runs/x1\x1b[0m\n\
            again: https://wandb.ai/ada/birds/runs/x1.\n\
            javascript:alert(1)//httpwandb./runs/\n\
            View run at: http://lab:5000/#/experiments/0/runs/9f\n";
        let mut links = Vec::new();
        add_links(output, &mut links);
        let expected =
            ["https://wandb.ai/ada/birds/runs/x1", "http://lab:5000/#/experiments/0/runs/9f"];
        assert_eq!(links, expected);
    }
}
