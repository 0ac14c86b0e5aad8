//! Chooses the nodes that store the record of a job.
//!
//! Holders are always-on nodes: three, or as many as there are. Other nodes hold records only in
//! a mesh in which no node is always on.

use super::{Node, Turn};
use crate::core::jobs::replicas::{self, HOLDERS};
use crate::core::jobs::{JobRecord, JobSpec};
use crate::core::mesh::neighbours;
use crate::core::policy::Action;
use crate::model::compat::features::Feature;
use crate::model::id::{JobId, NodeId};
use crate::model::mandate::Mandate;
use crate::model::order::Order as _;
use crate::model::report::{NodeState, Report};
use crate::model::task::TaskSpec;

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
        let has_files = spec.task.as_ref().is_some_and(|task| task.files.is_some());
        let what = ToHold { job: spec.id, has_files, spec: Some(spec), has_mandate: true };
        // The submitter of the earlier job may hold only its own jobs.
        let can_hold = self.can_hold(what);
        let mut kept = vec![self.me];
        for node in home.into_iter().chain(others) {
            let entry = self.directory.get(node);
            if !kept.contains(&node)
                && entry.is_some_and(|entry| entry.is_alive() && can_hold(entry.report()))
            {
                kept.push(node);
            }
        }
        self.choose(what, kept)
    }

    fn choose(&self, what: ToHold<'_>, mut kept: Vec<NodeId>) -> Vec<NodeId> {
        let stays_on = self.report().stays_on();
        let report = |node: &NodeId| self.directory.get(*node).map(|entry| entry.report());
        let may_notify = |it: &Report| what.spec.is_none_or(|spec| self.may_notify(it, spec));
        kept.retain(|node| *node == self.me || report(node).is_none_or(may_notify));
        kept.retain(|node| *node == self.me || !self.is_retiring(*node));
        // Nodes of earlier versions do not say it, and cannot take a job over at once.
        let is_on = |report: &Report| report.stays_on() || stays_on && report.is_earlier_server();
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
            // A job that its user watches must not come to depend on other laptops.
            let is_attached = what.spec.is_some_and(|spec| !spec.detached);
            return if is_attached { vec![self.me] } else { self.fill(what, kept, |_| true) };
        }
        kept.retain(|node| report(node).is_some_and(|it| is_on(it) && can_hold(it)));
        if kept.is_empty() {
            let servers = self.directory.alive().filter(|it| is_on(it) && can_hold(it));
            kept.extend(servers.min_by_key(|it| self.rank_as_home(what, it)).map(|it| it.node));
        }
        // Otherwise the job is handed over when an always-on node is back.
        if kept.is_empty() { vec![self.me] } else { self.fill(what, kept, is_on) }
    }

    /// The server that stores the final record of a job in place of this one, which retires.
    pub(super) fn server_for_end(&self, spec: &JobSpec) -> Option<NodeId> {
        let what = ToHold { job: spec.id, has_files: false, spec: Some(spec), has_mandate: true };
        let can_hold = self.can_hold(what);
        let servers =
            self.directory.alive().filter(|report| report.can_stand_by() && can_hold(report));
        servers.map(|report| report.node).min_by_key(|node| lot(*node, spec.id))
    }

    /// Adds holders until there are three. If there are too few, only the first one holds the job.
    /// An always-on home adds its standby itself, because only it can go on without that.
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
            others.sort_unstable_by_key(|node| lot(*node, what.job));
            holders.extend(others);
        }
        if self.is_retiring(self.me) {
            // Only a standby takes a job from a home that is still running.
            let is_up =
                |node: &NodeId| self.directory.get(*node).is_some_and(|entry| entry.is_alive());
            holders.order_by_key(|node| !is_up(node));
            holders.truncate(2);
        }
        let can_stand_by =
            |node: &NodeId| self.directory.get(*node).is_some_and(|it| it.report().can_stand_by());
        // A submitter of version 0.1 gives up a job when one of two holders is expelled.
        let origin = what.spec.and_then(|spec| self.directory.get(spec.origin?));
        let is_followed = origin.is_none_or(|entry| entry.report().supports(Feature::Pairs));
        let is_pair =
            is_followed && holders.first() == Some(&self.me) && holders.iter().all(can_stand_by);
        holders.truncate(if holders.len() < HOLDERS && !is_pair { 1 } else { HOLDERS });
        holders
    }

    /// The best home is the lowest. It gets the job's data, so it should be able to run the job.
    /// All jobs of one submitter prefer the same home, so that each file is sent once.
    fn rank_as_home(&self, what: ToHold<'_>, report: &Report) -> (bool, bool, bool, u64) {
        let is_linked = self.neighbours.links().contains_key(&report.node);
        let could_run = what.spec.is_none_or(|spec| self.job_terms(spec).fits(report));
        let distance = distance(report.node, distance(self.me, 0));
        // A drained node is about to be switched off, and a workstation may be at any time.
        let is_closed =
            report.disk_full.is_some() || report.drained.is_some() || report.loan().is_some();
        (!is_linked, is_closed, !could_run, distance)
    }

    fn can_hold<'a>(&'a self, what: ToHold<'a>) -> impl Fn(&Report) -> bool + 'a {
        // An earlier version would run the job as the user that the membership of its home names.
        let mandate_counts =
            what.has_mandate && !self.directory.alive().any(Report::is_earlier_server);
        move |report| {
            let is_mandated = mandate_counts
                && report.supports(Feature::Mandates)
                && self.may_run_tasks(report.node);
            let allows = |spec: &JobSpec| report.stores_for(spec.account_on(self.me), &spec.owner);
            // A home that does not know one of these terms would drop it from the record.
            let knows_terms = |spec: &JobSpec| {
                let avoids_temporary = spec.details().requirements.avoids_temporary;
                (report.supports(Feature::Preemption) || !spec.is_preemptible())
                    && (report.supports(Feature::Platforms) || !avoids_temporary)
                    && (report.supports(Feature::LastingJobs) || spec.detached)
            };
            report.supports(Feature::Holding)
                // An earlier version would forget a part of the record.
                && (report.supports(Feature::Data) || !what.has_files)
                && what.spec.is_none_or(|spec| self.may_notify(report, spec))
                && report.state != NodeState::Leaving
                && !self.is_retiring(report.node)
                && what.spec.is_none_or(allows)
                && what.spec.is_none_or(knows_terms)
                && (is_mandated || self.peer_rights.may(report.node, Action::HoldJobs))
        }
    }

    /// Whether a node sends the notifications of a job, if it has any. Any member can make a node
    /// the home, so that node calls a member's URL only if it would also run the member's tasks.
    pub(super) fn may_notify(&self, report: &Report, spec: &JobSpec) -> bool {
        spec.notify.is_none()
            || spec.origin.unwrap_or(self.me) == report.node
            || report.supports(Feature::Notifying)
                && self.may_run_tasks(report.node)
                && report.allows(spec.account_on(self.me), &spec.owner)
    }

    /// Changes the holders of a job, which keeps those that are given if they are fit. A change
    /// cannot be taken back, and needs a majority of the new ones. Nodes that are only thought to
    /// be alive must not be that majority: the job would wait for them, perhaps for ever.
    pub(super) fn choose_holders(&mut self, job: JobId, kept: &[NodeId], turn: &mut Turn<'_>) {
        let Some(record) = self.replicas.written(job) else { return };
        let is_up = |node| self.directory.get(node).is_some_and(|entry| entry.is_alive());
        if record.offered_to().any(|node| self.is_retiring(node) && is_up(node)) {
            // That node would leave before a home has asked whether it has refused the offer.
            return;
        }
        let what = ToHold {
            job,
            has_files: record.spec.task.as_ref().is_some_and(|task| task.files.is_some()),
            spec: Some(&record.spec),
            has_mandate: record.mandate.is_some(),
        };
        // A submitter whose report has not arrived may be a laptop, which would never take over.
        let is_known = |node: &NodeId| {
            self.directory.get(*node).is_some()
                || *node == self.me
                || record.holders.nodes.contains(node)
        };
        let holders = self.choose(what, kept.iter().copied().filter(is_known).collect());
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
        let has_retiring = record.holders.nodes.iter().any(|node| self.is_retiring(*node));
        let change = match is_better || has_retiring {
            true => replicas::Input::Move(job, holders),
            false => replicas::Input::Holders(job, holders),
        };
        self.tell_replicas(change, turn);
    }

    /// Signs the mandate for a job that was submitted here, unless its register has one.
    pub(super) fn add_mandate(&self, record: &mut JobRecord) {
        let JobSpec { id, origin, owner, secret, task, notify, .. } = &record.spec;
        let is_own = *origin == Some(self.me) && record.copy_of.is_none() && !record.spec.is_part();
        let has_one = self.replicas.written(*id).is_some_and(|written| written.mandate.is_some());
        if is_own && !has_one && !record.is_final() {
            // A job that has ended has no task, and needs the mandate only for its URL.
            let none = TaskSpec::default();
            let task = task.as_deref().unwrap_or(&none);
            let proof = self.report().proof.clone();
            let url = notify.as_ref().and_then(|notify| notify.url.as_ref());
            let mandate = Mandate::new(*id, owner.clone(), task, *secret, proof);
            let mandate =
                mandate.with_service(record.spec.service().map(|service| service.spec.digest()));
            record.mandate = Some(self.key.sign(mandate.with_url(url, *secret)));
        }
    }
}

/// Orders the nodes anew for each job. By [`distance`] alone, a node whose id is far from the
/// others would hold several times its share of the jobs, and be full when they are not.
fn lot(node: NodeId, job: JobId) -> u64 {
    let mix = |bits: u64| (bits ^ bits >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mix(mix(distance(node, job.bits())))
}

fn distance(node: NodeId, to: u64) -> u64 {
    node.0.first_chunk().map_or(0, |start| u64::from_le_bytes(*start)) ^ to
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::signed::Key;

    #[test]
    fn each_node_holds_about_as_many_jobs_as_the_others() {
        let nodes = (0..15).map(|seed| Key::from_seed(&[seed; 32]).id());
        let mut held: Vec<(NodeId, u32)> = nodes.map(|node| (node, 0)).collect();
        for number in 0..7_500_u64 {
            let job = JobId::from_bits(number.wrapping_mul(0x2545_f491_4f6c_dd1d));
            held.sort_unstable_by_key(|(node, _)| lot(*node, job));
            held[..2].iter_mut().for_each(|(_, jobs)| *jobs += 1);
        }
        assert!(held.iter().all(|(_, jobs)| (850..1_150).contains(jobs)), "{held:?}");
    }
}
