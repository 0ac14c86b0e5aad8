//! Routes the effects of the election: who can lead, and what a new controller means here.

use super::{Effect, Node, Turn};
use crate::core::jobs;
use crate::core::mesh::directory::RANKED_MAX;
use crate::core::mesh::election::{self, Why};
use crate::core::mesh::message::{Gossip, Message};
use crate::core::mesh::neighbours;
use crate::core::scheduler::controller;
use crate::model::id::{Leadership, NodeId};
use crate::model::outbox::Outbox;
use crate::model::report::NodeState;

impl Node {
    pub(super) fn tell_election(&mut self, input: election::Input, turn: &mut Turn<'_>) {
        let mut effects = Outbox::new();
        self.election.handle(input, turn.now, &mut effects);
        for effect in effects.drain() {
            match effect {
                election::Effect::Broadcast(claim) => {
                    let links: Vec<NodeId> = self.neighbours.links().keys().copied().collect();
                    for peer in links {
                        let message = election::Message::Claim(claim.clone());
                        self.send(peer, Message::Election(message), turn);
                    }
                    turn.out.push(Effect::Gossip(Gossip::Claim(claim)));
                }
                election::Effect::Connect(node) => {
                    self.tell_neighbours(neighbours::Input::RequestLink(node), turn);
                }
                election::Effect::CountAhead => self.count_ahead(turn),
                election::Effect::Followed(leadership) => self.on_followed(leadership, turn),
                election::Effect::Send(to, message) => {
                    self.send(to, Message::Election(message), turn);
                }
                election::Effect::StoreTerm(term) => turn.out.push(Effect::StoreTerm(term)),
            }
        }
        // A claim can arrive after the news of its signer's death. The other standbys may be guests
        // that have given up that controller, and those neither confirm a suspicion nor claim.
        if let Some(controller) = self.election.suspected()
            && self.directory.get(controller).is_some_and(|entry| !entry.is_alive())
        {
            self.tell_election(election::Input::Down(controller), turn);
        }
        self.note_vacancy(turn);
    }

    fn on_followed(&mut self, leadership: Leadership, turn: &mut Turn<'_>) {
        turn.out.push(Effect::Followed(leadership));
        self.vacant = false;
        if leadership.controller == self.me {
            let before = self.doubt_predecessor(turn);
            let members = self.membership.alive().filter(|it| Some(*it) != before).collect();
            self.tell_controller(
                controller::Input::Elected { term: leadership.term, members },
                turn,
            );
            self.look_for_lost(turn);
        } else {
            self.tell_controller(controller::Input::Deposed, turn);
            if self.is_small() {
                self.tell_neighbours(neighbours::Input::RequestLink(leadership.controller), turn);
            }
        }
        self.tell_jobs(jobs::Input::Controller(Some(leadership)), turn);
    }

    /// The controller before this one, if it has stopped answering. SWIM takes seconds to call it
    /// dead. Until it sends anything, nothing waits for it and no job is placed there.
    fn doubt_predecessor(&mut self, turn: &mut Turn<'_>) -> Option<NodeId> {
        let Why::Unreachable { before, .. } = self.election.claim()?.value().why else {
            return None;
        };
        if self.membership.is_alive(before) {
            self.doubted.insert(before);
            self.tell_controller(controller::Input::Unlinked(before), turn);
            self.tell_election(election::Input::Compare(before), turn);
        }
        Some(before)
    }

    /// Tells the jobs once when there is no controller, and when the same one is back.
    fn note_vacancy(&mut self, turn: &mut Turn<'_>) {
        let vacant = self.election.is_vacant();
        if vacant != std::mem::replace(&mut self.vacant, vacant) {
            turn.out.push(Effect::MeshChanged);
            let leadership = self.election.leadership().filter(|_| !vacant);
            self.tell_jobs(jobs::Input::Controller(leadership), turn);
        }
    }

    /// Tells the election which nodes can become controller, if that has changed.
    pub(super) fn rank(&mut self, turn: &mut Turn<'_>) {
        // Only admitted nodes can become controller.
        let able = self.report().state != NodeState::Leaving && self.is_admitted();
        let is_first = self.directory.ranked().any(|node| node == self.me);
        let behind = (able && !is_first).then_some(self.me);
        if self.directory.ranked().chain(behind).eq(self.candidates.iter().copied()) {
            return;
        }
        let first: Vec<NodeId> = self.directory.ranked().chain(behind).collect();
        self.candidates.clone_from(&first);
        let complete = first.len() < RANKED_MAX;
        self.tell_election(election::Input::Candidates { first, complete }, turn);
    }

    /// Counts the candidates ahead of this node. It visits every node, so it runs only on request.
    fn count_ahead(&mut self, turn: &mut Turn<'_>) {
        let ahead = self.directory.ahead_of(self.me, self.election.controller());
        let ahead = ahead.unwrap_or_else(|| self.directory.living());
        self.tell_election(election::Input::Ahead(ahead), turn);
    }
}
