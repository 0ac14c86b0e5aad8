//! The home's end of a task stream: sans-IO, one for each job.
//!
//! The caller opens streams when the job machine asks for them, reports each with
//! [`HomeStream::connected`], writes what [`HomeStream::next_frame`] returns, and passes what
//! arrives to [`HomeStream::receive`]. A job has one stream at a time. What survives a lost stream
//! is here: how much output has arrived, the piece that the user has not taken yet, the input that
//! the task has not taken, and a stop that may be lost.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Input;
use super::input::{InputWindow, Limits};
use crate::model::gang::Rendezvous;
use crate::model::id::Attempt;
use crate::model::stream::{Frame, Offer, Offsets, Output, ProtocolError, ToExecutor, ToHome};
use crate::model::task::{Outcome, TaskId};
use crate::model::text::printable;
use crate::model::time::Instant;

/// Most characters of what an executor says about itself.
const TEXT_MAX: usize = 200;

/// Why a task is lost whose job has run before, on a node that has forgotten that.
const INPUT_IS_GONE: &str = "an earlier attempt has read its input";

/// What a new stream is for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum First {
    /// To resume the task.
    Attach {
        /// See [`Replica::epoch`](crate::model::replica::Replica::epoch).
        epoch: u64,
        /// See [`TaskHome::secret`](crate::model::replica::TaskHome::secret).
        secret: u64,
    },
    /// To present a grant.
    Open(Box<Offer>),
}

/// A piece of a task's output.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Piece {
    /// Bytes.
    Data(Output, Bytes),
    /// The executor does not keep the bytes between these offsets.
    Gap(Output, u64, u64),
    /// The bytes between these offsets are damaged on the executor's disk.
    Damaged(Output, u64, u64),
    /// What follows is the output of this attempt, from its first byte on. Not sent for the first
    /// attempt.
    Start(Attempt),
}

impl Piece {
    /// What [`ToHome::Gap`] says.
    pub(crate) fn missing(output: Output, from: u64, to: u64, damaged: bool) -> Self {
        if damaged { Self::Damaged(output, from, to) } else { Self::Gap(output, from, to) }
    }
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HomeStream {
    /// The attempt of the latest stream.
    task: Option<TaskId>,
    is_open: bool,
    /// Messages to send on the open stream.
    queue: VecDeque<ToExecutor>,
    /// A stop that was ordered. It is repeated on every new stream: the last may have lost it.
    stop: Option<bool>,
    /// Whether a user wants the output.
    follow: bool,
    /// How much output has arrived. A lost stream is resumed from here.
    received: Offsets,
    /// Output that the user has not taken, at most two pieces. Nothing more is received until they
    /// have.
    pieces: VecDeque<Piece>,
    /// Input that the task has not taken. The caller adds what the user sends.
    pub input: InputWindow,
    /// The next byte of input to send, once the executor has said where to begin.
    cursor: Option<u64>,
    /// How much input the latest attempt has taken, on any of its streams.
    taken_by_attempt: u64,
    is_input_ended: bool,
    /// Whether the task is stopped because an earlier attempt has read its input.
    lacks_input: bool,
    is_acknowledged: bool,
}

impl HomeStream {
    /// A job without a stream. `follow`: whether a user watches it.
    pub fn new(limits: Limits, follow: bool) -> Self {
        Self {
            task: None,
            is_open: false,
            queue: VecDeque::new(),
            stop: None,
            follow,
            received: Offsets::default(),
            pieces: VecDeque::new(),
            input: InputWindow::new(limits),
            cursor: None,
            taken_by_attempt: 0,
            is_input_ended: false,
            lacks_input: false,
            is_acknowledged: false,
        }
    }

    /// A stream for this attempt is open. True if it takes the place of any other; false if the
    /// caller has to close it: streams open in any order, and this one may come too late.
    #[must_use]
    pub fn connected(&mut self, task: TaskId, first: First) -> bool {
        let is_wanted = match (self.task, &first) {
            (None, _) => true,
            // If the open one is dead, its end will ask for another.
            (Some(current), First::Attach { .. }) if self.is_open => task > current,
            (Some(latest), _) => task >= latest,
        };
        if !is_wanted || self.is_acknowledged {
            return false;
        }
        if self.task.replace(task) != Some(task) {
            self.received = Offsets::default();
            self.taken_by_attempt = 0;
        }
        self.is_open = true;
        self.is_input_ended = false;
        self.queue.clear();
        let (cursor, first) = match first {
            First::Attach { epoch, secret } => {
                let follow = self.follow.then_some(self.received);
                (None, ToExecutor::Attach { task, follow, epoch, secret })
            }
            First::Open(offer) => {
                (Some(0), ToExecutor::Open(Offer { follow: self.follow, ..*offer }))
            }
        };
        self.cursor = cursor;
        self.queue.push_back(first);
        self.queue.extend(self.stop.map(|now| ToExecutor::Stop { now }));
        true
    }

