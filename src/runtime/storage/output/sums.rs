//! Checksums of a segment of output, in a file beside it: `stdout.sums`.
//!
//! The segment itself stays plain output, which every version reads. For each block of it, the file
//! has an entry with the length of the block and the beginning of its BLAKE3 hash. The last entry
//! is overwritten while its block grows, always after the output. Bytes without an entry are not
//! checked: an earlier version wrote them, or their supervisor was killed in between.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use blake3::Hasher;

use super::{Chunk, Read};
use crate::runtime::storage::task_state::{open_new, open_read};

/// Bytes that one checksum covers. BLAKE3 is slower on less, and damage costs a whole block.
pub(super) const BLOCK: usize = 16 * 1024;

/// Blocks that a reader checks at once.
const BLOCKS: usize = 4;

/// The length of a block in 4 bytes, and 12 bytes of its hash.
type Entry = [u8; ENTRY];
const ENTRY: usize = 16;

/// The file with the checksums of a segment.
pub(super) fn path(segment: &Path) -> PathBuf {
    segment.with_added_extension("sums")
}

fn entry(block: &Hasher) -> Entry {
    let mut entry = Entry::default();
    entry[..4].copy_from_slice(&(block.count() as u32).to_le_bytes());
    entry[4..].copy_from_slice(&block.finalize().as_bytes()[..ENTRY - 4]);
    entry
}

/// Where the entry for a byte of the segment is.
fn place(at: u64) -> u64 {
    at / BLOCK as u64 * ENTRY as u64
}

/// Writes one segment and its checksums.
#[derive(Debug)]
pub(super) struct SegmentWriter {
    pub(super) file: File,
    sums_path: PathBuf,
    /// Created with the first output, so that a task without any has no such file.
    sums: Option<File>,
    /// The hash of the last block so far.
    block: Hasher,
}

impl SegmentWriter {
    /// `file` is the segment, which is empty.
    pub(super) fn new(segment: &Path, file: File) -> Self {
        Self { file, sums_path: path(segment), sums: None, block: Hasher::new() }
    }

    /// Writes at the end, which is `at`. Returns how many bytes were written. After an error other
    /// than an interruption, nothing more may be written.
    pub(super) fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<usize> {
        let len = self.file.write_at(bytes, at)?;
        self.add_sums(&bytes[..len], at).inspect_err(|_| _ = self.file.set_len(at))?;
        Ok(len)
    }

    fn add_sums(&mut self, mut bytes: &[u8], at: u64) -> io::Result<()> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let room = BLOCK - self.block.count() as usize;
            let (part, rest) = bytes.split_at(room.min(bytes.len()));
            entries.extend(entry(self.block.update(part)));
            if part.len() == room {
                self.block.reset();
            }
            bytes = rest;
        }
        let sums = self.sums.take().map_or_else(|| open_new(&self.sums_path), Ok)?;
        // The new entries first: on a full disk, that of the last block must stay as it is.
        let (first, new) = entries.split_at(ENTRY.min(entries.len()));
        sums.write_all_at(new, place(at) + ENTRY as u64).inspect_err(|_| {
            let _ = sums.set_len(place(at + BLOCK as u64 - 1));
        })?;
        self.sums.insert(sums).write_all_at(first, place(at))
    }
}

/// Reads one segment, and returns only bytes that match their checksums.
#[derive(Debug)]
pub(crate) struct SegmentReader {
    /// The offset of the segment in the output.
    pub(super) start: u64,
    file: File,
    sums: Option<File>,
    /// Holds the blocks that were checked last.
    blocks: Vec<u8>,
    /// Their offset in the segment, and their length.
    checked: (u64, usize),
}

impl SegmentReader {
    pub(super) fn open(segment: &Path, start: u64) -> io::Result<Self> {
        // In this order: a writer deletes the segment before its checksums.
        let sums = match open_read(&path(segment)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            sums => Some(sums?),
        };
        Ok(Self { start, file: open_read(segment)?, sums, blocks: Vec::new(), checked: (0, 0) })
    }

    /// Reads at an offset of the output. `None` if the segment ends before it.
    pub(super) fn read(
        &mut self,
        read: Read,
        offset: u64,
        buffer: &mut [u8],
    ) -> io::Result<Option<Chunk>> {
        let at = offset - self.start;
        let mut filled = self.copy(at, buffer);
        while filled < buffer.len() {
            let next = at + filled as u64;
            let loaded = self.load(read, next);
            let len = self.copy(next, &mut buffer[filled..]);
            if len == 0 && filled == 0 {
                return match loaded? {
                    Some(end) => Ok(Some(Chunk::Damaged(self.start + end))),
                    None => Ok(Some(read(&self.file, buffer, at)?)
                        .filter(|len| *len > 0)
                        .map(Chunk::Data)),
                };
            }
            if len == 0 {
                // The next call finds out why.
                break;
            }
            filled += len;
        }
        Ok(Some(Chunk::Data(filled)))
    }

    /// Copies checked bytes from this place on. Returns how many there are.
    fn copy(&self, at: u64, buffer: &mut [u8]) -> usize {
        let (from, len) = self.checked;
        let skip = at.checked_sub(from).and_then(|skip| usize::try_from(skip).ok());
        let bytes = skip.and_then(|skip| self.blocks.get(skip..len)).unwrap_or_default();
        let len = bytes.len().min(buffer.len());
        buffer[..len].copy_from_slice(&bytes[..len]);
        len
    }

    /// Checks blocks, from the one that `at` is in. If that one is damaged, returns where it ends.
    fn load(&mut self, read: Read, at: u64) -> io::Result<Option<u64>> {
        let Some(sums) = &self.sums else { return Ok(None) };
        let from = at - at % BLOCK as u64;
        self.checked = (from, 0);
        let mut entries = [Entry::default(); BLOCKS];
        fill(read, sums, entries.as_flattened_mut(), place(at))?;
        let lengths = entries.map(|[a, b, c, d, ..]| u32::from_le_bytes([a, b, c, d]) as usize);
        let lengths = lengths.map(|len| len.min(BLOCK));
        let wanted: usize = lengths.iter().sum();
        if self.blocks.len() < wanted {
            self.blocks.resize(wanted, 0);
        }
        let found = fill(read, &self.file, &mut self.blocks[..wanted], from)?;
        for (expected, len) in entries.into_iter().zip(lengths) {
            let block = self.blocks[..found].get(self.checked.1..self.checked.1 + len);
            if block.is_none_or(|block| entry(Hasher::new().update(block)) != expected) {
                break;
            }
            self.checked.1 += len;
            if len < BLOCK {
                break;
            }
        }
        if self.checked.1 > 0 || entries[0] == Entry::default() {
            return Ok(None);
        }
        // The kernel does not keep a read apart from a write of the same bytes.
        let mut again = Entry::default();
        fill(read, sums, &mut again, place(at))?;
        if again != entries[0] {
            return Err(io::ErrorKind::Interrupted.into());
        }
        Ok(Some(from + BLOCK as u64))
    }
}

/// Reads until the buffer is full or the file ends. Returns how many bytes that were.
fn fill(read: Read, file: &File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match read(file, &mut buffer[filled..], at + filled as u64)? {
            0 => break,
            len => filled += len,
        }
    }
    Ok(filled)
}
