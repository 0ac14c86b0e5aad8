//! Both output streams of a task as one list of lines, in the order in which they were written.
//!
//! Each stream keeps its own cursor, so a progress bar on one stream never erases a line of the
//! other. A line that is redrawn moves to the end of the list.

use std::collections::VecDeque;

use crate::api::attach::Frame;
use crate::api::client::{Client, ClientError, OutputReader, Wanted};
use crate::api::{JobView, messages};
use crate::model::order::Order as _;
use crate::model::redraws::{DrawnLine, Redraws};
use crate::model::stream::{Latest, Offsets, Output};
use crate::model::text::is_printable;

/// Most lines and bytes that are kept of each stream.
const LINES_MAX: usize = 5_000;
const BYTES_MAX: usize = 4 << 20;

/// A line is broken when it has so many bytes.
const LINE_MAX: usize = 16 * 1024;

const ESCAPE: char = '\x1b';

/// One line of output.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) output: Output,
    /// Identifies the line in its stream, also after it was redrawn.
    pub(crate) number: i64,
    /// Its place in the order of all changes.
    pub(crate) written: u64,
    /// Its only escape sequences are those for colours and styles.
    pub(crate) text: String,
    /// False for the empty line behind the cursor, and for a progress bar that was erased.
    pub(crate) is_shown: bool,
}

impl Line {
    /// The text without colours.
    pub(crate) fn plain(&self) -> String {
        let mut parts = self.text.split(ESCAPE);
        let first = parts.next().unwrap_or_default();
        let rest = parts.filter_map(|part| Some(part.split_once('m')?.1));
        [first].into_iter().chain(rest).collect::<String>().trim_end().to_owned()
    }

    /// Whether the line contains a text that is in lower case. Ignores the case of the line.
    pub(crate) fn contains(&self, lower_case: &str) -> bool {
        self.plain().to_lowercase().contains(lower_case)
    }
}

#[derive(Debug)]
struct Stream {
    output: Output,
    /// The lines that can still be redrawn, and the number of the first one.
    live: Redraws,
    first_live: i64,
    settled: VecDeque<Line>,
    settled_bytes: usize,
    /// The `written` of the last settled line. A line never comes before the line above it.
    latest: u64,
}

impl Stream {
    fn new(output: Output) -> Self {
        let live = Redraws::new(false);
        Self { output, live, first_live: 0, settled: VecDeque::new(), settled_bytes: 0, latest: 0 }
    }

    fn line(&self, drawn: &DrawnLine, number: i64, written: u64) -> Line {
        let text = without_controls(&String::from_utf8_lossy(&drawn.text));
        let mut line = Line { output: self.output, number, written, text, is_shown: true };
        line.is_shown = drawn.has_end || !line.plain().is_empty();
        line
    }

    fn settle(&mut self, drawn: &DrawnLine) {
        self.latest = self.latest.max(drawn.piece);
        let line = self.line(drawn, self.first_live, self.latest);
        self.first_live += 1;
        self.settled_bytes += line.text.len();
        self.settled.push_back(line);
    }

    /// Returns whether lines were dropped.
    fn drop_oldest(&mut self) -> bool {
        let before = self.settled.len();
        while self.settled.len() > LINES_MAX || self.settled_bytes > BYTES_MAX {
            self.settled_bytes -= self.settled.pop_front().map_or(0, |line| line.text.len());
        }
        self.settled.len() < before
    }

    fn add_changes(&self, after: u64, lines: &mut Vec<Line>) {
        let first = self.settled.partition_point(|line| line.written <= after);
        lines.extend(self.settled.range(first..).cloned());

        let mut written = self.latest;
        for (number, drawn) in (self.first_live..).zip(self.live.lines()) {
            written = written.max(drawn.piece);
            if written > after {
                lines.push(self.line(&drawn, number, written));
            }
        }
    }
}

/// The latest lines of a task.
#[derive(Debug)]
pub(crate) struct Transcript {
    streams: [Stream; 2],
    /// Counts the changes.
    written: u64,
    /// The attempt whose output is read.
    attempt: u64,
    /// The output of an element begins behind that of others, although nothing of it is missing.
    is_element: bool,
    /// Whether the task has written earlier lines than these.
    pub(crate) is_cut: bool,
}

