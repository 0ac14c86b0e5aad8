//! The daemon's copy, in memory, of the latest output that could not be written to a full disk.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::output::Chunk;
use crate::model::stream::Output;

/// Bytes kept of each output: what a supervisor sends before a reader has read it, and the same
/// again for a reader that has lost its connection.
const KEPT_MAX: usize = 1024 * 1024;

/// Pieces of one output, with their offsets.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    queue: VecDeque<(u64, Vec<u8>)>,
    /// All of their bytes. There may be a piece for each byte.
    pub(crate) bytes: usize,
}

impl Pieces {
    pub(crate) fn push(&mut self, offset: u64, piece: Vec<u8>) {
        self.bytes += piece.len();
        self.queue.push_back((offset, piece));
    }

    /// Removes the first one.
    pub(crate) fn pop(&mut self) -> Option<(u64, Vec<u8>)> {
        let first = self.queue.pop_front()?;
        self.bytes -= first.1.len();
        Some(first)
    }

    /// The offset of the first one.
    pub(crate) fn first(&self) -> Option<u64> {
        self.queue.front().map(|(offset, _)| *offset)
    }
}

/// The unsaved output of one task.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unsaved {
    pieces: Arc<Mutex<[Pieces; 2]>>,
    readers: watch::Sender<usize>,
}

/// A reader of both outputs, until this is dropped.
#[derive(Debug)]
pub(crate) struct Reading(Unsaved);

impl Unsaved {
    /// Adds a reader. If output cannot be written, the task waits for its readers.
    pub(crate) fn read_on(&self) -> Reading {
        self.readers.send_modify(|readers| *readers += 1);
        Reading(self.clone())
    }

    /// Reads one output at an offset. [`Chunk::Empty`] if nothing is kept from there on.
    pub(crate) fn read(&self, output: Output, offset: u64, buffer: &mut [u8]) -> Chunk {
        let pieces = self.pieces.lock();
        let mut later = pieces[output as usize]
            .queue
            .iter()
            .skip_while(|(from, bytes)| from + bytes.len() as u64 <= offset);
        let Some((from, bytes)) = later.next() else { return Chunk::Empty };
        let Some(at) = offset.checked_sub(*from) else { return Chunk::Gap(*from) };
        let bytes = &bytes[usize::try_from(at).unwrap_or(usize::MAX)..];
        let len = bytes.len().min(buffer.len());
        buffer[..len].copy_from_slice(&bytes[..len]);
        Chunk::Data(len)
    }

    pub(crate) fn push(&self, output: Output, offset: u64, bytes: Vec<u8>) {
        let pieces = &mut self.pieces.lock()[output as usize];
        pieces.push(offset, bytes);
        while pieces.bytes > KEPT_MAX {
            pieces.pop();
        }
    }

    /// The number of readers, with updates.
    pub(crate) fn readers(&self) -> watch::Receiver<usize> {
        self.readers.subscribe()
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.readers.send_modify(|readers| *readers -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_finds_the_pieces_that_are_kept_and_the_gaps_between_them() {
        let unsaved = Unsaved::default();
        unsaved.push(Output::Stdout, 10, b"abc".to_vec());
        unsaved.push(Output::Stdout, 20, b"def".to_vec());
        let read = |offset| {
            let mut buffer = [0; 2];
            (unsaved.read(Output::Stdout, offset, &mut buffer), buffer)
        };
        assert_eq!(read(0).0, Chunk::Gap(10));
        assert_eq!(read(10), (Chunk::Data(2), *b"ab"));
        assert_eq!(read(12), (Chunk::Data(1), *b"c\0"));
        assert_eq!(read(13).0, Chunk::Gap(20));
        assert_eq!(read(23).0, Chunk::Empty);
        assert_eq!(unsaved.read(Output::Stderr, 0, &mut [0; 2]), Chunk::Empty);
        unsaved.push(Output::Stdout, 30, vec![1; KEPT_MAX]);
        assert_eq!(read(10).0, Chunk::Gap(30));
    }
}
