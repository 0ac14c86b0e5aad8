//! The picture of the whole mesh from which `top`, the page and `events` are answered.
//!
//! It is told this node's snapshot, the jobs of each home and the load of each node, and does no
//! I/O: `observer.rs` feeds it in a daemon, and `testnet watch` in a simulation. What other nodes
//! say here is only shown. No decision depends on it.

mod events;
mod jobs;
mod listed;
mod pages;
mod sorting;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use self::events::EventLog;
pub(super) use self::jobs::HOME_BYTES_MAX;
use self::jobs::{JobTable, LEASES};
pub use self::listed::{Access, HomeJobs, ListedJob};
use self::pages::Row;
use crate::api::events::{Event, Events, EventsQuery};
use crate::api::mesh::{GpuJob, MeshGpu, MeshNode, MeshView, SilentNode};
use crate::api::{ApiError, GpuStatus, JobStatus, messages};
use crate::core::node::snapshot::{NodeSnapshot, NodeStatus, Snapshot};
use crate::core::scheduler::eligibility::Bookings;
use crate::model::id::{GpuUuid, JobId, NodeId};
use crate::model::order::Order as _;
use crate::model::report::{Gpu, LeaseView};
use crate::model::stream::GpuFigures;
use crate::model::time::WallTime;
use crate::model::user_rule::UserRules;

/// Why the part of a node is missing in an answer.
pub(crate) const SILENT: &str = "does not answer";

/// Of a home that answers late, as after a restart of this node, the events from so long before the
/// board are news. Older ones would make scripts act again on jobs of long ago.
const RECENT_MILLIS: u64 = 10 * 60_000;

/// What is known of the mesh.
#[derive(Debug)]
pub struct Board {
    mesh: String,
    snapshot: Snapshot,
    began: WallTime,
    /// Whether a client has got a cursor, and so learns of further homes only through events.
    has_cursors: bool,
    version: u64,
    jobs_version: u64,
    contacts: BTreeMap<NodeId, Contact>,
    jobs: JobTable,
    /// The jobs in the order of pages; `None` after a change, until somebody asks.
    rows: Option<Vec<Row>>,
    events: EventLog,
    rules: UserRules,
}

/// What one node has answered.
#[derive(Debug, Default)]
struct Contact {
    load: Vec<GpuFigures>,
    load_at: Option<WallTime>,
    has_load_failed: bool,
    /// Whether it has answered or failed since the load is wanted.
    is_load_current: bool,
    /// Whether some of its jobs are left out for lack of room.
    is_cut: bool,
    jobs_at: Option<WallTime>,
    /// Why its jobs are old or missing.
    jobs_problem: Option<String>,
}

impl Board {
    /// A board without jobs of homes. Cursors are valid only on a board with the same `at`.
    pub fn new(mesh: String, snapshot: Snapshot, at: WallTime) -> Self {
        let mut board = Self {
            mesh,
            snapshot,
            began: at,
            has_cursors: false,
            // A client of an earlier board must not take its version for the present one.
            version: at.0,
            jobs_version: at.0,
            contacts: BTreeMap::new(),
            jobs: JobTable::default(),
            rules: UserRules::new(),
            rows: None,
            events: EventLog::new(at.0),
        };
        board.list_leases();
        board
    }

    /// Changes whenever an answer would.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Takes the nodes, their GPUs and their leases from a new snapshot.
    pub fn on_snapshot(&mut self, snapshot: Snapshot, at: WallTime) {
        let is_same = |(old, new): (&NodeSnapshot, &NodeSnapshot)| {
            old.state == new.state && old.report().age() == new.report().age()
        };
        let (old, new) = (&self.snapshot, &snapshot);
        let controller = |of: &Snapshot| of.controller.as_ref().map(|claim| claim.signer());
        if old.nodes.keys().eq(new.nodes.keys())
            && old.nodes.values().zip(new.nodes.values()).all(is_same)
            && controller(old) == controller(new)
        {
            return;
        }
        self.events.extend(events::of_mesh(old, new, at));
        self.snapshot = snapshot;
        let homes: Vec<NodeId> = self.contacts.keys().copied().collect();
        for home in homes {
            match self.snapshot.nodes.get(&home).map(|node| node.state) {
                None | Some(NodeStatus::Expelled) => {
                    self.contacts.remove(&home);
                    self.jobs.replace(home, Vec::new(), &mut Vec::new());
                }
                Some(state) if !state.is_alive() => self.on_jobs_failed(home, SILENT),
                Some(_) => {}
            }
        }
        self.list_leases();
    }

    /// Takes what admins have set.
    pub(crate) fn on_rules(&mut self, rules: &UserRules, at: WallTime) {
        if self.rules != *rules {
            self.events.extend(events::of_rules(&self.rules, rules, at));
            self.rules.clone_from(rules);
            self.version += 1;
        }
    }

