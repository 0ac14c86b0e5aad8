//! Finds the loss and the other metrics of a training in what its program prints and writes.
//!
//! A [`Reader`] takes one output or file in pieces of any size. It collects a [`Series`] for each
//! metric, with a limited number of points. [`curves`] then joins the series of all sources and
//! attempts of a job, and decides what the axis of each curve counts. This module does no I/O.
//!
//! A missing curve is better than a wrong one. So free text counts only where it uses the usual
//! name of a metric (`names.rs`), or where its line names a step or an epoch.

mod curve;
mod events;
mod line;
mod names;
mod records;
mod series;
mod tables;
#[cfg(test)]
mod tests;
mod text;

use serde::{Deserialize, Serialize};

pub(crate) use self::curve::{Axis, Curve, curves, rank};
use self::events::Events;
pub(crate) use self::names::{is_better_when_low, is_metric, is_of_validation, key_of};
use self::records::Table;
pub(crate) use self::series::{Collection, Series};
use self::text::Text;

/// Most bytes of a line. A longer line is skipped.
const LINE_MAX: usize = 64 * 1024;

/// A file in which so many bytes have no metric is a data set or another log.
const BARREN_BYTES: usize = 4 * 1024 * 1024;

/// After each so many redraws of progress bars, a smaller part of the next ones is read. A curve
/// keeps far fewer points anyway.
const REDRAWS_READ: u64 = 50_000;

/// The kinds of sources. A later kind has more exact values and steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Format {
    Output,
    Log,
    JsonLines,
    Csv,
    TensorBoard,
}

impl Format {
    /// `None` unless a file with this name may have metrics.
    pub(crate) fn of_file(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        let (stem, extension) = name.rsplit_once('.')?;
        match extension {
            _ if name.contains("tfevents") => Some(Self::TensorBoard),
            "csv" | "tsv" => Some(Self::Csv),
            "jsonl" | "ndjson" => Some(Self::JsonLines),
            "json" if ["metric", "log", "scalars"].iter().any(|word| stem.contains(word)) => {
                Some(Self::JsonLines)
            }
            "log" => Some(Self::Log),
            "txt" if stem.contains("log") => Some(Self::Log),
            _ => None,
        }
    }
}

/// Reads one output or file.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    parser: Parser,
    found: Collection,
    /// The beginning of a line whose end has not arrived.
    line: Vec<u8>,
    /// Whether the present line is too long, or lacks its beginning.
    skips_line: bool,
    bytes: usize,
    /// The states of progress bars that another state has replaced.
    redraws: u64,
}

#[derive(Clone, Debug)]
enum Parser {
    Text(Text),
    Table(Table),
    Events(Events),
}

impl Reader {
    /// `source` is the name of the output, or the path of the file.
    pub(crate) fn new(format: Format, source: &str) -> Self {
        let parser = match format {
            Format::Output | Format::Log | Format::JsonLines => Parser::Text(Text::default()),
            Format::Csv => Parser::Table(Table::default()),
            Format::TensorBoard => Parser::Events(Events::default()),
        };
        let found = Collection::of_source(format, source);
        Self { parser, found, line: Vec::new(), skips_line: false, bytes: 0, redraws: 0 }
    }

    /// Takes the next bytes.
    pub(crate) fn read(&mut self, mut bytes: &[u8]) {
        self.bytes = self.bytes.saturating_add(bytes.len());
        if let Parser::Events(events) = &mut self.parser {
            return events.read(bytes, &mut self.found);
        }
        while let Some(end) = memchr::memchr2(b'\n', b'\r', bytes) {
            if self.skips_redraw(&bytes[end..]) {
                self.line.clear();
                self.skips_line = false;
            } else if self.line.is_empty() && end <= LINE_MAX {
                self.end_line(&bytes[..end]);
            } else {
                self.continue_line(&bytes[..end]);
                let line = std::mem::take(&mut self.line);
                self.end_line(&line);
            }
            bytes = &bytes[end + 1..];
        }
        self.continue_line(bytes);
    }

    /// Notes that some bytes are missing before the next ones.
    pub(crate) fn skip_gap(&mut self) {
        self.line.clear();
        self.skips_line = true;
    }

    /// Whether the rest of a file is not worth reading.
    pub(crate) fn has_given_up(&self) -> bool {
        let is_barren = self.bytes >= BARREN_BYTES && self.found.is_empty();
        match &self.parser {
            Parser::Text(_) => is_barren,
            Parser::Table(table) => is_barren || table.is_unrelated(),
            Parser::Events(events) => events.is_damaged(),
        }
    }

    /// What was found so far. Unless the source `has_ended`, its last line may end within a number.
    pub(crate) fn series(mut self, has_ended: bool) -> Vec<Series> {
        let line = std::mem::take(&mut self.line);
        if has_ended || line.trim_ascii_end().ends_with(b"]") {
            self.end_line(&line);
        }
        self.found.into_series()
    }

    /// About how many bytes of memory this reader has.
    pub(crate) fn memory(&self) -> usize {
        size_of::<Self>() + self.line.capacity() + self.found.memory()
    }

    /// Whether a line with this end is a state of a progress bar that need not be read.
    fn skips_redraw(&mut self, end: &[u8]) -> bool {
        let is_redrawn = matches!(end, [b'\r', next, ..] if !matches!(next, b'\n' | b'\r'));
        self.redraws += u64::from(is_redrawn && self.found.format() == Format::Output);
        is_redrawn && !self.redraws.is_multiple_of(1 + self.redraws / REDRAWS_READ)
    }

    fn continue_line(&mut self, bytes: &[u8]) {
        if self.line.len() + bytes.len() > LINE_MAX {
            self.skip_gap();
        } else if !self.skips_line {
            self.line.extend_from_slice(bytes);
        }
    }

    fn end_line(&mut self, line: &[u8]) {
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
        if std::mem::take(&mut self.skips_line) || line.is_empty() {
            return;
        }
        match &mut self.parser {
            Parser::Text(text) => text.read_line(line, &mut self.found),
            Parser::Table(table) => table.read_line(line, &mut self.found),
            Parser::Events(_) => {}
        }
    }
}
