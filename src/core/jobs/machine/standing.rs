//! Keeps what the controller says about a waiting job besides its reason, for users.

use super::{Effect, Entry, Jobs};
use crate::model::gang::NODES_MAX;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::report::{clip, fits};
use crate::model::task::AttemptId;
use crate::model::terms::{CheckedNodes, Standing};
use crate::model::text::printable;
use crate::model::time::{Duration, Instant, WallTime};

/// The controller repeats a standing more often. Without this, one whose end was lost would stay.
const VALID_FOR: Duration = Duration::from_secs(45);

/// Most reserved GPUs that are kept for display.
const RESERVED_MAX: usize = 256;

impl Jobs {
    /// Of a job, or of the waiting batches of an array.
    pub(crate) fn standing(&self, job: JobId) -> Option<Box<Standing>> {
        let ids = [job].into_iter().chain(self.batches(job).map(|batch| batch.spec.id));
        let waiting = ids.filter_map(|id| self.jobs.get(&id).filter(|it| it.is_requesting()));
        waiting.filter_map(|entry| entry.standing.as_ref()).map(|it| it.0.clone()).next()
    }

    pub(super) fn on_standing(
        &mut self,
        attempt: AttemptId,
        told: &Standing,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entry(attempt.task(0)).filter(|it| it.is_requesting()) else {
            return;
        };
        let before = entry.standing.take().map(|(it, _)| *it).unwrap_or_default();
        let reserved = told.reserved.iter().filter(|gpu| fits(&gpu.0)).take(RESERVED_MAX);
        let standing = Standing {
            reserved: reserved.cloned().collect(),
            reserved_at: told.reserved.first().map(|_| before.reserved_at.unwrap_or(at)),
            note: printable(&clip(&told.note)),
            ..Standing::default()
        };
        let has_check = !told.to_check.is_empty();
        if has_check {
            entry.checked = CheckedNodes::of(told.to_check.iter().copied());
        } else if told.reserved.is_empty() || !entry.to_check.is_empty() {
            // The answers are incomplete, or would be old when jobs give way the next time.
            entry.checked = CheckedNodes::default();
        }
        entry.to_check = told.to_check.iter().copied().take(NODES_MAX as usize).collect();
        out.extend((standing != before || has_check).then_some(Effect::Changed(attempt.job)));
        entry.standing = (standing != Standing::default()).then(|| (Box::new(standing), now));
    }
}

impl Entry {
    pub(super) fn expire_standing(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let expired = self.standing.take_if(|(_, at)| now.since(*at) > VALID_FOR);
        out.extend(expired.map(|_| Effect::Changed(self.record.spec.id)));
    }
}
