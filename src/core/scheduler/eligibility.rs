//! Decides whether a job may run on a node, and if not, why.
//!
//! The controller, the executor and all views ask here. The order of the queue and the GPUs that
//! are in use are matters of the controller. What only a node can see is in its preflight check.

mod bookings;
mod obstacle;
mod requirements;
mod temporary;

use std::collections::BTreeMap;

pub(crate) use self::bookings::Bookings;
pub(crate) use self::obstacle::Obstacle;
use self::obstacle::ShorterTime;
use super::placement::{ALL, Choice, could_fill, explain_among, fits_always_on, matching};
use crate::model::id::GpuUuid;
use crate::model::order::Order as _;
use crate::model::platform::{AvoidedNodes, Platforms, Requirements};
use crate::model::report::{ALL_USERS, Gpu, GpuHealth, NodeState, Report};
use crate::model::request::Need;
use crate::model::user_rule::{UserName, UserRules, groups_of, max_time_secs};

/// What decides where a job may run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobTerms<'a> {
    pub(crate) user: UserName<'a>,
    /// What it needs on each of its nodes.
    pub(crate) need: &'a Need,
    pub(crate) nodes: usize,
    pub(crate) time_limit_secs: Option<u64>,
    pub(crate) is_preemptible: bool,
    pub(crate) requirements: Requirements,
    /// What the requirements are compared with, besides the reports.
    pub(crate) platforms: &'a Platforms,
}

/// What a job would get on one node if no other job waited.
pub(crate) struct NodeChoice<'a> {
    pub(crate) report: &'a Report,
    pub(crate) gpus: Vec<&'a Gpu>,
    pub(crate) choice: Result<Choice, Obstacle<'a>>,
}

impl<'a> JobTerms<'a> {
    /// The terms of a job on one node that has only a need.
    pub(crate) fn new(user: UserName<'a>, need: &'a Need) -> Self {
        Self {
            user,
            need,
            nodes: 1,
            time_limit_secs: None,
            is_preemptible: false,
            requirements: Requirements::default(),
            platforms: Platforms::UNKNOWN,
        }
    }
}