    /// The next frame to send.
    pub fn next_frame(&mut self) -> Option<Frame<ToExecutor>> {
        if !self.is_open {
            return None;
        }
        if let Some(message) = self.queue.pop_front() {
            return Some(Frame::Control(message));
        }
        let offset = self.cursor?.max(self.taken_by_attempt);
        if let Some(bytes) = self.input.next(offset) {
            self.cursor = Some(offset + bytes.len() as u64);
            return Some(Frame::Data { output: None, offset, bytes });
        }
        // What an earlier attempt has read is gone. With the rest alone, or with no input, the
        // command could succeed with a wrong result.
        if offset < self.input.taken() && !self.lacks_input {
            self.lacks_input = true;
            self.stop(true);
            return self.next_frame();
        }
        let ends = self.input.ends_at(offset) && !self.is_input_ended;
        self.is_input_ended |= ends;
        ends.then_some(Frame::Control(ToExecutor::StdinEof))
    }

    /// A frame has arrived. Not to be called while a piece of output waits for the user. Answers
    /// what the job machine has to know.
    ///
    /// # Errors
    /// If the executor broke the protocol.
    pub fn receive(&mut self, frame: Frame<ToHome>) -> Result<Option<Input>, ProtocolError> {
        let Some(task) = self.task.filter(|_| self.is_open) else { return Ok(None) };
        let message = match frame {
            Frame::Data { output: Some(output), offset, bytes } => {
                let end = offset.checked_add(bytes.len() as u64);
                let end = end.ok_or(ProtocolError("output at a wrong offset"))?;
                self.pass(task, output, (offset, end), Piece::Data(output, bytes))?;
                return Ok(None);
            }
            Frame::Data { output: None, .. } => {
                return Err(ProtocolError("input from an executor"));
            }
            Frame::Control(message) => message,
        };
        Ok(Some(match message {
            ToHome::Accepted { since } => Input::Accepted { task, since },
            ToHome::Attached { since, stdin_taken, stdin_received } => {
                self.on_input_taken(stdin_taken);
                self.cursor = self.cursor.max(Some(stdin_received));
                Input::Attached { task, since }
            }
            ToHome::ConfirmHome { at, port, addresses } => {
                Input::ConfirmHome { task, at, rendezvous: Rendezvous { port, addresses } }
            }
            ToHome::Ended { mut outcome, at } => {
                if self.lacks_input {
                    outcome = Outcome::Lost { why: INPUT_IS_GONE.to_owned() };
                }
                // All output has arrived, unless the job goes to another node.
                self.follow &= outcome.node_problem().is_some();
                Input::Ended { task, outcome, at }
            }
            ToHome::Gap { output, from, to, damaged } if from <= to => {
                self.pass(task, output, (from, to), Piece::missing(output, from, to, damaged))?;
                return Ok(None);
            }
            ToHome::LastElement(last) => Input::LastElement { task, last },
            ToHome::Preparing { what } => {
                let what: String = what.chars().take(TEXT_MAX).collect();
                Input::Preparing(task, printable(&what))
            }
            ToHome::Refused(refusal) => {
                self.is_open = false;
                Input::Refused { task, refusal }
            }
            ToHome::Unknown => {
                self.is_open = false;
                Input::UnknownTask { task }
            }
            ToHome::StdinTaken(upto) => {
                self.on_input_taken(upto);
                return Ok(None);
            }
            ToHome::Accessed
            | ToHome::Changed
            | ToHome::Enough
            | ToHome::Figures(_)
            | ToHome::Sees(_)
            | ToHome::Files { .. }
            | ToHome::Gap { .. }
            | ToHome::NoAccess(_)
            | ToHome::Removed { .. }
            | ToHome::TailStart(_) => return Err(ProtocolError("an unexpected answer")),
        }))
    }

    fn on_input_taken(&mut self, upto: u64) {
        self.input.take(upto);
        self.taken_by_attempt = self.taken_by_attempt.max(upto);
    }

