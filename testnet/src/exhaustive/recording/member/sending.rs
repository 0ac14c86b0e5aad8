//! How a node in the model of records sends its messages and its answers.

use gpuvine::core::jobs::replicas;
use gpuvine::model::id::NodeId;
use gpuvine::model::replica::Message;

use super::{Member, Turn};
use crate::exhaustive::recording::job::JOB;
use crate::exhaustive::recording::packet::Packet;
use crate::exhaustive::recording::rules::Write;
use crate::exhaustive::recording::{CONFLICT, RETURNED, Sabotage};
use crate::sim::invariants::Violation;

impl Member {
    /// Sends a message about the record. A node is its own holder without a network.
    pub(super) fn send(
        &mut self,
        to: NodeId,
        mut message: Message,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        match &mut message {
            Message::Accept { replica, .. } if turn.sabotage == Some(Sabotage::KeepEpoch) => {
                replica.epoch = 0;
            }
            Message::Promise { accepted, .. }
                if turn.sabotage == Some(Sabotage::HideValue) && to != self.id =>
            {
                *accepted = None;
            }
            _ => {}
        }
        let mut reaches = true;
        match &message {
            Message::Accept { ballot, replica } => {
                if replica.holders.nodes.len() > 1 && replica.holders.before.len() == 1 {
                    turn.sights.see(RETURNED);
                }
                self.asks = Some((*ballot, true));
                self.written = Some(Write::new(*ballot, replica.clone())?);
                reaches = ballot.number <= turn.limits.numbers;
            }
            Message::Prepare { ballot, .. } => {
                self.asks = Some((*ballot, false));
                reaches = ballot.number <= turn.limits.numbers;
            }
            Message::Conflict { .. } => turn.sights.see(CONFLICT),
            _ => {}
        }
        if to == self.id {
            return self.replicate(replicas::Input::Received(to, JOB, message), turn);
        }
        let (from, to) = (self.number, turn.node(to));
        turn.packets.extend(reaches.then_some(Packet::Record { from, to, message }));
        Ok(())
    }

    pub(super) fn sync(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        for (register, to, answer) in std::mem::take(&mut self.storing) {
            self.disk = Some(register);
            if turn.sabotage != Some(Sabotage::AnswerFirst) {
                self.send(to, answer, turn)?;
            }
        }
        Ok(())
    }
}
