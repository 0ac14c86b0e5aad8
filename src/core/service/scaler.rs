//! The decisions for one version.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::handover::{self, Handover};
use super::replica::Replica;
use super::wait::Wait;
use super::{Facts, Step};
use crate::core::jobs::{Input, JobState};
use crate::model::backoff::Backoff;
use crate::model::change::JobChange;
use crate::model::order::Order as _;
use crate::model::request::{PRIORITY_MAX, WaitReason};
use crate::model::service::{
    Cause, Demand, GateStatus, Listing, REPLICAS_MAX, Service, ServiceState, Steering,
};
use crate::model::task::TaskId;
use crate::model::time::{Duration, Instant};

/// The pauses after replicas that have failed in a row.
const RESTART: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));

/// A replica that has been ready for so long ends such a row.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// A replica that was ready has so long to become ready again. Its launcher may have outlived its
/// engine, and requests wait meanwhile. A longer `--start-timeout` gives it this part of that.
const READY_AGAIN_SECS: u64 = 60;
const READY_AGAIN_PART: u64 = 20;

/// A node refuses a replica while another one has its port or its data. For this long after one
/// has ended, such refusals are outdated; and the least time between two new requests because of
/// it.
const OUTDATED_FOR: Duration = Duration::from_secs(3);
const RENEW_EVERY: Duration = Duration::from_millis(400);

#[derive(Debug, Default)]
pub(super) struct Scaler {
    replicas: BTreeMap<TaskId, Replica>,
    /// That of the record at the last step.
    epoch: Option<u64>,
    /// When the load last needed one replica, two, and so on.
    needed_at: Vec<Instant>,
    /// The number of failures in a row, and when this home saw the last one.
    failures: (u32, Instant),
    /// The running replicas of all versions, and when they last got fewer.
    running: (usize, Instant),
    renewed_at: Instant,
    handover: Option<Handover>,
    /// Whether its next replica takes over GPUs from another version, and so comes first.
    is_heir: bool,
    is_blocked: bool,
    is_retired: bool,
    /// Whether its holders know that it is proven. Until then, a new home could give it up.
    is_proof_stored: bool,
    wait: Wait,
}

impl Scaler {
    pub(super) fn new(facts: &Facts<'_>) -> Self {
        let inherited = facts.node.jobs().batches(facts.record.spec.id).count();
        let count = inherited.max((!facts.service.is_proven()).into());
        Self {
            needed_at: vec![facts.now; count.min(facts.service.spec.most as usize)],
            is_proof_stored: facts.service.is_proven(),
            ..Self::default()
        }
    }

    pub(super) fn on_gate(&mut self, task: TaskId, status: GateStatus, now: Instant) {
        let Some(replica) = self.replicas.get_mut(&task) else { return };
        // The idle time of a replica begins when it is ready, however long its start has taken.
        let begins = status.accepts() && !replica.gate.accepts() && self.failures.0 == 0;
        replica.on_gate(status, now);
        self.need(begins.into(), now);
    }

    pub(super) fn step(&mut self, facts: &Facts<'_>) -> Step {
        let job = facts.record.spec.id;
        self.observe(facts);
        let service = self.judge(facts);
        self.is_retired |= facts.record.cancelled
            || facts.is_sealed()
            || facts.siblings(true).any(|newer| newer.service.is_proven() || !service.is_proven())
            || !service.is_proven()
                && service.failure.is_some()
                && facts.siblings(false).any(|older| older.service.is_proven());

        let reachable: Vec<_> =
            self.replicas.values().filter(|replica| !replica.is_silent).collect();
        let limit = match self.is_retired {
            true => Some(0),
            false => handover::limit(&mut self.handover, &reachable, facts),
        };
        let wanted = self.wanted(&service, facts).min(limit.unwrap_or(u32::MAX));
        let missing = wanted - self.close_excess(wanted);
        self.is_heir = match service.is_proven() {
            true => limit.is_some() || self.is_heir && missing > 0,
            false => self.is_heir || facts.siblings(false).any(|older| older.placed > 0),
        };

        let mut inputs = Vec::new();
        if !facts.record.cancelled {
            let waiting = if self.pauses(facts.now) { 0 } else { missing };
            inputs.extend(self.steer(service, waiting, facts).or_else(|| self.end(facts)));
        }
        let is_crowded = self.reachable().count() > facts.service.spec.most as usize;
        let is_in_the_way = limit.is_some() || facts.waiting > 0 || is_crowded;
        let mut gates = BTreeMap::new();
        for (task, replica) in self.replicas.iter().filter(|(_, replica)| !replica.is_cancelled) {
            if !replica.is_silent && replica.is_drained(is_in_the_way, facts.now) {
                inputs.push(Input::CancelElement { array: job, index: replica.index, now: false });
            } else if replica.is_followed() {
                gates.insert(*task, (replica.node, replica.is_closing));
            }
        }
        // A caller with an outdated listing also asks while a replica is ready, but does not wait.
        self.wait.observe(facts.waiting > 0 && !self.is_ready(), facts.now);
        Step { inputs, gates, listing: Some(self.listing(wanted, facts)) }
    }

