//! The attached stream: input and output of a job between `gpuvine run` or `logs` and the daemon.
//!
//! It follows an HTTP upgrade to [`UPGRADE`]. A frame is one byte for its kind, a big-endian `u32`
//! length, and the content. Flow control is that of the socket.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_util::codec::{Decoder, FramedRead};

use super::{ElementsWithOutput, JobView};
use crate::core::jobs::stream::Piece;
use crate::model::stream::{Offsets, Output};

/// Protocol name in the `Upgrade` header.
pub const UPGRADE: &str = "gpuvine-attach/1";

/// Largest content of a frame in bytes.
pub const FRAME_MAX: usize = 256 * 1024;

/// Length of a frame's header in bytes.
const HEAD: usize = 5;

/// Size of the read buffer: holds a typical frame of output.
const READ_AHEAD: usize = HEAD + 64 * 1024;

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// To the user: the job has ended, and all its output was sent.
    Ended(Box<JobView>),
    /// To the user: these bytes of the output were discarded by the node, or are damaged.
    Gap(Gap),
    /// To the user: the job has changed.
    Job(Box<JobView>),
    /// To the user: bytes of standard error.
    Stderr(Bytes),
    /// To the daemon: bytes of standard input.
    Stdin(Bytes),
    /// To the daemon: end of standard input.
    StdinEof,
    /// To the user: how many bytes of input the task has read. `None`: it accepts no more.
    StdinTaken(Option<u64>),
    /// To the user: bytes of standard output.
    Stdout(Bytes),
    /// To the user: the output that follows starts here. Only its last lines were asked for,
    /// redraws in those lines were left out, or the job was started again.
    OutputStart(Position),
    /// To the user: why the rest of the output is not available now.
    OutputUnavailable(String),
    /// To the user: elements of an array that have output now.
    Elements(ElementsWithOutput),
}

/// How far the output of a job was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    /// The attempt that has written it. The next one begins with its own first byte.
    pub attempt: u64,
    /// Offsets of the next bytes.
    #[serde(flatten)]
    pub next: Offsets,
}

impl Position {
    /// The first byte of an attempt.
    pub fn start_of(attempt: u64) -> Self {
        Self { attempt, next: Offsets::default() }
    }

    /// Moves behind a frame. Returns whether it is about output.
    pub fn advance(&mut self, frame: &Frame) -> bool {
        match frame {
            Frame::Stdout(bytes) => self.next.stdout += bytes.len() as u64,
            Frame::Stderr(bytes) => self.next.stderr += bytes.len() as u64,
            Frame::Gap(gap) => *self.next.of(gap.output) = gap.to,
            Frame::OutputStart(start) => *self = *start,
            _ => return false,
        }
        true
    }
}

impl Default for Position {
    fn default() -> Self {
        Self::start_of(1)
    }
}

/// A range of missing bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Which output.
    pub output: Output,
    /// Offset of the first missing byte.
    pub from: u64,
    /// Offset of the first byte after the gap.
    pub to: u64,
    /// Whether they are damaged on the node's disk. Otherwise the node has discarded them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
}

impl From<Piece> for Frame {
    fn from(piece: Piece) -> Self {
        match piece {
            Piece::Data(Output::Stdout, bytes) => Self::Stdout(bytes),
            Piece::Data(Output::Stderr, bytes) => Self::Stderr(bytes),
            Piece::Gap(output, from, to) => Self::Gap(Gap { output, from, to, damaged: false }),
            Piece::Damaged(output, from, to) => Self::Gap(Gap { output, from, to, damaged: true }),
            Piece::Start(attempt) => Self::OutputStart(Position::start_of(attempt.0)),
        }
    }
}

impl Frame {
    /// The header and the content.
    fn encode(&self) -> ([u8; HEAD], Bytes) {
        let json = |value: serde_json::Result<Vec<u8>>| Bytes::from(value.unwrap_or_default());
        let (kind, content) = match self {
            Self::Stdin(bytes) => (0, bytes.clone()),
            Self::StdinEof => (1, Bytes::new()),
            Self::Stdout(bytes) => (16, bytes.clone()),
            Self::Stderr(bytes) => (17, bytes.clone()),
            Self::Gap(gap) => (18, json(serde_json::to_vec(gap))),
            Self::Job(job) => (19, json(serde_json::to_vec(job))),
            Self::Ended(job) => (20, json(serde_json::to_vec(job))),
            Self::OutputUnavailable(why) => (21, json(serde_json::to_vec(why))),
            Self::StdinTaken(upto) => (22, json(serde_json::to_vec(upto))),
            Self::OutputStart(start) => (23, json(serde_json::to_vec(start))),
            Self::Elements(found) => (24, json(serde_json::to_vec(found))),
        };
        let mut head = [kind, 0, 0, 0, 0];
        // Never saturates: callers keep frames below FRAME_MAX.
        head[1..].copy_from_slice(&u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes());
        (head, content)
    }

    fn decode(kind: u8, content: Bytes) -> io::Result<Self> {
        Ok(match kind {
            0 => Self::Stdin(content),
            1 => Self::StdinEof,
            16 => Self::Stdout(content),
            17 => Self::Stderr(content),
            18 => Self::Gap(serde_json::from_slice(&content)?),
            19 => Self::Job(serde_json::from_slice(&content)?),
            20 => Self::Ended(serde_json::from_slice(&content)?),
            21 => Self::OutputUnavailable(serde_json::from_slice(&content)?),
            22 => Self::StdinTaken(serde_json::from_slice(&content)?),
            23 => Self::OutputStart(serde_json::from_slice(&content)?),
            24 => Self::Elements(serde_json::from_slice(&content)?),
            other => return Err(invalid(format!("unknown frame kind {other}"))),
        })
    }
}

/// Decoder for frames.
#[derive(Debug)]
pub struct Frames;

impl Decoder for Frames {
    type Item = Frame;
    type Error = io::Error;

    fn decode(&mut self, received: &mut BytesMut) -> io::Result<Option<Frame>> {
        let Some([kind, len @ ..]) = received.first_chunk::<HEAD>().copied() else {
            return Ok(None);
        };
        let len = u32::from_be_bytes(len) as usize;
        if len > FRAME_MAX {
            return Err(invalid(format!(
                "frame of {len} bytes is too long: the limit is {FRAME_MAX}"
            )));
        }
        if let Some(missing) = (HEAD + len).checked_sub(received.len()).filter(|len| *len > 0) {
            received.reserve(missing);
            return Ok(None);
        }
        received.advance(HEAD);
        Frame::decode(kind, received.split_to(len).freeze()).map(Some)
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Reads frames from a stream. Yields an error if a frame is invalid or cut off.
pub fn frames<S: AsyncRead>(stream: S) -> FramedRead<S, Frames> {
    FramedRead::with_capacity(stream, Frames, READ_AHEAD)
}

/// Writes a frame and flushes the stream.
///
/// # Errors
/// If the stream fails.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    let (head, content) = frame.encode();
    stream.write_all_buf(&mut head.chain(content)).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests;
