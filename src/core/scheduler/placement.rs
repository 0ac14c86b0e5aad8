//! Chooses the GPUs for a need. A pure function over the reports of the living nodes.
//!
//! It packs tasks tightly, so that nodes with many free GPUs stay available for large needs: of
//! the nodes with the smallest cards that suffice, it picks the one with the fewest GPUs left over,
//! and there GPUs that are close to each other (`closeness.rs`).
//! Ties go to the smaller node id, so that
//! equal directories give equal results. A node that has the data of the task, or the checkpoint
//! from which it resumes, comes before all others: to get those may take hours.
//!
//! A task that may share a GPU gets one that others share already, and of these the one with the
//! least memory left that suffices. Only if there is none, it gets a part of a free one.
//!
//! A need for a range of GPUs fits where its least number is free, and gets what is free there up
//! to its highest. It never waits or has GPUs reserved for more than the least.
//!
//! In a mesh with GPUs of NVIDIA, those of AMD match only needs that name their model, or a node
//! that has no others. A need for a whole node gets all GPUs that it could use.
//!
//! A need that has to wait gets a reservation on one node, see [`reserve`].
//!
//! In: a need, the reports, and the GPUs of open grants and earlier reservations. Out: a placement,
//! how many matching GPUs are free, and whether a placement is possible at all.
//!
//! Always true: a placed GPU was free, or had enough memory left for others to share it; it was
//! matching, and neither granted nor reserved.

mod closeness;
mod explain;
mod filter;
#[cfg(feature = "daemon")]
pub(crate) mod forecast;
mod gang;
mod names;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use self::closeness::{Closeness, closeness};
use self::closeness::{choose, misses_nvlink};
pub(super) use self::explain::explain_among;
pub use self::explain::{Choice, explain};
use self::filter::{is_true, names};
pub use self::gang::{count_able_nodes, count_nodes, feasible_on, place_on_each};
pub(crate) use self::names::has_later_spelling;
#[cfg(feature = "daemon")]
pub(crate) use self::names::is_later_spelling;
use self::names::matches_gpu;
pub use self::names::matches_model;
use crate::model::card::card_memory;
use crate::model::compat::features::Feature;
use crate::model::data::DataId;
use crate::model::id::{GpuUuid, Incarnation, LeaseSeq, NodeId};
use crate::model::report::{Gpu, GpuHealth, NodeState, Report};
use crate::model::request::{Best, Need};
use crate::model::time::Instant;

/// Most models listed in a [`Best`].
const MODELS_MAX: usize = 16;

/// Of so many nodes that fit, the best is good enough. To compare all would take long in a large
/// mesh. Kubernetes does the same (`percentageOfNodesToScore`).
const COMPARED_MAX: usize = 64;

/// Something for each of some GPUs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GpuMap<T>(BTreeMap<NodeId, BTreeMap<GpuUuid, T>>);

/// How much memory of some GPUs is taken, in bytes, for example by open grants; [`ALL`] if a task
/// does not share the GPU.
pub type TakenGpus = GpuMap<u64>;

/// All memory of a GPU.
pub const ALL: u64 = u64::MAX;

impl<T> Default for GpuMap<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> GpuMap<T> {
    /// Adds or replaces the value of a GPU.
    pub fn insert(&mut self, node: NodeId, gpu: &GpuUuid, value: T) {
        self.0.entry(node).or_default().insert(gpu.clone(), value);
    }

    /// The value of a GPU.
    pub fn get(&self, node: NodeId, gpu: &GpuUuid) -> Option<&T> {
        self.0.get(&node)?.get(gpu)
    }

    /// Whether a GPU has a value.
    pub fn holds(&self, node: NodeId, gpu: &GpuUuid) -> bool {
        self.get(node, gpu).is_some()
    }

    /// Removes all GPUs of a node.
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

impl TakenGpus {
    /// Takes a share of a GPU, or all of it.
    pub fn take(&mut self, node: NodeId, gpu: &GpuUuid, share: Option<u64>) {
        let taken = self.taken(node, gpu).saturating_add(share.unwrap_or(ALL));
        self.insert(node, gpu, taken);
    }