    /// Lists the jobs that have leases, so that they show even if their homes do not answer.
    fn list_leases(&mut self) {
        let running = self.snapshot.jobs_of_others();
        let running = running.iter().map(ListedJob::of_lease).collect();
        self.jobs.replace(LEASES, running, &mut Vec::new());
        self.jobs_changed();
    }

    /// Takes what a home says about its jobs.
    pub fn on_jobs(&mut self, home: NodeId, news: HomeJobs, at: WallTime) {
        let contact = self.contacts.entry(home).or_default();
        let is_first = contact.jobs_at.replace(at).is_none();
        let was_silent = contact.jobs_problem.take().is_some();
        let is_empty = news.jobs.is_empty() && news.forgotten.is_empty();
        if is_empty && !was_silent && !news.is_whole {
            return;
        }
        let mut events: Vec<Event> = Vec::new();
        self.jobs.set_silent(home, false, &mut events);
        let fits = match news.is_whole {
            true => self.jobs.replace(home, news.jobs, &mut events),
            false => self.jobs.update(home, news.jobs, &news.forgotten, &mut events),
        };
        contact.is_cut = !fits || contact.is_cut && !news.is_whole;
        let recent = if self.has_cursors { RECENT_MILLIS } else { 0 };
        let since = format!("{:.3}", WallTime(self.began.0.saturating_sub(recent)));
        events.retain(|event| !is_first || event.at >= since);
        events.order_by(|one, other| one.at.cmp(&other.at));
        self.events.extend(events);
        self.jobs_changed();
    }

    /// A home has not told its jobs. They stay as they were, unless another node has them too.
    pub fn on_jobs_failed(&mut self, home: NodeId, why: &str) {
        let problem = &mut self.contacts.entry(home).or_default().jobs_problem;
        if problem.replace(why.into()).as_deref() != Some(why) {
            let mut events = Vec::new();
            self.jobs.set_silent(home, true, &mut events);
            self.events.extend(events);
            self.jobs_changed();
        }
    }

    /// Takes the load of a node's GPUs; `None` if it has not answered.
    pub fn on_load(&mut self, node: NodeId, load: Option<Vec<GpuFigures>>, at: WallTime) {
        let contact = self.contacts.entry(node).or_default();
        let mut is_new = contact.has_load_failed != load.is_none();
        is_new |= !std::mem::replace(&mut contact.is_load_current, true);
        contact.has_load_failed = load.is_none();
        if let Some(load) = load {
            is_new |= contact.load != load;
            contact.load = load;
            contact.load_at = Some(at);
        }
        self.version += u64::from(is_new);
    }

    /// The load is wanted again after a pause, so what the nodes have told before is old.
    pub(crate) fn expect_load(&mut self) {
        self.contacts.values_mut().for_each(|contact| contact.is_load_current = false);
    }

    fn jobs_changed(&mut self) {
        self.version += 1;
        self.jobs_version += 1;
        self.rows = None;
    }

    /// Whether each living node has answered or failed once: about its jobs, and if `with_load`
    /// about its GPUs.
    pub(crate) fn is_complete(&self, with_load: bool) -> bool {
        self.snapshot.nodes.iter().filter(|(_, node)| node.state.is_alive()).all(|(id, node)| {
            self.contacts.get(id).is_some_and(|contact| {
                (contact.jobs_at.is_some() || contact.jobs_problem.is_some())
                    && (contact.is_load_current || !with_load || node.gpus().is_empty())
            })
        })
    }

    /// All nodes and GPUs.
    pub fn view(&self, at: WallTime) -> MeshView {
        let mut nodes = self.snapshot.in_join_order();
        nodes.retain(|node| !node.state.has_left());
        let count = |is_meant: fn(JobStatus) -> bool| {
            self.jobs.shown().filter(|job| is_meant(job.listed_state())).count()
        };
        let mut kept = BTreeMap::new();
        let mut elements = BTreeMap::new();
        let jobs = self.jobs.shown().map(|job| &job.view);
        for job in jobs.filter(|job| job.details.service.is_none()) {
            for (task, first, last) in job.details.running.iter().flat_map(|running| &running.tasks)
            {
                let range =
                    if first == last { first.to_string() } else { format!("{first}-{last}") };
                elements.insert(*task, range);
            }

            let gpus = job.details.standing.iter().flat_map(|it| &it.reserved);
            kept.extend(
                gpus.map(|gpu| (gpu, format!("job {} ({}) of {}", job.id, job.name, job.owner))),
            );
        }
        MeshView {
            version: self.version,
            jobs_version: self.jobs_version,
            at: format!("{at:.3}"),
            mesh: self.mesh.clone(),
            nodes: nodes.into_iter().map(|node| self.node(node, &kept, &elements, at)).collect(),
            jobs_waiting: self.jobs.shown().filter(|job| job.waits()).count(),
            jobs_running: count(|state| matches!(state, JobStatus::Starting | JobStatus::Running)),
        }
    }

