//! What the other views of the page show: the answers of the daemon's API, from a simulated world.
//!
//! The simulation has no load of GPUs, so there is none in any answer.

use std::collections::BTreeMap;

use gpuvine::api::ApiError;
use gpuvine::api::history::{History, HistoryQuery, NodeHistory, Tenure};
use gpuvine::core::node::Node;
use gpuvine::core::node::snapshot::JobSnapshot;
use gpuvine::daemon::board::{Access, Board, HomeJobs, ListedJob};
use gpuvine::model::id::JobId;
use gpuvine::model::time::WallTime;

use crate::sim::machine::{Machine, Process};
use crate::sim::world::World;

/// The user of the page may see and cancel every job.
pub(super) const ACCESS: Access<'static> = Access { may_access: &|_, _, _| true, is_admin: true };

/// The board of the last node that runs, with the jobs of the homes that it can reach.
pub(super) struct Tables {
    pub(super) board: Board,
    pub(super) at: WallTime,
    viewer: usize,
    /// The jobs that the board has of each machine; `None` if that does not answer.
    told: Vec<Option<Vec<JobSnapshot>>>,
}

impl Tables {
    /// As in a daemon, an earlier board is told only the jobs that have changed. It is dropped if
    /// it would remember something that a new one does not, so that a replay shows the same.
    pub(super) fn of(world: &World, earlier: Option<Self>) -> Result<Self, ApiError> {
        let Some((viewer, node)) = running(world).next_back() else {
            return Err(ApiError::new("no_answer", "all daemons are killed; restart one"));
        };
        let (now, at) = (world.now, world.wall());
        let home = |index: usize| {
            world.machines[index].node.as_ref().filter(|_| !world.network.is_blocked(viewer, index))
        };
        let homes: Vec<Option<&Node>> = (0..world.machines.len()).map(home).collect();
        let goes_on = |it: &Self| {
            let answered = it.told.iter().map(Option::is_some);
            it.viewer == viewer && it.at < at && answered.eq(homes.iter().map(Option::is_some))
        };
        let (mut board, mut told) = match earlier.filter(goes_on) {
            Some(Self { mut board, told, .. }) => {
                board.on_snapshot(node.snapshot(now), at);
                (board, told)
            }
            None => {
                let mesh = format!("seed {}", world.options.seed);
                (Board::new(mesh, node.snapshot(now), at), vec![None; homes.len()])
            }
        };
        for ((machine, home), told) in world.machines.iter().zip(homes).zip(&mut told) {
            let Some(home) = home else {
                board.on_jobs_failed(machine.id, "does not answer");
                board.on_load(machine.id, None, at);
                continue;
            };
            board.on_jobs(machine.id, changes(world, home, told), at);
        }
        Ok(Self { board, at, viewer, told })
    }
}

/// The jobs of a home that differ from those in `told`, which is brought up to date.
fn changes(world: &World, home: &Node, told: &mut Option<Vec<JobSnapshot>>) -> HomeJobs {
    let mut news = HomeJobs { is_whole: told.is_none(), ..HomeJobs::default() };
    let before = told.take().unwrap_or_default();
    let mut before: BTreeMap<JobId, _> = before.iter().map(|job| (job.task.job, job)).collect();
    for job in told.insert(home.job_snapshots(world.now)).iter() {
        if before.remove(&job.task.job) != Some(job) {
            let limit = world.tempers.get(&job.task.job).and_then(|it| it.limit_secs);
            news.jobs.push(ListedJob::of(job, limit));
        }
    }
    HomeJobs { forgotten: before.into_keys().collect(), ..news }
}

fn running(world: &World) -> impl DoubleEndedIterator<Item = (usize, &Node)> {
    let machines = world.machines.iter().enumerate();
    machines.filter_map(|(index, machine)| Some((index, machine.node.as_ref()?)))
}

/// Who had which GPU, by the processes of the machines whose daemons run. There are no curves.
pub(super) fn history(world: &World, query: &HistoryQuery) -> Result<History, ApiError> {
    let time = |text: &Option<String>| text.as_deref().map(str::parse::<WallTime>).transpose();
    let time = |text| time(text).map_err(super::player::invalid);
    let (since, until) = (time(&query.since)?, time(&query.until)?);
    let is_wanted = |process: &&Process| {
        query.job.as_ref().is_none_or(|job| *job == process.lease.task.job.to_string())
            && process.gone.is_none_or(|gone| Some(gone) >= since)
            && until.is_none_or(|until| process.lease.since <= until)
    };
    let of_node = |(index, node): (usize, &Node)| {
        let machine = &world.machines[index];
        let mut processes: Vec<&Process> = machine.processes.values().filter(is_wanted).collect();
        processes.sort_by_key(|process| process.lease.since);
        NodeHistory {
            id: machine.id.to_string(),
            name: node.report().name.clone(),
            tenures: processes.into_iter().map(|process| tenure(machine, process)).collect(),
            ..NodeHistory::default()
        }
    };
    let is_meant = |(_, node): &(usize, &Node)| {
        let is_it = |text: &String| *text == node.report().name || *text == node.id().to_string();
        query.node.as_ref().is_none_or(is_it)
    };
    let nodes = running(world).filter(is_meant).map(of_node).collect();
    Ok(History { nodes, silent: Vec::new() })
}

fn tenure(machine: &Machine, process: &Process) -> Tenure {
    let lease = &process.lease;
    let gpus = machine.gpus.iter().filter(|gpu| lease.gpus.iter().any(|(id, _)| *id == gpu.uuid));
    Tenure {
        job: lease.task.job.to_string(),
        name: lease.name.clone(),
        owner: lease.owner.clone(),
        gpus: gpus.clone().map(|gpu| gpu.index).collect(),
        gpu_uuids: gpus.map(|gpu| gpu.uuid.0.clone()).collect(),
        since: format!("{:.3}", lease.since),
        until: process.gone.map(|gone| format!("{gone:.3}")),
    }
}
