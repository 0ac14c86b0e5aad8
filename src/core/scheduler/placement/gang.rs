//! Places the tasks of a job over several nodes: all of them, or none.

use super::{Placed, could_fill, feasible, place};
use crate::model::id::{GpuUuid, NodeId};
use crate::model::order::Order as _;
use crate::model::report::Report;
use crate::model::request::{Best, Need};
use crate::model::text::name_order as order;

/// Places a need on each of so many nodes, in the order of their names: scripts for Slurm expect to
/// run on the first one. `None` if it does not fit on that many now.
pub fn place_on_each(
    need: &Need,
    nodes: usize,
    fleet: &[&Report],
    taken: impl Fn(NodeId, &GpuUuid) -> u64,
) -> Option<Vec<Placed>> {
    let mut places = Vec::new();
    let mut left: Vec<&Report>;
    let (all, mut fleet) = (fleet, fleet);
    loop {
        let placed = place(need, fleet, &taken)?;
        let node = placed.0;
        places.push(placed);
        if places.len() >= nodes {
            let name = |node| all.iter().find(|it| it.node == node).map(|it| order(&it.name));
            if nodes > 1 {
                places.order_by_cached_key(|placed| name(placed.0));
            }
            return Some(places);
        }
        left = fleet.iter().copied().filter(|report| report.node != node).collect();
        fleet = &left;
    }
}

/// On how many nodes a need fits now, each for itself.
pub fn count_nodes(need: &Need, fleet: &[&Report], taken: impl Fn(NodeId, &GpuUuid) -> u64) -> u32 {
    let fits = |report: &&&Report| place(need, &[**report], &taken).is_some();
    fleet.iter().filter(fits).count() as u32
}

/// How many nodes could ever fill a need.
pub fn count_able_nodes(need: &Need, fleet: &[&Report]) -> u32 {
    fleet.iter().filter(|report| could_fill(need, report)).count() as u32
}

/// Whether so many nodes could fill a need with all their GPUs free and working, as [`feasible`].
///
/// # Errors
/// The closest match, if there are too few.
pub fn feasible_on<'a>(
    need: &Need,
    nodes: usize,
    known: impl Iterator<Item = &'a Report> + Clone,
) -> Result<(), Best> {
    feasible(need, known.clone())?;
    if nodes <= 1 {
        return Ok(());
    }
    let able = known.filter(|report| could_fill(need, report)).count();
    let best = Best { nodes: Some(able as u32), ..Best::default() };
    if able >= nodes { Ok(()) } else { Err(best) }
}
