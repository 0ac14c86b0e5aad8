//! The user's terminal while `top` fills it.

use std::io;

use ratatui::backend::{Backend as _, CrosstermBackend};
use ratatui::buffer::Buffer;
use ratatui::crossterm::style::force_color_output;
use ratatui::layout::Rect;
use ratatui::style::Color;
use rustix::stdio::stdout;

use crate::cli::logs;
use crate::cli::terminal::{self, RawMode};
use crate::model::stream::Output;

/// Switches to the alternate screen and hides the cursor, which [`RawMode`] undoes. Lines do not
/// wrap, because terminals disagree about the width of some characters.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &[u8] = b"\x1b[0m\x1b[?7h";
const CLEAR: &[u8] = b"\x1b[0m\x1b[2J";

/// Most columns and rows that are used. Limits the memory for a picture.
const SIZE_MAX: u16 = 1_000;

/// The terminal in raw mode, on its alternate screen. Restored when this is dropped.
///
/// This replaces ratatui's `Terminal`, whose destructor panics if the terminal is closed.
pub(super) struct Screen {
    /// What the terminal shows.
    shown: Buffer,
    has_color: bool,
    _raw: RawMode,
}

impl Screen {
    pub(super) fn open(has_color: bool) -> io::Result<Self> {
        let unusable = || io::Error::other("cannot put the terminal into raw mode; try --json");
        let raw = RawMode::begin().ok_or_else(unusable)?;
        // `--color always` comes before `NO_COLOR`, which crossterm reads itself.
        force_color_output(true);
        logs::print(Output::Stdout, ENTER)?;
        Ok(Self { shown: Buffer::default(), has_color, _raw: raw })
    }

    /// Makes the next picture replace everything.
    pub(super) fn forget(&mut self) {
        self.shown = Buffer::default();
    }

    /// Shows a picture. Only the cells that have changed are sent.
    pub(super) fn draw(&mut self, paint: impl FnOnce(&mut Buffer)) -> io::Result<()> {
        let size = terminal::size();
        let area = Rect::new(0, 0, size.columns.min(SIZE_MAX), size.rows.min(SIZE_MAX));
        let (mut next, mut bytes) = (Buffer::empty(area), Vec::new());
        paint(&mut next);
        if !self.has_color {
            for cell in &mut next.content {
                (cell.fg, cell.bg) = (Color::Reset, Color::Reset);
            }
        }
        if self.shown.area != area {
            self.shown = Buffer::empty(area);
            bytes.extend_from_slice(CLEAR);
        }
        CrosstermBackend::new(&mut bytes).draw(self.shown.diff(&next).into_iter())?;
        self.shown = next;
        logs::write(stdout(), &bytes).map(drop)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Fails only if the terminal is gone.
        let _ = logs::write(stdout(), LEAVE);
    }
}
