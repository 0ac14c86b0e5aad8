//! All printing of the command line: data to standard output, messages to standard error.

mod narrow;

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Mutex;

use comfy_table::{Table, presets};
use serde::Serialize;

pub(super) use self::narrow::Narrow;
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::{question, stderr};
use crate::api::ErrorBody;
use crate::client::progress::{Progress, Question};
use crate::client::project::news::News;
use crate::model::text::{printable, printable_json};

const BOLD: &str = "\x1b[1m";
const PLAIN: &str = "\x1b[0m";

/// The notes of the submission in progress, which all copies of the printer share. They are loaded
/// for each submission, because `rerun` submits jobs from several directories.
static NEWS: Mutex<Option<News>> = Mutex::new(None);

/// Prints data and messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    /// Whether `--json` was given.
    pub(crate) json: bool,
    pub(super) color: bool,
    pub(super) is_verbose: bool,
}

impl Printer {
    pub(crate) fn new(globals: &Globals) -> Self {
        Self {
            json: globals.json,
            color: globals.color.on(&io::stdout()),
            is_verbose: globals.verbose > 0,
        }
    }

    /// Prints a value: with `--json` as JSON, otherwise as the text that `words` returns.
    /// Nothing in it can control the terminal: it may contain text from other nodes.
    pub(crate) fn value<T: Serialize>(
        &self,
        value: &T,
        words: impl FnOnce(&T) -> String,
    ) -> Result<Exit, Failure> {
        let text = match self.json {
            true => printable_json(&serde_json::to_string_pretty(value).map_err(io::Error::other)?),
            false => self.clean(&words(value)),
        };
        self.line(&text)
    }

    /// Makes each line printable. The header of a table stays bold.
    fn clean(&self, text: &str) -> String {
        let clean = |(number, line): (usize, &str)| {
            let header = line.strip_prefix(BOLD).and_then(|line| line.strip_suffix(PLAIN));
            match header.filter(|_| self.color && number == 0) {
                Some(header) => format!("{BOLD}{}{PLAIN}", printable(header)),
                None => printable(line),
            }
        };
        text.split('\n').enumerate().map(clean).collect::<Vec<_>>().join("\n")
    }

    /// Prints a line of data. A closed pipe is not an error.
    pub(crate) fn line(&self, text: &str) -> Result<Exit, Failure> {
        let mut out = io::stdout().lock();
        match writeln!(out, "{}", text.trim_end()).and_then(|()| out.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Exit::Done),
            other => Ok(other.map(|()| Exit::Done)?),
        }
    }

    /// Prints a one-line message to standard error.
    pub(crate) fn message(&self, text: &str) {
        stderr::message(text);
    }

    /// Reports an error: as JSON on standard output with `--json`, otherwise on standard error.
    /// Usage errors are always text.
    pub(crate) fn failure(&self, failure: &Failure) -> Exit {
        if self.json && failure.exit != Exit::Usage {
            let body = ErrorBody { error: failure.error.clone() };
            let _ = self.value(&body, |_| String::new());
            return failure.exit;
        }
        self.error(failure);
        failure.exit
    }

    /// Prints an error and its hints to standard error.
    pub(crate) fn error(&self, failure: &Failure) {
        self.message(&failure.error.message);
        for hint in &failure.error.hints {
            stderr::hint(hint);
        }
    }

    /// A table. With colour, the header is bold.
    pub(crate) fn table(&self, header: &[&str], rows: Vec<Vec<String>>) -> String {
        self.table_with(Narrow::default(), header, rows)
    }

    /// The same, for a table that says what it gives up in a narrow terminal.
    pub(super) fn table_with(
        &self,
        narrow: Narrow<'_>,
        header: &[&str],
        mut rows: Vec<Vec<String>>,
    ) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(header.iter().copied());
        for row in &mut rows {
            let last = row.len().saturating_sub(1);
            for (at, cell) in row.iter_mut().enumerate() {
                // Programs such as awk count the columns.
                *cell = if cell.is_empty() && at < last { "-".to_owned() } else { printable(cell) };
            }
            table.add_row(row.iter());
        }
        table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
        let mut text = table.trim_fmt();
        if let Some(room) = terminal_width()
            && text.lines().any(|line| narrow::width(line) > room)
        {
            text = narrow.lay_out(header, &rows, room);
        }
        match text.split_once('\n') {
            Some((head, rest)) if self.color => format!("{BOLD}{head}{PLAIN}\n{rest}"),
            _ => text,
        }
    }
}

/// Whether standard output is a terminal. Unit tests do not depend on their terminal.
pub(super) fn is_for_terminal() -> bool {
    io::stdout().is_terminal() && !cfg!(test)
}

/// The columns of standard output, if it is a terminal. Unit tests do not depend on their terminal.
fn terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0 && !cfg!(test)).then_some(usize::from(size.ws_col))
}

impl Progress for Printer {
    fn message(&self, text: &str) {
        stderr::message(text);
    }

    fn note(&self, fact: &str) -> bool {
        let is_known =
            NEWS.lock().is_ok_and(|mut news| !news.get_or_insert_with(News::load).insert(fact));
        !is_known || self.is_verbose
    }

    fn save_notes(&self) {
        if let Ok(mut news) = NEWS.lock() {
            news.take().unwrap_or_else(News::load).save();
        }
    }

    fn can_ask(&self) -> bool {
        !self.json && question::can_ask()
    }

    fn ask(&self, asked: &Question) -> Option<bool> {
        if self.json { None } else { question::ask(asked) }
    }
}

/// The age of a timestamp, e.g. `5m`. Timestamps in the future count as now.
pub(crate) fn ago(time: Option<&str>, now: u64) -> String {
    let at = time.and_then(|time| humantime::parse_rfc3339(time).ok());
    let at = at.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
    match at.map(|at| now.saturating_sub(at.as_secs())) {
        None => String::new(),
        Some(seconds @ 0..120) => format!("{seconds}s"),
        Some(seconds @ 120..7_200) => format!("{}m", seconds / 60),
        Some(seconds @ 7_200..172_800) => format!("{}h", seconds / 3_600),
        Some(seconds) => format!("{}d", seconds / 86_400),
    }
}

/// Spreadsheets run a cell that begins with `=`, `+`, `-` or `@`, unless a `'` precedes it. In many
/// languages they also begin a cell after `;`.
pub(super) fn without_formulas(text: &str) -> String {
    let guard = |part: &str| match part.trim_start_matches([' ', '"']).chars().next() {
        Some('=' | '+' | '-' | '@') => format!("'{part}"),
        _ => part.to_owned(),
    };
    printable(text).split(';').map(guard).collect::<Vec<_>>().join(";")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_escape_sequence_is_printed_but_that_of_a_header() {
        let printer = Printer { json: false, color: true, is_verbose: false };
        let table = printer.table(&["X"], vec![vec!["a".into()]]);
        assert_eq!(printer.clean(&table), table);
        let told = printer.clean("a\x1b[2J failed\n\x1b[1mb\x1b[0m\r\u{9b}");
        assert_eq!(told.replace('\u{fffd}', "?"), "a?[2J failed\n?[1mb?[0m??");
    }
}