impl Default for Transcript {
    fn default() -> Self {
        let streams = Output::ALL.map(Stream::new);
        Self { streams, written: 0, attempt: 1, is_element: false, is_cut: false }
    }
}

impl Transcript {
    pub(crate) fn of(task: &JobView) -> Self {
        Self { is_element: task.batch.is_some(), ..Self::default() }
    }

    /// Adds what a frame of the output says.
    pub(crate) fn add(&mut self, frame: &Frame) {
        for stream in &mut self.streams {
            self.is_cut |= stream.drop_oldest();
        }
        match frame {
            Frame::Stdout(bytes) => self.push(Output::Stdout, bytes),
            Frame::Stderr(bytes) => self.push(Output::Stderr, bytes),
            Frame::Gap(gap) => self.note(&messages::gap(gap)),
            Frame::OutputUnavailable(why) => self.note(&format!("the output is incomplete: {why}")),
            Frame::OutputStart(start) => {
                let skips = start.next != Offsets::default() && !self.is_element;
                self.is_cut |= skips && self.written == 0;
                if std::mem::replace(&mut self.attempt, start.attempt) != start.attempt {
                    self.note(&format!("attempt {}", start.attempt));
                }
            }
            _ => {}
        }
    }

    fn push(&mut self, output: Output, bytes: &[u8]) {
        self.written += 1;
        let stream = &mut self.streams[output as usize];
        for part in bytes.chunks(LINE_MAX / 4) {
            let added_before = stream.live.lines_added_above();
            stream.live.push(self.written, part);
            if stream.live.line_len() >= LINE_MAX {
                stream.live.push(self.written, b"\n");
            }
            stream.first_live -= (stream.live.lines_added_above() - added_before) as i64;

            while let Some(drawn) = stream.live.pop_settled() {
                stream.settle(&drawn);
            }
        }
    }

    /// Adds a line that is not from the task. Later output cannot redraw the lines before it.
    fn note(&mut self, text: &str) {
        for stream in &mut self.streams {
            let live = std::mem::replace(&mut stream.live, Redraws::new(false));
            live.lines().for_each(|drawn| stream.settle(&drawn));
        }

        self.written += 1;
        let text = format!("{ESCAPE}[2m[{text}]{ESCAPE}[0m").into_bytes();
        let note = DrawnLine { piece: self.written, text, has_end: true };
        self.streams[Output::Stderr as usize].settle(&note);
    }

    /// The place of the latest change in the order of all changes.
    pub(crate) const fn written(&self) -> u64 {
        self.written
    }

    /// The lines that are new or have moved since [`Self::written`] had this value, in their order.
    pub(crate) fn changes(&self, after: u64) -> Vec<Line> {
        let mut lines = Vec::new();
        self.streams.iter().for_each(|stream| stream.add_changes(after, &mut lines));
        lines.order_by_key(|line| line.written);
        lines
    }

    /// All lines that a reader should see.
    pub(crate) fn lines(&self) -> Vec<Line> {
        let mut lines = self.changes(0);
        lines.retain(|line| line.is_shown);
        lines
    }

    /// Removes and returns the lines that cannot change any more, stream by stream.
    pub(crate) fn take_settled(&mut self) -> Vec<Line> {
        let mut lines = Vec::new();
        for stream in &mut self.streams {
            lines.extend(stream.settled.drain(..));
            stream.settled_bytes = 0;
        }
        lines
    }
}

/// Reads the last lines of each stream of a task. Also returns the task as its home shows it.
pub(crate) async fn last_lines(
    task: &str,
    count: u64,
    client: &Client,
) -> Result<(JobView, Vec<Line>), ClientError> {
    let wanted = Wanted { latest: Latest::new(Some(count), None), ..Wanted::default() };
    let mut reader = OutputReader::open(&client.skipping_redraws(true), task, wanted).await?;
    let mut transcript = Transcript::default();
    loop {
        match reader.next().await? {
            Frame::Ended(_) => return Ok((reader.job().clone(), transcript.lines())),
            frame @ (Frame::Stdout(_) | Frame::Stderr(_)) => transcript.add(&frame),
            _ => {}
        }
    }
}

/// Removes all control characters and escape sequences, except for tabs and colours.
fn without_controls(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match letter {
            ESCAPE => kept.extend(read_sequence(&mut letters)),
            '\t' | ' '..='~' => kept.push(letter),
            _ if is_printable(letter.encode_utf8(&mut [0; 4])) => kept.push(letter),
            _ => {}
        }
    }
    kept
}

