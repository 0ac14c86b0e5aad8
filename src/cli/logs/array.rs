//! Prints the output of all elements of an array. Each line starts with its element's index.

use std::collections::HashSet;

use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};

use super::{json_piece, print};
use crate::api::attach::{self, Frame};
use crate::api::client::{Client, ClientError, FOLLOW_AGAIN, RESTARTS_WITHIN, Wanted};
use crate::api::{ArrayView, JobView, messages};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::cli::ranks::{Lines, task_frames};
use crate::clock;
use crate::model::array::{Array, Indexes};
use crate::model::stream::Output;
use crate::model::text::printable_json;

/// Elements whose output is requested ahead of the element that is printed.
const READ_AHEAD: usize = 16;

/// Most elements that are followed at the same time. Each is one of the home's readers.
const FOLLOWED_MAX: usize = 64;

/// Most messages about missing output. A node that is down may have run thousands of elements.
const PROBLEMS_MAX: usize = 10;

enum Event {
    /// A frame of the element with this index.
    Frame(u32, Frame),
    /// The array has ended, or cannot be followed any further.
    End(Result<Box<JobView>, ClientError>),
}

type Events<'a> = LocalBoxStream<'a, Event>;

pub(super) async fn run(
    job: &str,
    wanted: &Wanted,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let (home, found) = client.find(job).await?;
    let Some(array) = &found.array else {
        return Err(Failure::usage(format!("`{job}` names another job now: use the array's id")));
    };
    let follows = wanted.follow && !found.state.is_ended();
    if follows && array.running as usize > FOLLOWED_MAX {
        let told = format!("following {FOLLOWED_MAX} elements at a time; the others come later");
        printer.message(&told);
    }
    let mut events = match follows {
        true => as_written(client, &found.id, array, wanted),
        false => by_index(&home, &found, array, wanted).await,
    };
    let mut log = Log { printer, lines: Lines::default(), separator: "[", problems: 0 };
    log.lines.has_labels = true;
    let mut end = Ok(Box::new(found.clone()));
    while let Some(event) = events.next().await {
        match event {
            Event::Frame(index, frame) if log.add(index, &frame)? => return Ok(Exit::Done),
            Event::Frame(..) => {}
            Event::End(result) => end = result,
        }
    }
    let end = end.map_err(Failure::from);
    if printer.json {
        log.add_json(&match &end {
            Ok(job) => json!({ "job": job }),
            Err(failure) => json!({ "error": failure.error }),
        })?;
        printer.line("]")?;
        return Ok(if end.is_ok() && log.problems == 0 { Exit::Done } else { Exit::Failed });
    }
    let job = end?;
    match job.array.as_ref().filter(|array| array.waiting > 0 && !job.state.is_ended()) {
        Some(ArrayView { waiting, .. }) => printer.message(&format!(
            "elements that are still waiting: {waiting}; to follow them: gpuvine logs -f {}",
            job.id
        )),
        None => super::ended(&job, None, printer)?,
    }
    if log.problems > PROBLEMS_MAX {
        let more = log.problems - PROBLEMS_MAX;
        printer.message(&format!("further parts of the output that are missing: {more}"));
    }
    if log.problems > 0 {
        return Ok(Exit::Failed);
    }
    if wanted.only.is_none() && wanted.latest.is_none() {
        client.confirm_job(&job, true).await;
    }
    Ok(Exit::Done)
}

/// A test for whether an index is in a list such as `2-9`.
fn is_among(list: &str) -> impl Fn(u32) -> bool {
    // The list may have more ranges than one `Indexes` takes.
    let ranges: Vec<Indexes> = list.split(',').filter_map(|range| range.parse().ok()).collect();
    move |index| ranges.iter().any(|range| range.position(index).is_some())
}

fn element(home: &Client, id: &str, index: u32, wanted: Wanted) -> Events<'static> {
    task_frames(home, id, index, wanted).map(move |frame| Event::Frame(index, frame)).boxed_local()
}

/// The output that is there, one element after the other.
async fn by_index<'a>(
    home: &'a Client,
    job: &'a JobView,
    array: &'a ArrayView,
    wanted: &'a Wanted,
) -> Events<'a> {
    let is_waiting = is_among(&array.waiting_indexes);
    let is_cancelled = is_among(&array.cancelled_indexes);
    let id = job.id.as_str();
    // Most elements of a large cancelled array have never started, and need no request.
    let started = match job.state.is_ended() && array.cancelled > 0 {
        true => with_output(home, id).await.ok(),
        false => None,
    };
    let has_none = move |index: u32| {
        let is_unused = started.as_ref().is_some_and(|started| !started.contains(&index));
        is_waiting(index) || is_unused && is_cancelled(index)
    };
    let spec = array.spec.parse::<Array>().ok();
    let all = (0..).map_while(move |position| spec.as_ref()?.indexes.get(position));
    stream::iter(all.filter(move |index| !has_none(*index)))
        .map(move |index| element(home, id, index, Wanted { follow: false, ..wanted.clone() }))
        .map(futures::StreamExt::into_future)
        .buffered(READ_AHEAD)
        .flat_map(|(first, rest)| stream::iter(first).chain(rest))
        .boxed_local()
}

