//! A run that sharing has harmed never has a neighbour again, so no run is repeated for ever. The
//! harm may be unknown if the records of that task are lost.

use std::collections::BTreeMap;

use gpuvine::model::id::JobId;
use gpuvine::model::task::TaskId;

use super::stale_machines::StaleMachines;
use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// The task in which each element was harmed, and its machine.
    harmed: BTreeMap<(JobId, u32), (TaskId, usize)>,
    stale: StaleMachines,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        self.stale.see(fact);
        match fact {
            Fact::Harmed { machine, task, element } => {
                self.harmed.insert(*element, (*task, *machine));
            }
            Fact::PowerLost { machine } => self.harmed.retain(|_, (_, at)| at != machine),
            Fact::Neighbours { runs } => {
                for run in *runs {
                    let Some((harmed, at)) = self.harmed.get(&run.element) else { continue };
                    let is_forgotten = self.stale.allow_second_run(run.element.0, *at)
                        || self.stale.have_forgotten(*harmed);
                    if !is_forgotten {
                        return Err(format!("{} shares again after {harmed}", run.task));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
