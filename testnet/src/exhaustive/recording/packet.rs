//! The messages of the model of records.

use std::fmt;

use gpuvine::model::replica::Message;

/// A message in the network. It may arrive at any time, several times, or never.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Packet {
    /// Between a writer and a holder.
    Record { from: usize, to: usize, message: Message },
    /// From a start of a home to the node with a task: an offer, or the question whether the node
    /// has it.
    Ask { home: usize, start: u64, task: usize, offers: bool },
}

impl fmt::Display for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ask { home, task, offers: true, .. } => {
                write!(f, "node {home} offers task {task}")
            }
            Self::Ask { home, task, .. } => write!(f, "node {home} asks for task {task}"),
            Self::Record { from, message, .. } => match message {
                Message::Accept { ballot, replica } => {
                    let (number, epoch, ended) = (ballot.number, replica.epoch, replica.ended);
                    write!(f, "write {number} of node {from}, epoch {epoch}, ended {ended}")
                }
                Message::Prepare { ballot, .. } => {
                    write!(f, "question {} of node {from}", ballot.number)
                }
                Message::Accepted { ballot } => {
                    write!(f, "from node {from}: write {} is stored", ballot.number)
                }
                Message::Ended => write!(f, "from node {from}: the job has ended long ago"),
                Message::Conflict { ballot, promised } => {
                    let (number, least) = (ballot.number, promised.number);
                    write!(f, "from node {from}: {number} is too late, at least {least}")
                }
                Message::Promise { ballot, accepted } => {
                    let has = accepted.as_ref().map(|(ballot, _)| ballot.number);
                    write!(f, "from node {from}: answer to {}, has {has:?}", ballot.number)
                }
            },
        }
    }
}
