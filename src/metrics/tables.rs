//! Reads the tables that trainers print.

use super::names::{is_metric, split_in};
use super::records::add_record;
use super::series::Collection;

/// Most rows of a box, and most columns of a table.
const FIELDS_MAX: usize = 100;

/// Longer lines are no part of a table.
const WIDTH_MAX: usize = 400;

#[derive(Clone, Debug, Default)]
pub(super) struct Tables {
    /// The rows of a box in which each row has a name and a value, as in `| loss | 0.5 |`.
    fields: Vec<(String, String)>,
    /// The split that the present section of that box is about, as in `eval/`.
    section: String,
    /// The latest header of a table whose columns are aligned by spaces.
    columns: Vec<String>,
}

impl Tables {
    /// Reads a line if it is a row. Returns whether it is one.
    pub(super) fn read_row(&mut self, line: &[u8], found: &mut Collection) -> bool {
        if line.starts_with(b"| ") && self.read_field(line) {
            return true;
        }
        if !self.fields.is_empty() {
            add_record(&std::mem::take(&mut self.fields), found);
            self.section.clear();
        }
        if self.columns.is_empty() {
            return false;
        }
        let is_figure = |cell: &str| cell.replace(':', "").parse::<f64>().is_ok();
        let cells = text_of(line).unwrap_or_default().split_whitespace();
        let is_row = cells.clone().all(is_figure) && cells.clone().count() == self.columns.len();
        if is_row {
            let fields = self.columns.iter().cloned().zip(cells.map(String::from));
            add_record(&Vec::from_iter(fields), found);
        }
        is_row
    }

    /// Reads a line if it is the header of a table with a loss. Returns whether it is one.
    pub(super) fn read_header(&mut self, line: &[u8]) -> bool {
        let cells = text_of(line).unwrap_or_default().split("  ").flat_map(|it| it.split('\t'));
        let names = cells.map(str::trim).filter(|name| !name.is_empty());
        let is_loss = |name: &str| is_metric(name) && name.to_ascii_lowercase().contains("loss");
        let is_header = (2..FIELDS_MAX).contains(&names.clone().count())
            && names.clone().all(|name| name.split(' ').count() <= 2)
            && names.clone().any(is_loss);
        if is_header {
            self.columns = names.map(|name| name.to_lowercase().replace(' ', "_")).collect();
        }
        is_header
    }

    fn read_field(&mut self, line: &[u8]) -> bool {
        let cells: Vec<_> = text_of(line).unwrap_or_default().split('|').map(str::trim).collect();
        let ["", name, value, ""] = cells[..] else { return false };
        if value.is_empty() {
            self.section = split_in(name.as_bytes()).map(|_| name.into()).unwrap_or_default();
        } else if value.parse::<f64>().is_err() {
            return false;
        } else if self.fields.len() < FIELDS_MAX {
            self.fields.push((format!("{}{name}", self.section), value.into()));
        }
        true
    }
}

fn text_of(line: &[u8]) -> Option<&str> {
    Some(line).filter(|line| line.len() <= WIDTH_MAX).and_then(|line| str::from_utf8(line).ok())
}
