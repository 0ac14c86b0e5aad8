//! Requests about the limits, groups, caps and reservations that admins set.

use std::collections::BTreeSet;
use std::ops::Range;

use axum::body::Bytes;
use axum::extract::{ConnectInfo, State};
use humantime::format_duration;

use super::{affected, check_user, invalid, parse};
use crate::api::admin::{LimitChange, Limits, NewReservation, ReservationChange, Reservations};
use crate::api::history::ReservationView;
use crate::api::json::Json;
use crate::api::{ApiError, Code, Submit, messages};
use crate::clock;
use crate::core::node::snapshot::Snapshot;
use crate::core::scheduler::placement::matching;
use crate::core::scheduler::queue::User;
use crate::daemon::http::submit::draft::check_priority;
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::Request;
use crate::daemon::mesh::user_limits;
use crate::daemon::views;
use crate::model::change::SECS_MAX;
use crate::model::compat::features::Feature;
use crate::model::gpu_spec::GpuSpec;
use crate::model::order::Order as _;
use crate::model::report::{ALL_USERS, Gpu, GpuHealth, LeaseView, Report};
use crate::model::request::Need;
use crate::model::task::TimeLimit;
use crate::model::text::printable;
use crate::model::time::{Duration, WallTime};
use crate::model::user_rule::{
    Booking, UserRule, UserRules, bookings, includes, max_time_secs, open_bookings, value_for,
};

/// Each act repeats the whole rule, with all its members and the GPUs of all its reservations.
const MEMBERS_MAX: usize = 512;
const BOOKED_MAX: usize = 512;
const BOOKINGS_MAX: usize = 32;

fn refuse(why: String) -> ApiError {
    Code::BadRequest.error(why)
}

impl Api {
    pub(in crate::daemon::http) fn rules(&self) -> UserRules {
        self.administration.policy.with(|membership| membership.decisions()).rules.clone()
    }

    /// The same, with the users whom a ticket names.
    pub(in crate::daemon::http) fn rules_in_force(&self) -> UserRules {
        self.administration.policy.rules_in_force()
    }

    /// The user who submits jobs on this machine under this name.
    pub(in crate::daemon::http) fn local_user<'a>(&self, name: &'a str) -> User<&'a str> {
        (self.streams.own.user().is_none().then_some(self.streams.me), name)
    }

    /// Those that overlap a period, the earliest first.
    pub(in crate::daemon::http) fn reservations(
        &self,
        period: Range<WallTime>,
    ) -> Vec<ReservationView> {
        let rules = self.rules();
        let found =
            bookings(&rules).filter(|(_, it)| it.from < period.end && it.until > period.start);
        let mut all: Vec<_> = found.map(views::reservation).collect();
        all.order_by(|one, other| one.from.cmp(&other.from));
        all
    }

    /// Gives a job without a time limit the longest that its user may have, as Slurm does.
    pub(in crate::daemon::http) fn apply_caps(
        &self,
        submit: &mut Submit,
        user: &str,
    ) -> Result<(), ApiError> {
        let (user, rules) = (self.local_user(user), self.rules_in_force());
        let longest = max_time_secs(&rules, user).map(|secs| TimeLimit { secs, warning: None });
        submit.time_limit = submit.time_limit.or(longest);
        let priority = Some(submit.priority).filter(|it| *it != 0);
        self.check_caps(user, priority, submit.time_limit.map(|limit| limit.secs))
    }

    /// The controller enforces the caps; this tells the user at once. A time of 0 is no limit.
    pub(in crate::daemon::http) fn check_caps(
        &self,
        user: User<&str>,
        priority: Option<i8>,
        secs: Option<u64>,
    ) -> Result<(), ApiError> {
        let rules = self.rules_in_force();
        let capped = |option, cap: String| {
            format!("an admin has capped {option} at {cap} for {}: ask for that or less", user.1)
        };
        if let Some(cap) =
            value_for(&rules, user, |it| it.max_priority).filter(|cap| priority > Some(*cap))
        {
            return Err(Code::BadPriority.error(capped("--priority", cap.to_string())));
        }
        match max_time_secs(&rules, user).filter(|cap| secs.is_some_and(|it| it == 0 || it > *cap))
        {
            Some(cap) => Err(Code::BadTimeLimit
                .error(capped("--time", format_duration(Duration::from_secs(cap)).to_string()))),
            None => Ok(()),
        }
    }
}