impl JobTerms<'_> {
    /// Whether a node would be enough with all its GPUs free and working.
    pub(crate) fn fits(&self, report: &Report) -> bool {
        could_fill(self.need, report)
    }

    /// Why the owner of a node keeps the job out.
    pub(crate) fn owner_obstacle<'a>(&self, report: &'a Report) -> Option<Obstacle<'a>> {
        let (account_on, name) = self.user;
        if !report.allows(account_on, name) {
            Some(Obstacle::NotAllowed(report))
        } else if !self.is_preemptible && report.is_borrowed_by(account_on, name) {
            Some(Obstacle::Workstation(report))
        } else {
            is_taken_back(report, self.user).then_some(Obstacle::TakenBack(report))
        }
    }

    /// Whether the owner of a node lets the job run there at some time.
    pub(super) fn is_admitted_to(&self, report: &Report) -> bool {
        matches!(self.owner_obstacle(report), None | Some(Obstacle::TakenBack(_)))
    }

    /// Whether the job can run on a node, if it only waits long enough.
    pub(crate) fn could_run_on(&self, report: &Report) -> bool {
        self.is_admitted_to(report) && self.fits(report) && self.mismatch(report).is_none()
    }

    /// Whether enough of these nodes are always on, and could run the job.
    pub(crate) fn has_servers<'a>(&self, known: impl Iterator<Item = &'a Report>) -> bool {
        let open = known.filter(|node| self.is_admitted_to(node) && self.mismatch(node).is_none());
        fits_always_on(self.need, self.nodes, open)
    }

    /// Whether a node gets only the jobs that no server could run, because it may be closed.
    pub(crate) fn spares(&self, report: &Report) -> bool {
        report.sleeps() && report.loan().is_none() && !self.platforms.is_temporary(report.node)
    }

    /// Takes the nodes on which earlier attempts have failed out of `nodes`, if enough others could
    /// run the job once their present jobs have ended. Returns the nodes that it has taken out.
    pub(super) fn avoid<'a>(
        &self,
        avoided: AvoidedNodes,
        nodes: &mut Vec<&'a Report>,
        bookings: &Bookings<'a>,
    ) -> Vec<&'a Report> {
        let works = |gpu: &Gpu| gpu.health == GpuHealth::Usable && gpu.processes.is_empty();
        let is_other_choice = |report: &&&'a Report| {
            let gpus =
                matching(self.need, report).filter(|gpu| works(gpu) && self.can_use(report, gpu));
            !avoided.has(report.node)
                && report.state == NodeState::Serving
                && self.fits(report)
                && gpus.count() >= self.need.gpus as usize
                && self.obstacle(report, bookings, works).is_none()
        };
        if avoided.is_empty() || nodes.iter().filter(is_other_choice).count() < self.nodes {
            return Vec::new();
        }
        nodes.extract_if(.., |report| avoided.has(report.node)).collect()
    }

    /// The reservation of others into which the job would run on a GPU of a node.
    pub(crate) fn reservation<'a>(
        &self,
        report: &'a Report,
        gpu: &GpuUuid,
        bookings: &Bookings<'a>,
    ) -> Option<Obstacle<'a>> {
        let (holder, booking) = bookings.in_the_way(gpu, self)?;
        let cap = max_time_secs(bookings.rules, self.user);
        let begins_in = booking.from.secs().saturating_sub(bookings.wall.secs());
        let shorter = ShorterTime::before(begins_in, cap.filter(|_| cap == self.time_limit_secs));
        Some(Obstacle::Reserved { report, holder, booking, shorter })
    }

    /// Whether no reservation keeps the job from a GPU.
    pub(super) fn may_use(&self, gpu: &GpuUuid, bookings: &Bookings<'_>) -> bool {
        bookings.in_the_way(gpu, self).is_none()
    }

    /// What keeps the job from a node at present, if that [fits](Self::fits). A reservation is no
    /// obstacle if enough other GPUs are available.
    pub(crate) fn obstacle<'a>(
        &self,
        report: &'a Report,
        bookings: &Bookings<'a>,
        is_available: fn(&Gpu) -> bool,
    ) -> Option<Obstacle<'a>> {
        let gpus = || matching(self.need, report);
        let reserved = || {
            let open = gpus().filter(|it| is_available(it) && self.may_use(&it.uuid, bookings));
            let is_short = self.need.exclusive || open.count() < self.need.gpus as usize;
            gpus().filter(|_| is_short).find_map(|it| self.reservation(report, &it.uuid, bookings))
        };
        self.mismatch(report)
            .filter(|_| self.is_admitted_to(report))
            .or_else(|| self.owner_obstacle(report))
            .or_else(|| Some(Obstacle::Drained(report, report.drained.as_deref()?)))
            .or_else(|| Some(Obstacle::DiskFull(report, report.disk_full.as_deref()?)))
            .or_else(|| self.outlasts(report, bookings))
            .or_else(|| (!bookings.is_empty()).then(reserved)?)
            .filter(|_| self.fits(report))
    }

    /// Set if the job's time limit is above the cap of an admin.
    pub(crate) fn time_cap(&self, rules: &UserRules) -> Option<Obstacle<'static>> {
        let cap = max_time_secs(rules, self.user)?;
        self.time_limit_secs.is_none_or(|secs| secs > cap).then_some(Obstacle::TimeCap(cap))
    }

    /// What keeps the job from starting even when all other jobs have ended.
    pub(crate) fn obstacle_in_mesh<'a>(
        &self,
        fleet: &[&'a Report],
        bookings: &Bookings<'a>,
    ) -> Option<Obstacle<'a>> {
        let needed = self.need.gpus.saturating_mul(self.nodes as u32);
        let limit = gpu_limits(Some(bookings.rules), None, self.user).map(|it| it.1).min();
        let limit = limit.filter(|limit| needed > *limit && !self.is_preemptible);
        let able = fleet.iter().filter(|it| self.fits(it));
        let obstacles: Vec<_> = able.map(|it| self.obstacle(it, bookings, |_| true)).collect();
        let has_nodes = obstacles.iter().filter(|it| it.is_none()).count() >= self.nodes;
        self.time_cap(bookings.rules)
            .or_else(|| limit.map(Obstacle::GpuLimit))
            .or_else(|| obstacles.into_iter().flatten().find(|_| !has_nodes))
    }

    /// All of these nodes, the best first.
    pub(crate) fn choices<'a>(
        &self,
        fleet: &[&'a Report],
        bookings: &Bookings<'a>,
    ) -> Vec<NodeChoice<'a>> {
        let has_servers = self.has_servers(fleet.iter().copied());
        let (mut open, mut all) = (Vec::new(), Vec::new());
        for report in fleet.iter().copied() {
            let choice = match self.obstacle(report, bookings, has_room) {
                Some(obstacle) => Err(obstacle),
                None if has_servers && self.spares(report) && self.fits(report) => {
                    Ok(Choice::NotAlwaysOn)
                }
                None => {
                    open.push(report);
                    continue;
                }
            };
            all.push(NodeChoice { report, gpus: Vec::new(), choice });
        }
        let unusable = self.unusable_gpus(&open);
        let taken = |node, gpu: &GpuUuid| {
            let is_open = self.may_use(gpu, bookings) && !unusable.contains(&(node, gpu));
            if is_open { 0 } else { ALL }
        };
        let rank = |nodes: &[&'a Report]| explain_among(self.need, self.nodes, nodes, taken);
        let (temporary, lasting): (Vec<&Report>, Vec<_>) = open
            .iter()
            .partition(|report| self.platforms.is_temporary(report.node) && self.fits(report));
        let mut ranked = rank(&lasting);
        if ranked.iter().any(|(.., choice)| *choice == Choice::Chosen) {
            all.extend(temporary.into_iter().map(|report| NodeChoice {
                report,
                gpus: Vec::new(),
                choice: Err(Obstacle::OthersFirst(report)),
            }));
        } else if !temporary.is_empty() {
            ranked = rank(&open);
        }
        let ranked = ranked.into_iter();
        all.splice(
            ..0,
            ranked.map(|(report, gpus, choice)| NodeChoice { report, gpus, choice: Ok(choice) }),
        );
        all.order_by_key(|node| {
            node.choice.map_or(Choice::NotNow, |choice| choice.max(Choice::NotNow))
        });
        all
    }
}

