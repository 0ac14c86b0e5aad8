//! Rule 5 of the design: a job whose record was synced is known after every restart, until its home
//! deletes it. One with holders is not given up because of a restart.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::jobs::{JobState, Rejection};
use gpuvine::model::id::JobId;

use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    synced: BTreeMap<usize, BTreeSet<JobId>>,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Synced { record, .. }
                if (record.spec.detached || record.spec.origin.is_some() && !record.outdated)
                    && record.copy_of.is_none()
                    && record.spec.array.is_none()
                    && matches!(
                        record.state,
                        JobState::Rejected { why: Rejection::NotStarted, .. }
                            | JobState::Ended { place: None, .. }
                    ) =>
            {
                return Err(format!("{} was given up: {:?}", record.task(), record.state));
            }
            Fact::Synced { machine, record } => {
                self.synced.entry(*machine).or_default().insert(record.spec.id);
            }
            Fact::Forgotten { machine, job } => {
                self.synced.entry(*machine).or_default().remove(job);
            }
            // The old image may lack jobs. That is the fault, not a bug.
            Fact::OldDisk { machine } => _ = self.synced.remove(machine),
            Fact::Recalled { machine, node } => {
                let lost = self.synced.get(machine).into_iter().flatten();
                if let Some(job) = lost.copied().find(|job| node.jobs().find(*job).is_none()) {
                    return Err(format!("n{machine} no longer knows job {job}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
