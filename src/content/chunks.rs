//! Sends only the changed parts of a large file, as rsync does.
//!
//! Both ends cut their version into chunks at places that depend on the content (FastCDC, Xia et
//! al., 2020), so an insertion changes only the chunks around it. The end that needs the file names
//! its chunks, and the other one sends the rest. The result is compared with its hash like any
//! content, so a wrong chunk is never stored.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fastcdc::v2020::{ChunkData, StreamCDC};

use super::hash;
use super::serve::{Opened, Serve, Unreadable, send_bytes};
use crate::model::transfer::ToFetcher;
use crate::wire::stream::{StreamError, Writer};

/// Smaller files are sent as a whole: each of the others needs a request of its own.
pub(super) const LARGE: u64 = 4 * 1024 * 1024;

/// Bytes of a chunk. Ends that use different sizes have no chunks in common.
pub(super) const CHUNK_MIN: usize = 128 * 1024;
const CHUNK_AVERAGE: usize = 512 * 1024;
const CHUNK_MAX: usize = 2 * 1024 * 1024;

/// Most chunks that are named, about 60 GB. The rest of a larger file is always sent.
const KNOWN_MAX: usize = 100_000;

/// The chunks of a file, with their names.
fn chunks(file: impl Read) -> impl Iterator<Item = io::Result<(u64, ChunkData)>> {
    StreamCDC::new(file, CHUNK_MIN, CHUNK_AVERAGE, CHUNK_MAX).map(|chunk| {
        let chunk = chunk?;
        let name = hash(&chunk.data).0.first_chunk().map_or(0, |start| u64::from_be_bytes(*start));
        Ok((name, chunk))
    })
}

/// An earlier version of a file that is needed. All methods block.
pub(super) struct Earlier {
    file: File,
    /// Where each chunk begins, and its length.
    pub(super) chunks: HashMap<u64, (u64, usize)>,
}

impl Earlier {
    pub(super) fn read(file: File) -> io::Result<Self> {
        let place = |(name, chunk): (u64, ChunkData)| (name, (chunk.offset, chunk.length));
        let chunks =
            chunks(&file).take(KNOWN_MAX).map(|it| it.map(place)).collect::<io::Result<_>>()?;
        Ok(Self { file, chunks })
    }

    pub(super) fn bytes(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, offset).map(|()| bytes)
    }
}

impl Serve {
    /// Sends so many bytes of a file, after the first `skip`, but of `known` chunks only the names.
    pub(super) async fn send_changes(
        &self,
        (index, skip, mut left): (u32, u64, u64),
        known: &HashSet<u64>,
        writer: &mut Writer,
        count: &AtomicU64,
    ) -> Result<Result<(), Unreadable>, StreamError> {
        let (manifest, open) = (Arc::clone(&self.manifest), Arc::clone(&self.open));
        let begin = move || {
            let opened =
                open(manifest.entries.get(index as usize).ok_or(io::ErrorKind::NotFound)?)?;
            if let Opened::File(file) = &opened
                && file.metadata()?.len() < skip + left
            {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(chunks(opened.after(skip)?.take(left)))
        };
        let mut rest = self.disk.run(begin).await;
        while left > 0 {
            let read = move || {
                let mut rest = rest?;
                Ok((rest.next().ok_or(io::ErrorKind::UnexpectedEof)??, rest))
            };
            let ((name, chunk), others) = match self.disk.run(read).await {
                Ok(read) => read,
                Err(error) => {
                    return Unreadable::new(&self.manifest, index, error).send(writer).await;
                }
            };
            (rest, left) = (Ok(others), left - chunk.length as u64);
            count.fetch_add(chunk.length as u64, Ordering::Relaxed);
            match known.contains(&name) {
                true => writer.message(&ToFetcher::Known(name)).await?,
                false => send_bytes(&chunk.data, writer).await?,
            }
        }
        Ok(Ok(()))
    }
}
