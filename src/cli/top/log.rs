//! The output of a job, on an emulated terminal. Only the cells of that terminal are drawn, so no
//! escape sequence of a job reaches the user's.

use std::num::NonZeroU16;

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};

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

/// The latest output of one job.
#[derive(Default)]
pub(super) struct Log {
    bytes: Vec<u8>,
    /// How many bytes at the end the emulator has not seen. It runs only for a picture, so a flood
    /// of output is skipped.
    unseen: usize,
    fed: usize,
    emulator: Option<vt100::Parser>,
    /// Why there is no more output.
    pub(super) note: Option<String>,
}

impl Log {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn push(&mut self, output: &[u8]) {
        let before = self.bytes.len();
        for line in output.split_inclusive(|byte| *byte == b'\n') {
            self.bytes.extend_from_slice(line);
            // A terminal's driver adds the carriage return, and jobs write to pipes.
            if line.ends_with(b"\n") {
                self.bytes.push(b'\r');
            }
        }
        self.unseen += self.bytes.len() - before;
        if self.bytes.len() > 2 * KEPT {
            let cut = self.bytes.len() - KEPT;
            let line_end = self.bytes[cut..].iter().take(KEPT / 2).position(|it| *it == b'\r');
            self.bytes.drain(..cut + line_end.unwrap_or(0));
        }
    }

    /// How many lines the view is above the end.
    pub(super) fn scrolled(&self) -> usize {
        self.emulator.as_ref().map_or(0, |emulator| emulator.screen().scrollback())
    }

    /// Moves the view down, or up if `lines` is negative.
    pub(super) fn scroll(&mut self, lines: isize) {
        let above = self.scrolled().saturating_add_signed(lines.saturating_neg());
        if let Some(emulator) = &mut self.emulator {
            emulator.screen_mut().set_scrollback(above);
        }
    }

    pub(super) fn draw(&mut self, buffer: &mut Buffer, area: Rect) {
        let size = |cells| NonZeroU16::new(cells).map_or(SIZE_MIN, |cells| cells.max(SIZE_MIN));
        let (rows, columns, scrolled) = (size(area.height), size(area.width), self.scrolled());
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
        for (row, column) in (0..area.height).flat_map(|y| (0..area.width).map(move |x| (y, x))) {
            let to = buffer.cell_mut((area.x + column, area.y + row));
            if let Some((from, to)) = emulator.screen().cell(row, column).zip(to) {
                let mut symbol = from.contents().to_owned();
                symbol.retain(|letter| is_printable(letter.encode_utf8(&mut [0; 4])));
                to.set_symbol(if symbol.is_empty() { " " } else { &symbol }).set_style(style(from));
            }
        }
        self.emulator = Some(emulator);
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