/// The nodes that run tasks, and lack a feature.
fn older_nodes(mesh: &Snapshot, feature: Feature) -> Vec<String> {
    let members = mesh.nodes.values().filter(|it| it.may_run_tasks && !it.state.has_left());
    let older = members.map(|node| node.report()).filter(|report| !report.supports(feature));
    older.map(|report| report.name.clone()).collect()
}

pub(in crate::daemon::http) async fn limits(
    State(api): State<Api>,
) -> Result<Json<Limits>, ApiError> {
    let (founders, mesh) =
        (api.ask(Request::FoundersLimits).await?, api.ask(Request::Snapshot).await?);
    let rules = api.rules();
    let is_plain = |it: &UserRule| {
        *it == UserRule { gpus: it.gpus, priority: it.priority, ..UserRule::default() }
    };
    let old_nodes = if rules.values().all(is_plain) {
        api.old_nodes(&mesh)
    } else {
        older_nodes(&mesh, Feature::QueueRules)
    };
    let mut warnings = affected::beyond_limits(&rules, &founders);
    if rules.values().any(|rule| rule.max_grace_secs.is_some()) {
        let older = older_nodes(&mesh, Feature::GraceCaps);
        warnings.extend(messages::old_nodes(&older, "--max-grace does not apply on"));
    }
    Ok(Json(Limits {
        users: user_limits::views(&rules, &founders),
        old_nodes,
        unreached: Vec::new(),
        warnings,
    }))
}

