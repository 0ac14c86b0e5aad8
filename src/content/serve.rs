//! The end of a transfer that has files: sends a manifest and the contents that the other end asks
//! for.

use std::collections::HashSet;
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::timeout;

use crate::fs::lane::Lane;
use crate::fs::read_ahead;
use crate::model::files::{Entry, Manifest};
use crate::model::stream::ProtocolError;
use crate::model::time::Duration;
use crate::model::transfer::{ToFetcher, ToSource};
use crate::wire::stream::{Ends, HEADROOM, PIECE, StreamError, Writer};

/// How long the other end may take before it asks for something: it may have to wait for its turn,
/// or compare the files with its own.
const IDLE_MAX: Duration = Duration::from_hours(1);

/// How many frames are read at once. To wake a thread for each would take longer than to read it.
pub(super) const FRAMES: usize = 16;

/// Opens the content of an entry.
pub(crate) type Open = Arc<dyn Fn(&Entry) -> io::Result<Opened> + Send + Sync>;

/// A content that is about to be sent.
pub(crate) enum Opened {
    File(File),
    /// It is made while it is read.
    Made(Box<dyn Read + Send>),
}

/// Opens contents that are files.
pub(crate) fn opener(open: impl Fn(&Entry) -> io::Result<File> + Send + Sync + 'static) -> Open {
    Arc::new(move |entry| open(entry).map(Opened::File))
}

impl Opened {
    /// The content without its first bytes.
    pub(crate) fn after(self, skip: u64) -> io::Result<Box<dyn Read + Send>> {
        match self {
            Self::File(file) if skip == 0 => Ok(Box::new(file)),
            Self::File(mut file) => file.seek(SeekFrom::Start(skip)).map(|_| Box::new(file) as _),
            Self::Made(mut made) => {
                io::copy(&mut (&mut made).take(skip), &mut io::sink()).map(|_| made)
            }
        }
    }
}

/// Answers the other end of a transfer.
pub(crate) struct Serve {
    /// The manifest as it was hashed, and decoded.
    pub(crate) bytes: Arc<[u8]>,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) open: Open,
    pub(crate) disk: Lane,
}

/// What the other end wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// These contents. Answer with [`Serve::send`].
    Contents(Contents),
    /// Nothing more: the content of this entry does not match its hash.
    Changed(u32),
    /// Nothing yet: see [`ToSource::Borrowed`].
    Borrowed,
    /// Nothing more: it has all files.
    Done,
    /// Nothing more: it cannot take them.
    Failed(String),
}

/// Contents that are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// The entries, each once.
    pub(crate) entries: Vec<u32>,
    /// The bytes to send.
    pub(crate) bytes: u64,
    pub(super) skip: u64,
    /// The chunks that the other end has of the only entry.
    known: HashSet<u64>,
}

impl fmt::Debug for Serve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serve").field("entries", &self.manifest.entries.len()).finish()
    }
}

impl Serve {
    /// Waits for the next request. Sends the manifest itself.
    pub(crate) async fn next(&self, (reader, writer): &mut Ends) -> Result<Request, StreamError> {
        loop {
            let request = timeout(IDLE_MAX, reader.message()).await;
            match request.map_err(|_| ProtocolError("no request for an hour"))?? {
                ToSource::Manifest(_) => send_bytes(&self.bytes, writer).await?,
                ToSource::Contents { entries, skip, known } => {
                    let known = known.into_iter().collect();
                    return Ok(Request::Contents(Contents {
                        known,
                        ..self.wanted(&entries, skip)?
                    }));
                }
                ToSource::Changed(index) => return Ok(Request::Changed(index)),
                ToSource::Borrowed => return Ok(Request::Borrowed),
                ToSource::Done => return Ok(Request::Done),
                ToSource::Failed { why } => return Ok(Request::Failed(why)),
                ToSource::ForJob(_)
                | ToSource::ForTask(_)
                | ToSource::DataForJob(..)
                | ToSource::DataForTask(..)
                | ToSource::PermitForTask(..)
                | ToSource::SourcesForTask(..)
                | ToSource::Expect(..)
                | ToSource::Permitted(_)
                | ToSource::CarriedForJob(_)
                | ToSource::CarriedForTask(_)
                | ToSource::CarriedBeforeForTask(_)
                | ToSource::Carry { .. }
                | ToSource::InTask(_) => {
                    return Err(ProtocolError("a second first message").into());
                }
            }
        }
    }

