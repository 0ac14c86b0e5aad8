//! Moves bytes between a job's stream, its user and the core: one tokio task for each job.
//!
//! [`HomeStream`] decides what is sent and what an answer means. Here is only the transport.

mod as_user;
pub(super) mod attachment;
pub(super) mod carrying;
pub(super) mod deliveries;
pub(super) mod edits;
pub(super) mod followers;
pub(super) mod inputs;
pub(super) mod moving;
pub(super) mod needed_results;
pub(super) mod notifier;
mod overlays;
pub(super) mod sharing;
pub(super) mod tasks;
#[cfg(test)]
mod tests;
pub(super) mod watchers;

use bytes::Bytes;
use tokio::sync::mpsc;

use self::attachment::{Attachment, UserInput};
use self::carrying::{carry_last, is_carried, without_restart};
use self::moving::OnTemporary;
use super::inbox::Inbox;
use super::streams::Streams;
use crate::api::attach;
use crate::content::FetchError;
use crate::core::jobs::Input;
use crate::core::jobs::input::Limits;
use crate::core::jobs::stream::{First, HomeStream};
use crate::model::gang::Rendezvous;
use crate::model::stream::{DATA_MAX, Frame, STDIN_WINDOW, ToHome};
use crate::model::task::TaskId;
use crate::model::time::Instant;
use crate::spawn;
use crate::wire::stream::{Reader, StreamError, TaskStream, Writer, split};

/// Orders that may wait for one job: stops, an acknowledgement, new streams.
pub(crate) const ORDERS_MAX: usize = 16;

/// What an executor accepts of input.
const INPUT: Limits = Limits { frame: DATA_MAX, window: STDIN_WINDOW };

/// What the event loop orders.
pub(crate) enum Order {
    /// This task must not start any more.
    Abandon(TaskId),
    /// The outcome is on disk.
    Acknowledge,
    /// A stream to the executor is open.
    Connected {
        /// The attempt that it is for.
        task: TaskId,
        /// The stream.
        stream: TaskStream,
        /// Its purpose.
        first: First,
        /// Set if the executor is a temporary node.
        temporary: Option<OnTemporary>,
    },
    /// This node still was the home after this time of the executor's clock. With the port for all
    /// tasks, if the job runs on several nodes.
    Confirm(TaskId, Instant, Rendezvous),
    /// The window of a lasting job sends its input from this offset on.
    Input(u64, UserInput),
    /// The job was detached, so it gets no more input.
    InputEnd,
    /// The user reconnected after a restart of this daemon; the input continues at this offset.
    Resume(u64, UserInput),
    /// End the task.
    Stop {
        /// Without a grace period.
        now: bool,
    },
}

/// What happened.
enum Event {
    Input(Option<Bytes>),
    Order(Option<Order>),
    Received(Result<Frame<ToHome>, StreamError>),
    Sent(Result<(), StreamError>),
    /// The user took a piece of output, or is gone.
    Passed,
}

/// One job.
struct Job {
    home: HomeStream,
    stream: Option<(Reader, Writer)>,
    /// Where output goes, until it is complete.
    output: Option<mpsc::Sender<attach::Frame>>,
    user: UserInput,
    /// How much input the user knows to be taken.
    taken: u64,
    /// Set if the task of the stream is on a temporary node.
    temporary: Option<OnTemporary>,
}

/// Runs until the outcome is acknowledged, or the event loop drops the sender of the orders.
/// `streams` bring the results for the next attempt.
pub(crate) async fn run(
    Attachment { output, input: user }: Attachment,
    mut orders: mpsc::Receiver<Order>,
    inbox: Inbox,
    streams: Option<Streams>,
) {
    let home = HomeStream::new(INPUT, output.is_some());
    let mut job = Job { home, stream: None, output, user, taken: 0, temporary: None };
    while !job.is_over() {
        let mut told = match job.next(&mut orders).await {
            Event::Order(None) => return,
            event => job.handle(event),
        };
        job.update();
        if let (Some(Input::Ended { task, outcome, .. }), Some(streams)) = (&mut told, &streams)
            && let Some(temporary) = job.temporary.clone()
        {
            // In a task of its own, it cleans up whatever becomes of this job.
            let moving = spawn::task(temporary.clone().move_here(streams.clone()));
            let Some(Ok(moved)) = job.obey_during(moving, &mut orders).await else { return };
            match moved {
                Ok(()) => temporary.release(streams.clone()).await,
                // The node reports the end again on the next stream.
                Err(FetchError::Stream(error)) => told = job.lost(&error),
                Err(error) => {
                    tracing::warn!(%task, %error, "cannot get a task from its temporary node");
                    let why = format!("its files are only on its temporary node: {error}");
                    *outcome = outcome.clone().failed_instead(&why);
                }
            }
            job.update();
        }
        if let (Some(Input::Ended { task, outcome, .. }), Some(streams)) = (&mut told, &streams) {
            let mut carried = Box::pin(carry_last(streams, &inbox, *task, outcome));
            let unstored = loop {
                tokio::select! {
                    biased;
                    unstored = &mut carried => break unstored,
                    order = orders.recv() => match order {
                        None => return,
                        // A job that is cancelled does not start again.
                        Some(Order::Stop { .. }) => {
                            if !is_carried(&inbox, *task).await {
                                break None;
                            }
                        }
                        Some(order) => job.obey(order),
                    },
                }
            };
            drop(carried);
            if let Some(error) = unstored {
                *outcome = without_restart(outcome, &error);
            }
        }
        if let Some(told) = told {
            inbox.job(told).await;
        }
    }
    if let Some((_, writer)) = job.stream {
        writer.close().await;
    }
}

