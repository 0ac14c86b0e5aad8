//! Finds the named numbers in one line of free text, and how far the training is.

use super::names::{Meaning, Split, meaning_of, split_in};

/// A line with more named numbers lists settings.
const VALUES_MAX: usize = 32;

/// What Python prints before the number of a tensor or an array.
const WRAPPERS: [&[u8]; 5] = [b"tensor(", b"np.float32(", b"np.float64(", b"Array(", b"tf.Tensor("];

#[derive(Debug, Default)]
pub(super) struct Line<'a> {
    pub(super) epoch: Option<f64>,
    pub(super) step: Option<f64>,
    /// A counter with its end, as in `3/20`.
    pub(super) bar: Option<(f64, f64)>,
    /// The last split that the line names by a word of its own.
    pub(super) split: Option<Split>,
    /// Whether the line has a speed as tqdm prints it.
    pub(super) is_redrawn: bool,
    pub(super) values: Vec<Value<'a>>,
}

#[derive(Debug)]
pub(super) struct Value<'a> {
    /// The word before the name, as in `recon loss`.
    pub(super) qualifier: Option<&'a [u8]>,
    pub(super) name: &'a [u8],
    pub(super) meaning: Meaning,
    /// Set if an earlier word of the line names a split, and the name does not.
    pub(super) split: Option<Split>,
    pub(super) separator: Separator,
    pub(super) number: Number,
    /// The running average that some trainers print in parentheses after the latest value.
    pub(super) average: Option<f64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Separator {
    Colon,
    Equals,
    /// An equals sign between spaces, as in source code.
    Assignment,
    Space,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Number {
    pub(super) value: f64,
    /// Whether it has only digits.
    pub(super) is_whole: bool,
    /// The number after a slash.
    pub(super) total: Option<f64>,
}

impl<'a> Line<'a> {
    /// `text` has no escape sequences.
    pub(super) fn parse(text: &'a [u8]) -> Self {
        let mut line = Self::default();
        let mut rest = text;
        let mut word_before = None;
        while let Some(first) = rest.first() {
            if first.is_ascii_alphabetic() || *first == b'_' {
                let (word, after) = rest.split_at(word_length(rest));
                let is_taken = line.take_word(word, word_before, after, &mut rest);
                word_before = (!is_taken && after.starts_with(b" ")).then_some(word);
            } else if first.is_ascii_digit() {
                line.take_counter(&mut rest);
                word_before = None;
            } else {
                word_before.take_if(|_| *first != b' ' || rest.starts_with(b"  "));
                rest = &rest[1..];
            }
        }
        if line.epoch.is_none() && line.step.is_none() {
            line.take_leading_counters(text);
        }
        if line.values.len() > VALUES_MAX {
            return Self::default();
        }
        line
    }

    /// Takes a word and the number that it names, if any. Returns whether it names one.
    fn take_word(
        &mut self,
        word: &'a [u8],
        word_before: Option<&'a [u8]>,
        after: &'a [u8],
        rest: &mut &'a [u8],
    ) -> bool {
        *rest = after;
        let meaning = meaning_of(word);
        if let Meaning::Split(split) = meaning {
            self.split = Some(split);
        }
        let Some((separator, number, end)) = named_number(after, meaning) else { return false };
        let meaning_before = word_before.map(meaning_of);
        let qualifier = word_before.filter(|_| meaning_before == Some(Meaning::Unknown));
        let is_best = qualifier.is_some_and(|word| word.eq_ignore_ascii_case(b"best"));
        match meaning {
            Meaning::Epoch | Meaning::Step if is_best => {}
            Meaning::Epoch => self.epoch = self.epoch.or(Some(number.value)),
            Meaning::Step if self.step.is_none() && number.is_whole => {
                self.step = Some(number.value);
                self.bar = number.total.map(|total| (number.value, total)).or(self.bar);
            }
            // As in `Train: 4 [2/8]`, where 4 is the epoch.
            Meaning::Split(Split::Train) if number.is_whole && number.total.is_none() => {
                self.epoch = self.epoch.or(Some(number.value));
            }
            Meaning::Metric | Meaning::LearningRate | Meaning::Unknown
                if number.total.is_none() || meaning == Meaning::Metric =>
            {
                let takes_split = meaning != Meaning::LearningRate && split_in(word).is_none();
                let split = if takes_split { self.split } else { None };
                let average = in_parentheses(end);
                let name = word;
                self.values.push(Value {
                    qualifier,
                    name,
                    meaning,
                    split,
                    separator,
                    number,
                    average,
                });
            }
            _ if number.total.is_some() => return false,
            _ => {}
        }
        *rest = end;
        true
    }

    /// Takes a number without a name. Of two counters, as in `[0/25][50/783]`, the first counts the
    /// epochs.
    fn take_counter(&mut self, rest: &mut &[u8]) {
        let Some((Number { value, total: Some(total), .. }, end)) = number(rest) else {
            let is_inside = |byte: &&u8| byte.is_ascii_alphanumeric() || b"./:".contains(byte);
            let (skipped, end) = rest.split_at(rest.iter().take_while(is_inside).count());
            self.is_redrawn |= skipped.ends_with(b"/s") || skipped.ends_with(b"s/it");
            *rest = end;
            return;
        };
        *rest = end;
        let is_date = matches!(end, [b' ', b'0'..=b'2', b'0'..=b'9', b':', ..]);
        if is_date || value > total {
            return;
        }
        match self.bar {
            None => self.bar = Some((value, total)),
            Some((epoch, _)) if self.epoch.is_none() && self.step.is_none() => {
                (self.epoch, self.bar) = (Some(epoch), Some((value, total)));
            }
            Some(_) => {}
        }
    }

    /// XGBoost begins a line with `[STEP]`, and PyTorch's tutorial with `[EPOCH, STEP]`.
    fn take_leading_counters(&mut self, text: &[u8]) {
        let Some((first, rest)) = text.strip_prefix(b"[").and_then(counter) else { return };
        let second = rest.strip_prefix(b",").and_then(counter);
        match second {
            Some((step, [b']', ..])) => (self.epoch, self.step) = (Some(first), Some(step)),
            _ if rest.starts_with(b"]\t") => self.step = Some(first),
            _ => {}
        }
    }
}

/// A word may have signs between its letters and digits, as in `train/loss` and `mAP@0.5`.
fn word_length(text: &[u8]) -> usize {
    let is_inside = |at: &usize| match text[*at] {
        b'_' => true,
        b'/' | b'@' | b'.' | b'-' => text.get(at + 1).is_some_and(u8::is_ascii_alphanumeric),
        byte => byte.is_ascii_alphanumeric(),
    };
    (0..text.len()).take_while(is_inside).count()
}

/// The number that follows a name, and the text after that number.
fn named_number(text: &[u8], meaning: Meaning) -> Option<(Separator, Number, &[u8])> {
    let text = skip(text, b"'\"");
    let trimmed = text.trim_ascii_start();
    let (separator, rest) = match trimmed {
        [b':', rest @ ..] => (Separator::Colon, rest),
        [b'=', rest @ ..] if trimmed.len() == text.len() => (Separator::Equals, rest),
        [b'=', rest @ ..] => (Separator::Assignment, rest),
        _ => (Separator::Space, trimmed),
    };
    let rest = skip(rest, b" \t'\"[");
    let unwrapped = WRAPPERS.iter().find_map(|wrapper| rest.strip_prefix(*wrapper));
    let step = (meaning == Meaning::Step).then(|| grouped_number(rest)).flatten();
    let (number, end) = step.or_else(|| number(unwrapped.unwrap_or(rest)))?;
    // The name of a progress bar.
    (!end.starts_with(b"%|")).then_some((separator, number, end))
}

/// A counter with commas between its thousands, as in `1,500` and `990/10,000`.
fn grouped_number(text: &[u8]) -> Option<(Number, &[u8])> {
    let mut plain = Vec::new();
    let mut rest = text;
    while let [first @ (b'0'..=b'9' | b'/' | b','), after @ ..] = rest
        && (*first != b',' || digits(after) == 3)
    {
        plain.extend((*first != b',').then_some(first));
        rest = after;
    }
    let has_commas = plain.len() + rest.len() < text.len();
    number(&plain).filter(|(_, end)| has_commas && end.is_empty()).map(|(it, _)| (it, rest))
}

fn in_parentheses(text: &[u8]) -> Option<f64> {
    let (number, end) = number(text.strip_prefix(b" (")?.trim_ascii_start())?;
    end.starts_with(b")").then_some(number.value)
}

fn skip<'a>(text: &'a [u8], skipped: &[u8]) -> &'a [u8] {
    &text[text.iter().take_while(|byte| skipped.contains(byte)).count()..]
}

