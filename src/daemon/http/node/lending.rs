//! Requests to lend this workstation, and to take it back.

use axum::body::Bytes;
use axum::extract::{ConnectInfo, State};

use crate::api::json::Json;
use crate::api::lending::{Hours, LendingChange, LendingView};
use crate::api::{ApiError, Code};
use crate::clock;
use crate::core::policy::Action;
use crate::daemon::executor::lending::{FOR_EVER, Lending};
use crate::daemon::http::admin::{affected, check_user, invalid, parse};
use crate::daemon::http::{Api, Peer, stopping};
use crate::daemon::inbox::Request;
use crate::model::mandate::Submitter;
use crate::model::report::{LABELS_MAX, Report};
use crate::model::time::WallTime;

const HOURS_MAX: usize = 32;

async fn own_report(api: &Api) -> Result<Report, ApiError> {
    let snapshot = api.ask(Request::Snapshot).await?;
    Ok(snapshot.nodes.get(&snapshot.me).ok_or_else(stopping)?.report().clone())
}

pub(in crate::daemon::http) async fn show(
    State(api): State<Api>,
) -> Result<Json<LendingView>, ApiError> {
    let (lender, report) = (&api.streams.executor.launcher.lender, own_report(&api).await?);
    let mut view = LendingView { node: report.name.clone(), ..LendingView::default() };
    if let Some(lending) = lender.get() {
        view.max_grace_secs = Some(lending.max_grace_secs());
        view.runs_jobs_as = api.streams.executor.launcher.accounts.of_daemon();
        view.closed_because = lender.closed_because(&lending);
        (view.owner, view.schedule) = (Some(lending.owner), lending.schedule);
    }
    for lease in report.tasks() {
        if report.is_borrowed_by(lease.submitter.and_then(Submitter::account_on), &lease.owner) {
            let jobs = if lease.terms().is_preemptible() {
                &mut view.preemptible_jobs
            } else {
                &mut view.other_jobs
            };
            jobs.push(lease.shown_job().to_string());
        }
    }
    Ok(Json(view))
}

pub(in crate::daemon::http) async fn change(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<LendingView>, ApiError> {
    let (change, caller): (LendingChange, _) = (parse(&body)?, peer.account().await);
    let only_one = api.changing.lock().await;
    let lender = &api.streams.executor.launcher.lender;
    let before = lender.get();
    let is_by_owner = before.as_ref().is_some_and(|it| Some(&it.account) == caller.as_ref());
    let stays_owner = matches!(
        change,
        LendingChange::Lend { owner: None, account: None, .. } | LendingChange::Reclaim { .. }
    );
    if !(is_by_owner && stays_owner) {
        api.check(&peer.user, Action::Drain)?;
    }
    if before.is_none() && own_report(&api).await?.labels.len() >= LABELS_MAX {
        return Err(invalid(format!(
            "a lent node needs one of its {LABELS_MAX} labels: remove one"
        )));
    }
    if matches!(&change, LendingChange::Lend { schedule: Some(it), .. } if it.idle_secs.is_some())
        && api.streams.executor.launcher.gpus.hides_programs().await
    {
        let told = "--idle cannot work here: the GPU driver does not list your programs";
        return Err(Code::BadRequest.error(told).hint("use --hours, or `gpuvine reclaim`"));
    }
    let is_urgent = matches!(change, LendingChange::Reclaim { now: true, .. });
    let lending = changed(before, change, caller.unwrap_or_default(), api.streams.own.user())?;
    let mesh = api.ask(Request::Snapshot).await?;
    let stored = lender.set(lending, is_urgent).await;
    api.inbox.tell(Request::Lent).await;
    stored.map_err(|error| {
        Code::NotStored.error(format!("this holds only until the daemon restarts: {error}"))
    })?;
    let Json(mut view) = show(State(api.clone())).await?;
    drop(only_one);
    if view.owner.is_some() {
        view.warnings = affected::by_closing(&api, &peer, &mesh).await?;
    }
    Ok(Json(view))
}

/// `member` is the user that the membership of this node names.
fn changed(
    before: Option<Lending>,
    change: LendingChange,
    caller: String,
    member: Option<String>,
) -> Result<Option<Lending>, ApiError> {
    match change {
        LendingChange::Unset => Ok(None),
        LendingChange::Reclaim { secs, .. } => {
            let not_lent = || {
                Code::BadRequest.error("this machine is not lent").hint(
                    "`gpuvine lend` makes it your workstation; `gpuvine drain` closes a server",
                )
            };
            let taken_back_until =
                secs.map_or(FOR_EVER, |secs| WallTime(clock::wall().0 + u64::from(secs) * 1_000));
            Ok(Some(Lending { taken_back_until, ..before.ok_or_else(not_lent)? }))
        }
        LendingChange::Lend { schedule, owner, account, max_grace_secs } => {
            let before = before.filter(|it| !it.owner.is_empty());
            let max_grace_secs = max_grace_secs.or_else(|| before.as_ref()?.max_grace_secs);
            let schedule =
                schedule.or_else(|| Some(before.as_ref()?.schedule.clone())).unwrap_or_default();
            if schedule.hours.len() > HOURS_MAX {
                return Err(invalid(format!("--hours can be given {HOURS_MAX} times at most")));
            }
            schedule
                .hours
                .iter()
                .try_for_each(|it| it.parse::<Hours>().map(drop))
                .map_err(invalid)?;
            let (owner, account) = match (owner, before) {
                (Some(owner), _) => (owner.clone(), owner),
                (None, Some(before)) => (before.owner, before.account),
                (None, None) => {
                    let account = account.unwrap_or(caller);
                    (member.unwrap_or_else(|| account.clone()), account)
                }
            };
            [&owner, &account].into_iter().try_for_each(|name| check_user(name))?;
            Ok(Some(Lending {
                owner,
                account,
                schedule,
                max_grace_secs,
                taken_back_until: WallTime(0),
            }))
        }
    }
}
