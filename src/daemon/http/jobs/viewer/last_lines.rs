//! Collects the last lines of a task, so that each progress bar reaches the reader only once.

use bytes::Bytes;

use crate::core::jobs::stream::Piece;
use crate::model::order::Order as _;
use crate::model::redraws::Redraws;
use crate::model::stream::{DATA_MAX, Offsets, Output};

/// Most memory for the lines, and most output that is read for them, in bytes. A task may write
/// faster than its output is read. What follows after a limit is passed on unchanged.
const SIZE_MAX: usize = 4 << 20;
const READ_MAX: u64 = 80 << 20;

/// The last lines of both outputs.
pub(super) struct LastLines {
    outputs: [Redraws; 2],
    read: Offsets,
}

impl LastLines {
    /// `continues` says for each output whether the reader has everything before these lines.
    pub(super) fn new(continues: [bool; 2]) -> Self {
        Self { outputs: continues.map(Redraws::new), read: Offsets::default() }
    }

    pub(super) fn push(&mut self, output: Output, bytes: &[u8]) {
        *self.read.of(output) += bytes.len() as u64;
        self.outputs[output as usize].push(self.read.stdout + self.read.stderr, bytes);
    }

    pub(super) fn is_full(&self) -> bool {
        self.outputs.iter().map(Redraws::size).sum::<usize>() > SIZE_MAX
            || self.read.stdout + self.read.stderr > READ_MAX
    }

    /// Returns the lines in the order in which they were last written, and whether their length
    /// differs from that of the output.
    pub(super) fn finish(self, more_follows: bool) -> (Vec<Piece>, bool) {
        let mut lines = Vec::new();
        let mut sent = Offsets::default();
        for (output, redraws) in Output::ALL.into_iter().zip(self.outputs) {
            let mut latest = 0;
            for (written, line) in redraws.finish(more_follows) {
                // A line never comes before the line above it.
                latest = written.max(latest);
                *sent.of(output) += line.len() as u64;
                lines.push((latest, output, line));
            }
        }
        lines.order_by_key(|(written, ..)| *written);
        let mut pieces = Vec::new();
        for run in lines.chunk_by(|a, b| a.1 == b.1) {
            let bytes: Vec<u8> = run.iter().flat_map(|(.., line)| line).copied().collect();
            let parts = bytes.chunks(DATA_MAX).map(Bytes::copy_from_slice);
            pieces.extend(parts.map(|part| Piece::Data(run[0].1, part)));
        }
        (pieces, sent != self.read)
    }
}
