//! Routes the effects of each state machine to the others, or to the daemon.

use serde_bytes::ByteBuf;

use super::{Effect, Node, SignedReport, Turn};
use crate::core::executor::ledger;
use crate::core::jobs;
use crate::core::jobs::replicas;
use crate::core::mesh::election;
use crate::core::mesh::membership;
use crate::core::mesh::message::{Gossip, Message};
use crate::core::mesh::neighbours;
use crate::core::mesh::repair;
use crate::core::mesh::reporting;
use crate::core::policy::Rights;
use crate::core::scheduler::controller;
use crate::model::compat::messages::LaterMessage;
use crate::model::control::{self, Relayed};
use crate::model::id::{Incarnation, Leadership, NodeId, Version};
use crate::model::outbox::Outbox;
use crate::model::renewal::Renewal;
use crate::model::report::{NO_SENIORITY, NodeState};
use crate::model::signed::Signed;
use crate::model::terms::Notice;

impl Node {
    pub(super) fn tell_membership(&mut self, input: membership::Input, turn: &mut Turn<'_>) {
        let mut effects = Outbox::new();
        self.membership.handle(input, turn.now, &mut effects);
        for effect in effects.drain() {
            match effect {
                membership::Effect::Verify(node) => {
                    self.tell_neighbours(neighbours::Input::RequestLink(node), turn);
                }
                membership::Effect::Down(node) => self.on_down(node, turn),
                membership::Effect::NewerSeen(incarnation) => {
                    let (_, version) = self.report().age();
                    self.outbid((incarnation, version), turn);
                }
                membership::Effect::Send(to, bytes) => {
                    self.send(to, Message::Swim(ByteBuf::from(bytes)), turn);
                }
                membership::Effect::Up(node) => self.on_up(node, turn),
            }
        }
    }

    pub(super) fn on_recognized(
        &mut self,
        node: NodeId,
        rights: Rights,
        user: Option<String>,
        turn: &mut Turn<'_>,
    ) {
        if self.peer_rights.insert(node, rights, user) {
            if rights == Rights::NONE {
                for input in self.election.forget_expelled(node) {
                    self.tell_election(input, turn);
                }
            } else {
                self.on_job_input(jobs::Input::NodeReadmitted(node), turn);
                self.note_if_temporary(node, turn);
            }
            self.controller.review_requests(node);
            self.tell_controller(controller::Input::FleetChanged(node), turn);
            turn.out.push(Effect::MeshChanged);
        }
    }

    pub(super) fn on_linked(&mut self, node: NodeId, relay: Option<NodeId>, turn: &mut Turn<'_>) {
        self.tell_neighbours(neighbours::Input::Linked(node, relay), turn);
        // Gossip from before a node's first links is lost, and repair takes seconds. The peers of a
        // new node ask for its report when that has a join order.
        if self.is_admitted() {
            self.send_changed(node, self.reporting.signed().clone(), turn);
        }
        self.tell_membership(membership::Input::Met(node), turn);
        self.tell_repair(repair::Input::Linked(node), turn);
        self.tell_election(election::Input::Linked(node), turn);
        self.tell_controller(controller::Input::Linked(node), turn);
        // Messages sent to the controller before the link was open may be lost, so send them again.
        if self.election.controller() == Some(node) {
            self.tell_jobs(jobs::Input::Controller(self.election.leadership()), turn);
        }
        self.tell_jobs(jobs::Input::NodeUp(node), turn);
        // The event may be late. A dead node would count as up for ever: it cannot die again.
        if self.membership.is_alive(node) {
            self.tell_replicas(replicas::Input::NodeUp(node), turn);
        }
        turn.out.push(Effect::MeshChanged);
    }

    pub(super) fn on_unlinked(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.tell_neighbours(neighbours::Input::Unlinked(node), turn);
        self.tell_repair(repair::Input::Unlinked(node), turn);
        // A deliberate disconnect is not a failure.
        if !self.membership.parts_with(node, turn.now) {
            self.tell_controller(controller::Input::Unlinked(node), turn);
            self.look_for_lost(turn);
        }
        self.tell_election(election::Input::Unlinked(node), turn);
        self.tell_membership(membership::Input::LinkLost(node), turn);
        turn.out.push(Effect::MeshChanged);
    }

    fn on_up(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.directory.mark(node, true, turn.now);
        self.election.on_up(node);
        self.on_node_changed(node, turn);
        if self.election.controller() == Some(node) {
            self.tell_election(election::Input::Deadline, turn);
        }
        self.tell_replicas(replicas::Input::NodeUp(node), turn);
    }

