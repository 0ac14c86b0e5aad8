//! Says which nodes a need would get now, and why not the others.

use super::{Rank, could_fill, fit, fits_always_on};
use crate::model::id::{GpuUuid, NodeId};
use crate::model::order::Order as _;
use crate::model::report::{Gpu, Report};
use crate::model::request::Need;

/// Why a need gets a node, or the first rule by which it does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Choice {
    /// It is the best one, or among as many as are needed.
    Chosen,
    /// It fits, but too few others do.
    TooFewNodes,
    /// It is as good, but has a higher id.
    Equal,
    /// More GPU memory would be unused.
    MoreMemory,
    /// More GPUs would be left over. Without GPUs: more such tasks run there. With shares: more
    /// GPUs would not be free any more.
    LessPacked,
    /// NVLink does not join its free GPUs.
    NoNvLink,
    /// Fewer GPUs of the range are free.
    FewerGpus,
    /// It lacks data of the job.
    LacksData,
    /// It could fit, but not now.
    NotNow,
    /// It is not always on, and nodes that are could run the job.
    NotAlwaysOn,
    /// It would not fit with all its GPUs free.
    Never,
}

/// All nodes, the best first, with the GPUs that a need on so many `nodes` would get there.
pub fn explain<'a>(
    need: &Need,
    nodes: usize,
    fleet: &[&'a Report],
) -> Vec<(&'a Report, Vec<&'a Gpu>, Choice)> {
    let is_enough = fits_always_on(need, nodes, fleet.iter().copied());
    let (spared, open): (Vec<_>, Vec<_>) =
        fleet.iter().copied().partition(|it| is_enough && it.sleeps() && could_fill(need, it));
    let mut all = explain_among(need, nodes, &open, |_, _| 0);
    all.extend(spared.into_iter().map(|report| (report, Vec::new(), Choice::NotAlwaysOn)));
    all.order_by_key(|(.., choice)| Choice::NotNow.max(*choice));
    all
}

/// The same for nodes that are all open to the job. Memory that is `taken` is not free.
pub(in crate::core::scheduler) fn explain_among<'a>(
    need: &Need,
    nodes: usize,
    fleet: &[&'a Report],
    taken: impl Fn(NodeId, &GpuUuid) -> u64,
) -> Vec<(&'a Report, Vec<&'a Gpu>, Choice)> {
    let (mut fits, mut others) = (Vec::new(), Vec::new());
    for report in fleet {
        match fit(need, report, &taken).filter(|_| need.machine.fits(report.machine_left())) {
            Some(found) => fits.push(found),
            None if could_fill(need, report) => others.push((*report, Vec::new(), Choice::NotNow)),
            None => others.push((*report, Vec::new(), Choice::Never)),
        }
    }
    fits.order_by(|(a, ..), (b, ..)| a.cmp(b));
    others.order_by_key(|(.., choice)| *choice);
    let last = fits.get(nodes.saturating_sub(1)).map(|(rank, ..)| rank);
    let choice = |rank| last.map_or(Choice::TooFewNodes, |last| compare(rank, last));
    let fits = fits.iter().map(|(rank, report, gpus)| (*report, gpus.clone(), choice(rank)));
    fits.chain(others).collect()
}

/// Compares a node with the last one that is chosen.
fn compare(rank: &Rank, last: &Rank) -> Choice {
    let Rank { lacks, short, misses_nvlink, card, crowd, memory, node: _ } = *rank;
    let rules = [
        (rank <= last, Choice::Chosen),
        (lacks != last.lacks, Choice::LacksData),
        (short != last.short, Choice::FewerGpus),
        (misses_nvlink != last.misses_nvlink, Choice::NoNvLink),
        (card != last.card, Choice::MoreMemory),
        (crowd != last.crowd, Choice::LessPacked),
        (memory != last.memory, Choice::MoreMemory),
    ];
    rules.into_iter().find(|(applies, _)| *applies).map_or(Choice::Equal, |(_, choice)| choice)
}
