//! Notifications tell what the user has chosen and what is recorded: the start before the end, and
//! one kind of end. One arrives again only from a restarted daemon or another home, and not if that
//! could know of the first one.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::jobs::{JobRecord, JobState};
use gpuvine::model::id::JobId;
use gpuvine::model::notify::NotifyEvent;

use super::stale_machines::StaleMachines;
use super::{Fact, Invariant};

/// A standby adds this to the epoch of a lost home, whose last writes it may have missed.
const EPOCH_LEAP: u64 = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Rule {
    jobs: BTreeMap<JobId, Job>,
    stale: StaleMachines,
}

#[derive(Debug, Default)]
struct Job {
    chosen: &'static [NotifyEvent],
    start: Arrivals,
    end: Arrivals,
    /// Whether a home, or a majority of the holders, has stored an end.
    has_ended: bool,
    /// The machines whose register has an end, by the epoch of the home that has written it.
    ended_on: BTreeMap<u64, BTreeSet<usize>>,
    /// The kind of its end, as it was told or recorded first.
    last_event: Option<NotifyEvent>,
}

#[derive(Debug, Default)]
struct Arrivals {
    /// The machine, the start of its daemon, and the epoch of each.
    senders: BTreeSet<(usize, u32, u64)>,
    /// The first epoch in which a home has stored that it is done.
    recorded_in: Option<u64>,
}

impl Job {
    fn arrivals(&mut self, event: NotifyEvent) -> &mut Arrivals {
        if event == NotifyEvent::Start { &mut self.start } else { &mut self.end }
    }

    fn on_end(&mut self, event: NotifyEvent) -> Result<(), String> {
        match *self.last_event.get_or_insert(event) {
            first if first == event => Ok(()),
            first => Err(format!("its end is both `{first}` and `{event}`")),
        }
    }

    fn on_synced(&mut self, record: &JobRecord) -> Result<(), String> {
        // A home stores a cancellation at once, with a record that its holders may never get.
        if !record.cancelled || record.state.is_ended() {
            for event in record.spec.notify.iter().flat_map(|notify| notify.done()) {
                self.arrivals(event).recorded_in.get_or_insert(record.epoch);
            }
        }
        self.on_stored(record)
    }

    /// An end on a majority cannot change, so a home may tell it before its own table has it.
    fn on_held(&mut self, machine: usize, record: &JobRecord) -> Result<(), String> {
        let machines = self.ended_on.entry(record.epoch).or_default();
        machines.insert(machine);
        let is_majority = 2 * machines.len() > record.holders.nodes.len();
        if is_majority && record.holders.before.is_empty() {
            self.on_stored(record)
        } else {
            Ok(())
        }
    }

    fn on_stored(&mut self, record: &JobRecord) -> Result<(), String> {
        self.has_ended |= record.state.is_ended();
        match record.state {
            JobState::Ended { .. } | JobState::Rejected { .. }
                if record.cancelled || record.has_succeeded() =>
            {
                self.on_end(NotifyEvent::End)
            }
            // An array has not failed if only cancelled elements are missing.
            JobState::Ended { .. } if record.spec.array.is_none() => self.on_end(NotifyEvent::Fail),
            _ => Ok(()),
        }
    }

    fn on_arrival(&mut self, event: NotifyEvent, sender: (usize, u32, u64)) -> Result<(), String> {
        let is_included = event == NotifyEvent::Fail && self.chosen.contains(&NotifyEvent::End);
        if !self.chosen.contains(&event) && !is_included {
            return Err(format!("`{event}` was not chosen"));
        }
        let (machine, _, epoch) = sender;
        let could_know = self.arrivals(event).recorded_in.is_some_and(|recorded| {
            // If both holders are called lost in turn, each leaps without the other's writes.
            let has_seen = self.ended_on.get(&recorded).is_some_and(|seen| seen.contains(&machine));
            (recorded..recorded + EPOCH_LEAP).contains(&epoch)
                && (recorded < EPOCH_LEAP || has_seen)
        });

        let arrivals = self.arrivals(event);
        let is_first = arrivals.senders.is_empty();

        if !arrivals.senders.insert(sender) || could_know {
            return Err(format!("`{event}` arrives again without a reason"));
        }
        match event {
            NotifyEvent::Start if is_first && !self.end.senders.is_empty() => {
                Err("its start arrives after its end".into())
            }
            NotifyEvent::Start => Ok(()),
            _ if !self.has_ended => Err(format!("`{event}` arrives before an end is stored")),
            _ => self.on_end(event),
        }
    }
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        self.stale.see(fact);
        let (job, result) = match *fact {
            Fact::Submitted { job, temper, .. } if !temper.notify_on.is_empty() => {
                self.jobs.insert(job, Job { chosen: temper.notify_on, ..Job::default() });
                return Ok(());
            }
            // A copy may show an end that no majority has.
            Fact::Synced { record, .. } if record.copy_of.is_none() => {
                let Some(known) = self.jobs.get_mut(&record.spec.id) else { return Ok(()) };
                (record.spec.id, known.on_synced(record))
            }
            Fact::Held { machine, record } => {
                let Some(known) = self.jobs.get_mut(&record.spec.id) else { return Ok(()) };
                (record.spec.id, known.on_held(machine, record))
            }
            Fact::Notified { machine, life, epoch, job, event } => {
                (job, self.jobs.entry(job).or_default().on_arrival(event, (machine, life, epoch)))
            }
            _ => return Ok(()),
        };
        match result {
            Err(what) if !self.stale.include_home(job) => Err(format!("job {job}: {what}")),
            _ => Ok(()),
        }
    }
}
