//! The elements of an array as rows of a table, for `top` and the page.

use futures::StreamExt as _;
use futures::stream;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::failure::{self, error_line};
use super::transcript::{Line, last_lines};
use crate::api::client::{Client, ClientError};
use crate::api::{ArrayView, Code, JobStatus, JobView};
use crate::model::array::{Array, Indexes};
use crate::model::time::Duration;

/// Elements whose output is read at once, and how long one of them may take.
const AT_ONCE: usize = 8;
const READ_WITHIN: Duration = Duration::from_secs(2);

/// The states by which elements are grouped, in the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Group {
    Failed,
    /// Ended in an array that has too many failed or cancelled elements to list them all.
    Unlisted,
    Running,
    Waiting,
    Succeeded,
    Cancelled,
}

/// One element.
#[derive(Debug, Serialize)]
pub(crate) struct Element {
    pub(crate) index: u32,
    #[serde(flatten)]
    pub(crate) job: JobView,
    /// Its error line if it has failed, and otherwise the last line of its output.
    pub(crate) last_line: Option<String>,
}

/// A part of the table.
#[derive(Debug, Serialize)]
pub(crate) struct Elements {
    pub(crate) elements: Vec<Element>,
    /// The number of rows in the whole table.
    pub(crate) total: usize,
}

/// Returns these rows of the table, in which failed elements come first.
pub(crate) async fn list(
    array: &str,
    only: Option<Group>,
    rows: std::ops::Range<usize>,
    client: &Client,
) -> Result<Elements, ClientError> {
    let (home, job) = client.find(array).await?;
    let Some(view) = &job.array else {
        return Err(Code::NotAnArray.error(format!("job {} is not an array", job.id)).into());
    };
    let mut indexes = grouped(view);
    indexes.retain(|(group, _)| only.is_none_or(|only| only == *group));

    let total = indexes.len();
    let wanted = indexes.into_iter().take(rows.end).skip(rows.start);
    let read = stream::iter(wanted).map(|(_, index)| element(&job.id, index, &home, client));
    let elements: Vec<_> = read.buffered(AT_ONCE).collect().await;
    Ok(Elements { elements: elements.into_iter().collect::<Result<_, _>>()?, total })
}

/// All indexes with their groups, in the order of the table.
fn grouped(array: &ArrayView) -> Vec<(Group, u32)> {
    let Ok(Array { indexes, .. }) = array.spec.parse() else { return Vec::new() };
    let lacks_cancelled = array.cancelled > 0 && array.cancelled_indexes.is_empty();
    let is_complete = array.failures_missing == 0 && !lacks_cancelled;
    let rest = if is_complete { Group::Succeeded } else { Group::Unlisted };
    let mut groups = vec![rest; indexes.len() as usize];
    let failed = array.failures.iter().map(|failure| (Group::Failed, &failure.indexes));
    let others = [
        (Group::Running, &array.running_indexes),
        (Group::Waiting, &array.waiting_indexes),
        (Group::Cancelled, &array.cancelled_indexes),
    ];
    for (group, listed) in failed.chain(others) {
        // A list is empty, or may have more ranges than one array can.
        for range in listed.split(',').filter_map(|range| range.parse::<Indexes>().ok()) {
            let members = (0..range.len()).filter_map(|position| range.get(position));
            for position in members.filter_map(|index| indexes.position(index)) {
                groups[position as usize] = group;
            }
        }
    }

    let index = |(position, group)| Some((group, indexes.get(position)?));
    let mut all: Vec<(Group, u32)> = (0..).zip(groups).filter_map(index).collect();
    all.sort_by_key(|(group, _)| *group as u8);
    all
}

async fn element(
    array: &str,
    index: u32,
    home: &Client,
    client: &Client,
) -> Result<Element, ClientError> {
    let mut job = home.job(&format!("{array}.{index}")).await?;
    job.command_line = None;

    let mut last_line = None;
    if job.node.is_some() {
        let has_failed = job.state == JobStatus::Failed;
        let count = if has_failed { failure::LINES } else { 3 };
        let read = timeout(READ_WITHIN, Box::pin(last_lines(&job.id, count, client))).await;
        if let Ok(Ok((_, lines))) = read {
            last_line = match has_failed {
                true => error_line::find(&lines).map(|error| error.to_string()),
                false => lines.iter().rev().map(Line::plain).find(|line| !line.is_empty()),
            };
        }
    }
    Ok(Element { index, job, last_line: last_line.map(error_line::shortened) })
}