    /// Ends a retired version without replicas. One that is cut off may still have connections.
    ///
    /// A cancellation also reaches a later home, for which the version may be proven. So the
    /// holders first have to accept a record that allows no further replica.
    fn end(&self, facts: &Facts<'_>) -> Option<Input> {
        let job = facts.record.spec.id;
        if !self.is_retired || !self.replicas.is_empty() {
            None
        } else if facts.is_sealed() {
            facts.node.is_stored(job).then_some(Input::Cancel { job, now: false })
        } else {
            Some(Input::seal(job, facts.service))
        }
    }

    fn reachable(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().filter(|replica| !replica.is_silent)
    }

    fn is_ready(&self) -> bool {
        self.is_proof_stored && self.reachable().any(Replica::is_ready)
    }

    fn observe(&mut self, facts: &Facts<'_>) {
        let job = facts.record.spec.id;
        let mut known = std::mem::take(&mut self.replicas);
        for batch in facts.node.jobs().batches(job) {
            let replica = Replica::observe(known.remove(&batch.task()), batch, facts);
            self.replicas.extend(replica.map(|replica| (batch.task(), replica)));
        }
        if self.epoch.replace(facts.record.epoch) != Some(facts.record.epoch) {
            // Another node may have been the home meanwhile, and have proven the version.
            self.is_retired = false;
            self.replicas.values_mut().for_each(|replica| replica.is_inherited = true);
        }
        let own = self.reachable().filter(|replica| replica.runs_on.is_some()).count();
        let running = own + facts.others.iter().map(|other| other.nodes.len()).sum::<usize>();
        if std::mem::replace(&mut self.running.0, running) > running {
            self.running.1 = facts.now;
        }
        let unanswered = JobState::Waiting { reason: WaitReason::NoController };
        self.is_blocked |= facts.queued().any(|batch| batch.state != unanswered);
        self.is_blocked &= own == 0 && !facts.service.is_proven() && !facts.record.held;
        self.is_proof_stored |= facts.service.is_proven() && facts.node.is_stored(job);
    }

    /// The record of the version with what its replicas have shown. Closes those that are late.
    fn judge(&mut self, Facts { service, now, .. }: &Facts<'_>) -> Service {
        let mut service = Service::clone(service);
        let again_secs = READY_AGAIN_SECS.max(service.spec.start_secs / READY_AGAIN_PART);
        let has_seen_all = service.failures() == self.failures.0;
        for replica in self.replicas.values_mut().filter(|replica| replica.is_open()) {
            let age = now.since(replica.since);
            if replica.is_ready() {
                service.server.clone_from(&replica.gate.server);
                let idle = Duration::from_secs(service.spec.idle_secs);
                if has_seen_all && replica.since >= self.failures.1 && age >= STABLE_AFTER.min(idle)
                {
                    service.failure = None;
                }
            } else if age.as_secs() >= service.spec.start_secs
                || replica.was_ready && age.as_secs() >= again_secs
            {
                replica.is_closing = true;
                service.fail(replica.index, Cause::NotReady);
            }
        }
        if service.failures() != self.failures.0 {
            self.failures = (service.failures(), *now);
        }
        service
    }

    fn pauses(&self, now: Instant) -> bool {
        let (count, at) = self.failures;
        count > 0 && now.since(at) < RESTART.wait(count - 1)
    }

    fn need(&mut self, replicas: usize, now: Instant) {
        self.needed_at.resize(self.needed_at.len().max(replicas), now);
        self.needed_at[..replicas].fill(now);
    }

