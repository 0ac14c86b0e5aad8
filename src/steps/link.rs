//! A connection to a keeper that outlives its streams.
//!
//! Each end keeps what it has sent until the other has confirmed it. On a new stream, both first
//! say how many messages they have, so none is lost or comes twice. Senders must limit what they
//! queue.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use crate::api::Code;
use crate::api::client::{Client, ClientError};
use crate::inside::connect_to_keeper;
use crate::model::access::{ToTask, ToUser};
use crate::model::backoff::Backoff;
use crate::model::stream::{Frame, ProtocolError};
use crate::model::time::Duration;
use crate::wire::stream::{Ends, StreamError, split};

/// The waits before a new stream is opened.
const AGAIN: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(2));

/// How long a client outside of the job may be without a stream. A daemon restarts sooner.
pub(crate) const OUTSIDE_PATIENCE: Duration = Duration::from_secs(60);

/// After so many tries, about half a minute, the first keeper says that another has not answered.
const TOLD_AFTER: u32 = 20;

/// The way to a keeper.
#[derive(Debug)]
pub(crate) enum Route {
    /// From a machine of its user to the first task of this job. It is given up if the keeper
    /// has not answered within this time.
    Job(Client, String, Duration),
    /// To the task of the same job with this rank. It is given up only when that has ended.
    Rank(Client, usize),
    /// To the keeper of the same task, in this folder.
    Socket(PathBuf),
}

/// The first message on each stream.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    /// Names the link.
    token: u64,
    /// Whether the keeper has never answered.
    is_new: bool,
    /// How long the keeper waits for the next stream; `None` for ever.
    patience: Option<Duration>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Packet<M> {
    /// All messages were confirmed, and no more come.
    Closed,
    Message(M),
    /// So many messages have arrived.
    Received(u64),
}

/// One end. Dropping `sender` closes the link once everything has arrived.
#[derive(Debug)]
pub(crate) struct Link<Out> {
    pub(crate) sender: UnboundedSender<Out>,
    pub(crate) task: JoinHandle<()>,
}

/// Gets each message, and at last why the link has ended.
type Handler<In> = Box<dyn Fn(Result<In, String>)>;

struct State<Out, In> {
    outgoing: UnboundedReceiver<Out>,
    handler: Handler<In>,
    unconfirmed: VecDeque<Out>,
    confirmed: u64,
    received: u64,
    is_closing: bool,
    has_answer: bool,
}

impl<Out: Serialize, In: DeserializeOwned> State<Out, In> {
    fn new(handler: Handler<In>) -> (UnboundedSender<Out>, Self) {
        let (sender, outgoing) = super::queue();
        let state = Self {
            outgoing,
            handler,
            unconfirmed: VecDeque::new(),
            confirmed: 0,
            received: 0,
            is_closing: false,
            has_answer: false,
        };
        (sender, state)
    }

    /// Uses one stream until it breaks, or until an end closes the link. Cancel safe.
    async fn exchange(&mut self, (mut reader, mut writer): Ends) -> Result<(), StreamError> {
        // The number of the next message to send, once the other end has told it.
        let mut next: Option<u64> = None;
        let mut told = None;
        loop {
            if writer.is_idle() {
                let unsent =
                    next.and_then(|it| self.unconfirmed.get((it - self.confirmed) as usize));
                if told.replace(self.received) != Some(self.received) {
                    writer.put(&Frame::Control(Packet::<&Out>::Received(self.received)));
                } else if let Some(message) = unsent {
                    writer.put(&Frame::Control(Packet::Message(message)));
                    next = next.map(|next| next + 1);
                } else if self.is_closing && self.unconfirmed.is_empty() {
                    return writer.message(&Packet::<&Out>::Closed).await;
                }
            }
            tokio::select! {
                sent = writer.send(), if !writer.is_idle() => sent?,
                packet = reader.message() => match packet? {
                    Packet::Closed => return Ok(()),
                    Packet::Message(message) => {
                        self.received += 1;
                        (self.handler)(Ok(message));
                    }
                    Packet::Received(count) => {
                        self.confirm(count)?;
                        next = next.max(Some(count));
                    }
                },
                message = self.outgoing.recv(), if !self.is_closing => match message {
                    Some(message) => self.unconfirmed.push_back(message),
                    None => self.is_closing = true,
                },
            }
        }
    }

