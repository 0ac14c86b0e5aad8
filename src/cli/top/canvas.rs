//! Colours, and a pen that writes one line of the picture. All text passes through it, and it
//! removes control characters.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Span;

use crate::cli::usage::span;
use crate::model::text::printable;
use crate::model::time::WallTime;

// The background is the terminal's own. The colours are of middle brightness, so that they can be
// read on dark and light ones, and no fact is shown by colour alone.
pub(super) const PLAIN: Style = Style::new();
pub(super) const BOLD: Style = Style::new().add_modifier(Modifier::BOLD);
pub(super) const FAINT: Style = Style::new().add_modifier(Modifier::DIM);
pub(super) const GOOD: Style = Style::new().fg(Color::Indexed(35));
pub(super) const WARNING: Style = Style::new().fg(Color::Indexed(172));
pub(super) const BAD: Style = Style::new().fg(Color::Indexed(167));
pub(super) const LOAD: Style = Style::new().fg(Color::Indexed(32));
pub(super) const MEMORY: Style = Style::new().fg(Color::Indexed(98));
pub(super) const ACCENT: Style = LOAD.add_modifier(Modifier::BOLD);
pub(super) const SELECTED: Style = BOLD.add_modifier(Modifier::REVERSED);

/// Colours of users, in the palette of 256. None is green or red, which mean free and broken.
pub(super) const USERS: [u8; 8] = [33, 169, 136, 37, 134, 166, 67, 101];

/// Blocks from one to eight eighths of a line's height.
pub(super) const LEVELS: [&str; 8] = ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

/// Writes from left to right, and never beyond its area.
pub(super) struct Pen<'a> {
    buffer: &'a mut Buffer,
    x: u16,
    y: u16,
    end: u16,
}

impl<'a> Pen<'a> {
    /// A pen at the start of a line of an area. It writes nothing if the area lacks that line.
    pub(super) fn new(buffer: &'a mut Buffer, area: Rect, line: usize) -> Self {
        let area = area.intersection(buffer.area);
        let end = if line < usize::from(area.height) { area.right() } else { area.x };
        Self { buffer, x: area.x, y: area.y.saturating_add(cells(line)), end }
    }

    /// The columns that are left.
    pub(super) fn room(&self) -> usize {
        usize::from(self.end.saturating_sub(self.x))
    }

    pub(super) fn skip(&mut self, columns: usize) -> &mut Self {
        self.x += cells(columns.min(self.room()));
        self
    }

    /// Writes a text. It ends with `…` if it does not fit.
    pub(super) fn text(&mut self, text: &str, style: Style) -> &mut Self {
        self.clipped(text, self.room(), style);
        self
    }

    /// Writes a text at the left of a column.
    pub(super) fn left(&mut self, text: &str, columns: usize, style: Style) -> &mut Self {
        let used = self.clipped(text, columns, style);
        self.skip(columns.saturating_sub(used))
    }

    /// Writes a text at the right of a column.
    pub(super) fn right(&mut self, text: &str, columns: usize, style: Style) -> &mut Self {
        let blank = columns.saturating_sub(width(text));
        self.skip(blank).left(text, columns - blank, style)
    }

    /// Writes a symbol of one column several times.
    pub(super) fn repeat(&mut self, symbol: &str, times: usize, style: Style) -> &mut Self {
        for _ in 0..times.min(self.room()) {
            if let Some(cell) = self.buffer.cell_mut((self.x, self.y)) {
                cell.set_symbol(symbol).set_style(style);
            }
            self.x += 1;
        }
        self
    }

    /// Draws a share from 0 to 1 as a bar.
    pub(super) fn bar(&mut self, share: f64, columns: usize, style: Style) -> &mut Self {
        let full = ((share * columns as f64).round() as usize).min(columns);
        self.repeat("■", full, style).repeat("·", columns - full, FAINT)
    }

