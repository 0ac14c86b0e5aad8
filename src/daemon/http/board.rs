//! Requests about the whole mesh as it is now, and what each home tells the others for them.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Path, State};
use tokio::time::timeout;

use super::{Api, Peer, no_such_path, stopping};
use crate::api::all_jobs::{AllJobs, AllJobsQuery};
use crate::api::events::{Events, EventsQuery};
use crate::api::json::Json;
use crate::api::mesh::{JobPage, JobsQuery, MeshJob, MeshQuery, MeshView};
use crate::api::{ApiError, Code, JobView, messages};
use crate::clock;
use crate::core::policy::{Action, Principal, Rights};
use crate::daemon::board::{Access, Board, ListedJob};
use crate::daemon::parameters::{self, Checked};
use crate::daemon::watch::job_feed::{FeedCursor, FeedPage};
use crate::daemon::watch::members_api::JOBS;
use crate::daemon::watch::observer::Watched;
use crate::fs::permits::Permit;
use crate::model::results::DeliveryState;
use crate::model::time::Duration;

/// How long after the first request the answers wait for nodes that have not answered yet: for a
/// picture that is asked again soon, and for answers that scripts rely on.
const PICTURE_WITHIN: Duration = Duration::from_millis(300);
const LIST_WITHIN: Duration = Duration::from_millis(600);
const SEARCH_WITHIN: Duration = Duration::from_secs(3);

/// How long a request waits for a change, and for an event.
const CHANGE_WITHIN: Duration = Duration::from_secs(5);
const EVENT_WITHIN: Duration = Duration::from_secs(20);

/// Requests that one other node may have open on each route. One that it has given up stays open
/// until it is answered.
const OF_MEMBER_MAX: usize = 16;

impl Api {
    async fn board(&self, with_load: bool, patience: Duration) -> Result<Arc<Watched>, ApiError> {
        let watched = self.observer.look().await.ok_or_else(stopping)?;
        watched.settle(with_load, patience).await;
        Ok(watched)
    }

    /// Asks a board with the rights of a client. It has all jobs that this node has accepted.
    pub(super) async fn ask_board<T: Send + 'static>(
        &self,
        watched: &Arc<Watched>,
        peer: &Peer,
        ask: impl FnOnce(&mut Board, &Access<'_>) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.observer.catch_up(watched).await.ok_or_else(stopping)?;
        let (api, user) = (self.clone(), peer.user_with_account().await);
        let is_admin = self.check_admin(peer).is_ok();
        let answer = watched.with(move |board| {
            let may_access = |job, owner: &str, realm| {
                api.check(&user, Action::AccessJob { job, owner, realm }).is_ok()
            };
            ask(board, &Access { may_access: &may_access, is_admin })
        });
        answer.await.ok_or_else(stopping)?
    }

    /// The jobs of all homes that have not ended. Fails only if the daemon is stopping.
    pub(super) async fn unended_jobs(&self, peer: &Peer) -> Result<Vec<Arc<ListedJob>>, ApiError> {
        let watched = self.board(false, LIST_WITHIN).await?;
        self.ask_board(&watched, peer, |board, _| Ok(board.unended())).await
    }

    /// Checks that another node may see the jobs of this one. The place limits its requests.
    pub(super) fn admit_member(&self, peer: &Peer, route: &str) -> Result<Permit, ApiError> {
        self.admit_requests(peer, route, OF_MEMBER_MAX)
    }

    /// The same with another limit on its open requests.
    pub(super) fn admit_requests(
        &self,
        peer: &Peer,
        route: &str,
        most: usize,
    ) -> Result<Permit, ApiError> {
        let node = peer.node.ok_or_else(no_such_path)?;
        let rights = self.streams.net.rights(node).unwrap_or(Rights::NONE);
        Principal::Peer(node, rights)
            .check(Action::SeeJobs)
            .map_err(|denied| Code::MayNotSee.error(messages::denied(denied)))?;
        self.viewers.part(&format!("{node}{route}"), most).try_take().ok_or_else(|| {
            let message = format!("this node has {most} open requests already");
            Code::TooManyRequests.error(message)
        })
    }
}

pub(super) async fn mesh(
    State(api): State<Api>,
    Checked(MeshQuery { after }): Checked<MeshQuery>,
) -> Result<Json<MeshView>, ApiError> {
    let watched = api.board(true, PICTURE_WITHIN).await?;
    let mut versions = watched.versions();
    let changed = async { versions.wait_for(|version| Some(*version) != after).await.is_ok() };
    let _ = timeout(CHANGE_WITHIN, changed).await;
    watched.with(|board| Json(board.view(clock::wall()))).await.ok_or_else(stopping)
}