    fn confirm(&mut self, count: u64) -> Result<(), ProtocolError> {
        let new = count.checked_sub(self.confirmed).and_then(|new| usize::try_from(new).ok());
        let new = new.filter(|new| *new <= self.unconfirmed.len());
        self.unconfirmed.drain(..new.ok_or(ProtocolError("it confirms what was not sent"))?);
        self.confirmed = count;
        self.has_answer = true;
        Ok(())
    }
}

/// Why no stream was opened.
enum Unreached {
    ForNow(String),
    ForEver(String),
}

impl From<ClientError> for Unreached {
    fn from(error: ClientError) -> Self {
        match &error {
            ClientError::Api(it) if it.is(Code::Ended) => Self::ForEver(error.to_string()),
            ClientError::Api(it)
                if matches!(it.known_code(), Some(Code::NotRunning | Code::TooManyRequests)) =>
            {
                Self::ForNow(error.to_string())
            }
            _ if error.is_temporary() => Self::ForNow(error.to_string()),
            _ => Self::ForEver(error.to_string()),
        }
    }
}

impl From<StreamError> for Unreached {
    fn from(error: StreamError) -> Self {
        Self::ForNow(error.to_string())
    }
}

impl Route {
    fn patience(&self) -> Option<Duration> {
        match self {
            Self::Job(.., patience) => Some(*patience),
            Self::Rank(..) => None,
            Self::Socket(_) => Some(Duration::ZERO),
        }
    }

    async fn open(&self, hello: Hello) -> Result<Ends, Unreached> {
        let stream = match self {
            Self::Job(client, job, _) => client.find(job).await?.0.access(job, None).await?,
            Self::Rank(client, rank) => client.access_rank(*rank).await?,
            Self::Socket(folder) => {
                let stream = connect_to_keeper(folder).await;
                let ended = |error| Unreached::ForEver(format!("the job is ending: {error}"));
                let mut ends = split(Box::new(stream.map_err(ended)?));
                ends.1.message(&hello).await?;
                return Ok(ends);
            }
        };
        let mut ends = split(Box::new(stream));
        ends.1.message(&ToTask::Steps).await?;
        // Its packages may still be being installed.
        if let ToUser::Failed(why) = ends.0.message().await? {
            return Err(Unreached::ForNow(why));
        }
        ends.1.message(&hello).await?;
        Ok(ends)
    }
}

/// Connects to a keeper. Must be called in a `LocalSet`.
pub(crate) fn connect<Out: Serialize + 'static, In: DeserializeOwned + 'static>(
    route: Route,
    handler: impl Fn(Result<In, String>) + 'static,
) -> Link<Out> {
    let (sender, mut state) = State::new(Box::new(handler));
    let task = spawn_local(async move {
        let (token, first) = (rand::random(), route.patience());
        let patience = first.map(|first| first.min(OUTSIDE_PATIENCE));
        let mut lost = Instant::now();
        let mut tries = 0;
        let why = loop {
            let hello = Hello { token, is_new: !state.has_answer, patience };
            let opened = timeout(OUTSIDE_PATIENCE, route.open(hello)).await;
            let silent = |_| Err(Unreached::ForNow("its node does not answer".into()));
            let why = match opened.unwrap_or_else(silent) {
                Ok(ends) => {
                    let error = match state.exchange(ends).await {
                        Ok(()) => break "it has ended".into(),
                        Err(error @ StreamError::Protocol(_)) => break error.to_string(),
                        Err(error) => error,
                    };
                    (lost, tries) = (Instant::now(), 0);
                    error.to_string()
                }
                Err(Unreached::ForNow(why)) => why,
                Err(Unreached::ForEver(why)) => break why,
            };
            let limit = if state.has_answer { patience } else { first };
            if limit.is_some_and(|limit| lost.elapsed() >= limit) {
                break why;
            }
            if let (Route::Rank(_, rank), TOLD_AFTER, false) = (&route, tries, state.has_answer) {
                super::tell(&format!("gpuvine: waits for node {rank} of the job: {why}"));
            }
            sleep(AGAIN.wait(tries)).await;
            tries += 1;
        };
        (state.handler)(Err(why));
    });
    Link { sender, task }
}