fn digits(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// A whole number after any spaces, and the text after it.
fn counter(text: &[u8]) -> Option<(f64, &[u8])> {
    let text = text.trim_ascii_start();
    let (number, rest) = text.split_at(digits(text));
    Some((str::from_utf8(number).ok()?.parse().ok()?, rest))
}

/// The number at the start of a text, and the text after it. `None` if that number is only a part
/// of a version, a time or a size, or has a decimal comma.
fn number(text: &[u8]) -> Option<(Number, &[u8])> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let whole = sign + digits(&text[sign..]);
    let mut end = whole;
    if text.get(end) == Some(&b'.') && digits(&text[end + 1..]) > 0 {
        end += 1 + digits(&text[end + 1..]);
    }
    if end == sign {
        end += text[sign..].iter().take(4).take_while(|byte| byte.is_ascii_alphabetic()).count();
        (end == sign + 3).then_some(())?;
    } else if matches!(text.get(end), Some(b'e' | b'E')) {
        end += 1 + usize::from(matches!(text.get(end + 1), Some(b'-' | b'+')));
        end += digits(text.get(end..)?);
    }
    let value = str::from_utf8(&text[..end]).ok()?.parse().ok()?;

    let is_whole = end == whole;
    let fraction = text[end..].strip_prefix(b"/").filter(|_| is_whole).and_then(counter);
    let rest = fraction.map_or(&text[end..], |(_, rest)| rest);
    let continues = match rest {
        [b',', next, ..] => is_whole && next.is_ascii_digit(),
        [b'.' | b':' | b'-' | b'/', next, ..] => next.is_ascii_digit(),
        _ => rest.first().is_some_and(|next| next.is_ascii_alphabetic() || *next == b'_'),
    };
    let total = fraction.map(|(total, _)| total).filter(|total| *total > 0.0);
    (!continues).then_some((Number { value, is_whole, total }, rest))
}
