//! Decides how many elements the next batch of an array gets, and how many batches wait for GPUs.

use crate::core::jobs::JobSpec;
use crate::model::array::{BATCH_MAX, BATCH_TIME, LONG_BATCH_MIN};
use crate::model::time::Duration;

/// Batches of one array that wait for GPUs, at least. More do if many are running.
const WAITING_MIN: usize = 8;

/// The last batches of an array get smaller, but not below this part of the usual size. Each one
/// needs a lease, a supervisor and the files of the project.
const LEAST_PART: u32 = 4;

/// That does not leave an array with fewer batches than this. Users of a small one want each end at
/// once, and hear of it only when its batch has ended.
const FEWEST_BATCHES: u32 = 32;

/// How long a batch has taken for so many elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pace {
    pub(super) elements: u32,
    pub(super) time: Duration,
}

/// What decides the batches of one array.
pub(super) struct Sizes {
    elements: u32,
    /// `None` while each batch has one element.
    pace: Option<Pace>,
    /// Whether the array is large and has a project, at which each batch looks several times.
    are_long: bool,
}

impl Sizes {
    pub(super) fn of(spec: &JobSpec, pace: Option<Pace>) -> Self {
        let elements = spec.array.as_ref().map_or(0, |array| array.indexes.len());
        // Otherwise each element has its own results, or is measured by itself.
        let may_batch = spec.task.as_ref().is_none_or(|task| task.carried.is_none())
            && spec.details().sweep.is_none()
            && !spec.measures_share();
        let are_long = may_batch
            && elements >= FEWEST_BATCHES * LONG_BATCH_MIN
            && spec.task.as_ref().is_some_and(|task| task.has_long_batches());
        Self { elements, pace: pace.filter(|_| may_batch), are_long }
    }

    /// Most batches that wait for GPUs while so many have got some.
    pub(super) fn waiting_max(&self, running: usize) -> usize {
        match self.pace {
            // Each of these would get only one element, however short that turns out to be.
            None if self.are_long => WAITING_MIN.saturating_sub(running).max(running.div_ceil(4)),
            _ => WAITING_MIN.max(running),
        }
    }

    /// The size of the next batch, if `open` elements have none and `live` batches have not ended.
    pub(super) fn next(&self, open: u32, live: usize) -> u32 {
        let Some(Pace { elements, time }) = self.pace else { return 1 };
        let fitting = BATCH_TIME.as_micros() / (time / elements).as_micros().max(1);
        let fitting = u32::try_from(fitting).unwrap_or(u32::MAX).clamp(1, BATCH_MAX);
        let live = live.max(WAITING_MIN) as u32;
        let (most, fewest) = match fitting {
            // The time of one element is mostly that of the files. A task returns what it has not
            // started in time.
            2.. if self.are_long && elements == 1 => (BATCH_MAX, live),
            2.. if self.are_long => ((fitting * LONG_BATCH_MIN / 2).min(BATCH_MAX), live),
            _ => (fitting, FEWEST_BATCHES),
        };
        // Enough for all to be busy until the end.
        let share = open / (2 * live);
        share.clamp((most / LEAST_PART).min(self.elements / fewest), most)
    }
}
