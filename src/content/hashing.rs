//! Takes the hashes of large files: on several cores, and once for all who ask at the same time.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;

use blake3::hazmat::{
    ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use parking_lot::Mutex;

use super::{hash_file, map_each};
use crate::clock;
use crate::fs::stamp::Stamp;
use crate::model::files::FileHash;
use crate::model::time::{Duration, Instant};

/// Bytes that one thread reads in a row. BLAKE3 is a tree, so this must be a power of two.
const PART: u64 = 8 * 1024 * 1024;

/// Parts that are read before the caller is asked whether to continue.
const PARTS_AT_ONCE: u64 = 32;

/// How often a caller that waits for another reader is asked that.
const ASKED_EVERY: Duration = Duration::from_millis(200);

/// For so long, others get the hash that one reader has taken. A later reader reads the file again,
/// and so notices damage.
const SHARED_FOR: Duration = Duration::from_secs(10);

/// That time is a second longer for so many bytes. Each download of a log lists the checkpoints,
/// too.
const BYTES_PER_SHARED_SECOND: u64 = 10_000_000;

/// The hash of a file, and until when others get it. The reader holds the lock.
type Reading = Arc<Mutex<Option<(FileHash, Instant)>>>;

/// The files that this process has read recently, by device and stamp.
static READINGS: Mutex<Vec<((u64, Stamp), Reading)>> = Mutex::new(Vec::new());

/// The hash and the length of the first `size` bytes of a file, or of all if it has fewer. `go_on`
/// is told how many bytes were read, and says whether somebody still waits. Blocks.
pub(crate) fn hash_start(
    file: &File,
    size: u64,
    mut go_on: impl FnMut(u64) -> bool,
) -> io::Result<(FileHash, u64)> {
    if size <= PART {
        while_wanted(go_on(0))?;
        return hash_file(ReadAt { file, offset: 0 }.take(size));
    }
    let mut parts = Vec::new();
    let mut read = 0;
    while read < size {
        while_wanted(go_on(read))?;
        let end = size.min(read + PARTS_AT_ONCE * PART);
        let offsets: Vec<u64> = (read..end).step_by(PART as usize).collect();
        match map_each(&offsets, |offset| hash_part(file, *offset, PART.min(size - offset)))?
            .into_iter()
            .collect::<Result<Vec<_>, u64>>()
        {
            Ok(more) => parts.extend(more),
            Err(shorter) => return hash_start(file, shorter, go_on),
        }
        read = end;
    }
    let [left, right] = subtrees(&parts);
    Ok((FileHash(merge_subtrees_root(&left, &right, Mode::Hash).into()), size))
}

/// The same for a whole file that nobody writes any more. When a task ends, its checksums, its user
/// and the next job all need the hashes of its results. Each receiver still checks what it gets.
pub(super) fn hash_finished(
    file: &File,
    mut go_on: impl FnMut(u64) -> bool,
) -> io::Result<(FileHash, u64)> {
    let about = file.metadata()?;
    if about.len() <= PART {
        return hash_start(file, about.len(), go_on);
    }
    let reading = reading_of((about.dev(), Stamp::from(&about)));
    let mut reading = loop {
        match reading.try_lock_for(ASKED_EVERY) {
            Some(locked) => break locked,
            None => while_wanted(go_on(0))?,
        }
    };
    if let Some((hash, _)) = *reading {
        return Ok((hash, about.len()));
    }
    let (hash, size) = hash_start(file, about.len(), go_on)?;
    let is_same = Stamp::from(&file.metadata()?) == Stamp::from(&about);
    let until = clock::now() + SHARED_FOR + Duration::from_secs(size / BYTES_PER_SHARED_SECOND);
    *reading = is_same.then_some((hash, until));
    Ok((hash, size))
}

fn while_wanted(is_wanted: bool) -> io::Result<()> {
    if is_wanted { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
}

fn reading_of(version: (u64, Stamp)) -> Reading {
    let mut all = READINGS.lock();
    let is_recent = |(_, until): (FileHash, Instant)| clock::now() < until;
    all.retain(|(_, it)| Arc::strong_count(it) > 1 || it.lock().is_some_and(is_recent));
    if let Some((_, reading)) = all.iter().find(|(known, _)| *known == version) {
        return Arc::clone(reading);
    }
    let reading = Reading::default();
    all.push((version, Arc::clone(&reading)));
    reading
}

/// The hash of one part. If the file ends before the part does, the inner error says where.
fn hash_part(file: &File, offset: u64, length: u64) -> io::Result<Result<ChainingValue, u64>> {
    let mut hasher = blake3::Hasher::new();
    let mut part = ReadAt { file, offset }.take(length);
    hasher.set_input_offset(offset).update_reader(&mut part)?;
    Ok(if part.limit() == 0 { Ok(hasher.finalize_non_root()) } else { Err(part.get_ref().offset) })
}

/// The hashes of both halves of the tree over at least two parts.
fn subtrees(parts: &[ChainingValue]) -> [ChainingValue; 2] {
    let (left, right) = parts.split_at(parts.len().next_power_of_two() / 2);
    [left, right].map(|half| match half {
        [only] => *only,
        several => {
            let [left, right] = subtrees(several);
            merge_subtrees_non_root(&left, &right, Mode::Hash)
        }
    })
}

/// Reads a file without its own position, which other threads share.
struct ReadAt<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for ReadAt<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read_at(buffer, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file whose parts all differ.
    fn file(size: u64) -> File {
        let file = tempfile::tempfile().unwrap();
        for offset in (0..size).step_by(1_000_003) {
            file.write_all_at(&offset.to_le_bytes(), offset).unwrap();
        }
        file.set_len(size).unwrap();
        file
    }

    #[test]
    fn several_threads_get_the_hash_that_one_gets() {
        for size in [0, PART, PART + 1, 2 * PART, 3 * PART - 1, 5 * PART + 7, 33 * PART + 1] {
            let file = file(size);
            let expected = hash_file(&file).unwrap();
            assert_eq!(hash_start(&file, size, |_| true).unwrap(), expected);
            // The file has been cut since its size was taken.
            assert_eq!(hash_start(&file, size + 2 * PART, |_| true).unwrap(), expected);
        }
    }

    #[test]
    fn a_finished_file_is_read_once_until_it_changes() {
        let file = file(PART + 1);
        let without_reading = || hash_finished(&file, |_| false).ok();
        assert_eq!(without_reading(), None);
        let read = hash_finished(&file, |_| true).unwrap();
        assert_eq!(without_reading(), Some(read));
        file.write_all_at(b"other", 0).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(without_reading(), None);
    }
}