    fn pass(
        &mut self,
        task: TaskId,
        output: Output,
        (from, to): (u64, u64),
        piece: Piece,
    ) -> Result<(), ProtocolError> {
        if from != self.received.get(output) {
            return Err(ProtocolError("output at a wrong offset"));
        }
        if self.received == Offsets::default() && task.attempt > Attempt(1) {
            // The user may have output of an earlier attempt, and counts its bytes.
            self.pieces.push_back(Piece::Start(task.attempt));
        }
        *self.received.of(output) = to;
        self.pieces.push_back(piece);
        Ok(())
    }

    /// Whether a piece of output waits for the user.
    pub fn has_piece(&self) -> bool {
        !self.pieces.is_empty()
    }

    /// The next piece of output for the user.
    pub fn take_piece(&mut self) -> Option<Piece> {
        self.pieces.pop_front()
    }

    /// Whether more output can come for the user.
    pub fn is_following(&self) -> bool {
        self.follow || self.has_piece()
    }

    /// The open stream broke. Answers what the job machine has to know.
    pub fn lost(&mut self) -> Option<Input> {
        let was_open = std::mem::replace(&mut self.is_open, false);
        self.task.filter(|_| was_open).map(|task| Input::StreamLost { task })
    }

    /// Whether there is a stream.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// The task is to be ended; `now`: without a grace period.
    pub fn stop(&mut self, now: bool) {
        self.stop = Some(now || self.stop == Some(true));
        let stop = ToExecutor::Stop { now };
        if self.is_open && !self.queue.contains(&stop) {
            self.queue.push_back(stop);
        }
    }

    /// The task must not start any more: closes its stream, and its node gives the GPUs back.
    pub fn abandon(&mut self, task: TaskId) {
        self.is_open &= self.task != Some(task);
    }

    /// This home was still responsible for the task after `at`, by the executor's clock. The tasks
    /// of its job can meet at `rendezvous`.
    pub fn confirm(&mut self, task: TaskId, at: Instant, rendezvous: Rendezvous) {
        if self.is_open && self.task == Some(task) {
            let Rendezvous { port, addresses } = rendezvous;
            self.queue.retain(|it| !matches!(it, ToExecutor::HomeConfirmed { .. }));
            self.queue.push_back(ToExecutor::HomeConfirmed { at, port, addresses });
        }
    }

    /// The outcome is recorded: the executor may forget the task.
    pub fn acknowledge(&mut self) {
        (self.is_acknowledged, self.follow) = (true, false);
        if self.is_open {
            self.queue.push_back(ToExecutor::Acknowledge);
        }
    }

    /// Whether the outcome is recorded. No orders follow.
    pub fn is_acknowledged(&self) -> bool {
        self.is_acknowledged
    }

