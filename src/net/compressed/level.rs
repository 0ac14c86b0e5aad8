//! Chooses how hard to compress, from how long a stream has to wait for its line.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

/// The level of zstd for a line that takes fewer bytes in a second than this.
const LEVELS: [(f64, i32); 3] = [(5e6, 6), (30e6, 3), (150e6, 1)];
/// The level for a line that was not measured yet.
const FIRST: i32 = 3;
const OFF: i32 = 0;
/// A sample ends after more bytes than the buffers of a connection take, or after so much waiting.
const SAMPLE_BYTES: usize = 4 * 1024 * 1024;
const SAMPLE_WAIT: Duration = Duration::from_millis(100);
/// While compressing is the limit, one of so many samples is sent plain, to measure the line.
const PLAIN_EVERY: u32 = 16;

/// The level that the streams of one connection use.
#[derive(Clone, Debug)]
pub(in crate::net) struct Level(Arc<AtomicI32>);

impl Level {
    pub(in crate::net) fn new(is_loopback: bool) -> Self {
        Self(Arc::new(AtomicI32::new(if is_loopback { OFF } else { FIRST })))
    }
}

/// Measures one stream. A short one changes nothing: it only fills buffers.
#[derive(Debug)]
pub(super) struct Meter {
    level: Level,
    sample: Sample,
    waits_since: Option<Instant>,
    until_plain: u32,
}

#[derive(Debug, Default)]
struct Sample {
    bytes: usize,
    waited: Duration,
    compressed_for: Duration,
}

impl Meter {
    pub(super) fn new(level: Level) -> Self {
        Self { level, sample: Sample::default(), waits_since: None, until_plain: 0 }
    }

    /// Calls `compress` with the level, unless the line is fast enough without.
    pub(super) fn compress<T>(&mut self, compress: impl FnOnce(i32) -> Option<T>) -> Option<T> {
        let level = Some(self.level.0.load(Ordering::Relaxed)).filter(|it| *it != OFF)?;
        let began = Instant::now();
        let packed = compress(level);
        self.sample.compressed_for += began.elapsed();
        packed
    }

    /// Notes the result of a write to the line, and returns it.
    pub(super) fn count(&mut self, write: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let Poll::Ready(Ok(len)) = write else {
            self.waits_since.get_or_insert_with(Instant::now);
            return write;
        };
        self.sample.bytes += len;
        self.sample.waited += self.waits_since.take().map(|at| at.elapsed()).unwrap_or_default();
        if self.sample.bytes >= SAMPLE_BYTES || self.sample.waited >= SAMPLE_WAIT {
            let level = self.choose();
            self.level.0.store(level, Ordering::Relaxed);
        }
        write
    }

    fn choose(&mut self) -> i32 {
        let Sample { bytes, waited, compressed_for } = std::mem::take(&mut self.sample);
        if waited < compressed_for && bytes >= SAMPLE_BYTES {
            let is_due = self.until_plain == 0;
            self.until_plain = if is_due { PLAIN_EVERY } else { self.until_plain } - 1;
            return if is_due { OFF } else { 1 };
        }
        let rate = bytes as f64 / (waited + compressed_for).as_secs_f64();
        LEVELS.iter().find(|(below, _)| rate < *below).map_or(OFF, |(_, level)| *level)
    }
}
