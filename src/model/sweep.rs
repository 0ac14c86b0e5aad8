//! Sweeps: arrays with one element, a *run*, for each combination of the values of `--each`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::text::{is_variable_name, printable, shorten};

/// Most runs of a sweep, as for any array with results.
pub(crate) const RUNS_MAX: u32 = 20_000;

/// Most bytes of one `--each`, and of all together. The record of the job has them.
pub(crate) const TEXT_MAX: usize = 2_048;

/// The options `--each` of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Sweep {
    /// The reruns of a sweep have its id.
    pub(crate) id: u64,
    /// The values of the last one change from each run to the next.
    pub(crate) each: Vec<Each>,
    /// The folder with a *place* for the results of each run, from where the command starts.
    /// `None` if `--out` names other paths for each run.
    pub(crate) folder: Option<String>,
    /// The variables of `-e` whose values have a name in braces.
    pub(crate) variables: Vec<String>,
}

/// `NAME=VALUES`
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Each {
    text: String,
    name: String,
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Part {
    Word(String),
    /// The first of some whole numbers, and how many they are.
    Range(i64, u32),
}

#[cfg(feature = "daemon")]
impl Sweep {
    pub(crate) fn is_too_long(&self) -> bool {
        self.each.iter().map(|each| each.text.len()).sum::<usize>() > TEXT_MAX
    }
}

impl Each {
    pub(crate) fn len(&self) -> u32 {
        self.parts.iter().map(Part::len).fold(0, u32::saturating_add)
    }

    fn value(&self, mut position: u32) -> String {
        for part in &self.parts {
            match part {
                _ if position >= part.len() => position -= part.len(),
                Part::Word(word) => return word.clone(),
                Part::Range(first, _) => return (first + i64::from(position)).to_string(),
            }
        }
        String::new()
    }

    /// Finds the mistakes that people make when they type values.
    fn check(&self) -> Result<(), String> {
        let values: Vec<String> = (0..self.len()).map(|position| self.value(position)).collect();
        let mut seen = BTreeSet::new();
        let twice = values.iter().find(|value| !seen.insert(*value));
        let is_cut = |pair: &[String]| has_decimal_comma(&pair[0], &pair[1]);
        let listed = values.iter().find(|value| is_list_of_numbers(value));
        let how = "write decimals with a point, and separate values with commas: 0.1,0.01";
        match (listed, twice) {
            (Some(value), _) => Err(format!("`{}` is several numbers; {how}", shown(value))),
            _ if values.windows(2).any(is_cut) => Err(format!("a number has a comma; {how}")),
            (_, Some(value)) if is_digits(value) => Err(format!("{value} is there twice; {how}")),
            (_, Some(value)) => Err(format!("`{}` is there twice", shown(value))),
            (None, None) => Ok(()),
        }
    }
}

impl Part {
    const fn len(&self) -> u32 {
        match self {
            Self::Word(_) => 1,
            Self::Range(_, count) => *count,
        }
    }
}

impl FromStr for Each {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let each = Self::try_from(text.to_owned())?;
        each.check().map(|()| each)
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() || text.contains('\0') {
            return Err(
                "a value is empty; write the values without spaces, e.g. lr=1e-3,3e-4".into()
            );
        }
        let ends = text.split_once("..").map(|(first, last)| [first.trim(), last.trim()]);
        let is_range = |[first, last]: &[&str; 2]| {
            first.parse::<f64>().is_ok() && last.starts_with(|next| !matches!(next, '/' | 'A'..))
        };
        let Some([first, last]) = ends.filter(is_range) else { return Ok(Self::Word(text.into())) };
        match (first.parse::<i64>(), last.parse::<i64>()) {
            (Ok(first), Ok(last)) if first <= last => {
                let count = u32::try_from(last.abs_diff(first)).unwrap_or(u32::MAX);
                Ok(Self::Range(first, count.saturating_add(1)))
            }
            _ => Err(format!("`{}` is not a range of whole numbers such as 0..2", shown(text))),
        }
    }
}

/// Splits at commas, but not within brackets or after a backslash.
fn split(text: &str) -> Vec<String> {
    let mut values = vec![String::new()];
    let mut depth = 0_usize;
    for letter in text.chars() {
        let Some(value) = values.last_mut() else { break };
        match letter {
            '[' | '(' => depth += 1,
            ']' | ')' => depth = depth.saturating_sub(1),
            ',' if value.ends_with('\\') => _ = value.pop(),
            ',' if depth == 0 => {
                values.push(String::new());
                continue;
            }
            _ => {}
        }
        value.push(letter);
    }
    values
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether two values are rather the halves of a number such as `0,001`.
fn has_decimal_comma(first: &str, second: &str) -> bool {
    let is_padded = |text: &str| text.len() > 1 && text.starts_with('0');
    is_digits(first) && !is_padded(first) && is_digits(second) && is_padded(second)
}

fn is_list_of_numbers(value: &str) -> bool {
    let is_separator = |letter: char| letter.is_whitespace() || matches!(letter, ';' | '，');
    let mut words = value.split(is_separator).filter(|word| !word.is_empty());
    value.contains(is_separator) && words.all(|word| word.parse::<f64>().is_ok())
}

fn shown(text: &str) -> String {
    shorten(printable(text), 40)
}

impl fmt::Display for Each {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl TryFrom<String> for Each {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.len() > TEXT_MAX {
            return Err(format!(
                "it has more than {TEXT_MAX} bytes; a range such as 0..99 is shorter"
            ));
        }
        let (name, values) = text
            .split_once('=')
            .ok_or("expected NAME=VALUES without spaces, e.g. lr=1e-3,3e-4 or seed=0..2")?;
        let name = name.trim();
        if !is_variable_name(&name.replace(['-', '.'], "_")) {
            return Err(format!("`{}` is not a name; use letters, digits, _ and -", shown(name)));
        }
        let parts = split(values).iter().map(|value| value.parse()).collect::<Result<_, _>>()?;
        let each = Self { text: text.clone(), name: name.into(), parts };
        if each.len() > RUNS_MAX {
            return Err(format!("a sweep can have at most {RUNS_MAX} runs"));
        }
        Ok(each)
    }
}

impl From<Each> for String {
    fn from(each: Each) -> Self {
        each.text
    }
}

#[cfg(feature = "daemon")]
mod runs;
#[cfg(feature = "daemon")]
pub(crate) use self::runs::replace_names;