    /// How much of a GPU is taken.
    pub fn taken(&self, node: NodeId, gpu: &GpuUuid) -> u64 {
        self.get(node, gpu).copied().unwrap_or(0)
    }
}

/// When a GPU becomes free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FreeAt {
    /// It is free.
    Now,
    /// At this time at the latest, because its task has a time limit.
    Latest(Instant),
    /// Nobody knows.
    Unknown,
}

/// The GPUs that are reserved for a need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reserved<'a> {
    /// Their node.
    pub node: NodeId,
    /// The GPUs.
    pub gpus: Vec<&'a Gpu>,
    /// When the last of them becomes free.
    pub free_at: FreeAt,
}

/// Where one task is placed: the node, its incarnation, and the GPUs with their lease numbers.
pub type Placed = (NodeId, Incarnation, Vec<(GpuUuid, LeaseSeq)>);

/// Places a need on the living nodes, if it fits now. Memory that is `taken` is not free.
pub fn place(
    need: &Need,
    fleet: &[&Report],
    taken: impl Fn(NodeId, &GpuUuid) -> u64,
) -> Option<Placed> {
    let fits = fleet.iter().filter_map(|report| fit(need, report, &taken));
    // Any node may have the data.
    let most = if need.data.is_empty() { COMPARED_MAX } else { usize::MAX };
    let (_, report, gpus) = fits.take(most).min_by(|(a, ..), (b, ..)| a.cmp(b))?;
    let gpus = gpus.into_iter().map(|gpu| (gpu.uuid.clone(), gpu.seq)).collect();
    Some((report.node, report.incarnation, gpus))
}

/// The GPUs that match a need, on nodes that accept tasks, and how many of them are free.
pub fn count_gpus(
    need: &Need,
    fleet: &[&Report],
    taken: impl Fn(NodeId, &GpuUuid) -> u64,
) -> (u32, u32) {
    let (mut matching, mut free) = (0, 0);
    let is_open = |report: &&&Report| report.state == NodeState::Serving;
    for report in fleet.iter().filter(is_open).filter(|report| is_wanted_node(need, report)) {
        let (gpus, _) = usable(need, report);
        let is_ready = |gpu: &&Gpu| left(need, gpu, taken(report.node, &gpu.uuid)).is_some();
        matching += gpus.len();
        free += gpus.into_iter().filter(is_ready).count();
    }
    (count(matching), count(free))
}

/// How much memory of a GPU would be left, if a need can get it now.
fn left(need: &Need, gpu: &Gpu, taken: u64) -> Option<u64> {
    match need.share_of(&gpu.uuid) {
        Some(_) if gpu.one_process && taken > 0 => None,
        Some(share) => gpu.room().checked_sub(taken)?.checked_sub(share),
        None if taken > 0 || !gpu.is_free() => None,
        None => Some(card_memory(gpu.memory_bytes).saturating_sub(need.memory_bytes.unwrap_or(0))),
    }
}

