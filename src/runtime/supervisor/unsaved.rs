//! The supervisor's queue of output that could not be written to a full disk, for the daemon.
//!
//! Readers get it from the daemon. While a reader is attached, the task waits for it, as with a
//! pipe. Otherwise the task continues, and unread bytes count as lost, as the file already says.

use std::collections::VecDeque;

use serde_bytes::ByteBuf;

use super::control::Control;
use crate::model::stream::Output;
use crate::runtime::protocol::ToDaemon;
use crate::runtime::storage::unsaved::Pieces;

/// Most bytes queued here. The daemon may have as many more that were not read yet.
const WINDOW: usize = 256 * 1024;

/// Bytes in one message. Must fit into the limit of unsent bytes.
const PIECE: usize = 32 * 1024;

/// The unsaved part of one output.
pub(super) struct Unsaved {
    output: Output,
    waiting: Pieces,
    /// End offsets and lengths of pieces that were sent to the daemon and not read yet.
    sent: VecDeque<(u64, usize)>,
    /// Whether the daemon has reported that no reader is attached.
    unread: bool,
}

impl Unsaved {
    pub(super) fn new(output: Output) -> Self {
        Self { output, waiting: Pieces::default(), sent: VecDeque::new(), unread: false }
    }

    pub(super) fn push(&mut self, offset: u64, bytes: &[u8]) {
        for (offset, piece) in (offset..).step_by(PIECE).zip(bytes.chunks(PIECE)) {
            self.waiting.push(offset, piece.to_vec());
        }
    }

    /// Whether the task has to wait for a reader.
    pub(super) fn is_full(&self) -> bool {
        self.waiting.bytes >= WINDOW
    }

    /// The offset of the first byte that was not sent.
    pub(super) fn first(&self) -> Option<u64> {
        self.waiting.first()
    }

    /// Sends as much as there is room for. Without a reader, drops bytes when there are too many.
    pub(super) fn send(&mut self, control: &mut Control) {
        if control.is_lost() {
            // The next daemon does not have these pieces.
            self.sent.clear();
        }
        while control.is_idle()
            && !control.is_lost()
            && self.sent.iter().map(|(_, len)| len).sum::<usize>() < WINDOW
            && let Some((offset, bytes)) = self.waiting.pop()
        {
            self.sent.push_back((offset + bytes.len() as u64, bytes.len()));
            control.send(&self.message(offset, bytes));
        }
        while (control.is_lost() || self.unread) && self.is_full() {
            self.waiting.pop();
        }
    }

    /// Sends everything after the task has ended.
    pub(super) fn finish(&mut self, control: &mut Control) {
        while let Some((offset, bytes)) = self.waiting.pop() {
            control.send_last(&self.message(offset, bytes));
        }
    }

    fn message(&self, offset: u64, bytes: Vec<u8>) -> ToDaemon {
        ToDaemon::Unsaved { output: self.output, offset, bytes: ByteBuf::from(bytes) }
    }

    /// A reader has read up to this offset.
    pub(super) fn read(&mut self, upto: u64) {
        self.unread = false;
        while self.sent.front().is_some_and(|(end, _)| *end <= upto) {
            self.sent.pop_front();
        }
    }

    /// No reader is attached.
    pub(super) fn unread(&mut self) {
        self.unread = true;
    }
}
