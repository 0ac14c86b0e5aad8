//! Chooses the nodes of a step, and the processes and GPUs on each.

use super::messages::Shape;
use super::place::Host;
use crate::model::order::Order as _;

/// Most processes of a step on one node, as in Slurm.
const PER_NODE_MAX: u32 = 512;

/// What a step has on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) rank: usize,
    /// The numbers of its processes.
    pub(super) tasks: Vec<u32>,
    /// Its GPUs, as positions among those of the job there.
    pub(super) gpus: Vec<usize>,
    pub(super) cpus: u32,
}

/// A node that a step can use.
#[derive(Clone, Debug)]
pub(super) struct Room<'a> {
    pub(super) rank: usize,
    pub(super) host: &'a Host,
    /// For each GPU of the job there, whether another step has it.
    pub(super) taken: Vec<bool>,
    /// See [`NodeFacts::cpus`](super::messages::NodeFacts::cpus).
    pub(super) cpus: Option<u32>,
    /// The CPUs of other steps there.
    pub(super) busy: u32,
}

impl Room<'_> {
    /// A step that is alone fits, however many CPUs it names.
    fn has_cpus(&self, needed: u32) -> bool {
        self.busy == 0 || self.cpus.is_none_or(|all| self.busy.saturating_add(needed) <= all)
    }
}

/// So many processes on each of the nodes. The first ones get one more.
fn spread(tasks: u32, nodes: u32) -> Vec<u32> {
    (0..nodes).map(|index| tasks / nodes + u32::from(index < tasks % nodes)).collect()
}

