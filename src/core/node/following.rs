//! Routes what the submitter of a job and its always-on home tell each other, and adds what only
//! the jobs of the home know: why a job waits, and how the batches of an array have ended.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::snapshot::{JobReason, JobSnapshot, JobStatus, NodeRefusal};
use super::{Node, Turn};
use crate::core::jobs::{self, JobRecord, JobState, replicas};
use crate::model::cbor::encode;
use crate::model::control;
use crate::model::following::{Message, Wish};
use crate::model::id::{JobId, NodeId};
use crate::model::terms::Standing;
use crate::model::time::Instant;

/// About how many bytes of batches are sent in one message.
const BATCH_BYTES: usize = 256 * 1024;

/// Most remarks that one change of a node causes. Submitters ask for the others later.
const REMARKS_MAX: usize = 256;

/// What users see of a job that its record does not say.
#[derive(Serialize, Deserialize)]
struct Remark {
    /// The remark is shown only with this state: it does not arrive together with the record.
    state: JobStatus,
    reason: Option<JobReason>,
    refusals: Vec<NodeRefusal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    standing: Option<Box<Standing>>,
}

impl Node {
    /// Passes an input of the daemon to the jobs. A user's change may be for another home.
    pub(super) fn on_job_input(&mut self, input: jobs::Input, turn: &mut Turn<'_>) {
        let wish = self.wish_in(&input);
        match input {
            jobs::Input::NodeExpelled(node) => {
                self.tell_replicas(replicas::Input::NodeExpelled(node), turn);
                self.tell_jobs(input, turn);
                self.settle_departures(turn);
                self.remembered.forget(node);
            }
            jobs::Input::NodeReadmitted(node) => {
                self.tell_replicas(replicas::Input::NodeReadmitted(node), turn);
                self.tell_jobs(input, turn);
            }
            jobs::Input::Stored { job, ended: true } => {
                self.tell_jobs(input, turn);
                self.tell_end_to_homes(job, turn);
            }
            _ => self.tell_jobs(input, turn),
        }
        if let Some((job, wish)) = wish {
            self.tell_replicas(replicas::Input::Wish(job, wish), turn);
        }
    }

    /// The change in an input that another home of the job would have to make, too.
    fn wish_in(&self, input: &jobs::Input) -> Option<(JobId, Wish)> {
        match *input {
            jobs::Input::Cancel { job, now } => Some((job, Wish::Cancel { element: None, now })),
            // Another home of a service may have given the same index to a replica that serves.
            jobs::Input::CancelElement { array, index, now } if !self.jobs.steers(array) => {
                Some((array, Wish::Cancel { element: Some(index), now }))
            }
            jobs::Input::Hold { job, held } => Some((job, Wish::Hold(held))),
            _ => None,
        }
    }

    /// Tells the homes of jobs that wait for a job of this node that it has ended. They would ask
    /// only after some seconds, and its user may close the laptop at once.
    fn tell_end_to_homes(&mut self, ended: JobId, turn: &mut Turn<'_>) {
        let waits = |record: &JobRecord| record.spec.start.after.iter().any(|it| it.job == ended);
        // The job's own home knows of the end, and is usually the home of all others, too.
        let own_home = self.jobs.find(ended).and_then(|record| Some(record.copy_of?.node));
        let followed = self.replicas.followed().filter(|(_, home)| Some(*home) != own_home);
        let waiting = followed.filter(|(job, _)| self.jobs.find(*job).is_some_and(waits));
        for home in waiting.map(|(_, home)| home).collect::<BTreeSet<NodeId>>() {
            self.answer_end(home, ended, turn);
        }
    }

    pub(super) fn on_following(
        &mut self,
        (from, job, secret): (NodeId, JobId, u64),
        message: Message,
        turn: &mut Turn<'_>,
    ) {
        if !self.peer_rights.may_keep_jobs(from) {
            return;
        }
        if let Message::Ask { batches, .. } = message
            && let Some(answer) = self.ended_batches((from, job, secret), batches)
        {
            let has_more = matches!(answer, Message::Batches { has_more: true, .. });
            self.say(from, control::Message::Following { job, secret, message: answer }, turn);
            if has_more {
                return;
            }
        }
        self.tell_replicas(replicas::Input::Following(from, job, secret, message), turn);
    }