pub(in crate::daemon::http) async fn change_limit(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Limits>, ApiError> {
    let admin = api.admin(&peer).await?;
    let change: LimitChange = parse(&body)?;
    let user = change.user.clone();
    check_user(&user)?;
    let only_one = api.changing.lock().await;
    let before = api.rules();
    let rule = changed(before.get(&user).cloned().unwrap_or_default(), change)?;
    let ended = open_bookings(&before, clock::wall())
        .filter(|(holder, it)| *holder == user && !rule.bookings.contains(it));
    let ended: Vec<_> = ended.map(|(_, it)| format!("reservation {} is removed", it.id)).collect();
    admin.limit(user, rule).await?;
    drop(only_one);
    let unreached = api.unreached().await?;
    let jobs = affected::by_rules(&api, &peer, &before).await?;
    let mut answer = Limits { unreached, ..limits(State(api)).await?.0 };
    answer.warnings.extend(ended.into_iter().chain(jobs));
    Ok(Json(answer))
}

fn changed(mut old: UserRule, change: LimitChange) -> Result<UserRule, ApiError> {
    let (name, is_group) = (change.user, change.members.is_some());
    if change.unset {
        old.bookings.retain(|_| !name.starts_with('@'));
        old = UserRule { bookings: old.bookings, ..UserRule::default() };
    }
    change.members.iter().flatten().try_for_each(|user| check_user(user))?;
    change.max_priority.map_or(Ok(()), check_priority)?;
    let rule = UserRule {
        gpus: change.gpus.or(old.gpus),
        priority: change.priority.or(old.priority),
        share: change.share.or(old.share),
        max_priority: change.max_priority.or(old.max_priority),
        max_time_secs: change.max_time_secs.or(old.max_time_secs),
        members: change.members.map_or(old.members, BTreeSet::from_iter),
        max_grace_secs: change.max_grace_secs.or(old.max_grace_secs),
        ..old
    };
    Err(refuse(if is_group && !name.starts_with('@') {
        format!("only a group has members: name it @{name}")
    } else if name.starts_with('@') && rule.members.is_empty() && !change.unset {
        format!("the group {name} has no members: add --members ada,bob")
    } else if rule.members.len() > MEMBERS_MAX
        || rule.members.iter().any(|it| it.starts_with('@') || it == ALL_USERS)
    {
        format!("a group has up to {MEMBERS_MAX} users, and contains neither groups nor *")
    } else if rule.share == Some(0) {
        "a share is a number from 1; to allow no GPUs, use --gpus 0".into()
    } else if rule.max_time_secs > Some(SECS_MAX) {
        "--max-time must be shorter than a century: use 0 for any time".into()
    } else {
        return Ok(rule);
    }))
}

pub(in crate::daemon::http) async fn reservations(
    State(api): State<Api>,
) -> Result<Json<Reservations>, ApiError> {
    let (mesh, rules, now) = (api.ask(Request::Snapshot).await?, api.rules(), clock::wall());
    let reservations = api.reservations(now..WallTime(u64::MAX));
    let older = messages::old_nodes(
        &older_nodes(&mesh, Feature::QueueRules),
        "not certain while the controller is one of",
    );
    let mut warnings: Vec<String> =
        older.filter(|_| !reservations.is_empty()).into_iter().collect();
    warnings.extend(affected::beyond_limits(&rules, &api.ask(Request::FoundersLimits).await?));
    for (holder, booking) in open_bookings(&rules, now) {
        let alive =
            mesh.nodes.values().filter(|node| node.state.is_alive()).flat_map(|node| node.gpus());
        let gpus: Vec<&Gpu> = alive
            .filter(|gpu| booking.gpus.contains(&gpu.uuid) && gpu.health == GpuHealth::Usable)
            .collect();
        let others = gpus
            .iter()
            .flat_map(|gpu| gpu.leases())
            .filter(|it| !includes(&rules, holder, (None, &it.owner)));
        let jobs: BTreeSet<String> = others
            .filter(|it| may_stay(it, booking.from))
            .map(|it| it.shown_job().to_string())
            .collect();
        let (id, missing) = (&booking.id, booking.gpus.len().saturating_sub(gpus.len()));
        warnings
            .extend((missing > 0).then(|| {
                format!("{id}: {missing} of its GPUs are down or broken; reserve others")
            }));
        warnings.extend((!jobs.is_empty()).then(|| {
            format!("{id}: these jobs keep its GPUs until they end: {}", messages::list(jobs))
        }));
    }
    Ok(Json(Reservations { reservations, warnings }))
}

/// Whether a task may still be running at a time, and would not give way.
fn may_stay(lease: &LeaseView, at: WallTime) -> bool {
    !lease.terms().is_preemptible() && lease.ends_by().is_none_or(|end| end > at)
}

pub(in crate::daemon::http) async fn change_reservation(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Reservations>, ApiError> {
    let admin = api.admin(&peer).await?;
    let only_one = api.changing.lock().await;
    let (mut rules, now) = (api.rules(), clock::wall());
    let before = rules.clone();
    let (user, mut rule) = match parse(&body)? {
        ReservationChange::Add(new) => {
            let booking = book(&api, &new, &rules).await?;
            let mut rule = rules.remove(&new.user).unwrap_or_default();
            rule.bookings.push(booking);
            (new.user, rule)
        }
        ReservationChange::Remove { id } => {
            let is_meant = |it: &Booking| it.id == id && it.until > now;
            let found = rules.into_iter().find(|(_, rule)| rule.bookings.iter().any(is_meant));
            let unknown = || {
                refuse(format!(
                    "there is no reservation `{}`: see `gpuvine reserve`",
                    printable(&id)
                ))
            };
            let (user, mut rule) = found.ok_or_else(unknown)?;
            // The part that has passed stays for `usage`.
            rule.bookings.iter_mut().filter(|it| is_meant(it)).for_each(|it| it.until = now);
            rule.bookings.retain(|it| it.from < it.until);
            (user, rule)
        }
    };
    while rule.bookings.len() > BOOKINGS_MAX
        || rule.bookings.iter().map(|it| it.gpus.len()).sum::<usize>() > BOOKED_MAX
    {
        let too_many = || {
            refuse(format!(
                "{user} can have {BOOKINGS_MAX} reservations with {BOOKED_MAX} GPUs in all"
            ))
        };
        rule.bookings
            .remove(rule.bookings.iter().position(|it| it.until <= now).ok_or_else(too_many)?);
    }
    admin.limit(user, rule).await?;
    drop(only_one);
    let unreached = messages::unreached(&api.unreached().await?);
    let jobs = affected::by_rules(&api, &peer, &before).await?;
    let Json(mut answer) = reservations(State(api)).await?;
    answer.warnings.extend(jobs.into_iter().chain(unreached));
    Ok(Json(answer))
}

/// Chooses the GPUs of a reservation: on few nodes, and those first that are certain to be free.
async fn book(api: &Api, new: &NewReservation, rules: &UserRules) -> Result<Booking, ApiError> {
    let NewReservation { user, gpus, node, from, until } = new;
    check_user(user)?;
    if user == ALL_USERS || user.starts_with('@') && !rules.contains_key(user) {
        return Err(refuse(format!("there is no group {user}"))
            .hint("make one: gpuvine limits set @NAME --members ada,bob"));
    }
    let from: Option<WallTime> = from.as_deref().map(str::parse).transpose().map_err(invalid)?;
    let (from, until) =
        (from.unwrap_or_default().max(clock::wall()), until.parse().map_err(invalid)?);
    if until <= from {
        return Err(refuse(format!(
            "the reservation would end at {until}, before its start at {from}"
        )));
    }
    let GpuSpec { model, memory_bytes, count: count @ 1.., most: None } =
        gpus.parse().map_err(invalid)?
    else {
        return Err(refuse("a reservation needs one number of GPUs, from 1".into()));
    };
    let (need, node) = (Need { model, memory_bytes, ..Need::default() }, node.clone());
    let need = api.ask(|reply| Request::Need { need, node, reply }).await??;
    let mesh = api.ask(Request::Snapshot).await?;
    let overlapping = bookings(rules).filter(|(_, it)| it.from < until && from < it.until);
    let booked: BTreeSet<_> = overlapping.flat_map(|(_, it)| &it.gpus).collect();
    let is_wanted = |it: &&Report| {
        it.loan().is_none()
            && need.node.map_or_else(|| !it.sleeps(), |node| node == it.node)
            && (user.starts_with('@') || it.allows(None, user))
    };
    let nodes = mesh.nodes.values().filter(|it| it.may_run_tasks && it.state.is_alive());
    let mut all = Vec::new();
    for report in nodes.map(|it| it.report()).filter(is_wanted) {
        let open: Vec<&Gpu> = matching(&need, report)
            .filter(|it| it.health == GpuHealth::Usable && !booked.contains(&it.uuid))
            .collect();
        let is_busy =
            |gpu: &Gpu| !gpu.processes.is_empty() || gpu.leases().any(|it| may_stay(it, from));
        let lacking = [open.len(), open.iter().filter(|it| !is_busy(it)).count()]
            .map(|it| (count as usize).saturating_sub(it));
        let rank = (report.drained.is_some(), lacking, open.len(), &report.name);
        all.extend(open.iter().map(|gpu| (rank, is_busy(gpu), gpu.index, &gpu.uuid)));
    }
    all.sort_unstable();
    let too_few = || {
        let found = all.len();
        refuse(format!(
            "only {found} such GPUs of servers work and are unreserved then, not {count}"
        ))
    };
    let chosen = all.get(..count as usize).ok_or_else(too_few)?;
    Ok(Booking {
        id: format!("{:08x}", rand::random::<u32>()),
        from,
        until,
        gpus: chosen.iter().map(|(.., uuid)| (*uuid).clone()).collect(),
        nodes: messages::list(chosen.iter().map(|((.., name), ..)| *name).collect::<BTreeSet<_>>()),
    })
}
