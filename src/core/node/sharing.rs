//! The executor's part of `--share`: it measures runs, and has the last word on a further one.

use super::{Effect, Node};
use crate::core::executor::ledger::{Offer, RunReading};
use crate::core::scheduler::sharing;
use crate::model::grant::Refusal;
use crate::model::outbox::Outbox;
use crate::model::report::Gpu;
use crate::model::time::{Instant, WallTime};

impl Node {
    /// Takes a reading of the runs that have `--share` without a size.
    #[doc(hidden)]
    pub fn measure_runs(
        &mut self,
        reading: &RunReading,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        if self.ledger.measure(reading, now) {
            self.take_turn(now, at, out, Self::on_leases_changed);
        }
    }

    /// Sets whether the driver limits the GPU memory of tasks, and reports that.
    #[cfg(feature = "daemon")]
    pub(crate) fn set_enforces_shares(
        &mut self,
        enforces: bool,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.reporting.platform.iter_mut().for_each(|platform| platform.enforces_shares = enforces);
        self.take_turn(now, at, out, Self::on_leases_changed);
    }

    /// Refuses a run that would join others, unless it gets just their GPUs and the latest reading
    /// shows room there.
    pub(super) fn lack_of_room(&self, offer: &Offer) -> Option<Refusal> {
        offer.submitter?.terms.run?;
        let (report, granted) = (self.report(), &offer.grant.value().gpus);
        let is_granted = |gpu: &&Gpu| granted.iter().any(|(uuid, _)| *uuid == gpu.uuid);
        let place = sharing::places(report).into_iter().find(|it| it.iter().any(is_granted))?;
        let is_same = place.len() == granted.len() && place.iter().all(is_granted);
        let may_join = is_same && sharing::has_room(report, &place);
        (!may_join).then(|| Refusal::Taken { gpu: place[0].uuid.clone() })
    }
}
