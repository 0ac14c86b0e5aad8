//! Which GPUs a task can get: all of one that is free, or a part of one that others share. Also
//! which tasks use more than their part.

use std::collections::BTreeMap;

use super::{Effect, Ledger, Offer};
use crate::model::grant::Refusal;
use crate::model::id::{GpuUuid, LeaseSeq};
use crate::model::outbox::Outbox;
use crate::model::report::GpuHealth;

/// What a task uses is reported in multiples of this.
const USED_STEP: u64 = 256 << 20;

impl Ledger {
    /// Whether the task of an offer can get a GPU, or its share of that GPU's memory.
    pub(super) fn admit_to(
        &self,
        gpu: &GpuUuid,
        seq: LeaseSeq,
        offer: &Offer,
    ) -> Result<(), Refusal> {
        let taken = || Refusal::Taken { gpu: gpu.clone() };
        let unknown = || Refusal::UnknownGpu { gpu: gpu.clone() };
        let slot = self.slots.get(gpu).ok_or_else(unknown)?;
        let shown = self.show(slot);
        let share = offer.grant.value().share_bytes;
        let joins = |by| shown.is_open_to_run(by, &offer.owner);
        let is_open = match share {
            Some(_) => shown.leases().all(|lease| lease.share_bytes.is_some()),
            None => {
                slot.seq == seq && (shown.lease.is_none() || offer.submitter.is_some_and(joins))
            }
        };
        if !is_open {
            return Err(taken());
        }
        if let GpuHealth::Broken(why) | GpuHealth::Quarantined(why) = &shown.health {
            return Err(Refusal::Unusable { gpu: gpu.clone(), why: why.clone() });
        }
        match (share, shown.processes.first()) {
            (Some(share), _) if share == 0 || share > shown.room() => Err(taken()),
            (None, Some(process)) => {
                Err(Refusal::Unusable { gpu: gpu.clone(), why: process.to_string() })
            }
            _ => Ok(()),
        }
    }

    /// Finds tasks that use more than their share of a GPU.
    pub(super) fn on_memory_used(
        &mut self,
        used: &BTreeMap<String, u64>,
        out: &mut Outbox<Effect>,
    ) {
        for (task, lease) in &mut self.leases {
            let Some(share) = lease.record.share_bytes else { continue };
            let used = used.get(&task.to_string()).filter(|used| **used > share);
            let excess = used.map(|used| used.checked_next_multiple_of(USED_STEP).unwrap_or(*used));
            if let (None, Some(used)) = (lease.excess, excess) {
                out.push(Effect::Exceeds { task: *task, used, share });
            }
            if lease.excess != excess {
                lease.excess = excess;
                out.push(Effect::Changed);
            }
        }
    }
}