    /// Whether nothing is left to do. Without a stream the executor keeps the outcome and asks
    /// later whether the home has it.
    pub fn is_over(&self) -> bool {
        self.is_acknowledged && (!self.is_open || self.queue.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::JobId;
    use crate::model::stream::testing::offer;

    const ATTACH: First = First::Attach { epoch: 0, secret: 0 };
    const LIMITS: Limits = Limits { frame: 2, window: 4 };

    fn task(attempt: u64) -> TaskId {
        TaskId { job: JobId::from_bits(7), attempt: Attempt(attempt), rank: 0 }
    }

    fn open() -> First {
        First::Open(Box::new(offer()))
    }

    fn data(offset: u64, bytes: &'static [u8]) -> Frame<ToHome> {
        Frame::Data { output: Some(Output::Stdout), offset, bytes: Bytes::from_static(bytes) }
    }

    fn attached(stdin_received: u64) -> Frame<ToHome> {
        let since = crate::model::time::WallTime(0);
        Frame::Control(ToHome::Attached { since, stdin_taken: 0, stdin_received })
    }

    /// After a partition a job may be attached to twice and sent elsewhere before the answers. The
    /// late stream was taken for the current one, and the new one was dropped.
    #[test]
    fn a_late_stream_does_not_replace_that_of_a_later_attempt() {
        let mut home = HomeStream::new(LIMITS, false);
        assert!(home.connected(task(1), ATTACH));
        assert!(!home.connected(task(1), ATTACH), "there is one");
        assert!(home.connected(task(2), open()));
        assert!(!home.connected(task(1), ATTACH));
        home.stop(true);
        assert!(matches!(home.next_frame(), Some(Frame::Control(ToExecutor::Open(_)))));
        assert_eq!(home.next_frame(), Some(Frame::Control(ToExecutor::Stop { now: true })));
        // The next stream may be needed because this one was dead.
        assert!(home.lost().is_some() && home.lost().is_none());
        assert!(!home.connected(task(1), ATTACH));
        assert!(home.connected(task(2), ATTACH));
        assert!(matches!(home.next_frame(), Some(Frame::Control(ToExecutor::Attach { .. }))));
        assert_eq!(home.next_frame(), Some(Frame::Control(ToExecutor::Stop { now: true })));
    }

    #[test]
    fn a_lost_stream_is_resumed_exactly() {
        let mut home = HomeStream::new(LIMITS, true);
        assert!(home.connected(task(1), ATTACH));
        home.next_frame();
        home.receive(data(0, b"abc")).unwrap();
        assert!(home.has_piece());
        home.lost();
        // The piece that the user has not taken yet is not lost with the stream.
        assert_eq!(home.take_piece(), Some(Piece::Data(Output::Stdout, "abc".into())));
        assert!(home.connected(task(1), ATTACH));
        let follow = Some(Offsets { stdout: 3, stderr: 0 });
        let attach = ToExecutor::Attach { task: task(1), follow, epoch: 0, secret: 0 };
        assert_eq!(home.next_frame(), Some(Frame::Control(attach)));
        assert!(home.receive(data(2, b"c")).is_err() && home.receive(data(4, b"e")).is_err());
    }

    /// Its node could not install what the command needs, and said why. The user continued to count
    /// from there, and missed as many bytes when they had to attach again.
    #[test]
    fn the_user_hears_that_another_attempt_begins_with_its_own_first_byte() {
        let mut home = HomeStream::new(LIMITS, true);
        assert!(home.connected(task(1), ATTACH));
        home.receive(data(0, b"no uv")).unwrap();
        // They take it after the job has gone to another node.
        assert!(home.connected(task(2), open()));
        assert_eq!(home.take_piece(), Some(Piece::Data(Output::Stdout, "no uv".into())));
        assert_eq!(home.take_piece(), None);
        for (offset, bytes) in [(0, b"1"), (1, b"2")] {
            home.receive(data(offset, bytes)).unwrap();
        }
        let pieces: Vec<Piece> = std::iter::from_fn(|| home.take_piece()).collect();
        let [one, two] = ["1", "2"].map(|bytes| Piece::Data(Output::Stdout, bytes.into()));
        assert_eq!(pieces, [Piece::Start(Attempt(2)), one, two]);
    }

    #[test]
    fn a_later_attempt_is_lost_if_an_earlier_one_has_read_its_input() {
        let mut home = HomeStream::new(LIMITS, true);
        home.input.push(b"yes\n");
        home.input.take(4);
        assert!(home.connected(task(2), open()));
        home.next_frame();
        assert_eq!(home.next_frame(), Some(Frame::Control(ToExecutor::Stop { now: true })));
        assert_eq!(home.next_frame(), None);

        let at = crate::model::time::WallTime(0);
        let success = ToHome::Ended { outcome: Outcome::Exited { code: 0 }, at };
        let outcome = Outcome::Lost { why: INPUT_IS_GONE.to_owned() };
        let told = home.receive(Frame::Control(success)).unwrap();
        assert_eq!(told, Some(Input::Ended { task: task(2), outcome, at }));
    }

    #[test]
    fn input_that_a_former_home_has_sent_to_the_same_attempt_is_not_missing() {
        let mut home = HomeStream::new(LIMITS, true);
        assert!(home.connected(task(1), ATTACH));
        home.next_frame();
        home.receive(attached(0)).unwrap();
        home.receive(Frame::Control(ToHome::StdinTaken(4))).unwrap();
        home.input.push(b"abcdef");

        let rest = Frame::Data { output: None, offset: 4, bytes: Bytes::from_static(b"ef") };
        assert_eq!(home.next_frame(), Some(rest));
    }

    #[test]
    fn input_begins_where_the_executor_says_and_waits_for_credit() {
        let mut home = HomeStream::new(LIMITS, true);
        home.input.push(b"abcdef");
        home.input.end();
        assert!(home.connected(task(1), ATTACH));
        home.next_frame();
        assert_eq!(home.next_frame(), None, "the offset is not known");
        home.receive(attached(1)).unwrap();
        let mut sent = Vec::new();
        let mut send = |home: &mut HomeStream| {
            while let Some(Frame::Data { bytes, .. }) = home.next_frame() {
                sent.extend_from_slice(&bytes);
            }
            sent.clone()
        };
        assert_eq!(send(&mut home), b"bcd");
        home.receive(Frame::Control(ToHome::StdinTaken(3))).unwrap();
        assert_eq!(send(&mut home), b"bcdef");
        assert!(home.is_input_ended);
    }
}
