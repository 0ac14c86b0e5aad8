//! Keeps a job from nodes on which it cannot work, and from those on which it has failed.
//!
//! A node that does not fit is excluded until it restarts, and costs no retry. A node on which the
//! command has failed is only avoided while another node could run the job, and only for a while:
//! the other nodes may be busy for weeks.

use super::{AVOIDED, Effect, Entry, Jobs, REFUSED};
use crate::core::jobs::{EarlierAttempt, JobRecord, JobState, Rejection};
use crate::model::control::EXCLUDED_MAX;
use crate::model::exit_status::ExitStatus;
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{Incarnation, JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::platform::{AvoidedNodes, Requirements};
use crate::model::task::AttemptId;
use crate::model::time::{Duration, Instant, WallTime};

/// A node on which a command has run for so long is not broken for that command. The job may have
/// its data there, so only a second failure makes it wait for another node.
const PROVEN_AFTER: Duration = Duration::from_mins(10);

/// How long the first retry waits for another node. Each further one waits four times as long, so
/// that a broken node does not use up all retries.
const AVOIDED_FOR: Duration = Duration::from_mins(2);

/// A node that does not fit, and the reason for the user.
pub(crate) struct Exclusion {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) why: String,
    /// Whether the node stays open, because the requirements rule out only some of its GPUs.
    pub(crate) is_partial: bool,
}

impl Jobs {
    /// The nodes that a job never gets, unless they restart.
    pub(crate) fn excluded(&self, job: JobId) -> Vec<NodeId> {
        let excluded = self.jobs.get(&job).into_iter().flat_map(|entry| &entry.excluded);
        excluded.map(|(node, _)| *node).collect()
    }

    /// Why a node is excluded, unless it only lacks the job's directory.
    pub(crate) fn why_unfit(&self, job: JobId, node: NodeId) -> Option<&str> {
        self.jobs.get(&job)?.unfit.get(&node).map(String::as_str)
    }

    /// Whether a node has a task of a job that has not ended, or has just had one.
    pub(crate) fn has_tried(&self, job: JobId, node: NodeId) -> bool {
        let is_own = |record: &&JobRecord| !record.state.is_ended() && record.copy_of.is_none();
        let Some(record) = self.find(job).filter(is_own) else { return false };
        let parts = [record].into_iter().chain(self.batches(job)).chain(self.other_tasks(job));
        parts.filter_map(|part| self.jobs.get(&part.spec.id)).any(|entry| {
            let is_there = match &entry.record.state {
                JobState::Starting { grant } => grant.node == node,
                JobState::Running { place, .. } => place.node == node,
                _ => false,
            };
            is_there || entry.refused.iter().any(|(grant, ..)| grant.node == node)
        })
    }

    /// Gives a job and its batches these requirements, and keeps them from a node.
    pub(crate) fn restrict(
        &mut self,
        job: JobId,
        requirements: Requirements,
        exclusion: &Exclusion,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let batches = self.batches(job).map(|batch| batch.spec.id);
        let parts: Vec<JobId> = [job].into_iter().chain(batches).collect();
        self.change((now, at), out, |this, out| {
            for part in parts {
                let Some(entry) = this.jobs.get_mut(&part).filter(|entry| !entry.unconfirmed)
                else {
                    continue;
                };
                let mut has_changed = entry.exclude(exclusion);
                // A batch lacks the options of its job from which this follows, such as a service.
                let before = entry.record.spec.details().requirements;
                let avoids_temporary = before.avoids_temporary || requirements.avoids_temporary;
                let requirements = Requirements { avoids_temporary, ..requirements };
                if before != requirements {
                    entry.record.spec.details_mut().requirements = requirements;
                    out.extend((part == job).then(|| Effect::Store(entry.record.clone().into())));
                    has_changed = true;
                }
                out.push(Effect::Changed(part));
                if has_changed && entry.is_requesting() {
                    this.request(part, now, out);
                }
            }
        });
    }

    /// Lets a job ask again soon after it has given a grant back, and avoids the GPU that `refusal`
    /// names. Without the delay, the job would spin if the controller repeats the grant.
    pub(crate) fn give_back(
        &mut self,
        job: JobId,
        refusal: Option<(Grant, Refusal)>,
        now: Instant,
    ) {
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        if let Some((grant, refusal)) = refusal {
            entry.note_refusal(grant, refusal, now + AVOIDED.longest());
        }

        let due = now + REFUSED.wait(entry.tries);
        self.set_due(job, Some(due));
    }

