//! A task's output in segment files, addressed by byte offset.
//!
//! The first segment is called `stdout` or `stderr`. Later ones add their first offset to that
//! name: `stdout.67108864`. Segments in the first half of the cap are kept. Of the others, the
//! oldest are deleted, so the second half holds the latest output. Bytes that are in no segment
//! were deleted or could not be written; readers are told exactly which. The same applies to bytes
//! that do not match their checksum.
//!
//! Readers need no lock, and can finish a segment that is deleted while they have it open.

pub(crate) mod order;
mod sums;
mod tail;
mod times;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use self::sums::{SegmentReader, SegmentWriter};
use self::times::Times;
use super::task_state::{open_new, open_prepared};
use crate::best_effort;
use crate::model::stream::{Offsets, Output};

/// Number of segments in the cap. The first half of them is kept.
const SEGMENTS: u64 = 16;

/// Least size of a segment in bytes, for small caps.
const SEGMENT_MIN: u64 = 4 * 1024;

/// Most segments. There are more than [`SEGMENTS`] if the disk was full several times, because a
/// new one begins after each gap.
const FILES_MAX: usize = 64;

/// The path of the segment that begins at an offset.
fn segment(first: &Path, start: u64) -> PathBuf {
    match start {
        0 => first.to_owned(),
        _ => first.with_extension(start.to_string()),
    }
}

fn remove_segment(first: &Path, start: u64) {
    let segment = segment(first, start);
    best_effort::remove_file(&segment);
    best_effort::remove_file(sums::path(&segment));
}

/// The first offsets of all segments, in ascending order.
fn segments(first: &Path) -> io::Result<Vec<u64>> {
    let mut starts = Vec::new();
    for entry in fs::read_dir(first.parent().unwrap_or(first))? {
        let path = entry?.path();
        if path.file_stem() == first.file_name() {
            let start = path.extension().map_or(Some(0), |start| start.to_str()?.parse().ok());
            // No output gets that long, and the end of such a segment could overflow.
            starts.extend(start.filter(|start: &u64| i64::try_from(*start).is_ok()));
        }
    }
    starts.sort_unstable();
    Ok(starts)
}

/// How much output is in the files of a task whose supervisor was killed before it reported that.
pub(crate) fn written(folder: &Path) -> Offsets {
    let mut written = Offsets::default();
    for output in Output::ALL {
        let first = folder.join(output.name());
        let last = segments(&first).ok().and_then(|starts| starts.last().copied());
        let end = last.and_then(|last| Some(last + segment(&first, last).metadata().ok()?.len()));
        *written.of(output) = end.unwrap_or_default();
    }
    written
}

/// Whether these are the outputs in a task's folder, and they match their checksums there.
pub(crate) fn are_intact(folder: &Path, outputs: &[Vec<u8>; 2]) -> bool {
    Output::ALL.into_iter().zip(outputs).all(|(output, bytes)| {
        let mut checked = vec![0; bytes.len()];
        let read = OutputReader::new(folder, output).read(0, bytes.len() as u64, &mut checked);
        bytes.is_empty() || read.is_ok_and(|it| it == Chunk::Data(bytes.len())) && checked == *bytes
    })
}

/// Writes one output.
#[derive(Debug)]
pub(crate) struct OutputWriter {
    /// The path of the first segment.
    first: PathBuf,
    /// Bytes in a segment.
    size: u64,
    /// The first offsets of all segments, in ascending order.
    starts: Vec<u64>,
    /// The last segment. `None` if it cannot be written.
    file: Option<SegmentWriter>,
    total: u64,
    times: Times,
}

impl OutputWriter {
    pub(crate) fn create(folder: &Path, output: Output, cap: u64) -> io::Result<Self> {
        let first = folder.join(output.name());
        let file = Some(SegmentWriter::new(&first, open_prepared(&first)?));
        let size = (cap / SEGMENTS).max(SEGMENT_MIN);
        Ok(Self { first, size, starts: vec![0], file, total: 0, times: Times::new() })
    }

