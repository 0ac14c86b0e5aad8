//! Renders a [`Snapshot`] as the types of the local API.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::admin::ListedNode;
use crate::api::history::ReservationView;
use crate::api::{
    ApiError, ArrayView, AttemptView, Code, ControllerView, FailureView, GangView, GpuView,
    JobView, NodeView, RankView, ShareView, Status, messages,
};
use crate::core::jobs::EarlierAttempt;
use crate::core::node::snapshot::{
    ArraySnapshot, GangSnapshot, JobPlace, JobSnapshot, NodeSnapshot, NodeStatus, RankSnapshot,
    Snapshot,
};
use crate::model::array::Indexes;
use crate::model::command_line::CommandLine;
use crate::model::compat::features::Feature;
use crate::model::exit_status::ExitStatus;
use crate::model::id::SIMULATED_GPU;
use crate::model::id::{GpuUuid, JobId, NodeId};
use crate::model::report::{Gpu, LeaseView, NO_SENIORITY};
use crate::model::stream::GpuFigures;
use crate::model::time::{Duration, WallTime};
use crate::model::user_rule::Booking;

/// The current load of the GPUs of each node that has answered. It changes all the time, so it is
/// not part of the nodes' reports.
pub(super) type GpuLoad = BTreeMap<NodeId, Vec<GpuFigures>>;

/// Jobs that are listed when a text matches several.
const LISTED_MAX: usize = 10;

/// The names of the nodes on which a job runs or ran.
pub(super) fn nodes_of(job: &JobView) -> Vec<String> {
    match &job.gang {
        Some(gang) => gang.tasks.iter().map(|task| task.node_name.clone()).collect(),
        None => job.node_name.iter().cloned().collect(),
    }
}

/// The error if a text matches several jobs.
pub(super) fn ambiguous(text: &str, jobs: &[JobId]) -> ApiError {
    let ids: Vec<String> = jobs.iter().take(LISTED_MAX).map(JobId::to_string).collect();
    Code::AmbiguousJob.error(format!("`{text}` matches several jobs: {}", ids.join(", ")))
}

/// The command of a job. It may contain secrets, so [`job`] leaves it out.
pub(super) fn command(job: &JobSnapshot) -> Option<String> {
    job.command_line.as_ref().map(CommandLine::command).filter(|command| !command.is_empty())
}

/// The names of the nodes of a job's latest attempt.
pub(super) fn node_names(job: &JobView) -> impl Iterator<Item = &str> {
    let tasks = job.gang.iter().flat_map(|gang| &gang.tasks).map(|task| &task.node_name);
    let elements = job.details.running.iter().flat_map(|running| &running.nodes);
    job.node_name.iter().chain(tasks).chain(elements).map(String::as_str)
}

/// A time with milliseconds.
fn utc(time: WallTime) -> String {
    format!("{time:.3}")
}

pub(super) fn status(
    snapshot: &Snapshot,
    mesh: String,
    up: Duration,
    notes: impl Iterator<Item = String>,
) -> Option<Status> {
    // Always found: a node is in its own directory.
    let me = snapshot.nodes.get(&snapshot.me)?;
    let report = me.report();
    let alive = || snapshot.nodes.values().filter(|node| node.state.is_alive());
    let absent = snapshot.nodes.values().filter(|node| node.state == NodeStatus::Down);
    let absent = absent.map(|node| &node.report().name);
    let absent: Vec<_> = absent.chain(snapshot.expected.iter().map(|node| &node.name)).collect();
    let absent = (!absent.is_empty()).then(|| format!("not reachable: {}", messages::list(absent)));
    let relayed = alive().filter(|node| node.relay.is_some()).map(|node| &node.report().name);
    let relayed = messages::list(relayed);
    let relayed = (!relayed.is_empty())
        .then(|| format!("only reachable through other nodes, which can be slow: {relayed}"));
    Some(Status {
        node: report.node.to_string(),
        name: report.name.clone(),
        mesh,
        version: report.software.clone(),
        state: me.state,
        incarnation: report.incarnation.0,
        uptime_secs: up.as_secs(),
        addresses: report.addresses.clone(),
        controller: controller(snapshot),
        members_alive: alive().count(),
        members_known: snapshot.nodes.values().filter(|it| !it.state.has_left()).count(),
        links: snapshot.links,
        gpus_total: alive().map(|node| node.gpus().len()).sum(),
        gpus_free: alive().map(NodeSnapshot::gpus_free).sum(),
        jobs_waiting: snapshot.jobs_waiting,
        jobs_running: snapshot.jobs_running,
        queue: snapshot.queue,
        metrics: None,
        notes: notes
            .chain(messages::node_problems(report))
            .chain(messages::not_enforced(report.enforced.missing()))
            .chain(absent)
            .chain(relayed)
            .collect(),
    })
}

