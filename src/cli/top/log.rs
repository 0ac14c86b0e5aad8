//! The output of a job, on emulated terminals. Only their cells are drawn, so no escape sequence of
//! a job reaches the user's terminal.
//!
//! Each stream has a terminal of its own. The order between the two is not exact, so on a shared
//! one, the cursor movements of progress bars would overwrite the wrong lines.

use std::num::NonZeroU16;

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};

use crate::api::JobView;
use crate::model::array::{Array, Indexes};
use crate::model::redraws::{BACKSPACE, Redraws};
use crate::model::stream::Output;
use crate::model::text::is_printable;

/// Lines of each output that are requested at first.
pub(super) const TAIL: u64 = 1_000;

/// Lines above the screen that are kept.
const SCROLLBACK: usize = 2_000;

/// Bytes of output that are kept, to lay it out again for another size.
const KEPT: usize = 256 * 1024;

/// The emulator is replaced after so many bytes: it stores all of an unfinished escape sequence.
const FED_MAX: usize = 16 * 1024 * 1024;

/// The emulator needs room for a wide character, and a line to wrap it to.
const SIZE_MIN: NonZeroU16 = NonZeroU16::MIN.saturating_add(1);

/// Rows of the emulator behind the small pane. Nested progress bars need one each.
const SMALL_ROWS: u16 = 24;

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
    /// By [`Output`].
    streams: [Stream; 2],
    /// Whether stderr has the large pane, if both streams have output.
    pub(super) is_swapped: bool,
    /// Why there is no more output.
    pub(super) note: Option<String>,
}

impl Log {
    pub(super) fn clear(&mut self) {
        *self = Self { is_swapped: self.is_swapped, ..Self::default() };
    }

    pub(super) fn is_empty(&self) -> bool {
        self.streams.iter().all(|stream| stream.bytes.is_empty())
    }

    pub(super) fn stream(&mut self, output: Output) -> &mut Stream {
        &mut self.streams[output as usize]
    }

    /// The stream in the large pane, and the one in the small pane.
    pub(super) fn panes(&self) -> (Output, Option<Output>) {
        match self.streams.each_ref().map(|stream| !stream.bytes.is_empty()) {
            [_, false] => (Output::Stdout, None),
            [false, true] => (Output::Stderr, None),
            _ if self.is_swapped => (Output::Stderr, Some(Output::Stdout)),
            _ => (Output::Stdout, Some(Output::Stderr)),
        }
    }

    /// Moves the view of the large pane down, or up if `lines` is negative.
    pub(super) fn scroll(&mut self, lines: isize) {
        let (large, _) = self.panes();
        self.stream(large).scroll(lines);
    }
}

/// The end of stdout or of stderr.
#[derive(Default)]
pub(super) struct Stream {
    bytes: Vec<u8>,
    /// Whether earlier output is missing.
    pub(super) is_cut: bool,
    /// How many bytes at the end the emulator has not seen. It runs only for a picture, so a flood
    /// of output is skipped.
    unseen: usize,
    fed: usize,
    /// Whether lines may have been redrawn since `bytes` was last reduced.
    has_redraws: bool,
    emulator: Option<vt100::Parser>,
    /// Most rows that it has needed as the small pane, which would flicker if it could shrink.
    rows_needed: u16,
}

impl Stream {
    pub(super) fn push(&mut self, output: &[u8]) {
        self.has_redraws |= output.contains(&b'\r') || output.contains(&BACKSPACE);
        self.append(output);
        if self.bytes.len() <= 2 * KEPT {
            return;
        }
        if std::mem::take(&mut self.has_redraws) {
            self.drop_redraws();
        }
        if self.bytes.len() > KEPT {
            let cut = self.bytes.len() - KEPT;
            let line_end = self.bytes[cut..].iter().take(KEPT / 2).position(|it| *it == b'\r');
            self.bytes.drain(..cut + line_end.unwrap_or(0));
            self.is_cut = true;
        }
    }

    /// Keeps a progress bar from pushing out the lines above it.
    fn drop_redraws(&mut self) {
        let mut redraws = Redraws::new(false);
        redraws.push(0, &std::mem::take(&mut self.bytes));
        for (_, line) in redraws.finish(true) {
            self.append(&line);
        }
        // The next picture needs a new emulator.
        self.fed = FED_MAX;
    }

