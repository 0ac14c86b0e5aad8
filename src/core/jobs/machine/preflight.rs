//! Learns from a node whether it would start a job, without starting it.
//!
//! So no job gives way to one that is then refused, and a refusal ends as soon as its cause does.

use super::{Effect, Jobs, REQUEST};
use crate::model::control::EXCLUDED_MAX;
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::time::{Instant, WallTime};

impl Jobs {
    /// The nodes to ask about a waiting job, each with whether it has refused the job before.
    pub(crate) fn preflights(&self, job: JobId) -> Vec<(NodeId, bool)> {
        let Some(entry) = self.jobs.get(&job).filter(|entry| {
            entry.is_requesting() && entry.record.spec.task.iter().any(|it| it.needs_preflight)
        }) else {
            return Vec::new();
        };
        let refused = entry.refused.iter().filter(|it| matches!(it.1, Refusal::CannotStart { .. }));
        let refused = refused.map(|(grant, ..)| (grant.node, true));
        entry.to_check.iter().map(|node| (*node, false)).chain(refused).collect()
    }

    /// A node has answered. The grant only names that node and the task.
    pub(crate) fn on_preflight(
        &mut self,
        (grant, refusal): (Grant, Option<Refusal>),
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let (task, node) = (grant.attempt_id().task(0), grant.node);
        let Some(entry) = self.entry(task).filter(|entry| entry.is_requesting()) else { return };
        let was_asked = entry.to_check.extract_if(.., |it| *it == node).count() > 0;
        let had_refused = entry.refused.extract_if(.., |it| it.0.node == node).count() > 0;
        let is_news = was_asked || had_refused != refusal.is_some();
        if refusal.is_some() && was_asked {
            (entry.checked, entry.to_check) = Default::default();
        }
        match refusal {
            None => {}
            Some(Refusal::NoDirectory) if entry.excluded.len() < EXCLUDED_MAX => {
                entry.excluded.retain(|(other, _)| *other != node);
                entry.excluded.push((node, grant.incarnation));
            }
            Some(refusal) => entry.note_refusal(grant, refusal, now + REQUEST.longest()),
        }
        if is_news {
            self.change((now, at), out, |this, out| {
                out.push(Effect::Changed(task.job));
                this.request(task.job, now, out);
            });
        }
    }
}
