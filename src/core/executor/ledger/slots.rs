//! The ledger's state for each GPU. A GPU that disappears keeps its slot and its number, so that an
//! old grant cannot lease it when it comes back.

use super::{Effect, Ledger};
use crate::model::id::{GpuUuid, LeaseSeq};
use crate::model::outbox::Outbox;
use crate::model::report::{GPUS_MAX, Gpu, GpuHealth, GpuProcess, PROCESSES_MAX, clip};
use crate::model::task::TaskId;

/// Most slots: as many GPUs as a report may name. Slots of GPUs that disappeared are kept while
/// there is room.
const SLOTS_MAX: usize = GPUS_MAX;

/// The memory that other programs use is reported in multiples of this, because not every change is
/// worth a new report.
const FOREIGN_STEP: u64 = 1 << 30;

/// The state of one GPU.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Slot {
    pub(super) gpu: Gpu,
    pub(super) seq: LeaseSeq,
    /// Several only if they share the GPU, or were adopted after somebody modified the state
    /// folder.
    pub(super) leases: Vec<TaskId>,
    /// Whether the last inventory contained the GPU.
    pub(super) present: bool,
    /// Whether the GPU is gone for good: see [`Ledger::mark_replaced`].
    pub(super) replaced: bool,
    /// Whether the GPU had no task since the latest query began. Otherwise a process that the query
    /// found may belong to a task.
    pub(super) untouched: bool,
}

impl Ledger {
    pub(super) fn on_looking(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.untouched = slot.leases.is_empty());
    }

    pub(super) fn on_inventory(&mut self, gpus: Vec<Gpu>, out: &mut Outbox<Effect>) {
        let before = self.gpus();
        self.slots.values_mut().for_each(|slot| slot.present = false);
        // Update existing slots first, so that they are not removed to make room for new GPUs.
        let (known, new): (Vec<Gpu>, Vec<Gpu>) =
            gpus.into_iter().partition(|gpu| self.slots.contains_key(&gpu.uuid));
        for gpu in known.into_iter().chain(new) {
            if !self.slots.contains_key(&gpu.uuid) && !self.has_room() {
                continue;
            }
            let slot = self.slot(&gpu.uuid);
            let processes = std::mem::take(&mut slot.gpu.processes);
            let foreign = slot.gpu.foreign_bytes;
            slot.gpu = gpu;
            slot.set_processes(processes);
            slot.set_foreign(foreign);
            if let GpuHealth::Broken(why) | GpuHealth::Quarantined(why) = &mut slot.gpu.health {
                *why = clip(why);
            }
            slot.present = true;
        }
        self.mark_replaced();
        if self.gpus() != before {
            out.push(Effect::Changed);
        }
    }

    /// Marks the GPUs that are gone because their card was divided into MIG slices in another way,
    /// or because they had a made-up UUID and report their own.
    fn mark_replaced(&mut self) {
        let is_slice = |slot: &Slot| slot.gpu.uuid.is_slice();
        let present = self.slots.values().filter(|slot| slot.present);
        let present: Vec<_> = present.map(|slot| (slot.gpu.index, is_slice(slot))).collect();
        for slot in self.slots.values_mut() {
            let (index, was_passing) =
                (slot.gpu.index, is_slice(slot) || slot.gpu.uuid.is_nameless());
            let replaces = |now: &(u32, bool)| now.0 == index && (now.1 || was_passing);
            slot.replaced = !slot.present && (slot.replaced || present.iter().any(replaces));
        }
    }

    /// The slot of a GPU; creates it if it is missing.
    pub(super) fn slot(&mut self, uuid: &GpuUuid) -> &mut Slot {
        let floor = self.floor;
        self.slots.entry(uuid.clone()).or_insert_with(|| Slot::absent(uuid, floor))
    }

    /// Whether there is room for another GPU. If not, removes the slots of GPUs that disappeared.
    fn has_room(&mut self) -> bool {
        if self.slots.len() < SLOTS_MAX {
            return true;
        }
        let floor = &mut self.floor;
        self.slots.retain(|_, slot| {
            let kept = slot.present || !slot.leases.is_empty();
            if !kept {
                *floor = (*floor).max(slot.seq.next());
            }
            kept
        });
        self.slots.len() < SLOTS_MAX
    }
}

impl Slot {
    /// Rounds the memory that other programs use. If it is only a little less than `before`, keeps
    /// the old value.
    fn set_foreign(&mut self, before: u64) {
        let now = self.gpu.foreign_bytes.checked_next_multiple_of(FOREIGN_STEP);
        let now = now.unwrap_or(u64::MAX);
        let is_same = now > 0 && now < before && before - now <= FOREIGN_STEP;
        self.gpu.foreign_bytes = if is_same { before } else { now };
    }

    /// A slot for a GPU that no inventory has described yet.
    fn absent(uuid: &GpuUuid, seq: LeaseSeq) -> Self {
        let gpu =
            Gpu { uuid: uuid.clone(), index: u32::MAX, model: "unknown".into(), ..Gpu::default() };
        Self { gpu, seq, leases: Vec::new(), present: false, replaced: false, untouched: true }
    }

    /// Keeps the processes that do not belong to tasks. If they are the same as `before`, keeps the
    /// old values, because a change of their memory usage alone is not worth a new report.
    fn set_processes(&mut self, before: Vec<GpuProcess>) {
        let processes = &mut self.gpu.processes;
        if !self.leases.is_empty() || !self.untouched {
            processes.clear();
        }
        processes.truncate(PROCESSES_MAX);
        if processes.iter().map(|it| it.pid).eq(before.iter().map(|it| it.pid)) {
            *processes = before;
        }
        for text in processes.iter_mut().flat_map(|it| [&mut it.user, &mut it.program]).flatten() {
            *text = clip(text);
        }
    }
}
