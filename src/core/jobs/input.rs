//! The input of a task on its way there: a window of what was read and the task has not taken yet.
//!
//! The window is used twice on the way: by `gpuvine run` towards its daemon, and by the home
//! towards the executor. Both can send again what a lost connection took with it.

use bytes::{Buf as _, Bytes, BytesMut};

/// How much input is sent at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Limits {
    /// Bytes in one frame.
    pub frame: usize,
    /// Bytes in flight.
    pub window: u64,
}

/// Input that the task has not taken yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InputWindow {
    limits: Limits,
    /// The bytes after `taken`.
    pending: BytesMut,
    taken: u64,
    /// What was reported as taken. After a restart of this side it can exceed what was read.
    credit: u64,
    ended: bool,
}

impl InputWindow {
    /// Input that has not begun.
    pub fn new(limits: Limits) -> Self {
        Self { limits, pending: BytesMut::new(), taken: 0, credit: 0, ended: false }
    }

    /// The user reconnected after a restart of this daemon and sends input from this offset on.
    /// False if the input has ended meanwhile.
    #[must_use]
    pub fn resume(&mut self, from: u64) -> bool {
        let is_awaited = !self.ended && self.read() == 0;
        if is_awaited {
            self.taken = from;
        }
        is_awaited
    }

    /// The user has connected anew, and sends input from this offset on. The task may have more.
    #[doc(hidden)]
    pub fn restart(&mut self, from: u64) {
        self.pending.clear();
        (self.taken, self.ended) = (from, false);
    }

    /// How much was read.
    fn read(&self) -> u64 {
        self.taken + self.pending.len() as u64
    }

    /// How much the task has taken, as far as known.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// Whether the input has ended and all of it was taken.
    pub fn is_over(&self) -> bool {
        self.ends_at(self.taken)
    }

    /// Whether the input ends at `cursor`. After a restart the executor can have more than was read
    /// here.
    pub fn ends_at(&self, cursor: u64) -> bool {
        self.ended && cursor >= self.read()
    }

    /// Whether there is room for more.
    pub fn wants_more(&self) -> bool {
        !self.ended && (self.pending.len() as u64) < self.limits.window
    }

    /// Adds input.
    pub fn push(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
        self.drop_taken();
    }

    /// There is no more input.
    pub fn end(&mut self) {
        self.ended = true;
    }

    /// The task has taken everything before `upto`.
    pub fn take(&mut self, upto: u64) {
        self.credit = self.credit.max(upto);
        self.drop_taken();
    }

    fn drop_taken(&mut self) {
        let upto = self.credit.min(self.read()).max(self.taken);
        // No more than there is in memory.
        self.pending.advance((upto - self.taken) as usize);
        self.taken = upto;
    }

    /// The next bytes to send from `cursor` on: at most one frame, and within the window.
    pub fn next(&self, cursor: u64) -> Option<Bytes> {
        // A cursor before `taken` cannot happen with an honest peer: it has received what it took.
        let in_flight = cursor.checked_sub(self.taken)?;
        let room = self.limits.window.saturating_sub(in_flight).min(self.limits.frame as u64);
        let rest = self.pending.get(usize::try_from(in_flight).ok()?..)?;
        let next = &rest[..rest.len().min(room as usize)];
        (!next.is_empty()).then(|| Bytes::copy_from_slice(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { frame: 64 * 1024, window: 256 * 1024 };

    fn input(pieces: &[&'static [u8]]) -> InputWindow {
        let mut input = InputWindow::new(LIMITS);
        pieces.iter().for_each(|piece| input.push(piece));
        input
    }

    #[test]
    fn input_that_was_not_taken_is_sent_again_from_any_offset() {
        let mut input = input(&[b"abcd", b"efg"]);
        assert_eq!(input.next(0).unwrap(), "abcdefg");
        assert_eq!(input.next(2).unwrap(), "cdefg");
        input.take(5);
        assert_eq!(input.taken(), 5);
        assert_eq!(input.next(5).unwrap(), "fg");
        assert_eq!(input.next(7), None);
        input.end();
        assert!(!input.is_over() && input.ends_at(7));
        assert_eq!(input.next(4), None);
        // More than was sent cannot have been taken.
        input.take(100);
        assert!(input.taken() == 7 && input.is_over());
    }

    /// The daemon between a user and an executor was restarted: the executor has more than the user
    /// knows.
    #[test]
    fn input_continues_where_its_user_reconnects() {
        let mut input = InputWindow::new(LIMITS);
        input.take(5);
        assert!(input.resume(2));
        input.push(b"cdefgh");
        assert_eq!((input.taken(), input.next(6).unwrap()), (5, "gh".into()));
        // There is only one user.
        assert!(!input.resume(0));
    }

    #[test]
    fn no_more_than_the_window_is_read_ahead() {
        let mut input = InputWindow::new(LIMITS);
        input.push(&vec![0; LIMITS.window as usize]);
        assert!(!input.wants_more());
        input.take(1);
        assert!(input.wants_more());
        input.push(b"x");
        assert_eq!(input.next(LIMITS.window).unwrap(), "x");
    }

    /// Before the fix, an API client that sent its input in pieces of 256 KiB was cut off again and
    /// again.
    #[test]
    fn large_pieces_are_sent_in_frames_and_within_the_window() {
        let bytes: Vec<u8> = (0..251).cycle().take(LIMITS.window as usize + 1000).collect();
        let mut input = input(&[b"x"]);
        input.push(&bytes);
        let (mut cursor, mut sent) = (0, Vec::new());
        for taken in [0, 1, 77_000, 1 + bytes.len() as u64] {
            input.take(taken);
            while let Some(piece) = input.next(cursor) {
                assert!((1..=LIMITS.frame).contains(&piece.len()));
                cursor += piece.len() as u64;
                assert!(cursor - taken <= LIMITS.window);
                sent.extend_from_slice(&piece);
            }
        }
        assert!(sent[0] == b'x' && sent[1..] == bytes);
    }
}