/// The elements of an ended array that have output.
async fn with_output(home: &Client, id: &str) -> Result<HashSet<u32>, ClientError> {
    let mut news = news(home, id);
    let mut indexes = HashSet::new();
    while let Some(frame) = news.try_next().await? {
        if let Frame::Elements(found) = frame {
            indexes.extend(found.indexes);
        }
    }
    Ok(indexes)
}

/// The output of all elements while they write it, until the array has ended.
fn as_written<'a>(
    client: &'a Client,
    id: &'a str,
    array: &'a ArrayView,
    wanted: &'a Wanted,
) -> Events<'a> {
    let starts_later = is_among(&array.waiting_indexes);
    let mut known = HashSet::new();
    let follow = move |news: Result<Frame, ClientError>| {
        let end = match news {
            Ok(Frame::Elements(found)) => {
                let new = found.indexes.into_iter().filter(|index| known.insert(*index));
                let read = |index| {
                    let latest = wanted.latest.filter(|_| !starts_later(index));
                    element(client, id, index, Wanted { latest, ..wanted.clone() })
                };
                return new.map(read).collect::<Vec<_>>();
            }
            Ok(Frame::Ended(job)) => Ok(job),
            Ok(_) => return Vec::new(),
            Err(error) => Err(error),
        };
        vec![stream::iter([Event::End(end)]).boxed_local()]
    };
    let elements = news(client, id).map(follow).flat_map(stream::iter);
    elements.flatten_unordered(FOLLOWED_MAX).boxed_local()
}

/// What the array's home says about the elements. A new or restarted home names all of them again.
fn news<'a>(client: &'a Client, id: &'a str) -> LocalBoxStream<'a, Result<Frame, ClientError>> {
    let news = stream::try_unfold((None, false), move |(mut open, has_ended)| async move {
        if has_ended {
            return Ok::<_, ClientError>(None);
        }
        let client = client.clone().retry_for(RESTARTS_WITHIN);
        let connect = async |client: &Client| client.find(id).await?.0.elements(id).await;
        loop {
            let mut frames = match open.take() {
                Some(frames) => frames,
                None => attach::frames(client.until_answered(&connect).await?),
            };
            if let Ok(Some(frame)) = frames.try_next().await {
                let has_ended = matches!(frame, Frame::Ended(_));
                return Ok(Some((frame, (Some(frames), has_ended))));
            }
            clock::sleep_until(Some(clock::now() + FOLLOW_AGAIN)).await;
        }
    });
    news.boxed_local()
}

/// Prints the frames of elements.
struct Log<'a> {
    printer: &'a Printer,
    lines: Lines,
    /// What comes before the next item of the JSON array.
    separator: &'static str,
    /// How many parts of the output are missing.
    problems: usize,
}

impl Log<'_> {
    /// Returns true if the reader has closed standard output.
    fn add(&mut self, index: u32, frame: &Frame) -> Result<bool, Failure> {
        self.problems += usize::from(matches!(frame, Frame::Gap(_) | Frame::OutputUnavailable(_)));
        if self.printer.json {
            if let Some(mut piece) = json_piece(frame) {
                piece["index"] = index.into();
                self.add_json(&piece)?;
            }
            return Ok(false);
        }
        let mut push = |output, bytes: &[u8]| print(output, &self.lines.push(index, output, bytes));
        let problem = match frame {
            Frame::Stdout(bytes) => return Ok(push(Output::Stdout, bytes)?),
            Frame::Stderr(bytes) => return Ok(push(Output::Stderr, bytes)?),
            Frame::Gap(gap) => Some(messages::gap(gap)),
            Frame::OutputUnavailable(why) => Some(format!("its output is incomplete: {why}")),
            Frame::Ended(_) => None,
            _ => return Ok(false),
        };
        let mut is_closed = false;
        while let Some((output, line)) = self.lines.rest_of(index) {
            is_closed |= print(output, &line)?;
        }
        if let Some(problem) = problem.filter(|_| self.problems <= PROBLEMS_MAX) {
            self.printer.message(&format!("element {index}: {problem}"));
        }
        Ok(is_closed)
    }

    fn add_json(&mut self, item: &Value) -> Result<Exit, Failure> {
        let separator = std::mem::replace(&mut self.separator, ",");
        self.printer.line(&printable_json(&format!("{separator}{item}")))
    }
}