/// The GPUs that a need would get on a node now, if it fits there.
fn fit<'a>(
    need: &Need,
    report: &'a Report,
    taken: impl Fn(NodeId, &GpuUuid) -> u64,
) -> Option<(Rank, &'a Report, Vec<&'a Gpu>)> {
    // First what is fastest: most nodes of a busy mesh have too few free GPUs.
    let spare = report.gpus.len().checked_sub(need.gpus as usize)?;
    let is_closed = |gpu: &&Gpu| match need.shared {
        true => gpu.lease.as_ref().is_some_and(|lease| lease.share_bytes.is_none()),
        false => !gpu.is_free(),
    };
    if report.gpus.iter().filter(is_closed).nth(spare).is_some()
        || report.state != NodeState::Serving
        || !is_wanted_node(need, report)
        || need.exclusive && report.leases().next().is_some()
    {
        return None;
    }
    let (mut gpus, wanted) = usable(need, report);
    let taken = |gpu: &Gpu| taken(report.node, &gpu.uuid);
    let has = |data: &DataId| {
        *data == DataId::of_results_on(report.node)
            || report.data.as_ref().is_some_and(|known| known.contains(data))
    };
    let lacks = need.data.iter().filter(|data| !has(data)).count();
    if need.shared {
        let (crowd, memory, gpus) = choose_shared(need, gpus, wanted, taken)?;
        let rank = Rank {
            lacks,
            short: 0,
            misses_nvlink: false,
            card: 0,
            crowd,
            memory,
            node: report.node,
        };
        return Some((rank, report, gpus));
    }
    gpus.retain(|gpu| gpu.is_free() && taken(gpu) == 0);
    let most = need.gpus_most.map_or(wanted, |most| most as usize);
    let wanted = wanted.max(most.min(gpus.len()));
    let left = gpus.len().checked_sub(wanted)?;
    let gpus = choose(gpus, wanted);
    let rank = Rank {
        lacks,
        short: most.saturating_sub(wanted),
        misses_nvlink: misses_nvlink(&gpus, &report.gpus),
        card: gpus.iter().map(|gpu| card_memory(gpu.memory_bytes)).max().unwrap_or(0),
        // Tasks without GPUs go to the node with the fewest of them, other tasks to the node with
        // the fewest GPUs left over.
        crowd: if need.gpus == 0 { report.gpuless_tasks.len() } else { left },
        memory: gpus.iter().map(|gpu| gpu.memory_bytes).fold(0, u64::saturating_add),
        node: report.node,
    };
    Some((rank, report, gpus))
}

/// Chooses so many of these GPUs for a task that may share them: first those that are not free as a
/// whole, and of these the fullest. Returns how many were free, and how much memory is left.
fn choose_shared<'a>(
    need: &Need,
    gpus: Vec<&'a Gpu>,
    count: usize,
    taken: impl Fn(&Gpu) -> u64,
) -> Option<(usize, u64, Vec<&'a Gpu>)> {
    let mut open = Vec::new();
    for gpu in gpus {
        if let Some(left) = left(need, gpu, taken(gpu)) {
            let is_whole = gpu.is_free() && taken(gpu) == 0 && !gpu.uuid.is_slice();
            open.push((is_whole, left, gpu.index, gpu));
        }
    }
    open.sort_by_key(|(is_whole, left, index, _)| (*is_whole, *left, *index));
    let open = open.get(..count)?;
    let whole = open.iter().filter(|(is_whole, ..)| *is_whole).count();
    let left = open.iter().map(|(_, left, ..)| *left).fold(0, u64::saturating_add);
    Some((whole, left, open.iter().map(|(.., gpu)| *gpu).collect()))
}

/// Whether any node could fill a need with all its GPUs free and working. Broken GPUs and absent
/// nodes count, because they may come back.
///
/// # Errors
/// The closest match, if no node ever could.
pub fn feasible<'a>(
    need: &Need,
    known: impl Iterator<Item = &'a Report> + Clone,
) -> Result<(), Best> {
    let could = |report: &Report| could_fill(need, report);
    if known.clone().any(could) { Ok(()) } else { Err(nearest(need, known)) }
}

/// Whether a node could fill a need with all its GPUs free and working.
pub fn could_fill(need: &Need, report: &Report) -> bool {
    is_wanted_node(need, report) && matching(need, report).count() >= need.gpus as usize
}

/// Whether a node would have the GPUs for a need if these, which are in use, were free. With
/// `takes_all`, the need has to get just these.
pub(super) fn lacks_only(need: &Need, report: &Report, in_use: &[&Gpu], takes_all: bool) -> bool {
    let (gpus, wanted) = usable(need, report);
    let freed = gpus.iter().filter(|gpu| in_use.iter().any(|it| it.uuid == gpu.uuid)).count();
    let free = gpus.iter().filter(|gpu| gpu.is_free()).count();
    let has_enough = match takes_all {
        true => freed == wanted && freed == in_use.len(),
        false => freed > 0 && wanted > 0 && free + freed >= wanted,
    };
    has_enough && report.state == NodeState::Serving && is_wanted_node(need, report)
}

