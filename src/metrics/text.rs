//! Reads the lines of an output or a log. A line may take its epoch or its split from the lines
//! before it.

use super::Format;
use super::line::{Line, Separator, Value};
use super::names::{Meaning, Split};
use super::records::read_json;
use super::series::{Collection, Evidence, Point, Shape};
use super::tables::Tables;

const ESCAPE: u8 = 0x1b;

#[derive(Clone, Debug, Default)]
pub(super) struct Text {
    /// The latest epoch and step that a line has named.
    epoch: Option<f64>,
    step: Option<f64>,
    /// The latest counter of a training that names no epoch, and how often it has begun again.
    bar: Option<(f64, f64)>,
    passes: u32,
    /// Set after the batches of an evaluation, whose summary may follow without a word for it.
    evaluation: Option<Split>,
    /// The forms of some lines that have neither a metric nor a position. A long log repeats a few.
    barren_forms: [u64; 32],
    tables: Tables,
}

impl Text {
    pub(super) fn read_line(&mut self, bytes: &[u8], found: &mut Collection) {
        // A field of indented JSON lacks the names of the objects around it.
        let is_field = bytes.starts_with(b" ") && bytes.trim_ascii_start().starts_with(b"\"");
        if is_field || read_json(bytes, found) || found.format() == Format::JsonLines {
            return;
        }
        let plain = memchr::memchr(ESCAPE, bytes).map(|_| without_escapes(bytes));
        let bytes = plain.as_deref().unwrap_or(bytes);
        let form = form_of(bytes);
        let barren = &mut self.barren_forms[(form >> 32) as usize % self.barren_forms.len()];
        if self.tables.read_row(bytes, found) || *barren == form {
            return;
        }
        let mut line = Line::parse(bytes);
        let names_position = line.epoch.or(line.step).is_some();
        if !names_position && line.values.iter().all(|value| value.meaning != Meaning::Metric) {
            if !self.tables.read_header(bytes) {
                *barren = form;
            }
            return;
        }
        let has_position = names_position || line.bar.is_some();
        let has_metric = line.values.iter().any(|value| is_result(value, has_position));
        line.values.retain(|value| match value.meaning {
            Meaning::Metric => is_result(value, has_position),
            Meaning::LearningRate => has_metric || names_position,
            _ => (has_metric || names_position) && is_other_metric(value),
        });
        self.epoch = line.epoch.or(self.epoch);
        if line.values.is_empty() {
            return;
        }

        let shape = Shape::of(&line);
        let is_batch_of_evaluation = self.is_batch_of_evaluation(&line);
        let evaluation = self.evaluation.take();
        let inherited = if has_position { None } else { evaluation };
        if is_batch_of_evaluation {
            self.evaluation = line.split;
        }
        let position = self.position_of(&line, is_batch_of_evaluation);
        for value in &line.values {
            // Only the average after the last batch says something about the model.
            let number = match line.bar.filter(|_| is_batch_of_evaluation) {
                Some((done, all)) => value.average.filter(|_| done >= all),
                None => Some(number_of(value)),
            };
            let Some(number) = number else { continue };
            let name = name_of(value, inherited);
            let evidence = evidence_of(value, has_position || inherited.is_some());
            found.add(&name, shape, evidence, Point { value: number, ..position });
        }
    }

    fn is_batch_of_evaluation(&self, line: &Line<'_>) -> bool {
        let is_evaluation = |value: &Value<'_>| value.split.is_some_and(|it| it != Split::Train);
        let first = line.values.first().filter(|value| is_evaluation(value));
        // `step 10/100 | val loss 0.3` has the counter of the training.
        first.is_some() && line.bar.is_some_and(|(_, all)| self.bar.is_none_or(|bar| bar.1 != all))
    }

    fn position_of(&mut self, line: &Line<'_>, is_batch_of_evaluation: bool) -> Point {
        if is_batch_of_evaluation || line.step.is_none() && line.bar.is_none() {
            let step = self.step.filter(|_| line.epoch.is_none());
            return Point { epoch: self.epoch, step, ..Point::default() };
        }
        if let Some((before, (done, all))) = self.bar.zip(line.bar) {
            self.passes += u32::from(done < before.0 && all == before.1);
        }
        self.bar = line.bar.or(self.bar);

        let step = line.step.or_else(|| line.bar.map(|(done, _)| done));
        let epoch = self.epoch.or_else(|| (self.passes > 0).then(|| self.passes.into()));
        let part = line.bar.map(|(done, all)| done / all);
        let counts_each_epoch = part.is_some() && epoch.is_some();
        self.step = if counts_each_epoch { None } else { step };
        Point { epoch, step, part, ..Point::default() }
    }
}

/// A whole number without a step is rather a setting or an exit code, as in `Error 2`.
fn is_result(value: &Value<'_>, has_position: bool) -> bool {
    let is_plain = value.number.is_whole && value.number.total.is_none();
    let is_stated = has_position && value.separator != Separator::Space;
    value.meaning == Meaning::Metric && (!is_plain || is_stated)
}

fn is_other_metric(value: &Value<'_>) -> bool {
    value.separator != Separator::Space && !value.number.is_whole && value.name.len() > 1
}

/// A ratio such as `197/200` becomes a percentage.
fn number_of(Value { number, .. }: &Value<'_>) -> f64 {
    number.total.map_or(number.value, |total| 100.0 * number.value / total)
}

fn name_of(value: &Value<'_>, inherited: Option<Split>) -> String {
    let mut name = String::new();
    let split = value.split.or(inherited).map(|split| split.word().as_bytes());
    for word in split.into_iter().chain(value.qualifier) {
        name.push_str(&String::from_utf8_lossy(word));
        name.push('_');
    }
    name.push_str(&String::from_utf8_lossy(value.name));
    name.make_ascii_lowercase();
    name
}

fn evidence_of(value: &Value<'_>, has_position: bool) -> Evidence {
    let is_stated = has_position || value.split.is_some() || value.separator == Separator::Colon;
    match value.meaning {
        _ if value.separator == Separator::Assignment => Evidence::ChangingValues,
        Meaning::Metric if is_stated => Evidence::OneValue,
        _ if has_position => Evidence::TwoValues,
        _ => Evidence::ChangingValues,
    }
}

/// A hash that is the same for lines which differ only in their digits.
fn form_of(line: &[u8]) -> u64 {
    let (words, rest) = line.as_chunks::<8>();
    let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let words = words.iter().map(|word| u64::from_le_bytes(*word)).chain([last]);
    words.map(without_digits).fold(1, |hash: u64, word| {
        (hash.rotate_left(26) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    })
}

/// Sets each of eight bytes to zero if it is a digit.
const fn without_digits(word: u64) -> u64 {
    const EACH: u64 = 0x0101_0101_0101_0101;
    // A digit becomes a number below 10, and only such a number stays below 128 if it grows by 118.
    let numbers = word ^ (EACH * b'0' as u64);
    let others = (((numbers & (EACH * 127)) + EACH * 118) | numbers) & (EACH * 128);
    word & ((others >> 7) * 255)
}

/// Removes the sequences that set colours or move the cursor.
fn without_escapes(line: &[u8]) -> Vec<u8> {
    let mut parts = line.split(|byte| *byte == ESCAPE);
    let mut plain = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let end = part.iter().position(u8::is_ascii_alphabetic).map_or(part.len(), |at| at + 1);
        plain.extend_from_slice(&part[end..]);
    }
    plain
}