fn controller(snapshot: &Snapshot) -> Option<ControllerView> {
    let claim = snapshot.controller.as_ref()?;
    Some(ControllerView {
        id: claim.signer().to_string(),
        name: snapshot.name(claim.signer()),
        term: claim.value().term.0,
        why: messages::election_reason(&claim.value().why, |id| snapshot.name(id)),
        me: claim.signer() == snapshot.me,
    })
}

/// All nodes in join order. `users` are those that their memberships name.
pub(super) fn nodes(
    snapshot: &Snapshot,
    users: &BTreeMap<NodeId, String>,
    admins: &BTreeSet<NodeId>,
) -> Vec<ListedNode> {
    let controller = snapshot.controller.as_ref().map(|claim| claim.signer());
    let view = |node: &NodeSnapshot| {
        let report = node.report();
        let view = NodeView {
            id: report.node.to_string(),
            name: report.name.clone(),
            state: node.state,
            controller: controller == Some(report.node),
            me: report.node == snapshot.me,
            linked: node.is_linked,
            relay: node.relay.map(|relay| snapshot.name(relay)),
            gpus_total: node.gpus().len(),
            gpus_free: node.gpus_free(),
            gpus_note: messages::node_problems(report)
                .chain(messages::shared_gpus(node))
                .reduce(|all, next| format!("{all}; {next}")),
            not_enforced: report.enforced.missing().map(str::to_owned).collect(),
            jobs_running: report.leases().map(LeaseView::shown_job).collect::<BTreeSet<_>>().len(),
            cpus: report.cpus,
            memory_bytes: report.memory_bytes,
            memory_free_bytes: report.memory_free_bytes,
            labels: report.labels.clone(),
            version: report.software.clone(),
            addresses: report.addresses.clone(),
            always_on: report.always_on,
            runs_steps: report.supports(Feature::Steps),
            unpacks_data: report.supports(Feature::PackedData),
            allow_users: report.allow_users.clone(),
            seniority: Some(report.seniority).filter(|seniority| *seniority != NO_SENIORITY),
            priority: report.priority,
            user: users.get(&report.node).cloned(),
            admin: admins.contains(&report.node),
        };
        let ends_at = node.report.stay().and_then(|stay| stay.ends_at).map(|at| at.to_string());
        ListedNode { node: view, temporary: node.is_temporary(), ends_at }
    };
    snapshot.in_join_order().into_iter().map(view).collect()
}

/// All GPUs, with their load as far as it is known.
pub(super) fn gpus(snapshot: &Snapshot, load: &GpuLoad) -> Vec<GpuView> {
    let nodes = snapshot.in_join_order().into_iter();
    nodes.flat_map(|node| node.gpus().iter().map(|it| gpu(node, it, load))).collect()
}

/// All GPUs, with the last answers about their load, or else with what their reports imply. Clients
/// of earlier versions need numbers there.
pub(super) fn gpus_as_last_known(snapshot: &Snapshot, last: &GpuLoad) -> Vec<GpuView> {
    let view = |node: &NodeSnapshot, reported: &Gpu| {
        let mut answers = last.get(&node.report().node).into_iter().flatten();
        let answer = answers.find(|answer| answer.uuid == reported.uuid);
        let free = match reported.memory_free_bytes {
            0 => reported.memory_bytes.saturating_sub(reported.foreign_bytes),
            of_earlier_version => of_earlier_version,
        };
        let utilization = answer.and_then(|it| it.utilization).or(reported.utilization);
        GpuView {
            memory_free_bytes: Some(answer.and_then(|it| it.memory_free_bytes).unwrap_or(free)),
            utilization: Some(utilization.unwrap_or(0)),
            ..gpu(node, reported, &GpuLoad::new())
        }
    };
    let nodes = snapshot.in_join_order().into_iter();
    nodes.flat_map(|node| node.gpus().iter().map(move |it| view(node, it))).collect()
}