/// Whether so many nodes that stay on could fill a need. Other nodes then do not get the job: it
/// would stop when they are closed.
pub(super) fn fits_always_on<'a>(
    need: &Need,
    nodes: usize,
    known: impl Iterator<Item = &'a Report>,
) -> bool {
    let mut could = known.filter(|report| !report.sleeps() && could_fill(need, report));
    could.nth(nodes.saturating_sub(1)).is_some()
}

/// Sort key for placements: smaller is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// How much of the task's data is not there.
    lacks: usize,
    /// How many GPUs fewer than it can use a task gets.
    short: usize,
    /// Whether NVLink does not join the GPUs, although it joins others there.
    misses_nvlink: bool,
    /// Memory of the largest of the GPUs, unless tasks share them.
    card: u64,
    /// For tasks that share GPUs: how many of these were free.
    crowd: usize,
    /// Memory of the GPUs, or what is left of it if tasks share them.
    memory: u64,
    node: NodeId,
}

/// Chooses GPUs on one node to reserve for a need that has to wait. All other GPUs stay available
/// to later requests.
///
/// The reservation stays on `before`, the node of the last reservation, as long as that node can
/// fill the need. Otherwise it goes to the node whose GPUs are expected to be free first. Nothing
/// new starts on reserved GPUs unless it ends before the last of them becomes free, so the need is
/// filled at the latest when everything that now runs on the node has ended. Moving the reservation
/// to a better node each time would lose that bound.
///
/// GPUs that are `taken` by earlier reservations are left out.
pub fn reserve<'a>(
    need: &Need,
    fleet: &[&'a Report],
    before: Option<NodeId>,
    taken: impl Fn(NodeId, &GpuUuid) -> bool,
    free_at: impl Fn(NodeId, &Gpu) -> FreeAt,
) -> Option<Reserved<'a>> {
    if need.gpus == 0 && !need.machine.is_some() {
        return None;
    }
    let mut best: Option<(_, Reserved<'a>)> = None;
    for report in fleet {
        if !is_wanted_node(need, report) || report.state != NodeState::Serving {
            continue;
        }
        let node = report.node;
        let (gpus, wanted) = usable(need, report);
        // Skip GPUs used by other programs: nobody knows when those end.
        let mut gpus: Vec<(FreeAt, &Gpu)> = gpus
            .into_iter()
            .filter(|gpu| gpu.processes.is_empty() && !taken(node, &gpu.uuid))
            .map(|gpu| (free_at(node, gpu), gpu))
            .collect();
        if gpus.len() < wanted {
            continue;
        }
        gpus.sort_by_key(|(free_at, gpu)| (*free_at, gpu.memory_bytes, gpu.index));
        gpus.truncate(wanted);
        let missing = gpus.iter().filter(|(free_at, _)| *free_at != FreeAt::Now).count();
        let memory = gpus.iter().map(|(_, gpu)| gpu.memory_bytes).fold(0, u64::saturating_add);
        let free_at = gpus.last().map_or(FreeAt::Now, |(free_at, _)| *free_at);
        let rank = (before != Some(node), free_at, missing, memory, node);
        if best.as_ref().is_none_or(|(other, _)| rank < *other) {
            let gpus = gpus.into_iter().map(|(_, gpu)| gpu).collect();
            best = Some((rank, Reserved { node, gpus, free_at }));
        }
    }
    best.map(|(_, reserved)| reserved)
}

