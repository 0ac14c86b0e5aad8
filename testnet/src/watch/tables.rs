//! What the other views of the page show: the answers of the daemon's API, from a simulated world.
//!
//! The simulation has no load of GPUs, so there is none in any answer.

use gpuvine::api::ApiError;
use gpuvine::api::history::{History, HistoryQuery, NodeHistory, Tenure};
use gpuvine::core::node::Node;
use gpuvine::core::node::snapshot::JobSnapshot;
use gpuvine::daemon::board::{Access, Board, HomeJobs, ListedJob};
use gpuvine::model::time::WallTime;

use crate::sim::machine::{Machine, Process};
use crate::sim::world::World;

/// The user of the page may see and cancel every job.
pub(super) const ACCESS: Access<'static> = Access { may_access: &|_, _, _| true, is_admin: true };

/// The board of the last node that runs, with the jobs of the homes that it can reach.
pub(super) fn board(world: &World) -> Result<Board, ApiError> {
    let Some((viewer, node)) = running(world).next_back() else {
        return Err(ApiError::new("no_answer", "all daemons are killed; restart one"));
    };
    let (now, wall) = (world.now, world.wall());
    let mut board = Board::new(format!("seed {}", world.options.seed), node.snapshot(now), wall);
    let listed = |job: &JobSnapshot| {
        ListedJob::of(job, world.tempers.get(&job.task.job).and_then(|it| it.limit_secs))
    };
    for (index, machine) in world.machines.iter().enumerate() {
        match machine.node.as_ref().filter(|_| !world.network.is_blocked(viewer, index)) {
            Some(home) => {
                let jobs = home.job_snapshots(now).iter().map(listed).collect();
                let news = HomeJobs { is_whole: true, jobs, ..HomeJobs::default() };
                board.on_jobs(machine.id, news, wall);
            }
            None => {
                board.on_jobs_failed(machine.id, "does not answer");
                board.on_load(machine.id, None, wall);
            }
        }
    }
    Ok(board)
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
        gpus: gpus.map(|gpu| gpu.index).collect(),
        since: format!("{:.3}", lease.since),
        until: process.gone.map(|gone| format!("{gone:.3}")),
    }
}
