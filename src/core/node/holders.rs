//! Chooses the nodes that store the record of a job, and checks the records that others send.
//!
//! Holders are always-on nodes: three, or one if there are fewer. Other nodes hold records only in
//! a mesh in which no node is always on.

use super::{Node, Turn};
use crate::core::jobs::replicas::{self, HOLDERS};
use crate::core::jobs::{JobRecord, JobSpec};
use crate::core::mesh::neighbours;
use crate::core::policy::Action;
use crate::core::scheduler::placement::could_fill;
use crate::model::id::{JobId, NodeId};
use crate::model::mandate::Mandate;
use crate::model::replica::{Message, Replica};
use crate::model::report::{NodeState, Report};

/// What decides who may hold a job.
#[derive(Clone, Copy)]
struct ToHold<'a> {
    job: JobId,
    has_files: bool,
    spec: Option<&'a JobSpec>,
    has_mandate: bool,
}

impl Node {
    /// The nodes that shall store the record of a job: some of them are given, beginning with this
    /// one. Each job gets others, so that the work is spread. If there are too few, only this node.
    /// If this node is not among them, the first one shall become the home.
    pub fn holders(&self, job: JobId, holders: Vec<NodeId>, has_files: bool) -> Vec<NodeId> {
        self.choose(ToHold { job, has_files, spec: None, has_mandate: false }, holders)
    }

    /// The same for a job that is submitted here.
    #[doc(hidden)]
    pub fn holders_of_new(&self, spec: &JobSpec) -> Vec<NodeId> {
        // The same ones as for a job that has to end first, so that both have the same home.
        let awaited = spec.start.after.first().and_then(|after| {
            let copy = self.jobs.find(after.job).filter(|record| !record.state.is_ended());
            self.replicas.written(after.job).or(copy)
        });
        let home = awaited.and_then(|record| record.copy_of).map(|ballot| ballot.node);
        let others = awaited.into_iter().flat_map(|record| &record.holders.nodes).copied();
        let mut kept = vec![self.me];
        for node in home.into_iter().chain(others) {
            if !kept.contains(&node) && self.directory.get(node).is_some_and(|it| it.is_alive()) {
                kept.push(node);
            }
        }
        let has_files = spec.task.as_ref().is_some_and(|task| task.files.is_some());
        self.choose(ToHold { job: spec.id, has_files, spec: Some(spec), has_mandate: true }, kept)
    }

    fn choose(&self, what: ToHold<'_>, mut kept: Vec<NodeId>) -> Vec<NodeId> {
        let stays_on = self.report().stays_on();
        let report = |node: &NodeId| self.directory.get(*node).map(|entry| entry.report());
        // Nodes of earlier versions do not say it, and cannot take a job over at once.
        let is_on = |report: &Report| {
            report.stays_on() || stays_on && report.always_on.is_none() && !report.gpus.is_empty()
        };
        if stays_on {
            kept.retain(|node| report(node).is_none_or(is_on));
            return self.fill(what, kept, is_on);
        }
        if what.spec.is_some_and(|spec| spec.need.node == Some(self.me)) {
            return vec![self.me];
        }
        let can_hold = self.can_hold(what);
        let known = self.directory.iter().map(|(_, entry)| entry.report());
        let known = known.chain(self.remembered.all());
        if !known.filter(|report| is_on(report)).any(&can_hold) {
            return self.fill(what, kept, |_| true);
        }
        kept.retain(|node| report(node).is_some_and(|it| is_on(it) && can_hold(it)));
        if kept.is_empty() {
            let servers = self.directory.alive().filter(|it| is_on(it) && can_hold(it));
            kept.extend(servers.min_by_key(|it| self.rank_as_home(what, it)).map(|it| it.node));
        }
        // Otherwise the job is handed over when an always-on node is back.
        if kept.is_empty() { vec![self.me] } else { self.fill(what, kept, is_on) }
    }

