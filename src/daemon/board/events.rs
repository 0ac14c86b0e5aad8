//! Derives events from changes of jobs and nodes, and keeps the latest ones for cursors.
//!
//! The events of a job come from its times, not from its states. So a job that starts and ends
//! between two answers of its home still has all three.

use std::collections::VecDeque;

use crate::api::events::{Event, EventJob, Events, EventsQuery, What};
use crate::api::{ApiError, Code, JobStatus, JobView, messages};
use crate::core::node::snapshot::{NodeSnapshot, Snapshot};
use crate::daemon::views;
use crate::model::order::Order as _;
use crate::model::report::GpuHealth;
use crate::model::text::{printable, shorten};
use crate::model::time::WallTime;
use crate::model::user_rule::{Booking, UserRules, bookings};

/// Events that are kept, and most in one answer.
const KEPT_MAX: usize = 30_000;
const ANSWER_MAX: usize = 1_000;

/// The latest events. A cursor is `EPOCH-NUMBER`: the board, and the number of events before it.
#[derive(Debug)]
pub(super) struct EventLog {
    epoch: u64,
    events: VecDeque<Event>,
    dropped: usize,
}

impl EventLog {
    pub(super) fn new(epoch: u64) -> Self {
        Self { epoch, events: VecDeque::new(), dropped: 0 }
    }

    pub(super) fn extend(&mut self, events: Vec<Event>) {
        self.events.extend(events);
        let excess = self.events.len().saturating_sub(KEPT_MAX);
        self.events.drain(..excess);
        self.dropped += excess;
    }

    /// The cursor after all events so far.
    pub(super) fn cursor(&self) -> String {
        format!("{}-{}", self.epoch, self.dropped + self.events.len())
    }

    pub(super) fn after(&self, cursor: &str, query: &EventsQuery) -> Result<Events, ApiError> {
        let shown = shorten(printable(cursor), 60);
        let parse = |(epoch, number): (&str, &str)| epoch.parse().ok().zip(number.parse().ok());
        let Some((epoch, number)): Option<(u64, usize)> = cursor.split_once('-').and_then(parse)
        else {
            let message = format!("`{shown}` is not a cursor: use the `cursor` of an answer");
            return Err(Code::BadCursor.error(message));
        };
        if epoch != self.epoch || number < self.dropped {
            let message = format!("the events after cursor `{shown}` are gone");
            let hint = "list the jobs again, and continue with the cursor of that list";
            return Err(Code::CursorExpired.error(message).hint(hint));
        }
        if number - self.dropped > self.events.len() {
            let message = format!("cursor `{shown}` is after the last event: {}", self.cursor());
            return Err(Code::BadCursor.error(message));
        }
        let mut events = Vec::new();
        let mut next = number;
        for event in self.events.range(number - self.dropped..) {
            if events.len() == ANSWER_MAX {
                break;
            }
            events.extend(query.includes(event).then(|| event.clone()));
            next += 1;
        }
        Ok(Events { cursor: format!("{epoch}-{next}"), events })
    }

    /// The latest events, also those of jobs from before anybody has watched.
    pub(super) fn latest<'a>(
        &self,
        jobs: impl Iterator<Item = &'a JobView>,
        query: &EventsQuery,
    ) -> Events {
        let is_of_mesh = |event: &&Event| event.what.job().is_none() && query.includes(event);
        let mut events: Vec<Event> = self.events.iter().filter(is_of_mesh).cloned().collect();
        let mut jobs: Vec<&JobView> = jobs
            .filter(|job| job.submitted.is_some() && query.includes_job(&job.id, &job.owner))
            .collect();
        jobs.order_by_key(|job| {
            job.ended.as_ref().or(job.started.as_ref()).or(job.submitted.as_ref())
        });
        for job in &jobs[jobs.len().saturating_sub(ANSWER_MAX)..] {
            EmittedEvents::default().catch_up(job, &mut events);
        }
        events.order_by(|one, other| one.at.cmp(&other.at));
        events.drain(..events.len().saturating_sub(ANSWER_MAX));
        Events { events, cursor: self.cursor() }
    }
}

/// Which events of a job there have been.
#[derive(Debug, Default)]
pub(super) struct EmittedEvents {
    is_submitted: bool,
    /// The last attempt that has started.
    started: Option<u64>,
    is_ended: bool,
    interruptions: u32,
    reserved_at: Option<WallTime>,
}

