//! Arrays: jobs that run one command once for each of their elements.
//!
//! An element has an index, which its command finds in its environment. A task runs a [`Batch`] of
//! elements, one after the other, so that short ones need not wait for the network.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::cbor::is_default;
use super::exit_status::ExitStatus;
use super::id::JobId;
use super::time::Duration;

/// Bits of a batch's id that count the batches of its array.
pub(crate) const NUMBER_BITS: u32 = 24;

/// What the ids of all batches of an array have in common, from the id of one of them.
pub(crate) fn family_of(batch: JobId) -> JobId {
    JobId::from_bits(batch.bits() >> NUMBER_BITS << NUMBER_BITS)
}

/// Most ended batches of which the record of an array says where they ran.
pub const PLACES_MAX: usize = 2_000;

/// Most elements of an array.
pub const ELEMENTS_MAX: u64 = 1_000_000;

/// Most ranges in the indexes of an array. Earlier versions cannot read more.
const RANGES_MAX: usize = 64;

/// Most elements of one batch.
pub const BATCH_MAX: u32 = 1_000;

/// A task starts no further element of its batch after this time. The home gives the rest to other
/// tasks.
pub const BATCH_TIME: Duration = Duration::from_secs(1);

/// A batch of so many elements takes four times as long, if its task allows that.
pub(crate) const LONG_BATCH_MIN: u32 = 32;

/// The elements of a job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Array {
    /// Their indexes.
    pub indexes: Indexes,
    /// How many may run at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_once: Option<u32>,
}

/// The indexes of an array's elements, in the order in which they start.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<Range>", into = "Vec<Range>")]
pub struct Indexes(Vec<Range>);

/// Indexes from the first to the last, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Range {
    first: u32,
    last: u32,
    step: u32,
}

/// The text does not describe an array.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseArrayError {
    /// Two elements have the same index.
    #[error("index {0} is in the array twice")]
    Duplicate(u32),
    /// There are more than [`ELEMENTS_MAX`] elements, or they need more than [`RANGES_MAX`] ranges.
    #[error(
        "the array has more than {ELEMENTS_MAX} elements, or its indexes do not fit into \
         {RANGES_MAX} evenly spaced ranges: split it into several arrays"
    )]
    TooLarge,
    /// A part of it cannot be read.
    #[error("`{0}` is not a range of indexes; examples: 0-99, 1,3,5, 0-20:4, 0-99%10")]
    Unreadable(String),
}

impl Range {
    const fn len(self) -> u64 {
        ((self.last - self.first) / self.step) as u64 + 1
    }

    fn position(self, index: u32) -> Option<u64> {
        let offset = index.checked_sub(self.first).filter(|_| index <= self.last)?;
        (offset % self.step == 0).then_some(u64::from(offset / self.step))
    }

    fn iter(self) -> impl Iterator<Item = u32> {
        (self.first..=self.last).step_by(self.step as usize)
    }
}

impl Indexes {
    /// The indexes from 0 on, for this many elements.
    pub fn first(count: u32) -> Self {
        Self(vec![Range { first: 0, last: count.max(1) - 1, step: 1 }])
    }

    /// The number of elements.
    pub fn len(&self) -> u32 {
        // At most `ELEMENTS_MAX`, unless a peer lies.
        self.0.iter().map(|range| range.len()).sum::<u64>().try_into().unwrap_or(u32::MAX)
    }

    /// Whether there are none. A text never describes such indexes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The index of the element at this position.
    pub fn get(&self, position: u32) -> Option<u32> {
        let mut left = u64::from(position);
        for range in &self.0 {
            if left < range.len() {
                // Less than `last`, because `left` is less than the length.
                return Some(range.first + left as u32 * range.step);
            }
            left -= range.len();
        }
        None
    }

    /// The position of the element with this index.
    pub fn position(&self, index: u32) -> Option<u32> {
        let mut before = 0;
        for range in &self.0 {
            if let Some(position) = range.position(index) {
                return u32::try_from(before + position).ok();
            }
            before += range.len();
        }
        None
    }