    fn append(&mut self, output: &[u8]) {
        let before = self.bytes.len();
        for line in output.split_inclusive(|byte| *byte == b'\n') {
            self.bytes.extend_from_slice(line);
            // A terminal's driver adds the carriage return, and jobs write to pipes.
            if line.ends_with(b"\n") {
                self.bytes.push(b'\r');
            }
        }
        self.unseen += self.bytes.len() - before;
    }

    /// How many lines the view is above the end.
    pub(super) fn scrolled(&self) -> usize {
        self.emulator.as_ref().map_or(0, |emulator| emulator.screen().scrollback())
    }

    fn scroll(&mut self, lines: isize) {
        let above = self.scrolled().saturating_add_signed(lines.saturating_neg());
        if let Some(emulator) = &mut self.emulator {
            emulator.screen_mut().set_scrollback(above);
        }
    }

    pub(super) fn draw(&mut self, buffer: &mut Buffer, area: Rect) {
        copy(self.lay_out(area.height, area.width), 0, buffer, area);
    }

    /// The rows that the small pane can fill.
    pub(super) fn rows_needed(&mut self, columns: u16) -> usize {
        self.scroll(isize::MAX);
        let used = used_rows(self.lay_out(SMALL_ROWS, columns), columns);
        self.rows_needed = self.rows_needed.max(used);
        self.rows_needed.into()
    }

    /// Draws the last rows that have text.
    pub(super) fn draw_small(&mut self, buffer: &mut Buffer, area: Rect) {
        let screen = self.lay_out(SMALL_ROWS, area.width);
        copy(screen, used_rows(screen, area.width).saturating_sub(area.height), buffer, area);
    }

    /// Runs the emulator.
    fn lay_out(&mut self, rows: u16, columns: u16) -> &vt100::Screen {
        let size = |cells| NonZeroU16::new(cells).map_or(SIZE_MIN, |cells| cells.max(SIZE_MIN));
        let (rows, columns, scrolled) = (size(rows), size(columns), self.scrolled());
        let is_usable = self.unseen <= self.bytes.len() && self.fed < FED_MAX;
        let emulator = self.emulator.take();
        let emulator = emulator.filter(|it| is_usable && it.screen().size() == (rows, columns));
        let is_new = emulator.is_none();
        let mut emulator =
            emulator.unwrap_or_else(|| vt100::Parser::new(rows, columns, SCROLLBACK));
        if is_new {
            (self.unseen, self.fed) = (self.bytes.len(), 0);
        }
        emulator.process(&self.bytes[self.bytes.len() - self.unseen..]);
        self.fed += std::mem::take(&mut self.unseen);
        if is_new {
            emulator.screen_mut().set_scrollback(scrolled);
        }
        self.emulator.insert(emulator).screen()
    }
}

/// The rows up to the last one with text.
fn used_rows(screen: &vt100::Screen, columns: u16) -> u16 {
    let has_text = |row: &u16| {
        let mut all = (0..columns).filter_map(|column| screen.cell(*row, column));
        all.any(|cell| !cell.contents().trim().is_empty())
    };
    (0..SMALL_ROWS).rfind(has_text).map_or(0, |row| row + 1)
}

/// Draws the rows of a screen from `first` on.
fn copy(screen: &vt100::Screen, first: u16, buffer: &mut Buffer, area: Rect) {
    for (row, column) in (0..area.height).flat_map(|y| (0..area.width).map(move |x| (y, x))) {
        let to = buffer.cell_mut((area.x + column, area.y + row));
        if let Some((from, to)) = screen.cell(first + row, column).zip(to) {
            let mut symbol = from.contents().to_owned();
            symbol.retain(|letter| is_printable(letter.encode_utf8(&mut [0; 4])));
            to.set_symbol(if symbol.is_empty() { " " } else { &symbol }).set_style(style(from));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_progress_bar_does_not_push_out_the_warning_above_it() {
        let mut stream = Stream::default();
        stream.push(b"warning\n");
        (0..=18_000).for_each(|step| stream.push(format!("\r{step:#>70}").as_bytes()));
        assert!(!stream.is_cut);
        assert_eq!(stream.lay_out(24, 80).contents(), format!("warning\n{:#>70}", 18_000));
    }
}