    /// Writes the label of a column, and fills the rest of the column with a line.
    pub(super) fn label(&mut self, text: &str, columns: usize, style: Style) -> &mut Self {
        let rest = columns.saturating_sub(self.clipped(text, columns, style));
        match rest {
            0..=3 => self.skip(rest),
            _ => self.skip(1).repeat("─", rest - 1, FAINT),
        }
    }

    /// Draws the mark of the selected line, in one column.
    pub(super) fn mark(&mut self, is_selected: bool) -> &mut Self {
        self.left(if is_selected { "▌" } else { "" }, 1, ACCENT)
    }

    /// Returns the columns that were used.
    fn clipped(&mut self, text: &str, columns: usize, style: Style) -> usize {
        let (text, columns, start) = (printable(text), columns.min(self.room()), self.x);
        if columns == 0 {
            return 0;
        }
        let is_cut = Span::raw(text.as_str()).width() > columns;
        let most = columns - usize::from(is_cut);
        self.x = self.buffer.set_stringn(self.x, self.y, &text, most, style).0;
        self.repeat("…", usize::from(is_cut), style);
        usize::from(self.x - start)
    }
}

/// A number of columns or lines as ratatui counts them.
pub(super) fn cells(count: usize) -> u16 {
    u16::try_from(count).unwrap_or(u16::MAX)
}

/// The columns that a text needs.
pub(super) fn width(text: &str) -> usize {
    if text.is_ascii() { text.len() } else { Span::raw(printable(text)).width() }
}

/// Removes lines from the top of an area, and returns them.
pub(super) fn take_top(area: &mut Rect, lines: usize) -> Rect {
    let top = Rect { height: cells(lines).min(area.height), ..*area };
    (area.y, area.height) = (area.y + top.height, area.height - top.height);
    top
}

/// Removes columns from the left of an area, and returns them.
pub(super) fn take_left(area: &mut Rect, columns: usize) -> Rect {
    let left = Rect { width: cells(columns).min(area.width), ..*area };
    (area.x, area.width) = (area.x + left.width, area.width - left.width);
    left
}

/// Breaks a text into lines between its words.
pub(super) fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|line| width(line) + 1 + width(word) <= columns) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.into()),
        }
    }
    lines
}

/// A time of the API in seconds since 1970.
pub(super) fn secs(time: Option<&str>) -> Option<u64> {
    time?.parse::<WallTime>().ok().map(WallTime::secs)
}

/// The duration between two times; empty if one is not known.
pub(super) fn between(from: Option<u64>, to: Option<u64>) -> String {
    from.zip(to).map(|(from, to)| span(to.saturating_sub(from))).unwrap_or_default()
}

/// A number with its noun, e.g. `1 GPU` or `2 GPUs`.
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The text of a picture, without styles.
pub(super) fn plain_text(buffer: &Buffer) -> String {
    let line = |row: &[ratatui::buffer::Cell]| {
        let (mut text, mut hidden) = (String::new(), 0);
        for cell in row {
            // A wide character covers the next cell.
            if hidden == 0 {
                text.push_str(cell.symbol());
                hidden = width(cell.symbol()).max(1);
            }
            hidden -= 1;
        }
        text.trim_end().to_owned()
    };
    let rows = buffer.content.chunks(usize::from(buffer.area.width).max(1));
    rows.map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_in_its_column_and_controls_nothing() {
        let area = Rect::new(0, 0, 12, 2);
        let mut buffer = Buffer::empty(area);
        Pen::new(&mut buffer, area, 0).left("a\x1b[2J\u{202e}", 8, PLAIN).text("|", PLAIN);
        Pen::new(&mut buffer, area, 1).left("翻译翻译翻译", 8, PLAIN).text("|too long", PLAIN);
        Pen::new(&mut buffer, area, 2).text("below the area", PLAIN);
        assert_eq!(plain_text(&buffer).replace('\u{fffd}', "?"), "a?[2J?  |\n翻译翻… |to…");
    }
}