    /// The indexes of the elements in these runs: each is the position of the first one, and their
    /// number.
    pub fn of_runs(&self, runs: impl IntoIterator<Item = (u32, u32)>) -> Self {
        let mut ranges = Vec::new();
        for (first, count) in runs {
            let (mut skip, mut left) = (u64::from(first), u64::from(count));
            for range in &self.0 {
                let part = left.min(range.len().saturating_sub(skip));
                if part > 0 {
                    // Less than `last`, because `skip + part` is at most the length.
                    let first = range.first + skip as u32 * range.step;
                    let last = first + (part - 1) as u32 * range.step;
                    ranges.push(Range { first, last, step: range.step });
                }
                skip = skip.saturating_sub(range.len());
                left -= part;
            }
        }
        Self(ranges)
    }

    /// As [`fmt::Display`] writes them, in parts.
    pub fn ranges(&self) -> impl Iterator<Item = Self> {
        self.0.iter().map(|range| Self(vec![*range]))
    }

    /// The lowest index.
    pub fn min(&self) -> u32 {
        self.0.iter().map(|range| range.first).min().unwrap_or_default()
    }

    /// The highest index.
    pub fn max(&self) -> u32 {
        let last =
            |range: &Range| range.first + (range.last - range.first) / range.step * range.step;
        self.0.iter().map(last).max().unwrap_or_default()
    }

    /// Whether a range can be used: neither empty nor endless.
    fn is_valid(&self) -> bool {
        !self.0.is_empty()
            && self.0.len() <= RANGES_MAX
            && self.0.iter().all(|it| it.step > 0 && it.first <= it.last)
            && self.0.iter().map(|range| range.len()).sum::<u64>() <= ELEMENTS_MAX
    }
}

/// Another member may have written them.
impl TryFrom<Vec<Range>> for Indexes {
    type Error = ParseArrayError;

    fn try_from(ranges: Vec<Range>) -> Result<Self, ParseArrayError> {
        let indexes = Self(ranges);
        if indexes.is_valid() { Ok(indexes) } else { Err(ParseArrayError::TooLarge) }
    }
}

impl From<Indexes> for Vec<Range> {
    fn from(Indexes(ranges): Indexes) -> Self {
        ranges
    }
}

/// As in Slurm: `0-99`, `1,3,5`, `0-20:4`.
impl FromStr for Indexes {
    type Err = ParseArrayError;

    fn from_str(text: &str) -> Result<Self, ParseArrayError> {
        // A list that a shell loop has written ends with a comma.
        let text = text.trim();
        let parts = text.strip_suffix(',').unwrap_or(text).split(',');
        let mut ranges = parts.map(range).collect::<Result<Vec<_>, _>>()?;
        if ranges.iter().map(|range| range.len()).sum::<u64>() > ELEMENTS_MAX {
            return Err(ParseArrayError::TooLarge);
        }
        let typed: Vec<u32> = ranges.iter().flat_map(|range| range.iter()).collect();
        let mut sorted = typed.clone();
        sorted.sort_unstable();
        if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(ParseArrayError::Duplicate(pair[0]));
        }
        // Daemons refuse more ranges. The elements keep their order if that is possible.
        for indexes in [typed, sorted] {
            if ranges.len() > RANGES_MAX {
                ranges = joined(&indexes);
            }
        }
        Self::try_from(ranges)
    }
}

/// Joins indexes that rise by equal steps into ranges.
fn joined(indexes: &[u32]) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for &index in indexes {
        match ranges.last_mut().filter(|range| range.last < index) {
            Some(range) if range.first == range.last || index - range.last == range.step => {
                range.step = index - range.last;
                range.last = index;
            }
            _ => ranges.push(Range { first: index, last: index, step: 1 }),
        }
    }
    ranges
}

fn range(text: &str) -> Result<Range, ParseArrayError> {
    let unreadable = || ParseArrayError::Unreadable(text.to_owned());
    let number = |text: &str| text.trim().parse::<u32>().map_err(|_| unreadable());
    let (bounds, step) = text.split_once(':').unwrap_or((text, "1"));
    let (first, last) = bounds.split_once('-').unwrap_or((bounds, bounds));
    let range = Range { first: number(first)?, last: number(last)?, step: number(step)? };
    (range.step > 0 && range.first <= range.last).then_some(range).ok_or_else(unreadable)
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, Range { first, last, step }) in self.0.iter().enumerate() {
            let comma = if number > 0 { "," } else { "" };
            match (first == last, step) {
                (true, _) => write!(f, "{comma}{first}")?,
                (false, 1) => write!(f, "{comma}{first}-{last}")?,
                (false, _) => write!(f, "{comma}{first}-{last}:{step}")?,
            }
        }
        Ok(())
    }
}