    fn node(
        &self,
        node: &NodeSnapshot,
        kept: &BTreeMap<&GpuUuid, String>,
        elements: &BTreeMap<JobId, String>,
        at: WallTime,
    ) -> MeshNode {
        let report = node.report();
        let owner =
            report.loan().filter(|it| !it.is_open).map(|it| format!("its owner {}", it.owner));
        let bookings = Bookings::new(&self.rules, at);
        let reserved_for = |gpu| {
            kept.get(gpu).cloned().or_else(|| bookings.holder_of(gpu)).or_else(|| owner.clone())
        };
        let contact = self.contacts.get(&report.node);
        let load = contact.map_or(&[][..], |contact| &contact.load);
        let controller = self.snapshot.controller.as_ref().map(|claim| claim.signer());
        MeshNode {
            id: report.node.to_string(),
            name: report.name.clone(),
            state: node.state,
            controller: controller == Some(report.node),
            me: report.node == self.snapshot.me,
            is_silent: !node.state.is_alive() || contact.is_some_and(|it| it.has_load_failed),
            age_secs: age(contact.and_then(|it| it.load_at), at),
            note: messages::node_problems(report).reduce(|all, next| format!("{all}; {next}")),
            not_enforced: report.enforced.missing().map(str::to_owned).collect(),
            cpus: report.cpus,
            memory_bytes: report.memory_bytes,
            labels: report.labels.clone(),
            version: report.software.clone(),
            always_on: report.always_on,
            gpus: node
                .gpus()
                .iter()
                .map(|device| gpu(node, device, load, reserved_for(&device.uuid), elements))
                .collect(),
        }
    }

    /// The homes whose jobs are old or missing. A closed laptop is listed only if it is the home of
    /// a job.
    pub(crate) fn silent(&self, at: WallTime) -> Vec<SilentNode> {
        let silent = |node: &NodeSnapshot| {
            let report = node.report();
            let contact = self.contacts.get(&report.node);
            let is_away = node.state.has_left() || report.sleeps() && !node.state.is_alive();
            if is_away && !self.jobs.has_unended(report.node) {
                return None;
            }
            let why = match contact {
                _ if !node.state.is_alive() => SILENT,
                Some(Contact { jobs_problem: Some(why), .. }) => why,
                Some(Contact { is_cut: true, .. }) => "has more jobs than can be listed",
                Some(Contact { jobs_at: Some(_), .. }) => return None,
                _ => "has not answered yet",
            };
            Some(SilentNode {
                id: report.node.to_string(),
                name: report.name.clone(),
                why: why.into(),
                age_secs: age(contact.and_then(|it| it.jobs_at), at),
            })
        };
        self.snapshot.in_join_order().into_iter().filter_map(silent).collect()
    }

    /// The events after a cursor, or without one the latest.
    ///
    /// # Errors
    /// If the cursor is not one, or its events are gone.
    pub fn events(&mut self, query: &EventsQuery) -> Result<Events, ApiError> {
        self.has_cursors = true;
        match &query.cursor {
            Some(cursor) => self.events.after(cursor, query),
            None => Ok(self.events.latest(self.jobs.shown().map(|job| &job.view), query)),
        }
    }
}

fn age(then: Option<WallTime>, now: WallTime) -> Option<u64> {
    then.map(|then| now.0.saturating_sub(then.0) / 1_000)
}

fn gpu(
    node: &NodeSnapshot,
    gpu: &Gpu,
    load: &[GpuFigures],
    reserved_for: Option<String>,
    elements: &BTreeMap<JobId, String>,
) -> MeshGpu {
    let load = load.iter().find(|load| load.uuid == gpu.uuid);
    let free = load.and_then(|load| load.memory_free_bytes);
    let state = node.gpu_state(gpu);
    let job = |lease: &LeaseView| GpuJob {
        id: lease.shown_job().to_string(),
        name: lease.name.clone(),
        owner: lease.owner.clone(),
        elements: elements.get(&lease.job).cloned(),
        since: format!("{:.3}", lease.since),
        preemptible: lease.terms().is_preemptible(),
        gives_way: lease.terms().gives_way,
        ends_by: lease.ends_by().map(|at| format!("{at:.3}")),
    };
    MeshGpu {
        index: gpu.index,
        uuid: gpu.uuid.0.clone(),
        model: gpu.model.clone(),
        memory_bytes: gpu.memory_bytes,
        state,
        why: messages::gpu_reason(node, gpu, &gpu.processes).filter(|_| state != GpuStatus::Free),
        utilization: load
            .and_then(|load| super::views::utilization(gpu, load))
            .map(|percent| percent.min(100)),
        memory_used_bytes: free.map(|free| gpu.memory_bytes.saturating_sub(free)),
        power_watts: load.and_then(|load| load.details.power_watts),
        temperature: load.and_then(|load| load.details.temperature),
        reserved_for,
        jobs: gpu.leases().map(job).collect(),
    }
}
