//! Moves a task's output and input over one stream, as [`ExecutorStream`] decides.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::watch;

use super::accompany::Early;
use super::local_tasks::LocalTask;
use crate::clock;
use crate::core::executor::stream::{ExecutorStream, Next, Order};
use crate::model::stream::{Frame, Offsets, Output, Progress, ToHome};
use crate::runtime::{Chunk, Reading, TaskOutputs};
use crate::wire::stream::{Ends, HEADROOM, PIECE, Reader, StreamError, Writer};

/// A piece of output that is being read into a buffer.
type Read = BoxFuture<'static, io::Result<(TaskOutputs, Chunk, Vec<u8>)>>;

/// One stream about a task.
pub(super) struct Transfer {
    task: Arc<LocalTask>,
    stream: ExecutorStream,
    /// Where the wanted output ends, if it does not end with the task.
    to: Option<Offsets>,
    /// `None` before the first read, and while one is going on.
    outputs: Option<TaskOutputs>,
    reader: Reader,
    writer: Writer,
    /// Frames that arrived before the task had started.
    early: Early,
    progress: watch::Receiver<Progress>,
    /// Output that is being read from a file.
    reading: Option<(Output, u64, Read)>,
    /// Where the next rounds end. In each, standard output was written before standard error.
    round_ends: VecDeque<Offsets>,
    /// The same, while it is being read from a file.
    reading_rounds: Option<BoxFuture<'static, Vec<Offsets>>>,
    /// While this reader is here, a task whose output cannot be written waits for it.
    _reads_on: Option<Reading>,
}

impl Transfer {
    pub(super) fn new(
        task: Arc<LocalTask>,
        stream: ExecutorStream,
        (reader, writer): Ends,
    ) -> Self {
        let progress = task.progress.clone();
        let _reads_on = stream.reads_all().then(|| task.unsaved.read_on());
        Self {
            task,
            stream,
            to: None,
            outputs: None,
            reader,
            writer,
            early: Early::default(),
            progress,
            reading: None,
            round_ends: VecDeque::new(),
            reading_rounds: None,
            _reads_on,
        }
    }

    /// Handles these frames before others.
    pub(super) fn receive_first(&mut self, early: Early) {
        self.early = early;
    }

    /// Sends no output behind these offsets.
    pub(super) fn up_to(self, to: Option<Offsets>) -> Self {
        Self { to, ..self }
    }

    /// Moves bytes until the home orders something. `None`: everything was sent.
    pub(super) async fn next(&mut self) -> Result<Option<Order>, StreamError> {
        if let Some(frame) = self.early.frames.pop_front() {
            return Ok(Some(self.stream.receive(frame)?));
        }
        let mut is_live = true;
        loop {
            let mut waits = false;
            if self.writer.is_idle()
                && self.reading.is_none()
                && self.reading_rounds.is_none()
                && let Some(progress) = self.progress_in_order()
            {
                let question = self.stream.question(clock::now()).map(Next::Send);
                match question.unwrap_or_else(|| self.stream.next(&progress)) {
                    Next::Send(message) => self.writer.put(&Frame::Control(message)),
                    Next::Read(output, at) => self.read(output, at, &progress),
                    Next::Wait => waits = true,
                    Next::Close => return Ok(None),
                }
                if waits {
                    // The last bytes of output.
                    self.writer.flush();
                }
            }
            let question_at = self.stream.deadline();
            tokio::select! {
                sent = self.writer.send(), if !self.writer.is_idle() => sent?,
                read = finished(&mut self.reading) => {
                    let (output, at, (outputs, chunk, buffer)) = read?;
                    self.outputs = Some(outputs);
                    self.on_read(output, at, chunk, buffer).await;
                }
                Some(ends) = OptionFuture::from(self.reading_rounds.as_mut()) => {
                    self.round_ends = ends.into();
                    self.reading_rounds = None;
                }
                frame = self.reader.next() => return Ok(Some(self.stream.receive(frame?)?)),
                () = clock::sleep_until(question_at), if waits => {}
                changed = self.progress.changed(), if waits && is_live => {
                    is_live = changed.is_ok();
                    if !is_live && self.progress.borrow().ended.is_none() {
                        // The connection to the task was lost. The other side attaches again.
                        return Err(StreamError::Closed);
                    }
                }
            }
        }
    }