    /// Bytes of output so far, including lost ones.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    /// Appends bytes. On a full disk the rest of them is lost, but the task continues: they count
    /// as written, and readers find a gap. Returns whether all were saved.
    pub(crate) fn append(&mut self, mut bytes: &[u8]) -> bool {
        self.times.note(&self.first, self.total);
        while !bytes.is_empty() {
            match self.write(bytes) {
                Ok(len) => {
                    self.total += len as u64;
                    bytes = &bytes[len..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The node checks separately whether the disk is full.
                Err(_) => {
                    self.abandon_segment();
                    self.total += bytes.len() as u64;
                    return false;
                }
            }
        }
        true
    }

    /// Writes what fits into the last segment, or begins the next one.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_full = self.total - self.start() >= self.size;
        let file = match self.file.take().filter(|_| !is_full) {
            Some(file) => file,
            None => {
                self.make_room();
                let next = segment(&self.first, self.total);
                let file = SegmentWriter::new(&next, open_new(&next)?);
                self.starts.push(self.total);
                file
            }
        };
        let at = self.total - self.start();
        let room = usize::try_from(self.size - at).unwrap_or(usize::MAX);
        let written = self.file.insert(file).write_at(&bytes[..bytes.len().min(room)], at)?;
        if written == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(written) }
    }

    /// The first offset of the last segment.
    fn start(&self) -> u64 {
        self.starts.last().copied().unwrap_or_default()
    }

    /// Deletes the oldest segments after the first half of the cap until the next one fits.
    fn make_room(&mut self) {
        let half = self.size * SEGMENTS / 2;
        let kept = self.starts.iter().take(FILES_MAX / 2).take_while(|start| **start < half);
        let kept = kept.count();
        while let Some(start) = self.starts.get(kept).copied()
            && (start + half < self.total + self.size || self.starts.len() >= FILES_MAX)
        {
            remove_segment(&self.first, start);
            self.starts.remove(kept);
        }
    }

    /// Makes the next write begin a new segment, and removes the last one if it is empty.
    fn abandon_segment(&mut self) {
        self.file = None;
        if self.start() == self.total && self.total > 0 {
            remove_segment(&self.first, self.total);
            self.starts.pop();
        }
    }
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Chunk {
    /// This many bytes.
    Data(usize),
    /// There are no bytes at that offset yet.
    Empty,
    /// The bytes up to this offset are lost.
    Gap(u64),
    /// The bytes up to this offset do not match their checksum.
    Damaged(u64),
}

/// Reads one output. There can be any number of readers, with or without a supervisor.
#[derive(Debug)]
pub(crate) enum OutputReader {
    Files {
        /// The path of the first segment.
        first: PathBuf,
        /// The segment that was read last.
        open: Option<SegmentReader>,
    },
    /// The whole output, from the archive; empty if it is damaged.
    Memory(Vec<u8>),
    /// The output was removed.
    Removed,
}

impl OutputReader {
    pub(crate) fn new(folder: &Path, output: Output) -> Self {
        Self::Files { first: folder.join(output.name()), open: None }
    }