pub(super) async fn jobs(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Checked(query): Checked<JobsQuery>,
) -> Result<Json<JobPage>, ApiError> {
    let watched = api.board(false, LIST_WITHIN).await?;
    let list = move |board: &mut Board, access: &Access<'_>| {
        board.jobs(&query, access, clock::wall()).map(Json)
    };
    api.ask_board(&watched, &peer, list).await
}

pub(super) async fn all_jobs(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Checked(AllJobsQuery { since }): Checked<AllJobsQuery>,
) -> Result<Json<AllJobs>, ApiError> {
    let since = parameters::time("since", since.as_deref())?;
    let watched = api.board(false, LIST_WITHIN).await?;
    api.observer.feed().compare_if_short().await;
    let deliveries = api.deliveries.clone();
    let list = move |board: &mut Board, access: &Access<'_>| {
        let own = board.own_jobs();
        let ids: HashSet<_> = own.iter().map(|job| job.id).collect();
        let own = own.iter().filter_map(|job| {
            let results = deliveries.find(job.id).map(|delivery| delivery.state);
            let is_listed = job.lasts_until(since) || results == Some(DeliveryState::Coming);
            is_listed.then(|| match results {
                _ if !job.is_open_to(access) => Cow::Owned(job.summary().view),
                Some(_) => Cow::Owned(JobView { results, ..job.view.clone() }),
                None => Cow::Borrowed(&job.view),
            })
        });
        let (mut all, at) = (AllJobs::default(), clock::wall());
        all.silent = board.silent(at);
        let is_other = |job: &ListedJob| !ids.contains(&job.id) && job.lasts_until(since);
        let mut before = None;
        for job in own.chain(board.of_other_homes(is_other, access, at)) {
            let failed = |error| Code::NoAnswer.error(format!("cannot list a job: {error}"));
            all.push(before.as_deref(), &job).map_err(failed)?;
            before = Some(job);
        }
        Ok(Json(all))
    };
    api.ask_board(&watched, &peer, list).await
}

pub(super) async fn job(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(text): Path<String>,
) -> Result<Json<MeshJob>, ApiError> {
    let watched = api.board(false, SEARCH_WITHIN).await?;
    let mut versions = watched.versions();
    let find = async || {
        let text = text.clone();
        let find = move |board: &mut Board, access: &Access<'_>| {
            board.job(&text, access, clock::wall()).map(Json)
        };
        api.ask_board(&watched, &peer, find).await
    };
    // A job that another node has accepted a moment ago may not be on the board yet.
    let until = clock::now() + LIST_WITHIN;
    loop {
        let found = find().await;
        let left = until.since(clock::now());
        if found.is_ok() || left.is_zero() || timeout(left, versions.changed()).await.is_err() {
            return found;
        }
    }
}

pub(super) async fn events(
    State(api): State<Api>,
    Checked(mut query): Checked<EventsQuery>,
) -> Result<Json<Events>, ApiError> {
    let watched = api.board(false, SEARCH_WITHIN).await?;
    let mut versions = watched.versions();
    let until = clock::now() + if query.wait { EVENT_WITHIN } else { Duration::ZERO };
    loop {
        let asked = query.clone();
        let answer = watched.with(move |board| board.events(&asked)).await;
        let answer = answer.ok_or_else(stopping)??;
        let left = until.since(clock::now());
        if !answer.events.is_empty()
            || left.is_zero()
            || timeout(left, versions.changed()).await.is_err()
        {
            return Ok(Json(answer));
        }
        query.cursor = Some(answer.cursor);
    }
}

/// Tells another node the changes of this home's jobs: all of its own user's, and the summaries of
/// the others.
pub(super) async fn jobs_for_member(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Checked(cursor): Checked<FeedCursor>,
) -> Result<Json<FeedPage<ListedJob>>, ApiError> {
    let _place = api.admit_member(&peer, JOBS)?;
    let page = api.observer.feed().read(cursor).await.ok_or_else(stopping)?;
    let FeedPage { cursor, is_first, has_more, jobs, forgotten } = page;
    let user = peer.user.as_owner();
    let may_access =
        |job, owner: &str, realm| api.check(&user, Action::AccessJob { job, owner, realm }).is_ok();
    let access = Access { may_access: &may_access, is_admin: false };
    let shown = |job: &Arc<ListedJob>| match job.is_open_to(&access) {
        true => ListedJob::clone(job),
        false => job.summary(),
    };
    let jobs = jobs.iter().map(shown).collect();
    Ok(Json(FeedPage { cursor, is_first, has_more, jobs, forgotten }))
}
