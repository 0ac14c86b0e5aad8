//! Orders the jobs of a board, and answers with pages of those that match a filter.
//!
//! A page begins after the last job of the page before, not at a number. So a job that keeps its
//! state and its place in the queue is listed exactly once, whatever happens to the others. Only
//! the pages of a list that the user has sorted begin at numbers.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::sync::Arc;

use serde::Deserialize as _;
use serde::de::IntoDeserializer as _;
use serde::de::value::Error;

use super::listed::{Access, ListedJob};
use super::{Board, sorting};
use crate::api::mesh::{JobPage, JobsQuery, MeshJob};
use crate::api::{ApiError, Code, JobReason, JobStatus, JobView};
use crate::core::node::snapshot::NodeStatus;
use crate::core::scheduler::placement::forecast::{Queued, expected_starts};
use crate::daemon::parameters::{self, bad};
use crate::daemon::views;
use crate::daemon::views::node_names;
use crate::model::id::JobId;
use crate::model::text::printable;
use crate::model::time::WallTime;

const PAGE_DEFAULT: usize = 200;
const PAGE_MAX: usize = 1_000;

/// The order of jobs: a group of states, a rank in it, a time, and the id.
type Key = [u64; 4];

/// A job with its place in the order.
#[derive(Debug)]
pub(super) struct Row {
    key: Key,
    job: Arc<ListedJob>,
    position: Option<u32>,
    expected_start: Option<WallTime>,
}

/// The number of jobs before this one, if it waits in the controller's queue.
fn ahead(job: &JobView) -> Option<u32> {
    match job.cause {
        Some(JobReason::Behind { ahead } | JobReason::Busy { ahead, .. }) => Some(ahead),
        _ => None,
    }
}

/// How often a job in the queue will start. The last element of a service never does.
fn waiting_runs(job: &JobView) -> u32 {
    match (&job.array, &job.details.service) {
        (None, _) => 1,
        (Some(array), None) => array.waiting,
        (Some(array), Some(_)) => array.waiting.saturating_sub(1).max(1),
    }
}

fn time(text: Option<&String>) -> u64 {
    text.and_then(|text| text.parse::<WallTime>().ok()).map_or(0, |at| at.0)
}

fn key(job: &ListedJob) -> Key {
    let ListedJob { id, view, .. } = job;
    match job.listed_state() {
        JobStatus::Starting => [0, 0, time(view.submitted.as_ref()), id.bits()],
        JobStatus::Running => [0, 1, !time(view.started.as_ref()), id.bits()],
        JobStatus::Waiting => key_in_queue(job),
        _ => [2, 0, !time(view.ended.as_ref()), id.bits()],
    }
}

/// The key of a waiting job, or of a running array among the waiting jobs.
fn key_in_queue(ListedJob { id, view, .. }: &ListedJob) -> Key {
    [1, ahead(view).unwrap_or(u32::MAX).into(), time(view.submitted.as_ref()), id.bits()]
}

/// The conditions of a [`JobsQuery`].
struct Filter<'a> {
    query: &'a JobsQuery,
    states: Vec<JobStatus>,
    words: Vec<String>,
    since: Option<WallTime>,
}

impl<'a> Filter<'a> {
    fn new(query: &'a JobsQuery) -> Result<Self, ApiError> {
        let names = query.state.iter().flat_map(|states| states.split(','));
        let states = names.map(states).collect::<Result<Vec<_>, _>>()?.concat();
        let words = query.text.iter().flat_map(|text| text.split_whitespace());
        let since = parameters::time("since", query.since.as_deref())?;
        let words = words.map(str::to_lowercase).collect();
        Ok(Self { query, states, words, since })
    }

    fn includes(&self, listed: &ListedJob) -> bool {
        let job = &listed.view;
        let has_words = || {
            let nodes = node_names(job).collect::<Vec<_>>().join(" ");
            let service = match (&job.details.service, job.state, listed.listed_state()) {
                (None, ..) => "",
                (_, JobStatus::Running, _) => "service serving",
                (_, _, JobStatus::Running) => "service idle",
                _ => "service",
            };
            let JobView { id, name, owner, .. } = job;
            let text = format!("{id} {name} {owner} {nodes} {} {service}", listed.listed_state());
            let text = text.to_lowercase();
            self.words.iter().all(|word| text.contains(word))
        };
        (self.states.is_empty()
            || self.states.contains(&listed.listed_state())
            || self.states.contains(&JobStatus::Waiting) && listed.waits())
            && self.query.owner.as_ref().is_none_or(|owner| *owner == job.owner)
            && self.query.node.as_ref().is_none_or(|name| node_names(job).any(|node| node == name))
            && (self.since.is_none() || listed.lasts_until(self.since))
            && (self.words.is_empty() || has_words())
    }
}