    /// Adds holders until there are three. If there are too few, only the first one holds the job:
    /// two would be worse than one, because both would have to be there.
    fn fill(
        &self,
        what: ToHold<'_>,
        mut holders: Vec<NodeId>,
        is_wanted: impl Fn(&Report) -> bool,
    ) -> Vec<NodeId> {
        if holders.len() < HOLDERS {
            let can_hold = self.can_hold(what);
            let others = self.directory.alive().filter(|report| !holders.contains(&report.node));
            let others = others.filter(|report| is_wanted(report) && can_hold(report));
            let mut others: Vec<NodeId> = others.map(|report| report.node).collect();
            others.sort_unstable_by_key(|node| distance(*node, what.job.bits().rotate_left(4)));
            holders.extend(others);
        }
        holders.truncate(if holders.len() < HOLDERS { 1 } else { HOLDERS });
        holders
    }

    /// The best home is the lowest. It gets the job's data, so it should be able to run the job.
    /// All jobs of one submitter prefer the same home, so that each file is sent once.
    fn rank_as_home(&self, what: ToHold<'_>, report: &Report) -> (bool, bool, bool, u64) {
        let is_linked = self.neighbours.links().contains_key(&report.node);
        let could_run = what.spec.is_none_or(|spec| could_fill(&spec.need, report));
        let distance = distance(report.node, distance(self.me, 0));
        (!is_linked, report.disk_full.is_some(), !could_run, distance)
    }

    fn can_hold<'a>(&'a self, what: ToHold<'a>) -> impl Fn(&Report) -> bool + 'a {
        // Such a node would run the job as the user that the membership of its home names.
        let is_earlier = |report: &Report| report.always_on.is_none() && !report.gpus.is_empty();
        let mandate_counts = what.has_mandate && !self.directory.alive().any(is_earlier);
        move |report| {
            let is_mandated =
                mandate_counts && report.always_on.is_some() && self.may_run_tasks(report.node);
            let allows = |spec: &JobSpec| {
                let origin = spec.origin.unwrap_or(self.me);
                report.allows(Some(origin).filter(|_| !spec.in_mesh), &spec.owner)
            };
            report.holds_jobs
                // An earlier version would forget a part of the record.
                && (report.data.is_some() || !what.has_files)
                && report.state != NodeState::Leaving
                && what.spec.is_none_or(allows)
                && (is_mandated || self.peer_rights.may(report.node, Action::HoldJobs))
        }
    }

    /// Changes the holders of a job, which keeps those that are given if they are fit. A change
    /// cannot be taken back, and needs a majority of the new ones. Nodes that are only thought to
    /// be alive must not be that majority: the job would wait for them, perhaps for ever.
    pub(super) fn choose_holders(&mut self, job: JobId, kept: &[NodeId], turn: &mut Turn<'_>) {
        let Some(record) = self.replicas.written(job) else { return };
        let what = ToHold {
            job,
            has_files: record.spec.task.as_ref().is_some_and(|task| task.files.is_some()),
            spec: Some(&record.spec),
            has_mandate: record.mandate.is_some(),
        };
        let holders = self.choose(what, kept.to_vec());
        let is_new = |node: &NodeId| !kept.contains(node);
        let unlinked = holders.iter().copied().filter(is_new);
        let unlinked: Vec<NodeId> =
            unlinked.filter(|node| !self.neighbours.links().contains_key(node)).collect();
        if 2 * unlinked.len() >= holders.len() {
            // This is called again when one of them has a link, or is found to be dead.
            for node in unlinked {
                self.tell_neighbours(neighbours::Input::RequestLink(node), turn);
            }
            return;
        }
        let report = |node: &NodeId| self.directory.get(*node).map(|entry| entry.report());
        let may_sleep = |it: &Report| it.sleeps() || !it.stays_on() && it.gpus.is_empty();
        let is_better = holders.first().and_then(report).is_some_and(Report::stays_on)
            && record.holders.nodes.iter().filter_map(report).any(may_sleep);
        let change = match is_better {
            true => replicas::Input::Move(job, holders),
            false => replicas::Input::Holders(job, holders),
        };
        self.tell_replicas(change, turn);
    }

