//! The reports that the controller works with: of nodes that are alive, of guests, which only
//! submit jobs, and of nodes that may come back.

use std::collections::BTreeMap;

use super::eligible_nodes::is_excluded;
use super::{GRANT_MARGIN, GRANT_TTL, Granted};
use crate::core::scheduler::eligibility::JobTerms;
use crate::core::scheduler::placement::{Placed, could_fill, feasible_on};
use crate::core::scheduler::queue::{GPU_SECS, GpuTime, User, Waiting};
use crate::model::compat::features::Feature;
use crate::model::control::{Message, ResourceRequest};
use crate::model::grant::Grant;
use crate::model::id::{GpuUuid, NodeId, Term};
use crate::model::mandate::Submitter;
use crate::model::platform::Requirements;
use crate::model::report::{Gpu, GpuTime as GpuSeconds, Report};
use crate::model::request::{Best, Need};
use crate::model::signed::Key;
use crate::model::task::AttemptId;
use crate::model::terms::{RequestTerms, fair_share_cost};
use crate::model::time::Instant;
use crate::model::user_rule::UserRules;

/// The latest reports that a controller decides on.
#[derive(Clone, Debug, Default)]
pub struct Fleet<'a> {
    /// Nodes that are alive.
    pub alive: Vec<&'a Report>,
    /// Members that are alive but may not run tasks, only submit jobs.
    pub guests: Vec<&'a Report>,
    /// Nodes that are dead but have not left: they may come back.
    pub absent: Vec<&'a Report>,
    /// The users that the memberships of nodes name.
    pub users: BTreeMap<NodeId, &'a str>,
    /// Most GPUs that each user may have at once, see [`Report::gpus_per_user`].
    pub gpus_per_user: Option<&'a BTreeMap<String, u32>>,
    /// What admins have set for users. It comes before the founder's limits.
    pub rules: Option<&'a UserRules>,
}

