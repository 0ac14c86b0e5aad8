//! Sends and receives frames on a task stream, which is carried by libp2p, or by a pipe if home and
//! executor are one daemon.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::OwnedSemaphorePermit;
use tokio_io_timeout::TimeoutStream;
use tokio_util::codec::{Decoder, FramedRead};

use crate::model::stream::{DATA_MAX, Frame, Output, ProtocolError};
use crate::model::time::Duration;
use crate::wire::task::{self, DATA_HEAD, FRAME_MAX};

/// A task stream.
pub(crate) type TaskStream = Box<dyn Duplex>;

/// Something that can be read and written.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// A stream within this daemon: what is written to one end is read from the other.
pub(crate) fn pipe() -> (TaskStream, TaskStream) {
    let (near, far) = tokio::io::duplex(4 * DATA_MAX);
    (Box::new(near), Box::new(far))
}

/// The two directions of a stream.
pub(crate) type Ends = (Reader, Writer);

/// Splits a stream into its two directions.
pub(crate) fn split(stream: TaskStream) -> Ends {
    let (read, write) = tokio::io::split(stream);
    let codec = Frames { room: ROOM.try_with(Arc::clone).ok(), taken: None, free: FIRST_FREE };
    let (buffer, written) = (Vec::new(), 0);
    let writer = Writer { stream: write, buffer, written, is_dirty: false, flush: false };
    (Reader(FramedRead::new(read, codec)), writer)
}

/// The stream behind these ends, for bytes that are no frames. Begins with those that were already
/// read.
pub(crate) fn unframed((Reader(reader), writer): Ends) -> TaskStream {
    let ahead = io::Cursor::new(reader.read_buffer().clone().freeze());
    Box::new(tokio::io::join(ahead.chain(reader.into_inner()), writer.stream))
}

/// Bytes that are copied at once between two streams.
const COPY: usize = 64 * 1024;

/// Copies bytes in both directions between two streams. Each direction ends on its own, so that a
/// half-closed connection works, and what was sent before one side closed its end arrives. If one
/// side takes nothing any more, both end: see [`impatient`].
pub(crate) async fn join(one: impl Duplex, other: impl Duplex) {
    let ((from_one, to_one), (from_other, to_other)) =
        (tokio::io::split(one), tokio::io::split(other));
    let _ = tokio::try_join!(pass(from_one, to_other), pass(from_other, to_one));
}

/// Like [`join`], but it all ends when the client closes its direction.
pub(crate) async fn join_until_left(client: impl Duplex, server: impl Duplex) {
    let (mut from_client, to_client) = tokio::io::split(client);
    let (from_server, to_server) = tokio::io::split(server);
    let left = async {
        let _ = pass(&mut from_client, to_server).await;
        // A server that refuses the rest of a request still gets its answer through.
        let _ = tokio::io::copy(&mut from_client, &mut tokio::io::sink()).await;
        Err::<(), io::Error>(io::ErrorKind::UnexpectedEof.into())
    };
    let _ = tokio::try_join!(left, pass(from_server, to_client));
}

/// Fails only if the receiver takes nothing.
async fn pass(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let copy = async {
        let mut buffer = Vec::with_capacity(COPY);
        while from.read_buf(&mut buffer).await? > 0 {
            to.write_all(&buffer).await?;
            // A compressed stream would keep the last bytes of a message until the next one.
            to.flush().await?;
            buffer.clear();
        }
        io::Result::Ok(())
    };
    let copied = copy.await;
    // After an error, the other side is told as well that no more will come.
    let _ = to.shutdown().await;
    match copied {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(error),
        _ => Ok(()),
    }
}

/// A stream that fails if the other side takes nothing for so long.
pub(crate) fn impatient(stream: impl Duplex + 'static, limit: Duration) -> TaskStream {
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(limit));
    Box::new(Box::pin(stream))
}

/// Sends one message on a stream that others use later.
pub(crate) async fn send_first(
    stream: &mut TaskStream,
    message: &impl Serialize,
) -> Result<(), StreamError> {
    let body = task::encode_control(message);
    stream.write_all(&prefix(body.len())).await?;
    stream.write_all(&body).await?;
    Ok(stream.flush().await?)
}