/// The links of a keeper's clients, by their tokens.
#[derive(Debug, Default)]
pub(super) struct Accepted(BTreeMap<u64, UnboundedSender<Ends>>);

impl Accepted {
    /// Gives a stream to its link. Returns the link if it is new.
    pub(super) fn add<Out: Serialize + 'static, In: DeserializeOwned + 'static>(
        &mut self,
        (hello, mut ends): (Hello, Ends),
        handler: impl Fn(Result<In, String>) + 'static,
    ) -> Option<Link<Out>> {
        self.0.retain(|_, streams| !streams.is_closed());
        if let Some(streams) = self.0.get(&hello.token) {
            let _ = streams.send(ends);
            return None;
        }
        if !hello.is_new {
            spawn_local(async move { ends.1.message(&Packet::<()>::Closed).await });
            return None;
        }
        let (streams, mut later) = super::queue();
        self.0.insert(hello.token, streams);
        let (sender, mut state) = State::new(Box::new(handler));
        let task = spawn_local(async move {
            loop {
                let next = tokio::select! {
                    ended = state.exchange(ends) => match (ended, hello.patience) {
                        (Ok(()), _) => None,
                        (Err(_), None) => later.recv().await,
                        (Err(_), Some(it)) => timeout(it, later.recv()).await.ok().flatten(),
                    },
                    // The client has noticed first that the stream is broken.
                    Some(next) = later.recv() => Some(next),
                };
                let Some(next) = next else { break };
                ends = next;
            }
            (state.handler)(Err("it has ended".into()));
        });
        Some(Link { sender, task })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use tokio::io::{AsyncReadExt as _, copy, duplex};

    use super::*;

    /// Each stream is cut after a few more bytes than the one before, in both directions.
    #[tokio::test]
    async fn each_message_arrives_once_and_in_order_wherever_streams_break() {
        let end = || {
            let got = Rc::new(RefCell::new(Vec::new()));
            let kept = Rc::clone(&got);
            let (sender, state) =
                State::new(Box::new(move |it: Result<u32, _>| kept.borrow_mut().extend(it)));
            (0..200_u32).for_each(|number| sender.send(number).unwrap());
            (sender, state, got)
        };
        let ((_one, mut one, got_one), (_other, mut other, got_other)) = (end(), end());
        let mut bytes = 0;
        while got_one.borrow().len() < 200 || got_other.borrow().len() < 200 {
            bytes += 7;
            let ((near, left), (far, right)) = (duplex(64), duplex(64));
            let ((from_left, mut to_left), (from_right, mut to_right)) =
                (tokio::io::split(left), tokio::io::split(right));
            let (mut from_left, mut from_right) = (from_left.take(bytes), from_right.take(bytes));
            tokio::select! {
                _ = one.exchange(split(Box::new(near))) => {}
                _ = other.exchange(split(Box::new(far))) => {}
                _ = copy(&mut from_left, &mut to_right) => {}
                _ = copy(&mut from_right, &mut to_left) => {}
                () = async {
                    while got_one.borrow().len() < 200 || got_other.borrow().len() < 200 {
                        tokio::task::yield_now().await;
                    }
                } => {}
            }
        }
        assert!(bytes > 70, "only {} streams were cut", bytes / 7);
        let all: Vec<u32> = (0..200).collect();
        assert_eq!((&*got_one.borrow(), &*got_other.borrow()), (&all, &all));
    }
}