/// The states that a name stands for.
fn states(name: &str) -> Result<Vec<JobStatus>, ApiError> {
    use JobStatus::{Cancelled, Failed, Lost, Rejected, Running, Starting, Succeeded, Waiting};
    let lower = name.trim().to_lowercase();
    let found: Result<JobStatus, Error> =
        JobStatus::deserialize(lower.as_str().into_deserializer());
    match (lower.as_str(), found) {
        ("active", _) => Ok(vec![Waiting, Starting, Running]),
        ("ended", _) => Ok(vec![Cancelled, Failed, Lost, Rejected, Succeeded]),
        (_, Ok(state)) if state != JobStatus::Unknown => Ok(vec![state]),
        _ => {
            let known = "use waiting, starting, running, succeeded, failed, cancelled, rejected, \
                         lost, active or ended";
            Err(bad("state", name, known))
        }
    }
}

fn parse_page(text: &str) -> Result<Key, ApiError> {
    let numbers: Option<Vec<u64>> = text.split('-').map(|part| part.parse().ok()).collect();
    let key = numbers.and_then(|numbers| numbers.try_into().ok());
    key.ok_or_else(|| bad("page", text, "use the `next` of the page before"))
}

impl Board {
    /// One page of the jobs that match a query.
    ///
    /// # Errors
    /// If a parameter is not valid.
    pub fn jobs(
        &mut self,
        query: &JobsQuery,
        access: &Access<'_>,
        at: WallTime,
    ) -> Result<JobPage, ApiError> {
        let filter = Filter::new(query)?;
        let after = query.page.as_deref().map(parse_page).transpose()?;
        let limit = query.limit.unwrap_or(PAGE_DEFAULT);
        if !(1..=PAGE_MAX).contains(&limit) {
            return Err(bad("limit", &limit.to_string(), "a page has 1 to 1000 jobs"));
        }
        self.has_cursors = true;
        self.order(at);
        let rows = self.rows.iter().flatten().filter(|row| filter.includes(&row.job));
        let mut rows: Vec<&Row> = rows.collect();
        let is_queue = filter.states == [JobStatus::Waiting];
        let key = |row: &Row| if is_queue { key_in_queue(&row.job) } else { row.key };
        if is_queue {
            rows.sort_by_cached_key(|row| key(row));
        }
        let first = match &query.sort {
            Some(column) => {
                sorting::sort(&mut rows, column, |row| &row.job.view)?;
                after.map_or(0, |[.., listed]| rows.len().min(listed as usize))
            }
            None => rows.partition_point(|row| Some(key(row)) <= after),
        };
        let page = &rows[first..rows.len().min(first + limit)];
        let listed = first + page.len();
        let last = if listed < rows.len() { page.last() } else { None };
        let next =
            last.map(|row| if query.sort.is_some() { [0, 0, 0, listed as u64] } else { key(row) });
        Ok(JobPage {
            jobs: page.iter().map(|row| self.shown(row, access, at)).collect(),
            total: rows.len(),
            next: next.map(|key| key.map(|number| number.to_string()).join("-")),
            cursor: self.events.cursor(),
            silent: self.silent(at),
        })
    }

    /// The job with this id, number or name, or whose id starts so. A name means the caller's own
    /// job if there is one; of several, that which has not ended, or else the latest.
    ///
    /// # Errors
    /// If there is no such job, or several.
    pub fn job(
        &mut self,
        text: &str,
        access: &Access<'_>,
        at: WallTime,
    ) -> Result<MeshJob, ApiError> {
        self.order(at);
        let exact = text.parse::<JobId>().ok();
        let rank = |row: &Row| {
            let ListedJob { id, view, .. } = &*row.job;
            let is_own = || self.jobs.claims(*id).any(|job| job.is_open_to(access));
            let ended = view.ended.as_ref().map(|ended| Reverse(time(Some(ended))));
            match () {
                () if exact == Some(*id) => Some((0, None)),
                () if view.name == text => Some((if is_own() { 1 } else { 2 }, ended)),
                () => id.is_meant_by(text).then_some((3, None)),
            }
        };
        let found = self.rows.iter().flatten().filter_map(|row| Some((rank(row)?, row)));
        let mut found: Vec<_> = found.collect();
        let best = found.iter().map(|(rank, _)| *rank).min();
        found.retain(|(rank, _)| Some(*rank) == best);
        match &found[..] {
            [(_, row)] => Ok(self.shown(row, access, at)),
            [] => {
                let message = format!("there is no job `{}` in the mesh", printable(text));
                let silent = self.silent(at).into_iter().take(3);
                let hints = silent.map(|node| node.to_string()).collect();
                Err(ApiError { hints, ..Code::NoSuchJob.error(message) })
            }
            _ => {
                let ids: Vec<JobId> = found.iter().map(|(_, row)| row.job.id).collect();
                Err(views::ambiguous(&printable(text), &ids))
            }
        }
    }

