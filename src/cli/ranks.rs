//! The output of the tasks of a job over several nodes, as one stream of whole lines.

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::{LocalBoxStream, SelectAll, unfold};

use crate::api::attach::Frame;
use crate::api::client::{Client, ClientError, OutputReader, RESTARTS_WITHIN, Wanted};
use crate::model::stream::Output;

/// A longer line is printed in parts.
const LINE_MAX: usize = 64 * 1024;

/// Frames of several tasks, each with its rank.
#[derive(Default)]
pub(crate) struct Ranks<'a> {
    outputs: SelectAll<LocalBoxStream<'a, (u32, Frame)>>,
    pub(crate) lines: Lines,
}

impl Ranks<'_> {
    /// Whether the output of any task is read.
    pub(crate) fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    /// Reads the output of a task until its end.
    pub(crate) fn read(&mut self, client: &Client, job: &str, rank: u32, wanted: Wanted) {
        let frames = task_frames(client, job, rank, wanted);
        self.outputs.push(frames.map(move |frame| (rank, frame)).boxed_local());
    }

    /// The next frame of any task; `None` after the last one. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<(u32, Frame)> {
        self.outputs.next().await
    }
}

/// The output of the task with this rank, or of the element of an array with this index. The last
/// frame is [`Frame::Ended`] or [`Frame::OutputUnavailable`].
pub(super) fn task_frames(
    client: &Client,
    job: &str,
    rank: u32,
    wanted: Wanted,
) -> LocalBoxStream<'static, Frame> {
    let client = match wanted.follow {
        // The daemon may just be restarting.
        true => client.clone().retry_for(RESTARTS_WITHIN),
        false => client.clone(),
    };
    let source = Source::New(client, format!("{job}.{rank}"), wanted);
    let frames = unfold(Some(source), async |source| match next(source?).await {
        Ok((frame @ Frame::Ended(_), _)) => Some((frame, None)),
        Ok((frame, reader)) => Some((frame, Some(Source::Open(reader)))),
        Err(error) => Some((Frame::OutputUnavailable(error.to_string()), None)),
    });
    frames.boxed_local()
}

/// Where the output of a task comes from.
enum Source {
    New(Client, String, Wanted),
    Open(Box<OutputReader>),
}

async fn next(source: Source) -> Result<(Frame, Box<OutputReader>), ClientError> {
    let mut reader = match source {
        Source::New(client, task, wanted) => {
            let open =
                async |client: &Client| OutputReader::open(client, &task, wanted.clone()).await;
            Box::new(client.until_answered(open).await?)
        }
        Source::Open(reader) => reader,
    };
    Ok((reader.next().await?, reader))
}

/// Puts the output of several tasks together, so that none begins in the middle of another's line.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    /// Whether each line begins with the rank of its task.
    pub(crate) has_labels: bool,
    /// The beginnings of lines, for each rank and output.
    begun: BTreeMap<u32, [BytesMut; 2]>,
}

impl Lines {
    /// Adds output. Returns the lines that are complete now.
    pub(crate) fn push(&mut self, rank: u32, output: Output, bytes: &[u8]) -> Bytes {
        let begun = &mut self.begun.entry(rank).or_default()[output as usize];
        begun.extend_from_slice(bytes);
        // Progress bars go back to the start of their line.
        let end = begun.iter().rposition(|byte| matches!(byte, b'\n' | b'\r')).map(|at| at + 1);
        let is_long = begun.len() > LINE_MAX;
        let end = end.unwrap_or(if is_long { begun.len() } else { 0 });
        let lines = begun.split_to(end).freeze();
        self.label(rank, lines)
    }

    /// The next line that was never completed, after the end of all output.
    pub(crate) fn rest(&mut self) -> Option<(Output, Bytes)> {
        loop {
            let rank = *self.begun.keys().next()?;
            if let Some(rest) = self.rest_of(rank) {
                return Some(rest);
            }
        }
    }

    /// The same for one task, which is forgotten when it has no such line.
    pub(crate) fn rest_of(&mut self, rank: u32) -> Option<(Output, Bytes)> {
        let mut begun = self.begun.remove(&rank)?;
        let output = Output::ALL.into_iter().find(|output| !begun[*output as usize].is_empty())?;
        let line = begun[output as usize].split().freeze();
        self.begun.insert(rank, begun);
        let mut line = BytesMut::from(self.label(rank, line));
        // Otherwise the next one would continue it.
        line.put_u8(b'\n');
        Some((output, line.freeze()))
    }

    fn label(&self, rank: u32, lines: Bytes) -> Bytes {
        if !self.has_labels {
            return lines;
        }
        let mut labelled = BytesMut::with_capacity(lines.len() + 16);
        for line in lines.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
            if line != b"\n" || !labelled.ends_with(b"\r") {
                labelled.extend_from_slice(format!("{rank}: ").as_bytes());
            }
            labelled.extend_from_slice(line);
        }
        labelled.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_several_tasks_are_not_mixed() {
        let mut lines = Lines { has_labels: true, ..Lines::default() };
        let mut push = |rank, bytes: &[u8]| lines.push(rank, Output::Stdout, bytes);
        assert_eq!(push(0, b"on"), "");
        assert_eq!(push(1, b"two\r\nthr"), "1: two\r\n");
        assert_eq!(push(0, b"e\n\n"), "0: one\n0: \n");
        assert_eq!(push(0, b"\r10%"), "0: \r");
        assert_eq!(push(2, &[b'x'; LINE_MAX + 1]).len(), LINE_MAX + 4);
        assert_eq!(lines.rest(), Some((Output::Stdout, "0: 10%\n".into())));
        assert_eq!(lines.rest(), Some((Output::Stdout, "1: thr\n".into())));
        assert_eq!(lines.rest(), None);
    }
}
