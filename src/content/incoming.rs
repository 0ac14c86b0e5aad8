//! Writes contents that arrive one after the other, and compares each with its hash.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::sync::Arc;

use crate::fs::writeback;
use crate::model::files::{Entry, FileHash, Manifest};
use crate::model::transfer::ToSource;

/// The disk begins to write a content that will be flushed whenever so many bytes have arrived.
const WRITTEN_BACK: u64 = 8 * 1024 * 1024;

/// Where contents are written. All methods block.
pub(super) trait Target: Send + 'static {
    /// Leads to a file that is not complete.
    type New: Send;

    /// The entries whose contents are missing.
    fn missing(&mut self, manifest: &Manifest) -> io::Result<Vec<u32>>;

    /// Creates a file for the content of an entry.
    fn create(&mut self, entry: &Entry) -> io::Result<(File, Self::New)>;

    /// Puts a complete content in its place.
    fn keep(&mut self, entry: &Entry, file: File, new: Self::New) -> io::Result<()>;

    /// Whether to continue without a file that has changed while it was sent.
    fn skips_changed(&self) -> bool {
        false
    }

    /// The transfer continues without such a file.
    fn skip(&mut self, _: &Entry) -> io::Result<()> {
        Ok(())
    }

    /// Removes a file that will never be complete.
    fn discard(&mut self, new: Self::New);

    /// Leaves an incomplete file to a later transfer, or discards it if that would not find it.
    fn suspend(&mut self, entry: &Entry, new: Self::New);

    /// Opens what an earlier transfer has left of the content of an entry.
    fn begun(&mut self, entry: &Entry) -> Option<(File, Self::New)>;
}

/// The missing contents of a manifest. All methods block.
#[derive(Debug)]
pub(super) struct Incoming<T: Target> {
    pub(super) target: T,
    pub(super) manifest: Arc<Manifest>,
    /// The entries whose contents are missing. The first one is being written.
    missing: VecDeque<u32>,
    current: Option<Partial<T::New>>,
    /// Bytes that have not arrived.
    pub(super) left: u64,
    /// Whether somebody will wait until the contents are on the disk.
    pub(super) awaits_flush: bool,
}

/// A content of which only the beginning has arrived.
#[derive(Debug)]
struct Partial<N> {
    file: File,
    new: N,
    hasher: blake3::Hasher,
    written: u64,
    /// Whether an earlier transfer has written its beginning, which a power cut may have damaged.
    is_continued: bool,
}

