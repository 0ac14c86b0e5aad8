//! The executor's end of a task stream: sans-IO, one for each stream about a task that is known.
//!
//! The caller writes what [`ExecutorStream::next`] returns, reads output where it says, and passes
//! what arrives to [`ExecutorStream::receive`]. A stream owns no task: if it breaks, the next one
//! continues at the offsets that the home names.

use bytes::Bytes;

use crate::model::contact::ContactLimit;
use crate::model::gang::Rendezvous;
use crate::model::stream::{Frame, Offsets, Output, Progress, ProtocolError, ToExecutor, ToHome};
use crate::model::time::{Duration, Instant};

/// What a stream does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Send this.
    Send(ToHome),
    /// Read this output from this offset, and report it with [`ExecutorStream::sent`] or
    /// [`ExecutorStream::gap`].
    Read(Output, u64),
    /// Wait until the task makes progress or a frame arrives.
    Wait,
    /// Everything was sent: close the stream.
    Close,
}

/// What a home wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// The outcome is recorded.
    Acknowledge,
    /// The home was still responsible for the task at this time, by the clock of this machine.
    HomeConfirmed(Instant),
    /// Input for the task, from this offset.
    Input(u64, Bytes),
    /// The input has ended.
    InputEnd,
    /// End the task.
    Stop {
        /// Without a grace period.
        now: bool,
    },
}

/// When to ask a home whether it still is the home. One for each stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Questions {
    every: Duration,
    next: Instant,
    rendezvous: Rendezvous,
}

impl Questions {
    /// The first question is due at once.
    pub fn new(limit: ContactLimit) -> Self {
        Self { every: limit.ask_every(), next: Instant::ZERO, rendezvous: Rendezvous::default() }
    }

    /// Tells the home where the tasks of the job can meet, as far as this node knows.
    #[must_use]
    pub fn with_rendezvous(self, rendezvous: Rendezvous) -> Self {
        Self { rendezvous, ..self }
    }

    /// When the next one is due.
    pub fn deadline(&self) -> Instant {
        self.next
    }

