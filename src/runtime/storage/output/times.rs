//! When parts of an output were written, so that a reader can start at a point in time.
//!
//! A file beside the segments has a time and an offset for each part. A part takes ten seconds or,
//! if the task runs for hours, a thousandth of that. So the file stays small, and short tasks have
//! none.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::{OutputReader, segment, segments};
use crate::clock;
use crate::model::time::WallTime;
use crate::runtime::storage::task_state::{open_append, open_read};

/// How long the shortest part takes, in milliseconds.
const PART: u64 = 10_000;

/// Most bytes of the file. A year takes less.
const SIZE_MAX: u64 = 1024 * 1024;

/// The beginning of a part: its time in milliseconds, and its offset.
type Entry = (u64, u64);

fn path(first: &Path) -> PathBuf {
    first.with_extension("times")
}

/// For how long a part takes output that begins so long after the first one.
fn part(age: u64) -> u64 {
    PART.max(age / 1_000)
}

/// The parts of one output, for its writer.
#[derive(Debug)]
pub(super) struct Times {
    /// When the first part began.
    first: u64,
    /// When the last one began.
    last: u64,
}

impl Times {
    pub(super) fn new() -> Self {
        let WallTime(now) = clock::wall();
        Self { first: now, last: now }
    }

    /// More output comes, from this offset on.
    pub(super) fn note(&mut self, first: &Path, offset: u64) {
        let WallTime(now) = clock::wall();
        if now < self.last + part(self.last - self.first) {
            return;
        }
        let begins = if self.last == self.first { Some((self.first, 0)) } else { None };
        self.last = now;
        let entries = begins.into_iter().chain([(now, offset)]);
        let bytes: Vec<u8> =
            entries.flat_map(|(time, at)| [time, at]).flat_map(u64::to_le_bytes).collect();
        // On a full disk, `logs --since` shows more than was asked for.
        let file = open_append(&path(first));
        let _ = file.and_then(|mut file| file.write_all(&bytes));
    }
}

impl OutputReader {
    /// Where the output starts that was written since a time, or up to the length of a part before.
    /// `total` is the length of the output.
    pub(in crate::runtime) fn since(&self, total: u64, time: WallTime) -> io::Result<u64> {
        // Only the output of tasks that have ended is in memory.
        let Self::Files { first, .. } = self else { return Ok(0) };
        let mut bytes = Vec::new();
        match open_read(&path(first)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // The task may have put another file there.
            file => _ = file?.take(SIZE_MAX).read_to_end(&mut bytes)?,
        }
        let (numbers, _) = bytes.as_chunks();
        let numbers: Vec<u64> = numbers.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect();
        let (entries, _) = numbers.as_chunks();
        let entries: Vec<Entry> = entries.iter().map(|[time, offset]| (*time, *offset)).collect();
        if entries.is_empty() {
            let is_before = last_write(first)? < time;
            return Ok(if is_before { total } else { 0 });
        }
        Ok(start(&entries, time.0).unwrap_or(total).min(total))
    }
}

/// The offset of the part that a time is in, or of the next one. `None` if there is none.
fn start(entries: &[Entry], time: u64) -> Option<u64> {
    let (before, after) = entries.split_at(entries.partition_point(|(begins, _)| *begins <= time));
    let is_open = |(begins, _): &&Entry| {
        time < begins.saturating_add(part(begins.saturating_sub(entries[0].0)))
    };
    before.last().filter(is_open).or_else(|| after.first()).map(|(_, offset)| *offset)
}

/// When an output was written last.
fn last_write(first: &Path) -> io::Result<WallTime> {
    let last = segments(first)?.last().copied().unwrap_or_default();
    let at = fs::metadata(segment(first, last))?.modified()?;
    let since_1970 = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Ok(WallTime(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::stream::Output;
    use crate::runtime::storage::output::OutputWriter;

    #[test]
    fn output_starts_with_the_part_of_the_time_or_the_next_one() {
        let entries = [(1_000, 0), (12_000, 50), (90_000, 70)];
        for (time, expected) in [
            (0, Some(0)),
            (10_999, Some(0)),
            // Nothing was written until the next part began.
            (11_000, Some(50)),
            (21_999, Some(50)),
            (22_000, Some(70)),
            (99_999, Some(70)),
            (100_000, None),
        ] {
            assert_eq!(start(&entries, time), expected, "{time}");
        }
    }

    #[test]
    fn the_parts_of_a_long_task_are_longer_and_few() {
        let folder = tempfile::tempdir().unwrap();
        let mut writer = OutputWriter::create(folder.path(), Output::Stdout, 1 << 20).unwrap();
        assert!(writer.append(b"early"));
        let reader = OutputReader::new(folder.path(), Output::Stdout);
        let now = clock::wall();
        assert_eq!(reader.since(5, WallTime(now.0 - 60_000)).unwrap(), 0);
        assert_eq!(reader.since(5, WallTime(now.0 + 60_000)).unwrap(), 5);
        // Two weeks later.
        let long = 14 * 24 * 3_600_000;
        writer.times = Times { first: now.0 - long, last: now.0 - long / 2_000 };
        assert!(writer.append(b"late"));
        assert!(!path(&writer.first).exists(), "the same part");
        writer.times.last = now.0 - long / 500;
        assert!(writer.append(b"later"));
        assert_eq!(fs::metadata(path(&writer.first)).unwrap().len(), 16);
    }
}
