//! Simulated task streams. Both ends run the program's code; the simulator moves the frames.

use std::collections::VecDeque;

use gpuvine::core::executor::stream::ExecutorStream;
use gpuvine::core::jobs::input::Limits;
use gpuvine::model::id::JobId;
use gpuvine::model::replica::TaskHome;
use gpuvine::model::stream::{Frame, Offer, Output, ToExecutor, ToHome};
use gpuvine::model::task::TaskId;

/// Small, so that a few bytes need several frames and credit.
pub(crate) const INPUT: Limits = Limits { frame: 2, window: 4 };

/// Bytes of output in one frame.
pub(crate) const PIECE: u64 = 2;

/// The id of a stream. Ids are not reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId(pub(crate) u64);

/// What travels on a stream.
#[derive(Clone, Debug)]
pub(crate) enum Packet {
    /// Home to executor.
    Order(Frame<ToExecutor>),
    /// Executor to home.
    Answer(Frame<ToHome>),
    /// Home to executor: the home has closed the stream.
    Closed,
    /// Executor to home: the executor has closed the stream without an answer.
    Dropped,
}

/// One stream.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) task: TaskId,
    pub(crate) home: usize,
    pub(crate) node: usize,
    /// The connection; `None` if home and executor are the same machine.
    pub(crate) link: Option<LinkId>,
    /// Whether this end has not closed it.
    pub(crate) home_open: bool,
    pub(crate) node_open: bool,
    /// The executor's end, once the first message is answered.
    pub(crate) end: Option<ExecutorStream>,
    /// The home, as it has presented itself.
    pub(crate) speaks_as: Option<TaskHome>,
    /// Frames that arrived before that, beginning with the first message.
    pub(crate) early: Vec<Frame<ToExecutor>>,
    /// Frames that arrived at the home while the user was reading.
    pub(crate) waiting: VecDeque<Frame<ToHome>>,
}

impl Stream {
    /// The offer that the home presents on it, if any.
    pub(crate) fn offer(&self) -> Option<&Offer> {
        match self.early.first() {
            Some(Frame::Control(ToExecutor::Open(offer))) => Some(offer),
            _ => None,
        }
    }
}

/// Bytes of a job's output or input. Neighbours always differ.
pub(crate) fn content(job: JobId, output: Option<Output>, from: u64, len: u64) -> Vec<u8> {
    let start = job.bits().wrapping_mul(31) + output.map_or(0, |output| 7 + output as u64);
    (from..from + len).map(|at| start.wrapping_add(at * 13) as u8).collect()
}

/// The id of a connection. Ids are not reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkId(pub(crate) u64);