impl Job {
    fn is_over(&self) -> bool {
        self.home.is_over() && self.stream.as_ref().is_none_or(|(_, writer)| writer.is_idle())
    }

    async fn next(&mut self, orders: &mut mpsc::Receiver<Order>) -> Event {
        let Self { home, stream, output, user, .. } = self;
        if let Some((_, writer)) = stream
            && writer.is_idle()
            && let Some(frame) = home.next_frame()
        {
            writer.put(&frame);
        }
        let (reader, writer) = stream.as_mut().map(|(reader, writer)| (reader, writer)).unzip();
        let writer = writer.filter(|writer| !writer.is_idle());
        tokio::select! {
            // The event loop drops its end after the last order, which still has to be sent.
            order = orders.recv(), if !home.is_acknowledged() => Event::Order(order),
            sent = send(writer) => Event::Sent(sent),
            frame = receive(reader), if !home.has_piece() => Event::Received(frame),
            () = pass(output.as_ref(), home), if home.has_piece() => Event::Passed,
            bytes = user.pieces.recv(), if home.input.wants_more() => Event::Input(bytes),
        }
    }

    /// Waits for some work. `None` if the event loop has dropped the job meanwhile.
    async fn obey_during<T>(
        &mut self,
        mut work: impl Future<Output = T> + Unpin,
        orders: &mut mpsc::Receiver<Order>,
    ) -> Option<T> {
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Some(done),
                order = orders.recv() => self.obey(order?),
            }
        }
    }

    /// Handles an event. Returns what the core has to know.
    fn handle(&mut self, event: Event) -> Option<Input> {
        match event {
            Event::Input(Some(bytes)) => self.home.input.push(&bytes),
            Event::Input(None) => self.home.input.end(),
            Event::Order(order) => self.obey(order?),
            Event::Received(frame) => {
                let told = frame.and_then(|frame| Ok(self.home.receive(frame)?));
                return told.unwrap_or_else(|error| self.lost(&error));
            }
            Event::Sent(Err(error)) => return self.lost(&error),
            Event::Sent(Ok(())) | Event::Passed => {}
        }
        None
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Abandon(task) => self.home.abandon(task),
            Order::Acknowledge => self.home.acknowledge(),
            Order::Connected { task, stream, first, temporary } => {
                if self.home.connected(task, first) {
                    (self.stream, self.temporary) = (Some(split(stream)), temporary);
                }
            }
            Order::Confirm(task, at, rendezvous) => self.home.confirm(task, at, rendezvous),
            Order::Input(from, user) => {
                self.home.input.restart(from);
                (self.user, self.taken) = (user, from);
            }
            Order::InputEnd => self.user = Attachment::detached().input,
            Order::Resume(from, user) if self.home.input.resume(from) => {
                (self.user, self.taken) = (user, from);
            }
            // Too late: the task was told that its input has ended.
            Order::Resume(_, user) => _ = user.taken.send_replace(None),
            Order::Stop { now } => self.home.stop(now),
        }
    }

    fn lost(&mut self, error: &StreamError) -> Option<Input> {
        tracing::debug!(%error, "the stream of a job is lost");
        self.home.lost()
    }

    /// Does what follows from the new state, before the core hears of it.
    fn update(&mut self) {
        if !self.home.is_open() {
            self.stream = None;
        }
        if !self.home.is_following() {
            // Tells the user that their output is complete, before they hear that the job ended.
            self.output = None;
        }
        let taken = self.home.input.taken();
        if std::mem::replace(&mut self.taken, taken) != taken {
            self.user.taken.send_replace(Some(taken));
        }
    }
}

async fn send(writer: Option<&mut Writer>) -> Result<(), StreamError> {
    match writer {
        Some(writer) => writer.send().await,
        None => std::future::pending().await,
    }
}

async fn receive(reader: Option<&mut Reader>) -> Result<Frame<ToHome>, StreamError> {
    match reader {
        Some(reader) => reader.next().await,
        None => std::future::pending().await,
    }
}

/// Passes a piece of output to the user when they have room for it. Cancel safe.
async fn pass(output: Option<&mpsc::Sender<attach::Frame>>, home: &mut HomeStream) {
    let room = match output {
        Some(output) => output.reserve().await.ok(),
        None => None,
    };
    // A user who is gone needs nothing: the output is in the executor's files.
    if let (Some(piece), Some(room)) = (home.take_piece(), room) {
        room.send(piece.into());
    }
}