/// Why a task stream ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    /// The other side closed it, or is gone.
    #[error("the stream was closed")]
    Closed,
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The other side broke the protocol.
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
}

/// The memory that one peer may use for large frames that have not arrived completely.
pub(crate) trait FrameRoom: Send + Sync {
    /// Takes room for a frame; `None` if there is not enough.
    fn take(&self, bytes: u32) -> Option<OwnedSemaphorePermit>;
}

tokio::task_local! {
    static ROOM: Arc<dyn FrameRoom>;
}

/// Serves a stream that a peer has opened. All streams that `serve` splits use that peer's room.
pub(crate) fn within<F: Future>(
    room: Arc<dyn FrameRoom>,
    serve: F,
) -> impl Future<Output = F::Output> {
    ROOM.scope(room, serve)
}

/// Bytes of a frame that need no [`FrameRoom`]: of the first on a stream, which is usually a small
/// request, and of later ones, which may be data.
const FIRST_FREE: usize = 16 * 1024;
const FREE: usize = DATA_HEAD + DATA_MAX;

/// Cuts a stream into frames.
struct Frames {
    room: Option<Arc<dyn FrameRoom>>,
    /// The room of the frame that is arriving.
    taken: Option<OwnedSemaphorePermit>,
    /// The largest next frame that needs no room.
    free: usize,
}

impl Decoder for Frames {
    type Item = BytesMut;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<BytesMut>> {
        let Some(announced) = buffer.first_chunk().copied().map(u32::from_be_bytes) else {
            return Ok(None);
        };
        let len = announced as usize;
        if len > FRAME_MAX {
            let why = format!("a frame has {len} bytes, more than the {FRAME_MAX} allowed");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        if buffer.len() < PREFIX + len {
            if let Some(room) = &self.room
                && len > self.free
                && self.taken.is_none()
            {
                self.taken = Some(room.take(announced).ok_or(io::ErrorKind::QuotaExceeded)?);
            }
            buffer.reserve(PREFIX + len - buffer.len());
            return Ok(None);
        }
        bytes::Buf::advance(buffer, PREFIX);
        let frame = buffer.split_to(len);
        if len > FREE {
            // Otherwise the buffer keeps the memory of this frame for as long as the stream lasts.
            *buffer = BytesMut::from(&buffer[..]);
        }
        self.taken = None;
        self.free = FREE;
        Ok(Some(frame))
    }
}

/// The incoming direction.
pub(crate) struct Reader(FramedRead<ReadHalf<TaskStream>, Frames>);

impl Reader {
    /// The next frame. Cancel safe.
    pub(crate) async fn next<M: DeserializeOwned>(&mut self) -> Result<Frame<M>, StreamError> {
        let body = self.0.next().await.ok_or(StreamError::Closed)??;
        Ok(task::decode(body.freeze())?)
    }

    /// The next message, where no data may come.
    pub(crate) async fn message<M: DeserializeOwned>(&mut self) -> Result<M, StreamError> {
        match self.next().await? {
            Frame::Control(message) => Ok(message),
            Frame::Data { .. } => Err(ProtocolError("data instead of a message").into()),
        }
    }
}

/// The outgoing direction: one frame at a time, each written in one piece.
pub(crate) struct Writer {
    stream: WriteHalf<TaskStream>,
    buffer: Vec<u8>,
    written: usize,
    /// Whether bytes were written since the last flush, and whether to flush after the next.
    is_dirty: bool,
    flush: bool,
}

/// Room in the buffer before the bytes of a data frame.
pub(crate) const HEADROOM: usize = PREFIX + DATA_HEAD;

/// Bytes of the length before a frame.
const PREFIX: usize = 4;

/// Bytes of an output that are sent at once: with their head they fill four frames of the muxer.
pub(crate) const PIECE: usize = DATA_MAX - HEADROOM;

impl Writer {
    /// Whether the last frame was sent, so that the next can be put.
    pub(crate) fn is_idle(&self) -> bool {
        self.written == self.buffer.len() && !self.flush
    }