/// Places a step. `None` if other steps have what it needs. A step that names no number of GPUs
/// gets all of each node. Nodes with free CPUs come first.
///
/// # Errors
/// If it does not fit into the job.
pub(super) fn place(shape: &Shape, rooms: &[Room<'_>]) -> Result<Option<Vec<Share>>, String> {
    let is_in = |names: &[String], room: &Room<'_>| {
        names.iter().any(|name| [&room.host.name, &room.host.address].contains(&name))
    };
    if let Some(name) =
        shape.named.iter().find(|it| !rooms.iter().any(|room| is_in(&[(*it).clone()], room)))
    {
        return Err(format!("the job has no node {name}"));
    }
    let needs_others = shape
        .nodes
        .is_some_and(|nodes| nodes.min(shape.tasks.unwrap_or(nodes)) as usize > shape.named.len());
    let is_required = |room: &Room<'_>| needs_others && is_in(&shape.named, room);
    let is_open = |room: &&Room<'_>| {
        (shape.named.is_empty() || needs_others || is_in(&shape.named, room))
            && !is_in(&shape.excluded, room)
    };
    let mut open: Vec<_> = rooms.iter().skip(shape.skipped as usize).filter(is_open).collect();
    let most = open.len() as u32;
    let needed = shape.tasks.zip(shape.tasks_per_node).map(|(all, each)| all.div_ceil(each));
    let nodes = shape.nodes.or(needed).unwrap_or_else(|| most.max(1));
    let tasks =
        shape.tasks.unwrap_or_else(|| nodes.saturating_mul(shape.tasks_per_node.unwrap_or(1)));
    let nodes = nodes.min(tasks);
    if nodes > most {
        return Err(format!("the command needs {nodes} nodes, and the job has {most}"));
    }
    let each = tasks.div_ceil(nodes);
    if each > PER_NODE_MAX {
        return Err(format!("{each} processes on one node are more than {PER_NODE_MAX}"));
    }
    let of_all = shape.gpus_in_all.map(|all| all.div_ceil(nodes));
    let of_tasks = shape.gpus_per_task.map(|one| one.saturating_mul(each));
    let gpus = of_tasks.or(of_all).or(shape.gpus_per_node).map(|count| count as usize);
    let cpus = shape.cpus_per_task.unwrap_or(1);
    let needed = cpus.saturating_mul(each);
    open.order_by_key(|room| match room.cpus {
        None if shape.is_exact && !shape.overlaps => room.busy,
        _ => u32::from(!shape.overlaps && !room.has_cpus(needed)),
    });
    open.order_by_key(|room| !is_required(room));
    let choose = |ignores_others: bool| {
        let share = |room: &&Room<'_>| {
            let count = gpus.unwrap_or(room.taken.len());
            let free = (0..room.taken.len()).filter(|gpu| ignores_others || !room.taken[*gpu]);
            let gpus: Vec<usize> = free.take(count).collect();
            let has_cpus = ignores_others || !shape.is_exact || room.has_cpus(needed);
            let share = Share { rank: room.rank, tasks: Vec::new(), gpus, cpus };
            Some(share).filter(|share| has_cpus && share.gpus.len() == count)
        };
        let shares: Vec<Share> = open.iter().filter_map(share).take(nodes as usize).collect();
        let has_required = open.iter().all(|room| !is_required(room) || share(room).is_some());
        (has_required && shares.len() == nodes as usize).then_some(shares)
    };
    if choose(true).is_none() {
        let has = open.iter().map(|room| room.taken.len()).max().unwrap_or(0);
        return Err(format!("the command needs {} GPUs, and the job has {has}", gpus.unwrap_or(0)));
    }
    let Some(mut shares) = choose(shape.overlaps) else { return Ok(None) };
    shares.order_by_key(|share| share.rank);
    let mut first = 0;
    for ((index, share), count) in (0..).zip(&mut shares).zip(spread(tasks, nodes)) {
        share.tasks = match shape.is_cyclic {
            true => (0..count).map(|round| round * nodes + index).collect(),
            false => (first..first + count).collect(),
        };
        share.cpus = cpus.saturating_mul(count);
        first += count;
    }
    Ok(Some(shares))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two nodes with two GPUs each. Returns the rank, the processes and the GPUs of each share.
    fn placed(shape: &Shape, taken: [[bool; 2]; 2]) -> Result<Option<Vec<String>>, String> {
        let hosts = ["a", "b"].map(|name| Host { name: name.into(), ..Host::default() });
        let room = |rank: usize| Room {
            rank,
            host: &hosts[rank],
            taken: taken[rank].into(),
            cpus: None,
            busy: 0,
        };
        let text = |it: Share| format!("{} {:?} {:?}", it.rank, it.tasks, it.gpus);
        Ok(place(shape, &[room(0), room(1)])?.map(|all| all.into_iter().map(text).collect()))
    }

    #[test]
    fn steps_get_free_gpus_or_wait() {
        let one = Shape { tasks: Some(1), gpus_in_all: Some(1), ..Shape::default() };
        let at = |taken| placed(&one, taken).unwrap().map(|shares| shares.join(";"));
        assert_eq!(at([[true, false], [false; 2]]).unwrap(), "0 [0] [1]");
        assert_eq!(at([[true; 2], [false; 2]]).unwrap(), "1 [0] [0]");
        assert_eq!(at([[true; 2]; 2]), None);
        let shared = placed(&Shape { overlaps: true, ..one }, [[true; 2]; 2]);
        assert_eq!(shared.unwrap().unwrap(), ["0 [0] [0]"]);
    }

    #[test]
    fn steps_go_where_cpus_are_free_and_exact_ones_wait() {
        let host = Host::default();
        let at = |is_exact, busy: [u32; 2]| {
            let room = |rank| Room {
                rank,
                host: &host,
                taken: Vec::new(),
                cpus: Some(2),
                busy: busy[rank],
            };
            let one = Shape { tasks: Some(1), is_exact, ..Shape::default() };
            place(&one, &[room(0), room(1)]).unwrap().map(|shares| shares[0].rank)
        };
        assert_eq!(
            [at(true, [1, 0]), at(true, [2, 1]), at(true, [2, 2])],
            [Some(0), Some(1), None]
        );
        assert_eq!([at(false, [2, 1]), at(false, [2, 2])], [Some(1), Some(0)]);
    }

    #[test]
    fn processes_are_spread_and_a_step_that_never_fits_is_refused() {
        let three = Shape { tasks: Some(3), ..Shape::default() };
        let at = |shape: &Shape| placed(shape, [[false; 2]; 2]).map(|it| it.unwrap().join(";"));
        assert_eq!(at(&three).unwrap(), "0 [0, 1] [0, 1];1 [2] [0, 1]");
        let cyclic = Shape { is_cyclic: true, ..three.clone() };
        assert_eq!(at(&cyclic).unwrap(), "0 [0, 2] [0, 1];1 [1] [0, 1]");
        let refused = [
            (Shape { nodes: Some(3), ..three.clone() }, "needs 3 nodes, and the job has 2"),
            (Shape { gpus_per_task: Some(2), ..three.clone() }, "needs 4 GPUs, and the job has 2"),
            (Shape { named: vec!["c".into()], ..three.clone() }, "has no node c"),
            (Shape { excluded: vec!["a".into(), "b".into()], ..three }, "the job has 0"),
            (Shape { tasks: Some(u32::MAX), ..Shape::default() }, "are more than 512"),
        ];
        for (shape, why) in refused {
            assert!(at(&shape).unwrap_err().ends_with(why), "{why}");
        }
    }
}