/// As in Slurm: [`Indexes`], and after a `%` how many may run at the same time.
impl FromStr for Array {
    type Err = ParseArrayError;

    fn from_str(text: &str) -> Result<Self, ParseArrayError> {
        let Some((indexes, at_once)) = text.split_once('%') else {
            return Ok(Self { indexes: text.parse()?, at_once: None });
        };
        let at_once = at_once.trim().parse().ok().filter(|number| *number > 0);
        let at_once = at_once.ok_or_else(|| ParseArrayError::Unreadable(text.to_owned()))?;
        Ok(Self { indexes: indexes.parse()?, at_once: Some(at_once) })
    }
}

impl fmt::Display for Array {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.indexes.fmt(f)?;
        self.at_once.map_or(Ok(()), |at_once| write!(f, "%{at_once}"))
    }
}

/// The elements that one task runs, one after the other.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Batch {
    /// The job that they belong to.
    pub array: JobId,
    /// The indexes of all its elements.
    pub indexes: Indexes,
    /// The position of the first element of the batch.
    pub first: u32,
    /// The number of elements in the batch, at most [`BATCH_MAX`].
    pub count: u32,
    /// Where the output of the last element starts, once all others have ended. Only its home
    /// knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_from: Option<(u64, u64)>,
    /// How often its elements have run before.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tries: Tries,
}

/// How often an element was started again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "(u8, u8)", into = "(u8, u8)")]
pub struct Tries {
    /// Because it had failed, or was requeued.
    pub failed: u8,
    /// Because its node was lost.
    pub lost: u8,
}

impl Tries {
    /// How often, for any reason.
    pub fn all(self) -> u64 {
        u64::from(self.failed) + u64::from(self.lost)
    }

    /// How often after it had ended like this.
    pub fn after(self, status: ExitStatus) -> usize {
        usize::from(if status == ExitStatus::Lost { self.lost } else { self.failed })
    }

    /// It is started again after it has ended like this.
    #[must_use]
    pub fn again(mut self, status: ExitStatus) -> Self {
        let count = if status == ExitStatus::Lost { &mut self.lost } else { &mut self.failed };
        *count = count.saturating_add(1);
        self
    }
}

impl From<(u8, u8)> for Tries {
    fn from((failed, lost): (u8, u8)) -> Self {
        Self { failed, lost }
    }
}

impl From<Tries> for (u8, u8) {
    fn from(Tries { failed, lost }: Tries) -> Self {
        (failed, lost)
    }
}

impl Batch {
    /// The indexes of its elements.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        let positions = self.first..self.first.saturating_add(self.count);
        positions.map_while(|position| self.indexes.get(position))
    }

    /// Whether its last element is running, if any is.
    pub fn runs_last(&self) -> bool {
        self.count == 1 || self.last_from.is_some()
    }

    /// Whether an executor can run it.
    pub fn is_valid(&self) -> bool {
        let last = self.first.checked_add(self.count.wrapping_sub(1));
        self.indexes.is_valid()
            && (1..=BATCH_MAX).contains(&self.count)
            && last.is_some_and(|last| last < self.indexes.len())
    }
}

/// How one element of a batch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "(ExitStatus, u64, u64)", into = "(ExitStatus, u64, u64)")]
pub struct ElementEnd {
    /// How its command has ended.
    pub status: ExitStatus,
    /// Where its standard output ends in that of the task. It starts where that of the element
    /// before ends.
    pub stdout: u64,
    /// The same for standard error.
    pub stderr: u64,
}

impl From<(ExitStatus, u64, u64)> for ElementEnd {
    fn from((status, stdout, stderr): (ExitStatus, u64, u64)) -> Self {
        Self { status, stdout, stderr }
    }
}