/// A simulated GPU reports no figure, because the tasks on it compute on the CPU. Without a task,
/// the GPU is idle.
pub(super) fn utilization(gpu: &Gpu, load: &GpuFigures) -> Option<u8> {
    let is_idle = gpu.uuid.0.starts_with(SIMULATED_GPU) && gpu.leases().next().is_none();
    load.utilization.or_else(|| is_idle.then_some(0))
}

fn gpu(node: &NodeSnapshot, gpu: &Gpu, load: &GpuLoad) -> GpuView {
    let of_node = load.get(&node.report().node).into_iter().flatten();
    let load = of_node.into_iter().find(|load| load.uuid == gpu.uuid);
    let mut processes = gpu.processes.clone();
    for process in &mut processes {
        let now = load.and_then(|load| load.processes.iter().find(|(pid, _)| *pid == process.pid));
        process.memory_bytes = now.map_or(process.memory_bytes, |(_, bytes)| *bytes);
    }
    let lease = gpu.lease.as_ref();
    let share = |lease: &LeaseView| {
        Some(ShareView {
            job: lease.shown_job().to_string(),
            name: lease.name.clone(),
            owner: lease.owner.clone(),
            memory_bytes: lease.share_bytes.or_else(|| peak_beside_others(gpu, lease))?,
        })
    };
    GpuView {
        node: node.report().node.to_string(),
        node_name: node.report().name.clone(),
        node_state: Some(node.state),
        index: gpu.index,
        uuid: gpu.uuid.0.clone(),
        model: gpu.model.clone(),
        memory_bytes: gpu.memory_bytes,
        unified_memory: gpu.unified_memory,
        memory_free_bytes: load.and_then(|load| load.memory_free_bytes),
        utilization: load.and_then(|load| utilization(gpu, load)),
        details: load.map(|load| load.details.clone()),
        state: node.gpu_state(gpu),
        lease_seq: gpu.seq.0,
        job: lease.map(|lease| lease.shown_job().to_string()),
        job_name: lease.map(|lease| lease.name.clone()),
        owner: lease.map(|lease| lease.owner.clone()),
        since: lease.map(|lease| utc(lease.since)),
        ends_by: lease.and_then(LeaseView::ends_by).map(utc),
        shares: gpu.leases().filter_map(share).collect(),
        why: messages::gpu_reason(node, gpu, &processes),
        processes,
    }
}

/// What a run with `--share` has taken of a GPU so far, if it has neighbours.
fn peak_beside_others(gpu: &Gpu, lease: &LeaseView) -> Option<u64> {
    let run = lease.terms().run.filter(|_| !gpu.other_leases.is_empty())?;
    Some(run.measured.unwrap_or_default().size.gpu_bytes())
}

fn attempt(earlier: &EarlierAttempt) -> AttemptView {
    let place = earlier.failed_on();
    AttemptView {
        attempt: earlier.attempt.0,
        node: place.node.to_string(),
        node_name: place.name.clone(),
        started: earlier.started.map(utc),
        ended: utc(earlier.at),
        exit_code: earlier.outcome.exit_code(),
        reason: messages::outcome(&earlier.outcome),
    }
}

/// The id of a job, or of an element of an array.
pub(super) fn id(job: &JobSnapshot) -> String {
    match job.element {
        Some(element) => format!("{}.{}", element.array, element.index),
        None => job.task.job.to_string(),
    }
}

/// Adds to a job in a list what only its user may see.
pub(super) fn add_private(job: &JobSnapshot, view: &mut JobView) {
    view.command = command(job);
    if let Some(line) = &job.command_line {
        (*view.details).clone_from(&line.details);
        view.details.copied_inputs = None;
    }
}