    /// Signs the mandate for a job that was submitted here, unless its register has one.
    pub(super) fn add_mandate(&self, record: &mut JobRecord) {
        let JobSpec { id, origin, owner, secret, .. } = &record.spec;
        let is_own = *origin == Some(self.me) && record.copy_of.is_none() && !record.spec.is_part();
        let has_one = self.replicas.written(*id).is_some_and(|written| written.mandate.is_some());
        if is_own && !has_one && !record.state.is_ended() {
            let mandate = Mandate::new(*id, owner.clone(), *secret, self.report().proof.clone());
            record.mandate = Some(self.key.sign(mandate));
        }
    }

    /// Whether a node may say this about the record of a job. This node may become the job's home,
    /// and other nodes then run it for its owner.
    pub(super) fn may_write(&self, from: NodeId, job: JobId, message: &Message) -> bool {
        // Nobody takes over a job whose user is watching here.
        let is_attached = self.jobs.find(job).is_some_and(|record| record.spec.origin.is_none());
        if from == self.me {
            return true;
        }
        if is_attached || !self.peer_rights.may_keep_jobs(from) {
            return false;
        }
        match message {
            Message::Accept { replica, .. } => {
                replica.home == from && self.believes(from, job, replica)
            }
            // This node may have forgotten the job.
            Message::Promise { accepted: Some((_, replica)), .. } if message.is_about_home() => {
                self.believes(from, job, replica)
            }
            Message::Promise { accepted: Some((_, replica)), .. } => replicas::record(replica)
                .is_none_or(|record| self.is_origin_true(from, job, replica, &record)),
            _ => true,
        }
    }

    /// Whether this node stores a record that another one sends.
    fn believes(&self, from: NodeId, job: JobId, replica: &Replica) -> bool {
        let rights = &self.peer_rights;
        let is_same_user = || rights.may_hand_over(from, self.me, || replicas::owner(replica));
        // Nobody can run what nobody can read.
        let Some(record) = replicas::record(replica) else { return is_same_user() };
        let is_mandated = record.mandate.as_ref().is_some_and(|mandate| {
            mandate.signer() == replica.origin && mandate.value().job == job
        });
        let is_known = self.replicas.replica(job).is_some_and(|it| it.secret == replica.secret);
        let has_ended = record.state.is_ended() && self.may_run_tasks(from);
        rights.may_speak_for(from, record.spec.submitter(), &record.spec.owner)
            && self.is_origin_true(from, job, replica, &record)
            && (is_mandated || is_known || has_ended || is_same_user())
    }

    /// Whether a record names its submitter once, and names this node only for a job that was
    /// submitted here. Such a job would run with the caches and the user id of this node's users.
    fn is_origin_true(
        &self,
        from: NodeId,
        job: JobId,
        replica: &Replica,
        record: &JobRecord,
    ) -> bool {
        if record.spec.origin != Some(replica.origin) || record.spec.id != job {
            return false;
        }
        let own = self.jobs.find(job).map(|own| (own.spec.origin, own.spec.secret));
        let held = self.replicas.replica(job).map(|held| (Some(held.origin), held.secret));
        let is_signed = record.mandate.as_ref().is_some_and(|mandate| {
            mandate.signer() == self.me && mandate.value().is_for(job, replica.secret)
        });
        replica.origin != self.me
            || [own, held].contains(&Some((Some(self.me), replica.secret)))
            || is_signed
            || record.state.is_ended()
            || self.peer_rights.has_same_user(from, self.me)
    }

    /// Whether a node is believed that tells how a job has ended.
    pub(super) fn may_tell_end(&self, from: NodeId, job: JobId) -> bool {
        let stays_on = self.directory.get(from).is_some_and(|entry| entry.report().stays_on());
        self.peer_rights.may(from, Action::HoldJobs)
            || stays_on && self.may_run_tasks(from)
            || self.jobs.is_awaited_from(job, from)
    }
}

fn distance(node: NodeId, to: u64) -> u64 {
    node.0.first_chunk().map_or(0, |start| u64::from_le_bytes(*start)) ^ to
}