    /// Reads from `offset` into the buffer. `total` is the latest known length of the output.
    pub(crate) fn read(&mut self, offset: u64, total: u64, buffer: &mut [u8]) -> io::Result<Chunk> {
        // Segments that are listed but cannot be opened: they were just deleted, or their names are
        // damaged. To try one again could go on for ever.
        let mut missing = Vec::new();
        loop {
            let chunk = match self.read_open(File::read_at, offset, total, buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                chunk => chunk?,
            };
            if let Some(chunk @ (Chunk::Data(_) | Chunk::Empty)) = chunk {
                return Ok(chunk);
            }
            let (first, open) = match self {
                Self::Files { first, open } => (first, open),
                Self::Memory(_) => return Ok(Chunk::Damaged(total)),
                Self::Removed => return Ok(Chunk::Gap(total)),
            };
            let mut starts = match segments(first) {
                // The files of the task were removed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                starts => starts?,
            };
            starts.retain(|start| !missing.contains(start));
            let (before, after) = starts.split_at(starts.partition_point(|start| *start <= offset));
            let last = open.as_ref().map(|open| &open.start);
            match before.last().filter(|found| Some(*found) != last) {
                Some(found) => match SegmentReader::open(&segment(first, *found), *found) {
                    Ok(reader) => *open = Some(reader),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(*found),
                    Err(error) => return Err(error),
                },
                // All bytes before `total` were written or lost, so no file will get these.
                None => {
                    let end = after.first().map_or(total, |next| total.min(*next));
                    return Ok(match chunk {
                        Some(Chunk::Damaged(to)) => Chunk::Damaged(to.min(end)),
                        _ => Chunk::Gap(end),
                    });
                }
            }
        }
    }

    /// Like [`Self::read`], but reads only from the page cache, so it never waits for a disk. Also
    /// fails if the bytes are not cached or not in the open segment, or the system cannot tell.
    pub(crate) fn read_cached(
        &mut self,
        offset: u64,
        total: u64,
        buffer: &mut [u8],
    ) -> io::Result<Chunk> {
        let chunk = self.read_open(read_cached, offset, total, buffer)?;
        let chunk = chunk.filter(|chunk| !matches!(chunk, Chunk::Damaged(_)));
        chunk.ok_or_else(|| io::ErrorKind::WouldBlock.into())
    }

