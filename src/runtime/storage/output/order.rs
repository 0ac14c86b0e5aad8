//! The order in which a supervisor has read the two outputs of its task.
//!
//! The output consists of rounds: first standard output, then standard error. When standard output
//! follows standard error, the supervisor adds both offsets to a file, which ends the round. Output
//! without such entries, as earlier versions have written it, is one round. A wrong or missing
//! entry can only change the order between the two outputs, so the file has no checksums.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::{SEGMENT_MIN, SEGMENTS};
use crate::clock;
use crate::model::stream::{Offsets, Output};
use crate::model::time::{Duration, Instant};
use crate::runtime::storage::task_state::{open_new, open_read};

/// All versions count a file whose name starts with `stdout` as a part of the output.
const FILE: &str = "stdout.order";

/// The size of an entry in bytes.
const ENTRY: usize = 16;

/// Most entries that are read at once.
pub(crate) const ROUNDS_AT_ONCE: usize = 256;

/// Each round costs every reader two frames. So after a burst, rounds that are shorter than this on
/// average are joined.
const ROUND_MIN: Duration = Duration::from_millis(1);
const BURST: Duration = Duration::from_secs(2);

/// Records where rounds end.
#[derive(Debug)]
pub(crate) struct OrderWriter {
    path: PathBuf,
    /// The file is created with the first entry. Most short tasks have none.
    file: Option<File>,
    len: u64,
    len_max: u64,
    written: Offsets,
    last: Output,
    /// When the recorded rounds would end if each took [`ROUND_MIN`].
    paced_until: Instant,
}

impl OrderWriter {
    /// `cap` is how many bytes of each output are kept. The file gets the size of one segment.
    pub(crate) fn new(folder: &Path, cap: u64) -> Self {
        Self {
            path: folder.join(FILE),
            file: None,
            len: 0,
            len_max: (cap / SEGMENTS).max(SEGMENT_MIN),
            written: Offsets::default(),
            last: Output::Stdout,
            paced_until: Instant::ZERO,
        }
    }

    /// Notes that so many bytes are about to be added to an output.
    pub(crate) fn note(&mut self, output: Output, len: usize) {
        if (self.last, output) == (Output::Stderr, Output::Stdout) {
            // On a full disk, this round is joined with the next one.
            let _ = self.end_round(clock::now());
        }
        self.last = output;
        *self.written.of(output) += len as u64;
    }

    fn end_round(&mut self, now: Instant) -> io::Result<()> {
        if self.len >= self.len_max || self.paced_until >= now + BURST {
            return Ok(());
        }
        self.paced_until = self.paced_until.max(now) + ROUND_MIN;
        let file = self.file.take().map_or_else(|| open_new(&self.path), Ok)?;
        let entry = [self.written.stdout, self.written.stderr].map(u64::to_le_bytes);
        self.file.insert(file).write_all_at(entry.as_flattened(), self.len)?;
        self.len += ENTRY as u64;
        Ok(())
    }
}

/// The ends of the next rounds for a reader at these offsets, at most [`ROUNDS_AT_ONCE`].
pub(crate) fn round_ends(folder: &Path, from: Offsets) -> io::Result<Vec<Offsets>> {
    let file = open_read(&folder.join(FILE))?;
    let count = file.metadata()?.len() / ENTRY as u64;
    let mut search = 0..count;
    while !search.is_empty() {
        let middle = search.start.midpoint(search.end);
        if entries(&file, middle, 1)?.iter().all(|end| end.up_to(from) == *end) {
            search.start = middle + 1;
        } else {
            search.end = middle;
        }
    }
    entries(&file, search.start, (count - search.start).min(ROUNDS_AT_ONCE as u64) as usize)
}

fn entries(file: &File, first: u64, count: usize) -> io::Result<Vec<Offsets>> {
    let mut entries = vec![[[0u8; 8]; 2]; count];
    file.read_exact_at(entries.as_flattened_mut().as_flattened_mut(), first * ENTRY as u64)?;
    let numbers = entries.into_iter().map(|entry| entry.map(u64::from_le_bytes));
    Ok(numbers.map(|[stdout, stderr]| Offsets { stdout, stderr }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_finds_its_round_from_any_offsets() {
        let folder = tempfile::tempdir().unwrap();
        let mut writer = OrderWriter::new(folder.path(), 1 << 20);
        for _ in 0..1_000 {
            writer.note(Output::Stdout, 10);
            writer.note(Output::Stderr, 1);
        }
        let ends = |stdout, stderr| round_ends(folder.path(), Offsets { stdout, stderr }).unwrap();
        assert_eq!(ends(0, 0).len(), ROUNDS_AT_ONCE);
        assert_eq!(ends(5_000, 500)[0], Offsets { stdout: 5_010, stderr: 501 });
        assert_eq!(ends(5_000, 7)[0], Offsets { stdout: 80, stderr: 8 });
        assert!(ends(9_990, 999).is_empty());
    }

    #[test]
    fn the_size_of_the_file_and_the_rate_of_entries_are_limited() {
        for (cap, entries) in [(0, 256), (1 << 30, 2_000)] {
            let folder = tempfile::tempdir().unwrap();
            let mut writer = OrderWriter::new(folder.path(), cap);
            (0..3_000).for_each(|_| writer.end_round(Instant::ZERO).unwrap());
            assert_eq!(writer.path.metadata().unwrap().len(), entries * ENTRY as u64);
        }
    }
}