    /// The question, if it is due.
    pub fn ask(&mut self, now: Instant) -> Option<ToHome> {
        let is_due = self.next <= now;
        if is_due {
            self.next = now + self.every;
        }
        is_due.then(|| {
            let Rendezvous { port, addresses } = self.rendezvous.clone();
            ToHome::ConfirmHome { at: now, port, addresses }
        })
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ExecutorStream {
    /// The first answer.
    answer: Option<ToHome>,
    /// The next offset wanted of each output, if it is wanted.
    wanted: [Option<u64>; 2],
    /// Whether the reader wants to wait for more until the task has ended.
    follow: bool,
    /// How much input the home knows to be taken; `None` for those who only read.
    input_taken: Option<u64>,
    /// Set if the task ends without its home.
    questions: Option<Questions>,
    /// Whether the home knows that only one element of a batch is left.
    has_told_last: bool,
    is_ended: bool,
}

impl ExecutorStream {
    /// The stream of a home, after this answer.
    pub fn home(answer: ToHome, follow: Option<Offsets>) -> Self {
        let known = match &answer {
            ToHome::Attached { stdin_taken, .. } => *stdin_taken,
            _ => 0,
        };
        let wanted = Output::ALL.map(|output| follow.map(|from| from.get(output)));
        let answer = Some(answer);
        Self { answer, wanted, follow: true, input_taken: Some(known), ..Self::default() }
    }

    /// The stream of somebody who only reads. `tail` is where the last lines start, if no more is
    /// wanted.
    pub fn viewer(mut wanted: [Option<u64>; 2], mut tail: Option<Offsets>, follow: bool) -> Self {
        if let Some(start) = &mut tail {
            for output in Output::ALL {
                // The last lines may begin before what is wanted.
                *start.of(output) = start.get(output).max(wanted[output as usize].unwrap_or(0));
            }
            wanted = Output::ALL.map(|output| wanted[output as usize].map(|_| start.get(output)));
        }
        let answer = tail.map(ToHome::TailStart);
        Self { answer, wanted, follow, ..Self::default() }
    }

    /// Asks the home from now on whether it still is the home, if the task must know.
    #[must_use]
    pub fn keep_contact(mut self, limit: Option<ContactLimit>) -> Self {
        self.questions = limit.map(Questions::new);
        self
    }

    /// When [`Self::question`] has the next question.
    pub fn deadline(&self) -> Option<Instant> {
        let is_running = self.answer.is_none() && !self.is_ended;
        self.questions.as_ref().filter(|_| is_running).map(Questions::deadline)
    }

    /// What to send before [`Self::next`], if a question is due.
    pub fn question(&mut self, now: Instant) -> Option<ToHome> {
        self.deadline()?;
        self.questions.as_mut()?.ask(now)
    }

    /// Whether the whole output is read until its end.
    pub fn reads_all(&self) -> bool {
        self.follow && self.wanted.iter().all(Option::is_some)
    }

    /// The next offsets, if both outputs are wanted and the first answer was sent.
    #[cfg(feature = "daemon")]
    pub(crate) fn position(&self) -> Option<Offsets> {
        let [stdout, stderr] = self.wanted;
        self.answer.is_none().then_some(Offsets { stdout: stdout?, stderr: stderr? })
    }

    /// What to do next, when the task is so far.
    pub fn next(&mut self, task: &Progress) -> Next {
        if let Some(answer) = self.answer.take() {
            return Next::Send(answer);
        }
        // Before output: a task that writes without end wants its input, too.
        if self.input_taken.is_some_and(|known| known < task.input_taken) {
            self.input_taken = Some(task.input_taken);
            return Next::Send(ToHome::StdinTaken(task.input_taken));
        }
        if let Some(last) = task.last_element.filter(|_| self.input_taken.is_some())
            && !std::mem::replace(&mut self.has_told_last, true)
        {
            return Next::Send(ToHome::LastElement(last));
        }
        let behind = |output: &Output| {
            let at = self.wanted[*output as usize]?;
            task.written.get(*output).checked_sub(at).filter(|left| *left > 0)
        };
        let next = match task.ended {
            // First what is further behind, so that one output does not starve the other.
            None => Output::ALL.into_iter().max_by_key(behind),
            // A caller that knows their order offers only one output at a time.
            Some(_) => Output::ALL.into_iter().find(|output| behind(output).is_some()),
        };
        if let Some(output) = next.filter(|output| behind(output).is_some())
            && let Some(at) = self.wanted[output as usize]
        {
            return Next::Read(output, at);
        }
        let is_viewer = self.input_taken.is_none();
        match &task.ended {
            _ if self.is_ended && is_viewer => Next::Close,
            // The home acknowledges when it has read everything.
            _ if self.is_ended => Next::Wait,
            Some((outcome, at)) => {
                self.is_ended = true;
                Next::Send(ToHome::Ended { outcome: outcome.clone(), at: *at })
            }
            None if self.follow => Next::Wait,
            None => {
                self.is_ended = true;
                Next::Send(ToHome::Enough)
            }
        }
    }

    /// So many bytes of an output were sent.
    pub fn sent(&mut self, output: Output, len: usize) {
        if let Some(at) = &mut self.wanted[output as usize] {
            *at += len as u64;
        }
    }

    /// The output is not kept up to this offset. Answers what to send.
    pub fn gap(&mut self, output: Output, to: u64) -> ToHome {
        self.skip(output, to, false)
    }

    /// The stored output is damaged up to this offset. Answers what to send.
    pub fn damaged(&mut self, output: Output, to: u64) -> ToHome {
        self.skip(output, to, true)
    }

    fn skip(&mut self, output: Output, to: u64, damaged: bool) -> ToHome {
        let from = self.wanted[output as usize].replace(to).unwrap_or(to);
        ToHome::Gap { output, from, to, damaged }
    }

    /// A frame of a home has arrived.
    ///
    /// # Errors
    /// If the home broke the protocol.
    pub fn receive(&mut self, frame: Frame<ToExecutor>) -> Result<Order, ProtocolError> {
        match frame {
            Frame::Data { output: None, offset, bytes } => Ok(Order::Input(offset, bytes)),
            Frame::Data { .. } => Err(ProtocolError("output from a home")),
            Frame::Control(ToExecutor::Acknowledge) => Ok(Order::Acknowledge),
            Frame::Control(ToExecutor::HomeConfirmed { at, .. }) => Ok(Order::HomeConfirmed(at)),
            Frame::Control(ToExecutor::StdinEof) => Ok(Order::InputEnd),
            Frame::Control(ToExecutor::Stop { now }) => Ok(Order::Stop { now }),
            Frame::Control(_) => Err(ProtocolError("a second first message")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::task::Outcome;
    use crate::model::time::WallTime;

    /// Before the fix, the longer one came first, which often was standard error.
    #[test]
    fn standard_output_comes_first_when_the_task_has_ended() {
        let mut stream = ExecutorStream::viewer([Some(0); 2], None, false);
        let written = Offsets { stdout: 1, stderr: 9 };
        let ended = Some((Outcome::Exited { code: 0 }, WallTime(0)));
        let task = Progress { written, ended, ..Progress::default() };
        assert_eq!(stream.next(&task), Next::Read(Output::Stdout, 0));
        stream.sent(Output::Stdout, 1);
        assert_eq!(stream.next(&task), Next::Read(Output::Stderr, 0));
    }
}