/// Why arriving bytes cannot be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    /// The content of this entry does not match its hash.
    #[error("a file has changed")]
    Changed(u32),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl<T: Target> Incoming<T> {
    pub(super) fn new(mut target: T, manifest: Arc<Manifest>) -> io::Result<Self> {
        let missing = VecDeque::from(target.missing(&manifest)?);
        let mut incoming =
            Self { target, manifest, missing, current: None, left: 0, awaits_flush: false };
        let sizes = incoming.missing.iter().map(|index| incoming.content(*index).1);
        incoming.left = sizes.fold(0, u64::saturating_add);
        let hasher = blake3::Hasher::new();
        let _resumed = (0..incoming.missing.len()).find_map(|at| incoming.resume(at, &hasher));
        Ok(incoming)
    }

    /// Continues with the missing entry at this place, if a transfer has begun it. The hasher has
    /// read what comes before the bytes of that transfer.
    fn resume(&mut self, at: usize, hasher: &blake3::Hasher) -> Option<()> {
        let index = *self.missing.get(at)?;
        let (file, new) = self.target.begun(self.manifest.entries.get(index as usize)?)?;
        let (before, mut hasher) = (hasher.count(), hasher.clone());
        // At least one byte is left to ask for.
        let most = self.content(index).1.saturating_sub(before + 1);
        let read = hasher.update_reader((&file).take(most)).map(|it| it.count() - before);
        if read.and_then(|len| file.set_len(len)).is_err() {
            self.target.discard(new);
            return None;
        }
        self.missing.remove(at);
        self.missing.push_front(index);
        self.left -= hasher.count() - before;
        self.current =
            Some(Partial { file, new, written: hasher.count(), hasher, is_continued: true });
        Some(())
    }

    /// Waits only for the rest of one content, whose beginning this hasher has read.
    pub(super) fn rest(
        target: T,
        manifest: &Arc<Manifest>,
        index: u32,
        hasher: blake3::Hasher,
    ) -> io::Result<Self> {
        let entry = manifest.entries.get(index as usize).ok_or(io::ErrorKind::NotFound)?;
        let written = hasher.count();
        let left = entry.kind.content().map_or(0, |(_, size)| size.saturating_sub(written));
        let mut this = Self {
            target,
            manifest: Arc::clone(manifest),
            missing: [index].into(),
            current: None,
            left,
            awaits_flush: false,
        };
        if this.resume(0, &hasher).is_none() {
            let (file, new) = this.target.create(entry)?;
            this.current = Some(Partial { file, new, hasher, written, is_continued: false });
        }
        Ok(this)
    }

    /// The next entry that is missing, how many of its bytes are here, and how many are not.
    pub(super) fn next(&self) -> Option<(u32, u64, u64)> {
        let index = *self.missing.front()?;
        let written = self.current.as_ref().map_or(0, |current| current.written);
        Some((index, written, self.content(index).1 - written))
    }

    /// Asks for the next entry that is missing, and those after it up to one that is `special`.
    /// Also returns how many bytes that are. `None` if nothing is missing.
    pub(super) fn request(&self, is_special: impl Fn(u32) -> bool) -> Option<(ToSource, u64)> {
        let (first, skip, mut bytes) = self.next()?;
        let mut ranges: Vec<(u32, u32)> = vec![(first, 1)];
        // A continued file is out of order, and may have to begin again.
        let is_alone = self.current.as_ref().is_some_and(|current| current.is_continued);
        for index in
            self.missing.iter().skip(1).take_while(|index| !is_alone && !is_special(**index))
        {
            bytes = bytes.saturating_add(self.content(*index).1);
            match ranges.last_mut() {
                Some((first, count)) if *first + *count == *index => *count += 1,
                _ => ranges.push((*index, 1)),
            }
        }
        Some((ToSource::Contents { entries: ranges, skip, known: Vec::new() }, bytes))
    }

    /// Writes the next bytes. Without any, completes contents that are empty.
    pub(super) fn write(&mut self, mut bytes: &[u8]) -> Result<(), WriteError> {
        while let Some(index) = self.missing.front().copied() {
            let (content, size) = self.content(index);
            let Some(entry) = self.manifest.entries.get(index as usize) else { break };
            let mut current = match self.current.take() {
                Some(current) => current,
                None => {
                    let (file, new) = self.target.create(entry)?;
                    Partial {
                        file,
                        new,
                        hasher: blake3::Hasher::new(),
                        written: 0,
                        is_continued: false,
                    }
                }
            };
            let rest = usize::try_from(size - current.written).unwrap_or(usize::MAX);
            let part = &bytes[..bytes.len().min(rest)];
            if let Err(error) = current.file.write_all(part) {
                self.target.discard(current.new);
                return Err(error.into());
            }
            current.hasher.update(part);
            current.written += part.len() as u64;
            if self.awaits_flush && current.written % WRITTEN_BACK < part.len() as u64 {
                writeback::begin(&current.file);
            }
            self.left -= part.len() as u64;
            bytes = &bytes[part.len()..];
            if current.written < size {
                self.current = Some(current);
                return Ok(());
            }
            if FileHash(current.hasher.finalize().into()) == content {
                self.target.keep(entry, current.file, current.new)?;
            } else {
                self.target.discard(current.new);
                if current.is_continued && !self.target.skips_changed() {
                    self.left += size;
                    self.missing.make_contiguous().sort_unstable();
                    break;
                }
                if !self.target.skips_changed() {
                    return Err(WriteError::Changed(index));
                }
                self.target.skip(entry)?;
            }
            self.missing.pop_front();
        }
        match bytes {
            [] => Ok(()),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "too many bytes").into()),
        }
    }

    /// The hash and the size of an entry that is a file, as all are that can be missing.
    fn content(&self, index: u32) -> (FileHash, u64) {
        self.manifest.content(index).unwrap_or((FileHash([0; 32]), 0))
    }
}

impl<T: Target> Drop for Incoming<T> {
    fn drop(&mut self) {
        let entry = self.missing.front().and_then(|it| self.manifest.entries.get(*it as usize));
        if let Some((current, entry)) = self.current.take().zip(entry) {
            self.target.suspend(entry, current.new);
        }
    }
}
