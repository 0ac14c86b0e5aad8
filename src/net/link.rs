//! A link: messages out on one stream and in on another, both with limits.
//!
//! Messages that cannot be sent are dropped and counted instead of queued without limit. All
//! protocols on a link tolerate loss: SWIM, repair, and requests that are repeated. If a peer sends
//! too much, this node reads more slowly, so the peer's own queue fills up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::AsyncWriteExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Event;
use super::budget::Budget;
use super::connection_stream::ConnectionStream;
use super::frames::{read_frame, write_frame};
use crate::core::mesh::message::Message;
use crate::model::control;
use crate::model::id::NodeId;
use crate::model::limits::{LINK_FRAME_MAX, LINK_QUEUE_BYTES_MAX, LINK_QUEUE_MAX};
use crate::wire::codec::{self, DecodeError};

/// The outgoing side of a link.
#[derive(Debug)]
pub(super) struct Link {
    /// The messages that go first, and those that can wait; each with the bytes that still fit.
    queues: [(mpsc::Sender<Outgoing>, Arc<Semaphore>); 2],
    /// Messages that were dropped.
    dropped: u64,
}

/// An encoded message, and its room in the queue.
pub(super) type Outgoing = (Vec<u8>, OwnedSemaphorePermit);

impl Link {
    /// Creates a link; [`write`] sends its messages.
    pub(super) fn new() -> (Self, [mpsc::Receiver<Outgoing>; 2]) {
        let [first, later] = [(); 2].map(|()| mpsc::channel(LINK_QUEUE_MAX));
        let queues =
            [first.0, later.0].map(|it| (it, Arc::new(Semaphore::new(LINK_QUEUE_BYTES_MAX))));
        (Self { queues, dropped: 0 }, [first.1, later.1])
    }

    /// Whether its stream has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.queues[0].0.is_closed()
    }

    /// Queues a message, or drops it.
    pub(super) fn send(&mut self, to: NodeId, message: &Message) {
        let frame = codec::encode(message);
        let len = frame.len();
        let (queue, room) = &self.queues[usize::from(can_wait(message))];
        let room = Arc::clone(room).try_acquire_many_owned(len as u32);
        let sent =
            len <= LINK_FRAME_MAX && room.is_ok_and(|room| queue.try_send((frame, room)).is_ok());
        if !sent {
            self.dropped += 1;
            if self.dropped.is_power_of_two() {
                let dropped = self.dropped;
                tracing::warn!(peer = ?to, len, dropped, "dropping messages to a slow peer");
            }
        }
    }
}

/// Repair and the records of jobs come in thousands. They must neither delay heartbeats and grants
/// nor push them out.
const fn can_wait(message: &Message) -> bool {
    use control::Message::{Following, Replica};
    match message {
        Message::Control(message @ Following { .. }) => message.later().is_none(),
        message => matches!(message, Message::Repair(_) | Message::Control(Replica { .. })),
    }
}

/// Writes a link's messages until its stream or the link ends. Flushes when the queue is empty.
pub(super) async fn write(
    [mut first, mut later]: [mpsc::Receiver<Outgoing>; 2],
    mut stream: ConnectionStream,
) -> std::io::Result<()> {
    loop {
        let (frame, _room) = tokio::select! {
            biased;
            Some(next) = first.recv() => next,
            Some(next) = later.recv() => next,
            else => break,
        };
        write_frame(&mut stream, &frame).await?;
        if first.is_empty() && later.is_empty() {
            stream.flush().await?;
        }
    }
    stream.close().await
}

/// Counts messages that were skipped because only newer versions know them.
#[derive(Clone, Debug, Default)]
pub(super) struct Skipped(Arc<AtomicU64>);

impl Skipped {
    pub(super) fn add(&self, from: NodeId, why: &str) {
        let count = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        if count.is_power_of_two() {
            tracing::warn!(peer = ?from, why, skipped = count, "skipping unknown messages");
        }
    }
}

/// Reads a peer's messages until the stream ends or something else than a message comes.
pub(super) async fn read(
    from: NodeId,
    mut stream: ConnectionStream,
    budget: Arc<Budget>,
    skipped: Skipped,
    events: mpsc::Sender<Event>,
) {
    loop {
        let frame = match read_frame(&mut stream, LINK_FRAME_MAX).await {
            Ok(frame) => frame,
            Err(error) => {
                tracing::debug!(peer = ?from, %error, "a link ended");
                return;
            }
        };
        let receipt = budget.message(frame.len()).await;
        let message = match codec::decode(&frame) {
            Ok(message) => message,
            Err(DecodeError::Unknown(why)) => {
                skipped.add(from, &why);
                continue;
            }
            Err(error) => {
                // An invalid message only ends the link; the peer may open another.
                tracing::warn!(peer = ?from, %error, "a peer sent an invalid message");
                return;
            }
        };
        let received = Box::new(Event::Received(from, message));
        if events.send(Event::Unchecked(received, receipt)).await.is_err() {
            return;
        }
    }
}