    fn on_down(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.directory.mark(node, false, turn.now);
        self.doubted.remove(&node);
        self.tell_neighbours(neighbours::Input::Gone(node), turn);
        // A connection to a dead node is useless: close it.
        turn.out.push(Effect::Disconnect(node));
        self.tell_controller(controller::Input::MemberDown(node), turn);
        self.rank(turn);
        self.tell_election(election::Input::Down(node), turn);
        self.tell_jobs(jobs::Input::NodeDown(node), turn);
        self.tell_replicas(replicas::Input::NodeDown(node), turn);
        self.follow_closing(node, turn);
        turn.out.push(Effect::MeshChanged);
    }

    /// A node has a new report or is alive again.
    fn on_node_changed(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        turn.out.push(Effect::MeshChanged);
        self.replicas.on_retiring(node, self.is_retiring(node), turn.now);
        let Some(entry) = self.directory.get(node).filter(|entry| entry.is_alive()) else { return };
        let leaving = entry.report().state == NodeState::Leaving;
        if node != self.me {
            self.tell_neighbours(neighbours::Input::Alive(node), turn);
        }
        self.rank(turn);
        self.follow_server(node, turn);
        self.follow_closing(node, turn);
        if leaving {
            self.tell_election(election::Input::Left(node), turn);
        } else {
            self.election.on_staying(node);
        }
        if self.election.is_controller() && !turn.presenting {
            self.tell_controller(controller::Input::FleetChanged(node), turn);
        }
    }

    pub(super) fn tell_repair(&mut self, input: repair::Input, turn: &mut Turn<'_>) {
        let mut effects = Outbox::new();
        self.repair.handle(input, &self.directory, turn.now, &mut effects);
        for effect in effects.drain() {
            match effect {
                repair::Effect::Compare(peer) => {
                    self.tell_membership(membership::Input::Compare(peer), turn);
                    self.tell_election(election::Input::Compare(peer), turn);
                    // Two nodes that declared each other dead may have missed each other's return.
                    if !self.membership.is_alive(peer) {
                        self.tell_membership(membership::Input::Met(peer), turn);
                    }
                }
                repair::Effect::Learnt(report) => self.learn(report, turn),
                repair::Effect::Pulled => self.on_pulled(turn),
                repair::Effect::Send(to, message) => self.send(to, Message::Repair(message), turn),
            }
        }
    }

    /// The directory of another node has arrived: take the next place in the join order.
    fn on_pulled(&mut self, turn: &mut Turn<'_>) {
        if !self.is_admitted() {
            let others = self.directory.iter().filter(|(node, _)| *node != self.me);
            let placed = others.map(|(_, entry)| entry.report().seniority);
            let last = placed.filter(|seniority| *seniority != NO_SENIORITY).max();
            let place = last.map_or(1, |last| (last + 1).min(NO_SENIORITY - 1));
            turn.out.push(Effect::StoreSeniority(place));
            self.tell_reporting(reporting::Input::Seniority(place), turn);
        }
        self.tell_election(election::Input::Pulled, turn);
    }

    /// Handles a report from gossip, repair or a direct message.
    pub(super) fn learn(&mut self, report: SignedReport, turn: &mut Turn<'_>) {
        let (node, age) = (report.value().node, report.value().age());
        if node == self.me {
            if age > self.report().age() && report.signer() == node {
                self.outbid(age, turn);
            }
            return;
        }
        if self.is_of_forgotten(&report, turn.at) {
            return;
        }
        if self.may_run_tasks(node) && self.reporting.see_gpus(&report.value().gpus) {
            let before = self.report().age();
            self.tell_reporting(reporting::Input::Deadline, turn);
            self.show_controller(before, turn);
        }
        let before = self.directory.get(node).map(|entry| entry.signed().clone());
        let has_come_on = report.value().stays_on()
            && before.as_ref().is_none_or(|before| !before.value().stays_on());
        if self.directory.insert(report, turn.now) {
            if let Some(entry) = self.directory.get(node) {
                self.remembered.replace(before, entry.report(), turn.now);
            }
            self.tell_membership(membership::Input::Repaired(node, age.0), turn);
            let alive = self.membership.is_alive(node);
            self.directory.mark(node, alive, turn.now);
            self.on_node_changed(node, turn);
            if self.is_temporary(node) {
                self.on_temporary_report(node, turn);
            }
            if has_come_on && alive {
                // Jobs may have waited for such a holder.
                self.tell_replicas(replicas::Input::NodeUp(node), turn);
            }
        }
    }

