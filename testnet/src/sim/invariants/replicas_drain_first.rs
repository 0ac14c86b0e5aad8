//! A home ends a replica that has connections only after its gate has been closed for
//! [`SESSIONS_END_WITHIN`], unless the user has stopped the service.

use std::collections::BTreeSet;

use gpuvine::core::service::SESSIONS_END_WITHIN;
use gpuvine::model::id::JobId;

use super::stale_machines::StaleMachines;
use super::{Fact, Invariant};

/// The home measures the time, and its clock may be fast.
const DRIFT: f64 = 0.002;

#[derive(Debug, Default)]
pub(super) struct Rule {
    stopped: BTreeSet<JobId>,
    stale: StaleMachines,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        self.stale.see(fact);
        match *fact {
            Fact::Cancelled { job } => _ = self.stopped.insert(job),
            Fact::GateCut { machine, job, task, open: open @ 1.., closed_for }
                if closed_for < SESSIONS_END_WITHIN.mul_f64(1.0 - DRIFT)
                    && !self.stopped.contains(&job)
                    && !self.stale.allow_second_run(job, machine) =>
            {
                return Err(format!("{task} has {open} connections, closed for {closed_for:?}"));
            }
            _ => {}
        }
        Ok(())
    }
}
