//! Reads records with named fields: the rows of a CSV file, and lines of JSON.

use serde_json::Value;

use super::Format;
use super::names::{Meaning, Split, is_better_when_low, meaning_of, split_in};
use super::series::{Collection, Evidence, Point, Shape};

/// The fields in which a record with one `value` names its metric.
const NAMING_FIELDS: [&str; 4] = ["name", "metric", "tag", "key"];

/// The fields that say whether a record is about the training or the validation.
const SPLIT_FIELDS: [&str; 6] = ["split", "phase", "mode", "stage", "set", "type"];

/// Most lines above the header of a CSV file.
const TITLES_MAX: usize = 4;

/// A CSV file.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    delimiter: u8,
    /// Empty before the header.
    columns: Vec<String>,
    titles: usize,
}

impl Table {
    pub(super) fn read_line(&mut self, line: &[u8], found: &mut Collection) {
        if line.starts_with(b"#") || line.starts_with(b"sep=") || line.trim_ascii().is_empty() {
            return;
        }
        if self.columns.is_empty() {
            let count = |delimiter: &u8| line.iter().filter(|byte| *byte == delimiter).count();
            self.delimiter = b"\t;,".iter().copied().max_by_key(count).unwrap_or(b',');
            let cells = self.cells(line);
            if is_header(&cells) && !self.is_unrelated() {
                self.columns = cells;
            } else {
                self.titles += 1;
            }
            return;
        }
        let cells = self.cells(line);
        // Spreadsheets may leave out empty cells at the end, or add some.
        if cells.iter().skip(self.columns.len()).all(String::is_empty) {
            add_record(&Vec::from_iter(self.columns.iter().cloned().zip(cells)), found);
        }
    }

    /// Whether the first lines show that the file has data or predictions.
    pub(super) const fn is_unrelated(&self) -> bool {
        self.titles > TITLES_MAX
    }

    /// A cell with a line break ends its row, which then has no further metrics.
    fn cells(&self, line: &[u8]) -> Vec<String> {
        let mut is_quoted = false;
        let cells = line.split(|byte| {
            is_quoted ^= *byte == b'"';
            *byte == self.delimiter && !is_quoted
        });
        cells.map(|cell| String::from_utf8_lossy(cell).replace('"', "").trim().into()).collect()
    }
}

/// Whether a row names the columns of metrics, and is no sentence.
fn is_header(cells: &[String]) -> bool {
    let counts = |cell: &String| is_counter(meaning_of(cell.as_bytes()));
    let is_loss = |cell: &String| cell.to_ascii_lowercase().contains("loss");
    let is_sentence = matches!(cells, [only] if only.contains(' '));
    !is_sentence && cells.iter().any(|cell| counts(cell) || is_loss(cell))
}

/// Reads a line if it is a JSON object. Returns whether it is one.
pub(super) fn read_json(line: &[u8], found: &mut Collection) -> bool {
    // The objects may be the items of a list, one on each line.
    let line = line.trim_ascii();
    let line = line.strip_prefix(b"[").unwrap_or(line);
    let line = line.strip_suffix(b",").or_else(|| line.strip_suffix(b"]")).unwrap_or(line);
    if !line.starts_with(b"{") || !line[1..].trim_ascii_start().starts_with(b"\"") {
        return false;
    }
    let parsed = serde_json::from_slice(line).or_else(|_| {
        // Python writes these words, although JSON has none of them.
        let text = String::from_utf8_lossy(line).replace("-Infinity", "NaN");
        serde_json::from_str(&text.replace("Infinity", "NaN").replace("NaN", "\"nan\""))
    });
    let mut fields = Vec::new();
    flatten("", &parsed.unwrap_or_default(), &mut fields);
    add_record(&fields, found);
    true
}

fn flatten(name: &str, value: &Value, fields: &mut Vec<(String, String)>) {
    match value {
        Value::Object(object) => {
            // The names of a nested object must not grow with the line.
            let start: String = name.chars().take(32).collect();
            for (key, value) in object {
                let slash = if start.is_empty() { "" } else { "/" };
                flatten(&format!("{start}{slash}{key}"), value, fields);
            }
        }
        Value::Number(number) => fields.push((name.into(), number.to_string())),
        Value::String(text) => fields.push((name.into(), text.clone())),
        Value::Null | Value::Bool(_) | Value::Array(_) => {}
    }
}

const fn is_counter(meaning: Meaning) -> bool {
    matches!(meaning, Meaning::Epoch | Meaning::Step)
}

/// The ASCII sign for a full-width one, and for a typographic minus.
fn narrow(sign: char) -> char {
    match sign {
        '！'..='～' => char::from_u32(u32::from(sign) - 0xfee0).unwrap_or(sign),
        '−' => '-',
        _ => sign,
    }
}

/// Also reads a decimal comma, full-width digits, and a number in `tensor(…)`.
fn number_in(text: &str) -> Option<f64> {
    if text.chars().any(|sign| narrow(sign) != sign) {
        return number_in(&text.chars().map(narrow).collect::<String>());
    }

    let wrapped = text.strip_prefix("tensor(").and_then(|rest| rest.split([',', ')']).next());
    let text = wrapped.unwrap_or(text).trim_end_matches('%');
    text.parse().ok().or_else(|| text.replacen(',', ".", 1).parse().ok())
}

fn text_in<'a>(fields: &'a [(String, String)], names: &[&str]) -> Option<&'a str> {
    let is_meant = |name: &str| names.iter().any(|meant| name.eq_ignore_ascii_case(meant));
    fields.iter().find(|(name, _)| is_meant(name)).map(|(_, text)| text.as_str())
}

pub(super) fn add_record(fields: &[(String, String)], found: &mut Collection) {
    let named = text_in(fields, &NAMING_FIELDS);
    let split = text_in(fields, &SPLIT_FIELDS).and_then(|text| split_in(text.as_bytes()));
    let mut position = Point::default();
    let mut values = Vec::new();
    for (name, text) in fields {
        let name = named.filter(|_| name.eq_ignore_ascii_case("value")).unwrap_or(name);
        let Some(number) = number_in(text).filter(|_| !name.is_empty()) else { continue };
        match meaning_of(name.as_bytes()) {
            Meaning::Epoch => position.epoch = position.epoch.or(Some(number)),
            // Of `batch` and `global_step`, the larger one counts the whole training.
            Meaning::Step => {
                position.step = Some(position.step.map_or(number, |it| it.max(number)));
            }
            Meaning::NoMetric => {}
            meaning => values.push((name, meaning, number)),
        }
    }

    let has_position = position.epoch.or(position.step).is_some();
    // In a file, a score without a step is rather that of a sample than that of the model.
    let is_sign = |(name, meaning, _): &(&str, Meaning, f64)| {
        *meaning == Meaning::Metric
            && (found.format() == Format::Output || is_better_when_low(name))
    };
    if !has_position && !values.iter().any(is_sign) {
        return;
    }
    for (name, meaning, value) in values {
        let evidence = match meaning {
            Meaning::Metric => Evidence::OneValue,
            _ if has_position => Evidence::TwoValues,
            _ => continue,
        };
        let split = split.filter(|_| split_in(name.as_bytes()).is_none()).map(Split::word);
        let name = split.map_or_else(|| name.to_owned(), |split| format!("{split}_{name}"));
        found.add(&name, Shape::default(), evidence, Point { value, ..position });
    }
}