    /// Other nodes know a later start of this node than its own disk.
    fn outbid(&mut self, seen: (Incarnation, Version), turn: &mut Turn<'_>) {
        let before = self.report().incarnation;
        self.tell_reporting(reporting::Input::NewerSeen(seen.0, seen.1), turn);
        let incarnation = self.report().incarnation;
        if incarnation > before {
            turn.out.push(Effect::StoreIncarnation(incarnation));
            self.tell_ledger(ledger::Input::Incarnation(incarnation), turn);
            self.tell_membership(membership::Input::Incarnation(incarnation), turn);
        }
    }

    pub(super) fn tell_neighbours(&mut self, input: neighbours::Input, turn: &mut Turn<'_>) {
        let mut effects = Outbox::new();
        self.neighbours.handle(input, &self.directory, turn.now, &mut effects);
        if let Some(circle) = self.neighbours.new_circle() {
            self.tell_membership(membership::Input::Circle(circle), turn);
        }
        for effect in effects.drain() {
            let effect = match effect {
                neighbours::Effect::Dial(node, addresses) => Effect::Dial(node, addresses),
                neighbours::Effect::DialAddress(address) => Effect::DialAddress(address),
                neighbours::Effect::DialThrough(node, relays) => Effect::DialThrough(node, relays),
                neighbours::Effect::Disconnect(node) => {
                    self.tell_membership(membership::Input::Parting(node), turn);
                    Effect::Disconnect(node)
                }
                neighbours::Effect::Relay(over, to, message) => {
                    let relayed = self.key.sign(Relayed { to, message });
                    Effect::Send(over, Message::Relay(relayed))
                }
                neighbours::Effect::Send(to, message) => Effect::Send(to, message),
            };
            turn.out.push(effect);
        }
    }

    /// Whether the mesh is fully linked.
    pub(super) fn is_small(&self) -> bool {
        self.directory.living() <= neighbours::FULL_MAX + 1
    }

    pub(super) fn send(&mut self, to: NodeId, message: Message, turn: &mut Turn<'_>) {
        self.tell_neighbours(neighbours::Input::Send(to, message), turn);
    }

    pub(super) fn tell_reporting(&mut self, input: reporting::Input, turn: &mut Turn<'_>) {
        let mut effects = Outbox::new();
        self.reporting.handle(input, turn.now, &mut effects);
        for effect in effects.drain() {
            match effect {
                reporting::Effect::Changed(report) => {
                    self.remembered.replace(None, report.value(), turn.now);
                    self.directory.insert(report, turn.now);
                    self.directory.mark(self.me, true, turn.now);
                    self.on_node_changed(self.me, turn);
                }
                reporting::Effect::Gossip(report) => {
                    turn.out.push(Effect::Gossip(Gossip::Report(report)));
                }
            }
        }
    }

    pub(super) fn tell_ledger(&mut self, input: ledger::Input, turn: &mut Turn<'_>) {
        let mut effects = Outbox::new();
        self.ledger.handle(input, &mut effects);
        for effect in effects.drain() {
            match effect {
                ledger::Effect::Changed => self.on_leases_changed(turn),
                other => turn.out.push(Effect::Ledger(other)),
            }
        }
    }

    pub(super) fn on_leases_changed(&mut self, turn: &mut Turn<'_>) {
        let before = self.report().age();
        let leases = reporting::Input::Leases(self.ledger.gpus(), self.ledger.gpuless());
        self.tell_reporting(leases, turn);
        self.show_controller(before, turn);
    }

    /// Sends the controller a report that is newer than `before`. Other nodes get it by gossip.
    pub(super) fn show_controller(&mut self, before: (Incarnation, Version), turn: &mut Turn<'_>) {
        if self.report().age() == before {
            return;
        }
        let controller = self.election.controller();
        if let Some(controller) = controller.filter(|controller| *controller != self.me) {
            let report = self.reporting.signed().clone();
            self.send_changed(controller, report, turn);
        }
    }

    pub(super) fn send_changed(&mut self, to: NodeId, report: SignedReport, turn: &mut Turn<'_>) {
        self.send(to, Message::Control(control::Message::Changed(report)), turn);
    }

    /// Withdraws the attempt of a misplaced grant. Returns whether the message was one.
    fn withdraws_misplaced(&mut self, message: &control::Message, turn: &mut Turn<'_>) -> bool {
        let Some(attempt) = self.misplaced(message) else { return false };
        self.tell_the_controller(control::Message::Withdraw { attempt }, turn);
        true
    }

    pub(super) fn tell_the_controller(&mut self, message: control::Message, turn: &mut Turn<'_>) {
        if let Some(controller) = self.election.controller() {
            self.say(controller, message, turn);
        }
    }

