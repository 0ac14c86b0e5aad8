//! Messages to and from other homes and executors: how a job has ended that another job waits for,
//! and whether an outcome is recorded. Routes the effects of this home's jobs.

use std::collections::{BTreeMap, BTreeSet};

use super::{Effect, Node, Turn};
use crate::core::jobs;
use crate::core::jobs::departure::Fate;
use crate::core::jobs::replicas;
use crate::core::mesh::neighbours;
use crate::model::compat::features::Feature;
use crate::model::control::{self, VIA_MAX};
#[cfg(feature = "daemon")]
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::task::TaskId;
#[cfg(feature = "daemon")]
use crate::model::time::{Instant, WallTime};

impl Node {
    pub(super) fn tell_jobs(&mut self, mut input: jobs::Input, turn: &mut Turn<'_>) {
        self.note_temporary(&mut input, turn.now);
        let mut effects = Outbox::new();
        let controller = self.election.controller().and_then(|node| self.directory.get(node));
        self.jobs.set_uses_pages(
            controller.is_some_and(|entry| entry.report().supports(Feature::Pages)),
        );
        self.jobs.handle(input, turn.now, turn.at, &mut effects);
        self.route_jobs(effects, turn);
    }

    /// See [`jobs::Jobs::on_preflight`].
    #[cfg(feature = "daemon")]
    pub(crate) fn on_preflight(
        &mut self,
        answer: (Grant, Option<Refusal>),
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.take_turn(now, at, out, |this, turn| {
            let mut effects = Outbox::new();
            this.jobs.on_preflight(answer, (now, at), &mut effects);
            this.route_jobs(effects, turn);
        });
    }

    /// See [`jobs::Jobs::on_not_carried`].
    #[cfg(feature = "daemon")]
    pub(crate) fn on_not_carried(&mut self, task: TaskId) {
        self.jobs.on_not_carried(task);
    }

    /// See [`jobs::Jobs::note_files`].
    #[cfg(feature = "daemon")]
    pub(crate) fn note_files(
        &mut self,
        note: (JobId, crate::model::results::FilesNote),
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.take_turn(now, at, out, |this, turn| {
            let mut effects = Outbox::new();
            this.jobs.note_files(note, (now, at), &mut effects);
            this.route_jobs(effects, turn);
        });
    }

    /// See [`jobs::Jobs::await_users`].
    #[cfg(feature = "daemon")]
    pub(crate) const fn await_users(&mut self, until: Instant) {
        self.jobs.await_users(until);
    }

    /// See [`jobs::Jobs::on_user_back`].
    #[cfg(feature = "daemon")]
    pub(crate) fn on_user_back(
        &mut self,
        job: JobId,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) -> bool {
        let mut has_waited = false;
        self.take_turn(now, at, out, |this, turn| {
            let mut effects = Outbox::new();
            has_waited = this.jobs.on_user_back(job, (now, at), &mut effects);
            this.route_jobs(effects, turn);
        });
        has_waited
    }

    pub(super) fn route_jobs(&mut self, mut effects: Outbox<jobs::Effect>, turn: &mut Turn<'_>) {
        for effect in effects.drain() {
            match effect {
                jobs::Effect::AskEnd { job, nodes } => self.ask_end(job, &nodes, turn),
                jobs::Effect::Control(message) => self.tell_the_controller(message, turn),
                // Too many nodes of a large mesh would contact a new controller for nothing.
                jobs::Effect::Present(requests) if requests.is_empty() && !self.is_small() => {}
                jobs::Effect::Present(requests) => {
                    let Some(leadership) = self.election.leadership() else { continue };
                    let report = self.reporting.signed().clone();
                    let present =
                        control::Message::Present { term: leadership.term, report, requests };
                    self.tell_the_controller(present, turn);
                }
                mut other => {
                    // A record to confirm is written as it is if its holders have lost theirs.
                    if let jobs::Effect::Store(record) | jobs::Effect::Confirm(record) = &mut other
                    {
                        self.add_mandate(record);
                    }
                    let Some(job) = other.job() else { continue };
                    let job = self.jobs.stored_with(job);
                    self.tell_replicas(replicas::Input::Job(job, other), turn);
                }
            }
        }
    }

    pub(super) fn tell_replicas(&mut self, input: replicas::Input, turn: &mut Turn<'_>) {
        let mut effects = Outbox::new();
        self.replicas.handle(input, turn.now, &mut effects);
        self.route_replicas(effects, turn);
    }

    pub(super) fn route_replicas(
        &mut self,
        mut effects: Outbox<replicas::Effect>,
        turn: &mut Turn<'_>,
    ) {
        // Other effects can change a job at once. Its new record must be stored after the old ones.
        effects.put_first(|effect| matches!(effect, replicas::Effect::Job(_)));
        for effect in effects.drain() {
            match effect {
                replicas::Effect::Choose(job, kept) => self.choose_holders(job, &kept, turn),
                replicas::Effect::Following(to, job, secret, message) => {
                    self.say(to, control::Message::Following { job, secret, message }, turn);
                }
                replicas::Effect::Forget(job) => turn.out.push(Effect::ForgetRegister(job)),
                replicas::Effect::Job(effect) => self.perform(effect, turn),
                replicas::Effect::Send(to, job, message) => {
                    self.say(to, control::Message::Replica { job, message }, turn);
                }
                replicas::Effect::Store { job, register, to, answer } => {
                    turn.out.push(Effect::StoreRegister(job, register, to, answer));
                }
                replicas::Effect::Tell(jobs::Input::Adopt(mut record)) => {
                    if let Fate::Moves(node) = self.fate(&record, turn.now) {
                        record.spec.need.node = Some(node);
                    }
                    let job = record.spec.id;
                    self.tell_jobs(jobs::Input::Adopt(record), turn);
                    // A service that has to stop must not replace an older version first.
                    self.settle_departure(job, turn);
                }
                replicas::Effect::Tell(input) => self.tell_jobs(input, turn),
            }
        }
    }