    /// Ends a waiting job that no node fits.
    pub(crate) fn reject_unfit(
        &mut self,
        attempt: AttemptId,
        why: String,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        if self.waits(attempt) {
            self.change((now, at), out, |this, out| {
                this.reject(attempt.job, Rejection::Refused { why }, at, out);
            });
        }
    }

    /// Gives a new batch what its array has found out about nodes.
    pub(super) fn inherit_exclusions(&self, batch: &mut Entry) {
        let array = batch.record.spec.batch.as_ref().and_then(|batch| self.jobs.get(&batch.array));
        if let Some(array) = array {
            batch.excluded.clone_from(&array.excluded);
            batch.unfit.clone_from(&array.unfit);
            batch.avoided_by_array = array.record.avoided_by(&batch.record);
        }
    }

    /// Whether a batch repeats elements, and avoids nodes.
    pub(super) fn is_choosy_retry(&self, batch: &JobRecord) -> bool {
        batch.spec.batch.as_ref().is_some_and(|batch| batch.tries.failed > 0)
            && self.jobs.get(&batch.spec.id).is_some_and(|entry| !entry.avoided().is_empty())
    }

    /// Lets the waiting batches of an array ask again if they should avoid other nodes than before.
    pub(super) fn update_avoided(&mut self, array: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let Some(record) = self.find(array) else { return };
        let batches = self.batches(array).map(|batch| (batch.spec.id, record.avoided_by(batch)));
        for (batch, avoided) in batches.collect::<Vec<_>>() {
            let Some(entry) = self.jobs.get_mut(&batch) else { continue };
            let has_changed = std::mem::replace(&mut entry.avoided_by_array, avoided) != avoided;
            if has_changed && entry.is_requesting() {
                self.request(batch, now, out);
            }
        }
    }
}

impl Entry {
    /// Returns whether the excluded nodes have changed.
    fn exclude(&mut self, exclusion: &Exclusion) -> bool {
        let start = (exclusion.node, exclusion.incarnation);
        self.unfit.insert(exclusion.node, exclusion.why.clone());
        if exclusion.is_partial || self.excluded.contains(&start) {
            return false;
        }

        self.excluded.retain(|(other, _)| *other != exclusion.node);
        let has_room = self.excluded.len() < EXCLUDED_MAX;
        if has_room {
            self.excluded.push(start);
        }
        has_room
    }

    /// The nodes that the request avoids at this time.
    pub(super) fn avoided_at(&self, now: Instant) -> AvoidedNodes {
        let failures = match &self.record.spec.batch {
            Some(batch) => u32::from(batch.tries.failed),
            None => self.record.earlier.iter().filter(|it| it.may_blame_node()).count() as u32,
        };
        let waited = self.avoids_since.map_or(Duration::ZERO, |since| now.since(since));
        let has_waited = failures > 0 && waited >= AVOIDED_FOR * 4_u32.pow(failures.min(8) - 1);
        if has_waited { AvoidedNodes::default() } else { self.avoided() }
    }

    /// The nodes that the next attempt gets only if no other node could run it.
    pub(super) fn avoided(&self) -> AvoidedNodes {
        if self.record.spec.batch.is_some() {
            return self.avoided_by_array;
        }
        let failures =
            || self.record.earlier.iter().rev().filter(|attempt| attempt.may_blame_node());
        let is_suspect = |attempt: &&EarlierAttempt| {
            let node = attempt.failed_on().node;
            let ran = attempt.started.map_or(0, |started| attempt.at.0.saturating_sub(started.0));
            Duration::from_millis(ran) < PROVEN_AFTER
                || failures().filter(|other| other.failed_on().node == node).count() > 1
        };
        AvoidedNodes::of(failures().filter(is_suspect).map(|attempt| attempt.failed_on().node))
    }
}

impl EarlierAttempt {
    /// Whether the attempt has failed in a way that a broken node could cause.
    fn may_blame_node(&self) -> bool {
        ExitStatus::from(&self.outcome).is_failure_of_command() && !self.outcome.is_fault_of_node()
    }
}

impl JobRecord {
    /// The nodes that a batch of this array avoids.
    fn avoided_by(&self, batch: &Self) -> AvoidedNodes {
        // A replica of a service never ends with success, so each node would look broken.
        let Some(progress) = self.progress.as_ref().filter(|_| self.spec.service().is_none())
        else {
            return AvoidedNodes::default();
        };
        let is_retry = batch.spec.batch.as_ref().is_some_and(|batch| batch.tries.failed > 0);
        let failing = progress.failing_nodes().into_iter();
        let avoided = failing.filter(|(_, failures)| is_retry || progress.is_broken(*failures));
        AvoidedNodes::of(avoided.map(|(node, _)| node))
    }
}