    /// Sends a control message, possibly to this node itself: see [`Turn::to_self`].
    pub(super) fn say(&mut self, to: NodeId, message: control::Message, turn: &mut Turn<'_>) {
        if to == self.me {
            turn.to_self.push_back(message);
        } else {
            self.send(to, Message::Control(message), turn);
        }
    }

    pub(super) fn control(&mut self, from: NodeId, message: control::Message, turn: &mut Turn<'_>) {
        match message.later() {
            Some(LaterMessage::Renewal(Renewal::Page(_))) => {
                return self.for_controller(from, message, turn);
            }
            Some(LaterMessage::Notice(task, Notice::GiveWay(user))) => {
                return self.on_give_way(from, task, user, turn);
            }
            Some(LaterMessage::Notice(attempt, Notice::Unfit(unfit))) => {
                return self.on_unfit(from, attempt.job, unfit, turn);
            }
            Some(_) => return self.tell_jobs(jobs::Input::Received(from, Box::new(message)), turn),
            None => {}
        }
        match message {
            control::Message::AskEnd { job } => self.answer_end(from, job, turn),
            control::Message::Acknowledged { tasks, via } => {
                self.on_acknowledged(from, tasks, via, turn);
            }
            control::Message::Changed(report) => self.learn(report, turn),
            control::Message::Following { job, secret, message } => {
                self.on_following((from, job, secret), message, turn);
            }
            control::Message::JobEnd { job, succeeded, called_off } => {
                if self.may_tell_end(from, job) {
                    let known = jobs::Input::EndKnown { from, job, succeeded, called_off };
                    self.tell_jobs(known, turn);
                }
            }
            control::Message::NotController { follows } => {
                self.on_misdirected(from, follows, turn);
            }
            control::Message::Request(_)
            | control::Message::Present { .. }
            | control::Message::Withdraw { .. } => self.for_controller(from, message, turn),
            _ if self.contradicts(from, &message) => {}
            _ if self.withdraws_misplaced(&message, turn) => {}
            _ if self.handles_unfit(from, &message, turn) => {}
            control::Message::NoNodeLeft { .. }
            | control::Message::Forbidden { .. }
            | control::Message::Full { .. }
            | control::Message::Granted(_)
            | control::Message::GrantedAll(_)
            | control::Message::Infeasible { .. }
            | control::Message::Queued { .. } => {
                self.tell_jobs(jobs::Input::Received(from, Box::new(message)), turn);
            }
            control::Message::Replica { job, message } => {
                if self.may_write(from, job, &message) {
                    self.tell_replicas(replicas::Input::Received(from, job, message), turn);
                }
            }
            control::Message::Unacknowledged { tasks, via } => {
                self.on_unacknowledged(from, tasks, via, turn);
            }
        }
    }

    fn for_controller(&mut self, from: NodeId, mut message: control::Message, turn: &mut Turn<'_>) {
        if let control::Message::Present { report, requests, .. } = &message {
            // Do not schedule between the report and the requests that came with it.
            turn.presenting = !requests.is_empty();
            self.learn(report.clone(), turn);
            turn.presenting = false;
        }
        if self.election.is_controller() {
            for request in self.take_forbidden(from, &mut message) {
                let request = control::Message::Request(request);
                self.tell_controller(controller::Input::Forbidden(from, request), turn);
            }
            let input = match &message {
                control::Message::Request(request) if !self.may_request(from, request) => {
                    controller::Input::Forbidden(from, message)
                }
                _ => controller::Input::Received(from, message),
            };
            self.tell_controller(input, turn);
        } else {
            let follows = self.election.leadership();
            self.say(from, control::Message::NotController { follows }, turn);
        }
    }

    /// A node that was taken for the controller is not. If it follows a newer term, learn about it.
    fn on_misdirected(&mut self, from: NodeId, follows: Option<Leadership>, turn: &mut Turn<'_>) {
        let ours = self.election.leadership();
        if from != self.me && follows > ours {
            self.tell_election(election::Input::Compare(from), turn);
        }
    }

    /// Delivers a relayed message to this node, or forwards it over one more link.
    pub(super) fn relay(&mut self, relayed: Signed<Relayed>, turn: &mut Turn<'_>) {
        let to = relayed.value().to;
        if to == self.me {
            let message = relayed.value().message.clone();
            self.control(relayed.signer(), message, turn);
        } else if self.neighbours.links().contains_key(&to) {
            self.send(to, Message::Relay(relayed), turn);
        }
    }
}