impl<'a> Fleet<'a> {
    /// The report of a member that is alive.
    pub(super) fn alive(&self, node: NodeId) -> Option<&'a Report> {
        self.alive.iter().chain(&self.guests).find(|report| report.node == node).copied()
    }

    /// The user who has a job of this home. Its owner is proven only if the membership of the node
    /// that has submitted it names a user.
    pub(super) fn user<'b>(
        &self,
        home: NodeId,
        submitter: Option<Submitter>,
        owner: &'b str,
    ) -> User<&'b str>
    where
        'a: 'b,
    {
        let node = submitter.map_or(home, |submitter| submitter.node);
        let in_mesh = submitter.is_some_and(|it| it.in_mesh) || node == GpuSeconds::IN_MESH;
        let named = self.users.get(&node).map(|user| (None, *user));
        named.unwrap_or_else(|| ((!in_mesh).then_some(node), owner))
    }

    /// Whether the membership of a node allows it to run tasks.
    pub(super) fn runs_tasks(&self, node: NodeId) -> bool {
        self.known().any(|report| report.node == node)
    }

    /// The living nodes whose owners allow the user of a request, and that have what the job
    /// requires. Nodes that are not always on are left out if the others could run it.
    pub(super) fn open_to(&self, request: &ResourceRequest, job: &JobTerms<'_>) -> Vec<&'a Report> {
        let known = self.known().filter(|report| !is_excluded(request, report));
        let has_servers = job.has_servers(known);
        let is_open = |report: &&Report| {
            job.owner_obstacle(report).is_none()
                && job.mismatch(report).is_none()
                && !(has_servers && job.spares(report))
        };
        self.alive.iter().copied().filter(is_open).collect()
    }

    /// The GPU time that users have had, as reported by the nodes. Each GPU of a running task or an
    /// open grant counts as [`GPU_SECS`] more.
    pub(super) fn gpu_time<'b>(
        &'b self,
        granted: impl Iterator<Item = &'b Granted>,
    ) -> GpuTime<'b> {
        let had = self.alive.iter().flat_map(|report| &report.gpu_time);
        let had = had.map(|it| (self.user(it.home, None, &it.owner), it.secs));
        let mut time = GpuTime::new();
        let held = self
            .gpus_in_use(granted)
            .map(|(user, secs, is_preemptible)| (user, fair_share_cost(secs, is_preemptible)));
        for (user, secs) in had.chain(held) {
            let sum = time.entry(user).or_default();
            *sum = sum.saturating_add(secs);
        }
        time
    }

    /// The users who have GPUs now, and how many: those of each lease, and of each open grant. Each
    /// counts as [`GPU_SECS`], and the share of a lease as its part of that. The last value says
    /// whether the job is preemptible.
    pub(super) fn gpus_in_use<'b>(
        &'b self,
        granted: impl Iterator<Item = &'b Granted>,
    ) -> impl Iterator<Item = (User<&'b str>, u64, bool)> {
        let gpus = self.alive.iter().flat_map(|report| &report.gpus);
        let leases = gpus.flat_map(|gpu| gpu.leases().map(move |lease| (gpu, lease)));
        let leases = leases.map(|(gpu, lease)| {
            (
                self.user(lease.home, lease.submitter, &lease.owner),
                gpu.part_of(lease, GPU_SECS),
                lease.terms().is_preemptible(),
            )
        });
        leases.chain(granted.map(|Granted { grant, user, terms, .. }| {
            (
                (user.0, user.1.as_str()),
                grant.value().gpus.len() as u64 * GPU_SECS,
                terms.is_preemptible(),
            )
        }))
    }

    /// Grants GPUs to all tasks of a request, signed with `key`.
    pub(super) fn grants(
        &self,
        key: &Key,
        term: Term,
        waiting: &Waiting,
        places: Vec<Placed>,
        now: Instant,
    ) -> Vec<Granted> {
        let placed = waiting.request.attempts().zip(places);
        placed.map(|placed| self.grant(key, term, waiting, placed, now)).collect()
    }

    fn grant(
        &self,
        key: &Key,
        term: Term,
        waiting: &Waiting,
        (attempt, (node, incarnation, gpus)): (AttemptId, Placed),
        now: Instant,
    ) -> Granted {
        let grant = key.sign(Grant {
            term,
            job: attempt.job,
            attempt: attempt.attempt,
            home: waiting.home,
            node,
            node_name: self.alive(node).map_or_else(String::new, |report| report.name.clone()),
            incarnation,
            share_bytes: gpus.iter().find_map(|(gpu, _)| waiting.request.need.share_of(gpu)),
            gpus,
            key: waiting.key,
            ttl_ms: u32::try_from(GRANT_TTL.as_millis()).unwrap_or(u32::MAX),
        });
        let home = self.alive(waiting.home).map(|report| report.incarnation);
        let until = now + GRANT_TTL + GRANT_MARGIN;
        let (user, machine) = (waiting.user.clone(), waiting.request.need.machine);
        let preempts = self.alive(node).is_some_and(|report| report.supports(Feature::Preemption));
        let terms = if preempts { waiting.request.terms() } else { RequestTerms::default() };
        Granted { grant, user, machine, terms, until, home }
    }

    /// Checks that a node could ever run a request, one day, and that its user may have so many
    /// GPUs.
    ///
    /// # Errors
    /// The answer to its home if there is no such node; `None` if that is not certain yet.
    pub(super) fn check(
        &self,
        request: &ResourceRequest,
        job: &JobTerms<'_>,
        limit: Option<u32>,
        is_new: bool,
    ) -> Result<(), Option<Box<Message>>> {
        let allowed = self.known().filter(|report| job.is_admitted_to(report));
        let (attempt, need, nodes) = (request.attempt, &request.need, 1 + request.others.len());
        let fewest = u64::from(self.fewest_gpus(need)) * nodes as u64;
        if is_new && let Some(limit) = limit.filter(|limit| fewest > u64::from(*limit)) {
            let best = Best { user_limit: Some(limit), ..Best::default() };
            return Err(Some(Box::new(Message::Infeasible { attempt, best })));
        }
        // A node that has just started may still report the right GPUs.
        let is_certain = || !self.alive.iter().any(|report| report.gpus_unknown);
        if is_new && let Err(mut best) = feasible_on(need, nodes, allowed.clone()) {
            best.is_not_allowed = feasible_on(need, nodes, self.known()).is_ok();
            return Err(is_certain().then(|| Box::new(Message::Infeasible { attempt, best })));
        }

        // A restarted home has forgotten the excluded nodes, but not what it has learned there.
        let may_fit_none = !request.excluded.is_empty()
            || job.requirements.is_learned
            || is_new && job.requirements != Requirements::default();
        let left = allowed
            .filter(|report| !is_excluded(request, report) && job.mismatch(report).is_none());
        if may_fit_none && feasible_on(need, nodes, left).is_err() {
            return Err(is_certain().then(|| Box::new(Message::NoNodeLeft { attempt })));
        }
        Ok(())
    }

    /// Whether too few known nodes could run a job, however long it waits.
    pub(super) fn lacks_nodes_for(&self, job: &JobTerms<'_>) -> bool {
        self.known().filter(|report| job.could_run_on(report)).count() < job.nodes
    }

    /// The number of GPUs that a need gets at least.
    fn fewest_gpus(&self, need: &Need) -> u32 {
        let nodes = self.known().filter(|report| need.exclusive && could_fill(need, report));
        let fewest = nodes.map(|report| report.gpus.len()).min();
        fewest.and_then(|gpus| u32::try_from(gpus).ok()).unwrap_or(need.gpus)
    }

    /// Reports of all nodes that could run tasks, alive or not.
    fn known(&self) -> impl Iterator<Item = &'a Report> + Clone {
        self.alive.iter().chain(&self.absent).copied()
    }
}

/// Whether any whole GPU could still be placed.
pub(super) fn any_left(fleet: &[&Report], taken: impl Fn(NodeId, &GpuUuid) -> u64) -> bool {
    fleet.iter().any(|report| {
        let gpus = &report.gpus;
        gpus.iter().any(|gpu| gpu.is_free() && taken(report.node, &gpu.uuid) == 0)
    })
}

/// Whether a report shows that a grant was used or can no longer be used.
pub(super) fn is_settled(attempt: AttemptId, grant: &Grant, report: &Report) -> bool {
    if report.incarnation != grant.incarnation {
        return true;
    }
    if grant.gpus.is_empty() {
        return report
            .gpuless_tasks
            .iter()
            .any(|lease| lease.job == attempt.job && lease.attempt == attempt.attempt);
    }
    if grant.share_bytes.is_some() {
        // Others that share the GPU change its number, too.
        let has = |gpu: &Gpu| {
            gpu.leases().any(|it| it.job == attempt.job && it.attempt == attempt.attempt)
        };
        return grant.gpus.iter().any(|(gpu, _)| report.gpu(gpu).is_none_or(has));
    }
    grant.gpus.iter().any(|(gpu, seq)| report.gpu(gpu).is_none_or(|gpu| gpu.seq > *seq))
}