    /// The jobs that this node lists itself, the newest last.
    pub(crate) fn own_jobs(&self) -> Vec<Arc<ListedJob>> {
        let mut own: Vec<_> = self.jobs.of_source(self.snapshot.me).cloned().collect();
        own.sort_by(|one, other| one.view.submitted.cmp(&other.view.submitted));
        own
    }

    /// The jobs of all homes that have not ended.
    pub(crate) fn unended(&self) -> Vec<Arc<ListedJob>> {
        self.jobs.shown().filter(|job| !job.view.state.is_ended()).cloned().collect()
    }

    /// The wanted jobs whose home is another node, in the order of pages.
    pub(crate) fn of_other_homes<'a>(
        &'a mut self,
        is_wanted: impl Fn(&ListedJob) -> bool,
        access: &Access<'_>,
        at: WallTime,
    ) -> impl Iterator<Item = Cow<'a, JobView>> {
        self.order(at);
        let board = &*self;
        let me = board.snapshot.nodes.get(&board.snapshot.me).map(|node| &node.report().name);
        let jobs = board.rows.iter().flatten().map(|row| &*row.job);
        let jobs = jobs.filter(move |job| is_wanted(job) && Some(&job.view.home) != me);
        jobs.map(move |job| board.visible(job, access).0)
    }

    /// A job as one user may see it, and whether it is that user's. A laptop has all of its user's
    /// job, also if the home does not know that user.
    fn visible<'a>(&'a self, job: &'a ListedJob, access: &Access<'_>) -> (Cow<'a, JobView>, bool) {
        if job.is_open_to(access) {
            return (Cow::Borrowed(&job.view), true);
        }
        let open = self.jobs.claims(job.id).find(|job| job.is_open_to(access));
        let view = match open.filter(|open| open.view.state == job.view.state) {
            Some(open) => Cow::Borrowed(&open.view),
            None => Cow::Owned(job.summary().view),
        };
        (view, open.is_some())
    }

    fn shown(&self, row: &Row, access: &Access<'_>, at: WallTime) -> MeshJob {
        let (job, is_own) = self.visible(&row.job, access);
        MeshJob {
            job: job.into_owned(),
            may_access: is_own || access.is_admin,
            position: row.position,
            expected_start: row.expected_start.map(|start| format!("{:.3}", start.max(at))),
            gpu_model: row.job.need.model.clone(),
            time_limit_secs: row.job.time_limit_secs,
        }
    }

    /// Sorts the jobs and estimates their starts, unless nothing has changed.
    fn order(&mut self, at: WallTime) {
        if self.rows.is_some() {
            return;
        }
        let row = |job: &Arc<ListedJob>| Row {
            key: key(job),
            job: Arc::clone(job),
            position: None,
            expected_start: None,
        };
        let mut rows: Vec<Row> = self.jobs.shown().map(row).collect();
        rows.sort_unstable_by_key(|row| row.key);
        let nodes = self.snapshot.nodes.values().filter(|node| node.state == NodeStatus::Serving);
        // The controller drops the requests of a home that is gone.
        let is_queued =
            |row: &Row| ahead(&row.job.view).is_some() && !self.jobs.is_stale(row.job.id);
        let mut queued: Vec<&mut Row> = rows.iter_mut().filter(|row| is_queued(row)).collect();
        // The rows of running arrays come before all waiting jobs.
        queued.sort_by_cached_key(|row| key_in_queue(&row.job));
        let queue = queued.iter().map(|row| Queued {
            need: &row.job.need,
            nodes: row.job.view.gang.as_ref().map_or(1, |gang| gang.nodes),
            runs: waiting_runs(&row.job.view),
            time_limit_secs: row.job.time_limit_secs,
            reserved: match &row.job.view.cause {
                Some(JobReason::Busy { reserved: Some(node), .. }) => Some(node.id),
                _ => None,
            },
        });
        let mut starts = expected_starts(nodes.map(|node| node.report()), queue, at).into_iter();
        for (position, row) in (1..).zip(queued) {
            row.position = Some(position);
            // The controller keeps free GPUs from it, for a reason that the estimate does not know.
            let start = starts.next().flatten().filter(|start| *start > at);
            // The next element of a running array starts when one of its own ends.
            row.expected_start = start.filter(|_| row.job.view.state == JobStatus::Waiting);
        }
        self.rows = Some(rows);
    }
}