    /// Puts a frame into the buffer.
    pub(crate) fn put<M: Serialize>(&mut self, frame: &Frame<M>) {
        match frame {
            Frame::Control(message) => self.put_parts(&task::encode_control(message), &[]),
            Frame::Data { output, offset, bytes } => {
                self.put_parts(&task::data_head(*output, *offset), bytes);
            }
        }
        self.flush = true;
    }

    fn put_parts(&mut self, head: &[u8], body: &[u8]) {
        self.buffer.clear();
        self.buffer.extend_from_slice(&prefix(head.len() + body.len()));
        self.buffer.extend_from_slice(head);
        self.buffer.extend_from_slice(body);
        self.written = 0;
    }

    /// The buffer, to be filled from [`HEADROOM`] on, without copying the bytes again.
    pub(crate) fn take_buffer(&mut self) -> Vec<u8> {
        self.written = 0;
        std::mem::take(&mut self.buffer)
    }

    /// Puts the bytes that are in the buffer: of this output, or others. Each [`PIECE`] of them has
    /// its own [`HEADROOM`]. They are flushed with the next frame, or by [`Self::flush`].
    pub(crate) fn put_data(
        &mut self,
        output: Option<Output>,
        mut offset: u64,
        mut buffer: Vec<u8>,
    ) {
        for frame in buffer.chunks_mut(HEADROOM + PIECE) {
            let len = prefix(frame.len().saturating_sub(PREFIX));
            frame[..PREFIX].copy_from_slice(&len);
            frame[PREFIX..HEADROOM].copy_from_slice(&task::data_head(output, offset));
            offset += PIECE as u64;
        }
        self.buffer = buffer;
        self.written = 0;
    }

    /// Flushes what was written before, unless that was done.
    pub(crate) fn flush(&mut self) {
        self.flush = self.is_dirty;
    }

    /// Sends what was put. Cancel safe.
    pub(crate) async fn send(&mut self) -> Result<(), StreamError> {
        while self.written < self.buffer.len() {
            match self.stream.write(&self.buffer[self.written..]).await? {
                0 => return Err(StreamError::Closed),
                len => self.written += len,
            }
            self.is_dirty = true;
        }
        if self.flush {
            self.stream.flush().await?;
            (self.is_dirty, self.flush) = (false, false);
        }
        Ok(())
    }

    /// Sends one message.
    pub(crate) async fn message(&mut self, message: &impl Serialize) -> Result<(), StreamError> {
        self.put(&Frame::Control(message));
        self.send().await
    }

    /// Tells the other side that nothing more will come.
    pub(crate) async fn close(mut self) {
        // The other side may be gone already.
        let _ = self.stream.shutdown().await;
    }
}

/// A frame with its length, as [`Reader`] expects it.
pub(crate) fn framed<M: Serialize>(frame: &Frame<M>) -> Bytes {
    let (head, body) = match frame {
        Frame::Control(message) => (task::encode_control(message), Bytes::new()),
        Frame::Data { output, offset, bytes } => {
            (Bytes::copy_from_slice(&task::data_head(*output, *offset)), bytes.clone())
        }
    };
    [&prefix(head.len() + body.len())[..], &head, &body].concat().into()
}

/// The length before a frame. No frame is longer than [`FRAME_MAX`].
fn prefix(len: usize) -> [u8; PREFIX] {
    u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;

    use tokio::net::UnixStream;

    use super::*;

    /// Before the fix, a key pressed after the end of a command cut off the rest of its output.
    #[tokio::test]
    async fn output_arrives_although_input_is_not_wanted_any_more() {
        let (mut user, one) = UnixStream::pair().unwrap();
        let (other, command) = std::os::unix::net::UnixStream::pair().unwrap();
        other.set_nonblocking(true).unwrap();
        let joined = tokio::spawn(join(one, UnixStream::from_std(other).unwrap()));
        command.shutdown(Shutdown::Read).unwrap();
        user.write_all(b"key").await.unwrap();
        // The end of that direction.
        let mut output = Vec::new();
        command.set_nonblocking(true).unwrap();
        let mut command = UnixStream::from_std(command).unwrap();
        command.write_all(b"rest").await.unwrap();
        drop(command);
        user.read_to_end(&mut output).await.unwrap();
        assert_eq!(output, b"rest");
        drop(user);
        joined.await.unwrap();
    }
}