    /// The most replicas that the load has needed within the idle time.
    fn wanted(&mut self, service: &Service, facts: &Facts<'_>) -> u32 {
        let spec = &service.spec;
        let mut load = facts.waiting;
        for replica in self.replicas.values_mut().filter(|replica| replica.is_open()) {
            load = load
                .saturating_add(std::mem::take(&mut replica.gate.peak).max(replica.gate.open()));
        }
        let most = if service.is_proven() { spec.most.min(REPLICAS_MAX) } else { 1 };
        self.need(load.div_ceil(spec.concurrency.max(1)).min(most) as usize, facts.now);
        self.needed_at.retain(|at| facts.now.since(*at).as_secs() < spec.idle_secs);
        let is_untried = !service.is_proven() && service.failure.is_none();
        let is_starting = self.reachable().any(|replica| replica.is_open() && !replica.is_ready());
        (self.needed_at.len() as u32)
            .max(spec.least)
            .max((is_untried || is_starting).into())
            .min(most)
    }

    /// Closes the replicas that are not wanted or have a successor. Returns how many stay.
    fn close_excess(&mut self, wanted: u32) -> u32 {
        let mut open: Vec<_> =
            self.replicas.values_mut().filter(|replica| replica.is_open()).collect();
        open.order_by_key(|replica| {
            (replica.is_leaving, !replica.is_ready(), Reverse(replica.gate.open()))
        });
        let mut staying = 0;
        let mut ready = 0;
        for replica in open {
            replica.is_closing = wanted <= if replica.is_leaving { ready } else { staying };
            staying += u32::from(replica.is_open() && !replica.is_leaving);
            ready += u32::from(replica.is_ready());
        }
        staying
    }

    /// The input after which the record has `service`, and so many replicas wait for GPUs.
    fn steer(&mut self, service: Service, waiting: u32, facts: &Facts<'_>) -> Option<Input> {
        let now = facts.now;
        let priority = match self.is_heir {
            // The newer version goes before the one that it replaces.
            true => PRIORITY_MAX - i8::from(service.is_proven()),
            false => facts.record.spec.priority,
        };
        let may_be_outdated =
            now.since(self.running.1) < OUTDATED_FOR && now.since(self.renewed_at) >= RENEW_EVERY;
        let time_limit_secs = facts.terms().time_limit_secs;
        let queued = facts.queued().count() as u32;
        let renews = queued > waiting
            || facts.queued().any(|batch| {
                batch.spec.priority != priority
                    || facts.node.job_terms(&batch.spec).time_limit_secs != time_limit_secs
                    || may_be_outdated && facts.node.jobs().refusals(batch.spec.id).next().is_some()
            });
        if renews {
            self.renewed_at = now;
        } else if queued == waiting && service == *facts.service {
            return None;
        }
        let steering =
            Some(Box::new(Steering { service, waiting, priority, time_limit_secs, renews }));
        let change = JobChange { steering, ..JobChange::default() };
        Some(Input::Update(facts.record.spec.id, Box::new(change)))
    }

    fn listing(&self, wanted: u32, facts: &Facts<'_>) -> Listing {
        let Facts { record, now, .. } = *facts;
        let mut service = facts.service.clone();
        service.server.take_if(|_| !self.is_proof_stored);
        let accepts = |replica: &Replica| {
            replica.gate.accepts()
                && !replica.is_silent
                && !replica.is_cancelled
                && self.is_proof_stored
        };
        let ready = self.replicas.iter().filter(|(_, replica)| accepts(replica));
        let state = match () {
            () if self.is_retired => ServiceState::Stopping,
            () if self.is_ready() => ServiceState::Ready,
            () if self.reachable().any(Replica::is_open) => ServiceState::Starting,
            () if self.pauses(now) => ServiceState::Failing,
            () if wanted > 0 || facts.waiting > 0 || self.is_heir => ServiceState::Waiting,
            () => ServiceState::Idle,
        };
        Listing {
            job: record.spec.id,
            epoch: record.epoch,
            account: record.spec.owner.clone(),
            mandate: None,
            service,
            state,
            ready: ready.map(|(task, replica)| (replica.node, *task)).collect(),
            placed: self.reachable().count() as u32,
            nodes: self.reachable().filter_map(|replica| replica.runs_on.clone()).collect(),
            blocked: (self.is_blocked && wanted > 0).then(|| record.spec.need.clone()),
            load: self
                .reachable()
                .map(|replica| replica.gate.open())
                .fold(facts.waiting, u32::saturating_add),
            reason: None,
            other_port: self.reachable().find_map(|replica| replica.gate.other_port),
            demand: Some(Demand {
                wanted,
                waiting: facts.waiting,
                wait_millis: self.wait.millis(),
            }),
        }
    }
}
