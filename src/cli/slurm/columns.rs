//! The format strings of `squeue` and `sinfo`.

use std::iter::repeat_n;

use crate::cli::exit::Failure;

/// Room for a line of the usual formats.
const LINE_BYTES: usize = 100;

/// The width of a column of `--Format` that names none.
const WIDTH: usize = 20;

/// Most characters of a column.
const WIDTH_MAX: usize = 4_096;

/// What a format can show: its letter in `--format` or a space, its name in `--Format`, and its
/// header.
pub(super) type Field = (char, &'static str, &'static str);

/// The columns of a table.
pub(super) struct Format {
    prefix: String,
    columns: Vec<Column>,
}

struct Column {
    field: Field,
    /// 0 for as wide as each value.
    width: usize,
    is_right: bool,
    suffix: String,
}

impl Format {
    /// Parses `--format`, such as `%.18i %j`.
    pub(super) fn of_letters(text: &str, fields: &[Field]) -> Result<Self, Failure> {
        let mut parts = text.split('%');
        let prefix = parts.next().unwrap_or_default().to_owned();
        let column = |part: &str| {
            let (is_right, width, rest) = size(part);
            let mut rest = rest.chars();
            let letter = rest.next().filter(|letter| *letter != ' ');
            let field = fields.iter().find(|field| Some(field.0) == letter);
            let unknown = || Failure::usage(format!("gpuvine has no field %{part}"));
            Ok(Column {
                field: *field.ok_or_else(unknown)?,
                width,
                is_right,
                suffix: rest.collect(),
            })
        };
        Ok(Self { prefix, columns: parts.map(column).collect::<Result<_, Failure>>()? })
    }

    /// Parses `--Format`, such as `JobID:.18,Name:|`.
    pub(super) fn of_names(text: &str, fields: &[Field]) -> Result<Self, Failure> {
        let column = |part: &str| {
            let (name, (is_right, width, suffix)) = match part.split_once(':') {
                Some((name, rest)) => (name, size(rest)),
                None => (part, (false, WIDTH, "")),
            };
            let field = fields.iter().find(|field| field.1.eq_ignore_ascii_case(name));
            let unknown = || Failure::usage(format!("gpuvine has no field {name}"));
            Ok(Column {
                field: *field.ok_or_else(unknown)?,
                width,
                is_right,
                suffix: suffix.into(),
            })
        };
        let columns = text.split(',').map(column).collect::<Result<_, Failure>>()?;
        Ok(Self { prefix: String::new(), columns })
    }

    /// The names of its fields.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.columns.iter().map(|column| column.field.1)
    }

    pub(super) fn header(&self) -> String {
        self.fill(|field| field.2.into())
    }

    /// One line. `value` gets the name of a field.
    pub(super) fn line(&self, value: impl Fn(&str) -> String) -> String {
        self.fill(|field| value(field.1))
    }

    fn fill(&self, value: impl Fn(&Field) -> String) -> String {
        // The padding of `format!` is slow enough to show in a list of thousands of lines.
        let mut line = String::with_capacity(LINE_BYTES);
        line.push_str(&self.prefix);
        for Column { field, width, is_right, suffix } in &self.columns {
            let mut value = value(field);
            if (1..value.len()).contains(width)
                && let Some((end, _)) = value.char_indices().nth(*width)
            {
                value.truncate(end);
            }
            let spaces = width.saturating_sub(value.chars().count());
            let (before, after) = if *is_right { (spaces, 0) } else { (0, spaces) };
            line.extend(repeat_n(' ', before));
            line.push_str(&value);
            line.extend(repeat_n(' ', after));
            line.push_str(suffix);
        }
        line
    }
}

/// Splits `.18i` into whether it is aligned on the right, its width, and the rest.
fn size(text: &str) -> (bool, usize, &str) {
    let (is_right, text) = text.strip_prefix('.').map_or((false, text), |rest| (true, rest));
    let rest = text.trim_start_matches(|next: char| next.is_ascii_digit());
    let width = text[..text.len() - rest.len()].parse().unwrap_or(0_usize);
    (is_right, width.min(WIDTH_MAX), rest)
}