/// Whether a further job could get a GPU, or a part of it.
pub(super) fn has_room(gpu: &Gpu) -> bool {
    gpu.is_free() || gpu.room() > 0
}

/// Whether the owner of a workstation has taken it back from this user.
pub(crate) fn is_taken_back(report: &Report, (account_on, name): UserName<'_>) -> bool {
    report.loan().is_some_and(|loan| !loan.is_open) && report.is_borrowed_by(account_on, name)
}

/// What keeps some or all jobs of a user from the workstation of another.
#[cfg(feature = "daemon")]
pub(crate) fn loan_obstacle<'a>(report: &'a Report, user: UserName<'_>) -> Option<Obstacle<'a>> {
    let obstacle =
        if is_taken_back(report, user) { Obstacle::TakenBack } else { Obstacle::Workstation };
    report.is_borrowed_by(user.0, user.1).then(|| obstacle(report))
}

/// The most GPUs that a user may have at once, and the same for each group of the user.
pub(crate) fn gpu_limits<'a>(
    rules: Option<&'a UserRules>,
    founders: Option<&BTreeMap<String, u32>>,
    user: UserName<'a>,
) -> impl Iterator<Item = (UserName<'a>, u32)> + use<'a> {
    let names = [user.1, ALL_USERS];
    let of_admins = names.iter().find_map(|name| rules?.get(*name)?.gpus);
    let own = of_admins.or_else(|| names.iter().find_map(|name| founders?.get(*name).copied()));
    let groups = rules.into_iter().flat_map(move |rules| groups_of(rules, user));
    let groups = groups.filter_map(|(name, rule)| Some(((None, name.as_str()), rule.gpus?)));
    own.map(|limit| (user, limit)).into_iter().chain(groups).filter(|it| it.1 != u32::MAX)
}
