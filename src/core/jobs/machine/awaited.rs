//! Asks other nodes about jobs that have to end before those of this home can start.
//!
//! Thousands of jobs may wait for the same one, and a mesh may have thousands of nodes. So each job
//! is asked about once for all that wait for it, and soon only at the nodes that know it.

use std::collections::{BTreeSet, btree_map};

use super::blocked::Never;
use super::{Effect, Jobs};
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::time::{Duration, Instant, WallTime};

/// When to ask about a job again that nobody knows.
const UNKNOWN: Duration = Duration::from_mins(1);

/// How often nobody may know a job until those that wait for it are given up.
const ASKS_MAX: u32 = 60;

/// When to ask about a job again that has not ended.
const UNENDED: Duration = Duration::from_secs(10);

/// When to ask all nodes again about a job that some know. Those may have an old record.
const ASK_ALL: Duration = Duration::from_mins(10);

/// Most nodes that are remembered to know a job. More than its home and its holders.
const KNOWN_BY_MAX: usize = 8;

/// Most jobs that are asked about at once, and when to ask about the next ones. Each may be a
/// message to every node, and a link drops messages if a thousand wait.
const AT_ONCE: usize = 100;
const PAUSE: Duration = Duration::from_secs(1);

/// A job that this home does not know, and for which some of its jobs wait.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Question {
    /// How often it was asked since a node has known the job.
    tries: u32,
    /// The nodes that have known it when they were asked last.
    known_by: BTreeSet<NodeId>,
    ask_all_at: Instant,
}

impl Jobs {
    /// Lets other nodes be asked about a job, unless they are already.
    pub(super) fn ask_about(&mut self, job: JobId, now: Instant) {
        if let btree_map::Entry::Vacant(question) = self.questions.entry(job) {
            question.insert(Question::default());
            self.set_due(job, Some(now));
        }
    }

    /// This home knows the job now, or nobody waits for it any more.
    pub(super) fn stop_asking(&mut self, job: JobId) {
        if self.questions.remove(&job).is_some() {
            self.set_due(job, None);
        }
    }

    /// It is time to ask about a job. `asked` counts those before it.
    pub(super) fn ask_end(
        &mut self,
        job: JobId,
        asked: &mut usize,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let dependents = self.dependents(job);
        let Some(question) = self.questions.get_mut(&job).filter(|_| !dependents.is_empty()) else {
            self.stop_asking(job);
            return;
        };
        if question.tries >= ASKS_MAX {
            self.stop_asking(job);
            for dependent in dependents {
                self.never_start(dependent, Never::unknown(job), at, out);
            }
            return;
        }
        *asked += 1;
        if *asked > AT_ONCE {
            self.set_due(job, Some(now + PAUSE));
            return;
        }
        question.tries += 1;
        let mut nodes = std::mem::take(&mut question.known_by);
        if nodes.is_empty() || question.ask_all_at <= now {
            nodes.clear();
            question.ask_all_at = now + ASK_ALL;
        }
        out.push(Effect::AskEnd { job, nodes });
        self.set_due(job, Some(now + UNKNOWN));
    }

    /// Another node knows a job, and whether it has succeeded or was called off, or that it has not
    /// ended.
    pub(super) fn on_end_known(
        &mut self,
        from: NodeId,
        job: JobId,
        (succeeded, called_off): (Option<bool>, bool),
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        if self.jobs.contains_key(&job) {
            return;
        }
        let Some(success) = succeeded else {
            if let Some(question) = self.questions.get_mut(&job) {
                question.tries = 0;
                if question.known_by.len() < KNOWN_BY_MAX {
                    question.known_by.insert(from);
                }
                self.set_due(job, Some(now + UNENDED));
            }
            return;
        };
        self.stop_asking(job);
        for dependent in self.dependents(job) {
            let Some(entry) = self.jobs.get_mut(&dependent) else { continue };
            let after = &mut entry.record.spec.start.after;
            let mut expected = after.iter().filter(|it| it.job == job).map(|it| it.end);
            if let Some(end) = expected.find(|end| !end.is_met(success, called_off)) {
                let never = Never::after(end, &job.to_string(), success, called_off);
                self.never_start(dependent, never, at, out);
                continue;
            }
            after.retain(|after| after.job != job);
            out.push(Effect::Store(Box::new(entry.record.clone())));
            entry.tries = 0;
            self.start(dependent, now, at, out);
        }
    }
}