    /// Checks which contents are wanted: files in the order of the manifest, each once.
    fn wanted(&self, ranges: &[(u32, u32)], skip: u64) -> Result<Contents, ProtocolError> {
        let mut wanted = Contents { skip, ..Contents::default() };
        let mut next = 0;
        for (first, count) in ranges {
            let end = first.saturating_add(*count);
            if *first < next || end as usize > self.manifest.entries.len() {
                return Err(ProtocolError("entries that do not exist"));
            }
            next = end;
            for index in *first..end {
                let content = self.manifest.content(index);
                let (_, size) = content.ok_or(ProtocolError("the content of no file"))?;
                wanted.bytes = wanted.bytes.saturating_add(size);
                wanted.entries.push(index);
            }
        }
        wanted.bytes = wanted.bytes.checked_sub(skip).ok_or(ProtocolError("too much to skip"))?;
        Ok(wanted)
    }

    /// Sends contents. If a file cannot be read any more, tells both ends which one.
    pub(crate) async fn send(
        &self,
        contents: Contents,
        ends: &mut Ends,
    ) -> Result<Result<(), Unreadable>, StreamError> {
        self.send_counting(contents, ends, &AtomicU64::new(0)).await
    }

    /// The same, and adds the bytes to `count` while they are sent.
    pub(crate) async fn send_counting(
        &self,
        Contents { entries, bytes, skip, known }: Contents,
        (_, writer): &mut Ends,
        count: &AtomicU64,
    ) -> Result<Result<(), Unreadable>, StreamError> {
        if let [index] = entries[..]
            && !known.is_empty()
        {
            return self.send_changes((index, skip, bytes), &known, writer, count).await;
        }
        writer.message(&ToFetcher::Sending(bytes)).await?;
        let rest = Box::new(read_ahead::open_early(self.open_each(entries, skip)));
        let outgoing =
            Outgoing { manifest: Arc::clone(&self.manifest), rest, file: None, left: bytes };
        let (mut outgoing, mut full, mut filled) = self.read(outgoing, Vec::new()).await?;
        let mut sent = 0;
        while !full.is_empty() {
            if let Err(error) = filled {
                return error.send(writer).await;
            }
            let empty = writer.take_buffer();
            writer.put_data(None, sent, full);
            count.fetch_add(bytes - outgoing.left - sent, Ordering::Relaxed);
            sent = bytes - outgoing.left;
            // While these are sent, the next ones are read.
            ((), (outgoing, full, filled)) =
                tokio::try_join!(writer.send(), self.read(outgoing, empty))?;
        }
        flush(writer).await?;
        Ok(Ok(()))
    }

    /// Opens the contents of these entries, the first one without `skip` bytes. `next` blocks.
    fn open_each(
        &self,
        entries: Vec<u32>,
        mut skip: u64,
    ) -> impl Iterator<Item = Result<Reading, Unreadable>> + use<> {
        let (manifest, open) = (Arc::clone(&self.manifest), Arc::clone(&self.open));
        entries.into_iter().map(move |index| {
            let skip = std::mem::take(&mut skip);
            let entry = manifest.entries.get(index as usize);
            let opened = entry.map_or_else(|| Err(io::ErrorKind::NotFound.into()), &*open);
            if let Ok(Opened::File(file)) = &opened {
                read_ahead::begin(file);
            }
            let file = opened.and_then(|opened| opened.after(skip));
            let file = file.map_err(|error| Unreadable::new(&manifest, index, error))?;
            let size = manifest.content(index).map_or(0, |(_, size)| size);
            Ok(Reading { file, left: size.saturating_sub(skip), index })
        })
    }

