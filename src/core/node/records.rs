//! Checks the job records that other nodes send, with the rights of `core/policy` and with what
//! this node knows of each job.

use super::Node;
use crate::core::jobs::{JobRecord, replicas};
use crate::core::policy::Action;
use crate::model::id::{JobId, NodeId};
use crate::model::replica::{Message, Replica};

impl Node {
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
        let Some(record) = replicas::record(replica) else {
            // A later version has written it. This node can store it, but never runs it.
            return rights.may_hand_over(from, self.me, || replicas::owner(replica));
        };
        let is_same_user =
            || rights.may_hand_over(from, self.me, || Some(record.spec.owner.clone()));
        let is_mandated = record.mandate.as_ref().is_some_and(|mandate| {
            mandate.signer() == replica.origin && mandate.value().job == job
        });
        let is_known = || {
            let held =
                if record.is_final() { self.replicas.replica(job) } else { self.open_replica(job) };
            held.is_some_and(|held| held.secret == replica.secret)
        };
        // A final record has no mandate. Its submitter could have signed one.
        let is_final = record.is_final() && (from == replica.origin || self.may_run_tasks(from));
        rights.may_speak_for(from, record.spec.submitter(), &record.spec.owner)
            && self.is_origin_true(from, job, replica, &record)
            && (is_mandated || is_final || is_known() || is_same_user())
    }

    /// The value of a job's register here, unless it is final. A final record is stored without a
    /// mandate, so it must not vouch for a later one.
    fn open_replica(&self, job: JobId) -> Option<&Replica> {
        let is_open = |it: &&Replica| replicas::record(it).is_some_and(|it| !it.is_final());
        self.replicas.replica(job).filter(is_open)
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
        if replica.origin != self.me || record.is_final() {
            return true;
        }
        let own = self.jobs.find(job).filter(|own| !own.is_final());
        let own = own.map(|own| (own.spec.origin, own.spec.secret));
        let held = self.open_replica(job).map(|held| (Some(held.origin), held.secret));
        let is_signed = record.mandate.as_ref().is_some_and(|mandate| {
            mandate.signer() == self.me && mandate.value().is_for(job, replica.secret)
        });
        [own, held].contains(&Some((Some(self.me), replica.secret)))
            || is_signed
            || self.peer_rights.has_same_user(from, self.me)
    }

    /// Whether a node is believed that tells how a job has ended.
    pub(super) fn may_tell_end(&self, from: NodeId, job: JobId) -> bool {
        let stays_on = self.directory.get(from).is_some_and(|entry| entry.report().stays_on());
        let is_of_same_user = |node| node == from || self.peer_rights.has_same_user(node, from);
        self.peer_rights.may(from, Action::HoldJobs)
            || stays_on && self.may_run_tasks(from)
            || self.jobs.submitters_awaiting(job).any(is_of_same_user)
    }
}