    /// The next ended batches of an array for its submitter, which knows the `known` first ones.
    fn ended_batches(
        &self,
        (from, job, secret): (NodeId, JobId, u64),
        known: u64,
    ) -> Option<Message> {
        let array = self.jobs.find(job).filter(|record| record.spec.array.is_some())?;
        self.replicas.follower(array).filter(|follower| *follower == (from, secret))?;
        let (mut records, mut bytes) = (Vec::new(), 0);
        let (mut first_open, mut next, mut has_more) = (None, known, false);
        for (number, batch) in self.jobs.batches_from(job, known.min(u32::MAX.into())) {
            if bytes >= BATCH_BYTES {
                has_more = true;
                break;
            }
            next = number + 1;
            match batch {
                Some(batch) if self.jobs.end_of(batch.spec.id).flatten().is_some() => {
                    bytes += encode(batch).len();
                    records.push(batch);
                }
                Some(_) => _ = first_open.get_or_insert(number),
                None => {}
            }
        }
        let records = ByteBuf::from(encode(&records));
        Some(Message::Batches { records, first_open, next: Some(next), has_more })
    }

    /// Tells submitters when the node to which their jobs are bound closes or opens. That changes
    /// the reason to wait, but not the jobs.
    pub(super) fn follow_closing(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        let reason = self.reason_of_closed(self.node_ref(node, turn.now));
        let kind = reason.as_ref().map(std::mem::discriminant);
        let before = self.closed.remove(&node);
        self.closed.extend(kind.map(|kind| (node, kind)));
        if before == kind {
            return;
        }
        let bound = self.jobs.iter().filter(|it| {
            it.spec.need.node == Some(node) && matches!(it.state, JobState::Waiting { .. })
        });
        for job in bound.map(|it| it.spec.id).take(REMARKS_MAX).collect::<Vec<_>>() {
            self.inform_submitter(&jobs::Effect::Changed(job), turn);
        }
    }

    /// Tells the submitter of a job of an effect that its users would notice.
    pub(super) fn inform_submitter(&mut self, effect: &jobs::Effect, turn: &mut Turn<'_>) {
        let (job, batch) = match effect {
            jobs::Effect::Changed(job) => (*job, None),
            jobs::Effect::Store(record) => match &record.spec.batch {
                Some(batch) => (batch.array, Some(record)),
                None => return,
            },
            _ => return,
        };
        let Some(record) = self.jobs.find(job).filter(|it| !it.spec.is_part()) else { return };
        let Some((submitter, secret)) = self.replicas.follower(record) else { return };
        let message = match batch {
            Some(batch) => {
                let records = ByteBuf::from(encode(&[batch]));
                Message::Batches { records, first_open: None, next: None, has_more: false }
            }
            None if record.state.is_ended() => return,
            None => {
                let JobSnapshot { state, reason, refusals, .. } =
                    self.job_snapshot(record, turn.now);
                let standing = self.standing(record);
                let remark = serde_json::to_vec(&Remark { state, reason, refusals, standing });
                Message::Remark(remark.unwrap_or_default().into())
            }
        };
        self.say(submitter, control::Message::Following { job, secret, message }, turn);
    }

    /// Completes the snapshot of a job that has another home with what that home has said.
    pub(super) fn as_copy(&self, record: &JobRecord, job: &mut JobSnapshot, now: Instant) {
        let Some(home) = record.copy_of.map(|ballot| ballot.node) else { return };
        let home = self.node_ref(home, now);
        job.home.clone_from(&home.name);
        if record.state.is_ended() || record.spec.is_part() {
            return;
        }
        let remark = self.replicas.remark(record.spec.id);
        let remark = remark.and_then(|bytes| serde_json::from_slice::<Remark>(bytes).ok());
        if let Some(remark) = remark.filter(|remark| remark.state == job.state) {
            job.reason = remark.reason;
            job.refusals = remark.refusals;
            if let Some(line) = &mut job.command_line {
                line.details.standing = remark.standing;
            }
        }
        if record.held && matches!(record.state, JobState::Waiting { .. }) {
            job.reason = Some(JobReason::Held);
        }
        if !self.directory.get(home.id).is_some_and(|entry| entry.is_alive()) {
            job.reason = Some(JobReason::NoMajority { nodes: vec![home] });
        }
    }
}