/// The working GPUs of a node that a need can get, free or not, and how many of them it gets. A
/// need for a whole node gets all, if enough of them match.
fn usable<'a>(need: &Need, report: &'a Report) -> (Vec<&'a Gpu>, usize) {
    let works = |gpu: &&Gpu| gpu.health == GpuHealth::Usable;
    let matching: Vec<&Gpu> = matching(need, report).filter(works).collect();
    let wanted = need.gpus as usize;
    if !need.exclusive || matching.len() < wanted {
        return (matching, wanted);
    }
    let is_same_kind = |gpu: &&Gpu| match matching.first() {
        Some(first) => gpu.on_request == first.on_request,
        None => !gpu.on_request,
    };
    let all: Vec<&Gpu> = report.gpus.iter().filter(works).filter(is_same_kind).collect();
    let wanted = all.len();
    (all, wanted)
}

/// The GPUs of a node that match a need, working or not.
pub fn matching<'a>(need: &Need, report: &'a Report) -> impl Iterator<Item = &'a Gpu> {
    let fits = |gpu: &Gpu| {
        need.filter.as_ref().is_none_or(|it| is_true(it, report, Some(gpu)))
            && (!gpu.on_request || is_requested(need, report, gpu))
    };
    // Most GPUs of a node are alike, and comparing names takes long.
    let mut last: Option<(&Gpu, bool)> = None;
    report.gpus.iter().filter(move |gpu| {
        let known = last.filter(|(other, _)| is_alike(other, gpu)).map(|(_, fits)| fits);
        let is_match = known.unwrap_or_else(|| is_wanted(need, gpu) && fits(gpu));
        last = Some((gpu, is_match));
        is_match
    })
}

/// Whether a need names the model of a GPU that matches it, or a node that has only such GPUs.
fn is_requested(need: &Need, report: &Report, gpu: &Gpu) -> bool {
    let has_no_others = report.gpus.iter().all(|gpu| gpu.on_request);
    need.model.is_some()
        || need.node.is_some() && has_no_others
        || need.filter.as_ref().is_some_and(|filter| names(filter, report, gpu, has_no_others))
}

/// Whether every need matches both of these GPUs or none.
fn is_alike(a: &Gpu, b: &Gpu) -> bool {
    (a.memory_bytes, a.capability, a.uuid.is_slice(), &a.model)
        == (b.memory_bytes, b.capability, b.uuid.is_slice(), &b.model)
}

/// Whether a need allows this node, and fits on its machine. The GPUs are not compared, unless it
/// has to fit without them.
fn is_wanted_node(need: &Need, report: &Report) -> bool {
    // A task without GPUs runs where one of the GPUs would match.
    let matches = |filter: &_| match &report.gpus[..] {
        [] => is_true(filter, report, None),
        gpus => gpus.iter().any(|gpu| is_true(filter, report, Some(gpu))),
    };
    need.node.is_none_or(|node| node == report.node)
        && need.machine.fits(report.machine())
        && (!need.shared || report.supports(Feature::SharedGpus))
        && (need.gpus > 0 || need.filter.as_ref().is_none_or(matches))
}

/// Whether a GPU has the memory and model that a need asks for. A job for several GPUs gets no
/// slices, because it could use only one.
fn is_wanted(need: &Need, gpu: &Gpu) -> bool {
    (need.gpus <= 1 || !gpu.uuid.is_slice())
        && need.memory_bytes.is_none_or(|least| card_memory(gpu.memory_bytes) >= least)
        && need.model.as_deref().is_none_or(|model| matches_gpu(model, gpu))
}

/// The closest match to a need that no node can fill, on the requested node if there is one.
fn nearest<'a>(need: &Need, known: impl Iterator<Item = &'a Report>) -> Best {
    let mut best = Best::default();
    let mut models = BTreeSet::new();
    for report in known.filter(|report| need.node.is_none_or(|node| node == report.node)) {
        let fitting = count(matching(need, report).count());
        if fitting > best.gpus {
            best.gpus = fitting;
            best.node = Some(report.name.clone());
        }
        best.gpus_any = best.gpus_any.max(count(report.gpus.len()));
        for gpu in &report.gpus {
            best.memory_bytes_max = best.memory_bytes_max.max(card_memory(gpu.memory_bytes));
            models.insert(gpu.model.clone());
        }
    }
    best.models = models.into_iter().take(MODELS_MAX).collect();
    best
}

fn count(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