fn array(array: &ArraySnapshot) -> ArrayView {
    let failure = |(status, indexes): &(ExitStatus, Indexes)| FailureView {
        indexes: indexes.to_string(),
        exit_code: (*status != ExitStatus::Lost).then(|| status.exit_code()),
        reason: messages::exit_status(*status),
    };
    let indexes = |runs: &[(u32, u32)]| array.spec.indexes.of_runs(runs.to_vec()).to_string();
    ArrayView {
        spec: array.spec.to_string(),
        waiting: array.waiting,
        running: array.running,
        succeeded: array.succeeded,
        failed: array.failed,
        cancelled: array.cancelled,
        failures: array.failures.iter().map(failure).collect(),
        failures_missing: array.unnamed_failures,
        waiting_indexes: indexes(&array.positions.waiting),
        running_indexes: indexes(&array.positions.running),
        cancelled_indexes: indexes(&array.positions.cancelled),
    }
}

fn gang(gang: &GangSnapshot, job: &JobSnapshot) -> GangView {
    let task = |task: &RankSnapshot| RankView {
        node_name: task.place.as_ref().map(|place| place.node.name.clone()).unwrap_or_default(),
        gpus: task
            .place
            .iter()
            .flat_map(|place| &place.gpus)
            .map(|gpu| gpu_name(gpu, job))
            .collect(),
        state: task.state,
        exit_code: task.exit_code,
    };
    GangView {
        nodes: gang.nodes,
        tasks: gang.tasks.iter().map(task).collect(),
        failed: gang.failed,
    }
}

/// For example `0 (A100)`, or `0 (A100, 12 GiB of it, not enforced)` if the job shares it.
fn gpu_name((uuid, slot): &(GpuUuid, Option<(u32, String)>), job: &JobSnapshot) -> String {
    let text =
        if job.details().is_share_enforced { messages::enforced_share } else { messages::share };
    let share = job.need.share_of(uuid).map(|share| format!(", {}", text(share)));
    match slot {
        Some((index, model)) => format!("{index} ({model}{})", share.unwrap_or_default()),
        None => uuid.0.clone(),
    }
}

pub(super) fn job(job: &JobSnapshot) -> JobView {
    let (node, gpus) = match &job.place {
        Some(JobPlace { node, gpus }) => (Some(node), gpus.as_slice()),
        None => (None, [].as_slice()),
    };
    JobView {
        id: id(job),
        number: job.element.map_or(job.task.job, |element| element.array).number(),
        name: job.name.clone(),
        owner: job.owner.clone(),
        state: job.state,
        reason: messages::job_reason(job),
        cause: job.reason.clone(),
        refusals: job.refusals.clone(),
        gpus_needed: job.need.gpus,
        gpus_most: job.need.gpus_most,
        priority: job.priority,
        node: node.map(|node| node.id.to_string()),
        node_name: node.map(|node| node.name.clone()),
        gpus: gpus.iter().map(|gpu| gpu_name(gpu, job)).collect(),
        gpu_uuids: gpus.iter().map(|(uuid, _)| uuid.0.clone()).collect(),
        gpu_share_bytes: gpus.iter().find_map(|(uuid, _)| job.need.share_of(uuid)),
        attempt: job.attempt().0,
        earlier: job.earlier.iter().map(attempt).collect(),
        // Not in lists, which other users see, too.
        command_line: None,
        command: None,
        notify: None,
        machine: job.need.machine,
        details: job.details().public().into(),
        submitted: job.submitted.map(utc),
        started: job.started.map(utc),
        ends_by: job.ends_by.map(utc),
        ended: job.ended.map(utc),
        exit_code: job.exit_code,
        home: job.home.clone(),
        detached: job.detached,
        files_removed: None,
        results: None,
        batch: job.element.and(node).filter(|_| job.gang.is_none()).map(|_| job.task.to_string()),
        files_only_here: false,
        record_only_here: false,
        warnings: None,
        array: job.array.as_ref().map(array),
        gang: job.gang.as_ref().filter(|_| job.element.is_none()).map(|it| gang(it, job)),
    }
}

pub(super) fn reservation((user, booking): (&str, &Booking)) -> ReservationView {
    let Booking { id, from, until, gpus, nodes } = booking;
    ReservationView {
        id: id.clone(),
        user: user.into(),
        gpus: gpus.len(),
        nodes: nodes.clone(),
        from: utc(*from),
        until: utc(*until),
    }
}