impl EmittedEvents {
    /// Adds the events of a job that are new.
    pub(super) fn catch_up(&mut self, job: &JobView, events: &mut Vec<Event>) {
        // The clocks of the home and of the node that runs the job may differ.
        let mut latest = String::new();
        let mut time = |at: &Option<String>| {
            latest = at.clone()?.max(std::mem::take(&mut latest));
            Some(latest.clone())
        };
        let in_state = |state: JobStatus| EventJob {
            id: job.id.clone(),
            name: job.name.clone(),
            owner: job.owner.clone(),
            state,
            node: job.node_name.clone().filter(|_| state != JobStatus::Waiting),
            nodes: if state == JobStatus::Waiting { Vec::new() } else { views::nodes_of(job) },
            attempt: if state == JobStatus::Waiting { 0 } else { job.attempt },
            exit_code: job.exit_code.filter(|_| state.is_ended()),
        };
        if let Some(at) = time(&job.submitted).filter(|_| !self.is_submitted) {
            self.is_submitted = true;
            let what = What::JobSubmitted { job: in_state(JobStatus::Waiting) };
            events.push(Event { at, what });
        }
        let mut add = |at: WallTime, what: fn(EventJob) -> What| {
            events.push(Event { at: format!("{at:.3}"), what: what(in_state(JobStatus::Waiting)) });
        };
        if let Some(all) = job.details.interruptions.filter(|it| it.count > self.interruptions) {
            self.interruptions = all.count;
            add(all.last_at, |job| What::JobInterrupted { job });
        }
        let reserved_at = job.details.standing.as_ref().and_then(|it| it.reserved_at);
        if let Some(at) = reserved_at.filter(|_| reserved_at > self.reserved_at) {
            self.reserved_at = reserved_at;
            add(at, |job| What::JobReserved { job });
        }
        let is_new = !self.is_ended && self.started < Some(job.attempt);
        if let Some(at) = time(&job.started).filter(|_| is_new) {
            self.started = Some(job.attempt);
            events.push(Event { at, what: What::JobStarted { job: in_state(JobStatus::Running) } });
        }
        if let Some(at) = time(&job.ended).filter(|_| job.state.is_ended() && !self.is_ended) {
            self.is_ended = true;
            events.push(Event { at, what: What::JobEnded { job: in_state(job.state) } });
        }
    }
}

/// The events between two snapshots.
pub(super) fn of_mesh(old: &Snapshot, new: &Snapshot, at: WallTime) -> Vec<Event> {
    let mut all = Vec::new();
    for (id, node) in &new.nodes {
        let before = old.nodes.get(id);
        if before.is_none_or(|before| before.state != node.state) {
            all.push(What::NodeState { node: node.report().name.clone(), state: node.state });
        }
        all.extend(before.into_iter().flat_map(|before| of_gpus(before, node)));
    }
    let controller = |of: &Snapshot| of.controller.as_ref().map(|claim| claim.signer());
    if let Some(id) = controller(new).filter(|id| controller(old) != Some(*id)) {
        all.push(What::Controller { node: new.name(id) });
    }
    all.into_iter().map(|what| Event { at: format!("{at:.3}"), what }).collect()
}

fn of_gpus<'a>(old: &'a NodeSnapshot, new: &'a NodeSnapshot) -> impl Iterator<Item = What> + 'a {
    // A restarted daemon lists its leased GPUs as unusable until it has read them.
    let is_known = !old.report().gpus_unknown && !new.report().gpus_unknown;
    new.gpus().iter().filter(move |_| is_known).filter_map(|gpu| {
        let works = gpu.health == GpuHealth::Usable;
        let worked = old.report().gpu(&gpu.uuid)?.health == GpuHealth::Usable;
        (works != worked).then(|| What::GpuHealth {
            node: new.report().name.clone(),
            index: gpu.index,
            state: new.gpu_state(gpu),
            why: messages::gpu_reason(new, gpu, &[]).filter(|_| !works),
        })
    })
}

/// The reservations that admins have added or removed.
pub(super) fn of_rules(old: &UserRules, new: &UserRules, at: WallTime) -> Vec<Event> {
    let only_in = |(one, other, removed)| {
        let is_missing =
            move |it: &(_, &Booking)| it.1.until > at && bookings(other).all(|known| known != *it);
        bookings(one)
            .filter(is_missing)
            .map(move |it| What::Reservation { reservation: views::reservation(it), removed })
    };
    [(old, new, true), (new, old, false)]
        .into_iter()
        .flat_map(only_in)
        .map(|what| Event { at: format!("{at:.3}"), what })
        .collect()
}