    /// Reads the next bytes into a buffer, with room for the heads of their frames.
    async fn read(
        &self,
        mut outgoing: Outgoing,
        mut buffer: Vec<u8>,
    ) -> Result<(Outgoing, Vec<u8>, Result<(), Unreadable>), StreamError> {
        let read = move || {
            let filled = outgoing.fill_frames(&mut buffer);
            Ok((outgoing, buffer, filled))
        };
        Ok(self.disk.run(read).await?)
    }
}

/// Announces bytes that are in memory, and sends them.
pub(super) async fn send_bytes(bytes: &[u8], writer: &mut Writer) -> Result<(), StreamError> {
    writer.message(&ToFetcher::Sending(bytes.len() as u64)).await?;
    for (sent, piece) in (0..).step_by(PIECE).zip(bytes.chunks(PIECE)) {
        let mut buffer = writer.take_buffer();
        buffer.resize(HEADROOM, 0);
        buffer.extend_from_slice(piece);
        writer.put_data(None, sent, buffer);
        writer.send().await?;
    }
    flush(writer).await
}

async fn flush(writer: &mut Writer) -> Result<(), StreamError> {
    writer.flush();
    writer.send().await
}

/// A file that is not as the manifest says.
#[derive(Debug, thiserror::Error)]
#[error("cannot read `{path}`: {error}")]
pub(crate) struct Unreadable {
    /// The entry of the manifest.
    pub(crate) index: u32,
    path: String,
    error: io::Error,
}

impl Unreadable {
    pub(super) fn new(manifest: &Manifest, index: u32, error: io::Error) -> Self {
        Self { index, path: manifest.shown(index), error }
    }

    /// Tells the other end.
    pub(super) async fn send(self, writer: &mut Writer) -> Result<Result<(), Self>, StreamError> {
        writer.message(&ToFetcher::Refused { why: self.to_string() }).await.map(|()| Err(self))
    }
}

/// The open content of an entry.
struct Reading {
    file: Box<dyn Read + Send>,
    /// How many more of its bytes are wanted.
    left: u64,
    index: u32,
}

/// Reads contents one after the other, as if they were one file.
struct Outgoing {
    manifest: Arc<Manifest>,
    /// The contents after `file`.
    rest: Box<dyn Iterator<Item = Result<Reading, Unreadable>> + Send>,
    file: Option<Reading>,
    /// Bytes of all that were not read yet.
    left: u64,
}

impl Outgoing {
    /// Fills a buffer with the next frames. It is empty when there are no more.
    fn fill_frames(&mut self, buffer: &mut Vec<u8>) -> Result<(), Unreadable> {
        let len = self.left.min((FRAMES * PIECE) as u64);
        self.left -= len;
        // At most `FRAMES * PIECE`.
        let len = len as usize;
        buffer.resize(len.div_ceil(PIECE) * HEADROOM + len, 0);
        let mut frames = buffer.chunks_mut(HEADROOM + PIECE);
        frames.try_for_each(|frame| self.fill(&mut frame[HEADROOM..]))
    }

    /// Fills the whole buffer.
    fn fill(&mut self, mut buffer: &mut [u8]) -> Result<(), Unreadable> {
        while !buffer.is_empty() {
            let Some(Reading { file, left, index }) = self.file.as_mut().filter(|it| it.left > 0)
            else {
                // The caller asks for no more bytes than there are.
                let ended = || {
                    Unreadable::new(&self.manifest, u32::MAX, io::ErrorKind::UnexpectedEof.into())
                };
                self.file = Some(self.rest.next().ok_or_else(ended)??);
                continue;
            };
            let len = usize::try_from(*left).map_or(buffer.len(), |left| left.min(buffer.len()));
            let (now, rest) = buffer.split_at_mut(len);
            if let Err(error) = file.read_exact(now) {
                return Err(Unreadable::new(&self.manifest, *index, error));
            }
            *left -= len as u64;
            buffer = rest;
        }
        Ok(())
    }
}
