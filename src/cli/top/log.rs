//! The output of a job. Its lines are laid out on an emulated terminal, and only the cells of that
//! terminal are drawn, so no escape sequence of a job reaches the user's terminal.

use std::num::NonZeroU16;

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};

use super::canvas::width;
use crate::api::JobView;
use crate::client::transcript::{Line, Transcript};
use crate::model::array::{Array, Indexes};
use crate::model::stream::Output;

/// Lines of each output that are requested at first.
pub(super) const TAIL: u64 = 1_000;

/// The emulator needs room for a wide character, and a line to wrap it to.
const SIZE_MIN: NonZeroU16 = NonZeroU16::MIN.saturating_add(1);

/// The ranks of a job over several nodes, or the elements of an array. Each has its own log.
pub(super) fn tasks(job: &JobView) -> Option<Indexes> {
    match &job.gang {
        Some(gang) => Some(Indexes::first(gang.nodes)),
        // The daemon chooses the latest replica.
        None if job.details.service.is_some() => None,
        None => Some(job.array.as_ref()?.spec.parse::<Array>().ok()?.indexes),
    }
}

/// How many replicas a service has had. Its log is opened again when that changes.
pub(super) fn replicas(job: &JobView) -> Option<u32> {
    let array = job.array.as_ref().filter(|_| job.details.service.is_some())?;
    [array.running, array.succeeded, array.failed, array.cancelled]
        .into_iter()
        .reduce(u32::saturating_add)
}

/// The latest output of one task.
#[derive(Default)]
pub(super) struct Log {
    pub(super) transcript: Transcript,
    /// Only the lines that contain this text are shown.
    pub(super) search: String,
    /// Why there is no more output.
    pub(super) note: Option<String>,
    /// The lines that are shown, and the state of the transcript and the search that they are from.
    lines: Vec<Line>,
    listed: Option<(u64, String)>,
    /// The stream and the number of the line at the bottom of the view. `None` follows the end.
    bottom: Option<(Output, i64)>,
    /// How many lines fill the view from its top.
    first_page: usize,
}

impl Log {
    /// Begins another output, but keeps the search.
    pub(super) fn restart(&mut self, transcript: Transcript) {
        *self = Self { transcript, search: std::mem::take(&mut self.search), ..Self::default() };
    }

    /// Whether the last picture had no line.
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// How many lines the view is above the end.
    pub(super) fn scrolled(&self) -> usize {
        self.lines.len() - self.end()
    }

    /// Moves the view down, or up if `lines` is negative.
    pub(super) fn scroll(&mut self, lines: isize) {
        let end = self.end().saturating_add_signed(lines).max(self.first_page).max(1);
        let bottom = if end < self.lines.len() { self.lines.get(end - 1) } else { None };
        self.bottom = bottom.map(|line| (line.output, line.number));
    }

    /// The number of lines up to the bottom of the view.
    fn end(&self) -> usize {
        let Some(bottom) = self.bottom else { return self.lines.len() };
        let found = self.lines.iter().rposition(|line| (line.output, line.number) == bottom);
        found.map_or_else(|| self.first_page.min(self.lines.len()), |at| at + 1)
    }

    pub(super) fn draw(&mut self, buffer: &mut Buffer, area: Rect) {
        let current = Some((self.transcript.written(), self.search.to_lowercase()));
        if current != self.listed
            && let Some((_, search)) = &current
        {
            self.lines = self.transcript.lines();
            self.lines.retain(|line| search.is_empty() || line.contains(search));
            self.listed = current;
        }

        let size = |cells| NonZeroU16::new(cells).map_or(SIZE_MIN, |cells| cells.max(SIZE_MIN));
        let rows = size(area.height);
        let columns = size(area.width);
        let mut rows_used = 0;
        let fits = |line: &&Line| {
            rows_used += width(&line.plain()).div_ceil(usize::from(columns.get())).max(1);
            rows_used <= usize::from(area.height)
        };
        self.first_page = self.lines.iter().take_while(fits).count();

        let end = self.end();
        let visible = &self.lines[end.saturating_sub(usize::from(area.height))..end];
        let texts: Vec<&str> = visible.iter().map(|line| line.text.as_str()).collect();
        let mut emulator = vt100::Parser::new(rows, columns, 0);
        emulator.process(texts.join("\x1b[0m\r\n").as_bytes());
        copy(emulator.screen(), buffer, area);
    }
}

fn copy(screen: &vt100::Screen, buffer: &mut Buffer, area: Rect) {
    for (row, column) in (0..area.height).flat_map(|y| (0..area.width).map(move |x| (y, x))) {
        let to = buffer.cell_mut((area.x + column, area.y + row));
        if let Some((from, to)) = screen.cell(row, column).zip(to) {
            let symbol = from.contents();
            to.set_symbol(if symbol.is_empty() { " " } else { symbol }).set_style(style(from));
        }
    }
}

fn style(cell: &vt100::Cell) -> Style {
    let color = |color| match color {
        vt100::Color::Default => Color::Reset,
        vt100::Color::Idx(index) => Color::Indexed(index),
        vt100::Color::Rgb(red, green, blue) => Color::Rgb(red, green, blue),
    };
    let mut modifier = Modifier::empty();
    modifier.set(Modifier::BOLD, cell.bold());
    modifier.set(Modifier::DIM, cell.dim());
    modifier.set(Modifier::ITALIC, cell.italic());
    modifier.set(Modifier::UNDERLINED, cell.underline());
    modifier.set(Modifier::REVERSED, cell.inverse());
    Style::new().fg(color(cell.fgcolor())).bg(color(cell.bgcolor())).add_modifier(modifier)
}