    /// The task's progress, without output whose turn has not come. `None` if the order must be
    /// read first, which is only necessary when both outputs have unsent bytes.
    fn progress_in_order(&mut self) -> Option<Progress> {
        let progress = self.progress.borrow_and_update().clone();
        let mut written = self.to.map_or(progress.written, |to| progress.written.up_to(to));
        if let Some(at) = self.stream.position()
            && at.stdout < written.stdout
            && at.stderr < written.stderr
        {
            while self.round_ends.front().is_some_and(|end| end.up_to(at) == *end) {
                self.round_ends.pop_front();
            }
            let Some(end) = self.round_ends.front() else {
                let read = self.task.files.clone().round_ends(self.task.task, at, written);
                self.reading_rounds = Some(read.boxed());
                return None;
            };
            written = match at.stdout < end.stdout {
                true => Offsets { stdout: end.stdout, ..at },
                false => Offsets { stderr: end.stderr, ..at },
            };
        }
        Some(Progress { written, ..progress })
    }

    /// Starts to read an output into the writer's buffer.
    fn read(&mut self, output: Output, at: u64, progress: &Progress) {
        let mut buffer = self.writer.take_buffer();
        let (files, total) = (self.task.files.clone(), progress.written.get(output));
        let left = usize::try_from(total.saturating_sub(at)).unwrap_or(PIECE);
        buffer.resize(HEADROOM + PIECE.min(left), 0);
        let outputs = self.outputs.take().unwrap_or_else(|| self.task.outputs());
        let read = async move { files.read(outputs, output, at, total, buffer, HEADROOM).await };
        self.reading = Some((output, at, read.boxed()));
    }

    async fn on_read(&mut self, output: Output, at: u64, chunk: Chunk, mut buffer: Vec<u8>) {
        let len = match chunk {
            Chunk::Data(len) => len,
            // The task has not written so much. It cannot be: nothing is read before it is written.
            Chunk::Empty => return,
            Chunk::Damaged(to) => {
                let (task, name) = (self.task.task, output.name());
                tracing::warn!(%task, name, from = at, to, "stored output is damaged");
                self.writer.put(&Frame::Control(self.stream.damaged(output, to)));
                return;
            }
            Chunk::Gap(to) => {
                let rest = self.task.unsaved.read(output, at, &mut buffer[HEADROOM..]);
                let upto = match rest {
                    Chunk::Data(len) => at + len as u64,
                    Chunk::Gap(from) | Chunk::Damaged(from) => from.min(to),
                    Chunk::Empty => to,
                };
                if let Some(control) = &self.task.control {
                    // A supervisor that is gone does not wait.
                    let _ = control.read(output, upto).await;
                }
                let Chunk::Data(len) = rest else {
                    let gap = self.stream.gap(output, upto);
                    self.writer.put(&Frame::Control::<ToHome>(gap));
                    return;
                };
                len
            }
        };
        buffer.truncate(HEADROOM + len);
        self.writer.put_data(Some(output), at, buffer);
        self.stream.sent(output, len);
    }

    /// Tells the other side that nothing more will come.
    pub(super) async fn close(self) {
        self.writer.close().await;
    }
}

/// Waits until a piece was read. Cancel safe.
async fn finished(
    reading: &mut Option<(Output, u64, Read)>,
) -> io::Result<(Output, u64, (TaskOutputs, Chunk, Vec<u8>))> {
    let Some((output, at, read)) = reading else { return std::future::pending().await };
    let (output, at, read) = (*output, *at, read.await);
    *reading = None;
    Ok((output, at, read?))
}