/// Reads what follows an escape character. Returns the sequence if it only sets a style.
fn read_sequence(letters: &mut std::str::Chars<'_>) -> Option<String> {
    match letters.next()? {
        '[' => {
            let mut parameters = String::new();
            let last = loop {
                match letters.next()? {
                    letter @ ' '..='?' => parameters.push(letter),
                    letter => break letter,
                }
            };
            let is_plain = parameters.chars().all(|letter| matches!(letter, '0'..='9' | ';'));
            (last == 'm' && is_plain).then(|| format!("{ESCAPE}[{parameters}m"))
        }
        // A title, a link or a clipboard request ends with BEL, or with ESC and a backslash.
        ']' | 'P' | '_' | '^' => {
            if letters.find(|letter| matches!(*letter, '\x07' | ESCAPE)) == Some(ESCAPE) {
                letters.next();
            }
            None
        }
        // The name of a character set follows.
        '(' | ')' => letters.next().and(None),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stdout(text: &str) -> Frame {
        Frame::Stdout(text.to_owned().into())
    }

    fn stderr(text: &str) -> Frame {
        Frame::Stderr(text.to_owned().into())
    }

    fn transcript(frames: &[Frame]) -> Transcript {
        let mut transcript = Transcript::default();
        frames.iter().for_each(|frame| transcript.add(frame));
        transcript
    }

    fn shown(transcript: &Transcript) -> Vec<String> {
        transcript.lines().iter().map(Line::plain).collect()
    }

    #[test]
    fn both_streams_are_in_order_and_a_bar_erases_no_line_of_the_other() {
        let frames = [
            stdout("start\n"),
            stderr("warning\n\repochs 1/2\n\rsteps 1/9"),
            stdout("loss 3\n"),
            stderr("\x1b[A\repochs 2/2\n\rsteps 2/9\x1b[A"),
            stdout("done\n"),
        ];
        let expected = ["start", "warning", "loss 3", "epochs 2/2", "steps 2/9", "done"];
        assert_eq!(shown(&transcript(&frames)), expected);
    }

    #[test]
    fn a_reader_that_applies_the_changes_has_the_same_lines() {
        let many = (0..100).map(|number| format!("{number}\n")).collect::<String>();
        let frames = [
            stderr("\x1b[2Aabove\n\nbar 1"),
            stdout(&many),
            stderr("\rbar 2"),
            stdout("half"),
            stderr("\r\x1b[2K"),
            stdout(" a line\n"),
        ];
        let mut transcript = Transcript::default();
        let mut read: Vec<Line> = Vec::new();
        for frame in &frames {
            let before = transcript.written();
            transcript.add(frame);
            for line in transcript.changes(before) {
                read.retain(|old| (old.output, old.number) != (line.output, line.number));
                if line.is_shown {
                    read.push(line);
                }
            }
            assert_eq!(read.iter().map(Line::plain).collect::<Vec<_>>(), shown(&transcript));
        }
        assert_eq!(read.len(), 103);
    }

    #[test]
    fn only_colours_remain_of_escape_sequences() {
        let line = "\x1b]2;title\x07\x1b[?1000h\x1b[31mred\x1b[0m \x1b]8;;x\x1b\\link\u{202e}\n";
        let lines = transcript(&[stdout(line)]).lines();
        assert_eq!(lines[0].text, "\x1b[31mred\x1b[0m link");
        assert_eq!(lines[0].plain(), "red link");
    }

    #[test]
    fn a_progress_bar_does_not_push_out_the_warning_above_it() {
        let mut transcript = transcript(&[stderr("warning\n")]);
        (0..=18_000).for_each(|step| transcript.add(&stderr(&format!("\r{step:#>70}"))));
        assert_eq!(shown(&transcript), ["warning".into(), format!("{:#>70}", 18_000)]);
    }

    #[test]
    fn the_memory_for_a_flood_is_limited() {
        let flood = [stdout(&"x".repeat(5 << 20)), stdout(&"y\n".repeat(6_000)), stdout("end")];
        let transcript = transcript(&flood);
        assert!(transcript.is_cut && transcript.lines().len() < LINES_MAX + 40);
    }
}
