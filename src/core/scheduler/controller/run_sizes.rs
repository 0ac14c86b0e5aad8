//! What the controller remembers of the commands that have `--share` without a size. A new
//! controller learns it again from the runs that reports show.

use std::collections::BTreeMap;

use super::running::Task;
use crate::core::scheduler::queue::User;
use crate::core::scheduler::sharing::measured;
use crate::model::mandate::Submitter;
use crate::model::report::{LeaseView, Report};
use crate::model::sharing::{CommandId, RunSize};
use crate::model::time::Instant;

/// Most commands that are remembered. The one that has not run for the longest time makes room.
const COMMANDS_MAX: usize = 1_024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RunSizes(BTreeMap<(CommandId, User), Seen>);

/// What the runs of one command have needed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Seen {
    /// The highest peaks of all runs, and the loads of the latest one.
    size: RunSize,
    /// The first run, until it has ended or some run is steady. Till then, `size` says little.
    first: Option<Task>,
    has_steady_loads: bool,
    at: Instant,
}

impl RunSizes {
    /// Takes note of the runs on a node.
    pub(super) fn learn(&mut self, report: &Report, now: Instant) {
        for lease in report.leases() {
            let Some(measured) = measured(lease) else { continue };
            let Some(key) = lease.submitter.and_then(|by| key(by, &lease.owner)) else { continue };
            let first = Some((report.node, lease.attempt_id()));
            let new = Seen { size: measured.size, first, has_steady_loads: false, at: now };
            let seen = self.0.entry(key).or_insert(new);
            // The loads of a run that is starting say less than those of a steady one.
            seen.size = match measured.is_steady || !seen.has_steady_loads {
                true => measured.size.with_peaks_of(seen.size),
                false => seen.size.with_peaks_of(measured.size),
            };
            seen.has_steady_loads |= measured.is_steady;
            seen.first.take_if(|_| measured.is_steady);
            seen.at = now;
        }
        let has_ended = |(node, attempt): &mut Task| {
            *node == report.node && report.leases().all(|lease| lease.attempt_id() != *attempt)
        };
        // A first run that has ended before any work has held little more than CUDA's context.
        self.0.retain(|_, seen| seen.first.take_if(has_ended).is_none() || seen.size.gpu_load > 0);
        while self.0.len() > COMMANDS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, seen)| seen.at);
            let Some(oldest) = oldest.map(|(key, _)| key.clone()) else { break };
            self.0.remove(&oldest);
        }
    }

    /// The size of the earlier runs of a command. `by` has the terms of a request or a lease.
    pub(super) fn of(&self, by: Submitter, owner: &str) -> Option<RunSize> {
        let seen = self.0.get(&key(by, owner)?)?;
        seen.first.is_none().then_some(seen.size)
    }

    /// The same for a lease. A steady run that this controller has not noted yet counts itself.
    pub(super) fn of_lease(&self, lease: &LeaseView) -> Option<RunSize> {
        let own = measured(lease).filter(|measured| measured.is_steady);
        self.of(lease.submitter?, &lease.owner).or_else(|| own.map(|measured| measured.size))
    }
}

fn key(by: Submitter, owner: &str) -> Option<(CommandId, User)> {
    Some((by.terms.run?.command, (by.account_on(), owner.to_owned())))
}