    /// Reads from the open segment. `None` if the bytes are not there.
    fn read_open(
        &mut self,
        read: Read,
        offset: u64,
        total: u64,
        buffer: &mut [u8],
    ) -> io::Result<Option<Chunk>> {
        if offset >= total {
            return Ok(Some(Chunk::Empty));
        }
        let len = usize::try_from(total - offset).unwrap_or(usize::MAX).min(buffer.len());
        let buffer = &mut buffer[..len];
        let filled = match self {
            Self::Files { open: Some(open), .. } if open.start <= offset => {
                return open.read(read, offset, buffer);
            }
            Self::Files { .. } | Self::Removed => 0,
            Self::Memory(output) => {
                let rest = usize::try_from(offset).ok().and_then(|from| output.get(from..));
                io::Read::read(&mut rest.unwrap_or_default(), buffer)?
            }
        };
        Ok((filled > 0).then_some(Chunk::Data(filled)))
    }
}

/// Reads from a file at an offset.
type Read = fn(&File, &mut [u8], u64) -> io::Result<usize>;

/// Reads only from the page cache.
#[cfg(target_os = "linux")]
fn read_cached(file: &File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let flags = rustix::io::ReadWriteFlags::NOWAIT;
    Ok(rustix::io::preadv2(file, &mut [io::IoSliceMut::new(buffer)], at, flags)?)
}

/// Other systems cannot tell what is cached.
#[cfg(not(target_os = "linux"))]
fn read_cached(_: &File, _: &mut [u8], _: u64) -> io::Result<usize> {
    Err(io::ErrorKind::WouldBlock.into())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use proptest::prelude::*;

    use super::*;

    fn files(cap: u64) -> (tempfile::TempDir, OutputWriter, OutputReader) {
        let folder = tempfile::tempdir().unwrap();
        let writer = OutputWriter::create(folder.path(), Output::Stdout, cap).unwrap();
        let reader = OutputReader::new(folder.path(), Output::Stdout);
        (folder, writer, reader)
    }

    /// Makes the next write fail, as on a full disk.
    fn fail(writer: &mut OutputWriter) {
        writer.file.as_mut().unwrap().file = File::open(&writer.first).unwrap();
    }

    /// Reads everything. Missing bytes become `None`.
    fn all(reader: &mut OutputReader, total: u64) -> Vec<Option<u8>> {
        let mut read = Vec::new();
        let mut buffer = [0; 777];
        loop {
            match reader.read(read.len() as u64, total, &mut buffer).unwrap() {
                Chunk::Data(len) => read.extend(buffer[..len].iter().copied().map(Some)),
                Chunk::Gap(to) | Chunk::Damaged(to) => {
                    read.resize(usize::try_from(to).unwrap(), None);
                }
                Chunk::Empty => return read,
            }
        }
    }

    #[test]
    fn output_within_the_cap_is_read_back_exactly_and_found_after_a_crash() {
        let (folder, mut writer, mut reader) = files(100_000);
        assert_eq!(written(folder.path()), Offsets::default());
        let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();
        assert!(bytes.chunks(777).all(|part| writer.append(part)));
        let read = all(&mut reader, writer.total());
        let read: Vec<u8> = read.into_iter().map(Option::unwrap).collect();
        assert!(read == bytes);
        assert!(segments(&writer.first).unwrap().len() > 1);
        assert_eq!(written(folder.path()), Offsets { stdout: 100_000, stderr: 0 });
    }

    #[test]
    fn a_flipped_bit_in_any_file_costs_one_block_and_no_byte_is_wrong() {
        let (folder, mut writer, _) = files(SEGMENTS * 40_000);
        let bytes: Vec<u8> = (0..251).cycle().take(90_000).collect();
        assert!(bytes.chunks(7_777).all(|part| writer.append(part)));
        let files: Vec<_> = fs::read_dir(folder.path()).unwrap().map(|it| it.unwrap()).collect();
        assert_eq!(files.len(), 6);
        for path in files.iter().map(fs::DirEntry::path) {
            let whole = fs::read(&path).unwrap();
            for at in [0, 1, 3, 9, whole.len() / 2, whole.len() - 1] {
                let mut damaged = whole.clone();
                damaged[at] ^= 1 << (at % 8);
                fs::write(&path, damaged).unwrap();
                let read = all(&mut OutputReader::new(folder.path(), Output::Stdout), 90_000);
                let mut pairs = read.iter().zip(&bytes);
                assert!(pairs.all(|(read, byte)| read.is_none_or(|read| read == *byte)));
                let lost = read.iter().filter(|byte| byte.is_none()).count();
                assert!((1..=sums::BLOCK).contains(&lost), "{path:?} at {at}: {lost}");
            }
            fs::write(&path, whole).unwrap();
        }
    }

    #[test]
    fn output_without_checksums_is_read_as_it_is() {
        let (_folder, mut writer, mut reader) = files(1 << 20);
        assert!(!sums::path(&writer.first).exists());
        assert!(writer.append(b"summed"));
        // Its supervisor was killed before it wrote the checksum.
        fs::write(&writer.first, "summed, more").unwrap();
        assert_eq!(all(&mut reader, 12), b"summed, more".map(Some));
        // A supervisor of an earlier version.
        fs::remove_file(sums::path(&writer.first)).unwrap();
        let mut reader = OutputReader::Files { first: writer.first, open: None };
        assert_eq!(all(&mut reader, 12), b"summed, more".map(Some));
    }

    /// Each word contains its own offset, so that misplaced bytes are noticed.
    fn word(offset: u64) -> [u8; 8] {
        (offset / 8).to_le_bytes()
    }

    #[test]
    fn a_reader_beside_a_writer_that_deletes_segments_never_gets_other_bytes() {
        let (_folder, mut writer, mut reader) = files(0);
        let total = AtomicU64::new(0);
        std::thread::scope(|scope| {
            let total = &total;
            scope.spawn(move || {
                for round in 0..20_000u64 {
                    let part: Vec<u8> = (0..32).flat_map(|at| word(round * 256 + at * 8)).collect();
                    assert!(writer.append(&part));
                    // The total that a daemon knows also lags behind.
                    if round % 16 == 15 {
                        total.store(writer.total(), Ordering::Release);
                    }
                }
                total.store(u64::MAX, Ordering::Release);
            });
            let (mut offset, mut gaps, mut buffer) = (0, 0u64, [0; 512]);
            loop {
                let known = total.load(Ordering::Acquire);
                if known == u64::MAX {
                    break;
                }
                match reader.read(offset, known, &mut buffer).unwrap() {
                    Chunk::Empty => std::hint::spin_loop(),
                    Chunk::Damaged(to) => panic!("{offset} to {to} are not damaged"),
                    Chunk::Gap(to) => {
                        assert!(to > offset, "a gap goes forward");
                        (offset, gaps) = (to, gaps + 1);
                    }
                    Chunk::Data(len) => {
                        for part in buffer[..len].as_chunks::<8>().0 {
                            assert_eq!(*part, word(offset), "at offset {offset}, {gaps} gaps");
                            offset += 8;
                        }
                    }
                }
            }
        });
    }

    #[test]
    fn a_slow_reader_finishes_the_segment_that_it_has_open() {
        let (_folder, mut writer, mut reader) = files(0);
        let half = SEGMENT_MIN * SEGMENTS / 2;
        let mut append = |byte: u8| assert!(writer.append(&[byte; SEGMENT_MIN as usize]));
        (0..12).for_each(&mut append);
        let (mut buffer, total) = ([0; 10], 100 * SEGMENT_MIN);
        assert_eq!(reader.read(half, total, &mut buffer).unwrap(), Chunk::Data(10));
        (12..100).for_each(&mut append);
        assert_eq!(reader.read(half + 10, total, &mut buffer).unwrap(), Chunk::Data(10));
        assert_eq!(buffer, [8; 10]);
        let kept = Chunk::Gap(total - half);
        assert_eq!(reader.read(half + SEGMENT_MIN, total, &mut buffer).unwrap(), kept);
    }

    #[test]
    fn each_loss_on_a_full_disk_is_a_gap_of_its_own() {
        let (_folder, mut writer, mut reader) = files(1 << 20);
        for round in 0..3 {
            assert!(writer.append(b"good"));
            fail(&mut writer);
            assert!(!writer.append(b"bad"));
            assert_eq!(writer.total(), (round + 1) * 7);
        }
        assert!(writer.append(b"good"));
        let read = all(&mut reader, writer.total());
        let text: String = read.iter().map(|byte| byte.map_or('-', char::from)).collect();
        assert_eq!(text, "good---good---good---good");
        for _ in 0..2 * FILES_MAX {
            fail(&mut writer);
            assert!(!writer.append(b"bad") && writer.append(b"good"));
        }
        assert_eq!(segments(&writer.first).unwrap().len(), FILES_MAX);
        assert!(all(&mut reader, writer.total()).ends_with(&b"good".map(Some)));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn beyond_the_cap_the_beginning_and_the_end_are_kept_and_nothing_read_is_wrong(
            len in 0usize..200_000, part in 1usize..5_000,
        ) {
            let cap = 320_000;
            let (folder, mut writer, mut reader) = files(cap);
            let bytes: Vec<u8> = (0..251).cycle().take(len * 3).collect();
            prop_assert!(bytes.chunks(part).all(|part| writer.append(part)));
            let read = all(&mut reader, writer.total());
            prop_assert_eq!(read.len(), bytes.len());
            let latest = writer.total().saturating_sub(cap * 7 / 16);
            for (at, (read, byte)) in (0..).zip(read.iter().zip(&bytes)) {
                prop_assert!(read.is_none_or(|read| read == *byte), "byte {}", at);
                prop_assert!(read.is_some() || (cap / 2..latest).contains(&at), "byte {}", at);
            }
            let files = fs::read_dir(folder.path()).unwrap();
            let used: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
            prop_assert!(used <= cap + cap / 500, "the checksums take a little more");
        }
    }
}
