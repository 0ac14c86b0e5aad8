//! The processor of a simulated machine: what work costs, and the events that wait for it.
//!
//! The costs are estimates: see `docs/internals/measurements.md`.

use std::collections::VecDeque;

use gpuvine::core::mesh::message::Message;
use gpuvine::core::mesh::{election, repair};
use gpuvine::core::node::Input;
use gpuvine::model::control;
use gpuvine::model::renewal::Renewal;
use gpuvine::model::time::Duration;

/// One end of a new connection: TLS, admission and its first streams.
pub(crate) const HANDSHAKE: Duration = Duration::from_millis(5);
/// Checking a signature, and decoding what it covers.
const SIGNATURE: Duration = Duration::from_micros(100);
/// Sending or receiving a message.
pub(crate) const MESSAGE: Duration = Duration::from_micros(100);
/// Each request in a message with many.
const REQUEST: Duration = Duration::from_micros(10);
/// Each request that a search of the queue passes.
pub(crate) const SEARCHED: Duration = Duration::from_micros(1);
/// Copies of a gossip message that a node receives and forwards.
const GOSSIP_COPIES: u32 = 10;

/// What it costs to receive an input.
pub(crate) fn cost(input: &Input) -> Duration {
    match input {
        Input::Gossiped(_) => MESSAGE * GOSSIP_COPIES + SIGNATURE,
        Input::Received(_, message) => MESSAGE + contents(message),
        _ => REQUEST,
    }
}

fn contents(message: &Message) -> Duration {
    match message {
        Message::Repair(repair::Message::Reports { reports, .. }) => {
            SIGNATURE * reports.len() as u32
        }
        Message::Control(control::Message::Present { requests, .. }) => {
            SIGNATURE + REQUEST * requests.len() as u32
        }
        Message::Control(control::Message::Changed(_) | control::Message::Granted(_))
        | Message::Election(election::Message::Claim(_))
        | Message::Relay(_) => SIGNATURE,
        Message::Control(message) => match Renewal::find(message) {
            Some(Renewal::Page(page)) => {
                REQUEST * (page.listed.len() + 2 * page.whole.len()) as u32
            }
            _ => Duration::ZERO,
        },
        _ => Duration::ZERO,
    }
}

/// Handles one event at a time, in the order of arrival.
pub(crate) struct Processor<E> {
    backlog: VecDeque<E>,
    is_busy: bool,
    /// The cost of the present event so far.
    pub(crate) spent: Duration,
}

impl<E> Default for Processor<E> {
    fn default() -> Self {
        Self { backlog: VecDeque::new(), is_busy: false, spent: Duration::ZERO }
    }
}

impl<E> Processor<E> {
    /// Adds an event; an urgent one waits for only one other. Returns whether the processor was
    /// idle, so that the caller has to start it.
    pub(crate) fn push(&mut self, event: E, is_urgent: bool) -> bool {
        let ahead = if is_urgent { 1 } else { usize::MAX };
        self.backlog.insert(ahead.min(self.backlog.len()), event);
        !std::mem::replace(&mut self.is_busy, true)
    }

    pub(crate) const fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// The next event. Without one, the processor becomes idle.
    pub(crate) fn pop(&mut self) -> Option<E> {
        self.is_busy = !self.backlog.is_empty();
        self.backlog.pop_front()
    }
}