impl From<ElementEnd> for (ExitStatus, u64, u64) {
    fn from(ElementEnd { status, stdout, stderr }: ElementEnd) -> Self {
        (status, stdout, stderr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indexes(text: &str) -> Vec<u32> {
        let indexes: Indexes = text.parse().unwrap();
        (0..indexes.len()).map(|position| indexes.get(position).unwrap()).collect()
    }

    #[test]
    fn arrays_are_written_as_in_slurm() {
        assert_eq!(indexes("0-3"), [0, 1, 2, 3]);
        assert_eq!(indexes("7,1,3"), [7, 1, 3]);
        assert_eq!(indexes("0-9:4,1"), [0, 4, 8, 1]);
        for text in ["0-99%10", "1,3,5-20:4", "7"] {
            assert_eq!(text.parse::<Array>().unwrap().to_string(), text);
        }
        for wrong in ["", "a", "1-", "3-1", "0-9:0", "0-9%0", "0-9%", "1,,2", "-1", "0-2000000"] {
            assert!(wrong.parse::<Array>().is_err(), "{wrong}");
        }
        assert_eq!("0-9,4".parse::<Array>(), Err(ParseArrayError::Duplicate(4)));
    }

    #[test]
    fn a_long_list_becomes_ranges_that_every_version_reads() {
        let list = |indexes: &[u32]| indexes.iter().map(|it| format!("{it}, ")).collect::<String>();
        let joined = |indexes: &[u32]| list(indexes).parse::<Array>().map(|it| it.to_string());
        let hundred: Vec<u32> = (0..100).collect();
        assert_eq!(joined(&hundred).unwrap(), "0-99");
        assert_eq!(joined(&[&hundred[50..], &hundred[..50]].concat()).unwrap(), "50-99,0-49");
        let falling: Vec<u32> = (0..100).rev().map(|index| index * 5).collect();
        assert_eq!(joined(&falling).unwrap(), "0-495:5");
        let squares: Vec<u32> = (0..129).map(|index| index * index).collect();
        assert_eq!(indexes(&joined(&squares[..128]).unwrap()), squares[..128]);
        assert_eq!(joined(&squares), Err(ParseArrayError::TooLarge));
        assert_eq!(joined(&[&hundred[..], &[7]].concat()), Err(ParseArrayError::Duplicate(7)));
    }

    /// Before the fix, a step of 0 in a replicated record ended the daemons that held it.
    #[test]
    fn indexes_of_a_liar_are_refused() {
        let range = |first, last, step| vec![Range { first, last, step }];
        for wrong in [range(0, 9, 0), range(9, 0, 1), range(0, u32::MAX, 1), vec![]] {
            assert!(Indexes::try_from(wrong).is_err());
        }
    }

    #[test]
    fn each_index_has_one_position() {
        let indexes: Indexes = "5-20:5,1-4,100".parse().unwrap();
        assert_eq!((indexes.len(), indexes.min(), indexes.max()), (9, 1, 100));
        for position in 0..indexes.len() {
            assert_eq!(indexes.position(indexes.get(position).unwrap()), Some(position));
        }
        assert_eq!((indexes.get(9), indexes.position(6), indexes.position(21)), (None, None, None));
        assert_eq!("0-9:4".parse::<Indexes>().unwrap().max(), 8);
    }

    #[test]
    fn runs_of_elements_are_written_as_indexes() {
        let indexes: Indexes = "5-20:5,1-4,100".parse().unwrap();
        let part = |runs: &[(u32, u32)]| indexes.of_runs(runs.iter().copied()).to_string();
        assert_eq!(part(&[(0, 9)]), indexes.to_string());
        assert_eq!(part(&[(1, 4), (7, 1)]), "10-20:5,1,4");
        assert_eq!(part(&[(3, 1), (8, 1), (9, 5)]), "20,100");
        let one_by_one: Vec<String> = indexes.ranges().map(|range| range.to_string()).collect();
        assert_eq!(one_by_one, ["5-20:5", "1-4", "100"]);
    }

    #[test]
    fn a_batch_is_within_its_array() {
        let array = JobId::from_bits(1);
        let batch = |first, count| {
            let indexes = "10-19".parse().unwrap();
            Batch { array, indexes, first, count, last_from: None, tries: Tries::default() }
        };
        assert_eq!(batch(8, 2).iter().collect::<Vec<_>>(), [18, 19]);
        assert!(batch(0, 10).is_valid() && batch(9, 1).is_valid());
        for wrong in [batch(0, 0), batch(9, 2), batch(u32::MAX, 2), batch(0, u32::MAX)] {
            assert!(!wrong.is_valid(), "{wrong:?}");
        }
    }
}
