//! The jobs of all homes in one table. Several nodes may list a job: its home, the laptop that has
//! submitted it, a home before a takeover, and the leases in reports. One of these claims is shown.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::events::EmittedEvents;
use super::listed::ListedJob;
use crate::api::JobStatus;
use crate::api::events::Event;
use crate::model::id::{JobId, NodeId};

/// The source of the jobs that are known from the leases in reports.
pub(super) const LEASES: NodeId = NodeId([0; 32]);

/// Most bytes that are kept of the jobs of one other home, and of all: about 50,000 and 200,000
/// jobs.
pub(crate) const HOME_BYTES_MAX: usize = 96 * 1024 * 1024;
const ALL_BYTES_MAX: usize = 4 * HOME_BYTES_MAX;

#[derive(Debug, Default)]
pub(super) struct JobTable {
    jobs: BTreeMap<JobId, Claims>,
    sources: HashMap<NodeId, Source>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Source {
    jobs: BTreeSet<JobId>,
    bytes: usize,
    is_silent: bool,
}

/// What the sources say about one job. The first claim is shown.
#[derive(Debug, Default)]
struct Claims {
    claims: Vec<(NodeId, Arc<ListedJob>)>,
    emitted: EmittedEvents,
}

impl JobTable {
    /// Replaces all jobs of a source. Returns whether there was room for them.
    pub(super) fn replace(
        &mut self,
        source: NodeId,
        jobs: Vec<Arc<ListedJob>>,
        events: &mut Vec<Event>,
    ) -> bool {
        let kept: BTreeSet<JobId> = jobs.iter().map(|job| job.id).collect();
        let before = &self.sources.entry(source).or_default().jobs;
        let forgotten: Vec<JobId> = before.difference(&kept).copied().collect();
        self.update(source, jobs, &forgotten, events)
    }

    /// Changes some jobs of a source. Returns whether there was room for them.
    pub(super) fn update(
        &mut self,
        source: NodeId,
        jobs: Vec<Arc<ListedJob>>,
        forgotten: &[JobId],
        events: &mut Vec<Event>,
    ) -> bool {
        for id in forgotten {
            self.set(source, *id, None);
            self.choose(*id, events);
        }
        let mut fits = true;
        for job in jobs {
            let id = job.id;
            fits &= self.set(source, id, Some(job));
            self.choose(id, events);
        }
        fits
    }

    /// The claims of a source that does not answer give way to those of others.
    pub(super) fn set_silent(&mut self, source: NodeId, is_silent: bool, events: &mut Vec<Event>) {
        let known = self.sources.entry(source).or_default();
        if std::mem::replace(&mut known.is_silent, is_silent) != is_silent {
            for id in known.jobs.clone() {
                self.choose(id, events);
            }
        }
    }

    /// Sets or removes one claim. Returns whether there was room for it.
    fn set(&mut self, source: NodeId, id: JobId, job: Option<Arc<ListedJob>>) -> bool {
        let known = self.sources.entry(source).or_default();
        let claims = &mut self.jobs.entry(id).or_default().claims;
        let at = claims.iter().position(|(node, _)| *node == source);
        let before = at.map_or(0, |at| claims[at].1.bytes);
        let after = job.as_ref().map_or(0, |job| job.bytes);
        let (own, all) = (known.bytes - before + after, self.bytes - before + after);
        if after > before && (own > HOME_BYTES_MAX || all > ALL_BYTES_MAX) {
            return false;
        }
        known.bytes = own;
        self.bytes = all;
        match (at, job) {
            (Some(at), Some(job)) => claims[at].1 = job,
            (None, Some(job)) => {
                known.jobs.insert(id);
                claims.push((source, job));
            }
            (Some(at), None) => {
                known.jobs.remove(&id);
                claims.remove(at);
            }
            (None, None) => {}
        }
        true
    }

    /// Puts the best claim to a job first, and adds the events that it implies. Among equal claims
    /// the shown one stays.
    fn choose(&mut self, id: JobId, events: &mut Vec<Event>) {
        let Some(Claims { claims, emitted }) = self.jobs.get_mut(&id) else { return };
        claims.sort_by_key(|(source, job)| {
            let is_silent = self.sources.get(source).is_some_and(|source| source.is_silent);
            let is_doubtful = is_silent || job.is_copy;
            // An end is final, and a lease may outlast it for a moment.
            let may_be_old = is_doubtful && !job.view.state.is_ended();
            let lags_behind_lease = may_be_old && job.view.state == JobStatus::Waiting;
            (is_doubtful, may_be_old, lags_behind_lease, *source == LEASES, is_silent)
        });
        match claims.first() {
            // Leases do not tell when a job was submitted, nor how it ends.
            Some((LEASES, _)) => {}
            Some((_, job)) => emitted.catch_up(&job.view, events),
            None => _ = self.jobs.remove(&id),
        }
    }

    /// The shown claim to each job.
    pub(super) fn shown(&self) -> impl Iterator<Item = &Arc<ListedJob>> {
        self.jobs.values().filter_map(|job| job.claims.first()).map(|(_, job)| job)
    }

    /// The shown claim to a job, and that of this node. No other may say what a user sees of it.
    pub(super) fn claims(&self, id: JobId) -> impl Iterator<Item = &Arc<ListedJob>> {
        let all = self.jobs.get(&id).into_iter().flat_map(|job| &job.claims).enumerate();
        all.filter(|(at, (_, job))| *at == 0 || job.realm.is_some()).map(|(_, (_, job))| job)
    }

    /// The claims of one source, shown or not.
    pub(super) fn of_source(&self, source: NodeId) -> impl Iterator<Item = &Arc<ListedJob>> {
        let claims = self.jobs.values().flat_map(|job| &job.claims);
        claims.filter(move |(node, _)| *node == source).map(|(_, job)| job)
    }

    /// Whether the shown claim to a job is from a node that does not answer.
    pub(super) fn is_stale(&self, id: JobId) -> bool {
        let source = self.jobs.get(&id).and_then(|job| self.sources.get(&job.claims.first()?.0));
        source.is_some_and(|source| source.is_silent)
    }

    /// Whether a node is the home of a job that has not ended.
    pub(super) fn has_unended(&self, home: NodeId) -> bool {
        let ids = self.sources.get(&home).into_iter().flat_map(|source| &source.jobs);
        ids.filter_map(|id| self.jobs.get(id)?.claims.first())
            .any(|(source, job)| *source == home && !job.is_copy && !job.view.state.is_ended())
    }
}
