//! Rule 1 of the design: two living tasks never have the same GPU, even if the mesh is split or has
//! two controllers. Tasks that share a GPU never have more than its memory. Other rules are
//! about the measured runs, which have a whole GPU together.

use std::collections::BTreeMap;

use gpuvine::model::id::GpuUuid;
use gpuvine::model::task::TaskId;

use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// How much memory of each GPU each task has, and whether it is a measured run.
    held: BTreeMap<GpuUuid, BTreeMap<TaskId, (u64, bool)>>,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Started { task, gpus, share_bytes, is_measured, .. } => {
                for gpu in *gpus {
                    let held = self.held.entry(gpu.uuid.clone()).or_default();
                    held.insert(*task, (share_bytes.unwrap_or(gpu.memory_bytes), *is_measured));
                    let bytes: u64 = held.values().map(|(bytes, _)| bytes).sum();
                    if bytes > gpu.memory_bytes
                        && !held.values().all(|(_, is_measured)| *is_measured)
                    {
                        return Err(format!("{} has too many tasks: {held:?}", gpu.uuid));
                    }
                }
            }
            Fact::Gone { task, .. } | Fact::Lost { task } => {
                self.held.values_mut().for_each(|held| _ = held.remove(task));
            }
            _ => {}
        }
        Ok(())
    }
}
