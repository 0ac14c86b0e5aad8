//! Compresses a stream with zstd while the line is slower than that.
//!
//! The stream consists of blocks. Each has a head of one byte that says whether it is compressed,
//! and three with its length. No block has more than [`BLOCK_MAX`] bytes, packed or unpacked, and
//! each is unpacked only when the one before it was read. So a peer cannot make this node use more
//! memory than that, and the limits of the reader apply to the unpacked bytes.

mod level;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use futures::{AsyncRead, AsyncWrite};
use zstd::bulk::{Compressor, Decompressor};

pub(super) use self::level::Level;
use self::level::Meter;

const BLOCK_MAX: usize = 256 * 1024;
/// A shorter write fits into one packet anyway. It is copied, so that its head is in that packet.
const SMALL: usize = 1_024;
const HEAD: usize = 4;
const PLAIN: u8 = 0;
const ZSTD: u8 = 1;

thread_local! {
    /// One for each stream would take megabytes while that is idle.
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// A stream of blocks. What was written may wait here until the next write or flush.
#[derive(Debug)]
pub(super) struct Compressed<S> {
    stream: S,
    meter: Meter,
    unsent: Bytes,
    /// What is left of the plain blocks that are passing through, without a copy.
    plain_out: usize,
    plain_in: usize,
    /// Room for a head, or for a compressed block with its head; and how much of it has arrived.
    arriving: Vec<u8>,
    arrived: usize,
    unpacked: Bytes,
}

fn block(kind: u8, len: usize, body: &[u8]) -> Bytes {
    [&[kind], &(len as u32).to_be_bytes()[1..], body].concat().into()
}

impl<S: AsyncRead + AsyncWrite + Unpin> Compressed<S> {
    pub(super) fn new(stream: S, level: Level) -> Self {
        Self {
            stream,
            meter: Meter::new(level),
            unsent: Bytes::new(),
            plain_out: 0,
            plain_in: 0,
            arriving: vec![0; HEAD],
            arrived: 0,
            unpacked: Bytes::new(),
        }
    }

    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(self.meter.count(Pin::new(&mut self.stream).poll_write(cx, &self.unsent)))?
            {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => self.unsent.advance(len),
            }
        }
        self.unsent = Bytes::new();
        Poll::Ready(Ok(()))
    }

    /// The block for these bytes, unless they are better passed through.
    fn pack(&mut self, bytes: &[u8]) -> Option<Bytes> {
        if bytes.len() < SMALL {
            return Some(block(PLAIN, bytes.len(), bytes));
        }
        let packed = self.meter.compress(|level| {
            COMPRESSOR.with_borrow_mut(|it| {
                it.set_compression_level(level).and_then(|()| it.compress(bytes)).ok()
            })
        })?;
        (packed.len() < bytes.len()).then(|| block(ZSTD, packed.len(), &packed))
    }

    /// Handles a head or a block that has arrived completely.
    fn unpack(&mut self) -> io::Result<()> {
        let (head, body) = self.arriving.split_at(HEAD);
        let len = u32::from_be_bytes([0, head[1], head[2], head[3]]) as usize;
        match (head[0], len) {
            (PLAIN, 1..=BLOCK_MAX) => self.plain_in = len,
            (ZSTD, 1..=BLOCK_MAX) if body.is_empty() => {
                self.arriving.resize(HEAD + len, 0);
                return Ok(());
            }
            (ZSTD, 1..=BLOCK_MAX) => {
                let unpacked = DECOMPRESSOR.with_borrow_mut(|it| it.decompress(body, BLOCK_MAX));
                self.unpacked =
                    unpacked.ok().filter(|it| !it.is_empty()).ok_or_else(invalid)?.into();
            }
            _ => return Err(invalid()),
        }
        (self.arriving, self.arrived) = (vec![0; HEAD], 0);
        Ok(())
    }
}

fn invalid() -> io::Error {
    let why = format!("a compressed block is damaged, or has more than {BLOCK_MAX} bytes");
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Compressed<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        while this.unpacked.is_empty() && this.plain_in == 0 {
            let room = &mut this.arriving[this.arrived..];
            match ready!(Pin::new(&mut this.stream).poll_read(cx, room))? {
                0 if this.arrived == 0 => return Poll::Ready(Ok(0)),
                0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                len => this.arrived += len,
            }
            if this.arrived == this.arriving.len() {
                this.unpack()?;
            }
        }
        if this.plain_in == 0 {
            let len = buffer.len().min(this.unpacked.len());
            buffer[..len].copy_from_slice(&this.unpacked.split_to(len));
            return Poll::Ready(Ok(len));
        }
        let most = buffer.len().min(this.plain_in);
        let len = ready!(Pin::new(&mut this.stream).poll_read(cx, &mut buffer[..most]))?;
        this.plain_in -= len;
        Poll::Ready(Ok(len))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Compressed<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let (this, bytes) = (self.get_mut(), &bytes[..bytes.len().min(BLOCK_MAX)]);
        ready!(this.poll_unsent(cx))?;
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        if this.plain_out == 0 {
            if let Some(packed) = this.pack(bytes) {
                this.unsent = packed;
                let _pending = this.poll_unsent(cx)?;
                return Poll::Ready(Ok(bytes.len()));
            }
            // If the caller gives this write up, its next bytes fill the block.
            (this.unsent, this.plain_out) = (block(PLAIN, bytes.len(), &[]), bytes.len());
            ready!(this.poll_unsent(cx))?;
        }
        let bytes = &bytes[..bytes.len().min(this.plain_out)];
        let len = ready!(this.meter.count(Pin::new(&mut this.stream).poll_write(cx, bytes)))?;
        this.plain_out -= len;
        Poll::Ready(Ok(len))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_close(cx)
    }
}