    /// Passes an effect of this home's jobs to the daemon.
    fn perform(&mut self, effect: jobs::Effect, turn: &mut Turn<'_>) {
        self.inform_submitter(&effect, turn);
        let receiver = match &effect {
            jobs::Effect::Attach { node, .. } => Some(*node),
            jobs::Effect::Offer { task, grant } => {
                let node = grant.value().node;
                let report = self.directory.get(node).map(|entry| entry.report());
                if node != self.me
                    && report.is_some_and(|report| report.supports(Feature::AskingAlways))
                {
                    self.jobs.expect_question(*task);
                }
                Some(node)
            }
            _ => None,
        };
        // In a large mesh there may be no link yet; the stream waits for one.
        if let Some(node) = receiver {
            self.tell_neighbours(neighbours::Input::RequestLink(node), turn);
        }
        turn.out.push(Effect::Job(effect));
    }

    /// Asks a home to acknowledge outcomes. Skipped while the home is down; the daemon repeats it.
    pub(super) fn remind(&mut self, home: NodeId, tasks: Vec<TaskId>, turn: &mut Turn<'_>) {
        if home == self.me || self.membership.is_alive(home) {
            self.say(home, control::Message::Unacknowledged { tasks, via: Vec::new() }, turn);
        }
    }

    /// An executor takes this node for the home of these tasks. If another node is their home now,
    /// it gets the question, and its answer comes back over this node, which the executor obeys.
    pub(super) fn on_unacknowledged(
        &mut self,
        from: NodeId,
        tasks: Vec<TaskId>,
        mut via: Vec<NodeId>,
        turn: &mut Turn<'_>,
    ) {
        let mut moved = BTreeMap::<NodeId, Vec<TaskId>>::new();
        let mut own = Vec::new();
        for task in tasks {
            match self.replicas.home_of(task.job).filter(|_| self.jobs.find(task.job).is_none()) {
                // An array of this home has no batch like this any more.
                Some((array, home)) if home == self.me => {
                    own.extend(self.jobs.is_confirmed(array).then_some(task));
                }
                Some((_, home)) => moved.entry(home).or_default().push(task),
                None => own.push(task),
            }
        }
        let mut tasks = self.jobs.acknowledged(own);
        // A later attempt or the end may be on too few disks yet. Between two attempts, only the
        // replicas know to which job another task of it belongs.
        let stored_with = |job| match self.jobs.find(job) {
            Some(_) => self.jobs.stored_with(job),
            None => self.replicas.home_of(job).map_or(job, |(stored, _)| stored),
        };
        tasks.retain(|task| !self.replicas.is_writing(stored_with(task.job)));
        if !tasks.is_empty() {
            self.say(from, control::Message::Acknowledged { tasks, via: via.clone() }, turn);
        }
        via.push(from);
        for (home, tasks) in moved {
            if via.len() <= VIA_MAX {
                self.say(home, control::Message::Unacknowledged { tasks, via: via.clone() }, turn);
            }
        }
    }

    pub(super) fn on_acknowledged(
        &mut self,
        from: NodeId,
        mut tasks: Vec<TaskId>,
        mut via: Vec<NodeId>,
        turn: &mut Turn<'_>,
    ) {
        let Some(to) = via.pop() else {
            turn.out.push(Effect::Acknowledged(from, tasks));
            return;
        };
        tasks.retain(|task| self.replicas.home_of(task.job).is_some_and(|(_, home)| home == from));
        if !tasks.is_empty() {
            self.say(to, control::Message::Acknowledged { tasks, via }, turn);
        }
    }

    /// Asks these nodes how a job has ended that this node does not know, or all if there are none.
    fn ask_end(&mut self, job: JobId, nodes: &BTreeSet<NodeId>, turn: &mut Turn<'_>) {
        let others = self
            .directory
            .alive()
            .filter(|report| report.supports(Feature::Holding) && report.node != self.me);
        let others = others.map(|report| report.node);
        let others: Vec<NodeId> =
            others.filter(|node| nodes.is_empty() || nodes.contains(node)).collect();
        for node in others {
            self.say(node, control::Message::AskEnd { job }, turn);
        }
    }

    /// Answers if this node knows the job.
    pub(super) fn answer_end(&mut self, to: NodeId, job: JobId, turn: &mut Turn<'_>) {
        let known = self.jobs.end_of(job).or_else(|| self.replicas.end_of(job));
        if let Some(succeeded) = known {
            let own = self.jobs.end_of(job).and_then(|_| self.jobs.find(job));
            let held = || self.replicas.was_called_off(job);
            let called_off = own.map_or_else(held, jobs::JobRecord::was_called_off);
            self.say(to, control::Message::JobEnd { job, succeeded, called_off }, turn);
        }
    }
}
