//! Lays out a table that is wider than the terminal.
//!
//! Optional columns are left out and names are shortened. Ids, states and numbers stay whole. The
//! last column is usually a note, which moves below its row if it has no room.

use ratatui::text::Span;

/// The columns whose cells may be shortened.
const NAMES: [&str; 10] =
    ["NAME", "NODE", "NODES", "HOME", "OWNER", "USER", "BY", "FOR", "MODEL", "MODELS"];

/// A column is left out before a name gets narrower than this.
const NAME_WANTED: usize = 16;

/// A name gives up room for a note down to the first width, and to fit at all down to the second.
const NAME_MIN: [usize; 2] = [13, 6];

/// The room that is kept for notes that are cut.
const NOTE_WANTED: usize = 24;

/// The spaces between two columns.
const GAP: usize = 2;

/// What a table gives up in a narrow terminal.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Narrow<'a> {
    /// The columns that may be left out, the least useful first.
    pub(crate) optional: &'a [&'a str],
    /// Whether notes end at the edge of the terminal, because another command prints them whole.
    pub(crate) cuts_notes: bool,
}

struct Column<'a> {
    index: usize,
    title: &'a str,
    width: usize,
}

impl Column<'_> {
    /// The width of this column if names get at most `limit`.
    fn width_within(&self, limit: usize) -> usize {
        match NAMES.contains(&self.title) {
            true => self.width.min(limit.max(self.title.len())),
            false => self.width,
        }
    }
}

impl Narrow<'_> {
    /// The table in lines of at most `room` columns, as far as ids and single words allow that.
    pub(super) fn lay_out(&self, header: &[&str], rows: &[Vec<String>], room: usize) -> String {
        let mut columns = Vec::new();
        for (index, &title) in header.iter().enumerate() {
            let cells = rows.iter().map(|row| width(cell(row, index, title)));
            columns.push(Column { index, title, width: cells.fold(title.len(), usize::max) });
        }
        let needed = |columns: &[Column<'_>], limit: usize, note: usize| {
            let Some((last, others)) = columns.split_last() else { return 0 };
            let others: usize = others.iter().map(|it| it.width_within(limit) + GAP).sum();
            let note = if self.cuts_notes { note.min(last.width) } else { 0 };
            others + note.max(last.title.len())
        };
        for title in self.optional {
            if needed(&columns, NAME_WANTED, NOTE_WANTED) > room {
                columns.retain(|column| column.title != *title);
            }
        }
        let mut limit = room;
        for (least, note) in NAME_MIN.into_iter().zip([NOTE_WANTED, 0]) {
            while limit > least && needed(&columns, limit, note) > room {
                limit -= 1;
            }
        }
        let Some((last, others)) = columns.split_last() else { return String::new() };
        let header: Vec<String> = header.iter().map(ToString::to_string).collect();
        let mut lines = Vec::new();
        for row in std::iter::once(&header).chain(rows) {
            let mut line = String::new();
            for column in others {
                let most = column.width_within(limit);
                let text = shortened(cell(row, column.index, column.title), most);
                line.push_str(&text);
                line.push_str(&" ".repeat((most + GAP).saturating_sub(width(&text))));
            }
            let note = cell(row, last.index, last.title);
            let left = room.saturating_sub(width(&line)).max(last.title.len());
            if self.cuts_notes || width(note) <= left {
                lines.push(line + &shortened(note, left));
            } else {
                lines.push(line);
                lines.extend(wrapped(note, room));
            }
        }
        lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n")
    }
}

/// The text of a cell. A GPU's model loses its brand.
fn cell<'a>(row: &'a [String], index: usize, title: &str) -> &'a str {
    let text = row.get(index).map_or("", String::as_str);
    match title {
        "MODEL" => text.trim_start_matches("NVIDIA ").trim_start_matches("GeForce "),
        _ => text,
    }
}

/// The columns that a text takes in a terminal.
pub(super) fn width(text: &str) -> usize {
    Span::raw(text).width()
}

/// A sentence loses its end. A single word loses its middle, because names such as `gpu-server-01`
/// often differ only at the end.
fn shortened(text: &str, most: usize) -> String {
    if width(text) <= most {
        return text.to_owned();
    }
    let most = most.saturating_sub(1);
    let end_most = if text.contains(' ') { 0 } else { most / 2 };
    let places = || text.char_indices().map(|(at, _)| at);
    let end = places().rev().map(|at| &text[at..]).take_while(|end| width(end) <= end_most);
    let end = end.last().unwrap_or_default();
    let start = places().map(|at| &text[..at]).take_while(|it| width(it) + width(end) <= most);
    format!("{}…{end}", start.last().unwrap_or_default())
}

/// A note in indented lines. Words are not broken, so that paths and ids can be copied.
fn wrapped(note: &str, room: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in note.split(' ') {
        match lines.last_mut().filter(|line| width(line) + 1 + width(word) <= room) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(format!("  {word}")),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn laid_out(name: &str, cuts_notes: bool, room: usize) -> Vec<String> {
        let row = ["3f9k00000000", name, "alpha", "the driver has lost it, and needs a reset"];
        let rows = [row.map(String::from).to_vec()];
        let narrow = Narrow { optional: &["HOME"], cuts_notes };
        let table = narrow.lay_out(&["JOB", "NAME", "HOME", "WHY"], &rows, room);
        table.lines().skip(1).map(String::from).collect()
    }

    #[test]
    fn a_note_without_room_is_cut_or_moves_below_its_row() {
        assert_eq!(laid_out("tune", true, 31), ["3f9k00000000  tune  the driver…"]);
        let below =
            ["3f9k00000000  tune  alpha", "  the driver has lost it, and", "  needs a reset"];
        assert_eq!(laid_out("tune", false, 31), below);
    }

    #[test]
    fn names_are_shortened_by_their_width_and_ids_never() {
        assert_eq!(laid_out("gpu-server-01", false, 26)[0], "3f9k00000000  gpu…-01");
        for room in 1..90 {
            let row = &laid_out(&"訓練".repeat(20), true, room)[0];
            assert!(row.starts_with("3f9k00000000  訓") && width(row) <= room.max(25), "{row}");
        }
    }
}
